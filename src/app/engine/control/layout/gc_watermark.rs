//! The evidence for a GC watermark in a partitioned cluster.
//!
//! The cluster has one GC watermark, but the node that proposes it (`control/tombstone_gc.rs`) holds only part of
//! the data. So the other nodes report to it when they have tombstones, and compare their shards for it. The GC
//! watermark does not advance while partitions move.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lally_domain::layout::ShardSpec;
use lally_domain::{LATE_NS, Liveness, NodeId, Pressure, Proposal};
use lally_ports::{Clock, Peer, Service};
use serde::{Deserialize, Serialize};

use crate::repair::anti_entropy::{Compared, DifferenceCheck};
use crate::router::shards::Shards;

/// How long a node's report that it has tombstones stays valid.
const REPORTED_FOR: Duration = Duration::from_secs(5);

/// How long a node may take for its comparisons.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(30);

/// The request that the proposer of a GC watermark sends to each node that counts.
#[derive(Serialize, Deserialize)]
pub(crate) struct Check {
    layout: u64,
    counted: Vec<NodeId>,
    /// How long ago the first comparison began.
    age: Duration,
    /// Whether the receiver compares its data. If not, it only says whether it would accept the GC watermark.
    compares: bool,
}

impl Shards {
    /// Reports to the proposer of GC watermarks if this node has tombstones.
    pub(crate) async fn report_garbage(self: &Arc<Self>) {
        let (root, view) = (&self.root, self.root.membership.view());
        let pressure = root.memory.own().pressure();
        let proposer = view.replicas().filter(|id| view.liveness(*id) == Liveness::Alive).min();
        if let Some(proposer) =
            proposer.filter(|id| *id < view.me().id && root.membership.is_partitioned())
            && (pressure > Pressure::None || root.replica.store().stats().tombstones > 0)
        {
            self.call::<_, ()>(proposer, Service::Garbage, &pressure, root.role.timeout).await;
        }
    }

    /// The highest memory pressure among the peers that have recently reported tombstones.
    pub(crate) fn garbage_elsewhere(&self) -> Option<Pressure> {
        self.garbage
            .lock()
            .iter()
            .rfind(|(_, at)| at.elapsed() < REPORTED_FOR)
            .map(|(pressure, _)| *pressure)
    }

    /// Whether the owners of each shard have equal data, and no other node has data of that shard.
    pub(crate) async fn are_owners_equal(self: &Arc<Self>, proposal: &Proposal) -> bool {
        let layout = self.layout();
        if !layout.is_partitioned() {
            return true;
        }
        let counted: Vec<_> = proposal.nodes.keys().copied().chain([self.root.rpc.me]).collect();
        // Otherwise the nodes marked for a full resync may be the only ones with a majority write.
        let has_majority = |shard: &ShardSpec| {
            let missing =
                shard.owners.iter().filter(|id| !counted.contains(id) && !layout.is_lost(**id));
            2 * missing.count() <= shard.owners.len()
        };
        let mut are_equal = layout.moves().is_empty() && layout.shards().values().all(has_majority);
        // A comparison may bring a late entry to a node that has answered already.
        for compares in [true, false] {
            let age = self.root.replica.hlc.time().uptime().saturating_sub(proposal.since);
            let check =
                Check { layout: layout.id.version, counted: counted.clone(), age, compares };
            let calls: Vec<_> = counted
                .iter()
                .map(|id| self.call(*id, Service::Compare, &check, COMPARE_TIMEOUT))
                .collect();
            are_equal = are_equal && join_all(calls).await.iter().all(|it| *it == Some(true));
        }
        are_equal
    }

    pub(crate) async fn answer_compare(self: Arc<Self>, proposer: NodeId, check: Check) -> bool {
        let (root, layout, view) = (&self.root, self.layout(), self.root.membership.view());
        let (me, uptime) = (view.me().id, root.replica.hlc.time().uptime());
        let quiet_for = check.age.saturating_add(Duration::from_nanos(LATE_NS) + root.role.timeout);
        let is_quiet =
            root.replica.fence().last_late().is_none_or(|at| uptime.saturating_sub(at) > quiet_for);
        if !is_quiet || layout.id.version != check.layout || !self.unowned().is_empty() {
            return false;
        }
        // The proposer has compared itself with all.
        for id in check
            .counted
            .iter()
            .filter(|id| check.compares && me < **id && ![me, **id].contains(&proposer))
        {
            let Some(peer) = view.get(*id).map(Peer::from) else { return false };
            if !layout.shared_by(me, *id).is_empty()
                && root.anti_entropy.reconcile(&peer, DifferenceCheck::Twice).await
                    != Ok(Compared::Equal)
            {
                return false;
            }
        }
        true
    }
}
