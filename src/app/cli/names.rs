//! Keys and members on the command line. They can be arbitrary bytes.
//!
//! Listings have one name per line. So a name that is not plain text is printed in double quotes, with escapes.
//! With `--quoted`, commands accept that form. It is also the only way to name a key with a zero byte.

use std::borrow::Cow;
use std::ffi::{OsStr, OsString};

use clap::Args;
use lally_daemon::RunError;

const QUOTED_HELP: &str =
    r#"A name in double quotes has escapes, as lists print it: \n \r \t \" \\ \xff"#;

/// The key of a command.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct KeyArgument {
    /// The key.
    pub(crate) key: OsString,
    #[arg(long, help = QUOTED_HELP)]
    pub(crate) quoted: bool,
}

/// The key prefix that selects the keys of a command.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct PrefixArgument {
    /// Only keys that begin with this.
    #[arg(default_value = "")]
    prefix: OsString,
    #[arg(long, help = QUOTED_HELP)]
    quoted: bool,
}

impl KeyArgument {
    pub(crate) fn bytes(&self) -> Result<Vec<u8>, RunError> {
        read(&self.key, self.quoted)
    }
}

impl PrefixArgument {
    pub(crate) fn bytes(&self) -> Result<Vec<u8>, RunError> {
        read(&self.prefix, self.quoted)
    }
}

/// Converts an argument to bytes. With `may_be_quoted`, decodes a name in double quotes.
pub(crate) fn read(argument: &OsStr, may_be_quoted: bool) -> Result<Vec<u8>, RunError> {
    match argument.as_encoded_bytes() {
        [b'"', rest @ ..] if may_be_quoted => unquote(rest).ok_or_else(|| {
            let expected =
                r#"it must end with a quote, and can have the escapes \n \r \t \" \\ \xff"#;
            RunError::Usage(format!("invalid quoted name {}: {expected}", argument.display()))
        }),
        bytes => Ok(bytes.to_vec()),
    }
}

/// Formats a name for output: plain text unchanged, and anything else quoted and escaped.
pub(crate) fn shown(bytes: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.starts_with('"') && !text.contains(char::is_control) => text.into(),
        _ => quoted(bytes).into(),
    }
}

pub(crate) fn quoted(bytes: &[u8]) -> String {
    let mut out = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() || matches!(c, '"' | '\\') {
                out.extend(c.encode_utf8(&mut [0; 4]).as_bytes().escape_ascii().map(char::from));
            } else {
                out.push(c);
            }
        }
        out.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    out + "\""
}

/// Decodes a quoted name, starting after the opening quote. Returns `None` if it is invalid.
fn unquote(mut text: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: &u8| u8::try_from(char::from(*byte).to_digit(16)?).ok();
    let mut out = Vec::new();
    loop {
        let (byte, rest) = match text {
            [b'"'] => return Some(out),
            [b'\\', b'x', high, low, rest @ ..] => (16 * digit(high)? + digit(low)?, rest),
            [b'\\', b'n', rest @ ..] => (b'\n', rest),
            [b'\\', b'r', rest @ ..] => (b'\r', rest),
            [b'\\', b't', rest @ ..] => (b'\t', rest),
            [b'\\', escaped @ (b'"' | b'\\'), rest @ ..] => (*escaped, rest),
            [] | [b'\\' | b'"', ..] => return None,
            [byte, rest @ ..] => (*byte, rest),
        };
        out.push(byte);
        text = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_print_on_one_line_and_round_trip() {
        for name in (0..=u16::MAX).map(u16::to_be_bytes) {
            let line = shown(&name);
            assert!(!line.contains(char::is_control));
            assert_eq!(read(OsStr::new(&*line), true).unwrap(), name);
        }
        for wrong in [r#""a"#, r#""a"b""#, r#""\q""#, r#""\x1""#, r#""\""#] {
            assert!(read(wrong.as_ref(), true).is_err(), "{wrong}");
            assert_eq!(read(wrong.as_ref(), false).unwrap(), wrong.as_bytes());
        }
    }
}
