//! `cmsgpack`: `MessagePack` for scripts.

use mlua::{Lua, LuaString, MultiValue, Table, Value, Variadic};
use rmp::{Marker, decode, encode};

use super::json::array_shape;
use super::limits::{build_values, check_size, check_time};

/// Tables nested deeper than this are packed as nil, as in Redis's library.
const MAX_DEPTH: usize = 16;

/// The maximum nesting depth when unpacking.
const MAX_UNPACKED_DEPTH: usize = 128;

/// How many values a function can return. Rust can refer to only 8,000 values of Lua at a time.
const MAX_RETURNED_VALUES: usize = 7_500;

pub(crate) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.raw_set(
        "pack",
        lua.create_function(|lua, values: Variadic<Value>| {
            if values.is_empty() {
                return Err(mlua::Error::runtime(
                    "bad argument #0 to 'pack' (MessagePack pack needs input.)",
                ));
            }
            let mut bytes = Vec::new();
            for value in values.iter() {
                pack(lua, value, &mut bytes, 0)?;
            }
            lua.create_string(bytes)
        })?,
    )?;
    library.raw_set(
        "unpack",
        lua.create_function(|lua, bytes: LuaString| {
            let (values, _) = unpack(lua, &bytes.as_bytes(), 0, usize::MAX)?;
            Ok(MultiValue::from_vec(values))
        })?,
    )?;
    let some = |lua: &Lua, bytes: &LuaString, limit: usize, from: Option<usize>| {
        let (values, next) = unpack(lua, &bytes.as_bytes(), from.unwrap_or_default(), limit)?;
        let next = next.map_or(-1, |next| i64::try_from(next).unwrap_or(i64::MAX));
        let next = Value::Integer(next);
        Ok::<_, mlua::Error>(std::iter::once(next).chain(values).collect::<MultiValue>())
    };
    library.raw_set(
        "unpack_one",
        lua.create_function(move |lua, (bytes, from): (LuaString, Option<usize>)| {
            some(lua, &bytes, 1, from)
        })?,
    )?;
    library.raw_set(
        "unpack_limit",
        lua.create_function(
            move |lua, (bytes, limit, from): (LuaString, usize, Option<usize>)| {
                some(lua, &bytes, limit, from)
            },
        )?,
    )?;
    Ok(library)
}

/// Appends a value that is inside of `depth` tables.
fn pack(lua: &Lua, value: &Value, bytes: &mut Vec<u8>, depth: usize) -> mlua::Result<()> {
    check_time(lua)?;
    match value {
        Value::Boolean(is_true) => encode::write_bool(bytes, *is_true)?,
        Value::Integer(number) => written(encode::write_sint(bytes, *number))?,
        #[expect(clippy::cast_possible_truncation, reason = "it is whole and not too large")]
        Value::Number(number) if number.fract() == 0.0 && number.abs() < 9e18 => {
            written(encode::write_sint(bytes, *number as i64))?;
        }
        #[expect(clippy::cast_possible_truncation, reason = "only if nothing is lost")]
        Value::Number(number) if f64::from(*number as f32).total_cmp(number).is_eq() => {
            written(encode::write_f32(bytes, *number as f32))?;
        }
        Value::Number(number) => written(encode::write_f64(bytes, *number))?,
        // Also if it is not UTF-8, as in the library of Redis.
        Value::String(text) => {
            let text = text.as_bytes();
            written(encode::write_str_len(bytes, length(text.len())))?;
            bytes.extend_from_slice(&text);
        }
        Value::Table(table) if depth < MAX_DEPTH => pack_table(lua, table, bytes, depth)?,
        _ => encode::write_nil(bytes)?,
    }
    check_size(bytes.len())
}

