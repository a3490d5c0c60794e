//! What is recorded of a simulation, for the checkers: operations with their answers, memberships,
//! losses, and what every node holds in the end. Plain values, so that tests can fabricate them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lally::domain::{Content, Digest, Entry, Key, NodeId, QuorumSpec, Timestamp, Value, Version};
use lally::ports::{Answer, ClientError, Consistency, Verdict};

use super::collections::{Call, Final};
use super::sessions::Request;
use super::world::{Restamped, Seen, Site};

/// How much longer than its timeout a request may take.
pub const LATENESS: Duration = Duration::from_millis(250);

/// Timestamps that are further apart come from clocks with different errors: no simulation writes for so long.
const OTHER_ERROR_NS: u64 = 300_000_000_000;

/// Everything recorded of one simulation.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "what happened, in any combination")]
pub struct Evidence {
    pub ops: Vec<Op>,
    /// Every version that entered a log anywhere.
    pub seen: BTreeMap<(Key, Version), Seen>,
    /// The sites whose copies counted for quorums, from each of these times on.
    pub replicas: Vec<(Duration, BTreeSet<Site>)>,
    pub destroyed: Vec<Destroyed>,
    /// Nodes that started without data, as they were when they first counted for quorums.
    pub newcomers: Vec<Newcomer>,
    /// What the nodes hold in the end.
    pub finals: Vec<FinalState>,
    /// Versions that a node expunged because their keys were deleted and the tombstones collected.
    pub expunged: BTreeSet<(Key, Version)>,
    /// Versions that were put into quarantine.
    pub quarantined: BTreeSet<(Key, Version)>,
    /// Whether a node collected a tombstone while faults were active.
    pub collected: bool,
    /// Whether several nodes may have lost their data at a time.
    pub reckless: bool,
    /// Whether two clusters were founded apart, and met later.
    pub apart: bool,
    /// The times at which a node was stopped unsafely: it may have had data that its peers were missing.
    pub stopped_unsafely: Vec<Duration>,
    /// Periods from a moment at which no node ran until the next membership change.
    pub restarts: Vec<(Duration, Duration)>,
    /// Copies that nodes acknowledged and then lost in a power cut.
    pub cut: Vec<Destroyed>,
    /// When which processes were frozen, from and to.
    pub frozen: Vec<(Site, Duration, Duration)>,
    /// The bounds that were exceeded during the run.
    pub overruns: Vec<String>,
    /// Requests for keys that expire. They are not included in `ops`.
    pub sessions: Vec<Request>,
    /// Requests for counters and sets. They are not included in `ops`.
    pub collections: Vec<Call>,
    pub final_collections: Vec<Final>,
    /// Keys whose memory was not freed after they had expired.
    pub kept_too_long: Vec<(Site, Key)>,
    /// When a clock was first set wrong.
    pub clocks_wrong_since: Option<Duration>,
    /// Whether a node lost its disk, or what was not synced.
    pub loses_data: bool,
}

/// One operation of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Op {
    pub client: u8,
    /// The site of the node that received the request.
    pub site: Site,
    pub node: NodeId,
    pub kind: OpKind,
    pub key: Key,
    pub quorum: Option<QuorumSpec>,
    pub consistency: Consistency,
    pub timeout: Duration,
    pub invoked: Duration,
    pub returned: Duration,
    pub outcome: Outcome,
}

/// The text of a value, which some clients write as binary.
pub fn text_of(value: &Value) -> &str {
    std::str::from_utf8(value.as_bytes()).unwrap()
}

/// The kind of a client operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpKind {
    Get,
    Add(String),
    Remove,
}

/// The result of a client operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Answered(Answer),
    /// The request was rejected and had no effect.
    Refused(ClientError),
    /// The node went down before it replied.
    Unknown,
}

/// A range of lost versions of a key: those greater than `above`, up to and including `up_to`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destroyed {
    pub key: Key,
    pub above: Option<Version>,
    pub up_to: Version,
}

/// A node that started empty, at the moment when it first counted for quorums.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Newcomer {
    pub site: Site,
    pub started: Duration,
    pub counted: Duration,
    pub held: BTreeMap<Key, Version>,
    pub gc_watermark: Timestamp,
}

