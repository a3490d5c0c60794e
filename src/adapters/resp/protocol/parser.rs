//! `Parser`: finds the commands in what a client sends.
//!
//! A command is an array of strings, or an inline command as typed in telnet. Nothing is copied: the result is
//! the range of each argument in the buffer. The parser keeps its position, so it does not rescan a long argument
//! that arrives in pieces. No memory is allocated for a declared length before the bytes arrive.
//!
//! A command that exceeds a limit is still read to its end, but not kept. So the client can finish sending it, gets an error, and
//! keeps its connection.

use std::borrow::Cow;
use std::ops::Range;

use super::numbers::parse_integer;
use super::reply::CommandError;

/// The longest line, in bytes.
const MAX_LINE_BYTES: usize = 64 * 1_024;

/// The longest argument that the protocol allows, in bytes.
const MAX_BULK_BYTES: usize = 512 << 20;

/// Limits for a command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) arguments: usize,
    pub(crate) argument_bytes: usize,
    /// Whether the client is authenticated, or needs no token. If not, errors say "unauthenticated".
    pub(crate) is_known: bool,
}

impl Limits {
    /// The limits for clients that have not authenticated yet.
    pub(crate) const UNAUTHENTICATED_CLIENT: Self =
        Self { arguments: 10, argument_bytes: 16 * 1_024, is_known: false };

    /// Fails for an unauthenticated client that exceeded a limit. As in Redis, it is then disconnected.
    fn check_authenticated(self, what: &str) -> Result<(), ProtocolError> {
        let unknown = || ProtocolError(format!("unauthenticated {what}").into());
        self.is_known.then_some(()).ok_or_else(unknown)
    }
}

/// The client violated the protocol. Later input cannot be parsed, so the connection is closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("ERR Protocol error: {0}")]
pub(crate) struct ProtocolError(Cow<'static, str>);

/// The byte range of an argument in the buffer.
pub(crate) type Argument = Range<usize>;

/// A command that has arrived.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Parsed {
    /// The byte ranges of the arguments. A command without arguments must be ignored.
    Arguments(Vec<Argument>),
    /// The arguments of an inline command with quotes. They had to be copied.
    Quoted(Vec<Vec<u8>>),
    /// The command was skipped, for this reason.
    Refused(CommandError),
}

/// An incremental command parser. It keeps the state of a partly received command.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    /// The offset up to which the buffer has been parsed.
    at: usize,
    /// How many arguments are still to come. `None` until the array header is parsed.
    missing: Option<usize>,
    /// How many bytes of the current argument come after `at`, including its line ending.
    next_bytes: Option<usize>,
    arguments: Vec<Argument>,
    /// Why the command is skipped, if it is.
    refused: Option<CommandError>,
}

impl Parser {
    /// The end of the last complete command.
    pub(crate) const fn end(&self) -> usize {
        self.at
    }

    /// Whether a command is partly parsed.
    pub(crate) const fn is_within_command(&self) -> bool {
        self.missing.is_some()
    }

    /// Skips the rest of the current command. Returns `false` if it was already being skipped.
    pub(crate) fn refuse(&mut self, reason: CommandError) -> bool {
        let is_new = self.refused.is_none();
        self.arguments = Vec::new();
        self.refused.get_or_insert(reason);
        is_new
    }

    /// If a command is being skipped: how many bytes the caller must remove from the beginning of the buffer.
    pub(crate) fn take_skipped(&mut self) -> usize {
        if self.refused.is_some() { std::mem::take(&mut self.at) } else { 0 }
    }

