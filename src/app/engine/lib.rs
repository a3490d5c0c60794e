//! The engine: what a node does with its ports.
//!
//! [`Node`] connects everything, with any adapters. [`Coordinator`] executes the requests of clients, and [`Replica`] holds
//! the data of this node. `lally_domain` makes the decisions. The code here waits, sends and counts.
//!
//! From the bottom up, the folders are `storage`, `peers`, `repair`, `shard`, `router` and `control`. All of them use
//! `runtime` and `hooks`.

mod control;
#[cfg(test)]
mod delayed;
#[cfg(test)]
mod fixture;
mod hooks;
mod node;
mod parts;
mod peers;
mod repair;
mod router;
mod runtime;
mod shard;
mod status;
mod storage;

pub use node::Node;
pub use parts::NodeParts;
pub use peers::identity::{Identity, IdentityError, claim_identity};
pub use router::coordinator::Coordinator;
pub use runtime::live_settings::LiveSettings;
pub use runtime::settings::{NodeSettings, RequestLimits};
pub use runtime::store_scans::StoreScans;
pub use storage::keyspace::Keyspace;
pub use storage::replica::Replica;
