//! Keys, values and timestamps in JSON, the same in the HTTP API, webhooks, log dumps and the quarantine.
//!
//! Text is a string. Other bytes are an object: `{"base64": "..."}`. So are the values that only Redis clients write: the
//! score of a member of a sorted set is `{"score": "1.5"}`, and an element of a list is `{"element": ...}`. An entry of a stream
//! is `{"entry": {...}}`, and its other members are `{"stream": base64}`.
//! A timestamp is RFC 3339 in UTC with nine decimal places, so that timestamps also sort as text.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lally_domain::types::stream::StreamEntry;
use lally_domain::types::stream::StreamId;
use lally_domain::{InvalidKey, Key, Score, Timestamp, Value, ValueKind};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{Error, MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The only field of the object for bytes that are not text.
const BASE64: &str = "base64";

/// The regular expression for canonical base64: the unused bits of the last character must be zero.
const BASE64_PATTERN: &str =
    "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$";

/// A key or a value in JSON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JsonBytes<'a> {
    /// Written as a JSON string.
    Text(Cow<'a, str>),
    /// Written as `{"base64": ...}`.
    Binary(Cow<'a, [u8]>),
}

impl<'a> JsonBytes<'a> {
    /// Wraps a key as text if it is valid UTF-8, otherwise as binary.
    pub fn of_key(key: &'a Key) -> Self {
        key.as_text()
            .map_or_else(|| Self::Binary(key.as_bytes().into()), |text| Self::Text(text.into()))
    }

    /// Wraps `bytes` as text if they are valid UTF-8, otherwise as binary.
    pub fn of_bytes(bytes: &'a [u8]) -> Self {
        std::str::from_utf8(bytes)
            .map_or_else(|_| Self::Binary(bytes.into()), |t| Self::Text(t.into()))
    }

    /// Converts the bytes to a key. Fails if they are not a valid key.
    pub fn to_key(&self) -> Result<Key, InvalidKey> {
        Key::new(self.as_bytes())
    }

    /// The bytes, without any JSON encoding.
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Binary(bytes) => bytes,
        }
    }

    /// Copies the bytes if they are borrowed.
    pub fn into_owned(self) -> JsonBytes<'static> {
        match self {
            Self::Text(text) => JsonBytes::Text(text.into_owned().into()),
            Self::Binary(bytes) => JsonBytes::Binary(bytes.into_owned().into()),
        }
    }
}

impl Serialize for JsonBytes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => serializer.serialize_str(text),
            Self::Binary(bytes) => {
                let mut object = serializer.serialize_map(Some(1))?;
                object.serialize_entry(BASE64, &STANDARD.encode(bytes))?;
                object.end()
            }
        }
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for JsonBytes<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(BytesVisitor)
    }
}

impl JsonSchema for JsonBytes<'_> {
    fn schema_name() -> Cow<'static, str> {
        "Bytes".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let base64 = json_schema!({ "type": "string", "pattern": BASE64_PATTERN });
        json_schema!({ "oneOf": [{ "type": "string" }, only(BASE64, "Bytes that are not text.", &base64)] })
    }
}

/// The schema of an object with one field.
fn only(name: &str, description: &str, field: &Schema) -> Schema {
    json_schema!({
        "type": "object", "description": description,
        "properties": { name: field }, "required": [name], "additionalProperties": false,
    })
}

struct BytesVisitor;

