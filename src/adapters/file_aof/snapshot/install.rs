//! Copying another log into place.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use lally_ports::{LogError, LogRecord, Replayed};

use crate::files::files::{FileKind, LogFiles, create, failed};
use crate::files::format::encode;
use crate::options::AofOptions;
use crate::read::reader::read_all;
use crate::read::source::log_dir;

/// Copies the records of the log at `source` into a new log in the empty directory of the options, and syncs it to
/// disk. `source` can be a segment, a snapshot, a directory of them, or a data directory, also of another node. It is
/// not changed. A torn tail is left out.
///
/// # Errors
/// [`LogError::Corrupt`] if the source is damaged or belongs to another cluster, [`LogError::Failed`] if it cannot be
/// read or the copy cannot be written. The directory may then hold a part of the copy.
pub fn install_log(source: &Path, options: &AofOptions) -> Result<Replayed, LogError> {
    let files = files_of(source)?;
    let mut copy = LogCopy::begin(options)?;
    let read = read_all(&files, &options.cluster, |record| copy.add(&record))?;
    copy.finish()?;
    Ok(read.map(|(replayed, _)| replayed).unwrap_or_default())
}

/// The length of the log at `source`, in bytes. It accepts the same paths as [`install_log`].
///
/// # Errors
/// [`LogError::Failed`] if there is no log or it cannot be read.
pub fn log_bytes(source: &Path) -> Result<u64, LogError> {
    let files = files_of(source)?;
    let length = |path: &PathBuf| path.metadata().map(|metadata| metadata.len());
    files.to_read().map(|path| length(path).map_err(|error| failed(path, &error))).sum()
}

fn files_of(source: &Path) -> Result<LogFiles, LogError> {
    let metadata = source.metadata().map_err(|error| failed(source, &error))?;
    if !metadata.is_dir() {
        return Ok(LogFiles::only(source));
    }
    LogFiles::list(&log_dir(source)?)
}

/// A log with one segment that is being written into an empty directory.
pub(crate) struct LogCopy {
    path: PathBuf,
    out: BufWriter<File>,
    salt: u64,
    sequence: u64,
    record: Vec<u8>,
    /// The first write error. Nothing is written after that.
    outcome: io::Result<()>,
}

impl LogCopy {
    pub(crate) fn begin(options: &AofOptions) -> Result<Self, LogError> {
        let header = options.segments().header(FileKind::Segment, 1, 1);
        let open = |draft: &Path| {
            OpenOptions::new().append(true).open(draft).map_err(|error| failed(draft, &error))
        };
        let (path, file) = create(&options.dir, &header, open)?;
        Ok(Self {
            path,
            out: BufWriter::new(file),
            salt: header.salt,
            sequence: header.first_sequence,
            record: Vec::new(),
            outcome: Ok(()),
        })
    }

    pub(crate) fn add(&mut self, record: &LogRecord) {
        if self.outcome.is_ok() {
            self.record.clear();
            encode(record, self.sequence, self.salt, &mut self.record);
            self.sequence += 1;
            self.outcome = self.out.write_all(&self.record);
        }
    }

    /// Whether all writes succeeded so far.
    pub(crate) const fn is_fine(&self) -> bool {
        self.outcome.is_ok()
    }

    /// Syncs the segment to disk and returns its path.
    pub(crate) fn finish(self) -> Result<PathBuf, LogError> {
        let Self { path, out, outcome, .. } = self;
        let finish = || {
            outcome?;
            let file = out.into_inner().map_err(io::IntoInnerError::into_error)?;
            file.sync_all()
        };
        finish().map_err(|error| failed(&path, &error))?;
        Ok(path)
    }
}
