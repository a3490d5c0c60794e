//! Calls that depend on what other clients wrote a moment ago. The home node of the data carries them out, one after the
//! other.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::domain::{Content, Entry, Key, KeyState, KeyedEntry, NodeId, QuorumSpec, Timestamp};

use super::{Answer, CallerHooks, ExpiryCondition};

/// A call that one node carries out for all (see [`home_nodes`](crate::domain::home_nodes)).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HomeCall {
    /// The key or the member. Programs and messages have their own keys, so it means nothing there.
    pub key: Key,
    /// What to do.
    pub action: HomeAction,
    /// How many replicas must have the result.
    pub quorum: QuorumSpec,
    /// What the node knows that the client has called.
    pub seen: SeenEntries,
    /// How long it may take.
    pub timeout: Duration,
    /// When it was sent, if the sender has compared its clock with others. The timeout counts from then.
    pub sent: Option<Timestamp>,
    /// Whether all nodes that could do it may lack data. Otherwise, such a node leaves the call to the next one.
    pub is_last_resort: bool,
}

impl HomeCall {
    /// The maximum length of a call and of its answer: room for several values and members of the largest size.
    pub const MAX_BYTES: usize = 256 << 20;
}

/// What the home node does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HomeAction {
    /// Adds to a number.
    Increment(i64),
    /// Writes or removes a value if the condition is met.
    Write(Content, WriteCondition),
    /// Changes how long a key lives, if it exists and the condition is met. `None` means for ever.
    Expire(Option<Duration>, ExpiryCondition),
    /// Runs a [program](super::Program), given as bytes. The other node has seen
    /// these entries of the keys that the program names, and has these hooks.
    Run(Bytes, Vec<(Key, SeenEntries)>, Arc<CallerHooks>),
    /// Hands a message to the subscribers of the node (see [`Programs::deliver`](super::Programs::deliver)). The answer
    /// has their number as the value. Any node can do this, not only the home node.
    Deliver(Bytes),
}

/// When a conditional write changes anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteCondition {
    /// If there is no value.
    Absent,
    /// If the value has this timestamp.
    Timestamp(Timestamp),
}

/// The timestamps of the entries that a node holds. A home node that lacks any of them fetches it first. So a client sees
/// its own writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SeenEntries {
    /// Of the own entry of the key.
    pub own: Timestamp,
    /// Of its lifetime.
    pub lifetime: Timestamp,
    /// Of the member.
    pub member: Timestamp,
    /// The newest one of a counter's shares that are not from the home node. Its own ones it knows.
    pub others: Timestamp,
}

impl SeenEntries {
    /// Those in this state of a key or a member, for this home node.
    pub fn of(cell: &Key, state: &KeyState, home: NodeId) -> Self {
        let time =
            |entry: Option<&Entry>| entry.map_or(Timestamp::ZERO, |entry| entry.version.timestamp);
        let is_other = |part: &Key| part.share().is_some_and(|share| share.node != home);
        let others = state.parts.iter().filter(|(part, _)| is_other(part));
        Self {
            own: time(state.own.as_ref()),
            lifetime: time(state.lifetime.as_ref()),
            member: time(state.parts.get(cell)),
            others: others.map(|(_, entry)| time(Some(entry))).max().unwrap_or_default(),
        }
    }

    /// Whether a node that has seen these has seen all of `others`.
    pub fn include(&self, others: &Self) -> bool {
        // A newer own entry replaces the others.
        let has = |ours: Timestamp, theirs: Timestamp| ours.max(self.own) >= theirs;
        has(self.own, others.own)
            && has(self.lifetime, others.lifetime)
            && has(self.member, others.member)
            && has(self.others, others.others)
    }
}

/// The answer of a home node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HomeAnswer {
    /// What the client gets.
    pub answer: Answer,
    /// The reply of a program.
    pub reply: Bytes,
    /// What was written. The node that the client has called merges it in, so that the client reads it there.
    pub written: Vec<KeyedEntry>,
    /// What a program means for the hooks of that node.
    pub for_hooks: HookReport,
}

/// What the home node has to tell the [hooks of the calling node](CallerHooks).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HookReport {
    /// The keys that were read, and whether each existed. Empty unless a hook watches reads.
    pub reads: Vec<(Key, bool)>,
    /// The name of the hook that has refused the program, and its reason. Then nothing was done.
    pub veto: Option<(String, String)>,
}

impl HomeAnswer {
    /// How many bytes its reply, value and entries take in a message, at most.
    pub fn max_bytes(&self) -> usize {
        /// The version, expiry, kind and lengths of an entry.
        const FRAMING_BYTES: usize = 64;
        let value = self.answer.value.as_ref().map_or(0, |value| value.as_bytes().len());
        let written = self.written.iter().map(|write| write.payload_bytes() + FRAMING_BYTES);
        let reads = self.for_hooks.reads.iter().map(|(key, _)| key.stored().len() + FRAMING_BYTES);
        self.reply.len() + value + written.chain(reads).sum::<usize>()
    }
}

/// The state of the data does not allow the operation. Nothing was done. Retrying does not help.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The key holds something else than the call is for.
    #[error(
        "the key holds the wrong type for this operation; to change its type, remove the key or overwrite it with a plain value"
    )]
    WrongType,
    /// The value cannot be incremented.
    #[error("the value is not a whole number of 64 bits")]
    NotANumber,
    /// The result of an increment would not fit.
    #[error("the result does not fit into 64 bits")]
    OutOfRange,
    /// The condition of a write is not met.
    #[error("the condition is not met; nothing was changed")]
    ConditionFailed,
    /// The call or its reply is longer than [`HomeCall::MAX_BYTES`], or it writes too much.
    #[error(
        "the request or its reply exceeds 256 MiB, or it writes too much: 2 GiB, or many members of a very long key; nothing was changed; split it into smaller requests"
    )]
    TooLong,
}

impl Refusal {
    /// All of them, in the order of their numbers in messages, from 1.
    pub const ALL: [Self; 5] =
        [Self::WrongType, Self::NotANumber, Self::OutOfRange, Self::ConditionFailed, Self::TooLong];
}
