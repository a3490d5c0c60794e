//! `ShardMemory`: what the owners of a shard need of its primary, so that each stays within its `max_memory`.
//!
//! In a partitioned cluster, each node holds different data. So a node that fills up notifies its shards. With
//! eviction, each shard evicts its share of the excess. Otherwise the shards reject writes that need more memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lally_domain::{DATABASES, Eviction, MemoryUse};
use lally_ports::{Channel, Message};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::router::shards::Shards;

use super::evictor::Evictor;

/// How long an owner counts as full after it has reported that it is.
const FULL_FOR: Duration = Duration::from_millis(500);

/// The percentage of the memory limit above which the shard being written to evicts on behalf of all shards.
const URGENT_PERCENT: u64 = 95;

#[derive(Default)]
pub(crate) struct ShardMemory {
    pub(crate) evictor: Evictor,
    /// The most bytes that an owner has asked to evict. An eviction frees them on all owners.
    asked: AtomicU64,
    /// The limit of an owner that is full, and until when that counts.
    full: Mutex<Option<(u64, Instant)>>,
}

impl ShardMemory {
    pub(crate) fn ask_to_evict(&self, bytes: u64) {
        self.asked.fetch_max(bytes, Ordering::Relaxed);
    }

    /// How many bytes the next batch has to evict.
    pub(crate) fn take_excess(&self, own: MemoryUse) -> u64 {
        let urgent = own.live.saturating_sub(own.limit / 100 * URGENT_PERCENT);
        self.asked.swap(0, Ordering::Relaxed).max(urgent)
    }

    pub(crate) fn note_full_owner(&self, limit: u64) {
        *self.full.lock() = Some((limit, Instant::now() + FULL_FOR));
    }

    /// The memory limit of another owner that recently reported being full.
    pub(crate) fn full_owner(&self) -> Option<u64> {
        self.full.lock().filter(|(_, until)| Instant::now() < *until).map(|(limit, _)| limit)
    }
}

impl Shards {
    /// Notifies this node's shards if it is short of memory, and evicts in the shards where it is the primary.
    pub(crate) async fn share_memory(self: &Arc<Self>) {
        let (guard, store, view) =
            (&self.root.memory, self.root.replica.store(), self.root.membership.view());
        let (own, policy, ownership) =
            (guard.own(), guard.eviction(), Arc::clone(&self.root.membership.ownership()));
        guard.evictor.set_stuck(policy.is_volatile() && store.stats().expiring == 0);
        for (shard, partitions) in ownership.served().iter().filter(|(_, it)| !it.is_empty()) {
            let Some(path) = self.path(*shard) else { continue };
            if own.occupied(guard.may_evict(), false) >= Some(own.limit) {
                let others: Vec<_> = path.placement(&view).other_owners().collect();
                path.rpc.send_all(&others, Channel::Control, Message::Full(own.limit));
            }
            let Some(primary) = path.role.view().primary.filter(|_| policy != Eviction::None)
            else {
                continue;
            };
            if own.excess() > 0 {
                let keys: u64 = (0..DATABASES).map(|it| store.keys_within(it, partitions)).sum();
                // Half, since the last request may still be in flight.
                let share = u128::from(own.excess()) * u128::from(keys)
                    / u128::from(2 * store.stats().keys.max(1));
                let bytes = share.try_into().unwrap_or_default();
                if primary.node == path.rpc.me {
                    path.state.memory.ask_to_evict(bytes);
                } else {
                    path.rpc.send(primary.node, Channel::Control, Message::Evict(bytes));
                }
            }
            if primary.node == path.rpc.me && path.state.memory.asked.load(Ordering::Relaxed) > 0 {
                path.evict(primary.term).await;
            }
        }
    }
}
