//! `Role`: feeds [`PrimaryRole`] with time and messages, executes what it decides, and shows the result to the write path.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use futures_util::future::join;
use lally_domain::layout::ShardId;
use lally_domain::{
    Eviction, Health, NodeId, Phase, Primary, PrimaryRole, Reason, RoleAction, RoleMessage,
    Situation, Timestamp,
};
use lally_ports::{Channel, ClientError, FailoverError, Message, Relay, Request, Response};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::shard::shard::{Failure, Shard};

/// How long an operator waits for the next primary.
const NEXT_PRIMARY_WITHIN: Duration = Duration::from_secs(5);

/// The first owner of a shard gets the role back when it has been in sync for so many times `failover_timeout`.
const GIVEN_BACK_AFTER: u32 = 10;

pub(crate) struct Role {
    /// `failover_timeout`.
    pub(crate) timeout: Duration,
    began: Instant,
    state: Mutex<State>,
    view: ArcSwap<RoleView>,
    /// Notified when the primary has changed, or whether it is ready.
    pub(crate) changed: Notify,
    /// Notified when the next tick is due earlier than planned.
    hurry: Notify,
    /// How many commands this node is running as the primary.
    busy: AtomicUsize,
}

#[derive(Default)]
struct State {
    /// Set when the node starts.
    role: Option<PrimaryRole>,
    saved_term: u64,
    is_saving: bool,
    next_tick: Option<Instant>,
    /// Former primaries, and when this node stops waiting for their answers.
    lost: BTreeMap<NodeId, Instant>,
    /// How much time for long runs was announced to the peers.
    announced_time: Duration,
    /// The last primary, if it has failed.
    failed: Option<NodeId>,
}

/// What the write path needs to know of the role.
#[derive(Debug, Clone, Default)]
pub(crate) struct RoleView {
    pub(crate) primary: Option<Primary>,
    pub(crate) is_me: bool,
    /// See [`PrimaryRole`] for these.
    pub(crate) term: u64,
    pub(crate) counts_for: Option<Primary>,
    pub(crate) is_ready: bool,
    pub(crate) is_orphan: bool,
    lease: Option<Instant>,
    stamp_limit: Option<Timestamp>,
}

impl RoleView {
    /// Whether this node is the primary in this term. Any node is in term 0.
    pub(crate) fn is_in_term(&self, term: u64) -> bool {
        // After a pause, this view may be old.
        term == 0
            || (self.is_me
                && self.term == term
                && self.lease.is_none_or(|end| Instant::now() < end))
    }

    /// Whether it also begins new commands.
    pub(crate) fn runs_commands(&self, term: u64) -> bool {
        term == 0 || (self.is_ready && self.is_in_term(term))
    }

    /// Whether it may commit entries with timestamps up to `newest`.
    pub(crate) fn may_commit(&self, term: u64, newest: Option<Timestamp>) -> bool {
        term == 0
            || (self.is_in_term(term) && self.stamp_limit.is_none_or(|limit| newest <= Some(limit)))
    }
}

/// A command of the primary, until dropped. A primary that gives up its role waits for it.
pub(crate) struct Busy<'a>(&'a AtomicUsize);

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Role {
    pub(crate) fn new(timeout: Duration, saved_term: u64) -> Self {
        Self {
            timeout,
            began: Instant::now(),
            state: Mutex::new(State { saved_term, ..State::default() }),
            view: ArcSwap::from_pointee(RoleView { term: saved_term, ..RoleView::default() }),
            changed: Notify::new(),
            hurry: Notify::new(),
            busy: AtomicUsize::new(0),
        }
    }

    pub(crate) fn view(&self) -> Guard<Arc<RoleView>> {
        self.view.load()
    }

    pub(crate) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Begins a command in this term.
    pub(crate) fn begin(&self, term: u64) -> Result<Option<Busy<'_>>, Failure> {
        if term == 0 {
            return Ok(None);
        }
        // In this order: a primary that steps down first changes the view, and then reads the count.
        self.busy.fetch_add(1, Ordering::SeqCst);
        let busy = Busy(&self.busy);
        if self.view().runs_commands(term) { Ok(Some(busy)) } else { Err(Failure::Declined) }
    }

    /// Waits until the view is as wanted. Cancel safe.
    async fn wait_until(&self, is_wanted: impl Fn(&RoleView) -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_wanted(&self.view()) {
                return;
            }
            changed.await;
        }
    }
}

