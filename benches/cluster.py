#!/usr/bin/env python3
"""Measures what a cluster costs Redis clients, and how long a failover stops their writes.

    benches/cluster.py [--parts cpu failover steady] [--keys 10000] [--out docs/results/cluster.md]

cpu       CPU time per request of all processes, beside redis-server with as many replicas. Each gets a slice of load in
          turn, and the figure is the median of the ratios.
failover  the longest time between two acknowledged writes through another node, when the home node fails.
steady    whether the role moves under full load, without any fault.

Needs redis-server and redis-benchmark. The failover needs root, ip and strace, and runs in a network namespace of its own.
"""

import argparse
import contextlib
import datetime
import json
import os
import pathlib
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request

sys.dont_write_bytecode = True  # No __pycache__ beside the scripts.
import speed

KEY, VALUE = "key:__rand_int__", "x" * speed.SMALL
TOKEN_BUCKET = """
local bucket = redis.call('HMGET', KEYS[1], 'tokens', 'at')
local now = tonumber(redis.call('TIME')[1])
local tokens = math.min(100, (tonumber(bucket[1]) or 100) + now - (tonumber(bucket[2]) or now))
local allowed = tokens >= 1 and 1 or 0
redis.call('HSET', KEYS[1], 'tokens', tokens - allowed, 'at', now)
redis.call('EXPIRE', KEYS[1], 600)
return allowed
"""
COMMANDS = {
    "SET": ["SET", KEY, VALUE],
    "GET": ["GET", KEY],
    "INCR": ["INCR", "counter:__rand_int__"],
    "LPUSH": ["LPUSH", "list", "x"],
    "HGET": ["HGET", "large", "field:__rand_int__"],
    "HSET": ["HSET", "large", "field:__rand_int__", "x"],
}
MAJORITY = ["--read-quorum", "majority", "--write-quorum", "majority"]
# The longest gap that the median of the tries may have, in seconds.
GAPS = {"killed": 0.5, "paused": 1.5, "cut off": 1.5, "disk hangs": 2.0}


def wait_until(what, is_true, seconds=900):
    deadline = time.monotonic() + seconds
    while True:
        with contextlib.suppress(OSError):
            if is_true():
                return
        if time.monotonic() > deadline:
            sys.exit(f"not in time: {what}")
        time.sleep(0.05)


def call(port, *words):
    argv = ["redis-cli", "-p", str(port), *words]
    return subprocess.run(argv, capture_output=True, text=True, check=False).stdout.strip()


