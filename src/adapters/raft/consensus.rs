//! `RaftConsensus`: starts and stops Raft on this node, and changes its voters.
//!
//! A simulation must be repeatable. So the election timeout comes from the seed, and nothing waits on the metrics of openraft.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use lally_domain::NodeId;
use lally_domain::layout::Layout;
use lally_ports::{Consensus, ConsensusError, ConsensusHost};
use openraft::{ChangeMembers, Config, EmptyNode, Raft, Snapshot, SnapshotPolicy};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

use crate::network::{Link, Message, Request, Response};
use crate::storage::{Members, RaftState, Storage, Types};
use crate::voter::{Saved, Voter, VoterId, decode, encode};

/// The heartbeat interval. It is also how long the leader waits for a reply before it resends entries.
const HEARTBEAT_MS: u64 = 400;

/// The range of the election timeout. A leader is replaced after twice this time.
const ELECTION_MS: Range<u64> = 1_000..1_800;

/// How long a node may take to reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a change of the layout or of the voters may take.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// How often the leader checks whether new voters have the log.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// [`Consensus`] by Raft.
#[derive(Default)]
pub struct RaftConsensus(Mutex<Option<Started>>);

struct Started {
    me: NodeId,
    random: SmallRng,
    host: Arc<dyn ConsensusHost>,
    /// Whether the saved state is still the one that was loaded from an earlier process.
    is_inherited: bool,
    instance: Option<Arc<Instance>>,
}

/// One run of Raft. Its tasks end when this is dropped.
struct Instance {
    voter: Arc<Voter>,
    election_ms: u64,
    has_heard_leader: AtomicBool,
    /// Held while Raft starts.
    starting: tokio::sync::Mutex<()>,
    raft: OnceLock<Raft<Types>>,
}

impl Started {
    fn stop(&mut self) {
        if let Some(instance) = self.instance.take() {
            instance.voter.stop();
        }
    }

    /// Replaces the state with that of a new voter.
    fn renew(&mut self, saved: impl FnOnce(VoterId) -> Saved) {
        self.stop();
        self.is_inherited = false;
        let id = VoterId { node: self.me.as_u64(), incarnation: self.random.random() };
        self.host.set_state(encode(&saved(id)).unwrap_or_default().into());
    }

    /// The instance for the era of the host, if this node has a state in it.
    fn instance(&mut self) -> Option<Arc<Instance>> {
        if self.host.is_old_copy() && std::mem::take(&mut self.is_inherited) {
            self.stop();
            self.host.set_state(Bytes::new());
        }
        if !self.instance.as_ref().is_some_and(|it| it.voter.is_running()) {
            self.stop();
            let era = self.host.layout_id().era();
            let saved = decode::<Saved>(&self.host.state()).filter(|it| it.era == era)?;
            self.instance = Some(Arc::new(Instance {
                voter: Voter::new(saved, self.random.random(), Arc::clone(&self.host)),
                election_ms: self.random.random_range(ELECTION_MS),
                has_heard_leader: AtomicBool::new(false),
                starting: tokio::sync::Mutex::default(),
                raft: OnceLock::new(),
            }));
        }
        self.instance.clone()
    }
}

impl Instance {
    fn members(&self) -> Members {
        self.voter.saved.lock().raft.members()
    }

    /// Starts Raft, once the other voters have had the chance to detect that this voter's state is an old copy.
    async fn start(&self) -> Option<()> {
        let _turn = self.starting.try_lock().ok().filter(|_| self.raft.get().is_none())?;
        let (voter, members) = (&self.voter, self.members());
        let greet = |to| async move {
            let link = Link { from: Arc::clone(voter), to };
            (to == voter.id || link.ask(Request::Hello, REPLY_TIMEOUT).await.is_some())
                .then_some(to)
        };
        let greetings: Vec<_> = members.voter_ids().map(greet).collect();
        let accepted = join_all(greetings).await.into_iter().flatten().collect();
        // The voters that this node remembers may all have been replaced.
        let is_accepted =
            is_majority(&members, &accepted) || self.has_heard_leader.load(Ordering::Relaxed);
        if !is_accepted || !voter.save().await {
            return None;
        }
        let config = Config {
            heartbeat_interval: HEARTBEAT_MS,
            election_timeout_min: self.election_ms,
            election_timeout_max: self.election_ms + 1,
            install_snapshot_timeout: ELECTION_MS.end,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(1),
            max_in_snapshot_log_to_keep: 1,
            max_payload_entries: 4,
            ..Config::default()
        };
        let storage = Storage(Arc::clone(voter));
        let raft = Raft::new(voter.id, config.into(), storage.clone(), storage.clone(), storage);
        self.raft.set(raft.await.ok()?).ok()
    }

