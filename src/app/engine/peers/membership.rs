//! `Membership`: the node's view of its cluster, shared by all parts of the node.
//!
//! Readers take a snapshot without waiting. Changes are made on a copy, one at a time. Code that must act on
//! changed records, for example to save or spread them, waits on [`Membership::changes`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use lally_domain::layout::{Layout, Ownership, ShardId};
use lally_domain::{
    CannotForget, ClusterRelation, ClusterView, Completeness, Forgotten, Key, Liveness,
    MemoryLimit, NodeId, NodeInfo, Phase, RecordChange, Start, Timestamp,
};
use lally_ports::{
    Announcement, HandshakeError, LayoutMetadata, MetadataError, MetadataStore, NodeMetadata,
    ProtocolRange,
};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::storage::fence::GcWatermark;

use super::announcement_result::AnnouncementResult;
use super::peer_state::PeerStates;

/// The release that this node runs.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(crate) struct Membership {
    cluster: String,
    view: ArcSwap<ClusterView>,
    /// Held during a change, so that no change is lost.
    changing: Mutex<()>,
    /// Held while the view is saved.
    saving: tokio::sync::Mutex<()>,
    /// Counts changes of records, not of liveness.
    /// One for each receiver: a `watch` wakes several in random order, and a simulation must be repeatable.
    changes: Mutex<Vec<watch::Sender<u64>>>,
    /// Counts how often this node had to join again while it was running.
    rejoins: watch::Sender<u64>,
    /// The phase that is saved for this node while it has not joined.
    saved_phase_until_joined: Mutex<Option<Phase>>,
    /// The GC watermark of this node.
    gc_watermark: Arc<GcWatermark>,
    /// Whether the node announces its GC watermark. It does not before it knows in which cluster it is.
    announces_gc_watermark: AtomicBool,
    /// Whether this node's data may contain database tombstones or settings from a different cluster.
    is_from_other_cluster: AtomicBool,
    /// The `max_memory` that this node announces, or 0.
    limit: AtomicU64,
    /// What the others announced last, besides records.
    peer_states: PeerStates,
    /// Since when this node knows that others have a later GC watermark.
    behind_since: Mutex<Option<Instant>>,
    /// Whether this node may be missing writes that were acknowledged while it was away.
    completeness: Mutex<Completeness>,
    /// The term that is saved in the node metadata.
    term: AtomicU64,
    ownership: ArcSwap<Ownership>,
    /// The layout state that is saved in the node metadata. A layout is used only after it is saved.
    to_save: Mutex<LayoutMetadata>,
    /// A node that has a later layout, and its version.
    later_layout: watch::Sender<Option<(NodeId, u64)>>,
    is_founder: AtomicBool,
    is_old_copy: AtomicBool,
    /// The last generation in which this node had no unowned entries.
    without_unowned: Mutex<Option<u64>>,
}

impl Membership {
    /// The view of a node that announces itself as `me`, with what it remembers.
    pub(crate) fn new(
        cluster: &str,
        me: NodeInfo,
        remembered: &NodeMetadata,
        start: Start,
        gc_watermark: Arc<GcWatermark>,
    ) -> Self {
        let mut view = ClusterView::restored(me, remembered.nodes.clone());
        view.restore_replacements(&remembered.replacements);
        let mut completeness = Completeness::default();
        completeness.update(&view);
        Self {
            cluster: cluster.to_owned(),
            view: ArcSwap::from_pointee(view),
            changing: Mutex::new(()),
            saving: tokio::sync::Mutex::new(()),
            changes: Mutex::default(),
            rejoins: watch::Sender::new(0),
            saved_phase_until_joined: Mutex::new(start.saved_phase_until_joined()),
            gc_watermark,
            announces_gc_watermark: AtomicBool::new(start.first_phase() == Phase::Joined),
            is_from_other_cluster: AtomicBool::new(start == Start::Join),
            limit: AtomicU64::new(0),
            peer_states: PeerStates::default(),
            behind_since: Mutex::default(),
            completeness: Mutex::new(completeness),
            term: AtomicU64::new(remembered.term),
            ownership: ArcSwap::from_pointee(Ownership::new(
                remembered.id,
                Arc::clone(&remembered.layout.layout),
                BTreeSet::new(),
            )),
            to_save: Mutex::new(remembered.layout.clone()),
            later_layout: watch::Sender::new(None),
            is_founder: AtomicBool::new(false),
            is_old_copy: AtomicBool::new(false),
            without_unowned: Mutex::default(),
        }
    }

