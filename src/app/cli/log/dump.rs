//! `lally log dump`: prints the records of logs as lines of JSON.

use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::PathBuf;

use lally_daemon::refuse_missing;
use lally_file_aof::dump_log;
use lally_formats::record_lines;

use crate::command_error::CommandError;

/// Prints the records of these logs. Only one record is in memory at a time.
pub(crate) fn dump(paths: &[PathBuf], out: &mut (dyn Write + Send)) -> Result<(), CommandError> {
    let mut line = Vec::new();
    for path in paths {
        refuse_missing(path, "")?;
        let mut outcome: io::Result<()> = Ok(());
        let dumped = dump_log(path, &mut |record| {
            line.clear();
            record_lines::encode(&record, &mut line);
            outcome = out.write_all(&line);
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        outcome?;
        dumped?;
    }
    Ok(())
}
