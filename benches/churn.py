"""Checks that a queue, a sliding window and a cache run in constant memory while a node is killed.

queue   numbered jobs pass a list with a backlog of 1,000. The primary is killed.
window  a sorted set holds the last 10,000 events. Another node is killed.
cache   SET and DEL of more keys than fit, with allkeys-lru. The primary is killed.

Each part has three nodes with majority quorums. One node is down for the middle third of the time.
The client sends a pipeline to each node in turn. A write that got an error or no reply may take effect at any later time,
unless the error says that it was refused. All parts run at the same time.
"""

import collections
import concurrent.futures
import contextlib
import itertools
import random
import threading
import time

from harness import MAJORITY, Connection, Error, becomes_true, start_nodes

NEEDS, PAGE, CONCURRENT = [], "under-load.md", True
# At the small size, too, the cache is full before the kill, and the killed node needs a full resync.
OPTIONS = {"minutes": (30.0, 2.75, "of load"), "rate": (5_000, 2_500, "writes a second in each part"),
           "max-memory": ("64MiB", "16MiB", "of each node"), "min-absence": ("1m", "5s", "of each node")}
MIB = 1 << 20
WRITES_AT_ONCE = 100
PERIODS = 15  # Rows in the table of memory. The last fifth of them must not exceed the others by much.
BEFORE, DOWN, AFTER = range(3)
FULL_RESYNC = "no longer waiting for this node"


def is_unknown(reply):
    """Whether a write has failed, but may take effect."""
    return isinstance(reply, Error) and not reply.startswith("OOM") and "nothing was changed" not in reply


def read_locally(node, commands):
    return node.run(["READONLY", *commands])[1:]


def info(node, field):
    with Connection(node) as connection:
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
    FLAGS, KILLS_PRIMARY = [], True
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
    FLAGS, KILLS_PRIMARY = [], False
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

    FLAGS, KILLS_PRIMARY = ["--eviction", "allkeys-lru"], True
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

    def kill_and_restart(self, kills_primary):
        time.sleep(self.seconds / 3)
        victim = find_node(self.nodes, kills_primary)
        victim.kill()
        self.client.up, self.phase = [node for node in self.nodes if node is not victim], DOWN
        time.sleep(max(0, self.seconds * 2 / 3 - self.elapsed()))
        self.phase = AFTER
        victim.start()
        self.client.up = self.nodes
        return victim


def find_node(nodes, is_primary):
    return max(nodes, key=lambda node: node.is_primary() == is_primary)


def wait_for_equal_digests(nodes):
    """Returns whether they became equal, and a text for the report."""
    begun = time.monotonic()
    if becomes_true(lambda: len({node.get("/cluster")["digest"] for node in nodes}) == 1, 180):
        return True, f"after {time.monotonic() - begun:.0f} s"
    return False, "not within 180 s"


def list_errors(client):
    return "; ".join(f"{count:,} times `{kind}`" for kind, count in client.errors.most_common()) or "none"


def churn(workload, stack, report, options):
    flags = ["--max-memory", options.max_memory, "--min-absence", options.min_absence]
    nodes = start_nodes(stack, options, 3, [*MAJORITY, *flags, *workload.FLAGS])
    run = Run(nodes, options.minutes * 60)
    try:
        with concurrent.futures.ThreadPoolExecutor(4) as threads, contextlib.ExitStack() as stop:
            stop.callback(run.is_done.set)
            samplers, load = [threads.submit(run.sample, node) for node in nodes], threads.submit(run.load, workload, options.rate)
            victim = run.kill_and_restart(workload.KILLS_PRIMARY)
            load.result()
        for sampler in samplers:
            sampler.result()
    finally:
        report_periods(report, run)
    report.text(f"Three nodes with `{' '.join(flags)}` and majority quorums. Node {nodes.index(victim) + 1}, "
                f"{'the primary' if workload.KILLS_PRIMARY else 'not the primary'}, was killed and was down for the middle third. "
                f"{sum(FULL_RESYNC in node.output() for node in nodes)} nodes logged that they stopped waiting for it. "
                f"The slowest pipeline took {run.client.longest_wait:.2f} s. Errors: {list_errors(run.client)}.")
    report.table("check", "seen", "holds")
    check_load(report, run, options.rate)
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


def queue(*context):
    """A queue"""
    churn(Queue(), *context)


def window(*context):
    """A sliding window"""
    churn(Window(), *context)


def cache(*context):
    """A cache"""
    churn(Cache(), *context)


PARTS = [queue, window, cache]
