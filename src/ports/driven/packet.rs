//! `Packet`: a one-way message between nodes. Commits, calls to the primary, their answers and heartbeats travel in packets.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lally_domain::layout::ShardId;
use lally_domain::{
    Key, KeyedEntry, NodeId, Position, QuorumSpec, RoleMessage, Timestamp, TraceContext,
};

use crate::{ClientError, Command, CommandResult, WriteReply};

/// A message and its sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    /// The node that wrote the message.
    pub from: NodeId,
    /// Distinguishes the sender's process from other processes of the same node.
    pub incarnation: u64,
    /// The shard that the message concerns. Each shard has its own terms, commits and requests.
    pub shard: ShardId,
    /// The version of the sender's layout.
    pub layout: u64,
    /// The stream on which it travels.
    pub channel: Channel,
    /// Whether it passes through a third node.
    pub relay: Relay,
    /// The message.
    pub message: Message,
}

impl Packet {
    /// The maximum length of a commit, a call or an answer: room for several values and members of the largest size.
    pub const MAX_BYTES: usize = 256 << 20;
}

/// One of the streams from a node to another one. Packets keep their order within a channel, and do not wait for other channels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Channel {
    /// For the role of the primary.
    Control,
    /// For requests that need no disk.
    Reads,
    /// For commits, and all that must not overtake them.
    Writes,
}

impl Channel {
    /// All channels, in the order of their wire numbers.
    pub const ALL: [Self; 3] = [Self::Control, Self::Reads, Self::Writes];
}

/// How a packet is routed: directly, or through a third node if the direct link is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relay {
    /// It goes straight to its receiver.
    None,
    /// The receiver must forward the packet to this node.
    To(NodeId),
    /// This node forwarded the packet.
    Through(NodeId),
}

/// The content of a packet. `docs/protocol.md` describes when each message is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// About the role of the primary.
    Role(RoleMessage),
    /// The primary is busy with a long command. Calls that wait for it get this much more time.
    MoreTime(Duration),
    /// Entries to apply as a whole.
    Commit(Arc<Commit>),
    /// The number of the sender's last commit. The receiver acknowledges it.
    Sent(u64),
    /// Acknowledges commits.
    Ack(Ack),
    /// Messages for [`BatchExecutor::deliver`](crate::BatchExecutor::deliver).
    /// The number increases, so that a receiver can drop messages that a relay has reordered.
    Deliver(u64, Vec<Bytes>),
    /// A request with a number.
    Request(u64, Box<Request>),
    /// The response to the request with this number.
    Response(u64, Box<Response>),
    /// Concerns the blocked client with this number (see [`BlockedClients`](lally_domain::BlockedClients)).
    Line(u64, LineMessage),
    /// Reports to the primary, for eviction, that the sender's clients have read these keys.
    Read(Vec<Key>),
    /// Informs non-owners of the current primary, and of the previous one if it failed.
    Primary(NodeId, Option<NodeId>),
    /// The sender is shutting down. Requests should go to other owners.
    Stopping,
    /// The sender has a new layout.
    Layout,
    /// Asks the primary to evict this many bytes.
    Evict(u64),
    /// To the other owners: the sender has reached this `max_memory`.
    Full(u64),
}

/// The entries written by one or more commands.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Commit {
    /// The commit's sequence number. Each process counts its commits from 1.
    pub number: u64,
    /// The term of the sender as the primary. 0 for plain writes, which any node makes.
    pub term: u64,
    /// The entries, in order.
    pub entries: Vec<KeyedEntry>,
    /// Whether a client waits for the acknowledgement.
    pub is_awaited: bool,
    /// The traces of some entries, by their index.
    pub traces: Vec<(usize, TraceContext)>,
}

/// Acknowledges a range of consecutive commits. Earlier commits that were not acknowledged are lost.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ack {
    /// The number of the commit just before the acknowledged range.
    pub after: u64,
    /// The last acknowledged commit.
    pub last: Position,
    /// The term, if the receiver is the sender's primary and the sender has all its commits up to `last`. Otherwise 0.
    pub in_sync_term: u64,
    /// The sender is also in sync for the partitions that the shard had
    /// [gained](lally_domain::layout::Shard::gained) in this layout version.
    pub gained: u64,
    /// The sender does not count for commands that began with a layout before this version.
    pub sealed: u64,
    /// How long the acknowledgement was held back.
    pub delay: Duration,
    /// The entries that were not simply applied.
    pub exceptions: Vec<Exception>,
}

