//! The ids of entries in arguments and replies.

use std::io::Write;

use lally_domain::types::stream::StreamEntry;
use lally_domain::types::stream::{NewId, StreamId};

use crate::protocol::reply::{CommandError, Reply};

const INVALID: CommandError =
    CommandError::new("ERR Invalid stream ID specified as stream command argument");

pub(crate) fn exact(text: &[u8]) -> Result<StreamId, CommandError> {
    StreamId::parse(text, 0).ok_or(INVALID)
}

/// Parses an id that may also be `-` (the lowest) or `+` (the highest).
pub(crate) fn bound(text: &[u8], default_sequence: u64) -> Result<StreamId, CommandError> {
    match text {
        b"-" => Ok(StreamId::ZERO),
        b"+" => Ok(StreamId::MAX),
        _ => StreamId::parse(text, default_sequence).ok_or(INVALID),
    }
}

/// Parses the start of a range. A leading `(` makes it exclusive.
pub(crate) fn start(text: &[u8]) -> Result<StreamId, CommandError> {
    let Some(excluded) = text.strip_prefix(b"(") else { return bound(text, 0) };
    exact(excluded)?.next().ok_or(CommandError::new("ERR invalid start ID for the interval"))
}

/// Parses the end of a range. A leading `(` makes it exclusive.
pub(crate) fn end(text: &[u8]) -> Result<StreamId, CommandError> {
    let Some(excluded) = text.strip_prefix(b"(") else { return bound(text, u64::MAX) };
    let excluded = StreamId::parse(excluded, u64::MAX).ok_or(INVALID)?;
    excluded.previous().ok_or(CommandError::new("ERR invalid end ID for the interval"))
}

pub(crate) fn new(text: &[u8]) -> Result<NewId, CommandError> {
    match text.strip_suffix(b"-*") {
        _ if text == b"*" => Ok(NewId::Generated),
        Some(ms) if !ms.contains(&b'-') => Ok(NewId::Within(exact(ms)?.millis)),
        _ => exact(text).map(NewId::Exact),
    }
}

impl Reply {
    pub(crate) fn id(&mut self, id: StreamId) {
        let mut text = [0; 41];
        let mut rest = &mut text[..];
        write!(rest, "{id}").ok();
        let unused = rest.len();
        self.bulk(&text[..text.len() - unused]);
    }

    pub(crate) fn entry(&mut self, entry: &StreamEntry<'_>) {
        self.array(2);
        self.id(entry.id);
        self.array(entry.fields().count());
        entry.fields().for_each(|field| self.bulk(field));
    }

    pub(crate) fn entries(&mut self, entries: &[StreamEntry<'_>]) {
        self.array(entries.len());
        for entry in entries {
            self.entry(entry);
        }
    }
}
