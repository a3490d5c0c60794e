//! `Announcer`: announces this node to the others, and handles their announcements.
//!
//! Records of members spread in four ways, and each is enough on its own. A node announces itself to
//! everybody it knows. A node that learns something new passes it on. A member that the failure detector
//! reports is asked, whether it is known or not. And missing members are called again and again.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::app::clock::node_clock::NodeClock;
use crate::app::membership::announcement_result::AnnouncementResult;
use crate::app::membership::members::Members;
use crate::app::membership::reachability::Reachability;
use crate::app::repair::anti_entropy::AntiEntropy;
use crate::app::repair::hinted_handoff::HintedHandoff;
use crate::domain::{
    CannotForget, ClusterRelation, Forgotten, Liveness, Member, MemberView, NodeId, Phase, SeedsMet,
};
use crate::ports::{
    Announcement, Clock, FailureDetector, HandshakeError, LivenessChange, MetadataStore, Peer,
    PeerError, PeerTransport,
};

const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often members that are down or behind, and seeds that were never reached, are called.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);

/// How long others may have a later horizon before this node concludes that it was not asked.
const BEHIND_FOR: Duration = Duration::from_secs(30);

/// If a pause took this much longer than it should, the process or its machine was suspended. The others may
/// have dropped tombstones without this node.
const SUSPENDED_FOR: Duration = Duration::from_secs(10);

/// How often this node checks for that afterwards.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An address of a seed, and who answered there.
pub(crate) type SeedCall = (String, Result<Member, PeerError>);

pub(crate) struct Announcer {
    pub(crate) members: Arc<Members>,
    pub(crate) transport: Arc<dyn PeerTransport>,
    pub(crate) detector: Arc<dyn FailureDetector>,
    pub(crate) metadata: Arc<dyn MetadataStore>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) handoff: Arc<HintedHandoff>,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) reachability: Reachability,
}

impl Announcer {
    /// Announces this node at `addr`. Returns who answered.
    pub(crate) async fn announce_to(&self, addr: &str) -> Result<Member, PeerError> {
        let ours = Announcement { called: addr.to_owned(), ..self.members.announcement() };
        let theirs = self.transport.announce(addr, ours, ANNOUNCE_TIMEOUT).await?;
        let sender = theirs.sender.clone();
        self.merge_announcement(theirs, Some(addr))?;
        if sender.grpc_addr == addr {
            self.reachability.note_reached(&sender);
        }
        Ok(sender)
    }

    /// Announces this node at every address that a seed resolves to now, except its own. Returns who answered.
    pub(crate) async fn announce_to_seed(&self, seed: &str) -> Vec<SeedCall> {
        let me = self.members.view().me().grpc_addr.clone();
        let myself = || Err(HandshakeError::Myself.into());
        let calls = self.transport.resolve(seed).await.into_iter().map(|addr| async {
            let outcome = if addr == me { myself() } else { self.announce_to(&addr).await };
            // A node may be unable to reach itself by its own name. But no other node
            // may have that name.
            let is_refused = matches!(outcome, Err(PeerError::Refused(_)));
            let is_mine = seed == me && outcome.is_err() && !is_refused;
            (addr, if is_mine { myself() } else { outcome })
        });
        join_all(calls).await
    }

    /// Announces this node to every member that is not known to be down.
    pub(crate) async fn announce_to_all(&self) {
        let view = self.members.view();
        let up = view.peers().filter(|m| view.liveness(m.id) != Liveness::Down);
        join_all(up.map(|member| async {
            if let Err(error) = self.announce_to(&member.grpc_addr).await {
                tracing::debug!(peer = %member.id, %error, "announcement failed");
            }
        }))
        .await;
    }

    /// Handles the announcement of a node that called.
    pub(crate) fn receive(&self, theirs: Announcement) -> Result<(), HandshakeError> {
        let (sender, called) = (theirs.sender.clone(), theirs.called.clone());
        self.merge_announcement(theirs, None)?;
        if called.is_empty() || called == self.members.view().me().grpc_addr {
            self.reachability.note_caller(sender.id);
        }
        // A new member is called at once. This makes sure that it is called again if
        // that call fails.
        if self.reachability.needs_callback(&sender) {
            self.members.peer_states().note_unconfirmed_addr(sender.grpc_addr);
        }
        Ok(())
    }

