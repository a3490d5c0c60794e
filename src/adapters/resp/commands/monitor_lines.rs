//! How `MONITOR` shows a command.

use std::fmt::Write;

use bytes::Bytes;

use crate::adapters::resp::protocol::texts::{MONITOR, encode_texts};
use crate::domain::Timestamp;

use super::context::is;

/// A line ends at about this length.
const MAX_LINE_BYTES: usize = 16 * 1_024;

/// The message that shows a command of this client.
pub(crate) fn message(now: Timestamp, db: u32, client: &str, arguments: &[&[u8]]) -> Bytes {
    stamped(now, &describe(db, client, arguments))
}

pub(crate) fn stamped(now: Timestamp, text: &str) -> Bytes {
    let micros = now.as_nanos() / 1_000;
    let line = format!("{}.{:06} {text}", micros / 1_000_000, micros % 1_000_000);
    encode_texts(&[MONITOR, b"", line.as_bytes()])
}

pub(crate) fn describe(db: u32, client: &str, arguments: &[&[u8]]) -> String {
    let has_token = arguments.first().is_some_and(|name| is(name, "auth") || is(name, "hello"));
    let (mut line, mut is_secret) = (format!("[{db} {client}]"), false);
    for argument in arguments {
        line += " \"";
        let shown = if is_secret { &b"(redacted)"[..] } else { argument };
        for byte in shown.iter().take(MAX_LINE_BYTES.saturating_sub(line.len())) {
            match byte {
                b'\'' => line.push('\''),
                _ => write!(line, "{}", byte.escape_ascii()).unwrap_or_default(),
            }
        }
        if line.len() >= MAX_LINE_BYTES {
            return line + "...\"";
        }
        line.push('"');
        is_secret |= has_token && is(argument, "auth");
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_no_token_no_line_break_and_a_limited_length() {
        let hello = describe(1, "c", &[b"HELLO", b"3", b"AUTH", b"me", b"secret"]);
        assert_eq!(hello, r#"[1 c] "HELLO" "3" "AUTH" "(redacted)" "(redacted)""#);
        assert_eq!(
            describe(0, "c", &[b"set", b"auth", b"'\"\n\xff"]),
            r#"[0 c] "set" "auth" "'\"\n\xff""#
        );
        assert_eq!(describe(0, "c", &[&vec![b'x'; 1 << 20], b"y"]).len(), MAX_LINE_BYTES + 4);
    }
}
