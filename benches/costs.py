"""The CPU time of each Redis command and the memory of each type, beside redis-server.

The commands are those of commands.txt, in pipelines of 50 on one connection. Their plot is written beside the result, as costs.svg.
Needs redis-server and redis-benchmark. The full size takes about a quarter of an hour.
"""

import contextlib
import itertools
import math
import random
import re
import sys
import threading
import time
from statistics import geometric_mean, median

from harness import ROOT, Connection, Node, Redis, batches, bytes_per_item, encode, redis_benchmark, version

NEEDS = ["redis-server", "redis-benchmark"]
OPTIONS = {"sizes": ([100, 10_000, 1_000_000], [100], "of the data for the commands"), "only": ([""], [""], "texts that pick commands and items"),
           "requests": (8_000, 800, "in a test of redis-benchmark"), "items": (1_000_000, 20_000, "for memory and stalls")}
COMMANDS_AT_ONCE = 50
VALUE = "sixteen-bytes-16"
TESTS = ("ping_inline ping_mbulk set get incr lpush rpush lpop rpop sadd hset spop zadd zpopmin "
         "lrange_100 lrange_300 lrange_500 lrange_600 mset").split()

# A name, the divisor of `--items`, and the command that adds one item.
ten = lambda form: " ".join(form.format(n) for n in range(10))
MEMORY = [
    ("strings of 16 bytes", 1, f"SET key:{{0:012}} {VALUE}"),
    ("strings of 100 bytes", 1, f"SET key:{{0:012}} {'x' * 100}"),
    ("strings of 16 bytes with a TTL", 1, f"SET key:{{0:012}} {VALUE} EX 9000"),
    ("strings of 100 bytes with a TTL", 1, f"SET key:{{0:012}} {'x' * 100} EX 9000"),
    ("strings of 16 bytes under one tag", 1, f"SET {{{{k}}}}:{{0:012}} {VALUE}"),
    ("counters", 1, "INCR key:{0:012}"),
    ("hashes of 10 fields", 5, "HSET key:{0:012} " + ten("field:{} " + VALUE)),
    ("lists of 10 elements", 5, "RPUSH key:{0:012} " + ten("element:{}")),
    ("sorted sets of 10 members", 5, "ZADD key:{0:012} " + ten("{0} member:{0}")),
    ("elements of one list", 1, "RPUSH list m:{0:08}"),
    ("members of one sorted set", 1, "ZADD board {1} m:{1:08}"),
]


class Client(Connection):
    """It only skims replies for errors. To parse a million members would take longer than to send them."""

    def __init__(self, server):
        super().__init__(server)
        self.buffer = bytearray(1 << 20)

    def cost(self, commands, settle=0):
        """Returns the CPU time that the server needs for a pipeline."""
        request, before, end = b"".join(map(encode, [*commands, "PING"])), self.server.own_cpu_seconds(), b"\r\n"
        self.socket.sendall(request)
        while not end.endswith(b"+PONG\r\n"):
            count = self.socket.recv_into(self.buffer)
            end = end[-8:] + self.buffer[:count]
            if not count or (error := re.search(rb"\r\n-[A-Z].*", end[:4096])):
                sys.exit(f"{self.server.argv[0]}: {commands[0][:80]}: {count and error.group()}")
        # The clock of a thread that still runs is behind.
        time.sleep(settle)
        return self.server.own_cpu_seconds() - before

    def fill(self, commands, at_once=200):
        for batch in batches(commands, at_once):
            self.cost(batch)


@contextlib.contextmanager
def clients(options):
    with contextlib.ExitStack() as stack:
        yield [Client(Node(stack, options)), Client(Redis(stack))]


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


def tests(_stack, report, options):
    """The tests of redis-benchmark: CPU time"""
    def cost(client, test, pipeline):
        requests = options.requests * (1 if pipeline == 1 else 8) // (8 if test.startswith(("lrange", "mset")) else 1)
        # Its tests of LRANGE also push. That is not measured again.
        words = ["lrange", "mylist", 0, int(test[7:]) - 1] if test.startswith("lrange") else ["-t", test]
        client.fill(["RPUSH mylist" + " xxx" * 600] if test == "lrange_100" else [])
        before = client.server.own_cpu_seconds()
        redis_benchmark([client.server], words, pipeline, requests, 100_000)
        return client.server.own_cpu_seconds() - before

    columns = []
    for pipeline in 1, 16:
        with clients(options) as (ours, theirs):
            rounds = [[cost(ours, test, pipeline) / cost(theirs, test, pipeline) for test in TESTS] for _ in range(3)]
        ratios = list(map(median, zip(*rounds)))
        columns.append([*ratios, geometric_mean(ratios)])
    report.table(f"Lally to {version('redis-server')}", "no pipeline", "`-P 16`")
    for name, *ratios in zip([*TESTS, "geometric mean"], *columns):
        report.row(name, *(f"{ratio:.2f}" for ratio in ratios))


