//! `PolicyHook`: gives the operator's [`Policy`] to a node.
//!
//! The rules apply to the clients of this node. Entries from other nodes are not checked, because replicas would differ
//! otherwise. So every node needs the same rules.

use lally_domain::Policy;
use lally_ports::{Hook, OpKind, Origin};

/// Refuses every operation that matches one of these rules.
#[derive(Debug, Clone)]
pub struct PolicyHook(pub Policy);

impl Hook for PolicyHook {
    fn name(&self) -> &'static str {
        "policy"
    }

    fn policy(&self) -> Policy {
        self.0.clone()
    }

    fn watches(&self, _: OpKind, _: Origin) -> bool {
        false
    }
}
