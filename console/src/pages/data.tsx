import { useEffect, useState } from "preact/hooks";
import type { Bytes } from "../api";
import { counted, number, toRaw } from "../bytes";
import { AddDialog } from "../data/add";
import { Entry } from "../data/entry";
import { type Listed, withNames } from "../data/folders";
import { Tree } from "../data/tree";
import { Boundary, DatabaseChoice, Failure, Field, Form, Select } from "../parts";
import { useQuery, useScan } from "../query";
import { TYPES, countKeys, fitting, patternOf, redis } from "../redis";
import { type Route, link, parameter } from "../route";
import { useCanWrite, useStatus } from "../status";

/** A scan pauses after this many keys or requests. In each request, the node examines at most about 50,000 entries. */
const STEP_KEYS = 10_000;
const STEP_REQUESTS = 50;
const REQUEST_KEYS = 2_000;

/** The most keys that the page holds. */
const MAX_KEYS = 100_000;

interface Search {
  db: number;
  match: string;
  type: string;
}

function show({ db, match, type }: Search, key: Bytes | null) {
  location.hash = link("data", { db, match: match || null, type: type || null, key });
}

/** A search, the keys that it finds, and the one that is open. */
export function Data({ route }: { route: Route }) {
  const allowed = useStatus().access?.prefixes?.[0] ?? "";
  const search = { db: route.db, match: route.query.get("match") ?? allowed, type: route.query.get("type") ?? "" };
  const [typed, setTyped] = useState(search.match);
  const [round, setRound] = useState(0);
  useEffect(() => setTyped(search.match), [search.match]);
  const submit = (news: Partial<Search>) => show({ ...search, match: typed, ...news }, null);
  return (
    <>
      <h1>Data</h1>
      <Form onSubmit={() => (typed === search.match ? setRound(round + 1) : submit({}))}>
        <Field label="Key, prefix or pattern" value={typed} onInput={setTyped} placeholder="user: or *:cart" />
        <Select label="Type" value={search.type} options={{ "": "all", ...TYPES }} onChange={(type) => submit({ type })} />
        <DatabaseChoice database={search.db} onChange={(db) => submit({ db })} />
        <button class="primary">Search</button>
      </Form>
      <Results key={JSON.stringify([search, round])} search={search} open={parameter(route, "key")} />
    </>
  );
}

function useKeys({ db, match, type }: Search) {
  return useScan(
    { keys: [] as Listed[], cursor: "0", requests: 0, isDone: false as boolean },
    async (state) => {
      const [exact, [[cursor, names]]] = await Promise.all([
        // The scan may reach the exact match only after millions of other keys. It also reports any error.
        state.requests === 0 && match ? redis<[string]>(db, ["TYPE", match]).then(([found]) => found, () => "none") : "none",
        fitting(REQUEST_KEYS, (count) =>
          redis<[[string, Bytes[]]]>(db, ["SCAN", state.cursor, "MATCH", patternOf(match), "COUNT", count, ...(type ? ["TYPE", type] : [])])),
      ]);
      if (type ? exact === type : exact !== "none") names.push(match);
      return ({ keys, requests }) => ({ keys: withNames(keys, names), cursor, requests: requests + 1, isDone: cursor === "0" });
    },
    (start, now) => now.keys.length >= Math.min(start.keys.length + STEP_KEYS, MAX_KEYS) || now.requests >= start.requests + STEP_REQUESTS,
  );
}

function Results({ search, open }: { search: Search; open: Bytes | null }) {
  const { db } = search;
  const canWrite = useCanWrite();
  const { state: { keys, isDone }, busy, failure, change, stop, resume } = useKeys(search);
  const total = useQuery(countKeys, []).value?.get(db);
  const [version, setVersion] = useState(0);
  const [isNew, setIsNew] = useState(false);
  const changed = () => setVersion((version) => version + 1);
  const replace = (old: Bytes | null, name: Bytes | null) => {
    const gone = old === null ? null : toRaw(old);
    change((state) => ({ ...state, keys: withNames(state.keys.filter(({ raw }) => raw !== gone), name === null ? [] : [name]) }));
    changed();
    show(search, name);
    if (old !== null) setTimeout(() => document.getElementById("main")?.focus());
  };
  const wanted = toRaw(search.match);
  const exact = wanted && keys.some(({ raw }) => raw === wanted) ? wanted : null;
  const isFull = keys.length >= MAX_KEYS;
  return (
    <div class="split">
      <section aria-label="Keys" class="card keys">
        <p class="buttons">
          <span role="status" aria-busy={busy}>
            {counted(keys.length, "key")} found{!isDone && ` so far${total ? `, among ${number(total)}` : ""}`}
            {!isDone && isFull && ". Narrow the search to see others."}
          </span>
          {!isDone && !isFull && <button onClick={busy ? stop : resume}>{busy ? "Stop" : "Scan more"}</button>}
          {canWrite && <button onClick={() => setIsNew(true)}>New key</button>}
        </p>
        <Failure message={failure} />
        {keys.length > 0 && <Tree db={db} keys={keys} exact={exact} open={open} version={version} onOpen={(name) => show(search, name)} />}
      </section>
      <section aria-label="Key">
        {open === null ? (
          <p class="muted">Choose a key to see what it holds, or find <a href={link("memory", { db })}>the largest keys and prefixes</a>.</p>
        ) : (
          <Boundary key={JSON.stringify(open)}>
            <Entry of={{ db, name: open }} version={version} onChanged={changed} onReplaced={(name) => replace(open, name)} />
          </Boundary>
        )}
      </section>
      {isNew && <AddDialog db={db} onAdded={(name) => replace(null, name)} onClose={() => setIsNew(false)} />}
    </div>
  );
}
