//! The `Hook` port: code of the operator that runs with every operation.

use std::time::Duration;

pub use crate::domain::OpKind;
use crate::domain::{Key, Policy, Timestamp, Value, Version};

/// Sees operations, and may refuse those of clients. `docs/hooks.md` is the reference for users.
///
/// A hook cannot harm the database. Each hook has its own queue and its own thread for calls of `after`.
/// Calls that do not fit into the queue are dropped and counted. A panic is caught and counted, and the hook
/// continues with the next operation. `before` is called only if [`may_veto`](Self::may_veto) says so, and
/// not on the request's thread. If it panics or takes longer than 100 ms, that is counted, and the operation
/// continues without it.
#[cfg_attr(test, mockall::automock)]
pub trait Hook: Send + Sync + 'static {
    /// The name of the hook in refusals and log lines.
    fn name(&self) -> &'static str;

    /// Whether `before` is called. Constant over the life of the hook.
    fn may_veto(&self) -> bool {
        false
    }

    /// Whether `before` returns at once, without waiting or computing for long. It is then called on the
    /// request's thread and has no timeout, as rules that must hold under load need it. A hook that says so
    /// and then waits delays requests. Constant.
    fn answers_at_once(&self) -> bool {
        false
    }

    /// Rules that refuse operations. Unlike code, they go with a Redis command to the node that executes it, and
    /// refuse just that command. Asked once, when the node is assembled.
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

    /// Asks a restart to report entries from the log again: those that this node stamped after this time.
    /// This is for a hook that stores what it is told, because the process may have been killed before it was
    /// told. These calls of [`after`](Self::after) have the origin [`Origin::Replay`]. They come while the
    /// node starts, from several threads at once and without a queue, so they must not wait.
    fn resumes_from(&self) -> Option<Timestamp> {
        None
    }

    /// The node stops, and no operation follows. The hook may use this much time to finish its work, on its
    /// own thread. After that, the node does not wait for it.
    #[allow(unused_variables, reason = "the default has nothing left to do")]
    fn stop(&self, within: Duration) {}

    /// What it has delivered, if it is a hook that delivers changes.
    fn deliveries(&self) -> Option<DeliveryStats> {
        None
    }
}

/// The hooks of the node that a client has called, as the node that executes a program needs to know them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CallerHooks {
    /// The rules of all hooks.
    pub policy: Policy,
    /// The names of the hooks that [may veto](Hook::may_veto).
    pub vetoers: Vec<String>,
    /// Whether a hook wants to be told which keys were read.
    pub watches_reads: bool,
}

/// What a hook that delivers changes has done with them since the node started.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeliveryStats {
    /// Tells several hooks of the same kind apart.
    pub name: String,
    /// Changes that the receiver accepted.
    pub delivered: u64,
    /// Failed attempts, each followed by a retry.
    pub failures: u64,
    /// Changes that the receiver refused permanently.
    pub refused: u64,
    /// Changes given up after retrying for too long.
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
    /// The key, or the member of a map or set.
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
    /// All of them.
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
