//! Writes text as JSON strings (RFC 8259, section 7), many bytes at a time. For a long value, writing byte by byte
//! would be most of the cost of a response.

use std::io::{self, Write};

use serde_json::ser::{CharEscape, Formatter};

/// How many bytes are checked together. Compilers turn that loop into a few instructions.
const BLOCK_BYTES: usize = 32;

/// Makes `serde_json` write the argument of `serialize_bytes` as a string. The bytes must be UTF-8.
pub(super) struct BytesAsText;

impl Formatter for BytesAsText {
    fn write_byte_array<W: ?Sized + Write>(
        &mut self,
        out: &mut W,
        mut rest: &[u8],
    ) -> io::Result<()> {
        self.begin_string(out)?;
        loop {
            let (plain, escaped) = rest.split_at(plain_bytes(rest));
            out.write_all(plain)?;
            let Some((byte, after)) = escaped.split_first() else { return self.end_string(out) };
            self.write_char_escape(out, escape(*byte))?;
            rest = after;
        }
    }
}

/// Whether text needs no escaping in JSON.
pub(crate) fn is_plain(text: &[u8]) -> bool {
    plain_bytes(text) == text.len()
}

/// The number of bytes before the first one that needs escaping.
pub(crate) fn plain_bytes(bytes: &[u8]) -> usize {
    let is_plain = |block: &&[u8]| !block.iter().fold(false, |any, byte| any | is_escaped(*byte));
    let plain = BLOCK_BYTES * bytes.chunks_exact(BLOCK_BYTES).take_while(is_plain).count();
    let rest = bytes.iter().skip(plain);
    plain + rest.take_while(|byte| !is_escaped(**byte)).count()
}

const fn is_escaped(byte: u8) -> bool {
    byte < b' ' || byte == b'"' || byte == b'\\'
}

const fn escape(byte: u8) -> CharEscape {
    match byte {
        b'"' => CharEscape::Quote,
        b'\\' => CharEscape::ReverseSolidus,
        0x08 => CharEscape::Backspace,
        b'\t' => CharEscape::Tab,
        b'\n' => CharEscape::LineFeed,
        0x0c => CharEscape::FormFeed,
        b'\r' => CharEscape::CarriageReturn,
        _ => CharEscape::AsciiControl(byte),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn written(text: &str) -> String {
        let mut out = Vec::new();
        BytesAsText.write_byte_array(&mut out, text.as_bytes()).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn every_character_at_every_offset_matches_serde_json() {
        for character in
            (0..=0x2ff).filter_map(char::from_u32).chain(['🦀', '\u{2028}', '\u{ffff}'])
        {
            for place in 0..=2 * BLOCK_BYTES + 1 {
                let text = format!(
                    "{}{character}{}",
                    "a".repeat(place),
                    "b".repeat(2 * BLOCK_BYTES - place / 2)
                );
                assert_eq!(written(&text), serde_json::to_string(&text).unwrap(), "{text:?}");
            }
        }
    }

    #[test]
    fn empty_and_fully_escaped_text_match_serde_json() {
        assert_eq!(written(""), r#""""#);
        for length in 0..3 * BLOCK_BYTES {
            let text = "\"\u{1}\\".repeat(length);
            assert_eq!(written(&text), serde_json::to_string(&text).unwrap());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn arbitrary_text_matches_serde_json(text in any::<String>()) {
            prop_assert_eq!(written(&text), serde_json::to_string(&text).unwrap());
        }
    }
}
