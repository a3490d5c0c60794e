//! `HookChain`: calls the hooks, without letting them disturb operations.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use lally_domain::{Key, KeyedEntry, Part, Policy, Record, Timestamp, Value};
use lally_ports::{
    CallerHooks, ClientError, DeliveryStats, Effect, Hook, OpKind, Operation, Origin,
};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::queue::{HookCounts, HookQueue};

/// The time limit for all `before` calls of one operation together.
const VETO_TIMEOUT: Duration = Duration::from_millis(100);

/// The maximum number of `before` calls at a time. A call that hangs keeps its thread of the runtime's pool,
/// and the node needs this pool for its files, too.
const VETO_CALLS: usize = 64;

/// The hooks of a node, in the order of their configuration.
pub(crate) struct HookChain {
    queues: Vec<HookQueue>,
    /// Veto hooks that return immediately, and are called first. `vetoers` are the veto hooks that may take longer.
    rules: Vec<Arc<dyn Hook>>,
    vetoers: Vec<Arc<dyn Hook>>,
    /// Limits the number of `before` calls at a time.
    places: Arc<Semaphore>,
    counts: Arc<HookCounts>,
    hooks: Vec<Arc<dyn Hook>>,
    /// The policy and hooks that apply to this node's clients.
    own: Arc<CallerHooks>,
}

impl HookChain {
    /// Starts a thread for each hook that watches anything. A thread ends when the chain was dropped and
    /// its queue is empty.
    pub(crate) fn start(hooks: Vec<Arc<dyn Hook>>) -> Self {
        let counts = Arc::new(HookCounts::default());
        let may_veto = hooks.iter().filter(|hook| hook.may_veto()).cloned();
        let names = may_veto.clone().map(|hook| hook.name().to_owned()).collect();
        let (rules, vetoers) = may_veto.partition(|hook| hook.answers_at_once());
        let queues: Vec<_> =
            hooks.iter().filter_map(|hook| HookQueue::start(Arc::clone(hook), &counts)).collect();
        let places = Arc::new(Semaphore::new(VETO_CALLS));
        let own = Arc::new(CallerHooks {
            policy: Policy { rules: hooks.iter().flat_map(|hook| hook.policy().rules).collect() },
            vetoers: names,
            watches_reads: queues.iter().any(|queue| queue.wants(OpKind::Get, Origin::Client)),
        });
        Self { queues, rules, vetoers, places, counts, hooks, own }
    }

    /// The policy and hooks that apply to this node's clients, on whichever node their command batches execute.
    pub(crate) const fn own(&self) -> &Arc<CallerHooks> {
        &self.own
    }

    /// Whether the policy lets clients of this node see the value of a key.
    pub(crate) fn may_show(&self, key: &Key) -> bool {
        self.own.policy.refusal(OpKind::Get, key, None).is_none()
    }

    /// The error for a veto by the hook with this name.
    pub(crate) fn veto(&self, name: &str, reason: String) -> ClientError {
        let hook = self.hooks.iter().map(|hook| hook.name()).find(|known| *known == name);
        ClientError::Vetoed { hook: hook.unwrap_or("custom"), reason }
    }

    /// Whether no hook watches anything, so that operations need not be described.
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Whether any hook watches such operations.
    pub(crate) fn wants(&self, kind: OpKind, origin: Origin) -> bool {
        self.queues.iter().any(|queue| queue.wants(kind, origin))
    }

    /// Whether no hook may refuse anything.
    pub(crate) fn has_no_veto_hooks(&self) -> bool {
        self.own.vetoers.is_empty() && self.own.policy.rules.is_empty()
    }

    /// Checks an operation of this node's client against the policy and the veto hooks.
    pub(crate) async fn before(&self, operation: Operation) -> Result<(), ClientError> {
        check_policy(&self.own.policy, operation.kind, &operation.key, operation.value.as_ref())?;
        self.ask(&self.own.vetoers, operation).await
    }

