import { useEffect, useState } from "preact/hooks";
import { type OtherMember, type SlowRequest, call } from "../api";
import { counted, duration, number, size } from "../bytes";
import { Chart } from "../chart";
import { health, missingCopies, trouble } from "../health";
import { CALLS, busiest, memory, value } from "../metrics";
import { Banner, Boundary, HomeNode, MemberRole, State } from "../parts";
import { type Status, useStatus } from "../status";

const perSecond = (rate: number) => (rate < 10 ? `${Math.round(10 * rate) / 10}/s` : `${number(Math.round(rate))}/s`);
const percent = (share: number) => `${Math.round(share)} %`;
const milliseconds = (ms: number) => (ms < 1 ? `${Math.round(1_000 * ms)} µs` : `${Math.round(10 * ms) / 10} ms`);

export function Overview() {
  const status = useStatus();
  const { cluster, metrics, points } = status;
  if (!cluster || !metrics) return <p>{status.problem ?? "Asking the node …"}</p>;
  const isDiskFull = value(metrics, "lally_log_disk_full") === 1;
  const missing = missingCopies(value(metrics, "lally_partitions_down"), value(metrics, "lally_partitions_short"));
  const times = points.map((point) => point.time);
  // Reads and writes, and what else is in use.
  const used = CALLS.map((_, at) => at).filter((at) => at < 2 || points.some((point) => point.rates[at]! > 0));
  const commands = busiest(points, 5);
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
      <Members status={status} />
      <StopCheck status={status} />
      <div class="charts">
        <Chart title="Requests" atLeast={1} names={used.map((at) => CALLS[at]!)} times={times} format={perSecond}
          rows={used.map((at) => points.map((point) => point.rates[at]!))} />
        {commands.length > 0 && (
          <Chart title="Redis commands" atLeast={1} names={commands} times={times} format={perSecond}
            rows={commands.map((name) => points.map((point) => point.commands.get(name) ?? 0))} />
        )}
        <Chart title="Latency" atLeast={0.1} names={["50 %", "99 %"]} times={times} format={milliseconds}
          rows={[points.map((point) => point.p50), points.map((point) => point.p99)]} />
        <Chart title="Errors and missed quorums" atLeast={1} names={["failed"]} times={times} format={perSecond}
          rows={[points.map((point) => point.errors)]} />
        <Chart title="Memory" atLeast={1_024} names={["used", "of that, garbage"]} times={times} format={size}
          rows={[points.map((point) => point.memory), points.map((point) => point.garbage)]} />
        <Chart title="Hit rate" atLeast={100} names={["found"]} times={times} format={percent}
          rows={[points.map((point) => point.hitRate)]} />
        <Chart title="Evictions and expiries" atLeast={1} names={["evicted", "expired"]} times={times} format={perSecond}
          rows={[points.map((point) => point.evicted), points.map((point) => point.expired)]} />
      </div>
      <Boundary><SlowRequests /></Boundary>
    </>
  );
}

function Members({ status }: { status: Status }) {
  const cluster = status.cluster!;
  const missing = <span class="muted">–</span>;
  return (
    <section>
      <h2>Members</h2>
      <HomeNode cluster={cluster} />
      <div class="scroll" tabIndex={0} role="region" aria-label="Members">
        <table>
          <thead>
            <tr>
              {["Member", "State", "Role", "Data", "Keys", "Memory", "Clock", "Version"].map((title) => (
                <th key={title} scope="col">{title}</th>
              ))}
            </tr>
          </thead>
          <tbody>
            <tr>
              <th scope="row">
                <a href={`#/nodes/${cluster.node.id}`}>{cluster.node.http_addr}</a> <span class="muted">this node</span>
              </th>
              <td><State member={cluster.node} /></td>
              <td><MemberRole member={cluster.node} /></td>
              <td>{status.notReady ? "not ready" : "up to date"}</td>
              <td>{number(cluster.keys)}</td>
              <td>{cluster.node.memory_bytes === null ? missing : size(cluster.node.memory_bytes)}</td>
              <td>{missing}</td>
              <td>{cluster.node.version}</td>
            </tr>
            {cluster.members.map((member) => (
              <tr key={member.id} class={trouble(member) ? "behind" : ""}>
                <th scope="row"><a href={`#/nodes/${member.id}`}>{member.http_addr}</a></th>
                <td><State member={member} /></td>
                <td>{member.state === "left" ? missing : <MemberRole member={member} />}</td>
                <td>{member.state === "left" ? missing : member.in_sync ? "up to date" : behind(member)}</td>
                <td>{member.keys === null ? missing : number(member.keys)}</td>
                <td>{member.memory_bytes === null ? missing : size(member.memory_bytes)}</td>
                <td>{member.clock_offset_ms === null ? missing : `${member.clock_offset_ms > 0 ? "+" : ""}${member.clock_offset_ms} ms`}</td>
                <td>{member.version ?? missing}</td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </section>
  );
}

/** How much a member lacks, as far as this node knows. */
function behind(member: OtherMember): string {
  const by = member.hints > 0 ? ` by ${counted(member.hints, "write")}` : "";
  return `behind${by}${member.lag_ms ? `, for ${duration(member.lag_ms)}` : ""}`;
}

export function StopCheck({ status }: { status: Status }) {
  const { stopRisks, problem, cluster } = status;
  if (problem) return null;
  const named = (reason: string) =>
    reason.replace(/[0-9a-f]{16}/g, (id) => cluster?.members.find((member) => member.id === id)?.http_addr ?? id);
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
  const [requests, setRequests] = useState<SlowRequest[] | null>(null);
  useEffect(() => {
    const load = () =>
      call<{ requests: SlowRequest[] }>("GET", "/slow-requests").then((found) => setRequests(found.requests), () => {});
    load();
    const timer = setInterval(() => !document.hidden && load(), 5_000);
    return () => clearInterval(timer);
  }, []);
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
      <div class="scroll" tabIndex={0} role="region" aria-label="Slow requests">
        <table>
          <thead>
            <tr>{["When", "Call", "Result", "Took", "Mostly waited for"].map((title) => <th key={title} scope="col">{title}</th>)}</tr>
          </thead>
          <tbody>
            {requests.slice(0, 10).map((request, at) => (
              <tr key={at}>
                <td>{duration(request.ago_ms)} ago</td>
                <td>{request.call}</td>
                <td>{request.code ?? request.status}</td>
                <td>{number(request.total_ms)} ms</td>
                <td>{longest(request)[0]} ({number(longest(request)[1])} ms)</td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </section>
  );
}
