import { useState } from "preact/hooks";
import { type ClusterNode, type Peer, type Point, type SlowRequest, call } from "../api";
import { counted, duration, milliseconds, number, perSecond, percent, size } from "../bytes";
import { Chart, type Line } from "../chart";
import { health, missingCopies, trouble } from "../health";
import { memory } from "../metrics";
import { Banner, Boundary, Failure, Primary, NodeRole, State, Switch } from "../parts";
import { useQuery } from "../query";
import { type Status, useStatus } from "../status";
import { Table } from "../table";

const INTERVAL_MS = 5_000;
const BUSIEST = 4;

export function Overview() {
  const status = useStatus();
  const { cluster, metrics } = status;
  if (!cluster || !metrics) return <p>{status.problem ?? "Asking the node …"}</p>;
  const isDiskFull = metrics.get("lally_log_disk_full") === 1;
  const missing = missingCopies(metrics.get("lally_partitions_down"), metrics.get("lally_partitions_short"));
  return (
    <>
      <h1>Cluster {cluster.cluster}</h1>
      <Banner
        health={
          status.problem
            ? { level: "bad", sentence: "What you see is old, because this node does not answer." }
            : health(cluster, status.notReady, memory(metrics), isDiskFull, missing)
        }
      />
      <Nodes status={status} />
      <Boundary><Charts /></Boundary>
      <StopCheck status={status} />
      <Boundary><SlowRequests /></Boundary>
    </>
  );
}

const lastMinutes = (points: Point[], minutes: number) => points.filter((point) => point.time_ms > points.at(-1)!.time_ms - 60_000 * minutes);

/** Adds the new points. The old ones stay, because a node that restarts forgets its part of them. */
async function readHistory(known: Point[] = []): Promise<Point[]> {
  const last = known.at(-1);
  const { points } = await call<{ points: Point[] }>("GET", last ? `/history?since=${last.time_ms}` : "/history");
  return lastMinutes([...known, ...points], 60);
}

/** The lines of the calls or commands that were used most, in alphabetical order. */
function busiest(points: Point[], kind: "calls" | "commands"): Line[] {
  const sums = new Map<string, number>();
  for (const [name, rate] of points.flatMap((point) => Object.entries(point[kind]))) sums.set(name, (sums.get(name) ?? 0) + rate);
  const names = [...sums].sort(([, a], [, b]) => b - a).slice(0, BUSIEST).map(([name]) => name);
  return names.sort().map((name) => [name, (point) => point[kind][name] ?? 0]);
}

function Charts() {
  const { value = [], failure } = useQuery(readHistory, [], INTERVAL_MS);
  const { problem } = useStatus();
  const [minutes, setMinutes] = useState("60");
  const points = lastMinutes(value, Number(minutes));
  const rates = { points, format: perSecond, atLeast: 1 };
  const [fewest, most] = [Math.min, Math.max].map((pick) => pick(...points.map((point) => point.nodes)));
  return (
    <section>
      <h2>The whole cluster {points.length > 0 && <small>from {fewest !== most && `${fewest} to `}{counted(most!, "node")}</small>}</h2>
      <Switch label="Last" value={minutes} options={{ 5: "5 minutes", 60: "hour" }} onChange={setMinutes} />
      {!problem && <Failure message={failure} />}
      {points.length === 0 ? <p class="muted">Collecting data …</p> : (
        <div class="charts">
          <Chart title="Requests" {...rates} lines={[...busiest(points, "calls"), ["failed", (point) => point.errors]]} />
          <Chart title="Redis commands" {...rates} lines={busiest(points, "commands")} />
          <Chart title="Latency" points={points} format={milliseconds} atLeast={0.1} lines={[["median", (point) => point.p50_ms], ["p99", (point) => point.p99_ms]]} />
          <Chart title="Memory of all nodes" points={points} format={size} atLeast={1_024} isBytes
            lines={[["used", (point) => point.memory_bytes], ["of that, garbage", (point) => point.garbage_bytes]]} />
          <Chart title="Hit rate" points={points} format={(rate) => percent(100 * rate)} atLeast={1} lines={[["found", (point) => point.hit_rate]]} />
          <Chart title="Evictions and expiries" {...rates} lines={[["evicted", (point) => point.evicted], ["expired", (point) => point.expired]]} />
        </div>
      )}
    </section>
  );
}

