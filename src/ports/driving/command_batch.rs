//! Command batches: reads and writes on any keys that execute atomically.
//!
//! A protocol adapter, such as the Redis one, uses batches for commands that the other ports do not offer. The
//! [primary](lally_domain::PrimaryRole) executes them. No batch sees another half done, whichever nodes the
//! clients use.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use lally_domain::layout::{PartitionSet, ShardId};
use lally_domain::types::stream::StreamWriter;
use lally_domain::{
    Access, Cursor, EventClass, Events, Found, Key, KeyPage, KeyType, OpKind, PageWrite, Record,
    Timestamp, Unpacked, Value, Version,
};

use crate::{ClientError, Listing, RequestOptions, Verdict, WaitTimes};

/// A command batch: reads and writes that execute atomically.
pub trait CommandBatch: Send + Sync + 'static {
    /// Executes the batch and returns the reply for the client. Either all of its writes take effect, or none.
    ///
    /// It must depend on nothing but the data, since it may run again if nothing could be written.
    fn run(&self, data: &mut dyn Transaction) -> Vec<u8>;

    /// Whether it may write. If not, it does not wait for the log.
    fn writes(&self) -> bool;

    /// Whether the batch may need more memory. If so, it waits while tombstones fill the memory.
    fn grows(&self) -> bool {
        self.writes()
    }

    /// The approximate size of the batch plus the data it removes and returns, in bytes. Large batches get more time.
    fn bytes(&self) -> usize {
        0
    }

    /// Whether the batch may run for long, like a script. If so, no other writing batch runs concurrently.
    fn is_slow(&self) -> bool {
        false
    }

    /// The key scope, which decides where the batch runs in a
    /// [partitioned](lally_domain::layout::Layout::is_partitioned) cluster. The batch must use no other keys,
    /// except that it may read [internal](lally_domain::InternalKey) ones.
    fn key_scope(&self) -> KeyScope {
        KeyScope::NoKeys
    }

    /// Serializes the batch for another node (see [`BatchExecutor::decode`]).
    fn encode(&self) -> Bytes;
}

/// The key scope of a command batch: which keys it uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyScope {
    /// No client keys. The batch runs in the shard that all nodes own.
    NoKeys,
    /// Keys in these partitions. Listings and counts only cover these. Unless they are in one shard, it fails with
    /// [`ClientError::SpansShards`].
    Keys(PartitionSet),
    /// The batch changes data on every node, like a flush. Its writes are ordered after all earlier writes on the
    /// nodes that are up. When it returns, those nodes have applied its writes and messages.
    AllNodes,
}

/// How often clients have used a command in a way that a partitioned cluster refuses.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct CrossSlot {
    /// The command's name, in lower case. A transaction counts as `exec`.
    pub command: String,
    /// The number of calls.
    pub count: u64,
    /// Two example keys, for display.
    pub keys: [String; 2],
}

