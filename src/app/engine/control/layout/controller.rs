//! `Controller`: changes the layout, by itself and for operators.
//!
//! Every node has one, but only that of the leader acts. It asks the nodes for reports, lets [`Rebalancer`] decide, and commits
//! the result. The others forward what operators ask. With `copies: all` it sleeps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use futures_util::stream::FuturesUnordered;
use lally_domain::layout::{
    ClusterSnapshot, Layout, LayoutId, Move, NodeUse, Presence, Rebalancer, ShardId,
};
use lally_domain::{NodeId, NodeInfo, Phase};
use lally_ports::{
    Consensus, ConsensusError, LayoutApi, LayoutChange, LayoutError, LayoutStatus,
    NodeLayoutStatus, Service,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

use crate::control::joining::announcer::Announcer;
use crate::router::shards::Shards;

use super::voting::Voting;

/// How often the leader runs the rebalancer while partitions move. Otherwise `IDLE_INTERVAL` applies.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// How often the leader asks all nodes for reports, and checks the voters.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(2);

/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// How long a change waits for a leader. This is longer than an election takes.
const LEADER_TIMEOUT: Duration = Duration::from_secs(6);

/// How long a change may take in all.
const CHANGE_TIMEOUT: Duration = Duration::from_millis(9_500);

const NO_MAJORITY: &str = "no majority of the voters answers; bring them back, or run `lally layout recover` if they are lost for good";

pub(crate) struct Controller {
    shards: Arc<Shards>,
    announcer: Arc<Announcer>,
    consensus: Arc<dyn Consensus>,
    rebalancer: Mutex<Rebalancer>,
    /// Held from reading a layout until its successor is installed.
    changing: tokio::sync::Mutex<()>,
    wake_rebalancer: Notify,
    wake_voting: Notify,
    began: Instant,
}

/// A request to the leader. Other nodes respond with `None`, as does a leader that changed nothing and allows a
/// retry.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum LeaderRequest {
    IsLeader,
    Status,
    Change { change: LayoutChange, is_dry_run: bool },
}

type LeaderResponse = Option<Result<LayoutStatus, LayoutError>>;

impl Controller {
    pub(crate) fn new(
        shards: &Arc<Shards>,
        announcer: &Arc<Announcer>,
        consensus: &Arc<dyn Consensus>,
    ) -> Arc<Self> {
        Arc::new(Self {
            shards: Arc::clone(shards),
            announcer: Arc::clone(announcer),
            consensus: Arc::clone(consensus),
            rebalancer: Mutex::new(Rebalancer::new(shards.settings.replace_after)),
            changing: tokio::sync::Mutex::default(),
            wake_rebalancer: Notify::new(),
            wake_voting: Notify::new(),
            began: Instant::now(),
        })
    }

    /// Runs until the node stops.
    pub(crate) fn start(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        self.shards.serve(Service::Control, move |_, request| {
            let this = weak.upgrade();
            async move { this?.answer(request).await }
        });
        let (this, voting) =
            (Arc::clone(self), Voting::start(&self.consensus, &self.shards, self.random()));
        self.shards.root.tasks.spawn_loop(async move {
            let _voting = voting;
            this.wait_for_layout().await;
            join(this.run_voting(), this.run_rebalancer()).await;
        });
    }

    fn me(&self) -> NodeId {
        self.shards.root.rpc.me
    }

    /// A number that differs for each process.
    fn random(&self) -> u64 {
        let generation = self.shards.root.membership.view().me().generation;
        xxh3_64(
            [self.shards.settings.random_seed, self.me().as_u64(), generation]
                .map(u64::to_le_bytes)
                .as_flattened(),
        )
    }

