//! Calls that depend on what other clients wrote a moment ago: increments, conditional writes, changes of expiry, and
//! programs.
//!
//! The node that a client calls forwards them to the home node of the data ([`home_nodes`]). The home node runs them
//! one at a time, and each call sees the writes of the previous one (`carry_out`). What they write goes to the log of
//! that node first, and then to the other replicas, while the next calls already have their turn.
//!
//! A counter consists of shares. A node adds to shares of its own only, and begins new ones after a restart, since other
//! nodes may have later versions of the old ones than its log. So no increment is lost, and none counts twice.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::app::clock::hybrid_clock::DurableHybridClock;
use crate::app::hooks::chain::HookChain;
use crate::app::membership::members::Members;
use crate::app::replica::replica::Replica;
use crate::app::runtime::live_settings::LiveSettings;
use crate::app::runtime::tasks::Tasks;
use crate::domain::{
    Key, LogRateLimiter, NodeId, QuorumSpec, TraceContext, Value, home_nodes, time_left,
};
use crate::ports::{
    Answer, ClientError, Clock, HomeAction, HomeAnswer, HomeCall, HookReport, Origin, Peer,
    PeerCall, PeerError, PeerTransport, Programs, Refusal, SeenEntries, Verdict, WaitTimes,
};

use super::carry_out::Turn;
use super::read::Reader;
use super::turns::{Turns, Waiting, Work};
use super::write::Writer;

pub(crate) type HomeResult = Result<HomeAnswer, ClientError>;

/// The maximum number of attempts for an increment, if other replicas hold a newer value of the key.
const MAX_ATTEMPTS: usize = 3;

pub(crate) struct HomeCalls {
    pub(crate) members: Arc<Members>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) hlc: Arc<DurableHybridClock>,
    pub(crate) transport: Arc<dyn PeerTransport>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) writer: Arc<Writer>,
    pub(crate) hooks: Arc<HookChain>,
    pub(crate) live: Arc<LiveSettings>,
    /// None if no adapter has them.
    pub(crate) programs: OnceLock<Arc<dyn Programs>>,
    pub(crate) tasks: Tasks,
    pub(crate) turns: Arc<Turns>,
    pub(crate) late_call_lines: Mutex<LogRateLimiter>,
}

/// What came of asking one node to carry out a call.
enum HomeCallOutcome {
    Answered(HomeResult),
    /// It may lack data, so others are asked first.
    Behind,
    /// It has not done anything.
    Failed(Option<ClientError>),
}

impl HomeCalls {
    /// Has a call carried out at the home node. If that cannot be reached or may lack data, the next one takes its place.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        work: Work,
        quorum: QuorumSpec,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> HomeResult {
        let view = self.members.view();
        if view.has_joined() && view.peers().next().is_none() {
            return self.carry_out(work, quorum, deadline, trace).await;
        }
        let mut refused = ClientError::NotReady("no member with the data answered".into());
        let mut nodes = home_nodes(&view);
        for is_last_resort in [false, true] {
            let mut behind = Vec::new();
            for node in nodes {
                let call = (work.clone(), quorum, is_last_resort);
                match self.ask_node(node, call, deadline, trace).await {
                    HomeCallOutcome::Answered(answer) => return answer,
                    HomeCallOutcome::Behind => behind.push(node),
                    HomeCallOutcome::Failed(error) => refused = error.unwrap_or(refused),
                }
            }
            nodes = behind;
        }
        Err(refused)
    }

