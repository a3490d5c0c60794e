//! `BackupDir`: a backup that is being written into a directory.
//!
//! It is written to a draft file, synced to disk, and read back as a starting node would read it. Only then is it
//! renamed. So a file with the final name is always a complete backup, even after an interruption.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use lally_formats::backup::{RDB_NAME, verify_rdb};
use lally_formats::redis_files::is_from_redis;
use lally_ports::LogError;

use crate::files::disk::is_full;
use crate::files::files::{
    DRAFT, FileHeader, FileKind, LogFiles, draft_of, failed, file_name, publish, sync_dir,
};
use crate::read::reader::{corrupt, read_all};

/// The permissions of a backup. Only the owner has access, because it holds users' data.
const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// How much is written between two syncs, so that the last one is short.
const SYNC_EVERY_BYTES: u64 = 32 << 20;

/// A backup that is being written. If it is dropped before [`finish`](Self::finish), it is removed.
#[derive(Debug)]
pub struct BackupDir {
    dir: PathBuf,
    /// Held for the lock, so that only one backup at a time is written into a directory.
    _lock: File,
    draft: PathBuf,
    file: File,
    bytes: u64,
    unsynced: u64,
    /// Whether the directory was created for this backup.
    is_new: bool,
    is_complete: bool,
}

/// A complete backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupWritten {
    /// The path of the backup file.
    pub path: PathBuf,
    /// The number of records in the backup. For a partitioned cluster, the number of keys.
    pub records: u64,
    /// The length of the backup file.
    pub bytes: u64,
}

/// Why there is no new backup in the directory. Its previous contents are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The directory is not empty.
    #[error("{dir} is not empty; a backup needs a new or empty directory")]
    NotEmpty {
        /// The directory.
        dir: PathBuf,
    },
    /// Another backup is being written into the directory.
    #[error("another backup is being written into {dir}")]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The disk is full.
    #[error("the disk of {dir} is full after {bytes} bytes; nothing was kept")]
    DiskFull {
        /// The directory.
        dir: PathBuf,
        /// How many bytes were written before that.
        bytes: u64,
    },
    /// An I/O error.
    #[error("{path}: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error.
        error: io::Error,
    },
    /// The result could not be read back as a complete backup.
    #[error("the received backup is incomplete or damaged: {0}; nothing was kept")]
    Incomplete(LogError),
}

impl BackupDir {
    /// Begins a backup in this directory. It is created if it does not exist, and must be empty otherwise. Drafts of
    /// interrupted backups are ignored.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn create(dir: &Path) -> Result<Self, BackupError> {
        let refused = |error| io_error(dir, error);
        let is_new = !dir.exists();
        DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir).map_err(refused)?;
        let lock = File::open(dir).map_err(refused)?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => {
                return Err(BackupError::InUse { dir: dir.to_owned() });
            }
            // The file system may not support locks on directories.
            Ok(()) | Err(TryLockError::Error(_)) => {}
        }
        let is_draft = |path: &Path| path.extension().is_some_and(|ending| ending == DRAFT);
        for file in fs::read_dir(dir).map_err(refused)? {
            if !is_draft(&file.map_err(refused)?.path()) {
                return Err(BackupError::NotEmpty { dir: dir.to_owned() });
            }
        }
        let draft = draft_of(&Self::file_in(dir));
        let mut open = File::options();
        open.create(true).truncate(true).read(true).write(true).mode(FILE_MODE);
        let file = open.open(&draft).map_err(|error| io_error(&draft, error))?;
        let (bytes, unsynced, is_complete) = (0, 0, false);
        let dir = dir.to_owned();
        Ok(Self { dir, _lock: lock, draft, file, bytes, unsynced, is_new, is_complete })
    }

    /// The file that a complete backup of a log has in its directory.
    pub fn file_in(dir: &Path) -> PathBuf {
        dir.join(file_name(FileKind::Snapshot, 1))
    }

    /// Writes the next piece.
    ///
    /// # Errors
    /// [`BackupError::DiskFull`] or [`BackupError::Io`]. The backup cannot be continued then.
    pub fn write(&mut self, piece: &[u8]) -> Result<(), BackupError> {
        let written = self.file.write_all(piece);
        written.map_err(|error| self.failed(error))?;
        self.bytes += piece.len() as u64;
        self.unsynced += piece.len() as u64;
        if self.unsynced >= SYNC_EVERY_BYTES {
            self.unsynced = 0;
            self.file.sync_data().map_err(|error| self.failed(error))?;
        }
        Ok(())
    }

    /// Syncs the backup to disk, verifies it, and gives it its final name.
    ///
    /// # Errors
    /// [`BackupError`]. The backup is removed then.
    pub fn finish(mut self) -> Result<BackupWritten, BackupError> {
        self.file.sync_all().map_err(|error| self.failed(error))?;
        let (records, path) = if is_from_redis(&self.draft) {
            self.file.rewind().map_err(|error| self.failed(error))?;
            let keys =
                verify_rdb(&self.file).map_err(|it| corrupt(&self.draft, 0, &it.to_string()));
            (keys, self.dir.join(RDB_NAME))
        } else {
            (self.verify(), Self::file_in(&self.dir))
        };
        let records = records.map_err(BackupError::Incomplete)?;
        publish(&self.draft, &path).map_err(|unmade| match LogError::from(unmade) {
            LogError::DiskFull => {
                BackupError::DiskFull { dir: self.dir.clone(), bytes: self.bytes }
            }
            other => io_error(&path, io::Error::other(other.to_string())),
        })?;
        self.is_complete = true;
        if self.is_new {
            let parent = self.dir.parent().filter(|parent| !parent.as_os_str().is_empty());
            // If the parent is not readable, it needs no sync here.
            sync_dir(parent.unwrap_or(Path::new("."))).ok();
        }
        Ok(BackupWritten { path, records, bytes: self.bytes })
    }

    /// Reads the backup like a start would. The cluster name is taken from its header.
    fn verify(&self) -> Result<u64, LogError> {
        let draft = &self.draft;
        let header = FileHeader::read(&self.file).map_err(|error| failed(draft, &error))?;
        let header = header.map_err(|error| corrupt(draft, 0, &error.to_string()))?;
        if header.kind != FileKind::Snapshot {
            return Err(corrupt(draft, 0, "this is a log segment, not a snapshot"));
        }
        let files = LogFiles { snapshot: Some(self.draft.clone()), ..LogFiles::default() };
        let read = read_all(&files, &header.cluster, |_| {})?;
        Ok(read.map(|(replayed, _)| replayed.records).unwrap_or_default())
    }

    fn failed(&self, error: io::Error) -> BackupError {
        if is_full(&error) {
            return BackupError::DiskFull { dir: self.dir.clone(), bytes: self.bytes };
        }
        io_error(&self.draft, error)
    }
}

