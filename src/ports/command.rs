//! `Command`: what a client wants to change, and its result.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::domain::{Content, Key, KeyType, Timestamp};

use super::{Answer, CallerHooks, ExpiryCondition, Packet, Program, Verdict, WaitTimes};

/// What a client wants. It takes effect as a whole, or not at all. `P` is the form of a program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command<P = Arc<dyn Program>> {
    /// Writes or removes a value or a member, if the condition is met.
    Write(Key, Content, Option<WriteCondition>),
    /// Adds to a number.
    Increment(Key, i64),
    /// Changes how long a key lives, if it exists and the condition is met. `None` means for ever.
    Expire(Key, Option<Duration>, ExpiryCondition),
    /// Runs a program, with the hooks of the node that the client has called.
    Program(P, Arc<CallerHooks>),
    /// Writes nothing. Its quorum then holds all that the home node has committed before.
    Wait,
}

impl<P> Command<P> {
    /// Whether it is a write without a condition. Any node can make those.
    pub const fn is_plain(&self) -> bool {
        matches!(self, Self::Write(_, _, None))
    }

    /// The same command with its program in another form. `None` if there is no such form.
    pub fn map_program<Q>(self, convert: impl FnOnce(P) -> Option<Q>) -> Option<Command<Q>> {
        Some(match self {
            Self::Write(key, content, condition) => Command::Write(key, content, condition),
            Self::Increment(key, by) => Command::Increment(key, by),
            Self::Expire(key, ttl, condition) => Command::Expire(key, ttl, condition),
            Self::Program(program, hooks) => Command::Program(convert(program)?, hooks),
            Self::Wait => Command::Wait,
        })
    }
}

/// When a conditional write changes anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteCondition {
    /// If there is no value.
    Absent,
    /// If the value has this timestamp.
    Timestamp(Timestamp),
}

/// What came of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandResult {
    /// What the client gets.
    pub answer: Answer,
    /// The reply of a program.
    pub reply: Bytes,
    /// What a program means for the hooks of the node that the client has called.
    pub for_hooks: HookReport,
    /// What the reads of a program have found.
    pub lookups: Lookups,
}

/// How many reads have found their key, and how many have not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lookups {
    /// The key existed.
    pub hits: u64,
    /// It did not.
    pub misses: u64,
}

/// What the home node has to tell the [hooks of the calling node](CallerHooks).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HookReport {
    /// The keys that were read, and whether each existed. Empty unless a hook watches reads.
    pub reads: Vec<(Key, bool)>,
    /// The name of the hook that has refused the program, and its reason. Then nothing was done.
    pub veto: Option<(String, String)>,
}

impl CommandResult {
    /// The command may have taken effect.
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

    /// The hook with this name has refused the command.
    pub fn vetoed(hook: &str, reason: String) -> Self {
        Self {
            for_hooks: HookReport { reads: Vec::new(), veto: Some((hook.to_owned(), reason)) },
            ..Self::unknown()
        }
    }

    /// Leaves out the reads that do not fit into a packet. The queue of a hook would drop that many, too.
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
    /// The key holds something else than the call is for. Its type does not travel between nodes: the coordinator adds it.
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
    /// All of them, in the order of their numbers in messages, from 1.
    pub const ALL: [Self; 5] = [
        Self::WrongType(None),
        Self::NotANumber,
        Self::OutOfRange,
        Self::ConditionFailed,
        Self::TooLong,
    ];
}
