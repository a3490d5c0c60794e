//! The format of records.
//!
//! A record on disk, all numbers little-endian:
//!
//! 1. payload length, `u32`
//! 2. kind, `u8`: 1 = write, 2 = clock bound, 3 = GC watermark, 4 = expunged version, 5 = end of a snapshot, 6 = restamped
//!    version
//! 3. flags, `u8`: 1 = the next record belongs to the same append, which a replay visits as a whole or not at all
//! 4. reserved, `u16`, 0
//! 5. sequence, `u64`: rises by one from record to record, across segments
//! 6. CRC32C of the segment's salt and fields 1 to 5, `u32`
//! 7. payload (protobuf wire format)
//! 8. CRC32C of the payload, `u32`
//!
//! The header has its own checksum, so that a damaged length is detected before it is used. The salt is a secret of
//! the file, so no client can store a value that looks like a record. The sequence shows whether a record is missing.

use lally_domain::{
    Entry, Key, KeyedEntry, MAX_STORED_KEY_BYTES, MAX_VALUE_BYTES, NodeId, Timestamp, Value,
    ValueKind, Version,
};
use lally_ports::LogRecord;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, key_len};

/// Length of the record header.
pub(crate) const HEADER_BYTES: usize = 20;

/// Length of the checksum after the payload.
pub(crate) const TRAILER_BYTES: usize = 4;

/// The longest payload: the longest value that can be configured, a key, and their framing.
pub(crate) const MAX_PAYLOAD_BYTES: usize = MAX_VALUE_BYTES + MAX_STORED_KEY_BYTES + 256;

const KIND_WRITE: u8 = 1;
const KIND_CLOCK_BOUND: u8 = 2;
const KIND_GC_WATERMARK: u8 = 3;
const KIND_EXPUNGED: u8 = 4;
const KIND_END: u8 = 5;
const KIND_RESTAMPED: u8 = 6;

const FIELD_KEY: u32 = 1;
const FIELD_TIMESTAMP: u32 = 2;
const FIELD_NODE: u32 = 3;
const FIELD_VALUE: u32 = 4;
const FIELD_RESTAMPED: u32 = 5;
const FIELD_KIND: u32 = 6;
const FIELD_UNTIL: u32 = 7;

/// The verified header of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) payload_bytes: usize,
    pub(crate) kind: u8,
    /// Whether the next record belongs to the same append.
    pub(crate) continues: bool,
    pub(crate) sequence: u64,
}

/// The payload of a record. A write has a key, a version and perhaps a value. An expunged version has no value. A
/// restamped one also has the new timestamp. A clock bound or a GC watermark has only the timestamp. In the end of a
/// snapshot, that field is the number of records.
#[derive(Clone, PartialEq, Message)]
struct Payload {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(fixed64, tag = "2")]
    timestamp: u64,
    #[prost(fixed64, tag = "3")]
    node: u64,
    /// Absent in a tombstone.
    #[prost(bytes = "vec", optional, tag = "4")]
    value: Option<Vec<u8>>,
    /// The new timestamp of a restamped version.
    #[prost(fixed64, tag = "5")]
    restamped: u64,
    /// What the value is (see [`Value::form`]).
    #[prost(uint32, tag = "6")]
    kind: u32,
    /// When the key expires, or the time up to which a range tombstone applies.
    #[prost(fixed64, optional, tag = "7")]
    until: Option<u64>,
}

/// What a record can contain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Piece {
    Record(LogRecord),
    /// The end of a complete snapshot with this many records.
    End(u64),
}

/// Appends a record to `out`.
pub(crate) fn encode(record: &LogRecord, sequence: u64, salt: u64, out: &mut Vec<u8>) {
    let start = out.len();
    encode_unnumbered(record, out);
    number(out.get_mut(start..).unwrap_or_default(), sequence, salt);
}

/// Appends the end of a snapshot with this many records to `out`.
pub(crate) fn encode_end(records: u64, sequence: u64, salt: u64, out: &mut Vec<u8>) {
    let start = out.len();
    encode_framed(KIND_END, out, |out| encode_fixed64(FIELD_TIMESTAMP, records, out));
    number(out.get_mut(start..).unwrap_or_default(), sequence, salt);
}

