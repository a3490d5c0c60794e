//! The log under fire: kills, and power cuts on a real file system, of Lally and of `redis-server`.
//!
//! Both use one harness. [`server`] is the interface to a server, implemented by [`lally`] and [`redis`].
//! [`history`] records client operations and checks what survives. [`disk`] is a file system whose power can be
//! cut. [`ballast`] is data that makes snapshots long. [`campaign`] runs rounds of load, failure, restart and
//! comparison. The campaigns are [`kills`], [`power_cuts`] and [`handover`], which kills nodes while one of them
//! joins or catches up.
//!
//! `cargo test` and `make test-system` run a few rounds, beside `redis-server` if that is installed; `make verify PARTS=kills` and
//! `make verify PARTS=power-cuts` run many and write results.

mod ballast;
mod campaign;
mod disk;
mod handover;
mod history;
mod kills;
mod lally;
mod power_cuts;
pub(super) mod redis;
pub(super) mod server;
