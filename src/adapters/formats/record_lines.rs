//! Log records as lines of JSON: what `lally log dump` prints and `lally log import` reads.
//!
//! ```json
//! {"kind":"write","key":"k","value":"v","timestamp":"2026-01-31T12:00:00.123456789Z","node":"1f0c8e3a5b7d9241"}
//! ```
//!
//! A line has everything that its record has. Unknown fields are errors, because a misspelt field must not change the
//! meaning of a record. `docs/log-format.md` describes all kinds of lines.

use std::borrow::Cow;

use lally_domain::{
    Entry, Key, KeyedEntry, MAX_VALUE_BYTES, NodeId, Score, ShareId, Timestamp, Value, ValueKind,
    Version,
};
use lally_ports::LogRecord;
use serde::{Deserialize, Serialize};

use crate::entry_json::{JsonBytes, JsonValue, time_text};

/// The maximum length of a line. JSON may take six bytes for one byte of a value, a member or a key.
pub const MAX_LINE_BYTES: u64 = 6 * (2 * MAX_VALUE_BYTES as u64 + 72 * 1_024);

const KINDS: &str = "write, bits, registers, freed, expiry, tombstone, range tombstone, clock_bound, GC watermark, expunged or restamped";

/// The fields of a JSON line, in the order in which they are written.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    #[serde(borrow)]
    kind: Cow<'a, str>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    key: Option<JsonBytes<'a>>,
    /// The member, if the record is about one.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    member: Option<JsonBytes<'a>>,
    /// The share of a counter, if the record is about one: which node counts, and since when.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    share: Option<Share<'a>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    value: Option<JsonValue<'a>>,
    /// The amount of a counter share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sum: Option<i64>,
    /// The former kind of a freed value, and its hash. Without a hash, the value is lost.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    was: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    hash: Option<Cow<'a, str>>,
    #[serde(borrow)]
    timestamp: Cow<'a, str>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    node: Option<Cow<'a, str>>,
    /// When the key expires.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    expires: Option<Cow<'a, str>>,
    /// For an expiry entry: when the previous incarnation of the key ended.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    after: Option<Cow<'a, str>>,
    /// The time up to which a range tombstone removes elements.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    through: Option<Cow<'a, str>>,
    /// The new timestamp of a restamped version.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    restamped: Option<Cow<'a, str>>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Share<'a> {
    #[serde(borrow)]
    node: Cow<'a, str>,
    #[serde(borrow)]
    begun: Cow<'a, str>,
}

/// Appends a record as a line, with a line break.
pub fn encode(record: &LogRecord, out: &mut Vec<u8>) {
    let (kind, key, value, timestamp, node) = match record {
        LogRecord::Write(KeyedEntry { key, entry }) => {
            let kind = match entry.value() {
                None if entry.stated_time().is_some() => "range_tombstone",
                None => "tombstone",
                Some(value) if value.is_expiry() => "expiry",
                Some(value) if value.is_freed() => "freed",
                Some(value) if value.kind().is_page() => kind_name(value.kind()),
                Some(_) => "write",
            };
            let Version { timestamp, node } = entry.version;
            (kind, Some(key), entry.value(), timestamp, Some(node))
        }
        LogRecord::ClockBound(bound) => ("clock_bound", None, None, *bound, None),
        LogRecord::GcWatermark(gc_watermark) => ("gc_watermark", None, None, *gc_watermark, None),
        LogRecord::Expunged { key, version: Version { timestamp, node } } => {
            ("expunged", Some(key), None, *timestamp, Some(*node))
        }
        LogRecord::Restamped { key, version: Version { timestamp, node }, .. } => {
            ("restamped", Some(key), None, *timestamp, Some(*node))
        }
    };
    let restamped = match record {
        LogRecord::Restamped { timestamp, .. } => Some(time_text(*timestamp).into()),
        _ => None,
    };
    let range_tombstone = record.as_write().filter(|_| kind == "range_tombstone");
    let freed = value.filter(|_| kind == "freed");
    let hash = freed.and_then(|value| value.as_bytes().first_chunk());
    let member = key.and_then(Key::member);
    let line = Line {
        kind: kind.into(),
        key: key.map(JsonBytes::of_key),
        member: member.map(JsonBytes::of_bytes),
        share: key.and_then(Key::share).filter(|_| kind != "expiry").map(|share| Share {
            node: share.node.to_string().into(),
            begun: time_text(share.begun).into(),
        }),
        value: value
            .filter(|it| it.is_written() || matches!(kind, "bits" | "registers"))
            .map(JsonValue::of),
        sum: value.and_then(Value::as_sum),
        after: value.and_then(Value::after).map(|after| time_text(after).into()),
        was: freed.map(|value| kind_name(value.kind()).into()),
        hash: hash.map(|hash| format!("{:016x}", u64::from_le_bytes(*hash)).into()),
        expires: value.and_then(Value::until).map(|until| time_text(until).into()),
        timestamp: time_text(timestamp).into(),
        node: node.map(|node| node.to_string().into()),
        through: range_tombstone
            .and_then(|it| it.entry.stated_time())
            .map(|it| time_text(it).into()),
        restamped,
    };
    // This cannot fail: memory accepts every write, and JSON can represent every line.
    serde_json::to_writer(&mut *out, &line).ok();
    out.push(b'\n');
}