/// Appends a record without its sequence and header checksum to `out`. [`number`] adds them once its place in the
/// file is known.
pub(crate) fn encode_unnumbered(record: &LogRecord, out: &mut Vec<u8>) {
    match record {
        LogRecord::Write(write) => encode_framed(KIND_WRITE, out, |out| encode_write(write, out)),
        LogRecord::ClockBound(bound) => encode_time(KIND_CLOCK_BOUND, *bound, out),
        LogRecord::GcWatermark(gc_watermark) => encode_time(KIND_GC_WATERMARK, *gc_watermark, out),
        LogRecord::Expunged { key, version } => {
            encode_framed(KIND_EXPUNGED, out, |out| encode_version(key, *version, out));
        }
        LogRecord::Restamped { key, version, timestamp } => {
            encode_framed(KIND_RESTAMPED, out, |out| {
                encode_version(key, *version, out);
                encode_fixed64(FIELD_RESTAMPED, timestamp.as_nanos(), out);
            });
        }
    }
}

fn encode_time(kind: u8, time: Timestamp, out: &mut Vec<u8>) {
    encode_framed(kind, out, |out| encode_fixed64(FIELD_TIMESTAMP, time.as_nanos(), out));
}

fn encode_framed(kind: u8, out: &mut Vec<u8>, encode_payload: impl FnOnce(&mut Vec<u8>)) {
    encode_framed_around(kind, &[], out, encode_payload);
}

/// Appends a framed record to `out`, except for `end`, the last part of its payload, which is stored elsewhere.
/// Returns the position in `out` where `end` belongs.
fn encode_framed_around(
    kind: u8,
    end: &[u8],
    out: &mut Vec<u8>,
    encode_beginning: impl FnOnce(&mut Vec<u8>),
) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    encode_beginning(out);
    let beginning = out.get(start + HEADER_BYTES..).unwrap_or_default();
    let payload_bytes = beginning.len() + end.len();
    let payload_crc = crc32c::crc32c_append(crc32c::crc32c(beginning), end);
    let place = out.len();
    out.extend_from_slice(&payload_crc.to_le_bytes());
    let fields = encode_fields(Header { payload_bytes, kind, continues: false, sequence: 0 });
    if let Some(head) = out.get_mut(start..start + fields.len()) {
        head.copy_from_slice(&fields);
    }
    place
}

/// Appends a write to `out`, without sequence, header checksum and value. Returns where in `out` the value belongs.
pub(crate) fn encode_around(write: &KeyedEntry, value: &Value, out: &mut Vec<u8>) -> usize {
    let bytes = value.as_bytes();
    encode_framed_around(KIND_WRITE, bytes, out, |out| {
        encode_version(&write.key, write.entry.version, out);
        encode_kind(value, out);
        encode_length(FIELD_VALUE, bytes.len(), out);
    })
}

/// Flags the record at the start of `record` as followed by another one of the same append. Must be called before
/// [`number`].
pub(crate) fn set_continues(record: &mut [u8]) {
    record.get_mut(5).into_iter().for_each(|flags| *flags = 1);
}

/// Sets or changes the sequence of the record at the beginning of these bytes.
pub(crate) fn number(record: &mut [u8], sequence: u64, salt: u64) {
    if let Some(head) = record.first_chunk_mut::<HEADER_BYTES>() {
        *head = encode_header(Header { sequence, ..read_fields(head) }, salt);
    }
}

/// Decodes a record header. `None` if it is not valid.
pub(crate) fn decode_header(bytes: &[u8; HEADER_BYTES], salt: u64) -> Option<Header> {
    let header = read_fields(bytes);
    // Cheap checks first, because the search for intact records after damage tries every offset.
    let plausible = (KIND_WRITE..=KIND_RESTAMPED).contains(&header.kind)
        && header.payload_bytes <= MAX_PAYLOAD_BYTES
        && bytes.get(6..8) == Some(&[0; 2]);
    (plausible && encode_header(header, salt) == *bytes).then_some(header)
}

