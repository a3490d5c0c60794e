//! Numbers in text, as clients of Redis write and expect them.

pub(crate) use lally_domain::parse_number as parse_integer;

/// Parses a float, including `inf`. Returns `None` for NaN and for invalid text.
pub(crate) fn parse_float(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    text.parse().ok().filter(|number: &f64| !number.is_nan())
}

/// Returns the float as an integer if it is a whole number below 4e18 in magnitude.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    clippy::float_cmp,
    reason = "the result is checked"
)]
pub(crate) fn as_whole(number: f64) -> Option<i64> {
    Some(number as i64).filter(|whole| *whole as f64 == number && number.abs() < 4e18)
}

/// Formats a float as Redis formats a score.
///
/// Whole numbers have no exponent. Other numbers get the shortest form that round-trips, with an exponent if
/// that is much shorter. This is what the `fpconv` library of Redis does.
pub(crate) fn float_text(number: f64) -> String {
    if number.is_infinite() {
        return if number > 0.0 { "inf" } else { "-inf" }.into();
    }
    if let Some(whole) = as_whole(number) {
        return whole.to_string();
    }
    let text = number.to_string();
    // Most scores are such numbers, and have no exponent.
    if (1e-3..1e4).contains(&number.abs())
        || text.split_once('.').is_some_and(|(_, fraction)| fraction.len() < 7)
    {
        return text;
    }
    // As digits and an exponent: 1.5e-7.
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    let digits =
        i32::try_from(mantissa.bytes().filter(u8::is_ascii_digit).count()).unwrap_or(i32::MAX);
    let last = exponent - digits + 1;
    if (last >= 0 && exponent < digits + 7) || (last < 0 && (last > -7 || exponent.abs() < 4)) {
        return text;
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{mantissa}e{sign}{}", exponent.abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_integers_parse() {
        for (text, number) in
            [("0", Some(0)), ("-1", Some(-1)), ("9223372036854775807", Some(i64::MAX))]
        {
            assert_eq!(parse_integer(text.as_bytes()), number);
        }
        for text in ["", "-", "+1", "01", "-0", " 1", "1 ", "1.0", "9223372036854775808", "x"] {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn scores_are_written_as_redis_does() {
        for (number, text) in [
            (3.0, "3"),
            (-0.5, "-0.5"),
            (0.1, "0.1"),
            (1e17, "100000000000000000"),
            (1.5e300, "1.5e+300"),
            (f64::MAX, "1.7976931348623157e+308"),
            (f64::MIN_POSITIVE, "2.2250738585072014e-308"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(float_text(number), text);
            assert_eq!(parse_float(text.as_bytes()), Some(number));
        }
        assert_eq!(parse_float(b"nan"), None);
    }
}
