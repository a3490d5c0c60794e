// Calls of the node's public API. Everything that the console shows comes from here.

/** Text, or the base64 encoding of any other bytes. */
export type Bytes = string | { base64: string };

/** A value as the node returns it. Redis clients also write scores of sorted sets, elements of lists, and streams. */
export type Stored = Bytes | { score: string } | { element: Bytes } | OfStream;

/** An entry of a stream, or its state, such as a consumer group. */
export type OfStream = { entry: { id: string; fields: Bytes[] } } | { stream: string };

export interface ClusterNode {
  id: string;
  grpc_addr: string;
  http_addr: string;
  redis_addr: string | null;
  /** Of how many partitions it is the primary. */
  primary_partitions: number;
  state: "joining" | "alive" | "suspect" | "down" | "left";
  /** Whether it is the primary. No node is, while the asked node hears none. */
  primary: boolean;
  version: string | null;
  keys: number | null;
  memory_bytes: number | null;
}

export interface Peer extends ClusterNode {
  hints: number;
  in_sync: boolean;
  clock_offset_ms: number | null;
  last_heard_ms: number | null;
  lag_ms: number | null;
}

export interface Cluster {
  cluster: string;
  node: ClusterNode;
  members: Peer[];
  keys: number;
  tombstones: number;
  digest: string;
  gc_watermark: string | null;
  /** Rises with each change of the primary. */
  term: number;
  /** Only in a partitioned cluster. There, keys and digests differ between the nodes. */
  copies?: number;
}

/** The first and the last of each run of partitions. */
export type Ranges = [number, number][];

export interface LayoutNode {
  id: string;
  http_addr: string | null;
  zone: string;
  state: "active" | "removed" | "replaced" | "lost";
  up: boolean;
  partitions: number;
  planned: number;
  keys: number | null;
  live_bytes: number | null;
}

export interface Layout {
  version: number;
  copies: number | "all";
  paused: boolean;
  leader: string | null;
  settled: boolean;
  to_move: number;
  waits_for: string | null;
  partitions_short: number;
  partitions_down: number;
  nodes: LayoutNode[];
  shards: { owners: string[]; primary: string | null; partitions: number; ranges: Ranges }[];
  moves: { from: string[]; to: string[]; partitions: number; ranges: Ranges; waits_for: string }[];
}

/** A value: that of a key, or of one of its members. An element of a set has none. */
export interface Cell {
  key: Bytes;
  member?: Bytes;
  value: Stored | null;
  timestamp: string | null;
  expires?: string;
}

export interface Answer extends Cell {
  status: "success" | "partial";
  quorum: { required: number; achieved: number };
  message: string;
}

/** The figures of the cluster at one time. Counts are per second. */
export interface Point {
  time_ms: number;
  /** How many nodes it covers. */
  nodes: number;
  calls: Record<string, number>;
  commands: Record<string, number>;
  errors: number;
  p50_ms: number | null;
  p99_ms: number | null;
  memory_bytes: number;
  garbage_bytes: number;
  hit_rate: number | null;
  evicted: number;
  expired: number;
}

export interface Copy {
  node: string;
  http_addr: string;
  state: "newest" | "behind" | "unknown";
  value: Stored | null;
  timestamp: string | null;
  removed: boolean;
  expires: string | null;
  error: string | null;
}

export interface SlowRequest {
  ago_ms: number;
  call: string;
  status: string;
  code: string | null;
  total_ms: number;
  body_ms: number;
  hooks_ms: number;
  log_ms: number;
  peers_ms: number;
  local_ms: number;
  key_hash: string | null;
  request_id: string | null;
}

export interface Setting {
  value: unknown;
  source: string;
  name: string | null;
}

export type Role = "read" | "write" | "admin";

export interface Access {
  role: Role;
  prefixes: string[] | null;
  needs_token: boolean;
}

/** Why a call failed. `code` is that of the API, or `unreachable`. */
export class ApiError extends Error {
  constructor(
    readonly code: string,
    message: string,
  ) {
    super(message);
  }
}

// Kept for this tab only, and gone when it is closed.
const TOKEN = "lally-token";

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

export function setToken(token: string | null) {
  if (token === null) sessionStorage.removeItem(TOKEN);
  else sessionStorage.setItem(TOKEN, token);
}

// How far the clock of the node is ahead of the browser's. It decides when keys expire.
let aheadMs = 0;

