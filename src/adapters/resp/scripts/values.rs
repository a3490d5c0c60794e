//! Converts replies to Lua values, and the result of a script to a reply.

use lally_formats::resp::{Decoder, Header};
use mlua::{Lua, Table, Value};

use crate::protocol::numbers::parse_integer;
use crate::protocol::reply::{CommandError, Reply};

use super::limits::{check_size, check_time};

/// Errors of scripts are cut off at this length.
const ERROR_BYTES: usize = 16 * 1_024;

/// How deep a result may be nested.
const MAX_DEPTH: usize = 100;

/// Whether the script has called `redis.setresp(3)`. Then it gets the replies of RESP3, and can return booleans.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UsesResp3(pub(crate) bool);

impl UsesResp3 {
    pub(crate) fn of(lua: &Lua) -> Self {
        lua.app_data_ref::<Self>().map_or(Self(false), |uses| *uses)
    }
}

/// Converts a reply to a Lua value. The reply comes from our own commands, so it is valid.
pub(crate) fn to_lua(lua: &Lua, reply: &[u8]) -> mlua::Result<Value> {
    next_value(lua, &mut Decoder::new(reply))
}

fn next_value(lua: &Lua, reply: &mut Decoder<'_>) -> mlua::Result<Value> {
    let field = |name: &str, value: Value| {
        let table = lua.create_table()?;
        table.raw_set(name, value)?;
        Ok(Value::Table(table))
    };
    let string = |bytes: &[u8]| lua.create_string(bytes).map(Value::String);
    let header = reply.header().unwrap_or(Header::Null);
    match header {
        Header::Simple(text) => field("ok", string(text)?),
        Header::Error(text) => field("err", string(text)?),
        #[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
        Header::Integer(digits) => Ok(Value::Number(parse_integer(digits).unwrap_or(-1) as f64)),
        Header::Boolean(is_true) => Ok(Value::Boolean(is_true)),
        Header::Double(text) => {
            let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
            field("double", Value::Number(number.unwrap_or(f64::NAN)))
        }
        Header::Bulk(len) | Header::Verbatim(len) => string(reply.string(len).unwrap_or_default()),
        Header::Array(len) | Header::Push(len) => collection(lua, header, len, reply),
        Header::Set(len) => field("set", collection(lua, header, len, reply)?),
        Header::Map(len) => field("map", collection(lua, header, len, reply)?),
        Header::Nil => Ok(Value::Boolean(false)),
        Header::Null | Header::BigNumber(_) | Header::Invalid => Ok(Value::Nil),
    }
}

fn collection(
    lua: &Lua,
    header: Header<'_>,
    len: usize,
    reply: &mut Decoder<'_>,
) -> mlua::Result<Value> {
    let is_sequence = matches!(header, Header::Array(_) | Header::Push(_));
    let table = lua.create_table_with_capacity(if is_sequence { len } else { 0 }, 0)?;
    for place in 1..=len {
        // Strings with the same hash make Lua slow.
        if place % 16 == 0 {
            check_time(lua)?;
        }
        let element = next_value(lua, reply)?;
        match header {
            Header::Map(_) => table.raw_set(element, next_value(lua, reply)?)?,
            Header::Set(_) => table.raw_set(element, true)?,
            _ => table.raw_set(place, element)?,
        }
    }
    Ok(Value::Table(table))
}

/// The error that a script ended with or returned.
pub(crate) struct ResultError {
    pub(crate) error: CommandError,
    /// Whether the script has exceeded a limit.
    pub(crate) is_stopped: bool,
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
pub(crate) struct ResultWriter<'a> {
    lua: &'a Lua,
    reply: &'a mut Reply,
    /// Where the result begins in the reply.
    begun: usize,
    resp3: UsesResp3,
}

impl<'a> ResultWriter<'a> {
    pub(crate) fn new(lua: &'a Lua, reply: &'a mut Reply) -> Self {
        Self { lua, begun: reply.bytes.len(), reply, resp3: UsesResp3::of(lua) }
    }

    /// Writes a value that is inside of `depth` tables.
    pub(crate) fn write(&mut self, value: &Value, depth: usize) -> Result<(), ResultError> {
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

    /// Writes an array element. An error inside an array becomes an element of that array.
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

/// Formats a number like `%.17g` in C.
pub(crate) fn number_text(number: f64) -> String {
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

/// Converts the Lua string of an error or a status to text, truncated to `ERROR_BYTES`.
pub(crate) fn shortened(text: &mlua::LuaString) -> String {
    let bytes = text.as_bytes();
    String::from_utf8_lossy(bytes.get(..ERROR_BYTES).unwrap_or(&bytes)).into_owned()
}

/// Returns the first line of a Lua error, without the stack trace that follows it.
pub(crate) fn one_line(text: &str) -> String {
    let text = text.strip_prefix("runtime error: ").unwrap_or(text);
    text.lines().next().unwrap_or_default().chars().take(ERROR_BYTES).collect()
}
