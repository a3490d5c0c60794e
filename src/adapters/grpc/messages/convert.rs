//! Converts messages into values and back. Every field that a peer sends is checked here. Invalid or missing fields
//! are errors, and never make this node panic.

use std::time::Duration;

use bytes::Bytes;
use lally_domain::layout::LayoutId;
use lally_domain::{
    Bucket, BucketSet, ClockReading, DigestLevel, Entry, Group, Key, KeyedEntry, MAX_VALUE_BYTES,
    NodeId, NodeInfo, Part, Partition, Phase, Summary, Timestamp, TraceContext, Value, Version,
};
use lally_ports::{
    Announcement, Certification, EntryChunk, MAX_FETCHED_BYTES, MAX_FETCHED_KEYS, PeerError,
    ProtocolRange, WriteReply,
};
use tonic::Status;

use super::wire;

/// Maximum length of an address in a node's membership record.
const MAX_ADDR_BYTES: usize = 512;

/// Maximum length of a release's name.
const MAX_VERSION_BYTES: usize = 64;

/// The highest generation that is accepted: a start every nanosecond for nine years. If a peer could send the highest
/// number of all, no node could ever exceed it.
const MAX_GENERATION: u64 = 1 << 58;

/// Why a message is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Malformed(pub(crate) String);

impl From<&str> for Malformed {
    fn from(what: &str) -> Self {
        Self(what.to_owned())
    }
}

impl From<Malformed> for Status {
    fn from(malformed: Malformed) -> Self {
        Self::invalid_argument(malformed.0)
    }
}

impl From<Malformed> for PeerError {
    fn from(malformed: Malformed) -> Self {
        Self::Protocol(malformed.0)
    }
}

pub(crate) fn keyed_to_wire(keyed: &KeyedEntry) -> wire::Entry {
    let key = stored(&keyed.key);
    wire::Entry { key, ..entry_to_wire(&keyed.entry) }
}

pub(crate) fn keyed_from_wire(entry: &wire::Entry) -> Result<KeyedEntry, Malformed> {
    Ok(KeyedEntry::new(key_from_wire(&entry.key)?, entry_from_wire(entry)?))
}

/// Converts an entry to a message without the key, which the request already contains.
pub(crate) fn entry_to_wire(entry: &Entry) -> wire::Entry {
    wire::Entry {
        key: Bytes::new(),
        timestamp: entry.version.timestamp.as_nanos(),
        node: entry.version.node.as_u64(),
        value: entry.value().map(|value| Bytes::copy_from_slice(value.as_bytes())),
        kind: entry.value().map_or(0, |value| value.form().into()),
        until: entry.stated_time().map(Timestamp::as_nanos),
    }
}

pub(crate) fn entry_from_wire(entry: &wire::Entry) -> Result<Entry, Malformed> {
    let version = version(entry.timestamp, entry.node);
    let until = entry.until.map(Timestamp::from_nanos);
    let Some(value) = &entry.value else { return Ok(Entry::removal(version, until)) };
    if value.len() > MAX_VALUE_BYTES {
        return Err(Malformed(format!("a value of {} bytes is too long", value.len())));
    }
    // Copied, so that the value does not keep the whole frame in memory.
    let value = Value::from_parts(entry.kind, value, until);
    let invalid = || Malformed(format!("invalid value for kind {}", entry.kind));
    Ok(Entry::live(version, value.ok_or_else(invalid)?))
}

pub(crate) fn clocks_to_wire(clocks: &ClockReading) -> wire::Clocks {
    let settled_for_ms =
        clocks.settled_for.map(|age| age.as_millis().try_into().unwrap_or(u64::MAX));
    let (node, system) = (clocks.node.as_nanos(), clocks.system.as_nanos());
    wire::Clocks { node, system, settled_for_ms }
}

pub(crate) fn clocks_from_wire(clocks: Option<wire::Clocks>) -> Result<ClockReading, Malformed> {
    let clocks = clocks.ok_or_else(|| Malformed::from("an answer without clocks"))?;
    Ok(ClockReading {
        node: Timestamp::from_nanos(clocks.node),
        system: Timestamp::from_nanos(clocks.system),
        settled_for: clocks.settled_for_ms.map(Duration::from_millis),
    })
}

pub(crate) fn key_from_wire(key: &[u8]) -> Result<Key, Malformed> {
    Key::from_stored(key).map_err(|error| Malformed(error.to_string()))
}

pub(crate) fn stored(key: &Key) -> Bytes {
    Bytes::copy_from_slice(key.stored())
}

