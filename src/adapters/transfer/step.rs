//! `Step`: one write of an import, and the body of `POST /import`.
//!
//! A body is a [`Header`] and steps. Each step begins with a letter. Numbers are big-endian, and each text has its length
//! before it in 4 bytes.

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};

use crate::domain::{Timestamp, ValueKind};

/// An append-only file can extend a key that has expired by now. So its near expiry times are written 400 years later, and
/// [settled](Step::Settle) in the end.
pub(crate) const POSTPONED_NS: u64 = 400 * 365 * 86_400_000_000_000;

/// Later times than a day from now are not postponed.
pub(crate) const NEAR_NS: u64 = 86_400_000_000_000;

/// All but a command can be repeated without harm. A step belongs to the last key before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step<'a> {
    /// With the prefix of its database.
    Key(&'a [u8]),
    /// Removes what the key holds.
    Clear,
    /// Writes a tombstone in any case. It also covers writes that the home node has not seen.
    Remove,
    Value(ValueKind, &'a [u8], Option<Timestamp>),
    /// A name and a value.
    Member(&'a [u8], ValueKind, &'a [u8]),
    /// When the key expires, or this field.
    Expiry(Option<&'a [u8]>, Timestamp),
    /// Moves postponed expiry times back.
    Settle,
    /// A Redis command in a database.
    Command(u32, Vec<&'a [u8]>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    /// A random number for the import, and the number of this request in it. A request that comes after a later one is dropped.
    pub(crate) import: u64,
    pub(crate) number: u64,
    /// Redis has run the commands at this time or later.
    pub(crate) since: Timestamp,
}

/// The response. Keys and commands are numbered together, from 0.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Outcome {
    /// `partial` if it is not known what was done.
    pub(crate) status: String,
    /// Keys and commands that were refused, each with its Redis error.
    pub(crate) refused: Vec<(usize, String)>,
    /// Commands that may have done something else in Redis, because a key has expired in between.
    pub(crate) doubtful: Vec<usize>,
    /// The process of the home node, and how often Redis clients have written there.
    pub(crate) client_writes: (u64, u64),
    /// The same for each shard of a partitioned cluster that has taken part.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) shard_writes: Vec<(u64, u64)>,
}

impl Header {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.extend(
            [self.import, self.number, self.since.as_nanos()].map(u64::to_be_bytes).as_flattened(),
        );
    }

    pub(crate) fn decode(rest: &mut &[u8]) -> Option<Self> {
        Some(Self {
            import: rest.try_get_u64().ok()?,
            number: rest.try_get_u64().ok()?,
            since: time(rest)?,
        })
    }
}

impl<'a> Step<'a> {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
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
    pub(crate) fn decode(rest: &mut &'a [u8]) -> Option<Self> {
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

    /// The same step, with another time if it has one.
    pub(crate) fn map_time(self, change: impl FnOnce(Timestamp) -> Timestamp) -> Self {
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

/// Only the kinds that clients write.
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
    fn each_step_is_read_as_it_was_written_and_no_part_of_it_is() {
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
