//! What a node does as its memory fills: evict keys, drop tombstones early, slow writes down, or refuse them.
//!
//! The data of a node is *live*, or *garbage*: tombstones, and what has expired or was flushed. Garbage goes by itself, so it
//! slows writes down and does not get them refused. It has the *room* that the live data leaves.

use std::time::Duration;

use crate::Eviction;

/// Eviction keeps the live data below this share of the limit, in percent. The rest is room for the tombstones that it leaves.
const EVICTION_PERCENT: u64 = 80;

/// A node that is not the primary rejects writes at this share of the limit, in percent. Up to there it relies on
/// the evictions of the primary.
const MAX_UNEVICTED_PERCENT: u64 = 125;

/// The minimum room for garbage, in percent of the limit. So a node that is nearly full does not stall for a few
/// tombstones.
const MIN_ROOM_PERCENT: u64 = 4;

/// The pace of throttled writes: they would use up the free room in this many milliseconds, if it did not shrink.
const FILL_MS: u64 = 4_000;

/// The largest burst of throttled writes, in milliseconds at the throttled pace.
const BURST_MS: u64 = 100;

/// How the memory of a node is used, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryUse {
    /// The memory limit, or `u64::MAX` if there is none.
    pub limit: u64,
    /// The memory of the data that clients can read.
    pub live: u64,
    /// The memory of tombstones, and of expired or flushed data.
    pub garbage: u64,
}

/// Memory pressure: how much garbage takes of the room that the live data leaves.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum Pressure {
    /// Garbage takes less than a third of the room.
    None,
    /// Garbage takes more than a third of the room. Tombstones are dropped without their grace period, and expired
    /// values are freed sooner.
    Short,
    /// Garbage takes more than half of the room. Writes are slowed down, and a peer that has been down for
    /// `min_absence` is not waited for.
    Crowded,
    /// Garbage takes all of the room, and a twentieth of the limit more. Writes stop until some is dropped.
    Overflowing,
}

/// The memory state of a node, as shown to operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MemoryState {
    /// There is room.
    #[default]
    Ok,
    /// Writes wait for garbage to be dropped.
    Slowed,
    /// Writes that need more memory are refused.
    Full,
}

impl MemoryState {
    /// Its name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Slowed => "slowed",
            Self::Full => "full",
        }
    }

    /// What is wrong, and what to do.
    pub const fn advice(self) -> Option<&'static str> {
        match self {
            Self::Ok => None,
            Self::Slowed => Some(
                "memory is short, so writes are slowed down until tombstones are dropped; bring back or forget nodes that are down, or raise max_memory",
            ),
            Self::Full => Some(
                "memory is full, so writes that need more are refused; remove keys, raise max_memory, or turn on eviction if this is a cache",
            ),
        }
    }
}

impl MemoryUse {
    /// The state of a node, given whether keys can be evicted, and whether it has refused or delayed writes a moment ago.
    pub fn state(self, may_evict: bool, has_refused: bool, has_delayed: bool) -> MemoryState {
        // A long value is refused before the memory is quite full.
        if !may_evict && self.has_reached(if has_refused { 75 } else { 99 }) {
            MemoryState::Full
        } else if has_delayed || self.pressure() == Pressure::Overflowing {
            MemoryState::Slowed
        } else {
            MemoryState::Ok
        }
    }

    const fn percent(self, percent: u64) -> u64 {
        self.limit / 100 * percent
    }

    fn room(self) -> u64 {
        self.limit.saturating_sub(self.live).max(self.percent(MIN_ROOM_PERCENT))
    }

    /// The memory pressure: how much garbage takes of the room that the live data leaves.
    pub fn pressure(self) -> Pressure {
        match (self.garbage, self.room()) {
            (garbage, room) if garbage > room.saturating_add(self.percent(5)) => {
                Pressure::Overflowing
            }
            (garbage, room) if garbage > room / 2 => Pressure::Crowded,
            (garbage, room) if garbage > room / 3 => Pressure::Short,
            _ => Pressure::None,
        }
    }

    /// How many bytes eviction has to remove. That is a little more than needed, so that it does not run for each write.
    pub fn excess(self) -> u64 {
        match self.live.saturating_sub(self.percent(EVICTION_PERCENT)) {
            0 => 0,
            excess => excess + (self.limit / 1_000).min(4_096),
        }
    }

    /// Whether the garbage is far beyond its room: it was not dropped, although writes have waited for that.
    pub fn is_clogged(self) -> bool {
        self.garbage > self.room().saturating_add(self.percent(25))
    }

    /// Lowers the limit to `least`, the smallest limit of the peers, since all nodes hold the same data. A peer that
    /// cannot hold the live data does not count, unless keys are evicted.
    #[must_use]
    pub fn shared(self, least: u64, eviction: Eviction) -> Self {
        let counts = least < self.limit && (self.live < least || eviction != Eviction::None);
        if counts { Self { limit: least, ..self } } else { self }
    }

    /// The live data that a write has to fit beside. `None` if the primary will make room for it.
    pub fn occupied(self, may_evict: bool, is_primary: bool) -> Option<u64> {
        let makes_room = may_evict && (is_primary || !self.has_reached(MAX_UNEVICTED_PERCENT));
        (!makes_room).then_some(self.live)
    }

    /// Whether the live data has reached this share of the limit.
    pub const fn has_reached(self, percent: u64) -> bool {
        self.live >= self.percent(percent)
    }
}

