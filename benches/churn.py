#!/usr/bin/env python3
"""Checks that queues, sliding windows and caches run in constant memory, and that Lally counts its memory honestly.

    benches/churn.py [--parts queue window cache floors honest] [--minutes 30] [--out docs/results/churn.md]

queue   numbered jobs pass a list with a backlog of 1,000. The home node is killed.
window  a sorted set holds the last 10,000 events. Another member is killed.
cache   SET and DEL of more keys than fit, with allkeys-lru. The home node is killed.
floors  the memory that 1,000,000 elements leave in a queue, while a member is down and is not given up.
honest  used_memory beside the growth of resident memory for each shape of data, and what FLUSHALL gives back.

The first three parts each have three nodes with majority quorums. One node is down for the middle third of the time.
The client sends a pipeline to each node in turn. A write that got an error or no reply may take effect at any later time,
unless the error says that it was refused. All chosen parts run at the same time.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import functools
import itertools
import random
import sys
import threading
import time

sys.dont_write_bytecode = True  # No __pycache__ beside the scripts.
import cluster
from connection import Connection, Error
from report import add_options, finish, run_part

MIB = 1 << 20
WRITES_AT_ONCE = 100
PERIODS = 15  # Rows in the table of memory. The last fifth of them must not exceed the others by much.
BEFORE, DOWN, AFTER = range(3)
GIVEN_UP = "no longer waiting for this member"
MAX_FLUSH_SECONDS, IDLE_SECONDS = 0.1, 8


def is_unknown(reply):
    """Whether a write has failed, but may take effect."""
    return isinstance(reply, Error) and not reply.startswith("OOM") and "nothing was changed" not in reply


def read_locally(node, commands):
    with contextlib.closing(Connection(node)) as connection:
        connection.call("READONLY")
        return connection.run(commands)


def info(node, field):
    with contextlib.closing(Connection(node)) as connection:
        return connection.info(field)


class Client:
    """Sends each pipeline to the next node that is up, and counts the outcomes."""

    def __init__(self, nodes):
        self.up, self.connections, self.turns = list(nodes), {}, itertools.count()
        self.errors, self.writes, self.longest_wait = collections.Counter(), 0, 0

    def send(self, writes, reads=()):
        """Sends the reads first. Returns the replies to the writes, and those to the reads."""
        up, begun = self.up, time.monotonic()
        node = up[next(self.turns) % len(up)]
        try:
            if node.process not in self.connections:
                self.connections[node.process] = Connection(node)
            replies = self.connections[node.process].send([*reads, *writes])
        except OSError as error:
            if broken := self.connections.pop(node.process, None):
                broken.close()
            replies = [Error(type(error).__name__ + ("" if broken else "; nothing was changed"))] * (len(reads) + len(writes))
        self.longest_wait = max(self.longest_wait, time.monotonic() - begun)
        self.errors.update(reply.split(";")[0][:80] for reply in replies if isinstance(reply, Error))
        self.writes += sum(not isinstance(reply, Error) for reply in replies[len(reads):])
        return replies[len(reads):], replies[:len(reads)]


class Queue:
    TITLE, OPTIONS, KILLS_HOME = "A queue", [], True
    BACKLOG = 1_000

    def __init__(self):
        self.numbers, self.length, self.waiting, self.unknown_pushes = itertools.count(), 0, set(), set()
        self.popped, self.repeated, self.unknown_pops = 0, 0, 0

    def step(self, client, _phase, writes=WRITES_AT_ONCE):
        jobs = [f"job:{next(self.numbers):012}" for _ in range(writes // 2)]
        pops = max(0, min(self.length + len(jobs) - self.BACKLOG, writes))
        replies, _ = client.send([f"RPUSH queue {job}" for job in jobs] + ["LPOP queue"] * pops)
        for job, reply in zip(jobs, replies):
            if is_unknown(reply):
                self.unknown_pushes.add(job)
            elif not isinstance(reply, Error):
                self.waiting.add(job)
                self.length = reply
        for reply in replies[len(jobs):]:
            if isinstance(reply, Error):
                self.unknown_pops += is_unknown(reply)
            elif reply is not None:
                self.take(reply)

    def take(self, job):
        self.repeated += job not in self.waiting and job not in self.unknown_pushes
        self.waiting.discard(job)
        self.unknown_pushes.discard(job)
        self.popped, self.length = self.popped + 1, self.length - 1

    def check(self, report, nodes):
        backlogs = [read_locally(node, ["LRANGE queue 0 -1"])[0] for node in nodes]
        for job in backlogs[0]:
            self.take(job)
        report.check(all(it == backlogs[0] for it in backlogs), "all nodes have the same backlog", f"{len(backlogs[0]):,} jobs")
        report.check(not self.repeated, "no popped job comes back", f"{self.repeated:,} of {self.popped:,}")
        report.check(len(self.waiting) <= self.unknown_pops, "no job is lost, except to a pop with an unknown outcome",
                     f"{len(self.waiting):,} missing, {self.unknown_pops:,} such pops")


class Window:
    TITLE, OPTIONS, KILLS_HOME = "A sliding window", [], False
    SIZE = 10_000

    def __init__(self):
        self.next, self.start, self.refused, self.unknown, self.returned = 0, 0, set(), set(), set()

    def step(self, client, _phase):
        events = range(self.next, self.next + WRITES_AT_ONCE // 2)
        self.next = events.stop
        # Each range begins where the last one ended. So an event that comes back stays, and is seen.
        pairs = [(f"ZADD window {it} {it}", f"ZREMRANGEBYSCORE window {self.start} ({it - self.SIZE}") for it in events]
        replies, (old,) = client.send([*itertools.chain(*pairs)], [f"ZRANGEBYSCORE window -inf ({self.start} LIMIT 0 1000"])
        if not isinstance(old, Error):
            self.returned |= set(map(int, old)) - self.unknown
        for event, added, removed in zip(events, replies[::2], replies[1::2]):
            if isinstance(added, Error):
                (self.unknown if is_unknown(added) else self.refused).add(event)
            if not isinstance(removed, Error):
                self.start = max(self.start, event - self.SIZE)

    def check(self, report, nodes):
        expected, missing = set(range(max(0, self.next - self.SIZE), self.next)) - self.unknown - self.refused, set()
        for node in nodes:
            events = set(map(int, read_locally(node, ["ZRANGE window 0 -1"])[0]))
            self.returned |= {event for event in events - self.unknown if event < self.start}
            missing |= expected - events
        report.check(not self.returned, "no removed event comes back", f"{len(self.returned):,} of {self.start:,}")
        report.check(not missing, "each node has the whole window", f"{len(missing):,} missing")


class Cache:
    """Each write has a new version. A read must find nothing, or the version of the last write."""

    TITLE, OPTIONS, KILLS_HOME = "A cache", ["--eviction", "allkeys-lru"], True
    KEYS, VALUE_BYTES = 500_000, 200
    # These keys are written until the kill, deleted while the node is down, and only read after that.
    WATCHED = range(KEYS, KEYS + 1_000)

    def __init__(self):
        self.chance, self.versions, self.watched = random.Random(1), itertools.count(1), itertools.cycle(self.WATCHED)
        self.latest, self.unknown, self.deleted = [0] * self.WATCHED.stop, set(), set()
        self.hits, self.stale = 0, set()

    def step(self, client, phase):
        watched = list(itertools.islice(self.watched, 5))
        changes = [(key, phase == DOWN) for key in watched if phase == BEFORE or (phase == DOWN and key not in self.deleted)]
        changes += [(self.chance.randrange(self.KEYS), self.chance.random() < 0.1) for _ in range(WRITES_AT_ONCE - len(changes))]
        versions = list(itertools.islice(self.versions, len(changes)))
        writes = [f"DEL key:{key}" if deletes else f"SET key:{key} {version:0{self.VALUE_BYTES}}"
                  for (key, deletes), version in zip(changes, versions)]
        keys = watched + self.chance.sample(range(self.KEYS), 15)
        replies, values = client.send(writes, [f"GET key:{key}" for key in keys])
        self.compare(keys, values)
        for (key, deletes), version, reply in zip(changes, versions, replies):
            if is_unknown(reply):
                self.unknown.add(version)
            elif not isinstance(reply, Error):
                self.latest[key] = version
                if deletes and reply and key in self.WATCHED:
                    self.deleted.add(key)

    def compare(self, keys, values):
        for key, value in zip(keys, values):
            if value is not None and not isinstance(value, Error):
                self.hits += 1
                if int(value) != self.latest[key] and int(value) not in self.unknown:
                    self.stale.add(key)

    def check(self, report, nodes):
        for node, first in itertools.product(nodes, range(0, self.WATCHED.stop, 1_000)):
            keys = range(first, first + 1_000)
            self.compare(keys, read_locally(node, ["MGET " + " ".join(f"key:{key}" for key in keys)])[0])
        evicted, returned = sum(info(node, "evicted_keys") for node in nodes), self.stale & self.deleted
        report.check(evicted > 0, "the cache evicts", f"{evicted:,} keys")
        report.check(self.hits and not self.stale, "no deleted key or older value is read", f"{len(self.stale):,} keys in {self.hits:,} hits")
        report.check(self.deleted and not returned, "no key that was deleted while the node was down comes back",
                     f"{len(returned):,} of {len(self.deleted):,}")


class Run:
    """Load on three nodes, of which one is down for the middle third of the time."""

    def __init__(self, nodes, seconds):
        self.nodes, self.seconds, self.client = nodes, seconds, Client(nodes)
        self.begun, self.phase, self.is_done = time.monotonic(), BEFORE, threading.Event()
        self.writes = [0] * PERIODS
        self.resident, self.used = ({node: [0] * PERIODS for node in nodes} for _ in range(2))

    def elapsed(self):
        return time.monotonic() - self.begun

    def period(self):
        return min(int(self.elapsed() / self.seconds * PERIODS), PERIODS - 1)

    def load(self, workload, rate):
        due = 0
        while self.elapsed() < self.seconds and not self.is_done.wait(max(0, due - self.elapsed())):
            before = self.client.writes
            workload.step(self.client, self.phase)
            self.writes[self.period()] += self.client.writes - before
            # After a stall, the client catches up on one second at most.
            due = max(due + WRITES_AT_ONCE / rate, self.elapsed() - 1)

    def sample(self, node):
        while not self.is_done.wait(1):
            period = self.period()
            with contextlib.suppress(OSError, SystemExit):  # The node is down or starting.
                self.resident[node][period] = max(self.resident[node][period], node.resident_bytes())
                self.used[node][period] = max(self.used[node][period], info(node, "used_memory"))

    def kill_and_restart(self, kills_home):
        time.sleep(self.seconds / 3)
        victim = find_node(self.nodes, kills_home)
        victim.kill()
        self.client.up, self.phase = [node for node in self.nodes if node is not victim], DOWN
        time.sleep(max(0, self.seconds * 2 / 3 - self.elapsed()))
        self.phase = AFTER
        victim.start()
        self.client.up = self.nodes
        return victim


def find_node(nodes, is_home):
    return max(nodes, key=lambda node: node.get("/cluster")["node"]["home"] == is_home)


def wait_for_equal_digests(nodes):
    """Returns whether they became equal, and a text for the report."""
    begun = time.monotonic()
    with contextlib.suppress(SystemExit):
        cluster.wait_until("equal digests", lambda: len({node.get("/cluster")["digest"] for node in nodes}) == 1, 180)
        return True, f"after {time.monotonic() - begun:.0f} s"
    return False, "not within 180 s"


def list_errors(client):
    return "; ".join(f"{count:,} times `{kind}`" for kind, count in client.errors.most_common()) or "none"


def churn(kind, report, arguments):
    with contextlib.ExitStack() as stack:
        nodes = cluster.start_nodes(stack, arguments, 3, [*cluster.MAJORITY, "--max-memory", arguments.max_memory, *kind.OPTIONS])
        workload, run = kind(), Run(nodes, arguments.minutes * 60)
        try:
            with concurrent.futures.ThreadPoolExecutor(4) as threads, contextlib.ExitStack() as stop:
                stop.callback(run.is_done.set)
                samplers, load = [threads.submit(run.sample, node) for node in nodes], threads.submit(run.load, workload, arguments.rate)
                victim = run.kill_and_restart(kind.KILLS_HOME)
                load.result()
            for sampler in samplers:
                sampler.result()
        finally:
            report.text(f"## {kind.TITLE}")
            report_periods(report, run)
        report.text(f"Three nodes with `--max-memory {arguments.max_memory}` and majority quorums. Node {nodes.index(victim) + 1}, "
                    f"{'the home node' if kind.KILLS_HOME else 'not the home node'}, was killed and was down for the middle third. "
                    f"{sum(GIVEN_UP in node.output() for node in nodes)} nodes logged that they gave it up. "
                    f"The slowest pipeline took {run.client.longest_wait:.2f} s. Errors: {list_errors(run.client)}.")
        report.table("check", "seen", "holds")
        check_load(report, run, arguments.rate)
        are_equal, when = wait_for_equal_digests(nodes)
        report.check(are_equal, "the digests are equal in the end", when)
        workload.check(report, nodes)


def report_periods(report, run):
    report.table("until minute", "writes a second", "peak `used_memory` of each node, MiB", "peak resident memory, MiB")
    for period, writes in enumerate(run.writes):
        peaks = [", ".join(f"{it[period] / MIB:.1f}" if it[period] else "-" for it in by_node.values()) for by_node in (run.used, run.resident)]
        report.row(f"{(period + 1) * run.seconds / PERIODS / 60:.3g}", f"{writes * PERIODS / run.seconds:,.0f}", *peaks)


def check_load(report, run, rate):
    refused, achieved = sum(count for kind, count in run.client.errors.items() if kind.startswith("OOM")), run.client.writes / run.seconds
    report.check(not refused, "no write gets `OOM`", f"{refused:,}")
    report.check(achieved >= 0.9 * rate, f"at least 90 % of {rate:,} writes a second succeed", f"{achieved:,.0f}")
    peaks = [(max(it[:PERIODS * 4 // 5]), max(it[PERIODS * 4 // 5:])) for it in run.resident.values()]
    report.check(all(0 < late <= 1.1 * early for early, late in peaks),
                 "resident memory levels off: the peak of the last fifth is at most 10 % above the earlier peak",
                 ", ".join(f"{early / MIB:.0f} to {late / MIB:.0f} MiB" for early, late in peaks))


def floors(report, arguments):
    report.text("## A queue while a member is down")
    with contextlib.ExitStack() as stack:
        nodes = cluster.start_nodes(stack, arguments, 3, [*cluster.MAJORITY, "--min-absence", "24h"])
        client, queue, victim = Client(nodes), Queue(), find_node(nodes, is_home=False)
        for _ in range(10):
            queue.step(client, BEFORE, 1_000)
        victim.kill()
        client.up = [node for node in nodes if node is not victim]
        measure = lambda: [(info(node, "used_memory"), node.resident_bytes()) for node in client.up]
        samples, popped = [measure()], queue.popped
        for number in range(arguments.elements // 500):
            queue.step(client, DOWN, 1_000)
            if number % 20 == 0:
                samples.append(measure())
        samples.append(measure())
        report.text(f"Three nodes with majority quorums. {queue.popped - popped:,} elements passed a queue with a backlog of "
                    f"{Queue.BACKLOG:,}. Errors: {list_errors(client)}.")
        report.table("check", "seen", "holds")
        report.check(not client.errors, "no write fails", f"{client.errors.total():,}")
        for node, its_samples in zip(client.up, zip(*samples)):
            used, resident = (max(column) - column[0] for column in zip(*its_samples))
            report.check(used < 1_000_000, f"`used_memory` of node {nodes.index(node) + 1} grows by less than 1 MB",
                         f"{used:,} bytes; resident memory grows by {resident / 1e6:.1f} MB")
        warnings = sum(node.output().count(GIVEN_UP) for node in nodes)
        report.check(not warnings, "the member is not given up", f"{warnings} warnings")
        victim.start()
        are_equal, when = wait_for_equal_digests(nodes)
        report.check(are_equal, "the member returns, and the digests become equal", when)
        queue.check(report, nodes)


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


def honest(report, arguments):
    report.text("## Counted and resident memory")
    report.text("One node, in MB above the empty node. `used_memory` must be within a fifth of the resident memory. `FLUSHALL` must reply "
                f"within {MAX_FLUSH_SECONDS * 1e3:.0f} ms. After {IDLE_SECONDS} idle seconds, at most a fifth of it may remain.")
    report.table("data", "items written", "`used_memory`", "resident", "ratio", "`FLUSHALL`", "resident after it", "holds")
    for name, item_bytes, commands in [shape for shape in SHAPES if any(part in shape[0] for part in arguments.only)]:
        options = ["--max-memory", f"{arguments.megabytes}MiB", "--eviction", "allkeys-lru"] if name == CACHE else ["--tombstone-grace", "1h"]
        count, at_once = arguments.megabytes * 1_000_000 // item_bytes, max(1, min(200, 100_000 // item_bytes))
        with contextlib.ExitStack() as stack:
            node = cluster.Node(stack, arguments.lally, options)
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


def main():
    parts = {kind.__name__.lower(): functools.partial(churn, kind) for kind in (Queue, Window, Cache)}
    parser = argparse.ArgumentParser(description=__doc__.split("\n", 1)[0])
    parser.add_argument("--parts", nargs="+", choices=[*parts, "floors", "honest"], default=list(parts))
    parser.add_argument("--minutes", type=float, default=30, help="of the queue, the window and the cache")
    parser.add_argument("--rate", type=int, default=5_000, help="their writes a second")
    parser.add_argument("--max-memory", default="64MiB", help="of their nodes")
    parser.add_argument("--elements", type=int, default=1_000_000, help="that pass the queue, for floors")
    parser.add_argument("--megabytes", type=int, default=100, help="of each shape of data, for honest")
    parser.add_argument("--only", nargs="+", default=[""], metavar="TEXT", help="only shapes of data that contain this")
    add_options(parser)
    arguments = parser.parse_args()
    parts |= {"floors": floors, "honest": honest}
    with concurrent.futures.ProcessPoolExecutor(len(arguments.parts)) as processes:
        reports = list(processes.map(run_part, [parts[part] for part in arguments.parts], itertools.repeat(arguments)))
    finish("Memory", reports, arguments)


if __name__ == "__main__":
    main()
