//! Seeds with several addresses. `SeedAnswers` decides whether new nodes must wait for another node before they
//! found a cluster. `SeedsMet` decides which addresses a running node calls to find unknown nodes.
//!
//! All nodes may share one seed name, like the name of a headless service in Kubernetes. It resolves to the
//! addresses of all nodes, this one included. DNS is late, however: a new node may be missing, and a dead one
//! may still be listed. And a name with several addresses may also belong to a single node, which listens on
//! only some of them.

use std::collections::{BTreeMap, BTreeSet};

use crate::{ClusterView, Liveness, NodeId, NodeInfo, Phase};

/// The results of calling each address of one seed.
#[derive(Debug, Clone)]
pub struct SeedAnswers {
    may_be_shared: bool,
    /// The nodes that answered.
    nodes: BTreeSet<NodeId>,
    ipv4: usize,
    ipv6: usize,
    silent: usize,
}

impl SeedAnswers {
    /// Creates the results before the first call. An IP address is never shared, and neither is a name that this
    /// node advertises.
    pub const fn new(may_be_shared: bool) -> Self {
        Self { may_be_shared, nodes: BTreeSet::new(), ipv4: 0, ipv6: 0, silent: 0 }
    }

    /// Records which node answered at an address; `None` if no node did.
    pub fn note(&mut self, is_ipv6: bool, node: Option<NodeId>) {
        *(if is_ipv6 { &mut self.ipv6 } else { &mut self.ipv4 }) += 1;
        match node {
            Some(node) => drop(self.nodes.insert(node)),
            None => self.silent += 1,
        }
    }

    /// Records that another node advertises this seed as its own address, so the seed is not shared.
    pub const fn note_owner(&mut self) {
        self.may_be_shared = false;
    }

    /// Whether new nodes must wait for another node behind this seed. `others` is the number of other nodes
    /// that answered at any address, also of other seeds.
    ///
    /// Once the wait has timed out, more than half of the nodes are enough. The rest cannot be more than half as
    /// well, so only one cluster is founded.
    pub fn is_any_node_missing(&self, me: NodeId, others: usize, wait_timed_out: bool) -> bool {
        if !self.may_be_shared || !self.nodes.contains(&me) {
            return self.nodes.is_empty();
        }
        // A node may have an IPv4 and an IPv6 address.
        let listed = self.ipv4.max(self.ipv6);
        let needed = if wait_timed_out { listed / 2 + 1 } else { listed };
        let may_be_first = others == 0 && !wait_timed_out;
        may_be_first || (self.silent > 0 && 1 + others < needed)
    }
}

/// The nodes found at the addresses of seeds.
#[derive(Debug, Clone, Default)]
pub struct SeedsMet(BTreeMap<String, NodeInfo>);

impl SeedsMet {
    /// Records who answered at an address: a peer, or this node itself.
    pub fn note(&mut self, addr: &str, found: NodeInfo) {
        self.0.insert(addr.to_owned(), found);
    }

    /// The addresses to call, out of those that the seeds resolve to now. An address is left out while the node
    /// that was found there is up.
    pub fn unmet(&mut self, listed: BTreeSet<String>, view: &ClusterView) -> BTreeSet<String> {
        self.0.retain(|addr, _| listed.contains(addr));
        listed.into_iter().filter(|addr| !self.is_met(addr, view)).collect()
    }

    fn is_met(&self, addr: &str, view: &ClusterView) -> bool {
        // A node that is down is called at the address that it advertises.
        let is_there = |node: &NodeInfo| node.grpc_addr == addr;
        is_there(view.me())
            || view.peers().any(is_there)
            || self.0.get(addr).is_some_and(|met| met.id == view.me().id || is_up(met, view))
    }
}

