#!/usr/bin/env python3
"""Runs a job queue on three nodes, kills the primary, and checks that no job is lost. `make demo` starts it.

The queue is a Redis stream with a consumer group. Its clients know only the ports of the nodes, and try again after an error.
Needs only Python 3. The data is in a temporary directory. The argument is the path of the binary.
"""

import contextlib
import itertools
import json
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
import webbrowser

IS_WATCHED = sys.stdin.isatty() and sys.stdout.isatty()
JOBS = 2000 if IS_WATCHED else 200  # About a hundred a second.


def retry(what, attempt):
    """Returns the first result that is not None."""
    deadline, reason = time.monotonic() + 60, "no progress"
    while time.monotonic() < deadline:
        try:
            if (result := attempt()) is not None:
                return result
        except OSError as error:
            reason = error
        time.sleep(0.02)
    sys.exit(f"Gave up waiting for {what}: {reason}")


class Node:
    def __init__(self, stack, number, seed=None):
        with contextlib.ExitStack() as held:
            probes = [held.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
            http, self.redis, self.grpc = (probe.getsockname()[1] for probe in probes)
        self.name, self.url = f"node {number}", f"http://localhost:{http}"
        self.argv = [sys.argv[1], "--data-dir", stack.enter_context(tempfile.TemporaryDirectory()), "--log-level", "error"]
        self.argv += f"--http-port {http} --redis-port {self.redis} --grpc-port {self.grpc}".split()
        self.argv += ["--read-quorum", "majority", "--write-quorum", "majority"]
        self.argv += ["--seed-node", f"127.0.0.1:{seed.grpc}"] if seed else []
        self.stack = stack
        self.start()

    def start(self):
        self.process = self.stack.enter_context(subprocess.Popen(self.argv))
        self.stack.callback(self.process.kill)
        retry(self.name, lambda: self.get("/readyz"))

    def get(self, path):
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(self.url + path, timeout=5) as response:
            return json.load(response)


class Client:
    """A small Redis client. After an error, it sends the command again, to the next node."""

    def __init__(self, nodes):
        self.nodes, self.stream = itertools.cycle(nodes), None

    def call(self, command):
        return retry(command, lambda: [self.send(command)])[0]

    def send(self, command):
        try:
            self.stream = self.stream or socket.create_connection(("127.0.0.1", next(self.nodes).redis), 10).makefile("rwb")
            self.stream.write(f"{command}\r\n".encode())
            self.stream.flush()
            return self.read()
        except OSError:
            self.stream = None
            raise

    def read(self):
        line = self.stream.readline().decode().strip()
        if line[:1] in ("", "-"):
            raise ConnectionError(line or "the connection was closed")
        if line[0] == "*":
            return [self.read() for _ in range(int(line[1:]))]
        return self.stream.read(int(line[1:]) + 2)[:-2].decode() if line[0] == "$" else line[1:]


def work(client, name, has_all_jobs):
    while True:
        is_last_look = has_all_jobs()
        # "0" returns the jobs that this worker was given and has not finished, such as one whose reply was lost.
        replies = [client.call(f"XREADGROUP GROUP workers {name} BLOCK 100 STREAMS demo:jobs {start}") for start in "0>"]
        entries = [entry for reply in replies for _, entries in reply for entry in entries]
        for entry, (_, job) in entries:
            client.call(f"HSET demo:results {job} {name}")
            client.call(f"XACK demo:jobs workers {entry}")
        if is_last_look and not entries:
            return


def primary_among(nodes):
    return retry("a primary", lambda: next((it for it in nodes if it.get("/cluster")["node"]["primary"]), None))


def main(stack):
    first = Node(stack, 1)
    nodes = [first, Node(stack, 2, first), Node(stack, 3, first)]
    primary = primary_among(nodes)
    others = [it for it in nodes if it is not primary]
    print(f"Three nodes run with quorums of majority. The primary is {primary.name}. The console: {others[0].url}")
    if IS_WATCHED:
        webbrowser.open(others[0].url)

    producer, added, workers = Client([primary, *others]), [], []
    producer.call("XGROUP CREATE demo:jobs workers 0 MKSTREAM")
    for number in range(3):
        client = Client(nodes[number:] + nodes[:number])
        workers.append(threading.Thread(target=work, args=(client, f"worker-{number + 1}", lambda: len(added) == JOBS), daemon=True))
        workers[-1].start()
    print(f"A producer adds {JOBS:,} jobs, and three workers do them.")
    for job in range(JOBS):
        if job == JOBS // 2:
            print(f"After {job:,} jobs: kill -9 of {primary.name}.")
            primary.process.kill()
        producer.call(f"XADD demo:jobs * job {job}")
        added.append(time.monotonic())
        time.sleep(0.01)
    for worker in workers:
        worker.join()
    pause = max(later - earlier for earlier, later in zip(added, added[1:]))
    print(f"The primary is now {primary_among(others).name}. The longest wait of the producer was {pause:.2f} s.")

    lost = set(range(JOBS)) - set(map(int, producer.call("HKEYS demo:results")))
    print(f"Jobs added: {JOBS:,}. Done: {JOBS - len(lost):,}. Lost: {len(lost)}.")
    if lost:
        sys.exit(1)
    primary.start()
    print(f"The killed node is back, and has caught up. Try: redis-cli -p {primary.redis} hlen demo:results")
    if IS_WATCHED:
        input("Press Enter to stop the nodes and delete their data. ")


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt, EOFError), contextlib.ExitStack() as processes:
        main(processes)
