//! Listings: keys in the order of their hashes, page by page.
//!
//! A page ends at a hash, not at a key. So the next page can come from any node, and after a restart. A key that
//! exists throughout a listing is returned exactly once, whatever happens to others.
//!
//! A page ends when it is full, or when it has used up its budget of work. The budget counts entries, not time, so the
//! same data gives the same pages on a busy machine.

use std::fmt;
use std::str::FromStr;

use crate::{Key, KeyHash};

/// Cursors are whole numbers below this one. Clients that handle numbers as floating point keep them exactly.
const END: u64 = 1 << 48;

/// A page ends after it has examined this many entries, even if it is not full. That takes about 5 ms.
pub const PAGE_BUDGET: usize = 50_000;

/// A page that is hard to fill takes larger and larger steps, up to this many keys. So it ends close to its budget.
const MAX_STEP: usize = 4_096;

/// A position in a key listing.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Default,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct Cursor(u64);

impl Cursor {
    /// The position of the key with this hash. A few keys may share it.
    pub const fn of(hash: KeyHash) -> Self {
        Self(hash.as_u64() >> 16)
    }

    /// The first hash at this position.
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

/// The text is not a valid cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid cursor; use the \"next\" field of the previous page")]
pub struct InvalidCursor;

/// Some keys of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
pub struct KeyPage {
    /// The keys, in order. There may be none although more follow.
    pub keys: Vec<Key>,
    /// Where the next page begins; `None` if this is the last one.
    pub next: Option<Cursor>,
    /// How many entries were examined for it, at most. Members and tombstones count, too.
    pub examined: usize,
}

impl KeyPage {
    /// Joins shorter pages until there are `limit` keys, the listing ends, or the budget of work is used up.
    ///
    /// `list` returns a page from a cursor on, with a limit. It may leave keys out. This function looks one key ahead,
    /// so a page that ends with the last key has no cursor.
    pub fn fill(from: Cursor, limit: usize, mut list: impl FnMut(Cursor, usize) -> Self) -> Self {
        let mut page = Self { next: Some(from), ..Self::default() };
        let mut factor = 1_usize;
        while let Some(next) = page.next
            && page.keys.len() <= limit
            && page.examined <= PAGE_BUDGET
        {
            let missing = (limit - page.keys.len()).saturating_add(1);
            let part = list(next, missing.saturating_mul(factor).min(MAX_STEP).max(missing));
            page.keys.extend(part.keys);
            page.next = part.next;
            // At least one, so that the loop has a bound with any store.
            page.examined += part.examined.max(1);
            // If `list` leaves most keys out, small steps would examine the same entries many times.
            factor = factor.saturating_mul(2);
        }
        page.truncate(limit);
        page
    }

    /// Leaves the keys beyond the limit to the next page. Keys at one place stay together.
    pub fn truncate(&mut self, limit: usize) {
        let place = |key: &Key| Cursor::of(KeyHash::of(key));
        let last = self.keys.get(limit.saturating_sub(1)).map(place);
        let beyond = self.keys.iter().enumerate().skip(limit);
        let mut places = beyond.map(|(index, key)| (index, Some(place(key))));
        if let Some((end, next)) = places.find(|(_, place)| *place != last) {
            self.keys.truncate(end);
            self.next = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists 1,000 keys in steps of at most 10, and keeps the wanted ones. Each step examines `cost` entries.
    fn pages(limit: usize, cost: usize, is_wanted: impl Fn(&Key) -> bool) -> Vec<KeyPage> {
        let keys = (0..1_000).map(|number| Key::new(number.to_string()).unwrap());
        let mut keys: Vec<_> = keys.map(|key| (Cursor::of(KeyHash::of(&key)), key)).collect();
        keys.sort();
        let step = |from: Cursor, limit: usize| {
            let mut rest = keys.iter().filter(|(place, _)| *place >= from).cloned();
            let keys =
                rest.by_ref().take(limit.min(10)).map(|it| it.1).filter(&is_wanted).collect();
            KeyPage { keys, next: rest.next().map(|it| it.0), examined: cost }
        };
        let first = KeyPage::fill(Cursor::default(), limit, step);
        let next = |page: &KeyPage| Some(KeyPage::fill(page.next?, limit, step));
        let pages: Vec<_> = std::iter::successors(Some(first), next).collect();
        let wanted = keys.iter().map(|(_, key)| key).filter(|key| is_wanted(key));
        assert!(pages.iter().flat_map(|page| &page.keys).eq(wanted));
        pages
    }

    #[test]
    fn pages_are_full_within_budget_and_last_key_ends_listing() {
        let lengths = |limit| {
            let pages = pages(limit, 10, |key| key.as_bytes().ends_with(b"00"));
            pages.iter().map(|page| page.keys.len()).collect::<Vec<_>>()
        };
        assert_eq!(lengths(usize::MAX), [9]);
        assert_eq!(lengths(9), [9]);
        assert_eq!(lengths(4), [4, 4, 1]);
        assert_eq!(lengths(3), [3, 3, 3]);
        assert_eq!(lengths(1), [1; 9]);
    }

    #[test]
    fn a_page_ends_with_the_step_that_exceeds_the_budget() {
        let cost = PAGE_BUDGET / 10;
        let pages = pages(100, cost, |key| key.as_bytes() == b"7");
        assert_eq!(pages.len(), 10);
        assert!(pages.iter().all(|page| page.examined <= PAGE_BUDGET + cost));
    }

    #[test]
    fn cursor_round_trips_as_text_and_rejects_invalid_text() {
        for place in [0, 1, END - 1] {
            assert_eq!(Cursor(place).to_string().parse(), Ok(Cursor(place)));
        }
        for text in ["", "-1", "+1", " 1", "1.0", "x", "281474976710656", "99999999999999999999"] {
            assert_eq!(text.parse::<Cursor>(), Err(InvalidCursor), "{text}");
        }
    }
}
