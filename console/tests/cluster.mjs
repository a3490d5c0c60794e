// Three real nodes on this machine, and a browser.
import { spawn } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { delimiter, join } from "node:path";
import { existsSync } from "node:fs";
import { chromium } from "playwright-core";

export const BINARY = process.env.LALLY_BINARY ?? new URL("../../target/debug/lally", import.meta.url).pathname;
const TIMEOUT_MS = 60_000;

/** Waits until this returns something. */
export async function eventually(what, check) {
  const end = Date.now() + TIMEOUT_MS;
  for (;;) {
    const found = await Promise.resolve().then(check).catch(() => undefined);
    if (found) return found;
    if (Date.now() > end) throw new Error(`not in time: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
}

// Linux hands out ports from 32768 by itself, so nobody is given one of these.
let next = 20_000 + (process.pid % 1_000) * 10;

async function freePort() {
  for (;;) {
    const port = next++;
    const isUsed = await new Promise((resolve) => {
      const probe = connect(port, "127.0.0.1", () => resolve(true));
      probe.on("error", () => resolve(false));
      probe.on("connect", () => probe.destroy());
    });
    const canListen = await new Promise((resolve) => {
      const server = createServer().once("error", () => resolve(false));
      server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
    });
    if (!isUsed && canListen) return port;
  }
}

export class Node {
  constructor(dir, ports, args) {
    Object.assign(this, { dir, ports, args, url: `http://127.0.0.1:${ports.http}` });
  }

  async start() {
    const args = ["--http-port", this.ports.http, "--grpc-port", this.ports.grpc, "--redis-port", this.ports.redis, "--data-dir", this.dir, "--log-level", "warn"];
    this.process = spawn(BINARY, [...args, ...this.args].map(String), { stdio: "ignore" });
    await eventually(`${this.url} is ready`, async () => (await fetch(`${this.url}/readyz`)).ok);
  }

  async kill() {
    if (this.process.exitCode !== null || this.process.signalCode !== null) return;
    const ended = new Promise((resolve) => this.process.once("exit", resolve));
    this.process.kill("SIGKILL");
    await ended;
  }

  /** Sends Redis commands over one connection. Each is a list of arguments, which are text, numbers or buffers. */
  async redis(...commands) {
    const socket = connect(this.ports.redis, "127.0.0.1");
    for (const command of [...commands, ["QUIT"]]) {
      const parts = command.map((part) => Buffer.from(typeof part === "number" ? String(part) : part)).flatMap((part) => [`$${part.length}\r\n`, part, "\r\n"]);
      socket.write(Buffer.concat([`*${command.length}\r\n`, ...parts].map((part) => Buffer.from(part))));
    }
    const replies = Buffer.concat(await socket.toArray()).toString();
    if (/^-[A-Z]/m.test(replies)) throw new Error(replies);
    return replies;
  }

  async call(method, path, body) {
    const json = { body: JSON.stringify(body), headers: { "content-type": "application/json" } };
    const response = await fetch(this.url + path, { method, ...(body === undefined ? {} : json) });
    return response.json();
  }
}

/** A cluster that is in sync. */
export async function cluster(size, args = []) {
  const root = await mkdtemp(join(tmpdir(), "lally-console-"));
  const nodes = [];
  for (let number = 0; number < size; number++) {
    const ports = { http: await freePort(), grpc: await freePort(), redis: await freePort() };
    const seeds = nodes.length > 0 ? ["--seed-node", `127.0.0.1:${nodes[0].ports.grpc}`] : [];
    const node = new Node(join(root, String(number)), ports, [...seeds, ...args]);
    await node.start();
    nodes.push(node);
  }
  const stop = async () => {
    for (const node of nodes) await node.kill();
    await rm(root, { recursive: true, force: true });
  };
  return { nodes, root, stop };
}

/** A light load of Redis commands in database 9, through each node in turn. Returns a function that ends it. */
export function load(nodes) {
  let isStopped = false;
  const ended = (async () => {
    for (let round = 0; !isStopped; round++) {
      const writes = [["INCR", "load:hot"], ["SET", `load:${round % 20}`, "v", "EX", 5]];
      // Tests kill nodes.
      await nodes[round % nodes.length].redis(["SELECT", 9], ...writes, ["GET", "load:missing"], ...Array(40).fill(["GET", "load:hot"])).catch(() => {});
      await new Promise((resolve) => setTimeout(resolve, 400));
    }
  })();
  return () => {
    isStopped = true;
    return ended;
  };
}

export const inSync = (node, size) =>
  eventually("all nodes are in sync", async () => {
    const { members } = await node.call("GET", "/cluster");
    return members.length === size - 1 && members.every((peer) => peer.in_sync && peer.state === "alive");
  });

export async function browser() {
  const names = ["chromium", "chromium-browser", "google-chrome"];
  const places = process.env.PATH.split(delimiter).flatMap((folder) => names.map((name) => join(folder, name)));
  const executablePath = process.env.CHROMIUM ?? places.find(existsSync);
  if (!executablePath) throw new Error("these tests need Chromium: apt-get install chromium, or set CHROMIUM to its path");
  const args = ["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"];
  return chromium.launch({ executablePath, args });
}
