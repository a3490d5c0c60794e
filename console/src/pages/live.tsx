import { useState } from "preact/hooks";
import { type ChangeEvent, events } from "../api";
import { databasePrefix, isElement, isOfStream, isScore, shown, shownKey } from "../bytes";
import { DatabaseChoice, Failure, Field, Form, Time } from "../parts";
import { useFeed } from "../query";
import { useStatus } from "../status";
import { Table } from "../table";

/** How many keys are remembered as lists. */
const KEPT_LISTS = 10_000;

const WORDS: Record<string, string> = { add: "written", remove: "removed", expire: "expired" };

/**
 * The member and the value of a change, as text. The member of a list is a position, which means nothing to a reader.
 * A removal does not say that it is from a list, so `lists` has the keys that got elements before.
 */
function described({ key, member, value }: ChangeEvent, lists: Set<string>) {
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
  const { rows, isPaused, isConnected, failure, togglePause } = useFeed(async function* (signal) {
    const lists = new Set<string>();
    for await (const change of events<ChangeEvent>(`/watch?prefix=${encodeURIComponent(prefix)}`, signal)) {
      const { kind, key } = change;
      if (kind === "connected" || kind === "disconnected") yield kind === "connected";
      if (key !== undefined) yield { kind, key: shownKey(key, (name) => shown(name, 60)), ...described(change, lists) };
    }
  }, [prefix]);
  return (
    <>
      <h1>Live</h1>
      <Form onSubmit={() => setPrefix(databasePrefix(database) + typed)}>
        <Field label="Changes of keys that begin with" value={typed} onInput={setTyped} placeholder="all keys" />
        <DatabaseChoice database={database} onChange={setDatabase} />
        <button class="primary">Watch</button>
        <button type="button" onClick={togglePause}>{isPaused ? "Continue" : "Pause"}</button>
      </Form>
      <Failure message={failure} />
      <p role="status" class="muted">
        {isPaused ? "Paused." : isConnected ? "Watching. You see the latest state of each key, not every step." : "Not connected. Trying again …"}
      </p>
      <Table name="Changes" columns={["Time", "Change", "Key", "Field or element", "Value"]}>
        {rows.map((row) => (
          <tr key={row.number}>
            <td><Time at={row.at} isToday /></td>
            <td>{WORDS[row.kind] ?? row.kind}</td>
            <td class="text">{row.key}</td>
            <td class="text">{row.member}</td>
            <td class="text">{row.value}</td>
          </tr>
        ))}
      </Table>
      {rows.length === 0 && <p class="muted">Nothing has changed since you opened this page.</p>}
    </>
  );
}