/// Decodes a line.
///
/// # Errors
/// What is wrong with the line and what is expected, as a sentence without the line number.
pub fn decode(line: &[u8]) -> Result<LogRecord, String> {
    let no_object =
        |what: &str| format!("{what}; expected an object with \"kind\" ({KINDS}) and its fields");
    // Without this check, serde would also accept an array of five values.
    if !line.trim_ascii_start().starts_with(b"{") {
        return Err(no_object("this is not an object"));
    }
    let line: Line<'_> = serde_json::from_slice(line).map_err(|error| {
        // Removes the line number, which would always be 1.
        no_object(error.to_string().split(" at line ").next().unwrap_or_default())
    })?;
    let timestamp = parse(&line.timestamp)?;
    let fields = match line.kind.as_ref() {
        "write" => {
            "key, value, timestamp and node, and perhaps expires or member; or key, share, sum, timestamp and node"
        }
        "bits" | "registers" => {
            "key, member, a page as value, timestamp and node, and perhaps share"
        }
        "freed" => "key, was, timestamp and node, and perhaps hash and expires",
        "expiry" => "key, timestamp and node, and perhaps expires",
        "tombstone" | "expunged" => "key, timestamp and node",
        "range_tombstone" => "key, share, timestamp, node and through",
        "restamped" => "key, timestamp, node and restamped",
        "clock_bound" | "gc_watermark" => "timestamp alone",
        other => return Err(format!("unknown kind {other:?}; expected {KINDS}")),
    };
    let expected = || format!("wrong fields for kind {}; expected {fields}", line.kind);
    let is_freed = line.kind == "freed";
    let may_expire = is_freed || matches!(line.kind.as_ref(), "write" | "expiry");
    if line.restamped.is_some() != (line.kind == "restamped")
        || (line.through.is_some() && line.share.is_some()) != (line.kind == "range_tombstone")
        || (line.through.is_some() && line.share.is_none())
        || line.was.is_some() != is_freed
        || (line.hash.is_some() && !is_freed)
        || (line.expires.is_some() && !may_expire)
        || (line.after.is_some() && line.kind != "expiry")
        || (line.sum.is_some() && (line.kind != "write" || line.share.is_none()))
    {
        return Err(expected());
    }
    if matches!(line.kind.as_ref(), "clock_bound" | "gc_watermark") {
        if line.key.is_some() || line.value.is_some() || line.node.is_some() {
            return Err(expected());
        }
        let is_bound = line.kind == "clock_bound";
        let record = if is_bound { LogRecord::ClockBound } else { LogRecord::GcWatermark };
        return Ok(record(timestamp));
    }
    let (Some(key), Some(node)) = (&line.key, &line.node) else { return Err(expected()) };
    let mut key = Key::of_any_kind(key.as_bytes()).map_err(|error| error.to_string())?;
    if let Some(member) = &line.member {
        key = key.with_member(member.as_bytes()).map_err(|error| error.to_string())?;
    }
    if let Some(Share { node, begun }) = &line.share {
        let node = node.parse().map_err(|error| format!("share of node {node:?}: {error}"))?;
        key = key.with_share(ShareId { node, begun: parse(begun)? });
    }
    let node = node.parse::<NodeId>().map_err(|error| format!("node {node:?}: {error}"))?;
    let version = Version::new(timestamp, node);
    let until = line.expires.as_deref().map(parse).transpose()?;
    let entry = match (line.kind.as_ref(), &line.value) {
        ("write", Some(value)) if value.to_bytes().len() > MAX_VALUE_BYTES => {
            let bytes = value.to_bytes().len();
            return Err(format!("the value has {bytes} bytes; expected at most {MAX_VALUE_BYTES}"));
        }
        ("write", Some(value)) => {
            let value = value.to_value();
            Entry::live(version, until.map_or_else(|| value.clone(), |until| value.expiring(until)))
        }
        ("write", None) => match line.sum {
            Some(sum) => Entry::live(version, Value::sum(sum)),
            None if line.member.is_some() && line.share.is_none() => {
                Entry::live(version, Value::nothing())
            }
            None => return Err(expected()),
        },
        ("freed", None) => Entry::live(version, freed(&line, until).ok_or_else(expected)?),
        ("expiry", None) => {
            let after = line.after.as_deref().map(parse).transpose()?;
            if key.member().is_some() {
                key = key.with_share(ShareId::EXPIRY);
                Entry::live(version, Value::field_expiry(after.unwrap_or_default(), until))
            } else {
                Entry::live(version, Value::later_expiry(after, until))
            }
        }
        (name @ ("bits" | "registers"), Some(page)) if line.member.is_some() => {
            Entry::live(version, page_of(name, &page.to_bytes()).ok_or_else(expected)?)
        }
        ("tombstone" | "range_tombstone", None) => {
            Entry::removal(version, line.through.as_deref().map(parse).transpose()?)
        }
        ("expunged", None) => return Ok(LogRecord::Expunged { key, version }),
        ("restamped", None) => {
            let timestamp = parse(line.restamped.as_deref().unwrap_or_default())?;
            return Ok(LogRecord::Restamped { key, version, timestamp });
        }
        _ => return Err(expected()),
    };
    Ok(LogRecord::Write(KeyedEntry::new(key, entry)))
}

