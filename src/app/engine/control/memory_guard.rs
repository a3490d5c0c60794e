//! `MemoryGuard`: monitors the memory of this node, and delays writes while garbage fills it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lally_domain::{
    Eviction, Key, Liveness, MemoryState, MemoryUse, NodeInfo, Phase, Pressure, QuorumSpec, Record,
    Throttle, Timestamp, has_majority_up,
};
use lally_ports::{Channel, ClientError, Command, KeyScope, Lookups, Message};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::peers::membership::Membership;
use crate::runtime::live_settings::LiveSettings;
use crate::shard::shard::{Request, Shard};
use crate::storage::keyspace::Keyspace;

use super::evictor::Evictor;

/// How often the memory is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the memory is checked while eviction is on.
const EVICTION_INTERVAL: Duration = Duration::from_millis(100);

/// How often a delayed write retries.
const RETRY_AFTER: Duration = Duration::from_millis(5);

/// The longest delay of a write while the memory [overflows](Pressure::Overflowing) and a majority is up. That is
/// enough to mark a node for a full resync and drop the tombstones.
const MAX_WRITE_STALL: Duration = Duration::from_secs(120);

/// How long a refused or delayed write decides the [state](MemoryGuard::state).
const REMEMBERED_FOR: Duration = Duration::from_secs(10);

/// How many bytes of keys that were read here are sent to the primary at a time.
const MAX_READ_BYTES: usize = 128 * 1_024;

pub(crate) struct MemoryGuard {
    store: Arc<Keyspace>,
    live: Arc<LiveSettings>,
    membership: Arc<Membership>,
    pub(crate) evictor: Evictor,
    /// The smallest `max_memory` of the other nodes that are up.
    least_limit: AtomicU64,
    throttle: Mutex<Throttle>,
    began: Instant,
    /// Notified by writes while memory is [short](Pressure::Short).
    pub(crate) short: Notify,
    /// Notified by writes that wait for an eviction.
    over: Notify,
    troubles: Mutex<Troubles>,
    delayed: AtomicU64,
    /// The keys that this process has evicted in a partitioned cluster.
    evicted: AtomicU64,
    /// Hits and misses of the clients of this node.
    lookups: [AtomicU64; 2],
    /// Keys read on this node that are yet to be reported to the primary, and their total size in bytes.
    read: Mutex<(Vec<Key>, usize)>,
}

/// When a write was last rejected, and when one was last delayed by garbage.
#[derive(Clone, Copy, Default)]
struct Troubles {
    refused: Option<Instant>,
    delayed: Option<Instant>,
}

impl MemoryGuard {
    pub(crate) fn new(
        store: Arc<Keyspace>,
        live: Arc<LiveSettings>,
        membership: Arc<Membership>,
    ) -> Self {
        membership.announce_limit(live.limits().max_memory);
        Self {
            store,
            live,
            membership,
            evictor: Evictor::default(),
            least_limit: AtomicU64::new(u64::MAX),
            throttle: Mutex::default(),
            began: Instant::now(),
            short: Notify::new(),
            over: Notify::new(),
            troubles: Mutex::default(),
            delayed: AtomicU64::new(0),
            evicted: AtomicU64::new(0),
            lookups: Default::default(),
            read: Mutex::default(),
        }
    }

    /// The eviction policy that was set at run time, or else the configured one.
    pub(crate) fn eviction(&self) -> Eviction {
        self.store.eviction().unwrap_or_else(|| self.live.limits().eviction)
    }

    /// The memory of this node, with its own limit.
    pub(crate) fn own(&self) -> MemoryUse {
        self.store.memory(self.live.limits().max_memory)
    }

    /// The memory of this node, [with the smallest limit in the cluster](MemoryUse::shared).
    pub(crate) fn shared(&self) -> MemoryUse {
        self.own().shared(self.least_limit.load(Ordering::Relaxed), self.eviction())
    }

    /// [Delays](Self::delay) a write that needs memory, and then [checks the garbage](Self::check_garbage). Cancel safe.
    pub(crate) async fn admit(&self, timeout: Duration) -> Result<(), ClientError> {
        if self.delay(timeout).await { self.check_garbage() } else { Ok(()) }
    }

