//! The `Hook` port: code of the operator that runs with every operation.

use std::time::Duration;

pub use lally_domain::OpKind;
use lally_domain::{Key, Policy, Timestamp, Value, Version};

/// Sees operations, and may refuse those of clients. `docs/hooks.md` is the reference for users.
///
/// A hook cannot harm the database. Each hook has its own queue and its own thread for calls of `after`.
/// Calls that do not fit into the queue are dropped and counted. A panic is caught and counted, and the hook
/// continues with the next operation. `before` is called only if [`may_veto`](Self::may_veto) says so, and
/// not on the request's thread. If it panics or takes longer than 100 ms, that is counted, and the operation
/// continues without it.
#[cfg_attr(feature = "testing", mockall::automock)]
pub trait Hook: Send + Sync + 'static {
    /// The name of the hook in refusals and log lines.
    fn name(&self) -> &'static str;

    /// Whether `before` is called. The result must never change.
    fn may_veto(&self) -> bool {
        false
    }

    /// Whether `before` returns immediately, without blocking or long computation. If so, it runs on the request's
    /// thread without a timeout, which suits rules that must hold under load. A hook that returns `true` and then
    /// blocks delays requests. The result must never change.
    fn answers_at_once(&self) -> bool {
        false
    }

    /// Rules that reject operations. Unlike hook code, they travel with a Redis command to the node that executes
    /// it, and reject only that command. Called once, when the node is built.
    fn policy(&self) -> Policy {
        Policy::default()
    }

    /// Called before an operation that a client asked this node for.
    ///
    /// Only its execution shows what a Redis command reads and writes. So this is called after it has run and
    /// before it takes effect, on the node that executes it. That node must have a hook of the same name, or the
    /// command is refused.
    ///
    /// # Errors
    /// A [`Veto`] refuses the operation. Nothing is done, and the client gets the reason.
    #[allow(unused_variables, reason = "the default has nothing to object to")]
    fn before(&self, operation: &Operation) -> Result<(), Veto> {
        Ok(())
    }

    /// Whether `after` is called for such operations. Operations that no hook watches cost nothing. Asked
    /// once, when the node is assembled.
    #[allow(unused_variables, reason = "the default watches everything")]
    fn watches(&self, kind: OpKind, origin: Origin) -> bool {
        true
    }

    /// Called after an operation took effect on this node: an entry was merged in, from any source, or a
    /// client read a key. Entries that were already known or superseded are not reported. Neither are entries
    /// that a restart reads from the log, unless [`resumes_from`](Self::resumes_from) asks for them.
    #[allow(unused_variables, reason = "the default does not look")]
    fn after(&self, operation: &Operation, effect: Effect) {}

    /// Requests that a restart reports log entries again: those that this node stamped after the returned time.
    /// This is for a hook that stores changes, because the process may have been killed before the hook saw them.
    /// These calls of [`after`](Self::after) have the origin [`Origin::Replay`]. They come while the
    /// node starts, from several threads at once and without a queue, so they must not block.
    fn resumes_from(&self) -> Option<Timestamp> {
        None
    }

    /// Called when the node stops, after the last operation. The hook has `within` to finish its work, on its own
    /// thread. After that, the node does not wait for it.
    #[allow(unused_variables, reason = "the default has nothing left to do")]
    fn stop(&self, within: Duration) {}

    /// Delivery statistics, if this hook delivers changes.
    fn deliveries(&self) -> Option<DeliveryStats> {
        None
    }
}

/// Describes the coordinator's hooks to the node that executes a command batch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CallerHooks {
    /// The rules of all hooks.
    pub policy: Policy,
    /// The names of the hooks that [may veto](Hook::may_veto).
    pub vetoers: Vec<String>,
    /// Whether any hook watches reads.
    pub watches_reads: bool,
}

/// Statistics of a hook that delivers changes, since the node started.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeliveryStats {
    /// Distinguishes hooks of the same kind.
    pub name: String,
    /// Changes that the receiver accepted.
    pub delivered: u64,
    /// Failed attempts, each followed by a retry.
    pub failures: u64,
    /// Changes that the receiver refused permanently.
    pub refused: u64,
    /// Changes abandoned after retrying for too long.
    pub given_up: u64,
    /// Changes dropped because the queue or the disk was full.
    pub dropped: u64,
    /// Changes that were kept on disk and are no longer readable.
    pub damaged: u64,
    /// Changes that are waiting or being sent.
    pub queued: u64,
    /// The size of the queued changes.
    pub queued_bytes: u64,
}

/// An operation on a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The key, or the member of a hash or set.
    pub key: Key,
    /// The kind of operation.
    pub kind: OpKind,
    /// How it came to this node.
    pub origin: Origin,
    /// The value written. After an increment, the number that this node knows. It is user data and must not be logged.
    pub value: Option<Value>,
    /// For changes: when the key expires, if it does. Not known yet in `before`.
    pub expires: Option<Timestamp>,
    /// The version written. Not known yet in `before`, and never set for reads.
    pub version: Option<Version>,
}

/// How an operation came to this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Origin {
    /// A client of this node.
    Client,
    /// A client of another node. That node sent the operation here, at once or as a hint.
    Replica,
    /// Read repair: a read found this node behind.
    Repair,
    /// A comparison with another node, when joining or for anti-entropy.
    Sync,
    /// The log, read by a restart. The operation came from a client of this node.
    Replay,
}

impl Origin {
    /// All variants.
    pub const ALL: [Self; 5] =
        [Self::Client, Self::Replica, Self::Repair, Self::Sync, Self::Replay];

    /// In lower case: `client`, `replica`, `repair`, `sync`, `replay`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Replica => "replica",
            Self::Repair => "repair",
            Self::Sync => "sync",
            Self::Replay => "replay",
        }
    }
}

/// What an operation did on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Effect {
    /// The entry was merged in.
    Applied,
    /// The key was read and has a value.
    Found,
    /// The key was read and has none.
    NotFound,
}

/// A hook's refusal of an operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Veto {
    /// The reason, which the client sees.
    pub reason: String,
}