/// Encodes a trace context. Empty if there is no trace.
pub(crate) fn trace_to_wire(trace: Option<TraceContext>) -> Bytes {
    trace.map_or_else(Bytes::new, |trace| Bytes::copy_from_slice(&trace.to_bytes()))
}

pub(crate) fn reply_from_wire(reply: wire::reply::Kind) -> Result<WriteReply, PeerError> {
    match reply {
        wire::reply::Kind::Applied(applied) => {
            let previous = applied.previous.as_deref().map(entry_from_wire).transpose()?;
            Ok(WriteReply::Applied { previous })
        }
        wire::reply::Kind::Superseded(by) => {
            Ok(WriteReply::Superseded { by: version(by.timestamp, by.node) })
        }
        wire::reply::Kind::Rejected(why) => Err(PeerError::Rejected(why)),
        wire::reply::Kind::Copy(_) => Err(Malformed::from("unexpected reply to a write").into()),
    }
}

pub(crate) fn reply_to_wire<E: ToString>(reply: Result<WriteReply, E>) -> wire::reply::Kind {
    match reply {
        Ok(WriteReply::Applied { previous }) => {
            let previous = previous.as_ref().map(entry_to_wire).map(Box::new);
            wire::reply::Kind::Applied(wire::Applied { previous })
        }
        Ok(WriteReply::Superseded { by }) => wire::reply::Kind::Superseded(wire::Version {
            timestamp: by.timestamp.as_nanos(),
            node: by.node.as_u64(),
        }),
        Err(error) => wire::reply::Kind::Rejected(error.to_string()),
    }
}

pub(crate) fn chunk_to_wire(chunk: &EntryChunk) -> wire::Chunk {
    wire::Chunk {
        entries: chunk.entries.iter().map(keyed_to_wire).collect(),
        complete_through: bucket_to_wire(chunk.complete_through),
        fragment: None,
    }
}

pub(crate) fn chunk_from_wire(chunk: &wire::Chunk) -> Result<EntryChunk, Malformed> {
    let entries = chunk.entries.iter().map(keyed_from_wire).collect::<Result<_, _>>()?;
    Ok(EntryChunk { entries, complete_through: bucket_from_wire(chunk.complete_through)? })
}

pub(crate) fn summaries_to_wire(chunk: &EntryChunk<Summary>) -> wire::SummaryChunk {
    let summary = |summary: &Summary| wire::Summary {
        key: stored(&summary.key),
        timestamp: summary.version.timestamp.as_nanos(),
        node: summary.version.node.as_u64(),
        hash: summary.hash,
        removed: summary.is_tombstone,
        expiry: summary.part == Part::Expiry,
    };
    wire::SummaryChunk {
        summaries: chunk.entries.iter().map(summary).collect(),
        complete_through: bucket_to_wire(chunk.complete_through),
        fragment: None,
    }
}

pub(crate) fn summaries_from_wire(
    chunk: &wire::SummaryChunk,
) -> Result<EntryChunk<Summary>, Malformed> {
    let summary = |summary: &wire::Summary| {
        Ok(Summary {
            key: key_from_wire(&summary.key)?,
            part: if summary.expiry { Part::Expiry } else { Part::Own },
            version: version(summary.timestamp, summary.node),
            is_tombstone: summary.removed,
            hash: summary.hash,
        })
    };
    let entries = chunk.summaries.iter().map(summary).collect::<Result<_, Malformed>>()?;
    Ok(EntryChunk { entries, complete_through: bucket_from_wire(chunk.complete_through)? })
}

pub(crate) fn keys_to_wire(keys: &[Key]) -> wire::FetchRequest {
    wire::FetchRequest { keys: keys.iter().map(stored).collect(), fragment: None }
}

pub(crate) fn keys_from_wire(request: &wire::FetchRequest) -> Result<Vec<Key>, Malformed> {
    let asked_bytes: usize = request.keys.iter().map(Bytes::len).sum();
    // A request for a single key may exceed the byte limit, because the name of its member can be long.
    if request.keys.len() > MAX_FETCHED_KEYS
        || (asked_bytes > MAX_FETCHED_BYTES && request.keys.len() > 1)
    {
        return Err(Malformed(format!(
            "a fetch request with {} keys is too large",
            request.keys.len()
        )));
    }
    request.keys.iter().map(|key| key_from_wire(key)).collect()
}

fn bucket_to_wire(bucket: Option<Bucket>) -> Option<u32> {
    bucket.and_then(|bucket| u32::try_from(bucket.index()).ok())
}