/** The time on the node, to within two seconds. */
export const nodeTime = () => Date.now() + aheadMs;

let onUnauthorized = () => {};

/** Called when the node wants a token, or does not know the one that it got. */
export function whenUnauthorized(then: () => void) {
  onUnauthorized = then;
}

/** Sends a request with the token, if there is one. */
export async function send(method: string, path: string, init: RequestInit = {}): Promise<Response> {
  const headers = new Headers(init.headers);
  const token = sessionStorage.getItem(TOKEN);
  if (token) headers.set("authorization", `Bearer ${token}`);
  let response: Response;
  try {
    response = await fetch(path, { ...init, method, headers, cache: "no-store" });
  } catch (error) {
    if (init.signal?.aborted && init.signal.reason?.name !== "TimeoutError") throw error;
    throw new ApiError("unreachable", "This node does not answer. It may be stopped or restarting.");
  }
  const date = Date.parse(response.headers.get("date") ?? "");
  if (date) {
    // The header has whole seconds.
    const ahead = date + 500 - Date.now();
    aheadMs = Math.abs(ahead) < 2_000 ? 0 : ahead;
  }
  // Another token may have been entered since.
  if (response.status === 401 && token === sessionStorage.getItem(TOKEN)) onUnauthorized();
  return response;
}

async function errorOf(response: Response): Promise<ApiError> {
  const body = await response.json().catch(() => null);
  const message = body?.message ?? `HTTP ${response.status}`;
  return new ApiError(body?.code ?? "unknown", message);
}

const CALL_TIMEOUT_MS = 120_000;

/** A call that takes and returns JSON. */
export async function call<T>(method: string, path: string, body?: unknown, signal = AbortSignal.timeout(CALL_TIMEOUT_MS)): Promise<T> {
  // Redis clients may have written keys and values that the limits of HTTP do not allow.
  const headers = { "content-type": "application/json", "lally-limits": "redis" };
  const json = body === undefined ? {} : { body: JSON.stringify(body), headers };
  const response = await send(method, path, { ...json, signal });
  if (!response.ok) throw await errorOf(response);
  return response.json();
}

export async function text(path: string, signal?: AbortSignal): Promise<string> {
  const response = await send("GET", path, { signal });
  if (!response.ok) throw await errorOf(response);
  return response.text();
}

/** Why the node is not ready; null if it is. */
export async function notReady(signal?: AbortSignal): Promise<string | null> {
  const response = await send("GET", "/readyz", { signal });
  return response.ok ? null : (await errorOf(response)).message;
}

export interface ChangeEvent {
  kind: string;
  key?: Bytes;
  member?: Bytes;
  value?: Stored;
  expires?: string;
}

/**
 * Server-sent events, until `signal`. `EventSource` cannot send a token, so this reads the stream itself. After a
 * broken connection it continues where it was, if the node can.
 */
export async function* events<T>(path: string, signal: AbortSignal): AsyncGenerator<{ kind: string } & Partial<T>> {
  const noData: Partial<T> = {};
  let lastId = "";
  connect: while (!signal.aborted) {
    try {
      const headers: Record<string, string> = lastId ? { "last-event-id": lastId } : {};
      const response = await send("GET", path, { headers, signal });
      if (!response.ok || !response.body) throw await errorOf(response);
      yield { kind: "connected", ...noData };
      const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
      try {
        for (let rest = ""; ; ) {
          const { done, value: piece } = await reader.read();
          if (done) break;
          const events = (rest + piece).split("\n\n");
          rest = events.pop() ?? "";
          for (const event of events) {
            const field = (name: string) =>
              event.split("\n").find((line) => line.startsWith(`${name}: `))?.slice(name.length + 2);
            const kind = field("event");
            if (kind === "reset") {
              // `/watch` would send all keys now. Only changes are wanted, so begin again.
              lastId = "";
              continue connect;
            }
            lastId = field("id") ?? lastId;
            if (kind) yield { kind, ...JSON.parse(field("data") ?? "{}") };
          }
        }
      } finally {
        reader.cancel().catch(() => {});
      }
    } catch (error) {
      if (signal.aborted) return;
      if (error instanceof ApiError && ["unauthorized", "forbidden", "bad_request"].includes(error.code)) throw error;
    }
    yield { kind: "disconnected", ...noData };
    await new Promise((resolve) => setTimeout(resolve, 1_000));
  }
}
