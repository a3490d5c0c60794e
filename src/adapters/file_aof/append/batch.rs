//! `AppendBatch`: appends that are written together, and the callers that wait for them.

use lally_ports::{LogError, LogRecord};
use tokio::sync::oneshot;

use crate::files::reserve::AllocationRequest;
use crate::files::watermarks::Watermarks;

use super::records::Records;

/// Sends the result of an append to its caller.
pub(crate) type ResultSender = oneshot::Sender<Result<(), LogError>>;

/// Receives the result of a pending append.
pub(crate) type ResultReceiver = oneshot::Receiver<Result<(), LogError>>;

#[derive(Default)]
pub(crate) struct AppendBatch {
    pub(crate) records: Records,
    appends: Vec<Append>,
    /// The sequence number of the first record.
    pub(crate) first_sequence: u64,
    /// The highest clock bound and GC watermark in the batch.
    pub(crate) marks: Watermarks,
    /// Disk space to allocate before the batch is written.
    pub(crate) ahead: Option<AllocationRequest>,
}

struct Append {
    records: usize,
    holds_values: bool,
    /// Sends the result to the caller. `None` if the caller writes the batch itself.
    done: Option<ResultSender>,
}

impl AppendBatch {
    /// Adds an append. `done` gets its result.
    pub(crate) fn add(&mut self, records: &[LogRecord], done: Option<ResultSender>) {
        for record in records {
            self.marks.raise(record);
        }
        self.records.push_append(records);
        self.appends.push(Append {
            records: records.len(),
            holds_values: records.iter().any(LogRecord::holds_value),
            done,
        });
    }

    /// Assigns sequence numbers to the records.
    pub(crate) fn number(&mut self, salt: u64) {
        self.records.number(self.first_sequence, salt);
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.appends.is_empty()
    }

    pub(crate) fn holds_values(&self) -> bool {
        self.appends.iter().any(|append| append.holds_values)
    }

    /// Removes the appends that hold values, and returns their callers. The records must be numbered after that.
    pub(crate) fn drop_values(&mut self) -> Vec<ResultSender> {
        let (mut at, mut kept, mut dropped) = (0, Vec::new(), Vec::new());
        self.appends.retain_mut(|append| {
            let range = at..at + append.records;
            at = range.end;
            if append.holds_values {
                dropped.extend(append.done.take());
            } else {
                kept.push(range);
            }
            !append.holds_values
        });
        self.records.keep(kept.into_iter());
        dropped
    }

    /// Clears the batch but keeps its buffers. Returns the waiting callers.
    pub(crate) fn empty(&mut self) -> Vec<ResultSender> {
        let waiting = self.appends.drain(..).filter_map(|append| append.done).collect();
        self.records.clear();
        self.marks = Watermarks::default();
        waiting
    }

    /// Consumes the batch and returns the callers that wait for its result.
    pub(crate) fn into_waiting(self) -> Vec<ResultSender> {
        self.appends.into_iter().filter_map(|append| append.done).collect()
    }
}

pub(crate) fn tell(waiting: Vec<ResultSender>, outcome: &Result<(), LogError>) {
    for waiting in waiting {
        // A caller that no longer waits is ignored.
        waiting.send(outcome.clone()).ok();
    }
}
