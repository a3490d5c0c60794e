// What the charts show, from the node's metrics (OpenMetrics text).

export type Metrics = Map<string, { labels: Record<string, string>; value: number }[]>;

export function parse(text: string): Metrics {
  const all: Metrics = new Map();
  for (const line of text.split("\n")) {
    const found = /^([a-zA-Z_:][\w:]*)(?:\{(.*)\})? (\S+)/.exec(line);
    if (!found || line.startsWith("#")) continue;
    const labels: Record<string, string> = {};
    for (const [, name, value] of (found[2] ?? "").matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/g)) {
      labels[name!] = value!;
    }
    const samples = all.get(found[1]!) ?? [];
    samples.push({ labels, value: Number(found[3]) });
    all.set(found[1]!, samples);
  }
  return all;
}

export function value(metrics: Metrics, name: string): number | undefined {
  return metrics.get(name)?.[0]?.value;
}

export interface Memory {
  /** The share of `max_memory` that live data takes. Garbage does not count, because it goes away by itself. */
  liveShare: number;
  isFull: boolean;
  isSlowed: boolean;
}

export function memory(metrics: Metrics): Memory {
  const of = (name: string) => value(metrics, `lally_memory_${name}`) ?? 0;
  const limit = of("limit_bytes");
  return { liveShare: limit ? (of("bytes") - of("garbage_bytes")) / limit : 0, isFull: of("full") === 1, isSlowed: of("slowed") === 1 };
}

export const CALLS = ["get", "add", "remove", "expire", "batch", "keys"];

/** One point of the charts. */
export interface Point {
  time: number;
  /** Requests per second, by call. */
  rates: number[];
  /** Redis commands per second, by name. */
  commands: Map<string, number>;
  /** The latency of half and of 99 % of the requests, in milliseconds. */
  p50: number | null;
  p99: number | null;
  /** Requests per second that failed, or missed their quorum. */
  errors: number;
  memory: number;
  garbage: number;
  /** The percentage of reads that found their key; null if there were none. */
  hitRate: number | null;
  /** Keys per second. */
  evicted: number;
  expired: number;
}

/** The difference of two samples that were taken `seconds` apart. */
export function point(before: Metrics, now: Metrics, seconds: number, time: number): Point {
  const sum = (metrics: Metrics, name: string, wanted: (labels: Record<string, string>) => boolean) =>
    (metrics.get(name) ?? []).filter((sample) => wanted(sample.labels)).reduce((all, sample) => all + sample.value, 0);
  // A node that has restarted counts from zero again.
  const rate = (name: string, wanted: (labels: Record<string, string>) => boolean) =>
    Math.max(0, sum(now, name, wanted) - sum(before, name, wanted)) / seconds;
  const requests = "lally_requests_total";
  const counted = (labels: Record<string, string>) => CALLS.includes(labels.call ?? "");
  const isError = (labels: Record<string, string>) => counted(labels) && labels.status !== "success";
  const total = (name: string) => rate(`lally_${name}_total`, () => true);
  const reads = total("hits") + total("misses");
  const commands = "lally_redis_commands_total";
  const names = (now.get(commands) ?? []).map(({ labels }) => labels.command ?? "");
  return {
    time,
    rates: CALLS.map((call) => rate(requests, (labels) => labels.call === call)),
    commands: new Map(names.map((name) => [name, rate(commands, (labels) => labels.command === name)])),
    p50: percentile(before, now, 0.5),
    p99: percentile(before, now, 0.99),
    errors: rate(requests, isError),
    memory: value(now, "lally_memory_bytes") ?? 0,
    garbage: value(now, "lally_memory_garbage_bytes") ?? 0,
    hitRate: reads > 0 ? (100 * total("hits")) / reads : null,
    evicted: total("evicted"),
    expired: total("expired"),
  };
}

/** The Redis commands that were used most, in alphabetical order. */
export function busiest(points: Point[], count: number): string[] {
  const sums = new Map<string, number>();
  for (const [name, rate] of points.flatMap((point) => [...point.commands])) {
    if (rate > 0) sums.set(name, (sums.get(name) ?? 0) + rate);
  }
  return [...sums].sort(([, a], [, b]) => b - a).slice(0, count).map(([name]) => name).sort();
}

/** The upper limit of the bucket that has this share of the requests, in milliseconds. */
function percentile(before: Metrics, now: Metrics, share: number): number | null {
  const buckets = new Map<number, number>();
  const add = (metrics: Metrics, sign: number) => {
    for (const { labels, value } of metrics.get("lally_request_duration_seconds_bucket") ?? []) {
      if (!CALLS.includes(labels.call ?? "")) continue;
      const end = labels.le === "+Inf" ? Infinity : Number(labels.le);
      buckets.set(end, (buckets.get(end) ?? 0) + sign * value);
    }
  };
  add(now, 1);
  add(before, -1);
  const sorted = [...buckets].sort(([a], [b]) => a - b);
  const all = sorted.at(-1)?.[1] ?? 0;
  if (all <= 0) return null;
  const found = sorted.find(([, count]) => count >= share * all);
  return found ? 1_000 * Math.min(found[0], 10) : null;
}
