//! Opens and locks the data directory of a node, and prepares its log as configured.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lally_adapters::clock::SystemClock;
use lally_adapters::data_dir::DataDir;
use lally_adapters::json_metadata::JsonMetadata;
use lally_adapters::json_quarantine::JsonQuarantine;
use lally_config::{Config, Fsync};
use lally_domain::{LocalData, NodeId, Start};
use lally_engine::Identity;
use lally_file_aof::{
    AofOptions, FileAof, FsyncPolicy, Salvage, Salvaged, free_bytes, install_log, log_bytes,
    refuse_foreign_log, refuse_other_version, salvage_log, verify_log,
};
use lally_ports::{Clock, LogError, NodeMetadata, OpLog};

use crate::adapters::CustomLog;
use crate::errors::{RunError, refuse_missing};

/// The data directory of a running node.
pub(crate) struct Storage {
    /// The data directory. It also holds the directory lock.
    dir: DataDir,
    pub(crate) log: Arc<dyn OpLog>,
    pub(crate) metadata_file: Arc<JsonMetadata>,
    pub(crate) quarantine: Arc<JsonQuarantine>,
    /// The identity of this node.
    pub(crate) metadata: NodeMetadata,
    /// How the node starts.
    pub(crate) start: Start,
}

impl Storage {
    /// Locks the data directory. Moves the log aside or replaces it, if the configuration says so.
    ///
    /// Everything that can be refused is checked before the node's own files change. Examples are metadata of
    /// another cluster, and a log to replay that is not readable.
    pub(crate) async fn open(config: &Config, custom: Option<CustomLog>) -> Result<Self, RunError> {
        // An error in the configuration is reported before anything is changed.
        if let Some(path) = &config.replay_log {
            refuse_missing(path, "replay_log: ")?;
        }
        let dir = DataDir::open(&config.data_dir)?;
        let metadata_file = Arc::new(JsonMetadata::new(&dir.metadata_path()));
        let new_id = NodeId::new(rand::random());
        let identity = Identity::load(metadata_file.as_ref(), &config.cluster_name, new_id).await?;
        let options = aof_options(config, &dir, identity.id());
        let knows_others = !config.seed_node.is_empty() || identity.knows_peers();
        let change = if custom.is_some() {
            refuse_log_files(config, &dir)?;
            LogChange::Keep
        } else {
            LogChange::prepare(config, &dir, &options, knows_others).await?
        };
        let data = custom.as_ref().map_or(change.local_data(), |custom| custom.data);
        let (metadata, last_phase) = identity.claim(metadata_file.as_ref(), data).await?;
        change.apply(&dir)?;
        let start = Start::decide(last_phase, data, knows_others);
        let log = match custom {
            Some(custom) => custom.log,
            None => Arc::new(FileAof::open(options)?),
        };
        let quarantine = Arc::new(JsonQuarantine::new(&dir.quarantine_dir()));
        Ok(Self { dir, log, metadata_file, quarantine, metadata, start })
    }

    /// The file with the last IP addresses of nodes.
    pub(crate) fn addresses_path(&self) -> PathBuf {
        self.dir.addresses_path()
    }

    /// The free space for the log files, in bytes. `None` if there are none, or if the file system does not report it.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        free_bytes(&self.dir.log_dir())
    }

    /// The directory where changes wait for the webhook with this name.
    pub(crate) fn outbox_dir(&self, webhook: &str) -> PathBuf {
        self.dir.outbox_dir().join(webhook)
    }
}

/// Refuses what a node with a custom log would silently ignore.
fn refuse_log_files(config: &Config, dir: &DataDir) -> Result<(), RunError> {
    if config.fresh || config.replay_log.is_some() || config.recover_from_peers {
        return Err(RunError::Usage(
            "fresh, replay_log and recover_from_peers need the built-in log, but this program has its own; start it without them".into(),
        ));
    }
    if dir.has_log()? {
        return Err(RunError::Usage(format!(
            "data_dir: {} has a log that this program would not read, because it has its own; choose another --data-dir",
            dir.log_dir().display()
        )));
    }
    Ok(())
}

fn aof_options(config: &Config, dir: &DataDir, node: NodeId) -> AofOptions {
    let fsync = match config.fsync {
        Fsync::Always => FsyncPolicy::Always,
        Fsync::EverySec => FsyncPolicy::EverySec,
        Fsync::Never => FsyncPolicy::Never,
    };
    let queue_bytes = config.max_log_queue;
    let options = AofOptions::new(&dir.log_dir(), &config.cluster_name, node);
    AofOptions { fsync, queue_bytes, ..options }
}

/// What happens to the log before the node starts.
enum LogChange {
    /// The log stays as it is.
    Keep,
    /// There is no log, though the node may have had one. The disk may have been replaced.
    Missing,
    /// The log stays as it is, but records are missing because it was repaired.
    Incomplete,
    /// The log is moved aside, and replaced by a staged copy of its intact records.
    Salvaged,
    /// The log is moved aside.
    SetAside,
    /// The log is moved aside, and replaced by the staged log.
    SwapIn,
}

