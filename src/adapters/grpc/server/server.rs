//! The gRPC server: answers other nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt};
use lally_domain::{DigestLevel, NodeId};
use lally_ports::{
    ApplyError, Channel, ConnectionStats, EntryChunk, EntryStream, Holdings, LogError, Origin,
    ReplicaApi,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::codegen::BoxStream;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, Streaming};

use crate::client::dial::{ByteStream, Upgrade};
use crate::messages::convert::{
    announcement_from_wire, announcement_to_wire, buckets_from_wire, certification_from_wire,
    chunk_from_wire, chunk_to_wire, clocks_to_wire, keys_from_wire, level_from_wire,
    summaries_to_wire,
};
use crate::messages::convert_packets::decode_packet;
use crate::messages::fragments::{Fragmented, MAX_MESSAGE_BYTES, Reassembly};
use crate::messages::handshake::{DISK_FULL, Handshake, caller, refused};
use crate::messages::node_lists::NodeLists;
use crate::messages::wire::peer_server::{Peer, PeerServer};
use crate::messages::wire::{
    Announcement, Chunk, DigestReply, DigestRequest, FenceReply, FenceRequest, FetchRequest,
    GossipEnd, GossipPacket, LevelDigestsReply, LevelDigestsRequest, Packets, PullRequest,
    PushReply, ReplyBatch, RequestBatch, SummaryChunk,
};

use super::connections::{Counts, accepted, upgraded};
use super::data_server::DataServer;
use super::streams::send_chunks;

/// How many streams of a client this server may reset because of errors before it closes the connection
/// (RUSTSEC-2024-0332). Tonic removes the default of the HTTP/2 library.
const MAX_RESETS: usize = 1_024;

/// How many streams a client may reset before this server has processed them. Then the connection is closed. This
/// protects against rapid resets (CVE-2023-44487).
const MAX_PENDING_RESETS: usize = 20;

/// Maximum size of the decoded headers of a call. Calls of nodes have a few hundred bytes. This also limits
/// CONTINUATION frames (CVE-2024-27316).
const MAX_HEADER_BYTES: u32 = 16 * 1_024;

/// The HTTP/2 flow control window of a call. If a disk hangs, writes fill their window. The window of a connection
/// is twice as large, so that reads on it still get through.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 2 * STREAM_WINDOW_BYTES;

const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long open calls may take to finish when the server stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum size of a packet of the failure detector.
const MAX_PACKET_BYTES: usize = 64 * 1_024;

/// Options for the server.
#[derive(Debug, Clone)]
pub struct ServerOptions {
    cluster: String,
    me: NodeId,
    max_connections: usize,
    max_streams: u32,
    upgrade: Option<Upgrade>,
    counts: Arc<Counts>,
}

impl ServerOptions {
    /// The options for a node with this cluster and id, with the default limits.
    pub fn new(cluster: &str, me: NodeId) -> Self {
        Self {
            cluster: cluster.to_owned(),
            me,
            max_connections: 1_024,
            max_streams: 256,
            upgrade: None,
            counts: Arc::default(),
        }
    }

    /// Limits the number of open connections, and of concurrent calls on each.
    #[must_use]
    pub fn limited(self, max_connections: usize, max_streams: u32) -> Self {
        Self { max_connections, max_streams, ..self }
    }

    /// Wraps each connection before it is used, if `upgrade` is set.
    #[must_use]
    pub fn upgraded_by(self, upgrade: Option<Upgrade>) -> Self {
        Self { upgrade, ..self }
    }

    /// A function that returns the connection statistics of a server with these options. Connections given to
    /// [`serve_connections`] are not counted.
    pub fn meter(&self) -> impl Fn() -> ConnectionStats + Send + Sync + use<> {
        let counts = Arc::clone(&self.counts);
        move || counts.stats()
    }
}