/// A node's state at the end of the simulation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinalState {
    pub site: Site,
    pub digest: Digest,
    pub entries: BTreeMap<Key, Entry>,
    /// The entries that the node would hold after replaying its log.
    pub logged: BTreeMap<Key, Entry>,
    /// The node's GC watermark.
    pub gc_watermark: Timestamp,
    /// The tombstones that the node has collected.
    pub forgotten: BTreeMap<Key, Version>,
    /// The tombstones that the node had collected before it joined another cluster.
    pub forgotten_before: BTreeMap<Key, Version>,
}

impl Op {
    pub fn answer(&self) -> Option<&Answer> {
        match &self.outcome {
            Outcome::Answered(answer) => Some(answer),
            Outcome::Refused(_) | Outcome::Unknown => None,
        }
    }

    /// The answer, if it says that the quorum was met.
    pub fn success(&self) -> Option<&Answer> {
        self.answer().filter(|answer| answer.verdict == Verdict::Success)
    }

    pub const fn is_write(&self) -> bool {
        !matches!(self.kind, OpKind::Get)
    }

    /// Whether a majority was asked for, or more.
    pub fn needs_a_majority(&self) -> bool {
        let is_confirmed = self.consistency == Consistency::Confirmed && !self.is_write();
        matches!(self.quorum, Some(QuorumSpec::Majority | QuorumSpec::All)) || is_confirmed
    }
}

/// How long a delete may still be running after an unsuccessful reply.
pub const GOES_ON: Duration = Duration::from_secs(10);

/// Whether `other` and `op` are overlapping deletes of the same key through the same node.
fn works_on_too(other: &Op, op: &Op) -> bool {
    let ends = match other.success() {
        Some(_) => other.returned,
        None => other.returned + GOES_ON,
    };
    let same = other.node == op.node && other.key == op.key && other.kind == op.kind;
    same && other.invoked <= op.returned && ends >= op.invoked
}

impl Evidence {
    /// Rewrites the evidence so that each restamped version has its corrected timestamp. Older versions that only
    /// that node had are shifted by the same amount, unless they are from an earlier run with another clock error.
    pub fn with_right_times(mut self, restamped: &[Restamped]) -> Self {
        let mut wrong = Vec::new();
        for Restamped { site, key, version, timestamp } in restamped {
            let from = Version::new(*timestamp, NodeId::new(u64::MAX));
            let before = self.seen.range((key.clone(), from)..=(key.clone(), *version));
            let is_ahead = |version: &Version, seen: &Seen| {
                version.timestamp.nanos_after(*timestamp) > OTHER_ERROR_NS
                    && seen.sites.iter().all(|other| other == site)
            };
            let ahead: Vec<Version> = before
                .filter(|((_, old), seen)| old == version || is_ahead(old, seen))
                .map(|((_, old), _)| *old)
                .collect();
            for old in ahead {
                let logged = |version| self.seen[&(key.clone(), version)].first;
                let passed = logged(*version).saturating_sub(logged(old));
                let passed_ns = u64::try_from(passed.as_nanos()).unwrap();
                let before_ns = version.timestamp.nanos_after(old.timestamp);
                let is_same_error = before_ns < passed_ns + OTHER_ERROR_NS;
                let before_ns = if is_same_error { before_ns } else { passed_ns };
                let right = Timestamp::from_nanos(timestamp.as_nanos() - before_ns);
                self.rename(key, old, right);
                wrong.push((key.clone(), old));
            }
        }
        // At the end: several nodes may have held one.
        self.seen.retain(|seen, _| !wrong.contains(seen));
        self
    }

    fn rename(&mut self, key: &Key, version: Version, timestamp: Timestamp) {
        for op in self.ops.iter_mut().filter(|op| op.key == *key) {
            if let Outcome::Answered(answer) = &mut op.outcome
                && answer.timestamp == Some(version.timestamp)
            {
                answer.timestamp = Some(timestamp);
            }
        }
        if let Some(seen) = self.seen.get(&(key.clone(), version)).cloned() {
            let right = Version::new(timestamp, version.node);
            self.seen.entry((key.clone(), right)).or_insert(seen);
        }
    }