    pub(crate) fn view(&self) -> Arc<ClusterView> {
        self.view.load_full()
    }

    pub(crate) fn ownership(&self) -> Guard<Arc<Ownership>> {
        self.ownership.load()
    }

    pub(crate) fn set_ownership(&self, ownership: Ownership) {
        self.ownership.store(Arc::new(ownership));
    }

    pub(crate) fn layout(&self) -> Arc<Layout> {
        Arc::clone(self.ownership().layout())
    }

    pub(crate) fn is_partitioned(&self) -> bool {
        self.ownership().layout().is_partitioned()
    }

    /// Whether this node owns and serves a key.
    pub(crate) fn serves(&self, key: &Key) -> bool {
        self.ownership().epoch_of(key).is_some()
    }

    /// Sets the layout that later saves of the metadata contain.
    pub(crate) fn note_layout(&self, layout: &Arc<Layout>) {
        let mut saved = self.to_save.lock();
        saved.terms.retain(|id, _| layout.shards().contains_key(id));
        saved.layout = Arc::clone(layout);
    }

    /// Records that a peer has this layout version, so that a later layout is fetched.
    pub(crate) fn note_layout_of(&self, node: NodeId, version: u64) {
        if version > 0 && version > self.ownership().layout().id.version {
            self.later_layout.send_replace(Some((node, version)));
        }
    }

    /// Subscribes to reports of peers that have a later layout.
    pub(crate) fn later_layouts(&self) -> watch::Receiver<Option<(NodeId, u64)>> {
        self.later_layout.subscribe()
    }

    /// The state of this node as a voter.
    pub(crate) fn consensus(&self) -> Bytes {
        self.to_save.lock().consensus.clone()
    }

    /// Sets the consensus state that later saves of the metadata contain.
    pub(crate) fn set_consensus(&self, state: Bytes) {
        self.to_save.lock().consensus = state;
    }

    /// Whether this process has founded the cluster.
    pub(crate) fn is_founder(&self) -> bool {
        self.is_founder.load(Ordering::Acquire)
    }

    pub(crate) fn set_founder(&self, is_founder: bool) {
        self.is_founder.store(is_founder, Ordering::Release);
    }

    /// Whether others have known a later generation of this node than its disk did.
    pub(crate) fn is_old_copy(&self) -> bool {
        self.is_old_copy.load(Ordering::Acquire)
    }

    /// Whether this node may have unowned entries from a time when the cluster continued without it.
    pub(crate) fn may_have_old_unowned(&self) -> bool {
        *self.without_unowned.lock() != Some(self.view().me().generation)
    }

    pub(crate) fn note_no_unowned(&self, generation: u64) {
        *self.without_unowned.lock() = Some(generation);
    }

    /// The id of this node.
    pub(crate) fn me(&self) -> NodeId {
        self.view.load().me().id
    }

    /// Checks that this node has joined, and so counts for quorums.
    ///
    /// # Errors
    /// Why clients must wait.
    pub(crate) fn check_joined(&self) -> Result<(), String> {
        match self.view.load().me().phase {
            Phase::Joined => Ok(()),
            Phase::Joining => Err("rejoining the cluster".into()),
            Phase::Left => Err("leaving the cluster".into()),
        }
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Receives a new number whenever records have changed.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        let (sender, receiver) = watch::channel(0);
        let mut changes = self.changes.lock();
        changes.retain(|it| !it.is_closed());
        changes.push(sender);
        receiver
    }

