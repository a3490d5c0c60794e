#!/usr/bin/env python3
"""Compares Lally with Valkey and Sentinel, for the README. Writes a table and a plot.

    benches/versus.py [--valkey valkey-server] [--out docs/results/versus.md]

failover  the longest time between two acknowledged writes when the primary or the home node fails. Valkey has two replicas and
          three Sentinels. `down-after-milliseconds` is 1,000, like our `failover_timeout`; its default is 30,000. After an
          error or 100 ms without a reply, the client asks all Sentinels, and believes the one with the latest epoch.
speed     CPU time per request of all processes, with 50 connections. Each side gets a slice of load in turn. Medians.
memory    growth of the resident memory of one process, for each item.

Both keep a log, sync it every second, and do not wait for replicas, unless a row says `majority`. Needs redis-benchmark.
"""

import argparse
import contextlib
import re
import signal
import statistics
import subprocess
import sys
import time

sys.dont_write_bytecode = True  # No __pycache__ beside the scripts.
import cluster
from connection import Connection
from report import Report, add_options, finish

COLORS = {"Lally": "#1f6fb2", "Valkey": "#b0b7bf"}


class Sentinel(cluster.Process):
    def __init__(self, stack, program, primary):
        super().__init__(stack)
        (self.dir / "sentinel.conf").write_text(f"port {self.port}\nbind 127.0.0.1\nsentinel monitor main 127.0.0.1 {primary.port} 2\n"
                                                "sentinel down-after-milliseconds main 1000\nsentinel failover-timeout main 5000\n")
        self.argv = [program, "sentinel.conf", "--sentinel"]
        self.start()

    def primary(self):
        with contextlib.closing(Connection(self)) as connection:
            fields = connection.call("SENTINEL MASTER main")
            return dict(zip(fields[::2], fields[1::2])) | {"port": connection.call("SENTINEL GET-MASTER-ADDR-BY-NAME main")[1]}


def sentinel_gap(kind, arguments):
    with contextlib.ExitStack() as stack:
        servers = cluster.start_redis(stack, 3, arguments.valkey)
        sentinels = [Sentinel(stack, arguments.valkey, servers[0]) for _ in range(3)]
        knows_all = lambda it: it["num-slaves"] == it["num-other-sentinels"] == "2"
        cluster.wait_until("the Sentinels know all", lambda: all(knows_all(it.primary()) for it in sentinels), 60)
        time.sleep(1)

        def write():
            port = int(max((it.primary() for it in sentinels), key=lambda it: int(it["config-epoch"]))["port"])
            server = next(it for it in servers if it.port == port)
            with contextlib.closing(Connection(server)) as connection:
                connection.socket.settimeout(0.1)
                return isinstance(connection.send(["INCR gap"])[0], int) and server

        cluster.wait_until("a write works", write, 60)
        last = time.monotonic()
        servers[0].process.send_signal(signal.SIGKILL if kind == "killed" else signal.SIGSTOP)
        cluster.wait_until("a replica takes over", lambda: write() in servers[1:], 120)
        return time.monotonic() - last


def failover(arguments):
    """Pause in writes at a failover, in seconds"""
    for kind, name in {"killed": "the process is killed", "paused": "the process hangs"}.items():
        with contextlib.ExitStack() as stack:
            nodes = cluster.start_nodes(stack, arguments, 3)
            ours = [cluster.longest_gap(kind, nodes) for _ in range(arguments.tries)]
        yield name, statistics.median(ours), statistics.median(sentinel_gap(kind, arguments) for _ in range(arguments.tries))


def speed(arguments):
    """CPU time per request of all processes, in µs"""
    def cost(entry, servers, words, pipeline):
        requests, before = 50_000 if pipeline == 1 else 200_000, sum(it.cpu_seconds() for it in servers)
        cluster.load(entry.port, words, pipeline, requests)
        return (sum(it.cpu_seconds() for it in servers) - before) / requests * 1e6

    # The name, the command, the pipeline, and the node that gets the load.
    alone = [(it, it, 1, 0) for it in ("SET", "GET", "INCR", "Lua script")] + [(f"{it}, pipelined", it, 16, 0) for it in ("SET", "INCR")]
    three = [("3 nodes: SET", "SET", 1, 0), ("3 nodes: SET, forwarded", "SET", 1, 1), ("3 nodes: GET, forwarded", "GET", 1, 1)]
    for count, options, rows in (1, [], alone), (3, [], three), (3, cluster.MAJORITY, [("3 nodes: SET, Lally with majority", "SET", 1, 0)]):
        with contextlib.ExitStack() as stack:
            ours, theirs = cluster.start_nodes(stack, arguments, count, options), cluster.start_redis(stack, count, arguments.valkey)
            sha, _ = (cluster.call(it[0].port, "SCRIPT", "LOAD", cluster.TOKEN_BUCKET) for it in (ours, theirs))
            commands = cluster.COMMANDS | {"Lua script": ["EVALSHA", sha, "1", "bucket:__rand_int__"]}
            for name, command, pipeline, entry in rows:
                sides = (ours[entry], ours), (theirs[0], theirs)
                rounds = [[cost(*side, commands[command], pipeline) for side in sides] for _ in range(3)]
                yield name, *map(statistics.median, zip(*rounds))


