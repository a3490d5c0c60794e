import { useState } from "preact/hooks";
import { type Peer, type Setting, call, hasToken, send } from "../api";
import { duration, number, size } from "../bytes";
import { nameOf, trouble } from "../health";
import { Dialog, Failure, Primary, NodeRole, State, useLoad, useTask } from "../parts";
import type { Route } from "../route";
import { type Status, sampleNow, useStatus } from "../status";
import { Table } from "../table";
import { StopCheck } from "./overview";

const COMPACT_TIMEOUT_MS = 3_600_000;
const LEVELS = ["off", "error", "warn", "info", "debug", "trace"];

/** A page for each node. This one can tell everything of itself, and what it sees of the others. */
export function Nodes({ route }: { route: Route }) {
  const status = useStatus();
  const { cluster } = status;
  if (!cluster) return <p>{status.problem ?? "Asking the node …"}</p>;
  const peer = cluster.members.find((peer) => peer.id === route.path[1]);
  const shownId = peer?.id ?? cluster.node.id;
  return (
    <>
      <h1>Nodes</h1>
      <Primary cluster={cluster} />
      <nav class="tabs" aria-label="Nodes">
        {[cluster.node, ...cluster.members].map((node) => (
          <a key={node.id} href={`#/nodes/${node.id}`} aria-current={node.id === shownId ? "page" : undefined}>
            {node.http_addr}
          </a>
        ))}
      </nav>
      {peer ? <Other key={peer.id} peer={peer} status={status} /> : <ThisNode status={status} />}
    </>
  );
}

function Other({ peer, status }: { peer: Peer; status: Status }) {
  const [isForgetting, setIsForgetting] = useState(false);
  const what = trouble(peer);
  const canForget = status.access?.role === "admin" && ["down", "left"].includes(peer.state);
  return (
    <>
      <h2>{nameOf(peer)}</h2>
      <dl class="facts">
        <dt>State</dt><dd><State node={peer} /> {what && <>This node {what}.</>}</dd>
        {peer.state !== "left" && <><dt>Role</dt><dd><NodeRole node={peer} /></dd></>}
        <dt>Id</dt><dd><code>{peer.id}</code></dd>
        <dt>Redis address</dt><dd>{peer.redis_addr ?? "none"}</dd>
        <dt>Address for nodes</dt><dd>{peer.grpc_addr}</dd>
        <dt>Version</dt><dd>{peer.version ?? "unknown"}</dd>
        <dt>Keys</dt><dd>{peer.keys === null ? "unknown" : number(peer.keys)}</dd>
        <dt>Missed writes</dt><dd>{number(peer.hints)}, kept for it by {nameOf(status.cluster!.node)}</dd>
        <dt>Last heard</dt><dd>{peer.last_heard_ms === null ? "not since this node started" : `${duration(peer.last_heard_ms)} ago`}</dd>
      </dl>
      {peer.state !== "down" && peer.state !== "left" && (
        /^(\[[0-9a-f:.]+\]|[\w.-]+):\d+$/i.test(peer.http_addr) && <p>
          Its settings, log and disk are in its own console: <a href={`${location.protocol}//${peer.http_addr}/console`}>open {peer.http_addr}</a>
        </p>
      )}
      {canForget && <button class="danger" onClick={() => setIsForgetting(true)}>Forget this node</button>}
      {isForgetting && (
        <Dialog
          title={`Forget ${nameOf(peer)}?`}
          action="Forget"
          danger
          onClose={() => setIsForgetting(false)}
          onConfirm={async () => {
            await call("POST", "/cluster/forget", { id: peer.id });
            await sampleNow();
          }}
        >
          <p>Only do this if it will never come back. It no longer counts for quorums, and the writes that it missed are no longer kept for it.</p>
          {status.cluster!.copies && <p>Its partitions move to other nodes. Keys that only forgotten nodes hold are lost.</p>}
          <p>You are connected to {nameOf(status.cluster!.node)}. If that node is cut off from the others, all of them look down to it. Do not forget them then.</p>
        </Dialog>
      )}
    </>
  );
}