    /// What this node announces to another one: itself and what it knows.
    pub(crate) fn announcement(&self) -> Announcement {
        let view = self.view.load();
        Announcement {
            cluster: self.cluster.clone(),
            protocol: ProtocolRange::OURS,
            sender: view.me().clone(),
            nodes: view.others().map(|(node, _)| node.clone()).collect(),
            version: VERSION.to_owned(),
            called: String::new(),
            gc_watermark: if self.announces_gc_watermark.load(Ordering::Acquire) {
                self.gc_watermark.get()
            } else {
                Timestamp::ZERO
            },
            is_complete: self.is_complete(),
            max_memory: self.limit.load(Ordering::Relaxed),
            layout: self.layout().id,
        }
    }

    /// Announces this `max_memory` from now on.
    pub(crate) fn announce_limit(&self, limit: MemoryLimit) {
        let bytes = limit.as_bytes().unwrap_or_default();
        if self.limit.swap(bytes, Ordering::Relaxed) != bytes {
            self.reannounce();
        }
    }

    /// Whether this node may have database tombstones or settings of another cluster. Then it must not send its data.
    pub(crate) fn is_from_other_cluster(&self) -> bool {
        self.is_from_other_cluster.load(Ordering::Acquire)
    }

    pub(crate) fn set_from_other_cluster(&self, is_from_other: bool) {
        self.is_from_other_cluster.store(is_from_other, Ordering::Release);
    }

    /// Starts announcing this node's GC watermark, now that the node is in the cluster that certified it. Does
    /// nothing if the node had to rejoin since it announced itself in this generation.
    pub(crate) fn start_announcing_gc_watermark(&self, generation: u64) {
        let _unchanged = self.changing.lock();
        if self.view.load().me().generation == generation {
            self.announces_gc_watermark.store(true, Ordering::Release);
        }
    }

    /// Checks whether the sender of an announcement belongs to this cluster.
    pub(crate) fn check_sender(&self, announcement: &Announcement) -> Result<(), HandshakeError> {
        if announcement.cluster != self.cluster {
            let (ours, theirs) = (self.cluster.clone(), announcement.cluster.clone());
            return Err(HandshakeError::WrongCluster { ours, theirs });
        }
        if !announcement.protocol.overlaps(ProtocolRange::OURS) {
            let (ours, theirs) = (ProtocolRange::OURS, announcement.protocol);
            return Err(HandshakeError::WrongProtocol { ours, theirs });
        }
        let (view, sender) = (self.view.load(), &announcement.sender);
        match (sender.id == view.me().id, sender.grpc_addr == view.me().grpc_addr) {
            (true, true) => Err(HandshakeError::Myself),
            (true, false) => Err(HandshakeError::SameIdentity { addr: sender.grpc_addr.clone() }),
            (false, true) => Err(HandshakeError::SameAddress { addr: sender.grpc_addr.clone() }),
            (false, false) => Ok(()),
        }
    }

