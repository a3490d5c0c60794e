//! Strings: the values of keys and of the fields of hashes.

use std::ops::Range;

use crate::{Timestamp, Value, ValueKind};

use super::collection::IndexRange;

/// A string with these bytes. HTTP clients see it as text if it is UTF-8.
pub fn value(bytes: &[u8], until: Option<Timestamp>) -> Value {
    Value::build(kind(bytes) as u8, bytes, until)
}

/// The kind of a string with these bytes: text if they are UTF-8, binary otherwise.
pub fn kind(bytes: &[u8]) -> ValueKind {
    if bytes.is_ascii() || std::str::from_utf8(bytes).is_ok() {
        ValueKind::Text
    } else {
        ValueKind::Binary
    }
}

/// The part of a string of this length that a range selects.
pub fn range(len: usize, IndexRange(start, stop): IndexRange) -> Range<usize> {
    if start < 0 && stop < start { 0..0 } else { clamped(len, IndexRange(start, stop)) }
}

/// Resolves a byte range in a string of this length. Unlike in a list, an end before the first byte means the
/// first byte.
pub fn clamped(len: usize, IndexRange(start, stop): IndexRange) -> Range<usize> {
    IndexRange(start, stop.max(-i64::try_from(len).unwrap_or(i64::MAX))).within(len)
}

/// A string with other bytes from an offset on. If it is too short, zero bytes fill the gap.
pub fn overwritten(old: &[u8], offset: usize, new: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(old.len().max(offset + new.len()));
    bytes.extend_from_slice(old.get(..offset).unwrap_or(old));
    bytes.resize(offset, 0);
    bytes.extend_from_slice(new);
    bytes.extend_from_slice(old.get(offset + new.len()..).unwrap_or_default());
    bytes
}

/// The sum of two numbers as text: without an exponent, and without the error of the last digits. `None` if it is not finite.
pub fn float_sum(old: f64, by: f64) -> Option<String> {
    let sum = Some(old + by).filter(|sum| sum.is_finite())?;
    let shortest = sum.to_string();
    let is_long = shortest.split_once('.').is_some_and(|(_, fraction)| fraction.len() >= 17);
    let text = if is_long {
        format!("{sum:.17}").trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        shortest
    };
    Some(if text == "-0" { "0".to_owned() } else { text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_and_overwrite_match_redis() {
        let cut = |start, stop| &b"hello"[range(5, IndexRange(start, stop))];
        assert_eq!(
            [cut(0, -1), cut(-3, 99), cut(0, -99), cut(-1, -99)],
            [&b"hello"[..], b"llo", b"h", b""]
        );
        let with = |offset| overwritten(b"hello", offset, b"XY");
        assert_eq!([with(1), with(4), with(7)], [&b"hXYlo"[..], b"hellXY", b"hello\0\0XY"]);
    }

    #[test]
    fn a_sum_has_at_most_17_decimal_places_and_no_exponent() {
        for (old, by, text) in [
            (10.5, 0.1, "10.6"),
            (5e3, 2e2, "5200"),
            (-1e-30, 0.0, "0"),
            (1e21, 0.0, "1000000000000000000000"),
        ] {
            assert_eq!(float_sum(old, by).unwrap(), text);
        }
        assert_eq!(float_sum(f64::MAX, f64::MAX), None);
    }
}