function Nodes({ status }: { status: Status }) {
  const cluster = status.cluster!;
  const missing = <span class="muted">–</span>;
  const row = (node: ClusterNode | Peer) => {
    const other = "hints" in node ? node : null;
    const data = other ? (other.in_sync ? "up to date" : behind(other)) : status.notReady ? "not ready" : "up to date";
    const offset = other?.clock_offset_ms ?? null;
    return (
      <tr key={node.id} class={other && trouble(other) ? "behind" : ""}>
        <th scope="row"><a href={`#/nodes/${node.id}`}>{node.http_addr}</a> {!other && <span class="muted">this node</span>}</th>
        <td><State node={node} /></td>
        <td>{node.state === "left" ? missing : <NodeRole node={node} />}</td>
        <td>{node.redis_addr ?? missing}</td>
        <td>{node.state === "left" ? missing : data}</td>
        <td class="number">{node.keys === null ? missing : number(node.keys)}</td>
        <td class="number">{node.memory_bytes === null ? missing : size(node.memory_bytes)}</td>
        <td class="number">{offset === null ? missing : `${offset > 0 ? "+" : ""}${offset} ms`}</td>
        <td>{node.version ?? missing}</td>
      </tr>
    );
  };
  return (
    <section>
      <h2>Nodes</h2>
      <Primary cluster={cluster} />
      <Table name="Nodes" columns={["Node", "State", "Role", "Redis address", "Data", "#Keys", "#Memory", "#Clock", "Version"]}>
        {[{ ...cluster.node, keys: cluster.keys }, ...cluster.members].map(row)}
      </Table>
    </section>
  );
}

/** How much a peer lacks, as far as this node knows. */
function behind(node: Peer): string {
  const by = node.hints > 0 ? ` by ${counted(node.hints, "write")}` : "";
  return `behind${by}${node.lag_ms ? `, for ${duration(node.lag_ms)}` : ""}`;
}

export function StopCheck({ status }: { status: Status }) {
  const { stopRisks, problem, cluster } = status;
  if (problem) return null;
  const named = (reason: string) =>
    reason.replace(/[0-9a-f]{16}/g, (id) => cluster?.members.find((node) => node.id === id)?.http_addr ?? id);
  return (
    <section>
      <h2>Can this node be stopped now?</h2>
      {stopRisks.length === 0 ? (
        <p>Yes. The others have all its data, and enough of them are up.</p>
      ) : (
        <>
          <p><strong>No, better not:</strong></p>
          <ul class="reasons">{stopRisks.map((reason) => <li key={reason}>{named(reason)}</li>)}</ul>
        </>
      )}
    </section>
  );
}

function SlowRequests() {
  const requests = useQuery(() => call<{ requests: SlowRequest[] }>("GET", "/slow-requests"), [], INTERVAL_MS).value?.requests;
  if (!requests) return null;
  if (requests.length === 0) {
    return (
      <section>
        <h2>Slow requests</h2>
        <p>None since this node started. The setting slow_log_threshold says what is slow.</p>
      </section>
    );
  }
  const longest = (request: SlowRequest) => {
    const parts: [string, number][] = [
      ["other nodes", request.peers_ms], ["the log", request.log_ms], ["the request body", request.body_ms],
      ["hooks", request.hooks_ms], ["this node", request.local_ms],
    ];
    return parts.reduce((one, other) => (other[1] > one[1] ? other : one));
  };
  return (
    <section>
      <h2>Slow requests</h2>
      <Table name="Slow requests" columns={["When", "Call", "Result", "Took", "Mostly waited for"]}>
        {requests.slice(0, 10).map((request, at) => (
          <tr key={at}>
            <td>{duration(request.ago_ms)} ago</td>
            <td>{request.call}</td>
            <td>{request.code ?? request.status}</td>
            <td>{number(request.total_ms)} ms</td>
            <td>{longest(request)[0]} ({number(longest(request)[1])} ms)</td>
          </tr>
        ))}
      </Table>
    </section>
  );
}
