//! Reads a log back.
//!
//! Bytes that do not verify are one of two things. At the end of the last segment, with nothing readable after them,
//! they are a **torn tail**: the rest of a write that a crash interrupted, never acknowledged. Anywhere else they are
//! **damage**: acknowledged data is unreadable, and truncating there would lose everything after it. So before a tail
//! is called torn, the rest of the file is searched for a later record that verifies.
//!
//! A torn tail begins with the first record of its append.
//!
//! Caveat: damage to the very last record cannot be distinguished from a torn write of it.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use lally_ports::{LogError, LogRecord, Replayed};

use crate::files::files::{FileHeader, FileKind, LogFiles, failed, of_another_cluster};
use crate::files::format::{HEADER_BYTES, Piece, TRAILER_BYTES, decode_header, decode_payload};

use super::scan::Window;

/// How much is read from a file at a time.
const BUFFER_BYTES: usize = 256 * 1_024;

/// How often a long replay logs its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The end of the records in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct End {
    pub(crate) path: PathBuf,
    pub(crate) header: FileHeader,
    /// The length up to the end of the last valid record.
    pub(crate) valid_bytes: u64,
    /// The length of the torn tail after the last valid record.
    pub(crate) torn_bytes: u64,
    /// The sequence of the next record.
    pub(crate) next_sequence: u64,
}

impl End {
    /// The error for damage at this place.
    pub(crate) fn corrupt(&self, reason: &str) -> LogError {
        corrupt(&self.path, self.valid_bytes, reason)
    }
}

/// Reads the snapshot and the segments in order, without changing anything on disk. `None` if there are none.
pub(crate) fn read_all(
    files: &LogFiles,
    cluster: &str,
    mut visit: impl FnMut(LogRecord),
) -> Result<Option<(Replayed, End)>, LogError> {
    let lengths = files.to_read().filter_map(|path| path.metadata().ok()).map(|m| m.len());
    let mut progress = Progress::new(lengths.sum());
    let mut last: Option<End> = None;
    for path in files.to_read() {
        if let Some(before) = &last
            && before.torn_bytes > 0
        {
            let reason = "unreadable, although later segments follow";
            return Err(corrupt(&before.path, before.valid_bytes, reason));
        }
        let expected = last.as_ref().map_or(1, |end| end.next_sequence);
        last = Some(read_file(path, cluster, expected, &mut progress, &mut visit)?);
    }
    Ok(last.map(|end| (Replayed { cut_bytes: end.torn_bytes, ..progress.replayed }, end)))
}

fn read_file(
    path: &Path,
    cluster: &str,
    expected_sequence: u64,
    progress: &mut Progress,
    visit: &mut impl FnMut(LogRecord),
) -> Result<End, LogError> {
    let file = File::open(path).map_err(|error| failed(path, &error))?;
    let length = file.metadata().map_err(|error| failed(path, &error))?.len();
    let header = read_header(path, &file, cluster)?;
    let is_snapshot = header.kind == FileKind::Snapshot;
    if !is_snapshot && expected_sequence != header.first_sequence {
        return Err(corrupt(path, 0, "the file before this one is missing or incomplete"));
    }
    let mut records = Records::new(path, &file, &header)?;
    // Where the last complete append ends, and the records after that.
    let (mut complete, mut unfinished) = ((records.offset, records.sequence), Vec::new());
    while let Some(record) = records.next()? {
        unfinished.push(record);
        if !records.continues {
            complete = (records.offset, records.sequence);
            for record in unfinished.drain(..) {
                progress.count(records.offset);
                visit(record);
            }
        }
    }
    let mut end = End {
        path: path.to_owned(),
        valid_bytes: records.offset,
        torn_bytes: length.saturating_sub(records.offset),
        next_sequence: records.sequence,
        header,
    };
    if is_snapshot {
        // The snapshot was on disk before it got its name, so anything missing is damage.
        if !records.is_ended || end.torn_bytes > 0 {
            let reason = "the snapshot is unreadable from here on";
            return Err(corrupt(path, end.valid_bytes, reason));
        }
        end.next_sequence = end.header.first_sequence;
    } else if end.torn_bytes > 0 {
        refuse_damage(&file, length, &end)?;
    }
    if !unfinished.is_empty() {
        (end.valid_bytes, end.next_sequence) = complete;
        end.torn_bytes = length.saturating_sub(end.valid_bytes);
    }
    progress.finish_file(end.valid_bytes);
    Ok(end)
}

/// Reads the header of a file. It was on disk before the file got its name, so an invalid header is damage, even in
/// an empty file.
pub(crate) fn read_header(path: &Path, file: &File, cluster: &str) -> Result<FileHeader, LogError> {
    let header = FileHeader::read(file).map_err(|error| failed(path, &error))?;
    let header = header.map_err(|error| corrupt(path, 0, &error.to_string()))?;
    if header.cluster != cluster {
        return Err(corrupt(path, 0, &of_another_cluster(&header.cluster, cluster)));
    }
    Ok(header)
}

