"""Nodes and clusters over HTTP, beside a bare HTTP server.

That server is the floor, benches/floor.rs. It must be in examples/ beside the binary. Unless a row says otherwise, its figure is
CPU time per request as a multiple of the floor's, with 64 connections and values of 100 bytes.
Needs wrk. It also measures redis-server with webdis, and etcd, if they are installed. The full size takes 25 minutes.
"""

import collections
import contextlib
import http.client
import json
import re
import shutil
import socket
import sys
import time
from statistics import mean, median

from harness import (ROOT, VALUE, Process, Redis, Sample, batches, free_port, http_get, in_runs, median_ratio, run_load, start_nodes,
                     take_turns, wait_until)

NEEDS = ["wrk"]
OPTIONS = {"runs": (3, 1, "with new servers"), "rounds": (6, 1, "in each run"), "seconds": (2, 1, "of load at a time")}
# The first server gets the load. `call` is one of those in load.lua.
Load = collections.namedtuple("Load", "servers call keys value_bytes", defaults=[10_000, len(VALUE)])


def start_floor(stack, options, *value_bytes):
    floor = Process(stack)
    floor.http, floor.argv = floor.port, [options.lally.parent / "examples/floor", f"127.0.0.1:{floor.port}", *map(str, value_bytes)]
    floor.start()
    floor.wait_until_ready(lambda: socket.create_connection(("127.0.0.1", floor.port)))
    return [floor]


def start_cluster(stack, options, count, quorum=1, *flags):
    nodes = start_nodes(stack, options, count, ["--read-quorum", str(quorum), "--write-quorum", str(quorum), *flags])
    wait_until("all nodes know each other", lambda: all(len(node.get("/nodes")["nodes"]) == count - 1 for node in nodes), 60)
    return nodes


def start_webdis(stack):
    redis, webdis = Redis(stack), Process(stack)
    settings = {"redis_host": "127.0.0.1", "redis_port": redis.port, "redis_auth": None, "http_host": "127.0.0.1",
                "http_port": webdis.port, "threads": 2, "pool_size": 20, "daemonize": False, "websockets": False,
                "database": 0, "acl": [], "verbosity": 1, "logfile": "webdis.log"}
    (webdis.dir / "webdis.json").write_text(json.dumps(settings))
    webdis.http, webdis.argv = webdis.port, ["webdis", "webdis.json"]
    webdis.start()
    webdis.wait_until_ready(lambda: http_get(webdis.port, "/PING"))
    return [webdis, redis]


def start_etcd(stack, count):
    members = {Process(stack): f"http://127.0.0.1:{free_port()}" for _ in range(count)}
    cluster = ",".join(f"m{it.port}={peer}" for it, peer in members.items())
    for it, peer in members.items():
        client, it.http = f"http://127.0.0.1:{it.port}", it.port
        it.argv = ["etcd", "--name", f"m{it.port}", "--listen-client-urls", client, "--advertise-client-urls", client,
                   "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", cluster, "--log-level", "error"]
        it.start()
    wait_until("etcd is ready", lambda: all("true" in http_get(it.port, "/health") for it in members), 60)
    return list(members)


def wrk(load, seconds):
    text, us = run_load(load.servers, ["wrk", "-t1", "-c64", f"-d{seconds}s", "--timeout", "10s", "--latency", "-s", ROOT / "benches/load.lua",
                                       f"http://127.0.0.1:{load.servers[0].http}", "--", load.call, load.keys, load.value_bytes])
    requests = int(re.search(r"(\d+) requests in", text)[1])
    if not requests or re.search("Non-2xx or 3xx responses|Socket errors", text):
        sys.exit(f"{load.call} failed:\n{text}")
    amount, unit = re.search(r"99%\s+([\d.]+)(us|ms|s)", text).groups()
    return Sample(us / requests, float(re.search(r"Requests/sec:\s+([\d.]+)", text)[1]), float(amount) * {"us": 1e-3, "ms": 1, "s": 1e3}[unit])


