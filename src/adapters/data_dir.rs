//! `DataDir`: the directory with everything that a node keeps across restarts.
//!
//! ```text
//! LOCK            locked while a node uses the directory
//! node.json       the node's identity, and the peers that it knows
//! addresses.json  the last known IP addresses of peers that advertise DNS names
//! outbox/         changes that wait for webhooks, in a directory for each
//! quarantine/     entries that were removed from the store, never deleted by Lally
//! log/            the log; a file INCOMPLETE in it means that records are missing
//! log.bak-<time>  logs that were set aside, never deleted by Lally
//! log.draft/      a log that is being written; after a crash it is useless
//! log.new/        a complete log that is about to replace the present one
//! ```
//!
//! If `log` is a mount point or a link, the last three are inside it: see `fixed_log`.

mod files;
mod fixed_log;

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use files::{exists, failed, names_in};
pub use files::{remove_dir, set_aside, sync_dir};
use lally_domain::Timestamp;

/// The permissions of the directory. Only the owner has access, because it holds users' data.
const MODE: u32 = 0o700;

const DRAFT: &str = "log.draft";
const STAGED: &str = "log.new";

/// The marker file of a log from which some of the node's records are missing.
const INCOMPLETE: &str = "INCOMPLETE";
const INCOMPLETE_TEXT: &str = "\
Records are missing from this log. At its next start the node rejoins its cluster before it counts
toward quorums, and removes this file. See docs/operations.md.
";

/// A data directory. It stays locked until this is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Held for the lock. The system releases it when the process ends.
    _lock: File,
}

/// Why a data directory cannot be used. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process has locked the directory.
    #[error(
        "the data directory {path} is in use by another process; stop it, or choose another --data-dir"
    )]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The directory is a log or a backup, not a data directory.
    #[error(
        "{path} is a log or a backup, not a data directory; to start from it, use a separate data directory: --data-dir PATH --replay-log {path}"
    )]
    NotOne {
        /// The directory.
        path: PathBuf,
    },
    /// The directory belongs to another user, who could not read files written by root.
    #[error(
        "the data directory {path} belongs to the user {uid}, who cannot read files written by root; run this as that user: sudo -u '#{uid}' lally ..."
    )]
    OfAnotherUser {
        /// The directory.
        path: PathBuf,
        /// The id of the user.
        uid: u32,
    },
    /// An I/O error.
    #[error("data directory: {path}: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error.
        error: io::Error,
    },
}

