// The state of the cluster in one sentence, and what to do.
import type { Cluster, Layout, Peer } from "./api";
import { counted } from "./bytes";
import type { Memory } from "./metrics";

export interface Health {
  level: "good" | "warning" | "bad";
  sentence: string;
  advice?: string;
}

/** How a node is called: where its clients reach it. */
export const nameOf = (node: { http_addr: string }) => node.http_addr;

/** What is wrong with a peer; null if nothing is. */
export function trouble(peer: Peer): string | null {
  if (peer.state === "left") return null;
  if (peer.state === "down") {
    return "is down";
  }
  if (peer.state === "joining") return "is joining and does not have all the data yet";
  if (peer.state === "suspect") return "answers slowly, or not at all";
  if (!peer.in_sync) {
    return peer.hints > 0 ? "is behind: it missed writes" : "is behind";
  }
  return null;
}

/** What is wrong with the copies of the partitions; null if nothing is. */
export function missingCopies(down = 0, short = 0): Health | null {
  if (down > 0) {
    const sentence = `No owner of ${counted(down, "partition")} is up. Requests for their keys fail.`;
    return { level: "bad", sentence, advice: "Start the nodes that are down." };
  }
  if (short === 0) return null;
  const advice = "Start the nodes that are down, or add nodes. Do not stop others meanwhile.";
  return { level: "warning", sentence: `Copies of ${counted(short, "partition")} are missing.`, advice };
}

/** It has no progress in it, because screen readers announce each change. */
export function layoutHealth(layout: Layout): Health {
  const missing = missingCopies(layout.partitions_down, layout.partitions_short);
  if (missing) return missing;
  if (!layout.leader) return { level: "warning", sentence: "The voters have no leader, so the layout cannot change." };
  if (layout.paused) return { level: "warning", sentence: "Moves are paused.", advice: "To resume them, run: lally layout apply" };
  const sentence = layout.settled ? `Each partition is on ${counted(Number(layout.copies), "node")}.` : "No copy is missing. Some moves are not finished yet.";
  return { level: "good", sentence };
}

export function health(cluster: Cluster, notReady: string | null, memory: Memory, isDiskFull: boolean, missing: Health | null): Health {
  if (notReady) {
    return { level: "bad", sentence: `This node is not ready: ${notReady}`, advice: "Use another node until it is." };
  }
  if (missing?.level === "bad") return missing;
  if (isDiskFull) {
    return { level: "bad", sentence: "The disk of this node is full. Writes are refused.", advice: "Free some disk space. The node continues by itself." };
  }
  const peers = cluster.members.filter((peer) => peer.state !== "left");
  const down = peers.filter((peer) => peer.state === "down");
  if (memory.isFull) {
    const advice = "Remove keys, raise max_memory, or turn on eviction if this is a cache.";
    return {
      level: "bad",
      sentence: "The memory of this node is full. Writes that need more are refused.",
      advice: down.length > 0 ? `Start ${down.map(nameOf).join(", ")} again, so that tombstones can be dropped. ${advice}` : advice,
    };
  }
  const slowed = "Memory is short, so writes are slowed down until tombstones are dropped.";
  if (down.length > 0) {
    const names = down.map(nameOf).join(", ");
    const all = peers.length + 1;
    const noMajority = !cluster.copies && 2 * (all - down.length) <= all;
    return {
      level: noMajority ? "bad" : "warning",
      sentence: `${all - down.length} of ${all} nodes are up. ${names} ${down.length > 1 ? "are" : "is"} down.${noMajority ? " Requests with a quorum of majority fail." : ""}${missing ? ` ${missing.sentence}` : ""}${memory.isSlowed ? ` ${slowed}` : ""}`,
      advice: "Start it again. If it will never come back, have it forgotten on the page Nodes.",
    };
  }
  if (missing) return missing;
  if (memory.isSlowed) return { level: "warning", sentence: slowed, advice: "Raise max_memory." };
  const troubled = peers.map((peer) => ({ peer, what: trouble(peer) })).find(({ what }) => what);
  if (troubled) {
    return {
      level: "warning",
      sentence: `${nameOf(troubled.peer)} ${troubled.what}.`,
      advice: "It gets the missing data by itself. Do not stop other nodes meanwhile.",
    };
  }
  if (memory.liveShare > 0.9) {
    return {
      level: "warning",
      sentence: `The memory of this node is ${Math.floor(100 * memory.liveShare)} % full. At 100 % it refuses new values.`,
      advice: "Remove keys, let them expire, raise max_memory, or turn on eviction if this is a cache.",
    };
  }
  const offset = peers.find((peer) => Math.abs(peer.clock_offset_ms ?? 0) > 250);
  if (offset) {
    return {
      level: "warning",
      sentence: `The clock of ${nameOf(offset)} differs by ${offset.clock_offset_ms} ms.`,
      advice: "Check NTP on both machines.",
    };
  }
  return peers.length === 0
    ? { level: "good", sentence: "This node is healthy. It is the only one, so its data is on one machine." }
    : { level: "good", sentence: `All ${peers.length + 1} nodes are up and ${cluster.copies ? "in sync" : "hold the same data"}.` };
}
