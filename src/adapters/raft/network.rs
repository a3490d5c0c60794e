//! The messages between voters, and `Link`, which sends them.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use lally_domain::layout::LayoutId;
use openraft::error::{InstallSnapshotError, NetworkError, RPCError, RaftError};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{AnyError, EmptyNode, RaftNetwork, RaftNetworkFactory, SnapshotMeta, Vote};
use serde::{Deserialize, Serialize};

use crate::storage::{Storage, Types};
use crate::voter::{Header, Voter, VoterId, decode, encode};

/// How long a failed request delays the next one.
const RETRY_AFTER: Duration = Duration::from_millis(300);

type Sent<T, E = RaftError<VoterId>> = Result<T, RPCError<VoterId, EmptyNode, E>>;

#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    /// Asks a node for its voter id in an era, and for the voters that it knows. With `enrolls`, the node creates an
    /// id if it has none.
    Identify { era: LayoutId, enrolls: bool },
    /// A Raft request. The reply is a header and a [`Response`].
    Request(Header, Box<Request>),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Only exchanges headers.
    Hello,
    Vote(VoteRequest<VoterId>),
    Append(AppendEntriesRequest<Types>),
    Snapshot(Vote<VoterId>, SnapshotMeta<VoterId, EmptyNode>, Vec<u8>),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Response {
    Nothing,
    Vote(VoteResponse<VoterId>),
    Append(AppendEntriesResponse<VoterId>),
    Snapshot(Vote<VoterId>),
    /// The candidate is no longer a voter.
    Removed,
}

pub(super) struct Link {
    pub(super) from: Arc<Voter>,
    pub(super) to: VoterId,
}

impl Link {
    pub(super) async fn ask(&self, request: Request, timeout: Duration) -> Option<Response> {
        let message = encode(&Message::Request(self.from.header(self.to), Box::new(request)));
        let message = message.filter(|_| self.from.is_running())?;
        let (header, response) =
            decode(&self.from.host.send(self.to.node(), message, timeout).await?)?;
        self.from.accept(header).then_some(response)
    }
}

impl RaftNetworkFactory<Types> for Storage {
    type Network = Link;

    async fn new_client(&mut self, to: VoterId, _: &EmptyNode) -> Link {
        Link { from: Arc::clone(&self.0), to }
    }
}

impl RaftNetwork<Types> for Link {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Sent<AppendEntriesResponse<VoterId>> {
        match self.ask(Request::Append(request), option.hard_ttl()).await {
            Some(Response::Append(response)) => Ok(response),
            _ => Err(no_answer().await),
        }
    }

    /// Sends a snapshot, which is always a single chunk.
    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        option: RPCOption,
    ) -> Sent<InstallSnapshotResponse<VoterId>, RaftError<VoterId, InstallSnapshotError>> {
        match self
            .ask(Request::Snapshot(request.vote, request.meta, request.data), option.hard_ttl())
            .await
        {
            Some(Response::Snapshot(vote)) => Ok(InstallSnapshotResponse { vote }),
            _ => Err(no_answer().await),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<VoterId>,
        option: RPCOption,
    ) -> Sent<VoteResponse<VoterId>> {
        match self.ask(Request::Vote(request), option.hard_ttl()).await {
            Some(Response::Vote(response)) => return Ok(response),
            Some(Response::Removed) => self.from.retire("other nodes vote now"),
            _ => {}
        }
        Err(no_answer().await)
    }
}

/// Waits, and returns the error for a missing reply. The delay is here because the backoff of openraft selects at
/// random, and a simulation must be repeatable.
async fn no_answer<E: Error>() -> RPCError<VoterId, EmptyNode, E> {
    tokio::time::sleep(RETRY_AFTER).await;
    RPCError::Network(NetworkError::new(&AnyError::error("no answer")))
}
