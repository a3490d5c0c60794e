//! `KeyFilter`: selects keys by patterns.
//!
//! Patterns work as in Redis and shells, but without character classes. `*` matches any text, including none. `?`
//! matches one character. Everything else matches itself. A match takes at most time in proportion to the length of
//! the pattern times the length of the key, so no client can make a rule slow by its choice of keys.

use wildmatch::WildMatch;

/// Matches keys by patterns.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct KeyFilter {
    any: Vec<WildMatch>,
    none: Vec<WildMatch>,
}

impl Eq for KeyFilter {}

impl KeyFilter {
    /// Keys that match one of the patterns in `any`, or all keys if it is empty. Keys that match a pattern in `none`
    /// are excluded.
    pub fn new(any: &[String], none: &[String]) -> Self {
        let patterns = |texts: &[String]| texts.iter().map(|text| WildMatch::new(text)).collect();
        Self { any: patterns(any), none: patterns(none) }
    }

    /// The arguments of [`new`](Self::new).
    pub fn patterns(&self) -> [Vec<String>; 2] {
        [&self.any, &self.none].map(|patterns| patterns.iter().map(ToString::to_string).collect())
    }

    /// Whether the filter matches this key.
    pub fn includes(&self, key: &str) -> bool {
        let is_like = |pattern: &WildMatch| pattern.matches(key);
        (self.any.is_empty() || self.any.iter().any(is_like)) && !self.none.iter().any(is_like)
    }

    /// A description of the filter, to follow a verb.
    pub(crate) fn shown(&self) -> String {
        let list = |patterns: &[WildMatch]| {
            let shown: Vec<_> = patterns.iter().map(ToString::to_string).collect();
            shown.join(" or ")
        };
        match (self.any.as_slice(), self.none.as_slice()) {
            ([], []) => "any key".to_owned(),
            ([], none) => format!("keys other than {}", list(none)),
            (any, []) => format!("keys matching {}", list(any)),
            (any, none) => format!("keys matching {} other than {}", list(any), list(none)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(any: &[&str], none: &[&str]) -> KeyFilter {
        let texts =
            |patterns: &[&str]| patterns.iter().map(ToString::to_string).collect::<Vec<_>>();
        KeyFilter::new(&texts(any), &texts(none))
    }

    #[test]
    fn patterns_support_star_question_mark_and_literals() {
        for (pattern, key, is_like) in [
            ("user:*", "user:1", true),
            ("user:*", "user:", true),
            ("user:*", "users:1", false),
            ("user:*", "a user:1", false),
            ("*:secret", "a:b:secret", true),
            ("*", "", true),
            ("k?", "k\u{1F980}", true),
            ("k?", "k", false),
            ("a.[b]+", "a.[b]+", true),
            ("K", "k", false),
            ("line*", "line\nbreak", true),
        ] {
            assert_eq!(filter(&[pattern], &[]).includes(key), is_like, "{pattern} {key}");
        }
    }

    #[test]
    fn key_must_match_an_include_and_no_exclude_pattern() {
        let some = filter(&["a:*", "b:*"], &["*:tmp"]);
        let included: Vec<_> =
            ["a:1", "b:1", "c:1", "a:tmp"].into_iter().filter(|key| some.includes(key)).collect();
        assert_eq!(included, ["a:1", "b:1"]);
        assert!(filter(&[], &[]).includes("anything"));
        assert!(!filter(&[], &["x"]).includes("x"));
    }

    #[test]
    fn pattern_with_many_stars_matches_quickly() {
        let (pattern, key) = ("*a".repeat(64), "a".repeat(1_023) + "b");
        assert!(!filter(&[&pattern], &[]).includes(&key));
    }
}
