//! The disk of a simulated node: its log and its metadata, which outlive the node that writes them.
//!
//! Under the fsync policy `always`, an append returns once it is synced. A crash or power cut may drop any suffix
//! of the unsynced records. Under `everysec`, an append returns once the operating system has it. A process crash
//! then loses nothing, and a power cut may drop any suffix of the last two seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use lally::domain::{Entry, Key, KeyedEntry, Timestamp, Version};
use lally::ports::{
    Compacted, LogError, LogRecord, LogStats, MetadataError, MetadataStore, NodeMetadata, OpLog,
    Quarantine, QuarantineError, ReplayVisitor, Replayed, SnapshotSource,
};
use tokio_util::sync::CancellationToken;

use super::sessions::is_session;
use super::world::{Detail, Restamped, Site, World};

/// What survives the end of a process.
#[derive(Clone, Default)]
pub struct Disk(Arc<Mutex<Contents>>);

/// How far an accepted entry may be ahead of the fastest clock so far: the allowed drift, plus the small amount
/// by which a restarted node may be ahead.
const MAX_AHEAD_NS: u64 = 600_000_000;

/// The window that a power cut may lose under `everysec`: one second between syncs, plus one for the sync.
const UNSYNCED: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Contents {
    records: Vec<LogRecord>,
    /// The time at which each record was appended.
    appended: Vec<Duration>,
    /// The positions of records that are not the first of their append.
    continuing: BTreeSet<i64>,
    /// The number of synced records.
    synced: usize,
    /// How many places records have moved towards the beginning when the log was compacted.
    moved: i64,
    metadata: Option<NodeMetadata>,
    full: bool,

    hangs_until: Duration,
}

impl Contents {
    /// The position of the record at index `at`. Unlike the index, it does not change with compaction.
    fn place(&self, at: usize) -> i64 {
        i64::try_from(at).unwrap() + self.moved
    }

    fn sync_up_to(&mut self, place: i64) {
        let at = usize::try_from(place - self.moved).unwrap_or(0);
        self.synced = self.synced.max(at);
    }

    /// Replaces the first `before` records with `snapshot`, but keeps clock bounds and GC watermarks. Returns the
    /// number of records that take their place.
    fn compact(&mut self, before: usize, snapshot: Vec<LogRecord>) -> usize {
        let (since, appended) = (self.records.split_off(before), self.appended.split_off(before));
        let is_mark = |record: &LogRecord| {
            matches!(record, LogRecord::ClockBound(_) | LogRecord::GcWatermark(_))
        };
        self.records.retain(is_mark);
        self.records.extend(snapshot);
        let after = self.records.len();
        self.moved += i64::try_from(before).unwrap() - i64::try_from(after).unwrap();
        self.synced = self.synced - before + after;
        self.appended = vec![Duration::ZERO; after];
        self.records.extend(since);
        self.appended.extend(appended);
        after
    }

    /// Truncates the log to at most `left` records. As the port requires, an append is kept whole or not at all.
    fn cut(&mut self, mut left: usize) {
        while left > 0 && self.continuing.contains(&self.place(left)) {
            left -= 1;
        }
        self.continuing.split_off(&self.place(left));
        self.records.truncate(left);
        self.appended.truncate(left);
        self.synced = left;
    }
}

/// The state that replaying a log produces.
#[derive(Debug, Clone, Default)]
pub struct Kept {
    /// The newest entry of every key, including tombstones that may be collected.
    pub newest: BTreeMap<Key, Entry>,
    /// The GC watermark: tombstones up to this time may be collected.
    pub gc_watermark: Timestamp,
    /// The tombstones that had been collected when the GC watermark was withdrawn.
    pub forgotten_before: BTreeMap<Key, Version>,
}

impl Kept {
    fn read(&mut self, record: &LogRecord) {
        match record {
            LogRecord::Write(KeyedEntry { key, .. })
            | LogRecord::Expunged { key, .. }
            | LogRecord::Restamped { key, .. }
                if is_session(key) => {}
            LogRecord::Write(write) => match self.newest.get(&write.key) {
                Some(held) if held.supersedes(&write.entry) => {}
                _ => drop(self.newest.insert(write.key.clone(), write.entry.clone())),
            },
            LogRecord::Expunged { key, version } => {
                if self.newest.get(key).is_some_and(|held| held.version == *version) {
                    self.newest.remove(key);
                }
            }
            LogRecord::Restamped { key, version, timestamp } => {
                if let Some(held) = self.newest.get_mut(key).filter(|held| held.version == *version)
                {
                    held.version.timestamp = *timestamp;
                }
            }
            LogRecord::GcWatermark(Timestamp::ZERO) => {
                self.forgotten_before.extend(self.forgotten());
                self.newest = self.held();
                self.gc_watermark = Timestamp::ZERO;
            }
            LogRecord::GcWatermark(reached) => self.gc_watermark = self.gc_watermark.max(*reached),
            LogRecord::ClockBound(_) => {}
        }
    }

