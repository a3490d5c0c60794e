//! `Step`: one write of an import, and the body of `POST /import`.
//!
//! A body is a [`Header`] and steps. Each step begins with a letter. Numbers are big-endian, and each text has its length
//! before it in 4 bytes.

use bytes::{Buf, BufMut};
use lally_domain::{Timestamp, ValueKind};
use serde::{Deserialize, Serialize};

/// How far an import postpones expiry times: 400 years. An append-only file can extend the expiry of a key that
/// has expired by now. So near expiry times are postponed, and [restored](Step::Settle) at the end.
pub const POSTPONED_NS: u64 = 400 * 365 * 86_400_000_000_000;

/// Only expiry times within this time from now (one day) are postponed.
pub const NEAR_NS: u64 = 86_400_000_000_000;

/// One operation of an import. It applies to the last `Key` step before it. All but `Command` are idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step<'a> {
    /// Selects the key for the following steps. The name includes the prefix of its database.
    Key(&'a [u8]),
    /// Removes what the key holds.
    Clear,
    /// Writes a tombstone unconditionally. It also covers writes that the primary has not seen.
    Remove,
    /// Sets a string: the kind and bytes of its value, and its expiry.
    Value(ValueKind, &'a [u8], Option<Timestamp>),
    /// Sets a member: its name, and the kind and bytes of its value.
    Member(&'a [u8], ValueKind, &'a [u8]),
    /// Sets the expiry of the key, or of the given field.
    Expiry(Option<&'a [u8]>, Timestamp),
    /// Restores postponed expiry times to their real values.
    Settle,
    /// A Redis command in a database.
    Command(u32, Vec<&'a [u8]>),
}

/// The beginning of the body of an import request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// A random id of the import.
    pub import: u64,
    /// Orders the requests of an import. One that arrives after a later one is dropped.
    pub number: u64,
    /// Redis has run the commands at this time or later.
    pub since: Timestamp,
}

/// The response to an import request. Keys and commands are numbered together, from 0.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    /// `success`, or `partial` if the effect of the request is unknown.
    pub status: String,
    /// Keys and commands that were refused, each with its Redis error.
    pub refused: Vec<(usize, String)>,
    /// Commands that may have had a different effect in Redis, because a key has expired since.
    pub doubtful: Vec<usize>,
    /// The writes of Redis clients on the primary.
    pub client_writes: ClientWrites,
    /// In a partitioned cluster: the `client_writes` of each shard that took part.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shard_writes: Vec<ClientWrites>,
}

/// How often Redis clients have written on a primary. In JSON, it is an array of the two numbers.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(from = "[u64; 2]", into = "[u64; 2]")]
pub struct ClientWrites {
    /// The id of the primary's process. It changes with a restart.
    pub process: u64,
    /// The number of writes since that process started.
    pub count: u64,
}

impl From<[u64; 2]> for ClientWrites {
    fn from([process, count]: [u64; 2]) -> Self {
        Self { process, count }
    }
}

impl From<ClientWrites> for [u64; 2] {
    fn from(writes: ClientWrites) -> Self {
        [writes.process, writes.count]
    }
}

impl Header {
    /// Appends the header to `out`.
    pub fn encode(self, out: &mut Vec<u8>) {
        out.extend(
            [self.import, self.number, self.since.as_nanos()].map(u64::to_be_bytes).as_flattened(),
        );
    }

    /// Takes a header from the beginning of `rest`. `None` if `rest` is too short.
    pub fn decode(rest: &mut &[u8]) -> Option<Self> {
        Some(Self {
            import: rest.try_get_u64().ok()?,
            number: rest.try_get_u64().ok()?,
            since: time(rest)?,
        })
    }
}

impl<'a> Step<'a> {
    /// Appends the step to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let put_length =
            |out: &mut Vec<u8>, len| out.put_u32(u32::try_from(len).unwrap_or(u32::MAX));
        let mut put = |head: &[u8], texts: &[&[u8]], until: Option<Timestamp>| {
            out.put_slice(head);
            if let Self::Command(..) = self {
                put_length(out, texts.len());
            }
            for text in texts {
                put_length(out, text.len());
                out.put_slice(text);
            }
            if let Some(until) = until {
                out.put_u64(until.as_nanos());
            }
        };
        match *self {
            Self::Key(key) => put(b"k", &[key], None),
            Self::Clear => put(b"c", &[], None),
            Self::Remove => put(b"r", &[], None),
            Self::Value(kind, value, None) => put(&[b'v', kind as u8], &[value], None),
            Self::Value(kind, value, until) => put(&[b'V', kind as u8], &[value], until),
            Self::Member(name, kind, value) => put(&[b'm', kind as u8], &[name, value], None),
            Self::Expiry(None, until) => put(b"e", &[], Some(until)),
            Self::Expiry(Some(field), until) => put(b"f", &[field], Some(until)),
            Self::Settle => put(b"s", &[], None),
            Self::Command(db, ref arguments) => {
                put(&[b'x', u8::try_from(db).unwrap_or(u8::MAX)], arguments, None);
            }
        }
    }

    /// Takes the next step. `None` if it is invalid, or there is none.
    pub fn decode(rest: &mut &'a [u8]) -> Option<Self> {
        Some(match rest.try_get_u8().ok()? {
            b'k' => Self::Key(text(rest)?),
            b'c' => Self::Clear,
            b'r' => Self::Remove,
            b'v' => Self::Value(kind(rest)?, text(rest)?, None),
            b'V' => Self::Value(kind(rest)?, text(rest)?, Some(time(rest)?)),
            b'm' => {
                let kind = kind(rest)?;
                Self::Member(text(rest)?, kind, text(rest)?)
            }
            b'e' => Self::Expiry(None, time(rest)?),
            b'f' => Self::Expiry(Some(text(rest)?), time(rest)?),
            b's' => Self::Settle,
            b'x' => {
                let (db, count) = (
                    rest.try_get_u8().ok()?,
                    rest.try_get_u32().ok().filter(|it| (1..=4 << 20).contains(it))?,
                );
                Self::Command(db.into(), (0..count).map(|_| text(rest)).collect::<Option<_>>()?)
            }
            _ => return None,
        })
    }

    /// Applies `change` to the step's expiry time, if it has one.
    #[must_use]
    pub fn map_time(self, change: impl FnOnce(Timestamp) -> Timestamp) -> Self {
        match self {
            Self::Value(kind, value, until) => Self::Value(kind, value, until.map(change)),
            Self::Expiry(field, until) => Self::Expiry(field, change(until)),
            other => other,
        }
    }
}

