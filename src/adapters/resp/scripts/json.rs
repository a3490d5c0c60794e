//! `cjson`: JSON for scripts, with the rules of the library `lua-cjson`.

use std::fmt;

use mlua::{Lua, LuaString, Table, Value};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::limits::{check_size, check_time};

/// The maximum nesting depth of a table. Each level uses stack space. `serde_json` has the same limit.
const MAX_DEPTH: usize = 128;

/// While a string is encoded, the time and size limits are checked at this interval, in bytes.
const CHECKED_BYTES: usize = 4_096;

/// The number of significant digits in encoded numbers.
const DIGITS: usize = 14;

pub(crate) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("null", Value::NULL)?;
    library.raw_set(
        "encode",
        lua.create_function(|lua, value: Value| {
            let mut text = Vec::new();
            encode(lua, &value, &mut text, 1)?;
            lua.create_string(text)
        })?,
    )?;
    library.raw_set(
        "decode",
        lua.create_function(|lua, text: LuaString| {
            let text = text.as_bytes();
            let mut json = serde_json::Deserializer::from_slice(&text);
            let value = Decoder(lua).deserialize(&mut json);
            value.and_then(|value| json.end().map(|()| value)).map_err(|error| {
                mlua::Error::runtime(format!("Expected value but found invalid token: {error}"))
            })
        })?,
    )?;
    // These options of the library change nothing here.
    for option in [
        "encode_sparse_array",
        "encode_max_depth",
        "decode_max_depth",
        "encode_number_precision",
        "encode_keep_buffer",
        "encode_invalid_numbers",
        "decode_invalid_numbers",
        "decode_array_with_array_mt",
    ] {
        library.raw_set(option, lua.create_function(|_, ()| Ok(()))?)?;
    }
    Ok(library)
}

/// Builds Lua values directly while parsing JSON, so that they count towards the memory limit of scripts.
#[derive(Clone, Copy)]
struct Decoder<'a>(&'a Lua);

impl Decoder<'_> {
    fn table<E: Error>(self) -> Result<Table, E> {
        check_time(self.0).and_then(|()| self.0.create_table()).map_err(E::custom)
    }
}

impl<'de> DeserializeSeed<'de> for Decoder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Value, D::Error> {
        json.deserialize_any(self)
    }
}

