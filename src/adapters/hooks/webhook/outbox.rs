//! `Outbox`: changes that wait on disk, so that a node that was killed delivers them after its restart.
//!
//! Changes are appended to segments (see [`record`](super::record)). A segment is removed some time after all of its
//! changes were delivered. The position of the first undelivered change is in a file of fixed size, the mark, which
//! is overwritten in place. Each start of the node begins a new segment and leaves the earlier ones unchanged.
//!
//! Nothing is synced to disk. Written data survives the process but not a power cut, so a restart also searches the
//! log for changes that the outbox missed. These are changes that were applied but not yet reported when the node was
//! killed, and changes that were reported but not yet on disk. The search begins a minute before the latest change in
//! the outbox. That is longer than a system keeps written data only in memory. Changes that are in the outbox,
//! delivered or not, are recognized by their version. So segments of the last minute are kept, as long as they take
//! no more than half of the space for waiting changes. If they are removed earlier, their changes are delivered
//! again.
//!
//! The contents stay on disk. In memory, each waiting change takes 40 bytes.
//!
//! An embedded store would be less code. But to survive the process, each of its transactions has to be synced: `redb`
//! took 731 us per change, and an append here takes 2.5 us.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use lally_domain::{Timestamp, Version};
use rustix::io::Errno;
use tokio::time::Instant;

use super::backlog::{Dropped, Limits, QueueSize, Taken, Ticket};
use super::event::Event;
use super::record;
use super::record::Mark;

const MARK: &str = "mark";
const EXTENSION: &str = "outbox";

/// The size limit of the outbox is divided into this many segments. So at most one such share is kept longer than
/// necessary.
const SEGMENTS: u64 = 16;

/// A restart searches the log from this long before the latest change.
const LOOK_BACK_NS: u64 = 60_000_000_000;

/// The outbox cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("outbox: {path}: {error}")]
pub struct OutboxError {
    /// The file or directory.
    pub path: PathBuf,
    /// The error.
    pub error: io::Error,
}

/// A segment file.
#[derive(Debug)]
struct Segment {
    number: u64,
    bytes: u64,
    /// The timestamp of the latest change in the segment.
    newest: Timestamp,
}

#[derive(Debug, Clone, Copy)]
struct Waiting {
    ticket: Ticket,
    length: usize,
    since: Instant,
}

#[derive(Debug)]
pub(super) struct Outbox {
    dir: PathBuf,
    limits: Limits,
    /// The segment files. The last one is the newest.
    segments: VecDeque<Segment>,
    /// The last segment, open for appending. Only set if it was created since the node started.
    writer: Option<File>,
    reader: Option<(u64, File)>,
    waiting: VecDeque<Waiting>,
    /// Changes that are being delivered, with their lengths.
    in_flight: BTreeSet<(Ticket, usize)>,
    /// The total length of the pending changes, including those in flight.
    bytes: u64,
    mark_file: File,
    mark: Mark,
    /// The timestamp of the latest change that was ever added.
    newest: Timestamp,
    /// Changes from before the restart that may also be in the searched part of the log.
    known: HashSet<Version>,
    damaged: u64,
}

