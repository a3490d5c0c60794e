//! Log rotation: from one segment to the next.
//!
//! A segment ends when it is large, or when a snapshot is about to replace it and all before it. In both cases,
//! everything in it is synced before the next segment gets its name. So a power cut can only tear the end of the last
//! segment, and anything unreadable before that is damage.
//!
//! Most of the segment is synced while appends continue. Syncing the rest and creating the next file take as long as
//! a few syncs. Appends wait in the queue during that time.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};

use lally_domain::NodeId;
use lally_ports::LogError;
use tokio::sync::oneshot;

use crate::files::disk::{Disk, allocate, allocate_some, file_system_bytes};
use crate::files::files::{CreateError, FileHeader, FileKind, create, failed};
use crate::files::reserve::{AllocationRequest, AllocationResult, Reserve};
use crate::files::watermarks::Watermarks;

/// A segment ends at this length. It is large enough that the syncs of a rotation do not matter, and small enough to
/// copy.
pub(crate) const SEGMENT_BYTES: u64 = 256 << 20;

/// The segment that is being written.
pub(crate) struct OpenSegment {
    pub(crate) number: u64,
    /// The path of the file, for log and error messages.
    pub(crate) path: PathBuf,
    pub(crate) disk: Box<dyn Disk>,
    /// Included in the checksum of every record.
    pub(crate) salt: u64,
}

/// The end of a file, where the writer continues.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Position {
    pub(crate) valid_bytes: u64,
    pub(crate) next_sequence: u64,
}

/// A segment that is ready for appending.
pub(crate) struct SegmentStart {
    pub(crate) segment: OpenSegment,
    pub(crate) position: Position,
    pub(crate) reserve: Reserve,
}

/// The files before the current one.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PreviousSegments {
    /// The total length of these files.
    pub(crate) bytes: u64,
    pub(crate) marks: Watermarks,
}

/// Where the log continues after a rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NextSegment {
    /// The number of the new segment.
    pub(crate) number: u64,
    /// The sequence number of the new segment's first record.
    pub(crate) first_sequence: u64,
    /// The total length of all files before the new segment.
    pub(crate) older_bytes: u64,
}

/// A rotation in progress.
#[derive(Default)]
pub(crate) struct Rotation {
    /// Whether most of the old segment has been synced.
    pub(crate) is_prepared: bool,
    /// The callers that wait for the result.
    pub(crate) waiting: Vec<oneshot::Sender<Result<NextSegment, LogError>>>,
}

impl Rotation {
    pub(crate) fn tell(self, outcome: &Result<NextSegment, LogError>) {
        for waiting in self.waiting {
            // A caller that no longer waits is ignored.
            waiting.send(outcome.clone()).ok();
        }
    }
}

pub(crate) trait Segments: Send + Sync {
    /// Creates the segment with this number, durably.
    fn begin(&self, number: u64, first_sequence: u64) -> Result<SegmentStart, CreateError>;
}

#[derive(Debug, Clone)]
pub(crate) struct SegmentDir {
    pub(crate) dir: PathBuf,
    pub(crate) cluster: String,
    pub(crate) node: NodeId,
}

impl SegmentDir {
    pub(crate) fn header(&self, kind: FileKind, number: u64, first_sequence: u64) -> FileHeader {
        let (salt, cluster) = (rand::random(), self.cluster.clone());
        FileHeader { kind, number, node: self.node, first_sequence, salt, cluster }
    }

    /// Opens a segment for appending.
    pub(crate) fn open(
        path: &Path,
        header: &FileHeader,
        position: Position,
    ) -> Result<SegmentStart, LogError> {
        let file = OpenOptions::new().append(true).open(path).map_err(|e| failed(path, &e))?;
        let mut reserve = Reserve::new(position.valid_bytes, file_system_bytes(&file));
        // If there is not enough space for the reserve, the log is opened anyway. Reads need no disk space, and the
        // remaining space may be enough. Only the reserve is requested, because other nodes on the same full disk may
        // need theirs too.
        if let Some(ahead) = reserve.ahead_of(position.valid_bytes, 0, false) {
            let answer = allocate(&file, AllocationRequest { wanted: ahead.least, ..ahead }, false);
            if matches!(answer, AllocationResult::Short(_)) {
                reserve.record(AllocationResult::Allocated(allocate_some(&file, ahead)));
            }
            reserve.record(answer);
        }
        let FileHeader { number, salt, .. } = *header;
        let segment = OpenSegment { number, path: path.to_owned(), disk: Box::new(file), salt };
        Ok(SegmentStart { segment, position, reserve })
    }
}

impl Segments for SegmentDir {
    fn begin(&self, number: u64, first_sequence: u64) -> Result<SegmentStart, CreateError> {
        let header = self.header(FileKind::Segment, number, first_sequence);
        let position =
            Position { valid_bytes: header.bytes() as u64, next_sequence: first_sequence };
        let (path, begun) =
            create(&self.dir, &header, |draft| Self::open(draft, &header, position))?;
        let segment = OpenSegment { path, ..begun.segment };
        Ok(SegmentStart { segment, ..begun })
    }
}