fn bucket_from_wire(number: Option<u32>) -> Result<Option<Bucket>, Malformed> {
    let number = number.map(u16::try_from).transpose();
    Ok(number.map_err(|_| Malformed::from("a bucket number is out of range"))?.map(Bucket::new))
}

pub(crate) fn buckets_from_wire(bitmap: &[u8]) -> Result<BucketSet, Malformed> {
    BucketSet::from_bytes(bitmap).ok_or_else(|| {
        Malformed(format!("a bucket bitmap has the wrong length: {} bytes", bitmap.len()))
    })
}

pub(crate) fn level_to_wire(level: &DigestLevel) -> wire::LevelDigestsRequest {
    let mut request = wire::LevelDigestsRequest::default();
    match level {
        DigestLevel::Groups => {}
        DigestLevel::BucketsOf(groups) => {
            request.buckets_of = groups.iter().map(|group| group.number()).collect();
        }
        DigestLevel::SlicesOf(partition) => {
            request.slices_of = u32::try_from(partition.index()).ok();
        }
    }
    request
}

/// Decodes a digest level. Each group must appear at most once and in order, which limits the response size.
pub(crate) fn level_from_wire(
    request: &wire::LevelDigestsRequest,
) -> Result<DigestLevel, Malformed> {
    if let Some(number) = request.slices_of {
        let level = Partition::new(number).map(DigestLevel::SlicesOf);
        return level.ok_or_else(|| Malformed(format!("there is no partition {number}")));
    }
    let groups = &request.buckets_of;
    if groups.is_empty() {
        return Ok(DigestLevel::Groups);
    }
    if !groups.is_sorted_by(|a, b| a < b) {
        return Err(Malformed("bucket groups are not in ascending order".into()));
    }
    Ok(DigestLevel::BucketsOf(groups.iter().copied().map(Group::new).collect()))
}

pub(crate) fn digests_from_wire(
    digests: Vec<u64>,
    level: &DigestLevel,
) -> Result<Vec<u64>, Malformed> {
    if digests.len() == level.len() {
        return Ok(digests);
    }
    Err(Malformed(format!("{} digests; expected {}", digests.len(), level.len())))
}

pub(crate) fn announcement_to_wire(announcement: &Announcement) -> wire::Announcement {
    wire::Announcement {
        cluster: announcement.cluster.clone(),
        protocol_min: announcement.protocol.min,
        protocol_max: announcement.protocol.max,
        sender: Some(node_to_wire(&announcement.sender)),
        nodes: announcement.nodes.iter().map(node_to_wire).collect(),
        gc_watermark: announcement.gc_watermark.as_nanos(),
        version: announcement.version.clone(),
        called: announcement.called.clone(),
        complete: announcement.is_complete,
        max_memory: announcement.max_memory,
        layout_origin: announcement.layout.origin,
        layout_version: announcement.layout.version,
        base: 0,
    }
}

pub(crate) fn announcement_from_wire(
    announcement: wire::Announcement,
) -> Result<Announcement, Malformed> {
    let sender = announcement.sender.ok_or("an announcement without a sender")?;
    let (min, max) = (announcement.protocol_min, announcement.protocol_max);
    Ok(Announcement {
        cluster: announcement.cluster,
        protocol: ProtocolRange { min, max },
        sender: node_from_wire(sender)?,
        nodes: announcement.nodes.into_iter().map(node_from_wire).collect::<Result<_, _>>()?,
        gc_watermark: Timestamp::from_nanos(announcement.gc_watermark),
        version: version_from_wire(announcement.version),
        called: announcement.called,
        is_complete: announcement.complete,
        max_memory: announcement.max_memory,
        layout: LayoutId {
            origin: announcement.layout_origin,
            version: announcement.layout_version,
        },
    })
}

/// Validates a peer's release version. It is only displayed, so an invalid one is dropped without an error.
fn version_from_wire(version: String) -> String {
    let is_one =
        version.len() <= MAX_VERSION_BYTES && version.bytes().all(|b| b.is_ascii_graphic());
    if is_one { version } else { String::new() }
}

pub(crate) fn certification_to_wire(certification: Certification) -> wire::FenceRequest {
    wire::FenceRequest {
        gc_watermark: certification.gc_watermark.as_nanos(),
        generation: certification.generation,
        age: u64::try_from(certification.age.as_nanos()).unwrap_or(u64::MAX),
    }
}

pub(crate) const fn certification_from_wire(request: wire::FenceRequest) -> Certification {
    Certification {
        gc_watermark: Timestamp::from_nanos(request.gc_watermark),
        generation: request.generation,
        age: Duration::from_nanos(request.age),
    }
}

