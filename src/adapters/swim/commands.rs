//! `DetectorCommands`: the commands that the node sends to the task that runs the protocol. They are kept apart
//! from packets, because packets may be dropped, and the node never repeats a command.

use std::collections::BTreeMap;

use lally_domain::{NodeId, NodeInfo};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The commands for the failure detector. Sending a command never blocks, and none is lost.
#[derive(Default)]
pub(crate) struct DetectorCommands {
    open: Mutex<PendingCommands>,
    /// Wakes the task.
    pub(crate) given: Notify,
}

/// Commands that the task has not processed yet. At most one per node.
#[derive(Default)]
pub(crate) struct PendingCommands {
    /// The nodes to watch, or to stop watching.
    pub(crate) watch: BTreeMap<NodeId, (NodeInfo, Watch)>,
    pub(crate) reannounce: Option<NodeInfo>,
    pub(crate) leave: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Watch {
    Begin,
    End,
}

impl DetectorCommands {
    pub(crate) fn give(&self, order: impl FnOnce(&mut PendingCommands)) {
        order(&mut self.open.lock());
        self.given.notify_one();
    }

    pub(crate) fn watch(&self, node: &NodeInfo, watch: Watch) {
        self.give(|open| drop(open.watch.insert(node.id, (node.clone(), watch))));
    }

    pub(crate) fn take(&self) -> PendingCommands {
        std::mem::take(&mut self.open.lock())
    }
}
