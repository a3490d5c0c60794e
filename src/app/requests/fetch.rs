//! Before a call runs on the data of one node, this node fetches what a quorum holds of its keys.

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::domain::{Key, QuorumSpec, ReadTarget, TraceContext};
use crate::ports::{HomeAction, Origin, Program, Verdict, WriteCondition};

use super::home_calls::HomeCalls;
use super::read::ReadResult;
use super::turns::Work;

/// How many members are read at a time.
const PAGE: usize = 10_000;

/// How many keys of a program are read from the replicas at a time.
const FETCHED_AT_ONCE: usize = 64;

/// Which members of a key are fetched from other replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FetchedMembers {
    None,
    /// As many as it takes to see whether there are any.
    Any,
    All,
}

impl HomeCalls {
    /// Conditions are checked on what a quorum holds. Returns the quorum for what is written, and how the read went.
    pub(super) async fn prepare(
        &self,
        work: &Work,
        quorum: QuorumSpec,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> (QuorumSpec, Option<ReadResult>) {
        let among = self.members.view().size();
        match work {
            Work::Action(key, HomeAction::Write(_, condition)) => {
                let majority = QuorumSpec::Majority;
                let is_majority = quorum.among(among).get() >= majority.among(among).get();
                let quorum = if is_majority { quorum } else { majority };
                let is_about_all = *condition == WriteCondition::Absent && !key.is_part();
                let members = if is_about_all { FetchedMembers::Any } else { FetchedMembers::None };
                (quorum, Some(self.fetch((key, members), quorum, deadline, trace).await))
            }
            Work::Action(key, HomeAction::Expire(..)) => {
                let read = self.fetch((key, FetchedMembers::Any), quorum, deadline, trace).await;
                (quorum, Some(read))
            }
            Work::Program(..) | Work::Action(..) | Work::Again(_) => (quorum, None),
        }
    }

    /// Gets what the replicas hold of all keys that a program names.
    pub(crate) async fn fetch_all(
        &self,
        program: &dyn Program,
        quorum: QuorumSpec,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> Verdict {
        if quorum == QuorumSpec::ONE {
            return Verdict::Success;
        }
        for keys in program.keys().chunks(FETCHED_AT_ONCE) {
            let reads = keys
                .iter()
                .map(|key| self.fetch((key, FetchedMembers::All), quorum, deadline, trace));
            if join_all(reads).await.iter().any(|read| read.verdict() != Verdict::Success) {
                return Verdict::Partial;
            }
        }
        Verdict::Success
    }

    /// Gets what as many replicas as the quorum requires hold of a key.
    async fn fetch(
        &self,
        (key, members): (&Key, FetchedMembers),
        quorum: QuorumSpec,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> ReadResult {
        let mut target = ReadTarget::from(key.clone());
        let (state, read) = self.reader.newest(&target, quorum, deadline, trace).await;
        if quorum == QuorumSpec::ONE {
            // That was this node alone.
            return read;
        }
        let whole = key.whole();
        self.replica.apply(state.into_keyed(&whole).collect(), Origin::Repair).await;
        let limit = match members {
            FetchedMembers::None => return read,
            FetchedMembers::Any => 1,
            FetchedMembers::All => PAGE,
        };
        let mut after = None;
        loop {
            target = ReadTarget::Members { key: whole.clone(), after, limit };
            let (page, page_read) = self.reader.newest(&target, quorum, deadline, trace).await;
            after = page.through.clone();
            let is_enough =
                members == FetchedMembers::Any && !page.members(self.hlc.now()).is_empty();
            self.replica.apply(page.into_keyed(&whole).collect(), Origin::Repair).await;
            if page_read.verdict() != Verdict::Success {
                return page_read;
            }
            if after.is_none() || is_enough {
                return read;
            }
        }
    }
}
