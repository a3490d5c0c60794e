//! `Watermarks`: the highest clock bound and the highest GC watermark of a log.
//!
//! Both only rise, until a record with the time zero resets them. So a snapshot needs only one of each.

use lally_domain::Timestamp;
use lally_ports::LogRecord;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Watermarks {
    clock_bound: Watermark,
    gc_watermark: Watermark,
}

/// The highest timestamp seen since the last reset. A timestamp of zero is a reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Watermark {
    highest: Option<Timestamp>,
    /// Whether a reset was seen. It cancels all earlier timestamps.
    was_reset: bool,
}

impl Watermark {
    fn raise(&mut self, time: Timestamp) {
        if time == Timestamp::ZERO {
            *self = Self { highest: None, was_reset: true };
        } else {
            self.highest = self.highest.max(Some(time));
        }
    }

    fn raise_to(&mut self, later: Self) {
        if later.was_reset {
            *self = later;
        } else {
            self.highest = self.highest.max(later.highest);
        }
    }
}

impl Watermarks {
    pub(crate) fn raise(&mut self, record: &LogRecord) {
        match record {
            LogRecord::ClockBound(bound) => self.clock_bound.raise(*bound),
            LogRecord::GcWatermark(gc_watermark) => self.gc_watermark.raise(*gc_watermark),
            LogRecord::Write(_) | LogRecord::Expunged { .. } | LogRecord::Restamped { .. } => {}
        }
    }

    /// Merges in the watermarks of later records.
    pub(crate) fn raise_to(&mut self, later: Self) {
        self.clock_bound.raise_to(later.clock_bound);
        self.gc_watermark.raise_to(later.gc_watermark);
    }

    /// The highest GC watermark that was not cancelled.
    pub(crate) const fn gc_watermark(self) -> Option<Timestamp> {
        self.gc_watermark.highest
    }

    /// The records that represent these watermarks in a snapshot: at most one of each kind.
    pub(crate) fn records(self) -> impl Iterator<Item = LogRecord> {
        let bound = self.clock_bound.highest.map(LogRecord::ClockBound);
        bound.into_iter().chain(self.gc_watermark.highest.map(LogRecord::GcWatermark))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_domain::{Key, NodeId, Version};

    fn at(nanos: u64) -> Timestamp {
        Timestamp::from_nanos(nanos)
    }

    #[test]
    fn highest_value_is_kept_until_reset() {
        let key = Key::new("k").unwrap();
        let expunged = LogRecord::Expunged { key, version: Version::new(at(9), NodeId::new(1)) };
        let mut marks = Watermarks::default();
        assert_eq!(marks.records().count(), 0);
        for record in [
            LogRecord::ClockBound(at(5)),
            LogRecord::GcWatermark(at(3)),
            LogRecord::ClockBound(at(4)),
            expunged,
            LogRecord::GcWatermark(at(2)),
        ] {
            marks.raise(&record);
        }
        let expected = [LogRecord::ClockBound(at(5)), LogRecord::GcWatermark(at(3))];
        assert!(marks.records().eq(expected.clone()));
        let mut other = Watermarks::default();
        other.raise(&LogRecord::GcWatermark(at(7)));
        marks.raise_to(other);
        marks.raise_to(Watermarks::default());
        let [bound, _] = expected;
        assert!(marks.records().eq([bound.clone(), LogRecord::GcWatermark(at(7))]));
        let mut back = Watermarks::default();
        back.raise(&LogRecord::GcWatermark(at(0)));
        marks.raise_to(back);
        assert!(marks.records().eq([bound.clone()]));
        back.raise(&LogRecord::GcWatermark(at(2)));
        marks.raise(&LogRecord::GcWatermark(at(9)));
        marks.raise_to(back);
        assert!(marks.records().eq([bound, LogRecord::GcWatermark(at(2))]));
        let mut set_back = Watermarks::default();
        set_back.raise(&LogRecord::ClockBound(at(0)));
        set_back.raise(&LogRecord::ClockBound(at(1)));
        marks.raise_to(set_back);
        assert!(marks.records().eq([LogRecord::ClockBound(at(1)), LogRecord::GcWatermark(at(2))]));
    }
}
