//! The types of the optional fields of requests. Each has its parser and its schema.

use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;

use lally_domain::QuorumSpec;
use lally_ports::{Consistency, MAX_COPIES, RequestOptions};
use schemars::JsonSchema;
use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};

/// The longest timeout that a client may request.
pub(crate) const MAX_TIMEOUT_MS: u64 = 10_000;

/// The maximum number of keys in a page.
const MAX_PAGE_KEYS: u64 = 10_000;

/// The default number of keys in a page.
pub(super) const PAGE_KEYS: usize = 1_000;

/// The longest time to live: 100 years.
pub(crate) const MAX_TTL_MS: u64 = 100 * 365 * 24 * 3_600_000;

/// A field that may be absent, but not null. It needs `#[serde(default)]`.
#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(from = "T")]
#[schemars(inline, description = "")]
pub(crate) struct Optional<T>(pub(crate) Option<T>);

impl<T> Default for Optional<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> From<T> for Optional<T> {
    fn from(value: T) -> Self {
        Self(Some(value))
    }
}

/// Declares the type of a field that a visitor parses. The attributes give its schema.
macro_rules! field {
    ($(#[$attribute:meta])* $name:ident($inner:ty) = $visitor:expr) => {
        #[derive(Clone, Copy, JsonSchema)]
        #[schemars(inline)]
        $(#[$attribute])*
        pub(crate) struct $name(pub(super) $inner);

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(field: D) -> Result<Self, D::Error> {
                field.deserialize_any($visitor).map(Self)
            }
        }
    };
}

field! {
    /// Overrides the configured quorum: a number of nodes, majority or all.
    #[schemars(with = "serde_json::Value", extend("oneOf" = [
        { "type": "integer", "minimum": 1, "maximum": u32::MAX },
        { "type": "string", "enum": ["majority", "all"] },
    ]))]
    Quorum(QuorumSpec) = QuorumVisitor
}
field! {
    /// Overrides the configured timeout, in milliseconds.
    #[schemars(extend("minimum" = 1, "maximum" = MAX_TIMEOUT_MS))]
    Timeout(u64) = WholeVisitor("timeout_ms", MAX_TIMEOUT_MS)
}
field! {
    /// Milliseconds until the key expires.
    #[schemars(extend("minimum" = 1, "maximum" = MAX_TTL_MS))]
    Ttl(u64) = WholeVisitor("ttl_ms", MAX_TTL_MS)
}
field! {
    /// The maximum number of items in a page.
    #[schemars(extend("minimum" = 1, "maximum" = MAX_PAGE_KEYS, "default" = PAGE_KEYS))]
    Limit(u64) = WholeVisitor("limit", MAX_PAGE_KEYS)
}
field! {
    #[schemars(extend("minimum" = i64::MIN, "maximum" = i64::MAX, "default" = 1))]
    Increment(i64) = IncrementVisitor
}
field! {
    #[schemars(with = "String", extend("enum" = ["default", "confirmed"]))]
    ReadConsistency(Consistency) = ConsistencyVisitor
}
field! {
    #[schemars(extend("minimum" = 1, "maximum" = MAX_COPIES))]
    Copies(u64) = WholeVisitor("copies", MAX_COPIES.into())
}

impl Optional<Limit> {
    pub(super) fn or_default(self) -> usize {
        self.0.and_then(|limit| usize::try_from(limit.0).ok()).unwrap_or(PAGE_KEYS)
    }
}

pub(super) fn options(quorum: Optional<Quorum>, timeout: Optional<Timeout>) -> RequestOptions {
    let timeout = timeout.0.map(|ms| Duration::from_millis(ms.0));
    RequestOptions { quorum: quorum.0.map(|it| it.0), timeout, ..RequestOptions::default() }
}

struct QuorumVisitor;

impl Visitor<'_> for QuorumVisitor {
    type Value = QuorumSpec;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(r#"a quorum: a whole number >= 1, "majority" or "all""#)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<QuorumSpec, E> {
        let count = u32::try_from(number).ok().and_then(NonZeroU32::new);
        let invalid = || E::invalid_value(Unexpected::Unsigned(number), &self);
        count.map(QuorumSpec::Count).ok_or_else(invalid)
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Self::Value, E> {
        let wrong = || E::invalid_type(Unexpected::Float(number), &self);
        let whole = whole(number).ok_or_else(wrong)?;
        self.visit_u64(whole)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<QuorumSpec, E> {
        match text {
            "majority" => Ok(QuorumSpec::Majority),
            "all" => Ok(QuorumSpec::All),
            _ => Err(E::invalid_value(Unexpected::Str(text), &self)),
        }
    }
}

/// Parses a field with a whole number from 1 to a maximum. Holds the name of the field and the maximum.
struct WholeVisitor(&'static str, u64);

impl Visitor<'_> for WholeVisitor {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\" to be a whole number from 1 to {}", self.0, self.1)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<u64, E> {
        if (1..=self.1).contains(&number) {
            Ok(number)
        } else {
            Err(E::invalid_value(Unexpected::Unsigned(number), &self))
        }
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Self::Value, E> {
        let wrong = || E::invalid_type(Unexpected::Float(number), &self);
        let whole = whole(number).ok_or_else(wrong)?;
        self.visit_u64(whole)
    }
}

/// Converts a float to an integer if it is one. In JSON, `2.0` is the same number as `2`, and some clients write
/// it like that.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    clippy::cast_sign_loss,
    reason = "checked to fit"
)]
pub(crate) fn whole(number: f64) -> Option<u64> {
    const LARGEST: f64 = (1_u64 << 53) as f64;
    let fits = number.fract() == 0.0 && (0.0..=LARGEST).contains(&number);
    fits.then_some(number as u64)
}

struct IncrementVisitor;

impl Visitor<'_> for IncrementVisitor {
    type Value = i64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(r#""by" to be a whole number of 64 bits"#)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<i64, E> {
        Ok(number)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<i64, E> {
        number.try_into().map_err(|_| E::invalid_value(Unexpected::Unsigned(number), &self))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<i64, E> {
        let size = whole(number.abs()).and_then(|size| i64::try_from(size).ok());
        let size = size.ok_or_else(|| E::invalid_type(Unexpected::Float(number), &self))?;
        Ok(if number < 0.0 { -size } else { size })
    }
}

struct ConsistencyVisitor;

impl Visitor<'_> for ConsistencyVisitor {
    type Value = Consistency;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(r#""consistency" to be "default" or "confirmed""#)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Consistency, E> {
        match text {
            "default" => Ok(Consistency::Default),
            "confirmed" => Ok(Consistency::Confirmed),
            _ => Err(E::invalid_value(Unexpected::Str(text), &self)),
        }
    }
}
