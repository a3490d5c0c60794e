//! Limits how many requests are processed or wait for their bodies at a time, and how much memory these bodies use.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::errors::{ApiError, Code};

/// A limited number of slots for requests.
#[derive(Debug, Clone, Copy)]
pub struct RequestSlots<'a> {
    taken: &'a AtomicUsize,
    max: usize,
}

impl<'a> RequestSlots<'a> {
    /// Allows `max` slots. `taken` counts those in use.
    pub const fn new(taken: &'a AtomicUsize, max: usize) -> Self {
        Self { taken, max }
    }

    /// Takes a slot, if one is free.
    pub fn take(self) -> Result<RequestSlot<'a>, ApiError> {
        // Counts before comparing, so that concurrent requests cannot exceed the limit.
        let place = RequestSlot(self.taken);
        let before = self.taken.fetch_add(1, Ordering::Relaxed);
        if before < self.max { Ok(place) } else { Err(overloaded()) }
    }

    /// Fails if no slot is free.
    pub fn check(self) -> Result<(), ApiError> {
        if self.taken.load(Ordering::Relaxed) < self.max { Ok(()) } else { Err(overloaded()) }
    }
}

/// A slot. It is released when dropped, also if the client disconnects.
#[derive(Debug)]
pub struct RequestSlot<'a>(&'a AtomicUsize);

impl Drop for RequestSlot<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A memory budget for request bodies.
#[derive(Debug, Clone, Copy)]
pub struct BodyMemory<'a> {
    taken: &'a AtomicUsize,
    max: usize,
}

impl<'a> BodyMemory<'a> {
    /// Allows `max` bytes. `taken` counts those that are reserved.
    pub const fn new(taken: &'a AtomicUsize, max: usize) -> Self {
        Self { taken, max }
    }

    /// Reserves memory for a body of this length, if there is enough.
    pub fn take(self, bytes: usize) -> Result<ReservedMemory<'a>, ApiError> {
        let held = ReservedMemory { taken: self.taken, bytes };
        let before = self.taken.fetch_add(bytes, Ordering::Relaxed);
        if before + bytes <= self.max { Ok(held) } else { Err(overloaded()) }
    }

    /// An empty reservation, which can be [resized](Self::resize).
    pub const fn empty_reservation(self) -> ReservedMemory<'a> {
        ReservedMemory { taken: self.taken, bytes: 0 }
    }

    /// Resizes a reservation to `bytes`. If there is not enough memory, it is unchanged.
    pub fn resize(self, held: &mut ReservedMemory<'a>, bytes: usize) -> Result<(), ApiError> {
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
pub struct ReservedMemory<'a> {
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
    fn request_slots_are_limited_and_released_on_drop() {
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
    fn body_memory_is_limited_and_rejections_reserve_nothing() {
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
