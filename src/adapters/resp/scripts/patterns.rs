//! Patterns of Lua 5.1, with limits.
//!
//! Lua's own matcher uses recursion that can overflow the stack, and may run forever. This one follows the same
//! rules (Lua manual, section 5.4.1), but rejects patterns that are too complex. `prelude.lua` builds `find`,
//! `match`, `gmatch` and `gsub` on it.

use mlua::{Lua, LuaString, MultiValue, Value};

use super::limits::check_time;

/// How deep matches may be nested.
const MAX_DEPTH: usize = 200;

const MAX_CAPTURES: usize = 32;

/// The longest pattern. One step can read the whole pattern, so the time is checked once the steps could have
/// read this many bytes, and at least every [`CHECKED_STEPS`] steps.
const MAX_PATTERN_BYTES: usize = 1 << 20;
const CHECKED_STEPS: usize = 100;

/// The part of the text that matches a parenthesized part of the pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Capture {
    /// A capture that starts at this offset and has not ended yet.
    Open(usize),
    Text(usize, usize),
    /// A position capture: `()`.
    Place(usize),
}

struct Matcher<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    pattern: &'a [u8],
    captures: Vec<Capture>,
    depth: usize,
    /// The steps since the time was checked.
    steps: usize,
}

type Matched = mlua::Result<Option<usize>>;

fn wrong<T>(message: &str) -> mlua::Result<T> {
    Err(mlua::Error::runtime(message))
}