#[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
impl<'de> Visitor<'de> for Decoder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::NULL)
    }

    fn visit_bool<E>(self, is_true: bool) -> Result<Value, E> {
        Ok(Value::Boolean(is_true))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        // Strings with the same hash make Lua slow.
        check_time(self.0).map_err(E::custom)?;
        self.0.create_string(text).map(Value::String).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value, A::Error> {
        let table = self.table()?;
        while let Some(element) = elements.next_element_seed(self)? {
            table.raw_push(element).map_err(Error::custom)?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let table = self.table()?;
        while let Some((name, value)) = fields.next_entry_seed(self, self)? {
            table.raw_set(name, value).map_err(Error::custom)?;
        }
        Ok(Value::Table(table))
    }
}

fn encode(lua: &Lua, value: &Value, text: &mut Vec<u8>, depth: usize) -> mlua::Result<()> {
    check_time(lua)?;
    match value {
        Value::Nil => text.extend_from_slice(b"null"),
        value if value.is_null() => text.extend_from_slice(b"null"),
        Value::Boolean(is_true) => text.extend_from_slice(is_true.to_string().as_bytes()),
        Value::Integer(number) => text.extend_from_slice(whole(*number).as_bytes()),
        Value::Number(number) if number.is_finite() => {
            text.extend_from_slice(format_number(*number).as_bytes());
        }
        Value::Number(_) => {
            return Err(mlua::Error::runtime(
                "Cannot serialise number: must not be NaN or Infinity",
            ));
        }
        Value::String(string) => encode_string(lua, &string.as_bytes(), text)?,
        Value::Table(table) => return encode_table(lua, table, text, depth),
        other => {
            let kind = other.type_name();
            return Err(mlua::Error::runtime(format!(
                "Cannot serialise {kind}: type not supported"
            )));
        }
    }
    check_size(text.len())
}

fn encode_table(lua: &Lua, table: &Table, text: &mut Vec<u8>, depth: usize) -> mlua::Result<()> {
    if depth > MAX_DEPTH {
        let message = format!("Cannot serialise, excessive depth ({depth})");
        return Err(mlua::Error::runtime(message));
    }
    if let Some((count, len)) = array_shape(table)? {
        if len > 10 && len > 2 * count {
            return Err(mlua::Error::runtime("Cannot serialise table: excessively sparse array"));
        }
        text.push(b'[');
        for place in 1..=len {
            if place > 1 {
                text.push(b',');
            }
            encode(lua, &table.raw_get(place)?, text, depth + 1)?;
        }
        text.push(b']');
        return Ok(());
    }
    text.push(b'{');
    let begun = text.len();
    for pair in table.pairs::<Value, Value>() {
        let (name, value) = pair?;
        if text.len() > begun {
            text.push(b',');
        }
        match name {
            Value::String(name) => encode_string(lua, &name.as_bytes(), text)?,
            Value::Integer(name) => encode_string(lua, whole(name).as_bytes(), text)?,
            Value::Number(name) => encode_string(lua, format_number(name).as_bytes(), text)?,
            _ => {
                let message = "Cannot serialise table: table key must be a number or string";
                return Err(mlua::Error::runtime(message));
            }
        }
        text.push(b':');
        encode(lua, &value, text, depth + 1)?;
    }
    text.push(b'}');
    Ok(())
}

/// Returns the number of keys and the largest key, if all keys are positive integers. Otherwise, or if the table
/// is empty, returns `None`.
pub(crate) fn array_shape(table: &Table) -> mlua::Result<Option<(usize, usize)>> {
    let (mut count, mut largest) = (0_usize, 0_usize);
    for pair in table.pairs::<Value, Value>() {
        let place = match pair?.0 {
            Value::Integer(place) => usize::try_from(place).ok(),
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "it is whole and positive"
            )]
            Value::Number(place) if place.fract() == 0.0 && (1.0..4e9).contains(&place) => {
                Some(place as usize)
            }
            _ => None,
        };
        let Some(place) = place.filter(|place| *place > 0) else { return Ok(None) };
        (count, largest) = (count + 1, largest.max(place));
    }
    Ok((count > 0).then_some((count, largest)))
}

fn encode_string(lua: &Lua, string: &[u8], text: &mut Vec<u8>) -> mlua::Result<()> {
    text.push(b'"');
    for (count, byte) in (1_usize..).zip(string) {
        if count.is_multiple_of(CHECKED_BYTES) {
            check_time(lua)?;
            check_size(text.len())?;
        }
        match byte {
            b'"' => text.extend_from_slice(b"\\\""),
            b'\\' => text.extend_from_slice(b"\\\\"),
            b'/' => text.extend_from_slice(b"\\/"),
            8 => text.extend_from_slice(b"\\b"),
            b'\t' => text.extend_from_slice(b"\\t"),
            b'\n' => text.extend_from_slice(b"\\n"),
            12 => text.extend_from_slice(b"\\f"),
            b'\r' => text.extend_from_slice(b"\\r"),
            0..32 | 127 => text.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            other => text.push(*other),
        }
    }
    text.push(b'"');
    Ok(())
}

/// Formats an integer. As in Redis, large integers lose digits.
#[expect(clippy::cast_precision_loss, reason = "in Lua, it is such a number")]
fn whole(number: i64) -> String {
    format_number(number as f64)
}

/// Formats a number like `%.14g` in C.
fn format_number(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < 1e14 {
        return format!("{number:.0}");
    }
    let precision = DIGITS - 1;
    let rounded: f64 = format!("{number:.precision$e}").parse().unwrap_or(number);
    if (1e-4..1e14).contains(&rounded.abs()) {
        return rounded.to_string();
    }
    let text = format!("{rounded:e}");
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    format!("{mantissa}e{}{:02}", if exponent < 0 { '-' } else { '+' }, exponent.abs())
}
