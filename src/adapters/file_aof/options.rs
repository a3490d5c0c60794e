//! `AofOptions`: the directory of a log, its owner, and how it is written.

use std::path::{Path, PathBuf};
use std::time::Duration;

use lally_domain::NodeId;

use crate::append::fsync_policy::FsyncPolicy;
use crate::append::rotation::SegmentDir;

/// Maximum size of the queue, in bytes.
pub const DEFAULT_QUEUE_BYTES: usize = 64 << 20;

/// How long an append waits if the queue is full.
pub const DEFAULT_QUEUE_WAIT: Duration = Duration::from_secs(1);

/// Options for opening a log.
#[derive(Debug, Clone)]
pub struct AofOptions {
    /// The directory of the log files. It is created if it does not exist.
    pub dir: PathBuf,
    /// When acknowledged data is synced to disk.
    pub fsync: FsyncPolicy,
    /// The name of the cluster. A log of another cluster is refused.
    pub cluster: String,
    /// The node that writes the log.
    pub node: NodeId,
    /// Maximum size of the queue, in bytes.
    pub queue_bytes: usize,
    /// How long an append waits if the queue is full.
    pub queue_wait: Duration,
}

impl AofOptions {
    /// The default options for the log in this directory.
    pub fn new(dir: &Path, cluster: &str, node: NodeId) -> Self {
        Self {
            dir: dir.to_owned(),
            fsync: FsyncPolicy::default(),
            cluster: cluster.to_owned(),
            node,
            queue_bytes: DEFAULT_QUEUE_BYTES,
            queue_wait: DEFAULT_QUEUE_WAIT,
        }
    }

    pub(super) fn owner(&self) -> Owner {
        Owner { cluster: self.cluster.clone(), node: self.node }
    }

    pub(super) fn segments(&self) -> SegmentDir {
        SegmentDir { dir: self.dir.clone(), cluster: self.cluster.clone(), node: self.node }
    }
}

/// The owner that a log should have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    /// The name of the cluster.
    pub cluster: String,
    /// The node that writes the log.
    pub node: NodeId,
}
