//! Passes the records of a log to a visitor, one by one.

use std::ops::ControlFlow;
use std::path::Path;

use lally_ports::{LogError, LogRecord};

use crate::read::source::LogSource;
use crate::read::walk::{DamagedRange, WalkStep, walk};

/// Passes the records of a log to the visitor in order, until it stops. `path` can be a file, a directory of files,
/// or a data directory. Only one record is in memory at a time. Nothing is changed, and the node may be running.
/// Returns the torn tail, if there is one.
///
/// # Errors
/// [`LogError::Corrupt`] at the first damage, after everything before it was passed on. [`LogError::Failed`] if there
/// is no log or it cannot be read.
pub fn dump_log(
    path: &Path,
    visit: &mut dyn FnMut(LogRecord) -> ControlFlow<()>,
) -> Result<Option<DamagedRange>, LogError> {
    let source = LogSource::open(path)?;
    let (mut torn, mut damage) = (None, None);
    walk(&source, None, &mut |step| match step {
        WalkStep::File { .. } => ControlFlow::Continue(()),
        WalkStep::Record(record) => visit(record),
        WalkStep::Torn(flaw) => {
            torn = Some(flaw);
            ControlFlow::Continue(())
        }
        WalkStep::Damage(flaw) => {
            damage = Some(flaw);
            ControlFlow::Break(())
        }
    })?;
    damage.map_or(Ok(torn), |flaw| Err(flaw.corrupt()))
}
