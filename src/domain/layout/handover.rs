//! `Handover`: decides when a new owner of a partition has fetched the data of enough old owners.
//!
//! After the switch, each new owner asks the old owners to *drain*: to finish the commands that they have begun.
//! Then it asks them to *seal*: to count for no quorum of an earlier layout. Then it fetches what they hold. Every
//! majority of the old owners overlaps with every half of them. So once half are sealed, no more writes are
//! acknowledged, and the new owner has all that were.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// What a sealed owner says about the role of the primary in the old shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Sealed {
    /// The latest term that the owner has agreed to.
    pub term: u64,
    /// Whether the owner is the primary in that term, and executes commands.
    pub is_primary: bool,
}

/// The old owners of a move, as one new owner sees them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Handover {
    /// The number of old owners.
    pub owners: usize,
    /// How many old owners are [lost](super::NodeUse::Lost).
    pub lost: usize,
    /// The old owners that have joined, were sealed, and whose data was fetched afterwards.
    pub fetched: BTreeMap<NodeId, Sealed>,
}

impl Handover {
    /// Whether the new owner has every write that a majority has acknowledged, or all that is left.
    pub fn is_complete(&self) -> bool {
        self.fetched.len() >= self.owners.div_ceil(2).min(self.owners.saturating_sub(self.lost))
    }

    /// Whether an owner that has not answered may be the primary, and still give out timestamps. Then the new owners wait until
    /// its timestamp limit has passed. Otherwise a write of it that has failed could overwrite one of theirs.
    pub fn may_miss_primary(&self) -> bool {
        let latest = self.fetched.values().map(|it| it.term).max();
        let has_primary = self.fetched.values().any(|it| it.is_primary && Some(it.term) == latest);
        !has_primary && self.fetched.len() < self.owners
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handover(owners: usize, lost: usize, answers: &[(u64, bool)]) -> Handover {
        let sealed = answers.iter().map(|&(term, is_primary)| Sealed { term, is_primary });
        Handover { owners, lost, fetched: (0..).map(NodeId::new).zip(sealed).collect() }
    }

    #[test]
    fn complete_once_unfetched_owners_are_no_majority_or_all_lost() {
        for owners in 1..=6 {
            for others in 0..=owners {
                for lost in 0..=others {
                    let handover = handover(owners, lost, &vec![(1, false); owners - others]);
                    assert_eq!(
                        handover.is_complete(),
                        2 * others <= owners || others == lost,
                        "{handover:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn primary_may_be_missing_until_it_or_all_owners_reply() {
        assert!(handover(3, 0, &[]).may_miss_primary());
        assert!(handover(3, 1, &[(2, false), (2, false)]).may_miss_primary());
        assert!(handover(3, 0, &[(1, true), (2, false)]).may_miss_primary());
        assert!(!handover(3, 0, &[(1, false), (2, true)]).may_miss_primary());
        assert!(!handover(3, 0, &[(2, false); 3]).may_miss_primary());
    }
}