/// Decodes a payload. Its checksum has been verified, so an error means that it was written wrong.
pub(crate) fn decode_payload(kind: u8, payload: &[u8]) -> Result<Piece, String> {
    let payload = Payload::decode(payload).map_err(|error| error.to_string())?;
    let timestamp = Timestamp::from_nanos(payload.timestamp);
    match kind {
        KIND_CLOCK_BOUND => return Ok(Piece::Record(LogRecord::ClockBound(timestamp))),
        KIND_GC_WATERMARK => return Ok(Piece::Record(LogRecord::GcWatermark(timestamp))),
        KIND_END => return Ok(Piece::End(payload.timestamp)),
        _ => {}
    }
    let key = Key::from_stored(&payload.key).map_err(|error| error.to_string())?;
    let version = Version::new(timestamp, NodeId::new(payload.node));
    if kind == KIND_EXPUNGED {
        return Ok(Piece::Record(LogRecord::Expunged { key, version }));
    }
    if kind == KIND_RESTAMPED {
        let timestamp = Timestamp::from_nanos(payload.restamped);
        return Ok(Piece::Record(LogRecord::Restamped { key, version, timestamp }));
    }
    let until = payload.until.map(Timestamp::from_nanos);
    let entry = match payload.value {
        Some(value) => {
            let value = Value::from_parts(payload.kind, &value, until);
            let invalid = || format!("invalid value for kind {}", payload.kind);
            Entry::live(version, value.ok_or_else(invalid)?)
        }
        None => Entry::removal(version, until),
    };
    Ok(Piece::Record(LogRecord::Write(KeyedEntry::new(key, entry))))
}

/// The maximum size of a record on disk.
pub(crate) fn max_encoded_bytes(record: &LogRecord) -> usize {
    const FIXED_FIELDS: usize = 64;
    let payload = match record {
        LogRecord::Write(write) => write.payload_bytes(),
        LogRecord::Expunged { key, .. } | LogRecord::Restamped { key, .. } => key.stored().len(),
        LogRecord::ClockBound(_) | LogRecord::GcWatermark(_) => 0,
    };
    HEADER_BYTES + FIXED_FIELDS + payload + TRAILER_BYTES
}

/// Length of the header without its checksum.
const FIELDS_BYTES: usize = HEADER_BYTES - 4;

fn encode_header(header: Header, salt: u64) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    let (fields, crc) = bytes.split_at_mut(FIELDS_BYTES);
    fields.copy_from_slice(&encode_fields(header));
    let salted = crc32c::crc32c(&salt.to_le_bytes());
    crc.copy_from_slice(&crc32c::crc32c_append(salted, fields).to_le_bytes());
    bytes
}

fn encode_fields(header: Header) -> [u8; FIELDS_BYTES] {
    let payload_bytes = u32::try_from(header.payload_bytes).unwrap_or(u32::MAX);
    let low =
        u64::from(payload_bytes) | u64::from(header.kind) << 32 | u64::from(header.continues) << 40;
    (u128::from(low) | u128::from(header.sequence) << 64).to_le_bytes()
}

/// Decodes a header without verifying its checksum.
fn read_fields(header: &[u8; HEADER_BYTES]) -> Header {
    let fields = header.first_chunk::<FIELDS_BYTES>().copied().unwrap_or_default();
    let [a, b, c, d, kind, flags, _, _, sequence @ ..] = fields;
    Header {
        payload_bytes: u32::from_le_bytes([a, b, c, d]) as usize,
        kind,
        continues: flags == 1,
        sequence: u64::from_le_bytes(sequence),
    }
}

/// Encodes a write like [`Payload`], but without copying the bytes first.
fn encode_write(write: &KeyedEntry, out: &mut Vec<u8>) {
    out.reserve(write.payload_bytes() + 4 * key_len(FIELD_VALUE) + 32);
    encode_version(&write.key, write.entry.version, out);
    if let Some(value) = write.entry.value() {
        encode_kind(value, out);
        encode_bytes(FIELD_VALUE, value.as_bytes(), out);
    } else if let Some(through) = write.entry.stated_time() {
        encode_fixed64(FIELD_UNTIL, through.as_nanos(), out);
    }
}

fn encode_version(key: &Key, version: Version, out: &mut Vec<u8>) {
    encode_bytes(FIELD_KEY, key.stored(), out);
    encode_fixed64(FIELD_TIMESTAMP, version.timestamp.as_nanos(), out);
    encode_fixed64(FIELD_NODE, version.node.as_u64(), out);
}

/// Encodes the kind and the expiry of a value. Text that never expires is the default, and needs neither field.
fn encode_kind(value: &Value, out: &mut Vec<u8>) {
    if value.form() != ValueKind::Text as u8 {
        encode_key(FIELD_KIND, WireType::Varint, out);
        encode_varint(value.form().into(), out);
    }
    if let Some(until) = value.until() {
        encode_fixed64(FIELD_UNTIL, until.as_nanos(), out);
    }
}

