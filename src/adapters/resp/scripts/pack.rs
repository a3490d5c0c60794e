//! `struct`: binary formats for scripts, as in the library of Roberto Ierusalimschy.
//!
//! `>` and `<` select the byte order, and `!n` the alignment. `b`, `h`, `i`, `l` and `T` are integers, unsigned if
//! in capitals. `In` has n bytes. `f` and `d` are floats, and `s` is a zero-terminated string. `cn` is a string of
//! n bytes, or of the length that the previous number gives. `x` is a zero byte.

use mlua::{Lua, LuaString, MultiValue, Table, Value, Variadic};

/// The longest text that a format may describe.
const MAX_BYTES: usize = 1 << 20;

/// The longest format. Rust can refer to only 8,000 values of Lua at a time.
const MAX_FORMAT_BYTES: usize = 7_900;

pub(crate) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.raw_set(
        "pack",
        lua.create_function(|lua, (format, values): (String, Variadic<Value>)| {
            lua.create_string(pack(lua, &format, &values)?)
        })?,
    )?;
    library.raw_set(
        "unpack",
        lua.create_function(|lua, (format, bytes, from): (String, LuaString, Option<usize>)| {
            unpack(lua, &format, &bytes.as_bytes(), from.unwrap_or(1))
        })?,
    )?;
    library.raw_set(
        "size",
        lua.create_function(|_, format: String| {
            let mut size = 0;
            let mut reader = FormatReader::new(&format)?;
            while let Some((item, padding)) = reader.next(size)? {
                size += padding
                    + match item {
                        Item::Integer { bytes, .. } | Item::Bytes(bytes) | Item::Float(bytes) => {
                            bytes
                        }
                        Item::Padding => 1,
                        Item::Text | Item::Counted => {
                            return Err(wrong("variable-size format in size"));
                        }
                    };
            }
            Ok(size)
        })?,
    )?;
    Ok(library)
}

fn wrong(text: &str) -> mlua::Error {
    mlua::Error::runtime(text)
}

/// One part of a format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Item {
    Integer {
        bytes: usize,
        is_signed: bool,
    },
    Float(usize),
    /// A zero-terminated string.
    Text,
    Bytes(usize),
    /// `c0`: a string whose length is the previous number.
    Counted,
    Padding,
}

struct FormatReader<'a> {
    rest: &'a [u8],
    is_little: bool,
    alignment: usize,
}

impl<'a> FormatReader<'a> {
    fn new(format: &'a str) -> mlua::Result<Self> {
        if format.len() > MAX_FORMAT_BYTES {
            return Err(wrong("format is too long"));
        }
        let is_little = cfg!(target_endian = "little");
        Ok(Self { rest: format.as_bytes(), is_little, alignment: 1 })
    }

    fn number(&mut self) -> Option<usize> {
        let end =
            self.rest.iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(self.rest.len());
        let (digits, rest) = self.rest.split_at(end);
        self.rest = rest;
        std::str::from_utf8(digits).ok()?.parse().ok()
    }

    /// Returns the next item, and the padding that it needs at offset `at`.
    fn next(&mut self, at: usize) -> mlua::Result<Option<(Item, usize)>> {
        loop {
            let Some((kind, rest)) = self.rest.split_first() else { return Ok(None) };
            self.rest = rest;
            let integer = |bytes| Item::Integer { bytes, is_signed: kind.is_ascii_lowercase() };
            let item = match kind {
                b' ' => continue,
                b'>' | b'<' => {
                    self.is_little = *kind == b'<';
                    continue;
                }
                b'!' => {
                    self.alignment = self.number().unwrap_or(8);
                    if !self.alignment.is_power_of_two() {
                        return Err(wrong("alignment is not a power of 2"));
                    }
                    continue;
                }
                b'b' | b'B' => integer(1),
                b'h' | b'H' => integer(2),
                b'l' | b'L' | b'T' => integer(8),
                b'i' | b'I' => {
                    let bytes = self.number().unwrap_or(4);
                    if !(1..=32).contains(&bytes) {
                        let text = format!("integral size {bytes} is larger than limit of 32");
                        return Err(wrong(&text));
                    }
                    integer(bytes)
                }
                b'f' => Item::Float(4),
                b'd' | b'n' => Item::Float(8),
                b's' => Item::Text,
                b'c' => match self.number() {
                    Some(0) => Item::Counted,
                    bytes => Item::Bytes(bytes.unwrap_or(1)),
                },
                b'x' => Item::Padding,
                other => {
                    let text = format!("invalid format option '{}'", char::from(*other));
                    return Err(wrong(&text));
                }
            };
            if let Item::Bytes(bytes) = item
                && bytes > MAX_BYTES
            {
                return Err(wrong("format is too long"));
            }
            let size = match item {
                Item::Integer { bytes, .. } | Item::Float(bytes) => bytes.min(self.alignment),
                _ => 1,
            };
            let padding = if size.is_power_of_two() { at.wrapping_neg() % size } else { 0 };
            return Ok(Some((item, padding)));
        }
    }
}

