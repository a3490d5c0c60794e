//! Checks that this release reads logs of every released format, which are kept in `tests/golden`.
//!
//! The expected dump is generated from the original records when the log is created, so the reader is never
//! checked against its own output.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use lally::adapters::file_aof::{AofOptions, FileAof, FsyncPolicy, check_log};
use lally::adapters::formats::record_lines;
use lally::domain::{Entry, Key, KeyedEntry, NodeId, Score, ShareId, Timestamp, Value, Version};
use lally::ports::{LogError, LogRecord, OpLog, SnapshotEntries, SnapshotSource};

use crate::process::node::Setup;
use crate::process::redis::{REDIS, address};
use crate::process::redis_client::{Redis, Reply};

const NODE: NodeId = NodeId::new(0x1f0c_8e3a_5b7d_9241);
const TORN_BYTES: u64 = 13;

/// A time far in the future: 130 years, in seconds.
const FAR: u64 = 4_102_444_800;

pub fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

fn formats() -> Vec<PathBuf> {
    let dirs = fs::read_dir(golden()).unwrap().map(|dir| dir.unwrap().path());
    dirs.filter(|dir| dir.join("log").is_dir()).collect()
}

#[test]
fn every_released_log_format_is_readable() {
    let formats = formats();
    assert!(!formats.is_empty());
    for format in formats {
        let setup = Setup::new();
        let path = format.to_str().unwrap();
        let dumped = setup.run_command(["log", "dump", path]);
        assert_eq!((dumped.code, dumped.stderr.as_str()), (Some(0), ""), "{path}");
        let expected = fs::read_to_string(format.join("dump.jsonl")).unwrap();
        assert!(dumped.stdout == expected, "{path}: {}", dumped.stdout);
        let reports = check_log(&format, None).unwrap();
        let kinds: Vec<_> = reports.iter().map(|report| report.kind).collect();
        assert_eq!(kinds, ["snapshot", "segment", "segment"], "{path}");
        assert!(reports.iter().all(|report| !report.is_damaged()), "{reports:?}");
        let torn = reports.last().unwrap().torn.as_ref().unwrap();
        assert_eq!(torn.bytes.end - torn.bytes.start, TORN_BYTES);
    }
}

#[test]
fn node_starts_on_every_released_log_format() {
    for format in formats() {
        let setup = Setup::new().args(REDIS);
        let data_dir = setup.data_dir();
        fs::create_dir_all(data_dir.join("log")).unwrap();
        for file in fs::read_dir(format.join("log")).unwrap() {
            let file = file.unwrap();
            fs::copy(file.path(), data_dir.join("log").join(file.file_name())).unwrap();
        }
        let metadata = format!(
            r#"{{"id":"{NODE}","generation":1,"phase":"joined","cluster":"lally","members":[]}}"#
        );
        fs::write(data_dir.join("node.json"), metadata).unwrap();
        let node = setup.start_ready();
        let mut client = node.client();
        for (key, value) in [
            ("kept", Some("in the snapshot")),
            ("twice", Some("the later one")),
            ("removed", None),
            ("forgotten", None),
            ("expunged", None),
            ("restamped", Some("of an hour later")),
            ("awkward \"\n\u{0}🦀", Some("\u{0}\r\n\t\"\\ é 🦀")),
            ("empty", Some("")),
            ("expires", Some("far away")),
            ("expired", None),
            ("extended", Some("still there")),
            ("persisted", None),
        ] {
            assert_eq!(client.get(key).value().as_deref(), value, "{key:?}: {}", format.display());
        }
        let mut redis = Redis::connect(address(&node));
        for (command, texts) in [
            ("MGET counter", ["-7"].as_slice()),
            ("HGETALL map", &["field", "v", "visits", "3"]),
            ("SMEMBERS set", &["a\0b"]),
            ("ZRANGE scores 0 -1 WITHSCORES", &["member", "1.5"]),
            ("LRANGE list 0 -1", &["first"]),
        ] {
            let texts = texts.iter().copied().map(Reply::text).collect();
            assert_eq!(redis.call(command), Reply::List(texts), "{command}");
        }
        node.wait_for_log(&["torn tail of the log truncated", &format!("bytes={TORN_BYTES}")]);
    }
}

