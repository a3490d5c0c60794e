//! `Report`: what the node of a client needs to know of a batch, besides the replies.
//!
//! It is a sequence of texts, three for each fact: its kind, a key or a text, and numbers. Most batches have nothing to report.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

use bytes::{Buf, Bytes};

use crate::adapters::resp::server::messages::Kind;
use crate::adapters::resp::server::monitor;
use crate::adapters::resp::server::shared::{decode_texts, encode_texts};
use crate::domain::{Key, NodeId, Timestamp, Version};

use super::command::{Command, Flags};
use super::context::Context;
use super::events::Class;
use super::watched::{Watched, WatchedKeys};

/// So much of an error is enough for the statistics.
const ERROR_BYTES: usize = 40;

/// How many bytes of keys a report has at most. A script can read any number.
const MAX_KEY_BYTES: usize = 16 << 20;

/// What a client that tracks keys wants in the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Tracks {
    pub(crate) reads: bool,
    pub(crate) writes: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// The beginning of each error, by the number of its command.
    pub(crate) errors: BTreeMap<usize, String>,
    /// The commands of a transaction that the connection has to run, each with the place of its reply.
    pub(crate) deferred: BTreeMap<usize, usize>,
    /// The keys that the client may cache, as they were read.
    pub(crate) reads: WatchedKeys,
    /// The keys that it may have written. Writes of this node with these timestamps are its own, since it held the lock.
    pub(crate) writes: BTreeMap<Key, (NodeId, Range<Timestamp>)>,
    /// Whether keys were left out.
    pub(crate) is_incomplete: bool,
}

/// A report while the batch runs.
#[derive(Default)]
pub(crate) struct Reporter {
    pub(super) report: Report,
    tracks: Tracks,
    key_bytes: usize,
    /// Whether a command is running. Another one can only come from its script.
    is_running: bool,
}

/// A command that has begun.
pub(super) struct Begun {
    /// When it began, if a script has called it.
    pub(super) by_script: Option<Instant>,
    /// The keys that it may write, and whether each is still as the client has read it.
    writes: Vec<(Key, bool)>,
}

impl Reporter {
    pub(super) fn new(tracks: Tracks) -> Self {
        Self { tracks, ..Self::default() }
    }

    fn has_room_for(&mut self, key: &Key) -> bool {
        self.key_bytes += key.stored().len() + 64;
        self.report.is_incomplete |= self.key_bytes > MAX_KEY_BYTES;
        !self.report.is_incomplete
    }
}

impl Report {
    /// Whether the batch has made this write.
    pub(crate) fn has_written(&self, key: &Key, version: Version) -> bool {
        let own = self.writes.get(&key.whole());
        own.is_some_and(|(node, times)| *node == version.node && times.contains(&version.timestamp))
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
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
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
        for (key, (node, times)) in &self.writes {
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
    pub(super) fn split_off(answer: &mut Bytes) -> Option<Self> {
        let (rest, len) = answer.split_last_chunk()?;
        let (end, mut report) = (rest.len(), Self::default());
        let begun = end.checked_sub(u32::from_be_bytes(*len) as usize)?;
        for [kind, text, numbers] in decode_texts(&answer.slice(begun..end)).as_chunks().0 {
            let mut numbers = &numbers[..];
            let [a, b, c] = [(); 3].map(|()| numbers.try_get_u64().unwrap_or_default());
            let (key, at) = (|| Key::from_stored(text).ok(), Timestamp::from_nanos);
            let place = |number| usize::try_from(number).ok();
            match &kind[..] {
                b"e" => _ = report.errors.insert(place(a)?, String::from_utf8_lossy(text).into()),
                b"d" => _ = report.deferred.insert(place(a)?, place(b)?),
                b"r" => _ = report.reads.insert(key()?, Watched { newest: at(a), checksum: b }),
                b"w" => _ = report.writes.insert(key()?, (NodeId::new(a), at(b)..at(c))),
                _ => report.is_incomplete = true,
            }
        }
        answer.truncate(begun);
        Some(report)
    }
}

impl Context<'_> {
    /// Notes what a command is about to read and write.
    pub(super) fn begin_command(&mut self, command: &Command, arguments: &[&[u8]]) -> Begun {
        let is_nested = std::mem::replace(&mut self.reporter.is_running, true);
        if is_nested && self.server.has_subscribers(Kind::Monitor) {
            self.data.publish(monitor::message(self.data.now(), self.db, "lua", arguments));
        }
        let mut begun = Begun { by_script: is_nested.then(Instant::now), writes: Vec::new() };
        let reads = self.reporter.tracks.reads && command.has(Flags::READS);
        let writes = self.reporter.tracks.writes && command.has(Flags::WRITES);
        if !(reads || writes) || command.group == "scripting" {
            return begun;
        }
        for name in command.keys.of(arguments) {
            let Some(key) = self.key(name).ok().filter(|it| self.reporter.has_room_for(it)) else {
                continue;
            };
            // This also locks the key.
            let (state, report) = (Watched::of(self.data, &key), &mut self.reporter.report);
            if reads {
                report.reads.entry(key).or_insert(state);
            } else {
                let Version { timestamp, node } = self.data.next_version();
                report.writes.entry(key.clone()).or_insert((node, timestamp..timestamp));
                let is_current = report.reads.get(&key) == Some(&state);
                begun.writes.push((key, is_current));
            }
        }
        begun
    }

    /// Ends a command whose reply begins at this place.
    pub(super) fn end_command(
        &mut self,
        command: &Command,
        arguments: &[&[u8]],
        begun: Begun,
        place: usize,
    ) {
        self.reporter.is_running = begun.by_script.is_some();
        for (key, is_current) in begun.writes {
            if let Some((_, times)) = self.reporter.report.writes.get_mut(&key) {
                times.end = self.data.next_version().timestamp;
            }
            if is_current {
                self.reporter.report.reads.insert(key.clone(), Watched::of(self.data, &key));
            }
        }
        if command.has(Flags::READS)
            && self.data.events().has(Class::Miss)
            && self.error_at(place).is_none()
        {
            for name in command.keys.of(arguments) {
                if let Some(key) = self.key(name).ok().filter(|it| self.data.key_type(it).is_none())
                {
                    self.notify(Class::Miss, "keymiss", &key);
                }
            }
        }
        // The node of the client does not learn what a script has called.
        if let Some(since) = begun.by_script
            && let Some(counts) =
                self.server.stats.commands.of(command.name, arguments.get(1).copied())
        {
            counts.record(since.elapsed(), self.error_at(place).as_deref(), true);
        }
    }

    /// The beginning of the reply at this place, if it is an error.
    pub(super) fn error_at(&self, place: usize) -> Option<String> {
        let text = self.reply.bytes.get(place..)?.strip_prefix(b"-")?.trim_ascii_end();
        Some(String::from_utf8_lossy(text.get(..ERROR_BYTES).unwrap_or(text)).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_survives_its_way_behind_the_replies() {
        let (key, at) = (Key::new("k").unwrap(), Timestamp::from_nanos);
        let report = Report {
            errors: [(1, "ERR no".into())].into(),
            deferred: [(2, 3)].into(),
            reads: [(key.clone(), Watched { newest: at(4), checksum: 5 })].into(),
            writes: [(key.clone(), (NodeId::new(6), at(7)..at(9)))].into(),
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
