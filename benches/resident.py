"""Checks that `used_memory` matches the resident memory, and that FLUSHALL gives it back."""

import contextlib
import time

from harness import Connection, Node

NEEDS, PAGE = [], "under-load.md"
OPTIONS = {"megabytes": (100, 50, "of each shape of data"), "only": ([""], [""], "texts that pick shapes of data")}
MAX_FLUSH_SECONDS, IDLE_SECONDS = 0.1, 8


def each(form):
    return lambda numbers: [form.format(number) for number in numbers]


def together(start, form):
    return lambda numbers: [" ".join([start, *map(form.format, numbers)])]


def strings(size):
    return together("MSET", "key:{0:012} " + "x" * size)


CACHE = "a cache after much eviction"
# A name, the rough size of an item in bytes, and a function that gives the commands for some numbers.
SHAPES = [
    ("strings of 16 bytes", 115, strings(16)),
    ("strings of 100 bytes", 180, strings(100)),
    ("strings of 1 KB", 1_100, strings(1_000)),
    ("strings of 100 KB", 100_000, strings(100_000)),
    ("strings of 100 bytes with a TTL", 200, each("SET key:{0:012} " + "x" * 100 + " EX 9000")),
    ("hashes of 10 fields", 390, each("HSET key:{0:012} " + " ".join(f"field:{n} sixteen-bytes-16" for n in range(10)))),
    ("one hash", 55, together("HSET large", "field:{0:012} sixteen-bytes-16")),
    ("one set", 35, together("SADD large", "member:{0:012}")),
    ("one sorted set", 75, together("ZADD large", "{0} member:{0:012}")),
    ("one list", 30, together("RPUSH large", "element:{0:012}")),
    ("tombstones", 100, lambda numbers: strings(16)(numbers) + together("DEL", "key:{0:012}")(numbers)),
    (CACHE, 60, strings(100)),  # About three times what fits.
]


def shapes(_stack, report, options):
    """Counted and resident memory"""
    report.text("One node, in MB above the empty node. A row holds if `used_memory` is within a fifth of the resident memory, `FLUSHALL` "
                f"replies within {MAX_FLUSH_SECONDS * 1e3:.0f} ms, and at most a fifth remains after {IDLE_SECONDS} idle seconds.")
    report.table("data", "items written", "`used_memory`", "resident", "ratio", "`FLUSHALL`", "resident after it", "holds")
    for name, item_bytes, commands in [shape for shape in SHAPES if any(part in shape[0] for part in options.only)]:
        flags = ["--max-memory", f"{options.megabytes}MiB", "--eviction", "allkeys-lru"] if name == CACHE else ["--tombstone-grace", "1h"]
        count, at_once = options.megabytes * 1_000_000 // item_bytes, max(1, min(200, 100_000 // item_bytes))
        with contextlib.ExitStack() as stack:
            node = Node(stack, options, flags)
            connection = Connection(node)
            # So that buffers and code are in memory already.
            for _ in range(20):
                connection.run(commands(range(at_once)))
            time.sleep(2)
            used_before, resident_before = connection.info("used_memory"), node.resident_bytes()
            for first in range(0, count, at_once):
                connection.run(commands(range(first, min(first + at_once, count))))
            time.sleep(2)
            used, resident = connection.info("used_memory") - used_before, node.resident_bytes() - resident_before
            begun = time.monotonic()
            connection.call("FLUSHALL")
            seconds = time.monotonic() - begun
            time.sleep(IDLE_SECONDS)
            left = node.resident_bytes() - resident_before
        holds = abs(used - resident) <= resident / 5 and seconds <= MAX_FLUSH_SECONDS and left <= resident / 5
        report.check(holds, name, f"{count:,}", f"{used / 1e6:.1f}", f"{resident / 1e6:.1f}", f"{used / max(resident, 1):.2f}",
                     f"{seconds * 1e3:,.1f} ms", f"{left / 1e6:.1f}")


PARTS = [shapes]
