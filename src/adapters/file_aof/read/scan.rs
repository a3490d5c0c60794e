//! `Scan`: reads one file to its end, and reports its records and the damage between them.
//!
//! A replay stops at the first byte that does not verify. A scan continues, to show how much is damaged, and for
//! repairs. Up to that byte both give the same result: `tests/it/contracts/log_sweep.rs` compares them.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;

use lally_ports::LogRecord;

use crate::files::files::{FileHeader, FileKind, HeaderError, read_at_most};
use crate::files::format::{
    HEADER_BYTES, Header, Piece, TRAILER_BYTES, decode_header, decode_payload,
};

/// How much is read at a time.
const READ_BYTES: usize = 256 * 1_024;

/// How much is searched at a time.
const SEARCHED_BYTES: usize = 1 << 20;

/// The position of the salt in a file, even if the rest of the header is damaged.
const SALT_AT: u64 = 36;

/// What a scan can find.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Found {
    Record(LogRecord),
    /// These bytes are not a valid record. If the range is empty, something is missing there.
    Damage {
        bytes: Range<u64>,
        reason: String,
    },
    /// The last bytes are from an interrupted write, if no other file follows.
    Torn {
        bytes: Range<u64>,
    },
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Scan<'a> {
    window: Window<'a>,
    kind: FileKind,
    salt: u64,
    /// The position of the next record.
    offset: u64,
    /// The sequence of the next record. `None` after a gap, when any sequence is accepted.
    sequence: Option<u64>,
    is_damaged: bool,
    /// Whether the end of a snapshot was read.
    is_ended: bool,
    /// Whether the scan is complete.
    is_done: bool,
    /// Whether the next record belongs to the same append as the last one.
    continues: bool,
    /// Results that were read ahead, to see whether an append is complete.
    ahead: VecDeque<Found>,
}

impl<'a> Scan<'a> {
    /// Scans the records after this header.
    pub(crate) fn new(file: &'a File, length: u64, header: &FileHeader) -> Self {
        let first = if header.kind == FileKind::Snapshot { 1 } else { header.first_sequence };
        Self {
            window: Window::new(file, length),
            kind: header.kind,
            salt: header.salt,
            offset: header.bytes() as u64,
            sequence: Some(first),
            is_damaged: false,
            is_ended: false,
            is_done: false,
            continues: false,
            ahead: VecDeque::new(),
        }
    }

    /// Scans a file whose header is damaged. The salt may still be intact: it is if any record verifies with it.
    pub(crate) fn without_header(
        file: &'a File,
        length: u64,
        kind: FileKind,
        reason: HeaderError,
    ) -> io::Result<(Self, Found)> {
        let mut salt = [0; 8];
        let has_salt = read_at_most(file, &mut salt, SALT_AT)? == salt.len();
        let mut scan = Self {
            window: Window::new(file, length),
            kind,
            salt: u64::from_le_bytes(salt),
            offset: 0,
            sequence: None,
            is_damaged: true,
            is_ended: false,
            is_done: false,
            continues: false,
            ahead: VecDeque::new(),
        };
        let first = if has_salt { scan.window.find(0, scan.salt, 0)? } else { None };
        scan.offset = first.unwrap_or(length);
        scan.is_done = first.is_none();
        let found = Found::Damage { bytes: 0..scan.offset, reason: reason.to_string() };
        Ok((scan, found))
    }

    /// The sequence after the last record, if it is known.
    pub(crate) const fn next_sequence(&self) -> Option<u64> {
        self.sequence
    }

    /// The next record or damage. `None` at the end of the file.
    pub(crate) fn next(&mut self) -> io::Result<Option<Found>> {
        let (begin, sequence) = (self.offset, self.sequence);
        while self.ahead.is_empty()
            || (self.continues && matches!(self.ahead.back(), Some(Found::Record(_))))
        {
            match self.read()? {
                None | Some(Found::Torn { .. }) if !self.ahead.is_empty() => {
                    (self.ahead, self.sequence, self.continues) =
                        (VecDeque::new(), sequence, false);
                    return Ok(Some(Found::Torn { bytes: begin..self.window.length }));
                }
                Some(found) => self.ahead.push_back(found),
                None => break,
            }
        }
        self.continues = false;
        Ok(self.ahead.pop_front())
    }

    fn read(&mut self) -> io::Result<Option<Found>> {
        loop {
            if self.is_done {
                return Ok(None);
            }
            let here = self.offset;
            if here >= self.window.length || self.is_ended {
                self.is_done = true;
                return Ok(self.at_the_end());
            }
            let Some((header, payload)) = self.window.record(here, self.salt)? else {
                return self.skip().map(Some);
            };
            let behind = here + record_bytes(header);
            if let Some(expected) = self.sequence.filter(|expected| *expected != header.sequence) {
                // The record itself is valid, so the next call returns it.
                self.sequence = Some(header.sequence);
                let found = header.sequence;
                let reason = format!("expected record {expected}, found record {found}");
                return Ok(Some(self.damage(here..here, reason)));
            }
            let piece = decode_payload(header.kind, payload);
            (self.offset, self.continues) = (behind, header.continues);
            self.sequence = header.sequence.checked_add(1);
            match piece {
                Ok(Piece::Record(record)) => return Ok(Some(Found::Record(record))),
                Ok(Piece::End(records))
                    if self.kind == FileKind::Snapshot
                        && records.wrapping_add(1) == header.sequence =>
                {
                    self.is_ended = true;
                }
                Ok(Piece::End(records)) => {
                    let reason = format!("unexpected end of a snapshot of {records} records");
                    return Ok(Some(self.damage(here..behind, reason)));
                }
                Err(reason) => return Ok(Some(self.damage(here..behind, reason))),
            }
        }
    }

