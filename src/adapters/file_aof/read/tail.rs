//! Prepares the end of the last segment for appending.
//!
//! The rest of an interrupted write is cut off. There may also be old records behind the end of the file. After a
//! power cut, a block can hold records that the length of the file does not cover, since lengths and data reach the
//! device at different times. These records are lost, but they continue the log without a gap. They could come back
//! if the file grows over them and the power is cut before the new data is on the device. So they are overwritten.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use lally_ports::LogError;

use crate::files::disk::is_full;
use crate::files::files::{failed, sync_failed};

use super::reader::End;

/// The smallest block of a file system.
const BLOCK_BYTES: u64 = 4_096;

/// Removes everything after the last record of a segment, durably: the rest of an interrupted write, and old data
/// behind the end. If a crash interrupts this, zeros or the old data may remain. That does no harm, because the node
/// has not served anything yet.
pub(crate) fn truncate_after_last_record(end: &End) -> Result<(), LogError> {
    let End { path, valid_bytes, torn_bytes, .. } = end;
    if *torn_bytes > 0 {
        tracing::warn!(file = %path.display(), offset = valid_bytes, bytes = torn_bytes,
            "torn tail of the log truncated after an interrupted write");
    }
    truncate_and_zero_tail(path, *valid_bytes)
}

fn truncate_and_zero_tail(path: &Path, end: u64) -> Result<(), LogError> {
    let opened = OpenOptions::new().write(true).open(path);
    let file = opened.map_err(|error| failed(path, &error))?;
    let cut = || file.set_len(end).map_err(|error| failed(path, &error));
    // This also frees whole blocks that are allocated behind the end.
    cut()?;
    match overwrite(&file, end) {
        Ok(()) => file.sync_data().map_err(|error| sync_failed(path, &error))?,
        // This is rare, since the last block is usually allocated already.
        Err(error) if is_full(&error) => {
            tracing::warn!(file = %path.display(), "disk full; cannot zero the space after the end of the log");
        }
        Err(error) => return Err(failed(path, &error)),
    }
    cut()?;
    file.sync_all().map_err(|error| sync_failed(path, &error))
}

/// Overwrites the rest of the last block with zeros.
fn overwrite(file: &File, from: u64) -> io::Result<()> {
    let block = file.metadata()?.blksize().max(BLOCK_BYTES);
    let rest = usize::try_from(from.next_multiple_of(block) - from).unwrap_or_default();
    file.write_all_at(&vec![0; rest], from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn truncation_keeps_valid_bytes_and_removes_rest() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("1.log");
        for bytes in [b"".as_slice(), b"kept", &[7; 4_096], &[7; 5_000]] {
            for behind in [b"".as_slice(), b"torn", &[9; 9_000]] {
                fs::write(&path, [bytes, behind].concat()).unwrap();
                truncate_and_zero_tail(&path, bytes.len() as u64).unwrap();
                assert_eq!(fs::read(&path).unwrap(), bytes);
            }
        }
    }

    #[test]
    fn missing_file_error_names_file() {
        let dir = tempfile::tempdir().unwrap();
        let said = truncate_and_zero_tail(&dir.path().join("1.log"), 0).unwrap_err().to_string();
        assert!(said.contains("1.log"), "{said}");
    }
}