    /// Returns once the cluster is partitioned. The founder creates the first layout.
    async fn wait_for_layout(&self) {
        let (root, copies) = (&self.shards.root, self.shards.settings.copies);
        let mut joined_at = None;
        while copies > 0 && !root.membership.is_partitioned() {
            if root.membership.is_founder() {
                let _turn = self.changing.lock().await;
                let mut first = Layout::default();
                first.copies = copies;
                if !root.membership.is_partitioned() && self.found(first).await.is_ok() {
                    break;
                }
            } else if root.membership.view().has_joined()
                && joined_at.get_or_insert_with(Instant::now).elapsed() > LEADER_TIMEOUT
            {
                break;
            }
            sleep(BUSY_INTERVAL).await;
        }
        let actual = self.shards.layout().copies;
        if copies > 0 && copies != actual {
            let cluster = if actual == 0 { "all".to_owned() } else { actual.to_string() };
            tracing::warn!(
                setting = copies,
                cluster,
                "the setting `copies` only applies to a new cluster; use `lally layout copies`"
            );
        }
        loop {
            let changed = self.shards.changed.notified();
            if root.membership.is_partitioned() {
                return;
            }
            changed.await;
        }
    }

    /// Begins the first or the next era, with this node as its only voter.
    async fn found(&self, mut layout: Layout) -> Result<(), LayoutError> {
        layout.id = layout.id.next_era(self.random());
        let (LayoutId { version, .. }, copies) = (layout.id, layout.copies);
        if !self.consensus.found(layout.clone()).await || !self.shards.install(layout).await {
            return Err(LayoutError::Unavailable(format!(
                "node {} cannot save the layout; the change may still take effect; check its disk",
                self.me()
            )));
        }
        tracing::info!(version, copies, "layout founded");
        self.shards.tell_layout();
        self.consensus.tick().await;
        Ok(())
    }

    async fn run_voting(&self) {
        let mut checked = Instant::now();
        loop {
            self.consensus.tick().await;
            if self.consensus.is_leader() {
                let present = self.consensus.voters();
                let wanted =
                    self.rebalancer.lock().voters(&self.shards.layout(), &present, self.me());
                if wanted != present || checked.elapsed() >= SNAPSHOT_INTERVAL {
                    self.consensus.set_voters(&wanted).await;
                    checked = Instant::now();
                }
            }
            timeout(IDLE_INTERVAL, self.wake_voting.notified()).await.ok();
        }
    }

    async fn run_rebalancer(&self) {
        let (mut snapshot, mut taken, mut led) =
            (ClusterSnapshot::default(), Instant::now(), None::<Instant>);
        loop {
            let mut pause = IDLE_INTERVAL;
            if self.consensus.is_leader() {
                if led.is_none() {
                    tracing::info!("this node is now the layout leader");
                }
                if taken.elapsed() >= SNAPSHOT_INTERVAL {
                    (snapshot, taken) = (ClusterSnapshot::default(), Instant::now());
                }
                if self.rebalance(&mut snapshot).await {
                    pause = BUSY_INTERVAL;
                }
                led = Some(Instant::now());
            } else if led.take_if(|at| at.elapsed() > SNAPSHOT_INTERVAL).is_some() {
                *self.rebalancer.lock() = Rebalancer::new(self.shards.settings.replace_after);
            }
            timeout(pause, self.wake_rebalancer.notified()).await.ok();
        }
    }

    /// Runs the rebalancer once and commits its decision. Returns whether partitions are moving.
    async fn rebalance(&self, snapshot: &mut ClusterSnapshot) -> bool {
        let involved = snapshot.involved(&self.shards.layout());
        snapshot.reports.retain(|id, _| !involved.contains(id));
        self.complete(snapshot).await;
        let _turn = self.changing.lock().await;
        let layout = self.latest().await;
        if !layout.is_partitioned() {
            return false;
        }
        let decision = self.rebalancer.lock().decide(&layout, snapshot, self.began.elapsed());
        if let Some(next) = decision.layout
            && let Err(error) = self.commit(&layout, next).await
        {
            tracing::debug!(%error, "layout not changed");
            return false;
        }
        for id in decision.forget {
            self.announcer.forget(id).await.ok();
        }
        !self.shards.layout().moves().is_empty()
    }

