//! Whole nodes in one process, on a simulated network, clock and disk, driven by one seed.
//!
//! What is simulated and what is checked: `docs/testing.md`.

mod campaign;
mod checks;
mod churn;
mod cluster;
mod collections;
mod disk;
mod fabricated;
mod faults;
mod groups;
mod history;
mod hung_disks;
mod linearizability;
mod losses;
mod majorities;
mod network;
mod one_server;
mod partitioned;
pub mod redis_checks;
mod redis_clients;
mod registers;
mod runner;
mod sessions;
mod streams;
mod tests;
mod transport;
mod watching;
mod wire;
mod workload;
mod world;
