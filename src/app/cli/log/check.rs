//! `lally log check`: reports what log files contain, and what is wrong with them.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use lally_adapters::data_dir::{data_dir_of, metadata_path};
use lally_adapters::json_metadata::JsonMetadata;
use lally_daemon::{RunError, refuse_missing};
use lally_file_aof::{DamagedRange, DamagedRanges, FileReport, Owner, check_log};
use lally_ports::MetadataStore;

use crate::command_error::CommandError;

/// Reports on every file. If one is damaged, the command ends with an error.
pub(crate) async fn check(
    paths: &[PathBuf],
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    let (mut files, mut damaged) = (0_u64, 0_u64);
    for path in paths {
        refuse_missing(path, "")?;
        let owner = owner_in(path).await?;
        for report in check_log(path, owner.as_ref())? {
            files += 1;
            damaged += u64::from(report.is_damaged());
            print(&report, out)?;
        }
    }
    if damaged > 0 {
        return Err(RunError::Damaged(format!(
            "damaged: {damaged} of {files} files; keep the intact records with `lally log repair`, or start the node with --recover-from-peers to get the data from the other nodes"
        ))
        .into());
    }
    Ok(())
}

/// The owner of a log, if the log is in a data directory.
pub(crate) async fn owner_in(path: &Path) -> Result<Option<Owner>, CommandError> {
    let Some(dir) = data_dir_of(path)? else { return Ok(None) };
    let metadata = JsonMetadata::new(&metadata_path(&dir)).load().await?;
    Ok(metadata.map(|metadata| Owner { cluster: metadata.cluster, node: metadata.id }))
}

fn print(report: &FileReport, out: &mut (dyn Write + Send)) -> io::Result<()> {
    let FileReport { path, kind, records, bytes, .. } = report;
    let verdict = if report.is_damaged() {
        "damaged".to_owned()
    } else if let Some(DamagedRange { bytes, .. }) = &report.torn {
        let (length, offset) = (bytes.end - bytes.start, bytes.start);
        format!(
            "torn tail of {length} bytes at byte offset {offset}, which the next start truncates"
        )
    } else {
        "intact".to_owned()
    };
    writeln!(out, "{}: {kind}, {records} records, {bytes} bytes: {verdict}", path.display())?;
    for range in &report.damaged_ranges.listed {
        writeln!(out, "  {}", place(range))?;
    }
    and_more(&report.damaged_ranges, out)?;
    if report.is_damaged() {
        writeln!(out, "  {} of the records are after the first damage", report.records_behind)?;
    }
    Ok(())
}

/// Prints how many more damaged ranges there are than those listed.
pub(crate) fn and_more(damaged: &DamagedRanges, out: &mut (dyn Write + Send)) -> io::Result<()> {
    match damaged.more {
        0 => Ok(()),
        more => writeln!(out, "  and {more} more places"),
    }
}

/// Where a file is damaged, and how.
pub(crate) fn place(range: &DamagedRange) -> String {
    let DamagedRange { bytes, reason, .. } = range;
    let length = bytes.end - bytes.start;
    if length == 0 {
        return format!("at byte offset {}: {reason}", bytes.start);
    }
    format!("at byte offset {}, {length} bytes: {reason}", bytes.start)
}
