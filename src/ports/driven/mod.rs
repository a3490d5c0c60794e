//! Driven ports: the engine calls them, and adapters implement them.

pub(crate) mod authenticator;
pub(crate) mod clock;
pub(crate) mod consensus;
pub(crate) mod detector;
pub(crate) mod hook;
pub(crate) mod log;
pub(crate) mod metadata;
pub(crate) mod packet;
pub(crate) mod peer_stats;
pub(crate) mod quarantine;
pub(crate) mod store;
pub(crate) mod transport;
