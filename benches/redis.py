"""GET, SET, latency and memory of the Redis port, beside redis-server.

Each figure is a ratio of Lally to redis-server, with 50 connections, keys of 16 bytes and values of 100 bytes. GET and SET
compare CPU time per request. Measure the latency on an idle machine.
Needs redis-server, redis-benchmark, and valkey-benchmark 9 or later, which is in conda-forge's valkey-server.
It repeats the load with memtier_benchmark if that is installed.
"""

import functools
import json
import shutil
import tempfile
import time

from harness import (COMMANDS, VALUE, Node, Redis, Sample, in_runs, median_ratio, redis_benchmark, run_load, take_turns, version)

NEEDS = ["redis-server", "redis-benchmark", "valkey-benchmark"]
OPTIONS = {"runs": (3, 1, "with new servers"), "rounds": (5, 1, "in each run"), "seconds": (1.0, 0.2, "of load at a time"),
           "keys": (1_000_000, 50_000, "that fill the memory")}


def start_filled(stack, options, keys):
    servers = {"Lally": Node(stack, options), version("redis-server"): Redis(stack)}
    for server in servers.values():
        server.run(f"SET key:{number:012} {VALUE}" for number in range(keys))
    return servers


def standard_load(rates, server, seconds, command=None, pipeline=1, rate=None):
    """One command at full speed, or SET and GET in turn at a fixed rate."""
    if rate:
        # It limits the pairs, and counts the commands.
        words = ["--rps", int(rate / 2), *COMMANDS["SET"], ";", *COMMANDS["GET"]]
        return redis_benchmark([server], words, 1, int(rate * seconds), program="valkey-benchmark")
    # redis-benchmark takes a number of requests, not a duration. Each slice corrects the guess in `rates`.
    guess = rates.get((server, command, pipeline), 20_000 * pipeline)
    sample = redis_benchmark([server], ["-t", command.lower(), "-d", len(VALUE)], pipeline, int(guess * seconds))
    rates[server, command, pipeline] = (guess + sample.per_second) / 2
    return sample


def memtier_load(server, seconds, command=None, pipeline=1, rate=None):
    """Like `standard_load`. It keeps a fixed rate by sending in bursts, 50 times a second."""
    argv = ["memtier_benchmark", "-s", "127.0.0.1", "-p", server.port, "-t", 1, "-c", 50, "--pipeline", pipeline]
    argv += ["--ratio", {"SET": "1:0", "GET": "0:1", None: "1:1"}[command], *(["--rate-limiting", int(rate / 50)] if rate else [])]
    # It does not pad numbers, so it gets the keys whose numbers have four digits.
    argv += ["--key-prefix", "key:00000000", "--key-minimum", 1000, "--key-maximum", 9999]
    argv += ["--distinct-client-seed", "-d", len(VALUE), "--test-time", max(1, round(seconds))]
    with tempfile.NamedTemporaryFile("r") as out:
        _, us = run_load([server], [*argv, "--json-out-file", out.name])
        totals = json.load(out)["ALL STATS"]["Totals"]
    return Sample(us / totals["Count"], totals["Ops/sec"], totals["Percentile Latencies"]["p99.00"])


def compare(load, stack, options):
    def rows(name, field, rounds, **shape):
        for server in servers.values():
            load(server, options.seconds / 2, **shape)
        samples = take_turns(rounds, lambda server: load(server, options.seconds, **shape), servers.values())
        yield name, median_ratio(*samples, field)
        yield from ((f"{name}: {side}", its) for side, its in zip(servers, samples))

    servers = start_filled(stack, options, 10_000)
    for pipeline, name in (1, "no pipeline"), (16, "pipeline of 16"):
        for command in "GET", "SET":
            yield from rows(f"{command}, {name}", "us", options.rounds, command=command, pipeline=pipeline)
    maximum = min(load(server, options.seconds, command).per_second for server in servers.values() for command in ("GET", "SET"))
    # The latency differs from one second to the next, so it gets more rounds.
    yield from rows("p99 latency at half of the maximum rate", "p99_ms", 5 * options.rounds, rate=maximum / 2)


@in_runs
def standard(stack, options):
    """Lally to redis-server, with redis-benchmark and valkey-benchmark"""
    return compare(functools.partial(standard_load, {}), stack, options)


def memtier(stack, report, options):
    """Lally to redis-server, with memtier_benchmark"""
    if shutil.which("memtier_benchmark"):
        in_runs(functools.partial(compare, memtier_load))(stack, report, options)
    else:
        report.text("Not measured: `memtier_benchmark` is not installed.")


@in_runs
def memory(stack, options):
    """Resident memory"""
    servers = start_filled(stack, options, options.keys)
    time.sleep(2)
    sizes = [server.resident_bytes() / 1e6 for server in servers.values()]
    yield from ((f"{options.keys:,} keys in {side}, MB", size) for side, size in zip(servers, sizes))
    yield "ratio", sizes[0] / sizes[1]


PARTS = [standard, memtier, memory]