    /// Updates the node states in a cluster snapshot, and fetches its missing reports.
    async fn complete(&self, snapshot: &mut ClusterSnapshot) {
        let (view, reachable) = (self.shards.root.membership.view(), self.reachable());
        let presence = |node: &NodeInfo| match node.phase {
            Phase::Left if node.is_forgotten() => Presence::Forgotten,
            Phase::Left => Presence::Left,
            _ if !reachable.contains(&node.id) => Presence::Down,
            Phase::Joining => Presence::Joining,
            Phase::Joined => Presence::Up,
        };
        snapshot.nodes = view.records().map(|it| (it.id, presence(it))).collect();
        snapshot.reports.retain(|id, _| reachable.contains(id));
        let version = self.shards.layout().id.version;
        let ask = |id| async move {
            Some((id, self.shards.call(id, Service::Report, &version, TIMEOUT).await?))
        };
        let calls: Vec<_> = reachable
            .into_iter()
            .filter(|id| !snapshot.reports.contains_key(id))
            .map(ask)
            .collect();
        for (id, report) in join_all(calls).await.into_iter().flatten() {
            snapshot.reports.insert(id, report);
        }
    }

    async fn take_snapshot(&self) -> ClusterSnapshot {
        let mut snapshot = ClusterSnapshot::default();
        self.complete(&mut snapshot).await;
        snapshot
    }

    fn reachable(&self) -> BTreeSet<NodeId> {
        self.shards.reachable().into_iter().chain([self.me()]).collect()
    }

    /// Installs and returns the latest committed layout, even if an earlier leader or a timed-out call committed it.
    async fn latest(&self) -> Arc<Layout> {
        if let Some(layout) = self.consensus.committed() {
            self.shards.install(layout).await;
            self.shards.tell_layout();
        }
        self.shards.layout()
    }

    async fn commit(&self, before: &Layout, next: Layout) -> Result<(), ConsensusError> {
        self.consensus.commit(next.clone()).await?;
        self.latest().await;
        for (id, node) in next.nodes.iter().filter(|(id, it)| before.nodes.get(id) != Some(it)) {
            tracing::info!(peer = %id, state = ?node.state, zone = node.zone, weight = node.weight, "node changed in the layout");
            self.wake_voting.notify_one();
        }
        match (before.moves(), next.moves()) {
            ([], [_, ..]) => tracing::info!(version = next.id.version, "moves began"),
            ([_, ..], []) => tracing::info!(version = next.id.version, "moves ended"),
            _ => {}
        }
        Ok(())
    }

    /// With `copies: all`, the primary stands in for the leader. So two operators cannot found two layouts.
    fn is_leader(&self) -> bool {
        if self.shards.root.membership.is_partitioned() {
            self.consensus.is_leader()
        } else {
            self.shards.primary_of(ShardId::EVERYONE) == Some(self.me())
        }
    }

    async fn find_leader(&self) -> Option<NodeId> {
        if self.is_leader() {
            return Some(self.me());
        }
        let ask = |id| async move {
            self.ask(id, LeaderRequest::IsLeader, TIMEOUT).await.map(|it| it.and(Ok(id)))
        };
        let mut answers: FuturesUnordered<_> =
            self.shards.reachable().into_iter().map(ask).collect();
        loop {
            if let Some(Ok(id)) = answers.next().await? {
                return Some(id);
            }
        }
    }

    async fn ask(&self, node: NodeId, request: LeaderRequest, timeout: Duration) -> LeaderResponse {
        self.shards
            .call(node, Service::Control, &request, timeout)
            .await
            .unwrap_or_else(|| Some(Err(unconfirmed())))
    }

    async fn answer(&self, request: LeaderRequest) -> LeaderResponse {
        match request {
            _ if !self.is_leader() => None,
            LeaderRequest::IsLeader => Some(Ok(LayoutStatus::default())),
            LeaderRequest::Status => Some(Ok(self.own_status().await)),
            LeaderRequest::Change { change, is_dry_run } => {
                let founds = !is_dry_run && !self.shards.root.membership.is_partitioned();
                let answer = self.make_change(change, is_dry_run).await.transpose();
                if founds && matches!(answer, Some(Ok(_))) {
                    timeout(2 * TIMEOUT, self.wait_for_voters()).await.ok();
                }
                answer
            }
        }
    }

