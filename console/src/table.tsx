// Tables, and the pages of long ones.
import type { ComponentChildren, VNode } from "preact";
import { useState } from "preact/hooks";
import { percent } from "./bytes";
import { Failure } from "./parts";
import { useQuery } from "./query";
import { fitting } from "./redis";

const PAGE_ROWS = 50;

interface Props {
  name: string;
  /** A title that begins with `#` is that of a column of numbers. */
  columns: string[];
  /** Shown instead of a table without rows. */
  empty?: string;
  /** How many rows are shown at first. */
  limit?: number;
  children: VNode[];
}

export function Table({ name, columns, empty, limit = Infinity, children }: Props) {
  const [shown, setShown] = useState(limit);
  if (empty && children.length === 0) return <p class="muted">{empty}</p>;
  return (
    <>
      <div class="scroll" tabIndex={0} role="region" aria-label={name}>
        <table>
          <thead>
            <tr>{columns.map((title) => <th key={title} scope="col" class={title[0] === "#" ? "number" : ""}>{title.replace("#", "")}</th>)}</tr>
          </thead>
          <tbody>{children.slice(0, shown)}</tbody>
        </table>
      </div>
      {children.length > shown && <p class="buttons"><button onClick={() => setShown(shown + PAGE_ROWS)}>Show more</button></p>}
    </>
  );
}

/** A cell with a percentage, and a bar of that length. */
export function Share({ part, whole }: { part: number; whole: number }) {
  const share = whole > 0 ? (100 * part) / whole : 0;
  return <td class="share"><span><i style={{ width: `${share}%` }} /></span>{percent(share)}</td>;
}

export interface Page<T> {
  rows: T[];
  /** The cursor of the next page. */
  next: string | null;
}

/** Shows one page at a time, and reads it again when `version` changes. Another `key` begins at the first page. */
export function Pages<T>(props: { read: (cursor: string | undefined, count: number) => Promise<Page<T>>; version: number; children: (rows: T[]) => ComponentChildren }) {
  const [cursors, setCursors] = useState<string[]>([]);
  const { value: page, failure } = useQuery(
    async () => ({ ...(await fitting(PAGE_ROWS, (count) => props.read(cursors.at(-1), count))), cursors }),
    [cursors, props.version],
  );
  return (
    <>
      <Failure message={failure} />
      {page && props.children(page.rows)}
      {page && (page.next !== null || page.cursors.length > 0) && (
        <p class="buttons">
          <button disabled={page.cursors.length === 0} onClick={() => setCursors(page.cursors.slice(0, -1))}>Previous</button>
          <span role="status">Page {page.cursors.length + 1}</span>
          <button disabled={page.next === null} onClick={() => setCursors([...page.cursors, page.next!])}>Next</button>
        </p>
      )}
    </>
  );
}