/// The outcome of a commit entry that was not simply applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exception {
    /// The number of the commit.
    pub commit: u64,
    /// The index of the entry.
    pub index: usize,
    /// `None` if the entry was rejected. For a commit of a primary, this applies to all of its entries.
    pub reply: Option<WriteReply>,
}

/// A message that gets a [`Response`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Run a command as the primary.
    Run(ForwardedCommand),
    /// Confirm that the sender is the primary in this term.
    Confirm(u64),
    /// A request for [`BatchExecutor::answer`](crate::BatchExecutor::answer).
    Ask(Bytes),
    /// Send [`BatchExecutor::remembered`](crate::BatchExecutor::remembered).
    Remembered,
    /// Hand the primary role to this node, or to any node if `None`.
    Failover(Option<NodeId>),
    /// A request for a service. The response contains one payload.
    Serve(Service, Bytes),
}

/// A component that serves requests from other nodes in a partitioned cluster. Each defines its own requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    /// Sends the layout.
    Layout,
    /// Accepts a layout, and drains or seals a shard.
    Align,
    /// Compares the data with the other owners, for a GC watermark.
    Compare,
    /// Records that a node has tombstones.
    Garbage,
    /// Sends the type of a key.
    KeyType,
    /// Sends the keys that have changed, for the caches of clients.
    StaleKeys,
    /// Sends the counts of [`CrossSlot`](crate::CrossSlot).
    CrossSlot,
    /// Sends a [`NodeReport`](lally_domain::layout::NodeReport).
    Report,
    /// Raft.
    Consensus,
    /// Changes the layout for an operator.
    Control,
    /// Lists and counts keys.
    Keys,
    /// Sends changes of keys.
    Watch,
    /// Sends the data of partitions.
    Export,
    /// Adds up the memory of keys.
    Usage,
}

impl Service {
    /// All services, in the order of their wire numbers.
    pub const ALL: &[Self] = &[
        Self::Layout,
        Self::Align,
        Self::Compare,
        Self::Garbage,
        Self::KeyType,
        Self::StaleKeys,
        Self::CrossSlot,
        Self::Report,
        Self::Consensus,
        Self::Control,
        Self::Keys,
        Self::Watch,
        Self::Export,
        Self::Usage,
    ];
}

/// A command for the primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardedCommand {
    /// The command executes only in this term. 0 if the sender is not an owner: then the receiver routes it.
    pub term: u64,
    /// The command. A command batch is [encoded](crate::CommandBatch::encode).
    pub command: Command<Bytes>,
    /// How many replicas must have the result.
    pub quorum: QuorumSpec,
    /// How long it may take.
    pub timeout: Duration,
    /// When it was sent, if the sender has compared its clock with others. The timeout counts from then.
    pub sent: Option<Timestamp>,
    /// The trace of the client's request.
    pub trace: Option<TraceContext>,
}

/// The response to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The command was run.
    Done(CommandResult),
    /// The command has failed, and nothing was done.
    Failed(ClientError),
    /// The receiver's current role does not allow the request. Nothing was done.
    Declined,
    /// The term is confirmed. The sender knows of these commits of each node.
    Confirmed(Vec<(NodeId, Position)>),
    /// The response to any other request.
    Payloads(Vec<Bytes>),
}

/// A message about a client that is blocked on a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LineMessage {
    /// To the primary: enqueue the client for these keys.
    Hold {
        /// The keys.
        keys: Vec<Key>,
        /// When the client began to wait.
        since: Timestamp,
        /// Whether the client was enqueued before.
        is_renewal: bool,
    },
    /// From the primary: wake the client, because it is next in the queue.
    Wake,
    /// To the primary: the client found nothing and keeps waiting.
    Pass,
    /// To the primary: the client has stopped waiting.
    Leave,
}
