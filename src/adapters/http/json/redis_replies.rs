//! `RedisReplies`: replies in RESP3, written as JSON.
//!
//! They are converted while they are written. A tree of values would take ten times their memory.

use std::borrow::Cow;
use std::cell::Cell;
use std::iter::{from_fn, repeat_n};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::ser::Error;
use serde::{Serialize, Serializer};

use crate::adapters::entry_json::JsonBytes;

/// JavaScript rounds larger numbers.
const MAX_EXACT: u64 = (1 << 53) - 1;

/// Replies that a node has written. They are nested at most as deeply as a script can nest them.
pub(crate) struct RedisReplies(pub(crate) Vec<u8>);

/// Takes the next reply from the bytes each time that it is serialized.
pub(crate) struct RedisReply<'a>(Cell<&'a [u8]>);

/// So many pairs of replies.
struct Pairs<'a, 'b>(&'a RedisReply<'b>, usize);

impl Serialize for RedisReplies {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let next = RedisReply(Cell::new(&self.0));
        out.collect_seq(from_fn(|| (!next.0.get().is_empty()).then_some(&next)))
    }
}

impl Serialize for Pairs<'_, '_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_seq(repeat_n([self.0; 2], self.1))
    }
}

impl<'a> RedisReply<'a> {
    /// Takes so many bytes, and the line break behind them.
    fn take(&self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.get().split_at_checked(len)?;
        self.0.set(rest.get(2..)?);
        Some(taken)
    }
}

impl Serialize for RedisReply<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let invalid = || S::Error::custom("invalid reply");
        let line = memchr::memchr(b'\r', self.0.get()).and_then(|len| self.take(len));
        let (kind, text) = line.and_then(<[u8]>::split_first).ok_or_else(invalid)?;
        let text = String::from_utf8_lossy(text);
        match (kind, text.parse::<usize>()) {
            (b'$' | b'=', Ok(len)) => {
                let format = if *kind == b'=' { "txt:".len() } else { 0 };
                let bytes = self.take(len).and_then(|it| it.get(format..));
                JsonBytes::of_bytes(bytes.ok_or_else(invalid)?).serialize(out)
            }
            (b'*' | b'~', Ok(len)) => out.collect_seq(repeat_n(self, len)),
            (b'%', Ok(len)) => out.collect_map([("map", Pairs(self, len))]),
            (b':' | b'(', _) => match text.parse::<i64>() {
                Ok(number) if number.unsigned_abs() <= MAX_EXACT => out.serialize_i64(number),
                _ => out.collect_map([("integer", text)]),
            },
            (b'+', _) => out.collect_map([("simple", text)]),
            (b'-', _) => out.collect_map([("error", text)]),
            (b',', _) => out.collect_map([("double", text)]),
            (b'#', _) => out.serialize_bool(text == "t"),
            _ => out.serialize_none(),
        }
    }
}

impl JsonSchema for RedisReply<'_> {
    fn schema_name() -> Cow<'static, str> {
        "RedisReply".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let text = generator.subschema_for::<String>();
        json_schema!({
            "description": "The reply to a Redis command. An object has one field, which names the kind of the reply.",
            "type": ["null", "boolean", "integer", "string", "array", "object"],
            "items": generator.subschema_for::<Self>(),
            "properties": {
                "base64": text, "simple": text, "error": text, "double": text, "integer": text,
                "map": generator.subschema_for::<Vec<[Self; 2]>>(),
            },
            "additionalProperties": false,
        })
    }
}