    /// The entries that a node holds after replaying this log.
    pub fn held(&self) -> BTreeMap<Key, Entry> {
        let held = self.newest.iter().filter(|(_, entry)| !self.is_forgotten(entry));
        held.map(|(key, entry)| (key.clone(), entry.clone())).collect()
    }

    /// The tombstones that a node collects after replaying this log.
    pub fn forgotten(&self) -> BTreeMap<Key, Version> {
        let forgotten = self.newest.iter().filter(|(_, entry)| self.is_forgotten(entry));
        forgotten.map(|(key, entry)| (key.clone(), entry.version)).collect()
    }

    fn is_forgotten(&self, entry: &Entry) -> bool {
        entry.is_tombstone() && entry.version.timestamp <= self.gc_watermark
    }
}

impl Disk {
    /// A crash: what is not synced may be gone.
    pub fn crash(&self, world: &World) {
        let mut contents = self.contents();
        let (synced, written) = (contents.synced as u64, contents.records.len() as u64);
        let left = world.pick(synced..written + 1);
        contents.cut(usize::try_from(left).unwrap());
    }

    /// A power cut under `everysec`, where the operating system has what is not on the disk.
    pub fn lose_power(&self, world: &World) {
        let mut contents = self.contents();
        let since = world.now().saturating_sub(UNSYNCED);
        let certain = contents.appended.partition_point(|at| *at <= since) as u64;
        let left = world.pick(certain..contents.records.len() as u64 + 1);
        contents.cut(usize::try_from(left).unwrap());
    }

    /// The log is lost, the metadata is not.
    pub fn lose_log(&self) {
        let mut contents = self.contents();
        contents.cut(0);
    }

    pub fn hang_until(&self, time: Duration) {
        self.contents().hangs_until = time;
    }

    pub fn set_full(&self, full: bool) {
        self.contents().full = full;
    }

    /// What is certainly on this disk.
    pub fn kept(&self) -> Kept {
        let contents = self.contents();
        let mut kept = Kept::default();
        for record in contents.records.iter().take(contents.synced) {
            kept.read(record);
        }
        kept
    }

    /// Opens the disk for one run of a node, which ends when `stopped` is cancelled.
    pub fn open(
        &self,
        world: &Arc<World>,
        site: Site,
        stopped: &CancellationToken,
    ) -> Arc<OpenDisk> {
        Arc::new(OpenDisk {
            disk: self.clone(),
            world: Arc::clone(world),
            site,
            stopped: stopped.clone(),
            incarnation_state: Mutex::default(),
        })
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap()
    }
}

/// The disk as used by one run of a node. Once that run has ended, all calls hang forever.
pub struct OpenDisk {
    disk: Disk,
    world: Arc<World>,
    site: Site,
    stopped: CancellationToken,
    incarnation_state: Mutex<IncarnationState>,
}

#[derive(Default)]
struct IncarnationState {
    replayed: bool,
    closed: bool,
    appended: u64,
}

impl OpenDisk {
    async fn alive(&self) {
        let hangs_for = self.disk.contents().hangs_until.saturating_sub(self.world.now());
        if !hangs_for.is_zero() {
            tokio::time::sleep(hangs_for).await;
        }
        if self.stopped.is_cancelled() {
            std::future::pending::<()>().await;
        }
    }

    /// Reports a violation if the write's version is further ahead than the allowed drift.
    fn check_time(&self, write: &KeyedEntry) {
        let ahead = write.entry.version.timestamp.nanos_after(self.world.latest());
        if ahead > MAX_AHEAD_NS {
            let (site, ahead) = (self.site, ahead / 1_000_000);
            self.world.overrun(format!("site {site} takes in what is {ahead} ms ahead: {write:?}"));
        }
    }

    /// How long this disk takes for an append.
    fn delay(&self) -> Duration {
        if !self.world.always_syncs {
            return self.world.millis(0..2);
        }
        if self.world.chance(10) { self.world.millis(20..120) } else { self.world.millis(1..5) }
    }
}

#[async_trait]
impl OpLog for OpenDisk {
    async fn replay(&self, mut visitor: Box<dyn ReplayVisitor>) -> Result<Replayed, LogError> {
        self.incarnation_state.lock().unwrap().replayed = true;
        let records = self.disk.contents().records.clone();
        let replayed = Replayed { records: records.len() as u64, ..Replayed::default() };
        for record in records {
            visitor.visit(record);
        }
        Ok(replayed)
    }