impl<'de> Visitor<'de> for BytesVisitor {
    type Value = JsonBytes<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(r#"a string, or {"base64": string} for other bytes"#)
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<Self::Value, E> {
        Ok(JsonBytes::Text(text.into()))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(JsonBytes::Text(text.to_owned().into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let wrong = || A::Error::custom(r#"bytes must be given as {"base64": string}"#);
        let (name, text) = object.next_entry::<Cow<'_, str>, Cow<'_, str>>()?.ok_or_else(wrong)?;
        if name != BASE64 || object.next_key::<Cow<'_, str>>()?.is_some() {
            return Err(wrong());
        }
        Ok(JsonBytes::Binary(decoded::<A::Error>(&text)?.into()))
    }
}

/// The fields of the objects for the values that only Redis clients write.
const SCORE: &str = "score";
const ELEMENT: &str = "element";
const ENTRY: &str = "entry";
const STREAM: &str = "stream";

/// An entry of a stream in JSON. Names and values alternate in its fields.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct JsonEntry<'a> {
    id: String,
    #[serde(borrow)]
    fields: Vec<JsonBytes<'a>>,
    run: String,
    previous: String,
}

impl<'a> JsonEntry<'a> {
    fn of(value: &'a Value) -> Self {
        let entry = StreamEntry::read(value.as_bytes());
        Self {
            id: entry.id.to_string(),
            fields: entry.fields().map(JsonBytes::of_bytes).collect(),
            run: format!("{:016x}", entry.run),
            previous: entry.previous.to_string(),
        }
    }

    fn to_value(&self) -> Option<Value> {
        let [id, previous] = [&self.id, &self.previous].map(|it| StreamId::parse(it.as_bytes(), 0));
        let (id, previous, run) = (id?, previous?, u64::from_str_radix(&self.run, 16).ok()?);
        let fields: Vec<_> = self.fields.iter().map(JsonBytes::as_bytes).collect();
        let is_valid = previous < id && fields.len().is_multiple_of(2);
        is_valid.then(|| StreamEntry::value(id, run, previous, &fields))
    }
}

/// A value in JSON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JsonValue<'a> {
    /// A string, or the value of a hash field.
    Bytes(JsonBytes<'a>),
    /// The score of a member of a sorted set.
    Score(Score),
    /// An element of a list.
    Element(JsonBytes<'a>),
    /// A member of a stream.
    Stream(Value),
}

impl<'a> JsonValue<'a> {
    /// Wraps a stored value, according to its kind.
    pub fn of(value: &'a Value) -> Self {
        match (value.kind(), value.as_text(), value.as_score()) {
            (ValueKind::Element, ..) => Self::Element(JsonBytes::of_bytes(value.as_bytes())),
            (kind, ..) if kind.is_of_stream() => Self::Stream(value.clone()),
            (_, _, Some(score)) => Self::Score(score),
            (_, Some(text), _) => Self::Bytes(JsonBytes::Text(text.into())),
            _ => Self::Bytes(JsonBytes::Binary(value.as_bytes().into())),
        }
    }

    /// Converts this to a value that can be stored.
    pub fn to_value(&self) -> Value {
        match self {
            Self::Bytes(JsonBytes::Text(text)) => Value::new(text),
            Self::Bytes(JsonBytes::Binary(bytes)) => Value::binary(bytes),
            Self::Score(score) => Value::score(*score),
            Self::Element(element) => Value::element(element.as_bytes()),
            Self::Stream(value) => value.clone(),
        }
    }

    /// The value as plain bytes, for output that is not JSON.
    pub fn to_bytes(&self) -> Cow<'_, [u8]> {
        match self {
            Self::Bytes(bytes) | Self::Element(bytes) => bytes.as_bytes().into(),
            Self::Score(score) => score.to_string().into_bytes().into(),
            Self::Stream(_) => serde_json::to_vec(self).unwrap_or_default().into(),
        }
    }

    /// Copies the bytes if they are borrowed.
    pub fn into_owned(self) -> JsonValue<'static> {
        match self {
            Self::Bytes(bytes) => JsonValue::Bytes(bytes.into_owned()),
            Self::Score(score) => JsonValue::Score(score),
            Self::Element(element) => JsonValue::Element(element.into_owned()),
            Self::Stream(value) => JsonValue::Stream(value),
        }
    }
}

impl Serialize for JsonValue<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = match self {
            Self::Bytes(bytes) => return bytes.serialize(serializer),
            _ => serializer.serialize_map(Some(1))?,
        };
        match self {
            Self::Score(score) => object.serialize_entry(SCORE, &score.to_string())?,
            Self::Element(bytes) | Self::Bytes(bytes) => object.serialize_entry(ELEMENT, bytes)?,
            Self::Stream(value) if value.kind() == ValueKind::StreamEntry => {
                object.serialize_entry(ENTRY, &JsonEntry::of(value))?;
            }
            Self::Stream(value) => {
                object.serialize_entry(STREAM, &STANDARD.encode(value.as_bytes()))?;
            }
        }
        object.end()
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for JsonValue<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

impl JsonSchema for JsonValue<'_> {
    fn schema_name() -> Cow<'static, str> {
        "Value".into()
    }

    fn json_schema(types: &mut SchemaGenerator) -> Schema {
        let (bytes, text) = (types.subschema_for::<JsonBytes<'_>>(), String::json_schema(types));
        json_schema!({ "oneOf": [
            bytes,
            only(SCORE, "The score of a member of a sorted set.", &text),
            only(ELEMENT, "An element of a list.", &bytes),
            only(ENTRY, "An entry of a stream.", &JsonEntry::json_schema(types)),
            only(STREAM, "Another member of a stream, such as a consumer group, in base64.", &text),
        ] })
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = JsonValue<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        BytesVisitor.expecting(f)
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<Self::Value, E> {
        BytesVisitor.visit_borrowed_str(text).map(JsonValue::Bytes)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        BytesVisitor.visit_str(text).map(JsonValue::Bytes)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let wrong = || A::Error::custom(r#"bytes must be given as {"base64": string}"#);
        let name = object.next_key::<Cow<'_, str>>()?.ok_or_else(wrong)?;
        let value = match name.as_ref() {
            BASE64 => {
                let text = object.next_value::<Cow<'_, str>>()?;
                JsonValue::Bytes(JsonBytes::Binary(decoded::<A::Error>(&text)?.into()))
            }
            ELEMENT => JsonValue::Element(object.next_value()?),
            ENTRY => {
                let wrong = || {
                    A::Error::custom(
                        "invalid entry of a stream; use XADD, or a line of lally export",
                    )
                };
                JsonValue::Stream(
                    object.next_value::<JsonEntry<'_>>()?.to_value().ok_or_else(wrong)?,
                )
            }
            STREAM => {
                let text = object.next_value::<Cow<'_, str>>()?;
                JsonValue::Stream(Value::stream_state(&decoded::<A::Error>(&text)?))
            }
            SCORE => {
                let text = object.next_value::<Cow<'_, str>>()?;
                let score = text.parse().ok().and_then(Score::new);
                let wrong = || A::Error::custom(r#"a score must be given as {"score": "1.5"}"#);
                JsonValue::Score(score.ok_or_else(wrong)?)
            }
            _ => return Err(wrong()),
        };
        if object.next_key::<Cow<'_, str>>()?.is_some() {
            return Err(wrong());
        }
        Ok(value)
    }
}

fn decoded<E: Error>(text: &str) -> Result<Vec<u8>, E> {
    STANDARD.decode(text).map_err(|error| E::custom(format!("invalid base64: {error}")))
}

/// A timestamp as text.
pub fn time_text(timestamp: Timestamp) -> String {
    // This cannot fail, because every `u64` of nanoseconds is a valid time, up to the year 2554.
    let at = jiff::Timestamp::from_nanosecond(timestamp.as_nanos().into());
    format!("{:.9}", at.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn binary_values_serialize_as_base64_object() {
        let value = Value::binary(&[0, 0xff]);
        let json = |value: &Value| serde_json::to_string(&JsonValue::of(value)).unwrap();
        assert_eq!(json(&value), r#"{"base64":"AP8="}"#);
        assert_eq!(json(&Value::score(Score::new(1.5).unwrap())), r#"{"score":"1.5"}"#);
        assert_eq!(json(&Value::element(b"a")), r#"{"element":"a"}"#);
        assert_eq!(json(&Value::element(&[0xff])), r#"{"element":{"base64":"/w=="}}"#);
        assert_eq!(serde_json::to_string(&JsonBytes::of_bytes(b"a")).unwrap(), r#""a""#);
    }

    #[test]
    fn invalid_bytes_error_names_expected_form() {
        for (json, says) in [
            ("1", "integer `1`, expected a string"),
            ("{}", r#"{"base64": string}"#),
            (r#"{"hex":"00"}"#, r#"{"base64": string}"#),
            (r#"{"base64":"AP8=","more":"x"}"#, r#"{"base64": string}"#),
            (r#"{"base64":"AP8"}"#, "invalid base64"),
            (r#"{"base64":"A P8="}"#, "invalid base64"),
            (r#"{"base64":1}"#, "expected a string"),
        ] {
            let refused = serde_json::from_str::<JsonBytes<'_>>(json).unwrap_err().to_string();
            assert!(refused.contains(says), "{json}: {refused}");
            let refused = serde_json::from_str::<JsonValue<'_>>(json).unwrap_err().to_string();
            assert!(refused.contains(says), "{json}: {refused}");
        }
        for json in [r#"{"score":"x"}"#, r#"{"score":"nan"}"#, r#"{"score":"1","element":"x"}"#] {
            serde_json::from_str::<JsonValue<'_>>(json).unwrap_err();
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn keys_and_values_round_trip(
            bytes in proptest::collection::vec(any::<u8>(), 1..40), text in "\\PC{0,20}",
            number in any::<f64>().prop_filter("a number", |number| !number.is_nan()),
        ) {
            let key = Key::new(&bytes).unwrap();
            let json = serde_json::to_vec(&JsonBytes::of_key(&key)).unwrap();
            let read: JsonBytes<'_> = serde_json::from_slice(&json).unwrap();
            prop_assert_eq!(read.to_key(), Ok(key));
            let score = Value::score(Score::new(number).unwrap());
            let others = [Value::element(&bytes), Value::element(text.as_bytes()), score];
            let values = [Value::binary(&bytes), Value::binary(text.as_bytes()), Value::new(&text)];
            for value in values.into_iter().chain(others) {
                let json = serde_json::to_vec(&JsonValue::of(&value)).unwrap();
                let read: JsonValue<'_> = serde_json::from_slice(&json).unwrap();
                prop_assert_eq!(read.to_value(), value);
            }
        }
    }
}