    /// Handles what a checked sender announces about itself and others. `dialled` is the address at which it
    /// was found, if this node made the call.
    pub(crate) fn merge_announcement(
        &self,
        announcement: Announcement,
        dialled: Option<&str>,
    ) -> AnnouncementResult {
        let mut taken = AnnouncementResult::default();
        let (sender, layout) = (announcement.sender.id, announcement.layout);
        self.change_records(|view| {
            taken.meeting = Some(view.meet(&announcement.sender, &announcement.nodes));
            match taken.meeting {
                // The sender hears of this cluster in the answer or in the call, and asks to join.
                Some(ClusterRelation::AwaitTheirs) => return false,
                Some(ClusterRelation::JoinTheirs) => {
                    self.set_from_other_cluster(true);
                    self.peer_states.abandon(view.others().map(|(node, _)| node.id));
                    self.join_again(view, view.me().generation);
                }
                _ => {}
            }
            if view.liveness(sender) != Liveness::Alive {
                taken.returned = Some(sender);
            }
            let mut changed = taken.meeting == Some(ClusterRelation::JoinTheirs);
            // It may be starting, and wait for a call. Others may have reported it before.
            changed |= taken.returned.is_some();
            let is_known = view.get(sender).is_some();
            let ahead = self.peer_states.note(&announcement, is_known) > self.gc_watermark.get();
            // A node that was up all the time is about to be asked. One that was away was not.
            // And a joining sender that knows more waits for this node. The failure detector may have noticed the
            // return before this announcement.
            let was_away = self.peer_states.regain_contact(sender)
                || taken.returned.is_some()
                || announcement.sender.phase == Phase::Joining;
            if ahead && was_away && view.me().phase == Phase::Joined {
                self.join_again(view, view.me().generation);
                (taken.later_gc_watermark_seen, changed) = (true, true);
            }
            if dialled == Some(announcement.sender.grpc_addr.as_str()) {
                taken.replaced = view.replace_by(&announcement.sender);
                changed |= !taken.replaced.is_empty();
            }
            let stating = announcement.sender.clone();
            for record in announcement.nodes.into_iter().chain([announcement.sender]) {
                if view.is_unconfirmed(&stating, &record) {
                    self.peer_states.note_unconfirmed_addr(record.grpc_addr);
                    continue;
                }
                let before = view.get(record.id).map(|known| known.grpc_addr.clone());
                let change = if record.id == sender {
                    view.merge_announced(record.clone())
                } else {
                    view.merge(record.clone())
                };
                changed |= change != RecordChange::Nothing;
                match change {
                    RecordChange::Nothing => {}
                    RecordChange::Advanced => taken.advanced.push(record),
                    RecordChange::Appeared => {
                        // The node that has the old address now must hear of this. It may be a
                        // copy of that node.
                        if let Some(addr) = before.filter(|addr| *addr != record.grpc_addr) {
                            self.peer_states.note_unconfirmed_addr(addr);
                        }
                        taken.appeared.push(record);
                    }
                    RecordChange::LaterPhaseSeen { generation } => {
                        view.rise_above(generation);
                        taken.later_phase_seen = true;
                    }
                    RecordChange::LaterGenerationSeen { generation } => {
                        self.join_again(view, generation);
                        taken.later_generation_seen = true;
                        self.is_old_copy.store(true, Ordering::Release);
                    }
                }
            }
            let departed = view.settle_departures();
            changed |= !departed.is_empty();
            taken.advanced.extend(departed);
            changed
        });
        self.note_layout_of(sender, layout.version);
        taken
    }

    /// Makes this node rejoin, with a generation above `generation`. Until it has joined, it does not count for
    /// quorums.
    fn join_again(&self, view: &mut ClusterView, generation: u64) {
        self.announces_gc_watermark.store(false, Ordering::Release);
        self.completeness.lock().restart();
        self.set_founder(false);
        view.rise_above(generation);
        view.enter(Phase::Joining);
        self.keep_until_joined(Some(Phase::Joining));
        self.rejoins.send_modify(|count| *count += 1);
    }

    pub(crate) const fn peer_states(&self) -> &PeerStates {
        &self.peer_states
    }

    pub(crate) fn gc_watermark(&self) -> Timestamp {
        self.gc_watermark.get()
    }

    /// Makes this node join again if nodes that are up have had a later GC watermark for longer than `timeout`.
    /// Returns whether it does.
    pub(crate) fn rejoin_if_behind(&self, timeout: Duration) -> bool {
        let (view, mine) = (self.view(), self.gc_watermark.get());
        let up = view.peers().filter(|m| m.phase == Phase::Joined);
        let mut up = up.filter(|m| view.liveness(m.id) == Liveness::Alive);
        let behind = view.me().phase == Phase::Joined
            && up.any(|m| self.peer_states.gc_watermark_of(m.id) > mine);
        let mut since = self.behind_since.lock();
        let too_long = behind && since.get_or_insert_with(Instant::now).elapsed() >= timeout;
        if too_long || !behind {
            *since = None;
        }
        drop(since);
        if too_long {
            self.change_records(|view| {
                self.join_again(view, view.me().generation);
                true
            });
        }
        too_long
    }

    /// Records that this node now has all the data of a peer.
    pub(crate) fn note_compared(&self, node: NodeId) {
        let is_node_complete = self.peer_states().is_complete(node);
        if self.completeness.lock().note_compared(node, is_node_complete, &self.view()) {
            self.reannounce();
        }
    }

