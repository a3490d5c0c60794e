//! Replaces a log whose directory cannot be renamed, because it is a mount point or a link to another disk.
//!
//! The old files are moved into a directory beside them, and the files of the new log take their place. That takes
//! many steps, so a marker file exists from the first step to the last. If a crash interrupts the steps, the next
//! start finishes them.
//!
//! ```text
//! staging/             a log that is being written; after a crash it is useless
//! staged/              a complete log
//! arriving/            the same, once the old files are moved
//! MOVING               the marker; it says where the old files go
//! log.bak-<time>/      files of logs that were set aside
//! ```

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use lally_domain::Timestamp;

use super::files::{exists, failed, free_name, remove_dir, sync_dir};
use super::{DataDirError, INCOMPLETE};

pub(super) const DRAFT: &str = "staging";
pub(super) const STAGED: &str = "staged";
const ARRIVING: &str = "arriving";
const MOVING: &str = "MOVING";

/// Whether the directory of a log cannot be renamed.
pub(super) fn is_fixed(log: &Path) -> bool {
    log.is_symlink() || is_mount_point(log)
}

fn is_mount_point(path: &Path) -> bool {
    let device = |path: Option<&Path>| path.and_then(|path| Some(path.metadata().ok()?.dev()));
    let own = device(Some(path));
    is_mount_root(path).unwrap_or_else(|| own.is_some() && own != device(path.parent()))
}

/// Whether the path is the root of a mount. `None` if the kernel does not report it, as before Linux 5.8.
#[cfg(target_os = "linux")]
fn is_mount_root(path: &Path) -> Option<bool> {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::empty()).ok()?;
    let is_known = found.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT);
    is_known.then(|| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

#[cfg(not(target_os = "linux"))]
fn is_mount_root(_: &Path) -> Option<bool> {
    None
}

/// Moves the files of the log aside, and those of the staged log into their place. Returns the directory with the old
/// files, or `None` if there were none.
pub(super) fn replace(log: &Path, now: Timestamp) -> Result<Option<PathBuf>, DataDirError> {
    if files(log)?.is_empty() && !exists(&log.join(STAGED))? {
        return Ok(None);
    }
    let aside = free_name(&log.join("log"), now)?;
    let (begun, draft) = (log.join(MOVING), log.join("MOVING.new"));
    let name = aside.file_name().unwrap_or_default().as_encoded_bytes();
    let written = fs::write(&draft, name)
        .and_then(|()| fs::File::open(&draft)?.sync_all())
        .and_then(|()| fs::rename(&draft, &begun));
    written.map_err(|error| failed(&begun, error))?;
    sync_dir(log)?;
    finish(log)?;
    Ok(Some(aside))
}

/// Finishes an interrupted [`replace`]. Removes a staged log whose replacement had not begun.
pub(super) fn finish(log: &Path) -> Result<(), DataDirError> {
    let (begun, staged, arriving) = (log.join(MOVING), log.join(STAGED), log.join(ARRIVING));
    let aside = match fs::read_to_string(&begun) {
        Ok(name) => log.join(name),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // What is left of `arriving` is empty.
            return [staged, arriving].iter().try_for_each(|dir| remove_dir(dir));
        }
        Err(error) => return Err(failed(&begun, error)),
    };
    if !exists(&arriving)? {
        fs::create_dir_all(&aside).map_err(|error| failed(&aside, error))?;
        move_files(log, &aside)?;
        if exists(&staged)? {
            fs::rename(&staged, &arriving).map_err(|error| failed(&staged, error))?;
            sync_dir(log)?;
        }
    }
    if exists(&arriving)? {
        move_files(&arriving, log)?;
    }
    // Removes the marker first: without `arriving`, the new files would be mistaken for the old ones.
    fs::remove_file(&begun).map_err(|error| failed(&begun, error))?;
    sync_dir(log)?;
    remove_dir(&arriving)
}

fn move_files(from: &Path, to: &Path) -> Result<(), DataDirError> {
    for file in files(from)? {
        let target = to.join(file.file_name().unwrap_or_default());
        fs::rename(&file, &target).map_err(|error| failed(&file, error))?;
    }
    sync_dir(to)?;
    sync_dir(from)
}

