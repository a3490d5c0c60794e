"""Checks that more nodes hold more and work less each, and that partitions move without a loss.

capacity    the keys that one node and nine nodes take before the first OOM.
cpu         CPU time per SET of the busiest node: nine with `redis-benchmark --cluster`, beside three with `copies: all`.
resize      from 3 to 9 to 4 nodes under load.
kills       the same with majority quorums. While partitions move, one node after another is killed and started again.
replace     one of nine nodes is killed for good.
zone        one of three zones is killed.
backup      a backup of nine nodes is restored into five.
frameworks  Django's cache and sessions, and Celery and BullMQ with a tag, on nine nodes.

The load comes from redis-py and ioredis, each as a plain and as a cluster client. They share counters, queues and sets. They
follow MOVED, but retry neither after a lost connection nor after CLUSTERDOWN. A write with an error may or may not take effect.
In resize, the cluster client of ioredis retries as by default, since it closes its own connections to nodes without slots.
Needs redis-benchmark, and what tests/redis/clients/run needs.
"""

import collections
import concurrent.futures
import contextlib
import itertools
import json
import os
import random
import re
import shutil
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from statistics import median

from harness import (CLIENTS, COMMANDS, MAJORITY, ROOT, RUN_CLIENTS, VALUE, Connection, Error, Node, free_port, redis_benchmark, spawn,
                     start_nodes)

NEEDS, PAGE = ["redis-benchmark", "node"], "under-load.md"
OPTIONS = {"max-memory": ("256MiB", "16MiB", "of each node, for capacity"),
           "requests": (100_000, 20_000, "in a round of cpu; four times as many with a pipeline"),
           "keys": (100_000, 10_000, "that move or are backed up"), "rate": (400, 400, "commands a second of all clients"),
           "seconds": (10.0, 2.0, "of load before and after a change"), "kills": (100, 6, "while partitions move"),
           "replace-after": ("20s", "10s", "of each node"), "timeout": (300, 300, "seconds for the moves of one change"),
           "logs": ("", "", "a directory that gets the output of the nodes")}
PARTITIONS, COPIES = 4096, 3
LIBRARIES = {
    "redis-py": [CLIENTS / "python/bin/python", ROOT / "benches/clients/redis-py.py"],
    "ioredis": ["node", ROOT / "benches/clients/ioredis.cjs"],
}
GROUPS = 200  # Each has a counter, a queue and a set.
FAILOVER_SECONDS = 5


def value(number):
    return f"{number:0200}"


class Cluster:
    """Nodes with three copies. `nodes` are those that run."""

    def __init__(self, stack, options, count, flags=(), zones=0):
        self.stack, self.options, self.flags, self.zones, self.nodes = stack, options, flags, zones, []
        self.grow(count)
        self.settle()

    def grow(self, count):
        for number in range(len(self.nodes), count):
            port = free_port()
            flags = ["--copies", str(COPIES), "--redis-cluster-port", str(port), *self.flags]
            flags += ["--zone", f"zone-{number % self.zones}"] if self.zones else []
            node = Node(self.stack, self.options, flags, *self.nodes[:1])
            node.cluster_port, node.id = port, node.get("/cluster")["node"]["id"]
            self.nodes.append(node)
            if self.options.logs:
                os.makedirs(self.options.logs, exist_ok=True)
                self.stack.callback(shutil.copy, node.dir / "output", f"{self.options.logs}/{number + 1}-{node.id}.log")

    def kill(self, nodes):
        for node in nodes:
            node.kill()
            self.nodes.remove(node)

    def layout(self):
        return self.nodes[0].get("/layout")

    def change(self, action, node):
        """Tries again while there is no leader."""
        body = json.dumps({"action": action, "node": node.id}).encode()
        request = urllib.request.Request(f"http://127.0.0.1:{self.nodes[0].http}/layout", body, {"Content-Type": "application/json"})
        for tries_left in reversed(range(30)):
            try:
                return urllib.request.urlopen(request, timeout=30).close()
            except urllib.error.HTTPError as error:
                if error.code < 500 or not tries_left:
                    sys.exit(f"{action} {node.id}: {error.read().decode()}")
            time.sleep(1)

    def settle(self, count=None, while_moving=lambda: False):
        """Waits until the first `count` nodes have all copies. The timeout begins anew when `while_moving` returns true."""
        wanted, layout, since = {node.id for node in self.nodes[:count]}, {}, time.monotonic()
        while time.monotonic() < since + self.options.timeout:
            for node in self.nodes:
                node.check_running()
            with contextlib.suppress(OSError):
                layout = self.layout()
                held = {it["id"]: it["partitions"] for it in layout["nodes"] if it["partitions"]}
                if layout["settled"] and not layout["partitions_short"] and set(held) == wanted and sum(held.values()) == COPIES * PARTITIONS:
                    return layout
                if layout["moves"] and while_moving():
                    since = time.monotonic()
            time.sleep(0.5)
        sys.exit(f"the layout has not settled on {len(wanted)} nodes within {self.options.timeout} s: `{json.dumps(layout)}`")

    def forwarded(self):
        return int(sum(node.metric("lally_forwarded_requests_total") for node in self.nodes))

    def fill(self):
        self.nodes[0].run(f"SET key:{number} {value(number)}" for number in range(self.options.keys))

    def check_filled(self, report):
        values = self.nodes[-1].run(f"GET key:{number}" for number in range(self.options.keys))
        wrong = sum(it != value(number) for number, it in enumerate(values))
        report.check(not wrong, "the strings from the beginning are unchanged", f"{wrong:,} of {len(values):,} differ")


