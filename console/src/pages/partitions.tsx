import { useEffect, useState } from "preact/hooks";
import { type Layout, type LayoutNode, type Ranges, call } from "../api";
import { counted, number, size } from "../bytes";
import { layoutHealth } from "../health";
import { Banner, Failure } from "../parts";
import { useStatus } from "../status";

const PARTITIONS = 4_096;
const TIMEOUT_MS = 15_000;

/** How partitions are drawn: the top and the height of a bar. So the kinds differ not only in colour. */
const BARS = { primary: [0, 10], copy: [5, 5], arriving: [0, 3] } as const;
type Kind = keyof typeof BARS;

const LEGEND: [Kind, string][] = [["primary", "primary"], ["copy", "other copy"], ["arriving", "moving here"]];

/** Asks again with each sample of the status, unless a request is still pending. */
function useLayout() {
  const { cluster } = useStatus();
  const [layout, setLayout] = useState<Layout | null>(null);
  const [failure, setFailure] = useState<string | null>(null);
  const [isPending, setIsPending] = useState(false);
  useEffect(() => {
    if (isPending) return;
    setIsPending(true);
    call<Layout>("GET", "/layout", undefined, AbortSignal.timeout(TIMEOUT_MS))
      .then((found) => { setLayout(found); setFailure(null); }, (error) => setFailure(error.message))
      .finally(() => setIsPending(false));
  }, [cluster]);
  return { layout, failure };
}

/** Which nodes hold which partitions, and what is moving. */
export function Partitions() {
  const { layout, failure } = useLayout();
  return (
    <>
      <h1>Partitions</h1>
      <Failure message={failure} />
      {!layout ? <p>Asking the node …</p> : layout.copies !== "all" ? <Partitioned layout={layout} /> : (
        <p>Every node holds every key. To see what it would mean to spread the keys over the nodes, run <code>lally layout plan --copies 3</code>.</p>
      )}
    </>
  );
}

function Partitioned({ layout }: { layout: Layout }) {
  const nameOf = (id: string) => layout.nodes.find((node) => node.id === id)?.http_addr ?? id;
  const named = (text: string) => text.replace(/[0-9a-f]{16}/g, nameOf);
  const place = (node: LayoutNode) => `${node.zone} ${nameOf(node.id)}`;
  const nodes = [...layout.nodes].sort((one, other) => place(one).localeCompare(place(other), "en", { numeric: true }));
  return (
    <>
      <Banner health={layoutHealth(layout)} />
      <section>
        <h2>Map</h2>
        <p>Each row shows the {number(PARTITIONS)} partitions from left to right. This is version {layout.version} of the layout.</p>
        <p class="legend">
          {LEGEND.map(([kind, name]) => (
            <span key={kind}><svg viewBox="0 0 10 10" aria-hidden="true"><Bars kind={kind} ranges={[[0, 9]]} /></svg>{name}</span>
          ))}
        </p>
        <ul class="map" aria-label="Map">{nodes.map((node) => <Row key={node.id} node={node} layout={layout} />)}</ul>
      </section>
      <section>
        <h2>Moves</h2>
        <p>{layout.settled ? "Nothing is left to move." : `${counted(layout.to_move, "partition")} left to move.`}</p>
        {layout.waits_for && <p>Waiting: {named(layout.waits_for)}</p>}
        <ul class="reasons" aria-label="Moves">
          {layout.moves.map((move) => (
            <li key={move.ranges[0]![0]}>
              <strong>{counted(move.partitions, "partition")}</strong> to {move.to.map(nameOf).join(", ")}: {named(move.waits_for)}
            </li>
          ))}
        </ul>
      </section>
    </>
  );
}

function Row({ node, layout }: { node: LayoutNode; layout: Layout }) {
  const owned = layout.shards.filter((shard) => shard.owners.includes(node.id));
  const parts = {
    primary: owned.filter((shard) => shard.primary === node.id),
    copy: owned.filter((shard) => shard.primary !== node.id),
    arriving: layout.moves.filter((move) => move.to.includes(node.id) && !move.from.includes(node.id)),
  };
  const described = LEGEND.map(([kind, name]) => `${name}: ${number(parts[kind].reduce((sum, part) => sum + part.partitions, 0))}`);
  const facts = [
    node.zone && `zone ${node.zone}`,
    counted(node.partitions, "partition"),
    node.planned !== node.partitions && `${number(node.planned)} planned`,
    node.keys !== null && counted(node.keys, "key"),
    node.live_bytes !== null && size(node.live_bytes),
  ];
  return (
    <li class={node.up ? "" : "down"}>
      {node.http_addr ? <a href={`#/nodes/${node.id}`}>{node.http_addr}</a> : <code>{node.id}</code>}
      {!node.up && <span class="state down">down</span>}
      {node.state !== "active" && <span class="state">{node.state}</span>}
      <span class="muted">{facts.filter(Boolean).join(", ")}</span>
      <svg viewBox={`0 0 ${PARTITIONS} 10`} preserveAspectRatio="none" role="img" aria-label={described.join("; ")}>
        {LEGEND.map(([kind]) => <Bars key={kind} kind={kind} ranges={parts[kind].flatMap((part) => part.ranges)} />)}
      </svg>
    </li>
  );
}

function Bars({ kind, ranges }: { kind: Kind; ranges: Ranges }) {
  const [top, height] = BARS[kind];
  return <path class={kind} d={ranges.map(([first, last]) => `M${first} ${top}H${last + 1}v${height}H${first}z`).join("")} />;
}
