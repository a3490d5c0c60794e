//! Checks that a log belongs to this node.
//!
//! The log of another node can end up in the data directory if somebody copies it there, or if `node.json` is lost.
//! It would count as everything that this node has acknowledged. So it is refused, like a damaged log. Use
//! `--replay-log` to take over another node's log.

use std::fs::File;
use std::path::Path;

use lally_domain::NodeId;
use lally_ports::{LogError, LogRecord, Replayed};

use crate::files::files::{
    FileHeader, FileKind, HeaderError, LogFiles, failed, of_another_cluster,
};
use crate::options::{AofOptions, Owner};

use super::reader::{End, corrupt, read_all};

/// Reads the log in the directory of the options like a start does, without changing anything.
///
/// # Errors
/// [`LogError::Corrupt`] if a node would refuse to start with it, [`LogError::Failed`] if it cannot be read.
pub fn verify_log(
    options: &AofOptions,
    visit: impl FnMut(LogRecord),
) -> Result<Replayed, LogError> {
    let files = LogFiles::list(&options.dir)?;
    let read = read_own(&files, options, visit)?;
    Ok(read.map(|(replayed, _)| replayed).unwrap_or_default())
}

/// Reads these files, which must belong to this node. `None` if there are none.
pub(crate) fn read_own(
    files: &LogFiles,
    options: &AofOptions,
    visit: impl FnMut(LogRecord),
) -> Result<Option<(Replayed, End)>, LogError> {
    refuse_foreign(files, options)?;
    let read = read_all(files, &options.cluster, visit)?;
    match read {
        Some((_, end)) if end.header.kind == FileKind::Snapshot => {
            Err(end.corrupt("the segment that follows this snapshot is missing"))
        }
        read => Ok(read),
    }
}

/// Checks that this node wrote the log in the directory of the options, as far as its headers are readable. This is
/// called before anything is written.
///
/// # Errors
/// [`LogError::Corrupt`] if another node wrote it, [`LogError::Failed`] if it cannot be read.
pub fn refuse_foreign_log(options: &AofOptions) -> Result<(), LogError> {
    refuse_foreign(&LogFiles::list(&options.dir)?, options)
}

/// Checks that no file of the log has the format of another release. Such a file is intact, and must not be treated
/// as damaged.
///
/// # Errors
/// [`LogError::Corrupt`] if there is one, [`LogError::Failed`] if the log cannot be read.
pub fn refuse_other_version(options: &AofOptions) -> Result<(), LogError> {
    LogFiles::list(&options.dir)?.to_read().try_for_each(|path| {
        let header = File::open(path).and_then(|file| FileHeader::read(&file));
        match header.map_err(|error| failed(path, &error))? {
            Err(error @ HeaderError::Version(_)) => Err(corrupt(path, 0, &error.to_string())),
            _ => Ok(()),
        }
    })
}

fn refuse_foreign(files: &LogFiles, options: &AofOptions) -> Result<(), LogError> {
    let owner = options.owner();
    files.to_read().try_for_each(|path| {
        let file = File::open(path).map_err(|error| failed(path, &error))?;
        owner.refuse_foreign(path, &file)
    })
}

impl Owner {
    /// The reason why a file with this header does not belong to this owner. `None` if it does.
    pub(crate) fn refuses(&self, header: &FileHeader) -> Option<String> {
        let Self { cluster, node } = self;
        if *cluster != header.cluster {
            return Some(of_another_cluster(&header.cluster, cluster));
        }
        (*node != header.node).then(|| of_another_node(header.node, *node))
    }

    /// Refuses an intact file of another owner, which must be neither applied nor skipped as lost. If the header is
    /// damaged, this returns no error. The caller deals with that later.
    pub(crate) fn refuse_foreign(&self, path: &Path, file: &File) -> Result<(), LogError> {
        let header = FileHeader::read(file).map_err(|error| failed(path, &error))?;
        let reason = match header {
            Ok(header) => self.refuses(&header),
            Err(error @ HeaderError::Version(_)) => Some(error.to_string()),
            Err(_) => None,
        };
        reason.map_or(Ok(()), |reason| Err(corrupt(path, 0, &reason)))
    }
}

fn of_another_node(theirs: NodeId, ours: NodeId) -> String {
    format!(
        "it was written by node {theirs}, but this is node {ours}; to use it anyway, start with --replay-log and its directory"
    )
}
