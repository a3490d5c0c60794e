//! The keys of a table in the order of a listing.
//!
//! A table is not sorted, and its keys and values are all over the memory. Most of the time of a page is spent on
//! cache misses. So a page reads only as many sections of the table as it needs, and sorts the keys in them.

use std::hint::black_box;
use std::iter::successors;
use std::ops::Range;

use crate::domain::{Cursor, Key, KeyHash, KeyState, Timestamp};

use super::table::Table;
use super::table_number::{SECTIONS, section_of};

impl Table {
    /// The live keys with this prefix, in order, from a place in this table on. The caller expects to take `limit`.
    pub(super) fn list(
        &self,
        from: Cursor,
        prefix: &[u8],
        limit: usize,
        now: Timestamp,
    ) -> impl Iterator<Item = (Cursor, &Key)> {
        let first = usize::from(section_of(KeyHash::from_u64(from.first_hash())));
        // Enough if all keys match. If it is not, the next step reads more.
        let count = limit.min(self.own.len()) * (SECTIONS + SECTIONS / 16) / self.own.len().max(1);
        let next = |last: &Range<usize>| {
            (last.end < SECTIONS).then(|| last.end..last.end + 4 * last.len())
        };
        successors(Some(first..first + count + 2), next)
            .flat_map(move |sections| self.live_keys(&sections, prefix, now))
            .skip_while(move |(place, _)| *place < from)
    }

    /// The live keys with this prefix in these sections, in order.
    fn live_keys(
        &self,
        sections: &Range<usize>,
        prefix: &[u8],
        now: Timestamp,
    ) -> Vec<(Cursor, &Key)> {
        let entries = self.own.in_sections(sections.clone());
        let mut entries: Vec<_> = entries.filter(|(_, own)| !own.is_tombstone()).collect();
        // These short loops let the processor fetch many keys or values at once. The others would wait for each one.
        black_box(entries.iter().fold(0, |all, (key, _)| all ^ key.stored().len()));
        entries.retain(|(key, _)| !key.is_part() && key.as_bytes().starts_with(prefix));
        black_box(entries.iter().filter(|(_, own)| own.until().is_some()).count());
        entries.retain(|(key, own)| KeyState::is_live(own, self.lifetimes.get(key), || now));
        let with_parts = self.groups.keys().filter(|key| {
            key.as_bytes().starts_with(prefix)
                && sections.contains(&usize::from(section_of(KeyHash::of(key))))
                && self.live_part(key, now, |_| true).is_some()
        });
        let keys = entries.into_iter().map(|(key, _)| key).chain(with_parts);
        let mut keys: Vec<_> = keys.map(|key| (Cursor::of(KeyHash::of(key)), key)).collect();
        keys.sort_unstable();
        // A key can have a value and parts.
        keys.dedup();
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::super::TableStore;
    use super::super::table_number::{start_of, table_of};
    use super::*;
    use crate::domain::{Entry, KeyedEntry, NodeId, Value, Version};
    use crate::ports::Store;

    #[test]
    fn pages_of_any_length_have_each_live_key_of_a_full_table_once_and_in_order() {
        let store = TableStore::with_seed(1);
        let version = |time| Version::new(Timestamp::from_nanos(time), NodeId::new(1));
        let keys = (0_u32..).map(|number| Key::new(number.to_string()).unwrap());
        let mut live = Vec::new();
        for (n, key) in keys.filter(|key| table_of(KeyHash::of(key)) == 4_000).take(200).enumerate()
        {
            let (has_value, has_member) = (n % 2 == 0, n % 3 == 0);
            let value = |time| Entry::live(version(time), Value::new("v"));
            let own = if has_value { value(1) } else { Entry::tombstone(version(1)) };
            store.merge(KeyedEntry::new(key.clone(), own));
            if has_member {
                store.merge(KeyedEntry::new(key.with_member("m").unwrap(), value(2)));
            }
            live.extend((has_value || has_member).then_some(key));
        }
        live.sort_by_key(|key| Cursor::of(KeyHash::of(key)));
        for prefix in [&b""[..], b"1", b"x"] {
            for limit in [1, 2, 10, 100, usize::MAX] {
                let (mut listed, mut next) = (Vec::new(), start_of(4_000));
                while next != start_of(4_001) {
                    let page = store.list(next.unwrap(), prefix, limit, Timestamp::ZERO);
                    assert!(page.keys.len() == limit || page.next == start_of(4_001));
                    listed.extend(page.keys);
                    next = page.next;
                }
                let expected = live.iter().filter(|key| key.as_bytes().starts_with(prefix));
                assert!(listed.iter().eq(expected), "{prefix:?}, {limit}");
            }
        }
    }
}
