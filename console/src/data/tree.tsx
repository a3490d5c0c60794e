import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { type Bytes, nodeTime } from "../api";
import { counted, duration, fromRaw, shown, size, toRaw } from "../bytes";
import { Failure, TypeBadge } from "../parts";
import { messageOf } from "../query";
import { type Facts, readFacts } from "../redis";
import { type Listed, type Row, foldersOf, rowsOf } from "./folders";

const ROW_PIXELS = 30;

/** The rows that are drawn. The style sheet keeps the tree shorter than that. */
const WINDOW = 50;
const ROWS_ABOVE = 8;

interface Props {
  db: number;
  keys: Listed[];
  /** The key whose name is the text of the search. */
  exact: string | null;
  open: Bytes | null;
  /** Rises when the open key has changed. */
  version: number;
  onOpen: (name: Bytes) => void;
}

/** The keys in folders. Only the rows in view are drawn, and only for those the node is asked for type, TTL and size. */
export function Tree({ db, keys, exact, open, version, onOpen }: Props) {
  const [toggled, setToggled] = useState(new Map<string, boolean>());
  const [top, setTop] = useState(0);
  const [activeId, setActiveId] = useState("");
  const [facts, setFacts] = useState(new Map<string, Facts>());
  const [failure, setFailure] = useState<string | null>(null);
  const box = useRef<HTMLDivElement>(null);
  const rows = useMemo(() => rowsOf(keys, exact, toggled), [keys, exact, toggled]);
  const active = useMemo(() => Math.max(0, rows.findIndex(({ id }) => id === activeId)), [rows, activeId]);
  const first = Math.max(0, Math.min(top - ROWS_ABOVE, rows.length - WINDOW));
  const drawn = rows.slice(first, first + WINDOW);

  const selected = open === null ? null : toRaw(open);
  useEffect(() => {
    if (selected) setToggled((now) => new Map([...now, ...foldersOf(selected).map((prefix) => [prefix, true] as const)]));
  }, [selected]);

  const names = drawn.filter((row) => !row.folder).map((row) => row.raw);
  useEffect(() => {
    let isCurrent = true;
    const found = (all: Facts[]) => {
      if (!isCurrent) return;
      setFacts(new Map(names.map((name, at) => [name, all[at]!])));
      setFailure(null);
    };
    // Waits until scrolling pauses.
    const timer = setTimeout(() => readFacts(db, names.map(fromRaw)).then(found, (error) => setFailure(messageOf(error))), 80);
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [JSON.stringify(names), version]);

  const choose = (row: Row) => {
    setActiveId(row.id);
    if (row.folder) setToggled(new Map(toggled).set(row.raw, !row.folder.isOpen));
    else onOpen(fromRaw(row.raw));
  };
  const move = (to: number) => {
    const [at, tree] = [Math.max(0, Math.min(to, rows.length - 1)), box.current!];
    setActiveId(rows[at]!.id);
    tree.scrollTop = Math.max(Math.min(tree.scrollTop, at * ROW_PIXELS), (at + 1) * ROW_PIXELS - tree.clientHeight);
  };
  // A key that was opened by a link, or just added, comes into view.
  const selectedAt = useMemo(() => rows.findIndex(({ folder, raw }) => !folder && raw === selected), [rows, selected]);
  useEffect(() => void (selectedAt >= 0 && move(selectedAt)), [selected, selectedAt >= 0]);
  const onKeyDown = (event: KeyboardEvent) => {
    if (event.altKey || event.metaKey) return;
    const [row, { key }] = [rows[active]!, event];
    const step = { ArrowDown: 1, ArrowUp: -1, PageDown: 15, PageUp: -15, Home: -Infinity, End: Infinity }[key];
    if (step) move(active + step);
    else if (key === "Enter" || key === " " || (row.folder && key === (row.folder.isOpen ? "ArrowLeft" : "ArrowRight"))) choose(row);
    else if (key === "ArrowRight" && row.folder) move(active + 1);
    else if (key === "ArrowLeft" && row.level > 1) move(rows.findIndex(({ folder, raw }) => folder && raw === row.raw.slice(0, row.from)));
    else return;
    event.preventDefault();
  };
  return (
    <>
      <div class="row titles" aria-hidden="true"><span>Key</span><span>Type</span><span>TTL</span><span>Size</span></div>
      <div
        ref={box}
        class="tree"
        role="tree"
        aria-label="Keys by prefix"
        aria-activedescendant={drawn[active - first] && `row-${active}`}
        tabIndex={0}
        onKeyDown={onKeyDown}
        onScroll={(event) => setTop(Math.floor(event.currentTarget.scrollTop / ROW_PIXELS))}
      >
        <div style={{ height: `${rows.length * ROW_PIXELS}px`, paddingTop: `${first * ROW_PIXELS}px` }}>
          {drawn.map((row, at) => (
            <div
              key={row.id}
              id={`row-${first + at}`}
              class={first + at === active ? "row active" : "row"}
              style={{ height: `${ROW_PIXELS}px` }}
              role="treeitem"
              title={shown(fromRaw(row.raw))}
              aria-level={row.level}
              aria-posinset={row.position}
              aria-setsize={row.siblings}
              aria-expanded={row.folder?.isOpen}
              aria-selected={!row.folder && row.raw === selected}
              onClick={() => choose(row)}
            >
              <span class="label" style={{ paddingLeft: `${0.9 * (row.level - 1)}rem` }}>
                {shown(fromRaw(row.raw.slice(row.from)))}
                {!row.folder && row.raw === exact && <small> exact match</small>}
              </span>
              {row.folder ? <span class="count">{counted(row.folder.keys, "key")}</span> : <KeyFacts facts={facts.get(row.raw)} />}
            </div>
          ))}
        </div>
      </div>
      <Failure message={failure} />
    </>
  );
}

function KeyFacts({ facts }: { facts?: Facts }) {
  if (!facts) return null;
  if (facts.type === "none") return <span class="count">no longer exists</span>;
  const ttl = duration(Math.max(0, facts.expires - nodeTime())).split(" ", 2).join(" ");
  return <><span><TypeBadge type={facts.type} /></span><span>{facts.expires < 0 ? "–" : ttl}</span><span>{facts.bytes ? size(facts.bytes) : "–"}</span></>;
}