    /// The next command; `None` if it is not complete.
    pub(crate) fn next(
        &mut self,
        buffer: &[u8],
        limits: Limits,
    ) -> Result<Option<Parsed>, ProtocolError> {
        if self.missing.is_none() {
            match buffer.get(self.at) {
                None => return Ok(None),
                Some(b'*') => {
                    let Some(len) = self.length(buffer, "mbulk")? else { return Ok(None) };
                    let len = len.filter(|len| *len <= i64::from(i32::MAX));
                    let len = len.ok_or(ProtocolError("invalid multibulk length".into()))?;
                    let len = usize::try_from(len).unwrap_or_default();
                    if len > limits.arguments {
                        let max = limits.arguments;
                        limits.check_authenticated("multibulk length")?;
                        self.refuse(format!("ERR the command has {len} arguments, more than the {max} allowed; split it").into());
                    }
                    self.missing = Some(len);
                }
                Some(_) => return self.line(buffer),
            }
        }
        while self.missing.is_some_and(|missing| missing > 0) {
            let len = if let Some(len) = self.next_bytes {
                len
            } else {
                match buffer.get(self.at) {
                    None => return Ok(None),
                    Some(b'$') => {}
                    Some(other) => {
                        let found = char::from(*other).escape_default();
                        return Err(ProtocolError(format!("expected '$', got '{found}'").into()));
                    }
                }
                let Some(len) = self.length(buffer, "bulk")? else { return Ok(None) };
                let len = len.and_then(|len| usize::try_from(len).ok());
                let len = len.filter(|len| *len <= MAX_BULK_BYTES || !limits.is_known);
                let len = len.ok_or(ProtocolError("invalid bulk length".into()))?;
                if len > limits.argument_bytes {
                    let max = limits.argument_bytes;
                    limits.check_authenticated("bulk length")?;
                    self.refuse(format!("ERR an argument has {len} bytes, more than the {max} allowed; split the value over several keys").into());
                }
                len + 2
            };
            let end = self.at + len;
            if buffer.len() < end {
                if self.refused.is_some() {
                    self.at = buffer.len();
                }
                self.next_bytes = Some(end - self.at);
                return Ok(None);
            }
            if self.refused.is_none() {
                self.arguments.push(self.at..end - 2);
            }
            self.at = end;
            self.next_bytes = None;
            self.missing = self.missing.map(|missing| missing - 1);
        }
        self.missing = None;
        let arguments = Parsed::Arguments(std::mem::take(&mut self.arguments));
        Ok(Some(self.refused.take().map_or(arguments, Parsed::Refused)))
    }

    /// Parses the length after the type byte, up to the end of the line. Returns `None` if the line is incomplete,
    /// and `Some(None)` if it is not a number.
    #[expect(clippy::option_option, reason = "both absences mean something, one line apart")]
    fn length(&mut self, buffer: &[u8], what: &str) -> Result<Option<Option<i64>>, ProtocolError> {
        let rest = buffer.get(self.at + 1..).unwrap_or_default();
        let Some(end) = rest.iter().position(|byte| *byte == b'\r') else {
            if rest.len() > MAX_LINE_BYTES {
                return Err(ProtocolError(format!("too big {what} count string").into()));
            }
            return Ok(None);
        };
        if rest.len() < end + 2 {
            return Ok(None);
        }
        self.at += end + 3;
        Ok(Some(parse_integer(rest.get(..end).unwrap_or_default())))
    }

    /// Parses an inline command: words separated by spaces, which may be quoted.
    fn line(&mut self, buffer: &[u8]) -> Result<Option<Parsed>, ProtocolError> {
        let rest = buffer.get(self.at..).unwrap_or_default();
        let Some(end) = rest.iter().position(|byte| *byte == b'\n') else {
            if rest.len() > MAX_LINE_BYTES {
                return Err(ProtocolError("too big inline request".into()));
            }
            return Ok(None);
        };
        let line = rest.get(..end).unwrap_or_default();
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let begun = self.at;
        self.at += end + 1;
        if line.iter().any(|byte| b"\"'".contains(byte)) {
            let words = words(line).ok_or(ProtocolError("unbalanced quotes in request".into()))?;
            return Ok(Some(Parsed::Quoted(words)));
        }
        let (mut words, mut from) = (Vec::new(), 0);
        for word in line.split(u8::is_ascii_whitespace) {
            if !word.is_empty() {
                words.push(begun + from..begun + from + word.len());
            }
            from += word.len() + 1;
        }
        Ok(Some(Parsed::Arguments(words)))
    }
}

/// The words of a line with quotes. Between double quotes, `\n`, `\r`, `\t`, `\b`, `\a` and `\xHH` stand for other bytes. `None` if
/// the quotes are not balanced.
fn words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut words, mut rest) = (Vec::new(), line);
    loop {
        rest = rest.trim_ascii_start();
        if rest.is_empty() {
            return Some(words);
        }
        let mut word = Vec::new();
        while let [byte, after @ ..] = rest {
            match byte {
                b'"' | b'\'' => {
                    rest = quoted(*byte, after, &mut word)?;
                    // A closing quote must end the word.
                    if !matches!(rest, [] | [b' ' | b'\t' | b'\r', ..]) {
                        return None;
                    }
                    break;
                }
                byte if byte.is_ascii_whitespace() => break,
                byte => {
                    word.push(*byte);
                    rest = after;
                }
            }
        }
        words.push(word);
    }
}

