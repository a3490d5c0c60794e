//! Programs: reads and writes on any keys that happen at one moment.
//!
//! A protocol adapter with commands that the other ports do not have, such as that of Redis, expresses them as programs. The
//! [home node](crate::domain::HomeRole) runs them. None sees another one half done, whichever nodes their clients use.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use crate::domain::data::stream::StreamWriter;
use crate::domain::data::{PageWrite, Unpacked};
use crate::domain::layout::{PartitionSet, ShardId};
use crate::domain::{
    Access, Cursor, EventClass, Events, Found, Key, KeyPage, KeyType, OpKind, Record, Timestamp,
    Value, Version,
};

use super::{ClientError, Listing, RequestOptions, Verdict, WaitTimes};

/// Reads and writes that happen at one moment.
pub trait Program: Send + Sync + 'static {
    /// Carries it out, and returns the reply for the client. Either everything that it writes takes effect, or nothing.
    ///
    /// It must depend on nothing but the data, since it may run again if nothing could be written.
    fn run(&self, data: &mut dyn Transaction) -> Vec<u8>;

    /// Whether it may write. If not, it does not wait for the log.
    fn writes(&self) -> bool;

    /// Whether it may need more memory. Then it waits while tombstones fill the memory.
    fn grows(&self) -> bool {
        self.writes()
    }

    /// About how long it is together with what it removes and returns, in bytes. A long one gets more time.
    fn bytes(&self) -> usize {
        0
    }

    /// Whether it may run for long, as a script may. Then no other program that writes runs at the same time.
    fn is_slow(&self) -> bool {
        false
    }

    /// Where it has to run, if the cluster is [partitioned](crate::domain::layout::Layout::is_partitioned). It must use no other
    /// keys, except that it may read [internal](crate::domain::InternalKey) ones.
    fn reach(&self) -> Reach {
        Reach::NoKeys
    }

    /// The program as bytes for another node (see [`Programs::decode`]).
    fn encode(&self) -> Bytes;
}

/// What a program uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reach {
    /// No keys of clients. It runs in the shard of all members.
    NoKeys,
    /// Keys in these partitions. Listings and counts only cover these. Unless they are in one shard, it fails with
    /// [`ClientError::SpansShards`].
    Keys(PartitionSet),
    /// It changes what every node holds, as a flush does. Its writes are later than all earlier ones on the members that are up, and
    /// these have applied its writes and messages when it returns.
    AllNodes,
}

/// How often clients have used a command in a way that a partitioned cluster refuses.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct CrossSlot {
    /// Its name, in lower case. A transaction counts as `exec`.
    pub command: String,
    /// The number of calls.
    pub count: u64,
    /// An example, for people.
    pub keys: [String; 2],
}

/// What an adapter with programs offers to the node.
#[async_trait]
pub trait Programs: Send + Sync + 'static {
    /// The program that another node has [encoded](Program::encode). `None` if these bytes are none.
    fn decode(&self, program: &Bytes) -> Option<Arc<dyn Program>>;

    /// Runs one request of an import, as a program for each shard, with the options for that shard. `None` if the steps are invalid.
    ///
    /// # Errors
    /// Those of [`ClientApi::run`](super::ClientApi::run). The request can be repeated then.
    async fn import(
        &self,
        steps: &Bytes,
        access: Access,
        api: &dyn super::ClientApi,
        options: &(dyn Fn(ShardId) -> RequestOptions + Sync),
    ) -> Result<Option<ProgramAnswer>, ClientError>;

    /// The code of the libraries in the record of [`InternalKey::Functions`](crate::domain::InternalKey::Functions).
    fn libraries(&self, record: &Record, now: Timestamp) -> Vec<Vec<u8>>;

    /// Takes in a message that a program has [published](Transaction::publish). Must not block.
    fn deliver(&self, message: &Bytes);

    /// The messages that a node needs which has missed earlier ones.
    fn remembered(&self) -> Vec<Bytes>;

    /// Answers a question of another node (see [`ClientApi::ask_all`](super::ClientApi::ask_all)). Must not block.
    fn answer(&self, question: &Bytes) -> Bytes;

    /// What this node has counted since it started, while the cluster was not partitioned.
    fn cross_slot(&self) -> Vec<CrossSlot>;

    /// The message for a keyspace event, for the channels that are turned on.
    fn event_message(&self, events: Events, name: &str, key: &Key) -> Bytes;

    /// Whether any client may keep copies of keys. If not, nothing needs to be [invalidated](Self::invalidate). Must be cheap.
    fn has_caches(&self) -> bool;

    /// Tells the clients of this node that their copies are stale. The change must be in the store. Must not block.
    fn invalidate(&self, stale: Invalidation<'_>);

    /// A message that does the same on other nodes, if their clients need it.
    fn invalidation_message(&self, stale: Invalidation<'_>) -> Option<Bytes>;
}

/// What has changed on a node.
#[derive(Debug, Clone, Copy)]
pub enum Invalidation<'a> {
    /// These keys or parts. Each has the version of its write, if the change was one.
    Keys(&'a [(&'a Key, Option<Version>)]),
    /// Any key may have changed.
    All,
}