    /// Waits until a write that needs memory may begin, at most for `timeout`. Returns whether it has waited. Cancel safe.
    pub(crate) async fn delay(&self, time_limit: Duration) -> bool {
        if self.admits() {
            return false;
        }
        self.delayed.fetch_add(1, Ordering::Relaxed);
        if self.shared().pressure() >= Pressure::Crowded {
            self.troubles.lock().delayed = Some(Instant::now());
        }
        let waiting = async {
            while !self.admits() {
                sleep(RETRY_AFTER).await;
            }
        };
        Box::pin(timeout(time_limit, waiting)).await.ok();
        true
    }

    /// Rejects a delayed write if garbage [clogs](MemoryUse::is_clogged) the memory. That ends soon if a majority
    /// is up.
    pub(crate) fn check_garbage(&self) -> Result<(), ClientError> {
        match self.own() {
            memory if !memory.is_clogged() => Ok(()),
            _ if has_majority_up(&self.membership.view()) => {
                Err(ClientError::Overloaded("tombstones fill the memory"))
            }
            memory => Err(ClientError::MemoryFull { max_memory: memory.limit }),
        }
    }

    fn admits(&self) -> bool {
        let memory = self.shared();
        // Plain writes do not pass the primary, and can be faster than its evictions.
        if memory.has_reached(100) && self.may_evict() {
            self.over.notify_one();
            return false;
        }
        if memory.pressure() == Pressure::None {
            return true;
        }
        self.short.notify_one();
        self.throttle.lock().admits(memory, self.began.elapsed())
    }

    /// Waits while the memory overflows and garbage can be dropped, or until `is_over`. Returns whether it has waited. Cancel safe.
    pub(crate) async fn wait_while_overflowing(&self, is_over: impl Fn() -> bool) -> bool {
        let mut since = None;
        while self.shared().pressure() == Pressure::Overflowing
            && has_majority_up(&self.membership.view())
            && since.get_or_insert_with(Instant::now).elapsed() < MAX_WRITE_STALL
            && !is_over()
        {
            self.short.notify_one();
            self.troubles.lock().delayed = Some(Instant::now());
            Box::pin(sleep(RETRY_AFTER)).await;
        }
        since.is_some()
    }

    /// Whether eviction is on, and can be expected to find keys.
    pub(crate) fn may_evict(&self) -> bool {
        self.eviction() != Eviction::None && !self.evictor.is_stuck()
    }

    /// See [`MemoryUse::occupied`].
    pub(crate) fn occupied(&self, is_primary: bool) -> Option<u64> {
        self.own().occupied(self.may_evict(), is_primary)
    }

    /// Records a client's read of a key. If another node does the evicting, the read is reported to it shortly after.
    pub(crate) fn note_read(
        &self,
        record: &Record,
        now: Timestamp,
        is_primary: impl FnOnce() -> bool,
    ) {
        let before = record.usage();
        record.note_use(now);
        if record.usage() != before && self.eviction() != Eviction::None && !is_primary() {
            self.tell_primary_of_read(Key::of_record(record));
        }
    }

    pub(crate) fn tell_primary_of_read(&self, key: Key) {
        let (keys, bytes) = &mut *self.read.lock();
        if *bytes < MAX_READ_BYTES {
            *bytes += key.as_bytes().len() + 8;
            keys.push(key);
        }
    }

    pub(crate) fn count_evicted(&self, keys: u32) {
        self.evicted.fetch_add(keys.into(), Ordering::Relaxed);
    }