impl LogChange {
    /// Decides what happens to the log. A log to replay, which may be the current log, is first copied completely
    /// into the staging directory.
    async fn prepare(
        config: &Config,
        dir: &DataDir,
        options: &AofOptions,
        knows_others: bool,
    ) -> Result<Self, RunError> {
        let Some(source) = &config.replay_log else {
            if config.fresh {
                return Ok(Self::SetAside);
            }
            return match dir.has_log()? {
                false => Ok(Self::Missing),
                true if config.recover_from_peers => {
                    Self::recover(dir, options, knows_others).await
                }
                true => {
                    refuse_foreign_log(options)?;
                    Self::keep(dir)
                }
            };
        };
        if dir.is_staged(source) {
            return Err(RunError::Usage(format!(
                "replay_log: {}: this directory is a staging area that is emptied first; move the log elsewhere",
                source.display()
            )));
        }
        refuse_without_space(source, &dir.staging_disk())?;
        let staged = AofOptions { dir: dir.stage_log()?, ..options.clone() };
        let from = source.clone();
        match run_blocking(move || install_log(&from, &staged)).await {
            Ok(read) => {
                let source = source.display();
                tracing::info!(%source, records = read.records, "replay log read");
                Ok(Self::SwapIn)
            }
            Err(error) => {
                dir.discard_staged_log()?;
                Err(error.into())
            }
        }
    }

    fn keep(dir: &DataDir) -> Result<Self, RunError> {
        Ok(if dir.log_is_incomplete()? { Self::Incomplete } else { Self::Keep })
    }

    /// Verifies the whole log before the startup replay, because its state must be known before anything is saved.
    /// All intact records of a damaged log are kept, because the peers may have lost their logs, too.
    async fn recover(
        dir: &DataDir,
        options: &AofOptions,
        knows_others: bool,
    ) -> Result<Self, RunError> {
        refuse_other_version(options)?;
        let own = options.clone();
        match run_blocking(move || verify_log(&own, drop)).await {
            Ok(_) => Self::keep(dir),
            Err(damage @ LogError::Corrupt { .. }) if knows_others => {
                tracing::warn!(%damage, "log damaged, recovering from the other nodes");
                Self::salvage(dir, options).await
            }
            Err(damage @ LogError::Corrupt { .. }) => Err(RunError::Usage(format!(
                "recover_from_peers: {damage}; this node knows no other node to recover from. Add --seed-node with the address of a node, or check the damage with `lally log check {}`. Nothing was changed",
                dir.log_dir().display()
            ))),
            Err(error) => Err(error.into()),
        }
    }

    /// Stages the intact records. If that is not possible, the log is only moved aside.
    async fn salvage(dir: &DataDir, options: &AofOptions) -> Result<Self, RunError> {
        let (log, staged) =
            (dir.log_dir(), AofOptions { dir: dir.stage_log()?, ..options.clone() });
        let salvaging = move || salvage_log(&log, Salvage::OwnLog, &staged, SystemClock.now());
        match run_blocking(salvaging).await {
            Ok(Salvaged { records, lost_bytes, .. }) => {
                tracing::info!(records, lost_bytes, "intact log records kept");
                Ok(Self::Salvaged)
            }
            // It belongs to another node, or there is no space for a second log.
            Err(error) => {
                tracing::warn!(%error, "no log records kept");
                dir.discard_staged_log()?;
                Ok(Self::SetAside)
            }
        }
    }

    const fn local_data(&self) -> LocalData {
        match self {
            Self::Keep => LocalData::All,
            Self::Incomplete | Self::Salvaged => LocalData::Incomplete,
            Self::Missing | Self::SetAside => LocalData::None,
            Self::SwapIn => LocalData::Replaced,
        }
    }

    fn apply(self, dir: &DataDir) -> Result<(), RunError> {
        let now = SystemClock.now();
        let aside = match self {
            Self::Keep => None,
            Self::Missing | Self::Incomplete => {
                dir.unmark_log()?;
                None
            }
            Self::SetAside => dir.set_log_aside(now)?,
            Self::Salvaged | Self::SwapIn => dir.swap_in_staged_log(now)?,
        };
        if let Some(aside) = aside {
            tracing::info!(to = %aside.display(), "old log moved aside");
        }
        Ok(())
    }
}

/// Reads a log on another thread than the one that waits for signals.
async fn run_blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, LogError> + Send + 'static,
) -> Result<T, LogError> {
    let reading = tokio::task::spawn_blocking(read).await;
    reading.unwrap_or_else(|error| Err(LogError::Failed(error.to_string())))
}

/// Refuses a log to replay if there is no space for a copy. It is copied before it replaces anything.
fn refuse_without_space(source: &Path, staging_disk: &Path) -> Result<(), RunError> {
    let needed = log_bytes(source)?;
    match free_bytes(staging_disk) {
        Some(free) if free < needed => {
            let (source, dir) = (source.display(), staging_disk.display());
            Err(RunError::DataDir(format!(
                "replay_log: not enough disk space: {source} has {needed} bytes, and {dir} has {free} bytes free; nothing was changed"
            )))
        }
        _ => Ok(()),
    }
}
