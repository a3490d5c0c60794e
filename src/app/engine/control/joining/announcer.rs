//! `Announcer`: announces this node to the others, and handles their announcements.
//!
//! Records of nodes spread in four ways, and each is enough on its own. A node announces itself to
//! all known peers. A node that learns something new passes it on. A node that the failure detector
//! reports is asked, whether it is known or not. And missing nodes are called again and again.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lally_domain::{
    CannotForget, ClusterRelation, ClusterView, Forgotten, Liveness, NodeId, NodeInfo, Phase,
    SeedsMet,
};
use lally_ports::{
    Announcement, Clock, FailureDetector, HandshakeError, LivenessChange, MetadataStore, Peer,
    PeerError, PeerTransport,
};
use tokio::time::Instant;

use crate::peers::announcement_result::AnnouncementResult;
use crate::peers::membership::Membership;
use crate::peers::reachability::Reachability;
use crate::repair::anti_entropy::AntiEntropy;
use crate::repair::hinted_handoff::HintedHandoff;
use crate::storage::clock::node_clock::NodeClock;

const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often nodes that are down or behind, and seeds that were never reached, are called.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);

/// How long peers may have a later GC watermark before this node concludes that it was left out.
const BEHIND_FOR: Duration = Duration::from_secs(30);

/// If a sleep overruns by this much, the process or its machine was suspended. The peers may have dropped
/// tombstones without this node.
const SUSPENDED_FOR: Duration = Duration::from_secs(10);

/// How often this node checks for dropped tombstones after it was suspended.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An address of a seed, and who answered there.
pub(crate) type SeedCall = (String, Result<NodeInfo, PeerError>);

