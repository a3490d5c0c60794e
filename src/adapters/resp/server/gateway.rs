//! `Gateway`: runs Redis commands for HTTP clients, in sessions without a connection.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::{BoxStream, unfold};
use lally_clients::access::AuthorizedClient;
use lally_clients::errors::ApiError;
use lally_clients::redis_gateway::{CommandHelp, Published, RedisGateway};
use lally_clients::stats::activity::NodeActivity;
use lally_clients::stats::history::{History, Sample};
use lally_domain::{Access, NodeId, NodeState};
use lally_ports::{PeerStatus, yield_to_ready_tasks};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::cluster::address::{ADDRESS, Address};
use crate::execution::context::is;
use crate::protocol::replies::Replies;
use crate::protocol::reply::{CommandError, Reply};
use crate::protocol::texts::{decode_texts, encode_texts};
use crate::pubsub::messages::{Delivery, Kind, Message};
use crate::session::session::Session;
use crate::table::command::{Command, Run, SessionCall};
use crate::table::flags::Flags;
use crate::table::permissions::check_access;
use crate::table::subcommands::described;
use crate::table::table::COMMANDS;

use super::connection::{MAX_COMMANDS, timeout_of};
use super::services::Services;

/// The names of requests to other nodes. The responses are encoded with postcard.
const ACTIVITY: &[u8] = b"activity";
const HISTORY: &[u8] = b"history";

/// The limit on the total size of the replies to one HTTP request.
const MAX_REPLY_BYTES: usize = 8 << 20;
const MAX_TIME: Duration = Duration::from_secs(10);

/// Replies up to this size are never dropped, so the client always learns the result of its writes.
const SHORT_REPLY_BYTES: usize = 256;

const TOO_LONG: CommandError = CommandError::new(
    "ERR the reply is too long: the replies of a request can have 8 MiB; the command has run; ask for less at once",
);
const NO_ROOM: CommandError = CommandError::new(
    "BUSY the reply was dropped, because replies use up max_reply_memory; the command has run",
);
const TOO_SLOW: CommandError =
    CommandError::new("ERR the request has taken 10 s; this command may or may not have run");

pub(crate) struct Gateway {
    services: Arc<Services>,
    /// Ends the subscriptions.
    close: CancellationToken,
    history: History,
    addresses: Mutex<Addresses>,
}

/// Caches the Redis addresses of the nodes. A node keeps its address until it restarts, so they are only
/// requested again when the membership changes.
#[derive(Default)]
struct Addresses {
    known: BTreeMap<NodeId, String>,
    /// The nodes that were alive when all last responded, with their generations.
    asked: Option<Vec<(NodeId, u64)>>,
}

/// Executes the commands of one HTTP request, and collects their replies.
struct Pipeline {
    session: Session,
    replies: Reply,
    count: usize,
    /// How many bytes JSON escaping may add to the long replies.
    escapes: usize,
}

impl Gateway {
    /// Creates the gateway. It serves the HTTP server and the other nodes until it is dropped.
    pub(crate) fn start(services: &Arc<Services>, close: CancellationToken) -> Arc<Self> {
        let (history, addresses) = Default::default();
        let this = Arc::new(Self { services: Arc::clone(services), close, history, addresses });
        let weak = Arc::downgrade(&this);
        services.options.set_redis_gateway(weak.clone());
        let answer = move |request: &Bytes| weak.upgrade()?.answer(request);
        services.shared.figures.get_or_init(|| Box::new(answer));
        this
    }

    /// Records the metrics history. Never returns.
    pub(crate) async fn keep_recording(&self) {
        self.history.keep_recording(&self.services.metrics, self.services.api.as_ref()).await;
    }

    fn session(&self, client: AuthorizedClient) -> Session {
        let addr = || "http:0".to_owned();
        let info = self.services.shared.clients.connect(addr(), addr(), &self.close);
        let mut session = Session::new(Arc::clone(&self.services), info);
        session.set_client(Some(client));
        session.reply.is_resp3 = true;
        session
    }

    fn answer(&self, request: &Bytes) -> Option<Bytes> {
        let Services { metrics, api, shared, .. } = &*self.services;
        let answer = match decode_texts(request).as_slice() {
            [kind] if kind == ACTIVITY => {
                let mut activity = metrics.activity(api.stats().lookups);
                for client in shared.clients.all() {
                    *activity.connections.entry(client.texts.lock().token.clone()).or_default() +=
                        1;
                }
                postcard::to_stdvec(&activity)
            }
            [kind, since] if kind == HISTORY => {
                let since = i64::from_be_bytes(since[..].try_into().ok()?);
                postcard::to_stdvec(&self.history.after(since))
            }
            _ => return None,
        };
        answer.ok().map(Bytes::from)
    }

