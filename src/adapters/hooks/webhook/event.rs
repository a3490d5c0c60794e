//! `Event`: a change in the form that is sent to the receiver.

use bytes::Bytes;
use lally_domain::{NodeId, Version};
use lally_formats::entry_json::{JsonBytes, JsonValue, time_text};
use lally_ports::{OpKind, Operation};
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64;

/// The memory that a waiting event needs in addition to its body.
const OVERHEAD: u64 = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Event {
    /// Identifies the change: the version that was written. For a removal, a hash of the key is mixed into the node
    /// id.
    pub(super) version: Version,
    /// The body, in JSON.
    pub(super) body: Bytes,
}

/// The data that all events of a webhook share.
#[derive(Debug, Clone)]
pub(super) struct EventTemplate {
    pub(super) webhook: String,
    pub(super) cluster: String,
    /// Whether values are sent.
    pub(super) values: bool,
}

#[derive(Serialize)]
struct Body<'a> {
    id: &'a str,
    webhook: &'a str,
    cluster: &'a str,
    node: String,
    kind: &'a str,
    key: JsonBytes<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<JsonBytes<'a>>,
    timestamp: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<JsonValue<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
}

impl EventTemplate {
    /// The event for a change. `None` if the operation changed nothing or has no version.
    pub(super) fn event(&self, change: &Operation) -> Option<Event> {
        let version = change.version.filter(|_| change.kind != OpKind::Get)?;
        let member = change.key.member();
        // A range tombstone or a flush removes many keys with one version.
        let which = if change.kind == OpKind::Remove { xxh3_64(change.key.stored()) } else { 0 };
        let identity = Version { node: NodeId::new(version.node.as_u64() ^ which), ..version };
        let body = Body {
            id: &id(identity),
            webhook: &self.webhook,
            cluster: &self.cluster,
            node: version.node.to_string(),
            kind: change.kind.as_str(),
            key: JsonBytes::of_key(&change.key),
            member: member.map(JsonBytes::of_bytes),
            timestamp: time_text(version.timestamp),
            value: change.value.as_ref().filter(|_| self.values).map(JsonValue::of),
            expires: change.expires.map(time_text),
        };
        // This cannot fail, because the body has only text.
        let body = serde_json::to_vec(&body).ok()?.into();
        Some(Event { version: identity, body })
    }
}

impl Event {
    /// The id of the change. It is unique, and stays the same when the delivery is retried.
    pub(super) fn id(&self) -> String {
        id(self.version)
    }

    /// The memory that a waiting event needs.
    pub(super) fn weight(&self) -> u64 {
        self.body.len() as u64 + OVERHEAD
    }
}

fn id(version: Version) -> String {
    format!("{:016x}-{}", version.timestamp.as_nanos(), version.node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_domain::{Key, NodeId, Timestamp, Value};
    use lally_ports::Origin;

    fn change(kind: OpKind, value: Option<&str>) -> Operation {
        let version = Version::new(Timestamp::from_nanos(1_500_000_000), NodeId::new(10));
        Operation {
            key: Key::new("a \"b\"\n").unwrap(),
            kind,
            origin: Origin::Client,
            value: value.map(Value::new),
            expires: None,
            version: Some(version),
        }
    }

    fn source(values: bool) -> EventTemplate {
        EventTemplate { webhook: "search".into(), cluster: "lally".into(), values }
    }

    #[test]
    fn event_describes_change_and_includes_value_only_if_enabled() {
        let id = "0000000059682f00-000000000000000a";
        let expected = format!(
            r#"{{"id":"{id}","webhook":"search","cluster":"lally","node":"000000000000000a","kind":"add","key":"a \"b\"\n","timestamp":"1970-01-01T00:00:01.500000000Z","value":"v"}}"#
        );
        let event = source(true).event(&change(OpKind::Add, Some("v"))).unwrap();
        assert_eq!((event.id().as_str(), event.body), (id, expected.clone().into()));
        let without = source(false).event(&change(OpKind::Add, Some("v"))).unwrap();
        assert_eq!(without.body, expected.replace(r#","value":"v""#, ""));
        let removal = source(true).event(&change(OpKind::Remove, None)).unwrap();
        assert!(!removal.body.windows(7).any(|part| part == b"\"value\""));
    }

    #[test]
    fn reads_and_unversioned_changes_produce_no_event() {
        assert_eq!(source(true).event(&change(OpKind::Get, None)), None);
        let unversioned = Operation { version: None, ..change(OpKind::Add, Some("v")) };
        assert_eq!(source(true).event(&unversioned), None);
    }
}