const fn kind_name(kind: ValueKind) -> &'static str {
    match kind {
        ValueKind::Text => "text",
        ValueKind::Nothing => "nothing",
        ValueKind::Sum => "sum",
        ValueKind::Score => "score",
        ValueKind::Element => "element",
        ValueKind::StreamEntry => "entry",
        ValueKind::StreamState => "stream",
        ValueKind::Bits => "bits",
        ValueKind::Registers => "registers",
        ValueKind::Binary | ValueKind::Expiry | ValueKind::FieldExpiry => "binary",
    }
}

fn page_of(name: &str, bytes: &[u8]) -> Option<Value> {
    Value::of_kind(if name == "bits" { ValueKind::Bits } else { ValueKind::Registers }, bytes)
}

fn freed(line: &Line<'_>, until: Option<Timestamp>) -> Option<Value> {
    let was = match line.was.as_deref()? {
        "text" => Value::new(""),
        "binary" => Value::binary(&[]),
        name @ ("bits" | "registers") => page_of(name, &[0, 0])?,
        "nothing" => Value::nothing(),
        "sum" => Value::sum(0),
        "score" => Value::score(Score::MIN),
        "element" => Value::element(&[]),
        "entry" => Value::of_kind(ValueKind::StreamEntry, &[])?,
        "stream" => Value::stream_state(&[]),
        _ => return None,
    };
    let digits = line.hash.as_deref().unwrap_or_default();
    let hash = u64::from_str_radix(digits, 16).ok().filter(|_| digits.len() == 16);
    let bytes = match hash {
        Some(hash) => hash.to_le_bytes().to_vec(),
        None if line.hash.is_none() => Vec::new(),
        None => return None,
    };
    Value::from_parts(was.freed().form().into(), &bytes, until)
}