class Process:
    """A server with a directory of its own."""

    def __init__(self, stack):
        self.dir = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.port = speed.free_port()
        stack.callback(self.kill)

    def start(self, **options):
        with open(self.dir / "output", "a") as log:
            self.process = subprocess.Popen(self.argv, cwd=self.dir, stdout=log, stderr=log, **options)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def cpu_seconds(self):
        stat = pathlib.Path(f"/proc/{self.process.pid}/stat").read_text()
        return sum(map(int, stat.rsplit(")", 1)[1].split()[11:15])) / speed.TICKS

    def resident_bytes(self):
        return int(pathlib.Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def output(self):
        return (self.dir / "output").read_text()


class Redis(Process):
    def __init__(self, stack, primary=None, program="redis-server"):
        super().__init__(stack)
        self.argv = [program, "--port", str(self.port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "yes"]
        self.argv += ["--repl-diskless-sync-delay", "0"]
        self.argv += ["--replicaof", "127.0.0.1", str(primary.port)] if primary else []
        self.start()
        ready = "master_link_status:up" if primary else "role:master"
        wait_until("redis-server is ready", lambda: ready in call(self.port, "INFO", "replication"))


class Node(Process):
    def __init__(self, stack, lally, options, seed=None):
        super().__init__(stack)
        self.http, self.grpc = speed.free_port(), speed.free_port()
        self.argv = [lally, "--http-port", str(self.http), "--grpc-port", str(self.grpc), "--redis-port", str(self.port)]
        self.argv += [*options, *(["--seed-node", f"127.0.0.1:{seed.grpc}"] if seed else [])]
        self.start()

    def start(self):
        # The rules that cut a node off know it by its user.
        user = self.grpc if os.geteuid() == 0 else os.geteuid()
        os.chown(self.dir, user, -1)
        super().start(user=user)
        wait_until("a node is ready", self.is_ready)

    def is_ready(self):
        if self.process.poll() is not None:
            sys.exit(f"a node has exited: {self.output()[-1000:]}")
        return self.get("/readyz")

    def get(self, path):
        with urllib.request.urlopen(f"http://127.0.0.1:{self.http}{path}", timeout=5) as response:
            return json.load(response)


def start_nodes(stack, arguments, count, options=()):
    """The first one is the home node."""
    first = Node(stack, arguments.lally, options)
    return [first, *(Node(stack, arguments.lally, options, first) for _ in range(count - 1))]


def start_redis(stack, count, program="redis-server"):
    primary = Redis(stack, program=program)
    return [primary, *(Redis(stack, primary, program) for _ in range(count - 1))]


def load(port, words, pipeline, requests, keys=10_000):
    argv = ["redis-benchmark", "-q", "-p", str(port), "-c", "50", "-P", str(pipeline), "-n", str(requests), "-r", str(keys)]
    subprocess.run([*argv, *words], stdout=subprocess.DEVNULL, check=True)


def cpu_row(arguments, name, must, words, ours, theirs, keys=10_000):
    """`ours` and `theirs` are the port that gets the load, and all processes."""
    def cpu(side, pipeline):
        port, servers = side
        before = sum(server.cpu_seconds() for server in servers)
        load(port, words, pipeline, 25_000 if pipeline == 1 else 120_000, keys)
        return sum(server.cpu_seconds() for server in servers) - before

    rounds = range(arguments.rounds)
    ratios = [statistics.median(cpu(ours, pipeline) / cpu(theirs, pipeline) for _ in rounds) for pipeline in (1, 16)]
    return row(name, *(f"{ratio:.2f}" for ratio in ratios), f"{must:g}", "yes" if max(ratios) <= must else "**no**")


def row(*cells):
    line = f"| {' | '.join(cells)} |"
    print(line, flush=True)
    return line


def cpu(arguments):
    lines = ["CPU time per request of all processes, as a multiple of that of redis-server. All keep a log.", "",
             "| | no pipeline | pipeline of 16 | at most | holds |", "|---|---|---|---|---|"]
    for threads in ("1", "2"):
        with contextlib.ExitStack() as stack:
            nodes, redis = start_nodes(stack, arguments, 1, ["--worker-threads", threads]), start_redis(stack, 1)
            sides = (nodes[0].port, nodes), (redis[0].port, redis)
            name = f"one node, threads: {threads}"
            lines += [cpu_row(arguments, f"{name}, `{it}`", 1.4, COMMANDS[it], *sides) for it in ("SET", "GET", "INCR")]
            if threads == "1":
                sha, _ = (call(port, "SCRIPT", "LOAD", TOKEN_BUCKET) for port, _ in sides)
                words = ["EVALSHA", sha, "1", "bucket:__rand_int__"]
                lines.append(cpu_row(arguments, f"{name}, `EVALSHA` of a token bucket", 1.7, words, *sides))
    with contextlib.ExitStack() as stack:
        nodes, redis = start_nodes(stack, arguments, 3), start_redis(stack, 3)
        for place, node, bounds in [("the home node", nodes[0], {"SET": 1.6, "INCR": 1.6, "LPUSH": 1.6}),
                                    ("another node", nodes[1], {"SET": 2.5, "INCR": 2.5, "LPUSH": 2.5, "GET": 1.8})]:
            sides = (node.port, nodes), (redis[0].port, redis)
            for it, must in bounds.items():
                lines.append(cpu_row(arguments, f"three nodes, `{it}` at {place}", must, COMMANDS[it], *sides))
    with contextlib.ExitStack() as stack:
        sides = [(it[0].port, it) for it in (start_nodes(stack, arguments, 3, options) for options in (MAJORITY, ()))]
        for port, _ in sides:
            load(port, COMMANDS["HSET"], 16, 300_000, 100_000)
        for it in ("SET", "HSET", "HGET"):
            name = f"`majority` against our quorum of 1, `{it}`" + (" in 100,000 fields" if it != "SET" else "")
            lines.append(cpu_row(arguments, name, 2, COMMANDS[it], *sides, 100_000))
    return lines


def ip(*commands):
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True, check=True)


@contextlib.contextmanager
def fault(kind, home, nodes):
    if kind == "killed":
        home.kill()
        yield
        home.start()
    elif kind == "paused":
        home.process.send_signal(signal.SIGSTOP)
        yield
        home.process.send_signal(signal.SIGCONT)
    elif kind == "cut off":
        rules = [f"dport {home.grpc}", f"sport {home.grpc}"]
        rules += [f"uidrange {home.grpc}-{home.grpc} dport {node.grpc}" for node in nodes]
        ip(*(f"rule add pref 1 {rule} blackhole" for rule in rules))
        yield
        ip(*("rule del pref 1" for _ in rules))
    else:
        segment = max(home.dir.rglob("*.log"), key=lambda path: path.name)
        argv = ["strace", "-f", "-qq", "-o", os.devnull, "-p", str(home.process.pid), "-P", str(segment)]
        calls = "write,writev,pwrite64,fdatasync"
        with subprocess.Popen([*argv, "-e", f"trace={calls}", "-e", f"inject={calls}:delay_enter=5s"]) as tracer:
            yield
            tracer.terminate()


def longest_gap(kind, nodes):
    def is_settled():
        states = [node.get("/cluster") for node in nodes if node.get("/readyz")]
        is_whole = all(member["state"] == "alive" and member["hints"] == 0 for it in states for member in it["members"])
        return is_whole and sum(it["node"]["home"] for it in states) == 1 and len({it["term"] for it in states}) == 1

    wait_until("the cluster has settled", is_settled)
    time.sleep(1)
    home, *_, other = sorted(nodes, key=lambda node: not node.get("/cluster")["node"]["home"])
    with socket.create_connection(("127.0.0.1", other.port), timeout=30) as connection:
        def write():
            connection.sendall(b"INCR gap\r\n")
            return connection.recv(1000).startswith(b":")

        wait_until("a write works", write)
        last, gap = time.monotonic(), 0
        with fault(kind, home, nodes):
            has_moved, deadline = False, last + 30
            while not has_moved and time.monotonic() < deadline:
                if write():
                    gap, last = max(gap, time.monotonic() - last), time.monotonic()
                    has_moved = any(it.get("/cluster")["node"]["home"] for it in nodes if it is not home)
    return gap if has_moved else float("inf")


def failover(arguments):
    lines = [f"The gap in writes, in seconds, in {arguments.tries} tries. Three nodes with {arguments.keys:,} keys.", "",
             "| fault of the home node | median | longest | median at most | holds |", "|---|---|---|---|---|"]
    with contextlib.ExitStack() as stack:
        nodes = start_nodes(stack, arguments, 3)
        speed.pipeline(nodes[0].port, lambda number: f"SET key:{number} x\r\n", arguments.keys, b"+OK\r\n")
        for kind, must in GAPS.items():
            gaps = [longest_gap(kind, nodes) for _ in range(arguments.tries)]
            median = statistics.median(gaps)
            holds = "yes" if median <= must and max(gaps) <= 3 else "**no**"
            lines.append(row(kind, f"{median:.2f}", f"{max(gaps):.2f}", f"{must:g}", holds))
    return lines


def steady(arguments):
    with contextlib.ExitStack() as stack:
        nodes = start_nodes(stack, arguments, 3)
        term, until, count = nodes[0].get("/cluster")["term"], time.monotonic() + arguments.seconds, 0
        while time.monotonic() < until:
            count += 1
            load(nodes[count % 3].port, COMMANDS["SET"], 16, 500_000, 1_000_000)
        moves = max(node.get("/cluster")["term"] for node in nodes) - term
    return [f"Failovers in {arguments.seconds} s of full load, with {count * 500_000:,} writes: {moves}."]


def main():
    parts = {"cpu": cpu, "failover": failover, "steady": steady}
    parser = argparse.ArgumentParser(description=__doc__.split("\n", 1)[0])
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--rounds", type=int, default=3, help="slices of load for each row")
    parser.add_argument("--tries", type=int, default=10, help="failovers of each kind")
    parser.add_argument("--keys", type=int, default=10_000, help="in the cluster that fails over")
    parser.add_argument("--seconds", type=int, default=600, help="of full load")
    parser.add_argument("--lally", type=pathlib.Path, default=speed.ROOT / "target/dist/lally")
    parser.add_argument("--out", type=pathlib.Path)
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    arguments.lally = arguments.lally.resolve()
    if arguments.in_namespace:
        ip("link set lo up", "rule add pref 2 lookup local", "rule del pref 0")
    elif "failover" in arguments.parts:
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv, "--in-namespace"])
    when = datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%d %H:%M UTC")
    lines = [f"# Clusters with Redis clients, {when}", "",
             f"{arguments.lally.parent.name.capitalize()} build. {os.cpu_count()} cores, with the load generator on them."]
    for part in arguments.parts:
        lines += ["", *parts[part](arguments)]
    text = "\n".join(lines) + "\n"
    print(text)
    if arguments.out:
        arguments.out.write_text(text)


if __name__ == "__main__":
    main()