fn node_to_wire(node: &NodeInfo) -> wire::NodeInfo {
    let phase = match node.phase {
        Phase::Joining => wire::Phase::Joining,
        Phase::Joined => wire::Phase::Joined,
        Phase::Left => wire::Phase::Left,
    };
    wire::NodeInfo {
        id: node.id.as_u64(),
        generation: node.generation,
        phase: phase.into(),
        grpc_addr: node.grpc_addr.clone(),
        http_addr: node.http_addr.clone(),
    }
}

fn node_from_wire(node: wire::NodeInfo) -> Result<NodeInfo, Malformed> {
    let phase = match node.phase() {
        wire::Phase::Joining => Phase::Joining,
        wire::Phase::Joined => Phase::Joined,
        wire::Phase::Left => Phase::Left,
        wire::Phase::Unspecified => return Err("a node without a phase".into()),
    };
    let addrs = [&node.grpc_addr, &node.http_addr];
    if addrs.iter().any(|addr| addr.is_empty() || addr.len() > MAX_ADDR_BYTES) {
        return Err("the address of a node is empty or too long".into());
    }
    if node.generation > MAX_GENERATION {
        return Err("the generation of a node is out of range".into());
    }
    Ok(NodeInfo {
        id: NodeId::new(node.id),
        generation: node.generation,
        phase,
        grpc_addr: node.grpc_addr,
        http_addr: node.http_addr,
    })
}

