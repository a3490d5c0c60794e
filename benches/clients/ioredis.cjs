// Runs commands with ioredis, for ../scaling.py. Its class `Client` describes the arguments and the lines.

const { createInterface } = require("node:readline");
const { Cluster, Redis } = require("ioredis");

const [mode, ...ports] = process.argv.slice(2);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const redisOptions = { maxRetriesPerRequest: 0, commandTimeout: 30_000 };
const retries = process.env.RETRIES ? {} : { retryDelayOnFailover: 0, retryDelayOnClusterDown: 0 };
const client = mode === "cluster" ? new Cluster(nodes, { ...retries, redisOptions }) : new Redis({ ...nodes[0], ...redisOptions });
client.on("error", () => {}); // The command fails too.

(async () => {
  for await (const line of createInterface({ input: process.stdin })) {
    const [name, ...words] = line.split(" ");
    const begun = performance.now();
    const outcome = await client[name.toLowerCase()](...words).then((reply) => ({ reply }), (error) => ({ error: error.message }));
    console.log(JSON.stringify({ ...outcome, ms: performance.now() - begun }));
    if (outcome.error) client.refreshSlotsCache?.();
  }
  process.exit(0);
})();
