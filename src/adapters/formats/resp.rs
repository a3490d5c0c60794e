//! The decoder for replies in RESP2 and RESP3, the Redis protocol. It also reads the commands in files of Redis.
//!
//! A value begins with a line, its [`Header`]. The bytes of a string or the elements of a collection follow.
//! [`Decoder`] reads from memory and copies nothing. [`read_line`] and [`read_string`] read from a stream.
//!
//! Nothing here recurses, or allocates for a declared length. A caller that recurses must limit the depth itself.
//! The requests of clients have their own parser in `lally_resp`, which is incremental and enforces their limits.

use std::io::Read;

use lally_domain::parse_number;

use crate::rdb::input::{Input, Parsed};

/// The longest line in a stream.
const MAX_LINE_BYTES: usize = 64 * 1_024;

/// The first line of a value. Numbers stay text, because most callers pass them on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Header<'a> {
    /// A status, such as `OK`.
    Simple(&'a [u8]),
    /// An error: a code in capitals, and a message.
    Error(&'a [u8]),
    /// An integer of 64 bits.
    Integer(&'a [u8]),
    /// An integer of any size.
    BigNumber(&'a [u8]),
    /// A floating-point number.
    Double(&'a [u8]),
    /// True or false.
    Boolean(bool),
    /// The null of RESP3.
    Null,
    /// The null of RESP2: a string or an array with the length -1.
    Nil,
    /// A string of this many bytes follows.
    Bulk(usize),
    /// A string of this many bytes follows. It begins with its format, such as `txt:`.
    Verbatim(usize),
    /// An array of this many values follows.
    Array(usize),
    /// A set of this many values follows.
    Set(usize),
    /// An out-of-band message of this many values follows.
    Push(usize),
    /// This many pairs of a key and a value follow.
    Map(usize),
    /// The line has an unknown type or an invalid length.
    Invalid,
}

/// A cursor over encoded values in memory.
#[derive(Debug, Clone, Copy)]
pub struct Decoder<'a> {
    /// The bytes that are not consumed yet.
    pub rest: &'a [u8],
}

impl<'a> Header<'a> {
    /// Parses a line without its line ending.
    #[inline]
    pub fn parse(line: &'a [u8]) -> Self {
        let Some((kind, text)) = line.split_first() else { return Self::Invalid };
        let length = || usize::try_from(parse_number(text)?).ok();
        match kind {
            b'+' => Self::Simple(text),
            b'-' => Self::Error(text),
            b':' => Self::Integer(text),
            b'(' => Self::BigNumber(text),
            b',' => Self::Double(text),
            b'#' => Self::Boolean(text == b"t"),
            b'_' => Self::Null,
            b'$' | b'*' if text == b"-1" => Self::Nil,
            b'$' => length().map_or(Self::Invalid, Self::Bulk),
            b'=' => length().map_or(Self::Invalid, Self::Verbatim),
            b'*' => length().map_or(Self::Invalid, Self::Array),
            b'~' => length().map_or(Self::Invalid, Self::Set),
            b'>' => length().map_or(Self::Invalid, Self::Push),
            b'%' => length().map_or(Self::Invalid, Self::Map),
            _ => Self::Invalid,
        }
    }
}

impl<'a> Decoder<'a> {
    /// Starts at the beginning of `bytes`.
    #[inline]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Consumes the next line. If it is incomplete, consumes everything and returns `None`.
    #[inline]
    pub fn header(&mut self) -> Option<Header<'a>> {
        // Most lines have a few bytes, too few for `memchr` to pay off.
        let len = self.rest.iter().position(|byte| *byte == b'\r').unwrap_or(self.rest.len());
        self.string(len).map(Header::parse)
    }

    /// Consumes `len` bytes and the line ending after them. If they are incomplete, consumes everything and returns
    /// `None`.
    #[inline]
    pub fn string(&mut self, len: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = std::mem::take(&mut self.rest).split_at_checked(len)?;
        self.rest = rest.get(2..)?;
        Some(bytes)
    }

    /// Consumes the next value with all its elements. If it is incomplete, consumes everything.
    pub fn skip_value(&mut self) {
        let mut missing = 1_usize;
        while missing > 0
            && let Some(header) = self.header()
        {
            let elements = match header {
                Header::Bulk(len) | Header::Verbatim(len) => {
                    self.string(len);
                    0
                }
                Header::Array(len) | Header::Set(len) | Header::Push(len) => len,
                Header::Map(pairs) => pairs.saturating_mul(2),
                _ => 0,
            };
            missing = (missing - 1).saturating_add(elements);
        }
    }
}

/// Reads a line, and returns it without its line ending.
///
/// # Errors
/// If the input ends or fails, or the line is too long.
pub fn read_line(input: &mut Input<impl Read>) -> Parsed<&[u8]> {
    loop {
        match (memchr::memchr(b'\n', input.buffered()), input.buffered().len()) {
            (Some(end), _) => return Ok(input.take(end + 1)?.trim_ascii_end()),
            (None, len @ ..MAX_LINE_BYTES) => input.fill(len + 1)?,
            (None, _) => return Err(input.invalid("a line without an end")),
        }
    }
}

/// Reads the string that follows a [`Header::Bulk`]. Memory is allocated only as the bytes arrive.
///
/// # Errors
/// If the input ends or fails, or no line ending follows the string.
pub fn read_string(input: &mut Input<impl Read>, len: usize) -> Parsed<Vec<u8>> {
    let mut text = Vec::new();
    input.pass(len as u64, |piece| text.extend_from_slice(piece))?;
    if input.take(2)? == b"\r\n" {
        Ok(text)
    } else {
        Err(input.invalid("a string with a wrong length"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::input::ReadError;

    #[test]
    fn header_of_each_type_is_parsed() {
        for (line, header) in [
            ("+OK", Header::Simple(b"OK")),
            ("-ERR no", Header::Error(b"ERR no")),
            (":-1", Header::Integer(b"-1")),
            ("(99999999999999999999", Header::BigNumber(b"99999999999999999999")),
            (",inf", Header::Double(b"inf")),
            ("#t", Header::Boolean(true)),
            ("#f", Header::Boolean(false)),
            ("_", Header::Null),
            ("$-1", Header::Nil),
            ("*-1", Header::Nil),
            ("$0", Header::Bulk(0)),
            ("=5", Header::Verbatim(5)),
            ("*2", Header::Array(2)),
            ("~3", Header::Set(3)),
            (">4", Header::Push(4)),
            ("%10", Header::Map(10)),
        ] {
            assert_eq!(Header::parse(line.as_bytes()), header, "{line}");
        }
    }

    #[test]
    fn unknown_type_or_bad_length_is_invalid() {
        for line in ["", "HTTP/1.1 400", "$", "$-2", "*x", "%-1", "$99999999999999999999"] {
            assert_eq!(Header::parse(line.as_bytes()), Header::Invalid, "{line}");
        }
    }

    #[test]
    fn string_may_contain_line_endings() {
        let mut decoder = Decoder::new(b"$4\r\n\r\n*9\r\n:1\r\n");
        assert_eq!(decoder.header(), Some(Header::Bulk(4)));
        assert_eq!(decoder.string(4), Some(&b"\r\n*9"[..]));
        assert_eq!(decoder.header(), Some(Header::Integer(b"1")));
        assert_eq!(decoder.header(), None);
    }

    #[test]
    fn skip_consumes_one_nested_value_or_all_of_a_truncated_one() {
        let value = b"*2\r\n%1\r\n$0\r\n\r\n~1\r\n_\r\n>1\r\n=5\r\ntxt:x\r\n";
        let bytes = [&value[..], b"+next\r\n"].concat();
        for len in 0..=bytes.len() {
            let mut decoder = Decoder::new(&bytes[..len]);
            decoder.skip_value();
            assert_eq!(decoder.rest, &bytes[len.min(value.len())..len], "{len}");
        }
    }

    #[test]
    fn skip_survives_deep_nesting_and_huge_lengths() {
        for line in ["*1\r\n", "%9223372036854775807\r\n", "$9223372036854775807\r\n"] {
            let bytes = line.repeat(50_000);
            let mut decoder = Decoder::new(bytes.as_bytes());
            decoder.skip_value();
            assert!(decoder.rest.is_empty(), "{line}");
        }
    }

    #[test]
    fn stream_rejects_endless_line_and_wrong_string_length() {
        let error = read_line(&mut Input::new(std::io::repeat(b'x'))).unwrap_err();
        assert!(matches!(error, ReadError::Invalid(..)), "{error}");
        let read = |len| read_string(&mut Input::new(&b"abc\r\n"[..]), len);
        assert_eq!(read(3).unwrap(), b"abc");
        assert!(matches!(read(2), Err(ReadError::Invalid(..))));
        assert!(matches!(read(usize::MAX), Err(ReadError::Ended(5))));
    }
}