/// Adds what is between quotes to a word. Returns what follows.
fn quoted<'a>(quote: u8, mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).and_then(|d| u8::try_from(d).ok());
    loop {
        let byte;
        (byte, rest) = match rest {
            [b'\\', b'x', high, low, rest @ ..]
                if quote == b'"' && digit(high).is_some() && digit(low).is_some() =>
            {
                (digit(high)? * 16 + digit(low)?, rest)
            }
            [b'\\', escaped, rest @ ..] if quote == b'"' => {
                let byte = match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => *other,
                };
                (byte, rest)
            }
            [b'\\', b'\'', rest @ ..] => (b'\'', rest),
            [byte, rest @ ..] if *byte == quote => return Some(rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return None,
        };
        word.push(byte);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{ProptestConfig, any, prop_assert, prop_assert_eq, proptest};

    const KNOWN: Limits = Limits { arguments: 1_000, argument_bytes: 1_000_000, is_known: true };

    /// The commands in a text that arrives in pieces of this length.
    fn parsed(text: &[u8], piece: usize, limits: Limits) -> Result<Vec<Vec<Vec<u8>>>, String> {
        let (mut parser, mut commands, mut skipped) = (Parser::default(), Vec::new(), 0);
        for end in (piece..text.len()).step_by(piece).chain([text.len()]) {
            skipped += parser.take_skipped();
            let buffer = &text[skipped..end];
            while let Some(found) =
                parser.next(buffer, limits).map_err(|error| error.to_string())?
            {
                commands.push(match found {
                    Parsed::Arguments(all) => {
                        all.into_iter().map(|at| buffer[at].to_vec()).collect()
                    }
                    Parsed::Quoted(words) => words,
                    Parsed::Refused(_) => vec![b"refused".to_vec()],
                });
            }
        }
        Ok(commands)
    }

    #[test]
    fn commands_parse_at_any_chunk_size() {
        let text = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\nPING  x\r\n*0\r\nSET \"a b\\x41\\n\" 'c'\n*1\r\n$0\r\n\r\n";
        let expected: &[&[&[u8]]] =
            &[&[b"GET", b"a"], &[b"PING", b"x"], &[], &[b"SET", b"a bA\n", b"c"], &[b""]];
        for piece in 1..text.len() {
            assert_eq!(parsed(text, piece, KNOWN).unwrap(), expected, "{piece}");
        }
    }

    #[test]
    fn oversized_command_is_skipped_at_any_chunk_size() {
        let limits = Limits { arguments: 2, argument_bytes: 4, is_known: true };
        let text = b"*2\r\n$6\r\nPING\r\n\r\n$1\r\na\r\nA\r\n*3\r\n$1\r\na\r\n$0\r\n\r\n$1\r\nc\r\n*1\r\n$4\r\nfour\r\n";
        let expected: &[&[&[u8]]] = &[&[b"refused"], &[b"A"], &[b"refused"], &[b"four"]];
        for piece in 1..text.len() {
            assert_eq!(parsed(text, piece, limits).unwrap(), expected, "{piece}");
        }
    }

    #[test]
    fn malformed_input_is_rejected_with_reason() {
        let long = "x".repeat(MAX_LINE_BYTES + 2);
        for (text, reason) in [
            ("*x\r\n", "invalid multibulk length"),
            ("*3000000000\r\n", "invalid multibulk length"),
            ("*1\r\nfoo\r\n", "expected '$', got 'f'"),
            ("*1\r\n$-10\r\n", "invalid bulk length"),
            ("*1\r\n$2000000000\r\n", "invalid bulk length"),
            ("set \"a", "unbalanced"),
            ("set \"a\"b c\r\n", "unbalanced quotes in request"),
            (&long, "too big inline request"),
            (&format!("*{long}"), "too big mbulk count string"),
            (&format!("*1\r\n${long}"), "too big bulk count string"),
        ] {
            match parsed(text.as_bytes(), text.len(), KNOWN) {
                Err(error) => assert!(error.contains(reason), "{text:.20}: {error}"),
                // The line has not ended.
                Ok(commands) => assert!(commands.is_empty() && !text.contains('\n'), "{text:.20}"),
            }
        }
        for (text, reason) in [
            ("*11\r\n", "unauthenticated multibulk length"),
            ("*1\r\n$16385\r\n", "unauthenticated bulk length"),
        ] {
            let error = parsed(text.as_bytes(), 100, Limits::UNAUTHENTICATED_CLIENT).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn arbitrary_commands_round_trip(
            commands in proptest::collection::vec(
                proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..20), 1..5), 0..5),
            piece in 1_usize..50,
        ) {
            let mut text = Vec::new();
            for command in &commands {
                text.extend_from_slice(format!("*{}\r\n", command.len()).as_bytes());
                for argument in command {
                    text.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
                    text.extend_from_slice(argument);
                    text.extend_from_slice(b"\r\n");
                }
            }
            prop_assert_eq!(parsed(&text, piece, KNOWN).unwrap(), commands);
        }

        #[test]
        fn arbitrary_bytes_never_panic(text in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(parsed(&text, 7, KNOWN).map_or(true, |commands| commands.len() <= 200));
        }
    }
}
