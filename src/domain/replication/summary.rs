//! Summaries: the descriptions of their entries that two nodes exchange before they send any entry.
//!
//! In a bucket that differs, most entries are the same on both sides. So the peer first sends a [`Summary`]
//! of each entry, which is small however large the value is. A node compares it with its own copy. Then it
//! knows whether an entry must be sent, and in which direction ([`SyncAction`]).

use crate::{Entry, Fingerprint, Key, Part, Timestamp, Version};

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
    /// The action for this key, for which this side holds `ours`. If the peer is certified at a
    /// later GC watermark than this node, `peer_gc_watermark` is that GC watermark. Entries that are older than it and
    /// differ are not sent.
    pub fn of(
        ours: Option<&Entry>,
        theirs: &Summary,
        peer_gc_watermark: Option<Timestamp>,
    ) -> Self {
        // A node that holds a share of a counter knows that the counter was not removed.
        let may_be_old = theirs.key.share().is_none() || theirs.is_tombstone;
        let is_old = |version: Version| {
            may_be_old
                && peer_gc_watermark.is_some_and(|gc_watermark| version.timestamp <= gc_watermark)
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
    use crate::{NodeId, Value};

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
    fn sync_action_transfers_newer_entry_and_skips_equal_ones() {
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
                    SyncAction::Unheld => panic!("no GC watermark"),
                }
            }
        }
    }

    /// Every pair of entries and every GC watermark.
    #[test]
    fn below_peer_gc_watermark_nothing_is_sent_and_tombstones_are_ignored() {
        for peer_gc_watermark in (0..=3).map(Timestamp::from_nanos) {
            let is_old = |entry: &Entry| entry.version.timestamp <= peer_gc_watermark;
            for theirs in every_entry() {
                let summary = Summary::of(key(), &theirs);
                for ours in every_entry() {
                    let remedy = SyncAction::of(Some(&ours), &summary, Some(peer_gc_watermark));
                    let expected = match SyncAction::of(Some(&ours), &summary, None) {
                        _ if theirs.is_tombstone() && is_old(&theirs) => SyncAction::Unheld,
                        // Ours belongs to a removed key. It goes, and theirs takes its place.
                        SyncAction::Give if is_old(&ours) => SyncAction::Take,
                        same => same,
                    };
                    assert_eq!(remedy, expected, "{ours:?} {theirs:?} {peer_gc_watermark:?}");
                }
            }
        }
    }
}
