//! The names of the members of a stream. `docs/streams.md` lists them with their values.
//!
//! An entry is named like an element of a [list](crate::types::list), with its id as the time of the push. So a
//! [range tombstone](crate::RangeTombstone) covers trimmed entries. All other members come before the entries, at positions that no range tombstone
//! reaches.

use crate::record::packed::cell::Cell;
use crate::types::list::position;
use crate::{NodeId, Record, Timestamp, Value, ValueKind};

use super::entry::StreamEntry;
use super::group::Pending;
use super::id::StreamId;
use super::stream::Stream;

pub(crate) const NS_PER_MS: u64 = 1_000_000;

const STATE: u8 = 0x7f;

/// No entry has a smaller name.
pub(crate) const ENTRIES: &[u8] = &[STATE + 1];

pub(crate) const HEAD: &[u8] = &[STATE, b'a'];
pub(crate) const MAX_DELETED: &[u8] = &[STATE, b'b'];
pub(crate) const RUNS: &[u8] = &[STATE, b'c'];
pub(crate) const GROUPS: &[u8] = &[STATE, b'g'];
const IN_GROUPS: &[u8] = &[STATE, b'm'];

/// What follows the [prefix of a group](in_group).
pub(crate) const CURSORS: &[u8] = b"c";
pub(crate) const CONSUMERS: &[u8] = b"n";
pub(crate) const PENDING: &[u8] = b"p";

/// What a blocked client waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Awaited<'a> {
    /// An entry after this id. Also holds the id of the client, since all clients that wait for it are woken at once.
    After(StreamId, u64),
    /// An entry for the group with this name, or the end of the group.
    Delivery(&'a [u8]),
}

impl Awaited<'_> {
    /// The member of the key in whose [queue](crate::BlockedClients) the client waits.
    pub fn member(self) -> Vec<u8> {
        match self {
            Self::After(id, client) => [ENTRIES, &client.to_be_bytes(), &id.to_bytes()].concat(),
            Self::Delivery(group) => [GROUPS, group].concat(),
        }
    }

    /// Whether a client that waits for this [member](Self::member) would get a reply now.
    pub fn is_ready(member: &[u8], record: Option<&Record>, now: Timestamp) -> bool {
        let stream = record.and_then(|record| Stream::of(record, now)).unwrap_or_default();
        match member.strip_prefix(GROUPS) {
            Some(name) => stream.group(name).is_none_or(|group| !group.undelivered(1).is_empty()),
            None => stream.last().is_some_and(|last| last.id > StreamId::at_end_of(member)),
        }
    }
}

/// Whether a stream can have a member with this name and value.
pub fn is_member(name: &[u8], value: &Value) -> bool {
    match value.kind() {
        ValueKind::StreamEntry => {
            let node = name.strip_prefix(&*of_id(StreamEntry::read(value.as_bytes()).id));
            node.is_some_and(|node| node.len() == 8)
        }
        ValueKind::StreamState => name.first() == Some(&STATE),
        _ => false,
    }
}

/// The name prefix of the entries with this id. The prefixes sort in the order of the ids.
pub(crate) fn of_id(id: StreamId) -> Vec<u8> {
    let nanos = id.millis.saturating_mul(NS_PER_MS).saturating_add(id.sequence.min(NS_PER_MS - 1));
    let nanos = i64::try_from(nanos).unwrap_or(i64::MAX);
    let mut name = Vec::with_capacity(32);
    name.extend_from_slice(&position(nanos));
    // Several ids have this position.
    if id.sequence >= NS_PER_MS - 1 || nanos == i64::MAX {
        name.extend_from_slice(&id.to_bytes());
    }
    name
}

pub(crate) fn of_entry(id: StreamId, node: NodeId) -> Vec<u8> {
    let mut name = of_id(id);
    name.extend_from_slice(&node.as_u64().to_be_bytes());
    name
}

/// What the names of the cursors, consumers and pending entries of a group begin with.
pub(crate) fn in_group(group: &[u8]) -> Vec<u8> {
    with_text(IN_GROUPS, group)
}

/// A prefix and a text with its length. No such name begins with another one.
pub(crate) fn with_text(prefix: &[u8], text: &[u8]) -> Vec<u8> {
    [prefix, &u32::try_from(text.len()).unwrap_or(u32::MAX).to_be_bytes(), text].concat()
}

/// The smallest name after all that have this prefix.
pub(crate) fn after_all(prefix: &[u8]) -> Vec<u8> {
    let mut name = prefix.to_vec();
    while let Some(last) = name.pop() {
        if last < u8::MAX {
            name.push(last + 1);
            break;
        }
    }
    name
}

/// If a member is a pending entry: its name in the index by group, consumer and id.
pub(crate) fn pending_index_name(name: &[u8], cell: &Cell<'_>) -> Option<Vec<u8>> {
    let bytes = cell.bytes_of(ValueKind::StreamState)?;
    let (group, id) = name.split_last_chunk::<16>()?;
    let (length, rest) = group.strip_prefix(IN_GROUPS)?.split_first_chunk()?;
    (rest.get(u32::from_be_bytes(*length) as usize..)? == PENDING).then(|| {
        let mut name = with_text(group, Pending::read(StreamId::ZERO, bytes).consumer);
        name.extend_from_slice(id);
        name
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_names_sort_by_id_regardless_of_node() {
        let last_ms = u64::MAX / 2 / NS_PER_MS;
        let times = [0, 1, last_ms - 1, last_ms, last_ms + 1, u64::MAX];
        let sequences = [0, 1, 775_806, 775_807, 775_808, 999_998, 999_999, 1_000_000, u64::MAX];
        let ids: Vec<_> =
            times.iter().flat_map(|ms| sequences.map(|it| StreamId::new(*ms, it))).collect();
        for pair in ids.windows(2) {
            let name = of_entry(pair[0], NodeId::new(u64::MAX));
            assert!(ENTRIES <= &name[..] && name < of_id(pair[1]), "{pair:?}");
        }
    }
}
