//! The use cases: what a node does with its ports.
//!
//! [`Coordinator`] carries out clients' operations, [`Replica`] holds the data of this node, and [`Node`]
//! connects everything, with any adapters. Decisions are made in `domain`. The code here waits, sends and
//! counts. Each folder has one job. Only [`daemon`] and [`cli`] name the production adapters.

pub mod cli;
pub mod daemon;

mod clock;
mod home;
mod hooks;
mod joining;
mod layout;
mod log;
mod membership;
mod memory;
mod read;
mod repair;
mod replica;
mod runtime;
mod scans;
mod watching;
mod write;

mod coordinator;
#[cfg(test)]
mod delayed;
#[cfg(test)]
pub(crate) mod fixture;
mod node;
mod parts;
mod peer_service;
mod status;

pub use coordinator::Coordinator;
pub use membership::identity::{Identity, IdentityError, claim_identity};
pub use node::Node;
pub use parts::NodeParts;
pub use replica::keyspace::Keyspace;
pub use replica::replica::Replica;
pub use runtime::live_settings::LiveSettings;
pub use runtime::settings::{NodeSettings, RequestLimits};
pub use runtime::store_scans::StoreScans;
