//! Reads all files of a log and continues past damage. Checking, dumping and repairing a log are based on it.

use std::io;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};

use lally_ports::{LogError, LogRecord};

use crate::files::files::{FileHeader, FileKind, HeaderError, failed, kind_of, of_another_cluster};
use crate::options::Owner;

use super::reader::corrupt;
use super::scan::{Found, Scan};
use super::source::{LogSource, SourceFile};

/// A damaged range of bytes in a log file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedRange {
    /// The file.
    pub file: PathBuf,
    /// The damaged bytes. Empty if a record or a file is missing there.
    pub bytes: Range<u64>,
    /// What is wrong.
    pub reason: String,
}

/// How many damaged ranges are listed. The others are only counted.
const LISTED: usize = 100;

/// The damaged ranges of a log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DamagedRanges {
    /// The first damaged ranges, in order.
    pub listed: Vec<DamagedRange>,
    /// The number of damaged ranges that are not listed.
    pub more: u64,
}

impl DamagedRanges {
    /// Whether no damage was found.
    pub const fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    pub(crate) fn note(&mut self, flaw: DamagedRange) {
        if self.listed.len() < LISTED {
            self.listed.push(flaw);
        } else {
            self.more += 1;
        }
    }
}

impl DamagedRange {
    /// The error that a replay reports for this damage.
    pub(crate) fn corrupt(&self) -> LogError {
        corrupt(&self.file, self.bytes.start, &self.reason)
    }
}

/// What a walk finds.
#[derive(Debug)]
pub(crate) enum WalkStep<'a> {
    /// The beginning of a file.
    File { path: &'a Path, kind: FileKind, bytes: u64 },
    /// A record in the current file.
    Record(LogRecord),
    /// Damage.
    Damage(DamagedRange),
    /// The rest of an interrupted write, at the end of the log.
    Torn(DamagedRange),
}

/// State that spans all files.
struct Walk<'a> {
    is_whole: bool,
    owner: Option<&'a Owner>,
    /// The cluster in the first readable header.
    cluster: Option<String>,
    /// The expected first sequence of the next file.
    next_sequence: Option<u64>,
    visit: &'a mut dyn FnMut(WalkStep<'_>) -> ControlFlow<()>,
}

/// Walks over a log until the visitor stops. If the log is read as a whole, the files must be consecutive. They must
/// belong to `owner` or, without one, to the same cluster.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn walk(
    source: &LogSource,
    owner: Option<&Owner>,
    visit: &mut dyn FnMut(WalkStep<'_>) -> ControlFlow<()>,
) -> Result<(), LogError> {
    let mut walk =
        Walk { is_whole: source.is_whole, owner, cluster: None, next_sequence: Some(1), visit };
    let last = source.files.len().saturating_sub(1);
    for (at, file) in source.files.iter().enumerate() {
        let read = walk.file(file, at == last).map_err(|error| failed(&file.path, &error))?;
        if read.is_break() {
            return Ok(());
        }
    }
    Ok(())
}

impl Walk<'_> {
    fn file(&mut self, source: &SourceFile, is_last: bool) -> io::Result<ControlFlow<()>> {
        let SourceFile { path, file, length } = source;
        let header = FileHeader::read(file)?;
        let kind = match &header {
            Ok(header) => header.kind,
            Err(_) => kind_of(path).unwrap_or(FileKind::Segment),
        };
        if (self.visit)(WalkStep::File { path, kind, bytes: *length }).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        let mut scan = match header {
            Ok(header) => {
                if let Some(reason) = self.wrong(&header)
                    && self.damage(path, 0..0, reason).is_break()
                {
                    return Ok(ControlFlow::Break(()));
                }
                Scan::new(file, *length, &header)
            }
            Err(reason @ HeaderError::Version(_)) => {
                // Records of another format could be misread.
                self.next_sequence = None;
                return Ok(self.damage(path, 0..*length, reason.to_string()));
            }
            Err(reason) => {
                let (scan, damage) = Scan::without_header(file, *length, kind, reason)?;
                if self.found(path, damage, is_last).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                scan
            }
        };
        while let Some(found) = scan.next()? {
            if self.found(path, found, is_last).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        if kind == FileKind::Segment {
            self.next_sequence = scan.next_sequence();
        } else if is_last && self.is_whole && self.owner.is_some() {
            // If no node writes to the log, a snapshot may be all there is, as in a backup.
            let reason = "the segment that follows this snapshot is missing".to_owned();
            return Ok(self.damage(path, *length..*length, reason));
        }
        Ok(ControlFlow::Continue(()))
    }

    /// The reason why an intact header does not fit at this point of the log. `None` if it fits.
    fn wrong(&mut self, header: &FileHeader) -> Option<String> {
        let cluster = self.cluster.get_or_insert_with(|| header.cluster.clone());
        let reason = if let Some(reason) = self.owner.and_then(|owner| owner.refuses(header)) {
            Some(reason)
        } else if *cluster != header.cluster {
            Some(of_another_cluster(&header.cluster, cluster))
        } else if header.kind == FileKind::Segment
            && self.is_whole
            && self.next_sequence.is_some_and(|next| next != header.first_sequence)
        {
            Some("the file before this one is missing or incomplete".to_owned())
        } else {
            None
        };
        if header.kind == FileKind::Snapshot {
            self.next_sequence = Some(header.first_sequence);
        }
        reason
    }

    fn found(&mut self, path: &Path, found: Found, is_last: bool) -> ControlFlow<()> {
        match found {
            Found::Record(record) => (self.visit)(WalkStep::Record(record)),
            Found::Damage { bytes, reason } => self.damage(path, bytes, reason),
            Found::Torn { bytes } if is_last => {
                let reason = "left by an interrupted write".to_owned();
                (self.visit)(WalkStep::Torn(DamagedRange { file: path.to_owned(), bytes, reason }))
            }
            Found::Torn { bytes } => {
                let reason = "unreadable, although later segments follow".to_owned();
                self.damage(path, bytes, reason)
            }
        }
    }

    fn damage(&mut self, path: &Path, bytes: Range<u64>, reason: String) -> ControlFlow<()> {
        (self.visit)(WalkStep::Damage(DamagedRange { file: path.to_owned(), bytes, reason }))
    }
}