class Client:
    """A client library in a process of its own. Its arguments are `plain` or `cluster`, and ports.

    For each line with a command, it prints a line of JSON with `ms`, and `reply` or `error`.
    """

    def __init__(self, stack, library, mode, ports, retries=False):
        self.name, self.mode = f"{library}, {mode}", mode
        variables = {"NODE_PATH": str(CLIENTS / "node/node_modules"), "RETRIES": "yes" if retries else ""}
        self.process = spawn(stack, [*LIBRARIES[library], mode, *map(str, ports)], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                             text=True, env=os.environ | variables)
        self.send("GET connected")

    def send(self, command):
        print(command, file=self.process.stdin, flush=True)
        outcome = json.loads(self.process.stdout.readline() or sys.exit(f"{self.name} has exited"))
        return Error(outcome["error"]) if "error" in outcome else outcome["reply"], outcome["ms"]


Call = collections.namedtuple("Call", "phase client words reply ms")


class Load:
    """Four clients, and all that they have sent and seen. The plain ones use the first two nodes."""

    def __init__(self, stack, nodes, retries):
        self.nodes, self.options, self.calls, self.numbers, self.clients = nodes, nodes.options, [], itertools.count(), []
        for library, node in zip(LIBRARIES, nodes.nodes):
            self.clients.append(Client(stack, library, "plain", [node.port]))
            self.clients.append(Client(stack, library, "cluster", [it.cluster_port for it in nodes.nodes], retries))

    @contextlib.contextmanager
    def during(self, phase, modes=("plain", "cluster")):
        is_done = threading.Event()
        print(f"{time.strftime('%T')} {phase}", flush=True)
        with concurrent.futures.ThreadPoolExecutor(len(self.clients)) as threads, contextlib.ExitStack() as stop:
            stop.callback(is_done.set)
            workers = [threads.submit(self.work, phase, client, is_done) for client in self.clients if client.mode in modes]
            yield
        for worker in workers:
            worker.result()

    def steady(self, phase, **which):
        with self.during(phase, **which):
            time.sleep(self.options.seconds)

    def work(self, phase, client, is_done):
        def send(command):
            reply, ms = client.send(command)
            self.calls.append(Call(phase, client, command.split(), reply, ms))
            is_done.wait(max(0, len(self.clients) / self.options.rate - ms / 1e3))
            return not isinstance(reply, Error)

        members = collections.deque()
        while not is_done.is_set():
            group, other, number = random.randrange(GROUPS), random.randrange(GROUPS), next(self.numbers)
            send(f"INCR counter:{group}")
            send(f"RPUSH queue:{{{group}}} {number}")
            send(f"LMOVE queue:{{{other}}} done:{{{other}}} LEFT RIGHT")
            if send(f"SADD set:{group} {number}") and number % 2:
                members.append(f"set:{group} {number}")
            # Some time later, so that a new owner may have copied the member.
            if len(members) > 10:
                send(f"SREM {members.popleft()}")

    def report_latency(self, report):
        report.table("phase", "commands", "errors", *(f"p99 of {client.name}" for client in self.clients), "slowest")
        for phase in dict.fromkeys(call.phase for call in self.calls):
            calls = [call for call in self.calls if call.phase == phase]
            times = [sorted(call.ms for call in calls if call.client is client) for client in self.clients]
            report.row(phase, f"{len(calls):,}", f"{sum(isinstance(call.reply, Error) for call in calls):,}",
                       *(f"{it[len(it) * 99 // 100]:,.1f} ms" if it else "-" for it in times), f"{max(call.ms for call in calls):,.0f} ms")

    def errors(self, phase=None):
        failed = (call for call in self.calls if isinstance(call.reply, Error) and phase in (None, call.phase))
        kinds = collections.Counter((call.client.name, re.sub(r"\w*\d\w*", "N", call.reply)[:120]) for call in failed)
        return "; ".join(f"{count:,} times `{kind}` ({name})" for (name, kind), count in kinds.most_common(8))

    def check(self, report, calm_phase=None):
        """No command may fail in the calm phase, or in any if there is none."""
        self.report_latency(report)
        if calm_phase:
            report.text(f"The most frequent errors: {self.errors() or 'none'}.")
        report.table("check", "seen", "holds")
        errors = self.errors(calm_phase)
        report.check(not errors, f"no command fails {calm_phase or 'at any time'}", errors or "no errors")
        acknowledged, failed, faults = (collections.defaultdict(list) for _ in range(3))
        for call in self.calls:
            (failed if isinstance(call.reply, Error) else acknowledged)[tuple(call.words[:2])].append(call)
        for group in range(GROUPS):
            for promise, wrong in self.compare(group, acknowledged, failed).items():
                faults[promise] += [f"{it} in group {group}" for it in wrong]
        for promise, wrong in faults.items():
            report.check(not wrong, promise, f"{len(wrong):,}, such as {wrong[0]}" if wrong else "0")
        self.nodes.check_filled(report)

    def compare(self, group, acknowledged, failed):
        """For each promise, the numbers that break it."""
        def sent(calls, *command):
            return {call.words[2] for call in calls[command]}

        def repeated(items):
            return [item for item, count in collections.Counter(items).items() if count > 1]

        counter, queue, a_set = f"counter:{group}", f"queue:{{{group}}}", f"set:{group}"
        reads = [f"GET {counter}", f"LRANGE {queue} 0 -1", f"LRANGE done:{{{group}}} 0 -1", f"SMEMBERS {a_set}"]
        count, waiting, done, members = random.choice(self.nodes.nodes).run(reads)
        count, numbers = int(count or 0), [call.reply for call in acknowledged["INCR", counter]]
        is_exact = max([len(numbers), *numbers]) <= count <= len(numbers) + len(failed["INCR", counter])
        taken = [call.reply for call in acknowledged["LMOVE", queue] if call.reply is not None]
        removed = sent(acknowledged, "SREM", a_set)
        return {
            "no counter repeats a number": repeated(numbers),
            "no increment is lost or counted twice": [] if is_exact else [count],
            "no job is lost": sent(acknowledged, "RPUSH", queue) - {*waiting, *done},
            "no job is doubled or comes back": {*repeated(taken), *repeated(waiting + done), *(set(taken) - set(done))},
            "no member is lost": sent(acknowledged, "SADD", a_set) - removed - sent(failed, "SREM", a_set) - set(members),
            "no removed member comes back": removed & set(members),
        }