/// Searches for a later valid record behind the end. If there is one, the end is damage, not a torn tail.
fn refuse_damage(file: &File, length: u64, end: &End) -> Result<(), LogError> {
    let follows =
        Window::new(file, length).find(end.valid_bytes + 1, end.header.salt, end.next_sequence);
    match follows.map_err(|error| failed(&end.path, &error))? {
        Some(at) => {
            let reason = format!("unreadable, but intact records follow from byte {at}");
            Err(end.corrupt(&reason))
        }
        None => Ok(()),
    }
}

/// The records of a segment, up to the first invalid one.
pub(crate) struct Records<'a> {
    path: &'a Path,
    input: BufReader<&'a File>,
    salt: u64,
    /// The end of the last valid record.
    pub(crate) offset: u64,
    /// The sequence of the next record.
    pub(crate) sequence: u64,
    kind: FileKind,
    /// Whether the end of a snapshot was read.
    pub(crate) is_ended: bool,
    /// Whether the next record belongs to the same append as the last one.
    continues: bool,
    payload: Vec<u8>,
}

impl<'a> Records<'a> {
    pub(crate) fn new(
        path: &'a Path,
        file: &'a File,
        header: &FileHeader,
    ) -> Result<Self, LogError> {
        use std::io::Seek;
        let offset = header.bytes() as u64;
        let mut input = BufReader::with_capacity(BUFFER_BYTES, file);
        input.seek(io::SeekFrom::Start(offset)).map_err(|error| failed(path, &error))?;
        let (salt, kind) = (header.salt, header.kind);
        // The records of a snapshot are numbered from 1.
        let sequence = if kind == FileKind::Snapshot { 1 } else { header.first_sequence };
        let (is_ended, payload) = (false, Vec::new());
        Ok(Self { path, input, salt, offset, sequence, kind, is_ended, continues: false, payload })
    }

    pub(crate) fn next(&mut self) -> Result<Option<LogRecord>, LogError> {
        if self.is_ended {
            return Ok(None);
        }
        let mut header = [0; HEADER_BYTES];
        if !self.fill(&mut header)? {
            return Ok(None);
        }
        let Some(header) = decode_header(&header, self.salt) else { return Ok(None) };
        // This allocation is safe, because the length is limited and covered by the checksum of the header.
        let mut payload = std::mem::take(&mut self.payload);
        payload.resize(header.payload_bytes + TRAILER_BYTES, 0);
        let verified = self.fill(&mut payload)? && checksum_matches(&payload);
        self.payload = payload;
        if !verified {
            return Ok(None);
        }
        if header.sequence != self.sequence {
            let (found, expected) = (header.sequence, self.sequence);
            let reason = format!("expected record {expected}, found record {found}");
            return Err(corrupt(self.path, self.offset, &reason));
        }
        let payload = self.payload.get(..header.payload_bytes).unwrap_or_default();
        let piece = decode_payload(header.kind, payload)
            .map_err(|reason| corrupt(self.path, self.offset, &reason))?;
        match piece {
            Piece::End(records)
                if self.kind != FileKind::Snapshot || records.wrapping_add(1) != self.sequence =>
            {
                let reason = format!("unexpected end of a snapshot of {records} records");
                return Err(corrupt(self.path, self.offset, &reason));
            }
            Piece::Record(_) | Piece::End(_) => {}
        }
        self.offset += (HEADER_BYTES + header.payload_bytes + TRAILER_BYTES) as u64;
        (self.sequence, self.continues) = (self.sequence + 1, header.continues);
        match piece {
            Piece::Record(record) => Ok(Some(record)),
            Piece::End(_) => {
                self.is_ended = true;
                Ok(None)
            }
        }
    }

    /// Fills `into` from the file. Returns whether there were enough bytes.
    fn fill(&mut self, into: &mut [u8]) -> Result<bool, LogError> {
        match self.input.read_exact(into) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
            Err(error) => Err(failed(self.path, &error)),
        }
    }
}

fn checksum_matches(payload_and_crc: &[u8]) -> bool {
    payload_and_crc
        .split_last_chunk()
        .is_some_and(|(payload, crc)| crc32c::crc32c(payload) == u32::from_le_bytes(*crc))
}

pub(crate) fn corrupt(path: &Path, offset: u64, reason: &str) -> LogError {
    LogError::Corrupt { file: path.display().to_string(), offset, reason: reason.to_owned() }
}

/// Counts records, and logs the progress of long replays.
struct Progress {
    replayed: Replayed,
    finished_bytes: u64,
    total_bytes: u64,
    next_report: Instant,
}

impl Progress {
    fn new(total_bytes: u64) -> Self {
        let next_report = Instant::now() + PROGRESS_INTERVAL;
        Self { replayed: Replayed::default(), finished_bytes: 0, total_bytes, next_report }
    }

    fn count(&mut self, offset: u64) {
        self.replayed.records += 1;
        // Reading the clock costs more than reading a small record.
        if self.replayed.records.is_multiple_of(1_024) && Instant::now() >= self.next_report {
            self.next_report = Instant::now() + PROGRESS_INTERVAL;
            let percent = (self.finished_bytes + offset) * 100 / self.total_bytes.max(1);
            tracing::info!(percent, records = self.replayed.records, "replaying the log");
        }
    }

    const fn finish_file(&mut self, bytes: u64) {
        self.finished_bytes += bytes;
        self.replayed.bytes += bytes;
    }
}
