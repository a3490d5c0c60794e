//! `Storage`: the log and the state machine of Raft.
//!
//! Both are saved as one value, so they always fit each other. Applying and purging need no save of their own: after a crash
//! they happen again.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::ops::RangeBounds;
use std::sync::Arc;

use lally_domain::layout::Layout;
use openraft::storage::{LogFlushed, RaftLogStorage, RaftStateMachine};
use openraft::{
    AnyError, CommittedLeaderId, EmptyNode, Entry, EntryPayload, LogId, LogState, Membership,
    RaftLogReader, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageError, StorageIOError,
    StoredMembership, Vote,
};
use serde::{Deserialize, Serialize};

use crate::voter::{Voter, VoterId, decode, encode};

openraft::declare_raft_types!(pub(super) Types: D = Layout, R = bool, NodeId = VoterId, Node = EmptyNode);

pub(super) type Members = StoredMembership<VoterId, EmptyNode>;

type Stored<T> = Result<T, StorageError<VoterId>>;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Machine {
    pub(super) applied: Option<LogId<VoterId>>,
    pub(super) members: Members,
    pub(super) layout: Layout,
}

impl Machine {
    fn to_snapshot(&self) -> Snapshot<Types> {
        let meta = SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.members.clone(),
            snapshot_id: self.applied.unwrap_or_default().to_string(),
        };
        Snapshot { meta, snapshot: Box::new(Cursor::new(encode(&self.layout).unwrap_or_default())) }
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct RaftState {
    vote: Option<Vote<VoterId>>,
    purged: Option<LogId<VoterId>>,
    log: BTreeMap<u64, Entry<Types>>,
    pub(super) machine: Machine,
    /// The current snapshot. It is not saved: Raft builds it again after a start.
    #[serde(skip)]
    snapshot: Option<Machine>,
}

impl RaftState {
    /// The state of a single voter that has elected itself, and has committed this layout.
    pub(super) fn founded(id: VoterId, layout: Layout) -> Self {
        let applied = Some(LogId::new(CommittedLeaderId::new(1, id), 1));
        let members = Members::new(applied, Membership::new(vec![[id].into()], ()));
        let machine = Machine { applied, members, layout };
        Self { vote: Some(Vote::new_committed(1, id)), purged: applied, machine, ..Self::default() }
    }

    /// The latest Raft membership, committed or not.
    pub(super) fn members(&self) -> Members {
        let mut pending =
            self.log.values().rev().filter(|it| Some(it.log_id) > self.machine.applied);
        let latest = pending.find_map(|entry| match &entry.payload {
            EntryPayload::Membership(it) => Some(Members::new(Some(entry.log_id), it.clone())),
            _ => None,
        });
        latest.unwrap_or_else(|| self.machine.members.clone())
    }
}

#[derive(Clone)]
pub(super) struct Storage(pub(super) Arc<Voter>);

impl Storage {
    fn with<T>(&self, action: impl FnOnce(&mut RaftState) -> T) -> T {
        action(&mut self.0.saved.lock().raft)
    }

    async fn save(&self) -> Stored<()> {
        self.0.save().await.then_some(()).ok_or_else(|| failure("the state was not saved"))
    }
}

impl RaftLogReader<Types> for Storage {
    async fn try_get_log_entries<R: RangeBounds<u64> + Send>(
        &mut self,
        range: R,
    ) -> Stored<Vec<Entry<Types>>> {
        Ok(self.with(|it| {
            it.log.values().filter(|it| range.contains(&it.log_id.index)).cloned().collect()
        }))
    }
}

impl RaftLogStorage<Types> for Storage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Stored<LogState<Types>> {
        Ok(self.with(|it| LogState {
            last_purged_log_id: it.purged,
            last_log_id: it.log.values().next_back().map(|it| it.log_id).or(it.purged),
        }))
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<VoterId>) -> Stored<()> {
        self.with(|it| it.vote = Some(*vote));
        self.save().await
    }

    async fn read_vote(&mut self) -> Stored<Option<Vote<VoterId>>> {
        Ok(self.with(|it| it.vote))
    }

    async fn append<I: IntoIterator<Item = Entry<Types>> + Send>(
        &mut self,
        entries: I,
        flushed: LogFlushed<Types>,
    ) -> Stored<()> {
        self.with(|it| it.log.extend(entries.into_iter().map(|it| (it.log_id.index, it))));
        self.save().await?;
        flushed.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, since: LogId<VoterId>) -> Stored<()> {
        self.with(|it| it.log.retain(|index, _| *index < since.index));
        self.save().await
    }

    async fn purge(&mut self, up_to: LogId<VoterId>) -> Stored<()> {
        self.with(|it| {
            it.log.retain(|index, _| *index > up_to.index);
            it.purged = Some(up_to);
        });
        Ok(())
    }
}

impl RaftStateMachine<Types> for Storage {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Stored<(Option<LogId<VoterId>>, Members)> {
        Ok(self.with(|it| (it.machine.applied, it.machine.members.clone())))
    }

    async fn apply<I: IntoIterator<Item = Entry<Types>> + Send>(
        &mut self,
        entries: I,
    ) -> Stored<Vec<bool>> {
        let machine = &mut self.0.saved.lock().raft.machine;
        let apply = |entry: Entry<Types>| {
            machine.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Normal(it) if it.id.replaces(machine.layout.id) => {
                    machine.layout = it;
                }
                EntryPayload::Membership(it) => machine.members = Members::new(machine.applied, it),
                _ => return false,
            }
            true
        };
        Ok(entries.into_iter().map(apply).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<VoterId, EmptyNode>,
        data: Box<Cursor<Vec<u8>>>,
    ) -> Stored<()> {
        let layout = decode(data.get_ref()).ok_or_else(|| failure("invalid snapshot"))?;
        self.with(|it| {
            it.machine = Machine {
                applied: meta.last_log_id,
                members: meta.last_membership.clone(),
                layout,
            };
            it.snapshot = Some(it.machine.clone());
        });
        self.save().await
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<Types>>> {
        Ok(self.with(|it| it.snapshot.as_ref().map(Machine::to_snapshot)))
    }
}

impl RaftSnapshotBuilder<Types> for Storage {
    async fn build_snapshot(&mut self) -> Stored<Snapshot<Types>> {
        Ok(self.with(|it| it.snapshot.insert(it.machine.clone()).to_snapshot()))
    }
}

fn failure(text: &str) -> StorageError<VoterId> {
    StorageIOError::write(AnyError::error(text)).into()
}
