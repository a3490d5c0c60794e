//! Snapshots: each replaces all segments before it, so that they can be removed.
//!
//! Replaying is merging, so a snapshot does not have to show a single moment. It holds each key as it was at some
//! time after the switch to a new segment. Later changes are in the segments after it. A crash may come after any
//! step:
//!
//! 1. The log continues in a new segment. Everything before is on disk.
//! 2. The entries are written to a draft, with their number at the end, and synced. A replay ignores drafts.
//! 3. The log is synced. The draft may hold entries that were written meanwhile, and a power cut must not keep them
//!    and lose what was written before them.
//! 4. The draft gets its name, and the directory is synced. From now on the snapshot counts, and the files before it
//!    do not, whether they still exist or not.
//! 5. The files before it are removed.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lally_ports::{LogError, LogRecord, SnapshotEntries};

use crate::append::rotation::{NextSegment, SegmentDir};
use crate::files::files::{
    CreateError, FileKind, LogFiles, begin_draft, failed, file_name, kind_of, publish,
};
use crate::files::format::{encode, encode_end};
use crate::files::watermarks::Watermarks;

/// How much is written at a time, and how much between two syncs. So the device always has something to do, and a
/// sync of the log never waits for a whole snapshot.
const CHUNK_BYTES: usize = 1 << 20;
const SYNC_EVERY_BYTES: u64 = 8 << 20;

/// After each chunk, the thread sleeps as long as the chunk took, up to this maximum. A snapshot is not urgent, and
/// other writes should hardly notice it.
const MAX_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// Length on disk.
    pub(crate) bytes: u64,
    pub(crate) records: u64,
}

/// Writes the draft of a snapshot that replaces everything before `at`. Stops if `stop` is set. A failure leaves the
/// log unchanged.
pub(crate) fn draft_snapshot(
    dir: &SegmentDir,
    at: NextSegment,
    marks: Watermarks,
    entries: &mut dyn SnapshotEntries,
    stop: &AtomicBool,
) -> Result<Draft, LogError> {
    let header = dir.header(FileKind::Snapshot, at.number, at.first_sequence);
    let name = dir.dir.join(file_name(FileKind::Snapshot, at.number));
    let (path, file) = begin_draft(&name)?;
    let mut draft = Draft {
        name,
        path,
        file,
        buffer: header.encode(),
        salt: header.salt,
        records: 0,
        bytes: 0,
        unsynced: 0,
        last_pause_end: Instant::now(),
        is_published: false,
    };
    draft.fill(marks, entries, stop)?;
    Ok(draft)
}

/// Removes the files that the newest snapshot replaces. Drafts are kept, because one may be the next segment. If
/// removing a file fails, it only wastes space until the next attempt.
pub(crate) fn remove_superseded(dir: &Path) {
    match LogFiles::list(dir) {
        Ok(mut files) => {
            files.leftovers.retain(|path| kind_of(path).is_some());
            files.remove_leftovers();
        }
        Err(error) => tracing::warn!(%error, "cannot remove old log files"),
    }
}

/// A snapshot that is being written. It is removed if it is dropped before it gets its final name.
pub(crate) struct Draft {
    /// The final path of the snapshot.
    name: PathBuf,
    path: PathBuf,
    file: File,
    buffer: Vec<u8>,
    salt: u64,
    records: u64,
    bytes: u64,
    unsynced: u64,
    /// When the last pause ended.
    last_pause_end: Instant,
    is_published: bool,
}

impl Draft {
    /// Gives the snapshot its final name. The log must have been synced since the last entry was read. After
    /// [`CreateError::NotCreated`], the log is unchanged.
    pub(crate) fn publish(mut self) -> Result<Snapshot, CreateError> {
        publish(&self.path, &self.name)?;
        self.is_published = true;
        Ok(Snapshot { bytes: self.bytes, records: self.records })
    }

    /// Writes all records and syncs them.
    fn fill(
        &mut self,
        marks: Watermarks,
        entries: &mut dyn SnapshotEntries,
        stop: &AtomicBool,
    ) -> Result<(), LogError> {
        for record in marks.records() {
            self.add(&record)?;
        }
        while let Some(chunk) = entries.next() {
            if stop.load(Ordering::Relaxed) {
                return Err(LogError::Closed);
            }
            for entry in chunk {
                self.add(&LogRecord::Write(entry))?;
            }
        }
        encode_end(self.records, self.records + 1, self.salt, &mut self.buffer);
        self.write()?;
        self.file.sync_all().map_err(|error| self.failed(&error))
    }

    fn add(&mut self, record: &LogRecord) -> Result<(), LogError> {
        self.records += 1;
        encode(record, self.records, self.salt, &mut self.buffer);
        if self.buffer.len() < CHUNK_BYTES {
            return Ok(());
        }
        self.write()?;
        std::thread::sleep(self.last_pause_end.elapsed().min(MAX_PAUSE));
        self.last_pause_end = Instant::now();
        Ok(())
    }

    fn write(&mut self) -> Result<(), LogError> {
        let written = self.file.write_all(&self.buffer);
        written.map_err(|error| self.failed(&error))?;
        self.bytes += self.buffer.len() as u64;
        self.unsynced += self.buffer.len() as u64;
        self.buffer.clear();
        if self.unsynced >= SYNC_EVERY_BYTES {
            self.unsynced = 0;
            self.file.sync_data().map_err(|error| self.failed(&error))?;
        }
        Ok(())
    }

    fn failed(&self, error: &io::Error) -> LogError {
        failed(&self.path, error)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_published {
            // If the draft remains, it is ignored, and removed at the next start.
            std::fs::remove_file(&self.path).ok();
        }
    }
}
