//! `Links`: the two streams to one peer, for reads and for repair writes. They are separate, so that a slow disk
//! on the peer does not delay reads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lally_ports::{Peer, PeerStats};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tonic::transport::Channel;

use crate::messages::handshake::Handshake;

use super::link::Link;

pub(crate) struct Links {
    addr: String,
    is_used: AtomicBool,
    /// The gRPC connection of both links. Packets use it too.
    pub(crate) channel: Channel,
    pub(crate) reads: Link,
    pub(crate) writes: Link,
}

impl Links {
    /// Creates links over this gRPC connection. Also returns the futures that must be spawned as their tasks.
    pub(crate) fn new(
        peer: &Peer,
        channel: &Channel,
        handshake: &Handshake,
        random: &mut StdRng,
    ) -> (Self, [impl Future<Output = ()> + Send + 'static; 2]) {
        let mut open = || {
            let mut random = StdRng::seed_from_u64(random.random());
            let jitter = move |time: Duration| time.mul_f64(random.random_range(0.5..1.0));
            Link::new(peer.id, channel.clone(), handshake.clone(), jitter)
        };
        let ((reads, reading), (writes, writing)) = (open(), open());
        (
            Self {
                addr: peer.addr.clone(),
                is_used: AtomicBool::new(true),
                channel: channel.clone(),
                reads,
                writes,
            },
            [reading, writing],
        )
    }

    pub(crate) fn note_use(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// Whether the links were used since the last call of this method.
    pub(crate) fn take_use(&self) -> bool {
        self.is_used.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn addr(&self) -> &str {
        &self.addr
    }

    /// Whether these links are usable for this peer.
    pub(crate) fn connects_to(&self, peer: &Peer) -> bool {
        let links = [&self.reads, &self.writes];
        self.addr == peer.addr && links.iter().all(|link| !link.is_closed())
    }

    /// Reconnects without further delay, because the peer answered on another connection.
    pub(crate) fn reconnect_now(&self) {
        self.reads.reconnect_now();
        self.writes.reconnect_now();
    }

    pub(crate) fn stats(&self) -> PeerStats {
        let unanswered_write = self.writes.unanswered_for();
        PeerStats { unanswered_write, ..self.reads.stats() }.and(&self.writes.stats())
    }

    pub(crate) fn round_trip(&self) -> Option<Duration> {
        // Reads first, because the time of a write includes the log.
        self.reads.round_trip().or_else(|| self.writes.round_trip())
    }
}
