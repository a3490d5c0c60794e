//! `Line`: data as lines of JSON. `docs/commands.md` describes them.

use std::io::{self, Write};

use lally_domain::{KeyType, Record, Timestamp, ValueKind};
use serde::{Deserialize, Serialize};

use crate::entry_json::{JsonBytes, JsonValue, time_text};

/// One key, member or library. Without a value and a member, it only says when the key expires.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Line<'a> {
    /// The key. Only the line of a library has none.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub key: Option<JsonBytes<'a>>,
    /// The member, if the key holds a collection.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub member: Option<JsonBytes<'a>>,
    /// The value of the key or of the member. An element of a set has none.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub value: Option<JsonValue<'a>>,
    /// When the key expires, as an RFC 3339 time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    /// The milliseconds until the key expires. Only imports use it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// When the field expires. A line with this has no value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member_expires: Option<String>,
    /// The code of a library of Redis functions. A line with this has no key.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub library: Option<JsonBytes<'a>>,
}

impl Line<'_> {
    pub(super) fn write(&self, out: &mut impl Write) -> io::Result<()> {
        serde_json::to_writer(&mut *out, self)?;
        out.write_all(b"\n")
    }
}

/// Writes the lines of a key.
pub(super) fn write_key(record: &Record, now: Timestamp, out: &mut impl Write) -> io::Result<()> {
    let Some(key_type) = record.key_type(now) else { return Ok(()) };
    let (key, expires) = (JsonBytes::of_bytes(record.key()), record.expires(now).map(time_text));
    let of_key = || Line { key: Some(key.clone()), expires: expires.clone(), ..Line::default() };
    if key_type == KeyType::String {
        let Some(found) = record.found(None, now) else { return Ok(()) };
        return Line { value: Some(JsonValue::of(&found.value)), ..of_key() }.write(out);
    }
    let members = record.collection(key_type, now).unwrap_or_default();
    for member in members.in_order(key_type) {
        let (name, value) = (member.name(), member.to_value());
        let value = (value.kind() != ValueKind::Nothing).then(|| JsonValue::of(&value));
        let line = Line { member: Some(JsonBytes::of_bytes(&name)), value, ..of_key() };
        line.write(out)?;
        if let Some(until) = member.expires() {
            Line { value: None, member_expires: Some(time_text(until)), ..line }.write(out)?;
        }
    }
    if expires.is_some() { of_key().write(out) } else { Ok(()) }
}
