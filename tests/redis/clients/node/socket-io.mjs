// Socket.IO with its sharded adapter and its streams adapter: one server reaches a client of another one.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { createShardedAdapter } from "@socket.io/redis-adapter";
import { createAdapter } from "@socket.io/redis-streams-adapter";
import { Server } from "socket.io";
import { io } from "socket.io-client";
import { connect, onError, producerUrl, runRounds, until, workerUrl } from "./rounds.js";

const name = `sockets-${randomUUID()}`;
const adapters = {
  sharded: async (url) => createShardedAdapter(await connect(url), await connect(url), { channelPrefix: name }),
  streams: async (url) => createAdapter(await connect(url), { streamName: name, channelPrefix: `${name}-streams` }),
};

// The adapters do not handle all errors of their connections.
process.on("unhandledRejection", onError);

async function start(adapter) {
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  new Server(http, { adapter: await adapter(workerUrl) }).on("connection", (socket) => socket.join("room"));
  const sender = new Server({ adapter: await adapter(producerUrl) });
  const client = io(`http://127.0.0.1:${http.address().port}`, { transports: ["websocket"] });
  const received = [];
  client.on("news", (news) => received.push(news));
  client.on("double", (number, reply) => reply(2 * number));
  return { sender, client, received };
}

const pairs = await Promise.all(Object.values(adapters).map(start));

await runRounds(async (isCalm, round) => {
  for (const { sender, client, received } of pairs) {
    // A message is lost while a server has no connection.
    await until("a message arrives", () => {
      sender.to("room").emit("news", `round ${round}`);
      return received.includes(`round ${round}`);
    });
    if (!isCalm) continue;
    received.length = 0;
    const numbers = [...Array(20).keys()];
    sender.to("another room").emit("news", -1);
    for (const number of numbers) sender.to("room").emit("news", number);
    await until("the last message arrives", () => received.includes(numbers.at(-1)));
    assert.deepEqual(received.filter(Number.isInteger), numbers);
    assert.deepEqual((await sender.in("room").fetchSockets()).map(({ id }) => id), [client.id]);
    assert.deepEqual(await sender.timeout(10_000).emitWithAck("double", 21), [42]);
  }
});
