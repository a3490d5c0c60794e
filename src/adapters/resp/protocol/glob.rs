//! `Glob`: patterns for keys and channels: `*`, `?`, `[abc]`, `[^a-c]`, and `\` to escape a character.
//!
//! Compiling is linear in the pattern, and matching is linear in the text. The stars split a pattern into
//! segments. The first must match at the start of the text, and the last at its end. For every other segment the
//! leftmost match is as good as any, so there is no backtracking. Segments with `?` or `[...]` are found with the
//! shift-and algorithm (Baeza-Yates and Gonnet, "A new approach to text searching", 1992).

use std::ops::Range;

use memchr::memmem;

/// The longest pattern, in bytes.
const MAX_BYTES: usize = 256 * 1_024;

/// The limit on the total length of the inner segments that contain `?` or `[...]`. Each character takes one bit.
const MAX_SEARCHED: usize = u128::BITS as usize;

/// A compiled pattern.
#[derive(Debug)]
pub(crate) struct Glob {
    /// One byte for each character of the pattern, without the stars. For `?` and `[...]` it is 0.
    literal: Vec<u8>,
    /// The wildcards `?` and `[...]`, each with its position in `literal`.
    classes: Vec<(usize, Class)>,
    /// The parts between stars. There is at least one. Only the first and the last can be empty.
    segments: Vec<Segment>,
    /// The shift-and table: for each byte, the pattern characters that match it. Empty if no segment needs it.
    masks: Vec<u128>,
}

/// The part of a pattern between two stars.
#[derive(Debug)]
struct Segment {
    /// The segment's range in `literal`.
    places: Range<usize>,
    /// The segment's range in `classes`.
    classes: Range<usize>,
    /// The bit of the segment's first character in `masks`, if the segment is searched with shift-and.
    first_bit: usize,
}

/// A set of bytes.
#[derive(Debug, Clone, Copy, Default)]
struct Class([u128; 2]);

/// Why a pattern is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidGlob {
    #[error("a pattern can have at most {MAX_BYTES} bytes")]
    TooLong,
    #[error(
        "the pattern is too complex: its parts between two * that contain ? or [...] can have at most {MAX_SEARCHED} characters together"
    )]
    TooComplex,
}

impl Glob {
    pub(crate) fn new(pattern: &[u8]) -> Result<Self, InvalidGlob> {
        if pattern.len() > MAX_BYTES {
            return Err(InvalidGlob::TooLong);
        }
        let (literal, classes, segments, masks) = Default::default();
        let mut glob = Self { literal, classes, segments, masks };
        let mut rest = pattern;
        while let [first, after @ ..] = rest {
            rest = after;
            match (first, after) {
                (b'*', _) => glob.end_segment(false),
                (b'?', _) => glob.push_class(Class([u128::MAX; 2])),
                (b'[', _) => glob.push_class(Class::parse(&mut rest)),
                (b'\\', [escaped, after @ ..]) => {
                    glob.literal.push(*escaped);
                    rest = after;
                }
                _ => glob.literal.push(*first),
            }
        }
        glob.end_segment(true);
        glob.fill_masks()?;
        Ok(glob)
    }

    /// Whether `text` matches this pattern.
    pub(crate) fn matches(&self, text: &[u8]) -> bool {
        let [first, inner @ .., last] = self.segments.as_slice() else {
            return self.segments.iter().all(|only| self.is_match(only, text));
        };
        let Some((beginning, rest)) = text.split_at_checked(first.places.len()) else {
            return false;
        };
        let Some(middle) = rest.len().checked_sub(last.places.len()) else { return false };
        let (middle, end) = rest.split_at(middle);
        self.is_match(first, beginning)
            && self.is_match(last, end)
            && inner.iter().try_fold(middle, |rest, segment| self.skip(segment, rest)).is_some()
    }

    /// The literal prefix of the pattern. Every matching text starts with it.
    pub(crate) fn prefix(&self) -> &[u8] {
        let first_star = self.segments.first().map_or(0, |first| first.places.end);
        let first_class = self.classes.first().map_or(usize::MAX, |(place, _)| *place);
        self.literal.get(..first_star.min(first_class)).unwrap_or_default()
    }

