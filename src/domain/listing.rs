//! Listings: keys in the order of their hashes, page by page.
//!
//! A page ends at a hash, not at a key. So the next page can come from any node, and after a restart. A key that
//! exists throughout a listing is returned exactly once, whatever happens to others.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;

use super::{Key, KeyHash};

/// Cursors are whole numbers below this one. Clients that handle numbers as floating point keep them exactly.
const END: u64 = 1 << 48;

/// A place in the order of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Cursor(u64);

impl Cursor {
    /// The place of a key. A few keys may share it.
    pub const fn of(hash: KeyHash) -> Self {
        Self(hash.as_u64() >> 16)
    }

    /// The next place; `None` after the last one.
    pub fn next(self) -> Option<Self> {
        Some(Self(self.0 + 1)).filter(|next| next.0 < END)
    }

    /// The first hash at this place.
    pub const fn first_hash(self) -> u64 {
        self.0 << 16
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let place = text.parse().ok().filter(|place| is_number && *place < END);
        place.map(Self).ok_or(InvalidCursor)
    }
}

/// The text is no cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid cursor; use the \"next\" field of the previous page")]
pub struct InvalidCursor;

/// Some keys of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyPage {
    /// The keys, in order. There may be none although more follow.
    pub keys: Vec<Key>,
    /// Where the next page begins; `None` if this is the last one.
    pub next: Option<Cursor>,
}

impl KeyPage {
    /// A page with the first of these keys, at most `limit`, except that those at one place stay together. They must be
    /// in the order of their places. No more of them are taken than needed. If all fit, the next page begins at `next`.
    pub fn of<K: Borrow<Key>>(
        in_order: impl IntoIterator<Item = (Cursor, K)>,
        limit: usize,
        next: Option<Cursor>,
    ) -> Self {
        let (mut keys, mut last) = (Vec::new(), None);
        for (place, key) in in_order {
            if let Some(last) = last.filter(|last| keys.len() >= limit && *last != place) {
                return Self { keys, next: Cursor::next(last) };
            }
            keys.push(key.borrow().clone());
            last = Some(place);
        }
        Self { keys, next }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_survives_as_text_and_nothing_else_is_one() {
        for place in [0, 1, END - 1] {
            assert_eq!(Cursor(place).to_string().parse(), Ok(Cursor(place)));
        }
        for text in ["", "-1", "+1", " 1", "1.0", "x", "281474976710656", "99999999999999999999"] {
            assert_eq!(text.parse::<Cursor>(), Err(InvalidCursor), "{text}");
        }
        assert_eq!(Cursor(END - 1).next(), None);
        assert_eq!(Cursor::default().next(), Some(Cursor(1)));
    }
}