    /// Waits for a second voter. Until then, a new layout depends on the disk of this node alone.
    async fn wait_for_voters(&self) {
        while self.shards.layout().nodes.len() > 2 && self.consensus.voters().len() < 2 {
            self.wake_voting.notify_one();
            sleep(BUSY_INTERVAL).await;
        }
        // So that the change of the voters is committed.
        sleep(BUSY_INTERVAL).await;
    }

    async fn make_change(
        &self,
        change: LayoutChange,
        is_dry_run: bool,
    ) -> Result<Option<LayoutStatus>, LayoutError> {
        let snapshot = self.take_snapshot().await;
        let Ok(_turn) = timeout(TIMEOUT, self.changing.lock()).await else { return Ok(None) };
        let layout = self.latest().await;
        let is_behind = snapshot.reports.values().any(|it| it.version > layout.id.version);
        if is_behind || !self.is_leader() {
            return Ok(None);
        }
        let limits = self.shards.root.live.limits();
        for quorum in [limits.read_quorum, limits.write_quorum] {
            if let LayoutChange::Copies(copies @ 1..) = change
                && !quorum.among(copies).is_met_by(copies)
            {
                return Err(LayoutError::Refused(format!(
                    "a quorum of {quorum} needs more than {copies} copies; lower read_quorum and write_quorum first"
                )));
            }
        }
        let next = changed(&layout, change, &snapshot).map_err(LayoutError::Refused)?;
        if is_dry_run {
            return Ok(Some(self.describe(next, &snapshot)));
        }
        if layout.is_partitioned() {
            match self.commit(&layout, next).await {
                Ok(()) => {}
                Err(ConsensusError::Rejected) => return Ok(None),
                Err(ConsensusError::TimedOut) => return Err(unconfirmed()),
            }
        } else {
            self.found(next).await?;
        }
        tracing::info!(?change, "layout changed by an operator");
        if change == LayoutChange::Apply {
            self.rebalancer.lock().stop_gathering();
        } else if matches!(change, LayoutChange::Remove(_) | LayoutChange::Add(_)) {
            self.rebalancer.lock().start_gathering(self.began.elapsed());
        }
        self.wake_rebalancer.notify_one();
        Ok(Some(self.describe(Layout::clone(&self.shards.layout()), &snapshot)))
    }

    async fn forward(
        &self,
        change: LayoutChange,
        is_dry_run: bool,
    ) -> Result<LayoutStatus, LayoutError> {
        let began = Instant::now();
        while began.elapsed() < LEADER_TIMEOUT {
            if let Some(leader) = self.find_leader().await
                && let Some(result) = self
                    .ask(leader, LeaderRequest::Change { change, is_dry_run }, CHANGE_TIMEOUT)
                    .await
            {
                if let (Ok(status), false) = (&result, is_dry_run) {
                    self.shards.catch_up_layout(leader, status.layout.id.version).await;
                }
                return result;
            }
            sleep(IDLE_INTERVAL / 2).await;
        }
        let is_partitioned = self.shards.root.membership.is_partitioned();
        let why = if is_partitioned {
            NO_MAJORITY
        } else {
            "no primary answers; check the cluster with `lally cluster`"
        };
        Err(LayoutError::Unavailable(format!("nothing was changed: {why}")))
    }

