//! Versions: which of two writes of a key is the newer one.

use std::fmt;
use std::str::FromStr;

/// Nanoseconds since the Unix epoch, from a [hybrid logical clock](crate::HybridClock).
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct Timestamp(u64);

impl Timestamp {
    /// The Unix epoch: older than every write.
    pub const ZERO: Self = Self(0);

    /// This many nanoseconds since the Unix epoch.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Nanoseconds since the Unix epoch.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// The time at this many milliseconds since the Unix epoch. It ends in the year 2554.
    pub fn from_millis(ms: i64) -> Self {
        Self::from_nanos(u64::try_from(ms).unwrap_or_default().saturating_mul(1_000_000))
    }

    /// Milliseconds since the Unix epoch.
    pub const fn as_millis(self) -> i64 {
        (self.as_nanos() / 1_000_000).cast_signed()
    }

    /// This instant plus `nanos`, at most the end of time (the year 2554).
    #[must_use]
    pub const fn plus_nanos(self, nanos: u64) -> Self {
        Self(self.0.saturating_add(nanos))
    }

    /// How many nanoseconds this instant is after `earlier`; 0 if it is not.
    pub const fn nanos_after(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Nanoseconds from `other` to this instant; negative if it is earlier. At most 292 years.
    pub const fn nanos_from(self, other: Self) -> i64 {
        self.0.wrapping_sub(other.0).cast_signed()
    }
}

/// The random 64-bit id of a node, kept in its data directory. Displayed as 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(u64);

impl NodeId {
    /// The node with this id.
    pub const fn new(id: u64) -> Self {
        Self(id)
    }

    /// The number.
    pub const fn as_u64(self) -> u64 {
        self.0
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeId({self})")
    }
}

impl FromStr for NodeId {
    type Err = InvalidNodeId;

    fn from_str(text: &str) -> Result<Self, InvalidNodeId> {
        let digits = text.len() == 16 && text.bytes().all(|b| b.is_ascii_hexdigit());
        match u64::from_str_radix(text, 16) {
            Ok(id) if digits => Ok(Self(id)),
            _ => Err(InvalidNodeId),
        }
    }
}

impl serde::Serialize for NodeId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for NodeId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The text is not 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a node id is 16 hexadecimal digits")]
pub struct InvalidNodeId;

/// When a write was made, and by which node. The larger version wins. Two writes never share one, because a
/// node never issues the same timestamp twice.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct Version {
    /// The time on the coordinator's hybrid logical clock. Compared first.
    pub timestamp: Timestamp,
    /// The coordinator. Decides between equal timestamps.
    pub node: NodeId,
}

impl Version {
    /// A version with this timestamp, by this node.
    pub const fn new(timestamp: Timestamp, node: NodeId) -> Self {
        Self { timestamp, node }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_timestamp_wins_and_the_node_decides_between_equal_ones() {
        let v = |t, n| Version::new(Timestamp::from_nanos(t), NodeId::new(n));
        assert!(v(2, 1) > v(1, 9));
        assert!(v(2, 2) > v(2, 1));
    }

    #[test]
    fn node_id_round_trips_as_text() {
        for id in [0, 1, 0xdead_beef, u64::MAX] {
            assert_eq!(NodeId::new(id).to_string().parse(), Ok(NodeId::new(id)));
        }
        for text in ["", "1", "+00000000000000a", "00000000000000000", "zzzzzzzzzzzzzzzz"] {
            assert_eq!(text.parse::<NodeId>(), Err(InvalidNodeId), "{text}");
        }
    }
}
