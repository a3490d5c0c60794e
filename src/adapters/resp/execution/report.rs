//! `Report`: what the client's node needs to know about an executed batch, besides the replies.
//!
//! It is encoded as three strings per item: the kind, a key or a text, and numbers. Most reports are empty.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf, Bytes};
use lally_domain::{Key, NodeId, Timestamp, Version};

use crate::protocol::reply::CommandError;
use crate::protocol::texts::{decode_texts, encode_texts};

use super::watched::{Watched, WatchedKeys};

/// The limit on the total size of the keys in a report. A script can read any number of keys.
const MAX_KEY_BYTES: usize = 16 << 20;

/// Errors for some commands of a batch, by command index.
pub(crate) type Refusals = BTreeMap<usize, CommandError>;

/// Whether the report lists the keys that were read and written, for client-side caching.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Tracks {
    pub(crate) reads: bool,
    pub(crate) writes: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// The start of each error text, by command index.
    pub(crate) errors: BTreeMap<usize, String>,
    /// The commands of a transaction that the connection must execute: command index to reply offset.
    pub(crate) deferred: BTreeMap<usize, usize>,
    /// The keys that the client may cache, as they were read.
    pub(crate) reads: WatchedKeys,
    /// The keys that the batch may have written. It held their locks, so writes by that node in that time range are
    /// its own.
    pub(crate) writes: BTreeMap<Key, Written>,
    /// Whether keys were omitted because of the size limit.
    pub(crate) is_incomplete: bool,
}

/// The node that executed a batch, and the range of the timestamps that it gave to one key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Written {
    pub(crate) node: NodeId,
    pub(crate) times: Range<Timestamp>,
}

/// Builds the report while a batch runs.
#[derive(Default)]
pub(crate) struct Reporter {
    pub(crate) report: Report,
    pub(crate) tracks: Tracks,
    key_bytes: usize,
    /// Whether a command is running. If another command starts meanwhile, a script has called it.
    pub(crate) is_running: bool,
}

impl Reporter {
    pub(crate) fn new(tracks: Tracks) -> Self {
        Self { tracks, ..Self::default() }
    }

    pub(crate) fn has_room_for(&mut self, key: &Key) -> bool {
        self.key_bytes += key.stored().len() + 64;
        self.report.is_incomplete |= self.key_bytes > MAX_KEY_BYTES;
        !self.report.is_incomplete
    }
}

impl Report {
    /// Whether the batch has made this write.
    pub(crate) fn has_written(&self, key: &Key, version: Version) -> bool {
        let own = self.writes.get(&key.whole());
        own.is_some_and(|it| it.node == version.node && it.times.contains(&version.timestamp))
    }

    /// Adds the keys of a batch that has run later, or in another shard.
    pub(crate) fn add_keys(&mut self, other: Self) {
        for (key, seen) in other.reads {
            self.reads.entry(key).or_insert(seen);
        }
        self.writes.extend(other.writes);
        self.is_incomplete |= other.is_incomplete;
    }

    /// Appends the report, and then its length.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let begun = out.len();
        let mut push = |kind: &[u8], text: &[u8], numbers: &[u64]| {
            let numbers: Vec<u8> = numbers.iter().flat_map(|it| it.to_be_bytes()).collect();
            out.extend_from_slice(&encode_texts(&[kind, text, &numbers]));
        };
        for (command, error) in &self.errors {
            push(b"e", error.as_bytes(), &[*command as u64]);
        }
        for (command, place) in &self.deferred {
            push(b"d", b"", &[*command as u64, *place as u64]);
        }
        for (key, seen) in &self.reads {
            push(b"r", key.stored(), &[seen.newest.as_nanos(), seen.checksum]);
        }
        for (key, Written { node, times }) in &self.writes {
            push(
                b"w",
                key.stored(),
                &[node.as_u64(), times.start.as_nanos(), times.end.as_nanos()],
            );
        }
        if self.is_incomplete {
            push(b"i", b"", &[]);
        }
        out.extend(u32::try_from(out.len() - begun).unwrap_or(u32::MAX).to_be_bytes());
    }

    /// Takes a report from the end of an answer. `None` if it is invalid.
    pub(crate) fn split_off(answer: &mut Bytes) -> Option<Self> {
        let (rest, len) = answer.split_last_chunk()?;
        let (end, mut report) = (rest.len(), Self::default());
        let begun = end.checked_sub(u32::from_be_bytes(*len) as usize)?;
        for [kind, text, numbers] in decode_texts(&answer.slice(begun..end)).as_chunks().0 {
            let mut numbers = &numbers[..];
            let [first, second, third] =
                [(); 3].map(|()| numbers.try_get_u64().unwrap_or_default());
            let (key, at) = (|| Key::from_stored(text).ok(), Timestamp::from_nanos);
            let place = |number| usize::try_from(number).ok();
            match &kind[..] {
                b"e" => {
                    _ = report.errors.insert(place(first)?, String::from_utf8_lossy(text).into());
                }
                b"d" => _ = report.deferred.insert(place(first)?, place(second)?),
                b"r" => {
                    _ = report
                        .reads
                        .insert(key()?, Watched { newest: at(first), checksum: second });
                }
                b"w" => {
                    _ = report.writes.insert(
                        key()?,
                        Written { node: NodeId::new(first), times: at(second)..at(third) },
                    );
                }
                _ => report.is_incomplete = true,
            }
        }
        answer.truncate(begun);
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_round_trips_after_replies() {
        let (key, at) = (Key::new("k").unwrap(), Timestamp::from_nanos);
        let report = Report {
            errors: [(1, "ERR no".into())].into(),
            deferred: [(2, 3)].into(),
            reads: [(key.clone(), Watched { newest: at(4), checksum: 5 })].into(),
            writes: [(key.clone(), Written { node: NodeId::new(6), times: at(7)..at(9) })].into(),
            is_incomplete: true,
        };
        let is_own =
            |(time, node)| report.has_written(&key, Version::new(at(time), NodeId::new(node)));
        assert_eq!([(6, 6), (7, 6), (9, 6), (8, 1)].map(is_own), [false, true, false, false]);
        let mut answer = b"+OK\r\n".to_vec();
        report.encode(&mut answer);
        let mut answer = Bytes::from(answer);
        assert_eq!(Report::split_off(&mut answer), Some(report));
        assert_eq!(answer, "+OK\r\n");
        assert_eq!(Report::split_off(&mut answer), None);
    }
}
