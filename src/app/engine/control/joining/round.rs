//! `Round`: the results of calling every address that a node knows, once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use lally_domain::{NodeId, NodeInfo, Phase, SeedAnswers};
use lally_ports::{HandshakeError, PeerError};

use super::announcer::SeedCall;

#[derive(Default)]
pub(crate) struct Round {
    pub(crate) answered: BTreeMap<NodeId, NodeInfo>,
    /// Addresses that did not respond.
    pub(crate) silent: BTreeSet<String>,
    seeds: Vec<CalledSeed>,
    /// Why a node did not respond, as shown to operators.
    pub(crate) failure: Option<String>,
    /// Another node has the identity of this one. While both run, neither may count or serve.
    pub(crate) duplicate: Option<PeerError>,
}

/// A seed, and the responses from its addresses.
struct CalledSeed {
    seed: String,
    answers: SeedAnswers,
    /// The reason to report if a node is missing.
    failure: String,
}

impl Round {
    /// The joined nodes that answered.
    pub(crate) fn joined(&self) -> impl Iterator<Item = NodeId> {
        self.answered.values().filter(|node| node.phase == Phase::Joined).map(|node| node.id)
    }

    /// Records the result of calling the address of a node.
    pub(crate) fn note(&mut self, me: NodeId, addr: &str, outcome: Result<NodeInfo, PeerError>) {
        if let Err(why) = self.take(me, outcome) {
            self.note_silence(addr, format!("{addr}: {why}"));
        }
    }

    /// Records the results of calling every address of a seed.
    pub(crate) fn note_seed(&mut self, me: &NodeInfo, seed: &str, calls: Vec<SeedCall>) {
        let is_mine = seed == me.grpc_addr;
        let (mut answers, mut failure) = (SeedAnswers::new(!is_mine && may_be_shared(seed)), None);
        for (addr, outcome) in calls {
            if outcome.as_ref().is_ok_and(|peer| peer.grpc_addr == seed) {
                answers.note_owner();
            }
            let node = self.take(me.id, outcome);
            answers.note(addr.starts_with('['), node.as_ref().ok().copied());
            failure = node.err().map(|why| format!("{addr}: {why}")).or(failure);
        }
        match failure {
            // Another node advertises the same name.
            Some(failure) if is_mine => self.note_silence(seed, failure),
            failure => {
                let alone = || format!("{seed} resolves to this node only, waiting for others");
                let failure = failure.unwrap_or_else(alone);
                self.seeds.push(CalledSeed { seed: seed.to_owned(), answers, failure });
            }
        }
    }

    /// Ends the round. Only now it is known how many nodes answered.
    pub(crate) fn finish(mut self, me: NodeId, wait_timed_out: bool) -> Self {
        let others = self.answered.len();
        for CalledSeed { seed, answers, failure } in std::mem::take(&mut self.seeds) {
            if answers.is_any_node_missing(me, others, wait_timed_out) {
                self.note_silence(&seed, failure);
            }
        }
        self
    }

    /// Records the outcome of one call. Returns the node that responded, or the error text.
    fn take(&mut self, me: NodeId, outcome: Result<NodeInfo, PeerError>) -> Result<NodeId, String> {
        let error = match outcome {
            Ok(node) => {
                let id = node.id;
                self.answered.insert(id, node);
                return Ok(id);
            }
            Err(PeerError::Refused(HandshakeError::Myself)) => return Ok(me),
            Err(error) => error,
        };
        let why = error.to_string();
        if let PeerError::Refused(HandshakeError::SameIdentity { .. }) = error {
            self.duplicate = Some(error);
        }
        Err(why)
    }

    fn note_silence(&mut self, addr: &str, failure: String) {
        self.silent.insert(addr.to_owned());
        self.failure = Some(failure);
    }
}

/// Whether several nodes may share a seed. This is possible for names, except `localhost`.
fn may_be_shared(seed: &str) -> bool {
    seed.parse::<SocketAddr>().is_err() && !seed.starts_with("localhost:")
}
