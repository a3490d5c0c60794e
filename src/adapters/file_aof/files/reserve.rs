//! `Reserve`: disk space that values must not use.
//!
//! It must be possible to remove keys when the disk is full, and a removal has to be in the log first. So space is
//! allocated behind the end of the file. A value is written only if the whole reserve is left behind it. Removals and
//! clock bounds may use the reserve. Space is requested in steps, so that few writes have to request any. If the disk
//! has less than a step, just enough is requested.
//!
//! This file makes the decisions and does no I/O. The allocated space does not count in the length of the file, so
//! readers do not see it. If the file system does not support this, there is no reserve, and everything is written
//! until the disk is full.

/// The reserve on a large disk. It is enough to remove some forty thousand keys of 30 bytes.
const MAX_RESERVE_BYTES: u64 = 4 << 20;

/// On a small disk, the reserve is the size of the disk divided by this.
const SHARE_OF_DISK: u64 = 16;

/// A disk counts as full if it has less space than this for the next values.
const NEXT_BYTES: u64 = 64 << 10;

/// The maximum space that is allocated in advance, beyond what is needed now.
const MAX_STEP_BYTES: u64 = 1 << 20;

/// The reserved space behind the end of the file, as far as the file system has allocated it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reserve {
    /// The size of the reserve. 0 means that there is none.
    bytes: u64,
    /// The end of the space that is known to be allocated.
    allocated: u64,
    /// The file length for which the last allocation failed. 0 if it succeeded.
    short_of: u64,
}

/// A request for disk space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AllocationRequest {
    /// The end of the space that is already allocated.
    pub(crate) from: u64,
    /// The end of the space that is needed now.
    pub(crate) least: u64,
    /// The end of the space that would also be enough for the next few writes. At least `least`.
    pub(crate) wanted: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AllocationResult {
    /// Space is allocated up to this offset.
    Allocated(u64),
    /// There is not enough space for a file of this length.
    Short(u64),
    /// The file system cannot allocate space in advance.
    Unsupported,
}

impl Reserve {
    /// The reserve for a file of this length. Nothing has been allocated yet.
    pub(crate) fn new(end: u64, disk_bytes: Option<u64>) -> Self {
        let share = disk_bytes.map_or(u64::MAX, |bytes| bytes / SHARE_OF_DISK);
        Self { bytes: share.min(MAX_RESERVE_BYTES), allocated: end, short_of: 0 }
    }

    /// The space to request before `bytes` bytes are written at `end`. `None` if there is enough. If the disk is
    /// full, it is only asked again for values, because the request may be slow.
    pub(crate) fn ahead_of(
        &self,
        end: u64,
        bytes: u64,
        holds_values: bool,
    ) -> Option<AllocationRequest> {
        let least = end.saturating_add(bytes).saturating_add(self.bytes);
        if self.bytes == 0 || least <= self.allocated || (self.is_short() && !holds_values) {
            return None;
        }
        let wanted = least.saturating_add(self.bytes.min(MAX_STEP_BYTES));
        Some(AllocationRequest { from: self.allocated.max(end), least, wanted })
    }

    /// The space to request while no write is in progress, so that a full disk is noticed early. If there was not
    /// enough space for the last write, requests enough for that.
    pub(crate) fn idle_allocation(&self, end: u64) -> Option<AllocationRequest> {
        let missing = self.short_of.saturating_sub(end.saturating_add(self.bytes));
        let ahead = self.ahead_of(end, missing.max(NEXT_BYTES), true)?;
        Some(AllocationRequest { wanted: ahead.least, ..ahead })
    }

    /// Records the answer of the file system. Returns whether values may be written.
    pub(crate) fn record(&mut self, answer: AllocationResult) -> bool {
        self.short_of = 0;
        match answer {
            AllocationResult::Allocated(up_to) => self.allocated = self.allocated.max(up_to),
            AllocationResult::Short(of) => self.short_of = of,
            AllocationResult::Unsupported => self.bytes = 0,
        }
        !self.is_short()
    }

    /// Notes a successful write. If space cannot be allocated in advance, this shows that the disk is not full.
    pub(crate) const fn record_written(&mut self) {
        if self.bytes == 0 {
            self.short_of = 0;
        }
    }

    /// Notes that a write found no space and the file was truncated to `end`. The space behind that may be gone.
    /// Returns what to request again.
    pub(crate) fn record_cut(&mut self, end: u64) -> Option<AllocationRequest> {
        (self.allocated, self.short_of) = (end, end.saturating_add(1));
        let lost = self.ahead_of(end, 0, true)?;
        Some(AllocationRequest { wanted: lost.least, ..lost })
    }