fn parse(text: &str) -> Result<Timestamp, String> {
    let wrong = || {
        format!(
            "invalid timestamp {text:?}; expected a time like 2026-01-31T12:00:00.123456789Z, from 1970 to 2554"
        )
    };
    let at: jiff::Timestamp = text.parse().map_err(|_| wrong())?;
    u64::try_from(at.as_nanosecond()).map(Timestamp::from_nanos).map_err(|_| wrong())
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_domain::{Key, Value};
    use proptest::prelude::{ProptestConfig, any, prop_assert_eq, proptest};

    fn line(record: &LogRecord) -> String {
        let mut bytes = Vec::new();
        encode(record, &mut bytes);
        String::from_utf8(bytes).unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn record_round_trips(
            key in "\\PC{1,40}|[\\x00-\\x1f\"\\\\]{1,20}",
            value in proptest::option::of("\\PC{0,80}|[\\x00-\\x1f\"\\\\]{0,20}"),
            time in any::<u64>(), node in any::<u64>(),
        ) {
            let version = Version::new(Timestamp::from_nanos(time), NodeId::new(node));
            let key = Key::new(&key).unwrap();
            let entry = value.map_or(Entry::tombstone(version), |v| Entry::live(version, Value::new(&v)));
            let expiring = Value::binary(key.as_bytes()).expiring(Timestamp::from_nanos(time / 3));
            let write = |value| LogRecord::Write(KeyedEntry::new(key.clone(), Entry::live(version, value)));
            for record in [
                write(expiring.freed()),
                write(expiring.lost()),
                write(expiring),
                write(Value::expiry(None)),
                LogRecord::Write(KeyedEntry::new(key.clone(), entry)),
                LogRecord::ClockBound(version.timestamp),
                LogRecord::GcWatermark(version.timestamp),
                LogRecord::Expunged { key: key.clone(), version },
                LogRecord::Restamped { key, version, timestamp: Timestamp::from_nanos(time / 2) },
            ] {
                let text = line(&record);
                prop_assert_eq!(text.matches('\n').count(), 1);
                prop_assert_eq!(decode(text.as_bytes()), Ok(record));
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            drop(decode(&bytes));
        }
    }

    #[test]
    fn documented_example_lines_round_trip() {
        let reference = include_str!("../../../docs/log-format.md");
        let lines = reference.lines().filter(|line| line.starts_with(r#"{"kind":"#));
        let mut kinds = 0;
        for text in lines {
            let record = decode(text.as_bytes()).unwrap();
            assert_eq!(line(&record).trim_end(), text);
            kinds += 1;
        }
        assert_eq!(kinds, 11);
    }

    #[test]
    fn invalid_line_error_names_problem_and_expected_form() {
        const AT: &str = r#""timestamp":"2026-01-31T12:00:00Z""#;
        const NODE: &str = r#""node":"1f0c8e3a5b7d9241""#;
        for (text, says) in [
            (String::new(), &["expected an object"][..]),
            (
                r#"["write","k","v","2026-01-31T12:00:00Z","1f0c8e3a5b7d9241"]"#.into(),
                &["not an object"],
            ),
            (r#"{"kind":"write""#.into(), &["expected"]),
            (format!(r#"{{"kind":"write","key":"k","vlaue":"v",{AT},{NODE}}}"#), &["vlaue"]),
            (
                format!(r#"{{"kind":"write","key":"k","key":"l","value":"v",{AT},{NODE}}}"#),
                &["key"],
            ),
            (
                format!(r#"{{"kind":"wirte","key":"k","value":"v",{AT},{NODE}}}"#),
                &["wirte", "tombstone"],
            ),
            (format!(r#"{{"kind":"write","key":"k",{AT},{NODE}}}"#), &["key, value, timestamp"]),
            (format!(r#"{{"kind":"write","key":"k","value":null,{AT},{NODE}}}"#), &["key, value"]),
            (format!(r#"{{"kind":"write","key":"k","value":5,{AT},{NODE}}}"#), &["integer"]),
            (
                format!(
                    r#"{{"kind":"write","key":"{}","value":"v",{AT},{NODE}}}"#,
                    "k".repeat(70_000)
                ),
                &["70000 bytes"],
            ),
            (format!(r#"{{"kind":"write","key":"k","value":"v",{AT}}}"#), &["and node"]),
            (format!(r#"{{"kind":"write","key":"k","value":"v",{NODE}}}"#), &["timestamp"]),
            (
                format!(r#"{{"kind":"write","key":"k","value":"v",{AT},"node":"7"}}"#),
                &["16 hexadecimal"],
            ),
            (
                format!(r#"{{"kind":"tombstone","key":"k","value":"v",{AT},{NODE}}}"#),
                &["tombstone", "key, timestamp"],
            ),
            (format!(r#"{{"kind":"gc_watermark","key":"k",{AT}}}"#), &["timestamp alone"]),
            (
                format!(r#"{{"kind":"restamped","key":"k",{AT},{NODE}}}"#),
                &["key, timestamp, node and restamped"],
            ),
            (
                r#"{"kind":"gc_watermark","timestamp":"yesterday"}"#.into(),
                &["yesterday", "2026-01-31T"],
            ),
            (r#"{"kind":"gc_watermark","timestamp":"1969-12-31T23:59:59Z"}"#.into(), &["1970"]),
            (r#"{"kind":"gc_watermark","timestamp":"2600-01-01T00:00:00Z"}"#.into(), &["2554"]),
            (format!(r#"{{"kind":"gc_watermark",{AT}}} x"#), &["trailing"]),
        ] {
            let refused = decode(text.as_bytes()).unwrap_err();
            for part in says {
                assert!(refused.contains(part), "{text}: {part:?} is not in {refused:?}");
            }
            assert!(!refused.contains("line 1"), "{refused}");
        }
    }

    #[test]
    fn timestamp_with_offset_is_converted_to_utc() {
        let text = r#"{"kind":"gc_watermark","timestamp":"2026-01-31T13:00:00.5+01:00"}"#;
        let record = decode(text.as_bytes()).unwrap();
        assert!(line(&record).contains("2026-01-31T12:00:00.500000000Z"));
    }
}
