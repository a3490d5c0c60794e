//! `RedisReplies`: replies in RESP3, written as JSON.
//!
//! They are converted while they are written. A tree of values would take ten times their memory.

use std::borrow::Cow;
use std::cell::Cell;
use std::iter::{from_fn, repeat_n};

use lally_formats::entry_json::JsonBytes;
use lally_formats::resp::{Decoder, Header};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::ser::Error;
use serde::{Serialize, Serializer};

/// The largest integer that JavaScript represents exactly.
const MAX_EXACT: u64 = (1 << 53) - 1;

/// A sequence of RESP3 replies from a node. They are nested at most as deeply as a script can nest them.
pub(crate) struct RedisReplies(pub(crate) Vec<u8>);

/// A cursor over RESP3 bytes. Each time it is serialized, it consumes and writes the next reply.
pub(crate) struct RedisReply<'a>(Cell<Decoder<'a>>);

/// Serializes the given number of reply pairs, for a RESP3 map.
struct Pairs<'a, 'b>(&'a RedisReply<'b>, usize);

impl Serialize for RedisReplies {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let next = RedisReply(Cell::new(Decoder::new(&self.0)));
        out.collect_seq(from_fn(|| (!next.0.get().rest.is_empty()).then_some(&next)))
    }
}

impl Serialize for Pairs<'_, '_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_seq(repeat_n([self.0; 2], self.1))
    }
}

impl Serialize for RedisReply<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let invalid = || S::Error::custom("invalid reply");
        let text = String::from_utf8_lossy;
        let mut decoder = self.0.get();
        let header = decoder.header().ok_or_else(invalid)?;
        self.0.set(decoder);
        match header {
            Header::Bulk(len) | Header::Verbatim(len) => {
                let format = if matches!(header, Header::Verbatim(_)) { "txt:".len() } else { 0 };
                let bytes = decoder.string(len).and_then(|it| it.get(format..));
                self.0.set(decoder);
                JsonBytes::of_bytes(bytes.ok_or_else(invalid)?).serialize(out)
            }
            Header::Array(len) | Header::Set(len) => out.collect_seq(repeat_n(self, len)),
            Header::Map(len) => out.collect_map([("map", Pairs(self, len))]),
            Header::Integer(digits) | Header::BigNumber(digits) => {
                match text(digits).parse::<i64>() {
                    Ok(number) if number.unsigned_abs() <= MAX_EXACT => out.serialize_i64(number),
                    _ => out.collect_map([("integer", text(digits))]),
                }
            }
            Header::Simple(status) => out.collect_map([("simple", text(status))]),
            Header::Error(error) => out.collect_map([("error", text(error))]),
            Header::Double(number) => out.collect_map([("double", text(number))]),
            Header::Boolean(is_true) => out.serialize_bool(is_true),
            Header::Null | Header::Nil | Header::Push(_) | Header::Invalid => out.serialize_none(),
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
