"""Failover, CPU time and memory beside Valkey with Sentinel. It also draws the plot of the README.

failover  the longest time between two acknowledged writes when the primary or the primary fails. Valkey has two replicas and
          three Sentinels. `down-after-milliseconds` is 1,000, like our `failover_timeout`; its default is 30,000. After an
          error or 100 ms without a reply, the client asks all Sentinels, and believes the one with the latest epoch.
speed     CPU time per request of all processes, with 50 connections. Each side gets a slice of load in turn. Medians.
memory    growth of the resident memory of one process, for each item.

Both keep a log, sync it every second, and do not wait for replicas, unless a row says `majority`.
Needs redis-benchmark, and valkey-server from conda-forge. The plot is written beside the result, as versus.svg.
"""

import contextlib
import signal
import sys
import time
from statistics import median

from cluster import load_token_bucket, longest_gap
from harness import (COMMANDS, MAJORITY, VALUE, Connection, Node, Process, Redis, bytes_per_item, median_sample, redis_benchmark,
                     start_nodes, start_redis, take_turns, version, wait_until)

NEEDS = ["redis-benchmark"]
OPTIONS = {"valkey": ("valkey-server", "valkey-server", "the program"), "tries": (5, 1, "failovers of each kind"),
           "rounds": (3, 1, "for each row of CPU time"), "requests": (50_000, 5_000, "in a round; more with a pipeline"),
           "items": (1_000_000, 50_000, "that fill the memory")}
COLORS = {"Lally": "#1f6fb2", "Valkey": "#b0b7bf"}


class Sentinel(Process):
    def __init__(self, stack, program, primary):
        super().__init__(stack)
        (self.dir / "sentinel.conf").write_text(f"port {self.port}\nbind 127.0.0.1\nsentinel monitor main 127.0.0.1 {primary.port} 2\n"
                                                "sentinel down-after-milliseconds main 1000\nsentinel failover-timeout main 5000\n")
        self.argv = [program, "sentinel.conf", "--sentinel"]
        self.start()

    def primary(self):
        fields, (_, port) = self.run(["SENTINEL MASTER main", "SENTINEL GET-MASTER-ADDR-BY-NAME main"])
        return dict(zip(fields[::2], fields[1::2])) | {"port": port}


def sentinel_gap(kind, options):
    with contextlib.ExitStack() as stack:
        servers = start_redis(stack, 3, options.valkey)
        sentinels = [Sentinel(stack, options.valkey, servers[0]) for _ in range(3)]
        knows_all = lambda it: it["num-slaves"] == it["num-other-sentinels"] == "2"
        wait_until("the Sentinels know all", lambda: all(knows_all(it.primary()) for it in sentinels), 60)
        time.sleep(1)

        def write():
            port = int(max((it.primary() for it in sentinels), key=lambda it: int(it["config-epoch"]))["port"])
            server = next(it for it in servers if it.port == port)
            with Connection(server, timeout=0.1) as connection:
                return isinstance(connection.send(["INCR gap"])[0], int) and server

        wait_until("a write works", write, 60)
        last = time.monotonic()
        servers[0].process.send_signal(signal.SIGKILL if kind == "killed" else signal.SIGSTOP)
        wait_until("a replica takes over", lambda: write() in servers[1:], 120)
        return time.monotonic() - last


def failover(options):
    """Pause in writes at a failover, in seconds"""
    for kind, name in {"killed": "the process is killed", "paused": "the process hangs"}.items():
        with contextlib.ExitStack() as stack:
            nodes = start_nodes(stack, options, 3)
            ours = [longest_gap(kind, nodes) for _ in range(options.tries)]
        yield name, median(ours), median(sentinel_gap(kind, options) for _ in range(options.tries))


def speed(options):
    """CPU time per request of all processes, in µs"""
    # The name, the command, the pipeline, and the node that gets the load.
    alone = [(it, it, 1, 0) for it in ("SET", "GET", "INCR", "Lua script")] + [(f"{it}, pipelined", it, 16, 0) for it in ("SET", "INCR")]
    three = [("3 nodes: SET", "SET", 1, 0), ("3 nodes: SET, forwarded", "SET", 1, 1), ("3 nodes: GET, forwarded", "GET", 1, 1)]
    for count, flags, rows in (1, [], alone), (3, [], three), (3, MAJORITY, [("3 nodes: SET, Lally with majority", "SET", 1, 0)]):
        with contextlib.ExitStack() as stack:
            ours, theirs = start_nodes(stack, options, count, flags), start_redis(stack, count, options.valkey)
            commands = COMMANDS | {"Lua script": load_token_bucket(ours[0], theirs[0])}
            for name, command, pipeline, entry in rows:
                requests, sides = options.requests * (1 if pipeline == 1 else 4), [ours[entry:] + ours[:entry], theirs]
                samples = take_turns(options.rounds, lambda side: redis_benchmark(side, commands[command], pipeline, requests), sides)
                yield name, *(median_sample(its).us for its in samples)


def memory(options):
    """Memory for each item, in bytes"""
    fields = " ".join(f"field{it} value-{it:04}" for it in range(10))
    for name, form, count in [("string of 100 bytes", "SET key:{:012} " + VALUE, options.items),
                              ("counter", "INCR key:{:012}", options.items),
                              ("hash of 10 fields", "HSET key:{:012} " + fields, options.items // 5),
                              ("member of a large sorted set", "ZADD large {0} member:{0:09}", options.items)]:
        with contextlib.ExitStack() as stack:
            yield name, *(bytes_per_item(it, form, count) for it in (Node(stack, options), Redis(stack, program=options.valkey)))


def shown(number):
    return f"{number:.0f}" if number >= 100 else f"{number:.1f}"


def plot(failovers, speeds, sizes, valkey):
    """Pairs of bars. Each of the three parts has its own scale, which begins at zero."""
    svg = ['<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 880 400" font-family="sans-serif" font-size="12" fill="#222">',
           '<rect width="880" height="400" fill="white"/><text x="860" y="24" text-anchor="end">Shorter is better</text>']
    for left, name, color in zip((20, 90), ("Lally", f"{valkey}, with Sentinel for the failover"), COLORS.values()):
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


def everything(_stack, report, options):
    """Lally beside Valkey"""
    valkey, tables = f"Valkey {version(options.valkey).split()[-1]}", []
    for measure in failover, speed, memory:
        tables.append((measure.__doc__, rows := list(measure(options))))
        report.table(measure.__doc__, "Lally", valkey, "ratio")
        for name, ours, theirs in rows:
            report.row(name, shown(ours), shown(theirs), f"{ours / theirs:.2f}")
            if ours == float("inf"):
                sys.exit(f"no node took over: {name}")
    if options.out:
        options.out.with_name("versus.svg").write_text(plot(*tables, valkey))


PARTS = [everything]
