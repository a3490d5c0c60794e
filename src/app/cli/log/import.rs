//! `lally log import`: imports records into the log of a node that is not running.
//!
//! Writes over HTTP to a running node get new versions. An import keeps the versions. So an imported record never
//! replaces a newer one, and an imported dump restores exactly what was dumped. The import writes a separate
//! segment of the log. The next start merges it like any other, and the other nodes get the data through
//! anti-entropy.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;
use std::time::Duration;

use lally_adapters::clock::SystemClock;
use lally_adapters::data_dir::{DataDir, mark_incomplete};
use lally_adapters::json_metadata::JsonMetadata;
use lally_config::Config;
use lally_daemon::RunError;
use lally_domain::{LocalData, NodeId, Phase, Timestamp};
use lally_engine::Identity;
use lally_file_aof::{AofOptions, Import, Imported};
use lally_formats::record_lines;
use lally_formats::record_lines::MAX_LINE_BYTES;
use lally_ports::{Clock, LogError, LogRecord, MetadataStore};

use crate::command_error::CommandError;

/// Extra tolerance for future timestamps. Clock bounds are ahead of the clock, and the dump may come from a
/// machine whose clock is ahead.
const SLACK: Duration = Duration::from_secs(1);

/// Imports a file completely, or not at all.
pub(crate) async fn import(
    file: &Path,
    node: &Config,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    let lines = open(file)?;
    let dir = claim(&node.data_dir)?;
    let metadata = JsonMetadata::new(&dir.metadata_path());
    let known = metadata.load().await?;
    let identity = Identity::load(&metadata, &node.cluster_name, NodeId::new(rand::random())).await;
    let identity = identity.map_err(RunError::from)?;
    let lost_its_log = !dir.has_log()?
        && known
            .as_ref()
            .is_some_and(|metadata| matches!(metadata.phase, Phase::Joined | Phase::Left));
    let options = AofOptions::new(&dir.log_dir(), &node.cluster_name, identity.id());
    let mut import = Import::begin(&options, known.is_none())?;
    let now = SystemClock.now();
    let slack = node.max_clock_drift + SLACK;
    let latest = now.plus_nanos(u64::try_from(slack.as_nanos()).unwrap_or(u64::MAX));
    read(lines, file, |line| {
        let record = record_lines::decode(line)?;
        refuse_future(&record, latest)?;
        Ok(import.add(&record))
    })?;
    if lost_its_log {
        // With only these records, the node would seem to have everything it had.
        mark_incomplete(&options.dir)?;
    }
    if known.is_none() {
        // The log belongs to this node, which has not been started yet.
        identity.claim(&metadata, LocalData::None).await.map_err(RunError::from)?;
    }
    report(&import.finish()?, &dir, out)?;
    Ok(())
}

fn report(imported: &Imported, dir: &DataDir, out: &mut (dyn Write + Send)) -> io::Result<()> {
    let Imported { records, behind_gc_watermark, gc_watermarks, segment, cut_bytes } = imported;
    match segment {
        Some(segment) => writeln!(out, "{records} records imported into {}", segment.display())?,
        None => writeln!(out, "no records imported into {}", dir.log_dir().display())?,
    }
    if *behind_gc_watermark > 0 {
        writeln!(
            out,
            "{behind_gc_watermark} records skipped: not newer than the GC watermark of this node"
        )?;
    }
    if *gc_watermarks > 0 {
        writeln!(out, "{gc_watermarks} GC watermarks skipped: they belong to another node")?;
    }
    if *cut_bytes > 0 {
        writeln!(out, "truncated a torn tail of {cut_bytes} bytes in the log")?;
    }
    Ok(())
}

fn open(file: &Path) -> Result<Box<dyn BufRead + Send>, CommandError> {
    if file == Path::new("-") {
        return Ok(Box::new(BufReader::new(io::stdin())));
    }
    let refused = |error: io::Error| {
        RunError::Usage(format!(
            "{}: {error}; expected a file with the output of 'lally log dump'",
            file.display()
        ))
    };
    let opened = File::open(file).map_err(refused)?;
    if opened.metadata().map_err(refused)?.is_dir() {
        return Err(refused(io::ErrorKind::IsADirectory.into()).into());
    }
    Ok(Box::new(BufReader::new(opened)))
}

/// Opens the data directory, which must exist. A missing directory is taken for a typo, not for a new node.
fn claim(path: &Path) -> Result<DataDir, CommandError> {
    if path.is_dir() {
        return Ok(DataDir::open(path)?);
    }
    Err(RunError::Usage(format!(
        "{}: no such directory; expected the data directory of a stopped node (--data-dir), or an empty directory for a new node",
        path.display()
    ))
    .into())
}

/// Calls `take` for every line that is not blank. An invalid line aborts the import, and its number is reported.
fn read(
    mut lines: Box<dyn BufRead + Send>,
    file: &Path,
    mut take: impl FnMut(&[u8]) -> Result<Result<(), LogError>, String>,
) -> Result<(), CommandError> {
    let (mut line, mut number) = (Vec::new(), 0_u64);
    let refused = |number: u64, reason: String| {
        let file = file.display();
        RunError::Usage(format!("{file}, line {number}: {reason}; nothing was imported"))
    };
    loop {
        line.clear();
        number += 1;
        let mut bounded = lines.by_ref().take(MAX_LINE_BYTES + 1);
        let read = bounded
            .read_until(b'\n', &mut line)
            .map_err(|error| refused(number, error.to_string()))?;
        if read == 0 {
            return Ok(());
        }
        if read as u64 > MAX_LINE_BYTES {
            return Err(refused(number, format!("longer than {MAX_LINE_BYTES} bytes")).into());
        }
        if line.trim_ascii().is_empty() {
            continue;
        }
        take(&line).map_err(|reason| refused(number, reason))??;
    }
}

/// Rejects a record with a timestamp after `latest`.
/// It would make its key unchangeable, and the node's clock wrong.
fn refuse_future(record: &LogRecord, latest: Timestamp) -> Result<(), String> {
    let stamp = match record {
        LogRecord::Write(write) => write.entry.version.timestamp,
        LogRecord::ClockBound(stamp) | LogRecord::GcWatermark(stamp) => *stamp,
        LogRecord::Expunged { version, .. } => version.timestamp,
        // Its previous timestamp does not matter any more.
        LogRecord::Restamped { timestamp, .. } => *timestamp,
    };
    if stamp <= latest {
        return Ok(());
    }
    let ahead = Duration::from_nanos(stamp.nanos_after(latest)).as_secs();
    Err(format!(
        "the timestamp is in the future, by {ahead} s more than max_clock_drift allows; check the clock of this machine"
    ))
}