    async fn ask_node(
        self: &Arc<Self>,
        node: NodeId,
        (work, quorum, is_last_resort): (Work, QuorumSpec, bool),
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> HomeCallOutcome {
        if node == self.members.me() {
            if self.replica.is_behind() && !is_last_resort {
                return HomeCallOutcome::Behind;
            }
            return match self.carry_out(work, quorum, deadline, trace).await {
                // Its log may be full, and that of another node not.
                Err(error)
                    if !matches!(error, ClientError::Refused(_) | ClientError::Vetoed { .. }) =>
                {
                    HomeCallOutcome::Failed(Some(error))
                }
                answer => HomeCallOutcome::Answered(answer),
            };
        }
        let Some(peer) = self.members.view().get(node).map(Peer::from) else {
            return HomeCallOutcome::Failed(None);
        };
        let timeout = deadline.saturating_duration_since(Instant::now());
        let Some(call) = self.call(&work, node, quorum, timeout) else {
            return HomeCallOutcome::Failed(None);
        };
        let call = HomeCall { is_last_resort, ..call };
        match self.transport.call(&peer, call, PeerCall { timeout, trace }).await {
            Ok(Ok(done)) => {
                self.merge_home_writes(&done, deadline).await;
                HomeCallOutcome::Answered(Ok(done))
            }
            Ok(Err(refusal)) => HomeCallOutcome::Answered(Err(refusal.into())),
            Err(PeerError::TimedOut | PeerError::Protocol(_)) => {
                HomeCallOutcome::Answered(Ok(unknown()))
            }
            Err(error) => {
                tracing::debug!(peer = %node, %error, "call not carried out by the home node");
                let is_behind = matches!(error, PeerError::Rejected(_)) && !is_last_resort;
                if is_behind { HomeCallOutcome::Behind } else { HomeCallOutcome::Failed(None) }
            }
        }
    }

    /// What the home node is asked, with what this node has seen. `None` for what no other node can do.
    fn call(
        &self,
        work: &Work,
        home: NodeId,
        quorum: QuorumSpec,
        timeout: Duration,
    ) -> Option<HomeCall> {
        let seen = |key: &Key| SeenEntries::of(key, &self.replica.view(&key.clone().into()), home);
        let (key, action, seen) = match work {
            Work::Action(key, action) => (key.clone(), action.clone(), seen(key)),
            Work::Program(program, hooks) => {
                let keys = program.keys().into_iter();
                let seen = keys.map(|key| (key.clone(), seen(&key))).collect();
                let action = HomeAction::Run(program.encode(), seen, Arc::clone(hooks));
                (placeholder_key(), action, SeenEntries::default())
            }
            Work::Again(_) => return None,
        };
        let sent = self.hlc.time().settled_now();
        Some(HomeCall { key, action, quorum, seen, timeout, sent, is_last_resort: false })
    }

    /// Merges in what the home node has written, because the client may read here next. If the log hangs, the client need
    /// not wait for it.
    async fn merge_home_writes(&self, done: &HomeAnswer, deadline: Instant) {
        if done.written.is_empty() {
            return;
        }
        let (replica, written) = (Arc::clone(&self.replica), done.written.clone());
        let (applied, is_applied) = oneshot::channel();
        self.tasks.spawn(async move {
            replica.apply(written, Origin::Replica).await;
            applied.send(()).ok();
        });
        tokio::time::timeout_at(deadline, is_applied).await.ok();
    }

    /// When a call of another node must be done. `None` if it has arrived too late.
    fn deadline_of(&self, call: &HomeCall, from: Option<NodeId>) -> Option<Instant> {
        let times = self.hlc.time().settled_now().zip(call.sent);
        let age = Duration::from_nanos(times.map_or(0, |(now, sent)| now.nanos_after(sent)));
        let left = time_left(call.timeout, age, self.hlc.max_drift());
        if !left.is_zero() {
            return Some(Instant::now() + left);
        }
        if let Some(suppressed) = self.late_call_lines.lock().try_acquire(self.hlc.time().uptime())
        {
            let peer = from.map(tracing::field::display);
            tracing::warn!(
                peer,
                ?age,
                suppressed,
                "forwarded write dropped: it arrived after its timeout, or a clock is wrong"
            );
        }
        None
    }

    /// Carries out a call of another node.
    pub(crate) async fn carry_out_for(
        self: &Arc<Self>,
        call: HomeCall,
        from: Option<NodeId>,
        trace: Option<TraceContext>,
    ) -> HomeResult {
        let Some(deadline) = self.deadline_of(&call, from) else {
            // Not a refusal: if a wrong clock is the reason, the sender must not turn to a second home node.
            return Ok(unknown());
        };
        let is_for_any = matches!(call.action, HomeAction::Deliver(_));
        if self.replica.is_behind() && !call.is_last_resort && !is_for_any {
            return Err(ClientError::NotReady("it may lack data".into()));
        }
        let (work, seen) = match call.action {
            HomeAction::Deliver(message) => {
                let count = Value::new(self.deliver(&message).to_string());
                let answer = Answer { value: Some(count), ..unknown().answer };
                return Ok(HomeAnswer { answer, ..unknown() });
            }
            HomeAction::Run(program, seen, hooks) => {
                let program = self.programs.get().and_then(|programs| programs.decode(&program));
                let unknown = || {
                    ClientError::NotReady("it cannot decode the forwarded Redis commands".into())
                };
                (Work::Program(program.ok_or_else(unknown)?, hooks), seen)
            }
            action => (Work::Action(call.key.clone(), action), vec![(call.key, call.seen)]),
        };
        for (key, seen) in seen {
            let here = self.replica.view(&key.clone().into());
            let has_all = SeenEntries::of(&key, &here, self.hlc.node()).include(&seen);
            if let Some(from) = from.filter(|_| !has_all) {
                self.catch_up(&key, from, deadline, trace).await;
            }
        }
        let mut done = match self.carry_out(work, call.quorum, deadline, trace).await {
            // After an error, the sender would try the next node.
            Err(ClientError::Vetoed { hook, reason }) => {
                let veto = Some((hook.to_owned(), reason));
                HomeAnswer { for_hooks: HookReport { reads: Vec::new(), veto }, ..unknown() }
            }
            done => done?,
        };
        if done.max_bytes() > HomeCall::MAX_BYTES {
            // The entries go ahead of the answer, which must still arrive in time. Replication brings them anyway.
            let written = std::mem::take(&mut done.written);
            let timeout = deadline.saturating_duration_since(Instant::now()) / 2;
            if let Some(peer) = from.and_then(|from| self.members.view().get(from).map(Peer::from))
            {
                self.transport.push(&peer, written, timeout).await.ok();
            }
        }
        // The queue of a hook would drop that many, too.
        while done.max_bytes() > HomeCall::MAX_BYTES && !done.for_hooks.reads.is_empty() {
            done.for_hooks.reads.truncate(done.for_hooks.reads.len() / 2);
        }
        Ok(done)
    }

    /// Carries out a call on this node, whoever the home node is. Dropping the future does not stop a call that has begun.
    pub(crate) async fn carry_out(
        self: &Arc<Self>,
        work: Work,
        quorum: QuorumSpec,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> HomeResult {
        if let Work::Program(program, _) = &work {
            let read_quorum = self.live.limits().read_quorum;
            if self.fetch_all(program.as_ref(), read_quorum, deadline, trace).await
                != Verdict::Success
            {
                return Ok(unknown());
            }
        }
        let (quorum, read) = self.prepare(&work, quorum, deadline, trace).await;
        for _ in 0..MAX_ATTEMPTS {
            let (reply, answered) = oneshot::channel();
            let waiting = Waiting { work: work.clone(), quorum, deadline, trace, reply };
            let Some(turn) = self.take_turn(waiting, answered).await else { return Ok(unknown()) };
            let Turn { outcome, written, added, reads, replication } = turn?;
            let mut replicated = replication.decide().await;
            let mut again = Verdict::Success;
            if let Some((cell, newer_at)) = replicated.superseded.first() {
                match &work {
                    Work::Action(_, HomeAction::Write(..)) => {
                        return Err(Refusal::ConditionFailed.into());
                    }
                    Work::Action(..) => {
                        // The share was replaced by a value that this node does not know yet.
                        if !self.catch_up(cell, *newer_at, deadline, trace).await {
                            return Ok(unknown());
                        }
                        continue;
                    }
                    Work::Program(..) | Work::Again(_) => {
                        let (lost, how) = ((&*written, &*added), (quorum, deadline));
                        again = self.write_again(&replicated, lost, how, trace).await;
                        replicated.verdict = Verdict::Success;
                    }
                }
            }
            let verdict =
                replicated.verdict.and(again).and(read.map_or(Verdict::Success, |r| r.verdict()));
            let answer = match read.filter(|_| written.is_empty()) {
                Some(read) => Answer { expires: outcome.expires, ..read.into() },
                None => Answer {
                    verdict,
                    value: outcome.value,
                    timestamp: outcome.timestamp,
                    expires: outcome.expires,
                    required: replicated.required,
                    achieved: replicated.achieved,
                    wait_times: replicated.wait_times,
                },
            };
            let for_hooks = HookReport { reads, veto: None };
            return Ok(HomeAnswer { answer, reply: outcome.reply.into(), written, for_hooks });
        }
        Ok(unknown())
    }
}

/// The key of calls that are not about one.
pub(super) fn placeholder_key() -> Key {
    // One byte is a valid key.
    Key::new("-").unwrap_or_else(|_| unreachable!())
}

/// The call may have been carried out.
const fn unknown() -> HomeAnswer {
    const ZERO: Duration = Duration::ZERO;
    let answer = Answer {
        verdict: Verdict::Partial,
        value: None,
        timestamp: None,
        expires: None,
        required: 1,
        achieved: 0,
        wait_times: WaitTimes { hooks: ZERO, log: ZERO, peers: ZERO },
    };
    let for_hooks = HookReport { reads: Vec::new(), veto: None };
    HomeAnswer { answer, reply: Bytes::new(), written: Vec::new(), for_hooks }
}
