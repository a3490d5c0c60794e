// The client-side cache of node-redis: repeated reads are hits, and a write of another client invalidates them.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { BasicClientSideCache } from "redis";
import { connect, producerUrl, runRounds, until, workerUrl } from "./rounds.js";

// Entries never expire, so a missed invalidation fails the test.
const cache = new BasicClientSideCache({ ttl: 0 });
const reader = await connect(workerUrl, { RESP: 3, clientSideCache: cache });
const writer = await connect(producerUrl);
const [text, hash] = [randomUUID(), randomUUID()];

await runRounds(async (isCalm, round) => {
  const [readText, readField] = [() => reader.get(text), () => reader.hGet(hash, "field")];
  const steps = [
    [() => writer.set(text, `first ${round}`), readText, `first ${round}`],
    [() => writer.set(text, `second ${round}`), readText, `second ${round}`],
    [() => writer.pExpire(text, 50), readText, null],
    [() => writer.hSet(hash, "field", `${round}`), readField, `${round}`],
    [() => writer.del(hash), readField, null],
  ];
  for (const [write, read, expected] of steps) {
    await until("the write succeeds", () => write().then(() => true));
    await until(`the reader sees ${write}`, async () => (await read()) === expected);
    if (!isCalm) continue;
    const hits = cache.stats().hitCount;
    for (let count = 0; count < 10; count++) assert.equal(await read(), expected);
    // An invalidation may still be on its way.
    assert.ok(cache.stats().hitCount >= hits + 8, "the reads were not cached");
  }
});
