"""The jobs per second of BullMQ on one node, beside redis-server.

One process adds empty jobs and works on them, 50 at a time. Needs redis-server, and what tests/redis/clients/run needs.
"""

import subprocess

from harness import CLIENTS, RUN_CLIENTS, Node, Redis, Sample, median_ratio, take_turns, version

NEEDS = ["redis-server", "node"]
OPTIONS = {"jobs": (10_000, 500, "in each round"), "rounds": (5, 1, "for each server")}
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


def jobs(stack, report, options):
    """Empty jobs, 50 at a time"""
    def measure(server):
        before, argv = server.cpu_seconds(), ["node", "--input-type=module", "--eval", LOAD, str(server.port), str(options.jobs)]
        per_second = float(subprocess.check_output(argv, cwd=CLIENTS / "node", timeout=600))
        return Sample((server.cpu_seconds() - before) / options.jobs * 1e6, per_second, None)

    subprocess.run([RUN_CLIENTS, "--install"], check=True)
    samples = take_turns(options.rounds, measure, [Node(stack, options), Redis(stack)])
    report.table("Lally, jobs/s", "CPU per job, µs", f"{version('redis-server')}, jobs/s", "CPU per job, µs", "ratio of jobs/s")
    for ours, theirs in zip(*samples):
        figures = ours.per_second, ours.us, theirs.per_second, theirs.us
        report.row(*(f"{it:,.0f}" for it in figures), f"{ours.per_second / theirs.per_second:.2f}")
    report.text(f"{options.jobs:,} jobs in each round. The median of the ratios is {median_ratio(*samples, 'per_second'):.2f}.")


PARTS = [jobs]
