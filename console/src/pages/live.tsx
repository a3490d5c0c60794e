import { useEffect, useRef, useState } from "preact/hooks";
import { type ChangeEvent, watch } from "../api";
import { databasePrefix, isElement, isOfStream, isScore, shown, shownKey } from "../bytes";
import { DatabaseChoice, Failure, Time } from "../parts";
import { useStatus } from "../status";

const KEPT = 200;

/** How many keys are remembered as lists. */
const KEPT_LISTS = 10_000;

interface Row {
  number: number;
  at: string;
  kind: string;
  key: string;
  member: string;
  value: string;
}

const WORDS: Record<string, string> = { add: "written", remove: "removed", expire: "expired" };

/**
 * The member and the value of a change, as text. The member of a list is a position, which means nothing to a reader.
 * A removal does not say that it is from a list, so `lists` has the keys that got elements before.
 */
function described({ key, member, value }: ChangeEvent, lists: Set<string>): Pick<Row, "member" | "value"> {
  if (isOfStream(value)) return "entry" in value ? { member: value.entry.id, value: shown(value, 80) } : { member: "state of a stream", value: "" };
  const name = JSON.stringify(key);
  if (lists.size > KEPT_LISTS) lists.clear();
  if (isElement(value)) lists.add(name);
  else if (member === undefined || value !== undefined) lists.delete(name);
  return {
    member: member === undefined ? "" : lists.has(name) && typeof member !== "string" ? "element of a list" : shown(member, 60),
    value: value === undefined ? "" : `${isScore(value) ? "score " : ""}${shown(value, 80)}`,
  };
}

/** Changes as they happen. */
export function Live() {
  const { access } = useStatus();
  const [typed, setTyped] = useState(access?.prefixes?.[0] ?? "");
  const [database, setDatabase] = useState(0);
  const [prefix, setPrefix] = useState(typed);
  const [rows, setRows] = useState<Row[]>([]);
  const [isPaused, setIsPaused] = useState(false);
  const [isConnected, setIsConnected] = useState(false);
  const [failure, setFailure] = useState<string | null>(null);
  const paused = useRef(false);
  paused.current = isPaused;
  const number = useRef(0);
  useEffect(() => {
    const stop = new AbortController();
    let waiting: Row[] = [];
    const lists = new Set<string>();
    setIsConnected(false);
    setFailure(null);
    (async () => {
      for await (const change of watch(prefix, stop.signal)) {
        const { kind, key } = change;
        if (stop.signal.aborted) return;
        if (kind === "connected" || kind === "disconnected") setIsConnected(kind === "connected");
        if (key === undefined) continue;
        waiting.push({
          number: number.current++, at: new Date().toISOString(), kind,
          key: shownKey(key, (name) => shown(name, 60)), ...described(change, lists),
        });
        waiting = waiting.slice(-KEPT);
      }
    })().catch((error) => setFailure(String(error.message ?? error)));
    // Thousands of changes a second are shown in a few steps.
    const timer = setInterval(() => {
      if (paused.current || waiting.length === 0) return;
      const news = waiting.reverse();
      waiting = [];
      setRows((rows) => [...news, ...rows].slice(0, KEPT));
    }, 250);
    return () => {
      stop.abort();
      clearInterval(timer);
    };
  }, [prefix]);
  return (
    <>
      <h1>Live</h1>
      <form
        class="search"
        onSubmit={(event) => {
          event.preventDefault();
          setRows([]);
          setPrefix(databasePrefix(database) + typed);
        }}
      >
        <label>
          Changes of keys that begin with
          <input value={typed} onInput={(event) => setTyped(event.currentTarget.value)} placeholder="all keys" spellcheck={false} />
        </label>
        <DatabaseChoice database={database} onChange={setDatabase} />
        <button class="primary">Watch</button>
        <button type="button" onClick={() => setIsPaused(!isPaused)}>{isPaused ? "Continue" : "Pause"}</button>
      </form>
      <Failure message={failure} />
      <p role="status" class="muted">
        {isPaused ? "Paused." : isConnected ? "Watching. You see the latest state of each key, not every step." : "Not connected. Trying again …"}
      </p>
      <div class="scroll" tabIndex={0} role="region" aria-label="Changes">
        <table>
          <thead>
            <tr>{["Time", "Change", "Key", "Field or element", "Value"].map((title) => <th key={title} scope="col">{title}</th>)}</tr>
          </thead>
          <tbody>
            {rows.map((row) => (
              <tr key={row.number}>
                <td><Time at={row.at} /></td>
                <td>{WORDS[row.kind] ?? row.kind}</td>
                <td><code>{row.key}</code></td>
                <td><code>{row.member}</code></td>
                <td>{row.value}</td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {rows.length === 0 && <p class="muted">Nothing has changed since you opened this page.</p>}
    </>
  );
}
