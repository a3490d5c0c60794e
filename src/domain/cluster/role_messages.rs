//! What nodes tell each other about the role of the home node.

use std::fmt;

use crate::domain::{NodeId, Timestamp};

/// A node in the role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Home {
    /// The node.
    pub node: NodeId,
    /// Rises with each takeover.
    pub term: u64,
}

/// A message of [`HomeRole`](super::HomeRole). It may be lost, late or repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleMessage {
    /// From the home node to each member.
    Beat(Beat),
    /// The answer to a heartbeat.
    Answer(Answered),
    /// The sender wants the role in this term.
    Takeover(u64),
    /// The sender agrees.
    Agreed {
        /// The term that was asked for.
        term: u64,
        /// No earlier home node may use a later timestamp with its consent.
        limit: Timestamp,
    },
    /// The sender does not agree.
    Refused {
        /// The term that was asked for.
        term: u64,
        /// The latest one that the sender has agreed to.
        known: u64,
        /// The home node to which the sender offers to pass messages on.
        relay_to: Option<Home>,
    },
    /// The sender has agreed to this term, which is later than that of the receiver.
    Later(u64),
    /// There is another home node, and so many members answer it.
    Rival(Home, u32),
    /// The sender has given up the role.
    Resigned {
        /// Its term.
        term: u64,
        /// Who asks first.
        heir: Option<NodeId>,
        /// Why.
        reason: Reason,
    },
}

/// A heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Beat {
    /// The term of the sender.
    pub term: u64,
    /// The latest timestamp that it wants to use.
    pub limit: Timestamp,
    /// How many members answer it, itself included.
    pub size: u32,
    /// Whether it has got an answer from the receiver lately.
    pub confirms: bool,
    /// Whether that answer came without a relay.
    pub is_direct: bool,
    /// Whether it runs commands.
    pub is_ready: bool,
}

/// The answer to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Answered {
    /// The term of the heartbeat.
    pub term: u64,
    /// Its limit.
    pub limit: Timestamp,
    /// Whether the sender would be a good home node.
    pub is_healthy: bool,
    /// Whether it has all data of the home node.
    pub is_in_sync: bool,
    /// Whether it needs a relay.
    pub is_relayed: bool,
}

/// Why the role has changed.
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
    /// All of them, in the order of their numbers in messages.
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
            Self::Silent => "the home node was silent for failover_timeout",
            Self::Closed => "the connection from the home node was closed",
            Self::Stopping => "the home node stops",
            Self::Paused => "the home node was paused",
            Self::Disk => "the disk of the home node is full or does not respond",
            Self::Memory => "the home node has reached max_memory",
            Self::NoMajority => "the home node heard no majority",
            Self::NotCaughtUp => "the new home node could not get the data of a member",
            Self::Rejoining => "the home node has to join the cluster again",
            Self::Rival => "there were two home nodes",
            Self::LaterTerm => "a member had agreed to a later term",
            Self::Requested => "an operator asked for it",
            Self::Layout => "the layout prefers another owner",
        })
    }
}