/// `make golden` writes the log into `tests/golden`. Otherwise it goes to a temporary directory as a check.
#[tokio::test]
async fn new_golden_log_dumps_records_it_was_written_with() {
    let temp = tempfile::tempdir().unwrap();
    let draft = temp.path().join("draft");
    write(&draft).await;
    let segment = fs::read(draft.join("log/0000000000000003.log")).unwrap();
    let version = u16::from_le_bytes([segment[8], segment[9]]);
    let target = std::env::var_os("LALLY_TEST_GOLDEN").map_or(temp.path().into(), PathBuf::from);
    let format = target.join(format!("format-{version}"));
    if format.exists() {
        return eprintln!("{} is there already, and is never changed", format.display());
    }
    fs::create_dir_all(format.join("log")).unwrap();
    for file in fs::read_dir(draft.join("log")).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), format.join("log").join(file.file_name())).unwrap();
    }
    fs::copy(draft.join("dump.jsonl"), format.join("dump.jsonl")).unwrap();
    let dumped = Setup::new().run_command(["log", "dump", format.to_str().unwrap()]);
    assert_eq!(dumped.stdout, fs::read_to_string(format.join("dump.jsonl")).unwrap());
}

async fn write(format: &Path) {
    let options = AofOptions::new(&format.join("log"), "lally", NODE);
    let options = AofOptions { fsync: FsyncPolicy::Never, ..options };
    fs::create_dir_all(&options.dir).unwrap();
    let log = FileAof::open(options.clone()).unwrap();
    log.replay(Box::new(drop)).await.unwrap();
    let compact = async |held: &[KeyedEntry]| {
        log.compact(Box::new(Source(held.to_vec()))).await.unwrap();
    };
    let (bound, gc_watermark) = (LogRecord::ClockBound(at(20)), LogRecord::GcWatermark(at(5)));
    let held = [
        entry("kept", 3, Some("in the snapshot")),
        entry("twice", 4, Some("the earlier one")),
        entry("forgotten", 5, None),
        entry("removed", 6, Some("v")),
    ];
    log.append(
        &[entry("kept", 1, Some("overwritten")), entry("kept", 2, None)].map(LogRecord::Write),
    )
    .await
    .unwrap();
    log.append(&[bound.clone(), gc_watermark.clone()]).await.unwrap();
    log.append(&held.clone().map(LogRecord::Write)).await.unwrap();
    compact(&held).await;
    let second = [
        LogRecord::Write(entry("twice", 7, Some("the later one"))),
        LogRecord::Write(entry("removed", 8, None)),
        LogRecord::Write(entry("expunged", 9, Some("v"))),
        LogRecord::Expunged { key: key("expunged"), version: version(9) },
        LogRecord::Write(entry("restamped", 3_600, Some("of an hour later"))),
        LogRecord::Restamped { key: key("restamped"), version: version(3_600), timestamp: at(10) },
        LogRecord::ClockBound(at(0)),
        LogRecord::ClockBound(at(30)),
    ];
    let second: Vec<_> = every_kind().into_iter().map(LogRecord::Write).chain(second).collect();
    log.append(&second).await.unwrap();
    log.close().await.unwrap();
    drop(log);
    // A new segment starts when the current one is full, or when a compaction starts, even one that fails.
    let log = FileAof::open(options.clone()).unwrap();
    log.replay(Box::new(drop)).await.unwrap();
    log.compact(Box::new(NoSource)).await.unwrap_err();
    let third = [
        LogRecord::Write(entry("awkward \"\n\u{0}🦀", 10, Some("\u{0}\r\n\t\"\\ é 🦀"))),
        LogRecord::Write(entry("empty", 11, Some(""))),
        LogRecord::GcWatermark(at(0)),
        LogRecord::GcWatermark(at(6)),
    ];
    log.append(&third).await.unwrap();
    log.close().await.unwrap();
    drop(log);
    let last = options.dir.join("0000000000000003.log");
    let bytes = fs::read(&last).unwrap();
    // A torn record, as a crash may leave: the first bytes of the first record.
    let begun = &bytes[53..53 + usize::try_from(TORN_BYTES).unwrap()];
    OpenOptions::new().append(true).open(&last).unwrap().write_all(begun).unwrap();
    let mut lines = Vec::new();
    let snapshot = [bound, gc_watermark].into_iter().chain(held.map(LogRecord::Write));
    for record in snapshot.chain(second).chain(third) {
        record_lines::encode(&record, &mut lines);
    }
    fs::write(format.join("dump.jsonl"), lines).unwrap();
}