    /// The memory that the compiled pattern uses, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.literal.capacity()
            + self.classes.capacity() * size_of::<(usize, Class)>()
            + self.segments.capacity() * size_of::<Segment>()
            + self.masks.capacity() * size_of::<u128>()
    }

    fn push_class(&mut self, class: Class) {
        self.classes.push((self.literal.len(), class));
        self.literal.push(0);
    }

    fn end_segment(&mut self, is_last: bool) {
        let before = self.segments.last();
        let places = before.map_or(0, |before| before.places.end)..self.literal.len();
        let classes = before.map_or(0, |before| before.classes.end)..self.classes.len();
        if !places.is_empty() || before.is_none() || is_last {
            self.segments.push(Segment { places, classes, first_bit: 0 });
        }
    }

    fn fill_masks(&mut self) -> Result<(), InvalidGlob> {
        let [_, inner @ .., _] = self.segments.as_mut_slice() else { return Ok(()) };
        let mut bit = 0;
        for segment in inner.iter_mut().filter(|segment| !segment.classes.is_empty()) {
            if bit + segment.places.len() > MAX_SEARCHED {
                return Err(InvalidGlob::TooComplex);
            }
            self.masks.resize(256, 0);
            segment.first_bit = bit;
            for class in segment.characters(&self.literal, &self.classes) {
                for (byte, mask) in (0..=u8::MAX).zip(&mut self.masks) {
                    *mask |= u128::from(class.contains(byte)) << bit;
                }
                bit += 1;
            }
        }
        Ok(())
    }

    /// Whether a segment matches all of this text.
    fn is_match(&self, segment: &Segment, text: &[u8]) -> bool {
        if segment.classes.is_empty() {
            return self.literal.get(segment.places.clone()) == Some(text);
        }
        let characters = segment.characters(&self.literal, &self.classes);
        text.len() == segment.places.len()
            && characters.zip(text).all(|(class, byte)| class.contains(*byte))
    }

    /// Finds the first match of an inner segment, and returns the text after it.
    fn skip<'a>(&self, segment: &Segment, text: &'a [u8]) -> Option<&'a [u8]> {
        let len = segment.places.len();
        if text.len() < len {
            return None;
        }
        if segment.classes.is_empty() {
            let found = memmem::find(text, self.literal.get(segment.places.clone())?)?;
            return text.get(found + len..);
        }
        let (first, last) = (1 << segment.first_bit, 1 << (segment.first_bit + len - 1));
        let mut matched = 0_u128;
        let end = text.iter().position(|byte| {
            matched = (matched << 1 | first) & self.masks.get(usize::from(*byte)).unwrap_or(&0);
            matched & last != 0
        })?;
        text.get(end + 1..)
    }
}

impl Segment {
    /// For each character of the segment, the set of bytes that it matches.
    fn characters(&self, literal: &[u8], all: &[(usize, Class)]) -> impl Iterator<Item = Class> {
        let mut classes = all.get(self.classes.clone()).unwrap_or_default().iter().peekable();
        let bytes = literal.get(self.places.clone()).unwrap_or_default();
        self.places.clone().zip(bytes).map(move |(place, byte)| {
            let class = classes.next_if(|(at, _)| *at == place);
            class.map_or_else(|| Class::default().with(*byte, *byte), |(_, class)| *class)
        })
    }
}

impl Class {
    /// Parses and consumes a class after its `[`. As in Redis, a class without a `]` ends with the pattern.
    fn parse(pattern: &mut &[u8]) -> Self {
        let is_inverse = pattern.first() == Some(&b'^');
        *pattern = pattern.get(usize::from(is_inverse)..).unwrap_or_default();
        let mut class = Self::default();
        loop {
            (class, *pattern) = match *pattern {
                [] => break,
                [b']', rest @ ..] => {
                    *pattern = rest;
                    break;
                }
                [b'\\', escaped, rest @ ..] => (class.with(*escaped, *escaped), rest),
                [from, b'-', to, rest @ ..] => (class.with(*from.min(to), *from.max(to)), rest),
                [one, rest @ ..] => (class.with(*one, *one), rest),
            };
        }
        if is_inverse { Self(class.0.map(|bits| !bits)) } else { class }
    }

