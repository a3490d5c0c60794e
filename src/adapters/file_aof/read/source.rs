//! `LogSource`: the files of a log, opened while its node runs, by another program or for a backup.
//!
//! A running node begins segments, publishes snapshots, and removes the files that those replace. So all files are
//! opened first, and the listing counts only if it is still the same afterwards. An open file can be read to its end,
//! even if it is removed. A record that is being written at the end looks like a torn tail.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use lally_ports::LogError;

use crate::files::files::{LogFiles, failed};

/// How often to try opening the files. All attempts fail only if the node creates a file during each listing,
/// which takes a few microseconds.
const ATTEMPTS: usize = 100;

#[derive(Debug)]
pub(crate) struct LogSource {
    /// The files, in the order in which they must be read.
    pub(crate) files: Vec<SourceFile>,
    /// Whether this is a whole log, as opposed to a single file.
    pub(crate) is_whole: bool,
}

#[derive(Debug)]
pub(crate) struct SourceFile {
    pub(crate) path: PathBuf,
    pub(crate) file: File,
    /// The length when the file was opened. Later data is ignored.
    pub(crate) length: u64,
}

impl LogSource {
    /// Opens a log: a single file, a directory of files, or a data directory.
    pub(crate) fn open(path: &Path) -> Result<Self, LogError> {
        let metadata = path.metadata().map_err(|error| failed(path, &error))?;
        if !metadata.is_dir() {
            let file = SourceFile::open(path).map_err(|error| failed(path, &error))?;
            return Ok(Self { files: vec![file], is_whole: false });
        }
        let dir = log_dir(path)?;
        for _ in 0..ATTEMPTS {
            if let Some(files) = open_all(&dir)? {
                return Ok(Self { files, is_whole: true });
            }
        }
        let reason = "its files keep changing; try again";
        Err(LogError::Failed(format!("{}: {reason}", dir.display())))
    }
}

impl SourceFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        Ok(Self { path: path.to_owned(), file, length })
    }
}

/// The directory with the log files: this one, or `log` in it.
pub(crate) fn log_dir(path: &Path) -> Result<PathBuf, LogError> {
    let inner = path.join("log");
    for dir in [path, &inner] {
        if dir.is_dir() && !LogFiles::list(dir)?.is_empty() {
            return Ok(dir.to_owned());
        }
    }
    let reason = "there is no log (no *.log, no *.snap) in this directory";
    Err(LogError::Failed(format!("{}: {reason}", path.display())))
}

/// Opens all files of a log, in the order in which they must be read. `None` if they changed during that.
pub(crate) fn open_all(dir: &Path) -> Result<Option<Vec<SourceFile>>, LogError> {
    let listed = LogFiles::list(dir)?;
    let mut files = Vec::new();
    for path in listed.to_read() {
        match SourceFile::open(path) {
            Ok(file) => files.push(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed(path, &error)),
        }
    }
    let is_same = LogFiles::list(dir)?.to_read().eq(listed.to_read());
    Ok(is_same.then_some(files))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    fn opens_log_directory_data_directory_or_single_file() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        fs::create_dir(&log).unwrap();
        let refused = LogSource::open(dir.path()).unwrap_err().to_string();
        assert!(refused.contains("there is no log"), "{refused}");
        for name in ["3.snap", "3.log", "4.log", "2.log", "5.new"] {
            fs::write(log.join(name), name).unwrap();
        }
        for path in [dir.path(), &log] {
            let source = LogSource::open(path).unwrap();
            let names = source.files.iter().map(|file| file.path.file_name().unwrap());
            assert!(names.eq(["3.snap", "3.log", "4.log"]) && source.is_whole);
        }
        let source = LogSource::open(&log.join("2.log")).unwrap();
        assert_eq!((source.files.len(), source.is_whole), (1, false));
        assert_eq!(source.files[0].length, 5);
        assert!(LogSource::open(&dir.path().join("missing")).is_err());
    }

    /// Creates and removes files like compactions do. No listing may have a gap.
    #[test]
    fn listing_is_consistent_during_compaction() {
        let dir = tempfile::tempdir().unwrap();
        let name = |n: u64, kind: &str| dir.path().join(format!("{n:016}.{kind}"));
        fs::write(name(1, "log"), "").unwrap();
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for n in 2..500 {
                    fs::write(name(n, "log"), "").unwrap();
                    fs::write(name(n, "snap"), "").unwrap();
                    fs::remove_file(name(n - 1, "log")).unwrap();
                    fs::remove_file(name(n - 1, "snap")).ok();
                }
                done.store(true, Ordering::Relaxed);
            });
            let mut read = 0;
            while !done.load(Ordering::Relaxed) || read == 0 {
                let Ok(source) = LogSource::open(dir.path()) else { continue };
                read += 1;
                let first = source.files[0].path.file_stem().unwrap().to_owned();
                let begins = source.files[0].path.extension().unwrap() == "snap";
                assert!(begins || first == "0000000000000001", "{source:?}");
            }
        });
    }
}
