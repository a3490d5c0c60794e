//! The files of a log, and their headers.
//!
//! A log is a directory of segments `0000000000000001.log`, ..., read in order. A snapshot `0000000000000007.snap`
//! replaces all segments before segment 7. Both begin with a header. All numbers are little-endian:
//!
//! 1. magic, 8 bytes, `LALLYLOG`; of a snapshot `LALLYSNP`
//! 2. format version, `u16`, 1
//! 3. length of the header, `u16`
//! 4. number of the segment, or of the one that follows the snapshot, `u64`
//! 5. id of the node that wrote it, `u64`
//! 6. sequence of the first record of that segment, `u64`
//! 7. salt, `u64`: random, included in the checksum of every record
//! 8. cluster name, UTF-8, up to the checksum
//! 9. CRC32C of all before, `u32`
//!
//! Records follow until the end of the file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use lally_domain::NodeId;
use lally_ports::LogError;

use super::disk::is_full;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    /// Records in the order in which they were appended.
    Segment,
    /// The result of all earlier segments, in any order.
    Snapshot,
}

impl FileKind {
    const fn magic(self) -> &'static [u8; 8] {
        match self {
            Self::Segment => b"LALLYLOG",
            Self::Snapshot => b"LALLYSNP",
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Segment => "segment",
            Self::Snapshot => "snapshot",
        }
    }

    const fn extension(self) -> &'static str {
        match self {
            Self::Segment => "log",
            Self::Snapshot => "snap",
        }
    }
}

const VERSION: u16 = 1;

/// The extension of files that are not complete yet.
pub(crate) const DRAFT: &str = "new";

/// Length of the header without the cluster name.
const FIXED_BYTES: usize = 8 + 2 + 2 + 4 * 8 + 4;

/// Maximum length of the header. Cluster names have at most 64 bytes, so there is room to spare.
const MAX_HEADER_BYTES: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileHeader {
    pub(crate) kind: FileKind,
    pub(crate) number: u64,
    pub(crate) node: NodeId,
    pub(crate) first_sequence: u64,
    pub(crate) salt: u64,
    pub(crate) cluster: String,
}