fn pack(lua: &Lua, format: &str, values: &[Value]) -> mlua::Result<Vec<u8>> {
    let (mut packed, mut reader) = (Vec::new(), FormatReader::new(format)?);
    let mut values = values.iter();
    while let Some((item, padding)) = reader.next(packed.len())? {
        packed.resize(packed.len() + padding, 0);
        if packed.len() > MAX_BYTES {
            return Err(wrong("the result is too long"));
        }
        if item == Item::Padding {
            packed.push(0);
            continue;
        }
        let value = values.next().ok_or_else(|| wrong("too few arguments"))?.clone();
        match item {
            Item::Integer { bytes, .. } => {
                let number = lua.coerce_number(value)?.ok_or_else(|| wrong("number expected"))?;
                #[expect(
                    clippy::cast_possible_truncation,
                    reason = "larger numbers lose their highest bits"
                )]
                let number = number as i128;
                let mut digits = number.to_le_bytes().to_vec();
                digits.resize(bytes.max(16), if number < 0 { 0xff } else { 0 });
                digits.truncate(bytes);
                push(&mut packed, digits, reader.is_little);
            }
            Item::Float(bytes) => {
                let number = lua.coerce_number(value)?.ok_or_else(|| wrong("number expected"))?;
                #[expect(clippy::cast_possible_truncation, reason = "the format asks for it")]
                let digits = if bytes == 4 {
                    (number as f32).to_le_bytes().to_vec()
                } else {
                    number.to_le_bytes().to_vec()
                };
                push(&mut packed, digits, reader.is_little);
            }
            Item::Text | Item::Bytes(_) | Item::Counted => {
                let text = lua.coerce_string(value)?.ok_or_else(|| wrong("string expected"))?;
                let text = text.as_bytes();
                let bytes = if let Item::Bytes(bytes) = item { bytes } else { text.len() };
                packed
                    .extend_from_slice(text.get(..bytes).ok_or_else(|| wrong("string too short"))?);
                if item == Item::Text {
                    packed.push(0);
                }
            }
            Item::Padding => {}
        }
    }
    Ok(packed)
}

fn push(packed: &mut Vec<u8>, mut little: Vec<u8>, is_little: bool) {
    if !is_little {
        little.reverse();
    }
    packed.append(&mut little);
}

/// Returns the unpacked values, followed by the 1-based position after them.
fn unpack(lua: &Lua, format: &str, bytes: &[u8], from: usize) -> mlua::Result<MultiValue> {
    let (mut values, mut reader) = (Vec::new(), FormatReader::new(format)?);
    let mut at = from.checked_sub(1).ok_or_else(|| wrong("offset must be 1 or greater"))?;
    let too_short = || wrong("data string too short");
    while let Some((item, padding)) = reader.next(at)? {
        at = at.saturating_add(padding);
        let rest = bytes.get(at..).ok_or_else(too_short)?;
        let len = match item {
            Item::Integer { bytes, .. } | Item::Float(bytes) | Item::Bytes(bytes) => bytes,
            Item::Padding => 1,
            Item::Text => rest
                .iter()
                .position(|byte| *byte == 0)
                .ok_or_else(|| wrong("unfinished string in data"))?,
            Item::Counted => {
                let len = values.pop().and_then(|value: Value| value.as_f64());
                #[expect(
                    clippy::cast_possible_truncation,
                    clippy::cast_sign_loss,
                    reason = "checked below"
                )]
                let len = len
                    .filter(|len| *len >= 0.0)
                    .ok_or_else(|| wrong("format 'c0' needs a previous size"))?
                    as usize;
                len
            }
        };
        let found = rest.get(..len).ok_or_else(too_short)?;
        at += len + usize::from(item == Item::Text);
        let mut little = found.to_vec();
        if !reader.is_little {
            little.reverse();
        }
        values.push(match item {
            Item::Padding => continue,
            Item::Integer { is_signed, .. } => Value::Number(integer(&little, is_signed)),
            Item::Float(4) => {
                Value::Number(f32::from_le_bytes(little.try_into().unwrap_or_default()).into())
            }
            Item::Float(_) => {
                Value::Number(f64::from_le_bytes(little.try_into().unwrap_or_default()))
            }
            Item::Text | Item::Bytes(_) | Item::Counted => Value::String(lua.create_string(found)?),
        });
    }
    values.push(Value::Integer(i64::try_from(at + 1).unwrap_or(i64::MAX)));
    Ok(MultiValue::from_vec(values))
}

#[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
fn integer(little: &[u8], is_signed: bool) -> f64 {
    let is_negative = is_signed && little.last().is_some_and(|last| *last >= 0x80);
    let mut bytes = [if is_negative { 0xff } else { 0 }; 16];
    for (place, byte) in bytes.iter_mut().zip(little) {
        *place = *byte;
    }
    i128::from_le_bytes(bytes) as f64
}