impl DataDir {
    /// Opens and locks the directory. Creates it if it does not exist. From then on, only the owner has access to
    /// files that this process creates.
    ///
    /// # Errors
    /// [`DataDirError`].
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        if !exists(&path.join("LOCK"))? && is_log(path)? {
            // A node would start here without data, as a new node.
            return Err(DataDirError::NotOne { path: path.to_owned() });
        }
        rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
        let builder = &mut DirBuilder::new();
        let created = builder.recursive(true).mode(MODE).create(path);
        created.map_err(|error| failed(path, error))?;
        // The directory's own name must also survive a power cut.
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = parent.unwrap_or(Path::new("."));
        // If the parent is not readable, it was not created here and needs no sync. Some file systems report that
        // they cannot sync directories. All other errors count.
        if let Ok(dir) = File::open(parent)
            && let Err(error) = dir.sync_all()
            && !matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported)
        {
            return Err(failed(parent, error));
        }
        let lock_path = path.join("LOCK");
        if let Some(uid) = foreign_owner(path, &lock_path) {
            return Err(DataDirError::OfAnotherUser { path: path.to_owned(), uid });
        }
        let mut open = File::options();
        open.create(true).truncate(false).write(true);
        let lock = open.open(&lock_path).map_err(|error| failed(&lock_path, error))?;
        match lock.try_lock() {
            Ok(()) => {
                let dir = Self { path: path.to_owned(), _lock: lock };
                dir.finish_swap()?;
                dir.sync()?;
                Ok(dir)
            }
            Err(TryLockError::WouldBlock) => Err(DataDirError::InUse { path: path.to_owned() }),
            Err(TryLockError::Error(error)) => Err(failed(&lock_path, error)),
        }
    }

    /// The directory of the log.
    pub fn log_dir(&self) -> PathBuf {
        self.path.join("log")
    }

    /// Whether there is a log, that is, a directory with at least one log file.
    ///
    /// # Errors
    /// [`DataDirError`] if this cannot be determined. A log that is not readable right now is not lost.
    pub fn has_log(&self) -> Result<bool, DataDirError> {
        let names = names_in(&self.log_dir())?;
        let has_ending = |name: &String| {
            Path::new(name).extension().is_some_and(|ending| ending == "log" || ending == "snap")
        };
        Ok(names.iter().any(has_ending))
    }

    /// Whether the log was marked with [`mark_incomplete`].
    ///
    /// # Errors
    /// [`DataDirError`] if this cannot be determined. An incomplete log must not be taken for a complete one.
    pub fn log_is_incomplete(&self) -> Result<bool, DataDirError> {
        exists(&self.log_dir().join(INCOMPLETE))
    }

    /// Removes the marker of an incomplete log. Call this only after the need to rejoin is persisted elsewhere.
    ///
    /// # Errors
    /// [`DataDirError`].
    pub fn unmark_log(&self) -> Result<(), DataDirError> {
        let mark = self.log_dir().join(INCOMPLETE);
        match fs::remove_file(&mark) {
            Ok(()) => sync_dir(&self.log_dir()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(failed(&mark, error)),
        }
    }

    /// The path of the node's metadata.
    pub fn metadata_path(&self) -> PathBuf {
        metadata_path(&self.path)
    }

    /// The file with the last known IP addresses of peers that advertise DNS names.
    pub fn addresses_path(&self) -> PathBuf {
        self.path.join("addresses.json")
    }

    /// The directory for quarantined entries, which were removed from the store.
    pub fn quarantine_dir(&self) -> PathBuf {
        self.path.join("quarantine")
    }

    /// The directory for changes that wait for webhooks.
    pub fn outbox_dir(&self) -> PathBuf {
        self.path.join("outbox")
    }

    /// Creates an empty directory for a log that will replace the present one.
    ///
    /// # Errors
    /// [`DataDirError`].
    pub fn stage_log(&self) -> Result<PathBuf, DataDirError> {
        self.discard_staged_log()?;
        let [draft, _] = self.staging();
        DirBuilder::new().mode(MODE).create(&draft).map_err(|error| failed(&draft, error))?;
        Ok(draft)
    }

    /// Removes a staged log, if there is one.
    ///
    /// # Errors
    /// [`DataDirError`].
    pub fn discard_staged_log(&self) -> Result<(), DataDirError> {
        self.staging().iter().try_for_each(|staged| remove_dir(staged))
    }

    /// Two directories on the same disk as the log: one for a staged log that is being written, and one for a
    /// complete one.
    fn staging(&self) -> [PathBuf; 2] {
        let log = self.log_dir();
        if fixed_log::is_fixed(&log) {
            return [fixed_log::DRAFT, fixed_log::STAGED].map(|name| log.join(name));
        }
        [DRAFT, STAGED].map(|name| self.path.join(name))
    }

    /// A directory on the disk that needs space for a staged log.
    pub fn staging_disk(&self) -> PathBuf {
        let log = self.log_dir();
        if fixed_log::is_fixed(&log) { log } else { self.path.clone() }
    }

    /// Whether a path is inside a staged log, which the next staging removes.
    pub fn is_staged(&self, path: &Path) -> bool {
        let Ok(path) = path.canonicalize() else { return false };
        self.staging().iter().any(|dir| dir.canonicalize().is_ok_and(|dir| path.starts_with(dir)))
    }

    /// Replaces the log by the staged one, which must be complete and on disk. Returns the directory to which the old
    /// log was moved. If a crash interrupts this, [`open`](Self::open) finishes it.
    ///
    /// # Errors
    /// [`DataDirError`]. The old log may have been moved already.
    pub fn swap_in_staged_log(&self, now: Timestamp) -> Result<Option<PathBuf>, DataDirError> {
        let [draft, staged] = self.staging();
        fs::rename(draft, &staged).map_err(|error| failed(&staged, error))?;
        sync_dir(staged.parent().unwrap_or(&self.path))?;
        let aside = self.set_log_aside(now)?;
        self.finish_swap()?;
        Ok(aside)
    }

    /// Finishes a swap that was interrupted. If there is a staged log but no present one, the staged log takes its
    /// place. If there are both, the swap had not begun. The staged log is then removed, so that it cannot replace
    /// newer data later.
    fn finish_swap(&self) -> Result<(), DataDirError> {
        let (staged, log) = (self.path.join(STAGED), self.log_dir());
        if log.is_symlink() && !exists(&log)? {
            let error = io::Error::other("this link leads nowhere; is its disk mounted?");
            return Err(failed(&log, error));
        }
        if exists(&log)? && fixed_log::is_fixed(&log) {
            return fixed_log::finish(&log);
        }
        match (exists(&log)?, exists(&staged)?) {
            (_, false) => return Ok(()),
            (false, true) => fs::rename(&staged, &log).map_err(|error| failed(&log, error))?,
            (true, true) => remove_dir(&staged)?,
        }
        self.sync()
    }

    /// Moves the log aside, to a name with the time. Returns the new path, or `None` if there is no log.
    ///
    /// # Errors
    /// [`DataDirError`].
    pub fn set_log_aside(&self, now: Timestamp) -> Result<Option<PathBuf>, DataDirError> {
        let log = self.log_dir();
        if !exists(&log)? {
            return Ok(None);
        }
        if fixed_log::is_fixed(&log) {
            return fixed_log::replace(&log, now);
        }
        set_aside(&log, now).map(Some)
    }

    fn sync(&self) -> Result<(), DataDirError> {
        sync_dir(&self.path)
    }
}

