import { useState } from "preact/hooks";
import { type Bytes, call } from "../api";
import { counted, fromRaw, isSame, isText, number, percent, shown, size, toRaw } from "../bytes";
import { foldersOf } from "../data/folders";
import { DatabaseChoice, Failure, Figure, Form, KeyLink, Select, TypeBadge } from "../parts";
import { useQuery, useScan } from "../query";
import { type KeyType, countKeys, startingWith } from "../redis";
import { type Route, link, parameter } from "../route";
import { useStatus } from "../status";
import { Share, Table } from "../table";

const KEPT_PREFIXES = 2_000;
const KEPT_KEYS = 50;

interface Sum {
  keys: number;
  bytes: number;
}

interface Usage extends Sum {
  next?: string | null;
  progress: number;
  types: (Sum & { type: KeyType })[];
  prefixes: (Sum & { prefix: Bytes })[];
  largest: { key: Bytes; type: KeyType; bytes: number }[];
}

const NOTHING: Usage = { progress: 0, keys: 0, bytes: 0, types: [], prefixes: [], largest: [] };

const largestFirst = (a: { bytes: number }, b: { bytes: number }) => b.bytes - a.bytes;

const plus = <T extends Sum>(one: T, other: Sum = NOTHING): T => ({ ...one, keys: one.keys + other.keys, bytes: one.bytes + other.bytes });

function summed<T extends Sum>(rows: T[], nameOf: (row: T) => string): T[] {
  const sums = new Map<string, T>();
  for (const row of rows) sums.set(nameOf(row), plus(row, sums.get(nameOf(row))));
  return [...sums.values()].sort(largestFirst).slice(0, KEPT_PREFIXES);
}

/** Which prefixes, types and keys take the memory. */
export function Memory({ route }: { route: Route }) {
  const allowed = useStatus().access?.prefixes ?? [""];
  const [round, setRound] = useState(0);
  const { db } = route;
  const others = [...(useQuery(countKeys, [round]).value?.keys() ?? [])].filter((other) => other !== db);
  const prefix = parameter(route, "prefix") ?? allowed[0] ?? "";
  const raw = toRaw(prefix);
  const root = allowed.find((root) => raw.startsWith(toRaw(root))) ?? "";
  const steps = [root, ...foldersOf(raw).filter((step) => step.length > toRaw(root).length).map(fromRaw)];
  return (
    <>
      <h1>Memory</h1>
      <Form onSubmit={() => setRound(round + 1)}>
        <DatabaseChoice database={db} onChange={(db) => (location.hash = link("memory", { db }))} />
        {allowed.length > 1 && (
          <Select label="Prefix" value={root} options={Object.fromEntries(allowed.map((root) => [root, root]))} onChange={(prefix) => (location.hash = link("memory", { db, prefix }))} />
        )}
        <button>Scan again</button>
      </Form>
      {others.length > 0 && <p>This page covers database {db}. Other databases with keys: {others.join(", ")}.</p>}
      {raw && (
        <nav class="tabs" aria-label="Prefix">
          {steps.map((step) => <a href={link("memory", { db, prefix: step })} aria-current={isSame(step, prefix) ? "page" : undefined}>{step ? shown(step) : "All keys"}</a>)}
        </nav>
      )}
      <Report key={`${round} ${db} ${raw}`} db={db} prefix={prefix} />
    </>
  );
}

function Report({ db, prefix }: { db: number; prefix: Bytes }) {
  const { state: usage, busy, failure, stop, resume } = useScan({ ...NOTHING, isDone: false as boolean }, async ({ next }) => {
    const page = await call<Usage>("POST", "/usage", { db, prefix, cursor: next });
    return (sum) => ({
      ...plus(page, sum),
      isDone: page.next === null,
      types: summed([...sum.types, ...page.types], (row) => row.type),
      prefixes: summed([...sum.prefixes, ...page.prefixes], (row) => toRaw(row.prefix)),
      largest: [...sum.largest, ...page.largest].sort(largestFirst).slice(0, KEPT_KEYS),
    });
  });
  const [key, top] = [usage.largest[0], usage.prefixes.find((row) => !isSame(row.prefix, prefix))];
  const unlisted = usage.prefixes.reduce((rest, row) => rest - row.bytes, usage.bytes);
  const soFar = usage.isDone ? "" : " so far";
  const prefixLink = (prefix: Bytes) => <a href={link("memory", { db, prefix })}>{shown(prefix, 80)}</a>;
  const memory = ({ bytes }: { bytes: number }) => <><td class="number">{size(bytes)}</td><Share part={bytes} whole={usage.bytes} /></>;
  return (
    <>
      <Failure message={failure} />
      <p class="buttons">
        {!usage.isDone && <><button onClick={busy ? stop : resume}>{busy ? "Stop" : "Continue"}</button><progress aria-label="Scan" value={usage.progress} /></>}
        <span role="status" aria-busy={busy} class="muted">
          {usage.isDone ? "The scan is complete." : `${percent(100 * usage.progress)} scanned.`} Sizes are those of one copy.
        </span>
      </p>
      <dl class="figures">
        <Figure title={`Total${soFar}`} detail={counted(usage.keys, "key")}>{size(usage.bytes)}</Figure>
        {top && <Figure title={`Largest prefix${soFar}`} detail={`${size(top.bytes)} in ${counted(top.keys, "key")}`}>{prefixLink(top.prefix)}</Figure>}
        {key && <Figure title={`Largest key${soFar}`} detail={size(key.bytes)}><KeyLink db={db} name={key.key} /></Figure>}
      </dl>
      {usage.keys > 0 && (
        <div class="columns">
          <section>
            <h2>By prefix</h2>
            <Table name="Memory by prefix" columns={["Prefix", "#Keys", "#Memory", "Share"]} limit={10}>
              {usage.prefixes.map((row) => {
                const isRest = isSame(row.prefix, prefix);
                return (
                  <tr>
                    <th scope="row" class="text">{isRest ? <span class="muted">no {prefix && "longer "}prefix</span> : prefixLink(row.prefix)}</th>
                    <td class="number">
                      {isText(row.prefix) && !isRest ? <a title="Show these keys" href={link("data", { db, match: startingWith(row.prefix) })}>{number(row.keys)}</a> : number(row.keys)}
                    </td>
                    {memory(row)}
                  </tr>
                );
              })}
            </Table>
            {unlisted > 0 && <p class="muted">There are too many prefixes to count them all. The table leaves out {size(unlisted)}.</p>}
          </section>
          <section>
            <h2>Largest keys</h2>
            <Table name="Largest keys" columns={["Key", "Type", "#Memory"]} limit={10}>
              {usage.largest.map((row) => <tr><th scope="row" class="text"><KeyLink db={db} name={row.key} /></th><td><TypeBadge type={row.type} /></td><td class="number">{size(row.bytes)}</td></tr>)}
            </Table>
          </section>
          <section>
            <h2>By type</h2>
            <Table name="Memory by type" columns={["Type", "#Keys", "#Memory", "Share"]}>
              {usage.types.map((row) => <tr><th scope="row"><TypeBadge type={row.type} /></th><td class="number">{number(row.keys)}</td>{memory(row)}</tr>)}
            </Table>
          </section>
        </div>
      )}
    </>
  );
}
