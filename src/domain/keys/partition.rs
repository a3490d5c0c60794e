//! Partitions: the parts into which all keys are divided.
//!
//! A partition is four slots of Redis Cluster. The slot of a key is the CRC16 of its name, modulo 16,384. If the name
//! contains a `{tag}`, only the tag counts (Redis Cluster specification, "Key distribution model" and "Hash tags").

use crc::{CRC_16_XMODEM, Crc, Table};

use crate::without_database;

/// The number of partitions.
pub const PARTITIONS: usize = 1 << Partition::BITS;

const SLOTS: u16 = 16_384;

static CRC: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

/// One of [`PARTITIONS`] parts of the keys. All parts of a key, and all keys with the same tag, are in the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Partition(pub(crate) u16);

impl Partition {
    /// The number of bits in the number of a partition.
    pub const BITS: u32 = 12;

    /// How many Redis Cluster slots each partition has.
    pub const SLOTS: u16 = SLOTS >> Self::BITS;

    /// The partition of the key with these bytes.
    pub fn of(key: &[u8]) -> Self {
        Self::of_slot(slot(key))
    }

    /// The partition with this [`slot`].
    pub const fn of_slot(slot: u16) -> Self {
        Self(slot % SLOTS / Self::SLOTS)
    }

    /// The partition with this number, if there is one.
    pub fn new(number: u32) -> Option<Self> {
        u16::try_from(number).ok().filter(|number| number >> Self::BITS == 0).map(Self)
    }

    /// All partitions, in order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..1 << Self::BITS).map(Self)
    }

    /// Its number, from 0 to [`PARTITIONS`] - 1.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// The slot that a key has in Redis Cluster. It is the same in every database.
pub fn slot(key: &[u8]) -> u16 {
    let name = without_database(key);
    CRC.checksum(tag(name).unwrap_or(name)) % SLOTS
}

/// The hash tag of a name: what is between the first `{` and the next `}`. `None` if that is missing or empty.
fn tag(name: &[u8]) -> Option<&[u8]> {
    let rest = name.get(name.iter().position(|byte| *byte == b'{')? + 1..)?;
    rest.get(..rest.iter().position(|byte| *byte == b'}')?).filter(|tag| !tag.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The figures are the replies of redis-server to `CLUSTER KEYSLOT`.
    #[test]
    fn slots_match_redis_cluster() {
        for (key, expected) in
            [("", 0), ("123456789", 12_739), ("foo", 12_182), ("somekey", 11_058)]
        {
            assert_eq!(slot(key.as_bytes()), expected, "{key}");
            assert_eq!(Partition::of(key.as_bytes()).index(), usize::from(expected / 4));
        }
        assert_eq!(slot(b"foo{hash_tag}"), 2_515);
        assert_eq!(slot(b"\0db3\0foo"), slot(b"foo"));
    }

    #[test]
    fn only_the_first_tag_counts_and_only_if_it_is_not_empty() {
        for (key, expected) in [
            ("{user1000}.following", Some("user1000")),
            ("foo{}{bar}", None),
            ("foo{{bar}}zap", Some("{bar")),
            ("foo{bar}{zap}", Some("bar")),
            ("foo}{bar", None),
        ] {
            assert_eq!(tag(key.as_bytes()), expected.map(str::as_bytes), "{key}");
        }
    }
}
