//! File operations whose errors name the path.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use lally_domain::Timestamp;

use super::DataDirError;

/// Removes a directory and its contents, if it exists.
///
/// # Errors
/// [`DataDirError`].
pub fn remove_dir(path: &Path) -> Result<(), DataDirError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(path, error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Renames a file or directory to `NAME.bak-20261124T113000Z`, followed by a number if that name is taken. Returns
/// the new path.
///
/// # Errors
/// [`DataDirError`].
pub fn set_aside(path: &Path, now: Timestamp) -> Result<PathBuf, DataDirError> {
    let aside = free_name(path, now)?;
    fs::rename(path, &aside).map_err(|error| failed(path, error))?;
    sync_dir(path.parent().unwrap_or(Path::new(".")))?;
    Ok(aside)
}

/// An unused backup name: the path followed by the time, and by a number if that name is taken.
pub(super) fn free_name(path: &Path, now: Timestamp) -> Result<PathBuf, DataDirError> {
    let second = i64::try_from(now.as_nanos() / 1_000_000_000).unwrap_or(i64::MAX);
    let at = jiff::Timestamp::from_second(second).unwrap_or_default();
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".bak-{}", at.strftime("%Y%m%dT%H%M%SZ")));
    let numbered = (2..).map(|n| {
        let mut name = name.clone();
        name.push(format!("-{n}"));
        name
    });
    let mut names = std::iter::once(name.clone()).chain(numbered).map(PathBuf::from);
    loop {
        match names.next() {
            Some(path) if exists(&path)? => {}
            free => break Ok(free.unwrap_or_default()),
        }
    }
}

/// Syncs a directory, so that the names in it survive a power cut.
///
/// # Errors
/// [`DataDirError`].
pub fn sync_dir(dir: &Path) -> Result<(), DataDirError> {
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(|error| failed(dir, error))
}

/// The names in a directory that are valid text. Empty if the directory does not exist.
pub(super) fn names_in(dir: &Path) -> Result<Vec<String>, DataDirError> {
    let files = match fs::read_dir(dir) {
        Ok(files) => files,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(failed(dir, error)),
    };
    let names = files.map(|file| Ok(file?.file_name().into_string().ok()));
    let names: io::Result<Vec<_>> = names.filter_map(Result::transpose).collect();
    names.map_err(|error| failed(dir, error))
}

/// Whether the path exists. Unlike [`Path::exists`], this fails if the path cannot be checked.
pub(super) fn exists(path: &Path) -> Result<bool, DataDirError> {
    path.try_exists().map_err(|error| failed(path, error))
}

pub(super) fn failed(path: &Path, error: io::Error) -> DataDirError {
    DataDirError::Io { path: path.to_owned(), error }
}