    async fn append(&self, records: &[LogRecord]) -> Result<(), LogError> {
        self.world.thawed(self.site).await;
        self.alive().await;
        {
            let mut state = self.incarnation_state.lock().unwrap();
            assert!(state.replayed, "append before replay");
            if state.closed {
                return Err(LogError::Closed);
            }
            state.appended += records.len() as u64;
        }
        let end = {
            let mut contents = self.disk.contents();
            if contents.full {
                return Err(LogError::DiskFull);
            }
            contents.records.extend_from_slice(records);
            let end = contents.records.len();
            contents.appended.resize(end, self.world.now());
            let places = contents.place(end - records.len())..contents.place(end);
            contents.continuing.extend(places.skip(1));
            if !self.world.always_syncs {
                contents.synced = contents.records.len();
            }
            contents.place(end)
        };
        for record in records {
            if let LogRecord::Write(write) = record {
                self.check_time(write);
                if !is_session(&write.key) {
                    self.world.saw(self.site, write);
                }
                self.world.note("logs", self.site, self.site, Detail::Entry(write.clone()));
            }
            if let LogRecord::Expunged { key, version } = record
                && !is_session(key)
            {
                self.world.expunged(key, *version);
            }
            if let LogRecord::Restamped { key, version, timestamp } = record
                && !is_session(key)
            {
                let detail = Detail::Text(format!("{key} @{timestamp:?}"));
                self.world.note("stamps anew", self.site, self.site, detail);
                let (site, key, version) = (self.site, key.clone(), *version);
                self.world.restamped(Restamped { site, key, version, timestamp: *timestamp });
            }
        }
        let delay = self.delay();
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        self.world.thawed(self.site).await;
        self.alive().await;
        let mut contents = self.disk.contents();
        contents.sync_up_to(end);
        Ok(())
    }

    async fn compact(&self, mut source: Box<dyn SnapshotSource>) -> Result<Compacted, LogError> {
        self.world.thawed(self.site).await;
        self.alive().await;
        let before = {
            let mut contents = self.disk.contents();
            if contents.full {
                return Err(LogError::DiskFull);
            }
            contents.synced = contents.records.len();
            contents.synced
        };
        let mut entries = source.settle().await?;
        let mut snapshot = Vec::new();
        while let Some(chunk) = entries.next() {
            snapshot.extend(chunk.into_iter().map(LogRecord::Write));
            // A crash in the middle leaves the old log.
            tokio::time::sleep(self.world.millis(1..4)).await;
        }
        self.world.thawed(self.site).await;
        self.alive().await;
        let mut contents = self.disk.contents();
        let records = contents.compact(before, snapshot);
        Ok(Compacted { records: records as u64, ..Compacted::default() })
    }

    fn stats(&self) -> LogStats {
        let appended = self.incarnation_state.lock().unwrap().appended;
        LogStats { appended, ..LogStats::default() }
    }

    async fn sync(&self) -> Result<(), LogError> {
        self.alive().await;
        let mut contents = self.disk.contents();
        contents.synced = contents.records.len();
        contents.appended.fill(Duration::ZERO);
        Ok(())
    }

    async fn close(&self) -> Result<(), LogError> {
        self.alive().await;
        self.incarnation_state.lock().unwrap().closed = true;
        let mut contents = self.disk.contents();
        contents.synced = contents.records.len();
        Ok(())
    }
}

#[async_trait]
impl MetadataStore for OpenDisk {
    async fn load(&self) -> Result<Option<NodeMetadata>, MetadataError> {
        Ok(self.disk.contents().metadata.clone())
    }

    async fn save(&self, metadata: &NodeMetadata) -> Result<(), MetadataError> {
        self.world.thawed(self.site).await;
        self.alive().await;
        tokio::time::sleep(self.world.millis(1..4)).await;
        // A crash in the middle leaves the old metadata.
        self.alive().await;
        let before = self.disk.contents().metadata.replace(metadata.clone());
        let layout = &metadata.layout.layout;
        if before.is_some_and(|it| it.layout.layout.id != layout.id) {
            self.world.note(
                "saves layout",
                self.site,
                self.site,
                Detail::Layout(Arc::clone(layout)),
            );
        }
        Ok(())
    }
}

/// A simulated quarantine. It records entries in the `World`, so they are never lost.
pub struct SimQuarantine {
    pub world: Arc<World>,
    pub site: Site,
}

#[async_trait]
impl Quarantine for SimQuarantine {
    async fn keep(
        &self,
        entries: &[KeyedEntry],
        _now: Timestamp,
        _reason: &str,
    ) -> Result<String, QuarantineError> {
        tokio::time::sleep(self.world.millis(1..4)).await;
        for ghost in entries {
            self.world.quarantined(self.site, ghost);
        }
        Ok("there".into())
    }
}
