//! Eviction: which keys a full cache removes.
//!
//! A cursor cycles through the keys in the order of their hashes. It evicts one in five of the keys that it
//! passes: those that rank highest. Redis samples five keys for each eviction, too. The rank is the idle time
//! divided by a weight that grows with the number of uses, as in hyperbolic caching (Blankstein et al., 2017). So
//! keys that are used only once do not push the others out.
//!
//! SIEVE and S3-FIFO need queues that all threads share. `benches/eviction.py` compares them with this.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::{DATABASES, KeyHash, Record, Timestamp, split_database};

/// The limit of a key's use count. A higher limit gains less than half a percentage point of hit rate.
const MAX_USES: u8 = 8;

/// A tick is 2^22 ns, about 4 ms. So the time of a use wraps around after 208 days.
const TICK_BITS: u32 = 22;

/// Which keys are evicted when the memory is full. The names are those of Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[allow(missing_docs, reason = "docs/caches.md explains them")]
pub enum Eviction {
    #[default]
    None,
    AllKeysLru,
    AllKeysLfu,
    AllKeysRandom,
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    VolatileTtl,
}

impl Eviction {
    /// All policies with their names, in the order of their numbers.
    pub const ALL: [(Self, &'static str); 8] = [
        (Self::None, "noeviction"),
        (Self::AllKeysLru, "allkeys-lru"),
        (Self::AllKeysLfu, "allkeys-lfu"),
        (Self::AllKeysRandom, "allkeys-random"),
        (Self::VolatileLru, "volatile-lru"),
        (Self::VolatileLfu, "volatile-lfu"),
        (Self::VolatileRandom, "volatile-random"),
        (Self::VolatileTtl, "volatile-ttl"),
    ];

    /// Whether it only evicts keys that expire.
    pub const fn is_volatile(self) -> bool {
        matches!(
            self,
            Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl
        )
    }

    /// The keys to evict from a sample. Evict them from the end of the list.
    pub fn victims(self, sample: &[(KeyHash, Record)], now: Timestamp) -> Vec<&(KeyHash, Record)> {
        let of_clients = sample.iter().filter(|(_, it)| split_database(it.key()).0 < DATABASES);
        let mut ranked: Vec<_> =
            of_clients.filter_map(|it| Some((self.rank(it.0, &it.1, now)?, it))).collect();
        ranked.sort_unstable_by_key(|(rank, _)| *rank);
        let spared = ranked.len() - ranked.len().div_ceil(5);
        ranked.into_iter().skip(spared).map(|(_, victim)| victim).collect()
    }

    /// The eviction rank of a key: higher ranks are evicted first. `None` if the key must stay, or does not exist.
    pub fn rank(self, hash: KeyHash, record: &Record, now: Timestamp) -> Option<u64> {
        let expires = if self.is_volatile() {
            record.expires(now)?
        } else {
            record.key_type(now).map(|_| Timestamp::ZERO)?
        };
        let usage = record.usage();
        let (idle, uses) = (u64::from(usage.idle_ticks(now)) + 1, u64::from(usage.uses.max(1)));
        match self {
            Self::None => None,
            Self::AllKeysLru | Self::VolatileLru => Some((idle << 16) / uses),
            Self::AllKeysLfu | Self::VolatileLfu => Some((idle << 16) / (uses * uses)),
            Self::AllKeysRandom | Self::VolatileRandom => Some(
                xxhash_rust::xxh3::xxh3_64_with_seed(&hash.as_u64().to_le_bytes(), now.as_nanos()),
            ),
            Self::VolatileTtl => Some(!expires.as_nanos()),
        }
    }
}

impl fmt::Display for Eviction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::ALL.get(*self as usize).map_or("", |(_, name)| name))
    }
}

impl FromStr for Eviction {
    type Err = UnknownEviction;

    fn from_str(text: &str) -> Result<Self, UnknownEviction> {
        let found = Self::ALL.into_iter().find(|(_, name)| name.eq_ignore_ascii_case(text));
        found.map(|(policy, _)| policy).ok_or(UnknownEviction)
    }
}