    /// Sends a request to all nodes, including this one, and decodes the responses.
    async fn gather<T: DeserializeOwned>(&self, request: Bytes) -> Vec<T> {
        let mut answers = self.services.api.ask_all(request.clone()).await;
        answers.extend(self.answer(&request));
        answers.iter().filter_map(|it| postcard::from_bytes(it).ok()).collect()
    }
}

#[async_trait]
impl RedisGateway for Gateway {
    async fn run(
        &self,
        client: AuthorizedClient,
        db: u32,
        commands: &[Vec<&[u8]>],
    ) -> Result<Vec<u8>, ApiError> {
        if let Some(select) = Command::find(b"select").filter(|_| db != 0) {
            check_access(&client.access(), select, &[]).map_err(refusal)?;
        }
        let replies = Reply::new(&self.services.shared.reply_budget, true);
        let mut pipeline =
            Pipeline { session: self.session(client), replies, count: 0, escapes: 0 };
        pipeline.session.select(db);
        timeout(MAX_TIME, pipeline.run(commands)).await.ok();
        (pipeline.count..commands.len()).for_each(|_| pipeline.replies.error(&TOO_SLOW));
        Ok(pipeline.replies.bytes)
    }

    async fn subscribe(
        &self,
        client: AuthorizedClient,
        commands: &[Vec<&[u8]>],
    ) -> Result<BoxStream<'static, Published>, ApiError> {
        let mut session = self.session(client);
        for arguments in commands {
            session.handle(arguments).await;
            Replies(session.reply.take().into())
                .try_for_each(|it| Replies::check(it).map(drop))
                .map_err(refusal)?;
        }
        Ok(Box::pin(unfold(session, |mut session| async move {
            loop {
                let delivery = session
                    .info
                    .kill
                    .run_until_cancelled(session.subscriptions.receive())
                    .await??;
                if let Delivery::Message(pattern, message) = delivery
                    && message.is_for(&session.access())
                {
                    let Message { channel, text: message, .. } = message;
                    return Some((Published { channel, pattern, message }, session));
                }
            }
        })))
    }

    fn help(&self, access: &Access) -> Vec<CommandHelp> {
        let mut all = Vec::new();
        for command in COMMANDS {
            let own = ("", command.arguments, command.summary);
            let subcommands = described(command.name).map(|it| (it.name, it.arguments, it.summary));
            for (subcommand, arguments, summary) in [own].into_iter().chain(subcommands) {
                let name = format!("{} {subcommand}", command.name).trim_end().to_owned();
                let words: Vec<_> = name.split(' ').map(str::as_bytes).collect();
                if alternative(command, &words).is_none() {
                    let allowed = check_access(access, command, &words).is_ok();
                    let (group, writes) = (command.group, command.has(Flags::WRITES));
                    all.push(CommandHelp { name, arguments, summary, group, writes, allowed });
                }
            }
        }
        all
    }

    async fn addresses(&self) -> BTreeMap<NodeId, String> {
        let Services { api, shared, .. } = &*self.services;
        let members = api.cluster().nodes;
        let alive = members.iter().filter(|it| it.state == NodeState::Alive);
        let alive: Vec<_> = alive.map(|it| (it.id(), it.node.generation)).collect();
        if self.addresses.lock().asked.as_ref() != Some(&alive) {
            let answers = api.ask_all(encode_texts(&[ADDRESS])).await;
            let Addresses { known, asked } = &mut *self.addresses.lock();
            // A response without an address does not identify its sender.
            let is_settled =
                |it: &PeerStatus| !matches!(it.state, NodeState::Joining | NodeState::Suspect);
            *asked =
                (answers.len() == alive.len() && members.iter().all(is_settled)).then_some(alive);
            let is_kept = |it: &PeerStatus| asked.is_none() || it.state != NodeState::Alive;
            known.retain(|id, _| members.iter().any(|it| it.id() == *id && is_kept(it)));
            let others = answers.iter().filter_map(|it| Address::decode(it));
            for Address { node, host, port } in others.chain(shared.address.get().cloned()) {
                let host =
                    if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]") } else { host };
                known.insert(node, format!("{host}:{port}"));
            }
        }
        self.addresses.lock().known.clone()
    }

    async fn activity(&self) -> Vec<NodeActivity> {
        self.gather(encode_texts(&[ACTIVITY])).await
    }

    async fn history(&self, since_ms: i64) -> Vec<Sample> {
        let request = encode_texts(&[HISTORY, &since_ms.to_be_bytes()]);
        self.gather::<Vec<Sample>>(request).await.into_iter().flatten().collect()
    }
}

