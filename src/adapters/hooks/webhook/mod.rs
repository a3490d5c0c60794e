//! Webhooks: a signed POST to another program for each change.
//!
//! `hook` puts the changes that match its filter into a `backlog`, in memory or on disk (`outbox`). `sender` delivers
//! them on a thread of its own, and `retry` decides when to try again. Nothing here blocks the thread of a request.

mod backlog;
mod event;
mod hook;
mod outbox;
mod record;
mod retry;
mod sender;
mod signature;
mod target;

pub use hook::{WebhookHook, WebhookOptions};
pub use outbox::OutboxError;
pub use signature::Secret;
