#!/usr/bin/env python3
"""Measures the jobs per second of BullMQ on one node, beside redis-server. Both keep a log.

    benches/bullmq.py [--jobs 10000] [--rounds 5] [--out docs/results/bullmq.md]

One process adds empty jobs and works on them, 50 at a time. The servers take turns, and the result is the median of the
ratios. Needs redis-server, and what tests/redis/clients/run needs.
"""

import argparse
import contextlib
import pathlib
import statistics
import subprocess
import sys

sys.dont_write_bytecode = True  # No __pycache__ beside the scripts.
from cluster import Node, Redis, row

ROOT = pathlib.Path(__file__).resolve().parents[1]
AT_LEAST = 0.7
LOAD = """
import { Queue, Worker } from "bullmq";
const [port, jobs] = process.argv.slice(1).map(Number);
const [name, connection] = [`jobs-${process.pid}`, { host: "127.0.0.1", port }];
const queue = new Queue(name, { connection });
const worker = new Worker(name, async () => {}, { connection, concurrency: 50 });
await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);
let [added, completed, began] = [0, 0, performance.now()];
worker.on("completed", () => {
  if (++completed < jobs) return;
  console.log((1000 * jobs) / (performance.now() - began));
  process.exit(0);
});
await Promise.all(Array.from({ length: 50 }, async () => {
  while (added++ < jobs) await queue.add("job", { added }, { removeOnComplete: true });
}));
"""


def measure(server, jobs):
    """The jobs per second, and the CPU time of the server for each job in microseconds."""
    before = server.cpu_seconds()
    argv = ["node", "--input-type=module", "--eval", LOAD, str(server.port), str(jobs)]
    rate = float(subprocess.check_output(argv, cwd=ROOT / "target/redis/clients/node", timeout=600))
    return rate, (server.cpu_seconds() - before) / jobs * 1e6


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--lally", type=pathlib.Path, default=ROOT / "target/dist/lally")
    parser.add_argument("--jobs", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--out", type=pathlib.Path)
    arguments = parser.parse_args()
    subprocess.run([ROOT / "tests/redis/clients/run", "--install"], check=True)
    lines = ["# BullMQ", "", f"`make bullmq`: {arguments.jobs:,} empty jobs in each round, 50 at a time. Both servers keep a log.", "",
             row("Lally, jobs/s", "CPU per job, µs", "redis-server, jobs/s", "CPU per job, µs", "ratio of jobs/s"), "|---" * 5 + "|"]
    ratios = []
    with contextlib.ExitStack() as stack:
        servers = Node(stack, arguments.lally.resolve(), []), Redis(stack)
        for _ in range(arguments.rounds):
            ours, theirs = (measure(server, arguments.jobs) for server in servers)
            ratios.append(ours[0] / theirs[0])
            lines.append(row(*(f"{number:,.0f}" for number in (*ours, *theirs)), f"{ratios[-1]:.2f}"))
    median = statistics.median(ratios)
    lines += ["", f"The median of the ratios is {median:.2f}. It must be at least {AT_LEAST}."]
    print(lines[-1])
    if arguments.out:
        arguments.out.parent.mkdir(parents=True, exist_ok=True)
        arguments.out.write_text("\n".join(lines) + "\n")
    sys.exit(median < AT_LEAST)


if __name__ == "__main__":
    main()