    async fn recover(&self, is_dry_run: bool) -> Result<LayoutStatus, LayoutError> {
        let _turn = self.changing.lock().await;
        self.latest().await;
        let snapshot = self.take_snapshot().await;
        if let Some((version, id)) = snapshot.reports.iter().map(|(id, it)| (it.version, *id)).max()
            && !self.shards.catch_up_layout(id, version).await
        {
            return Err(LayoutError::Unavailable(format!(
                "nothing was changed: cannot fetch the layout of node {id}; try again"
            )));
        }
        if self.consensus.has_majority(&self.reachable()).await {
            return Err(LayoutError::Refused(
                "a majority of the voters answers, so there is nothing to recover".into(),
            ));
        }
        if !is_dry_run {
            self.found(Layout::clone(&self.shards.layout())).await?;
        }
        Ok(self.describe(Layout::clone(&self.shards.layout()), &snapshot))
    }

    async fn own_status(&self) -> LayoutStatus {
        // Read the layout first, so that the reports include the unowned entries that it causes.
        let layout = Layout::clone(&self.shards.layout());
        self.describe(layout, &self.take_snapshot().await)
    }

    /// Builds the layout status as the leader reports it.
    fn describe(&self, layout: Layout, snapshot: &ClusterSnapshot) -> LayoutStatus {
        let (mut rebalancer, voters) = (self.rebalancer.lock().clone(), self.consensus.voters());
        let decision = layout
            .is_partitioned()
            .then(|| rebalancer.decide(&layout, snapshot, self.began.elapsed()));
        let (to_move, waits_for) =
            decision.map(|it| (it.to_move, it.waits_for)).unwrap_or_default();
        // A removed node must not be stopped while it votes.
        let needs_other_voters =
            to_move == 0 && rebalancer.voters(&layout, &voters, self.me()) != voters;
        let waits_for =
            waits_for.or_else(|| needs_other_voters.then(|| "the voters are changing".into()));
        let node = |id| NodeLayoutStatus {
            id,
            is_voter: voters.contains(&id),
            planned: rebalancer.plan().map_or_else(
                || layout.held_by(id).len(),
                |it| it.shares.get(&id).copied().unwrap_or_default(),
            ),
            report: snapshot.reports.get(&id).cloned(),
        };
        let ids: BTreeSet<_> = layout.nodes.keys().copied().chain(snapshot.everyone()).collect();
        let wait = |it: &Move| {
            snapshot
                .check_move(&layout, it)
                .err()
                .unwrap_or_else(|| "the voters have to confirm its next step".into())
        };
        LayoutStatus {
            leader: self.shards.root.membership.is_partitioned().then(|| self.me()),
            nodes: ids.into_iter().map(node).collect(),
            to_move,
            moves: layout.moves().iter().map(|it| (it.id, wait(it))).collect(),
            waits_for,
            layout,
        }
    }
}

#[async_trait]
impl LayoutApi for Controller {
    async fn status(&self) -> LayoutStatus {
        if !self.shards.root.membership.is_partitioned() {
            // The cluster may have a layout that this node has yet to fetch.
            let is_joining = !self.shards.root.membership.view().has_joined();
            let status = self.own_status().await;
            let is_behind =
                status.nodes.iter().filter_map(|it| it.report.as_ref()).any(|it| it.version > 0);
            if !is_behind {
                let waits_for = is_joining.then(|| "this node is still joining".into());
                return LayoutStatus { waits_for, ..status };
            }
        }
        if let Some(leader) = self.find_leader().await
            && let Some(Ok(status)) = self.ask(leader, LeaderRequest::Status, 3 * TIMEOUT).await
        {
            return status;
        }
        let (status, has_majority) =
            join(self.own_status(), self.consensus.has_majority(&self.reachable())).await;
        let why = if has_majority { "the voters are electing a leader" } else { NO_MAJORITY };
        LayoutStatus { leader: None, waits_for: Some(why.into()), ..status }
    }

    async fn change(
        &self,
        change: LayoutChange,
        is_dry_run: bool,
    ) -> Result<LayoutStatus, LayoutError> {
        let result =
            if change == LayoutChange::Recover && self.shards.root.membership.is_partitioned() {
                timeout(CHANGE_TIMEOUT, self.recover(is_dry_run)).await
            } else {
                timeout(CHANGE_TIMEOUT, self.forward(change, is_dry_run)).await
            };
        result.unwrap_or_else(|_| Err(unconfirmed()))
    }
}