impl Matcher<'_> {
    fn step(&mut self) -> mlua::Result<()> {
        self.steps += 1;
        if self.steps < CHECKED_STEPS && self.steps * self.pattern.len() < MAX_PATTERN_BYTES {
            return Ok(());
        }
        self.steps = 0;
        check_time(self.lua)
    }

    fn at(&self, place: usize) -> Option<u8> {
        self.pattern.get(place).copied()
    }

    /// Matches the pattern from offset `p` against the text from offset `s`. Returns the end of the match.
    fn matches(&mut self, s: usize, p: usize) -> Matched {
        if self.depth >= MAX_DEPTH {
            return wrong("pattern too complex");
        }
        self.depth += 1;
        let matched = self.matches_here(s, p);
        self.depth -= 1;
        matched
    }

    fn matches_here(&mut self, mut s: usize, mut p: usize) -> Matched {
        loop {
            self.step()?;
            let Some(byte) = self.at(p) else { return Ok(Some(s)) };
            match (byte, self.at(p + 1)) {
                (b'(', Some(b')')) => return self.open(Capture::Place(s), s, p + 2),
                (b'(', _) => return self.open(Capture::Open(s), s, p + 1),
                (b')', _) => return self.close(s, p + 1),
                (b'$', None) => return Ok((s == self.text.len()).then_some(s)),
                (b'%', Some(b'b')) => {
                    let Some(end) = self.balanced(s, p + 2)? else { return Ok(None) };
                    (s, p) = (end, p + 4);
                    continue;
                }
                (b'%', Some(b'f')) => {
                    if self.at(p + 2) != Some(b'[') {
                        return wrong("missing '[' after '%f' in pattern");
                    }
                    let end = self.class_end(p + 2)?;
                    let before = s.checked_sub(1).and_then(|before| self.text.get(before));
                    let (before, here) = (before.copied(), self.text.get(s).copied());
                    let is_in = |byte: Option<u8>| self.is_in_set(byte.unwrap_or(0), p + 2, end);
                    if is_in(before) || !is_in(here) {
                        return Ok(None);
                    }
                    p = end;
                    continue;
                }
                (b'%', Some(digit @ b'0'..=b'9')) => {
                    let number = usize::from(digit.wrapping_sub(b'1'));
                    let Some(Capture::Text(from, to)) = self.captures.get(number).copied() else {
                        return wrong("invalid capture index");
                    };
                    let end = s + (to - from);
                    if self.text.get(from..to) != self.text.get(s..end) {
                        return Ok(None);
                    }
                    (s, p) = (end, p + 2);
                    continue;
                }
                _ => {}
            }
            let end = self.class_end(p)?;
            let is_match = self.matches_one(s, p, end);
            match self.at(end) {
                Some(b'?') => {
                    if is_match && let Some(found) = self.matches(s + 1, end + 1)? {
                        return Ok(Some(found));
                    }
                    p = end + 1;
                }
                Some(b'*') => return self.longest(s, p, end),
                Some(b'+') if is_match => return self.longest(s + 1, p, end),
                Some(b'+') => return Ok(None),
                Some(b'-') => return self.shortest(s, p, end),
                _ if is_match => (s, p) = (s + 1, end),
                _ => return Ok(None),
            }
        }
    }

    fn open(&mut self, capture: Capture, s: usize, p: usize) -> Matched {
        if self.captures.len() >= MAX_CAPTURES {
            return wrong("too many captures");
        }
        let len = self.captures.len();
        self.captures.push(capture);
        let matched = self.matches(s, p)?;
        if matched.is_none() {
            self.captures.truncate(len);
        }
        Ok(matched)
    }

    fn close(&mut self, s: usize, p: usize) -> Matched {
        let is_open = |capture: &Capture| matches!(capture, Capture::Open(_));
        let Some(place) = self.captures.iter().rposition(is_open) else {
            return wrong("invalid pattern capture");
        };
        let Some(Capture::Open(from)) = self.captures.get(place).copied() else { return Ok(None) };
        self.set(place, Capture::Text(from, s));
        let matched = self.matches(s, p)?;
        if matched.is_none() {
            self.set(place, Capture::Open(from));
        }
        Ok(matched)
    }

    fn set(&mut self, place: usize, capture: Capture) {
        if let Some(changed) = self.captures.get_mut(place) {
            *changed = capture;
        }
    }

    /// `%bxy`: matches from an `x` to its balancing `y`.
    fn balanced(&mut self, s: usize, p: usize) -> Matched {
        let (Some(opening), Some(closing)) = (self.at(p), self.at(p + 1)) else {
            return wrong("unbalanced pattern");
        };
        if self.text.get(s) != Some(&opening) {
            return Ok(None);
        }
        let mut open = 1_usize;
        let text = self.text;
        for (place, byte) in text.iter().enumerate().skip(s + 1) {
            self.step()?;
            if *byte == closing {
                open -= 1;
                if open == 0 {
                    return Ok(Some(place + 1));
                }
            } else if *byte == opening {
                open += 1;
            }
        }
        Ok(None)
    }

    /// Matches a greedy repetition (`*` or `+`): as many characters as possible.
    fn longest(&mut self, s: usize, p: usize, end: usize) -> Matched {
        let mut count = 0;
        while self.matches_one(s + count, p, end) {
            self.step()?;
            count += 1;
        }
        for count in (0..=count).rev() {
            if let Some(found) = self.matches(s + count, end + 1)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Matches a lazy repetition (`-`): as few characters as possible.
    fn shortest(&mut self, mut s: usize, p: usize, end: usize) -> Matched {
        loop {
            if let Some(found) = self.matches(s, end + 1)? {
                return Ok(Some(found));
            }
            if !self.matches_one(s, p, end) {
                return Ok(None);
            }
            s += 1;
        }
    }

    /// Returns the offset after the class at `p`, which is a character, an escape such as `%a`, or a set.
    fn class_end(&self, p: usize) -> mlua::Result<usize> {
        match self.at(p) {
            Some(b'%') if self.at(p + 1).is_none() => wrong("malformed pattern (ends with '%')"),
            Some(b'%') => Ok(p + 2),
            Some(b'[') => {
                // A bracket at the beginning of the set is a character.
                let mut next = if self.at(p + 1) == Some(b'^') { p + 3 } else { p + 2 };
                if self.at(next - 1) == Some(b'%') {
                    next += 1;
                }
                loop {
                    match self.at(next) {
                        None => return wrong("malformed pattern (missing ']')"),
                        Some(b']') => return Ok(next + 1),
                        Some(b'%') => next += 2,
                        Some(_) => next += 1,
                    }
                }
            }
            _ => Ok(p + 1),
        }
    }

    /// Whether the class between `p` and `end` includes the byte at `s`.
    fn matches_one(&self, s: usize, p: usize, end: usize) -> bool {
        let Some(byte) = self.text.get(s).copied() else { return false };
        match (self.at(p), self.at(p + 1)) {
            (Some(b'.'), _) => true,
            (Some(b'%'), Some(class)) => is_in_class(byte, class),
            (Some(b'['), _) => self.is_in_set(byte, p, end),
            (Some(other), _) => other == byte,
            (None, _) => false,
        }
    }

    /// Whether the set between `p` and `end`, with its brackets, includes a byte.
    fn is_in_set(&self, byte: u8, p: usize, end: usize) -> bool {
        let set = self.pattern.get(p + 1..end - 1).unwrap_or_default();
        let (is_inverse, mut set) = match set {
            [b'^', rest @ ..] => (true, rest),
            _ => (false, set),
        };
        let mut is_in = false;
        while let [first, rest @ ..] = set {
            set = match (first, rest) {
                (b'%', [class, rest @ ..]) => {
                    is_in |= is_in_class(byte, *class);
                    rest
                }
                (from, [b'-', to, rest @ ..]) => {
                    is_in |= (*from..=*to).contains(&byte);
                    rest
                }
                (one, rest) => {
                    is_in |= *one == byte;
                    rest
                }
            };
        }
        is_in != is_inverse
    }
}

fn is_in_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 11,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in != class.is_ascii_uppercase()
}

