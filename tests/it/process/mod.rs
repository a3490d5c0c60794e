//! Black-box tests of the binary: real processes on loopback, checked against the documented interface.
//!
//! These tests know nothing about a node's internals. They configure it with files, environment and flags,
//! talk to it over sockets, send it signals, and read its responses and log lines.
//!
//! The tests, by topic:
//!
//! - Configuration: [`config`] (every setting in every layer), [`reload`] (SIGHUP), [`settings`]
//!   (`lally config`).
//! - Start and stop: [`lifecycle`] (signals, exit codes, log lines), [`planned_stops`] (rolling restarts behind
//!   proxies), [`service_manager`] (systemd notifications).
//! - HTTP API: [`http`] (formats, codes, limits), [`content`] (values round-trip), [`expiry`], [`many_keys`]
//!   (listings, batches, imports), [`watching`], [`hooks`] (policy rules and webhooks), [`dataset`].
//! - Clusters: [`cluster`] (quorums, joining, leaving), [`consistency`] (what reads may see), [`reachability`]
//!   (which nodes count toward majorities), [`operators`] (forgetting nodes, safe stops), [`faults`] (crashes,
//!   hangs, lost disks), [`system_clock`] (wrong clocks), [`names`] (shared DNS names, hung resolvers),
//!   [`large_join`], [`forgetting`] (tombstone garbage collection).
//! - Storage: [`compaction`], [`large_log`], [`backup`], [`full_disk`], [`full_disks`], [`lost_disk`],
//!   [`slow_disk`], [`durable_names`] (fsync order), [`log_refusals`] (logs that prevent startup),
//!   [`log_commands`], [`log_import`] and [`log_repair`] (`lally log ...`, recovering from peers).
//! - Overload and hostile input: [`full_memory`], [`overload`], [`abuse`] (malformed requests), [`crowds`] and
//!   [`floods`] (floods of connections and frames), [`mutated`] and [`mutated_commands`] (fuzzing).
//! - Redis protocol: [`redis`], [`one_server`] (a cluster acts as one server), [`redis_limits`],
//!   [`redis_permissions`], [`redis_events`], [`redis_tools`], [`scripts`].
//! - Tools and packages: [`ask`] (`lally get` and similar), [`bench`], [`generated`] (completions, man pages),
//!   [`traces`], [`prometheus`], [`packaging`] and [`debian`] (containers, services).
//! - Documentation: [`readme`], [`help`] (`--help` examples), [`documents`] (every code block).
//!
//! The harness: [`node`] runs a process, [`ring`] starts a cluster, and [`client`] is an HTTP client that exposes
//! raw responses. [`redis_load`] runs Redis clients and records their history. [`receiver`] receives webhooks,
//! [`program`] starts third-party programs, and [`terminal`] is a shell to paste into. [`wait`] polls for
//! conditions, [`frames`] builds HTTP/2 by hand, and [`mutation`] corrupts valid input.
//!
//! A test with tight deadlines is ignored with the reason `needs the machine for itself`. `make test-system` runs
//! those tests last, one at a time.

mod abuse;
mod ask;
mod backup;
mod bench;
mod binary;
mod churn;
pub(super) mod client;
mod closed;
mod cluster;
mod cluster_wide;
mod collections;
mod compaction;
mod config;
mod consistency;
mod content;
mod crowds;
mod dataset;
mod debian;
pub mod documents;
pub(super) mod durable_names;
mod expiry;
mod faults;
mod floods;
mod forgetting;
mod frames;
mod full_disk;
mod full_disks;
mod full_memory;
mod functions;
mod generated;
mod help;
mod hooks;
mod http;
mod large_join;
mod large_log;
mod layout;
mod lifecycle;
mod log_commands;
mod log_import;
mod log_refusals;
mod log_repair;
mod lost_disk;
mod many_keys;
mod migration;
mod mutated;
mod mutated_commands;
pub(super) mod mutation;
mod names;
pub(super) mod node;
pub(super) mod one_server;
mod operators;
mod overload;
mod packaging;
mod planned_stops;
mod program;
mod prometheus;
mod reachability;
mod readme;
mod receiver;
pub(super) mod redis;
pub(super) mod redis_client;
mod redis_events;
mod redis_limits;
pub(super) mod redis_load;
mod redis_over_http;
mod redis_permissions;
mod redis_shards;
mod redis_tools;
mod redis_types;
mod reload;
pub(super) mod ring;
mod scripts;
mod security;
mod service_manager;
mod sessions;
mod settings;
mod shape;
mod slow_disk;
mod streams;
pub(super) mod system_clock;
mod terminal;
mod traces;
mod upgrade;
pub(super) mod wait;
mod watching;
mod web_pages;
