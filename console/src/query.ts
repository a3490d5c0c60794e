// Hooks that bring data into a page. Each ignores answers to what the page no longer shows.
import { useEffect, useRef, useState } from "preact/hooks";
import { useStatus } from "./status";

export const messageOf = (error: unknown) => (error instanceof Error ? error.message : String(error));

/** Loads a value, and again when `inputs` change, when the node is back, or after `intervalMs`. The last value stays meanwhile. */
export function useQuery<T>(load: (last?: T) => Promise<T>, inputs: unknown[], intervalMs?: number) {
  const [state, setState] = useState<{ value?: T; failure: string | null }>({ failure: null });
  const [round, setRound] = useState(0);
  const reload = () => setRound((round) => round + 1);
  const isAway = useStatus().problem !== null;
  useEffect(() => void (!isAway && state.failure && reload()), [isAway]);
  useEffect(() => {
    let isCurrent = true;
    let timer: number | undefined;
    load(state.value)
      .then((value) => ({ value, failure: null }), (error) => ({ failure: messageOf(error) }))
      .then((news) => {
        if (!isCurrent) return;
        setState((state) => ({ ...state, ...news }));
        if (intervalMs) timer = setInterval(() => !document.hidden && reload(), intervalMs);
      });
    return () => {
      isCurrent = false;
      clearInterval(timer);
    };
  }, [round, JSON.stringify(inputs)]);
  return state;
}

/** A scan that begins when the component appears, and can be stopped and continued. `step` reads one page. */
export function useScan<T extends { isDone: boolean }>(first: T, step: (state: T) => Promise<(state: T) => T>, isEnough?: (start: T, now: T) => boolean) {
  const latest = useRef(first);
  const run = useRef(0);
  const [state, setState] = useState(first);
  const [busy, setBusy] = useState(true);
  const [failure, setFailure] = useState<string | null>(null);
  const change = (apply: (state: T) => T) => setState((latest.current = apply(latest.current)));
  const stop = () => {
    run.current++;
    setBusy(false);
  };
  const resume = async () => {
    const [mine, start] = [++run.current, latest.current];
    setBusy(true);
    setFailure(null);
    try {
      do {
        const apply = await step(latest.current);
        if (mine !== run.current) return;
        change(apply);
      } while (!latest.current.isDone && !isEnough?.(start, latest.current));
    } catch (error) {
      if (mine !== run.current) return;
      setFailure(messageOf(error));
    }
    stop();
  };
  useEffect(() => {
    resume();
    return stop;
  }, []);
  return { state, busy, failure, change, stop, resume };
}

const KEPT_ROWS = 200;

/** The latest rows of a stream of events, newest first. `open` also yields whether it is connected. */
export function useFeed<T extends object>(open: (signal: AbortSignal) => AsyncIterable<T | boolean>, inputs: unknown[]) {
  type Row = T & { number: number; at: string };
  const [rows, setRows] = useState<Row[]>([]);
  const [isPaused, setIsPaused] = useState(false);
  const [isConnected, setIsConnected] = useState(false);
  const [failure, setFailure] = useState<string | null>(null);
  const paused = useRef(false);
  paused.current = isPaused;
  useEffect(() => {
    const stop = new AbortController();
    const waiting: Row[] = [];
    let number = 0;
    setRows([]);
    setIsConnected(false);
    setFailure(null);
    (async () => {
      for await (const row of open(stop.signal)) {
        if (stop.signal.aborted) return;
        if (typeof row === "boolean") setIsConnected(row);
        else if (waiting.push({ ...row, number: number++, at: new Date().toISOString() }) > KEPT_ROWS) waiting.shift();
      }
    })().catch((error) => setFailure(messageOf(error)));
    // Thousands of events a second are shown in a few steps.
    const timer = setInterval(() => {
      if (paused.current || waiting.length === 0) return;
      const news = waiting.splice(0).reverse();
      setRows((rows) => [...news, ...rows].slice(0, KEPT_ROWS));
    }, 250);
    return () => {
      stop.abort();
      clearInterval(timer);
    };
  }, inputs);
  return { rows, isPaused, isConnected, failure, togglePause: () => setIsPaused(!isPaused) };
}
