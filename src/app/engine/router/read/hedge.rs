//! `Hedge`: when a peer counts as slow, so that another one is asked too.

use std::sync::Arc;
use std::time::Duration;

use lally_domain::NodeId;
use lally_ports::PeerTransport;
use tokio::time::Instant;

/// Another peer is asked after three usual round-trip times, within these limits. It is late enough that not
/// every hiccup doubles the load, and early enough that clients do not notice a stopped peer.
const HEDGE_AFTER_MIN: Duration = Duration::from_millis(10);
pub(crate) const HEDGE_AFTER_MAX: Duration = Duration::from_millis(100);
const HEDGE_ROUND_TRIPS: u32 = 3;

#[derive(Clone)]
pub(crate) struct Hedge(pub(crate) Arc<dyn PeerTransport>);

impl Hedge {
    /// The usual round-trip time of a peer.
    pub(crate) fn round_trip(&self, peer: NodeId) -> Duration {
        self.0.round_trip(peer).unwrap_or(HEDGE_AFTER_MAX)
    }

    /// The time at which a request sent now to this peer counts as slow.
    pub(crate) fn at(&self, peer: NodeId) -> Instant {
        let usual = self.round_trip(peer) * HEDGE_ROUND_TRIPS;
        Instant::now() + usual.clamp(HEDGE_AFTER_MIN, HEDGE_AFTER_MAX)
    }
}
