//! Limits how many requests are processed or wait for their bodies at a time, and how much memory these bodies use.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::errors::{ApiError, Code};

/// A limited number of slots for requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestSlots<'a> {
    taken: &'a AtomicUsize,
    max: usize,
}

impl<'a> RequestSlots<'a> {
    pub(crate) const fn new(taken: &'a AtomicUsize, max: usize) -> Self {
        Self { taken, max }
    }

    /// Takes a slot, if one is free.
    pub(crate) fn take(self) -> Result<RequestSlot<'a>, ApiError> {
        // Counts before comparing, so that concurrent requests cannot exceed the limit.
        let place = RequestSlot(self.taken);
        let before = self.taken.fetch_add(1, Ordering::Relaxed);
        if before < self.max { Ok(place) } else { Err(overloaded()) }
    }

    /// Fails if no slot is free.
    pub(crate) fn check(self) -> Result<(), ApiError> {
        if self.taken.load(Ordering::Relaxed) < self.max { Ok(()) } else { Err(overloaded()) }
    }
}

/// A slot. It is released when dropped, also if the client disconnects.
#[derive(Debug)]
pub(crate) struct RequestSlot<'a>(&'a AtomicUsize);

impl Drop for RequestSlot<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A limited amount of memory for bodies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyMemory<'a> {
    taken: &'a AtomicUsize,
    max: usize,
}

impl<'a> BodyMemory<'a> {
    pub(crate) const fn new(taken: &'a AtomicUsize, max: usize) -> Self {
        Self { taken, max }
    }

    /// Reserves memory for a body of this length, if there is enough.
    pub(crate) fn take(self, bytes: usize) -> Result<ReservedMemory<'a>, ApiError> {
        let held = ReservedMemory { taken: self.taken, bytes };
        let before = self.taken.fetch_add(bytes, Ordering::Relaxed);
        if before + bytes <= self.max { Ok(held) } else { Err(overloaded()) }
    }

    /// An empty reservation, which can be [resized](Self::resize).
    pub(crate) const fn take_nothing(self) -> ReservedMemory<'a> {
        ReservedMemory { taken: self.taken, bytes: 0 }
    }

    /// Changes a reservation to this length. If there is not enough memory, it stays as it was.
    pub(crate) fn resize(
        self,
        held: &mut ReservedMemory<'a>,
        bytes: usize,
    ) -> Result<(), ApiError> {
        if bytes > held.bytes {
            held.bytes += std::mem::take(&mut self.take(bytes - held.bytes)?.bytes);
        } else if bytes < held.bytes {
            self.taken.fetch_sub(held.bytes - bytes, Ordering::Relaxed);
            held.bytes = bytes;
        }
        Ok(())
    }
}

/// Reserved memory. It is released when dropped.
#[derive(Debug)]
pub(crate) struct ReservedMemory<'a> {
    taken: &'a AtomicUsize,
    bytes: usize,
}

impl Drop for ReservedMemory<'_> {
    fn drop(&mut self) {
        self.taken.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

fn overloaded() -> ApiError {
    let message = "too many requests in flight; try again later";
    ApiError::new(Code::Overloaded, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_are_as_many_places_as_were_set_up_and_each_is_given_back() {
        let taken = AtomicUsize::new(0);
        let places = RequestSlots::new(&taken, 2);
        let (one, two) = (places.take().unwrap(), places.take().unwrap());
        assert_eq!(places.take().unwrap_err().code, Code::Overloaded);
        assert!(places.check().is_err());
        drop(one);
        assert!(places.check().is_ok());
        drop((places.take().unwrap(), two));
        assert_eq!(taken.into_inner(), 0);
    }

    #[test]
    fn there_is_as_much_room_as_was_set_up_and_what_is_refused_takes_none() {
        let taken = AtomicUsize::new(0);
        let room = BodyMemory::new(&taken, 10);
        let held = room.take(6).unwrap();
        assert_eq!(room.take(5).unwrap_err().code, Code::Overloaded);
        let rest = room.take(4).unwrap();
        assert!(room.take(1).is_err() && room.take(0).is_ok());
        drop((held, rest));
        assert_eq!(taken.into_inner(), 0);
    }
}
