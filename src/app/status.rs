//! What a node says about itself and its cluster.

use crate::app::membership::members::VERSION;
use crate::domain::{InternalKey, MemberState, MemberView, Timestamp};
use crate::ports::{ClusterStatus, MemberStatus, NodeStats, NodeStatus, PeerStats};

use super::coordinator::Coordinator;

impl Coordinator {
    pub(super) fn cluster_status(&self) -> ClusterStatus {
        let (view, role) = (self.members.view(), self.writes.role.view());
        ClusterStatus {
            home: role.home,
            term: role.home.map_or(role.term, |home| home.term),
            cluster: self.members.cluster().to_owned(),
            node: NodeStatus {
                member: view.me().clone(),
                state: view.my_state(),
                version: VERSION.to_owned(),
            },
            members: self.others(&view),
            store: self.replica.store().stats(),
            digest: self.replica.store().digest(),
            horizon: Some(self.replica.horizon()).filter(|at| *at > Timestamp::ZERO),
        }
    }

    pub(super) fn node_stats(&self) -> NodeStats {
        let (entries_synced, drift_refusals) = self.replica.counts();
        let (late_arrivals, tombstones_dropped) = self.replica.fence().counts();
        let (hook_drops, hook_panics) = self.hooks.counts();
        NodeStats {
            store: self.replica.store().stats(),
            memory_limit: self.live.limits().max_memory,
            memory_state: self.writes.memory.state(),
            eviction: self.writes.memory.eviction(),
            events: self.replica.store().events(),
            databases: self.replica.store().databases(),
            lookups: self.writes.memory.lookups(),
            evicted: self.evicted() + self.writes.memory.evicted(),
            partitions_short: self.shards.partitions_with_fewer_than(self.members.layout().copies),
            partitions_down: self.shards.partitions_with_fewer_than(1),
            forwarded: self.writes.mail.forwarded.load(std::sync::atomic::Ordering::Relaxed),
            moved_bytes: self.anti_entropy.counts().bytes_moved,
            delayed_writes: self.writes.memory.delayed(),
            log: self.log.stats(),
            read_repairs: self.repair.repaired(),
            hints_delivered: self.handoff.delivered(),
            entries_synced,
            comparison: self.anti_entropy.counts(),
            digest_drift: self.digest_checker.drifted(),
            drift_refusals,
            late_arrivals,
            expired: self.replica.expired(),
            tombstones_dropped,
            quarantined: self.anti_entropy.quarantined(),
            horizon_age: self.replica.horizon_age(),
            hook_drops,
            hook_panics,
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

    /// The other members, as this node sees them.
    pub(super) fn others(&self, view: &MemberView) -> Vec<MemberStatus> {
        let others = view.others().map(|(member, state)| {
            let (lag, peer_states) = (self.lags.of(member.id, state), self.members.peer_states());
            let is_up = !matches!(state, MemberState::Down | MemberState::Left);
            // What it held when it was last heard of says nothing now.
            let calls = self.transport.stats(member.id).and(&self.shards.commit_stats(member.id));
            MemberStatus {
                member: member.clone(),
                state,
                hints: lag.hints,
                in_sync: lag.in_sync,
                lag: lag.behind_for,
                last_heard: peer_states.last_heard(member.id),
                version: peer_states.version_of(member.id),
                calls: PeerStats { holdings: calls.holdings.filter(|_| is_up), ..calls },
                clock_offset_ms: self.clocks.offset_ms(member.id),
                clock_refusals: self.replica.clock_refusals(member.id),
            }
        });
        others.collect()
    }
}
