//! With a read quorum above 1, members confirm the term before the home node runs a program.
//!
//! This shows that there is no later home node, as Raft's `ReadIndex` does. Each member also says which commits of each node it has.
//! The home node waits for these, or fetches what it lacks from that member. So a program sees every plain write that a quorum
//! holds, and no key is copied. One round serves all programs that were waiting when it began.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::Shared;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::app::write::write_path::{Failure, Request, WritePath};
use crate::domain::{Home, NodeId, Position};
use crate::ports::{self, ClientError, Response, yield_to_ready_tasks};

/// How long commits may be on their way before the home node fetches them from a member that has them.
const UNDER_WAY: Duration = Duration::from_millis(100);

const LOOK_EVERY: Duration = Duration::from_millis(1);

/// Gives the term that was confirmed. A `watch` would wake in random order, and a simulation must be repeatable.
type Round = Shared<oneshot::Receiver<u64>>;

type Positions = Vec<(NodeId, Position)>;

#[derive(Default)]
pub(crate) struct Confirmations {
    /// The round that has not begun yet.
    next: Mutex<Option<Round>>,
    running: tokio::sync::Mutex<()>,
    fetched: Mutex<BTreeMap<NodeId, Fetched>>,
}

/// This node holds all that a member held when it was at these positions.
#[derive(Default)]
struct Fetched {
    positions: BTreeMap<NodeId, Position>,
    is_running: bool,
}

impl Confirmations {
    /// The next round fetches the data of these members again, if it asks them.
    pub(crate) fn forget(&self, is_meant: impl Fn(&NodeId) -> bool) {
        self.fetched.lock().retain(|id, _| !is_meant(id));
    }
}

impl WritePath {
    /// Waits until the read quorum has confirmed this term, in a round that begins after this call.
    pub(crate) async fn confirm(
        self: &Arc<Self>,
        request: &Request,
        term: u64,
    ) -> Result<(), Failure> {
        let view = self.members.view();
        let required = self.placement(&view).required(self.live.limits().read_quorum);
        if required.is_met_by(1) {
            return Ok(());
        }
        if !required.is_met_by(
            1 + self
                .placement(&view)
                .other_owners()
                .filter(|id| self.mail.is_reachable(&view, *id))
                .count(),
        ) {
            return Err(ClientError::NoHomeNode.into());
        }
        let confirmed = self.in_time(request, self.next_round()).await;
        if confirmed == Some(Ok(term)) { Ok(()) } else { Err(Failure::Declined) }
    }

    fn next_round(self: &Arc<Self>) -> Round {
        let begin = || {
            let ((result, round), this) = (oneshot::channel(), Arc::clone(self));
            self.tasks.spawn(async move {
                yield_to_ready_tasks().await;
                let _alone = this.state.confirmations.running.lock().await;
                *this.state.confirmations.next.lock() = None;
                let term = this.role.view().term;
                if timeout(this.role.timeout / 2, this.run_round(term)).await == Ok(true) {
                    result.send(term).ok();
                }
            });
            round.shared()
        };
        self.state.confirmations.next.lock().get_or_insert_with(begin).clone()
    }

    async fn run_round(self: &Arc<Self>, term: u64) -> bool {
        let view = self.members.view();
        let required = self.placement(&view).required(self.live.limits().read_quorum);
        let up =
            self.placement(&view).other_owners().filter(|id| self.mail.is_reachable(&view, *id));
        let mut members: FuturesUnordered<_> = up.map(|id| self.confirmed_by(id, term)).collect();
        let mut count = 1;
        while !required.is_met_by(count) {
            let Some(confirmed) = members.next().await else { return false };
            count += usize::from(confirmed.is_some());
        }
        true
    }

    async fn confirmed_by(self: &Arc<Self>, member: NodeId, term: u64) -> Option<()> {
        let pending =
            self.mail.request(member, ports::Lane::Reads, ports::Request::Confirm(term))?;
        let Response::Confirmed(positions) = pending.await? else { return None };
        let since = Instant::now();
        while !self.has_commits(member, &positions, since.elapsed() > UNDER_WAY) {
            sleep(LOOK_EVERY).await;
        }
        Some(())
    }

    /// Whether this node has all that a member has. Begins to fetch it if it will not arrive by itself.
    fn has_commits(self: &Arc<Self>, member: NodeId, positions: &Positions, is_late: bool) -> bool {
        let received = self.state.inbox.received();
        let mut all = self.state.confirmations.fetched.lock();
        let fetched = all.entry(member).or_default();
        let (mut has_all, mut is_lost) = (true, is_late);
        for (node, wanted) in positions.iter().filter(|(_, it)| it.life != self.mail.life) {
            let known = fetched.positions.get_mut(node).filter(|known| known.life == wanted.life);
            match (known, received.get(node)) {
                (Some(known), _) if known.number >= wanted.number => {}
                (Some(known), Some(received)) if received.covers(*known, *wanted) => {
                    *known = *wanted;
                }
                (known, received) => {
                    has_all = false;
                    is_lost |= known.is_none_or(|known| {
                        received.is_some_and(|it| !it.covers(*known, it.last()))
                    });
                }
            }
        }
        if !has_all && is_lost && !std::mem::replace(&mut fetched.is_running, true) {
            let (this, positions) = (Arc::clone(self), positions.clone());
            self.tasks.spawn_loop(async move {
                let has_worked = this.pull_from(member).await;
                if !has_worked {
                    sleep(UNDER_WAY).await;
                }
                if let Some(fetched) = this.state.confirmations.fetched.lock().get_mut(&member) {
                    fetched.is_running = false;
                    fetched.positions.extend(positions.into_iter().filter(|_| has_worked));
                }
            });
        }
        has_all
    }

    /// What a member answers.
    pub(super) fn confirm_for(&self, home: Home) -> Response {
        if self.role.view().counts_for != Some(home) || !self.members.view().has_joined() {
            return Response::Declined;
        }
        let own =
            (self.mail.me, Position { life: self.mail.life, number: self.state.outbox.last() });
        let others =
            self.state.inbox.received().into_iter().map(|(id, received)| (id, received.last()));
        Response::Confirmed(others.chain([own]).collect())
    }
}
