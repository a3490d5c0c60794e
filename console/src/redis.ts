// Redis commands over HTTP, with the rights of the token.
import { type Bytes, call } from "./api";

/** A reply in RESP3, as JSON. */
export type Reply =
  | null | number | boolean | Bytes | Reply[]
  | { simple: string } | { error: string } | { double: string } | { integer: string } | { map: [Reply, Reply][] };

export type Command = (Bytes | number)[];

/** A key as Redis clients name it. */
export interface Key {
  db: number;
  name: Bytes;
}

export const TYPES = { string: "string", hash: "hash", list: "list", set: "set", zset: "sorted set", stream: "stream" };
export type KeyType = keyof typeof TYPES;

export const isError = (reply?: Reply): reply is { error: string } => !!reply && typeof reply === "object" && "error" in reply;

/** One reply for each command. Errors are replies, too. */
export async function pipeline(db: number, commands: Command[]): Promise<Reply[]> {
  if (commands.length === 0) return [];
  const texts = commands.map((command) => command.map((part) => (typeof part === "number" ? String(part) : part)));
  return (await call<{ replies: Reply[] }>("POST", "/redis", { db, commands: texts })).replies;
}

function plain(reply: Reply): unknown {
  if (reply === null || typeof reply !== "object" || "base64" in reply) return reply;
  if (Array.isArray(reply)) return reply.map(plain);
  if ("error" in reply) throw new Error(reply.error);
  if ("map" in reply) return Object.fromEntries(reply.map.map((pair) => pair.map(plain)));
  return Object.values(reply)[0];
}

/** The replies as plain values: maps are objects, and scores are text. Throws the first error. */
export async function redis<T extends unknown[]>(db: number, ...commands: Command[]): Promise<T> {
  return plain(await pipeline(db, commands)) as T;
}

export const isTooLong = (error: unknown) => error instanceof Error && error.message.includes("too long");

/** Reads `count` items, or fewer if the reply would be too long. */
export async function fitting<T>(count: number, read: (count: number) => Promise<T>): Promise<T> {
  try {
    return await read(count);
  } catch (error) {
    if (count === 1 || !isTooLong(error)) throw error;
    return fitting(Math.ceil(count / 8), read);
  }
}

export const pairs = <T>(flat: T[]) => flat.flatMap((first, at): [T, T][] => (at % 2 ? [] : [[first, flat[at + 1]!]]));

export const hasWildcard = (text: string) => /[*?[]/.test(text);

/** The pattern for all names with this prefix. */
export const startingWith = (prefix: string) => `${prefix.replace(/[*?[\]\\]/g, "\\$&")}*`;

/** In a search, text without a wildcard is a prefix. */
export const patternOf = (text: string) => (hasWildcard(text) ? text : startingWith(text));

export interface Facts {
  type: KeyType | "none";
  /** Unix time in milliseconds; negative if the key does not expire. */
  expires: number;
  bytes: number;
}

export async function readFacts(db: number, names: Bytes[]): Promise<Facts[]> {
  const replies = await pipeline(db, names.flatMap((name) => [["TYPE", name], ["PEXPIRETIME", name], ["MEMORY", "USAGE", name]]));
  return names.map((_, at) => {
    const [type, expires, bytes] = replies.slice(3 * at);
    // A token may deny MEMORY.
    return { type: plain(type!) as KeyType, expires: Number(plain(expires!)), bytes: Number(bytes) || 0 };
  });
}

/** How many keys each database has, if it has any. */
export async function countKeys(): Promise<Map<number, number>> {
  const [info] = await redis<[string]>(0, ["INFO", "keyspace"]);
  return new Map([...info.matchAll(/^db(\d+):keys=(\d+)/gm)].map(([, db, keys]) => [Number(db), Number(keys)]));
}
