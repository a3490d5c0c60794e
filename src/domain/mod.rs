//! The core: what a value is, which version of it wins, and when enough nodes have answered.
//!
//! Everything here is a plain value: no async, no I/O, no clock, no randomness, no serialization. Decisions
//! that depend on order, counts or time are made here and tested exhaustively. The layers above only carry
//! them out. The domain uses nothing from outside but `thiserror`, `bytes`, `triomphe`, `wildmatch` and two stable hashes.

mod access;
mod change_ring;
mod clock;
mod clock_discipline;
mod clock_error;
mod cluster;
mod cluster_relation;
mod compaction;
mod completeness;
mod confirmation;
pub mod data;
mod database;
mod digest;
mod entry;
mod events;
mod eviction;
mod expiry_queue;
#[cfg(test)]
mod fixture;
mod forget_member;
mod found;
mod hints;
mod horizon;
mod internal_key;
mod key;
mod key_filter;
mod key_list;
mod key_state;
pub mod layout;
mod listing;
mod log_rate_limiter;
mod members;
mod memory;
mod memory_pressure;
mod partition;
mod policy;
mod quorum;
mod read_quorum;
mod restart;
mod seeds;
mod serialized;
mod shared_bytes;
mod start;
mod stopping;
mod summary;
mod trace;
mod usage_page;
mod value;
mod varint;
mod version;
mod write_quorum;
mod writing;

pub use access::{Access, InvalidAccess, Role};
pub use change_ring::{ChangeRing, ChangedKey};
pub use clock::{ClockDrift, HybridClock, RESERVATION_NS, ReservationNeeded};
pub use clock_discipline::{
    ClockDiscipline, ClockReading, ClockRound, ClockSample, Correction, exclude_joining_members,
    set_back_ns,
};
pub use clock_error::ClockError;
pub use cluster::{
    Answered, Beat, Health, Home, HomeRole, Placement, Position, Reason, Received, RoleAction,
    RoleMessage, Situation, Ticket, WaitingLines, time_left,
};
pub use cluster_relation::ClusterRelation;
pub use compaction::LogSizes;
pub use completeness::Completeness;
pub use confirmation::Confirmation;
pub use data::{
    Collection, Editor, Effect, Floor, KeyChange, Life, Merged, Record, Score, StoreStats,
};
pub use database::{DATABASES, database_prefix, split_database, without_database};
pub use digest::{
    BUCKETS, Bucket, BucketSet, Digest, DigestLevel, Fingerprint, GROUP_BUCKETS, GROUPS, Group,
    KeyHash, PARTITION_BUCKETS, SLICES,
};
pub use entry::{Content, Entry, KeyedEntry, Part, effective_time};
pub use events::{Event, EventClass, Events, UnknownEventClass};
pub use eviction::{Eviction, UnknownEviction, Usage};
pub use expiry_queue::ExpiryQueue;
pub use forget_member::{CannotForget, Forgotten};
pub use found::{Found, KeyType, ReadTarget};
pub use hints::HintQueue;
pub use horizon::{
    Evidence, LATE_NS, MatchingComparison, Proposal, counted, has_majority_up, is_proposer,
};
pub use internal_key::InternalKey;
pub use key::{InvalidKey, Key, MAX_KEY_BYTES, MAX_MEMBER_BYTES, MAX_STORED_KEY_BYTES, ShareId};
pub use key_filter::KeyFilter;
pub use key_list::KeyList;
pub use key_state::KeyState;
pub use listing::{Cursor, InvalidCursor, KeyPage, PAGE_BUDGET};
pub use log_rate_limiter::LogRateLimiter;
pub use members::{
    FORGOTTEN_AHEAD, Liveness, Member, MemberState, MemberView, Phase, RecordChange,
};
pub use memory::{MemoryFull, MemoryLimit};
pub use memory_pressure::{MemoryState, MemoryUse, Pressure, Throttle};
pub use partition::{PARTITIONS, Partition, slot};
pub use policy::{OpKind, Policy, PolicyRule};
pub use quorum::{InvalidQuorum, Progress, QuorumSpec, Required};
pub use read_quorum::ReadQuorum;
pub use seeds::{SeedAnswers, SeedsMet};
pub use start::{Contact, LocalData, RoundSummary, Start};
pub use stopping::{QuorumKind, StopCheck, StopCheckMember, StopRisk};
pub use summary::{Summary, SyncAction};
pub use trace::TraceContext;
pub use usage_page::{UsagePage, UsageScan, UsageSum};
pub use value::{MAX_VALUE_BYTES, Value, ValueKind, parse_number};
pub use version::{InvalidNodeId, NodeId, Timestamp, Version};
pub use write_quorum::WriteQuorum;
pub use writing::Arrival;
