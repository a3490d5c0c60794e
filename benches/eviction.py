"""The hit rate and the CPU time of a full cache, beside redis-server and simulated algorithms.

The client of a trace reads a key, and writes it after a miss. Needs redis-server and redis-benchmark.
"""

import collections
import contextlib
import functools
import itertools
import random
import time
from statistics import fmean, median

from harness import COMMANDS, VALUE, Connection, Node, Redis, redis_benchmark, version

NEEDS = ["redis-server", "redis-benchmark"]
OPTIONS = {"requests": (500_000, 50_000, "in a trace, and in a round of the cost"), "rounds": (3, 1, "of the cost"),
           "rate": (10_000, 10_000, "requests a second for the hits; more is unfair to Redis, whose LRU clock counts seconds"),
           "mebibytes": (64, 8, "max_memory for the cost")}
KEYS = 100_000
# Lally takes the next SAMPLE * BATCH keys in hash order, and evicts BATCH of them. It counts up to MAX_USES uses of a key.
SAMPLE, BATCH, MAX_USES = 5, 16, 8
PIPELINE = 50
TRACES = {
    "Zipf 0.8": {"skew": 0.8},
    "Zipf 0.8 with scans": {"skew": 0.8, "has_scans": True},
    "Zipf 1.0": {"skew": 1.0},
    "Zipf 1.0 with scans": {"skew": 1.0, "has_scans": True},
    "Zipf 1.0, 5 phases": {"skew": 1.0, "phases": 5},
    "Zipf 1.0, 20 phases": {"skew": 1.0, "phases": 20},
}


