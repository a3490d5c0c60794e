//! `lally backup`: backs up a running node, into a directory or to standard output.

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use lally_config::ConfigInputs;
use lally_daemon::RunError;
use lally_domain::PARTITIONS;
use lally_file_aof::{BackupDir, BackupError, BackupWritten};
use lally_formats::backup::RDB_NAME;
use lally_http::{Download, DownloadError, Remote};
use tokio::task::JoinError;
use tokio::time::Instant;

use crate::command_error::{CommandError, interrupted};
use crate::remote::{ADDR_HELP, Login, address};

/// How often a long backup reports its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The arguments of `lally backup`.
#[derive(Debug, Args)]
#[command(after_help = "\
To restore a backup, start a node with 'lally --replay-log DIR'. In a partitioned cluster, \
the backup has the keys of all nodes: restore it with 'lally import DIR'.

Examples:
  lally backup /backup/monday
  lally backup /backup/monday --from db-2.internal:3000
  lally backup - | gzip > monday.snap.gz

Exit codes: 0 the backup is complete; 1 the backup failed, and nothing is left of it; 2 DIR is not \
empty.

See also: docs/backup.md")]
pub struct BackupArgs {
    /// Target directory, which must be empty or not exist; '-' is standard output.
    dir: PathBuf,
    #[arg(long, value_name = "HOST:PORT", value_parser = address, help = ADDR_HELP)]
    from: Option<String>,
    #[command(flatten)]
    login: Login,
}

impl BackupArgs {
    fn node(&self, inputs: &ConfigInputs) -> Result<Remote, RunError> {
        self.login.remote(self.from.as_ref(), "from", inputs)
    }
}

/// Backs up a node and reports the result. Progress goes to stderr. An interrupt ends the backup.
///
/// If it ends early, nothing is left that could be mistaken for a backup.
pub(crate) async fn backup(
    plan: &BackupArgs,
    inputs: &ConfigInputs,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    let (dir, from) = (&plan.dir, &plan.node(inputs)?);
    let began = Instant::now();
    if dir == Path::new("-") {
        let bytes = tokio::select! {
            piped = pipe(from, out) => piped?,
            () = interrupted() => return Err(no_backup("interrupted").into()),
        };
        let took = began.elapsed().as_secs_f64();
        writeln!(io::stderr(), "complete: {bytes} bytes, {took:.1} s").ok();
        return Ok(());
    }
    let BackupWritten { path, records, bytes } = tokio::select! {
        written = fetch(dir, from) => written?,
        () = interrupted() => return Err(no_backup("interrupted").into()),
    };
    let unit = if path.ends_with(RDB_NAME) {
        format!("keys of all {PARTITIONS} partitions")
    } else {
        "records".to_owned()
    };
    let (path, took) = (path.display(), began.elapsed().as_secs_f64());
    writeln!(out, "{path}: complete: {records} {unit}, {bytes} bytes, {took:.1} s")?;
    Ok(())
}

/// Writes the backup to `out`. Returns the number of bytes. Only the exit code says whether the backup is complete.
async fn pipe(from: &Remote, out: &mut (dyn Write + Send)) -> Result<u64, CommandError> {
    if io::stdout().is_terminal() {
        let message = "a backup is binary and is not written to a terminal; redirect it, as in \
                       'lally backup - > lally.snap'";
        return Err(RunError::Usage(message.to_owned()).into());
    }
    let mut node = Download::begin(from).await.map_err(failed)?;
    let mut shown = BackupProgress::of(&node);
    while let Some(piece) = node.next().await.map_err(failed)? {
        out.write_all(&piece)?;
        shown.show(piece.len());
    }
    out.flush()?;
    Ok(shown.bytes)
}

async fn fetch(dir: &Path, from: &Remote) -> Result<BackupWritten, RunError> {
    let dir = dir.to_owned();
    // Create the directory before contacting the node.
    let mut into = run_blocking(move || BackupDir::create(&dir)).await?.map_err(refused)?;
    let mut node = Download::begin(from).await.map_err(failed)?;
    let mut shown = BackupProgress::of(&node);
    while let Some(piece) = node.next().await.map_err(failed)? {
        let length = piece.len();
        let written = run_blocking(move || into.write(&piece).map(|()| into)).await?;
        into = written.map_err(refused)?;
        shown.show(length);
    }
    run_blocking(move || into.finish()).await?.map_err(refused)
}

/// Runs blocking work on another thread, so that it does not stall the network.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RunError> {
    let ended = |error: JoinError| no_backup(error);
    tokio::task::spawn_blocking(work).await.map_err(ended)
}

fn refused(error: BackupError) -> RunError {
    match error {
        BackupError::NotEmpty { .. } => RunError::Usage(error.to_string()),
        other => no_backup(other),
    }
}

fn failed(error: DownloadError) -> RunError {
    no_backup(error)
}

fn no_backup(reason: impl std::fmt::Display) -> RunError {
    RunError::Command(format!("backup failed: {reason}"))
}

/// The progress of a backup.
struct BackupProgress {
    bytes: u64,
    expected: Option<u64>,
    next: Instant,
}

impl BackupProgress {
    fn of(node: &Download) -> Self {
        Self { bytes: 0, expected: node.expected_bytes(), next: Instant::now() + PROGRESS_INTERVAL }
    }

    /// Counts the next piece, and reports the progress from time to time.
    fn show(&mut self, piece: usize) {
        self.bytes += piece as u64;
        if Instant::now() < self.next {
            return;
        }
        self.next = Instant::now() + PROGRESS_INTERVAL;
        let (bytes, mut progress) = (self.bytes, io::stderr());
        let said = match self.expected {
            Some(expected) => {
                // The expected length is approximate, and the end is still to come.
                let percent = (bytes * 100 / expected.max(1)).min(99);
                writeln!(progress, "{percent} %: {bytes} of about {expected} bytes")
            }
            None => writeln!(progress, "{bytes} bytes"),
        };
        // If the terminal is gone, the backup continues.
        said.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, CommandLine};
    use clap::Parser;

    fn read(args: &[&str]) -> Result<(BackupArgs, ConfigInputs), clap::Error> {
        let args = ["lally", "backup"].iter().chain(args);
        let CommandLine { flags, command } = CommandLine::try_parse_from(args)?;
        let Some(Command::Backup(plan)) = command else { panic!("{command:?}") };
        Ok((plan, ConfigInputs::new(flags, [])))
    }

    #[test]
    fn backup_uses_given_or_configured_node() {
        for (args, expected) in [
            (&["d"][..], "127.0.0.1:3000"),
            (&["--from", "[::1]:3000", "d"], "[::1]:3000"),
            (&["d", "--http-port", "1"], "127.0.0.1:1"),
        ] {
            let (plan, inputs) = read(args).unwrap();
            assert_eq!(plan.dir, Path::new("d"));
            assert_eq!(plan.node(&inputs).unwrap().addr(), expected);
        }
        for wrong in [&[][..], &["d", "e"], &["d", "--from", "here"], &["d", "--data-dir", "x"]] {
            assert!(read(wrong).is_err(), "{wrong:?}");
        }
    }
}
