//! How `MONITOR` shows a command.

use std::fmt::Write;

use bytes::Bytes;
use lally_domain::Timestamp;

use crate::protocol::texts::{MONITOR, encode_texts};
use crate::table::command::Command;
use crate::table::flags::Flags;

use super::context::is;

/// Lines are truncated at about this length.
const MAX_LINE_BYTES: usize = 16 * 1_024;

/// Builds the `MONITOR` message for a client's command.
pub(crate) fn message(now: Timestamp, db: u32, client: &str, arguments: &[&[u8]]) -> Bytes {
    stamped(now, &describe(db, client, arguments))
}

pub(crate) fn stamped(now: Timestamp, text: &str) -> Bytes {
    let micros = now.as_nanos() / 1_000;
    let line = format!("{}.{:06} {text}", micros / 1_000_000, micros % 1_000_000);
    encode_texts(&[MONITOR, b"", line.as_bytes()])
}

pub(crate) fn describe(db: u32, client: &str, arguments: &[&[u8]]) -> String {
    let has_token = arguments
        .first()
        .and_then(|name| Command::find(name))
        .is_some_and(|it| it.has(Flags::HAS_TOKEN));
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
    fn line_is_redacted_escaped_and_truncated() {
        let hello = describe(1, "c", &[b"HELLO", b"3", b"AUTH", b"me", b"secret"]);
        assert_eq!(hello, r#"[1 c] "HELLO" "3" "AUTH" "(redacted)" "(redacted)""#);
        assert_eq!(
            describe(0, "c", &[b"set", b"auth", b"'\"\n\xff"]),
            r#"[0 c] "set" "auth" "'\"\n\xff""#
        );
        assert_eq!(describe(0, "c", &[&vec![b'x'; 1 << 20], b"y"]).len(), MAX_LINE_BYTES + 4);
    }
}
