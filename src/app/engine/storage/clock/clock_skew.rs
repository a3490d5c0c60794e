//! `ClockSkew`: compares this node's clocks with those of the other nodes, and corrects the node clock.
//!
//! [`ClockDiscipline`] decides how. A node whose system clock is wrong follows the time of its cluster, and
//! logs this. After a start, writes wait until the clocks have been compared once. Until then, the node only
//! knows its system clock, which may be wrong.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lally_domain::{
    ClockDiscipline, ClockRound, ClockSample, Correction, Liveness, NodeId, Phase,
    exclude_joining_nodes,
};
use lally_ports::{Clock, Peer, PeerTransport};
use parking_lot::Mutex;

use crate::peers::membership::Membership;

use super::clock_corrector::ClockCorrector;
use super::hybrid_clock::{DurableHybridClock, Pause};
use super::node_clock::NodeClock;

/// How often the peers' clocks are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The retry delay if no peer has responded.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Timeout for an answer. Slower answers say little about a clock.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Compares the clocks of the nodes with those of this node.
pub(crate) struct ClockSkew {
    membership: Arc<Membership>,
    transport: Arc<dyn PeerTransport>,
    clock: Arc<NodeClock>,
    hlc: Arc<DurableHybridClock>,
    corrector: ClockCorrector,
    max_drift_ns: u64,
    /// The offset of each system clock from this node's, in nanoseconds, for the nodes that answered last.
    offsets: Mutex<Vec<(NodeId, i64)>>,
}

impl ClockSkew {
    pub(crate) fn new(
        membership: Arc<Membership>,
        transport: Arc<dyn PeerTransport>,
        clock: Arc<NodeClock>,
        hlc: Arc<DurableHybridClock>,
        corrector: ClockCorrector,
        max_drift: Duration,
    ) -> Self {
        let max_drift_ns = u64::try_from(max_drift.as_nanos()).unwrap_or(u64::MAX);
        let offsets = Mutex::default();
        Self { membership, transport, clock, hlc, corrector, max_drift_ns, offsets }
    }

    /// Makes writes wait until [`run`](Self::run) has compared the clocks for the first time.
    pub(crate) fn pause(&self) -> Option<Pause> {
        self.hlc.try_pause()
    }

    /// Compares the clocks for as long as the node runs.
    pub(crate) async fn run(&self, mut until_compared: Option<Pause>) {
        let mut discipline = ClockDiscipline::new(self.max_drift_ns);
        let mut was_right = true;
        let mut membership = self.membership.changes();
        loop {
            let view = self.membership.view();
            // At the start, no node is known to be up.
            let is_up = |id| until_compared.is_some() || view.liveness(id) != Liveness::Down;
            let asked = view.peers().filter(|node| is_up(node.id)).map(Peer::from).collect();
            let mut samples = self.ask_all(asked).await;
            if samples.is_empty() && !view.has_joined() {
                // A new node has no peers yet. Its clock may be wrong, so writes keep waiting.
                tokio::time::timeout(RETRY_DELAY, membership.changed()).await.ok();
                continue;
            }
            let mut own = self.clock.reading();
            let has_joined = |id| view.get(id).is_some_and(|node| node.phase == Phase::Joined);
            exclude_joining_nodes(&mut own, view.has_joined(), &mut samples, has_joined);
            let is_alone = view.others().all(|(node, _)| node.is_forgotten());
            let correction = discipline.correct(&ClockRound {
                me: view.me().id,
                own,
                samples: &samples,
                is_alone,
                nodes: view.replicas().count(),
                uptime: self.clock.uptime(),
            });
            self.clock.expect_jump(discipline.expected_jump_ns(self.clock.uptime()));
            self.apply_correction(correction, until_compared.take()).await;
            self.clock.settle();
            was_right = self.log_clock_status(was_right);
            let is_unknown = !is_alone && samples.is_empty();
            tokio::time::sleep(if is_unknown { RETRY_DELAY } else { POLL_INTERVAL }).await;
        }
    }

    /// The offset of a node's system clock from this node's, in milliseconds, if it answered recently.
    pub(crate) fn offset_ms(&self, node: NodeId) -> Option<i64> {
        let offsets = self.offsets.lock();
        offsets.iter().find(|(id, _)| *id == node).map(|(_, offset_ns)| offset_ns / 1_000_000)
    }

    async fn apply_correction(&self, correction: Correction, pause: Option<Pause>) {
        match correction {
            Correction::Slew(by_ns) => self.clock.correct(by_ns),
            Correction::Step(by_ns) => self.corrector.step(by_ns),
            Correction::SetBack(by_ns) => {
                tracing::warn!(by_ms = by_ns / 1_000_000, "node clock set back");
                self.corrector.begin(by_ns, pause).await;
            }
        }
        self.corrector.finish().await;
    }

    async fn ask_all(&self, peers: Vec<Peer>) -> Vec<ClockSample> {
        let answers = join_all(peers.into_iter().map(|peer| self.ask(peer))).await;
        let samples: Vec<ClockSample> = answers.into_iter().flatten().collect();
        let deviation = self.clock.reading().deviation_ns();
        let offset =
            |sample: &ClockSample| (sample.peer, sample.system_ns.saturating_sub(deviation));
        *self.offsets.lock() = samples.iter().map(offset).collect();
        samples
    }

    async fn ask(&self, peer: Peer) -> Option<ClockSample> {
        let asked = self.clock.now();
        let theirs = self.transport.clocks(&peer, RESPONSE_TIMEOUT).await.ok()?;
        self.membership.peer_states().note_heard(peer.id);
        Some(ClockSample::measure(peer.id, asked, &theirs, self.clock.now()))
    }

    /// Logs when the system clock becomes wrong or correct again. Returns whether it is correct.
    fn log_clock_status(&self, was_right: bool) -> bool {
        let ahead_ns = self.clock.reading().deviation_ns();
        let is_right = ahead_ns.unsigned_abs() <= self.max_drift_ns;
        if was_right && !is_right {
            tracing::warn!(
                ahead_ms = ahead_ns / 1_000_000,
                "system clock differs from cluster time; check NTP"
            );
        } else if !was_right && is_right {
            tracing::info!("system clock agrees with cluster time again");
        }
        is_right
    }
}
