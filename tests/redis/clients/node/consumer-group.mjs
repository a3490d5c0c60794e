// A consumer group with two workers. One is killed before it acknowledges its entries, and the other one claims them.

import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { connect, producerUrl, runRounds, until, workerUrl } from "./rounds.js";

const key = process.argv[2] ?? `stream-${randomUUID()}`;
const worker = await connect(workerUrl);

async function read(consumer, wait) {
  const streams = await worker.xReadGroup("group", consumer, { key, id: ">" }, { COUNT: 3, BLOCK: wait });
  return streams?.[0].messages ?? [];
}

if (process.send) {
  process.on("disconnect", () => process.exit(1));
  const entries = read("victim", 0);
  process.send("reading");
  process.send((await entries).map(({ id }) => id));
  await once(process, "disconnect");
}

const producer = await connect(producerUrl);
await producer.xGroupCreate(key, "group", "$", { MKSTREAM: true });
const add = () => until("an entry is added", () => producer.xAdd(key, "*", { task: "work" }));

// Returns the entry that it has taken.
async function killWorker() {
  const victim = fork(process.argv[1], [key], { stdio: ["ignore", "inherit", "inherit", "ipc"] });
  await once(victim, "message");
  const [[taken], id] = await Promise.all([once(victim, "message"), add()]);
  victim.kill("SIGKILL");
  await once(victim, "exit");
  assert.deepEqual(taken, [id]);
  const pending = await producer.xPendingRange(key, "group", "-", "+", 10);
  assert.deepEqual(pending.map((entry) => [entry.id, entry.consumer]), [[id, "victim"]]);
  return id;
}

await runRounds(async (isCalm) => {
  const [added, handled] = [isCalm ? [await killWorker()] : [], []];
  const produce = async () => {
    while (added.length < 20) added.push(await add());
  };
  const work = async () => {
    const { messages: claimed } = await worker.xAutoClaim(key, "group", "survivor", 100, "0");
    for (const { id, message } of [...claimed, ...(await read("survivor", 50))]) {
      assert.equal(message.task, "work");
      handled.push(id);
      await worker.xAck(key, "group", id);
    }
    const isDone = added.length === 20 && added.every((id) => handled.includes(id));
    return isDone && (await producer.xPending(key, "group")).pending === 0;
  };
  await Promise.all([produce(), until("all entries are acknowledged", work)]);
  if (isCalm) assert.deepEqual(handled.sort(), added.sort());
});
