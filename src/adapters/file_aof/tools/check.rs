//! Reports the contents and the damage of each file of a log.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use lally_ports::LogError;

use crate::options::Owner;
use crate::read::source::LogSource;
use crate::read::walk::{DamagedRange, DamagedRanges, WalkStep, walk};

/// The result of checking one log file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileReport {
    /// The file.
    pub path: PathBuf,
    /// `segment` or `snapshot`.
    pub kind: &'static str,
    /// The number of valid records.
    pub records: u64,
    /// The number of valid records after the first damage.
    pub records_behind: u64,
    /// The length of the file.
    pub bytes: u64,
    /// The torn tail, if there is one.
    pub torn: Option<DamagedRange>,
    /// The damaged ranges of the file.
    pub damaged_ranges: DamagedRanges,
}

/// Reads a log like a replay does, but continues after damage. `path` can be a file, a directory of files, or a data
/// directory. Nothing is changed, and the node may be running.
///
/// # Errors
/// [`LogError::Failed`] if there is no log or it cannot be read.
pub fn check_log(path: &Path, owner: Option<&Owner>) -> Result<Vec<FileReport>, LogError> {
    let source = LogSource::open(path)?;
    let mut reports: Vec<FileReport> = Vec::new();
    walk(&source, owner, &mut |step| {
        match step {
            WalkStep::File { path, kind, bytes } => reports.push(FileReport {
                path: path.to_owned(),
                kind: kind.name(),
                records: 0,
                records_behind: 0,
                bytes,
                torn: None,
                damaged_ranges: DamagedRanges::default(),
            }),
            step => {
                if let Some(report) = reports.last_mut() {
                    report.note(step);
                }
            }
        }
        ControlFlow::Continue(())
    })?;
    Ok(reports)
}

impl FileReport {
    /// Whether the file is damaged, so that a node would refuse to start with it.
    pub const fn is_damaged(&self) -> bool {
        !self.damaged_ranges.is_empty()
    }

    fn note(&mut self, step: WalkStep<'_>) {
        match step {
            WalkStep::Record(_) => {
                self.records += 1;
                self.records_behind += u64::from(self.is_damaged());
            }
            WalkStep::Damage(flaw) => self.damaged_ranges.note(flaw),
            WalkStep::Torn(flaw) => self.torn = Some(flaw),
            WalkStep::File { .. } => {}
        }
    }
}
