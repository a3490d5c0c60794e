#!/usr/bin/env python3
"""Measures what each Redis command and each kind of data costs, beside redis-server, and writes a result and a plot.

    benches/commands.py [--parts commands tests memory stalls] [--only TEXT ...] [--out docs/results/costs.md]

commands  CPU time of each line of commands.txt, at each size, in pipelines of 50 on one connection
tests     CPU time of the tests of redis-benchmark, with and without a pipeline
memory    resident memory per item
stalls    the longest wait of a write while the node does its housekeeping

Both servers keep a log and fsync it every second. They get the same load in turns. A figure is the median of the ratios
of these rounds. Needs redis-server and redis-benchmark, on Linux. Takes about a quarter of an hour.
"""

import argparse
import contextlib
import functools
import itertools
import math
import os
import pathlib
import random
import re
import socket
import statistics
import subprocess
import sys
import threading
import time

sys.dont_write_bytecode = True  # No __pycache__ beside the scripts.
import speed
from redis import start_lally

PIPELINE = 16
COMMANDS_AT_ONCE = 50
VALUE = "sixteen-bytes-16"
TESTS = ("ping_inline ping_mbulk set get incr lpush rpush lpop rpop sadd hset spop zadd zpopmin "
         "lrange_100 lrange_300 lrange_500 lrange_600 mset").split()
MAX_COMMAND, MAX_TESTS = 3, 1.5

# A name, the number of items, the command that adds one, and the highest ratio that is allowed.
ten = lambda form: " ".join(form.format(n) for n in range(10))
MEMORY = [
    ("strings of 16 bytes", 1_000_000, f"SET key:{{0:012}} {VALUE}", 1.0),
    ("strings of 100 bytes", 1_000_000, f"SET key:{{0:012}} {'x' * 100}", 1.0),
    ("strings of 16 bytes with a TTL", 1_000_000, f"SET key:{{0:012}} {VALUE} EX 9000", 1.0),
    ("strings of 100 bytes with a TTL", 1_000_000, f"SET key:{{0:012}} {'x' * 100} EX 9000", 1.0),
    ("strings of 16 bytes under one tag", 1_000_000, f"SET {{{{k}}}}:{{0:012}} {VALUE}", 1.0),
    ("counters", 1_000_000, "INCR key:{0:012}", 1.5),
    ("hashes of 10 fields", 200_000, "HSET key:{0:012} " + ten("field:{} " + VALUE), 1.7),
    ("lists of 10 elements", 200_000, "RPUSH key:{0:012} " + ten("element:{}"), 1.7),
    ("sorted sets of 10 members", 200_000, "ZADD key:{0:012} " + ten("{0} member:{0}"), 1.7),
    ("elements of one list", 1_000_000, "RPUSH list m:{0:08}", 2.0),
    ("members of one sorted set", 1_000_000, "ZADD board {1} m:{1:08}", 1.0),
]


def encode(command):
    words = command.split()
    return f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)


class Client:
    def __init__(self, server):
        self.server, self.socket = server, socket.create_connection(("127.0.0.1", server.port), timeout=120)
        self.buffer = bytearray(1 << 20)
        # The clock of the CPU time of another process, as in clock_getcpuclockid(3).
        self.clock = ~server.processes[0].pid << 3 | 2

    def cpu(self):
        return time.clock_gettime(self.clock)

    def run(self, commands, settle=0):
        """Returns the CPU time that the server needs for a pipeline."""
        return self.send(list(map(encode, commands)), settle)

    def send(self, commands, settle=0):
        request, before, end = ("".join(commands) + encode("PING")).encode(), self.cpu(), b"\r\n"
        self.socket.sendall(request)
        while not end.endswith(b"+PONG\r\n"):
            count = self.socket.recv_into(self.buffer)
            end = end[-8:] + self.buffer[:count]
            if not count or (error := re.search(rb"\r\n-[A-Z].*", end[:4096])):
                sys.exit(f"{self.server.name}: {commands[0][:80]}: {count and error.group()}")
        # The clock of a thread that still runs is behind.
        time.sleep(settle)
        return self.cpu() - before

    def load(self, encoded):
        for first in range(0, len(encoded), 200):
            self.send(encoded[first:first + 200])

    def fill(self, commands):
        while some := list(itertools.islice(commands, 200)):
            self.run(some)


@contextlib.contextmanager
def clients(arguments):
    with contextlib.ExitStack() as stack:
        lab = speed.Lab(stack, arguments)
        yield [Client(start_lally(lab)), Client(lab.redis())]