    /// Looks for members that are believed to be down, for seeds that are not known as members, and for
    /// members that a joining one has mentioned. Perhaps only this node knows of them, or they do not know of
    /// this node. Runs for as long as the node does.
    pub(crate) async fn run_searching(&self, seeds: &[String]) {
        let mut met = SeedsMet::default();
        let mut was_away: Option<Instant> = None;
        loop {
            let is_back = was_away.is_some_and(|since| since.elapsed() < BEHIND_FOR);
            let (pause, patience) = if is_back {
                (CHECK_INTERVAL, Duration::ZERO)
            } else {
                (SEARCH_INTERVAL, BEHIND_FOR)
            };
            let began = self.clock.now();
            tokio::time::sleep(pause).await;
            // Not measured by the runtime's timer, which stops while the machine is suspended.
            let passed = Duration::from_nanos(self.clock.now().nanos_after(began));
            if passed >= pause + SUSPENDED_FOR {
                tracing::warn!(seconds = passed.as_secs(), "this process was suspended");
                was_away = Some(Instant::now());
                continue;
            }
            if self.members.rejoin_if_behind(patience) {
                tracing::warn!(
                    "other members dropped tombstones without this node; rejoining the cluster"
                );
                self.detector.reannounce(self.members.view().me());
            }
            let listed = join_all(seeds.iter().map(|seed| self.transport.resolve(seed))).await;
            let known = self.members.view();
            let down = known.peers().filter(|member| known.liveness(member.id) == Liveness::Down);
            // A member that has not dropped its tombstones may have missed that others did.
            let horizon = |id| self.members.peer_states().horizon_of(id);
            let behind = known.peers().filter(|member| {
                known.liveness(member.id) == Liveness::Alive
                    && member.phase == Phase::Joined
                    && horizon(member.id) < self.members.horizon()
            });
            let mut missing = met.unmet(listed.into_iter().flatten().collect(), &known);
            missing.extend(down.chain(behind).map(|member| member.grpc_addr.clone()));
            missing.extend(self.members.peer_states().take_unconfirmed_addrs());
            let found = join_all(missing.iter().map(|addr| self.probe_address(addr, &known))).await;
            for (addr, found) in missing.iter().zip(found) {
                if let Some(found) = found {
                    met.note(addr, found);
                }
            }
        }
    }

    /// The member at an address, if there is one.
    async fn probe_address(&self, addr: &str, known: &MemberView) -> Option<Member> {
        match self.announce_to(addr).await {
            Ok(found) => {
                warn_about_duplicate(known, &found);
                return Some(found);
            }
            Err(PeerError::Refused(HandshakeError::Myself)) => return Some(known.me().clone()),
            Err(PeerError::Refused(reason)) => {
                tracing::warn!(addr, %reason, "refused by the node at this address");
            }
            Err(error) => tracing::debug!(addr, %error, "no node found at this address"),
        }
        None
    }

    fn merge_announcement(
        &self,
        theirs: Announcement,
        dialled: Option<&str>,
    ) -> Result<(), HandshakeError> {
        self.members.check_sender(&theirs)?;
        // This error is for a node that called. If a node has answered, the error would
        // be about this one.
        if dialled.is_none()
            && let Some(addr) = self.members.view().duplicate_of(&theirs.sender)
        {
            return Err(HandshakeError::SameIdentity { addr: addr.to_owned() });
        }
        let sender = theirs.sender.clone();
        let taken = self.members.merge_announcement(theirs, dialled);
        self.act_on(taken, &sender);
        Ok(())
    }

    /// Saves and spreads changed records until the node stops. A save is never interrupted. Otherwise it
    /// could end after the last one, and undo it.
    pub(crate) async fn run_spreading(&self, stopped: impl Future<Output = ()>) {
        let mut changes = self.members.changes();
        let mut stopped = std::pin::pin!(stopped);
        loop {
            tokio::select! {
                biased;
                () = &mut stopped => return,
                news = changes.changed() => if news.is_err() { return },
            }
            self.save().await;
            self.announce_to_all().await;
        }
    }

    /// Handles the reports of the failure detector, for as long as the node runs.
    pub(crate) async fn run_detection(&self) {
        while let Some(change) = self.detector.next_change().await {
            self.detected(change).await;
        }
    }

    /// Saves which members this node knows.
    pub(crate) async fn save(&self) {
        if let Err(error) = self.members.save_to(self.metadata.as_ref()).await {
            tracing::error!(%error, "cannot save the member list; a restart may need a seed node");
        }
    }

    /// Removes a member that is down and will not come back, and saves that. The removal spreads like
    /// any other record.
    pub(crate) async fn forget(&self, id: NodeId) -> Result<Forgotten, CannotForget> {
        let forgotten = self.members.forget(id)?;
        if let Forgotten::Now(member) = &forgotten {
            tracing::warn!(peer = %id, addr = %member.grpc_addr, "member forgotten");
            self.disconnect(member);
        }
        // Also if it was forgotten before, because that save may have failed.
        self.save().await;
        Ok(forgotten)
    }

