//! How `FileAof` handles a damaged log: truncated, bit-flipped, zeroed or rearranged.
//!
//! A log of about 4 KiB is damaged at every position. The expected result follows from the record offsets
//! alone. Damage followed by an intact record is rejected with file and offset, and nothing is changed. Damage
//! at the very end is a torn write from a crash, and is truncated. Only a prefix of what was written is ever
//! replayed.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use lally::adapters::file_aof::{AofOptions, FileAof, FsyncPolicy};
use lally::domain::{Entry, Key, KeyedEntry, NodeId, Timestamp, Value, Version};
use lally::ports::{LogError, LogRecord, OpLog, Replayed};
use tempfile::TempDir;

/// The size of a disk sector, the unit in which a disk loses data.
const SECTOR_BYTES: usize = 512;

#[tokio::test]
#[ignore = "reads thousands of logs; run by make verify PARTS=long"]
async fn log_truncated_at_any_byte_replays_preceding_records() {
    let sample = Sample::new().await;
    for length in 0..=sample.bytes.len() {
        sample.check(&sample.bytes[..length]).await;
    }
}

#[tokio::test]
async fn flipped_bit_in_any_byte_is_detected() {
    let sample = Sample::new().await;
    for at in 0..sample.bytes.len() {
        let mut damaged = sample.bytes.clone();
        damaged[at] ^= 1 << (at % 8);
        sample.check(&damaged).await;
    }
}

/// Flips each bit of the header, of the first and last records, and of every 32nd byte between them.
#[tokio::test]
async fn flip_of_any_bit_position_is_detected() {
    let sample = Sample::new().await;
    let (few, last) = (sample.bounds[3], sample.bounds[sample.records.len() - 2]);
    for at in (0..sample.bytes.len()).filter(|at| *at < few || *at >= last || at % 32 == 0) {
        for bit in 0..8 {
            let mut damaged = sample.bytes.clone();
            damaged[at] ^= 1 << bit;
            sample.check(&damaged).await;
        }
    }
}

#[tokio::test]
async fn zeroed_sectors_are_detected() {
    let sample = Sample::new().await;
    let sectors = sample.bytes.len().div_ceil(SECTOR_BYTES);
    for first in 0..sectors {
        for last in first..sectors {
            let mut damaged = sample.bytes.clone();
            let end = ((last + 1) * SECTOR_BYTES).min(damaged.len());
            damaged[first * SECTOR_BYTES..end].fill(0);
            sample.check(&damaged).await;
        }
    }
}

/// The header is on disk before the file gets its name, so an all-zero file cannot be a torn write.
#[tokio::test]
async fn all_zero_file_of_any_length_is_corrupt() {
    let sample = Sample::new().await;
    for length in (0..=sample.bounds[0] + 1).chain([511, 512, 513, 4_096, 1 << 20]) {
        sample.check_refused_at(&vec![0; length], 0, 0).await;
    }
}

#[tokio::test]
async fn trailing_filler_bytes_are_truncated() {
    let sample = Sample::new().await;
    for bytes in [1, 19, 20, 24, 511, 4_096, (1 << 20) - 1, 1 << 20, (1 << 20) + 20, 3 << 20] {
        for filler in [0, 0xff, 1] {
            let mut damaged = sample.bytes.clone();
            damaged.resize(damaged.len() + bytes, filler);
            sample.check(&damaged).await;
        }
    }
}

#[tokio::test]
async fn missing_record_is_detected() {
    let sample = Sample::new().await;
    for at in 0..sample.records.len() {
        let rest = &sample.bytes[sample.bounds[at + 1]..];
        let damaged = [&sample.bytes[..sample.bounds[at]], rest].concat();
        if rest.is_empty() {
            sample.check(&damaged).await;
        } else {
            sample.check_refused(&damaged, at).await;
        }
    }
}

#[tokio::test]
async fn swapped_records_are_detected() {
    let sample = Sample::new().await;
    for one in 0..sample.records.len() {
        for other in one + 1..sample.records.len() {
            let record = |at: usize| &sample.bytes[sample.bounds[at]..sample.bounds[at + 1]];
            let between = &sample.bytes[sample.bounds[one + 1]..sample.bounds[other]];
            let (before, after) =
                (&sample.bytes[..sample.bounds[one]], &sample.bytes[sample.bounds[other + 1]..]);
            let damaged = [before, record(other), between, record(one), after].concat();
            sample.check_refused(&damaged, one).await;
        }
    }
}

