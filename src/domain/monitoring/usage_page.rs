//! `UsagePage`: the memory of some keys, by type and by prefix.
//!
//! Nothing is counted when keys are written. A scan adds the keys up in the order of a listing, and the client adds the pages up.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Cursor, KeyType};

/// The most prefixes, and the most large keys, that a page lists.
const MAX_PREFIXES: usize = 500;
const MAX_LARGEST: usize = 50;

/// A colon only ends a prefix within this many bytes from the start of a name.
const MAX_PREFIX_BYTES: usize = 1_024;

/// Selects the keys for one page of a memory usage scan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageScan {
    /// The database of the keys.
    pub db: u32,
    /// The prefix of the key names in that database.
    pub prefix: Vec<u8>,
    /// Where the page begins.
    pub from: Cursor,
}

/// A number of keys, and their memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageSum {
    /// The number of keys.
    pub keys: u64,
    /// The memory of one copy of the keys, in bytes.
    pub bytes: u64,
}

/// One of the largest keys of a page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeKey {
    /// The memory of one copy of the key.
    pub bytes: u64,
    /// The name of the key in its database.
    pub name: Vec<u8>,
    /// The type of the key.
    pub key_type: KeyType,
}

/// The memory of the keys between two cursors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsagePage {
    /// All keys, by type.
    pub types: BTreeMap<KeyType, UsageSum>,
    /// The keys by name prefix, up to the first colon after the prefix of the scan. Names without such a colon count
    /// under the prefix of the scan.
    pub prefixes: BTreeMap<Vec<u8>, UsageSum>,
    /// The largest keys, the largest first.
    pub largest: Vec<LargeKey>,
    /// Where the next page begins; `None` if this is the last one.
    pub next: Option<Cursor>,
    /// How many records were examined for it.
    pub examined: usize,
}

impl UsageSum {
    const fn include(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

impl UsagePage {
    /// Counts a key. The first `common` bytes of its name are the prefix of the scan.
    pub fn count(&mut self, name: &[u8], common: usize, key_type: KeyType, bytes: u64) {
        let colon = name.iter().take(MAX_PREFIX_BYTES).skip(common).position(|it| *it == b':');
        let prefix = name.get(..common + colon.map_or(0, |at| at + 1)).unwrap_or(name);
        let one = UsageSum { keys: 1, bytes };
        self.types.entry(key_type).or_default().include(one);
        self.prefixes.entry(prefix.to_vec()).or_default().include(one);
        self.rank(bytes, name, key_type);
    }

    /// Adds the page that follows this one.
    pub fn append(&mut self, later: Self) {
        for (key_type, sum) in later.types {
            self.types.entry(key_type).or_default().include(sum);
        }
        for (prefix, sum) in later.prefixes {
            self.prefixes.entry(prefix).or_default().include(sum);
        }
        for LargeKey { bytes, name, key_type } in later.largest {
            self.rank(bytes, &name, key_type);
        }
        (self.next, self.examined) = (later.next, self.examined.saturating_add(later.examined));
    }

    /// The 500 prefixes with the most memory, the largest first.
    pub fn largest_prefixes(&self) -> impl Iterator<Item = (Vec<u8>, UsageSum)> {
        let mut all = Vec::from_iter(&self.prefixes);
        all.sort_by_key(|(_, sum)| Reverse(sum.bytes));
        all.into_iter().take(MAX_PREFIXES).map(|(prefix, sum)| (prefix.clone(), *sum))
    }

    fn rank(&mut self, bytes: u64, name: &[u8], key_type: KeyType) {
        let place = self.largest.partition_point(|other| other.bytes >= bytes);
        if place < MAX_LARGEST {
            self.largest.insert(place, LargeKey { bytes, name: name.to_vec(), key_type });
            self.largest.truncate(MAX_LARGEST);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appended_pages_list_largest_keys_and_prefixes_and_count_all() {
        let [mut page, mut later] = [UsagePage::default(), UsagePage::default()];
        for number in 1..=600 {
            page.count(format!("a:{number}:x:y").as_bytes(), 2, KeyType::Set, number);
        }
        later.count(b"a:1:z", 2, KeyType::Set, 900);
        later.count(b"a:plain", 2, KeyType::String, 700);
        page.append(later);
        let prefixes: Vec<_> = page.largest_prefixes().map(|(it, sum)| (it, sum.bytes)).collect();
        assert_eq!(prefixes[..2], [(b"a:1:".to_vec(), 901), (b"a:".to_vec(), 700)]);
        assert_eq!((prefixes.len(), page.types[&KeyType::Set].keys), (500, 601));
        let largest = page.largest.iter().map(|it| it.bytes);
        assert!(largest.eq([900, 700].into_iter().chain((553..=600).rev())));
    }
}
