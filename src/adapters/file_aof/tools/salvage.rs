//! Copies the intact records of a damaged log into a new one.
//!
//! Anything may be missing: a value, a removal, a clock bound, a GC watermark. So the copy ends with two additional
//! records:
//!
//! * a clock bound of the current time, in case one is lost;
//! * a GC watermark of zero, if there was one. A GC watermark says that the node holds everything up to that time. This is no
//!   longer true, and the node would refuse the lost entries when others send them.

use std::ops::ControlFlow;
use std::path::Path;

use lally_domain::Timestamp;
use lally_ports::{LogError, LogRecord};

use crate::files::files::{FileHeader, failed};
use crate::files::watermarks::Watermarks;
use crate::options::{AofOptions, Owner};
use crate::read::source::LogSource;
use crate::read::walk::{DamagedRange, DamagedRanges, WalkStep, walk};
use crate::snapshot::install::LogCopy;

/// The result of a repair.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Salvaged {
    /// Records that were copied.
    pub records: u64,
    /// The damage that was skipped. Empty if the log is intact.
    pub damaged_ranges: DamagedRanges,
    /// Bytes that were skipped.
    pub lost_bytes: u64,
    /// The torn tail, which was left out as well.
    pub torn: Option<DamagedRange>,
}

/// Which log is being repaired. In a copy, a snapshot without a segment after it is not considered damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Salvage {
    /// The node's own log.
    OwnLog,
    /// A copy of a log, such as a backup.
    Copy,
}

/// Copies all valid records of the log at `source` into a new log in the empty directory of the options, and syncs it
/// to disk. `source` can be a file, a directory of files, or a data directory. It is not changed.
///
/// # Errors
/// [`LogError::Corrupt`] if a file is intact but belongs to another cluster, node or format version.
/// [`LogError::Failed`] if the log cannot be read or the copy cannot be written. The directory may then hold a part
/// of the copy.
pub fn salvage_log(
    source: &Path,
    what: Salvage,
    options: &AofOptions,
    now: Timestamp,
) -> Result<Salvaged, LogError> {
    let source = LogSource::open(source)?;
    let owner = options.owner();
    for file in &source.files {
        owner.refuse_foreign(&file.path, &file.file)?;
    }
    let mut copy = LogCopy::begin(options)?;
    let mut salvaged = Salvaged::default();
    let mut marks = Watermarks::default();
    let writer = (what == Salvage::OwnLog).then_some(&owner);
    walk(&source, writer, &mut |step| {
        match step {
            WalkStep::Record(record) => {
                marks.raise(&record);
                salvaged.records += 1;
                copy.add(&record);
            }
            WalkStep::Damage(flaw) => {
                salvaged.lost_bytes += flaw.bytes.end - flaw.bytes.start;
                salvaged.damaged_ranges.note(flaw);
            }
            WalkStep::Torn(flaw) => salvaged.torn = Some(flaw),
            WalkStep::File { .. } => {}
        }
        if copy.is_fine() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    copy.add(&LogRecord::ClockBound(now));
    if marks.gc_watermark().is_some() {
        copy.add(&LogRecord::GcWatermark(Timestamp::ZERO));
    }
    copy.finish()?;
    Ok(salvaged)
}

/// The owner of a log, from the first file with an intact header.
///
/// # Errors
/// [`LogError::Failed`] if there is no log or it cannot be read.
pub fn owner_of(source: &Path) -> Result<Option<Owner>, LogError> {
    for file in LogSource::open(source)?.files {
        let header = FileHeader::read(&file.file).map_err(|error| failed(&file.path, &error))?;
        if let Ok(header) = header {
            return Ok(Some(Owner { cluster: header.cluster, node: header.node }));
        }
    }
    Ok(None)
}

impl Salvaged {
    /// Whether there was anything to repair.
    pub const fn is_damaged(&self) -> bool {
        !self.damaged_ranges.is_empty()
    }
}
