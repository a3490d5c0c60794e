//! Makes a replay read the last segment from the device, not from the page cache.
//!
//! After a failed sync, the node ends and is started again. The kernel may have kept data that it could not write,
//! marked as written. That data can be read until the next boot. Then it is gone, and everything appended after it is
//! lost as well (Rebello et al., "Can applications recover from fsync failures?", 2020). So the cached pages are
//! dropped first. This is not needed for earlier files, since each was synced as a whole before the next one got its
//! name.

use std::fs::File;
use std::path::Path;

use lally_ports::LogError;

use crate::files::disk::Disk;
use crate::files::files::{failed, sync_failed};

/// Writes cached pages of a file to the device and drops them, so that the next reader reads from there.
pub(crate) fn evict_cached_pages(path: &Path) -> Result<(), LogError> {
    let file = File::open(path).map_err(|error| failed(path, &error))?;
    file.sync_data().map_err(|error| sync_failed(path, &error))?;
    file.drop_page_cache(0, u64::MAX);
    Ok(())
}
