import { useState } from "preact/hooks";
import { type Bytes, call } from "../api";
import { counted, milliseconds, number, perSecond, percent } from "../bytes";
import { Failure, Figure, KeyLink, Switch } from "../parts";
import { useQuery } from "../query";
import { Share, Table } from "../table";

interface Report {
  /** How many nodes answered. */
  nodes: number;
  hits: number;
  misses: number;
  commands: { name: string; calls: number; errors: number; total_ms: number }[];
  hot_keys: { db: number; key: Bytes; per_second: number }[];
  clients: { token: string | null; connections: number; per_second: number }[];
}

const sum = <K extends string>(rows: Record<K, number>[], field: K) => rows.reduce((all, row) => all + row[field], 0);

/** Which commands, keys and clients take the time. */
export function Activity() {
  const { value: report, failure } = useQuery(() => call<Report>("GET", "/activity"), [], 3_000);
  return (
    <>
      <h1>Activity</h1>
      <Failure message={failure} />
      {report && <Tables {...report} />}
    </>
  );
}

function Tables({ nodes, hits, misses, commands, hot_keys, clients }: Report) {
  const [order, setOrder] = useState<"total_ms" | "calls">("total_ms");
  const whole = sum(commands, order);
  return (
    <>
      <p class="muted">The sum of {counted(nodes, "node")}. Counts begin at the start of each node. Rates are estimates from a sample of the last minute.</p>
      <dl class="figures">
        <Figure title="Commands" detail={`${number(sum(commands, "errors"))} failed`}>{number(sum(commands, "calls"))}</Figure>
        <Figure title="Hit rate" detail={`${number(hits)} found, ${number(misses)} missed`}>{hits + misses ? percent((100 * hits) / (hits + misses)) : "–"}</Figure>
        <Figure title="Redis connections" detail="open now">{number(sum(clients, "connections"))}</Figure>
      </dl>
      <section>
        <h2>Commands</h2>
        <Switch label="Sort by" value={order} options={{ total_ms: "Time", calls: "Calls" }} onChange={setOrder} />
        <Table name="Commands" columns={["Command", "#Calls", "#Errors", "#Time", "#Per call", "Share"]} limit={8} empty="No commands yet.">
          {commands.toSorted((a, b) => b[order] - a[order]).map((row) => (
            <tr key={row.name}>
              <th scope="row">{row.name[0] === "/" ? `HTTP ${row.name}` : row.name.toUpperCase().replace("|", " ")}</th>
              {[number(row.calls), number(row.errors), milliseconds(row.total_ms), milliseconds(row.total_ms / (row.calls || 1))].map((text) => <td class="number">{text}</td>)}
              <Share part={row[order]} whole={whole} />
            </tr>
          ))}
        </Table>
      </section>
      <div class="columns">
        <section>
          <h2>Hottest keys</h2>
          <Table name="Hottest keys" columns={["Key", "#Database", "#Requests"]} limit={10} empty="Too few requests in the last minute.">
            {hot_keys.map(({ db, key, per_second }) => (
              <tr key={JSON.stringify([db, key])}>
                <th scope="row" class="text"><KeyLink db={db} name={key} /></th><td class="number">{db}</td><td class="number">{perSecond(per_second)}</td>
              </tr>
            ))}
          </Table>
        </section>
        <section>
          <h2>Clients by token</h2>
          <Table name="Clients by token" columns={["Token", "#Connections", "#Requests"]} limit={10} empty="No clients.">
            {clients.map(({ token, connections, per_second }) => (
              <tr>
                <th scope="row">{token ?? <span class="muted">no token</span>}</th><td class="number">{number(connections)}</td><td class="number">{perSecond(per_second)}</td>
              </tr>
            ))}
          </Table>
        </section>
      </div>
    </>
  );
}
