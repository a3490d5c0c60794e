// Hashes, lists, sets and sorted sets, page by page.
import { Fragment } from "preact";
import { useState } from "preact/hooks";
import { type Bytes, nodeTime } from "../api";
import { number, shown, storedKey } from "../bytes";
import { Action, Countdown, Dialog, Failure, Field, Form, Opener, Select } from "../parts";
import { useQuery } from "../query";
import { type Command, type Key, isTooLong, pairs, patternOf, redis } from "../redis";
import { type Page, Pages, Table } from "../table";
import { Content, readCell, removeCell } from "./content";
import { BytesInput } from "./editor";
import { ChangeExpiry } from "./expiry";
import { CopyButton, Value } from "./value";
import { PARTS, type View } from "./view";

type Type = "hash" | "list" | "set" | "zset";

interface Row {
  /** A field, a member or an element. */
  member: Bytes;
  /** The value of a field, unless the page would be too long with it. Or a score. */
  value?: Bytes;
  index?: number;
  expires?: number;
}

/** How many requests a search makes for one page. */
const SEARCH_REQUESTS = 100;

const TABLES = {
  hash: { name: "Fields", columns: ["Field", "Value"] },
  list: { name: "Elements", columns: ["#Index", "Element"] },
  set: { name: "Members", columns: ["Member"] },
  zset: { name: "Members by score", columns: ["#Rank", "Member", "#Score"] },
};

async function scan({ db, name }: Key, type: Type, match: string, cursor: string, count: number): Promise<Page<Row>> {
  const rows: Row[] = [];
  const read = async (...options: Command) => {
    const command = [`${type[0]}scan`, name, cursor, "MATCH", patternOf(match), "COUNT", match ? 10 * count : count, ...options];
    const [[next, flat]] = await redis<[[string, Bytes[]]]>(db, command);
    const hasValues = type !== "set" && options.length === 0;
    rows.push(...(hasValues ? pairs(flat).map(([member, value]) => ({ member, value })) : flat.map((member) => ({ member }))));
    return next;
  };
  let requests = 0;
  do {
    cursor = await read().catch((error) => (type === "hash" && isTooLong(error) ? read("NOVALUES") : Promise.reject(error)));
  } while (cursor !== "0" && rows.length < count && ++requests < SEARCH_REQUESTS);
  if (type === "hash" && rows.length > 0) {
    const [times] = await redis<[number[]]>(db, ["HPEXPIRETIME", name, "FIELDS", rows.length, ...rows.map((row) => row.member)]);
    rows.forEach((row, at) => (row.expires = times[at]));
  }
  return { rows, next: cursor === "0" ? null : cursor };
}

async function range({ db, name }: Key, type: Type, isReversed: boolean, from: number, count: number): Promise<Page<Row>> {
  const ends = isReversed ? [-from - count, -from - 1] : [from, from + count - 1];
  const commands = type === "list" ? [["LLEN", name], ["LRANGE", name, ...ends]] : [["ZCARD", name], ["ZRANGE", name, ...ends, "WITHSCORES"]];
  const [length, items] = (await redis(db, ["MULTI"], ...commands, ["EXEC"])).at(-1) as [number, (Bytes | [Bytes, string])[]];
  const rows = (isReversed ? items.reverse() : items).map((item, at) => ({
    ...(Array.isArray(item) ? { member: item[0], value: item[1] } : { member: item }),
    index: isReversed ? length - 1 - from - at : from + at,
  }));
  return { rows, next: from + count < length ? String(from + count) : null };
}

export function Members({ type, ...view }: View & { type: Type }) {
  const [typed, setTyped] = useState("");
  const [wanted, setWanted] = useState("");
  const [order, setOrder] = useState("up");
  const [open, setOpen] = useState("");
  const isList = type === "list";
  const isOrdered = isList || (type === "zset" && !wanted);
  const read = (cursor: string | undefined, count: number) =>
    isOrdered ? range(view.of, type, order === "down", Number(cursor ?? wanted), count) : scan(view.of, type, wanted, cursor ?? "0", count);
  const table = (rows: Row[]) => {
    const hasExpiry = rows.some((row) => row.expires! > 0);
    const columns = [...TABLES[type].columns, ...(hasExpiry ? ["Expires"] : [])];
    return (
      <Table name={TABLES[type].name} columns={columns} empty={`No ${PARTS[type]}s on this page.`}>
        {rows.map((row) => {
          const id = JSON.stringify([isList && row.index, row.member]);
          return (
            <Fragment key={id}>
              <tr>
                {(isList || type === "zset") && <td class="number index">{row.index === undefined ? "–" : number(row.index)}</td>}
                <th scope="row" class="text">
                  <button class="toggle" aria-expanded={id === open} onClick={() => setOpen(id === open ? "" : id)}>{shown(row.member, 120)}</button>
                </th>
                {type === "hash" && <td class="text">{row.value === undefined ? <span class="muted">open to see it</span> : shown(row.value, 120)}</td>}
                {type === "zset" && <td class="number">{shown(row.value!)}</td>}
                {hasExpiry && <td><Countdown until={row.expires!} /></td>}
              </tr>
              {id === open && (
                <tr class="details">
                  <td colSpan={columns.length}>{type === "hash" ? <OpenField {...view} row={row} /> : <OpenMember {...view} type={type} row={row} />}</td>
                </tr>
              )}
            </Fragment>
          );
        })}
      </Table>
    );
  };
  return (
    <>
      <Form onSubmit={() => setWanted(typed)}>
        {isList
          ? <Field label="Skip elements" type="number" min="0" placeholder="0" value={typed} onInput={setTyped} />
          : <Field label={`Filter ${PARTS[type]}s`} placeholder="prefix or pattern" value={typed} onInput={setTyped} />}
        <button>Apply</button>
        {isOrdered && (
          <Select label="Order" value={order} onChange={setOrder} options={isList ? { up: "from the start", down: "from the end" } : { up: "lowest first", down: "highest first" }} />
        )}
      </Form>
      <Pages key={order + wanted} read={read} version={view.version}>{table}</Pages>
    </>
  );
}