const fn version(timestamp: u64, node: u64) -> Version {
    Version::new(Timestamp::from_nanos(timestamp), NodeId::new(node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::convert_packets::decode_packet;
    use crate::messages::convert_reads::{copy_from_wire, target_from_wire, target_to_wire};
    use proptest::prelude::{ProptestConfig, any, prop_assert_eq, proptest};
    use prost::Message;

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn entry_round_trips(
            key in ".{1,40}", value in proptest::option::of(".{0,100}"),
            time in any::<u64>(), node in any::<u64>()
        ) {
            let version = version(time, node);
            let entry = value.map_or(Entry::tombstone(version), |v| Entry::live(version, Value::new(&v)));
            let keyed = KeyedEntry::new(Key::new(&key).unwrap(), entry);
            let bytes = keyed_to_wire(&keyed).encode_to_vec();
            let decoded = wire::Entry::decode(bytes.as_slice()).unwrap();
            prop_assert_eq!(keyed_from_wire(&decoded), Ok(keyed));
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            if let Ok(batch) = wire::RequestBatch::decode(bytes.as_slice()) {
                for request in batch.requests {
                    match request.kind {
                        Some(wire::request::Kind::Write(entry)) => drop(keyed_from_wire(&entry)),
                        Some(wire::request::Kind::Read(read)) => drop(target_from_wire(&read)),
                        None => {}
                    }
                }
            }
            drop(decode_packet(bytes.clone().into()));
            if let Ok(batch) = wire::ReplyBatch::decode(bytes.as_slice()) {
                for kind in batch.replies.into_iter().filter_map(|reply| reply.kind) {
                    drop(reply_from_wire(kind.clone()));
                    drop(copy_from_wire(kind));
                }
            }
            if let Ok(announcement) = wire::Announcement::decode(bytes.as_slice()) {
                drop(announcement_from_wire(announcement));
            }
            if let Ok(chunk) = wire::Chunk::decode(bytes.as_slice()) {
                drop(chunk_from_wire(&chunk));
            }
            if let Ok(chunk) = wire::SummaryChunk::decode(bytes.as_slice()) {
                drop(summaries_from_wire(&chunk));
            }
            if let Ok(request) = wire::FetchRequest::decode(bytes.as_slice()) {
                drop(keys_from_wire(&request));
            }
        }
    }

    #[test]
    fn missing_or_out_of_range_fields_are_rejected() {
        let entry = wire::Entry {
            key: "k".into(),
            timestamp: 1,
            node: 1,
            value: None,
            kind: 0,
            until: None,
        };
        let long_key = wire::Entry { key: vec![b'k'; 70_000].into(), ..entry.clone() };
        let no_utf8 = wire::Entry { value: Some(vec![0xff].into()), ..entry };
        for entry in [long_key, no_utf8] {
            assert!(keyed_from_wire(&entry).is_err());
        }
        assert!(announcement_from_wire(wire::Announcement::default()).is_err());
        assert!(buckets_from_wire(&[0; 8_191]).is_err());
        let level = DigestLevel::BucketsOf(vec![Group::new(0), Group::new(255)]);
        assert!(digests_from_wire(vec![0; 511], &level).is_err());
        assert!(digests_from_wire(vec![0; 512], &level).is_ok());
        assert_eq!(level_from_wire(&level_to_wire(&level)).ok(), Some(level));
        let read = |groups: &[u8], slices_of| {
            level_from_wire(&wire::LevelDigestsRequest {
                buckets_of: groups.to_vec().into(),
                slices_of,
            })
            .ok()
        };
        assert_eq!(read(&[], None), Some(DigestLevel::Groups));
        assert_eq!(read(&[], Some(0)), Partition::new(0).map(DigestLevel::SlicesOf));
        assert_eq!(
            [read(&[3, 3], None), read(&[4, 3], None), read(&[], Some(4_096))],
            [None, None, None]
        );
        let chunk = wire::Chunk { complete_through: Some(65_536), ..wire::Chunk::default() };
        assert!(chunk_from_wire(&chunk).is_err());
    }

    #[test]
    fn absent_trace_adds_no_bytes_to_request() {
        let read = |trace| {
            let kind = Some(wire::request::Kind::Read(target_to_wire(
                &Key::new("k").unwrap().into(),
                lally_domain::layout::Epoch::default(),
            )));
            wire::Request { id: 1, kind, trace: trace_to_wire(trace) }.encode_to_vec()
        };
        assert_eq!(read(None), [8, 1, 26, 3, 10, 1, b'k']);
        let trace = TraceContext::from_bytes(&[7; TraceContext::BYTES]);
        let with = read(trace);
        let decoded = wire::Request::decode(with.as_slice()).unwrap();
        assert_eq!((with.len(), TraceContext::from_bytes(&decoded.trace)), (7 + 27, trace));
    }

    #[test]
    fn fetch_request_is_limited_in_key_count_and_bytes() {
        let request = |count, bytes| wire::FetchRequest {
            keys: vec![vec![b'k'; bytes].into(); count],
            fragment: None,
        };
        for (count, bytes) in [(1, 1), (4_096, 64), (256, 1_024)] {
            let keys = keys_from_wire(&request(count, bytes)).unwrap();
            assert_eq!(keys_to_wire(&keys), request(count, bytes));
        }
        for (count, bytes) in [(4_097, 1), (257, 1_024), (1, 70_000)] {
            assert!(keys_from_wire(&request(count, bytes)).is_err(), "{count} of {bytes}");
        }
    }

    #[test]
    fn certification_round_trips() {
        for number in [0, 1, u64::MAX] {
            let certification = Certification {
                gc_watermark: Timestamp::from_nanos(number),
                generation: number,
                age: Duration::from_nanos(number),
            };
            let bytes = certification_to_wire(certification).encode_to_vec();
            let decoded = wire::FenceRequest::decode(bytes.as_slice()).unwrap();
            assert_eq!(certification_from_wire(decoded), certification);
        }
    }

    #[test]
    fn announcement_gc_watermark_round_trips() {
        let sender = wire::NodeInfo {
            id: 1,
            generation: 1,
            phase: wire::Phase::Joined.into(),
            grpc_addr: "a:1".into(),
            http_addr: "a:2".into(),
        };
        let theirs = wire::Announcement { sender: Some(sender), ..Default::default() };
        // As from a release without GC watermarks.
        let decoded = announcement_from_wire(theirs.clone()).unwrap();
        assert_eq!(decoded.gc_watermark, Timestamp::ZERO);
        let theirs = wire::Announcement { gc_watermark: u64::MAX, ..theirs };
        assert_eq!(announcement_to_wire(&announcement_from_wire(theirs.clone()).unwrap()), theirs);
    }

    #[test]
    fn invalid_release_version_is_dropped_without_error() {
        let longest = "1".repeat(MAX_VERSION_BYTES);
        for (stated, taken) in [
            ("", ""),
            ("0.1.0-rc.1+5", "0.1.0-rc.1+5"),
            (longest.as_str(), longest.as_str()),
            (&format!("{longest}1"), ""),
            ("1 0", ""),
            ("1\n0", ""),
            ("\u{e9}", ""),
        ] {
            assert_eq!(version_from_wire(stated.to_owned()), taken, "{stated:?}");
        }
    }

    #[test]
    fn node_record_round_trips() {
        for phase in [Phase::Joining, Phase::Joined, Phase::Left] {
            let node = NodeInfo {
                id: NodeId::new(1),
                generation: 2,
                phase,
                grpc_addr: "a:1".into(),
                http_addr: "a:2".into(),
            };
            assert_eq!(node_from_wire(node_to_wire(&node)), Ok(node));
        }
    }
}
