//! `Packet`: a one-way message between nodes. Commits, calls to the home node, their answers and heartbeats travel in packets.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::domain::layout::ShardId;
use crate::domain::{
    Key, KeyedEntry, NodeId, Position, QuorumSpec, RoleMessage, Timestamp, TraceContext,
};

use super::{ClientError, Command, CommandResult, WriteReply};

/// A message and its sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    /// The node that wrote the message.
    pub from: NodeId,
    /// Tells the processes of that node apart.
    pub life: u64,
    /// The shard that it is about. Each has its own terms, commits and requests.
    pub shard: ShardId,
    /// The version of the sender's layout.
    pub layout: u64,
    /// The stream on which it travels.
    pub lane: Lane,
    /// Whether it passes through a third node.
    pub relay: Relay,
    /// The message.
    pub message: Message,
}

impl Packet {
    /// The maximum length of a commit, a call or an answer: room for several values and members of the largest size.
    pub const MAX_BYTES: usize = 256 << 20;
}

/// One of the streams from a node to another one. Packets keep their order within a lane, and do not wait for other lanes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// For the role of the home node.
    Control,
    /// For requests that need no disk.
    Reads,
    /// For commits, and all that must not overtake them.
    Writes,
}

impl Lane {
    /// All of them, in the order of their numbers in messages.
    pub const ALL: [Self; 3] = [Self::Control, Self::Reads, Self::Writes];
}

/// The way of a packet between two nodes whose link is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relay {
    /// It goes straight to its receiver.
    None,
    /// The receiver shall pass it on to this node.
    To(NodeId),
    /// This node has passed it on.
    Through(NodeId),
}

/// What a packet says. `docs/protocol.md` says when each is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// About the role of the home node.
    Role(RoleMessage),
    /// The home node is busy with a long command. Calls that wait for it get this much more time.
    MoreTime(Duration),
    /// Entries to apply as a whole.
    Commit(Arc<Commit>),
    /// The number of the sender's last commit. The receiver acknowledges it.
    Sent(u64),
    /// The answer to commits.
    Ack(Ack),
    /// Messages for [`Programs::deliver`](super::Programs::deliver).
    /// The number rises, so that a receiver can drop what was overtaken through a relay.
    Deliver(u64, Vec<Bytes>),
    /// A request with a number.
    Request(u64, Box<Request>),
    /// The response to the request with this number.
    Response(u64, Box<Response>),
    /// About the waiting client with this number (see [`WaitingLines`](crate::domain::WaitingLines)).
    Line(u64, LineMessage),
    /// To the home node, which evicts: clients of the sender have read these keys.
    Read(Vec<Key>),
    /// To nodes that are no owners: the home node, and the one before it if that has failed.
    Home(NodeId, Option<NodeId>),
    /// The sender stops. Requests should go to other owners.
    Stopping,
    /// The sender has a new layout.
    Layout,
    /// To the home node: the sender needs so many bytes evicted.
    Evict(u64),
    /// To the other owners: the sender has reached this `max_memory`.
    Full(u64),
}

/// What some commands have written.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Commit {
    /// Each process counts its commits from 1.
    pub number: u64,
    /// The term of the sender as the home node. 0 for plain writes, which any node makes.
    pub term: u64,
    /// The entries, in order.
    pub entries: Vec<KeyedEntry>,
    /// Whether a client waits for the acknowledgement.
    pub is_awaited: bool,
    /// The traces of some entries, by their index.
    pub traces: Vec<(usize, TraceContext)>,
}

/// Says that some commits in a row have arrived. Earlier ones that were not acknowledged are lost.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ack {
    /// The commit before the first one.
    pub after: u64,
    /// The last one.
    pub last: Position,
    /// If the sender follows the receiver as its home node, and holds all that it has committed up to `last`: the term. Else 0.
    pub in_sync_term: u64,
    /// That includes the partitions which the shard had [gained](crate::domain::layout::Shard::gained) in this version.
    pub gained: u64,
    /// The sender does not count for commands that began with a layout before this version.
    pub sealed: u64,
    /// How long the acknowledgement was held back.
    pub delay: Duration,
    /// The entries that were not simply applied.
    pub exceptions: Vec<Exception>,
}

/// What became of an entry of a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exception {
    /// The number of the commit.
    pub commit: u64,
    /// The index of the entry.
    pub index: usize,
    /// `None` if it was refused. For a commit of a home node, this stands for all of its entries.
    pub reply: Option<WriteReply>,
}

/// A message that gets a [`Response`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Run a command as the home node.
    Run(Call),
    /// Confirm that the sender is the home node in this term.
    Confirm(u64),
    /// A question for [`Programs::answer`](super::Programs::answer).
    Ask(Bytes),
    /// Send [`Programs::remembered`](super::Programs::remembered).
    Remembered,
    /// Give the role to this member, or to any.
    Failover(Option<NodeId>),
    /// A question for a service. The response has one text.
    Serve(Service, Bytes),
}

/// A part of a node that answers questions of other nodes in a partitioned cluster. Each defines its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    /// Sends the layout.
    Layout,
    /// Takes a layout, and drains or seals a shard.
    Align,
    /// Compares the data with the other owners, for a horizon.
    Compare,
    /// Takes note that a member has tombstones.
    Garbage,
    /// Sends the type of a key.
    KeyType,
    /// Sends the keys that have changed, for the caches of clients.
    StaleKeys,
    /// Sends the counts of [`CrossSlot`](super::CrossSlot).
    CrossSlot,
    /// Sends a [`NodeReport`](crate::domain::layout::NodeReport).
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
    /// All of them, in the order of their numbers in messages.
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

/// A command for the home node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// It is only run in this term. 0 if the sender is no owner: then the receiver routes it.
    pub term: u64,
    /// The command. A program is [encoded](super::Program::encode).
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
    /// The state of the role does not allow it now. Nothing was done.
    Declined,
    /// The term is confirmed. The sender knows of these commits of each node.
    Confirmed(Vec<(NodeId, Position)>),
    /// The answer to any other request.
    Told(Vec<Bytes>),
}

/// A message about a client that waits for a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LineMessage {
    /// To the home node: it takes a place in the lines of some keys.
    Hold {
        /// The keys.
        keys: Vec<Key>,
        /// Since when it waits.
        since: Timestamp,
        /// Whether it has had a place before.
        is_renewal: bool,
    },
    /// From the home node: it is its turn.
    Wake,
    /// To the home node: it has found nothing, and waits on.
    Pass,
    /// To the home node: it waits no more.
    Leave,
}
