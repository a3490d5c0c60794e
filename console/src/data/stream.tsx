// A stream: its entries, its consumer groups, and what is pending in them.
import { Fragment } from "preact";
import { useState } from "preact/hooks";
import type { Bytes } from "../api";
import { duration, isSame, number, shown } from "../bytes";
import { Action, Failure, Field, Form, Select, Switch } from "../parts";
import { useQuery } from "../query";
import { type Command, type Key, pairs, redis } from "../redis";
import { Pages, Table } from "../table";
import { Value } from "./value";
import type { View } from "./view";

const MAX_GROUPS = 1_000;
const MAX_FIELDS = 200;
const PREVIEW_FIELDS = 6;

type StreamEntry = [id: string, fields: Bytes[]];
type Pending = [id: string, consumer: Bytes, idleMs: number, deliveries: number];

interface Group {
  name: Bytes;
  consumers: number;
  pending: number;
  lag: number | null;
  "last-delivered-id": string;
  oldest?: Pending;
}

async function readGroups({ db, name }: Key): Promise<Group[]> {
  const [groups] = await redis<[Group[]]>(db, ["XINFO", "GROUPS", name]);
  const waiting = groups.filter((group) => group.pending > 0).slice(0, MAX_GROUPS);
  const oldest = await redis<Pending[][]>(db, ...waiting.map((group) => ["XPENDING", name, group.name, "-", "+", 1]));
  waiting.forEach((group, at) => (group.oldest = oldest[at]![0]));
  return groups;
}

/** A page from a read of one row more than `count`. */
const pageOf = <T extends StreamEntry | Pending>(rows: T[], count: number) => ({ rows: rows.slice(0, count), next: rows[count]?.[0] ?? null });

const write = ({ of, onChanged }: View, ...command: Command) => redis(of.db, command).then(onChanged);

export function Stream(view: View) {
  const { value: groups = [], failure } = useQuery(() => readGroups(view.of), [view.version]);
  const [tab, setTab] = useState("entries");
  const [chosen, setChosen] = useState<Bytes | null>(null);
  const [open, setOpen] = useState("");
  const [slowest] = groups.filter((group) => group.oldest).sort((a, b) => a.oldest![0].localeCompare(b.oldest![0], "en", { numeric: true }));
  const group = groups.find(({ name }) => isSame(name, chosen)) ?? slowest ?? groups[0];
  const showOldest = () => {
    setTab("groups");
    setChosen(slowest!.name);
    setOpen(slowest!.oldest![0]);
  };
  return (
    <>
      <Failure message={failure} />
      {slowest?.oldest && (
        <p class="note">
          The oldest pending entry is <button class="link" onClick={showOldest}>{slowest.oldest[0]}</button>.<br />
          It went to <code>{shown(slowest.oldest[1])}</code> of the group <code>{shown(slowest.name)}</code> {duration(slowest.oldest[2])} ago.
        </p>
      )}
      <Switch label="Show" value={tab} options={{ entries: "Entries", groups: `Groups (${groups.length}) and pending entries` }} onChange={setTab} />
      {tab === "entries" ? <Entries {...view} /> : (
        <>
          <Table name="Groups" columns={["Group", "#Consumers", "#Pending", "#Unread", "Last delivered"]} limit={10} empty="This stream has no consumer groups.">
            {groups.map((row) => (
              <tr class={row === group ? "chosen" : ""}>
                <th scope="row" class="text"><button class="link" aria-pressed={row === group} onClick={() => setChosen(row.name)}>{shown(row.name)}</button></th>
                {[row.consumers, row.pending, row.lag].map((count) => <td class="number">{count === null ? "unknown" : number(count)}</td>)}
                <td class="id">{row["last-delivered-id"]}</td>
              </tr>
            ))}
          </Table>
          <GroupActions {...view} group={group} />
          {group && <GroupDetails key={JSON.stringify(group.name)} {...view} group={group.name} open={open} onOpen={setOpen} />}
        </>
      )}
    </>
  );
}

/** The first cell of a row. Generated ids begin with the time. */
function Id({ id, open, onOpen }: { id: string; open: string; onOpen: (id: string) => void }) {
  const ms = parseInt(id);
  return (
    <th scope="row" class="id">
      <button class="toggle" aria-expanded={id === open} onClick={() => onOpen(id === open ? "" : id)}>{id}</button>
      {ms > 1e12 && ms < 1e13 && <small>{new Date(ms).toLocaleString()}</small>}
    </th>
  );
}