    /// Runs the named veto hooks on a command batch's reads and pending writes. The policy was checked while it ran.
    pub(crate) async fn before_batch(
        &self,
        names: &[String],
        reads: &[(Key, bool)],
        writes: &[KeyedEntry],
    ) -> Result<(), ClientError> {
        if names.is_empty() {
            return Ok(());
        }
        if let Some(missing) = names.iter().find(|name| !self.own.vetoers.contains(name)) {
            let reason = format!("the primary has no hook {missing:?}; give it to all nodes");
            return Err(self.veto(missing, reason));
        }
        for (key, _) in reads {
            self.ask(names, read_of(key)).await?;
        }
        for write in writes {
            let operation = described(write, Origin::Client);
            self.ask(names, Operation { expires: None, version: None, ..operation }).await?;
        }
        Ok(())
    }

    async fn ask(&self, names: &[String], operation: Operation) -> Result<(), ClientError> {
        let is_named = |hook: &&Arc<dyn Hook>| names.iter().any(|name| name == hook.name());
        ask_all(self.rules.iter().filter(is_named), &operation, &self.counts)?;
        let vetoers: Vec<_> = self.vetoers.iter().filter(is_named).cloned().collect();
        if vetoers.is_empty() {
            return Ok(());
        }
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            self.counts.drops.fetch_add(1, Ordering::Relaxed);
            return Ok(());
        };
        let counts = Arc::clone(&self.counts);
        let asked = tokio::task::spawn_blocking(move || {
            let _place = place;
            ask_all(&vetoers, &operation, &counts)
        });
        if let Ok(Ok(verdict)) = tokio::time::timeout(VETO_TIMEOUT, asked).await {
            return verdict;
        }
        self.counts.drops.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Notifies the hooks of a write that took effect on this node.
    /// `total` is the number of a counter, or the string that a page belongs to.
    pub(crate) fn after_write(
        &self,
        write: &KeyedEntry,
        origin: Origin,
        total: impl FnOnce() -> Option<Value>,
    ) {
        let kind = kind_of(write);
        if self.wants(kind, origin) {
            let mut operation = described(write, origin);
            if kind == OpKind::Increment || write.entry.is_page() {
                operation.value = total();
            }
            self.after(&operation, Effect::Applied);
        }
    }

    /// Notifies the hooks of a client's read.
    pub(crate) fn after_read(&self, key: &Key, found: bool) {
        if self.own.watches_reads {
            self.after(&read_of(key), if found { Effect::Found } else { Effect::NotFound });
        }
    }

