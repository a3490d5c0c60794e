//! `Handover`: when a new owner has heard enough of the old ones.
//!
//! After the switch, each new owner asks the old owners to *drain*: to end the commands that they have begun. Then it asks them to
//! *seal*: to count for no quorum of an earlier layout. Then it fetches what they hold. Each majority of the old owners has a
//! member in every half of them. So once half are sealed, no more writes are acknowledged, and it has all that were.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::domain::NodeId;

/// What a sealed owner says about the role of the home node in the old shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Sealed {
    /// The latest term that it has agreed to.
    pub term: u64,
    /// Whether it is the home node in that term, and runs commands.
    pub is_home: bool,
}

/// The old owners of a move, as one new owner sees them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Handover {
    /// How many there are.
    pub owners: usize,
    /// How many of them are [lost](super::NodeUse::Lost).
    pub lost: usize,
    /// Those that have joined, were sealed, and whose data was fetched afterwards.
    pub fetched: BTreeMap<NodeId, Sealed>,
}

impl Handover {
    /// Whether the new owner has every write that a majority has acknowledged, or all that is left.
    pub fn is_complete(&self) -> bool {
        self.fetched.len() >= self.owners.div_ceil(2).min(self.owners.saturating_sub(self.lost))
    }

    /// Whether an owner that has not answered may be the home node, and still give out timestamps. Then the new owners wait until
    /// its timestamp limit has passed. Otherwise a write of it that has failed could overwrite one of theirs.
    pub fn may_miss_home(&self) -> bool {
        let latest = self.fetched.values().map(|it| it.term).max();
        let has_home = self.fetched.values().any(|it| it.is_home && Some(it.term) == latest);
        !has_home && self.fetched.len() < self.owners
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handover(owners: usize, lost: usize, answers: &[(u64, bool)]) -> Handover {
        let sealed = answers.iter().map(|&(term, is_home)| Sealed { term, is_home });
        Handover { owners, lost, fetched: (0..).map(NodeId::new).zip(sealed).collect() }
    }

    #[test]
    fn it_is_complete_once_the_others_are_no_majority_or_all_lost() {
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
    fn the_home_node_may_be_missing_until_that_of_the_latest_term_or_all_have_answered() {
        assert!(handover(3, 0, &[]).may_miss_home());
        assert!(handover(3, 1, &[(2, false), (2, false)]).may_miss_home());
        assert!(handover(3, 0, &[(1, true), (2, false)]).may_miss_home());
        assert!(!handover(3, 0, &[(1, false), (2, true)]).may_miss_home());
        assert!(!handover(3, 0, &[(2, false); 3]).may_miss_home());
    }
}
