//! The `Authenticator` port: what the token of a client allows.

use std::sync::Arc;

use lally_domain::Access;

/// Knows the tokens and what they allow.
///
/// Called for every client request, on the threads that serve requests. It MUST NOT block, and its duration
/// MUST NOT reveal how much of a token is correct.
#[cfg_attr(feature = "testing", mockall::automock)]
pub trait Authenticator: Send + Sync {
    /// What this token allows; `None` if it is unknown.
    fn access(&self, token: &[u8]) -> Option<Arc<Access>>;
}