    async fn respond(&self, from: VoterId, request: Request) -> Option<Response> {
        if matches!(request, Request::Append(_) | Request::Snapshot(..)) {
            self.has_heard_leader.store(true, Ordering::Relaxed);
        }
        let raft = self.raft.get()?;
        let was_removed = |last_log_id| {
            let state = &self.voter.saved.lock().raft;
            let is_absent = |members: &Members| members.membership().get_node(&from).is_none();
            state.machine.applied >= last_log_id
                && is_absent(&state.machine.members)
                && is_absent(&state.members())
        };
        Some(match request {
            Request::Hello => Response::Nothing,
            Request::Vote(it) if was_removed(it.last_log_id) => Response::Removed,
            Request::Vote(it) => Response::Vote(raft.vote(it).await.ok()?),
            Request::Append(it) => Response::Append(raft.append_entries(it).await.ok()?),
            Request::Snapshot(vote, meta, data) => {
                decode::<Layout>(&data)?;
                let snapshot = Snapshot { meta, snapshot: Box::new(Cursor::new(data)) };
                Response::Snapshot(raft.install_full_snapshot(vote, snapshot).await.ok()?.vote)
            }
        })
    }

    /// Changes the set of voters to `wanted`. Also finishes a change that was interrupted.
    async fn change_voters(&self, wanted: BTreeSet<VoterId>) -> Option<()> {
        let (raft, members) = (self.raft.get()?, self.members());
        let members = members.membership();
        // A leader that has removed itself leads for a moment longer, but must not change the voters again.
        members.get_node(&self.voter.id)?;
        let unwanted: BTreeSet<_> =
            members.learner_ids().filter(|id| !wanted.contains(id)).collect();
        if !unwanted.is_empty() {
            raft.change_membership(ChangeMembers::RemoveNodes(unwanted), false).await.ok()?;
        }
        if members.get_joint_config().iter().eq([&wanted]) {
            return Some(());
        }
        let new = &wanted - &members.voter_ids().collect();
        if new.iter().any(|id| members.get_node(id).is_none()) {
            let learners = new.iter().map(|id| (*id, EmptyNode {})).collect();
            raft.change_membership(ChangeMembers::AddNodes(learners), false).await.ok()?;
        }
        let metrics = raft.metrics();
        let has_log = |id: &VoterId| {
            metrics.borrow().replication.as_ref().and_then(|it| *it.get(id)?).is_some()
        };
        while !new.iter().all(has_log) {
            sleep(POLL_INTERVAL).await;
        }
        let voters = wanted.iter().map(|it| it.node().to_string()).collect::<Vec<_>>().join(",");
        raft.change_membership(wanted, false).await.ok()?;
        tracing::info!(voters, "voters changed");
        Some(())
    }
}

impl RaftConsensus {
    fn instance(&self) -> Option<Arc<Instance>> {
        self.0.lock().as_mut()?.instance()
    }

    fn raft(&self) -> Option<Raft<Types>> {
        self.instance()?.raft.get().cloned()
    }

    fn host(&self) -> Option<Arc<dyn ConsensusHost>> {
        self.0.lock().as_ref().map(|it| Arc::clone(&it.host))
    }

    /// Sends [`Message::Identify`] to these nodes and returns their replies.
    async fn identify(
        &self,
        nodes: &BTreeSet<NodeId>,
        enrolls: bool,
    ) -> BTreeMap<VoterId, Members> {
        let ask = |node| async move {
            let host = self.host()?;
            let message = encode(&Message::Identify { era: host.layout_id().era(), enrolls })?;
            decode::<(VoterId, Members)>(&host.send(node, message, REPLY_TIMEOUT).await?)
        };
        join_all(nodes.iter().copied().map(ask)).await.into_iter().flatten().collect()
    }
}

#[async_trait]
impl Consensus for RaftConsensus {
    fn start(&self, me: NodeId, seed: u64, host: Arc<dyn ConsensusHost>) {
        let random = SmallRng::seed_from_u64(seed);
        *self.0.lock() = Some(Started { me, random, host, is_inherited: true, instance: None });
    }

    fn stop(&self) {
        self.0.lock().take().iter_mut().for_each(Started::stop);
    }