function Entries(view: View) {
  const { db, name } = view.of;
  const [typed, setTyped] = useState("");
  const [from, setFrom] = useState("");
  const [order, setOrder] = useState("XREVRANGE");
  const [open, setOpen] = useState("");
  const read = async (cursor: string | undefined, count: number) => {
    const [start, end] = order === "XRANGE" ? ["-", "+"] : ["+", "-"];
    const [entries] = await redis<[StreamEntry[]]>(db, [order, name, cursor ?? (from || start), end, "COUNT", count + 1]);
    return pageOf(entries, count);
  };
  const row = ([id, fields]: StreamEntry) => (
    <Fragment key={id}>
      <tr>
        <Id id={id} open={open} onOpen={setOpen} />
        <td class="text">
          {pairs(fields.slice(0, 2 * PREVIEW_FIELDS)).map(([field, value]) => <span class="pair"><span class="muted">{shown(field, 30)}</span> {shown(value, 60)}</span>)}
          {fields.length > 2 * PREVIEW_FIELDS && "…"}
        </td>
      </tr>
      {id === open && (
        <tr class="details">
          <td colSpan={2}>
            <Fields fields={fields} />
            <div class="buttons"><Action label="Remove entry" danger run={() => write(view, "XDEL", name, id)}>The entry <code>{id}</code> is removed.</Action></div>
          </td>
        </tr>
      )}
    </Fragment>
  );
  return (
    <>
      <Form onSubmit={() => setFrom(typed.trim())}>
        <Field label="Begin at" placeholder="id, or Unix time in ms" value={typed} onInput={setTyped} />
        <button>Apply</button>
        <Select label="Order" value={order} options={{ XREVRANGE: "newest first", XRANGE: "oldest first" }} onChange={setOrder} />
      </Form>
      <Pages key={order + from} read={read} version={view.version}>
        {(entries) => <Table name="Entries" columns={["Id", "Fields"]} empty="No entries on this page.">{entries.map(row)}</Table>}
      </Pages>
    </>
  );
}

function Fields({ fields }: { fields: Bytes[] }) {
  const isShort = (value: Bytes) => typeof value === "string" && value.length <= 60;
  return (
    <>
      <dl class="facts">
        {pairs(fields.slice(0, 2 * MAX_FIELDS)).map(([field, value]) => (
          <><dt>{shown(field, 30)}</dt><dd>{isShort(value) ? <code>{shown(value)}</code> : <Value value={value} />}</dd></>
        ))}
      </dl>
      {fields.length > 2 * MAX_FIELDS && <p>Only the first {MAX_FIELDS} fields are shown.</p>}
    </>
  );
}

function GroupActions({ group, ...view }: View & { group?: Group }) {
  const change = (action: string, ...rest: Command) => write(view, "XGROUP", action, view.of.name, ...rest);
  const label = "Deliver entries after (id, 0: all, $: only new ones)";
  return (
    <div class="buttons">
      <Action label="New group" fields={[{ label: "Name", value: "" }, { label, value: "$" }]} run={(name, id) => change("CREATE", name, id)} />
      {group && (
        <>
          <Action label="Change position" fields={[{ label, value: group["last-delivered-id"] }]} run={(id) => change("SETID", group.name, id)}>
            This applies to the group <code>{shown(group.name)}</code>.
          </Action>
          <Action label="Remove group" danger run={() => change("DESTROY", group.name)}>
            The group <code>{shown(group.name)}</code> is removed, with its consumers and its list of pending entries.
          </Action>
        </>
      )}
    </div>
  );
}

function GroupDetails({ group, open, onOpen, ...view }: View & { group: Bytes; open: string; onOpen: (id: string) => void }) {
  const { db, name } = view.of;
  const consumers = useQuery(() => redis<[{ name: Bytes; pending: number; idle: number }[]]>(db, ["XINFO", "CONSUMERS", name, group]), [view.version]);
  const read = async (cursor = "-", count: number) => pageOf((await redis<[Pending[]]>(db, ["XPENDING", name, group, cursor, "+", count + 1]))[0], count);
  const row = ([id, consumer, idleMs, deliveries]: Pending) => (
    <Fragment key={id}>
      <tr>
        <Id id={id} open={open} onOpen={onOpen} />
        <td class="text">{shown(consumer)}</td>
        <td class="number">{duration(idleMs)}</td>
        <td class="number">{number(deliveries)}</td>
      </tr>
      {id === open && <tr class="details"><td colSpan={4}><PendingEntry {...view} group={group} id={id} /></td></tr>}
    </Fragment>
  );
  return (
    <>
      <h3>Pending in {shown(group)}, oldest first</h3>
      <Pages read={read} version={view.version}>
        {(rows) => <Table name="Pending entries" columns={["Id", "Consumer", "#Idle", "#Deliveries"]} empty="No pending entries.">{rows.map(row)}</Table>}
      </Pages>
      <h3>Consumers of {shown(group)}</h3>
      <Failure message={consumers.failure} />
      {consumers.value && (
        <Table name="Consumers" columns={["Consumer", "#Pending", "#Idle"]} limit={10} empty="No consumers.">
          {consumers.value[0].map(({ name, pending, idle }) => (
            <tr><th scope="row" class="text">{shown(name)}</th><td class="number">{number(pending)}</td><td class="number">{duration(idle)}</td></tr>
          ))}
        </Table>
      )}
    </>
  );
}

function PendingEntry({ group, id, ...view }: View & { group: Bytes; id: string }) {
  const { db, name } = view.of;
  const { value, failure } = useQuery(() => redis<[StreamEntry[]]>(db, ["XRANGE", name, id, id]), []);
  const entry = value?.[0][0];
  return (
    <>
      <Failure message={failure} />
      {entry ? <Fields fields={entry[1]} /> : value && <p>This entry was removed from the stream.</p>}
      <div class="buttons">
        <Action label="Claim" fields={[{ label: "New consumer", value: "" }]} run={(consumer) => write(view, "XCLAIM", name, group, consumer, 0, id, "JUSTID")} />
        <Action label="Acknowledge" danger run={() => write(view, "XACK", name, group, id)}>The entry <code>{id}</code> counts as done in this group.</Action>
      </div>
    </>
  );
}