/// No policy has this name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be one of the following: {}", Eviction::ALL.map(|(_, name)| name).join(", "))]
pub struct UnknownEviction;

/// When a key was last read or written on this node, and how often. It is neither logged nor replicated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    pub(crate) tick: u32,
    /// How often the key was used. Uses within the same 4 ms count as one. The count stops at 8.
    pub uses: u8,
}

impl Usage {
    /// The usage after another use at this time.
    #[must_use]
    pub fn after_use(self, now: Timestamp) -> Self {
        if self.uses > 0 && self.idle_ticks(now) == 0 {
            return self;
        }
        Self { tick: tick(now), uses: MAX_USES.min(self.uses + 1) }
    }

    /// The time since the last use.
    pub fn idle(self, now: Timestamp) -> Duration {
        Duration::from_nanos(u64::from(self.idle_ticks(now)) << TICK_BITS)
    }

    fn idle_ticks(self, now: Timestamp) -> u32 {
        // A write of another node can be a little ahead.
        Some(tick(now).wrapping_sub(self.tick)).filter(|idle| *idle < !0 << 24).unwrap_or(0)
    }
}

#[expect(clippy::cast_possible_truncation, reason = "ticks wrap around")]
const fn tick(time: Timestamp) -> u32 {
    (time.as_nanos() >> TICK_BITS) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Entry, Key, KeyedEntry, NodeId, Value, Version};

    const fn at(second: u64) -> Timestamp {
        Timestamp::from_nanos(second * 1_000_000_000)
    }

    /// A key that is written and then read at these seconds.
    fn used(written: u64, reads: &[u64], expires: Option<u64>) -> Record {
        let (version, mut record) = (Version::new(at(written), NodeId::new(1)), Record::new(b"k"));
        let entry = Entry::live(version, Value::new("v").with_expiry(expires.map(at)));
        record.merge_all([&KeyedEntry::new(Key::new("k").unwrap(), entry)]);
        for second in reads {
            record.note_use(at(*second));
        }
        record
    }

    fn rank(policy: Eviction, record: &Record) -> Option<u64> {
        policy.rank(KeyHash::from_u64(0), record, at(100))
    }

    #[test]
    fn recently_or_frequently_used_key_is_evicted_later() {
        let (old, new, popular) =
            (used(10, &[], None), used(80, &[], None), used(1, &[2, 30], None));
        for policy in [Eviction::AllKeysLru, Eviction::AllKeysLfu] {
            assert!(rank(policy, &old) > rank(policy, &new).max(rank(policy, &popular)));
        }
        assert!(rank(Eviction::AllKeysLru, &popular) > rank(Eviction::AllKeysLru, &new));
        assert!(rank(Eviction::AllKeysLfu, &popular) < rank(Eviction::AllKeysLfu, &new));
    }

    #[test]
    fn volatile_policies_skip_persistent_keys_and_all_skip_expired_keys() {
        for (policy, name) in Eviction::ALL {
            assert_eq!(
                (name.to_uppercase().parse(), policy.to_string()),
                (Ok(policy), name.into())
            );
            let ranked =
                [None, Some(200), Some(50)].map(|end| rank(policy, &used(1, &[], end)).is_some());
            assert_eq!(
                ranked,
                [name.starts_with("allkeys"), policy != Eviction::None, false],
                "{name}"
            );
        }
        let ranks = [200, 300].map(|end| rank(Eviction::VolatileTtl, &used(1, &[], Some(end))));
        assert!(ranks[0] > ranks[1]);
    }

    #[test]
    fn uses_in_one_tick_count_once_and_future_use_is_not_idle() {
        assert_eq!(used(1, &[1, 1], None).usage().uses, 1);
        assert_eq!(used(1, &(2..40).collect::<Vec<_>>(), None).usage().uses, MAX_USES);
        assert_eq!(used(101, &[], None).usage().idle(at(100)), Duration::ZERO);
        assert_eq!(
            used(40, &[], None).usage().idle(at(100).plus_nanos(1 << TICK_BITS)).as_secs(),
            60
        );
    }
}
