//! `Schedule`: makes backups at an interval, and removes old ones.
//!
//! Each is a directory named after its node and its time. So the schedule survives a restart, and nodes can share a directory.

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use lally_clients::stats::metrics::{BackupTimes, Metrics};
use lally_config::Config;
use lally_domain::NodeId;
use lally_file_aof::BackupDir;
use lally_formats::backup;
use lally_ports::ClientApi;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// How often the schedule checks the clock. `RETRY_AFTER` is the longest delay after a failed backup.
const TICK: Duration = Duration::from_millis(250);
const RETRY_AFTER: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(super) struct Schedule {
    dir: PathBuf,
    node: NodeId,
    interval: Duration,
    keep: usize,
}

impl Schedule {
    /// The configured backup schedule. `None` without `backup_dir`.
    pub(super) fn of(config: &Config, node: NodeId) -> Option<Self> {
        let dir = config.backup_dir.clone()?;
        Some(Self { dir, node, interval: config.backup_interval, keep: config.backup_keep })
    }

    /// Makes backups on schedule, and never returns. Dropping the future discards an incomplete backup.
    pub(super) async fn run(self, api: Arc<dyn ClientApi>, metrics: Arc<Metrics>) {
        let (this, started) = (self.clone(), Timestamp::now());
        let found = spawn_blocking(move || this.backups()).await.unwrap_or_default();
        let mut last =
            found.iter().rfind(|(at, path)| *at <= started && is_complete(path)).map(|(at, _)| *at);
        loop {
            let now = Timestamp::now();
            *metrics.backups.lock() =
                Some(BackupTimes { interval: self.interval, last: last.unwrap_or(started) });
            if api.readiness().is_ok()
                && last.is_none_or(|last| now.duration_since(last).unsigned_abs() >= self.interval)
            {
                match self.make(api.as_ref(), now).await {
                    Ok(()) => last = Some(now),
                    Err(error) => {
                        tracing::error!(%error, dir = %self.dir.display(), "scheduled backup failed");
                        sleep(self.interval.min(RETRY_AFTER)).await;
                    }
                }
            } else {
                sleep(TICK).await;
            }
        }
    }

    async fn make(
        &self,
        api: &dyn ClientApi,
        now: Timestamp,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let (this, path) =
            (self.clone(), self.dir.join(format!("{}-{}", now.strftime(TIME_FORMAT), self.node)));
        let (mut pieces, newest) = (backup::begin(api).await?, path.clone());
        let mut into = spawn_blocking(move || BackupDir::create(&path)).await??;
        while let Some(piece) = pieces.next().await? {
            into = spawn_blocking(move || into.write(&piece).map(|()| into)).await??;
        }
        drop(pieces);
        let written =
            spawn_blocking(move || into.finish().inspect(|_| this.prune(&newest))).await??;
        tracing::info!(path = %written.path.display(), bytes = written.bytes, "scheduled backup complete");
        Ok(())
    }

    /// The backups of this node, the oldest first. A crash leaves one that is not complete.
    fn backups(&self) -> Vec<(Timestamp, PathBuf)> {
        let time_of = |name: &str| name.strip_suffix(&format!("-{}", self.node))?.parse().ok();
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut found: Vec<_> = entries
            .filter_map(|it| Some((time_of(it.file_name().to_str()?)?, it.path())))
            .collect();
        found.sort();
        found
    }

    /// Deletes old and incomplete backups. Always keeps `newest`, even if the clock has gone back.
    fn prune(&self, newest: &Path) {
        let mut room = 1..self.keep;
        for (_, path) in self.backups().into_iter().rev().filter(|(_, path)| path != newest) {
            if !(is_complete(&path) && room.next().is_some())
                && let Err(error) = fs::remove_dir_all(&path)
            {
                tracing::warn!(%error, path = %path.display(), "old backup not removed");
            }
        }
    }
}

fn is_complete(dir: &Path) -> bool {
    BackupDir::file_in(dir).exists() || dir.join(backup::RDB_NAME).exists()
}
