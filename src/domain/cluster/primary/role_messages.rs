//! The messages that nodes exchange to elect and follow a primary.

use std::fmt;

use crate::{NodeId, Timestamp};

/// A primary and its term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Primary {
    /// The node.
    pub node: NodeId,
    /// Rises with each takeover.
    pub term: u64,
}

/// A message of [`PrimaryRole`](crate::PrimaryRole). It may be lost, late or repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleMessage {
    /// A heartbeat from the primary to each peer.
    Beat(Beat),
    /// The answer to a heartbeat.
    Answer(Answered),
    /// The sender asks to become the primary in this term.
    Takeover(u64),
    /// The sender agrees to a takeover.
    Agreed {
        /// The term that was asked for.
        term: u64,
        /// The latest timestamp that the sender has allowed earlier primaries to use.
        limit: Timestamp,
    },
    /// The sender rejects a takeover.
    Refused {
        /// The term that was asked for.
        term: u64,
        /// The latest term that the sender has agreed to.
        known: u64,
        /// The primary to which the sender offers to pass messages on.
        relay_to: Option<Primary>,
    },
    /// The sender has agreed to this term, which is later than that of the receiver.
    Later(u64),
    /// Reports another primary, and how many nodes reply to it.
    Rival(Primary, u32),
    /// The sender has resigned as primary.
    Resigned {
        /// The term in which the sender was the primary.
        term: u64,
        /// The node that should try to take over first.
        successor: Option<NodeId>,
        /// Why the primary resigned.
        reason: Reason,
    },
}

/// A heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Beat {
    /// The term of the sender.
    pub term: u64,
    /// The latest timestamp that the sender wants to use.
    pub limit: Timestamp,
    /// How many nodes reply to the sender, itself included.
    pub size: u32,
    /// Whether the sender has recently received a reply from the receiver.
    pub confirms: bool,
    /// Whether the receiver's reply arrived without a relay.
    pub is_direct: bool,
    /// Whether the sender is ready to execute commands.
    pub is_ready: bool,
}

/// The answer to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Answered {
    /// The term of the heartbeat.
    pub term: u64,
    /// The timestamp limit of the heartbeat.
    pub limit: Timestamp,
    /// Whether the sender would be a good primary.
    pub is_healthy: bool,
    /// Whether the sender has all data of the primary.
    pub is_in_sync: bool,
    /// Whether the sender needs a relay to reach the primary.
    pub is_relayed: bool,
}

/// Why the primary has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "their texts say it")]
pub enum Reason {
    Start,
    Silent,
    Closed,
    Stopping,
    Paused,
    Disk,
    Memory,
    NoMajority,
    NotCaughtUp,
    Rejoining,
    Rival,
    LaterTerm,
    Requested,
    Layout,
}

impl Reason {
    /// All reasons, in the order of their numbers in messages.
    pub const ALL: [Self; 14] = [
        Self::Start,
        Self::Silent,
        Self::Closed,
        Self::Stopping,
        Self::Paused,
        Self::Disk,
        Self::Memory,
        Self::NoMajority,
        Self::NotCaughtUp,
        Self::Rejoining,
        Self::Rival,
        Self::LaterTerm,
        Self::Requested,
        Self::Layout,
    ];
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Start => "this node has started",
            Self::Silent => "the primary was silent for failover_timeout",
            Self::Closed => "the connection from the primary was closed",
            Self::Stopping => "the primary stops",
            Self::Paused => "the primary was paused",
            Self::Disk => "the disk of the primary is full or does not respond",
            Self::Memory => "the primary has reached max_memory",
            Self::NoMajority => "the primary heard no majority",
            Self::NotCaughtUp => "the new primary could not get the data of a node",
            Self::Rejoining => "the primary has to join the cluster again",
            Self::Rival => "there were two primaries",
            Self::LaterTerm => "a node had agreed to a later term",
            Self::Requested => "an operator asked for it",
            Self::Layout => "the layout prefers another owner",
        })
    }
}