impl Outbox {
    /// Opens the outbox in this directory. A new one does not search the log before `now`.
    pub(super) fn open(dir: &Path, limits: Limits, now: Timestamp) -> Result<Self, OutboxError> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |error| OutboxError { path, error }
        };
        let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        created.map_err(failed(dir))?;
        let numbers = numbers_in(dir).map_err(failed(dir))?;
        let path = dir.join(MARK);
        let mut open = OpenOptions::new();
        open.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mark_file = open.open(&path).map_err(failed(&path))?;
        let mark = record::decode_mark(&fs::read(&path).map_err(failed(&path))?);
        // Without a mark, all changes count as undelivered, and the log is searched from around the latest one.
        let begun = if numbers.is_empty() { now } else { Timestamp::ZERO };
        let mark = mark.unwrap_or(Mark { resume_from: begun, ..Mark::default() });
        let mut outbox = Self {
            dir: dir.to_owned(),
            limits,
            segments: VecDeque::new(),
            writer: None,
            reader: None,
            waiting: VecDeque::new(),
            in_flight: BTreeSet::new(),
            bytes: 0,
            mark_file,
            mark,
            newest: Timestamp::ZERO,
            known: HashSet::new(),
            damaged: 0,
        };
        for number in numbers {
            let path = outbox.path_of(number);
            outbox.read_segment(number).map_err(failed(&path))?;
        }
        if outbox.newest == Timestamp::ZERO && outbox.mark.resume_from == Timestamp::ZERO {
            // Nothing is readable. Do not deliver the whole history of the log.
            outbox.mark.resume_from = now;
        }
        outbox.mark.resume_from = outbox.resumes_from();
        let oldest = outbox.mark.resume_from;
        outbox.known.retain(|version| version.timestamp > oldest);
        outbox.write_mark().map_err(failed(&path))?;
        outbox.remove_finished();
        Ok(outbox)
    }

    /// The time from which the log must be searched.
    pub(super) fn resumes_from(&self) -> Timestamp {
        let looked_back = self.newest.as_nanos().saturating_sub(LOOK_BACK_NS);
        self.mark.resume_from.max(Timestamp::from_nanos(looked_back))
    }

    /// The number of changes that could not be read.
    pub(super) const fn damaged(&self) -> u64 {
        self.damaged
    }

    pub(super) fn put(&mut self, event: &Event, again: bool) -> Result<(), Dropped> {
        if again && self.known.contains(&event.version) {
            return Ok(());
        }
        let bytes = record::encode(event);
        let changes = self.waiting.len() + self.in_flight.len();
        if changes >= self.limits.changes || !self.make_room(bytes.len() as u64) {
            return Err(Dropped::Full);
        }
        let stamp = event.version.timestamp;
        let ticket = self.append(&bytes, stamp)?;
        self.bytes += bytes.len() as u64;
        self.newest = self.newest.max(stamp);
        self.waiting.push_back(Waiting { ticket, length: bytes.len(), since: Instant::now() });
        Ok(())
    }

    pub(super) fn take(&mut self) -> Option<Taken> {
        while let Some(Waiting { ticket, length, since }) = self.waiting.pop_front() {
            self.in_flight.insert((ticket, length));
            match self.read(ticket, length) {
                Ok(event) => return Some(Taken { ticket, event, since }),
                Err(error) if is_out_of_files(&error) => {
                    // Too many files are open. This can change, so try again later.
                    self.in_flight.remove(&(ticket, length));
                    self.waiting.push_front(Waiting { ticket, length, since });
                    return None;
                }
                Err(error) => {
                    let path = self.path_of(ticket.segment);
                    tracing::warn!(path = %path.display(), offset = ticket.offset, %error,
                        "cannot read a change in the webhook outbox, skipping it");
                    self.damaged += 1;
                    self.done(ticket);
                }
            }
        }
        None
    }

    pub(super) fn done(&mut self, ticket: Ticket) {
        let found = self.in_flight.range((ticket, 0)..).next().copied();
        let Some((_, length)) = found.filter(|(in_flight, _)| *in_flight == ticket) else { return };
        self.in_flight.remove(&(ticket, length));
        self.bytes -= length as u64;
        self.remove_finished();
    }

    pub(super) fn size(&self) -> QueueSize {
        QueueSize { changes: (self.waiting.len() + self.in_flight.len()) as u64, bytes: self.bytes }
    }

    /// Moves the mark to the first change that is not done, and removes segments before it.
    fn remove_finished(&mut self) {
        let first = self.in_flight.first().map(|(ticket, _)| *ticket);
        let next = self.waiting.front().map(|waiting| waiting.ticket);
        let open = first.into_iter().chain(next).min();
        let mark = match (open, self.segments.back()) {
            (Some(open), _) => open,
            // Nothing is waiting. The last segment is finished if it is long enough or from before the restart.
            (None, Some(last)) if self.writer.is_some() && last.bytes < self.segment_bytes() => {
                Ticket { segment: last.number, offset: last.bytes }
            }
            (None, last) => {
                self.writer = None;
                let number = last.map_or(self.mark.segment, |last| last.number + 1);
                Ticket { segment: number, offset: 0 }
            }
        };
        let resume_from = self.resumes_from();
        let moved = Mark { segment: mark.segment, offset: mark.offset, resume_from };
        if moved != self.mark {
            self.mark = moved;
            if let Err(error) = self.write_mark() {
                tracing::warn!(path = %self.dir.display(), %error,
                    "cannot save the position in the webhook outbox; a restart will deliver changes again");
            }
        }
        self.remove_segments(self.limits.bytes / 2);
    }

    /// Removes finished segments that are old enough, and more until the rest is at most `longest` bytes long.
    fn remove_segments(&mut self, longest: u64) {
        let recent = self.newest.as_nanos().saturating_sub(LOOK_BACK_NS);
        while let Some(first) = self.segments.front() {
            let is_wanted = first.newest.as_nanos() >= recent && self.on_disk() <= longest;
            if first.number >= self.mark.segment || is_wanted {
                return;
            }
            let path = self.path_of(first.number);
            if let Err(error) = fs::remove_file(&path) {
                tracing::warn!(path = %path.display(), %error, "cannot remove a segment of the webhook outbox");
            }
            self.segments.pop_front();
        }
    }

    fn on_disk(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Whether there is space for this many bytes. Removes delivered changes if necessary.
    fn make_room(&mut self, bytes: u64) -> bool {
        let longest = self.limits.bytes.saturating_sub(bytes);
        if bytes > self.limits.bytes || self.on_disk() <= longest {
            return bytes <= self.limits.bytes;
        }
        if self.waiting.is_empty() && self.in_flight.is_empty() {
            // The current segment is finished too.
            self.writer = None;
            self.remove_finished();
        }
        self.remove_segments(longest);
        self.on_disk() <= longest
    }

    fn write_mark(&self) -> io::Result<()> {
        self.mark_file.write_all_at(&record::encode_mark(self.mark), 0)
    }

    fn read(&mut self, ticket: Ticket, length: usize) -> io::Result<Event> {
        let reader = match self.reader.take() {
            Some((number, file)) if number == ticket.segment => file,
            _ => File::open(self.path_of(ticket.segment))?,
        };
        let mut bytes = vec![0; length];
        let (_, reader) = self.reader.insert((ticket.segment, reader));
        reader.read_exact_at(&mut bytes, ticket.offset)?;
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch");
        record::decode(&bytes).ok_or_else(damaged)
    }

    /// Appends a record. Begins a new segment if the last one is full. If the write fails, the incomplete record is
    /// truncated, or the segment is not used any more.
    fn append(&mut self, bytes: &[u8], stamp: Timestamp) -> io::Result<Ticket> {
        let has_room = self.segments.back().is_some_and(|last| last.bytes < self.segment_bytes());
        let mut writer = match self.writer.take().filter(|_| has_room) {
            Some(writer) => writer,
            None => self.begin_segment()?,
        };
        let Some(last) = self.segments.back_mut() else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let ticket = Ticket { segment: last.number, offset: last.bytes };
        let written = writer.write_all(bytes);
        if written.is_ok() {
            last.bytes += bytes.len() as u64;
            last.newest = last.newest.max(stamp);
        }
        if written.is_ok() || writer.set_len(last.bytes).is_ok() {
            self.writer = Some(writer);
        }
        written.map(|()| ticket)
    }

    fn begin_segment(&mut self) -> io::Result<File> {
        let number = self.segments.back().map_or(self.mark.segment, |last| last.number + 1);
        let mut open = OpenOptions::new();
        let file = open.append(true).create_new(true).mode(0o600).open(self.path_of(number))?;
        self.segments.push_back(Segment { number, bytes: 0, newest: Timestamp::ZERO });
        Ok(file)
    }

    /// Reads a segment from before the restart.
    fn read_segment(&mut self, number: u64) -> io::Result<()> {
        let path = self.path_of(number);
        let bytes = fs::read(&path)?;
        let scanned = record::scan(&bytes);
        for offset in &scanned.damaged {
            tracing::warn!(path = %path.display(), offset, "webhook outbox damaged, changes lost");
            self.damaged += 1;
        }
        if let Some(offset) = scanned.torn {
            // The node was killed during this write. The change is still in the log.
            tracing::info!(path = %path.display(), offset, "incomplete change at the end of the webhook outbox ignored");
        }
        let done = Ticket { segment: self.mark.segment, offset: self.mark.offset };
        let mut newest = Timestamp::ZERO;
        for (offset, length, version) in scanned.records {
            let ticket = Ticket { segment: number, offset };
            newest = newest.max(version.timestamp);
            self.known.insert(version);
            if ticket >= done {
                self.bytes += length as u64;
                self.waiting.push_back(Waiting { ticket, length, since: Instant::now() });
            }
        }
        self.newest = self.newest.max(newest);
        self.segments.push_back(Segment { number, bytes: bytes.len() as u64, newest });
        Ok(())
    }

    const fn segment_bytes(&self) -> u64 {
        self.limits.bytes / SEGMENTS
    }

    fn path_of(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{number:016}.{EXTENSION}"))
    }
}