pub(crate) struct Announcer {
    pub(crate) membership: Arc<Membership>,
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
    pub(crate) async fn announce_to(&self, addr: &str) -> Result<NodeInfo, PeerError> {
        let ours = Announcement { called: addr.to_owned(), ..self.membership.announcement() };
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
        let me = self.membership.view().me().grpc_addr.clone();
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

    /// Announces this node to every node that is not known to be down.
    pub(crate) async fn announce_to_all(&self) {
        let view = self.membership.view();
        let up = view.peers().filter(|m| view.liveness(m.id) != Liveness::Down);
        join_all(up.map(|node| async {
            if let Err(error) = self.announce_to(&node.grpc_addr).await {
                tracing::debug!(peer = %node.id, %error, "announcement failed");
            }
        }))
        .await;
    }

    /// Handles the announcement of a node that called.
    pub(crate) fn receive(&self, theirs: Announcement) -> Result<(), HandshakeError> {
        let (sender, called) = (theirs.sender.clone(), theirs.called.clone());
        self.merge_announcement(theirs, None)?;
        if called.is_empty() || called == self.membership.view().me().grpc_addr {
            self.reachability.note_caller(sender.id);
        }
        // A new node is called at once. This makes sure that it is called again if
        // that call fails.
        if self.reachability.needs_callback(&sender) {
            self.membership.peer_states().note_unconfirmed_addr(sender.grpc_addr);
        }
        Ok(())
    }

    /// Looks for nodes that are believed to be down, for seeds that are not known as peers, and for
    /// nodes that a joining one has mentioned. Perhaps only this node knows of them, or they do not know of
    /// this node. Runs for as long as the node does.
    pub(crate) async fn run_searching(&self, seeds: &[String]) {
        let mut met = SeedsMet::default();
        let mut was_away: Option<Instant> = None;
        loop {
            let is_back = was_away.is_some_and(|since| since.elapsed() < BEHIND_FOR);
            let (pause, timeout) = if is_back {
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
            if self.membership.rejoin_if_behind(timeout) {
                tracing::warn!(
                    "other nodes dropped tombstones without this node; rejoining the cluster"
                );
                self.detector.reannounce(self.membership.view().me());
            }
            let listed = join_all(seeds.iter().map(|seed| self.transport.resolve(seed))).await;
            let known = self.membership.view();
            let down = known.peers().filter(|node| known.liveness(node.id) == Liveness::Down);
            // A node that has not dropped its tombstones may have missed that others did.
            let gc_watermark = |id| self.membership.peer_states().gc_watermark_of(id);
            let behind = known.peers().filter(|node| {
                known.liveness(node.id) == Liveness::Alive
                    && node.phase == Phase::Joined
                    && gc_watermark(node.id) < self.membership.gc_watermark()
            });
            let mut missing = met.unmet(listed.into_iter().flatten().collect(), &known);
            missing.extend(down.chain(behind).map(|node| node.grpc_addr.clone()));
            missing.extend(self.membership.peer_states().take_unconfirmed_addrs());
            let found = join_all(missing.iter().map(|addr| self.probe_address(addr, &known))).await;
            for (addr, found) in missing.iter().zip(found) {
                if let Some(found) = found {
                    met.note(addr, found);
                }
            }
        }
    }

    /// Announces this node at an address. Returns the node found there, if any.
    async fn probe_address(&self, addr: &str, known: &ClusterView) -> Option<NodeInfo> {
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
        self.membership.check_sender(&theirs)?;
        // This error is for a node that called. If a node has answered, the error would
        // be about this one.
        if dialled.is_none()
            && let Some(addr) = self.membership.view().duplicate_of(&theirs.sender)
        {
            return Err(HandshakeError::SameIdentity { addr: addr.to_owned() });
        }
        let sender = theirs.sender.clone();
        let taken = self.membership.merge_announcement(theirs, dialled);
        self.act_on(taken, &sender);
        Ok(())
    }

    /// Saves and spreads changed records until the node stops. A save is never interrupted. Otherwise it
    /// could end after the last one, and undo it.
    pub(crate) async fn run_spreading(&self, stopped: impl Future<Output = ()>) {
        let mut changes = self.membership.changes();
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

    /// Saves which nodes this node knows.
    pub(crate) async fn save(&self) {
        if let Err(error) = self.membership.save_to(self.metadata.as_ref()).await {
            tracing::error!(%error, "cannot save the node list; a restart may need a seed node");
        }
    }

    /// Removes a node that is down and will not come back, and saves that. The removal spreads like
    /// any other record.
    pub(crate) async fn forget(&self, id: NodeId) -> Result<Forgotten, CannotForget> {
        let forgotten = self.membership.forget(id)?;
        if let Forgotten::Now(node) = &forgotten {
            tracing::warn!(peer = %id, addr = %node.grpc_addr, "node forgotten");
            self.disconnect(node);
        }
        // Also if it was forgotten before, because that save may have failed.
        self.save().await;
        Ok(forgotten)
    }

    /// Stops calling a node that has left, and drops what was kept for it. It compares its data when it is back.
    fn disconnect(&self, node: &NodeInfo) {
        self.handoff.drop_hints(node.id);
        self.detector.unwatch(node);
        self.transport.release(&Peer::from(node));
    }

    async fn detected(&self, change: LivenessChange) {
        let news = self.membership.set_liveness(change.id, change.generation, change.liveness);
        let view = self.membership.view();
        let known = view.get(change.id).map(|node| node.generation);
        if news {
            tracing::info!(peer = %change.id, addr = %change.grpc_addr, liveness = ?change.liveness,
                "node liveness changed");
        }
        if change.liveness != Liveness::Alive {
            return;
        }
        self.membership.peer_states().note_heard(change.id);
        // A node that was forgotten but is up has to be notified.
        let left = view.get(change.id).is_some_and(|node| node.phase == Phase::Left);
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

    fn act_on(&self, taken: AnnouncementResult, sender: &NodeInfo) {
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
        for node in taken.appeared {
            tracing::info!(peer = %node.id, addr = %node.grpc_addr, phase = ?node.phase,
                generation = node.generation, "node appeared");
            if node.phase == Phase::Left {
                self.disconnect(&node);
            } else {
                self.detector.watch(&node);
            }
            self.compare_if_joined(&node);
        }
        for node in taken.advanced {
            tracing::info!(peer = %node.id, phase = ?node.phase, "node changed phase");
            if node.phase == Phase::Left {
                self.disconnect(&node);
            }
            self.compare_if_joined(&node);
        }
        for node in taken.replaced {
            tracing::info!(peer = %node.id, addr = %node.grpc_addr, by = %peer,
                "node replaced at its address");
            self.disconnect(&node);
        }
        if let Some(id) = taken.returned {
            // It counts as up now. The detector has to say so again if it is not.
            if let Some(node) = self.membership.view().get(id).filter(|m| m.phase != Phase::Left) {
                self.detector.watch(node);
            }
            self.anti_entropy.request(id);
            self.handoff.wake();
        }
        if taken.later_phase_seen {
            tracing::warn!("other nodes thought that this node had left; announcing it again");
        }
        if taken.later_generation_seen {
            tracing::warn!(
                "the data directory is an old copy, or the cluster has forgotten this node; rejoining the cluster"
            );
        }
        if taken.later_gc_watermark_seen {
            tracing::warn!(
                "tombstones were dropped while this node was away; rejoining the cluster"
            );
        }
        if taken.later_gc_watermark_seen
            || taken.later_phase_seen
            || taken.later_generation_seen
            || taken.meeting == Some(ClusterRelation::JoinTheirs)
        {
            self.detector.reannounce(self.membership.view().me());
        }
    }

    /// Requests anti-entropy with a peer that has joined. A joining peer fetches the data itself.
    fn compare_if_joined(&self, node: &NodeInfo) {
        if node.phase == Phase::Joined {
            self.anti_entropy.request(node.id);
        }
    }
}

/// Logs an error if a node was found at one address while it was up at another. Each of the two duplicates learns
/// of the other, and rejoins repeatedly. So no data is lost and no stale data is read, but neither serves clients.
fn warn_about_duplicate(known: &ClusterView, found: &NodeInfo) {
    let up = known.liveness(found.id) == Liveness::Alive;
    if let Some(twin) = known.get(found.id).filter(|twin| up && twin.grpc_addr != found.grpc_addr) {
        tracing::error!(peer = %found.id, addr = %found.grpc_addr, also_at = %twin.grpc_addr,
            "two nodes have the same node id: one data directory is a copy of the other; stop one of them");
    }
}
