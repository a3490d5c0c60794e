// What the node says of itself and its cluster, asked again every two seconds while the page can be seen.
import { useEffect, useState } from "preact/hooks";
import { type Access, ApiError, type Cluster, call, notReady, text } from "./api";
import { type Metrics, parse } from "./metrics";

const INTERVAL_MS = 2_000;
const TIMEOUT_MS = 5_000;

export interface Status {
  cluster: Cluster | null;
  notReady: string | null;
  /** Why this node should not be stopped now. */
  stopRisks: string[];
  metrics: Metrics | null;
  /** Why the last attempt failed. What is shown is older. */
  problem: string | null;
  access: Access | null;
}

const NOTHING: Status = {
  cluster: null, notReady: null, stopRisks: [], metrics: null, problem: null, access: null,
};

let status = NOTHING;
const listeners = new Set<(status: Status) => void>();

export function useStatus(): Status {
  const [now, setNow] = useState(status);
  useEffect(() => {
    listeners.add(setNow);
    setNow(status);
    return () => void listeners.delete(setNow);
  }, []);
  return now;
}

export const useCanWrite = () => (useStatus().access?.role ?? "read") !== "read";

function change(news: Partial<Status>) {
  status = { ...status, ...news };
  for (const listener of listeners) listener(status);
}

/** Rises with each token, so that a late answer to an earlier one changes nothing. */
let session = 0;
let isPaused = false;
let last: Promise<void> = Promise.resolve();

/** Asks the node now, after what is being asked already. */
export const sampleNow = () => (last = last.then(sample));

async function sample() {
  if (isPaused) return;
  const [mine, signal] = [session, AbortSignal.timeout(TIMEOUT_MS)];
  try {
    const access = await call<Access>("GET", "/access", undefined, signal);
    const [cluster, why, stop, scraped] = await Promise.all([
      call<Cluster>("GET", "/cluster", undefined, signal),
      notReady(signal),
      call<{ reasons: string[] }>("GET", "/cluster/safe-to-stop", undefined, signal),
      text("/metrics", signal),
    ]);
    if (mine !== session) return;
    change({ access, cluster, notReady: why, stopRisks: stop.reasons, metrics: parse(scraped), problem: null });
  } catch (error) {
    if (mine !== session) return;
    change({ problem: error instanceof ApiError ? error.message : "This node does not answer." });
  }
}

/** Asks nothing until there is another token. What is shown stays. */
export function pause() {
  session++;
  isPaused = true;
}

export function signedIn() {
  session++;
  isPaused = false;
  return sampleNow();
}

export async function follow() {
  for (;;) {
    if (!document.hidden) await sampleNow();
    await new Promise((resolve) => setTimeout(resolve, INTERVAL_MS));
  }
}