    /// Whether the last allocation failed because the disk was full.
    pub(crate) const fn is_short(&self) -> bool {
        self.short_of > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;

    #[test]
    fn reserve_scales_with_disk_size_up_to_maximum() {
        for (disk, reserve) in [
            (Some(0), 0),
            (Some(MIB), 64 * KIB),
            (Some(64 * MIB), 4 * MIB),
            (Some(u64::MAX), 4 * MIB),
            (None, 4 * MIB),
        ] {
            assert_eq!(Reserve::new(0, disk).bytes, reserve, "{disk:?}");
        }
    }

    #[test]
    fn space_is_allocated_one_step_ahead() {
        let mut reserve = Reserve::new(100, None);
        let ahead = reserve.ahead_of(100, 0, false).unwrap();
        let least = 100 + 4 * MIB;
        assert_eq!(ahead, AllocationRequest { from: 100, least, wanted: least + MIB });
        assert!(reserve.record(AllocationResult::Allocated(ahead.wanted)));
        for holds_values in [false, true] {
            assert_eq!(reserve.ahead_of(100, MIB, holds_values), None);
            let next = reserve.ahead_of(100, MIB + 1, holds_values).unwrap();
            assert_eq!(
                next,
                AllocationRequest {
                    from: least + MIB,
                    least: least + MIB + 1,
                    wanted: least + 2 * MIB + 1
                }
            );
        }
    }

    /// Tries all combinations of file length, batches and disk size, in units of a small disk's share. Values must
    /// always leave the reserve free.
    #[test]
    fn reserve_is_used_by_deletes_but_never_by_values() {
        let disk_bytes = 16 * 8;
        let reserve_bytes = 8;
        for free in 0..64 {
            for batches in 0..3_u32.pow(5) {
                let (mut reserve, mut end) = (Reserve::new(0, Some(disk_bytes)), 0);
                for turn in 0..5 {
                    let (bytes, holds_values) = match batches / 3_u32.pow(turn) % 3 {
                        0 => (1, false),
                        1 => (5, true),
                        _ => (13, true),
                    };
                    let mut values_fit = true;
                    if let Some(ahead) = reserve.ahead_of(end, bytes, holds_values) {
                        assert!(end <= ahead.from && ahead.from < ahead.least);
                        assert!(ahead.least < ahead.wanted);
                        let fits = [ahead.wanted, ahead.least].into_iter().find(|to| *to <= free);
                        let answer = fits.map_or(
                            AllocationResult::Short(ahead.least),
                            AllocationResult::Allocated,
                        );
                        values_fit = reserve.record(answer);
                        assert_eq!(values_fit, fits.is_some());
                        assert_eq!(reserve.is_short(), !values_fit);
                    }
                    if holds_values && values_fit {
                        end += bytes;
                        assert!(end + reserve_bytes <= free, "{free} {batches}");
                    } else if !holds_values {
                        // A removal may not fit either, but never because of values.
                        end += bytes;
                    } else {
                        assert!(end + bytes + reserve_bytes > free, "{free} {batches}");
                    }
                }
            }
        }
    }

    #[test]
    fn full_disk_retries_allocation_only_for_values() {
        let mut reserve = Reserve::new(0, None);
        assert!(!reserve.record(AllocationResult::Short(5 * MIB)));
        assert_eq!(reserve.ahead_of(0, 10, false), None);
        // Also while there are no writes. Requests enough for the write that did not fit.
        let next = reserve.idle_allocation(0).unwrap();
        assert_eq!((next.least, next.wanted), (5 * MIB, 5 * MIB));
        let ahead = reserve.ahead_of(0, 10, true).unwrap();
        assert!(reserve.record(AllocationResult::Allocated(ahead.least)));
        assert!(!reserve.is_short());
        assert_eq!(reserve.ahead_of(0, 10, true), None);
    }

    #[test]
    fn truncation_reallocates_only_reserve() {
        let mut reserve = Reserve::new(0, None);
        assert!(reserve.record(AllocationResult::Allocated(100 * MIB)));
        let again = AllocationRequest { from: 50, least: 50 + 4 * MIB, wanted: 50 + 4 * MIB };
        assert_eq!(reserve.record_cut(50), Some(again));
        assert!(reserve.record(AllocationResult::Allocated(again.least)));
        assert_eq!(reserve.ahead_of(50, 0, true), None);
    }

    #[test]
    fn unsupported_allocation_disables_reserve() {
        let mut reserve = Reserve::new(0, None);
        assert!(reserve.record(AllocationResult::Unsupported));
        assert_eq!(reserve.ahead_of(0, u64::MAX, true), None);
        assert!(!reserve.is_short());
        assert_eq!(reserve.record_cut(0), None);
        assert!(reserve.is_short());
        reserve.record_written();
        assert!(!reserve.is_short());
    }

    #[test]
    fn huge_offsets_do_not_overflow() {
        let reserve = Reserve::new(u64::MAX - 1, None);
        assert_eq!(reserve.ahead_of(u64::MAX - 1, u64::MAX, true).unwrap().wanted, u64::MAX);
    }
}