function ThisNode({ status }: { status: Status }) {
  const metrics = status.metrics;
  const of = (name: string) => metrics?.get(name);
  const bytes = (name: string) => {
    const found = of(name);
    return found === undefined ? "unknown" : size(found);
  };
  const isAdmin = status.access?.role === "admin";
  return (
    <>
      <h2>{status.cluster!.node.http_addr} <span class="muted">this node</span></h2>
      <dl class="facts">
        <dt>State</dt><dd><State node={status.cluster!.node} /> {status.notReady}</dd>
        <dt>Role</dt><dd><NodeRole node={status.cluster!.node} /></dd>
        <dt>Id</dt><dd><code>{status.cluster!.node.id}</code></dd>
        <dt>Redis address</dt><dd>{status.cluster!.node.redis_addr ?? "none"}</dd>
        <dt>Address for nodes</dt><dd>{status.cluster!.node.grpc_addr}</dd>
        <dt>Version</dt><dd>{status.cluster!.node.version}</dd>
        <dt>Running for</dt><dd>{duration(1_000 * (of("lally_uptime_seconds") ?? 0))}</dd>
        <dt>Memory</dt><dd>{bytes("lally_memory_bytes")} of {bytes("lally_memory_limit_bytes")}</dd>
        <dt>Log</dt><dd>{bytes("lally_log_bytes")}{of("lally_log_disk_full") === 1 ? ", the disk is full" : ""}</dd>
      </dl>
      <StopCheck status={status} />
      {isAdmin ? <Actions /> : <p class="muted">Settings and actions need a token with the role admin.</p>}
      {isAdmin && <Settings />}
    </>
  );
}

function Actions() {
  const [asked, setAsked] = useState<"compact" | "level" | "backup" | null>(null);
  const [level, setLevel] = useState("info");
  const [said, setSaid] = useState("");
  const close = () => setAsked(null);
  return (
    <section>
      <h2>Actions</h2>
      <p class="buttons">
        <button onClick={() => setAsked("compact")}>Compact the log</button>
        <button onClick={() => setAsked("level")}>Change the log level</button>
        <button onClick={() => setAsked("backup")}>Download a backup</button>
      </p>
      <p role="status">{said}</p>
      {asked === "compact" && (
        <Dialog
          title="Compact the log?"
          action="Compact"
          onClose={close}
          onConfirm={async () => {
            const done = await call<{ bytes_before: number; bytes_after: number }>("POST", "/admin/compact", undefined, AbortSignal.timeout(COMPACT_TIMEOUT_MS));
            setSaid(`The log is compacted: ${size(done.bytes_before)} before, ${size(done.bytes_after)} now.`);
          }}
        >
          <p>The node writes its data to a new log and deletes the old one. Requests continue. This needs free disk space for a copy of the data, and takes about ten seconds for a million keys.</p>
        </Dialog>
      )}
      {asked === "level" && (
        <Dialog
          title="Change the log level?"
          action="Change"
          onClose={close}
          onConfirm={async () => {
            await call("PUT", "/admin/log-level", { level });
            setSaid(`The log level is ${level}.`);
          }}
        >
          <label>
            Level
            <select value={level} onChange={(event) => setLevel(event.currentTarget.value)}>
              {LEVELS.map((name) => <option key={name}>{name}</option>)}
            </select>
          </label>
          <p>The change ends when the node restarts or reloads its configuration. With debug and trace, it logs every request.</p>
        </Dialog>
      )}
      {asked === "backup" && (
        <Dialog title="Download a backup?" action="Download" onClose={close} onConfirm={async () => setSaid(await download())}>
          <p>The file contains all keys and values of the cluster, unencrypted. Requests continue meanwhile. For backups of many gigabytes, use <code>lally backup</code>.</p>
        </Dialog>
      )}
    </section>
  );
}

async function download(): Promise<string> {
  const link = document.createElement("a");
  link.download = "lally.snap";
  if (!hasToken()) {
    // The browser writes it to the disk piece by piece.
    link.href = "/admin/backup";
    link.click();
    return "The download has begun.";
  }
  const response = await send("GET", "/admin/backup");
  if (!response.ok) throw new Error((await response.json()).message);
  link.href = URL.createObjectURL(await response.blob());
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
  return "The backup is downloaded.";
}

function Settings() {
  const [settings, setSettings] = useState<Record<string, Setting> | null>(null);
  const [wanted, setWanted] = useState("");
  const { failure, run } = useTask();
  useLoad(settings !== null, () =>
    run(async () => setSettings((await call<{ settings: Record<string, Setting> }>("GET", "/admin/config")).settings)),
  );
  const text = (value: unknown) => (typeof value === "string" ? value : value === null ? "–" : JSON.stringify(value));
  const rows = Object.entries(settings ?? {}).filter(([name]) => name.includes(wanted));
  return (
    <section>
      <h2>Settings</h2>
      <Failure message={failure} />
      <label>Filter<input value={wanted} onInput={(event) => setWanted(event.currentTarget.value)} spellcheck={false} /></label>
      <Table name="Settings" columns={["Setting", "Value", "Set by"]}>
        {rows.map(([name, { value, source, name: origin }]) => (
          <tr key={name}>
            <th scope="row"><code>{name}</code></th>
            <td class="text">{text(value)}</td>
            <td>{source}{origin && ` ${origin}`}</td>
          </tr>
        ))}
      </Table>
    </section>
  );
}