impl Shard {
    /// Takes part in choosing a primary from now on. A node without peers is its own primary at once.
    pub(crate) fn start_role(self: &Arc<Self>) {
        let mut state = self.role.state.lock();
        let (situation, max_drift) =
            (self.situation(state.saved_term), self.replica.hlc.max_drift());
        let role = PrimaryRole::new(self.rpc.me, self.role.timeout, max_drift, &situation);
        state.role =
            Some(role.preferring(self.owners.iter().flatten().next().copied(), &situation));
        drop(state);
        self.step_role(PrimaryRole::tick);
    }

    /// Lets time pass, for as long as the node runs and the shard exists.
    pub(crate) async fn run_role(self: Arc<Self>) {
        let mut changes = self.membership.changes();
        let (mut invalidated, mut successor_since) = (Instant::now(), None);
        while self.role.state.lock().role.is_some() {
            self.role.state.lock().next_tick = None;
            let pause = self.step_role(|role, situation| {
                role.tick(situation);
                let successor = role.preferred_successor(situation);
                successor_since = successor.and(successor_since.or(Some(situation.now)));
                let wait = if self.gained() == 0 {
                    Duration::ZERO
                } else {
                    self.role.timeout * GIVEN_BACK_AFTER
                };
                if successor_since.is_some_and(|since| situation.now >= since + wait) {
                    role.resign(situation, Reason::Layout, successor);
                }
            });
            self.pass_hung_log();
            self.get_in_sync();
            if self.shard == ShardId::EVERYONE {
                self.expire_waiters();
                self.invalidate_while_behind(&mut invalidated);
            }
            tokio::select! {
                biased;
                () = self.role.hurry.notified() => {}
                Ok(()) = changes.changed() => self.forget_former_nodes(),
                () = sleep(pause) => {}
            }
        }
    }

    /// The shard is gone.
    pub(crate) fn end_role(&self) {
        let mut state = self.role.state.lock();
        state.role = None;
        self.role.view.store(Arc::default());
        self.end_term();
        self.role.changed.notify_waiters();
    }

    /// Records the primary that an owner has reported to this node, which is not an owner.
    pub(crate) fn note_primary(&self, from: NodeId, primary: NodeId, lost: Option<NodeId>) {
        let Some(shards) = self.shards.upgrade() else { return };
        *self.state.reported_primary.lock() = Some(primary);
        if from == primary {
            shards.avoid(primary, Duration::ZERO);
        }
        if let Some(lost) = lost {
            self.rpc.abandon_calls(lost);
        }
        shards.changed.notify_waiters();
    }

    fn forget_former_nodes(&self) {
        let view = self.membership.view();
        let has_left = |id: &NodeId| view.get(*id).is_some_and(|it| it.phase == Phase::Left);
        self.state.inbox.forget(has_left);
        self.state.outbox.forget(has_left);
        self.state.confirmations.forget(has_left);
    }

    fn situation(&self, saved_term: u64) -> Situation {
        let (view, hlc) = (self.membership.view(), &self.replica.hlc);
        let placement = self.placement(&view);
        Situation {
            now: self.role.now(),
            clock: hlc.now(),
            last_stamp: hlc.last(),
            peers: placement.receivers().map(|node| node.id).collect(),
            voters: placement.other_owners().collect(),
            is_joined: view.has_joined(),
            majority: placement.majority_in(self.live.limits().write_quorum),
            health: self.health(),
            in_sync_with: self.state.inbox.in_sync_with(),
            saved_term,
            // While the view says that it is ready, a command can begin at any moment.
            is_busy: self.role.view().is_ready || self.role.busy.load(Ordering::SeqCst) > 0,
            is_applying: self.state.inbox.is_applying(),
        }
    }

    fn health(&self) -> Health {
        let (log, timeout) = (&self.replica.log_health, self.role.timeout);
        let (waited, memory) = (log.waited(), self.memory.own());
        // A cache evicts down to the smallest limit, so no other node has more room. In a shard, one full owner stops all.
        let has_reached = |percent| {
            memory.has_reached(percent)
                && self.memory.eviction() == Eviction::None
                && self.owners.is_none()
        };
        if waited >= timeout * 9 / 10 || log.has_failed_within(timeout) || self.replica.is_full() {
            Health::Bad(Reason::Disk)
        } else if has_reached(99) {
            Health::Bad(Reason::Memory)
        } else if waited >= timeout / 4
            || self.replica.missed.any()
            || self.lifecycle.readiness().is_err()
        {
            Health::Fair
        } else if has_reached(90) {
            Health::Tight
        } else {
            Health::Good
        }
    }

