//! `ClockRefusals`: counts the entries that were refused because they were too far in the future.

use std::collections::BTreeMap;

use lally_domain::NodeId;
use parking_lot::Mutex;

/// The maximum number of nodes that are counted separately. No cluster has more, and it limits what
/// invented ids can cost.
const MAX_STAMPERS: usize = 256;

/// Refused entries, by the node that stamped them.
#[derive(Debug, Default)]
pub(crate) struct ClockRefusals(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    all: u64,
    by_node: BTreeMap<NodeId, u64>,
}

impl ClockRefusals {
    /// Counts an entry. `stamped_by` is the node that stamped it.
    pub(crate) fn count(&self, stamped_by: NodeId) {
        let mut counts = self.0.lock();
        counts.all += 1;
        if counts.by_node.len() < MAX_STAMPERS || counts.by_node.contains_key(&stamped_by) {
            *counts.by_node.entry(stamped_by).or_default() += 1;
        }
    }

    pub(crate) fn all(&self) -> u64 {
        self.0.lock().all
    }

    /// The number of rejected entries that were stamped by the node `stamped_by`.
    pub(crate) fn of(&self, stamped_by: NodeId) -> u64 {
        self.0.lock().by_node.get(&stamped_by).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_node_ids_count_only_in_total() {
        let refusals = ClockRefusals::default();
        for id in 0..2 * MAX_STAMPERS as u64 {
            refusals.count(NodeId::new(id));
        }
        refusals.count(NodeId::new(1));
        assert_eq!(refusals.all(), 2 * MAX_STAMPERS as u64 + 1);
        assert_eq!((refusals.of(NodeId::new(1)), refusals.of(NodeId::new(500))), (2, 0));
    }
}