def memory(_stack, report, options):
    """Resident memory per item, in bytes"""
    report.table("", "Lally", "Redis", "ratio")
    for name, divisor, form in [row for row in MEMORY if any(text in row[0] for text in options.only)]:
        with clients(options) as both:
            ours, theirs = (bytes_per_item(client.server, form, options.items // divisor) for client in both)
        report.row(name, f"{ours:.0f}", f"{theirs:.0f}", f"{ours / theirs:.2f}" if theirs else "-")


def stalls(_stack, report, options):
    """The longest wait of a write during housekeeping, in ms"""
    def many(start, form, count):
        return (" ".join([start, *map(form.format, numbers)]) for numbers in batches(range(count), 100))

    def probe(prober):
        while not is_done.wait(0.001):
            begun = time.perf_counter()
            cpu = prober.cost(["INCR {k}:probe"])
            waits.append((min(cpu, time.perf_counter() - begun), time.perf_counter() - begun))

    items, keys, pops = options.items, options.items // 5, options.items * 3 // 5
    report.table("", "while the node computed", "in all")
    for name, before, work, seconds in [
        (f"growing to {items:,} keys under one tag", [], many("MSET", "{{k}}:{0} v", items), 0),
        (f"freeing a sorted set of {items:,} members", many("ZADD {k}", "{0} m:{0}", items), ["DEL {k}"], 1),
        (f"the expiry of {items:,} members and {keys:,} keys", many("SADD {k}", "m:{0}", items),
         itertools.chain(["PEXPIRE {k} 100"], (f"SET key:{n} v PX 1000" for n in range(keys))), 20),
        (f"dropping the tombstones of {pops:,} pops", many("RPUSH {k}", "m:{0}", pops), ["LPOP {k} 100"] * (pops // 100 - 1), 100),
    ]:
        with contextlib.ExitStack() as stack:
            client, waits, is_done = Client(Node(stack, options, ["--tombstone-grace=1m"])), [], threading.Event()
            client.fill(before)
            thread = threading.Thread(target=probe, args=[Client(client.server)])
            thread.start()
            stack.callback(thread.join)
            stack.callback(is_done.set)
            client.fill(work, 4)
            time.sleep(seconds)
        report.row(name, *(f"{max(column) * 1e3:.1f}" for column in zip(*waits)))


def commands(_stack, report, options):
    """Each command: CPU time"""
    lines = (ROOT / "benches/commands.txt").read_text().splitlines()
    cases = [line.split(" | ") for line in lines if not line.startswith("#")]
    # Redis 7.4 has no IFEQ.
    cases = [case for case in cases if any(part in case[1] for part in options.only) and "IFEQ" not in case[1]]
    redis = version("redis-server")
    has_field_expiry = tuple(map(int, redis.split()[-1].split(".")[:2])) >= (7, 4)
    report.text(f"Lally to {redis}. In parentheses: Lally's time. `benches/commands.txt` explains the lines.")
    if not has_field_expiry:
        report.text("The expiry of fields is left out: it needs redis-server 7.4.")
        cases = [case for case in cases if "hx" not in case[1].split()]
    rows, serial = {command: (growth, []) for growth, command, *_ in cases}, itertools.count()
    for size in options.sizes:
        with clients(options) as both:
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
                    batch, afterwards = filled(command), [one for form in restore for one in filled(form)]
                    times.append([client.cost(batch, 0.0005) / count for client in both])
                    for client in both if restore else []:
                        client.cost(afterwards)
                rows[command][1].append((median(a / max(b, 1e-9) for a, b in times), median(a for a, _ in times) * 1e6))
    report.table("", "grows", *(f"N = {size:,}" for size in options.sizes))
    for command, (growth, figures) in rows.items():
        report.row(f"`{command}`", growth, *(f"{ratio:.2f} ({us:,.1f} µs)" for ratio, us in figures))
    if options.out:
        options.out.with_name("costs.svg").write_text(plot(rows, options.sizes))


def plot(rows, sizes):
    """One dot for each command and size, on a logarithmic axis."""
    place = lambda ratio: 130 + (math.log10(min(max(ratio, 0.01), 10)) + 2) * 180
    height = 70 + 60 * len(sizes)
    svg = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 700 {height}" font-family="sans-serif" font-size="13">',
           f'<rect width="700" height="{height}" fill="white"/>',
           '<text x="400" y="20" text-anchor="middle">CPU time of each command, as a multiple of that of redis-server</text>']
    for ratio in (0.01, 0.1, 0.3, 1, 3, 10):
        color = "#333" if ratio == 1 else "#ddd"
        svg += [f'<path d="M{place(ratio):.0f} 32V{height - 26}" stroke="{color}"/>',
                f'<text x="{place(ratio):.0f}" y="{height - 8}" text-anchor="middle">{ratio:g}</text>']
    for number, size in enumerate(sizes):
        svg.append(f'<text x="115" y="{72 + 60 * number}" text-anchor="end">N = {size:,}</text>')
        for line, (command, (growth, figures)) in enumerate(rows.items()):
            if growth != "copy":
                svg.append(f'<circle cx="{place(figures[number][0]):.0f}" cy="{46 + 60 * number + line * 17 % 43}" r="3" '
                           f'fill="#1f6fb2" fill-opacity="0.55"><title>{command}</title></circle>')
    return "\n".join([*svg, "</svg>\n"])


PARTS = [tests, memory, stalls, commands]
