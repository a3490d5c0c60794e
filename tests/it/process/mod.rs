//! The binary from outside: real processes on loopback, held to every line of the interface.
//!
//! Nothing here knows how a node is built. A test configures one through files, environment and
//! flags, talks to it over sockets, sends it signals, and reads its answers and its log lines.
//!
//! What is watched, by module: [`config`] (every setting in every layer, every refusal),
//! [`lifecycle`] (start, stop, signals, exit codes, the log file), [`planned_stops`] (rolling restarts behind proxies), [`http`] (shapes, codes,
//! limits), [`abuse`] (what no client should send), [`cluster`] (quorums, joining, leaving),
//! [`consistency`] (what reads may see), [`reachability`] (who counts for majorities), [`operators`] (forgetting members, safe stops), [`reload`] (SIGHUP),
//! [`settings`] (`lally config`), [`generated`] (completions and man pages),
//! [`system_clock`] (clocks that are wrong), [`faults`] (members that die, hang, or lose their disk), [`names`] (shared names, resolvers that hang), [`large_join`], [`large_log`],
//! [`forgetting`], [`compaction`], [`backup`], [`bench`], [`full_disk`], [`full_disks`], [`lost_disk`], [`slow_disk`], [`full_memory`], [`overload`], [`crowds`] and [`floods`] (connections and frames without end), [`mutated`] (what was right once), [`mutated_commands`], [`content`] (bytes come
//! back as they were), [`durable_names`] (what a power cut must not take), [`dataset`],
//! [`expiry`], [`many_keys`] (listings, batches, imports), [`watching`], [`redis`] (its clients), [`one_server`] (what they see of a cluster), [`redis_limits`], [`redis_permissions`], [`redis_events`], [`redis_tools`], [`scripts`], [`ask`] (`lally get` and the like), [`log_commands`], [`log_import`] and [`log_repair`] (`lally log ...`, recovering from peers),
//! [`hooks`] (rules, and webhooks), [`log_refusals`] (logs that no node starts on),
//! [`service_manager`] (what systemd is told), [`traces`] (what a collector is), [`prometheus`] (what it makes of the metrics), [`packaging`] and [`debian`] (containers, services), [`readme`] (what it tells people to type), [`help`] (the examples of `--help`), [`documents`] (every block of every document) and [`campaigns`] (those that take hours).
//!
//! The harness: [`node`] runs a process, [`client`] speaks HTTP so plainly that the raw text of an
//! answer can be checked, [`ring`] starts several nodes and waits for them, [`redis_load`] is Redis clients with a history, [`receiver`] is what webhooks call, [`program`] starts what is not ours, [`terminal`] is a shell to paste into, [`wait`] waits for
//! facts, [`frames`] is HTTP/2 by hand, [`mutation`] makes wrong what was right, [`turn`] keeps a small machine from running everything at once.

mod abuse;
mod ask;
mod backup;
mod bench;
mod binary;
mod campaigns;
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
pub(super) mod turn;
mod upgrade;
pub(super) mod wait;
mod watching;
mod web_pages;
