//! `Parser`: finds the commands in what a client sends.
//!
//! A command is an array of strings, or a line for people who use telnet. Nothing is copied: the result is where each argument
//! is in the buffer. The parser remembers how far it has come, so a long argument that arrives in many pieces is not looked
//! at again and again. No memory is allocated for a declared length before the bytes arrive.

use std::borrow::Cow;
use std::ops::Range;

use super::numbers::parse_integer;

/// The longest line, in bytes.
const MAX_LINE_BYTES: usize = 64 * 1_024;

/// Limits for a command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) arguments: usize,
    pub(crate) argument_bytes: usize,
    /// Whether the client has shown a token, if it needs one. If not, errors say so.
    pub(crate) is_known: bool,
}

impl Limits {
    /// For clients that still have to show their token.
    pub(crate) const UNKNOWN_CLIENT: Self =
        Self { arguments: 10, argument_bytes: 16 * 1_024, is_known: false };
}

/// The client does not follow the protocol. Nothing that follows can be understood, so the connection ends.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("ERR Protocol error: {0}")]
pub(crate) struct ProtocolError(Cow<'static, str>);

/// The place of an argument in the buffer.
pub(crate) type Argument = Range<usize>;

/// What has been parsed of a command.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    /// Everything before was parsed.
    at: usize,
    /// How many arguments are still to come, if the beginning was parsed.
    missing: Option<usize>,
    /// The length of the next argument.
    next_bytes: Option<usize>,
    arguments: Vec<Argument>,
    /// Arguments that had to be copied, because a line has them in quotes.
    pub(crate) quoted: Option<Vec<Vec<u8>>>,
}

impl Parser {
    /// The end of the last complete command.
    pub(crate) const fn end(&self) -> usize {
        self.at
    }

    /// The arguments of the next command; `None` if it is not complete. A command without arguments is to be ignored.
    pub(crate) fn next(
        &mut self,
        buffer: &[u8],
        limits: Limits,
    ) -> Result<Option<Vec<Argument>>, ProtocolError> {
        if self.missing.is_none() {
            match buffer.get(self.at) {
                None => return Ok(None),
                Some(b'*') => {
                    let Some(len) = self.length(buffer, "mbulk")? else { return Ok(None) };
                    let len = len.filter(|len| *len <= i64::from(i32::MAX));
                    let len = len.ok_or(ProtocolError("invalid multibulk length".into()))?;
                    let len = usize::try_from(len).unwrap_or_default();
                    if len > limits.arguments {
                        return Err(too_long("multibulk length", limits));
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
                let len = len.filter(|len| *len <= limits.argument_bytes || !limits.is_known);
                let len = len.ok_or(ProtocolError("invalid bulk length".into()))?;
                if len > limits.argument_bytes {
                    return Err(too_long("bulk length", limits));
                }
                self.next_bytes = Some(len);
                len
            };
            let end = self.at + len;
            if buffer.len() < end + 2 {
                return Ok(None);
            }
            self.arguments.push(self.at..end);
            self.at = end + 2;
            self.next_bytes = None;
            self.missing = self.missing.map(|missing| missing - 1);
        }
        self.missing = None;
        Ok(Some(std::mem::take(&mut self.arguments)))
    }

    /// The number behind the next byte, up to the end of the line. `None` if the line is not complete, and within it if there is
    /// no number.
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

    /// A command as a line: words separated by spaces, perhaps in quotes.
    fn line(&mut self, buffer: &[u8]) -> Result<Option<Vec<Argument>>, ProtocolError> {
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
            let places = vec![0..0; words.len()];
            self.quoted = Some(words);
            return Ok(Some(places));
        }
        let (mut words, mut from) = (Vec::new(), 0);
        for word in line.split(u8::is_ascii_whitespace) {
            if !word.is_empty() {
                words.push(begun + from..begun + from + word.len());
            }
            from += word.len() + 1;
        }
        Ok(Some(words))
    }
}

fn too_long(what: &str, limits: Limits) -> ProtocolError {
    let text = if limits.is_known { "invalid" } else { "unauthenticated" };
    ProtocolError(format!("{text} {what}").into())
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
                    // A word ends with its quotes.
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
        let (mut parser, mut commands) = (Parser::default(), Vec::new());
        for end in (piece..text.len()).step_by(piece).chain([text.len()]) {
            let buffer = &text[..end];
            while let Some(found) =
                parser.next(buffer, limits).map_err(|error| error.to_string())?
            {
                let arguments = found.iter().map(|place| buffer[place.clone()].to_vec());
                commands.push(parser.quoted.take().unwrap_or_else(|| arguments.collect()));
            }
        }
        Ok(commands)
    }

    #[test]
    fn commands_are_found_however_they_arrive() {
        let text = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\nPING  x\r\n*0\r\nSET \"a b\\x41\\n\" 'c'\n*1\r\n$0\r\n\r\n";
        let expected: &[&[&[u8]]] =
            &[&[b"GET", b"a"], &[b"PING", b"x"], &[], &[b"SET", b"a bA\n", b"c"], &[b""]];
        for piece in 1..text.len() {
            assert_eq!(parsed(text, piece, KNOWN).unwrap(), expected, "{piece}");
        }
    }

    #[test]
    fn what_is_no_command_is_refused_with_the_reason() {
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
            let error = parsed(text.as_bytes(), 100, Limits::UNKNOWN_CLIENT).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_arguments_come_back(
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
        fn no_bytes_make_it_panic(text in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(parsed(&text, 7, KNOWN).map_or(true, |commands| commands.len() <= 200));
        }
    }
}
