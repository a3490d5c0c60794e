//! Backups: the log up to one moment, as a single snapshot file.
//!
//! A backup reads the files of the log, up to the last record that was complete when it began. The files only grow,
//! and an open file remains readable after a compaction removes its name. So nothing waits for a backup, however slow
//! it is, and it needs no space on this disk. It is a prefix of the log: it never has a write without the earlier
//! ones.
//!
//! Every record is verified and framed again, with a new salt, numbered from 1, and with the end of a snapshot after
//! the last one. So a backup that is truncated or changed anywhere fails to read. It is as long as the log. A
//! compaction before it makes both short.

use std::ffi::OsStr;

use async_trait::async_trait;
use bytes::Bytes;
use lally_ports::{BackupStream, LogError};
use tokio::sync::mpsc;

use crate::append::rotation::SegmentDir;
use crate::append::writer::WrittenTo;
use crate::files::files::{FileHeader, FileKind, file_name};
use crate::files::format::{encode, encode_end};
use crate::read::reader::{Records, corrupt, read_header};
use crate::read::source::{SourceFile, open_all};

/// The size of one piece of the backup stream. At most two pieces are buffered.
const PIECE_BYTES: usize = 256 * 1_024;

/// How often to try opening the files. It fails if a compaction or a rotation happens at the same moment.
const ATTEMPTS: usize = 20;

/// The open files of the log, up to one moment.
pub(crate) struct OpenLog {
    files: Vec<SourceFile>,
    cluster: String,
}

impl OpenLog {
    /// Opens the files. Blocks while it reads the directory.
    pub(crate) fn open(
        segments: &SegmentDir,
        end: impl Fn() -> Result<WrittenTo, LogError>,
    ) -> Result<Self, LogError> {
        for _ in 0..ATTEMPTS {
            let Some(mut files) = open_all(&segments.dir)? else { continue };
            // Read after opening the files, so that everything up to this end is in these files or in later ones.
            let end = end()?;
            let last = file_name(FileKind::Segment, end.number);
            let is_last = |file: &SourceFile| file.path.file_name() == Some(OsStr::new(&last));
            let Some(at) = files.iter().position(is_last) else { continue };
            files.truncate(at + 1);
            if let Some(file) = files.last_mut() {
                file.length = end.bytes;
            }
            let cluster = segments.cluster.clone();
            return Ok(Self { files, cluster });
        }
        Err(LogError::Overloaded)
    }

    fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.length).sum()
    }

    /// Writes the log as one snapshot file to `give`, until that returns an error.
    fn copy(
        &self,
        header: &FileHeader,
        mut give: impl FnMut(Bytes) -> Result<(), ReceiverDropped>,
    ) -> Result<u64, Ended> {
        let mut piece = header.encode();
        let (mut records, mut sequence) = (0, 1);
        for SourceFile { path, file, length } in &self.files {
            let theirs = read_header(path, file, &self.cluster)?;
            let is_segment = theirs.kind == FileKind::Segment;
            if is_segment && theirs.first_sequence != sequence {
                return Err(corrupt(path, 0, "the file before this one is missing").into());
            }
            let mut reading = Records::new(path, file, &theirs)?;
            while reading.offset < *length
                && let Some(record) = reading.next()?
            {
                records += 1;
                encode(&record, records, header.salt, &mut piece);
                if piece.len() >= PIECE_BYTES {
                    give(std::mem::take(&mut piece).into())?;
                }
            }
            let is_complete = reading.offset == *length && (is_segment || reading.is_ended);
            if !is_complete {
                let reason = "unreadable, but the data in memory is intact; rewrite the log with POST /admin/compact";
                return Err(corrupt(path, reading.offset, reason).into());
            }
            sequence = if is_segment { reading.sequence } else { theirs.first_sequence };
        }
        encode_end(records, records + 1, header.salt, &mut piece);
        give(piece.into())?;
        Ok(records)
    }

    /// Starts copying on a separate thread, which waits while the receiver is slow.
    pub(crate) fn stream(self, segments: &SegmentDir) -> Box<dyn BackupStream> {
        let header = segments.header(FileKind::Snapshot, 1, 1);
        let expected_bytes = self.bytes();
        let (give, pieces) = mpsc::channel(1);
        tokio::task::spawn_blocking(move || {
            let copied = self.copy(&header, |piece| {
                give.blocking_send(Ok(Some(piece))).map_err(|_| ReceiverDropped)
            });
            let last = match copied {
                Ok(_) => Ok(None),
                Err(Ended::ReceiverDropped) => return,
                Err(Ended::Unreadable(error)) => Err(error),
            };
            // A receiver that no longer waits is ignored.
            give.blocking_send(last).ok();
        });
        Box::new(Pieces { pieces, expected_bytes })
    }
}

/// The receiver of the backup stream was dropped.
struct ReceiverDropped;

enum Ended {
    ReceiverDropped,
    Unreadable(LogError),
}

impl From<ReceiverDropped> for Ended {
    fn from(_: ReceiverDropped) -> Self {
        Self::ReceiverDropped
    }
}

impl From<LogError> for Ended {
    fn from(error: LogError) -> Self {
        Self::Unreadable(error)
    }
}

struct Pieces {
    pieces: mpsc::Receiver<Result<Option<Bytes>, LogError>>,
    expected_bytes: u64,
}

#[async_trait]
impl BackupStream for Pieces {
    fn expected_bytes(&self) -> u64 {
        self.expected_bytes
    }

    async fn next(&mut self) -> Result<Option<Bytes>, LogError> {
        let ended =
            || LogError::Failed("the thread that reads the log for the backup stopped".into());
        self.pieces.recv().await.unwrap_or_else(|| Err(ended()))
    }
}