/// Slows writes down to the rate at which garbage is dropped.
///
/// Writes wait while the memory is above a ceiling. The ceiling rises towards the end of the room, ever more
/// slowly. So writes continue until the next GC watermark, instead of filling the room at once and then waiting
/// for all of that time.
#[derive(Debug, Default)]
pub struct Throttle {
    /// The ceiling in bytes, and when it was last moved.
    ceiling: Option<(u64, Duration)>,
}

impl Throttle {
    /// Whether a write that needs memory may begin now. `now` is any time that never goes back.
    pub fn admits(&mut self, memory: MemoryUse, now: Duration) -> bool {
        if memory.pressure() < Pressure::Crowded {
            self.ceiling = None;
            return true;
        }
        let (used, end) = (memory.live + memory.garbage, memory.live + memory.room());
        // The memory may have grown a lot since the last write.
        let recent = self.ceiling.filter(|(_, at)| now < *at + Duration::from_secs(1));
        let (ceiling, at) = recent.unwrap_or((used, now));
        let passed_ms = u64::try_from(now.saturating_sub(at).as_millis()).unwrap_or(0);
        let risen = |from: u64, ms: u64| from + (end.saturating_sub(from) * ms).div_ceil(FILL_MS);
        let ceiling = risen(ceiling, passed_ms).min(risen(used, BURST_MS)).min(end);
        self.ceiling = Some((ceiling, at + Duration::from_millis(passed_ms)));
        used <= ceiling
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const fn memory(live: u64, garbage: u64) -> MemoryUse {
        MemoryUse { limit: 1_000_000, live, garbage }
    }

    #[test]
    fn pressure_depends_on_the_room_that_live_data_leaves() {
        for (live, room) in
            [(0, 1_000_000), (700_000, 300_000), (990_000, 40_000), (2_000_000, 40_000)]
        {
            let garbage = [room / 3, room / 3 + 1, room / 2 + 1, room + 50_000, room + 50_001];
            let expected = [
                Pressure::None,
                Pressure::Short,
                Pressure::Crowded,
                Pressure::Crowded,
                Pressure::Overflowing,
            ];
            assert_eq!(garbage.map(|garbage| memory(live, garbage).pressure()), expected);
            assert_eq!(
                [250_000, 250_001].map(|more| memory(live, room + more).is_clogged()),
                [false, true]
            );
        }
        let unlimited = MemoryUse { limit: u64::MAX, live: 1 << 50, garbage: 1 << 50 };
        assert_eq!((unlimited.pressure(), unlimited.excess()), (Pressure::None, 0));
    }

    #[test]
    fn only_a_node_that_cannot_evict_is_full() {
        use MemoryState::{Full, Ok, Slowed};
        for (live, garbage, (may_evict, has_refused, has_delayed), expected) in [
            (990_000, 0, (false, false, false), Full),
            (990_000, 0, (true, true, false), Ok),
            (800_000, 0, (false, true, true), Full),
            (800_000, 0, (false, false, true), Slowed),
            (0, 0, (false, true, false), Ok),
            (0, 2_000_000, (false, false, false), Slowed),
        ] {
            assert_eq!(memory(live, garbage).state(may_evict, has_refused, has_delayed), expected);
        }
    }

    #[test]
    fn smaller_peer_limit_applies_if_data_fits_or_eviction_is_on() {
        let evicting = "allkeys-lru".parse().unwrap();
        for (least, eviction, limit) in [
            (2_000_000, evicting, 1_000_000),
            (500_001, Eviction::None, 500_001),
            (500_000, Eviction::None, 1_000_000),
            (500_000, evicting, 500_000),
        ] {
            assert_eq!(memory(500_000, 0).shared(least, eviction).limit, limit);
        }
    }

    #[test]
    fn replicas_rely_on_primary_evictions_up_to_125_percent() {
        assert_eq!(memory(5, 0).occupied(false, true), Some(5));
        assert_eq!(memory(9_000_000, 0).occupied(true, true), None);
        assert_eq!(memory(1_249_999, 0).occupied(true, false), None);
        assert_eq!(memory(1_250_000, 0).occupied(true, false), Some(1_250_000));
    }

    #[test]
    fn garbage_causes_no_eviction() {
        assert_eq!(memory(800_000, 900_000).excess(), 0);
        assert_eq!(memory(800_001, 0).excess(), 1_001);
    }

    /// Each write leaves 100 bytes for 12 seconds, and a client sends 50 in every millisecond if it may.
    #[test]
    fn throttled_writes_avoid_long_pauses_and_stay_within_limit() {
        let (mut throttle, mut written) = (Throttle::default(), VecDeque::new());
        let (mut last, mut longest, mut total) = (0, 0, 0);
        for now in 0..120_000 {
            while written.front().is_some_and(|at| at + 12_000 < now) {
                written.pop_front();
            }
            let garbage = 5_000 * written.len() as u64;
            let memory = MemoryUse { limit: 64 << 20, live: 50 << 20, garbage };
            assert!(memory.live + garbage <= memory.limit);
            if throttle.admits(memory, Duration::from_millis(now)) {
                written.push_back(now);
                (longest, last, total) = (longest.max(now - last), now, total + 50);
            }
        }
        assert!(longest < 200, "{longest} ms");
        assert!(total / 120 > 8_000, "{total}");
    }
}