#[tokio::test]
async fn duplicated_record_is_detected() {
    let sample = Sample::new().await;
    for at in 0..sample.records.len() {
        let (before, rest) = sample.bytes.split_at(sample.bounds[at + 1]);
        let damaged = [before, &sample.bytes[sample.place(at)], rest].concat();
        sample.check_refused(&damaged, at + 1).await;
    }
}

#[tokio::test]
async fn record_from_other_log_is_detected() {
    let (sample, other) = (Sample::new().await, Sample::new().await);
    assert_eq!(sample.bounds, other.bounds);
    for at in 0..sample.records.len() {
        let mut damaged = sample.bytes.clone();
        damaged[sample.place(at)].copy_from_slice(&other.bytes[other.place(at)]);
        sample.check(&damaged).await;
        // Even where it would be the next one.
        let next = sample.bounds[at];
        let appended = [&sample.bytes[..next], &other.bytes[other.place(at)]].concat();
        sample.check(&appended).await;
    }
}

/// The search for intact records reads the file in parts; a header may lie across two of them.
#[tokio::test]
async fn intact_record_far_after_damage_is_found() {
    const SEARCHED_AT_A_TIME: usize = 1 << 20;
    for shift in 0..32 {
        let large = "v".repeat(SEARCHED_AT_A_TIME - 78 + shift);
        let sample = Sample::of(vec![
            write(1, "before", Some("v")),
            write(2, "large", Some(&large)),
            write(3, "behind", Some("v")),
        ])
        .await;
        let mut damaged = sample.bytes.clone();
        damaged[sample.bounds[1]] ^= 1;
        sample.check(&damaged).await;
    }
}

#[tokio::test]
async fn log_accepts_appends_after_torn_tail_is_truncated() {
    let sample = Sample::new().await;
    let step = if cfg!(debug_assertions) { 13 } else { 1 };
    for length in (sample.bounds[0]..sample.bytes.len()).step_by(step) {
        sample.put(&sample.bytes[..length]);
        let opened = sample.open().await;
        let mut expected = opened.visited;
        assert!(sample.records.starts_with(&expected));
        for time in 1..4 {
            let record = write(time, "after the cut", Some("v"));
            opened.log.append(std::slice::from_ref(&record)).await.unwrap();
            expected.push(record);
        }
        drop(opened.log);
        let again = sample.open().await;
        assert_eq!(again.visited, expected, "cut at {length}");
        assert_eq!(again.outcome.unwrap().cut_bytes, 0);
    }
}

#[tokio::test]
async fn torn_append_is_dropped_entirely() {
    let sample = Sample::of(vec![write(1, "before", Some("v"))]).await;
    let commit = [write(2, "a", Some("v")), write(3, "b", None), write(4, "c", Some("v"))];
    let log = sample.open().await.log;
    log.append(&commit).await.unwrap();
    log.close().await.unwrap();
    drop(log);
    let whole = fs::read(sample.file()).unwrap();
    assert_eq!(sample.open().await.visited[1..], commit);
    for length in sample.bytes.len()..whole.len() {
        sample.check_cut(&whole[..length], 1).await;
    }
}

#[tokio::test]
async fn corrupt_log_is_rejected_on_every_open() {
    let sample = Sample::new().await;
    let mut damaged = sample.bytes.clone();
    damaged[sample.bounds[2] + 3] ^= 4;
    for _ in 0..3 {
        sample.check_refused(&damaged, 2).await;
    }
    let opened = sample.open().await;
    assert!(opened.outcome.is_err());
    assert!(opened.log.append(&[write(1, "k", None)]).await.is_err());
    drop(opened.log);
    assert!(fs::read(sample.file()).unwrap() == damaged);
}

#[tokio::test]
async fn log_of_other_cluster_is_rejected_naming_both_clusters() {
    let sample = Sample::new().await;
    sample.put(&sample.bytes);
    let options = AofOptions::new(sample.dir.path(), "green", NodeId::new(1));
    let log = FileAof::open(options).unwrap();
    let refused = log.replay(Box::new(|record| panic!("{record:?}"))).await.unwrap_err();
    let LogError::Corrupt { file, offset: 0, reason } = refused else { panic!("{refused}") };
    assert_eq!(file, sample.file().display().to_string());
    assert!(reason.contains("lally") && reason.contains("green"), "{reason}");
}