/// Whether a node is up, and has not restarted or moved since it was found.
fn is_up(met: &NodeInfo, view: &ClusterView) -> bool {
    let is_same = |known: &NodeInfo| {
        (known.generation, &known.grpc_addr) == (met.generation, &met.grpc_addr)
            && known.phase != Phase::Left
    };
    view.get(met.id).is_some_and(is_same) && view.liveness(met.id) != Liveness::Down
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::fixture;

    const ME: NodeId = NodeId::new(1);
    const V4: bool = false;
    const V6: bool = true;

    /// Node 0 means that there was no answer.
    fn answers(calls: &[(bool, u64)]) -> SeedAnswers {
        let mut answers = SeedAnswers::new(true);
        for (is_ipv6, node) in calls {
            answers.note(*is_ipv6, (*node > 0).then(|| NodeId::new(*node)));
        }
        answers
    }

    #[test]
    fn shared_seed_needs_all_nodes_then_majority_after_timeout() {
        for (calls, at_first, later) in [
            (&[(V4, 1), (V4, 2)][..], true, true),
            (&[(V4, 1), (V4, 2), (V4, 0)], false, true),
            (&[(V4, 1), (V4, 2), (V4, 0), (V4, 0)], false, false),
            (&[(V4, 1), (V4, 0)], false, false),
            (&[(V4, 0), (V4, 0)], false, false),
            (&[], false, false),
            // Nodes that listen on IPv4 only.
            (&[(V6, 0), (V6, 0), (V4, 1), (V4, 2)], true, true),
            (&[(V6, 0), (V6, 0), (V4, 1), (V4, 0)], false, false),
            // One of two nodes that listen on both.
            (&[(V6, 1), (V6, 0), (V4, 1), (V4, 0)], false, false),
            // Two nodes, one of which has two addresses.
            (&[(V4, 1), (V4, 2), (V4, 2)], true, true),
        ] {
            let others: BTreeSet<_> = calls.iter().filter(|(_, node)| *node > 1).collect();
            for (wait_timed_out, complete) in [(false, at_first), (true, later)] {
                let missing = answers(calls).is_any_node_missing(ME, others.len(), wait_timed_out);
                assert_eq!(missing, !complete, "{calls:?} {wait_timed_out}");
            }
        }
    }

    #[test]
    fn only_node_behind_seed_name_waits_until_timeout() {
        let alone = answers(&[(V4, 1), (V6, 1)]);
        assert!(alone.is_any_node_missing(ME, 0, false));
        assert!(!alone.is_any_node_missing(ME, 0, true));
    }

    /// Each node has its own name with several addresses, and listens on one of them.
    #[test]
    fn one_answer_is_enough_for_the_name_of_a_single_node() {
        let (mine, another) = (answers(&[(V4, 1), (V4, 0)]), answers(&[(V4, 2), (V4, 0), (V4, 0)]));
        assert!(!mine.is_any_node_missing(ME, 2, false));
        assert!(!another.is_any_node_missing(ME, 2, false));
    }

    #[test]
    fn an_address_or_a_name_that_a_node_advertises_is_not_shared() {
        let mut address = SeedAnswers::new(false);
        assert!(address.is_any_node_missing(ME, 1, true));
        address.note(V4, Some(ME));
        assert!(!address.is_any_node_missing(ME, 0, false));
        let mut name = answers(&[(V4, 1), (V4, 2), (V4, 0)]);
        name.note_owner();
        assert!(!name.is_any_node_missing(ME, 1, false));
    }

    fn node_info(id: u64, generation: u64) -> NodeInfo {
        fixture::node_info(id, generation, Phase::Joined)
    }

    fn unmet(met: &mut SeedsMet, listed: &[&str], view: &ClusterView) -> Vec<String> {
        let listed = listed.iter().map(ToString::to_string).collect();
        met.unmet(listed, view).into_iter().collect()
    }

    #[test]
    fn seed_address_is_called_unless_node_found_there_is_up() {
        let (mut met, mut view) = (SeedsMet::default(), ClusterView::new(node_info(1, 1)));
        let listed = ["a:1", "b:1", "c:1"];
        assert_eq!(unmet(&mut met, &listed, &view), listed);
        met.note("a:1", node_info(1, 1));
        met.note("b:1", node_info(2, 1));
        view.merge_announced(node_info(2, 1));
        assert_eq!(unmet(&mut met, &listed, &view), ["c:1"]);

        view.set_liveness(NodeId::new(2), 1, Liveness::Down);
        assert_eq!(unmet(&mut met, &listed, &view), ["b:1", "c:1"]);
        view.merge_announced(node_info(2, 2));
        assert_eq!(unmet(&mut met, &listed, &view), ["b:1", "c:1"], "it may have moved");
        met.note("b:1", node_info(2, 2));
        assert_eq!(unmet(&mut met, &listed, &view), ["c:1"]);
        view.merge(NodeInfo { phase: Phase::Left, ..node_info(2, 2) });
        assert_eq!(unmet(&mut met, &listed, &view), ["b:1", "c:1"]);
    }

    #[test]
    fn addresses_that_peers_or_this_node_advertise_are_not_called() {
        let (mut met, mut view) = (SeedsMet::default(), ClusterView::new(node_info(1, 1)));
        view.merge(node_info(2, 1));
        let listed = ["10.0.0.1:50071", "10.0.0.2:50071", "10.0.0.3:50071"];
        assert_eq!(unmet(&mut met, &listed, &view), listed[2..]);
    }

    /// Two nodes run on copies of one data directory: each search finds the copy, and logs it.
    #[test]
    fn address_of_duplicate_node_is_called_again() {
        let (mut met, mut view) = (SeedsMet::default(), ClusterView::new(node_info(1, 1)));
        view.merge_announced(node_info(2, 1));
        met.note("b:1", NodeInfo { grpc_addr: "copy:1".into(), ..node_info(2, 1) });
        assert_eq!(unmet(&mut met, &["b:1"], &view), ["b:1"]);
    }

    #[test]
    fn an_address_that_no_seed_resolves_to_is_forgotten() {
        let (mut met, view) = (SeedsMet::default(), ClusterView::new(node_info(1, 1)));
        met.note("a:1", node_info(1, 1));
        assert!(unmet(&mut met, &[], &view).is_empty());
        assert_eq!(unmet(&mut met, &["a:1"], &view), ["a:1"]);
    }
}
