//! `SplitBody`: a request body with its long string cut out, so that the JSON parser does not scan it byte by
//! byte. For a long value, that would be most of the cost of reading the request. With it, a write of 64 KiB or 1
//! MiB takes 8 to 10 % less CPU time in all (`docs/performance.md`).

use super::json_text::plain_bytes;

/// The minimum length of a string that is cut out. Parsing a shorter one costs less than cutting it out.
const LONG_TEXT_BYTES: usize = 4 * 1_024;

#[derive(Debug)]
pub(crate) struct SplitBody<'a> {
    /// The body with an empty string instead of the text. It is valid JSON if the whole body is.
    around: Vec<u8>,
    /// The position in `around` at which the text was cut out.
    at: usize,
    /// The opening quote and the text. It has no escape sequences.
    pub(crate) quoted: &'a str,
}

impl<'a> SplitBody<'a> {
    /// Cuts out the first long string without escape sequences. `None` if there is none, or if the body is not valid
    /// JSON up to there.
    pub(crate) fn of(body: &'a [u8]) -> Option<Self> {
        if body.len() < LONG_TEXT_BYTES {
            return None;
        }
        let mut at = 0;
        loop {
            // In JSON, quotes only occur in strings.
            let begin = at + body.get(at..)?.iter().position(|byte| *byte == b'"')? + 1;
            let (end, is_escaped) = end_of(body, begin)?;
            if !is_escaped && end - begin >= LONG_TEXT_BYTES {
                let (before, after) = (body.get(..begin)?, body.get(end..)?);
                let quoted = std::str::from_utf8(body.get(begin - 1..end)?).ok()?;
                return Some(Self { around: [before, after].concat(), at: begin, quoted });
            }
            at = end + 1;
        }
    }

    pub(crate) fn around(&self) -> &[u8] {
        &self.around
    }

    /// Whether this empty string, parsed from [`around`](Self::around), is the one that replaces the text, and not
    /// another one.
    pub(crate) fn was_at(&self, empty: &str) -> bool {
        let place = self.around.get(self.at..).map(<[u8]>::as_ptr);
        empty.is_empty() && place == Some(empty.as_ptr())
    }
}

/// The position of the closing quote of a string, and whether the string has escape sequences.
fn end_of(body: &[u8], begin: usize) -> Option<(usize, bool)> {
    let (mut end, mut is_escaped) = (begin, false);
    loop {
        end += plain_bytes(body.get(end..)?);
        match body.get(end)? {
            b'"' => return Some((end, is_escaped)),
            b'\\' => (end, is_escaped) = (end + 2, true),
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn long(character: &str) -> String {
        character.repeat(LONG_TEXT_BYTES)
    }

    #[test]
    fn first_long_unescaped_string_is_cut_out() {
        let (text, escaped) = (long("ä"), long(r#"\""#));
        let body = format!(r#"{{"a\"b":"{escaped}","" : "c","value":"{text}","d":"{text}"}}"#);
        let cut = SplitBody::of(body.as_bytes()).unwrap();
        assert_eq!(cut.quoted.strip_prefix('"'), Some(text.as_str()));
        let around = format!(r#"{{"a\"b":"{escaped}","" : "c","value":"","d":"{text}"}}"#);
        assert_eq!(std::str::from_utf8(cut.around()), Ok(around.as_str()));
    }

    #[test]
    fn was_at_matches_only_placeholder_string() {
        let body = format!(r#"{{"a":"","value":"{}"}}"#, long("x"));
        let cut = SplitBody::of(body.as_bytes()).unwrap();
        let around = std::str::from_utf8(cut.around()).unwrap();
        let places: Vec<_> = (0..=around.len())
            .filter(|at| around.get(*at..*at).is_some_and(|empty| cut.was_at(empty)))
            .collect();
        assert_eq!(places, [r#"{"a":"","value":""#.len()]);
        assert!(!cut.was_at(&around[places[0]..=places[0]]));
        assert!(!cut.was_at(""));
    }

    #[test]
    fn body_without_valid_long_string_is_not_split() {
        let text = long("x");
        for body in [
            String::new(),
            long(" "),
            format!(r#"{{"value":"{}"}}"#, &text[1..]),
            format!(r#"{{"value":"{text}"#),
            format!(r#"{{"value":"{text}\"#),
            format!("{{\"value\":\"{text}\n\"}}"),
            format!(r#"{{"value":"{text}\n"}}"#),
        ] {
            assert!(SplitBody::of(body.as_bytes()).is_none(), "{} bytes", body.len());
        }
        let not_text = [br#"{"value":""#.as_slice(), &[0xff; LONG_TEXT_BYTES], br#""}"#].concat();
        assert!(SplitBody::of(&not_text).is_none());
    }
}
