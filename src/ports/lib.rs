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

mod driven;
mod driving;
#[cfg(feature = "testing")]
pub mod log_lines;
mod scheduling;
pub mod store_contract;

pub use driven::authenticator::Authenticator;
pub use driven::clock::Clock;
pub use driven::consensus::{Consensus, ConsensusError, ConsensusHost};
pub use driven::detector::{FailureDetector, LivenessChange};
pub use driven::hook::{CallerHooks, DeliveryStats, Effect, Hook, OpKind, Operation, Origin, Veto};
pub use driven::log::{
    BackupStream, Compacted, LogError, LogRecord, LogStats, OpLog, ReplayVisitor, Replayed,
    SnapshotEntries, SnapshotSource, SyncTimes,
};
pub use driven::metadata::{LayoutMetadata, MetadataError, MetadataStore, NodeMetadata};
pub use driven::packet::{
    Ack, Channel, Commit, Exception, ForwardedCommand, LineMessage, Message, Packet, Relay,
    Request, Response, Service,
};
pub use driven::peer_stats::{ConnectionStats, Holdings, PeerStats, ReplyTimes};
pub use driven::quarantine::{Quarantine, QuarantineError};
pub use driven::store::{ChangeRecord, Store, VisitRecord};
pub use driven::transport::{
    Announcement, HandshakeError, PROTOCOL_VERSION, Peer, PeerCall, PeerError, PeerTransport,
    ProtocolRange,
};
pub use driving::client::{
    AdminApi, Answer, ClientApi, ClientError, ClusterApi, Consistency, CopyState, DataApi,
    ExpiryCondition, FailoverError, ForgetError, KeyCopy, NoLogLevel, RequestOptions, Snapshot,
    SnapshotTotals, Verdict, WaitTimes,
};
pub use driving::command::{Command, CommandResult, HookReport, Lookups, Refusal, WriteCondition};
pub use driving::command_batch::{
    BatchExecutor, BatchResponse, CommandBatch, CrossSlot, Invalidation, KeyScope, Transaction,
};
pub use driving::layout::{
    LayoutApi, LayoutChange, LayoutError, LayoutStatus, MAX_COPIES, NodeLayoutStatus,
};
pub use driving::log_level::{InvalidLogLevel, LogLevel};
pub use driving::replica::{
    ApplyContext, ApplyError, Caller, Certification, EntryChunk, EntryStream, MAX_FETCHED_BYTES,
    MAX_FETCHED_KEYS, NotCertified, NotJoined, ReplicaApi, WriteReply,
};
pub use driving::status::{
    ClusterStatus, ComparisonStats, DatabaseStats, NodeStats, NodeStatus, PeerStatus, ReloadStats,
};
pub use driving::watch::{
    Change, ChangeStream, ChangeWaiter, Changes, Listing, MemberListing, MemberPage, Watch,
    WatchStart,
};
pub use scheduling::yield_to_ready_tasks;

#[cfg(feature = "testing")]
pub use self::{
    driven::authenticator::MockAuthenticator,
    driven::clock::MockClock,
    driven::detector::MockFailureDetector,
    driven::hook::MockHook,
    driven::log::{MockBackupStream, MockOpLog},
    driven::metadata::MockMetadataStore,
    driven::quarantine::MockQuarantine,
    driven::transport::MockPeerTransport,
    driving::mock_client::MockClientApi,
    driving::replica::MockReplicaApi,
    driving::watch::MockChangeStream,
};
