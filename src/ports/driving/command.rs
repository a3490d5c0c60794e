//! `Command`: what a client wants to change, and its result.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lally_domain::{Content, Key, KeyType, Timestamp};

use crate::{Answer, CallerHooks, CommandBatch, ExpiryCondition, Packet, Verdict, WaitTimes};

/// A client command. It is atomic. `P` is the representation of a command batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command<P = Arc<dyn CommandBatch>> {
    /// Writes or removes a value or a member, if the condition is met.
    Write(Key, Content, Option<WriteCondition>),
    /// Adds to a number.
    Increment(Key, i64),
    /// Sets a key's time to live, if the key exists and the condition is met. `None` removes the expiry.
    Expire(Key, Option<Duration>, ExpiryCondition),
    /// Executes a command batch, with the hooks of the coordinator.
    CommandBatch(P, Arc<CallerHooks>),
    /// Writes nothing. Waits until a quorum has all earlier commits of the primary.
    Wait,
}

impl<P> Command<P> {
    /// Whether this is an unconditional write, which any node can execute.
    pub const fn is_plain(&self) -> bool {
        matches!(self, Self::Write(_, _, None))
    }

    /// Converts the command batch, if any, to another representation. `None` if the conversion fails.
    pub fn map_batch<Q>(self, convert: impl FnOnce(P) -> Option<Q>) -> Option<Command<Q>> {
        Some(match self {
            Self::Write(key, content, condition) => Command::Write(key, content, condition),
            Self::Increment(key, by) => Command::Increment(key, by),
            Self::Expire(key, ttl, condition) => Command::Expire(key, ttl, condition),
            Self::CommandBatch(batch, hooks) => Command::CommandBatch(convert(batch)?, hooks),
            Self::Wait => Command::Wait,
        })
    }
}

/// The condition of a conditional write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteCondition {
    /// If there is no value.
    Absent,
    /// If the value has this timestamp.
    Timestamp(Timestamp),
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandResult {
    /// What the client gets.
    pub answer: Answer,
    /// The reply of a command batch.
    pub reply: Bytes,
    /// What the command batch reports to the coordinator's hooks.
    pub for_hooks: HookReport,
    /// The hits and misses of the command batch's reads.
    pub lookups: Lookups,
}

/// How many reads have found their key, and how many have not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lookups {
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
}

/// What the primary reports to the [hooks of the calling node](CallerHooks).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HookReport {
    /// The keys that were read, and whether each existed. Empty unless a hook watches reads.
    pub reads: Vec<(Key, bool)>,
    /// The name and reason of the hook that vetoed the command batch. If set, the batch had no effect.
    pub veto: Option<(String, String)>,
}

impl CommandResult {
    /// The result of a command whose outcome is unknown. It may have taken effect.
    pub const fn unknown() -> Self {
        const ZERO: Duration = Duration::ZERO;
        let answer = Answer {
            verdict: Verdict::Partial,
            value: None,
            timestamp: None,
            expires: None,
            required: 1,
            achieved: 0,
            wait_times: WaitTimes { hooks: ZERO, log: ZERO, peers: ZERO },
        };
        Self {
            answer,
            reply: Bytes::new(),
            for_hooks: HookReport { reads: Vec::new(), veto: None },
            lookups: Lookups { hits: 0, misses: 0 },
        }
    }

    /// The result of a command that the named hook vetoed.
    pub fn vetoed(hook: &str, reason: String) -> Self {
        Self {
            for_hooks: HookReport { reads: Vec::new(), veto: Some((hook.to_owned(), reason)) },
            ..Self::unknown()
        }
    }

    /// Drops the reported reads that do not fit into a packet. A hook's queue would overflow with that many anyway.
    #[must_use]
    pub fn shortened(mut self) -> Self {
        let mut bytes = self.reply.len();
        self.for_hooks.reads.retain(|(key, _)| {
            bytes += key.stored().len() + 8;
            bytes <= Packet::MAX_BYTES
        });
        self
    }
}

/// The state of the data does not allow the operation. Nothing was done. Retrying does not help.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The key has the wrong type for the operation. The type is not sent between nodes: the coordinator fills it in.
    #[error(
        "the key holds the wrong type for this operation{}; to change its type, remove the key or overwrite it with a plain value",
        .0.map(|found| format!(": it is a {}", found.as_str())).unwrap_or_default()
    )]
    WrongType(Option<KeyType>),
    /// The value cannot be incremented.
    #[error("the value is not a whole number of 64 bits")]
    NotANumber,
    /// The result of an increment would not fit.
    #[error("the result does not fit into 64 bits")]
    OutOfRange,
    /// The condition of a write is not met.
    #[error("the condition is not met; nothing was changed")]
    ConditionFailed,
    /// The call or its reply is longer than [`Packet::MAX_BYTES`], or it writes too much.
    #[error(
        "the request or its reply exceeds 256 MiB, or it writes too much: 2 GiB, or many members of a very long key; nothing was changed; split it into smaller requests"
    )]
    TooLong,
}

impl Refusal {
    /// All variants, in the order of their wire numbers, starting at 1.
    pub const ALL: [Self; 5] = [
        Self::WrongType(None),
        Self::NotANumber,
        Self::OutOfRange,
        Self::ConditionFailed,
        Self::TooLong,
    ];
}