#[tokio::test]
async fn second_segment_is_replayed_last_and_receives_appends() {
    let sample = Sample::new().await;
    let second = sample.segment(2);
    let mut expected = sample.records.clone();
    sample.put(&sample.bytes);
    fs::write(&second, segment_header(2, 1 + sample.records.len() as u64)).unwrap();
    // Left over from a crash.
    fs::write(sample.segment(3).with_extension("new"), b"LALLY").unwrap();
    for time in 0..3 {
        let opened = sample.open().await;
        assert_eq!(opened.visited, expected);
        let record = write(time, "in the second", Some("v"));
        opened.log.append(std::slice::from_ref(&record)).await.unwrap();
        expected.push(record);
    }
    assert_eq!(sample.open().await.visited, expected);
    assert!(fs::read(sample.segment(1)).unwrap() == sample.bytes);
    // The first one is not the last any more: what is torn there is damage.
    let (last, before) = (sample.records.len() - 1, fs::read(&second).unwrap());
    sample.check_refused(&sample.bytes[..sample.bytes.len() - 1], last).await;
    assert!(fs::read(&second).unwrap() == before);
}

#[tokio::test]
async fn missing_empty_or_duplicated_segment_is_detected() {
    let sample = Sample::new().await;
    let (second, next) = (sample.segment(2), 1 + sample.records.len() as u64);
    let refused_at = async |segment: &Path| {
        let opened = sample.open().await;
        let Err(LogError::Corrupt { file, offset: 0, .. }) = opened.outcome else {
            panic!("{:?}", opened.outcome);
        };
        assert_eq!(file, segment.display().to_string());
        opened.visited.len()
    };
    sample.put(&sample.bytes);
    let seconds =
        [sample.bytes.clone(), segment_header(2, next - 1), segment_header(2, next + 1), vec![]];
    for bytes in seconds {
        fs::write(&second, bytes).unwrap();
        assert_eq!(refused_at(&second).await, sample.records.len());
    }
    fs::write(&second, segment_header(2, next)).unwrap();
    fs::remove_file(sample.file()).unwrap();
    assert_eq!(refused_at(&second).await, 0);
}

/// An intact log and the offsets of its records.
struct Sample {
    dir: TempDir,
    bytes: Vec<u8>,
    /// The start offset of each record, followed by the end offset of the last record.
    bounds: Vec<usize>,
    records: Vec<LogRecord>,
}

/// The result of opening and replaying a log.
struct Opened {
    log: FileAof,
    visited: Vec<LogRecord>,
    outcome: Result<Replayed, LogError>,
}

impl Sample {
    /// A log of 4 KiB and a bit, with records of every kind and many sizes.
    async fn new() -> Self {
        let mut records = vec![write(1, "first", Some("v"))];
        let texts = [Some("v"), None, Some(""), Some("🦀\0\n"), None, Some("a longer one")];
        for (time, text) in (2..).zip(texts.iter().cycle()).take(54) {
            records.push(write(time, &format!("key-{}", time % 7), *text));
            if time % 5 == 0 {
                records.push(LogRecord::ClockBound(Timestamp::from_nanos(time)));
            }
        }
        records.insert(5, write(1, "large", Some(&"v".repeat(700))));
        records.insert(30, write(100, "large", Some(&"w".repeat(600))));
        let sample = Self::of(records).await;
        assert!((4_000..6_000).contains(&sample.bytes.len()), "{}", sample.bytes.len());
        sample
    }

    async fn of(records: Vec<LogRecord>) -> Self {
        // Use a RAM disk if there is one: the tests write thousands of damaged logs.
        let memory = Path::new("/dev/shm");
        let place = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
        let dir = tempfile::tempdir_in(place).unwrap();
        let (bytes, bounds) = (Vec::new(), Vec::new());
        let mut sample = Self { dir, bytes, bounds, records };
        let log = sample.open().await.log;
        sample.bounds.push(fs::read(sample.file()).unwrap().len());
        for record in &sample.records {
            log.append(std::slice::from_ref(record)).await.unwrap();
            let length = fs::metadata(sample.file()).unwrap().len();
            sample.bounds.push(usize::try_from(length).unwrap());
        }
        log.close().await.unwrap();
        sample.bytes = fs::read(sample.file()).unwrap();
        sample
    }