fn text<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = rest.try_get_u32().ok()?;
    rest.split_off(..len as usize)
}

fn time(rest: &mut &[u8]) -> Option<Timestamp> {
    rest.try_get_u64().ok().map(Timestamp::from_nanos)
}

/// Decodes a value kind. Accepts only the kinds that clients can write.
fn kind(rest: &mut &[u8]) -> Option<ValueKind> {
    use ValueKind::{Binary, Element, Nothing, Score, StreamEntry, StreamState, Text};
    let number = rest.try_get_u8().ok()?;
    [Text, Binary, Nothing, Score, Element, StreamEntry, StreamState]
        .into_iter()
        .find(|it| *it as u8 == number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_round_trip_and_truncated_steps_are_rejected() {
        let at = Timestamp::from_nanos(7);
        for step in [
            Step::Key(b"k"),
            Step::Clear,
            Step::Remove,
            Step::Value(ValueKind::Text, b"v", None),
            Step::Value(ValueKind::Binary, b"", Some(at)),
            Step::Member(b"m", ValueKind::Element, b"v"),
            Step::Expiry(None, at),
            Step::Expiry(Some(b""), at),
            Step::Settle,
            Step::Command(3, vec![b"del", b"k"]),
        ] {
            let mut bytes = Vec::new();
            step.encode(&mut bytes);
            assert!((0..bytes.len()).all(|len| Step::decode(&mut &bytes[..len]).is_none()));
            assert_eq!(Step::decode(&mut &bytes[..]), Some(step));
        }
    }
}
