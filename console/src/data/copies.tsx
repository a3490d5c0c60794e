import { useEffect, useState } from "preact/hooks";
import { type Bytes, type Copy, call } from "../api";
import { number, shown } from "../bytes";
import { Failure, Time, useTask } from "../parts";
import { Table } from "../table";

/** What each node holds of the key. */
export function Copies({ name, canWrite, timestamp }: { name: Bytes; canWrite: boolean; timestamp: string | null }) {
  const [copies, setCopies] = useState<Copy[] | null>(null);
  const { busy, failure, run } = useTask();
  const load = () =>
    run(async () => setCopies((await call<{ copies: Copy[] }>("POST", "/copies", { key: name })).copies));
  useEffect(() => void load(), [timestamp]);
  const repair = () =>
    run(async () => {
      // A read of all copies sends the newest one to those that are behind.
      await call("POST", "/get", { key: name, quorum: "all", consistency: "confirmed" });
      await load();
    });
  const needsRepair = copies?.some((copy) => copy.state === "behind");
  return (
    <section>
      <h3>Where is it?</h3>
      <Failure message={failure} />
      {copies && (
        <Table name="Copies" columns={["Node", "Copy", "Written", "Expires", "Value"]}>
          {copies.map((copy) => (
            <tr key={copy.node} class={copy.state === "newest" ? "" : "behind"}>
              <th scope="row">{copy.http_addr}</th>
              <td>{{ newest: "up to date", behind: "behind", unknown: "unknown" }[copy.state]}</td>
              <td>{copy.timestamp ? <Time at={copy.timestamp} /> : "–"}</td>
              <td>{copy.expires ? <Time at={copy.expires} /> : "–"}</td>
              <td class="text">{copy.error ?? (copy.removed ? "removed" : copy.value === null ? "missing" : shown(copy.value, 40))}</td>
            </tr>
          ))}
        </Table>
      )}
      <p class="buttons">
        <button disabled={busy} onClick={load}>Check again</button>
        {canWrite && needsRepair && <button disabled={busy} onClick={repair}>Repair</button>}
        {copies && <span class="muted">{number(copies.filter((copy) => copy.state === "newest").length)} of {copies.length} up to date</span>}
      </p>
    </section>
  );
}