/// The path of the metadata in a data directory.
pub fn metadata_path(dir: &Path) -> PathBuf {
    dir.join("node.json")
}

/// The data directory that a log belongs to. `log` can be the data directory itself, the directory of the log, or a
/// file in it.
///
/// # Errors
/// [`DataDirError`] if this cannot be determined. The log of a node must not be taken for a copy.
pub fn data_dir_of(log: &Path) -> Result<Option<PathBuf>, DataDirError> {
    let own = log.join("log");
    if log.is_dir() && exists(&own)? && own.is_dir() {
        return Ok(Some(log.to_owned()));
    }
    // Checks the path as given and with links resolved, since a log may be on a disk of its own.
    let called = std::path::absolute(log).map_err(|error| failed(log, error))?;
    let real = log.canonicalize().map_err(|error| failed(log, error))?;
    // A directory is the log itself, or one that was set aside. A file is inside the log.
    let levels = if log.is_dir() { 1 } else { 2 };
    let places = [&called, &real].into_iter().flat_map(|log| log.ancestors().take(levels));
    for log in places.filter(|log| log.ends_with("log")) {
        let Some(dir) = log.parent() else { continue };
        if exists(&dir.join("LOCK"))? || exists(&metadata_path(dir))? {
            return Ok(Some(dir.to_owned()));
        }
    }
    Ok(None)
}

/// Durably marks a log that is being written as incomplete: some of the node's records are missing from it.
///
/// # Errors
/// [`DataDirError`].
pub fn mark_incomplete(log: &Path) -> Result<(), DataDirError> {
    let mark = log.join(INCOMPLETE);
    let written = File::create(&mark).and_then(|mut file| {
        file.write_all(INCOMPLETE_TEXT.as_bytes())?;
        file.sync_all()
    });
    written.map_err(|error| failed(&mark, error))?;
    sync_dir(log)
}

/// The owner of the lock file, if this process runs as root and would create files that this user does not own. Some
/// file systems assign all new files to one user.
fn foreign_owner(dir: &Path, lock: &Path) -> Option<u32> {
    let owner = lock.metadata().ok()?.uid();
    if owner == 0 || !rustix::process::geteuid().is_root() {
        return None;
    }
    let probe = dir.join("OWNER");
    let made = File::create(&probe).and_then(|file| file.metadata());
    fs::remove_file(&probe).ok();
    made.ok().filter(|made| made.uid() != owner).map(|_| owner)
}

