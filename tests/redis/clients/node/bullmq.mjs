// BullMQ: plain jobs, a delay, retries, a failure and a flow. The producer learns each result from the events of the queue.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { onError, producerUrl, runRounds, until, workerUrl } from "./rounds.js";

const queueName = `jobs-${randomUUID()}`;
// In a partitioned cluster, a tag such as {bull} puts all keys into one slot.
const prefix = process.env.TAG || "bull";
const at = (url) => ({ prefix, connection: { url, retryStrategy: () => 50 } });
const handlers = {
  double: (job) => 2 * job.data.number,
  later: (job) => Date.now() - job.timestamp,
  flaky: (job) => (job.attemptsMade < 2 ? Promise.reject(new Error("on purpose")) : job.attemptsMade),
  sum: async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b),
};
let runs = 0;
const run = async (job) => {
  runs++;
  return handlers[job.name](job);
};
// A job whose worker has lost its connection runs again when its lock has expired.
const recovery = { lockDuration: 5000, stalledInterval: 1000, maxStalledCount: 9, runRetryDelay: 100 };
const worker = new Worker(queueName, run, { ...at(workerUrl), concurrency: 4, ...recovery });
const queue = new Queue(queueName, at(producerUrl));
const flows = new FlowProducer(at(producerUrl));
const events = new QueueEvents(queueName, { ...at(producerUrl), lastEventId: "0" });
for (const emitter of [worker, queue, flows, events]) emitter.on("error", onError);

const results = new Map();
events.on("completed", ({ jobId, returnvalue }) => results.set(jobId, returnvalue));
events.on("failed", ({ jobId, failedReason }) => results.set(jobId, failedReason));

await runRounds(async (isCalm, round) => {
  runs = 0;
  let count = 0;
  // With its own id, a job can be added again after an error.
  const job = (name, data, opts) => ({ name, data, queueName, opts: { jobId: `job-${round}-${count++}`, ...opts } });
  const numbers = Array.from({ length: 10 }, (_, index) => index + 1);
  const jobs = [
    job("later", {}, { delay: 300 }),
    job("flaky", {}, { attempts: 3, backoff: 50 }),
    job("flaky", {}, { attempts: 2 }),
    ...numbers.map((number) => job("double", { number }, { priority: number % 3 })),
  ];
  const flow = { ...job("sum", {}), children: [1, 2, 3].map((number) => job("double", { number })) };
  await until("the jobs are added", () => queue.addBulk(jobs));
  await until("the flow is added", () => flows.add(flow));

  const ids = [...jobs, flow].map(({ opts }) => opts.jobId);
  await until("each job has an event", () => ids.every((id) => results.has(id)));
  const [waited, ...others] = ids.map((id) => results.get(id));
  assert.ok(waited >= 300, `the delayed job ran after ${waited} ms`);
  assert.deepEqual(others, [2, "on purpose", ...numbers.map((number) => 2 * number), 12]);
  const counts = await until("the jobs are counted", () => queue.getJobCounts("completed", "failed", "active", "delayed"));
  assert.deepEqual(counts, { completed: (count - 1) * (round + 1), failed: round + 1, active: 0, delayed: 0 });
  const retries = 3;
  if (isCalm) assert.equal(runs, count + retries);
});
