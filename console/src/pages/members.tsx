import { type ComponentChildren, Fragment } from "preact";
import { useMemo, useRef, useState } from "preact/hooks";
import { type Answer, type Bytes, type MemberPage, type Stored, call } from "../api";
import { counted, isElement, isOfStream, isSame, isScore, number, scoreOf, shown, wholeKey } from "../bytes";
import { Failure, useTask } from "../parts";
import { Content } from "./content";
import { Editor } from "./editor";
import { RemoveDialog } from "./remove";

const PAGE = 100;

/** The node lists a sorted set by name, so the console reads all of it and sorts it. This is how much it reads at a time. */
const SORTED_MEMBERS = 100_000;
const LARGEST_PAGE = 10_000;

/** For each type: what a member is called, and the columns of the table. */
const TYPES = {
  map: { what: "field", region: "Fields", columns: ["Field", "Value"] },
  set: { what: "element", region: "Elements", columns: ["Element"] },
  list: { what: "element", region: "Elements", columns: ["Index", "Element"] },
  "sorted set": { what: "member", region: "Members by score", columns: ["Rank", "Member", "Score"] },
  stream: { what: "message", region: "Messages", columns: ["Id", "Fields"] },
} as const;

/** The entries of a stream come after this member. Its consumer groups come before. */
const FIRST_ENTRY = { base64: "gA==" };

type Row = MemberPage["members"][number];

/** The members that were read so far. */
export interface Members extends MemberPage {
  type: keyof typeof TYPES;
}

const typeOf = (value?: Stored | null) => (value === null ? "set" : isScore(value) ? "sorted set" : isElement(value) ? "list" : isOfStream(value) ? "stream" : "map");

/** A page of members, from the one after `after`. */
export async function readMembers(key: Bytes, after?: Bytes): Promise<Members> {
  const page = await call<MemberPage>("POST", "/members", { key, after, limit: PAGE });
  // All of them may have been removed, although more follow.
  if (page.members.length === 0 && page.next !== null) return readMembers(key, page.next);
  const all: Members = { ...page, type: typeOf(page.members[0]?.value) };
  const first = page.members[0]?.value;
  if (isOfStream(first) && "stream" in first) return { ...(await readMembers(key, FIRST_ENTRY)), type: "stream", expires: page.expires };
  while (all.type === "sorted set" && all.next !== null && all.members.length < SORTED_MEMBERS) {
    const more = await call<MemberPage>("POST", "/members", { key, after: all.next, limit: LARGEST_PAGE });
    all.members.push(...more.members);
    all.next = more.next;
    if (more.status === "partial") [all.status, all.message] = [more.status, more.message];
  }
  return all;
}

/** The order of `ZRANGE`. The sort is stable, so members with equal scores stay in the order of their bytes. */
function byScore(members: Row[]): Row[] {
  const scored = members.map((row) => ({ row, score: isScore(row.value) ? scoreOf(row.value) : Infinity }));
  return scored.sort((one, other) => Number(one.score > other.score) - Number(one.score < other.score)).map(({ row }) => row);
}

interface Props {
  page: Members;
  canWrite: boolean;
  /** Facts and buttons of the key. */
  facts: ComponentChildren;
  buttons: ComponentChildren;
  onChange: (change: (page: Members) => Members) => void;
  onSaved: () => void;
}