/// Whether the directory has files that are named like those of a log or a backup.
fn is_log(dir: &Path) -> Result<bool, DataDirError> {
    let is_numbered = |name: &str| name.len() == 16 && name.bytes().all(|b| b.is_ascii_digit());
    for name in names_in(dir)? {
        let (stem, ending) = name.split_once('.').unwrap_or_default();
        if is_numbered(stem) && matches!(ending, "log" | "snap") {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    const NOW: Timestamp = Timestamp::from_nanos(1_795_519_800_000_000_000);

    #[test]
    fn directory_is_created_with_owner_only_access() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("a/b");
        let _dir = DataDir::open(&path).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn backup_is_rejected_as_data_directory_and_left_unchanged() {
        let temp = tempfile::tempdir().unwrap();
        for name in ["0000000000000001.snap", "0000000000000001.log"] {
            let dir = temp.path().join(name.replace('.', "-"));
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join(name), "").unwrap();
            let refused = DataDir::open(&dir).unwrap_err();
            assert!(refused.to_string().contains("--replay-log"), "{refused}");
            let names = fs::read_dir(&dir).unwrap().map(|f| f.unwrap().file_name());
            assert_eq!(names.collect::<Vec<_>>(), [name]);
        }
    }

    #[test]
    fn second_open_fails_while_directory_is_locked() {
        let temp = tempfile::tempdir().unwrap();
        let first = DataDir::open(temp.path()).unwrap();
        let refused = DataDir::open(temp.path()).unwrap_err();
        assert!(refused.to_string().contains("--data-dir"), "{refused}");
        drop(first);
        DataDir::open(temp.path()).unwrap();
    }

    #[test]
    fn setting_log_aside_twice_in_one_second_keeps_both() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::open(temp.path()).unwrap();
        assert_eq!(dir.set_log_aside(NOW).unwrap(), None);
        for contents in ["one", "two"] {
            fs::create_dir(dir.log_dir()).unwrap();
            fs::write(dir.log_dir().join("x"), contents).unwrap();
            let aside = dir.set_log_aside(NOW).unwrap().unwrap();
            assert!(aside.file_name().unwrap().to_str().unwrap().starts_with("log.bak-2026"));
            assert_eq!(fs::read_to_string(aside.join("x")).unwrap(), contents);
            assert!(!dir.log_dir().exists());
        }
    }

    #[test]
    fn interrupted_swap_is_finished_at_next_start() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::open(temp.path()).unwrap();
        fs::create_dir(dir.log_dir()).unwrap();
        fs::write(dir.log_dir().join("old.log"), "").unwrap();
        fs::write(dir.stage_log().unwrap().join("new.log"), "").unwrap();
        // The state if a crash interrupts the swap: the new log is complete, and the old one was set aside.
        fs::rename(temp.path().join(DRAFT), temp.path().join(STAGED)).unwrap();
        dir.set_log_aside(NOW).unwrap();
        assert!(!dir.has_log().unwrap());
        drop(dir);
        let dir = DataDir::open(temp.path()).unwrap();
        assert!(dir.has_log().unwrap() && dir.log_dir().join("new.log").exists());
    }

    /// A leftover staged log would bring back removed keys if the current log is lost later.
    #[test]
    fn staged_log_is_discarded_if_swap_had_not_begun() {
        let temp = tempfile::tempdir().unwrap();
        for name in ["log", "log.new"] {
            fs::create_dir(temp.path().join(name)).unwrap();
            fs::write(temp.path().join(name).join("1.log"), name).unwrap();
        }
        fs::write(temp.path().join("LOCK"), "").unwrap();
        let dir = DataDir::open(temp.path()).unwrap();
        assert_eq!(fs::read(dir.log_dir().join("1.log")).unwrap(), b"log");
        assert!(!temp.path().join("log.new").exists());
    }

    #[test]
    fn directory_without_log_files_is_not_a_log() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::open(temp.path()).unwrap();
        assert!(!dir.has_log().unwrap());
        fs::create_dir(dir.log_dir()).unwrap();
        assert!(!dir.has_log().unwrap());
        for name in ["1.log", "1.snap"] {
            fs::write(dir.log_dir().join(name), "").unwrap();
            assert!(dir.has_log().unwrap());
            fs::remove_file(dir.log_dir().join(name)).unwrap();
        }
    }

    #[test]
    fn unreadable_log_is_not_treated_as_missing() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::open(temp.path()).unwrap();
        // A file instead of a directory, and a link to itself.
        fs::write(dir.log_dir(), "").unwrap();
        let refused = dir.has_log().unwrap_err().to_string();
        assert!(refused.contains("/log: "), "{refused}");
        fs::remove_file(dir.log_dir()).unwrap();
        std::os::unix::fs::symlink("log", dir.log_dir()).unwrap();
        let refused = dir.set_log_aside(NOW).unwrap_err().to_string();
        assert!(refused.contains("/log: "), "{refused}");
        let refused = data_dir_of(&dir.log_dir()).unwrap_err().to_string();
        assert!(refused.contains("/log: "), "{refused}");
    }

    #[test]
    fn unreadable_directory_is_not_reinitialized() {
        let temp = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("LOCK", temp.path().join("LOCK")).unwrap();
        let refused = DataDir::open(temp.path()).unwrap_err().to_string();
        assert!(refused.contains("/LOCK: "), "{refused}");
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1);
    }

    #[test]
    fn log_stays_incomplete_until_unmarked() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::open(temp.path()).unwrap();
        dir.unmark_log().unwrap();
        let staged = dir.stage_log().unwrap();
        fs::write(staged.join("1.log"), "").unwrap();
        mark_incomplete(&staged).unwrap();
        assert!(!dir.log_is_incomplete().unwrap());
        dir.swap_in_staged_log(NOW).unwrap();
        assert!(dir.log_is_incomplete().unwrap());
        dir.unmark_log().unwrap();
        assert!(!dir.log_is_incomplete().unwrap() && dir.has_log().unwrap());
        // A link to itself cannot be resolved.
        std::os::unix::fs::symlink(INCOMPLETE, dir.log_dir().join(INCOMPLETE)).unwrap();
        let refused = dir.log_is_incomplete().unwrap_err().to_string();
        assert!(refused.contains(INCOMPLETE), "{refused}");
    }

    #[test]
    fn data_dir_is_found_for_live_log_but_not_for_copies() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().canonicalize().unwrap();
        for log in ["data/log", "data/log.bak-1", "data/log/log.bak-1", "elsewhere/log"] {
            fs::create_dir_all(root.join(log)).unwrap();
            fs::write(root.join(log).join("1.log"), "").unwrap();
        }
        drop(DataDir::open(&root.join("data")).unwrap());
        fs::create_dir(root.join("notes")).unwrap();
        fs::write(root.join("notes/log"), "a file").unwrap();
        let data = Some(root.join("data"));
        for (log, expected) in [
            ("data/log", &data),
            ("data/log/1.log", &data),
            ("data/log.bak-1", &None),
            ("data/log/log.bak-1", &None),
            ("data/log/log.bak-1/1.log", &None),
            ("data/log.bak-1/1.log", &None),
            ("elsewhere/log", &None),
            ("data", &data),
            ("notes", &None),
        ] {
            assert_eq!(data_dir_of(&root.join(log)).unwrap(), *expected, "{log}");
        }
    }

    #[test]
    fn staged_log_replaces_current_log() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::open(temp.path()).unwrap();
        fs::create_dir(dir.log_dir()).unwrap();
        let left_over = dir.stage_log().unwrap();
        fs::write(left_over.join("old"), "").unwrap();
        let staged = dir.stage_log().unwrap();
        fs::write(staged.join("new"), "").unwrap();
        assert!(dir.swap_in_staged_log(NOW).unwrap().is_some());
        let names = fs::read_dir(dir.log_dir()).unwrap().map(|f| f.unwrap().file_name());
        assert_eq!(names.collect::<Vec<_>>(), ["new"]);
    }
}