    /// Stops calling a member that has left, and drops what was kept for it. It compares its data when it is back.
    fn disconnect(&self, member: &Member) {
        self.handoff.drop_hints(member.id);
        self.detector.unwatch(member);
        self.transport.release(&Peer::from(member));
    }

    async fn detected(&self, change: LivenessChange) {
        let news = self.members.set_liveness(change.id, change.generation, change.liveness);
        let view = self.members.view();
        let known = view.get(change.id).map(|member| member.generation);
        if news {
            tracing::info!(peer = %change.id, addr = %change.grpc_addr, liveness = ?change.liveness,
                "member liveness changed");
        }
        if change.liveness != Liveness::Alive {
            return;
        }
        self.members.peer_states().note_heard(change.id);
        // A member that was forgotten but is up has to be told.
        let left = view.get(change.id).is_some_and(|member| member.phase == Phase::Left);
        // It is alive, and was unknown here in this generation or thought to be down. Either side
        // may have missed an announcement of the other.
        if news || left || known.is_none_or(|generation| generation < change.generation) {
            if let Err(error) = self.announce_to(&change.grpc_addr).await {
                tracing::debug!(peer = %change.id, %error, "announcement failed");
            }
            self.handoff.wake();
            self.anti_entropy.request(change.id);
        }
    }

    fn act_on(&self, taken: AnnouncementResult, sender: &Member) {
        let (peer, addr) = (sender.id, &sender.grpc_addr);
        match taken.meeting {
            Some(ClusterRelation::JoinTheirs) => {
                tracing::warn!(%peer, addr, "found a separate cluster with the same name; joining it");
            }
            Some(ClusterRelation::AwaitTheirs) => {
                tracing::warn!(%peer, addr, "found a separate cluster with the same name; it has to join this one");
            }
            Some(ClusterRelation::SameCluster) | None => {}
        }
        for member in taken.appeared {
            tracing::info!(peer = %member.id, addr = %member.grpc_addr, phase = ?member.phase,
                generation = member.generation, "member appeared");
            if member.phase == Phase::Left {
                self.disconnect(&member);
            } else {
                self.detector.watch(&member);
            }
            self.compare_if_joined(&member);
        }
        for member in taken.advanced {
            tracing::info!(peer = %member.id, phase = ?member.phase, "member changed phase");
            if member.phase == Phase::Left {
                self.disconnect(&member);
            }
            self.compare_if_joined(&member);
        }
        for member in taken.replaced {
            tracing::info!(peer = %member.id, addr = %member.grpc_addr, by = %peer,
                "member replaced at its address");
            self.disconnect(&member);
        }
        if let Some(id) = taken.returned {
            // It counts as up now. The detector has to say so again if it is not.
            if let Some(member) = self.members.view().get(id).filter(|m| m.phase != Phase::Left) {
                self.detector.watch(member);
            }
            self.anti_entropy.request(id);
            self.handoff.wake();
        }
        if taken.later_phase_seen {
            tracing::warn!("other members thought that this node had left; announcing it again");
        }
        if taken.later_generation_seen {
            tracing::warn!(
                "the data directory is an old copy, or the cluster has forgotten this node; rejoining the cluster"
            );
        }
        if taken.later_horizon_seen {
            tracing::warn!(
                "tombstones were dropped while this node was away; rejoining the cluster"
            );
        }
        if taken.later_horizon_seen
            || taken.later_phase_seen
            || taken.later_generation_seen
            || taken.meeting == Some(ClusterRelation::JoinTheirs)
        {
            self.detector.reannounce(self.members.view().me());
        }
    }

    /// A joining member fetches the data itself.
    fn compare_if_joined(&self, member: &Member) {
        if member.phase == Phase::Joined {
            self.anti_entropy.request(member.id);
        }
    }
}

/// Logs an error if a member was found at an address while it was up at another one. Each of the two nodes is
/// told about the other, and joins again and again. So no data is lost and no old data is read, but these
/// nodes serve nobody.
fn warn_about_duplicate(known: &MemberView, found: &Member) {
    let up = known.liveness(found.id) == Liveness::Alive;
    if let Some(twin) = known.get(found.id).filter(|twin| up && twin.grpc_addr != found.grpc_addr) {
        tracing::error!(peer = %found.id, addr = %found.grpc_addr, also_at = %twin.grpc_addr,
            "two nodes have the same node id: one data directory is a copy of the other; stop one of them");
    }
}