/** The members of a map, set, list, sorted set or stream. One of them can be open. */
export function MemberTable({ page, canWrite, facts, buttons, onChange, onSaved }: Props) {
  const { key, members, next, type } = page;
  const { what, region, columns } = TYPES[type];
  const isSorted = type === "sorted set";
  const isNumbered = isSorted || type === "list";
  const [drawn, setDrawn] = useState(PAGE);
  const rows = useMemo(() => (isSorted ? byScore(members).slice(0, drawn) : members), [members, drawn]);
  const [open, setOpen] = useState<Bytes | null>(null);
  const [asked, setAsked] = useState<"add" | "remove" | null>(null);
  const { busy, failure, run } = useTask();
  const table = useRef<HTMLDivElement>(null);
  const more = () =>
    run(async () => {
      const { members, next: following } = await readMembers(key, next!);
      onChange((old) => {
        // Some may have been added here meanwhile.
        const known = new Set(old.members.map(({ member }) => JSON.stringify(member)));
        const added = members.filter(({ member }) => !known.has(JSON.stringify(member)));
        return { ...old, members: [...old.members, ...added], next: following };
      });
    });
  const update = ({ status, message, ...cell }: Answer) => {
    const now = { member: cell.member!, value: cell.value, timestamp: cell.timestamp };
    onChange((old) => {
      const isKnown = old.members.some(({ member }) => isSame(member, now.member));
      const members = isKnown ? old.members.map((one) => (isSame(one.member, now.member) ? now : one)) : [now, ...old.members];
      return { ...old, status, message, members };
    });
    setOpen(now.member);
  };
  const written = (answer: Answer) => {
    update(answer);
    onSaved();
  };
  const removed = ({ status, message, member }: Answer) => {
    onChange((old) => ({ ...old, status, message, members: old.members.filter((one) => !isSame(one.member, member!)) }));
    setAsked(null);
    onSaved();
    setTimeout(() => (table.current ?? document.getElementById("main"))?.focus());
  };
  return (
    <>
      <dl class="facts">
        {facts}
        <dt>Size</dt><dd>{next === null ? "" : "more than "}{counted(members.length, what)}</dd>
      </dl>
      <p class="buttons">
        {canWrite && (type === "map" || type === "set") && <button onClick={() => setAsked("add")}>New {what}</button>}
        {buttons}
      </p>
      {isSorted && next !== null && (
        <p role="status">
          These ranks are among the first {number(members.length)} members by name. Others may have lower scores.{" "}
          <button disabled={busy} onClick={more}>Read more</button>
        </p>
      )}
      <div class="scroll" tabIndex={0} role="region" aria-label={region} ref={table}>
        <table class={isNumbered ? "members numbered" : "members"}>
          <thead>
            <tr>{columns.map((title) => <th key={title} scope="col">{title}</th>)}</tr>
          </thead>
          <tbody>
            {rows.map((row, at) => {
              const { member, value } = row;
              const isOpen = isSame(member, open);
              return (
                <Fragment key={JSON.stringify(member)}>
                  <tr>
                    {isNumbered && <td class="muted">{at}</td>}
                    <th scope="row">
                      <button aria-expanded={isOpen} onClick={() => setOpen(isOpen ? null : member)}>
                        {/* The member of a list is a position, which only gives the order. */}
                        {isOfStream(value) && "entry" in value ? value.entry.id : isElement(value) ? shown(value, 80) : isOpen && type === "map" ? wholeKey(member) : shown(member, 80)}
                      </button>
                    </th>
                    {(type === "map" || type === "stream" || isSorted) && <td>{value !== null && shown(value, 80)}</td>}
                  </tr>
                  {isOpen && (
                    <tr>
                      <td colSpan={columns.length}>
                        <Content
                          cell={{ key, ...row }}
                          canWrite={canWrite}
                          buttons={canWrite && <button class="danger" onClick={() => setAsked("remove")}>Remove {what}</button>}
                          onWritten={written}
                        />
                        {asked === "remove" && (
                          <RemoveDialog
                            cell={{ key, ...row }}
                            what={what}
                            onChanged={(now) => (now.value === null ? removed(now) : update(now))}
                            onRemoved={removed}
                            onClose={() => setAsked(null)}
                          />
                        )}
                      </td>
                    </tr>
                  )}
                </Fragment>
              );
            })}
          </tbody>
        </table>
      </div>
      <Failure message={failure} />
      {rows.length < members.length && <p class="buttons"><button onClick={() => setDrawn(drawn + PAGE)}>More {what}s</button></p>}
      {!isSorted && next !== null && <p class="buttons"><button disabled={busy} onClick={more}>More {what}s</button></p>}
      {asked === "add" && (type === "map" || type === "set") && <Editor name={key} type={type} before={null} onWritten={written} onClose={() => setAsked(null)} />}
    </>
  );
}