def start_load(stack, report, options, count, flags=(), zones=0, retries=False):
    subprocess.run([RUN_CLIENTS, "--install"], check=True)
    report.text(f"{options.keys:,} strings of 200 bytes, and up to {options.rate:,} commands a second." +
                (f" Options: `{' '.join(flags)}`." if flags else ""))
    nodes = Cluster(stack, options, count, flags, zones)
    nodes.fill()
    load = Load(stack, nodes, retries)
    load.steady("before")
    return nodes, load


def capacity(stack, report, options):
    """Capacity"""
    def fill(node):
        with Connection(node) as connection:
            for first in itertools.count(0, 200):
                replies = connection.send([f"SET key:{number:012} {value(number)}" for number in range(first, first + 200)])
                for number, reply in enumerate(replies, first):
                    if isinstance(reply, Error):
                        return number if reply.startswith("OOM") else sys.exit(reply)

    flags = ["--max-memory", options.max_memory]
    with contextlib.ExitStack() as alone:
        one = fill(Node(alone, options, flags))
    node = Cluster(stack, options, 9, flags).nodes[0]
    nine, (stored,) = fill(node), node.run(["DBSIZE"])
    report.text(f"Strings of 200 bytes until the first `OOM`, with `--max-memory {options.max_memory}`. "
                "The check fails below a ratio of 2.7.")
    report.table("one node", "nine nodes", "their `DBSIZE`", "ratio", "holds")
    report.check(stored >= nine >= 2.7 * one, f"{one:,}", f"{nine:,}", f"{stored:,}", f"{nine / one:.2f}")


