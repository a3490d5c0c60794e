//! Summaries: what two nodes tell each other about their entries before they send any.
//!
//! In a bucket that differs, most entries are the same on both sides. So the peer first sends a [`Summary`]
//! of each entry, which is small however large the value is. A node compares it with its own copy. Then it
//! knows whether an entry must be sent, and in which direction ([`SyncAction`]).

use super::{Entry, Fingerprint, Key, Part, Timestamp, Version};

/// An entry without its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// The key.
    pub key: Key,
    /// The register of the key that the entry belongs to.
    pub part: Part,
    /// The version held.
    pub version: Version,
    /// Whether it is a tombstone.
    pub is_tombstone: bool,
    /// The [hash](Fingerprint::hash) of the entry's fingerprint. It distinguishes different contents
    /// with equal versions.
    pub hash: u64,
}

impl Summary {
    /// The summary of an entry. Costs a hash of its value.
    pub fn of(key: Key, entry: &Entry) -> Self {
        let hash = Fingerprint::of(&key, entry).hash;
        let (part, is_tombstone) = (entry.part(), entry.is_tombstone());
        Self { key, part, version: entry.version, is_tombstone, hash }
    }

    /// Whether it describes exactly this entry, of the same key. Costs a hash of the value only if the
    /// versions are equal.
    fn is_of(&self, entry: &Entry) -> bool {
        self.version == entry.version && self.hash == Fingerprint::of(&self.key, entry).hash
    }
}

/// What this side has to do about a key after the other side has sent a summary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncAction {
    /// Both sides hold the same entry.
    Nothing,
    /// Fetch the other side's entry. It is newer, or this side's entry must go, or only the contents can decide.
    Take,
    /// Send this side's entry.
    Give,
    /// The other side is about to drop its tombstone. Act as if it had sent no summary.
    Unheld,
}

impl SyncAction {
    /// The action for this key, for which this side holds `ours`. If the member is certified at a
    /// later horizon than this node, `peer_horizon` is that horizon. Entries that are older than it and
    /// differ are not sent.
    pub fn of(ours: Option<&Entry>, theirs: &Summary, peer_horizon: Option<Timestamp>) -> Self {
        // Where one share of a counter is held, the counter was not removed.
        let may_be_old = theirs.key.share().is_none() || theirs.is_tombstone;
        let is_old = |version: Version| {
            may_be_old && peer_horizon.is_some_and(|horizon| version.timestamp <= horizon)
        };
        if theirs.is_tombstone && is_old(theirs.version) {
            return Self::Unheld;
        }
        match ours {
            Some(ours) if theirs.is_of(ours) => Self::Nothing,
            Some(ours) if ours.version > theirs.version && !is_old(ours.version) => Self::Give,
            _ => Self::Take,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{NodeId, Value};

    fn key() -> Key {
        Key::new("k").unwrap()
    }

    /// Every entry with four versions (two times, two nodes), with two values and as a tombstone.
    fn every_entry() -> Vec<Entry> {
        let mut entries = Vec::new();
        for (time, node) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
            let version = Version::new(Timestamp::from_nanos(time), NodeId::new(node));
            entries.push(Entry::tombstone(version));
            entries.extend(["", "v"].map(|text| Entry::live(version, Value::new(text))));
        }
        entries
    }

    /// Every pair of entries. After the action, both sides hold the same entry, the newer one.
    #[test]
    fn what_a_remedy_moves_makes_both_sides_equal_and_nothing_moves_between_equals() {
        for theirs in every_entry() {
            let summary = Summary::of(key(), &theirs);
            assert_eq!(SyncAction::of(None, &summary, None), SyncAction::Take);
            for ours in every_entry() {
                let newest = ours.clone().merge(theirs.clone());
                let remedy = SyncAction::of(Some(&ours), &summary, None);
                match remedy {
                    SyncAction::Nothing => assert_eq!(ours, theirs),
                    SyncAction::Give => assert!(ours == newest && ours.version > theirs.version),
                    // Between equal versions, the contents decide once they are here.
                    SyncAction::Take => assert!(
                        ours != theirs && (theirs == newest || ours.version == theirs.version)
                    ),
                    SyncAction::Unheld => panic!("no horizon"),
                }
            }
        }
    }

    /// Every pair of entries and every horizon.
    #[test]
    fn beyond_a_horizon_nothing_old_is_given_and_old_tombstones_count_for_nothing() {
        for peer_horizon in (0..=3).map(Timestamp::from_nanos) {
            let is_old = |entry: &Entry| entry.version.timestamp <= peer_horizon;
            for theirs in every_entry() {
                let summary = Summary::of(key(), &theirs);
                for ours in every_entry() {
                    let remedy = SyncAction::of(Some(&ours), &summary, Some(peer_horizon));
                    let expected = match SyncAction::of(Some(&ours), &summary, None) {
                        _ if theirs.is_tombstone() && is_old(&theirs) => SyncAction::Unheld,
                        // Ours belongs to a removed key. It goes, and theirs takes its place.
                        SyncAction::Give if is_old(&ours) => SyncAction::Take,
                        same => same,
                    };
                    assert_eq!(remedy, expected, "{ours:?} {theirs:?} {peer_horizon:?}");
                }
            }
        }
    }
}