def data(size, has_field_expiry):
    """See commands.txt."""
    yield f"SET text {'x' * 100}"
    for key, form, count in [("MSET", "key:{0:08} " + VALUE, size), ("HSET h", "m:{0:08} " + VALUE, size),
                             ("SADD s", "m:{0:08}", size), ("RPUSH l", "m:{0:08}", size), ("ZADD z", "{0} m:{0:08}", size),
                             ("BITFIELD bits", "SET u50 #{0} 1", size), ("PFADD hll", "m:{0:08}", size),
                             ("ZADD lex", "0 m:{0:08}", size), ("SADD s10", "m:{0:08}", 10), ("ZADD z10", "{0} m:{0:08}", 10)]:
        for first in range(0, count, 100):
            yield f"{key} " + " ".join(map(form.format, range(first, min(first + 100, count))))
    yield from (f"XADD {key} 1-{number} f {VALUE}" for key in "xy" for number in range(size))
    yield from ["XGROUP CREATE x g 0", "XGROUP CREATE x new 0"]
    yield from ["XREADGROUP GROUP g c COUNT 100 STREAMS x >"] * (size // 100)
    for number in range(size if has_field_expiry else 0):
        yield f"HSET hx m:{number:08} {VALUE}"
        yield f"HEXPIRE hx 9000 FIELDS 1 m:{number:08}"


def measure_commands(arguments):
    """For each line: how it grows, and for each size the ratio and the two times."""
    lines = (pathlib.Path(__file__).parent / "commands.txt").read_text().splitlines()
    cases = [line.split(" | ") for line in lines if not line.startswith("#")]
    # Redis 7.4 has no IFEQ.
    cases = [case for case in cases if any(part in case[1] for part in arguments.only) and "IFEQ" not in case[1]]
    version = re.search(r"v=(\d+)\.(\d+)", subprocess.check_output(["redis-server", "--version"], text=True))
    has_field_expiry = tuple(map(int, version.groups())) >= (7, 4)
    if not has_field_expiry:
        print("The expiry of fields is left out: it needs redis-server 7.4.")
        cases = [case for case in cases if "hx" not in case[1].split()]
    rows, serial = {command: (growth, []) for growth, command, *_ in cases}, itertools.count()
    for size in arguments.sizes:
        with clients(arguments) as both:
            is_filled = False
            for growth, command, *restore in cases:
                for client in [] if is_filled else both:
                    client.fill(data(size, has_field_expiry))
                is_filled = not command.startswith("FLUSH")
                count = COMMANDS_AT_ONCE if growth == "1" or (size <= 100 and growth == "n") else 1
                rounds = 25 if growth == "1" else max(1, min(15, 100_000 // size))
                times = []
                for _ in range(rounds if is_filled else 1):
                    numbers = random.sample(range(size), count)
                    filled = lambda form: [form.replace("{N}", str(size)).replace("#", f"{n:08}").replace("%", str(n)).replace("@", f":{next(serial)}") for n in numbers]
                    commands, afterwards = filled(command), [one for form in restore for one in filled(form)]
                    times.append([client.run(commands, 0.0005) / count for client in both])
                    for client in both if restore else []:
                        client.run(afterwards)
                ours, theirs = (statistics.median(column) * 1e6 for column in zip(*times))
                rows[command][1].append((statistics.median(a / max(b, 1e-9) for a, b in times), ours, theirs))
                print(f"{size:>9} {command:45} {rows[command][1][-1][0]:6.2f} {ours:12.2f} us {theirs:12.2f} us", flush=True)
    return rows


def measure_tests(arguments):
    """For each pipeline and each test of redis-benchmark: the ratio."""
    results = {}
    for pipeline in (1, PIPELINE):
        with clients(arguments) as both:
            ratios = {test: [] for test in TESTS}
            for _, test in itertools.product(range(3), TESTS):
                requests = (8_000 if pipeline == 1 else 64_000) // (8 if test.startswith(("lrange", "mset")) else 1)
                argv = ["redis-benchmark", "-q", "-r", "100000", "-n", str(requests), "-P", str(pipeline)]
                # Its tests of LRANGE also push. That is not measured again.
                argv += ["lrange", "mylist", "0", str(int(test[7:]) - 1)] if test.startswith("lrange") else ["-t", test]
                times = []
                for client in both:
                    client.fill(iter(["RPUSH mylist" + " xxx" * 600] if test == "lrange_100" else []))
                    before = client.cpu()
                    subprocess.run([argv[0], "-p", str(client.server.port), *argv[1:]], capture_output=True, check=True)
                    times.append(client.cpu() - before)
                ratios[test].append(times[0] / times[1])
        results[pipeline] = {test: statistics.median(figures) for test, figures in ratios.items()}
        results[pipeline]["geometric mean"] = statistics.geometric_mean(results[pipeline].values())
        print(pipeline, *(f"{test} {ratio:.2f}" for test, ratio in results[pipeline].items()), sep="; ", flush=True)
    return results


def measure_memory(arguments):
    """For each kind of item: the bytes that it adds to the resident memory of each server."""
    rows = []
    for name, count, form, bound in [row for row in MEMORY if any(part in row[0] for part in arguments.only)]:
        # Most items have the same length. Encoding them one by one would take longer than everything else.
        form_of = functools.cache(lambda digits: re.sub(r"\$\d+\r\n(.*)\r\n", lambda word: f"${len(word[1].format(0, 10 ** (digits - 1)))}\r\n{word[1]}\r\n", encode(form)))
        scores = (n * 7_919 % count for n in range(count))
        requests = [form_of(len(str(score))).format(n, score) for n, score in enumerate(scores)]
        with clients(arguments) as both:
            added = []
            for client in both:
                # So that buffers and code are in memory already.
                client.fill(form.format(0, 0) for _ in range(2_000))
                before = client.server.resident_bytes()
                client.load(requests)
                time.sleep(1.5)
                client.run([])
                added.append((client.server.resident_bytes() - before) / count)
        rows.append((name, *added, bound))
        print(f"{name}: {added[0]:.0f} and {added[1]:.0f} bytes, {added[0] / added[1]:.2f}", flush=True)
    return rows


def measure_stalls(arguments):
    """For each kind of housekeeping: the most CPU time that the node has used while a write waited, and the longest wait."""
    many = lambda start, form, count=1_000_000: (f"{start} " + " ".join(map(form.format, range(n, n + 100))) for n in range(0, count, 100))
    arguments = argparse.Namespace(**{**vars(arguments), "node_option": ["--tombstone-grace=1m", *arguments.node_option]})
    cases = [
        ("growing to 1,000,000 keys under one tag", [], many("MSET", "{{k}}:{0} v"), 0),
        ("freeing a sorted set of 1,000,000 members", many("ZADD {k}", "{0} m:{0}"), ["DEL {k}"], 1),
        ("the expiry of 1,000,000 members and 200,000 keys", many("SADD {k}", "m:{0}"),
         itertools.chain(["PEXPIRE {k} 100"], (f"SET key:{n} v PX 1000" for n in range(200_000))), 20),
        ("dropping the tombstones of 600,000 pops", many("RPUSH {k}", "m:{0}", 600_000), ["LPOP {k} 100"] * 5_999, 100),
    ]
    rows = []
    for name, before, commands, seconds in cases:
        with contextlib.ExitStack() as stack:
            server = start_lally(speed.Lab(stack, arguments))
            client, prober, waits, is_done = Client(server), Client(server), [], threading.Event()
            client.fill(iter(before))

            def probe():
                while not is_done.wait(0.001):
                    begun = time.perf_counter()
                    cpu = prober.run(["INCR {k}:probe"])
                    waits.append((min(cpu, time.perf_counter() - begun), time.perf_counter() - begun))

            thread = threading.Thread(target=probe)
            thread.start()
            commands = iter(commands)
            while some := list(itertools.islice(commands, 4)):
                client.run(some)
            time.sleep(seconds)
            is_done.set()
            thread.join()
        rows.append((name, *(max(column) * 1e3 for column in zip(*waits))))
        print(f"{name}: {rows[-1][1]:.1f} ms of CPU time, {rows[-1][2]:.1f} ms", flush=True)
    return rows


def plot(rows, sizes):
    """One dot for each command and size, on a logarithmic axis."""
    place = lambda ratio: 130 + (math.log10(min(max(ratio, 0.01), 10)) + 2) * 180
    height = 70 + 60 * len(sizes)
    svg = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 700 {height}" font-family="sans-serif" font-size="13">',
           f'<rect width="700" height="{height}" fill="white"/>',
           '<text x="400" y="20" text-anchor="middle">CPU time of each command, as a multiple of that of redis-server</text>']
    for ratio in (0.01, 0.1, 0.3, 1, MAX_COMMAND, 10):
        color = {1: "#333", MAX_COMMAND: "#c0392b"}.get(ratio, "#ddd")
        svg += [f'<path d="M{place(ratio):.0f} 32V{height - 26}" stroke="{color}"/>',
                f'<text x="{place(ratio):.0f}" y="{height - 8}" text-anchor="middle">{ratio:g}</text>']
    for number, size in enumerate(sizes):
        svg.append(f'<text x="115" y="{72 + 60 * number}" text-anchor="end">N = {size:,}</text>')
        for line, (command, (growth, figures)) in enumerate(rows.items()):
            if growth != "copy":
                svg.append(f'<circle cx="{place(figures[number][0]):.0f}" cy="{46 + 60 * number + line * 17 % 43}" r="3" '
                           f'fill="#1f6fb2" fill-opacity="0.55"><title>{command}</title></circle>')
    return "\n".join([*svg, "</svg>\n"])


def report(found, arguments):
    version = subprocess.run(["redis-server", "--version"], capture_output=True, text=True, check=True).stdout
    shown = lambda ratio, bound: f"**{ratio:.2f}**" if ratio > bound else f"{ratio:.2f}"
    table = lambda head, rows: [f"| {' | '.join(head)} |", "|---" * len(head) + "|", *(f"| {' | '.join(row)} |" for row in rows), ""]
    lines = ["# What commands and data cost", "",
             f"Revision {speed.revision()}, {arguments.lally.parent.name} build, beside redis-server {re.search(r'v=(.*?) ', version).group(1)}. "
             f"{os.cpu_count()} cores, with the load generator on them. `benches/commands.py` has the method.",
             "Each ratio is Lally to redis-server in the same run. Lower is better. Bold ones exceed their bound.", ""]
    if "tests" in found:
        lines += [f"## The tests of redis-benchmark: CPU time, at most {MAX_TESTS} in the mean", ""]
        rows = [[test, *(shown(by_test[test], MAX_TESTS if " " in test else MAX_COMMAND) for by_test in found["tests"].values())] for test in found["tests"][1]]
        lines += table(["", "no pipeline", f"`-P {PIPELINE}`"], rows)
    if "memory" in found:
        rows = [[name, f"{ours:.0f}", f"{theirs:.0f}", shown(ours / theirs, bound), f"{bound:g}"] for name, ours, theirs, bound in found["memory"]]
        lines += ["## Resident memory per item, in bytes", "", *table(["", "Lally", "Redis", "ratio", "at most"], rows)]
    if "stalls" in found:
        rows = [[name, f"{cpu:.1f}", f"{wait:.1f}"] for name, cpu, wait in found["stalls"]]
        lines += ["## The longest wait of a write during housekeeping, in ms", "", *table(["", "while the node computed", "in all"], rows)]
    if "commands" in found:
        cell = lambda growth, ratio, ours, _: f"{shown(ratio, math.inf if growth == 'copy' else MAX_COMMAND)} ({ours:,.1f} µs)"
        rows = [[f"`{command}`", growth, *(cell(growth, *one) for one in figures)] for command, (growth, figures) in found["commands"].items()]
        lines += [f"## Each command: CPU time, at most {MAX_COMMAND}", "", "`benches/commands.txt` explains the lines. In parentheses: Lally's time.", ""]
        lines += table(["", "grows", *(f"N = {size:,}" for size in arguments.sizes)], rows)
    return "\n".join(lines)


def main():
    parts = {"commands": measure_commands, "tests": measure_tests, "memory": measure_memory, "stalls": measure_stalls}
    parser = argparse.ArgumentParser(description=__doc__.split("\n", 1)[0])
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--sizes", nargs="+", type=int, default=[100, 10_000, 1_000_000])
    parser.add_argument("--only", nargs="+", default=[""], metavar="TEXT", help="only commands and items that contain this")
    parser.add_argument("--lally", type=pathlib.Path, default=speed.ROOT / "target/dist/lally")
    parser.add_argument("--node-option", action="append", default=[], help="an argument for Lally")
    parser.add_argument("--out", type=pathlib.Path, help="for the tables; the plot gets the same name with .svg")
    arguments = parser.parse_args()
    arguments.lally, arguments.contender = arguments.lally.resolve(), None
    found = {part: parts[part](arguments) for part in arguments.parts}
    if arguments.out:
        arguments.out.write_text(report(found, arguments))
        if "commands" in found:
            arguments.out.with_suffix(".svg").write_text(plot(found["commands"], arguments.sizes))


if __name__ == "__main__":
    main()
