#!/usr/bin/env python3
"""Measures Lally's Redis port beside redis-server, and writes a result.

    benches/redis.py [--runs 3] [--only PART-OF-A-ROW ...] [--out docs/results/redis.md]

The method is that of speed.py. Both servers run at the same time, and each gets a short slice of load
in turn. The figure is the median of the ratios within the rounds. GET and SET compare the CPU time per
request, which is steady even on a busy machine. The p99 latency is not: measure it on an idle one.

Needs redis-server and redis-benchmark, and valkey-benchmark 9 or later for the latency at a fixed rate. conda-forge
has it in the package valkey-server. With --memtier, memtier_benchmark makes all the load instead.

To profile Lally with perf, keep it under load for a while:

    benches/redis.py --profile-only GET --pipeline 16 --slice 30
"""

import argparse
import csv
import datetime
import json
import os
import pathlib
import re
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
import time

sys.dont_write_bytecode = True  # No __pycache__ beside the scripts.
import speed

CONNECTIONS = 50
KEYS = 10_000  # As many as get the load.
MANY_KEYS = 1_000_000  # As many as fill the memory.
VALUE = "x" * speed.SMALL

# The rows: ratios of Lally to redis-server. Each must be at most the first number. The second is the aim.
BOUNDS = {
    "GET, 50 connections, no pipeline": (1.2, 1.0),
    "SET, 50 connections, no pipeline": (1.3, 1.0),
    "GET, pipeline of 16": (1.5, 1.0),
    "SET, pipeline of 16": (2.0, 1.2),
    "p99 latency at half of the maximum rate": (1.5, 1.0),
    "memory of 1,000,000 keys": (1.15, 0.95),
}


def start_lally(lab):
    """Starts Lally, or the command that replaces it."""
    arguments, scratch = lab.arguments, lab.scratch("lally")
    if arguments.contender:
        port = speed.free_port()
        argv = shlex.split(arguments.contender.replace("{port}", str(port)))
        server = speed.Server(lab.stack, scratch, "lally", [argv], port, lambda: speed.can_connect(port))
        server.port = port
        return server
    argv = [str(arguments.lally), "--data-dir", str(scratch / "data"), "--log-format", "json"]
    argv += ["--http-port", "0", "--grpc-port", "0", "--redis-port", "0", *arguments.node_option]

    def address(message):
        log = (scratch / "lally.log").read_text()
        found = re.search(rf'^(?=.*{message}).*"addr":"([^"]+)"', log, re.M)
        return found and found.group(1)

    def ready():
        http = address("HTTP listening")
        return http and address("Redis listening") and speed.answers(f"http://{http}/readyz") is not None

    server = speed.Server(lab.stack, scratch, "lally", [argv], 0, ready)
    server.port = int(address("Redis listening").rsplit(":", 1)[1])
    return server


def cpu_seconds(server):
    """Of the whole process tree: redis-server rewrites its log in a child process."""
    ticks, pids = 0, [process.pid for process in server.processes]
    while pids:
        process = pathlib.Path(f"/proc/{pids.pop()}")
        try:
            stat = (process / "stat").read_text()
            pids += [int(pid) for task in process.glob("task/*/children") for pid in task.read_text().split()]
        except FileNotFoundError:
            continue  # This child has just ended.
        # The process itself, and its children that have ended.
        ticks += sum(map(int, stat.rsplit(")", 1)[1].split()[11:15]))
    return ticks / speed.TICKS


def set_command(number):
    return f"*3\r\n$3\r\nSET\r\n$16\r\nkey:{number:012}\r\n${len(VALUE)}\r\n{VALUE}\r\n"


def get_command(number):
    return f"*2\r\n$3\r\nGET\r\n$16\r\nkey:{number:012}\r\n"


def fill(server, keys):
    with socket.create_connection(("127.0.0.1", server.port), timeout=10) as connection:
        connection.sendall(set_command(0).encode())
        if (answer := connection.recv(1000)) != b"+OK\r\n":
            sys.exit(f"{server.name} answered SET with {answer}")
    speed.pipeline(server.port, set_command, keys, b"+OK\r\n")


class FullLoad(speed.Work):
    """One command, repeated by redis-benchmark as fast as the server answers."""

    def __init__(self, server, command, pipeline=1):
        self.server, self.slices = server, []
        self.command, self.pipeline = command, pipeline
        self.rate = 20_000 * pipeline  # Requests per second. The first slices correct this guess.

    def run(self, seconds):
        # redis-benchmark takes a number of requests, not a duration.
        requests = int(self.rate * seconds)
        argv = ["redis-benchmark", "-p", str(self.server.port), "-t", self.command.lower(), "--csv"]
        argv += ["-c", str(CONNECTIONS), "-P", str(self.pipeline), "-n", str(requests)]
        argv += ["-r", str(KEYS), "-d", str(len(VALUE))]
        before = cpu_seconds(self.server)
        text = subprocess.run(argv, stdout=subprocess.PIPE, text=True, check=True).stdout
        cpu = cpu_seconds(self.server) - before
        found = next(csv.DictReader(text.splitlines()))
        per_second = float(found["rps"])
        self.rate = (self.rate + per_second) / 2
        return {"us": cpu / requests * 1e6, "per_second": per_second, "p99_ms": float(found["p99_latency_ms"])}


