//! With a read quorum above 1, nodes confirm the term before the primary runs a command batch.
//!
//! This shows that there is no later primary, as Raft's `ReadIndex` does. Each node also says which commits of each node it has.
//! The primary waits for these, or fetches the missing data from that node. So a command batch sees every plain write that a quorum
//! holds, and no key is copied. One round serves all command batches that were waiting when it began.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::Shared;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use lally_domain::{NodeId, Position, Primary};
use lally_ports as ports;
use lally_ports::{ClientError, Response, yield_to_ready_tasks};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::shard::shard::{Failure, Request, Shard};

/// How long commits may be on their way before the primary fetches them from a node that has them.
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

/// This node holds all that a node held when it was at these positions.
#[derive(Default)]
struct Fetched {
    positions: BTreeMap<NodeId, Position>,
    is_running: bool,
}

impl Confirmations {
    /// The next round fetches the data of these nodes again, if it asks them.
    pub(crate) fn forget(&self, is_meant: impl Fn(&NodeId) -> bool) {
        self.fetched.lock().retain(|id, _| !is_meant(id));
    }
}

impl Shard {
    /// Waits until the read quorum has confirmed this term, in a round that begins after this call.
    pub(crate) async fn confirm(
        self: &Arc<Self>,
        request: &Request,
        term: u64,
    ) -> Result<(), Failure> {
        let view = self.membership.view();
        let required = self.placement(&view).required(self.live.limits().read_quorum);
        if required.is_met_by(1) {
            return Ok(());
        }
        if !required.is_met_by(
            1 + self
                .placement(&view)
                .other_owners()
                .filter(|id| self.rpc.is_reachable(&view, *id))
                .count(),
        ) {
            return Err(ClientError::NoPrimary.into());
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
        let view = self.membership.view();
        let required = self.placement(&view).required(self.live.limits().read_quorum);
        let up =
            self.placement(&view).other_owners().filter(|id| self.rpc.is_reachable(&view, *id));
        let mut nodes: FuturesUnordered<_> = up.map(|id| self.confirmed_by(id, term)).collect();
        let mut count = 1;
        while !required.is_met_by(count) {
            let Some(confirmed) = nodes.next().await else { return false };
            count += usize::from(confirmed.is_some());
        }
        true
    }

    async fn confirmed_by(self: &Arc<Self>, node: NodeId, term: u64) -> Option<()> {
        let pending =
            self.rpc.request(node, ports::Channel::Reads, ports::Request::Confirm(term))?;
        let Response::Confirmed(positions) = pending.await? else { return None };
        let since = Instant::now();
        while !self.has_commits(node, &positions, since.elapsed() > UNDER_WAY) {
            sleep(LOOK_EVERY).await;
        }
        Some(())
    }

    /// Whether this node has all that a node has. Begins to fetch it if it will not arrive by itself.
    fn has_commits(self: &Arc<Self>, peer: NodeId, positions: &Positions, is_late: bool) -> bool {
        let received = self.state.inbox.received();
        let mut all = self.state.confirmations.fetched.lock();
        let fetched = all.entry(peer).or_default();
        let (mut has_all, mut is_lost) = (true, is_late);
        for (node, wanted) in
            positions.iter().filter(|(_, it)| it.incarnation != self.rpc.incarnation)
        {
            let known = fetched
                .positions
                .get_mut(node)
                .filter(|known| known.incarnation == wanted.incarnation);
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
                let has_worked = this.pull_from(peer).await;
                if !has_worked {
                    sleep(UNDER_WAY).await;
                }
                if let Some(fetched) = this.state.confirmations.fetched.lock().get_mut(&peer) {
                    fetched.is_running = false;
                    fetched.positions.extend(positions.into_iter().filter(|_| has_worked));
                }
            });
        }
        has_all
    }

    /// What a node answers.
    pub(crate) fn confirm_for(&self, primary: Primary) -> Response {
        if self.role.view().counts_for != Some(primary) || !self.membership.view().has_joined() {
            return Response::Declined;
        }
        let own = (
            self.rpc.me,
            Position { incarnation: self.rpc.incarnation, number: self.state.outbox.last() },
        );
        let others =
            self.state.inbox.received().into_iter().map(|(id, received)| (id, received.last()));
        Response::Confirmed(others.chain([own]).collect())
    }
}