    fn at_the_end(&mut self) -> Option<Found> {
        let rest = self.offset..self.window.length;
        match (self.kind, self.is_ended) {
            (FileKind::Snapshot, false) => {
                Some(self.damage(rest, "the snapshot is unreadable from here on".into()))
            }
            (FileKind::Snapshot, true) if !rest.is_empty() => {
                Some(self.damage(rest, "there is data after the end of the snapshot".into()))
            }
            (FileKind::Snapshot | FileKind::Segment, _) => None,
        }
    }

    /// Skips to the next valid record.
    fn skip(&mut self) -> io::Result<Found> {
        let here = self.offset;
        // Until there is damage, this searches like a replay. After that, every valid record counts.
        let least = if self.is_damaged { 0 } else { self.sequence.unwrap_or_default() };
        if let Some(at) = self.window.find(here + 1, self.salt, least)? {
            (self.offset, self.sequence) = (at, None);
            let reason = format!("unreadable, but intact records follow from byte {at}");
            return Ok(self.damage(here..at, reason));
        }
        let rest = here..self.window.length;
        self.offset = self.window.length;
        self.is_done = true;
        Ok(match (self.kind, self.is_damaged) {
            (FileKind::Segment, false) => Found::Torn { bytes: rest },
            (FileKind::Segment, true) => {
                self.damage(rest, "unreadable to the end of the file".into())
            }
            (FileKind::Snapshot, _) => {
                self.damage(rest, "the snapshot is unreadable from here on".into())
            }
        })
    }

    fn damage(&mut self, bytes: Range<u64>, reason: String) -> Found {
        self.is_damaged = true;
        Found::Damage { bytes, reason }
    }
}

const fn record_bytes(header: Header) -> u64 {
    (HEADER_BYTES + header.payload_bytes + TRAILER_BYTES) as u64
}

/// The part of a file that is in memory.
#[derive(Debug)]
pub(crate) struct Window<'a> {
    file: &'a File,
    length: u64,
    start: u64,
    bytes: Vec<u8>,
}

impl<'a> Window<'a> {
    pub(crate) const fn new(file: &'a File, length: u64) -> Self {
        Self { file, length, start: 0, bytes: Vec::new() }
    }

    /// The record at this position with its payload, if it is valid.
    fn record(&mut self, at: u64, salt: u64) -> io::Result<Option<(Header, &[u8])>> {
        let head = self.up_to(at, HEADER_BYTES)?;
        let Some(header) = head.first_chunk().and_then(|head| decode_header(head, salt)) else {
            return Ok(None);
        };
        // This allocation is safe, because the length is limited and covered by the checksum of the header.
        let framed = header.payload_bytes + TRAILER_BYTES;
        let bytes = self.up_to(at + HEADER_BYTES as u64, framed)?;
        let framed = bytes.get(..framed).and_then(<[u8]>::split_last_chunk::<TRAILER_BYTES>);
        let Some((payload, crc)) = framed else { return Ok(None) };
        let verifies = crc32c::crc32c(payload) == u32::from_le_bytes(*crc);
        Ok(verifies.then_some((header, payload)))
    }

    /// The position of the next valid record with at least this sequence.
    pub(crate) fn find(&mut self, from: u64, salt: u64, least: u64) -> io::Result<Option<u64>> {
        let mut at = from;
        loop {
            let bytes = self.up_to(at, SEARCHED_BYTES)?;
            let Some(searched) = bytes.len().checked_sub(HEADER_BYTES) else { return Ok(None) };
            let hit = bytes.windows(HEADER_BYTES).position(|bytes| {
                let header = bytes.first_chunk().and_then(|bytes| decode_header(bytes, salt));
                header.is_some_and(|header| header.sequence >= least)
            });
            match hit {
                Some(hit) => {
                    at += hit as u64;
                    if self.record(at, salt)?.is_some() {
                        return Ok(Some(at));
                    }
                    at += 1;
                }
                None => at += searched as u64 + 1,
            }
        }
    }

    /// Up to `wanted` bytes from this position. Fewer at the end of the file.
    fn up_to(&mut self, at: u64, wanted: usize) -> io::Result<&[u8]> {
        let there = usize::try_from(self.length.saturating_sub(at)).unwrap_or(usize::MAX);
        let wanted = wanted.min(there);
        let skipped = at.checked_sub(self.start).and_then(|skipped| usize::try_from(skipped).ok());
        let held = skipped.filter(|skipped| self.bytes.len() >= skipped + wanted);
        let from = if let Some(skipped) = held {
            skipped
        } else {
            self.bytes.resize(wanted.max(READ_BYTES).min(there), 0);
            let read = read_at_most(self.file, &mut self.bytes, at)?;
            // The file may be shorter than before, if the node truncated it after the disk was full.
            self.bytes.truncate(read);
            self.start = at;
            0
        };
        let rest = self.bytes.get(from..).unwrap_or_default();
        Ok(rest.get(..wanted).unwrap_or(rest))
    }
}
