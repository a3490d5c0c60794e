//! Adds records to the log of a stopped node.
//!
//! They become a new segment after the others. It gets its name only once it is complete and on disk, so an import
//! happens as a whole or not at all. Replaying is merging, so no existing data is lost. Records that could bring a
//! removed key back are left out. If the log has a GC watermark, the node held everything up to that time, and may have
//! dropped the tombstone of the key since.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;

use lally_domain::{InternalKey, Timestamp};
use lally_ports::{LogError, LogRecord};

use crate::files::files::{
    FileKind, LogFiles, begin_draft, create_dir, failed, file_name, publish,
};
use crate::files::format::encode;
use crate::files::watermarks::Watermarks;
use crate::options::AofOptions;
use crate::read::owner::read_own;
use crate::read::reader::End;
use crate::read::tail::truncate_after_last_record;

/// An import in progress. If it is dropped before [`finish`](Self::finish), nothing was imported.
#[derive(Debug)]
pub struct Import {
    path: PathBuf,
    draft: PathBuf,
    out: Option<BufWriter<File>>,
    salt: u64,
    sequence: u64,
    record: Vec<u8>,
    /// The end of the last segment, if there is one.
    before: Option<End>,
    /// The GC watermark of the node's log, if it has one.
    gc_watermark: Option<Timestamp>,
    takes_gc_watermarks: bool,
    imported: Imported,
}

/// The result of an import.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Imported {
    /// Records that were added.
    pub records: u64,
    /// Entries that were left out because they are not newer than the GC watermark.
    pub behind_gc_watermark: u64,
    /// GC watermarks that were left out because they are from another node.
    pub gc_watermarks: u64,
    /// The new segment. `None` if there was nothing to add.
    pub segment: Option<PathBuf>,
    /// The length of a torn tail that was truncated.
    pub cut_bytes: u64,
}

impl Import {
    /// Reads the log in the directory of the options and begins a new segment. The directory is created if it does
    /// not exist. GC watermarks are imported only if the node has never run. Otherwise it may hold data that the GC watermark
    /// of another node does not cover.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if the log is damaged, [`LogError::Failed`] if it cannot be read or the segment cannot
    /// be created. The log is unchanged.
    pub fn begin(options: &AofOptions, is_new_node: bool) -> Result<Self, LogError> {
        create_dir(&options.dir)?;
        let files = LogFiles::list(&options.dir)?;
        let mut marks = Watermarks::default();
        let read = read_own(&files, options, |record| marks.raise(&record))?;
        let holds_nothing = read.as_ref().is_none_or(|(replayed, _)| replayed.records == 0);
        let before = read.map(|(_, end)| end);
        let (number, sequence) =
            before.as_ref().map_or((1, 1), |end| (next_segment_number(end), end.next_sequence));
        let header = options.segments().header(FileKind::Segment, number, sequence);
        let path = options.dir.join(file_name(FileKind::Segment, number));
        if path.try_exists().map_err(|error| failed(&path, &error))? {
            let reason = "cannot create the new segment: the file exists";
            return Err(LogError::Failed(format!("{}: {reason}", path.display())));
        }
        let (draft, file) = begin_draft(&path)?;
        let mut import = Self {
            path,
            draft,
            out: Some(BufWriter::new(file)),
            salt: header.salt,
            sequence,
            record: header.encode(),
            before,
            gc_watermark: marks.gc_watermark(),
            takes_gc_watermarks: is_new_node && holds_nothing,
            imported: Imported::default(),
        };
        import.write()?;
        Ok(import)
    }

    /// Adds a record. Skips it if it is not newer than the GC watermark, or if only a new node may import it.
    ///
    /// # Errors
    /// If it cannot be written to disk, or is a flush and the node is not new.
    pub fn add(&mut self, record: &LogRecord) -> Result<(), LogError> {
        let stamp = match record {
            LogRecord::Write(write) => Some(write.entry.version.timestamp),
            LogRecord::Expunged { version, .. } | LogRecord::Restamped { version, .. } => {
                Some(version.timestamp)
            }
            LogRecord::ClockBound(_) | LogRecord::GcWatermark(_) => None,
        };
        if stamp.is_some_and(|stamp| Some(stamp) <= self.gc_watermark) {
            self.imported.behind_gc_watermark += 1;
            return Ok(());
        }
        if matches!(record, LogRecord::GcWatermark(_)) && !self.takes_gc_watermarks {
            self.imported.gc_watermarks += 1;
            return Ok(());
        }
        if let Some(write) =
            record.as_write().filter(|it| it.key.is_internal() && !self.takes_gc_watermarks)
        {
            let reason = "the records contain a flush, which would remove the keys of this node, too; \
                import them into an empty directory, start a node on it, and use `lally export`";
            // The settings of another cluster are left out.
            return InternalKey::flushed_by(write)
                .map_or(Ok(()), |_| Err(LogError::Failed(reason.into())));
        }
        self.record.clear();
        encode(record, self.sequence, self.salt, &mut self.record);
        self.sequence += 1;
        self.imported.records += 1;
        self.write()
    }

    /// Syncs the segment to disk and makes it a part of the log.
    ///
    /// # Errors
    /// If it cannot be written to disk. The log is then unchanged, except that a torn tail may have been truncated.
    /// If only the directory cannot be synced, the segment may exist. Importing the same records again does no harm.
    pub fn finish(mut self) -> Result<Imported, LogError> {
        let draft = self.draft.clone();
        let io_failed = |error: io::Error| failed(&draft, &error);
        let mut imported = std::mem::take(&mut self.imported);
        let Some(out) = self.out.take().filter(|_| imported.records > 0) else {
            return Ok(imported);
        };
        let file = out.into_inner().map_err(|error| io_failed(error.into_error()))?;
        file.sync_all().map_err(io_failed)?;
        if let Some(before) = &self.before {
            // This was the last segment, the only one that may have a torn tail. It is not the last one any more.
            truncate_after_last_record(before)?;
            imported.cut_bytes = before.torn_bytes;
        }
        publish(&self.draft, &self.path)?;
        imported.segment = Some(self.path.clone());
        Ok(imported)
    }

    fn write(&mut self) -> Result<(), LogError> {
        let Some(out) = &mut self.out else { return Ok(()) };
        out.write_all(&self.record).map_err(|error| failed(&self.draft, &error))
    }
}

/// The number of the segment after `last`. Also looks at the number in the file name, because names decide the
/// order, whatever the header says.
fn next_segment_number(last: &End) -> u64 {
    let name: Option<u64> = last.path.file_stem().and_then(|name| name.to_str()?.parse().ok());
    name.unwrap_or_default().max(last.header.number) + 1
}

impl Drop for Import {
    fn drop(&mut self) {
        // After `finish`, the draft has another name. If it remains, it is ignored, and removed at the next start.
        fs::remove_file(&self.draft).ok();
    }
}