impl Drop for BackupDir {
    fn drop(&mut self) {
        if !self.is_complete {
            // If the draft remains, it is ignored because of its name.
            fs::remove_file(&self.draft).ok();
            if self.is_new {
                fs::remove_dir(&self.dir).ok();
            }
        }
    }
}

fn io_error(path: &Path, error: io::Error) -> BackupError {
    BackupError::Io { path: path.to_owned(), error }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::format::{encode, encode_end};
    use lally_domain::{NodeId, Timestamp};
    use lally_ports::LogRecord;

    fn backup(records: u64) -> Vec<u8> {
        let header = FileHeader {
            kind: FileKind::Snapshot,
            number: 1,
            node: NodeId::new(1),
            first_sequence: 1,
            salt: 7,
            cluster: "lally".into(),
        };
        let mut bytes = header.encode();
        for number in 1..=records {
            let bound = LogRecord::ClockBound(Timestamp::from_nanos(number));
            encode(&bound, number, header.salt, &mut bytes);
        }
        encode_end(records, records + 1, header.salt, &mut bytes);
        bytes
    }

    fn names(dir: &Path) -> Vec<String> {
        let files = fs::read_dir(dir).unwrap();
        files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn complete_backup_is_published_and_truncated_one_is_removed() {
        let temp = tempfile::tempdir().unwrap();
        let bytes = backup(3);
        for length in 0..=bytes.len() {
            let dir = temp.path().join(format!("a/{length}"));
            let mut backup = BackupDir::create(&dir).unwrap();
            for piece in bytes[..length].chunks(10) {
                backup.write(piece).unwrap();
            }
            let finished = backup.finish();
            if length < bytes.len() {
                assert!(matches!(finished, Err(BackupError::Incomplete(_))), "{length}");
                assert!(!dir.exists());
            } else {
                let written = finished.unwrap();
                assert_eq!((written.records, written.bytes), (3, bytes.len() as u64));
                assert_eq!(fs::read(&written.path).unwrap(), bytes);
                assert_eq!(LogFiles::list(&dir).unwrap().snapshot, Some(written.path));
            }
        }
    }

    #[test]
    fn non_empty_directory_is_rejected_but_leftover_draft_is_ignored() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("b");
        let draft = dir.join("0000000000000001.snap.new");
        fs::create_dir(&dir).unwrap();
        fs::write(&draft, "half a backup").unwrap();
        let first = BackupDir::create(&dir).unwrap();
        assert!(matches!(BackupDir::create(&dir), Err(BackupError::InUse { .. })));
        drop(first);
        assert_eq!(names(&dir), [""; 0]);
        let mut written = BackupDir::create(&dir).unwrap();
        written.write(&backup(1)).unwrap();
        let path = written.finish().unwrap().path;
        let refused = BackupDir::create(&dir).unwrap_err();
        assert!(matches!(refused, BackupError::NotEmpty { .. }), "{refused}");
        assert_eq!(fs::read(path).unwrap(), backup(1));
    }

    #[test]
    fn data_that_is_not_a_snapshot_is_rejected() {
        let temp = tempfile::tempdir().unwrap();
        let mut segment = backup(1);
        segment[..8].copy_from_slice(b"LALLYLOG");
        for bytes in [b"<html>".as_slice(), &segment, &[backup(1), vec![0]].concat()] {
            let mut written = BackupDir::create(&temp.path().join("c")).unwrap();
            written.write(bytes).unwrap();
            assert!(matches!(written.finish(), Err(BackupError::Incomplete(_))));
        }
    }
}