    /// Calls `before` and `after` of the hooks for a client's read of each of these keys.
    pub(crate) async fn read_all(&self, records: &[Record]) -> Result<(), ClientError> {
        if self.is_empty() && self.has_no_veto_hooks() {
            return Ok(());
        }
        for record in records {
            let key = Key::of_record(record);
            self.before(read_of(&key)).await?;
            self.after_read(&key, true);
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// The hooks that want log entries reported again during replay, and from which time on.
    pub(crate) fn resumption(&self) -> Option<Resumption> {
        let hooks = self.hooks.iter();
        let wanted = hooks.filter_map(|hook| Some((hook.resumes_from()?, Arc::clone(hook))));
        let hooks: Vec<_> = wanted.collect();
        let from = hooks.iter().map(|(from, _)| *from).min()?;
        Some(Resumption { hooks: hooks.into(), from, counts: Arc::clone(&self.counts) })
    }

    /// Lets every hook finish its work. Takes at most this long.
    pub(crate) async fn close(&self, within: Duration) {
        let deadline = Instant::now() + within;
        join_all(self.queues.iter().map(|queue| queue.stop(deadline))).await;
    }

    /// The number of calls that were dropped.
    pub(crate) fn drops(&self) -> u64 {
        self.counts.drops.load(Ordering::Relaxed)
    }

    /// The number of calls that panicked.
    pub(crate) fn panics(&self) -> u64 {
        self.counts.panics.load(Ordering::Relaxed)
    }

    /// What the hooks have delivered.
    pub(crate) fn deliveries(&self) -> Vec<DeliveryStats> {
        self.hooks.iter().filter_map(|hook| hook.deliveries()).collect()
    }

    fn after(&self, operation: &Operation, effect: Effect) {
        for queue in &self.queues {
            if queue.wants(operation.kind, operation.origin) && !queue.put(operation, effect) {
                self.counts.drops.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// Reports replayed log entries to the hooks that asked for them.
#[derive(Clone)]
pub(crate) struct Resumption {
    hooks: Arc<[(Timestamp, Arc<dyn Hook>)]>,
    /// The earliest time that any of the hooks asks for.
    from: Timestamp,
    counts: Arc<HookCounts>,
}

impl Resumption {
    /// Whether any hook wants to know about entries with this timestamp.
    pub(crate) fn includes(&self, stamp: Timestamp) -> bool {
        stamp > self.from
    }

    /// Notifies the hooks, on the calling thread, of a replayed write that this node stamped.
    pub(crate) fn tell(&self, write: &KeyedEntry) {
        let operation = described(write, Origin::Replay);
        for (from, hook) in self.hooks.iter() {
            let wants = write.entry.version.timestamp > *from
                && hook.watches(operation.kind, operation.origin);
            let call = || hook.after(&operation, Effect::Applied);
            if wants && catch_unwind(AssertUnwindSafe(call)).is_err() {
                self.counts.panics.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

fn kind_of(write: &KeyedEntry) -> OpKind {
    match write.entry.part() {
        Part::Expiry => OpKind::Expire,
        Part::Own if write.entry.value().is_some_and(Value::is_expiry) => OpKind::Expire,
        Part::Own if write.entry.is_page() => OpKind::Add,
        Part::Own if write.key.share().is_some() => OpKind::Increment,
        Part::Own if write.entry.is_tombstone() => OpKind::Remove,
        Part::Own => OpKind::Add,
    }
}

fn described(write: &KeyedEntry, origin: Origin) -> Operation {
    Operation {
        key: if write.entry.is_page() { write.key.whole() } else { write.key.cell() },
        kind: kind_of(write),
        origin,
        value: write.entry.value().filter(|value| value.is_written()).cloned(),
        expires: write.entry.until(),
        version: Some(write.entry.version),
    }
}

fn read_of(key: &Key) -> Operation {
    let (key, kind, origin) = (key.clone(), OpKind::Get, Origin::Client);
    Operation { key, kind, origin, value: None, expires: None, version: None }
}

/// Fails if a rule refuses this operation.
pub(crate) fn check_policy(
    policy: &Policy,
    kind: OpKind,
    key: &Key,
    value: Option<&Value>,
) -> Result<(), ClientError> {
    let refusal = policy.refusal(kind, key, value);
    refusal.map_or(Ok(()), |reason| Err(ClientError::Vetoed { hook: "policy", reason }))
}

fn ask_all<'a>(
    vetoers: impl IntoIterator<Item = &'a Arc<dyn Hook>>,
    operation: &Operation,
    counts: &HookCounts,
) -> Result<(), ClientError> {
    for hook in vetoers {
        match catch_unwind(AssertUnwindSafe(|| hook.before(operation))) {
            Ok(Ok(())) => {}
            Ok(Err(veto)) => {
                return Err(ClientError::Vetoed { hook: hook.name(), reason: veto.reason });
            }
            Err(_) => {
                counts.panics.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hooks::queue::QUEUE_LENGTH;
    use lally_domain::{Entry, NodeId, Timestamp, Value, Version};
    use lally_ports::Veto;
    use parking_lot::Mutex;

    #[tokio::test]
    async fn batch_runs_caller_hooks_and_is_rejected_if_one_is_missing() {
        struct RefusesReads;
        impl Hook for RefusesReads {
            fn name(&self) -> &'static str {
                "reads"
            }
            fn may_veto(&self) -> bool {
                true
            }
            fn answers_at_once(&self) -> bool {
                true
            }
            fn before(&self, operation: &Operation) -> Result<(), Veto> {
                if operation.kind == OpKind::Get {
                    Err(Veto { reason: "no".into() })
                } else {
                    Ok(())
                }
            }
        }
        let (with, without) =
            (HookChain::start(vec![Arc::new(RefusesReads)]), HookChain::start(vec![]));
        let (reads, names) = ([(Key::new("k").unwrap(), true)], &with.own().vetoers);
        let refused = Err(ClientError::Vetoed { hook: "reads", reason: "no".into() });
        assert_eq!(with.before_batch(names, &reads, &[]).await, refused);
        assert_eq!(with.before_batch(names, &[], &[]).await, Ok(()));
        assert_eq!(with.before_batch(&without.own().vetoers, &reads, &[]).await, Ok(()));
        assert!(without.before_batch(names, &[], &[]).await.is_err());
    }
    use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

    fn write(text: &str) -> KeyedEntry {
        let version = Version::new(Timestamp::from_nanos(1), NodeId::new(1));
        KeyedEntry::new(Key::new(text).unwrap(), Entry::live(version, Value::new("v")))
    }

    fn operation() -> Operation {
        let (kind, origin) = (OpKind::Add, Origin::Client);
        Operation {
            key: Key::new("k").unwrap(),
            kind,
            origin,
            value: None,
            expires: None,
            version: None,
        }
    }

    /// Blocks in its first call until the gate opens; then reports keys.
    struct Gated {
        gate: Mutex<Receiver<()>>,
        seen: SyncSender<String>,
    }

    impl Hook for Gated {
        fn name(&self) -> &'static str {
            "gated"
        }

        fn after(&self, operation: &Operation, _: Effect) {
            if operation.key.to_text() == "first" {
                self.gate.lock().recv().unwrap();
            }
            assert_ne!(operation.key.to_text(), "bad");
            self.seen.send(operation.key.to_string()).unwrap();
        }
    }

    #[test]
    fn stuck_hook_drops_and_counts_overflowing_calls() {
        let (open, gate) = sync_channel(1);
        let (seen, reports) = sync_channel(3 * QUEUE_LENGTH);
        let chain = HookChain::start(vec![Arc::new(Gated { gate: Mutex::new(gate), seen })]);
        chain.after_write(&write("first"), Origin::Client, || None);
        for _ in 0..QUEUE_LENGTH + 10 {
            chain.after_write(&write("k"), Origin::Client, || None);
        }
        let drops = chain.drops();
        // One more if the hook had not taken the first one out of its queue yet.
        assert!((10..=11).contains(&drops), "{drops}");
        open.send(()).unwrap();
        drop(chain);
        assert_eq!(reports.iter().count() as u64, QUEUE_LENGTH as u64 + 11 - drops);
    }

    #[test]
    fn hook_continues_after_panic() {
        let (_open, gate) = sync_channel(1);
        let (seen, reports) = sync_channel(8);
        let chain = HookChain::start(vec![Arc::new(Gated { gate: Mutex::new(gate), seen })]);
        chain.after_write(&write("bad"), Origin::Client, || None);
        chain.after_write(&write("good"), Origin::Client, || None);
        assert_eq!(reports.recv().unwrap(), "good");
        assert_eq!((chain.drops(), chain.panics()), (0, 1));
    }

    struct Gatekeeper(&'static str);

    impl Hook for Gatekeeper {
        fn name(&self) -> &'static str {
            "gatekeeper"
        }

        fn may_veto(&self) -> bool {
            true
        }

        fn before(&self, _: &Operation) -> Result<(), Veto> {
            match self.0 {
                "refuse" => Err(Veto { reason: "not today".into() }),
                // This avoids the panic hook, whose backtrace takes longer than a veto may.
                "panic" => std::panic::resume_unwind(Box::new("on purpose")),
                "hang" => loop {
                    std::thread::park();
                },
                _ => Ok(()),
            }
        }

        fn after(&self, _: &Operation, _: Effect) {}
    }

    /// Refuses everything, and only watches removals by clients.
    struct Rule(Mutex<Vec<Operation>>);

    impl Hook for Rule {
        fn name(&self) -> &'static str {
            "rule"
        }

        fn may_veto(&self) -> bool {
            true
        }

        fn answers_at_once(&self) -> bool {
            true
        }

        fn before(&self, _: &Operation) -> Result<(), Veto> {
            Err(Veto { reason: "never".into() })
        }

        fn watches(&self, kind: OpKind, origin: Origin) -> bool {
            kind == OpKind::Remove && origin != Origin::Sync
        }

        fn after(&self, operation: &Operation, _: Effect) {
            self.0.lock().push(operation.clone());
        }

        fn resumes_from(&self) -> Option<Timestamp> {
            Some(Timestamp::from_nanos(10))
        }
    }

    fn removal(at: u64) -> KeyedEntry {
        let version = Version::new(Timestamp::from_nanos(at), NodeId::new(1));
        KeyedEntry::new(Key::new("k").unwrap(), Entry::tombstone(version))
    }

    #[tokio::test]
    async fn immediate_veto_hook_runs_even_if_other_hooks_hang() {
        let chain = HookChain::start(vec![Arc::new(Rule(Mutex::default()))]);
        let _taken = Arc::clone(&chain.places).acquire_many_owned(64).await.unwrap();
        let refused = chain.before(operation()).await.unwrap_err();
        assert_eq!(refused.to_string(), "refused by the rule hook: never");
        assert_eq!((chain.drops(), chain.panics()), (0, 0));
    }

    #[tokio::test]
    async fn hook_gets_only_watched_operations_and_drains_on_close() {
        let rule = Arc::new(Rule(Mutex::default()));
        let chain = HookChain::start(vec![Arc::clone(&rule) as _]);
        chain.after_write(&write("k"), Origin::Client, || None);
        chain.after_read(&Key::new("k").unwrap(), true);
        chain.after_write(&removal(1), Origin::Sync, || None);
        for at in 0..100 {
            chain.after_write(&removal(at), Origin::Client, || None);
        }
        chain.close(Duration::from_secs(5)).await;
        assert_eq!(rule.0.lock().len(), 100);
    }

    #[test]
    fn resuming_hook_gets_log_entries_after_its_resume_time() {
        let rule = Arc::new(Rule(Mutex::default()));
        let resumption = HookChain::start(vec![Arc::clone(&rule) as _]).resumption();
        let resumption = resumption.unwrap();
        assert!(!resumption.includes(Timestamp::from_nanos(10)));
        for at in [9, 10, 11] {
            resumption.tell(&removal(at));
        }
        resumption.tell(&write("not watched"));
        let heard = rule.0.lock().clone();
        assert_eq!(heard.len(), 1);
        assert_eq!(heard[0].origin, Origin::Replay);
        assert!(HookChain::start(Vec::new()).resumption().is_none());
    }

    #[tokio::test]
    async fn veto_reason_reaches_client() {
        let chain = HookChain::start(vec![Arc::new(Gatekeeper("refuse"))]);
        let refused = chain.before(operation()).await.unwrap_err();
        assert_eq!(refused.to_string(), "refused by the gatekeeper hook: not today");
    }

    #[tokio::test]
    async fn panicking_veto_hook_is_skipped() {
        let chain = HookChain::start(vec![Arc::new(Gatekeeper("panic"))]);
        assert_eq!(chain.before(operation()).await, Ok(()));
        assert_eq!((chain.drops(), chain.panics()), (0, 1));
    }

    #[test]
    fn hung_veto_hook_is_skipped_after_timeout() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let chain = HookChain::start(vec![Arc::new(Gatekeeper("hang"))]);
        assert_eq!(runtime.block_on(chain.before(operation())), Ok(()));
        assert_eq!((chain.drops(), chain.panics()), (1, 0));
        // However many calls hang, they do not use up the threads of the pool.
        let many = (0..2 * VETO_CALLS).map(|_| chain.before(operation()));
        let passed = runtime.block_on(join_all(many));
        assert!(passed.iter().all(Result::is_ok));
        assert_eq!(chain.places.available_permits(), 0);
        runtime.shutdown_background();
    }
}