    /// Whether this node has every write that was acknowledged while it was away.
    pub(crate) fn is_complete(&self) -> bool {
        self.completeness.lock().is_complete()
    }

    /// The peers that may have writes that this node is missing.
    pub(crate) fn uncompared(&self) -> Vec<NodeId> {
        self.completeness.lock().missing(&self.view()).collect()
    }

    /// Announces this node to all peers, because something other than its record has changed.
    pub(crate) fn reannounce(&self) {
        self.changes.lock().iter().for_each(|it| it.send_modify(|count| *count += 1));
    }

    /// Receives a new number whenever this node has to join again.
    pub(crate) fn rejoins(&self) -> watch::Receiver<u64> {
        self.rejoins.subscribe()
    }

    /// Marks this node as joined in this generation. Returns `false` if it needed a new generation meanwhile. It then
    /// has to compare its data once more.
    pub(crate) fn finish_joining(&self, generation: u64) -> bool {
        let mut done = false;
        self.change_records(|view| {
            done = view.me().generation == generation && view.me().phase != Phase::Left;
            if done {
                view.enter(Phase::Joined);
                self.peer_states.abandon([]);
                self.keep_until_joined(None);
            }
            done
        });
        done
    }

    /// Removes a node that is down and will not come back.
    pub(crate) fn forget(&self, id: NodeId) -> Result<Forgotten, CannotForget> {
        let mut outcome = Err(CannotForget::Unknown(id));
        self.change_records(|view| {
            outcome = view.forget(id);
            matches!(outcome, Ok(Forgotten::Now(_)))
        });
        outcome
    }

    /// Marks this node as having left. If it had not joined yet, it has to join when it is back, whatever it
    /// announces now.
    pub(crate) fn leave(&self) {
        self.change_records(|view| {
            view.enter(Phase::Left);
            true
        });
    }

    fn keep_until_joined(&self, phase: Option<Phase>) {
        *self.saved_phase_until_joined.lock() = phase;
    }

    /// Records a report of the failure detector. Returns whether the liveness changed.
    pub(crate) fn set_liveness(&self, id: NodeId, generation: u64, liveness: Liveness) -> bool {
        let mut news = false;
        self.change_records(|view| {
            news = view.set_liveness(id, generation, liveness);
            if news && liveness == Liveness::Down {
                self.peer_states.lose_contact(id);
            }
            false
        });
        news
    }

    /// Sets the term of a shard that later saves of the metadata contain.
    pub(crate) fn note_term(&self, shard: ShardId, term: u64) {
        if shard == ShardId::EVERYONE {
            self.term.fetch_max(term, Ordering::SeqCst);
        } else {
            self.to_save.lock().terms.insert(shard, term);
        }
    }

    /// Saves this view. Only one save runs at a time, so the last one contains the last view.
    pub(crate) async fn save_to(&self, metadata: &dyn MetadataStore) -> Result<(), MetadataError> {
        let _turn = self.saving.lock().await;
        let now = self.to_metadata();
        metadata.save(&now).await
    }

    fn to_metadata(&self) -> NodeMetadata {
        let view = self.view.load();
        let saved_phase_until_joined = *self.saved_phase_until_joined.lock();
        let completeness = self.completeness.lock();
        NodeMetadata {
            id: view.me().id,
            generation: view.me().generation,
            phase: saved_phase_until_joined.unwrap_or(view.me().phase),
            term: self.term.load(Ordering::SeqCst),
            cluster: self.cluster.clone(),
            nodes: view.to_remember().map(|node| completeness.to_remember(node, &view)).collect(),
            replacements: view.replacements(),
            layout: self.to_save.lock().clone(),
        }
    }

    /// Applies a change to the view. The closure returns whether records changed, not only liveness.
    fn change_records(&self, change: impl FnOnce(&mut ClusterView) -> bool) {
        let guard = self.changing.lock();
        let mut view = ClusterView::clone(&self.view.load());
        let mut records_changed = change(&mut view);
        records_changed |= self.completeness.lock().update(&view);
        self.view.store(Arc::new(view));
        drop(guard);
        if records_changed {
            self.reannounce();
        }
    }
}
