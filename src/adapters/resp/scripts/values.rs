//! Converts replies to Lua values, and the result of a script to a reply.

use mlua::{Lua, Table, Value};

use crate::adapters::resp::protocol::numbers::parse_integer;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};

use super::engine::MAX_MEMORY;

/// How deep a result may be nested.
const MAX_DEPTH: usize = 100;

/// Whether the script has called `redis.setresp(3)`. Then it gets the replies of RESP3, and can return booleans.
#[derive(Debug, Clone, Copy)]
pub(super) struct UsesResp3(pub(super) bool);

impl UsesResp3 {
    pub(super) fn of(lua: &Lua) -> Self {
        lua.app_data_ref::<Self>().map_or(Self(false), |uses| *uses)
    }
}

/// The next reply in these bytes as a Lua value, and what follows. They come from our own commands, so they are valid.
pub(super) fn to_lua<'a>(lua: &Lua, reply: &'a [u8]) -> mlua::Result<(Value, &'a [u8])> {
    let end = reply.iter().position(|byte| *byte == b'\r').unwrap_or(reply.len());
    let (line, rest) = reply.split_at(end);
    let rest = rest.get(2..).unwrap_or_default();
    let (kind, text) = line.split_first().unwrap_or((&b'_', &[]));
    let len =
        || std::str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok()).unwrap_or(-1);
    let field = |name: &str, value: Value| {
        let table = lua.create_table()?;
        table.raw_set(name, value)?;
        Ok::<_, mlua::Error>(Value::Table(table))
    };
    let string = |bytes: &[u8]| Ok::<_, mlua::Error>(Value::String(lua.create_string(bytes)?));
    let value = match kind {
        b'+' => field("ok", string(text)?)?,
        b'-' => field("err", string(text)?)?,
        #[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
        b':' => Value::Number(len() as f64),
        b'#' => Value::Boolean(text == b"t"),
        b',' => {
            let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
            field("double", Value::Number(number.unwrap_or(f64::NAN)))?
        }
        b'$' | b'=' => {
            let Ok(len) = usize::try_from(len()) else { return Ok((Value::Boolean(false), rest)) };
            let (bytes, rest) = rest.split_at_checked(len).unwrap_or_default();
            return Ok((string(bytes)?, rest.get(2..).unwrap_or_default()));
        }
        b'*' | b'~' | b'%' | b'>' => {
            let Ok(len) = usize::try_from(len()) else { return Ok((Value::Boolean(false), rest)) };
            return collection(lua, *kind, len, rest);
        }
        _ => Value::Nil,
    };
    Ok((value, rest))
}

fn collection<'a>(
    lua: &Lua,
    kind: u8,
    len: usize,
    mut rest: &'a [u8],
) -> mlua::Result<(Value, &'a [u8])> {
    let table = lua.create_table()?;
    for place in 1..=len {
        let key;
        (key, rest) = to_lua(lua, rest)?;
        match kind {
            b'%' => {
                let value;
                (value, rest) = to_lua(lua, rest)?;
                table.raw_set(key, value)?;
            }
            b'~' => table.raw_set(key, true)?,
            _ => table.raw_set(place, key)?,
        }
    }
    let name = match kind {
        b'%' => "map",
        b'~' => "set",
        _ => return Ok((Value::Table(table), rest)),
    };
    let outer = lua.create_table()?;
    outer.raw_set(name, table)?;
    Ok((Value::Table(outer), rest))
}

/// Writes the result of a script.
pub(super) fn push(
    reply: &mut Reply,
    value: &Value,
    resp3: UsesResp3,
    depth: usize,
) -> Result<(), CommandError> {
    if depth > MAX_DEPTH {
        return Err(CommandError::new("ERR reached lua stack limit"));
    }
    if reply.bytes.len() > MAX_MEMORY {
        return Err(CommandError::new("ERR the result of the script is too long"));
    }
    match value {
        Value::String(text) => reply.bulk(text.as_bytes()),
        Value::Integer(number) => reply.integer(*number),
        #[expect(clippy::cast_possible_truncation, reason = "as in Redis, the fraction is dropped")]
        Value::Number(number) => reply.integer(*number as i64),
        Value::Boolean(is_true) if resp3.0 && reply.is_resp3 => {
            reply.bytes.extend_from_slice(if *is_true { b"#t\r\n" } else { b"#f\r\n" });
        }
        Value::Boolean(is_true) if resp3.0 || *is_true => reply.integer(i64::from(*is_true)),
        Value::Table(table) => return push_table(reply, table, resp3, depth),
        _ => reply.null(),
    }
    Ok(())
}

fn push_table(
    reply: &mut Reply,
    table: &Table,
    resp3: UsesResp3,
    depth: usize,
) -> Result<(), CommandError> {
    let field = |name: &str| table.raw_get::<Value>(name).unwrap_or(Value::Nil);
    if let Value::String(error) = field("err") {
        return Err(String::from_utf8_lossy(&error.as_bytes()).into_owned().into());
    }
    if let Value::String(text) = field("ok") {
        reply.simple(&String::from_utf8_lossy(&text.as_bytes()).replace(['\r', '\n'], " "));
        return Ok(());
    }
    // Whole numbers arrive as integers.
    if matches!(field("double"), Value::Number(_) | Value::Integer(_))
        && let Ok(number) = table.raw_get("double")
    {
        reply.float(number);
        return Ok(());
    }
    if let Value::Table(map) = field("map") {
        let pairs: Vec<(Value, Value)> = map.pairs().flatten().collect();
        reply.map(pairs.len());
        for (key, value) in pairs {
            push(reply, &key, resp3, depth + 1)?;
            push(reply, &value, resp3, depth + 1)?;
        }
        return Ok(());
    }
    if let Value::Table(set) = field("set") {
        let keys: Vec<(Value, Value)> = set.pairs().flatten().collect();
        reply.set(keys.len());
        return keys.iter().try_for_each(|(key, _)| push(reply, key, resp3, depth + 1));
    }
    let mut elements = Vec::new();
    for place in 1.. {
        match table.raw_get::<Value>(place).unwrap_or(Value::Nil) {
            Value::Nil => break,
            element => elements.push(element),
        }
    }
    reply.array(elements.len());
    elements.iter().try_for_each(|element| {
        let begun = reply.bytes.len();
        push(reply, element, resp3, depth + 1).or_else(|error| {
            // An error within an array is one of its elements.
            if depth > MAX_DEPTH / 2 {
                return Err(error);
            }
            reply.bytes.truncate(begun);
            reply.error(&error);
            Ok(())
        })
    })
}

/// As `%.17g` writes it.
pub(super) fn number_text(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < 1e17 {
        return format!("{number:.0}");
    }
    let digits = format!("{number:.16e}");
    let (mantissa, exponent) = digits.split_once('e').unwrap_or((&digits, "0"));
    let exponent = parse_integer(exponent.as_bytes()).unwrap_or_default();
    if !(-5..17).contains(&exponent) {
        let mantissa = mantissa.trim_end_matches('0').trim_end_matches('.');
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{mantissa}e{sign}{:02}", exponent.abs());
    }
    let places = usize::try_from(16 - exponent).unwrap_or_default();
    format!("{number:.places$}").trim_end_matches('0').trim_end_matches('.').to_owned()
}