    /// The version with which a write was acknowledged. A delete of a missing key returns no version. Its version is
    /// then the last tombstone that its coordinator stamped meanwhile, or `None` if several such deletes overlapped.
    pub fn acknowledged(&self, op: &Op) -> Option<Version> {
        let answer = op.success().filter(|_| op.is_write())?;
        if let Some(timestamp) = answer.timestamp {
            return Some(Version::new(timestamp, op.node));
        }
        if self.ops.iter().any(|other| other != op && works_on_too(other, op)) {
            return None;
        }
        let in_time = |seen: &Seen| seen.first >= op.invoked && seen.first <= op.returned;
        let of_key = self.seen.iter().filter(|((key, version), seen)| {
            *key == op.key
                && version.node == op.node
                && seen.content == Content::Tombstone
                && in_time(seen)
        });
        of_key.map(|((_, version), _)| *version).max()
    }

    /// Whether a version of a key was lost with the disks it was on.
    pub fn is_destroyed(&self, key: &Key, version: Version) -> bool {
        self.destroyed
            .iter()
            .any(|lost| lost.key == *key && Some(version) > lost.above && version <= lost.up_to)
    }

    /// Whether a node lost its copy of this version in a power cut.
    pub fn is_cut(&self, key: &Key, version: Version) -> bool {
        self.cut
            .iter()
            .any(|lost| lost.key == *key && Some(version) > lost.above && version <= lost.up_to)
    }

    /// How long the process at `site` was frozen between `from` and `to`.
    pub fn frozen_between(&self, site: Site, from: Duration, to: Duration) -> Duration {
        let there = self.frozen.iter().filter(|(frozen, ..)| *frozen == site);
        there.map(|(_, began, ended)| to.min(*ended).saturating_sub(from.max(*began))).sum()
    }

    /// Whether `key` was deleted at or after `version`, by a tombstone that a node may have collected at the GC
    /// watermark `gc_watermark`.
    pub fn is_forgotten(&self, key: &Key, version: Version, gc_watermark: Timestamp) -> bool {
        let later = self.seen.range((key.clone(), version)..);
        let mut of_key = later.take_while(|((other, _), _)| other == key);
        of_key.any(|((_, later), seen)| {
            seen.content == Content::Tombstone && later.timestamp <= gc_watermark
        })
    }

    /// Whether a node had collected a tombstone of `key`, at or after `version`, before its cluster joined another.
    pub fn was_forgotten_apart(&self, key: &Key, version: Version) -> bool {
        let mut before = self.finals.iter().map(|state| state.forgotten_before.get(key));
        self.apart && before.any(|forgotten| forgotten >= Some(&version))
    }

    /// Whether a write was dropped because the nodes that had it were away too long and needed a full resync. The
    /// write, or their later value of the key, is then in quarantine. Deletes are not quarantined. A majority write
    /// cannot be dropped this way, unless that majority belonged to a cluster that later joined another.
    pub fn is_lost_in_resync(&self, op: &Op, version: Version) -> bool {
        let required = op.success().map_or(0, |answer| answer.required as usize);
        let sites = |version| self.seen.get(&(op.key.clone(), version)).map(|seen| &seen.sites);
        let had_both = |later| match (sites(version), sites(later)) {
            (Some(had), Some(had_later)) => had.is_subset(had_later),
            _ => later == version,
        };
        let mut later = self.expunged.range((op.key.clone(), version)..);
        let taken_out = later.any(|(key, later)| *key == op.key && had_both(*later));
        taken_out && (self.apart || 2 * required <= self.replicas_between(op.invoked, op.returned))
    }

    /// Whether all nodes were down at some time before `from`, and the membership did not change until `to`.
    pub fn is_after_a_restart(&self, from: Duration, to: Duration) -> bool {
        self.restarts.iter().any(|(began, ended)| from >= *began && to <= *ended)
    }

    /// The number of sites that counted for quorums at some time between `from` and `to`.
    pub fn replicas_between(&self, from: Duration, to: Duration) -> usize {
        let mut all: BTreeSet<Site> = BTreeSet::new();
        for (i, (at, sites)) in self.replicas.iter().enumerate() {
            let until = self.replicas.get(i + 1).map_or(Duration::MAX, |(next, _)| *next);
            if *at <= to && until >= from {
                all.extend(sites.iter().copied());
            }
        }
        all.len()
    }
}