    async fn tick(&self) {
        let Some(instance) = self.instance() else { return };
        instance.start().await;
        // The sender of the metrics is dropped after an error, and also after a panic.
        if let Some(metrics) =
            instance.raft.get().map(Raft::metrics).filter(|it| it.has_changed().is_err())
        {
            let error = metrics.borrow().running_state.as_ref().err().map(ToString::to_string);
            tracing::warn!(error, "voting on the layout failed; starting again");
            instance.voter.stop();
        }
    }

    async fn found(&self, layout: Layout) -> bool {
        let Some(host) = self.host() else { return false };
        if let Some(started) = &mut *self.0.lock() {
            started.renew(|id| Saved::new(layout.id.era(), id, RaftState::founded(id, layout)));
        }
        host.save().await
    }

    fn committed(&self) -> Option<Layout> {
        let instance = self.instance()?;
        let layout = &instance.voter.saved.lock().raft.machine.layout;
        layout.id.replaces(instance.voter.host.layout_id()).then(|| layout.clone())
    }

    async fn commit(&self, layout: Layout) -> Result<(), ConsensusError> {
        let instance = self.instance().filter(|it| it.voter.era == layout.id.era());
        let raft =
            instance.and_then(|it| it.raft.get().cloned()).ok_or(ConsensusError::Rejected)?;
        // Without a majority, the entry would stay in the log and take effect at some later time.
        if !matches!(timeout(REPLY_TIMEOUT, raft.get_read_log_id()).await, Ok(Ok(_))) {
            return Err(ConsensusError::Rejected);
        }
        match timeout(COMMIT_TIMEOUT, raft.client_write(layout)).await {
            Ok(Ok(response)) => response.data.then_some(()).ok_or(ConsensusError::Rejected),
            _ => Err(ConsensusError::TimedOut),
        }
    }

    fn is_leader(&self) -> bool {
        let Some(metrics) = self.raft().map(|it| it.metrics()) else { return false };
        let metrics = metrics.borrow();
        metrics.state.is_leader()
            && metrics.millis_since_quorum_ack.is_some_and(|it| it < 2 * ELECTION_MS.start)
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        self.instance()
            .map(|it| it.members().voter_ids().map(VoterId::node).collect())
            .unwrap_or_default()
    }

    async fn set_voters(&self, nodes: &BTreeSet<NodeId>) {
        let Some(instance) = self.instance() else { return };
        let answers = self.identify(nodes, true).await;
        let known: Vec<_> = answers.keys().copied().chain(instance.members().voter_ids()).collect();
        let wanted: Option<_> =
            nodes.iter().map(|node| known.iter().copied().find(|id| id.node() == *node)).collect();
        if let Some(wanted) = wanted.filter(|_| 2 * answers.len() > nodes.len()) {
            timeout(COMMIT_TIMEOUT, instance.change_voters(wanted)).await.ok();
        }
    }

    async fn has_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let answers = self.identify(nodes, false).await;
        let latest =
            answers.values().filter(|it| it.log_id().is_some()).max_by_key(|it| *it.log_id());
        latest.is_some_and(|members| is_majority(members, &answers.keys().copied().collect()))
    }

    async fn answer(&self, message: &[u8]) -> Option<Vec<u8>> {
        match decode(message)? {
            Message::Identify { era, enrolls } => {
                let instance = {
                    let mut started = self.0.lock();
                    let started = started.as_mut().filter(|it| it.host.layout_id().era() == era)?;
                    if enrolls && started.instance().is_none() {
                        started.renew(|id| Saved::new(era, id, RaftState::default()));
                    }
                    started.instance()?
                };
                if enrolls {
                    instance.start().await;
                }
                encode(&(instance.voter.id, instance.members()))
            }
            Message::Request(header, request) => {
                let instance = self.instance().filter(|it| it.voter.id == header.to)?;
                let mut response = None;
                if instance.voter.accept(header) {
                    response = timeout(COMMIT_TIMEOUT, instance.respond(header.from, *request))
                        .await
                        .ok()?;
                }
                let answer =
                    (instance.voter.header(header.from), response.unwrap_or(Response::Nothing));
                encode(&answer).filter(|_| instance.voter.is_running())
            }
        }
    }
}

/// Whether `some` is a majority of the voters. While the voters change, it must be a majority of both the old and
/// the new ones.
fn is_majority(members: &Members, some: &BTreeSet<VoterId>) -> bool {
    members
        .membership()
        .get_joint_config()
        .iter()
        .all(|all| 2 * all.intersection(some).count() > all.len())
}
