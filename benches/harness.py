"""What all benchmarks share: servers, a Redis connection, load, medians and reports. The scripts in tests/redis use it too.

To compare servers, start them all, give each a short slice of load in turn, and take the median of the ratios within the
rounds. That holds even if the machine gets slower meanwhile. CPU time per request is the steadiest figure on a shared machine.
All servers listen on loopback. Needs Linux.
"""

import collections
import contextlib
import csv
import functools
import itertools
import json
import os
import pathlib
import random
import re
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from statistics import median

ROOT = pathlib.Path(__file__).resolve().parents[1]
RUN_CLIENTS, CLIENTS = ROOT / "tests/redis/clients/run", ROOT / "target/redis/clients"
MAJORITY = ["--read-quorum", "majority", "--write-quorum", "majority"]
VALUE = "x" * 100
# For redis-benchmark.
COMMANDS = {
    "SET": ["SET", "key:__rand_int__", VALUE],
    "GET": ["GET", "key:__rand_int__"],
    "INCR": ["INCR", "counter:__rand_int__"],
    "LPUSH": ["LPUSH", "list", "x"],
    "HGET": ["HGET", "large", "field:__rand_int__"],
    "HSET": ["HSET", "large", "field:__rand_int__", "x"],
}
USED_PORTS = set()


# Servers


def free_port():
    """It is below the ports of outgoing connections, so none of them takes it while its server restarts."""
    while True:
        port = random.SystemRandom().randrange(10_000, 32_000)
        if port not in USED_PORTS:
            USED_PORTS.add(port)
            with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
                return port


