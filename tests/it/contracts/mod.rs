//! The contracts of the ports, tested against every adapter: the production one and its in-memory test double.
//!
//! Each suite is written from the documentation of its port, not from an adapter. A fact is a test function
//! that takes the port. `suite` generates one test per fact and adapter, so a failure names both. Tests that
//! apply to only one adapter (bytes on disk, bytes on the wire) are in `log_backups`, `log_damage`, `log_sweep`,
//! `transport_wire`, `transport_slow`, `transport_ends` and `transport_names`.

mod clock;
mod detector;
mod log;
mod log_backups;
mod log_damage;
mod log_snapshots;
mod log_sweep;
mod logs_on_disk;
mod metadata;
mod networks;
mod packets;
mod quarantine;
mod recorded_exchange;
mod replica;
mod store;
mod suite;
mod transport;
mod transport_ends;
mod transport_names;
mod transport_slow;
mod transport_wire;