/// The callbacks that a protocol adapter with command batches provides to the node.
#[async_trait]
pub trait BatchExecutor: Send + Sync + 'static {
    /// Decodes a batch that another node has [encoded](CommandBatch::encode). `None` if the bytes are invalid.
    fn decode(&self, batch: &Bytes) -> Option<Arc<dyn CommandBatch>>;

    /// Executes one import request as one batch per shard, with that shard's options. `None` if the steps are invalid.
    ///
    /// # Errors
    /// Those of [`DataApi::run`](crate::DataApi::run). The request can be repeated then.
    async fn import(
        &self,
        steps: &Bytes,
        access: Access,
        api: &dyn crate::ClientApi,
        options: &(dyn Fn(ShardId) -> RequestOptions + Sync),
    ) -> Result<Option<BatchResponse>, ClientError>;

    /// The code of the libraries in the record of [`InternalKey::Functions`](lally_domain::InternalKey::Functions).
    fn libraries(&self, record: &Record, now: Timestamp) -> Vec<Vec<u8>>;

    /// Handles a message that a batch has [published](Transaction::publish). Must not block.
    fn deliver(&self, message: &Bytes);

    /// Returns the messages that a node needs to catch up after it has missed earlier ones.
    fn remembered(&self) -> Vec<Bytes>;

    /// Handles a request from another node (see [`ClusterApi::ask_all`](crate::ClusterApi::ask_all)). Must not block.
    fn answer(&self, request: &Bytes) -> Bytes;

    /// The cross-slot commands that this node has counted since it started, while the cluster was not partitioned.
    fn cross_slot(&self) -> Vec<CrossSlot>;

    /// The message for a keyspace event, for the channels that are turned on.
    fn event_message(&self, events: Events, name: &str, key: &Key) -> Bytes;

    /// Whether any client may keep copies of keys. If not, nothing needs to be [invalidated](Self::invalidate). Must be cheap.
    fn has_caches(&self) -> bool;

    /// Tells the clients of this node that their copies are stale. The change must be in the store. Must not block.
    fn invalidate(&self, stale: Invalidation<'_>);

    /// Builds a message that invalidates client caches on other nodes, if their clients need it.
    fn invalidation_message(&self, stale: Invalidation<'_>) -> Option<Bytes>;
}

/// The keys whose client-side cached copies are stale.
#[derive(Debug, Clone, Copy)]
pub enum Invalidation<'a> {
    /// These keys or parts. Each has the version of its write, if the change was one.
    Keys(&'a [(&'a Key, Option<Version>)]),
    /// Any key may have changed.
    All,
}

/// A command batch's view of the data. The batch reads its own writes at once. Others see them after the log has
/// accepted all of them.
pub trait Transaction {
    /// Opens a savepoint. Savepoints can be nested.
    fn begin(&mut self);

    /// Closes the innermost savepoint. Unless `is_kept`, the writes since the savepoint are rolled back.
    fn end(&mut self, is_kept: bool);

    /// The time at which the whole batch executes.
    fn now(&self) -> Timestamp;

    /// Whether the cluster is partitioned. If so, the batch must stay within its [key scope](CommandBatch::key_scope).
    fn is_partitioned(&self) -> bool;

    /// Whether any hook needs to see operations. If not, a batch need not [declare](Self::declare) anything.
    fn has_hooks(&self) -> bool;

    /// Declares an operation that hooks cannot infer from the writes. A batch must declare a [`OpKind::Get`] for each
    /// key whose content it returns or copies, but not for a key that it only reads in order to write it.
    ///
    /// # Errors
    /// [`ClientError::Vetoed`]. The batch must then skip the operation.
    fn declare(&mut self, kind: OpKind, key: &Key) -> Result<(), ClientError>;

    /// Checks the writes since the previous call against the policy.
    ///
    /// # Errors
    /// [`ClientError::Vetoed`]. The batch must then undo these writes. A batch that never checks is rejected as a
    /// whole.
    fn check_writes(&mut self) -> Result<(), ClientError>;

    /// A snapshot of all entries of a key.
    fn record(&mut self, key: &Key) -> Option<Record>;

    /// Counts a read by a client: a hit if it has found a live key, or a miss. A hit keeps the key from being evicted soon.
    fn note_read(&mut self, found: Option<&Record>);

    /// Counts a hit or a miss without marking the key as used.
    fn note_lookup(&mut self, is_found: bool);

    /// The version that the next write gets, or an earlier one that no write has. Pushes take their positions from it.
    fn next_version(&mut self) -> Version;

    /// The state of this process that stream operations need.
    fn stream_writer(&mut self) -> StreamWriter;

    /// The value of a key or a member, if it exists.
    fn get(&mut self, cell: &Key) -> Option<Found>;

    /// The type of a key, if it exists.
    fn key_type(&mut self, key: &Key) -> Option<KeyType>;

    /// When a key expires. `None` if it never does, or does not exist.
    fn expires(&mut self, key: &Key) -> Option<Timestamp>;