class FixedRate(speed.Work):
    """SET and GET in turn, at a fixed number of commands per second."""

    def __init__(self, server, rate):
        self.server, self.slices, self.rate = server, [], rate

    def run(self, seconds):
        requests = int(self.rate * seconds)
        argv = ["valkey-benchmark", "-p", str(self.server.port), "--csv", "-c", str(CONNECTIONS), "-r", str(KEYS)]
        # It limits the pairs, and counts the commands.
        argv += ["--rps", str(int(self.rate / 2)), "-n", str(requests)]
        argv += ["SET", "key:__rand_int__", VALUE, ";", "GET", "key:__rand_int__"]
        before = cpu_seconds(self.server)
        text = subprocess.run(argv, stdout=subprocess.PIPE, text=True, check=True).stdout
        cpu = cpu_seconds(self.server) - before
        found = next(csv.DictReader(text.splitlines()))
        return {"us": cpu / requests * 1e6, "per_second": float(found["rps"]), "p99_ms": float(found["p99_latency_ms"])}


class Memtier(speed.Work):
    """Either kind of load, from memtier_benchmark. It keeps a fixed rate by sending in bursts, 50 times a second."""

    def __init__(self, server, command=None, pipeline=1, rate=None):
        self.server, self.slices = server, []
        self.options = ["--ratio", {"SET": "1:0", "GET": "0:1", None: "1:1"}[command], "--pipeline", str(pipeline)]
        if rate:
            self.options += ["--rate-limiting", str(int(rate / CONNECTIONS))]

    def run(self, seconds):
        argv = ["memtier_benchmark", "-s", "127.0.0.1", "-p", str(self.server.port), "-t", "1", "-c", str(CONNECTIONS)]
        # It does not pad numbers, so it gets the keys whose numbers have four digits.
        argv += ["--key-prefix", "key:00000000", "--key-minimum", "1000", "--key-maximum", "9999"]
        argv += ["--distinct-client-seed", "-d", str(len(VALUE)), "--test-time", str(max(1, round(seconds)))]
        with tempfile.NamedTemporaryFile("r") as out:
            before = cpu_seconds(self.server)
            subprocess.run([*argv, *self.options, "--json-out-file", out.name], capture_output=True, check=True)
            cpu = cpu_seconds(self.server) - before
            found = json.load(out)["ALL STATS"]["Totals"]
        p99_ms = found["Percentile Latencies"]["p99.00"]
        return {"us": cpu / found["Count"] * 1e6, "per_second": found["Ops/sec"], "p99_ms": p99_ms}


class Run(speed.Run):
    """One run of everything: rows of the table, and the raw figures."""

    def everything(self):
        full_load, fixed_rate = (Memtier, Memtier) if self.arguments.memtier else (FullLoad, FixedRate)
        with self.lab() as lab:
            servers = [start_lally(lab), lab.redis()]
            for server in servers:
                fill(server, KEYS)
            for row in self.arguments.rows:
                if row.startswith(("GET", "SET")):
                    pipeline = 16 if row.endswith("pipeline of 16") else 1
                    works = [full_load(server, row[:3], pipeline) for server in servers]
                    self.compare(row, works, "us")
                elif row.startswith("p99"):
                    rate = self.maximum_rate(servers, full_load) / 2
                    works = [fixed_rate(server, rate=rate) for server in servers]
                    # On a busy machine, it differs from one second to the next.
                    self.compare(row, works, "p99_ms", 5 * self.arguments.rounds)
        # Servers that hold nothing yet.
        for row in self.arguments.rows:
            if row.startswith("memory"):
                self.compare_memory(row)

    def compare(self, row, works, of, rounds=None):
        for work in works:
            work.run(self.arguments.slice / 2)
        for _ in range(rounds or self.arguments.rounds):
            for work in works:
                work.slices.append(work.run(self.arguments.slice))
        self.row(row, works[0].ratio(works[1], of))
        figures = [map(work.figure, ("us", "per_second", "p99_ms")) for work in works]
        self.tell(row, *(f"{us:.2f} us, {per_second:.0f}/s, {p99:.2f} ms" for us, per_second, p99 in figures))

    def compare_memory(self, row):
        with self.lab() as lab:
            servers = [start_lally(lab), lab.redis()]
            for server in servers:
                fill(server, MANY_KEYS)
            time.sleep(2)
            ours, theirs = (server.resident_bytes() for server in servers)
            self.row(row, ours / theirs)
            self.tell(row, f"{ours / 1e6:.0f} MB", f"{theirs / 1e6:.0f} MB")

    def maximum_rate(self, servers, full_load):
        """Of the slower server, with the slower command."""
        works = [full_load(server, command) for server in servers for command in ("GET", "SET")]
        return min(work.run(self.arguments.slice)["per_second"] for work in works)

    def tell(self, row, ours, theirs):
        self.told.append((row, ours, theirs))
        print(f"    Lally {ours}; redis-server {theirs}", flush=True)

    def profile(self):
        with self.lab() as lab:
            server = start_lally(lab)
            fill(server, KEYS)
            work = FullLoad(server, self.arguments.profile_only, self.arguments.pipeline)
            work.run(1)
            print(f"under load for {self.arguments.slice:g} s: process {server.processes[0].pid}", flush=True)
            work.run(self.arguments.slice)


