//! The ports: what the application needs from outside, and what the outside may ask of it.
//!
//! The application calls the driven ports, and adapters implement them: [`Store`], [`OpLog`],
//! [`PeerTransport`], [`FailureDetector`], [`MetadataStore`], [`Quarantine`], [`Hook`], [`Clock`]. The adapter
//! for clients uses an [`Authenticator`]. Adapters call the driving ports, and the application implements
//! them: [`ClientApi`] for clients, [`ReplicaApi`] for peers.
//!
//! A port's documentation is its contract. Ports with more than one adapter have a suite under
//! `tests/it/contracts/` that every adapter passes. Ports are asynchronous only if an adapter waits for
//! something outside the process.

mod authenticator;
mod client;
mod clock;
mod command;
mod consensus;
mod detector;
mod hook;
mod layout;
mod log;
mod log_level;
mod metadata;
mod packet;
mod peer_stats;
mod program;
mod quarantine;
mod replica;
mod scheduling;
mod status;
mod store;
pub mod store_contract;
mod transport;
mod watch;

pub use authenticator::Authenticator;
pub use client::{
    Answer, ClientApi, ClientError, Consistency, CopyState, ExpiryCondition, FailoverError,
    ForgetError, KeyCopy, NoLogLevel, RequestOptions, Snapshot, SnapshotTotals, Verdict, WaitTimes,
};
pub use clock::Clock;
pub use command::{Command, CommandResult, HookReport, Lookups, Refusal, WriteCondition};
pub use consensus::{Consensus, ConsensusError, ConsensusHost};
pub use detector::{FailureDetector, LivenessChange};
pub use hook::{CallerHooks, DeliveryStats, Effect, Hook, OpKind, Operation, Origin, Veto};
pub use layout::{
    LayoutApi, LayoutChange, LayoutError, LayoutStatus, MAX_COPIES, NodeLayoutStatus,
};
pub use log::{
    BackupStream, Compacted, LogError, LogRecord, LogStats, OpLog, ReplayVisitor, Replayed,
    SnapshotEntries, SnapshotSource, SyncTimes,
};
pub use log_level::{InvalidLogLevel, LogLevel};
pub use metadata::{LayoutMetadata, MetadataError, MetadataStore, NodeMetadata};
pub use packet::{
    Ack, Call, Commit, Exception, Lane, LineMessage, Message, Packet, Relay, Request, Response,
    Service,
};
pub use peer_stats::{ConnectionStats, Holdings, PeerStats, ReplyTimes};
pub use program::{CrossSlot, Invalidation, Program, ProgramAnswer, Programs, Reach, Transaction};
pub use quarantine::{Quarantine, QuarantineError};
pub use replica::{
    ApplyContext, ApplyError, Caller, Certification, EntryChunk, EntryStream, MAX_FETCHED,
    NotCertified, NotJoined, ReplicaApi, WriteReply,
};
pub use scheduling::yield_to_ready_tasks;
pub use status::{
    ClusterStatus, ComparisonStats, MemberStatus, NodeStats, NodeStatus, ReloadStats,
};
pub use store::{ChangeRecord, Store, VisitRecord};
pub use transport::{
    Announcement, HandshakeError, PROTOCOL_VERSION, Peer, PeerCall, PeerError, PeerTransport,
    ProtocolRange,
};
pub use watch::{
    Change, ChangeStream, ChangeWaiter, Changes, Listing, MemberListing, MemberPage, Watch,
    WatchStart,
};

#[cfg(test)]
pub use self::{
    authenticator::MockAuthenticator, client::MockClientApi, clock::MockClock,
    detector::MockFailureDetector, hook::MockHook, log::MockBackupStream, log::MockOpLog,
    metadata::MockMetadataStore, quarantine::MockQuarantine, replica::MockReplicaApi,
    transport::MockPeerTransport, watch::MockChangeStream,
};