/// Whether an error means that there are too many open files.
fn is_out_of_files(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// The numbers of the segments in a directory, in order.
fn numbers_in(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = PathBuf::from(entry?.file_name());
        let number: Option<u64> = name.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
        numbers.extend(number.filter(|_| name.extension().is_some_and(|e| e == EXTENSION)));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_domain::NodeId;

    const LIMITS: Limits = Limits { bytes: 16 << 10, changes: 1_000 };
    const MINUTE: u64 = LOOK_BACK_NS;

    fn version(at: u64) -> Version {
        Version::new(Timestamp::from_nanos(at), NodeId::new(7))
    }

    fn event(at: u64) -> Event {
        Event { version: version(at), body: vec![b'b'; 100].into() }
    }

    fn open(dir: &tempfile::TempDir) -> Outbox {
        Outbox::open(dir.path(), LIMITS, Timestamp::from_nanos(5)).unwrap()
    }

    fn stamp(taken: &Taken) -> u64 {
        taken.event.version.timestamp.as_nanos()
    }

    /// Takes and finishes all changes.
    fn drain(outbox: &mut Outbox) -> Vec<u64> {
        let taken = std::iter::from_fn(|| {
            let taken = outbox.take()?;
            outbox.done(taken.ticket);
            Some(stamp(&taken))
        });
        taken.collect()
    }

    fn files(dir: &tempfile::TempDir) -> usize {
        numbers_in(dir.path()).unwrap().len()
    }

    #[test]
    fn undelivered_changes_survive_restart() {
        let dir = tempfile::tempdir().unwrap();
        let mut outbox = open(&dir);
        for at in 10..15 {
            outbox.put(&event(at), false).unwrap();
        }
        let taken: Vec<_> = (0..3).map(|_| outbox.take().unwrap()).collect();
        // Out of order, since the first one is still being delivered.
        outbox.done(taken[1].ticket);
        drop(outbox);
        let mut outbox = open(&dir);
        assert_eq!(outbox.size().changes, 5);
        let first = outbox.take().unwrap();
        assert_eq!(stamp(&first), 10);
        outbox.done(first.ticket);
        drop(outbox);
        assert_eq!(drain(&mut open(&dir)), [11, 12, 13, 14]);
        assert!(drain(&mut open(&dir)).is_empty());
    }

    #[test]
    fn delivered_segments_are_removed_after_one_minute() {
        let dir = tempfile::tempdir().unwrap();
        let mut outbox = open(&dir);
        for round in 1..20 {
            for at in 0..60 {
                outbox.put(&event(round * 2 * MINUTE + at), false).unwrap();
            }
            assert_eq!(drain(&mut outbox).len(), 60);
            assert!((6..=9).contains(&files(&dir)), "{}", files(&dir));
        }
        outbox.put(&event(99 * MINUTE), false).unwrap();
        assert_eq!(drain(&mut outbox).len(), 1);
        assert!(files(&dir) <= 2);
        assert_eq!(outbox.size(), QueueSize::default());
    }

    #[test]
    fn delivered_segments_take_at_most_half_of_limit() {
        let dir = tempfile::tempdir().unwrap();
        let mut outbox = open(&dir);
        for at in 0..500 {
            outbox.put(&event(at), false).unwrap();
            drain(&mut outbox);
            assert!(outbox.on_disk() <= LIMITS.bytes / 2 + 200);
        }
        assert!(outbox.on_disk() >= LIMITS.bytes / 4);
        // After a restart, delivered changes that are still in a segment are recognized.
        drop(outbox);
        let mut outbox = open(&dir);
        let mut again = Vec::new();
        for at in 0..500 {
            outbox.put(&event(at), true).unwrap();
            again.extend(drain(&mut outbox));
        }
        assert!(again.len() > 400 && !again.contains(&499) && again.contains(&0), "{again:?}");
    }

    #[test]
    fn full_outbox_rejects_changes_until_some_are_delivered() {
        let dir = tempfile::tempdir().unwrap();
        let mut outbox = open(&dir);
        let taken = (0..1_000).take_while(|at| outbox.put(&event(*at), false).is_ok()).count();
        assert!((120..130).contains(&taken), "{taken}");
        assert!(matches!(outbox.put(&event(2_000), false), Err(Dropped::Full)));
        assert_eq!(drain(&mut outbox).len(), taken);
        outbox.put(&event(2_000), false).unwrap();
        // A change as long as the whole limit.
        drain(&mut outbox);
        let whole = Event { version: version(1), body: vec![0; (16 << 10) - 28].into() };
        for _ in 0..3 {
            drain(&mut outbox);
            outbox.put(&whole, false).unwrap();
        }
    }

    #[test]
    fn outbox_enforces_change_limit() {
        let dir = tempfile::tempdir().unwrap();
        let limits = Limits { bytes: 1 << 20, changes: 2 };
        let mut outbox = Outbox::open(dir.path(), limits, Timestamp::ZERO).unwrap();
        for at in 0..2 {
            outbox.put(&event(at), false).unwrap();
        }
        assert!(matches!(outbox.put(&event(2), false), Err(Dropped::Full)));
    }

    #[test]
    fn resumes_from_now_if_new_else_one_minute_before_latest_change() {
        let dir = tempfile::tempdir().unwrap();
        let mut outbox = open(&dir);
        assert_eq!(outbox.resumes_from().as_nanos(), 5);
        outbox.put(&event(MINUTE + 100), false).unwrap();
        assert_eq!(outbox.resumes_from().as_nanos(), 100);
        drain(&mut outbox);
        drop(outbox);
        // Also if only the mark is left.
        for number in numbers_in(dir.path()).unwrap() {
            fs::remove_file(dir.path().join(format!("{number:016}.{EXTENSION}"))).unwrap();
        }
        assert_eq!(open(&dir).resumes_from().as_nanos(), 100);
    }

    #[test]
    fn changes_replayed_from_log_are_deduplicated() {
        let dir = tempfile::tempdir().unwrap();
        let mut outbox = open(&dir);
        outbox.put(&event(10), false).unwrap();
        outbox.put(&event(11), false).unwrap();
        let first = outbox.take().unwrap();
        outbox.done(first.ticket);
        drop(outbox);
        let mut outbox = open(&dir);
        for at in 10..13 {
            outbox.put(&event(at), true).unwrap();
        }
        // 10 was delivered, 11 is in the outbox, and 12 was lost.
        assert_eq!(drain(&mut outbox), [11, 12]);
    }

    #[test]
    fn damaged_record_is_skipped_and_counted() {
        let dir = tempfile::tempdir().unwrap();
        let mut outbox = open(&dir);
        for at in 10..14 {
            outbox.put(&event(at), false).unwrap();
        }
        let path = outbox.path_of(0);
        let flip = |at: usize| {
            let mut bytes = fs::read(&path).unwrap();
            bytes[at] ^= 1;
            fs::write(&path, bytes).unwrap();
        };
        // The running node finds the damage, and so does the next start.
        flip(130 + 50);
        assert_eq!(drain(&mut outbox), [10, 12, 13]);
        assert_eq!(outbox.damaged(), 1);
        drop(outbox);
        fs::write(dir.path().join(MARK), "no mark").unwrap();
        let mut outbox = open(&dir);
        assert_eq!((drain(&mut outbox), outbox.damaged()), (vec![10, 12, 13], 1));
    }

    #[test]
    fn torn_record_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let mut outbox = open(&dir);
        outbox.put(&event(10), false).unwrap();
        outbox.put(&event(11), false).unwrap();
        let path = outbox.path_of(0);
        drop(outbox);
        let length = fs::metadata(&path).unwrap().len();
        File::options().write(true).open(&path).unwrap().set_len(length - 1).unwrap();
        let mut outbox = open(&dir);
        outbox.put(&event(11), true).unwrap();
        assert_eq!((drain(&mut outbox), outbox.damaged()), (vec![10, 11], 0));
    }

    #[test]
    fn unreadable_outbox_resumes_from_now() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(MARK), "no mark").unwrap();
        fs::write(dir.path().join("0000000000000000.outbox"), "no segment").unwrap();
        let mut outbox = open(&dir);
        assert_eq!((outbox.resumes_from().as_nanos(), outbox.size()), (5, QueueSize::default()));
        outbox.put(&event(10), false).unwrap();
        assert_eq!(drain(&mut outbox), [10]);
    }

    #[test]
    fn only_too_many_open_files_error_is_retried() {
        for (errno, waits) in [(Errno::MFILE, true), (Errno::NFILE, true), (Errno::IO, false)] {
            assert_eq!(is_out_of_files(&errno.into()), waits);
        }
    }

    #[test]
    fn write_error_drops_change_without_panic() {
        let dir = tempfile::tempdir().unwrap();
        let mut outbox = open(&dir);
        fs::remove_dir_all(dir.path()).unwrap();
        assert!(matches!(outbox.put(&event(1), false), Err(Dropped::Disk(_))));
        assert_eq!(outbox.size(), QueueSize::default());
    }
}
