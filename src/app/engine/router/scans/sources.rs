//! Finds a *source* for each partition: an owner that serves it. With `copies: all`, that is this node.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use lally_domain::layout::{PartitionSet, ShardId};
use lally_domain::{NodeId, NodeState, Placement, QuorumSpec};
use lally_ports::ClientError;
use tokio::time::{Instant, sleep};

use crate::router::shards::Shards;

/// The pause before a source is asked again. A new owner needs a moment after the switch of a move.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(50);

/// How often a request checks whether its source is still up.
const CHECK_EVERY: Duration = Duration::from_millis(250);

impl Shards {
    /// Asks the sources of these partitions in parallel. If `ask` returns `None`, other owners are asked for its partitions. So
    /// each partition is in exactly one of the answers. Cancel safe if `ask` is.
    ///
    /// # Errors
    /// [`ClientError::NoOwner`] if a partition has no owner that is up, or none has answered by the deadline.
    pub(crate) async fn gather<T, F: Future<Output = Option<T>>>(
        &self,
        mut left: PartitionSet,
        deadline: Instant,
        ask: impl Fn(NodeId, PartitionSet) -> F,
    ) -> Result<Vec<T>, ClientError> {
        let (mut answers, mut failures) = (Vec::new(), BTreeMap::new());
        loop {
            let (sources, mut asked) = (self.assign(&left, &failures)?, Vec::new());
            for (node, partitions) in &sources {
                asked.push(self.while_source(*node, partitions, ask(*node, partitions.clone())));
            }
            let results = join_all(asked).await;
            for ((node, partitions), answer) in sources.into_iter().zip(results) {
                match answer {
                    Some(_) => left = left.difference(&partitions),
                    None => *failures.entry(node).or_default() += 1,
                }
                answers.extend(answer);
            }
            if left.is_empty() {
                return Ok(answers);
            }
            sleep(RETRY_AFTER).await;
            if Instant::now() >= deadline {
                return Err(ClientError::NoOwner);
            }
        }
    }

    /// Assigns each partition to the owner with the fewest failures, and prefers the primary among those.
    fn assign(
        &self,
        partitions: &PartitionSet,
        failures: &BTreeMap<NodeId, u32>,
    ) -> Result<BTreeMap<NodeId, PartitionSet>, ClientError> {
        let (layout, mut sources) = (self.layout(), BTreeMap::<_, PartitionSet>::new());
        if !layout.is_partitioned() {
            return Ok([(self.root.rpc.me, partitions.clone())].into());
        }
        for (id, shard) in layout.shards() {
            if !shard.partitions.is_disjoint(partitions) {
                let best = self.sources(*id).into_iter().min_by_key(|node| failures.get(node));
                let own = sources.entry(best.ok_or(ClientError::NoOwner)?).or_default();
                *own = own.union(&shard.partitions.intersection(partitions));
            }
        }
        Ok(sources)
    }

    /// Waits for an answer, but only while the node is up and owns these partitions.
    pub(crate) async fn while_source<T>(
        &self,
        node: NodeId,
        partitions: &PartitionSet,
        answer: impl Future<Output = Option<T>>,
    ) -> Option<T> {
        let mut answer = std::pin::pin!(answer);
        loop {
            if let Ok(answer) = tokio::time::timeout(CHECK_EVERY, &mut answer).await {
                return answer;
            }
            let layout = self.layout();
            let is_gone = layout.is_partitioned()
                && layout.shards().iter().any(|(id, shard)| {
                    !shard.partitions.is_disjoint(partitions) && !self.sources(*id).contains(&node)
                });
            if is_gone {
                return None;
            }
        }
    }

    /// How many owners of a shard are alive, and how many a quorum needs.
    pub(crate) fn count_owners(&self, shard: ShardId, quorum: QuorumSpec) -> (u32, u32) {
        let (layout, view) = (self.layout(), self.root.membership.view());
        let others =
            view.others().filter(|(_, state)| *state == NodeState::Alive).map(|(it, _)| it.id);
        let alive = others.chain([view.me().id]).map(|id| u32::from(layout.is_owner(id, shard)));
        (alive.sum(), Placement::among(&view, layout.owners(shard)).required(quorum).get())
    }

    /// Reads from this node for `asker`. `None` unless it serves these partitions before and afterwards.
    pub(crate) async fn read_served<T>(
        &self,
        asker: NodeId,
        partitions: &PartitionSet,
        read: impl Future<Output = T>,
    ) -> Option<T> {
        let is_served = || {
            if !self.root.membership.is_partitioned() {
                // Another node only asks if it has a later layout.
                return asker == self.root.rpc.me;
            }
            self.root.lifecycle.check_serves_clients().is_ok()
                && partitions.is_subset(&self.served())
        };
        is_served().then_some(())?;
        Some(read.await).filter(|_| is_served())
    }
}