/// Entries of every kind of value, expiry and part.
pub fn every_kind() -> Vec<KeyedEntry> {
    let member = |name, member: &[u8]| key(name).with_member(member).unwrap();
    let part = |key, value| KeyedEntry::new(key, Entry::live(version(19), value));
    let share = ShareId { node: NODE, begun: at(19) };
    vec![
        value("binary", 11, &Value::binary(&[0, 0xff])),
        value("expires", 12, &Value::new("far away").expiring(at(FAR))),
        value("expired", 13, &Value::new("v").expiring(at(14)).freed()),
        value("extended", 15, &Value::new("still there")),
        value("extended", 16, &Value::expiry(Some(at(FAR)))),
        value("persisted", 17, &Value::binary(b"v").expiring(at(14)).lost()),
        value("persisted", 18, &Value::expiry(None)),
        value("counter", 18, &Value::later_expiry(Some(at(14)), Some(at(FAR)))),
        part(key("counter").with_share(share), Value::sum(-7)),
        part(member("map", b"field"), Value::new("v")),
        part(member("map", b"visits").with_share(share), Value::sum(3)),
        KeyedEntry::new(member("map", b"removed"), Entry::tombstone(version(19))),
        part(member("set", b"a\0b"), Value::nothing()),
        part(member("scores", b"member"), Value::score(Score::new(1.5).unwrap())),
        part(member("list", &[0x80, 0, 0, 0, 0, 0, 0, 1]), Value::element(b"first")),
    ]
}

fn at(second: u64) -> Timestamp {
    if second == 0 {
        return Timestamp::ZERO;
    }
    Timestamp::from_nanos(1_769_860_800_123_456_789 + second * 1_000_000_000)
}

fn version(second: u64) -> Version {
    Version::new(at(second), NODE)
}

fn key(name: &str) -> Key {
    Key::new(name).unwrap()
}

fn entry(name: &str, second: u64, value: Option<&str>) -> KeyedEntry {
    let version = version(second);
    let entry = value.map_or(Entry::tombstone(version), |v| Entry::live(version, Value::new(v)));
    KeyedEntry::new(key(name), entry)
}

fn value(name: &str, second: u64, value: &Value) -> KeyedEntry {
    KeyedEntry::new(key(name), Entry::live(version(second), value.clone()))
}

struct Source(Vec<KeyedEntry>);

#[async_trait]
impl SnapshotSource for Source {
    async fn settle(&mut self) -> Result<Box<dyn SnapshotEntries>, LogError> {
        Ok(Box::new(Once(Some(std::mem::take(&mut self.0)))))
    }
}

struct Once(Option<Vec<KeyedEntry>>);

impl SnapshotEntries for Once {
    fn next(&mut self) -> Option<Vec<KeyedEntry>> {
        self.0.take()
    }
}

struct NoSource;

#[async_trait]
impl SnapshotSource for NoSource {
    async fn settle(&mut self) -> Result<Box<dyn SnapshotEntries>, LogError> {
        Err(LogError::Overloaded)
    }
}
