//! Before a command runs on the data of one node, this node makes sure that it has what a quorum holds.
//!
//! An HTTP API call concerns one key or member, which is read from the replicas. A command batch may use any keys,
//! however large. For a batch, the peers confirm that this node has all their commits (`primary/confirm.rs`).

use std::sync::Arc;

use lally_domain::{Key, QuorumSpec, ReadTarget};
use lally_ports::{Command, Origin, Verdict, WriteCondition};

use crate::router::read::read::ReadResult;

use super::shard::{Failure, Request, Shard};

impl Shard {
    /// Fetches the data that a command depends on. Returns the command's write quorum, and the outcome of the read.
    pub(crate) async fn fetch(
        self: &Arc<Self>,
        request: &Request,
        term: u64,
    ) -> Result<(QuorumSpec, Option<ReadResult>), Failure> {
        let mut quorum = request.quorum;
        let (key, is_about_members) = match &request.command {
            Command::CommandBatch(..)
                if term > 0 && self.live.limits().read_quorum != QuorumSpec::ONE =>
            {
                Box::pin(self.confirm(request, term)).await?;
                return Ok((quorum, None));
            }
            Command::Write(key, _, Some(condition)) => {
                if self.placement(&self.membership.view()).majority_in(quorum).is_none() {
                    quorum = QuorumSpec::Majority;
                }
                (key, *condition == WriteCondition::Absent && !key.is_part())
            }
            Command::Expire(key, ..) => (key, !key.is_part()),
            Command::Increment(key, _) if quorum != QuorumSpec::ONE => (key, false),
            _ => return Ok((quorum, None)),
        };
        self.check_served(request)?;
        let read = Box::pin(self.fetch_key(key, is_about_members, quorum, request)).await;
        Ok((quorum, Some(read)))
    }

    /// Reads a key from a quorum and applies it here. If `is_about_members`, also fetches enough of its members to
    /// see whether there are any.
    async fn fetch_key(
        &self,
        key: &Key,
        is_about_members: bool,
        quorum: QuorumSpec,
        request: &Request,
    ) -> ReadResult {
        let (mut target, whole) = (ReadTarget::from(key.clone()), key.whole());
        loop {
            let (mut state, read) =
                self.reader.newest(&target, quorum, request.deadline.at, request.trace).await;
            if quorum == QuorumSpec::ONE {
                // That was this node alone.
                return read;
            }
            let is_page = matches!(target, ReadTarget::Members { .. });
            let has_members = !state.members(self.replica.hlc.now()).is_empty();
            let after = state.through.take();
            self.replica.apply(state.into_keyed(&whole).collect(), Origin::Repair).await;
            if !is_about_members
                || read.verdict() != Verdict::Success
                || (is_page && (has_members || after.is_none()))
            {
                return read;
            }
            target = ReadTarget::Members { key: whole.clone(), after, limit: 1 };
        }
    }
}