    /// How many clients [wait](crate::DataApi::wait_for_change) for a key.
    fn waiting_for(&self, key: &Key) -> usize;

    /// The GC watermark. Tombstones up to this time may have been dropped.
    fn gc_watermark(&self) -> Timestamp;

    /// The number of keys in a database. As in Redis, one that has expired can count for a moment longer.
    fn count_keys(&mut self, database: u32) -> u64;

    /// The longest value or member that may be written, in bytes.
    fn longest_value(&self) -> usize;

    /// How many entries were written so far, including those of other batches in the same log append.
    fn written(&self) -> usize;

    /// Maps a random number to a listing cursor. Each key of the database is about equally likely to come next.
    fn random_place(&self, database: u32, random: u64) -> Cursor;

    /// Returns one page of the live keys of a database (see [`DataApi::list`](crate::DataApi::list)).
    fn list(&mut self, database: u32, listing: &Listing) -> KeyPage;

    /// Writes a member, or a value with an optional expiry. Writing a member to a missing key starts a new
    /// incarnation of the key, without an expiry. The caller must have checked the type of the key.
    ///
    /// # Errors
    /// [`ClientError::TooLarge`], [`ClientError::MemoryFull`], and
    /// [`Refusal::TooLong`](crate::Refusal::TooLong) if the command batch writes too much. Nothing was written.
    fn set(&mut self, cell: &Key, value: Value) -> Result<(), ClientError>;

    /// Returns where to write an element whose position the client chose. If a range tombstone covers that position,
    /// the element goes right after it, because the primary could extend the tombstone before it sees the element.
    fn free_position(&mut self, member: &Key) -> Key;

    /// Removes a key with everything in it, or a member.
    fn remove(&mut self, cell: &Key);

    /// Removes the elements of a list or a stream at these positions, which are in order. As far as possible, that writes one
    /// [range tombstone](lally_domain::RangeTombstone).
    ///
    /// # Errors
    /// [`Refusal::TooLong`](crate::Refusal::TooLong) if the command batch writes too much.
    fn remove_elements(&mut self, key: &Key, positions: &[Unpacked<'_>])
    -> Result<(), ClientError>;

    /// Removes all keys of a database, or of all. Costs O(1), unless hooks have to see each key.
    fn flush(&mut self, database: Option<u32>);

    /// Adds to the number that a key or a member has as its value, which is 0 if there is none. Returns the result.
    ///
    /// # Errors
    /// As for [`set`](Self::set), and if the value is not a number, or the result is too large.
    fn increment(&mut self, cell: &Key, by: i64) -> Result<i64, ClientError>;

    /// Changes pages of a bitmap or a `HyperLogLog`. The key keeps its expiry. The caller has checked its type and its length.
    ///
    /// # Errors
    /// As for [`set`](Self::set), but some pages may have been written.
    fn write_pages(&mut self, key: &Key, pages: Vec<PageWrite>) -> Result<(), ClientError>;

    /// Changes when a live key or field expires. `None` means never.
    fn expire(&mut self, key: &Key, until: Option<Timestamp>);

    /// Passes a message to [`BatchExecutor::deliver`] on all live nodes, after the writes, if the batch takes effect.
    fn publish(&mut self, message: Bytes);

    /// The keyspace events that are turned on.
    fn events(&self) -> Events;

    /// [Publishes](Self::publish) a keyspace event, if its class is turned on. `new` needs no call.
    fn notify(&mut self, class: EventClass, name: &str, key: &Key);

    /// Checks that there is memory for more values.
    ///
    /// # Errors
    /// [`ClientError::MemoryFull`].
    fn check_room(&self) -> Result<(), ClientError>;
}

/// The result of an executed command batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchResponse {
    /// The reply of the batch. Empty if it is unknown whether the batch was executed.
    pub reply: Bytes,
    /// Whether enough replicas hold what it has written.
    pub verdict: Verdict,
    /// How long it waited, and for what.
    pub wait_times: WaitTimes,
}