    /// Passes an event to the role, and executes what follows. Returns how long the next tick may wait.
    pub(crate) fn step_role(
        self: &Arc<Self>,
        event: impl FnOnce(&mut PrimaryRole, &Situation),
    ) -> Duration {
        let mut guard = self.role.state.lock();
        let state = &mut *guard;
        let Some(role) = &mut state.role else { return self.role.timeout };
        let situation = self.situation(state.saved_term);
        event(role, &situation);
        let (actions, pause, reason) =
            (role.take_actions(), role.pause(&situation), role.last_reason());
        let is_me = role.primary().is_some_and(|primary| primary.node == self.rpc.me);
        let view = Arc::new(RoleView {
            primary: role.primary(),
            is_me,
            term: role.term(),
            counts_for: role.counts_for(),
            is_ready: role.is_ready(),
            is_orphan: role.is_orphan(&situation),
            lease: role.lease(&situation).map(|end| self.role.began + end),
            stamp_limit: role.stamp_limit(&situation),
        });
        if !role.routes().eq(self.rpc.routes.load().iter().map(|(to, relay)| (*to, *relay))) {
            self.rpc.routes.store(Arc::new(role.routes().collect()));
        }
        if is_me && view.is_ready && !self.role.view().is_ready {
            // A late write of an earlier term must not replace increments of this one.
            self.begin_new_shares();
            let cluster = self.membership.view();
            let others = cluster
                .peers()
                .map(|it| it.id)
                .filter(|id| !self.placement(&cluster).includes(*id));
            self.rpc.send_all(
                &others.collect::<Vec<_>>(),
                Channel::Control,
                Message::Primary(self.rpc.me, state.failed),
            );
        }
        let before = self.role.view.swap(Arc::clone(&view));
        self.note_change(state, (&before, &view), reason);
        for action in actions {
            self.act(action);
        }

        let total = self.state.long_runs.own_total();
        let more = total.saturating_sub(std::mem::replace(&mut state.announced_time, total));
        // In a partitioned cluster, any node may be running commands for others.
        let runs_commands = is_me || self.membership.is_partitioned();
        if runs_commands && self.shard == ShardId::EVERYONE && !more.is_zero() {
            self.rpc.send_all(&situation.peers, Channel::Control, Message::MoreTime(more));
        }
        self.membership.note_term(self.shard, view.term);
        if view.term > state.saved_term && !situation.voters.is_empty() && !state.is_saving {
            state.is_saving = true;
            self.tasks.spawn(Arc::clone(self).save_term(view.term));
        }
        let due = Instant::now() + pause;
        if state.next_tick.is_none_or(|planned| due + Duration::from_millis(2) < planned)
            && state.next_tick.replace(due).is_some()
        {
            self.role.hurry.notify_one();
        }
        pause
    }

    fn note_change(
        &self,
        state: &mut State,
        (before, view): (&RoleView, &RoleView),
        reason: Reason,
    ) {
        let (now, primary) = (Instant::now(), view.primary.map(|primary| primary.node));
        if before.is_me && before.primary != view.primary {
            self.end_term();
        }
        // A primary that gives up its role as planned still answers all calls.
        let is_lost = matches!(reason, Reason::Silent | Reason::Closed | Reason::Disk);
        if let Some(old) = before.primary.filter(|old| is_lost && Some(old.node) != primary) {
            state.lost.insert(old.node, now + self.role.timeout / 5);
            state.failed = Some(old.node).filter(|it| *it != self.rpc.me);
        } else if view.is_ready {
            state.failed = None;
        }
        state.lost.retain(|node, _| Some(*node) != primary);
        for (node, _) in state.lost.iter().filter(|(_, until)| now >= **until) {
            self.rpc.abandon_calls(*node);
        }
        state.lost.retain(|_, until| now < *until);
        let seen = |view: &RoleView| (view.primary, view.counts_for, view.is_ready, view.is_orphan);
        if seen(before) != seen(view) {
            self.shards.upgrade().iter().for_each(|it| it.changed.notify_waiters());
            self.role.changed.notify_waiters();
        }
    }