def cpu(stack, report, options):
    """CPU time of the busiest node"""
    def busiest(nodes, work, *inputs):
        before = [node.cpu_seconds() for node in nodes]
        work(*inputs)
        return max(node.cpu_seconds() - earlier for node, earlier in zip(nodes, before))

    three, nine = start_nodes(stack, options, 3), Cluster(stack, options, 9).nodes
    words = ["SET", "key:{tag}:__rand_int__", VALUE]  # With --cluster, it replaces the tag.
    sides = (three, three[0].port, COMMANDS["SET"]), (nine, nine[0].cluster_port, ["--cluster", *words])
    idle = [busiest(nodes, time.sleep, options.seconds) / options.seconds for nodes in (three, nine)]
    report.text("Per `SET`, from 50 connections in all, which go straight to the primaries. The median of three rounds. "
                f"Without load, the busiest of three takes {idle[0]:.1%} of a core, and the busiest of nine {idle[1]:.1%}. "
                "The check fails above a ratio of 0.45.")
    report.table("pipeline", "three nodes, `copies: all`", "nine nodes, `copies: 3`", "ratio", "holds")
    for pipeline, requests in (1, options.requests), (16, 4 * options.requests):
        rounds = [[busiest(nodes, redis_benchmark, [], words, pipeline, requests, 10_000, port) for nodes, port, words in sides] for _ in range(3)]
        few, many = (median(it) / requests * 1e6 for it in zip(*rounds))
        report.check(many <= 0.45 * few, str(pipeline), f"{few:.1f} µs", f"{many:.1f} µs", f"{many / few:.2f}")


def resize(stack, report, options):
    """From 3 to 9 to 4 nodes"""
    nodes, load = start_load(stack, report, options, 3, retries=True)
    forwarded = {}
    for count in 9, 4:
        with load.during(f"moving to {count} nodes"):
            begun = time.monotonic()
            nodes.grow(count)
            for node in nodes.nodes[count:]:
                nodes.change("remove", node)
            shards = sum(bool(it["partitions"]) for it in nodes.settle(count)["shards"])
            report.text(f"{count} nodes had their shares after {time.monotonic() - begun:.0f} s, in {shards} shards.")
        calls, before = len(load.calls), nodes.forwarded()
        load.steady(f"on {count} nodes", modes=["cluster"])
        forwarded[count] = nodes.forwarded() - before, len(load.calls) - calls
    nodes.kill(nodes.nodes[4:])
    load.check(report)
    for count, (some, calls) in forwarded.items():
        report.check(some < calls / 100, f"{count} nodes forward less than 1 % of the cluster clients' commands", f"{some:,} of {calls:,}")


