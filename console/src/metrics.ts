// The gauges of this node, from its metrics (OpenMetrics text).

/** The samples without labels, by name. */
export type Metrics = Map<string, number>;

export const parse = (text: string): Metrics => new Map([...text.matchAll(/^(\w+) (\S+)/gm)].map(([, name, value]) => [name!, Number(value)]));

export interface Memory {
  /** The share of `max_memory` that live data takes. Garbage does not count, because it goes away by itself. */
  liveShare: number;
  isFull: boolean;
  isSlowed: boolean;
}

export function memory(metrics: Metrics): Memory {
  const of = (name: string) => metrics.get(`lally_memory_${name}`) ?? 0;
  const limit = of("limit_bytes");
  return { liveShare: limit ? (of("bytes") - of("garbage_bytes")) / limit : 0, isFull: of("full") === 1, isSlowed: of("slowed") === 1 };
}
