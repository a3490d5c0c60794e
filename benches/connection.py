"""A small Redis client for scripts that check each reply. It sends pipelines and returns errors as values."""

import socket

from commands import encode


class Error(str):
    """An error reply."""


class Connection:
    def __init__(self, server):
        # A write can be delayed until the cluster gives up a member, which takes a minute.
        self.socket = socket.create_connection(("127.0.0.1", server.port), timeout=180)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def close(self):
        self.replies.close()
        self.socket.close()

    def send(self, commands):
        """Returns one reply for each command. The words of a command are separated by spaces."""
        self.socket.sendall("".join(map(encode, commands)).encode())
        return [self.read() for _ in commands]

    def run(self, commands):
        """Like `send`, but exits at an error reply."""
        replies = self.send(commands)
        for command, reply in zip(commands, replies):
            if isinstance(reply, Error):
                raise SystemExit(f"{command[:40]}: {reply}")
        return replies

    def call(self, command):
        return self.run([command])[0]

    def info(self, field):
        return int(self.call("INFO").split(f"\n{field}:")[1].split()[0])

    def read(self):
        line = self.replies.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionResetError("the server closed the connection")
        kind, text = line[:1], line[1:-2].decode()
        if kind in b"+-":
            return text if kind == b"+" else Error(text)
        number = int(text)
        if kind == b":":
            return number
        if number < 0:
            return None
        if kind == b"*":
            return [self.read() for _ in range(number)]
        value = self.replies.read(number + 2)
        if len(value) < number + 2:
            raise ConnectionResetError("the server closed the connection")
        return value[:-2].decode()
