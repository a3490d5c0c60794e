"""What a cluster costs Redis clients, and how long a failover stops their writes.

Needs redis-server and redis-benchmark. The part `failover` needs root, ip and strace, and runs in its own network namespace.
"""

import contextlib
import ctypes
import math
import os
import signal
import subprocess
import sys
import time
from statistics import median

from harness import (COMMANDS, MAJORITY, Connection, median_ratio, redis_benchmark, start_nodes, start_redis, take_turns, version,
                     wait_until)

NEEDS = ["redis-server", "redis-benchmark"]
OPTIONS = {"rounds": (3, 1, "for each row of CPU time"), "requests": (25_000, 5_000, "in a round; more with a pipeline"),
           "tries": (10, 1, "failovers of each kind"), "keys": (10_000, 1_000, "in the cluster that fails over"),
           "seconds": (600, 5, "of full load")}
CLONE_NEWNET = 0x40000000
TOKEN_BUCKET = """
local bucket = redis.call('HMGET', KEYS[1], 'tokens', 'at')
local now = tonumber(redis.call('TIME')[1])
local tokens = math.min(100, (tonumber(bucket[1]) or 100) + now - (tonumber(bucket[2]) or now))
local allowed = tokens >= 1 and 1 or 0
redis.call('HSET', KEYS[1], 'tokens', tokens - allowed, 'at', now)
redis.call('EXPIRE', KEYS[1], 600)
return allowed
"""


def load_token_bucket(*servers):
    """Loads the script, and returns the command that calls it."""
    shas = [server.run([["SCRIPT", "LOAD", TOKEN_BUCKET]])[0] for server in servers]
    return ["EVALSHA", shas[0], "1", "bucket:__rand_int__"]


def cpu(_stack, report, options):
    """CPU time per request of all processes"""
    def row(name, words, sides, keys=10_000):
        ratios = [median_ratio(*take_turns(options.rounds, lambda side: redis_benchmark(side, words, pipeline, requests, keys), sides))
                  for pipeline, requests in ((1, options.requests), (16, options.requests * 24 // 5))]
        report.row(name, *(f"{ratio:.2f}" for ratio in ratios))

    report.text(f"As a multiple of that of {version('redis-server')} with as many replicas.")
    report.table("", "no pipeline", "pipeline of 16")
    for threads in "1", "2":
        with contextlib.ExitStack() as stack:
            nodes, redis = start_nodes(stack, options, 1, ["--worker-threads", threads]), start_redis(stack, 1)
            for it in "SET", "GET", "INCR":
                row(f"one node, threads: {threads}, `{it}`", COMMANDS[it], [nodes, redis])
            if threads == "1":
                row("one node, threads: 1, `EVALSHA` of a token bucket", load_token_bucket(*nodes, *redis), [nodes, redis])
    with contextlib.ExitStack() as stack:
        nodes, redis = start_nodes(stack, options, 3), start_redis(stack, 3)
        for it in "SET", "INCR", "LPUSH":
            row(f"three nodes, `{it}` at the primary", COMMANDS[it], [nodes, redis])
        for it in "SET", "INCR", "LPUSH", "GET":
            row(f"three nodes, `{it}` at another node", COMMANDS[it], [nodes[1:] + nodes[:1], redis])
    with contextlib.ExitStack() as stack:
        sides, fields = [start_nodes(stack, options, 3, flags) for flags in (MAJORITY, ())], 4 * options.requests
        for side in sides:
            redis_benchmark(side, COMMANDS["HSET"], 16, 3 * fields, fields)
        for it in "SET", "HSET", "HGET":
            row(f"`majority` against our quorum of 1, `{it}`" + (f" in {fields:,} fields" if it != "SET" else ""), COMMANDS[it], sides, fields)


def ip(*commands):
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True, check=True)


@contextlib.contextmanager
def fault(kind, primary, nodes):
    if kind == "killed":
        primary.kill()
        yield
        primary.start()
    elif kind == "paused":
        primary.process.send_signal(signal.SIGSTOP)
        yield
        primary.process.send_signal(signal.SIGCONT)
    elif kind == "cut off":
        rules = [f"dport {primary.grpc}", f"sport {primary.grpc}"]
        rules += [f"uidrange {primary.grpc}-{primary.grpc} dport {node.grpc}" for node in nodes]
        ip(*(f"rule add pref 1 {rule} blackhole" for rule in rules))
        yield
        ip(*("rule del pref 1" for _ in rules))
    else:
        segment = max(primary.dir.rglob("*.log"), key=lambda path: path.name)
        argv = ["strace", "-f", "-qq", "-o", os.devnull, "-p", str(primary.process.pid), "-P", str(segment)]
        calls = "write,writev,pwrite64,fdatasync"
        with subprocess.Popen([*argv, "-e", f"trace={calls}", "-e", f"inject={calls}:delay_enter=5s"]) as tracer:
            yield
            tracer.terminate()


def longest_gap(kind, nodes):
    """The longest time between two acknowledged writes through another node. Infinite if no node takes over."""
    def is_settled():
        states = [node.get("/cluster") for node in nodes if node.get("/readyz")]
        is_whole = all(peer["state"] == "alive" and peer["hints"] == 0 for it in states for peer in it["members"])
        return is_whole and sum(it["node"]["primary"] for it in states) == 1 and len({it["term"] for it in states}) == 1

    wait_until("the cluster has settled", is_settled)
    time.sleep(1)
    primary, *_, other = sorted(nodes, key=lambda node: not node.is_primary())
    with Connection(other, timeout=30) as connection:
        def write():
            return isinstance(connection.send(["INCR gap"])[0], int)

        wait_until("a write works", write)
        last, gap = time.monotonic(), 0
        with fault(kind, primary, nodes):
            has_moved, deadline = False, last + 30
            while not has_moved and time.monotonic() < deadline:
                if write():
                    gap, last = max(gap, time.monotonic() - last), time.monotonic()
                    has_moved = any(it.is_primary() for it in nodes if it is not primary)
    return gap if has_moved else math.inf


def failover(stack, report, options):
    """The gap in writes at a failover, in seconds"""
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        sys.exit("cannot create a network namespace: run it as root")
    ip("link set lo up", "rule add pref 2 lookup local", "rule del pref 0")
    nodes = start_nodes(stack, options, 3, has_own_user=True)
    nodes[0].run(f"SET key:{number} x" for number in range(options.keys))
    report.text(f"{options.tries} tries. Three nodes with {options.keys:,} keys.")
    report.table("fault of the primary", "median", "longest", "another node took over")
    for kind in "killed", "paused", "cut off", "disk hangs":
        gaps = [longest_gap(kind, nodes) for _ in range(options.tries)]
        report.check(max(gaps) < math.inf, kind, f"{median(gaps):.2f}", f"{max(gaps):.2f}")


def steady(stack, report, options):
    """Failovers without a fault"""
    nodes, requests = start_nodes(stack, options, 3), 20 * options.requests
    term, until, count = nodes[0].get("/cluster")["term"], time.monotonic() + options.seconds, 0
    while time.monotonic() < until:
        count += 1
        redis_benchmark([nodes[count % 3]], COMMANDS["SET"], 16, requests, 1_000_000)
    moves = max(node.get("/cluster")["term"] for node in nodes) - term
    report.text(f"Failovers in {options.seconds} s of full load, with {count * requests:,} writes: {moves}.")


PARTS = [cpu, failover, steady]
