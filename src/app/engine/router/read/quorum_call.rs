//! Asks replicas until a quorum is decided: as many at once as it needs, one more if those are slow, and none
//! after the deadline.
//!
//! This is only the waiting, which reads and the write-backs of confirmed reads share. The quorums in
//! `domain` decide whom to ask, and when it is enough.

use lally_domain::{NodeId, Progress};
use tokio::time::Instant;

use crate::runtime::settings::UNREACHABLE_GRACE;

/// A quorum that is reached by asking replicas one by one.
pub(crate) trait QuorumCall {
    /// Whether enough replicas have answered, may still do so, or can no longer do so.
    fn progress(&self) -> Progress;

    /// The number of replicas that were asked and have not answered.
    fn outstanding(&self) -> usize;

    /// The next replica to ask; `None` if those asked are enough.
    fn next_to_ask(&mut self) -> Option<NodeId>;

    /// Picks one more replica than the quorum needs, for a hedged request.
    fn ask_one_more(&mut self) -> Option<NodeId>;

    /// Asks a replica. Returns when it is worth asking another one as well; `None` if this one could not be asked.
    fn ask(&mut self, node: NodeId) -> Option<Instant>;

    /// Waits for an answer and records it. Returns `false` if none is expected. Cancel safe.
    fn take_reply(&mut self) -> impl Future<Output = bool> + Send;
}

/// Asks and collects answers until the quorum is decided, at most until `deadline`. Cancel safe.
pub(crate) async fn decide(asking: &mut impl QuorumCall, deadline: Instant) {
    let mut hedge_at = ask_as_needed(asking).unwrap_or(deadline);
    let mut hopeless_since = None;
    loop {
        let mut until = deadline;
        match asking.progress() {
            Progress::Met => return,
            Progress::Unreachable if asking.outstanding() == 0 => return,
            Progress::Unreachable => {
                let since = *hopeless_since.get_or_insert_with(Instant::now);
                until = deadline.min(since + UNREACHABLE_GRACE);
            }
            Progress::Pending => {}
        }
        tokio::select! {
            biased; // What has arrived by the deadline counts.
            true = asking.take_reply() => {
                if let Some(later) = ask_as_needed(asking) {
                    hedge_at = later;
                }
            }
            () = tokio::time::sleep_until(hedge_at.min(until)) => {
                if Instant::now() >= until {
                    return;
                }
                let hedge = asking.ask_one_more().and_then(|node| asking.ask(node));
                hedge_at = hedge.unwrap_or(deadline);
            }
        }
    }
}

/// Asks as many replicas as the quorum needs. Returns when to send a hedged request, based on the slowest one.
fn ask_as_needed(asking: &mut impl QuorumCall) -> Option<Instant> {
    let mut hedge_at = None;
    while let Some(node) = asking.next_to_ask() {
        hedge_at = hedge_at.max(asking.ask(node));
    }
    hedge_at
}