fn pack_table(lua: &Lua, table: &Table, bytes: &mut Vec<u8>, depth: usize) -> mlua::Result<()> {
    if let Some((_, len)) = array_shape(table)?.filter(|(count, len)| count == len) {
        written(encode::write_array_len(bytes, length(len)))?;
        return (1..=len).try_for_each(|place| pack(lua, &table.raw_get(place)?, bytes, depth + 1));
    }
    match table.pairs::<Value, Value>().count() {
        0 => written(encode::write_array_len(bytes, 0))?,
        len => written(encode::write_map_len(bytes, length(len)))?,
    }
    table.pairs::<Value, Value>().try_for_each(|pair| {
        let (key, value) = pair?;
        pack(lua, &key, bytes, depth + 1)?;
        pack(lua, &value, bytes, depth + 1)
    })
}

/// Converts a length to `u32`. The memory limit of scripts ensures that it fits.
fn length(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}

fn written<T>(result: Result<T, encode::ValueWriteError>) -> mlua::Result<()> {
    result.map(drop).map_err(mlua::Error::external)
}

/// Unpacks up to `limit` values from offset `from`. Also returns the next offset if more data follows.
fn unpack(
    lua: &Lua,
    bytes: &[u8],
    from: usize,
    limit: usize,
) -> mlua::Result<(Vec<Value>, Option<usize>)> {
    let mut rest = bytes.get(from..).ok_or_else(|| {
        let len = bytes.len();
        mlua::Error::runtime(format!("Start offset {from} greater than input length {len}."))
    })?;
    let mut values = Vec::new();
    while !rest.is_empty() && values.len() < limit {
        if values.len() == MAX_RETURNED_VALUES {
            let text = "too many return values at once; use unpack_one or unpack_limit instead.";
            return Err(mlua::Error::runtime(text));
        }
        values.push(build_values(lua, rest.len(), || unpack_value(lua, &mut rest, 0))?);
    }
    Ok((values, (!rest.is_empty()).then(|| bytes.len() - rest.len())))
}

/// Takes the next value, which is inside of `depth` arrays or maps.
fn unpack_value(lua: &Lua, rest: &mut &[u8], depth: usize) -> mlua::Result<Value> {
    let first = rest.first().filter(|_| depth <= MAX_UNPACKED_DEPTH);
    let string = |len: u32, rest: &mut &[u8]| {
        let text = rest.split_off(..len as usize).ok_or_else(|| bad_data(()))?;
        lua.create_string(text).map(Value::String)
    };
    match Marker::from_u8(*first.ok_or_else(|| bad_data(()))?) {
        Marker::Null => decode::read_nil(rest).map(|()| Value::Nil).map_err(bad_data),
        Marker::True | Marker::False => {
            decode::read_bool(rest).map(Value::Boolean).map_err(bad_data)
        }
        Marker::F32 => decode::read_f32(rest).map(f64::from).map(Value::Number).map_err(bad_data),
        Marker::F64 => decode::read_f64(rest).map(Value::Number).map_err(bad_data),
        Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
            string(decode::read_str_len(rest).map_err(bad_data)?, rest)
        }
        Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => {
            string(decode::read_bin_len(rest).map_err(bad_data)?, rest)
        }
        Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
            let table = lua.create_table()?;
            for place in 1..=decode::read_array_len(rest).map_err(bad_data)? {
                check_time(lua)?;
                table.raw_set(place, unpack_value(lua, rest, depth + 1)?)?;
            }
            Ok(Value::Table(table))
        }
        Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
            let table = lua.create_table()?;
            for _ in 0..decode::read_map_len(rest).map_err(bad_data)? {
                check_time(lua)?;
                let key = unpack_value(lua, rest, depth + 1)?;
                table.raw_set(key, unpack_value(lua, rest, depth + 1)?)?;
            }
            Ok(Value::Table(table))
        }
        // Integers. This rejects all other types.
        _ => decode::read_int(rest).map(Value::Number).map_err(bad_data),
    }
}

fn bad_data<E>(_: E) -> mlua::Error {
    mlua::Error::runtime("Bad data format in input.")
}
