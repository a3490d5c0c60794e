//! Counts how requests ended, and how long they took.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use lally_ports::OpKind;

use super::connection::RequestOutcome;

/// The most distinct errors that are counted separately.
const MAX_ERROR_KINDS: usize = 20;

/// The number of significant digits in the latency histograms.
const DIGITS: u8 = 3;

/// Request counts and latency histograms, in microseconds. Failed requests have no latency.
#[derive(Debug)]
pub(crate) struct Tally {
    times: [Histogram<u64>; OpKind::ALL.len()],
    pub(crate) partial: u64,
    pub(crate) errors: BTreeMap<String, u64>,
}

impl Tally {
    pub(crate) fn new() -> Self {
        Self { times: OpKind::ALL.map(|_| histogram()), partial: 0, errors: BTreeMap::new() }
    }

    pub(crate) fn record(&mut self, call: OpKind, reply: RequestOutcome, took: Duration) {
        match reply {
            RequestOutcome::Success => {}
            RequestOutcome::Partial => self.partial += 1,
            RequestOutcome::Error(error) => return self.count_error(error, 1),
        }
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        if let Some(times) = self.times.get_mut(call as usize) {
            // Cannot fail: the histogram grows as needed.
            times.record(micros.max(1)).ok();
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        for (times, others) in self.times.iter_mut().zip(&other.times) {
            merge(times, others);
        }
        self.partial += other.partial;
        for (error, times) in &other.errors {
            self.count_error(error.clone(), *times);
        }
    }

    pub(crate) fn of(&self, call: OpKind) -> &Histogram<u64> {
        let [get, add, remove, expire, increment] = &self.times;
        match call {
            OpKind::Get => get,
            OpKind::Add => add,
            OpKind::Remove => remove,
            OpKind::Expire => expire,
            OpKind::Increment => increment,
        }
    }

    pub(crate) fn all(&self) -> Histogram<u64> {
        let mut all = histogram();
        self.times.iter().for_each(|times| merge(&mut all, times));
        all
    }

    /// The number of requests that succeeded, fully or partially.
    pub(crate) fn responses(&self) -> u64 {
        self.times.iter().map(Histogram::len).sum()
    }

    pub(crate) fn failed(&self) -> u64 {
        self.errors.values().sum()
    }

    pub(crate) fn all_ended(&self) -> u64 {
        self.responses() + self.failed()
    }

    fn count_error(&mut self, error: String, times: u64) {
        let is_known = self.errors.contains_key(&error) || self.errors.len() < MAX_ERROR_KINDS;
        let kind = if is_known { error } else { "others".to_owned() };
        *self.errors.entry(kind).or_default() += times;
    }
}

fn histogram() -> Histogram<u64> {
    let mut histogram =
        Histogram::new(DIGITS).unwrap_or_else(|_| unreachable!("three digits can be had"));
    histogram.auto(true);
    histogram
}

fn merge(into: &mut Histogram<u64>, from: &Histogram<u64>) {
    // Cannot fail: the histogram grows as needed.
    into.add(from).ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn requests_are_counted_by_call_and_errors_by_kind() {
        let mut tally = Tally::new();
        for ms in 1..=100 {
            tally.record(OpKind::Add, RequestOutcome::Success, ms * MS);
        }
        tally.record(OpKind::Get, RequestOutcome::Partial, 500 * MS);
        tally.record(OpKind::Get, RequestOutcome::Error("503 overloaded".into()), MS);
        let mut sum = Tally::new();
        sum.add(&tally);
        sum.add(&tally);
        assert_eq!((sum.responses(), sum.partial, sum.failed()), (202, 2, 2));
        assert_eq!(sum.errors.get("503 overloaded"), Some(&2));
        let median = sum.of(OpKind::Add).value_at_quantile(0.5);
        assert!(median.abs_diff(50_000) < 100, "{median}");
        assert!(sum.all().max().abs_diff(500_000) < 1_000);
    }

    #[test]
    fn distinct_error_kinds_are_limited() {
        let mut tally = Tally::new();
        for n in 0..1_000 {
            tally.record(OpKind::Get, RequestOutcome::Error(format!("error {n}")), MS);
        }
        assert_eq!((tally.errors.len(), tally.failed()), (MAX_ERROR_KINDS + 1, 1_000));
    }
}
