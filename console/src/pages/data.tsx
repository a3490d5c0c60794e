import { useEffect, useRef, useState } from "preact/hooks";
import { type Answer, type Bytes, call } from "../api";
import { counted, databasePrefix, isSame, number, shownKey } from "../bytes";
import { Boundary, DatabaseChoice, Failure, useTask } from "../parts";
import { useStatus } from "../status";
import { Editor } from "./editor";
import { Entry } from "./entry";

const PAGE = 100;

/** How many requests may fill a page that has some keys. In each, the node examines about 50,000 entries. */
const FILL_REQUESTS = 20;

interface Found {
  prefix: string;
  keys: Bytes[];
  next: string | null;
  count: number | null;
}

/** The keys with a prefix, and the one that is open. */
export function Data() {
  const { access } = useStatus();
  const canWrite = access !== null && access.role !== "read";
  const [prefix, setPrefix] = useState(access?.prefixes?.[0] ?? "");
  const [database, setDatabase] = useState(0);
  const [found, setFound] = useState<Found | null>(null);
  const [open, setOpen] = useState<Bytes | null>(null);
  const [opened, setOpened] = useState(0);
  const [said, setSaid] = useState("");
  const [isNew, setIsNew] = useState(false);
  const { busy, failure, run } = useTask();

  /** Adds keys to those that were found. A page of the API may be short or empty although more follow. */
  const load = (before: Found) =>
    run(async () => {
      let next = before.next;
      let listed = 0;
      let isFirst = next === null;
      let requests = 0;
      do {
        const cursor = next === null ? {} : { cursor: next };
        const page = await call<{ keys: Bytes[]; next: string | null }>("POST", "/keys", {
          prefix: before.prefix, limit: PAGE - listed, ...cursor,
        });
        listed += page.keys.length;
        next = page.next;
        const isNew = isFirst;
        isFirst = false;
        setFound((now) => {
          // Keys may have been added or removed here meanwhile.
          const old = isNew || !now ? before : now;
          const known = new Set(old.keys.map((key) => JSON.stringify(key)));
          return { ...old, next: page.next, keys: [...old.keys, ...page.keys.filter((key) => !known.has(JSON.stringify(key)))] };
        });
      } while (next !== null && listed < PAGE && (listed === 0 || ++requests < FILL_REQUESTS));
    });
  const search = () => {
    setOpen(null);
    return load({ prefix: databasePrefix(database) + prefix, keys: [], next: null, count: null });
  };
  const first = useRef(true);
  useEffect(() => {
    if (first.current && access) {
      first.current = false;
      search();
    }
  }, [access]);

  const count = () =>
    run(async () => {
      const { count } = await call<{ count: number }>("POST", "/count", { prefix: found!.prefix });
      setFound((now) => now && { ...now, count });
    });
  const choose = (key: Bytes) => {
    setOpen(key);
    setSaid("The key is open.");
  };
  const saved = () => setSaid(`Saved at ${new Date().toLocaleTimeString()}.`);
  const written = (answer: Answer) => {
    setOpen(answer.key);
    saved();
    setOpened((times) => times + 1);
    setFound((now) => {
      const isListed = now?.keys.some((key) => isSame(key, answer.key));
      return now && !isListed ? { ...now, keys: [answer.key, ...now.keys] } : now;
    });
  };
  const removed = () => {
    setFound((now) => now && { ...now, count: null, keys: now.keys.filter((key) => !isSame(key, open)) });
    setOpen(null);
    setTimeout(() => document.getElementById("main")?.focus());
  };
  return (
    <>
      <h1>Data</h1>
      <form
        class="search"
        role="search"
        onSubmit={(event) => {
          event.preventDefault();
          search();
        }}
      >
        <label>
          Keys that begin with
          <input value={prefix} onInput={(event) => setPrefix(event.currentTarget.value)} placeholder="user:" spellcheck={false} />
        </label>
        <DatabaseChoice database={database} onChange={setDatabase} />
        <button class="primary" disabled={busy}>Search</button>
        {canWrite && <button type="button" onClick={() => setIsNew(true)}>New key</button>}
      </form>
      <Failure message={failure} />
      <div class="split">
        <section aria-label="Keys">
          {found && found.keys.length === 0 && !busy && (
            <p>
              No keys begin with this.{" "}
              {found.prefix && <button onClick={() => choose(found.prefix)}>Look for exactly this key</button>}
            </p>
          )}
          <ul class="keys">
            {found?.keys.map((key) => (
              <li key={JSON.stringify(key)}>
                <button aria-current={isSame(key, open)} onClick={() => choose(key)}>
                  {shownKey(key)}
                </button>
              </li>
            ))}
          </ul>
          {found && (
            <p class="buttons">
              {found.next !== null && <button disabled={busy} onClick={() => load(found)}>More keys</button>}
              {found.next !== null && <button disabled={busy} onClick={count}>Count</button>}
              <span>
                {counted(found.keys.length, "key")} shown{found.count !== null && found.next !== null && ` of ${number(found.count)}`}
              </span>
            </p>
          )}
        </section>
        <section aria-label="Key">
          <p role="status" class="muted">{open === null ? "" : said}</p>
          {open === null ? (
            <p class="muted">Choose a key to see what it holds. Keys are listed in no particular order.</p>
          ) : (
            <Boundary key={`${opened} ${JSON.stringify(open)}`}>
              <Entry name={open} canWrite={canWrite} onSaved={saved} onRemoved={removed} />
            </Boundary>
          )}
        </section>
      </div>
      {isNew && <Editor name={null} database={database} before={null} onWritten={written} onClose={() => setIsNew(false)} />}
    </>
  );
}
