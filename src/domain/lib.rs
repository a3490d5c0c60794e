//! The core of Lally: what a value is, which version of it wins, and when enough nodes have replied.
//!
//! Everything here is a plain value, without async, I/O, clocks or randomness. Decisions that depend on order, counts or
//! time are made here and tested exhaustively. The layers above only execute them.
//!
//! * `keys`, `record` and [`types`]: the data.
//! * `replication`: quorums, repair, and when tombstones may be dropped.
//! * `cluster` and [`layout`]: which nodes exist, which one is the primary, and which ones hold a key.
//! * `policy`: access, memory limits and eviction.
//! * `monitoring`: what operators and subscribers are shown.

#![cfg_attr(test, allow(clippy::cast_possible_truncation, reason = "numbers in tests are small"))]

mod cluster;
mod keys;
pub mod layout;
mod monitoring;
mod policy;
mod record;
mod replication;
pub mod types;

pub use cluster::clock::clock_discipline::{
    ClockDiscipline, ClockReading, ClockRound, ClockSample, Correction, exclude_joining_nodes,
    set_back_ns,
};
pub use cluster::clock::clock_error::ClockError;
pub use cluster::clock::hybrid_clock::{
    ClockDrift, HybridClock, RESERVATION_NS, ReservationNeeded,
};
pub use cluster::cluster_relation::ClusterRelation;
pub use cluster::forget_node::{CannotForget, Forgotten};
pub use cluster::membership::{
    ClusterView, FORGOTTEN_AHEAD, Liveness, NodeInfo, NodeState, Phase, RecordChange,
};
pub use cluster::primary::blocked_clients::{BlockedClient, BlockedClients, Ticket};
pub use cluster::primary::commit_stream::{Position, Received};
pub use cluster::primary::late_calls::time_left;
pub use cluster::primary::placement::Placement;
pub use cluster::primary::primary_role::{Health, PrimaryRole, RoleAction, Situation};
pub use cluster::primary::role_messages::{Answered, Beat, Primary, Reason, RoleMessage};
pub use cluster::seeds::{SeedAnswers, SeedsMet};
pub use cluster::start::{Contact, LocalData, RoundSummary, Start};
pub use cluster::stopping::{QuorumKind, StopCheck, StopCheckNode, StopRisk};
pub use keys::database::{DATABASES, database_prefix, split_database, without_database};
pub use keys::internal_key::InternalKey;
pub use keys::key::{
    InvalidKey, Key, MAX_KEY_BYTES, MAX_MEMBER_BYTES, MAX_STORED_KEY_BYTES, ShareId,
};
pub use keys::key_filter::KeyFilter;
pub use keys::key_list::KeyList;
pub use keys::listing::{Cursor, InvalidCursor, KeyPage, PAGE_BUDGET};
pub use keys::partition::{PARTITIONS, Partition, slot};
pub use monitoring::change_ring::{ChangeRing, ChangedKey};
pub use monitoring::events::{Event, EventClass, Events, UnknownEventClass};
pub use monitoring::log_rate_limiter::LogRateLimiter;
pub use monitoring::trace::TraceContext;
pub use monitoring::usage_page::{LargeKey, UsagePage, UsageScan, UsageSum};
pub use policy::access::{Access, InvalidAccess, Role};
pub use policy::compaction::LogSizes;
pub use policy::eviction::{Eviction, UnknownEviction, Usage};
pub use policy::memory::{MemoryFull, MemoryLimit};
pub use policy::memory_pressure::{MemoryState, MemoryUse, Pressure, Throttle};
pub use policy::policy::{OpKind, Policy, PolicyRule};
pub use record::entry::{Content, Entry, KeyedEntry, Part, effective_time};
pub use record::expiry::{Incarnation, KEPT_NS};
pub use record::expiry_queue::ExpiryQueue;
pub use record::found::{Found, KeyType, ReadTarget};
pub use record::key_state::KeyState;
pub use record::merge::{Editor, Effect, ForgetStep, KeyChange, Merged};
pub use record::packed::{cell::Unpacked, stats::StoreStats, work};
pub use record::range_tombstone::RangeTombstone;
pub use record::record::Record;
pub use record::value::{MAX_VALUE_BYTES, Value, ValueKind, parse_number};
pub use record::version::{InvalidNodeId, NodeId, Timestamp, Version};
pub use replication::arrival::Arrival;
pub use replication::completeness::Completeness;
pub use replication::confirmation::Confirmation;
pub use replication::digest::{
    BUCKETS, Bucket, BucketSet, Digest, DigestLevel, Fingerprint, GROUP_BUCKETS, GROUPS, Group,
    KeyHash, PARTITION_BUCKETS, SLICES,
};
pub use replication::gc_watermark::{
    Evidence, LATE_NS, MatchingComparison, Proposal, counted, has_majority_up, is_proposer,
};
pub use replication::hints::HintQueue;
pub use replication::quorum::{InvalidQuorum, Progress, QuorumSpec, Required};
pub use replication::read_quorum::ReadQuorum;
pub use replication::summary::{Summary, SyncAction};
pub use replication::write_quorum::WriteQuorum;
pub use types::collection::{Collection, Element, IndexRange};
pub use types::hash::Hash;
pub use types::pages::PageWrite;
pub use types::sorted_set::Score;