/// Finds the first match from the 1-based position `from`. Returns its start, end and captures, or `nil`.
/// A leading `^` anchors the match at `from`, unless `is_free` is set.
pub(crate) fn search(
    lua: &Lua,
    (text, pattern, from, is_free): (LuaString, LuaString, usize, bool),
) -> mlua::Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let (text, pattern) = (&*text, &*pattern);
    if pattern.len() > MAX_PATTERN_BYTES {
        return wrong("pattern too complex");
    }
    let is_bound = !is_free && pattern.first() == Some(&b'^');
    let captures = Vec::new();
    let mut matcher = Matcher { lua, text, pattern, captures, depth: 0, steps: 0 };
    for begin in from.saturating_sub(1)..=text.len() {
        matcher.captures.clear();
        if let Some(end) = matcher.matches(begin, usize::from(is_bound))? {
            let mut values = vec![number(begin + 1), number(end)];
            for capture in &matcher.captures {
                values.push(match capture {
                    Capture::Place(place) => number(place + 1),
                    Capture::Text(from, to) => {
                        Value::String(lua.create_string(text.get(*from..*to).unwrap_or_default())?)
                    }
                    Capture::Open(_) => return wrong("unfinished capture"),
                });
            }
            return Ok(values.into_iter().collect());
        }
        if is_bound {
            break;
        }
    }
    Ok(std::iter::once(Value::Nil).collect())
}

/// Like [`search`], for a plain substring. Lua's own library can take quadratic time for that.
#[expect(clippy::unnecessary_wraps, reason = "all functions for Lua return a result")]
pub(crate) fn search_text(
    _: &Lua,
    (text, wanted, from): (LuaString, LuaString, usize),
) -> mlua::Result<MultiValue> {
    let (text, wanted, skipped) = (text.as_bytes(), wanted.as_bytes(), from.saturating_sub(1));
    let found = text.get(skipped..).and_then(|rest| memchr::memmem::find(rest, &wanted));
    Ok(MultiValue::from_vec(found.map_or_else(
        || vec![Value::Nil],
        |at| vec![number(skipped + at + 1), number(skipped + at + wanted.len())],
    )))
}

#[expect(clippy::cast_precision_loss, reason = "far fewer than 2^52")]
fn number(number: usize) -> Value {
    Value::Number(number as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the start, end and captures of the first match, separated by spaces.
    fn found(text: &str, pattern: &str) -> Result<String, String> {
        let lua = Lua::new();
        let strings = [text, pattern].map(|text| lua.create_string(text).unwrap());
        let [text, pattern] = strings;
        let found = search(&lua, (text, pattern, 1, false)).map_err(|error| error.to_string())?;
        let shown =
            found.iter().filter(|value| !value.is_nil()).map(|value| value.to_string().unwrap());
        Ok(shown.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn patterns_match_as_in_lua_manual() {
        for (text, pattern, expected) in [
            ("hello world", "o w", "5 7"),
            ("hello", "l+", "3 4"),
            ("hello", "^l", ""),
            ("hello", "xy*", ""),
            ("key = value", "^(%w+)%s*=%s*(%w+)$", "1 11 key value"),
            ("  x", "^%s*()", "1 2 3"),
            ("a[b]", "[]]", "4 4"),
            ("a-b", "[a%-]+", "1 2"),
            ("f(a(b)c)d", "%b()", "2 8"),
            ("THE (quick) fox", "%f[%a]%a+%f[%A]", "1 3"),
            ("\"it's\"", "([\"'])(.-)%1", "1 6 \" it's"),
            ("aaab", ".-b", "1 4"),
            ("abc", "a?b?c?d?$", "1 3"),
            ("x1", "%D%d", "1 2"),
            ("", "a*", "1 0"),
            ("0x1F", "%x+$", "3 4"),
            ("a.b", "[^%.]+", "1 1"),
        ] {
            assert_eq!(found(text, pattern).as_deref(), Ok(expected), "{text} {pattern}");
        }
        for wrong in ["%", "[a", "(a", "a)", "%1", "%b", "%fa"] {
            assert!(found("a", wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_pattern_that_would_overflow_the_stack_is_refused() {
        let error = found(&"a".repeat(10_000), &"a?".repeat(10_000)).unwrap_err();
        assert!(error.contains("too complex"), "{error}");
    }
}
