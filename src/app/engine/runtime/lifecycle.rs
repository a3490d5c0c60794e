//! `Lifecycle`: the current stage of this node, which decides what it answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use lally_ports::ClientError;

use crate::peers::membership::Membership;

const SHUTTING_DOWN: &str = "shutting down";

/// The lifecycle stages of a node, in order. A node that has to rejoin goes back to an earlier stage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LifecycleStage {
    /// Replays its log. Accepts nothing.
    Replaying,
    /// Fetches its missing data. Accepts writes from peers, but clients must wait. The text says what the
    /// node is waiting for.
    Joining(String),
    /// Has no disk space for its missing data. Serves clients with the data of other nodes.
    Relaying {
        /// What is wrong.
        why: String,
        /// The generation in which it joins.
        generation: u64,
    },
    /// Serves, and compares its data with the nodes it can reach for the first time. The text says what
    /// it is waiting for.
    CatchingUp(String),
    Serving,
    /// Finishes what is in flight.
    Stopping,
}

/// The current stage, shared. Every request reads it, so reading takes no lock.
#[derive(Debug)]
pub(crate) struct Lifecycle {
    stage: ArcSwap<LifecycleStage>,
    /// Set before `Stopping`: clients are still served, but should go elsewhere.
    stop_announced: AtomicBool,
}

impl Lifecycle {
    pub(crate) fn new() -> Self {
        Self {
            stage: ArcSwap::from_pointee(LifecycleStage::Replaying),
            stop_announced: AtomicBool::new(false),
        }
    }

    /// Enters the stage `next`, unless the node is already stopping.
    pub(crate) fn advance(&self, next: LifecycleStage) {
        let next = Arc::new(next);
        self.stage.rcu(|stage| {
            Arc::clone(if **stage == LifecycleStage::Stopping { stage } else { &next })
        });
    }

    /// Tells load balancers that the node will stop. Clients are still served.
    pub(crate) fn announce_stop(&self) {
        self.stop_announced.store(true, Ordering::Relaxed);
    }

    /// Whether operations of clients are accepted.
    pub(crate) fn check_serves_clients(&self) -> Result<(), ClientError> {
        match &**self.stage.load() {
            LifecycleStage::Relaying { .. }
            | LifecycleStage::CatchingUp(_)
            | LifecycleStage::Serving => Ok(()),
            LifecycleStage::Stopping => Err(ClientError::ShuttingDown),
            LifecycleStage::Replaying => Err(ClientError::NotReady("replaying the log".into())),
            LifecycleStage::Joining(why) => Err(ClientError::NotReady(why.clone())),
        }
    }

    /// Whether writes of peers are accepted. This is so from the end of the replay to the end of the node.
    pub(crate) fn check_serves_peers(&self) -> Result<(), &'static str> {
        match &**self.stage.load() {
            LifecycleStage::Replaying => Err("replaying the log"),
            _ => Ok(()),
        }
    }

    /// Whether changes by operators are accepted. This is so while the node keeps up with its cluster.
    pub(crate) fn check_serves_operators(&self) -> Result<(), ClientError> {
        match &**self.stage.load() {
            LifecycleStage::Stopping => Err(ClientError::ShuttingDown),
            LifecycleStage::Replaying => Err(ClientError::NotReady("replaying the log".into())),
            LifecycleStage::Joining(_)
            | LifecycleStage::Relaying { .. }
            | LifecycleStage::CatchingUp(_)
            | LifecycleStage::Serving => Ok(()),
        }
    }

    /// Checks that this node has joined, or relays requests to other nodes. If a node has to rejoin, its stage
    /// only changes when the rounds of joining begin. Requests that come before that must wait.
    pub(crate) fn check_joined_or_relaying(
        &self,
        membership: &Membership,
    ) -> Result<(), ClientError> {
        membership.check_joined().or_else(|why| match &**self.stage.load() {
            LifecycleStage::Relaying { generation, .. }
                if *generation == membership.view().me().generation =>
            {
                Ok(())
            }
            _ => Err(ClientError::NotReady(why)),
        })
    }

    /// Whether a load balancer should send clients here.
    pub(crate) fn readiness(&self) -> Result<(), String> {
        if self.stop_announced.load(Ordering::Relaxed) {
            return Err(SHUTTING_DOWN.into());
        }
        match &**self.stage.load() {
            LifecycleStage::Serving => Ok(()),
            LifecycleStage::Replaying => Err("replaying the log".into()),
            LifecycleStage::Joining(why)
            | LifecycleStage::Relaying { why, .. }
            | LifecycleStage::CatchingUp(why) => Err(why.clone()),
            LifecycleStage::Stopping => Err(SHUTTING_DOWN.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catching_up_node_serves_clients_but_is_not_ready() {
        let stage = Lifecycle::new();
        assert!(stage.check_serves_clients().is_err() && stage.check_serves_peers().is_err());
        assert!(stage.check_serves_operators().is_err());
        stage.advance(LifecycleStage::Joining("joining".into()));
        assert!(stage.check_serves_clients().is_err() && stage.check_serves_peers().is_ok());
        assert!(stage.check_serves_operators().is_ok());
        stage.advance(LifecycleStage::Relaying { why: "the disk is full".into(), generation: 1 });
        assert!(stage.check_serves_clients().is_ok() && stage.readiness().is_err());
        stage.advance(LifecycleStage::CatchingUp("comparing".into()));
        assert!(stage.check_serves_clients().is_ok() && stage.readiness().is_err());
        stage.advance(LifecycleStage::Serving);
        assert!(stage.readiness().is_ok());
    }

    #[test]
    fn announced_stop_fails_readiness_but_serves_clients() {
        let stage = Lifecycle::new();
        stage.advance(LifecycleStage::Serving);
        stage.announce_stop();
        assert_eq!(stage.readiness(), Err("shutting down".into()));
        assert!(stage.check_serves_clients().is_ok() && stage.check_serves_operators().is_ok());
    }

    #[test]
    fn stopping_is_final_and_still_accepts_peer_writes() {
        let stage = Lifecycle::new();
        stage.advance(LifecycleStage::Stopping);
        stage.advance(LifecycleStage::Serving);
        assert_eq!(stage.check_serves_clients(), Err(ClientError::ShuttingDown));
        assert_eq!(stage.check_serves_operators(), Err(ClientError::ShuttingDown));
        assert!(stage.check_serves_peers().is_ok());
    }
}