def kills(stack, report, options):
    """Kills during the moves"""
    nodes, load = start_load(stack, report, options, 3, MAJORITY)
    done = 0

    def kill():
        nonlocal done
        if done >= limit:
            return False
        victim, done = random.choice(nodes.nodes), done + 1
        victim.kill()
        time.sleep(random.uniform(0, 1))
        victim.start()
        time.sleep(random.uniform(0, 1))
        return True

    # It grows and shrinks until all kills are done. Each direction gets at most half of them.
    for turn, (count, action) in enumerate(itertools.cycle([(9, "add"), (4, "remove")])):
        limit = min(options.kills, done + (options.kills + 1) // 2)
        with load.during(f"moving to {count} nodes"):
            for node in nodes.nodes[4:]:
                nodes.change(action, node)
            nodes.grow(count)
            nodes.settle(count, kill)
        if count == 4 and (done == options.kills or turn > options.kills):
            break
    # Clients find out that their idle connections are broken.
    load.steady("reconnecting")
    load.steady("afterwards")
    nodes.kill(nodes.nodes[4:])
    load.check(report, "afterwards")
    report.check(done == options.kills, f"{options.kills} times `kill -9` while partitions move", f"{done} in {turn + 1} changes of size")


def lose(nodes, load, victims):
    with load.during(f"the {FAILOVER_SECONDS} s after the kill"):
        nodes.kill(victims)
        time.sleep(FAILOVER_SECONDS)


def replace(stack, report, options):
    """One of nine nodes is killed for good"""
    nodes, load = start_load(stack, report, options, 9, [*MAJORITY, "--replace-after", options.replace_after])
    begun = time.monotonic()
    lose(nodes, load, [nodes.nodes[2]])
    with load.during("while it is replaced"):
        nodes.settle()
    report.text(f"After {time.monotonic() - begun:.0f} s, each partition had three owners again, without a command.")
    load.check(report, "while it is replaced")
    (keys,), copies = nodes.nodes[0].run(["DBSIZE"]), sum(node.get("/cluster")["keys"] for node in nodes.nodes)
    report.check(copies == COPIES * keys, "the eight nodes hold three copies", f"{copies:,} of {keys:,} keys")


def zone(stack, report, options):
    """One of three zones is killed"""
    nodes, load = start_load(stack, report, options, 9, MAJORITY, zones=3)
    lose(nodes, load, nodes.nodes[2::3])
    load.steady("after the failover")
    load.check(report, "after the failover")


def backup(stack, report, options):
    """A backup of nine nodes, restored into five"""
    kinds = [("SET {0} {1}", "GET {0}"), ("SET {0} {1} EX 90000", "GET {0}"), ("HSET {0} a {1} b 2", "HMGET {0} a b"),
             ("RPUSH {0} {1} b a", "LRANGE {0} 0 -1"), ("SADD {0} {1}", "SMEMBERS {0}"),
             ("ZADD {0} {1} a 0.5 b", "ZRANGE {0} 0 -1 WITHSCORES"), ("XADD {0} * a {1}", "XRANGE {0} - +")]
    writes, reads = zip(*([it.format(f"key:{number}", number) for it in kinds[number % len(kinds)]] for number in range(options.keys)))
    reads = ["DBSIZE", *reads, *(f"PEXPIRETIME key:{number}" for number in range(options.keys))]

    def lally(command, option, node):
        begun = time.monotonic()
        subprocess.run([options.lally, command, option, f"127.0.0.1:{node.http}", directory], check=True)
        return f"{time.monotonic() - begun:.1f} s"

    nine = Cluster(stack, options, 9)
    directory = nine.nodes[0].dir / "saved"
    nine.nodes[0].run([*writes, *(f"DEL key:{number}" for number in range(0, options.keys, 10))])
    expected, saving = nine.nodes[1].run(reads), lally("backup", "--from", nine.nodes[2])
    nine.kill(nine.nodes[:])
    five = Cluster(stack, options, 5)
    restoring = lally("import", "--addr", five.nodes[0])
    wrong = sum(ours != theirs for ours, theirs in zip(five.nodes[1].run(reads), expected))
    report.table("keys of six types", "backup", "restore", "differences in values, expiry times and `DBSIZE`", "holds")
    report.check(not wrong, f"{expected[0]:,}", saving, restoring, f"{wrong:,}")


def frameworks(stack, report, options):
    """Frameworks on nine nodes"""
    nodes = Cluster(stack, options, 9).nodes
    report.table("program in `tests/redis/clients`", "tag", "holds")
    for node, (name, tag) in zip(nodes, {"django-cache": "", "django-sessions": "", "celery-worker": "{celery}", "bullmq": "{bull}"}.items()):
        argv = [RUN_CLIENTS, "--server", f"127.0.0.1:{node.port}", "--only", name]
        report.check(subprocess.call(argv, env=os.environ | {"TAG": tag}) == 0, name, f"`{tag}`" if tag else "none")


PARTS = [capacity, cpu, resize, kills, replace, zone, backup, frameworks]