impl Pipeline {
    /// Executes the commands in order. Consecutive data commands run as one batch.
    async fn run(&mut self, mut commands: &[Vec<&[u8]>]) {
        while let Some(first) = commands.first() {
            let mut together = Vec::new();
            for arguments in commands.iter().take(MAX_COMMANDS) {
                let fits =
                    |it: &&Command| self.session.is_data_command(it) && !it.has(Flags::BLOCKS);
                let Some(command) = command_of(arguments).filter(fits) else { break };
                self.show_to_monitors(command, arguments).await;
                together.push((command, arguments.as_slice()));
            }
            commands = commands.get(together.len().max(1)..).unwrap_or_default();
            if together.is_empty() {
                self.run_alone(first).await;
                self.collect().await;
                continue;
            }
            let mut next = Some(self.session.batch_of(&together));
            while let Some(batch) = next {
                next = self.session.run(batch).await;
                self.collect().await;
            }
        }
    }

    /// Executes one command outside a batch. A blocking command is only tried once. If it blocked, it could pop an
    /// element for a client that has disconnected.
    async fn run_alone(&mut self, arguments: &[&[u8]]) {
        if let Some(command) = command_of(arguments) {
            let refused = alternative(command, arguments)
                .map(|advice| format!("ERR this command needs a Redis connection; {advice}").into())
                .or_else(|| {
                    command.has(Flags::BLOCKS).then(|| timeout_of(command, arguments))?.err()
                });
            if let Some(error) = refused {
                return self.session.refuse(&error, Instant::now());
            }
            self.show_to_monitors(command, arguments).await;
        }
        self.session.handle(arguments).await;
        self.session.reply.take_retry();
    }

    async fn show_to_monitors(&self, command: &Command, arguments: &[&[u8]]) {
        if self.session.services.shared.has_subscribers(Kind::Monitor) {
            self.session.show_to_monitors(command, arguments).await;
        }
    }

    /// Collects the new replies, and replaces those that do not fit with errors. Then yields to other clients.
    async fn collect(&mut self) {
        for reply in Replies(self.session.reply.take().into()) {
            let is_long = reply.len() > SHORT_REPLY_BYTES;
            let escapes = self.escapes
                + 5 * reply
                    .iter()
                    .take(MAX_REPLY_BYTES)
                    .filter(|it| is_long && it.is_ascii_control())
                    .count();
            if is_long && self.replies.len() + reply.len() > MAX_REPLY_BYTES {
                self.replies.error(&TOO_LONG);
            } else if is_long && !self.replies.reserve(reply.len() + escapes) {
                self.replies.refused = None;
                self.replies.error(&NO_ROOM);
            } else {
                self.replies.append(reply);
                self.escapes = escapes;
            }
            self.count += 1;
        }
        yield_to_ready_tasks().await;
    }
}

fn command_of(arguments: &[&[u8]]) -> Option<&'static Command> {
    Command::find(arguments.first()?)
}

/// Returns what to use instead of a command that HTTP cannot run, because it changes the token or the protocol,
/// or does not have exactly one reply.
fn alternative(command: &Command, arguments: &[&[u8]]) -> Option<&'static str> {
    use SessionCall::{
        Auth, Client, Hello, Monitor, Quit, ReplConf, Reset, Subscribe, Sync, Unsubscribe,
    };
    let Run::Session(call) = command.run else { return None };
    let changes_replies = |word: &&[u8]| is(word, "REPLY") || is(word, "TRACKING");
    match call {
        Subscribe(_) | Unsubscribe(_) => Some("use GET /subscribe"),
        Auth => Some("send the token in the Authorization header"),
        Sync | ReplConf => Some("use POST /export"),
        Client if !arguments.get(1).is_some_and(changes_replies) => None,
        Client | Hello | Monitor | Quit | Reset => Some("use a Redis client"),
        _ => None,
    }
}

fn refusal(error: CommandError) -> ApiError {
    ApiError::new(error.code(), error.0)
}