/// Applies an operator's change to a layout. Returns the next layout, or why the change is rejected.
fn changed(
    layout: &Layout,
    change: LayoutChange,
    snapshot: &ClusterSnapshot,
) -> Result<Layout, String> {
    let mut next = layout.successor();
    snapshot.admit(&mut next);
    let unknown = |id| format!("node {id} is not in the layout; `lally layout` lists the nodes");
    match change {
        LayoutChange::Copies(0) => {
            return Err("copies must be at least 1; a cluster cannot go back to `all`".into());
        }
        LayoutChange::Copies(copies) => {
            for id in snapshot.everyone().into_iter().filter(|_| !layout.is_partitioned()) {
                snapshot.check_up(id).map_err(|why| {
                    format!("all nodes must be up, but {why}; wait for it, or forget it")
                })?;
            }
            next.copies = copies;
            snapshot.check_capacity(&next)?;
        }
        _ if !layout.is_partitioned() => {
            return Err("every node holds every key (`copies: all`); partition the cluster with `lally layout copies 3` first".into());
        }
        LayoutChange::Apply | LayoutChange::Pause => next.is_paused = change == LayoutChange::Pause,
        LayoutChange::Remove(id) => {
            let node = next.nodes.get_mut(&id).ok_or_else(|| unknown(id))?;
            if matches!(node.state, NodeUse::Active | NodeUse::Replaced) {
                node.state = NodeUse::Removed;
                snapshot
                    .check_capacity(&next)
                    .map_err(|why| format!("removing node {id} would leave {why}"))?;
            }
        }
        LayoutChange::Add(id) => {
            let node = next.nodes.get_mut(&id).ok_or_else(|| unknown(id))?;
            if node.state == NodeUse::Removed {
                node.state = NodeUse::Active;
            }
        }
        LayoutChange::Recover => {
            return Err("the layout has a leader, so there is nothing to recover".into());
        }
    }
    Ok(next)
}

fn unconfirmed() -> LayoutError {
    LayoutError::Unavailable("the change was not confirmed in time, but may still take effect; check with `lally layout`".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_domain::layout::{NodeReport, PartitionSet};

    #[test]
    fn invalid_change_is_rejected_with_reason() {
        use LayoutChange::{Add, Copies, Pause, Remove};
        let [a, b, unknown] = [1, 2, 3].map(NodeId::new);
        let report =
            NodeReport { max_memory: 100 << 20, live_bytes: 60 << 20, ..NodeReport::default() };
        let mut snapshot = ClusterSnapshot {
            nodes: [a, b].map(|id| (id, Presence::Up)).into(),
            reports: [a, b].map(|id| (id, report.clone())).into(),
        };
        let all = Layout::default();
        let [mut one, two] = [1, 2].map(|it| changed(&all, Copies(it), &snapshot).unwrap());
        for (skip, owner) in [(0, a), (2_048, b)] {
            let id = one
                .begin_move(PartitionSet::all().iter().skip(skip).take(2_048).collect(), &[owner])
                .unwrap();
            one.switch_move(id);
            one.end_move(id);
        }
        for (layout, change, reason) in [
            (&all, Pause, "`copies: all`"),
            (&all, Copies(3), "fewer nodes (2) than copies (3)"),
            (&two, Copies(usize::MAX), "fewer nodes"),
            (&two, Copies(0), "at least 1"),
            (&two, Remove(a), "fewer nodes (1) than copies (2)"),
            (&two, Remove(unknown), "not in the layout"),
            (&two, Add(unknown), "not in the layout"),
            (&one, Remove(a), "about 120 MiB"),
            (&one, Copies(2), "too little memory"),
        ] {
            let error = changed(layout, change, &snapshot).unwrap_err();
            assert!(error.contains(reason), "{change:?}: {error}");
        }
        snapshot.nodes.insert(b, Presence::Down);
        assert!(changed(&all, Copies(1), &snapshot).unwrap_err().contains("all nodes must be up"));
    }
}
