//! The hooks that come with Lally: the audit trail, policies that refuse operations, and webhooks.
//!
//! `docs/hooks.md` is the reference for users.

mod audit;
mod policy;
mod webhook;

pub use audit::{AuditHook, NAMES, known};
pub use policy::PolicyHook;
pub use webhook::{OutboxError, Secret, WebhookHook, WebhookOptions};