def trace(requests, skew, has_scans=False, phases=1):
    """Returns the key of each request. Keys are shuffled numbers, so their order stands for the hash order."""
    chance, unused = random.Random(1), itertools.count(2 * KEYS)
    ranks = chance.choices(range(KEYS), [rank ** -skew for rank in range(1, KEYS + 1)], k=requests)
    keys = [next(unused) if has_scans and number % 100_000 >= 75_000 else (rank + number * phases // requests * 9_973) % KEYS
            for number, rank in enumerate(ranks)]
    order = list(range(max(keys) + 1))
    chance.shuffle(order)
    return [order[key] for key in keys]


def lru(keys, size):
    cache, hits = collections.OrderedDict(), 0
    for key in keys:
        if key in cache:
            hits += 1
            cache.move_to_end(key)
        else:
            if len(cache) == size:
                cache.popitem(last=False)
            cache[key] = None
    return hits


def sieve(keys, size):
    """Zhang et al., NSDI 2024. The hand is between the two queues."""
    ahead, behind, visited, hits = collections.deque(), collections.deque(), {}, 0
    for key in keys:
        if key in visited:
            hits += 1
            visited[key] = True
            continue
        while len(visited) == size:
            oldest = ahead.popleft()
            if visited[oldest]:
                visited[oldest] = False
                behind.append(oldest)
            else:
                del visited[oldest]
            if not ahead:
                ahead, behind = behind, ahead
        ahead.append(key)
        visited[key] = False
    return hits


def s3_fifo(keys, size):
    """Yang et al., SOSP 2023."""
    small, main, ghosts, uses, hits = collections.deque(), collections.deque(), collections.OrderedDict(), {}, 0
    for key in keys:
        if key in uses:
            hits += 1
            uses[key] = min(uses[key] + 1, 3)
            continue
        while len(uses) == size:
            is_small = len(small) >= size // 10
            oldest = (small if is_small else main).popleft()
            if uses[oldest] >= (2 if is_small else 1):
                uses[oldest] = 0 if is_small else uses[oldest] - 1
                main.append(oldest)
                continue
            del uses[oldest]
            if is_small:
                ghosts[oldest] = True
                if len(ghosts) > size * 0.9:
                    ghosts.popitem(last=False)
        (main if ghosts.pop(key, False) else small).append(key)
        uses[key] = 0
    return hits


def lally(keys, size, power):
    """Evicts the keys of a sample with the largest idle time / uses ** power."""
    count = max(keys) + 1
    is_cached, uses, last_use, cached, hits = bytearray(count), [0] * count, [0] * count, 0, 0
    hand = itertools.chain.from_iterable(itertools.compress(range(count), is_cached) for _ in itertools.count())
    for now, key in enumerate(keys):
        if is_cached[key]:
            hits += 1
            uses[key] = min(uses[key] + 1, MAX_USES)
        else:
            if cached == size:
                sample = itertools.islice(hand, SAMPLE * BATCH)
                for victim in sorted(sample, key=lambda it: (now - last_use[it] + 1) / uses[it] ** power)[-BATCH:]:
                    is_cached[victim] = False
                cached -= BATCH
            is_cached[key], uses[key], cached = True, 1, cached + 1
        last_use[key] = now
    return hits


def algorithms(_stack, report, options):
    """Simulated hit rates"""
    rivals = {"exact LRU": lru, "SIEVE": sieve, "S3-FIFO": s3_fifo,
              "Lally `-lru`": functools.partial(lally, power=1), "Lally `-lfu`": functools.partial(lally, power=2)}
    report.text(f"{options.requests:,} requests for {KEYS:,} keys. Scans read 25,000 new keys after each 75,000 requests. "
                f"Each phase has other popular keys. Lally evicts {BATCH} of {SAMPLE * BATCH} keys: those with the largest idle time "
                f"divided by the uses for `-lru`, or by their square for `-lfu`. It counts up to {MAX_USES} uses.")
    report.table("trace", "keys in the cache", *rivals)
    for name, shape in TRACES.items():
        keys = trace(options.requests, **shape)
        for size in (KEYS // 20, KEYS // 5):
            report.row(name, f"{size:,}", *(f"{100 * rival(keys, size) / len(keys):.1f} %" for rival in rivals.values()))


def fill(connection, keys):
    """Writes new keys until the server has evicted half as many as it holds."""
    goal = connection.info("evicted_keys") + max(connection.call("DBSIZE") // 2, 1)
    while connection.info("evicted_keys") < max(goal, connection.call("DBSIZE") // 2):
        for _ in range(20):
            connection.run([f"SET old:{next(keys):012} {VALUE}" for _ in range(PIPELINE)])


def start_full_caches(stack, options, mebibytes, policies):
    """Returns a node for each policy and a redis-server, with a connection to each. All hold the same number of keys."""
    servers = [Node(stack, options, ["--max-memory", f"{mebibytes}MiB", "--eviction", it]) for it in policies]
    servers.append(Redis(stack))
    connections, keys, limit = [Connection(server) for server in servers], itertools.count(), mebibytes << 20
    *ours, theirs = connections
    for connection in ours:
        fill(connection, keys)
    theirs.call("CONFIG SET maxmemory-policy allkeys-lru")
    for _ in range(5):
        theirs.call(f"CONFIG SET maxmemory {limit}")
        fill(theirs, keys)
        missing = ours[0].call("DBSIZE") - theirs.call("DBSIZE")
        if abs(missing) < theirs.call("DBSIZE") / 200:
            break
        limit += missing * theirs.call(f"MEMORY USAGE {theirs.call('RANDOMKEY')}")
    return servers, connections


def replay(connections, keys, rate):
    """Returns the hit rate and the mean number of keys of each server. The first fifth of the trace only warms them up."""
    hit_counts, sizes, begun = [[] for _ in connections], [[] for _ in connections], time.monotonic()
    for first in range(0, len(keys), PIPELINE):
        time.sleep(max(0, begun + first / rate - time.monotonic()))
        names = [f"key:{key:012}" for key in keys[first:first + PIPELINE]]
        for connection, its_hits, its_sizes in zip(connections, hit_counts, sizes):
            *values, size = connection.run([*(f"GET {name}" for name in names), "DBSIZE"])
            missed = dict.fromkeys(name for name, value in zip(names, values) if value is None)
            connection.run([f"SET {name} {VALUE}" for name in missed])
            if first >= len(keys) // 5:
                its_hits.append(1 - len(missed) / len(names))
                its_sizes.append(size)
    return [fmean(it) for it in hit_counts], [fmean(it) for it in sizes]


def hits(_stack, report, options):
    """Hit rates of real servers"""
    policies = ("allkeys-lru", "allkeys-lfu")
    report.text(f"{options.requests:,} requests for {KEYS:,} keys. All servers get them in step. The sizes match if the "
                "mean numbers of keys in memory are within 2 %.")
    report.table("trace", "requests a second", *(f"Lally `{it}`" for it in policies), "Redis `allkeys-lru`", "sizes match")
    for name, shape in TRACES.items():
        if "phases" in shape:
            continue
        with contextlib.ExitStack() as stack:
            _, connections = start_full_caches(stack, options, 4, policies)
            keys, begun = trace(options.requests, **shape), time.monotonic()
            rates, sizes = replay(connections, keys, options.rate)
            holds = all(abs(size / sizes[-1] - 1) <= 0.02 for size in sizes)
            cells = [f"{100 * rate:.1f} % with {size:,.0f} keys" for rate, size in zip(rates, sizes)]
            report.check(holds, name, f"{len(keys) / (time.monotonic() - begun):,.0f}", *cells)


def cost(stack, report, options):
    """CPU time of a `SET` that evicts"""
    def cpu(pipeline, requests):
        # Each server is also measured during the turn of the other. Lally drops tombstones after the load has ended.
        before = [server.cpu_seconds() for server in servers]
        for server in servers:
            redis_benchmark([server], COMMANDS["SET"], pipeline, requests, 2_000_000_000)
        return [(server.cpu_seconds() - it) / requests * 1e6 for server, it in zip(servers, before)]

    servers, connections = start_full_caches(stack, options, options.mebibytes, ["allkeys-lru"])
    ours, theirs = (connection.call("DBSIZE") for connection in connections)
    report.text(f"New keys with values of {len(VALUE)} bytes. Lally holds {ours:,} keys, and {version('redis-server')} {theirs:,}. "
                f"The median of {options.rounds} rounds.")
    report.table("", "Lally", "Redis", "ratio")
    for name, pipeline, requests in [("no pipeline", 1, options.requests // 4), ("pipeline of 16", 16, options.requests)]:
        times = [cpu(pipeline, requests) for _ in range(options.rounds)]
        report.row(name, *(f"{median(column):.1f} µs" for column in zip(*times)), f"{median(a / b for a, b in times):.2f}")


PARTS = [algorithms, hits, cost]