fn encode_bytes(field: u32, bytes: &[u8], out: &mut Vec<u8>) {
    encode_length(field, bytes.len(), out);
    out.extend_from_slice(bytes);
}

fn encode_length(field: u32, bytes: usize, out: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(bytes as u64, out);
}

fn encode_fixed64(field: u32, number: u64, out: &mut Vec<u8>) {
    encode_key(field, WireType::SixtyFourBit, out);
    out.extend_from_slice(&number.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{ProptestConfig, any, prop_assert, prop_assert_eq, proptest};

    fn decode(bytes: &[u8], salt: u64) -> (Header, LogRecord) {
        let header = decode_header(bytes.first_chunk().unwrap(), salt).unwrap();
        let payload = &bytes[HEADER_BYTES..HEADER_BYTES + header.payload_bytes];
        let crc = &bytes[HEADER_BYTES + header.payload_bytes..];
        assert_eq!(crc, crc32c::crc32c(payload).to_le_bytes());
        match decode_payload(header.kind, payload).unwrap() {
            Piece::Record(record) => (header, record),
            Piece::End(records) => panic!("the end of {records} records"),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn record_round_trips(
            key in ".{1,40}", value in proptest::option::of(".{0,200}"),
            time in any::<u64>(), node in any::<u64>(), sequence in any::<u64>(), salt in any::<u64>()
        ) {
            let version = Version::new(Timestamp::from_nanos(time), NodeId::new(node));
            let entry = value.map_or(Entry::tombstone(version), |v| Entry::live(version, Value::new(&v)));
            let record = LogRecord::Write(KeyedEntry::new(Key::new(&key).unwrap(), entry));
            let key = Key::new(&key).unwrap();
            let others = [
                LogRecord::ClockBound(version.timestamp),
                LogRecord::GcWatermark(version.timestamp),
                LogRecord::Expunged { key: key.clone(), version },
                LogRecord::Restamped { key, version, timestamp: Timestamp::from_nanos(sequence) },
            ];
            for record in others.into_iter().chain([record]) {
                let mut bytes = Vec::new();
                encode(&record, sequence, salt, &mut bytes);
                let (header, decoded) = decode(&bytes, salt);
                prop_assert_eq!(&decoded, &record);
                prop_assert_eq!(header.sequence, sequence);
                prop_assert!(bytes.len() <= max_encoded_bytes(&record));
            }
        }

        #[test]
        fn decoding_arbitrary_payload_never_panics(kind in 1u8..7, bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            drop(decode_payload(kind, &bytes));
        }
    }

    #[test]
    fn unnumbered_record_is_invalid() {
        let mut bytes = Vec::new();
        encode_unnumbered(&LogRecord::ClockBound(Timestamp::ZERO), &mut bytes);
        assert_eq!(decode_header(bytes.first_chunk().unwrap(), 2), None);
    }

    #[test]
    fn empty_value_is_not_decoded_as_tombstone() {
        let version = Version::new(Timestamp::from_nanos(1), NodeId::new(1));
        let empty = Entry::live(version, Value::new(""));
        let record = LogRecord::Write(KeyedEntry::new(Key::new("k").unwrap(), empty));
        let mut bytes = Vec::new();
        encode(&record, 1, 2, &mut bytes);
        assert_eq!(decode(&bytes, 2).1, record);
    }

    #[test]
    fn snapshot_end_record_round_trips() {
        for records in [0, 1, u64::MAX] {
            let mut bytes = Vec::new();
            encode_end(records, 3, 2, &mut bytes);
            let header = decode_header(bytes.first_chunk().unwrap(), 2).unwrap();
            let payload = &bytes[HEADER_BYTES..bytes.len() - TRAILER_BYTES];
            assert_eq!(decode_payload(header.kind, payload), Ok(Piece::End(records)));
        }
    }

    #[test]
    fn record_with_wrong_salt_is_rejected() {
        let mut bytes = Vec::new();
        encode(&LogRecord::ClockBound(Timestamp::ZERO), 1, 2, &mut bytes);
        assert_eq!(decode_header(bytes.first_chunk().unwrap(), 3), None);
    }

    #[test]
    fn oversized_payload_length_is_rejected() {
        let header = Header {
            continues: false,
            payload_bytes: MAX_PAYLOAD_BYTES + 1,
            kind: KIND_WRITE,
            sequence: 1,
        };
        assert_eq!(decode_header(&encode_header(header, 2), 2), None);
    }
}
