//! Converts replies to Lua values, and the result of a script to a reply.

use mlua::{Lua, Table, Value};

use crate::adapters::resp::protocol::numbers::parse_integer;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};

use super::limits::{check_size, check_time};

/// Errors of scripts are cut off at this length.
const ERROR_BYTES: usize = 16 * 1_024;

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
    let table =
        lua.create_table_with_capacity(if matches!(kind, b'*' | b'>') { len } else { 0 }, 0)?;
    for place in 1..=len {
        // Strings with the same hash make Lua slow.
        if place % 16 == 0 {
            check_time(lua)?;
        }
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

/// Why a script has an error as its result.
pub(super) struct ResultError {
    pub(super) error: CommandError,
    /// Whether the script has exceeded a limit.
    pub(super) is_stopped: bool,
}

impl From<CommandError> for ResultError {
    fn from(error: CommandError) -> Self {
        Self { error, is_stopped: false }
    }
}

impl From<mlua::Error> for ResultError {
    fn from(error: mlua::Error) -> Self {
        Self { error: format!("ERR {}", one_line(&error.to_string())).into(), is_stopped: true }
    }
}

/// Writes the result of a script.
pub(super) struct ResultWriter<'a> {
    lua: &'a Lua,
    reply: &'a mut Reply,
    /// Where the result begins in the reply.
    begun: usize,
    resp3: UsesResp3,
}

impl<'a> ResultWriter<'a> {
    pub(super) fn new(lua: &'a Lua, reply: &'a mut Reply) -> Self {
        Self { lua, begun: reply.bytes.len(), reply, resp3: UsesResp3::of(lua) }
    }

    /// Writes a value that is inside of `depth` tables.
    pub(super) fn write(&mut self, value: &Value, depth: usize) -> Result<(), ResultError> {
        let (reply, is_resp3) = (&mut *self.reply, self.resp3.0);
        if depth > MAX_DEPTH {
            return Err(CommandError::new("ERR reached lua stack limit").into());
        }
        check_size(reply.bytes.len() - self.begun)?;
        if let Some(error) = reply.refused {
            return Err(ResultError { error: error.into(), is_stopped: true });
        }
        match value {
            Value::String(text) => reply.bulk(text.as_bytes()),
            Value::Integer(number) => reply.integer(*number),
            #[expect(
                clippy::cast_possible_truncation,
                reason = "as in Redis, the fraction is dropped"
            )]
            Value::Number(number) => reply.integer(*number as i64),
            Value::Boolean(is_true) if is_resp3 && reply.is_resp3 => {
                reply.bytes.extend_from_slice(if *is_true { b"#t\r\n" } else { b"#f\r\n" });
            }
            Value::Boolean(is_true) if is_resp3 || *is_true => reply.integer(i64::from(*is_true)),
            Value::Table(table) => return self.write_table(table, depth),
            _ => reply.null(),
        }
        Ok(())
    }

    fn write_table(&mut self, table: &Table, depth: usize) -> Result<(), ResultError> {
        check_time(self.lua)?;
        let field = |name: &str| table.raw_get::<Value>(name).unwrap_or(Value::Nil);
        if let Value::String(error) = field("err") {
            return Err(CommandError::from(shortened(&error)).into());
        }
        if let Value::String(text) = field("ok") {
            self.reply.simple(&shortened(&text).replace(['\r', '\n'], " "));
            return Ok(());
        }
        // Whole numbers arrive as integers.
        if matches!(field("double"), Value::Number(_) | Value::Integer(_))
            && let Ok(number) = table.raw_get("double")
        {
            self.reply.float(number);
            return Ok(());
        }
        if let Value::String(digits) = field("big_number") {
            self.reply.big_number(&shortened(&digits).replace(['\r', '\n'], " "));
            return Ok(());
        }
        if let Value::Table(verbatim) = field("verbatim_string")
            && let Ok(Value::String(format)) = verbatim.raw_get("format")
            && let Ok(Value::String(text)) = verbatim.raw_get("string")
        {
            self.reply.formatted(&format.as_bytes(), &text.as_bytes());
            return Ok(());
        }
        if let Value::Table(map) = field("map") {
            let pairs = || map.pairs::<Value, Value>().flatten();
            self.reply.map(pairs().count());
            let mut values = pairs().flat_map(<[Value; 2]>::from);
            return values.try_for_each(|value| self.write(&value, depth + 1));
        }
        if let Value::Table(set) = field("set") {
            let pairs = || set.pairs::<Value, Value>().flatten();
            self.reply.set(pairs().count());
            return pairs().try_for_each(|(key, _)| self.write(&key, depth + 1));
        }
        let elements = || table.sequence_values::<Value>().flatten();
        self.reply.array(elements().count());
        elements().try_for_each(|element| self.write_element(&element, depth + 1))
    }

    /// An error within an array is one of its elements.
    fn write_element(&mut self, element: &Value, depth: usize) -> Result<(), ResultError> {
        let begun = self.reply.bytes.len();
        match self.write(element, depth) {
            Err(ResultError { error, is_stopped: false }) if depth <= MAX_DEPTH / 2 + 1 => {
                self.reply.bytes.truncate(begun);
                self.reply.error(&error);
                Ok(())
            }
            result => result,
        }
    }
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

/// The text of an error or a status.
pub(super) fn shortened(text: &mlua::LuaString) -> String {
    let bytes = text.as_bytes();
    String::from_utf8_lossy(bytes.get(..ERROR_BYTES).unwrap_or(&bytes)).into_owned()
}

/// Errors of Lua have a stack trace behind their first line.
pub(super) fn one_line(text: &str) -> String {
    let text = text.strip_prefix("runtime error: ").unwrap_or(text);
    text.lines().next().unwrap_or_default().chars().take(ERROR_BYTES).collect()
}
