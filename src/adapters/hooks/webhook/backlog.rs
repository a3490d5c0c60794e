//! `Backlog`: the changes that wait for a receiver, in order, in memory or on disk.

use std::collections::{BTreeMap, VecDeque};

use tokio::time::Instant;

use super::event::Event;
use super::outbox::Outbox;

/// The changes that are queued or being delivered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct QueueSize {
    pub(super) changes: u64,
    pub(super) bytes: u64,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub(super) bytes: u64,
    pub(super) changes: usize,
}

/// Why a change was dropped.
#[derive(Debug, thiserror::Error)]
pub(super) enum Dropped {
    /// The queue has reached one of its size limits.
    #[error("the queue is full")]
    Full,
    /// Writing the change to the outbox failed.
    #[error("cannot write to the outbox: {0}")]
    Disk(#[from] std::io::Error),
}

/// A change that is being delivered. It is kept until [`Backlog::done`].
#[derive(Debug)]
pub(super) struct Taken {
    pub(super) ticket: Ticket,
    pub(super) event: Event,
    /// When the change was queued. For a change that was loaded from an outbox, when the node started.
    pub(super) since: Instant,
}

/// Identifies a change. Later changes have greater tickets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket {
    pub(super) segment: u64,
    pub(super) offset: u64,
}

#[derive(Debug)]
pub(super) enum Backlog {
    Memory(MemoryBacklog),
    Disk(Box<Outbox>),
}

impl Backlog {
    /// Queues a change. `again` is set for changes from the log, which may already be queued.
    pub(super) fn put(&mut self, event: Event, again: bool) -> Result<(), Dropped> {
        match self {
            Self::Memory(memory) => memory.put(event),
            Self::Disk(outbox) => outbox.put(&event, again),
        }
    }

    pub(super) fn take(&mut self) -> Option<Taken> {
        match self {
            Self::Memory(memory) => memory.take(),
            Self::Disk(outbox) => outbox.take(),
        }
    }

    /// Removes a change that was taken.
    pub(super) fn done(&mut self, ticket: Ticket) {
        match self {
            Self::Memory(memory) => memory.done(ticket),
            Self::Disk(outbox) => outbox.done(ticket),
        }
    }

    /// The number of changes that could not be read.
    pub(super) const fn damaged(&self) -> u64 {
        match self {
            Self::Memory(_) => 0,
            Self::Disk(outbox) => outbox.damaged(),
        }
    }

    /// The number of changes that wait or are being delivered, and their size in bytes.
    pub(super) fn size(&self) -> QueueSize {
        match self {
            Self::Memory(memory) => memory.size(),
            Self::Disk(outbox) => outbox.size(),
        }
    }
}

/// Changes in memory. They are lost when the process ends.
#[derive(Debug)]
pub(super) struct MemoryBacklog {
    limits: Limits,
    waiting: VecDeque<(Event, Instant)>,
    /// The sizes of changes that are being delivered.
    in_flight: BTreeMap<Ticket, u64>,
    bytes: u64,
    taken: u64,
}

impl MemoryBacklog {
    pub(super) const fn new(limits: Limits) -> Self {
        Self { limits, waiting: VecDeque::new(), in_flight: BTreeMap::new(), bytes: 0, taken: 0 }
    }

    fn put(&mut self, event: Event) -> Result<(), Dropped> {
        let bytes = self.bytes + event.weight();
        let changes = self.waiting.len() + self.in_flight.len();
        if bytes > self.limits.bytes || changes >= self.limits.changes {
            return Err(Dropped::Full);
        }
        self.bytes = bytes;
        self.waiting.push_back((event, Instant::now()));
        Ok(())
    }

    fn take(&mut self) -> Option<Taken> {
        let (event, since) = self.waiting.pop_front()?;
        let ticket = Ticket { segment: 0, offset: self.taken };
        self.taken += 1;
        self.in_flight.insert(ticket, event.weight());
        Some(Taken { ticket, event, since })
    }

    fn done(&mut self, ticket: Ticket) {
        self.bytes -= self.in_flight.remove(&ticket).unwrap_or_default();
    }

    fn size(&self) -> QueueSize {
        QueueSize { changes: (self.waiting.len() + self.in_flight.len()) as u64, bytes: self.bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_domain::{NodeId, Timestamp, Version};

    fn event(at: u64, bytes: usize) -> Event {
        let version = Version::new(Timestamp::from_nanos(at), NodeId::new(7));
        Event { version, body: vec![b'b'; bytes].into() }
    }

    #[test]
    fn in_flight_changes_count_toward_limit_until_done() {
        let weight = event(0, 10).weight();
        let limits = Limits { bytes: 2 * weight, changes: 10 };
        let mut backlog = Backlog::Memory(MemoryBacklog::new(limits));
        backlog.put(event(1, 10), false).unwrap();
        backlog.put(event(2, 10), false).unwrap();
        assert!(matches!(backlog.put(event(3, 0), false), Err(Dropped::Full)));
        let first = backlog.take().unwrap();
        assert_eq!(first.event, event(1, 10));
        assert!(backlog.put(event(3, 10), false).is_err());
        assert_eq!(backlog.size(), QueueSize { changes: 2, bytes: 2 * weight });
        backlog.done(first.ticket);
        backlog.put(event(3, 10), false).unwrap();
        assert_eq!(backlog.take().unwrap().event, event(2, 10));
    }

    #[test]
    fn empty_changes_count_toward_change_limit() {
        let mut backlog = MemoryBacklog::new(Limits { bytes: u64::MAX, changes: 2 });
        for at in 0..2 {
            backlog.put(event(at, 0)).unwrap();
        }
        assert!(matches!(backlog.put(event(2, 0)), Err(Dropped::Full)));
    }
}
