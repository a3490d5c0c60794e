//! The `Quarantine` port: keeps entries that must not come back, but must not be lost either.

use async_trait::async_trait;
use lally_domain::{KeyedEntry, Timestamp};

/// Keeps entries that were taken out of the store, for people to look at.
///
/// Contract (suite: `tests/it/contracts/quarantine.rs`):
/// * After `keep` has returned `Ok`, every entry is kept whole until a person deletes it, even after a power cut.
/// * Entries kept earlier MUST stay, also across restarts, and also if `keep` fails.
/// * `keep` may be called from several tasks at once. They MUST NOT damage each other's entries.
#[cfg_attr(feature = "testing", mockall::automock)]
#[async_trait]
pub trait Quarantine: Send + Sync + 'static {
    /// Keeps these entries, with the time and the reason. Returns where they are, as text for a log line.
    /// After an error, some of them may have been kept.
    async fn keep(
        &self,
        entries: &[KeyedEntry],
        now: Timestamp,
        reason: &str,
    ) -> Result<String, QuarantineError>;
}

/// The entries could not be kept, so they must stay in the store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {reason}")]
pub struct QuarantineError {
    /// The file.
    pub place: String,
    /// What went wrong.
    pub reason: String,
}
