//! Real processes on a real network that fails: five nodes, each in a network namespace of its own.
//!
//! While clients read and write through all nodes, a seeded schedule cuts, flaps and pauses, kills
//! and wipes. What the clients saw becomes a history, which is checked afterwards against what the
//! documents promise, together with what every node holds once the cluster has healed by itself.
//!
//! [`lab`] is the network and its nodes, [`faults`] what is done to them, [`workload`] what clients
//! do meanwhile, [`history`] what they saw, [`checkers`] whether that was right, [`campaign`] a run
//! of all that, and the tests. [`one_server`] does the same with Redis clients.
//! `docs/testing.md` says it for readers of results.
//!
//! Not here: disks that fail, more than one fault of processes at a time.

pub mod campaign;
mod checkers;
mod checkers_tests;
mod counting;
mod faults;
mod history;
mod lab;
mod one_server;
mod redis;
mod workload;
