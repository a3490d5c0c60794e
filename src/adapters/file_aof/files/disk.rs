//! `Disk`: the file operations that the writer needs, as a trait so that tests can make them fail.

use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::reserve::{AllocationRequest, AllocationResult};

/// The smallest part that `allocate_some` tries to allocate. File systems rarely have smaller blocks.
const LEAST_PART_BYTES: u64 = 4_096;

/// An append-only file. Only one caller at a time appends, truncates or allocates. A sync can run at the same time.
pub(crate) trait Disk: Send + Sync {
    /// Appends all bytes. After an error, any part of them may have been written.
    fn append(&self, bytes: &[u8]) -> io::Result<()>;

    /// Appends all parts. After an error, any of the bytes may have been written. The contents of `parts` are
    /// undefined afterwards.
    fn append_all(&self, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        parts.iter().try_for_each(|part| self.append(part))
    }

    /// Syncs appended data to disk.
    fn sync(&self) -> io::Result<()>;

    /// Truncates the file. Space that was allocated behind its end may be freed.
    fn truncate(&self, length: u64) -> io::Result<()>;

    /// Allocates space for a range of the file, without changing its length.
    fn allocate(&self, from: u64, to: u64) -> io::Result<()>;

    /// Checks that this file is still at its path and can be written, as the next start would.
    fn check_still_at_path(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Drops a synced range of the file from the page cache. `u64::MAX` means up to the end, including the last
    /// partial page.
    fn drop_page_cache(&self, _from: u64, _to: u64) {}
}

impl Disk for File {
    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let mut file = self;
        file.write_all(bytes)
    }

    fn append_all(&self, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        let mut file = self;
        // Removes empty parts at the beginning. Otherwise a write of 0 bytes would look like an error.
        IoSlice::advance_slices(&mut parts, 0);
        while !parts.is_empty() {
            match file.write_vectored(parts) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => IoSlice::advance_slices(&mut parts, written),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, from: u64, to: u64) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        let length = to.saturating_sub(from);
        let allocate = || fallocate(self, FallocateFlags::KEEP_SIZE, from, length);
        Ok(rustix::io::retry_on_intr(allocate)?)
    }

