//! `Voter`: the identity and the state of this node in one era.
//!
//! Raft is only safe if no voter forgets what it has saved. So a node without its state gets a new id. To find old copies of a
//! disk, voters count their saves, and tell each other the counts that they have seen.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use lally_domain::NodeId;
use lally_domain::layout::LayoutId;
use lally_ports::ConsensusHost;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::storage::RaftState;

/// The first byte of the saved state and of each message. The rest is in the format of postcard.
const FORMAT: u8 = 1;

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub(super) struct VoterId {
    pub(super) node: u64,
    /// A random number. It changes when the node loses its voter state.
    pub(super) incarnation: u64,
}

impl VoterId {
    pub(super) const fn node(self) -> NodeId {
        NodeId::new(self.node)
    }
}

impl fmt::Display for VoterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:x}", self.node(), self.incarnation)
    }
}

/// How often a voter has saved its state.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct Saves {
    /// A random id, chosen each time the state is loaded.
    run: u64,
    at_start: u64,
    now: u64,
}

impl Saves {
    /// Whether the voter still has everything that it had saved at `earlier`.
    const fn follows(self, earlier: Self) -> bool {
        self.run == earlier.run || self.at_start >= earlier.now
    }
}

/// The header of each request and response between voters.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) from: VoterId,
    pub(super) to: VoterId,
    of_sender: Saves,
    of_receiver: Saves,
}

/// The persistent state of a voter.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Saved {
    pub(super) era: LayoutId,
    id: VoterId,
    saves: u64,
    seen: BTreeMap<VoterId, Saves>,
    pub(super) raft: RaftState,
}

impl Saved {
    pub(super) fn new(era: LayoutId, id: VoterId, raft: RaftState) -> Self {
        Self { era, id, raft, ..Self::default() }
    }
}

pub(super) struct Voter {
    pub(super) id: VoterId,
    pub(super) era: LayoutId,
    pub(super) host: Arc<dyn ConsensusHost>,
    pub(super) saved: Mutex<Saved>,
    first: Saves,
    /// The number of the last save that is durable.
    durable: AtomicU64,
    /// Whether the voter has stopped. Only set while `saved` is locked, so a stopped voter never overwrites the state
    /// of the next one.
    is_stopped: AtomicBool,
}

impl Voter {
    pub(super) fn new(saved: Saved, run: u64, host: Arc<dyn ConsensusHost>) -> Arc<Self> {
        Arc::new(Self {
            id: saved.id,
            era: saved.era,
            host,
            first: Saves { run, at_start: saved.saves, now: 0 },
            saved: Mutex::new(saved),
            durable: AtomicU64::new(0),
            is_stopped: AtomicBool::new(false),
        })
    }

    pub(super) fn is_running(&self) -> bool {
        !self.is_stopped.load(Ordering::Acquire) && self.era == self.host.layout_id().era()
    }

    pub(super) fn stop(&self) {
        let _saved = self.saved.lock();
        self.is_stopped.store(true, Ordering::Release);
    }

    /// Stops the voter and discards its state, so that its id is never used again.
    pub(super) fn retire(&self, reason: &str) {
        let _saved = self.saved.lock();
        if !self.is_stopped.swap(true, Ordering::AcqRel) {
            tracing::info!(reason, "this node stops voting on the layout");
            self.host.set_state(Bytes::new());
        }
    }

    /// Saves the state. Returns whether it is durable.
    pub(super) async fn save(&self) -> bool {
        let number = {
            let mut saved = self.saved.lock();
            saved.saves += 1;
            let members = saved.raft.members();
            saved.seen.retain(|id, _| members.membership().get_node(id).is_some());
            let Some(bytes) = encode(&*saved).filter(|_| self.is_running()) else { return false };
            self.host.set_state(bytes.into());
            saved.saves
        };
        let is_saved = self.host.save().await && self.is_running();
        if is_saved {
            self.durable.fetch_max(number, Ordering::AcqRel);
        }
        is_saved
    }

    pub(super) fn header(&self, to: VoterId) -> Header {
        let of_sender = Saves { now: self.durable.load(Ordering::Acquire), ..self.first };
        let of_receiver = self.saved.lock().seen.get(&to).copied().unwrap_or_default();
        Header { from: self.id, to, of_sender, of_receiver }
    }

    /// Checks a header. Returns whether each voter still has every save that the other has seen. This voter retires if
    /// it has lost any.
    pub(super) fn accept(&self, header: Header) -> bool {
        if !self.first.follows(header.of_receiver) {
            self.retire("its data directory is an old copy");
        }
        let mut saved = self.saved.lock();
        let seen = saved.seen.entry(header.from).or_default();
        let is_current = header.of_sender.follows(*seen);
        if is_current && header.of_sender.now > seen.now {
            *seen = header.of_sender;
        }
        is_current && self.is_running()
    }
}

pub(super) fn encode(value: &impl Serialize) -> Option<Vec<u8>> {
    postcard::to_extend(value, vec![FORMAT]).ok()
}

pub(super) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
}