function OpenField({ row: { member, expires = -1 }, ...view }: View & { row: Row }) {
  const { of: { db, name }, version, onChanged } = view;
  const { value: cell, failure } = useQuery(() => readCell(storedKey(db, name), member), [version]);
  // A write ends the expiry of a field.
  const keepExpiry = async () => expires > nodeTime() && redis(db, ["HPEXPIREAT", name, expires, "FIELDS", 1, member]);
  return (
    <>
      <Failure message={failure} />
      {cell && (
        <Content cell={cell} afterEdit={keepExpiry} onChanged={onChanged}>
          <ChangeExpiry {...view} field={member} expires={expires} />
          <Action label="Remove field" danger run={() => removeCell(cell, onChanged).then(onChanged)}>The field <code>{shown(member)}</code> is removed.</Action>
        </Content>
      )}
    </>
  );
}

const SET_ELEMENT = "redis.call('LSET', KEYS[1], ARGV[1], ARGV[3])";
/** Redis removes elements only by value, so the element first gets one that no other has. */
const REMOVE_ELEMENT = `${SET_ELEMENT} redis.call('LREM', KEYS[1], 1, ARGV[3])`;
const SET_SCORE = "redis.call('ZADD', KEYS[1], ARGV[3], ARGV[1])";
const REMOVE_SCORED = "redis.call('ZREM', KEYS[1], ARGV[1])";

function OpenMember({ of: { db, name }, type, row, onChanged }: View & { type: Type; row: Row }) {
  /** Runs a script, if the element at this index or the score of this member is still what the page shows. */
  const change = async (script: string, value: Bytes) => {
    const [read, place, seen] = type === "list" ? ["LINDEX", row.index!, row.member] : ["ZSCORE", row.member, row.value!];
    const guard = `local now = redis.call('${read}', KEYS[1], ARGV[1]) if now ~= ARGV[2] then return {now} end`;
    const [conflict] = await redis<[[Bytes | null] | null]>(db, ["EVAL", `${guard} ${script}`, 1, name, place, seen, value]);
    if (!conflict) return onChanged();
    const now = conflict[0] === null ? "removed it" : `changed it to ${shown(conflict[0])}`;
    throw new Error(`Somebody else has ${now}. Nothing was written. Reload the key and try again.`);
  };
  const remove = () =>
    type === "set" ? redis(db, ["SREM", name, row.member]).then(onChanged) : change(type === "list" ? REMOVE_ELEMENT : REMOVE_SCORED, `removed ${Math.random()}`);
  return (
    <>
      <Value value={row.member} />
      <div class="buttons">
        {type === "list" && <Opener label="Edit">{(close) => <ElementEditor row={row} onSave={(value) => change(SET_ELEMENT, value)} onClose={close} />}</Opener>}
        {type === "zset" && <Action label="Change score" fields={[{ label: "Score", value: shown(row.value!) }]} run={(score) => change(SET_SCORE, score)} />}
        <CopyButton value={row.member} />
        <Action label={`Remove ${PARTS[type]}`} danger run={remove}>The {PARTS[type]} <code>{shown(row.member)}</code> is removed.</Action>
      </div>
    </>
  );
}

function ElementEditor({ row, onSave, onClose }: { row: Row; onSave: (value: Bytes) => Promise<void>; onClose: () => void }) {
  const [value, setValue] = useState(row.member);
  return (
    <Dialog title={`Edit element ${row.index}`} action="Save" onConfirm={() => onSave(value)} onClose={onClose}>
      <BytesInput label="Value" rows={10} value={value} onInput={setValue} />
    </Dialog>
  );
}