def sample(options, loads, fewer=1):
    """The samples of each load, after a second of warm-up. `fewer` divides the rounds."""
    for load in loads:
        wrk(load, 1)
    return take_turns(max(min(2, options.rounds), options.rounds // fewer), lambda load: wrk(load, options.seconds), loads)


def beside_floor(stack, options, loads, fewer=1):
    """Yields the rows of named loads. Returns their samples."""
    loads = {"floor": Load(start_floor(stack, options), "add"), **loads}
    samples = dict(zip(loads, sample(options, loads.values(), fewer)))
    yield from ((name, median_ratio(its, samples["floor"])) for name, its in samples.items() if name != "floor")
    yield from samples.items()
    return samples


@in_runs
def small(stack, options):
    """Small values"""
    one, three = start_cluster(stack, options, 1), start_cluster(stack, options, 3, 2)
    loads = {"one node, add": Load(one, "add"), "one node, get": Load(one, "get"),
             "three nodes, add W=2": Load(three, "add"), "three nodes, get R=2": Load(three, "get")}
    samples = yield from beside_floor(stack, options, loads)
    for name in loads:
        yield f"p99 at full load, {name}", median_ratio(samples[name], samples["floor"], "p99_ms")


@in_runs
def nearest(stack, options):
    """Quorums of one"""
    three = start_cluster(stack, options, 3)
    yield from beside_floor(stack, options, {"three nodes, add W=1": Load(three, "add"), "three nodes, get R=1": Load(three, "get")})


@in_runs
def rate(stack, options):
    """p99 at a quarter of the floor's highest rate"""
    def p99(case):
        name, call = case
        argv = [options.lally, "bench", "--addr", f"127.0.0.1:{servers[name][0].http}", "--rate", per_second, "--mix", f"{call}=1",
                "--duration", f"{options.seconds}s", "--warmup", "300ms", "--json", "-"]
        return Sample(None, per_second, json.loads(run_load([], argv)[0])["calls"]["all"]["p99_us"] / 1e3)

    servers = {"floor": start_floor(stack, options, len(VALUE)), "one node": start_cluster(stack, options, 1),
               "three nodes": start_cluster(stack, options, 3, 2)}
    per_second = int(wrk(Load(servers["floor"], "add"), options.seconds).per_second / 4)
    cases = [(name, call) for name in servers for call in ("add", "get")]
    samples = dict(zip(cases, take_turns(options.rounds, p99, cases)))
    for name, call in cases[2:]:
        yield f"{name}, {call}", median_ratio(samples[name, call], samples["floor", call], "p99_ms")


@in_runs
def always(stack, options):
    """With `fsync: always`"""
    def counts_after(seconds):
        wrk(Load([node], "add"), seconds)
        return node.metric("lally_log_appended_records_total"), node.metric("lally_log_sync_duration_seconds_count")

    (node,) = start_cluster(stack, options, 1, 1, "--fsync", "always")
    records, syncs = (after - before for before, after in zip(counts_after(1), counts_after(3 * options.seconds)))
    yield "writes per fsync", records / syncs


@in_runs
def values(_stack, options):
    """Large values: bytes per CPU second, so higher is better"""
    # 64 KiB varies the most, with the state of the page cache. So it gets all rounds.
    for size, keys, fewer in (1 << 10, 1000, 2), (64 << 10, 200, 1), (1 << 20, 16, 2):
        with contextlib.ExitStack() as stack:
            sides = start_floor(stack, options, size), start_cluster(stack, options, 1)
            samples = sample(options, [Load(side, call, keys, size) for call in ("add", "get") for side in sides], fewer)
            yield f"add of {size} bytes", median_ratio(*samples[:2])
            yield f"get of {size} bytes", median_ratio(*samples[2:])


@in_runs
def replicas(stack, options):
    """Writes to a majority"""
    loads = {f"cluster of {count}": Load(start_cluster(stack, options, count, count // 2 + 1), "add") for count in (1, 3, 5, 7)}
    samples = yield from beside_floor(stack, options, loads)
    for count in 5, 7:
        ratio = median_ratio(samples[f"cluster of {count}"], samples["cluster of 3"])
        yield f"{count} nodes, cost per replica, relative to three nodes", ratio * 3 / count


@in_runs
def counters(_stack, options):
    """An increment, relative to an add"""
    for name, count, quorum in ("one node", 1, 1), ("three nodes", 3, 2):
        with contextlib.ExitStack() as stack:
            nodes, ratios = start_cluster(stack, options, count, quorum), []
            # Each node gets the load once. Two of three forward increments to the primary.
            for first in range(count):
                add, increment = sample(options, [Load(nodes[first:] + nodes[:first], call) for call in ("add", "increment")], count)
                ratios.append(median_ratio(increment, add))
            yield name, mean(ratios)


@in_runs
def maps(stack, options):
    """Maps, in ms"""
    def milliseconds(method, path, **body):
        body, begun = json.dumps(body).encode(), time.perf_counter()
        connection.request(method, path, body)
        response = connection.getresponse()
        text, seconds = response.read(), time.perf_counter() - begun
        if response.status != 200 or b'"error"' in text:
            sys.exit(f"{path}: {response.status} {text[:300]}")
        return seconds * 1e3

    def fill(key, fields):
        for numbers in batches(range(fields), 1000):
            milliseconds("POST", "/batch", operations=[{"add": {"key": key, "member": f"field-{n}", "value": VALUE}} for n in numbers])

    connection = http.client.HTTPConnection("127.0.0.1", start_cluster(stack, options, 1)[0].http)
    fill("small", 1000)
    yield "read 1,000 fields", median(milliseconds("POST", "/members", key="small", limit=1000) for _ in range(1000))
    fill("large", 100_000)
    yield "remove a hash of 100,000 fields", milliseconds("DELETE", "/remove", key="large")


@in_runs
def others(stack, options):
    """Other databases behind HTTP"""
    node = start_cluster(stack, options, 1)
    loads = {"one node, add": Load(node, "add"), "one node, get": Load(node, "get")}
    if shutil.which("webdis") and shutil.which("redis-server"):
        webdis = start_webdis(stack)
        loads |= {f"redis and webdis, {call}": Load(webdis, f"webdis_{call}") for call in ("set", "get")}
    for name, count in [("etcd", 1), ("etcd, three nodes", 3)] if shutil.which("etcd") else []:
        etcd = start_etcd(stack, count)
        loads |= {f"{name}, put": Load(etcd, "etcd_put"), f"{name}, range": Load(etcd, "etcd_get")}
    yield from beside_floor(stack, options, loads, fewer=2)


PARTS = [small, nearest, rate, always, values, replicas, counters, maps, others]