/// The data, as a program sees it. What it writes it can read at once. Others see it when the log has accepted all of it.
pub trait Transaction {
    /// Begins a part that can be undone. Parts can contain others.
    fn begin(&mut self);

    /// Ends the part that was begun last. If it is not kept, nothing that was written since then takes effect.
    fn end(&mut self, is_kept: bool);

    /// The time at which all of it happens.
    fn now(&self) -> Timestamp;

    /// Whether the cluster is partitioned. Then the program has to keep within its [reach](Program::reach).
    fn is_partitioned(&self) -> bool;

    /// Whether any hook cares. If not, a program need not [declare](Self::declare) anything.
    fn has_hooks(&self) -> bool;

    /// Declares an operation that hooks cannot tell from what is written. A program must declare a [`OpKind::Get`] for each
    /// key whose content it returns or copies, but not for one that it only looks at in order to write it.
    ///
    /// # Errors
    /// [`ClientError::Vetoed`]. Then the program must not do it.
    fn declare(&mut self, kind: OpKind, key: &Key) -> Result<(), ClientError>;

    /// Whether the policy allows what was written since the last call of this.
    ///
    /// # Errors
    /// [`ClientError::Vetoed`]. Then the program must undo these writes. If it never asks, it is refused as a whole.
    fn check_writes(&mut self) -> Result<(), ClientError>;

    /// A snapshot of all that is held of a key.
    fn record(&mut self, key: &Key) -> Option<Record>;

    /// Counts a read by a client: a hit if it has found a live key, or a miss. A hit keeps the key from being evicted soon.
    fn note_read(&mut self, found: Option<&Record>);

    /// Counts a hit or a miss that is no use of the key.
    fn note_lookup(&mut self, is_found: bool);

    /// The version that the next write gets, or an earlier one that no write has. Pushes take their positions from it.
    fn next_version(&mut self) -> Version;

    /// What the rules of streams need to know of this process.
    fn stream_writer(&mut self) -> StreamWriter;

    /// The value of a key or a member, if it lives.
    fn get(&mut self, cell: &Key) -> Option<Found>;

    /// What a key is, if it lives.
    fn key_type(&mut self, key: &Key) -> Option<KeyType>;

    /// When a key expires. `None` if it never does, or does not exist.
    fn expires(&mut self, key: &Key) -> Option<Timestamp>;

    /// How many clients [wait](super::ClientApi::wait_for_change) for a key.
    fn waiting_for(&self, key: &Key) -> usize;

    /// Removals up to this time may have been forgotten.
    fn horizon(&self) -> Timestamp;

    /// The number of keys in a database. As in Redis, one that has expired can count for a moment longer.
    fn count_keys(&mut self, database: u32) -> u64;

    /// The longest value or member that may be written, in bytes.
    fn longest_value(&self) -> usize;

    /// How many entries were written so far, also by other programs that go to the log together with this one.
    fn written(&self) -> usize;

    /// A place in a listing that depends on a random number. It is before each key of the database about equally often.
    fn random_place(&self, database: u32, random: u64) -> Cursor;

    /// Some live keys of a database (see [`ClientApi::list`](super::ClientApi::list)).
    fn list(&mut self, database: u32, listing: &Listing) -> KeyPage;

    /// Writes a value, which may say when it expires, or a member. A member of a key that does not live begins a new life
    /// of it, without an expiry. Whoever calls this has checked the type of the key.
    ///
    /// # Errors
    /// [`ClientError::TooLarge`], [`ClientError::MemoryFull`], and
    /// [`Refusal::TooLong`](super::Refusal::TooLong) if the program writes too much. Nothing was written.
    fn set(&mut self, cell: &Key, value: Value) -> Result<(), ClientError>;

    /// Where an element is written that a client has given a position. If a floor covers that, the home node could raise the floor
    /// before it has seen the element. So it goes right behind.
    fn free_position(&mut self, member: &Key) -> Key;

    /// Removes a key with everything in it, or a member.
    fn remove(&mut self, cell: &Key);

    /// Removes the elements of a list or a stream at these positions, which are in order. As far as possible, that writes one
    /// [floor](crate::domain::Floor).
    ///
    /// # Errors
    /// [`Refusal::TooLong`](super::Refusal::TooLong) if the program writes too much.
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

    /// Hands a message to [`Programs::deliver`] on all live members, after the writes, if the program takes effect.
    fn publish(&mut self, message: Bytes);

    /// The keyspace events that are turned on.
    fn events(&self) -> Events;

    /// [Publishes](Self::publish) a keyspace event, if its class is turned on. `new` needs no call.
    fn notify(&mut self, class: EventClass, name: &str, key: &Key);

    /// Whether values may still be added.
    ///
    /// # Errors
    /// [`ClientError::MemoryFull`].
    fn check_room(&self) -> Result<(), ClientError>;
}

/// The answer to a program that was carried out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProgramAnswer {
    /// The reply of the program. Empty if it is not known whether it was carried out.
    pub reply: Bytes,
    /// Whether enough replicas hold what it has written.
    pub verdict: Verdict,
    /// How long it waited, and for what.
    pub wait_times: WaitTimes,
}