/// The files of a log. A mount point may have others, such as `lost+found`, which stay.
fn files(dir: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    let mut files = Vec::new();
    for file in fs::read_dir(dir).map_err(|error| failed(dir, error))? {
        let file = file.map_err(|error| failed(dir, error))?;
        let name = file.file_name();
        let is_numbered =
            matches!(Path::new(&name).extension(), Some(e) if e == "log" || e == "snap");
        let kind = file.file_type().map_err(|error| failed(&file.path(), error))?;
        if !kind.is_dir() && (is_numbered || name == INCOMPLETE) {
            files.push(file.path());
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::DataDir;

    const NOW: Timestamp = Timestamp::from_nanos(1_795_519_800_000_000_000);

    /// A data directory whose log is a link to another directory, with two files in it.
    fn linked(temp: &Path) -> DataDir {
        let disk = temp.join("disk");
        fs::create_dir_all(disk.join("lost+found")).unwrap();
        fs::create_dir(temp.join("data")).unwrap();
        std::os::unix::fs::symlink(&disk, temp.join("data/log")).unwrap();
        for name in ["1.log", "2.log"] {
            fs::write(disk.join(name), "old").unwrap();
        }
        DataDir::open(&temp.join("data")).unwrap()
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> = files(dir)
            .unwrap()
            .iter()
            .map(|f| f.file_name().unwrap().display().to_string())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn linked_log_stays_on_its_disk_when_set_aside_or_replaced() {
        let temp = tempfile::tempdir().unwrap();
        let dir = linked(temp.path());
        let aside = dir.set_log_aside(NOW).unwrap().unwrap();
        assert_eq!((names(&aside).len(), dir.has_log().unwrap()), (2, false));
        assert!(temp.path().join("data/log").is_symlink());
        assert_eq!(dir.set_log_aside(NOW).unwrap(), None);

        fs::write(dir.stage_log().unwrap().join("3.log"), "new").unwrap();
        dir.swap_in_staged_log(NOW).unwrap();
        assert_eq!(names(&temp.path().join("disk")), ["3.log"]);
        let left = fs::read_dir(temp.path().join("disk")).unwrap().count();
        assert_eq!(left, 4, "lost+found, two logs that were set aside, and the file");
    }

    /// Simulates a crash before each step.
    #[test]
    fn interrupted_replacement_is_finished_at_next_start() {
        for moved_aside in 0..=2 {
            for moved_up in 0..=2 {
                if moved_up > 0 && moved_aside < 2 {
                    continue;
                }
                let temp = tempfile::tempdir().unwrap();
                drop(linked(temp.path()));
                let disk = temp.path().join("disk");
                fs::write(disk.join(MOVING), "log.bak-x").unwrap();
                fs::create_dir(disk.join("log.bak-x")).unwrap();
                for name in &["1.log", "2.log"][..moved_aside] {
                    fs::rename(disk.join(name), disk.join("log.bak-x").join(name)).unwrap();
                }
                let new = disk.join(if moved_up > 0 { ARRIVING } else { STAGED });
                fs::create_dir(&new).unwrap();
                for (number, name) in ["1.log", "2.log"].into_iter().enumerate() {
                    let to = if number < moved_up { &disk } else { &new };
                    fs::write(to.join(name), "new").unwrap();
                }
                let dir = DataDir::open(&temp.path().join("data")).unwrap();
                assert_eq!(names(&dir.log_dir()), ["1.log", "2.log"]);
                for name in ["1.log", "2.log"] {
                    assert_eq!(fs::read(disk.join(name)).unwrap(), b"new");
                    assert_eq!(fs::read(disk.join("log.bak-x").join(name)).unwrap(), b"old");
                }
                assert!(!disk.join(MOVING).exists() && !new.exists());
            }
        }
    }

    /// The new log is in place, and only the cleaning up is left.
    #[test]
    fn completed_replacement_is_not_repeated() {
        for is_marked in [true, false] {
            let temp = tempfile::tempdir().unwrap();
            drop(linked(temp.path()));
            let disk = temp.path().join("disk");
            fs::create_dir(disk.join(ARRIVING)).unwrap();
            if is_marked {
                fs::write(disk.join(MOVING), "log.bak-x").unwrap();
            }
            let dir = DataDir::open(&temp.path().join("data")).unwrap();
            assert_eq!(names(&dir.log_dir()), ["1.log", "2.log"]);
            assert!(!disk.join(ARRIVING).exists() && !disk.join(MOVING).exists());
        }
    }

    #[test]
    fn link_to_unmounted_disk_is_rejected() {
        let temp = tempfile::tempdir().unwrap();
        drop(linked(temp.path()));
        fs::rename(temp.path().join("disk"), temp.path().join("gone")).unwrap();
        let refused = DataDir::open(&temp.path().join("data")).unwrap_err();
        assert!(refused.to_string().contains("mounted"), "{refused}");
    }

    #[test]
    fn staged_log_is_discarded_if_move_had_not_begun() {
        let temp = tempfile::tempdir().unwrap();
        drop(linked(temp.path()));
        let disk = temp.path().join("disk");
        fs::create_dir(disk.join(STAGED)).unwrap();
        fs::write(disk.join(STAGED).join("1.log"), "new").unwrap();
        DataDir::open(&temp.path().join("data")).unwrap();
        assert_eq!(fs::read(disk.join("1.log")).unwrap(), b"old");
        assert!(!disk.join(STAGED).exists());
    }
}