    fn file(&self) -> PathBuf {
        self.segment(1)
    }

    fn segment(&self, number: u64) -> PathBuf {
        self.dir.path().join(format!("{number:016}.log"))
    }

    fn place(&self, record: usize) -> Range<usize> {
        self.bounds[record]..self.bounds[record + 1]
    }

    fn put(&self, bytes: &[u8]) {
        fs::write(self.file(), bytes).unwrap();
    }

    async fn open(&self) -> Opened {
        let options = AofOptions::new(self.dir.path(), "lally", NodeId::new(1));
        let log = FileAof::open(AofOptions { fsync: FsyncPolicy::Never, ..options }).unwrap();
        let visited = Arc::new(Mutex::new(Vec::new()));
        let visits = Arc::clone(&visited);
        let visitor = move |record| visits.lock().unwrap().push(record);
        let outcome = log.replay(Box::new(visitor)).await;
        let visited = std::mem::take(&mut *visited.lock().unwrap());
        Opened { log, visited, outcome }
    }

    /// Opens `damaged` as the log, and checks that it is truncated or rejected as expected.
    async fn check(&self, damaged: &[u8]) {
        let intact = |record: &usize| {
            damaged.get(self.place(*record)) == Some(&self.bytes[self.place(*record)])
        };
        let header = ..self.bounds[0];
        if damaged.get(header) != Some(&self.bytes[header]) {
            return self.check_refused_at(damaged, 0, 0).await;
        }
        let good = (0..self.records.len()).take_while(intact).count();
        if (good..self.records.len()).any(|record| intact(&record)) {
            self.check_refused(damaged, good).await;
        } else {
            self.check_cut(damaged, good).await;
        }
    }

    async fn check_cut(&self, damaged: &[u8], good: usize) {
        self.put(damaged);
        let opened = self.open().await;
        assert_eq!(opened.visited, self.records[..good], "{:?}", opened.outcome);
        let replayed = opened.outcome.unwrap();
        assert_eq!(replayed.records, good as u64);
        assert_eq!(replayed.cut_bytes, (damaged.len() - self.bounds[good]) as u64);
        let left = fs::read(self.file()).unwrap();
        assert!(left == self.bytes[..self.bounds[good]], "not cut after record {good}");
    }

    /// Checks that the log is rejected at the offset of record number `record`.
    async fn check_refused(&self, damaged: &[u8], record: usize) {
        self.check_refused_at(damaged, self.bounds[record] as u64, record).await;
    }

    async fn check_refused_at(&self, damaged: &[u8], at: u64, good: usize) {
        self.put(damaged);
        let opened = self.open().await;
        assert_eq!(opened.visited, self.records[..good], "{:?}", opened.outcome);
        let Err(LogError::Corrupt { file, offset, reason }) = opened.outcome else {
            panic!("damage at {at} gave {:?}", opened.outcome);
        };
        assert_eq!((file, offset), (self.file().display().to_string(), at), "{reason}");
        drop(opened.log);
        assert!(fs::read(self.file()).unwrap() == damaged, "refused at {at}, yet changed");
    }
}

fn write(time: u64, name: &str, text: Option<&str>) -> LogRecord {
    let version = Version::new(Timestamp::from_nanos(time), NodeId::new(1));
    let value = text.map(Value::new);
    let entry = value.map_or_else(|| Entry::tombstone(version), |v| Entry::live(version, v));
    LogRecord::Write(KeyedEntry::new(Key::new(name).unwrap(), entry))
}

/// The header of a segment, as `docs/log-format.md` has it.
fn segment_header(number: u64, first_sequence: u64) -> Vec<u8> {
    let cluster = b"lally";
    let mut header = b"LALLYLOG\x01\x00".to_vec();
    header.extend(u16::try_from(48 + cluster.len()).unwrap().to_le_bytes());
    let (node, salt) = (1_u64, 0x5a17_u64);
    header.extend([number, node, first_sequence, salt].iter().flat_map(|n| n.to_le_bytes()));
    header.extend(cluster);
    let crc = crc32c::crc32c(&header);
    header.extend(crc.to_le_bytes());
    header
}