    pub(crate) fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }

    pub(crate) fn count(&self, Lookups { hits, misses }: Lookups) {
        for (all, more) in self.lookups.iter().zip([hits, misses]).filter(|(_, more)| *more > 0) {
            all.fetch_add(more, Ordering::Relaxed);
        }
    }

    /// The hits and misses [counted](Self::count) since the start.
    pub(crate) fn lookups(&self) -> Lookups {
        let [hits, misses] = self.lookups.each_ref().map(|all| all.load(Ordering::Relaxed));
        Lookups { hits, misses }
    }

    /// Records that a write was rejected.
    pub(crate) fn note_refusal(&self) {
        self.troubles.lock().refused = Some(Instant::now());
    }

    /// How many requests were delayed since the start.
    pub(crate) fn delayed(&self) -> u64 {
        self.delayed.load(Ordering::Relaxed)
    }

    /// The memory state that is reported to operators.
    pub(crate) fn state(&self) -> MemoryState {
        let Troubles { refused, delayed } = *self.troubles.lock();
        let [has_refused, has_delayed] =
            [refused, delayed].map(|at| at.is_some_and(|at| at.elapsed() < REMEMBERED_FOR));
        self.own().state(self.may_evict(), has_refused, has_delayed)
    }
}

impl Shard {
    /// Reports the state of the memory, and evicts for writes that do not pass the primary. Runs for as long as the node does.
    pub(crate) async fn run_memory_guard(self: Arc<Self>) {
        let (guard, mut reported) = (&self.memory, MemoryState::Ok);
        loop {
            let evicts = guard.eviction() != Eviction::None;
            let layout = self.membership.layout();
            let interval = if evicts || (layout.is_partitioned() && guard.own().has_reached(50)) {
                EVICTION_INTERVAL
            } else {
                CHECK_INTERVAL
            };
            timeout(interval, guard.over.notified()).await.ok();
            let view = self.membership.view();
            self.membership.announce_limit(self.live.limits().max_memory);
            let is_up = |it: &&NodeInfo| {
                it.phase == Phase::Joined && view.liveness(it.id) != Liveness::Down
            };
            let limits =
                view.peers().filter(is_up).map(|it| self.membership.peer_states().limit_of(it.id));
            guard.least_limit.store(
                limits.min().filter(|_| !layout.is_partitioned()).unwrap_or(u64::MAX),
                Ordering::Relaxed,
            );
            let (state, (read, _)) = (guard.state(), std::mem::take(&mut *guard.read.lock()));
            if state != std::mem::replace(&mut reported, state) {
                report(state, guard.own());
            }
            let Some(shards) = self.shards.upgrade() else { return };
            let mut by_shard = BTreeMap::<_, Vec<_>>::new();
            for key in read {
                by_shard.entry(layout.shard_of_key(&key)).or_default().push(key);
            }
            for (primary, keys) in
                by_shard.into_iter().filter_map(|(id, keys)| Some((shards.primary_of(id)?, keys)))
            {
                self.rpc.send(primary, Channel::Reads, Message::Read(keys));
            }
            if layout.is_partitioned() {
                shards.share_memory().await;
                continue;
            }
            let primary = self.role.view().primary;
            if primary.is_none_or(|primary| primary.node != self.rpc.me) {
                // Only the primary knows whether there are keys that expire.
                guard.evictor.set_stuck(guard.eviction().is_volatile());
            }
            if let Some(primary) =
                primary.filter(|it| evicts && it.node == self.rpc.me && guard.shared().excess() > 0)
            {
                self.evict(primary.term).await;
            }
        }
    }

    /// Triggers eviction by executing an empty batch as the primary in this term.
    pub(crate) async fn evict(self: &Arc<Self>, term: u64) {
        let deadline = self.state.long_runs.deadline(Instant::now() + self.role.timeout);
        let (command, quorum, key_scope) =
            (Command::Wait, QuorumSpec::ONE, Some(KeyScope::NoKeys.into()));
        let request =
            Request { command, quorum, deadline, trace: None, is_local: false, key_scope };
        self.run_here(&request, term).await.ok();
    }

    /// Marks keys as used because clients of another node have read them.
    pub(crate) fn note_reads_elsewhere(&self, keys: &[Key]) {
        let now = self.replica.hlc.now();
        keys.iter()
            .filter_map(|key| self.replica.store().record(key))
            .for_each(|it| it.note_use(now));
    }
}

fn report(state: MemoryState, MemoryUse { limit, live, garbage }: MemoryUse) {
    if let Some(advice) = state.advice() {
        tracing::warn!(max_memory = limit, live, garbage, "{advice}");
    } else {
        tracing::info!(max_memory = limit, live, garbage, "memory has room again");
    }
}