    /// Returns this class with the bytes `first..=last` added.
    fn with(self, first: u8, last: u8) -> Self {
        let from = |bit: u32| u128::MAX.checked_shl(bit).unwrap_or(0);
        let (first, end) = (u32::from(first), u32::from(last) + 1);
        let [low, high] = self.0;
        Self([
            low | from(first) & !from(end),
            high | from(first.saturating_sub(128)) & !from(end.saturating_sub(128)),
        ])
    }

    const fn contains(self, byte: u8) -> bool {
        let [low, high] = self.0;
        (if byte < 128 { low } else { high }) >> (byte % 128) & 1 == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, text: &str) -> bool {
        Glob::new(pattern.as_bytes()).unwrap().matches(text.as_bytes())
    }

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, yes, no) in [
            ("*", &["", "a"][..], &[][..]),
            ("a*b*c", &["abc", "axbxbc", "abbcc"], &["ab", "abcd", "bc"]),
            ("h?llo", &["hello"], &["hllo", "heello"]),
            ("h[ae]llo", &["hallo", "hello"], &["hillo"]),
            ("h[^e]llo", &["hallo"], &["hello", "hllo"]),
            ("h[a-c]", &["hb"], &["hd", "h-"]),
            ("h[c-a]", &["hb"], &["hd"]),
            (r"a\*", &["a*"], &["ab"]),
            (r"a\", &[r"a\"], &["a"]),
            (r"[\]x]", &["]", "x"], &["\\"]),
            ("[a", &["a"], &["b"]),
            ("[]", &[], &["", "a", "]"]),
            ("[^a]?", &["é"], &["ab"]),
            ("", &[""], &["a"]),
        ] {
            for (texts, expected) in [(yes, true), (no, false)] {
                for text in texts {
                    assert_eq!(matches(pattern, text), expected, "{pattern} {text}");
                }
            }
        }
    }

    #[test]
    fn class_contains_exactly_its_byte_range() {
        for (first, last) in [(0, 255), (0, 0), (5, 127), (127, 128), (128, 128), (200, 255)] {
            let class = Class::default().with(first, last);
            assert!((0..=255).filter(|byte| class.contains(*byte)).eq(first..=last));
        }
    }

    /// All sequences of up to `len` of these words.
    fn sequences(words: &[&'static str], len: usize) -> Vec<Vec<&'static str>> {
        let mut all = vec![Vec::new()];
        for _ in 0..len {
            let longer =
                all.iter().flat_map(|s| words.iter().map(move |w| [&s[..], &[*w]].concat()));
            all = std::iter::once(Vec::new()).chain(longer).collect();
        }
        all
    }

    #[test]
    fn short_patterns_agree_with_brute_force_matcher() {
        fn tried(pattern: &[&str], text: &[&str]) -> bool {
            match (pattern, text) {
                ([], _) => text.is_empty(),
                (["*", rest @ ..], _) => (0..=text.len()).any(|n| tried(rest, &text[n..])),
                (_, []) => false,
                ([one, rest @ ..], [byte, text @ ..]) => {
                    (*one == "?" || one.contains(byte)) && tried(rest, text)
                }
            }
        }
        let texts = sequences(&["a", "b"], 5);
        for pattern in sequences(&["*", "?", "a", "[b]"], 6) {
            let glob = Glob::new(pattern.concat().as_bytes()).unwrap();
            for text in &texts {
                let matches = glob.matches(text.concat().as_bytes());
                assert_eq!(matches, tried(&pattern, text), "{pattern:?} {text:?}");
            }
        }
    }

    #[test]
    fn the_prefix_ends_at_the_first_wildcard() {
        for (pattern, prefix) in [
            ("user:*:x", "user:"),
            ("user", "user"),
            ("a?b*", "a"),
            (r"a\[1\]:*", "a[1]:"),
            ("*", ""),
        ] {
            assert_eq!(Glob::new(pattern.as_bytes()).unwrap().prefix(), prefix.as_bytes());
        }
    }

    #[test]
    fn too_complex_or_too_long_pattern_is_rejected() {
        let inner = |count| format!("*{}*", "?".repeat(count));
        assert!(matches(&inner(128), &"a".repeat(128)) && !matches(&inner(128), &"a".repeat(127)));
        assert_eq!(Glob::new(inner(129).as_bytes()).unwrap_err(), InvalidGlob::TooComplex);
        assert_eq!(Glob::new(&vec![b'a'; MAX_BYTES + 1]).unwrap_err(), InvalidGlob::TooLong);
    }
}