def memory(arguments):
    """Memory for each item, in bytes"""
    def growth(server, command, count):
        before = server.resident_bytes()
        with contextlib.closing(Connection(server)) as connection:
            for first in range(0, count, 500):
                connection.run([command.format(number) for number in range(first, first + 500)])
        time.sleep(3)
        return (server.resident_bytes() - before) / count

    fields = " ".join(f"field{it} value-{it:04}" for it in range(10))
    for name, command, count in [("string of 100 bytes", "SET key:{:012} " + cluster.VALUE, 1_000_000),
                                 ("counter", "INCR key:{:012}", 1_000_000),
                                 ("hash of 10 fields", "HSET key:{:012} " + fields, 200_000),
                                 ("member of a large sorted set", "ZADD large {0} member:{0:09}", 1_000_000)]:
        with contextlib.ExitStack() as stack:
            servers = cluster.start_nodes(stack, arguments, 1) + cluster.start_redis(stack, 1, arguments.valkey)
            yield name, *(growth(it, command, count) for it in servers)


def shown(number):
    return f"{number:.0f}" if number >= 100 else f"{number:.1f}"


def plot(failovers, speeds, sizes, version):
    """Pairs of bars. Each of the three parts has its own scale, which begins at zero."""
    svg = ['<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 880 400" font-family="sans-serif" font-size="12" fill="#222">',
           '<rect width="880" height="400" fill="white"/><text x="860" y="24" text-anchor="end">Shorter is better</text>']
    for left, name, color in zip((20, 90), ("Lally", f"Valkey {version}, with Sentinel for the failover"), COLORS.values()):
        svg.append(f'<rect x="{left}" y="14" width="12" height="12" fill="{color}"/><text x="{left + 18}" y="24">{name}</text>')
    for (title, rows), left, top in (failovers, 20, 58), (sizes, 20, 186), (speeds, 450, 58):
        svg.append(f'<text x="{left}" y="{top}" font-weight="bold" font-size="13">{title}</text>')
        scale = 170 / max(max(figures) for _, *figures in rows)
        for number, (name, *figures) in enumerate(rows):
            y = top + 14 + 32 * number
            svg.append(f'<text x="{left}" y="{y + 16}">{name}</text>')
            for y, figure, color in zip((y, y + 13), figures, COLORS.values()):
                svg.append(f'<rect x="{left + 205}" y="{y}" width="{figure * scale:.0f}" height="12" fill="{color}"/>'
                           f'<text x="{left + 210 + figure * scale:.0f}" y="{y + 10}" font-size="11">{shown(figure)}</text>')
    return "\n".join([*svg, "</svg>\n"])


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n", 1)[0])
    parser.add_argument("--valkey", default="valkey-server", help="conda-forge has the newest")
    parser.add_argument("--tries", type=int, default=5, help="failovers of each kind")
    add_options(parser)
    arguments, report, parts = parser.parse_args(), Report(), []
    version = re.search(r"v=(\S+)", subprocess.check_output([arguments.valkey, "--version"], text=True))[1]
    for part in failover, speed, memory:
        report.text(f"## {part.__doc__}")
        report.table("", "Lally", f"Valkey {version}", "ratio")
        parts.append((part.__doc__, rows := list(part(arguments))))
        for name, ours, theirs in rows:
            report.row(name, shown(ours), shown(theirs), f"{ours / theirs:.2f}")
    if arguments.out:
        arguments.out.with_suffix(".svg").write_text(plot(*parts, version))
    finish("Lally beside Valkey", [report], arguments)


if __name__ == "__main__":
    main()