/// Serves other nodes until `stop`, and then finishes open calls for at most a second. Accepted writes are always
/// completed.
///
/// # Errors
/// If the listener does not work.
pub fn serve(
    listener: std::net::TcpListener,
    replica: Arc<dyn ReplicaApi>,
    options: ServerOptions,
    stop: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    // Boxed, or the server would be compiled in the crate of the caller, without optimization.
    Box::pin(run(listener, replica, options, stop))
}

async fn run(
    listener: std::net::TcpListener,
    replica: Arc<dyn ReplicaApi>,
    options: ServerOptions,
    stop: CancellationToken,
) -> io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let (max, counts) = (options.max_connections, Arc::clone(&options.counts));
    if let Some(upgrade) = options.upgrade.clone() {
        let incoming = Box::pin(upgraded(listener, max, counts, upgrade));
        serve_connections(incoming, replica, options, stop).await
    } else {
        let incoming = accepted(listener, max, counts);
        serve_connections(incoming, replica, options, stop).await
    }
}

/// Like [`serve`], for connections from another source, which must limit their number.
///
/// # Errors
/// The last error of `incoming`.
pub async fn serve_connections<C, E>(
    incoming: impl Stream<Item = Result<C, E>>,
    replica: Arc<dyn ReplicaApi>,
    options: ServerOptions,
    stop: CancellationToken,
) -> io::Result<()>
where
    C: Connected + ByteStream,
    E: std::error::Error + Send + Sync + 'static,
{
    let handshake = Handshake { cluster: options.cluster, me: options.me };
    let tasks = TaskTracker::new();
    let service = PeerServer::new(Service {
        replica,
        handshake,
        lists: NodeLists::default(),
        tasks: tasks.clone(),
        stop: stop.clone(),
    })
    .max_decoding_message_size(MAX_MESSAGE_BYTES)
    .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let serving = Server::builder()
        .max_concurrent_streams(options.max_streams)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_max_local_error_reset_streams(Some(MAX_RESETS))
        .http2_max_pending_accept_reset_streams(Some(MAX_PENDING_RESETS))
        .http2_max_header_list_size(MAX_HEADER_BYTES)
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
        .add_service(service)
        .serve_with_incoming_shutdown(incoming, stop.clone().cancelled_owned());
    let cut_off = async {
        stop.cancelled().await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    let outcome = tokio::select! {
        served = serving => served.map_err(io::Error::other),
        () = cut_off => Ok(()),
    };
    tasks.close();
    tasks.wait().await;
    outcome
}

struct Service {
    lists: NodeLists,
    replica: Arc<dyn ReplicaApi>,
    handshake: Handshake,
    /// Runs applies, which must not be interrupted, and the streams of responses.
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Service {
    /// Responds with a stream of chunks. The response starts before the first chunk is ready.
    fn streamed<T: Send + 'static, M: Fragmented + 'static>(
        &self,
        beginning: impl Future<Output = Box<dyn EntryStream<T>>> + Send + 'static,
        to_wire: fn(&EntryChunk<T>) -> M,
    ) -> Response<ReceiverStream<Result<M, Status>>> {
        let (chunks, stream) = mpsc::channel(1);
        let stop = self.stop.clone();
        let sending = async move { send_chunks(beginning.await, chunks, to_wire).await };
        self.tasks.spawn(async move {
            stop.run_until_cancelled_owned(sending).await;
        });
        Response::new(ReceiverStream::new(stream))
    }
}

/// A guard that notifies the replica when a stream of control packets ends, for whatever reason.
struct ControlStream(Arc<dyn ReplicaApi>, Option<NodeId>);

impl Drop for ControlStream {
    fn drop(&mut self) {
        self.1.into_iter().for_each(|peer| self.0.closed(peer));
    }
}

async fn receive_packets(
    replica: Arc<dyn ReplicaApi>,
    mut messages: Streaming<Packets>,
) -> Result<(), Status> {
    let (mut stream, mut reassembly) = (ControlStream(replica, None), Reassembly::default());
    while let Some(part) = messages.next().await {
        let message = reassembly.accept(part?).map_err(Status::invalid_argument)?;
        for bytes in message.into_iter().flat_map(|message| message.packets) {
            let packet = decode_packet(bytes)?;
            if (packet.channel, packet.relay) == (Channel::Control, lally_ports::Relay::None) {
                stream.1 = Some(packet.from);
            }
            stream.0.receive(packet);
        }
    }
    Ok(())
}

#[async_trait]
impl Peer for Service {
    async fn announce(
        &self,
        request: Request<Announcement>,
    ) -> Result<Response<Announcement>, Status> {
        // The replica checks cluster and protocol here, because it can explain the refusal.
        let whole = self
            .lists
            .complete(request.into_inner())
            .ok_or_else(|| Status::not_found("unknown base"))?;
        let theirs = announcement_from_wire(whole.clone())?;
        let ours = self.replica.announce(theirs).await.map_err(|refusal| refused(&refusal))?;
        let (base, ours) = (self.lists.remember(&whole), announcement_to_wire(&ours));
        self.lists.remember(&ours);
        Ok(Response::new(self.lists.shorten(ours, base)))
    }

    async fn gossip(
        &self,
        request: Request<Streaming<GossipPacket>>,
    ) -> Result<Response<GossipEnd>, Status> {
        self.handshake.check(request.metadata())?;
        let mut packets = request.into_inner();
        let receiving = async {
            while let Some(packet) = packets.next().await {
                let packet = packet?.packet;
                if packet.len() > MAX_PACKET_BYTES {
                    return Err(Status::invalid_argument("a packet that is too large"));
                }
                self.replica.gossip(&packet);
            }
            Ok(Response::new(GossipEnd {}))
        };
        tokio::select! {
            ended = receiving => ended,
            () = self.stop.cancelled() => Ok(Response::new(GossipEnd {})),
        }
    }

    type DataStream = BoxStream<ReplyBatch>;

    async fn data(
        &self,
        request: Request<Streaming<RequestBatch>>,
    ) -> Result<Response<Self::DataStream>, Status> {
        self.handshake.check(request.metadata())?;
        let (replica, tasks) = (Arc::clone(&self.replica), self.tasks.clone());
        let from = caller(request.metadata());
        let answers =
            DataServer::new(replica, from, request.into_inner(), tasks, self.stop.clone());
        Ok(Response::new(Box::pin(answers.into_stream())))
    }

    type SendStream = BoxStream<Packets>;

    async fn send(
        &self,
        request: Request<Streaming<Packets>>,
    ) -> Result<Response<Self::SendStream>, Status> {
        self.handshake.check(request.metadata())?;
        let (replica, stop) = (Arc::clone(&self.replica), self.stop.clone());
        // The response drives the work, so that there is no task between the connection and the replica.
        let receiving = async move {
            let received = stop
                .run_until_cancelled_owned(receive_packets(replica, request.into_inner()))
                .await;
            received.and_then(Result::err).map(Err)
        };
        Ok(Response::new(Box::pin(
            futures_util::stream::once(receiving).filter_map(std::future::ready),
        )))
    }

    async fn digest(
        &self,
        request: Request<DigestRequest>,
    ) -> Result<Response<DigestReply>, Status> {
        self.handshake.check(request.metadata())?;
        let Holdings { keys, memory_bytes } = self.replica.holdings();
        Ok(Response::new(DigestReply {
            digest: self.replica.digest().as_u64(),
            keys,
            memory_bytes,
            clocks: Some(clocks_to_wire(&self.replica.clocks())),
        }))
    }

    async fn level_digests(
        &self,
        request: Request<LevelDigestsRequest>,
    ) -> Result<Response<LevelDigestsReply>, Status> {
        self.handshake.check(request.metadata())?;
        let level = level_from_wire(request.get_ref())?;
        let digests = if matches!(level, DigestLevel::SlicesOf(_)) {
            let replica = Arc::clone(&self.replica);
            let scan = tokio::task::spawn_blocking(move || replica.level_digests(&level));
            scan.await.map_err(|error| Status::internal(error.to_string()))?
        } else {
            self.replica.level_digests(&level)
        };
        Ok(Response::new(LevelDigestsReply { digests }))
    }

    type PullStream = ReceiverStream<Result<Chunk, Status>>;

    async fn pull(
        &self,
        request: Request<PullRequest>,
    ) -> Result<Response<Self::PullStream>, Status> {
        self.handshake.check(request.metadata())?;
        let buckets = buckets_from_wire(&request.into_inner().buckets)?;
        let replica = Arc::clone(&self.replica);
        // The response starts at once, because finding the entries needs a walk over all keys.
        Ok(self.streamed(async move { replica.pull(buckets).await }, chunk_to_wire))
    }

    type SummariesStream = ReceiverStream<Result<SummaryChunk, Status>>;

    async fn summaries(
        &self,
        request: Request<PullRequest>,
    ) -> Result<Response<Self::SummariesStream>, Status> {
        self.handshake.check(request.metadata())?;
        let buckets = buckets_from_wire(&request.into_inner().buckets)?;
        let replica = Arc::clone(&self.replica);
        Ok(self.streamed(async move { replica.summaries(buckets).await }, summaries_to_wire))
    }

    type FetchStream = ReceiverStream<Result<Chunk, Status>>;

    async fn fetch(
        &self,
        request: Request<Streaming<FetchRequest>>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        self.handshake.check(request.metadata())?;
        let (mut parts, mut reassembly) = (request.into_inner(), Reassembly::default());
        let request = loop {
            let part = parts.next().await;
            let part =
                part.ok_or_else(|| Status::invalid_argument("a message was cut short"))??;
            if let Some(whole) = reassembly.accept(part).map_err(Status::invalid_argument)? {
                break whole;
            }
        };
        let entries = self.replica.fetch(keys_from_wire(&request)?);
        Ok(self.streamed(std::future::ready(entries), chunk_to_wire))
    }

    async fn fence(&self, request: Request<FenceRequest>) -> Result<Response<FenceReply>, Status> {
        self.handshake.check(request.metadata())?;
        let certification = certification_from_wire(request.into_inner());
        let replica = Arc::clone(&self.replica);
        // In a separate task, because the caller may disconnect between the log and the fence.
        let certifying = async move { replica.fence(certification).await };
        let certified = self.tasks.spawn(certifying).await;
        let certified = certified.map_err(|error| Status::internal(error.to_string()))?;
        certified.map_err(|refused| Status::aborted(refused.to_string()))?;
        Ok(Response::new(FenceReply {}))
    }

    async fn push(
        &self,
        request: Request<Streaming<Chunk>>,
    ) -> Result<Response<PushReply>, Status> {
        self.handshake.check(request.metadata())?;
        let mut chunks = request.into_inner();
        let (mut reassembly, mut is_full) = (Reassembly::default(), false);
        while let Some(part) = chunks.next().await {
            let Some(chunk) = reassembly.accept(part?).map_err(Status::invalid_argument)? else {
                continue;
            };
            let entries = chunk_from_wire(&chunk)?.entries;
            let replica = Arc::clone(&self.replica);
            // In a separate task, because the caller may disconnect and an apply must not be interrupted.
            let applying = async move { replica.apply(entries, Origin::Sync.into()).await };
            let replies = self.tasks.spawn(applying).await;
            for reply in replies.map_err(|error| Status::internal(error.to_string()))? {
                match reply {
                    // Clock drift is counted and logged here. The other entries are not affected.
                    Ok(_) | Err(ApplyError::ClockDrift(_)) => {}
                    Err(ApplyError::Log(LogError::DiskFull)) => is_full = true,
                    Err(error) => return Err(Status::aborted(error.to_string())),
                }
            }
        }
        if !reassembly.is_empty() {
            return Err(Status::invalid_argument("a message was cut short"));
        }
        if is_full {
            return Err(Status::resource_exhausted(DISK_FULL));
        }
        Ok(Response::new(PushReply {}))
    }
}