def verdict(figures, must, aim):
    worst = max(figures)
    return "must and aim" if worst <= aim else "must" if worst <= must else "**neither**"


def report(runs, arguments):
    when = datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%d %H:%M UTC")
    version = subprocess.run(["redis-server", "--version"], capture_output=True, text=True, check=True).stdout
    redis = re.search(r"v=(\S+)", version).group(1)
    options = f"`{' '.join(arguments.node_option)}`" if arguments.node_option else "the default options"
    lally = f"Revision {speed.revision()}, dist build, with {options}."
    if arguments.contender:
        lally = f"**Not Lally:** `{pathlib.Path(shlex.split(arguments.contender)[0]).name}` took its place."
    lines = [f"# Redis port, {when}", "",
             f"{lally} redis-server {redis}. {os.cpu_count()} cores, with the load generator on them.",
             f"{CONNECTIONS} connections, keys of 16 bytes, values of {len(VALUE)} bytes.",
             "Both servers keep a log and fsync it every second.", "",
             "Each figure is a ratio of Lally to redis-server in the same run. Lower is better.",
             "GET and SET compare the CPU time per request.", "",
             "| | " + " | ".join(f"run {n + 1}" for n in range(len(runs))) + " | must | aim | holds |",
             "|---|" + "---|" * len(runs) + "---|---|---|"]
    for row in arguments.rows:
        figures, (must, aim) = [run.rows[row] for run in runs], BOUNDS[row]
        cells = [*(f"{figure:.2f}" for figure in figures), f"<= {must:g}", f"<= {aim:g}", verdict(figures, must, aim)]
        lines.append(f"| {row} | {' | '.join(cells)} |")
    lines += ["", "The last run: CPU time per request, requests per second, and p99 latency.", "",
              "| | Lally | redis-server |", "|---|---|---|", *(f"| {' | '.join(cells)} |" for cells in runs[-1].told)]
    load = "`memtier_benchmark`" if arguments.memtier else "`redis-benchmark`, and at a fixed rate from `valkey-benchmark`"
    lines += ["", f"The load comes from {load}."]
    return "\n".join(lines) + "\n"


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n", 1)[0])
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--slice", type=float, default=1, help="seconds of load at a time")
    parser.add_argument("--only", nargs="+", default=[""], metavar="PART", help="only rows whose name contains this")
    parser.add_argument("--lally", type=pathlib.Path, default=speed.ROOT / "target/dist/lally")
    parser.add_argument("--node-option", action="append", default=[], help="an argument for Lally")
    parser.add_argument("--memtier", action="store_true", help="make the load with memtier_benchmark")
    parser.add_argument("--contender", help="replaces Lally, for example 'redis-server --port {port}'")
    parser.add_argument("--profile-only", choices=["GET", "SET"], help="only keep Lally under load, for one slice")
    parser.add_argument("--pipeline", type=int, default=1, help="with --profile-only")
    parser.add_argument("--out", type=pathlib.Path)
    arguments = parser.parse_args()
    arguments.lally = arguments.lally.resolve()
    arguments.rows = [row for row in BOUNDS if any(part.lower() in row.lower() for part in arguments.only)]
    if not arguments.rows:
        parser.error(f"no row contains {' or '.join(arguments.only)}. The rows: {'; '.join(BOUNDS)}")
    tools = ["redis-benchmark", *("valkey-benchmark" for row in arguments.rows if row.startswith("p99"))]
    for program in ["redis-server", *(["memtier_benchmark"] if arguments.memtier else tools)]:
        if not shutil.which(program):
            sys.exit(f"{program} is not installed")
    if arguments.profile_only:
        return Run(arguments).profile()
    runs = []
    for number in range(arguments.runs):
        print(f"run {number + 1}", flush=True)
        runs.append(Run(arguments))
        runs[-1].everything()
    text = report(runs, arguments)
    print(text)
    if arguments.out:
        arguments.out.write_text(text)


if __name__ == "__main__":
    main()
