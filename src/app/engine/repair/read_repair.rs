//! `ReadRepair`: sends the newest entry to replicas that a read found to be behind.
//!
//! Each key has only one repair at a time. So a popular key that is behind is repaired once, not once per
//! read. The number of keys is limited, too. A read that must know whether a replica has the entry does not
//! wait for its turn. It calls [`ReadRepair::repair_one`].

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lally_domain::{Key, KeyState, KeyedEntry, NodeId, TraceContext};
use lally_ports::{Origin, Peer, PeerCall, PeerTransport};
use parking_lot::Mutex;

use crate::peers::membership::Membership;
use crate::storage::replica::Replica;

use super::hinted_handoff::HintedHandoff;

/// The maximum number of keys under repair at a time. A read that finds more does not repair them, but
/// the next read may.
const MAX_KEYS: usize = 256;

pub(crate) struct ReadRepair {
    membership: Arc<Membership>,
    transport: Arc<dyn PeerTransport>,
    replica: Arc<Replica>,
    handoff: Arc<HintedHandoff>,
    peer_timeout: Duration,
    under_repair: Mutex<HashSet<Key>>,
    repaired: AtomicU64,
}

impl ReadRepair {
    pub(crate) fn new(
        membership: Arc<Membership>,
        transport: Arc<dyn PeerTransport>,
        replica: Arc<Replica>,
        handoff: Arc<HintedHandoff>,
        peer_timeout: Duration,
    ) -> Self {
        Self {
            membership,
            transport,
            replica,
            handoff,
            peer_timeout,
            under_repair: Mutex::default(),
            repaired: AtomicU64::new(0),
        }
    }

    /// Entries sent since the start.
    pub(crate) fn repaired(&self) -> u64 {
        self.repaired.load(Ordering::Relaxed)
    }

    /// Sends the newest state of a key to these replicas. Not cancel safe: it may apply an entry to this node.
    pub(crate) async fn repair(
        &self,
        (key, newest): (&Key, &KeyState),
        behind: Vec<NodeId>,
        trace: Option<TraceContext>,
    ) {
        let Some(_turn) = self.begin(key) else { return };
        for node in behind {
            self.repair_one((key, newest.clone()), node, trace).await;
        }
    }

    /// Sends the newest state of a key to one replica. Returns whether it now holds that, or something newer. Not
    /// cancel safe, like [`repair`](Self::repair).
    pub(crate) async fn repair_one(
        &self,
        (key, newest): (&Key, KeyState),
        node: NodeId,
        trace: Option<TraceContext>,
    ) -> bool {
        let view = self.membership.view();
        for entry in newest.into_keyed(key) {
            let sent = if node == view.me().id {
                self.replica.apply(vec![entry], Origin::Repair).await.iter().all(Result::is_ok)
            } else if let Some(peer) = view.get(node) {
                self.send(&Peer::from(peer), entry, trace).await
            } else {
                false
            };
            if !sent {
                return false;
            }
            self.repaired.fetch_add(1, Ordering::Relaxed);
        }
        true
    }

    async fn send(&self, peer: &Peer, newest: KeyedEntry, trace: Option<TraceContext>) -> bool {
        let key = newest.key.clone();
        let call = PeerCall { trace, ..self.peer_timeout.into() };
        let sent = self.transport.write(peer, newest, call).await.is_ok();
        if !sent {
            self.handoff.note(peer.id, key);
        }
        sent
    }

    fn begin(&self, key: &Key) -> Option<Turn<'_>> {
        let mut keys = self.under_repair.lock();
        let free = keys.len() < MAX_KEYS && keys.insert(key.clone());
        free.then(|| Turn { repair: self, key: key.clone() })
    }
}

/// A guard that marks a key as under repair until it is dropped.
struct Turn<'a> {
    repair: &'a ReadRepair,
    key: Key,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let keys = &self.repair.under_repair;
        keys.lock().remove(&self.key);
    }
}
