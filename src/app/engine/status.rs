//! What a node says about itself and its cluster.

use lally_domain::{ClusterView, InternalKey, NodeState, Timestamp};
use lally_ports::{ClusterStatus, NodeStats, NodeStatus, PeerStats, PeerStatus};

use crate::peers::membership::VERSION;
use crate::router::coordinator::Coordinator;

impl Coordinator {
    pub(crate) fn cluster_status(&self) -> ClusterStatus {
        let (view, role) = (self.membership.view(), self.writes.role.view());
        ClusterStatus {
            primary: role.primary,
            term: role.primary.map_or(role.term, |primary| primary.term),
            cluster: self.membership.cluster().to_owned(),
            node: NodeStatus {
                node: view.me().clone(),
                state: view.my_state(),
                version: VERSION.to_owned(),
            },
            nodes: self.others(&view),
            store: self.replica.store().stats(),
            digest: self.replica.store().digest(),
            gc_watermark: Some(self.replica.gc_watermark()).filter(|at| *at > Timestamp::ZERO),
        }
    }

    pub(crate) fn node_stats(&self) -> NodeStats {
        NodeStats {
            store: self.replica.store().stats(),
            memory_limit: self.live.limits().max_memory,
            memory_state: self.writes.memory.state(),
            eviction: self.writes.memory.eviction(),
            events: self.replica.store().events(),
            databases: self.replica.store().databases(),
            lookups: self.writes.memory.lookups(),
            evicted: self.evicted() + self.writes.memory.evicted(),
            partitions_short: self
                .shards
                .partitions_with_fewer_than(self.membership.layout().copies),
            partitions_down: self.shards.partitions_with_fewer_than(1),
            forwarded: self.writes.rpc.forwarded.load(std::sync::atomic::Ordering::Relaxed),
            moved_bytes: self.anti_entropy.counts().bytes_moved,
            delayed_writes: self.writes.memory.delayed(),
            log: self.log.stats(),
            read_repairs: self.repair.repaired(),
            hints_delivered: self.handoff.delivered(),
            entries_synced: self.replica.entries_synced(),
            comparison: self.anti_entropy.counts(),
            digest_drift: self.digest_checker.drifted(),
            drift_refusals: self.replica.drift_refusals(),
            late_arrivals: self.replica.fence().late_arrivals(),
            expired: self.replica.expired(),
            tombstones_dropped: self.replica.fence().tombstones_dropped(),
            quarantined: self.anti_entropy.quarantined(),
            gc_watermark_age: self.replica.gc_watermark_age(),
            hook_drops: self.hooks.drops(),
            hook_panics: self.hooks.panics(),
            queued_writes: self.shards.own_paths().iter().map(|it| it.queued() as u64).sum(),
            peer_connections: self.live.peer_connections(),
            reloads: self.live.counts(),
            deliveries: self.hooks.deliveries(),
        }
    }

    fn evicted(&self) -> u64 {
        let record = self.replica.store().record(&InternalKey::Evicted.key());
        let count = record.and_then(|it| it.found(None, self.replica.hlc.now())?.value.as_number());
        count.and_then(|count| count.try_into().ok()).unwrap_or(0)
    }

    /// The other nodes, as this node sees them.
    pub(crate) fn others(&self, view: &ClusterView) -> Vec<PeerStatus> {
        let others = view.others().map(|(node, state)| {
            let (lag, peer_states) = (self.lags.of(node.id, state), self.membership.peer_states());
            let is_up = !matches!(state, NodeState::Down | NodeState::Left);
            // The last reported data size of a peer that is down is stale.
            let calls = self.transport.stats(node.id).and(&self.shards.commit_stats(node.id));
            PeerStatus {
                node: node.clone(),
                state,
                hints: lag.hints,
                in_sync: lag.in_sync,
                lag: lag.behind_for,
                last_heard: peer_states.last_heard(node.id),
                version: peer_states.version_of(node.id),
                calls: PeerStats { holdings: calls.holdings.filter(|_| is_up), ..calls },
                clock_offset_ms: self.clocks.offset_ms(node.id),
                clock_refusals: self.replica.clock_refusals(node.id),
            }
        });
        others.collect()
    }
}