    fn act(self: &Arc<Self>, action: RoleAction) {
        let owners = self.owners.as_ref().map(tracing::field::debug);
        match action {
            RoleAction::Send { to, relay, message } => {
                let mut packet = self.rpc.packet(Channel::Control, Message::Role(message));
                packet.relay = relay.map_or(Relay::None, |_| Relay::To(to));
                self.rpc.post([relay.unwrap_or(to)].into_iter(), &packet);
                if let (RoleMessage::Beat(beat), None) = (message, relay) {
                    self.send_position(to, beat.term);
                }
            }
            RoleAction::CatchUp(peer, term) => {
                let this = Arc::clone(self);
                self.tasks.spawn_loop(async move {
                    let (has_data, has_gc_watermark) =
                        join(this.catch_up_with(peer), this.anti_entropy.has_gc_watermark_of(peer))
                            .await;
                    this.step_role(|role, situation| {
                        role.caught_up(situation, peer, term, has_data && has_gc_watermark);
                    });
                });
            }
            RoleAction::Changed(None, reason @ Reason::Layout) => {
                tracing::info!(%reason, owners, "this node gives up the role of the primary");
            }
            RoleAction::Changed(None, reason) => {
                tracing::warn!(%reason, owners, "this node gives up the role of the primary");
            }
            RoleAction::Changed(Some(Primary { node, term }), reason) => {
                let this_node = node == self.rpc.me;
                tracing::info!(primary = %node, term, this_node, %reason, owners, "new primary");
            }
        }
    }

    async fn save_term(self: Arc<Self>, term: u64) {
        let saved = self.membership.save_to(self.metadata.as_ref()).await;
        if let Err(error) = &saved {
            tracing::error!(%error, "cannot save the term; with majority quorums, this node cannot vote");
            tokio::select! {
                biased;
                () = self.tasks.stopped() => return,
                () = sleep(self.role.timeout) => {}
            }
        }
        {
            let mut state = self.role.state.lock();
            state.is_saving = false;
            state.saved_term = if saved.is_ok() { term } else { state.saved_term };
        }
        self.step_role(PrimaryRole::tick);
    }

    /// Gives up the role for good. Returns when the next primary has the data of this node, if any node can take the role.
    pub(crate) async fn step_down(self: &Arc<Self>) {
        let mut has_followers = false;
        self.step_role(|role, situation| {
            has_followers = role.has_followers(situation);
            // Alone, it still runs the commands of its last clients.
            if has_followers || !self.role.view().is_me {
                role.resign(situation, Reason::Stopping, None);
            }
        });
        if has_followers {
            self.role.wait_until(|view| !view.is_me && (view.is_ready || view.term == 0)).await;
        }
    }

    /// Gives the role to a node, or to any. Returns `false` if this node has no role to give, or that node cannot take it.
    pub(crate) fn hand_over(self: &Arc<Self>, wanted: Option<NodeId>) -> bool {
        let mut successor = None;
        self.step_role(|role, situation| {
            successor = role
                .successors(situation)
                .into_iter()
                .find(|id| wanted.is_none_or(|wanted| wanted == *id));
            if successor.is_some() {
                role.resign(situation, Reason::Requested, successor);
            }
        });
        successor.is_some()
    }

    /// See [`AdminApi::failover`](lally_ports::AdminApi::failover).
    pub(crate) async fn failover(
        self: &Arc<Self>,
        to: Option<NodeId>,
    ) -> Result<Primary, FailoverError> {
        if let Some(id) =
            to.filter(|id| *id != self.rpc.me && self.membership.view().get(*id).is_none())
        {
            return Err(FailoverError::Unknown(id));
        }
        let ready_after = async |term| {
            let is_next = |view: &RoleView| {
                view.is_ready && view.primary.is_some_and(|primary| primary.term > term)
            };
            let waited = timeout(NEXT_PRIMARY_WITHIN, self.role.wait_until(is_next)).await;
            waited.ok().and(self.role.view().primary).ok_or(ClientError::NoPrimary)
        };
        let old = ready_after(0).await?;
        if to == Some(old.node) {
            return Ok(old);
        }
        // A node that has just become ready says so in its next answer.
        for _ in 0..5 {
            let is_begun = if old.node == self.rpc.me {
                self.hand_over(to)
            } else {
                let response =
                    self.rpc.ask(old.node, Request::Failover(to), self.role.timeout).await;
                matches!(response.ok_or(ClientError::NoPrimary)?, Response::Payloads(_))
            };
            if is_begun {
                let new = ready_after(old.term).await?;
                let is_wanted = to.map_or(new.node != old.node, |to| to == new.node);
                return if is_wanted { Ok(new) } else { Err(FailoverError::NoSuccessor) };
            }
            sleep(self.role.timeout / 10).await;
        }
        Err(FailoverError::NoSuccessor)
    }
}
