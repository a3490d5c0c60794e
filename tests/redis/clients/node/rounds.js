// What the programs share that also run on a cluster. ../cluster explains the rounds.

import { createInterface } from "node:readline";
import { setTimeout as pause } from "node:timers/promises";
import { createClient } from "redis";

export const producerUrl = process.env.REDIS_URL;
export const workerUrl = process.env.WORKER_URL ?? producerUrl;

let isCalm = true;

// Calls `round` with whether no node restarts meanwhile, and with a number. Then ends the process.
export async function runRounds(round) {
  let number = 0;
  await round(isCalm, number++);
  console.log("round done");
  for await (const line of createInterface({ input: process.stdin })) {
    isCalm = line === "calm";
    await round(isCalm, number++);
    console.log("round done");
  }
  process.exit(0);
}

// Errors are expected only while a node restarts.
export function onError(error) {
  if (isCalm) throw error;
  console.error(error.message);
}

// Repeats `attempt` until its result is true, and returns that.
export async function until(what, attempt) {
  for (const deadline = Date.now() + 30_000; Date.now() < deadline; await pause(20)) {
    const result = await Promise.resolve().then(attempt).catch(onError);
    if (result) return result;
  }
  throw new Error(`not within 30 s: ${what}`);
}

export function connect(url, options = {}) {
  return createClient({ url, socket: { reconnectStrategy: 50 }, ...options }).on("error", onError).connect();
}