    #[cfg(not(target_os = "linux"))]
    fn allocate(&self, _from: u64, _to: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn check_still_at_path(&self, path: &Path) -> io::Result<()> {
        let there = match File::options().append(true).open(path) {
            Ok(there) => there.metadata()?,
            // Running out of file descriptors says nothing about the file.
            Err(error) if is_out_of_descriptors(&error) => return Ok(()),
            Err(error) => return Err(error),
        };
        let ours = self.metadata()?;
        let is_same = (ours.dev(), ours.ino()) == (there.dev(), there.ino());
        if is_same { Ok(()) } else { Err(io::Error::other("another file is at this path")) }
    }

    #[cfg(target_os = "linux")]
    fn drop_page_cache(&self, from: u64, to: u64) {
        use rustix::fs::{Advice, fadvise};
        // `None` means up to the end.
        let length = std::num::NonZero::new(to.saturating_sub(from)).filter(|_| to < u64::MAX);
        // This is only a hint, so errors do not matter.
        fadvise(self, from, length, Advice::DontNeed).ok();
    }
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    use rustix::io::Errno;
    [Errno::MFILE, Errno::NFILE]
        .map(|errno| Some(errno.raw_os_error()))
        .contains(&error.raw_os_error())
}

/// Allocates as much as possible if there is not enough space, in smaller and smaller parts. Returns the end of the
/// allocated range.
pub(crate) fn allocate_some(disk: &dyn Disk, ahead: AllocationRequest) -> u64 {
    let (mut up_to, mut part) = (ahead.from, ahead.least.saturating_sub(ahead.from) / 2);
    while part >= LEAST_PART_BYTES {
        if disk.allocate(up_to, up_to + part).is_ok() {
            up_to += part;
        }
        part /= 2;
    }
    up_to
}

/// The size of the file system of a file, in bytes. `None` if it is not reported.
pub(crate) fn file_system_bytes(file: &File) -> Option<u64> {
    let sizes = rustix::fs::fstatvfs(file).ok()?;
    let bytes = sizes.f_blocks.checked_mul(sizes.f_frsize)?;
    // Some file systems have no fixed size and report 0.
    (bytes > 0).then_some(bytes)
}

/// The free space on the file system of a path that this process may use, in bytes. `None` if it is not reported.
pub fn free_bytes(path: &Path) -> Option<u64> {
    let sizes = rustix::fs::statvfs(path).ok()?;
    // Some file systems have no fixed size and report 0.
    let has_size = sizes.f_blocks > 0;
    has_size.then(|| sizes.f_bavail.saturating_mul(sizes.f_frsize))
}

/// Whether an error means that the disk is full, and not that it fails.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Allocates space. Logs when the disk becomes full, and when it has space again.
pub(crate) fn allocate(
    disk: &dyn Disk,
    ahead: AllocationRequest,
    was_short: bool,
) -> AllocationResult {
    let more = Some(ahead.wanted).filter(|wanted| *wanted > ahead.least);
    for up_to in more.into_iter().chain([ahead.least]) {
        match disk.allocate(ahead.from, up_to) {
            Ok(()) => {
                if was_short {
                    tracing::info!("disk has space again; accepting writes");
                }
                return AllocationResult::Allocated(up_to);
            }
            Err(error) if is_full(&error) => {}
            // If the disk fails, the next write will report that.
            Err(error) => {
                tracing::info!(%error, "cannot reserve disk space; a full disk will also refuse removals");
                return AllocationResult::Unsupported;
            }
        }
    }
    if !was_short {
        tracing::warn!("disk full; refusing writes, accepting removals");
    }
    AllocationResult::Short(ahead.least)
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::fs;

    /// A fake disk with this many free bytes.
    struct Left(Mutex<u64>);

    impl Disk for Left {
        fn append(&self, _: &[u8]) -> io::Result<()> {
            Ok(())
        }

        fn sync(&self) -> io::Result<()> {
            Ok(())
        }

        fn truncate(&self, _: u64) -> io::Result<()> {
            Ok(())
        }

        fn allocate(&self, from: u64, to: u64) -> io::Result<()> {
            let mut left = self.0.lock();
            *left = left.checked_sub(to - from).ok_or(io::ErrorKind::StorageFull)?;
            Ok(())
        }
    }

    #[test]
    fn partial_allocation_takes_nearly_all_free_space() {
        const RESERVE: u64 = 4 << 20;
        let ahead = AllocationRequest { from: 100, least: 100 + RESERVE, wanted: 100 + RESERVE };
        for free in [0, 5_000, RESERVE / 3, RESERVE / 2, RESERVE - 1] {
            let taken = allocate_some(&Left(Mutex::new(free)), ahead) - ahead.from;
            assert!(taken <= free && taken + 2 * LEAST_PART_BYTES > free, "{taken} of {free}");
        }
    }

    #[test]
    fn deleted_moved_or_replaced_file_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let (log, aside) = (dir.path().join("log"), dir.path().join("aside"));
        let path = log.join("1.log");
        for harm in [
            |log: &Path, _: &Path| fs::remove_file(log.join("1.log")),
            |log: &Path, _: &Path| fs::remove_dir_all(log),
            |log: &Path, aside: &Path| fs::rename(log, aside),
            |log: &Path, _: &Path| {
                fs::write(log.join("2.log"), "")?;
                fs::rename(log.join("2.log"), log.join("1.log"))
            },
        ] {
            fs::create_dir_all(&log).unwrap();
            let file = File::create(&path).unwrap();
            file.check_still_at_path(&path).unwrap();
            harm(&log, &aside).unwrap();
            assert!(file.check_still_at_path(&path).is_err());
        }
    }
}
