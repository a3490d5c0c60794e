//! Which table holds a key.
//!
//! The tables divide the hashes of keys into ranges. So neighbours in a listing, and the keys of a bucket, are in the
//! same table or in the next one.
//!
//! The ranges differ in length, so that the tables grow one after another. A hash table doubles when it is 7/8 full.
//! If all ranges had the same length, all tables would double at almost the same number of keys. Half of the memory
//! would be empty then, and requests would wait for one table after another. Here, the last range is twice as long as
//! the first, and the others are in between. So as the store grows from one power of two to the next, its tables
//! double evenly along the way. About 60 % of the slots are in use at any size: the mean of a load that is distributed
//! evenly by its logarithm from 7/16 to 7/8 is 7/16 / ln 2.

use std::ops::RangeInclusive;
use std::sync::LazyLock;

use crate::domain::{Bucket, Cursor, KeyHash};

/// The number of tables, each with a lock.
pub(super) const TABLES: usize = 1 << TABLE_BITS;
const TABLE_BITS: u32 = 12;

/// The range of each table has this many sections. A page of a listing reads only the keys of some sections.
pub(super) const SECTIONS: usize = 1 << u8::BITS;

/// The number of the table that holds keys with this hash. It rises with the hash.
pub(super) const fn table_of(hash: KeyHash) -> usize {
    position_of(hash) / SECTIONS
}

/// The section of its table that a hash is in. Within a table, it rises with the hash.
pub(super) const fn section_of(hash: KeyHash) -> u8 {
    position_of(hash).to_le_bytes()[0]
}

/// The number of a hash's section among those of all tables.
///
/// The highest bits of the hash are a fraction x of 1, evenly distributed. The number is log2(1 + x) of the sections,
/// approximated to a hundredth by x + 0.343 x (1 - x).
const fn position_of(hash: KeyHash) -> usize {
    const ONE: u64 = 1 << 32;
    let even = hash.as_u64() >> 32;
    let curved = even + ((even * (ONE - even)) >> 32) * 343 / 1_000;
    (curved >> (32 - TABLE_BITS - u8::BITS)) as usize
}

/// The first place in the table with this number; `None` if there is no such table.
pub(super) fn start_of(table: usize) -> Option<Cursor> {
    let (mut before, mut end) = (0, 1 << 32);
    while before < end {
        let middle: u64 = u64::midpoint(before, end);
        if table_of(KeyHash::from_u64(middle << 32)) < table {
            before = middle + 1;
        } else {
            end = middle;
        }
    }
    (table < TABLES).then(|| Cursor::of(KeyHash::from_u64(before << 32)))
}

/// The first and the last bucket of each table. Neighbours may share one.
pub(super) fn bucket_ranges() -> &'static [RangeInclusive<Bucket>] {
    static RANGES: LazyLock<Vec<RangeInclusive<Bucket>>> = LazyLock::new(|| {
        let bucket = |hash| KeyHash::from_u64(hash).bucket();
        let start = |table| start_of(table).map(Cursor::first_hash);
        let last = |table| start(table + 1).map_or(Bucket::LAST, |next| bucket(next - 1));
        (0..TABLES).map(|table| bucket(start(table).unwrap_or_default())..=last(table)).collect()
    });
    &RANGES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
    fn the_last_table_has_twice_as_many_hashes_as_the_first_and_the_rest_lie_between() {
        let mean = (1_u64 << 32) as f64 / TABLES as f64;
        let place = |table| start_of(table).map_or(1 << 48, |start| start.first_hash() >> 16);
        for table in 0..TABLES {
            let length = (place(table + 1) - place(table)) >> 16;
            let expected =
                mean * std::f64::consts::LN_2 * ((table as f64 + 0.5) / TABLES as f64).exp2();
            let ratio = length as f64 / expected;
            assert!((0.9..1.1).contains(&ratio), "{table}: {length} of {expected}");
        }
    }

    #[test]
    fn each_table_begins_where_the_one_before_ends() {
        assert_eq!(start_of(0), Some(Cursor::default()));
        assert_eq!(start_of(TABLES), None);
        for table in 1..TABLES {
            let start = start_of(table).unwrap().first_hash();
            assert_eq!(table_of(KeyHash::from_u64(start)), table);
            assert_eq!(table_of(KeyHash::from_u64(start - 1)), table - 1);
        }
        assert_eq!(table_of(KeyHash::from_u64(u64::MAX)), TABLES - 1);
    }
}
