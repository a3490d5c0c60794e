//! `lally log repair`: replaces a damaged log with one that has the intact records.
//!
//! The original is renamed, never changed. The log of a node is replaced in the same way as by
//! `--replay-log`, so after a crash the next start finishes the work. The same step marks the log as
//! incomplete. The node has lost records that it had acknowledged, so it joins again like a node that has
//! lost all its data.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use lally_adapters::clock::SystemClock;
use lally_adapters::data_dir::{
    DataDir, data_dir_of, mark_incomplete, remove_dir, set_aside, sync_dir,
};
use lally_daemon::{RunError, refuse_missing};
use lally_file_aof::{AofOptions, Owner, Salvage, Salvaged, owner_of, salvage_log};
use lally_ports::Clock;

use crate::command_error::CommandError;

use super::check::{and_more, owner_in, place};

/// Repairs the log at this path, if it is damaged.
pub(crate) async fn repair(path: &Path, out: &mut (dyn Write + Send)) -> Result<(), CommandError> {
    refuse_missing(path, "")?;
    match data_dir_of(path)? {
        Some(dir) if path.is_dir() => repair_own(&dir, out).await,
        Some(dir) => Err(usage(&format!(
            "{}: this is one file of a node's log; repair the whole log: lally log repair {}",
            path.display(),
            dir.display()
        ))),
        None => repair_copy(path, out),
    }
}

/// Repairs the log in a data directory.
async fn repair_own(dir: &Path, out: &mut (dyn Write + Send)) -> Result<(), CommandError> {
    let locked = DataDir::open(dir)?;
    let log = locked.log_dir();
    let known = owner_in(dir).await?;
    let owner = known.map_or_else(|| owner_or_refuse(&log), Ok)?;
    let draft = locked.stage_log()?;
    let salvaged = match salvage(&log, Salvage::OwnLog, &draft, &owner) {
        Ok(salvaged) if salvaged.is_damaged() => salvaged,
        nothing_to_do => {
            locked.discard_staged_log()?;
            return Ok(intact(&log, &nothing_to_do?, out)?);
        }
    };
    mark_incomplete(&draft)?;
    let Some(aside) = locked.swap_in_staged_log(SystemClock.now())? else { return Ok(()) };
    report(&salvaged, &log, &aside, out)?;
    writeln!(out, "The node rejoins its cluster before it counts toward quorums.")?;
    Ok(())
}

/// Repairs a log that is not in a data directory: a copy, or one that was moved aside.
fn repair_copy(path: &Path, out: &mut (dyn Write + Send)) -> Result<(), CommandError> {
    let owner = owner_or_refuse(path)?;
    // A repaired snapshot becomes a segment.
    let target = if path.is_dir() { path.to_owned() } else { path.with_extension("log") };
    if target != path && target.exists() {
        return Err(usage(&format!(
            "{}: the repaired file would be {}, which exists already; move it away",
            path.display(),
            target.display()
        )));
    }
    let draft = beside(path, ".draft");
    remove_dir(&draft)?;
    fs::create_dir(&draft).map_err(|error| io_failed(&draft, &error))?;
    let salvaged = match salvage(path, Salvage::Copy, &draft, &owner) {
        Ok(salvaged) if salvaged.is_damaged() => salvaged,
        nothing_to_do => {
            remove_dir(&draft)?;
            return Ok(intact(path, &nothing_to_do?, out)?);
        }
    };
    let aside = set_aside(path, SystemClock.now())?;
    let (from, to) = if aside.is_dir() {
        (draft.clone(), path.to_owned())
    } else {
        (draft.join("0000000000000001.log"), target)
    };
    fs::rename(&from, &to).map_err(|error| io_failed(&to, &error))?;
    remove_dir(&draft)?;
    sync_dir(to.parent().unwrap_or(Path::new(".")))?;
    report(&salvaged, &to, &aside, out)?;
    writeln!(out, "To start a node on it: lally --replay-log {}", to.display())?;
    Ok(())
}

fn salvage(
    log: &Path,
    what: Salvage,
    draft: &Path,
    owner: &Owner,
) -> Result<Salvaged, CommandError> {
    let options = AofOptions::new(draft, &owner.cluster, owner.node);
    Ok(salvage_log(log, what, &options, SystemClock.now())?)
}

fn owner_or_refuse(log: &Path) -> Result<Owner, CommandError> {
    owner_of(log)?.ok_or_else(|| {
        let log = log.display();
        RunError::Damaged(format!(
            "{log}: no file of this log has an intact header, so nothing can be repaired"
        ))
        .into()
    })
}

fn intact(log: &Path, salvaged: &Salvaged, out: &mut (dyn Write + Send)) -> io::Result<()> {
    writeln!(out, "{}: nothing is damaged; nothing was changed", log.display())?;
    match &salvaged.torn {
        Some(range) => writeln!(out, "The next start truncates a torn tail {}.", place(range)),
        None => Ok(()),
    }
}

fn report(
    salvaged: &Salvaged,
    log: &Path,
    aside: &Path,
    out: &mut (dyn Write + Send),
) -> io::Result<()> {
    let Salvaged { records, lost_bytes, .. } = salvaged;
    writeln!(out, "{}: {records} records kept, {lost_bytes} bytes skipped:", log.display())?;
    for range in salvaged.damaged_ranges.listed.iter().chain(&salvaged.torn) {
        let name = range.file.file_name().unwrap_or_default().display();
        writeln!(out, "  {name} {}", place(range))?;
    }
    and_more(&salvaged.damaged_ranges, out)?;
    writeln!(out, "The original log was moved to {}", aside.display())
}

/// The path with this suffix after its name.
fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn io_failed(path: &Path, error: &io::Error) -> CommandError {
    RunError::Command(format!("{}: {error}", path.display())).into()
}

fn usage(message: &str) -> CommandError {
    RunError::Usage(message.to_owned()).into()
}