impl FileHeader {
    /// The length on disk, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        FIXED_BYTES + self.cluster.len()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes());
        out.extend_from_slice(self.kind.magic());
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&u16::try_from(self.bytes()).unwrap_or(u16::MAX).to_le_bytes());
        for field in [self.number, self.node.as_u64(), self.first_sequence, self.salt] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        out.extend_from_slice(self.cluster.as_bytes());
        let crc = crc32c::crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    pub(crate) fn read(file: &File) -> io::Result<Result<Self, HeaderError>> {
        let mut bytes = vec![0; MAX_HEADER_BYTES];
        let read = read_at_most(file, &mut bytes, 0)?;
        Ok(Self::decode(bytes.get(..read).unwrap_or_default()))
    }

    /// Decodes the header at the beginning of these bytes.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        let magic = bytes.first_chunk::<8>();
        let kinds = [FileKind::Segment, FileKind::Snapshot];
        let Some(kind) = kinds.into_iter().find(|kind| magic == Some(kind.magic())) else {
            return Err(HeaderError::NoMagic);
        };
        let short = || HeaderError::Short;
        let u16_at = |at: usize| {
            let bytes = bytes.get(at..).and_then(|rest| rest.first_chunk());
            bytes.map(|b| u16::from_le_bytes(*b)).ok_or_else(short)
        };
        let u64_at = |at: usize| {
            let bytes = bytes.get(at..).and_then(|rest| rest.first_chunk());
            bytes.map(|b| u64::from_le_bytes(*b)).ok_or_else(short)
        };
        let (version, length) = (u16_at(8)?, usize::from(u16_at(10)?));
        let header = bytes.get(..length).filter(|h| h.len() >= FIXED_BYTES).ok_or_else(short)?;
        let (fields, crc) = header.split_at(length - 4);
        if crc != crc32c::crc32c(fields).to_le_bytes() {
            return Err(HeaderError::Checksum);
        }
        if version != VERSION {
            return Err(HeaderError::Version(version));
        }
        let name = fields.get(FIXED_BYTES - 4..).unwrap_or_default();
        let cluster = std::str::from_utf8(name).map_err(|_| HeaderError::Cluster)?.to_owned();
        Ok(Self {
            kind,
            number: u64_at(12)?,
            node: NodeId::new(u64_at(20)?),
            first_sequence: u64_at(28)?,
            salt: u64_at(36)?,
            cluster,
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HeaderError {
    #[error("this is not a Lally log: unknown magic number")]
    NoMagic,
    #[error("the file header is truncated")]
    Short,
    #[error("the file header does not match its checksum")]
    Checksum,
    /// The header is intact, but from another release.
    #[error("format version {0}; this release reads {VERSION}")]
    Version(u16),
    #[error("the cluster name in the file header is not UTF-8")]
    Cluster,
}

/// Reads from `offset` until `into` is full or the file ends. Returns the number of bytes read.
pub(crate) fn read_at_most(file: &File, into: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut filled = 0;
    while let Some(rest) = into.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match file.read_at(rest, offset + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// Why a log file could not be created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CreateError {
    /// The draft was never renamed to its final name. The log is unchanged.
    NotCreated(LogError),
    /// The file was renamed, but a power cut may undo the rename. The log is valid in both cases, but only as long as
    /// nothing is appended to it.
    NotSynced(LogError),
}

impl From<CreateError> for LogError {
    fn from(unmade: CreateError) -> Self {
        match unmade {
            CreateError::NotCreated(error) | CreateError::NotSynced(error) => error,
        }
    }
}

/// Creates a segment durably. The header is on disk before the draft is renamed. `prepare` runs on the draft and
/// does everything that may fail, because a renamed file must never be removed again: a power cut could bring it
/// back after the previous segment has reused its sequence numbers.
pub(crate) fn create<T>(
    dir: &Path,
    header: &FileHeader,
    prepare: impl FnOnce(&Path) -> Result<T, LogError>,
) -> Result<(PathBuf, T), CreateError> {
    let path = dir.join(file_name(header.kind, header.number));
    let (draft, mut file) = begin_draft(&path).map_err(CreateError::NotCreated)?;
    let written = file.write_all(&header.encode()).and_then(|()| file.sync_all());
    let written = written.map_err(|error| failed(&draft, &error));
    let prepared = written.and_then(|()| prepare(&draft)).map_err(CreateError::NotCreated);
    let published = prepared.and_then(|prepared| publish(&draft, &path).map(|()| prepared));
    let prepared = published.inspect_err(|_| {
        // If the draft remains, it is ignored, and removed at the next start.
        fs::remove_file(&draft).ok();
    })?;
    Ok((path, prepared))
}

/// The path of a file's draft. The segment and the snapshot with the same number have different drafts.
pub(crate) fn draft_of(path: &Path) -> PathBuf {
    let mut draft = path.as_os_str().to_owned();
    draft.push(".");
    draft.push(DRAFT);
    draft.into()
}

pub(crate) fn begin_draft(path: &Path) -> Result<(PathBuf, File), LogError> {
    let draft = draft_of(path);
    let file = File::create(&draft).map_err(|error| failed(&draft, &error))?;
    Ok((draft, file))
}

/// Renames a draft to its final name. It must be complete and on disk.
pub(crate) fn publish(draft: &Path, path: &Path) -> Result<(), CreateError> {
    let dir = path.parent().unwrap_or(Path::new("."));
    // Opened before the rename, because after it only the sync may fail.
    let opened = File::open(dir).map_err(|error| CreateError::NotCreated(failed(dir, &error)))?;
    fs::rename(draft, path).map_err(|error| CreateError::NotCreated(failed(path, &error)))?;
    // This counts as a failed sync even if the disk is only full. It is not known what a failed sync has written.
    opened.sync_all().map_err(|error| CreateError::NotSynced(sync_failed(dir, &error)))
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LogFiles {
    /// The newest snapshot.
    pub(crate) snapshot: Option<PathBuf>,
    /// The segments in order. If there is a snapshot, only those after it.
    pub(crate) segments: Vec<PathBuf>,
    /// Files that were replaced by the snapshot, and drafts. They are ignored.
    pub(crate) leftovers: Vec<PathBuf>,
}

impl LogFiles {
    /// The log files in a directory.
    pub(crate) fn list(dir: &Path) -> Result<Self, LogError> {
        let mut files = Self::default();
        let mut snapshots = Vec::new();
        for file in fs::read_dir(dir).map_err(|error| failed(dir, &error))? {
            let path = file.map_err(|error| failed(dir, &error))?.path();
            match kind_of(&path) {
                Some(FileKind::Segment) => files.segments.push(path),
                Some(FileKind::Snapshot) => snapshots.push(path),
                None if path.extension().is_some_and(|e| e == DRAFT) => files.leftovers.push(path),
                None => {}
            }
        }
        // File names are numbers of equal length, so they sort like numbers.
        files.segments.sort();
        snapshots.sort();
        files.snapshot = snapshots.pop();
        files.leftovers.extend(snapshots);
        if let Some(snapshot) = &files.snapshot {
            let behind = files.segments.partition_point(|s| s.file_stem() < snapshot.file_stem());
            files.leftovers.extend(files.segments.drain(..behind));
        }
        Ok(files)
    }

    /// A log that consists of the single file at `path`.
    pub(crate) fn only(path: &Path) -> Self {
        match kind_of(path) {
            Some(FileKind::Snapshot) => Self { snapshot: Some(path.to_owned()), ..Self::default() },
            _ => Self { segments: vec![path.to_owned()], ..Self::default() },
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.snapshot.is_none() && self.segments.is_empty()
    }

    /// The files to read, in order.
    pub(crate) fn to_read(&self) -> impl Iterator<Item = &PathBuf> {
        self.snapshot.iter().chain(&self.segments)
    }

    /// Removes the leftovers. If that fails, they only waste space until the next attempt.
    pub(crate) fn remove_leftovers(&self) {
        for path in &self.leftovers {
            if let Err(error) = fs::remove_file(path) {
                tracing::warn!(file = %path.display(), %error, "cannot remove old log file");
            }
        }
    }
}

/// Syncs a directory, so that the names in it survive a power cut.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Creates the directory of a log, durably, if it does not exist.
pub(crate) fn create_dir(dir: &Path) -> Result<(), LogError> {
    let made = fs::create_dir_all(dir).and_then(|()| match dir.parent() {
        Some(parent) => sync_dir(parent),
        None => Ok(()),
    });
    made.map_err(|error| failed(dir, &error))
}

/// Converts an I/O error of a file.
pub(crate) fn failed(path: &Path, error: &io::Error) -> LogError {
    if is_full(error) {
        // `LogError::DiskFull` has no room for the details.
        tracing::warn!(file = %path.display(), %error, "disk full");
        return LogError::DiskFull;
    }
    LogError::Failed(format!("{}: {error}", path.display()))
}

/// The error of a failed sync, whatever the reason. None of the data that it covered can be trusted.
pub(crate) fn sync_failed(path: &Path, error: &io::Error) -> LogError {
    LogError::Failed(format!("{}: sync: {error}", path.display()))
}

/// The name of the segment with this number, or of the snapshot before it.
pub(crate) fn file_name(kind: FileKind, number: u64) -> String {
    format!("{number:016}.{}", kind.extension())
}

/// The kind of a file, according to its name.
pub(crate) fn kind_of(path: &Path) -> Option<FileKind> {
    let extension = path.extension()?;
    [FileKind::Segment, FileKind::Snapshot].into_iter().find(|kind| extension == kind.extension())
}

/// The error for a file of another cluster.
pub(crate) fn of_another_cluster(theirs: &str, ours: &str) -> String {
    format!("it belongs to the cluster {theirs:?}, not to {ours:?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(kind: FileKind) -> FileHeader {
        FileHeader {
            kind,
            number: 7,
            node: NodeId::new(8),
            first_sequence: 9,
            salt: 10,
            cluster: "lally".into(),
        }
    }

    #[test]
    fn header_round_trips() {
        for kind in [FileKind::Segment, FileKind::Snapshot] {
            let bytes = header(kind).encode();
            assert_eq!(bytes.len(), header(kind).bytes());
            assert_eq!(FileHeader::decode(&bytes), Ok(header(kind)));
        }
    }

    #[test]
    fn snapshot_supersedes_earlier_files() {
        let dir = tempfile::tempdir().unwrap();
        let name = |name: &str| dir.path().join(name);
        let all = [
            "1.log",
            "2.log",
            "2.snap",
            "3.log",
            "3.snap",
            "4.log",
            "4.snap.new",
            "5.new",
            "README",
        ];
        for file in all {
            File::create(name(file)).unwrap();
        }
        let mut files = LogFiles::list(dir.path()).unwrap();
        files.leftovers.sort();
        let names = |names: &[&str]| names.iter().copied().map(name).collect::<Vec<_>>();
        assert_eq!(files.snapshot, Some(name("3.snap")));
        assert_eq!(files.segments, names(&["3.log", "4.log"]));
        assert_eq!(files.leftovers, names(&["1.log", "2.log", "2.snap", "4.snap.new", "5.new"]));
        files.remove_leftovers();
        let left = LogFiles::list(dir.path()).unwrap();
        assert_eq!(left, LogFiles { leftovers: Vec::new(), ..files });
        assert!(name("README").exists());
    }

    #[test]
    fn failed_segment_creation_leaves_no_draft() {
        let dir = tempfile::tempdir().unwrap();
        // A directory that has the name of the segment.
        fs::create_dir(dir.path().join("0000000000000007.log")).unwrap();
        let unmade = create(dir.path(), &header(FileKind::Segment), |_| Ok(()));
        assert!(matches!(unmade, Err(CreateError::NotCreated(_))), "{unmade:?}");
        assert_eq!(LogFiles::list(dir.path()).unwrap().leftovers, Vec::<PathBuf>::new());
    }

    #[test]
    fn segment_is_not_published_if_prepare_fails() {
        let dir = tempfile::tempdir().unwrap();
        let prepare = |draft: &Path| {
            assert_eq!(draft.metadata().unwrap().len(), header(FileKind::Segment).bytes() as u64);
            Err::<(), _>(LogError::DiskFull)
        };
        let unmade = create(dir.path(), &header(FileKind::Segment), prepare);
        assert_eq!(unmade, Err(CreateError::NotCreated(LogError::DiskFull)));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn truncated_or_corrupted_header_is_rejected() {
        let bytes = header(FileKind::Segment).encode();
        for length in 0..bytes.len() {
            assert!(FileHeader::decode(&bytes[..length]).is_err(), "{length}");
        }
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(FileHeader::decode(&damaged).is_err(), "{bit}");
        }
    }
}