def becomes_true(condition, seconds):
    """An `OSError` counts as false."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if condition():
                return True
        time.sleep(0.05)
    return False


def wait_until(what, condition, seconds=900):
    if not becomes_true(condition, seconds):
        sys.exit(f"not within {seconds} s: {what}")


def spawn(stack, argv, **options):
    """Starts a process that is killed when the stack closes."""
    process = subprocess.Popen(argv, **options)
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process


def version(program):
    """The name and version of a redis-server or valkey-server."""
    number = re.search(r"v=(\S+)", subprocess.check_output([program, "--version"], text=True))[1]
    return f"{os.path.basename(program)} {number}"


class Process:
    """A server with its own directory and port. Set `argv`, then call `start`. It is killed when the stack closes."""

    def __init__(self, stack):
        self.dir = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.port, self.process = free_port(), None
        stack.callback(self.kill)

    def start(self, **options):
        with open(self.dir / "output", "a") as log:
            self.process = subprocess.Popen(self.argv, cwd=self.dir, stdout=log, stderr=log, **options)

    def wait_until_ready(self, is_ready):
        wait_until(f"{self.argv[0]} is ready", lambda: self.process.poll() is not None or is_ready())
        self.check_running()

    def check_running(self):
        if self.process.poll() is not None:
            sys.exit(f"{self.argv[0]} has exited: {self.output()[-1000:]}")

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def output(self):
        return (self.dir / "output").read_text()

    def own_cpu_seconds(self):
        """Exact, but without child processes. The clock is that of clock_getcpuclockid(3)."""
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def cpu_seconds(self):
        """With child processes: redis-server rewrites its log in one."""
        def ticks(pid, first_field):
            return sum(map(int, pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[first_field:15]))

        children = ticks(self.process.pid, 13)  # Those that have ended.
        with contextlib.suppress(OSError):
            for pid in pathlib.Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split():
                children += ticks(pid, 11)
        return self.own_cpu_seconds() + children / os.sysconf("SC_CLK_TCK")

    def resident_bytes(self):
        return int(pathlib.Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def run(self, commands):
        """Runs commands on a new connection, and returns their replies. Exits at an error reply."""
        with Connection(self) as connection:
            return [reply for batch in batches(commands, 200) for reply in connection.run(batch)]


class Redis(Process):
    """It keeps a log and syncs it every second, as a node does."""

    def __init__(self, stack, primary=None, program="redis-server"):
        super().__init__(stack)
        self.argv = [program, "--port", str(self.port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "yes"]
        self.argv += ["--repl-diskless-sync-delay", "0", *(["--replicaof", "127.0.0.1", str(primary.port)] if primary else [])]
        self.start()
        ready = "master_link_status:up" if primary else "role:master"
        self.wait_until_ready(lambda: ready in self.run(["INFO replication"])[0])


class Node(Process):
    """A node of the binary `options.lally`. `port` is its Redis port.

    With `has_own_user`, its user id is its peer port, so that routing rules can tell its packets apart.
    """

    def __init__(self, stack, options, flags=(), seed=None, has_own_user=False):
        super().__init__(stack)
        self.http, self.grpc = free_port(), free_port()
        self.user = self.grpc if has_own_user else None
        self.argv = [options.lally, "--http-port", str(self.http), "--grpc-port", str(self.grpc), "--redis-port", str(self.port)]
        self.argv += [*flags, *getattr(options, "node_option", []), *(["--seed-node", f"127.0.0.1:{seed.grpc}"] if seed else [])]
        os.chown(self.dir, self.user or -1, -1)
        self.start()

    def start(self):
        super().start(user=self.user)
        self.wait_until_ready(lambda: self.get("/readyz"))

    def get(self, path):
        return json.loads(http_get(self.http, path))

    def metric(self, name):
        return float(re.search(rf"^{name} (\S+)", http_get(self.http, "/metrics", 30), re.M)[1])

    def is_primary(self):
        return self.get("/cluster")["node"]["primary"]


def start_nodes(stack, options, count, flags=(), **more):
    """Starts a cluster. The first node is its primary."""
    first = Node(stack, options, flags, **more)
    return [first, *(Node(stack, options, flags, first, **more) for _ in range(count - 1))]


def start_redis(stack, count, program="redis-server"):
    """Starts a primary and its replicas."""
    primary = Redis(stack, program=program)
    return [primary, *(Redis(stack, primary, program) for _ in range(count - 1))]


# Clients


def http_get(port, path, timeout=5):
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=timeout) as response:
        return response.read().decode()


def batches(items, size):
    items = iter(items)
    while batch := list(itertools.islice(items, size)):
        yield batch


def encode(command):
    """A command is a list of words, or a text with spaces between them."""
    words = command.split() if isinstance(command, str) else command
    return (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode()


class Error(str):
    """An error reply."""


class Connection(contextlib.AbstractContextManager):
    """A RESP connection to a server."""

    # A write can be delayed until the cluster stops waiting for a node that is down, which takes a minute.
    def __init__(self, server, timeout=180):
        self.server, self.socket = server, socket.create_connection(("127.0.0.1", server.port), timeout=timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def close(self):
        self.replies.close()
        self.socket.close()

    def __exit__(self, *_):
        self.close()

    def send(self, commands):
        """Sends a pipeline, and returns one reply for each command."""
        self.socket.sendall(b"".join(map(encode, commands)))
        return [self.read() for _ in commands]

    def run(self, commands):
        """Like `send`, but exits at an error reply."""
        replies = self.send(commands)
        for command, reply in zip(commands, replies):
            if isinstance(reply, Error):
                sys.exit(f"{command[:40]}: {reply}")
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


def bytes_per_item(server, form, count):
    """The resident memory that each of `count` commands adds. In `form`, {0} is their number and {1} a shuffled one."""
    server.run([form.format(0, 0)] * 2_000)  # So that buffers and code are in memory already.
    before = server.resident_bytes()
    server.run(form.format(number, number * 7_919 % count) for number in range(count))
    time.sleep(3)
    return (server.resident_bytes() - before) / count


# Load and medians

# A slice of load: CPU time per request in µs, requests per second, and the 99th percentile of the latency.
Sample = collections.namedtuple("Sample", "us per_second p99_ms")


def run_load(servers, argv):
    """Runs a load generator. Returns its output, and the CPU time of the servers in µs."""
    before = sum(server.cpu_seconds() for server in servers)
    done = subprocess.run(list(map(str, argv)), capture_output=True, text=True)
    if done.returncode:
        sys.exit(f"{argv[0]} failed: {done.stderr[-1000:]}")
    return done.stdout, (sum(server.cpu_seconds() for server in servers) - before) * 1e6


def redis_benchmark(servers, words, pipeline, requests, keys=10_000, port=None, program="redis-benchmark"):
    """A `Sample` of all servers, with 50 connections to the first one or to `port`."""
    argv = [program, "--csv", "-p", port or servers[0].port, "-c", 50, "-P", pipeline, "-n", requests, "-r", keys, *words]
    output, us = run_load(servers, argv)
    _name, per_second, *_, p99_ms, _max = next(csv.reader(output.splitlines()[-1:]))
    return Sample(us / requests, float(per_second), float(p99_ms))


def take_turns(rounds, measure, sides):
    """Measures one side after the other in each round. Returns a list of results for each side."""
    return list(zip(*([measure(side) for side in sides] for _ in range(rounds))))


def median_ratio(ours, theirs, field="us"):
    """Of two lists of samples, round by round."""
    return median(getattr(a, field) / getattr(b, field) for a, b in zip(ours, theirs))


def median_sample(samples):
    return Sample(*map(median, zip(*samples)))


# Reports


class Report:
    """Lines of Markdown, which are printed as they come."""

    def __init__(self):
        self.lines, self.has_failed = [], False

    @classmethod
    def header(cls, name, options):
        def git(*argv):
            return subprocess.run(["git", *argv], cwd=ROOT, capture_output=True, text=True).stdout.strip()

        revision = git("rev-parse", "--short=12", "HEAD") + (" with changes" if git("status", "--porcelain", ":!docs") else "")
        cpu = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
        flags = f" Nodes with `{' '.join(options.node_option)}`." if options.node_option else ""
        report = cls()
        report.add(f"## {name}")
        report.text(f"Revision {revision}, {options.lally.parent.name} build, size {options.size}, {time.strftime('%F', time.gmtime())}. "
                    f"{os.cpu_count()} cores of {cpu[1] if cpu else os.uname().machine}, with the load generator on them.{flags}")
        return report

    def add(self, *lines):
        print(*lines, sep="\n", flush=True)
        self.lines += lines

    def text(self, text):
        self.add("", text)

    def table(self, *head):
        self.add("", f"| {' | '.join(head)} |", "|---" * len(head) + "|")

    def row(self, *cells):
        self.add(f"| {' | '.join(cells)} |")

    def check(self, holds, *cells):
        """Adds a row whose last cell says whether a check holds."""
        self.has_failed |= not holds
        self.row(*cells, "yes" if holds else "**no**")


def in_runs(measure):
    """Makes a part that calls a generator `options.runs` times, each time with new servers.

    The generator yields a name with a number, or with a list of samples. Numbers get a column for each run.
    """
    @functools.wraps(measure)
    def part(_stack, report, options):
        figures, samples = collections.defaultdict(list), {}
        for _ in range(options.runs):
            with contextlib.ExitStack() as stack:
                for name, result in measure(stack, options):
                    if isinstance(result, (int, float)):
                        figures[name].append(f"{result:.2f}")
                    else:
                        samples[name] = median_sample(result)
        report.table("", *(f"run {number + 1}" for number in range(options.runs)))
        for name, cells in figures.items():
            report.row(name, *cells)
        if samples:
            report.table("the last run", "requests/s", "p99", "CPU per request")
        for name, it in samples.items():
            report.row(name, f"{it.per_second:,.0f}", f"{it.p99_ms:.2f} ms", f"{it.us:.2f} µs")

    return part


def replace_section(page, lines):
    """Replaces the section of a Markdown file that has the heading `lines[0]`, or adds it."""
    sections = [it.strip() for it in re.split(r"^(?=## )", page.read_text() if page.exists() else "", flags=re.M) if it.strip()]
    by_heading = {section.split("\n")[0]: section for section in sections} | {lines[0]: "\n".join(lines)}
    page.write_text("\n\n".join(by_heading.values()) + "\n")
