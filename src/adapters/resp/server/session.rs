//! `Session`: the state of a connection, and how its commands are carried out.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::adapters::clients::access::{AccessControl, AuthorizedClient};
use crate::adapters::clients::admission::RequestSlots;
use crate::adapters::clients::metrics::{ClientCall, Metrics, Outcome};
use crate::adapters::clients::options::LiveOptions;
use crate::adapters::clients::reply_budget::UNCOUNTED_BYTES;
use crate::adapters::clients::slow_log::RequestDetails;
use crate::adapters::resp::commands::batch::{Batch, Caller, code, outcome_of};
use crate::adapters::resp::commands::command::{Command, Flags, Run, SessionCall};
use crate::adapters::resp::commands::context::{check_arity, refused};
use crate::adapters::resp::commands::databases;
use crate::adapters::resp::commands::permissions::check_access;
use crate::adapters::resp::commands::watched::WatchedKeys;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::domain::{Access, Key};
use crate::ports::{ClientApi, ProgramAnswer, RequestOptions, Verdict};

use super::client_stream;
use super::clients::ClientInfo;
use super::messages::{Delivery, Mailbox};
use super::shared::Shared;

/// Replies are sent when they have this length, even if more commands or messages wait.
pub(super) const SENT_BYTES: usize = 256 * 1_024;

pub(super) const NO_PENDING_BYTES: CommandError = CommandError::new(
    "BUSY commands, subscriptions and watched keys of clients use up max_pending_bytes; try again later",
);

/// How long a token may still be used after it was revoked.
const CHECKED_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// What all connections of a server use.
pub(crate) struct Services {
    pub(crate) api: Arc<dyn ClientApi>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) options: LiveOptions,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) access: AccessControl,
    pub(crate) port: u16,
    pub(crate) since: Instant,
}

/// Whether a connection goes on after a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flow {
    Continue,
    Close,
}

/// Whether replies are sent (`CLIENT REPLY`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    On,
    Off,
    SkipNext,
    Skip,
}

/// The commands of a transaction that has begun.
#[derive(Default)]
pub(crate) struct Queued {
    pub(crate) commands: Vec<(&'static Command, Vec<Vec<u8>>)>,
    pub(crate) bytes: usize,
    pub(crate) has_failed: bool,
}

pub(crate) struct Session {
    pub(crate) services: Arc<Services>,
    pub(crate) info: Arc<ClientInfo>,
    /// Unknown until the client has shown a token, if it needs one.
    pub(crate) client: Option<AuthorizedClient>,
    /// The token that it has shown, and when that was checked.
    pub(crate) token: Option<(Vec<u8>, Instant)>,
    pub(crate) db: u32,
    pub(crate) reply: Reply,
    pub(crate) reply_mode: ReplyMode,
    pub(crate) queued: Option<Queued>,
    pub(crate) watched: WatchedKeys,
    pub(crate) channels: BTreeSet<Bytes>,
    pub(crate) patterns: BTreeSet<Bytes>,
    /// The memory that the channels and patterns take.
    pub(crate) subscribed_bytes: usize,
    pub(crate) inbox: (Mailbox, mpsc::Receiver<Delivery>),
    /// Whether its token no longer allows what it had subscribed to. Then the connection ends.
    has_lost_subscriptions: bool,
    /// Whether it has waited for other clients, and tries again.
    pub(crate) is_waiting: bool,
    /// Whether it reads the data of this node (`READONLY`).
    pub(crate) reads_locally: bool,
}

impl Session {
    pub(crate) fn new(services: Arc<Services>, info: Arc<ClientInfo>) -> Self {
        Self {
            client: services.access.without_token(),
            reply: Reply::new(&services.shared.reply_budget, false),
            inbox: Mailbox::new(&services.shared.reply_budget, info.kill.clone()),
            reads_locally: services.options.initial().local_reads,
            services,
            info,
            token: None,
            db: 0,
            reply_mode: ReplyMode::On,
            queued: None,
            watched: WatchedKeys::new(),
            channels: BTreeSet::new(),
            patterns: BTreeSet::new(),
            subscribed_bytes: 0,
            has_lost_subscriptions: false,
            is_waiting: false,
        }
    }

    pub(crate) fn access(&self) -> Access {
        self.client.as_ref().map_or(Access::EVERYTHING, AuthorizedClient::access)
    }

    pub(crate) fn caller(&self) -> Caller {
        Caller {
            db: self.db,
            is_resp3: self.reply.is_resp3,
            is_waiting: self.is_waiting,
            access: self.access(),
        }
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        !self.channels.is_empty() || !self.patterns.is_empty()
    }

    /// The memory of its transaction, subscriptions and watched keys. It counts towards `max_pending_bytes`.
    pub(crate) fn state_bytes(&self) -> usize {
        let watched: usize = self.watched.keys().map(|key| held_bytes(key.stored())).sum();
        self.queued.as_ref().map_or(0, |queued| queued.bytes) + self.subscribed_bytes + watched
    }

    /// Fails if its [state](Self::state_bytes) may not grow by so many bytes.
    pub(crate) fn check_room(&self, bytes: usize) -> Result<(), CommandError> {
        let used = self.services.metrics.pending_bytes.load(Ordering::Relaxed);
        let fits = used + bytes <= self.services.options.max_pending_bytes();
        if fits || self.state_bytes() + bytes <= client_stream::UNCOUNTED_BYTES {
            return Ok(());
        }
        Err(NO_PENDING_BYTES)
    }

    /// Whether a command can be carried out together with others. If not, it is refused here, or concerns the connection.
    pub(crate) fn is_data_command(&self, command: &Command) -> bool {
        matches!(command.run, Run::Data(_))
            && self.queued.is_none()
            && self.client.is_some()
            && self.reply_mode == ReplyMode::On
            && (self.reply.is_resp3 || !self.is_subscribed())
    }

    /// Carries out commands on the data and writes their replies. Returns those that are to be carried out when these were sent.
    pub(crate) async fn run(&mut self, batch: Batch) -> Option<Batch> {
        let begun = Instant::now();
        let batch = Arc::new(batch);
        let commands = &batch.commands;
        let is_transaction = batch.watched.is_some();
        let replies = if is_transaction { 1 } else { commands.len() };
        let result = self.ask(Arc::clone(&batch)).await;
        let details = match &result {
            Ok(ProgramAnswer { wait_times, .. }) => {
                RequestDetails { wait_times: *wait_times, ..RequestDetails::default() }
            }
            Err(_) => RequestDetails::default(),
        };
        let is_partial = result.as_ref().is_ok_and(|answer| answer.verdict != Verdict::Success);
        let outcomes = result.and_then(|answer| {
            if is_partial {
                return Err(CommandError::new(
                    "NOREPLICAS fewer nodes than required answered in time; a write may have taken effect",
                ));
            }
            batch.take_replies(answer.reply, &mut self.reply).ok_or(CommandError::new(
                "BUSY the reply was dropped, because other replies use up max_reply_memory; a write may have taken effect",
            ))
        });
        let outcomes = outcomes.unwrap_or_else(|error| {
            (0..replies).for_each(|_| self.reply.error(&error));
            if is_partial { Vec::new() } else { vec![outcome_of(&error); commands.len()] }
        });
        let rest = batch.rest(&outcomes);
        let later = rest.as_ref().map_or(0, |rest| rest.commands.len());
        let done = commands.get(..commands.len() - later).unwrap_or_default();
        self.count(done, &outcomes, is_partial, begun, || RequestDetails {
            key: batch.last_key(|_| true),
            ..details
        });
        rest
    }

    async fn ask(&self, batch: Arc<Batch>) -> Result<ProgramAnswer, CommandError> {
        let Services { api, metrics, options, .. } = &*self.services;
        let slots = RequestSlots::new(&metrics.in_flight, options.max_in_flight());
        let _slot =
            slots.take().map_err(|error| CommandError::from(format!("BUSY {}", error.message)))?;
        let is_local = self.reads_locally || !batch.reads();
        Ok(api.run(batch, RequestOptions { is_local, ..RequestOptions::default() }).await?)
    }

    /// Counts commands that were carried out together. Each counts as if it had taken its share of the time.
    fn count(
        &self,
        commands: &[(&'static Command, Range<usize>)],
        outcomes: &[u8],
        is_partial: bool,
        begun: Instant,
        details: impl FnOnce() -> RequestDetails,
    ) {
        let Services { metrics, options, shared, .. } = &*self.services;
        let took = begun.elapsed();
        let each = took / u32::try_from(commands.len()).unwrap_or(u32::MAX).max(1);
        shared.commands.fetch_add(commands.len() as u64, Ordering::Relaxed);
        let outcome = |place: usize| {
            let refused = outcomes.get(place).copied().and_then(code).map(Outcome::Refused);
            refused.unwrap_or(if is_partial { Outcome::Partial } else { Outcome::Success })
        };
        for (place, (command, _)) in commands.iter().enumerate() {
            metrics.record(command.call(), outcome(place), each);
        }
        let is_slow = options.initial().slow_log_threshold.is_some_and(|limit| took > limit);
        if let Some((last, _)) = commands.last().filter(|_| is_slow) {
            metrics.record_slow(last.call());
            let what = (last.call(), outcome(commands.len() - 1));
            metrics.slow_log.note(what, (begun, took), (None, None), &details());
        }
    }

    /// Handles a command that is not carried out with others.
    pub(crate) async fn handle(&mut self, arguments: &[&[u8]]) -> Flow {
        let name = arguments.first().copied().unwrap_or_default();
        let begun = Instant::now();
        let result = match Command::find(name) {
            None => Err(unknown(name, arguments.get(1..).unwrap_or_default())),
            Some(command) => self.handle_known(command, arguments).await,
        };
        match result {
            Ok(flow) => {
                self.services.metrics.record(ClientCall::Other, Outcome::Success, begun.elapsed());
                flow
            }
            Err(error) => {
                self.refuse(&error, begun);
                Flow::Continue
            }
        }
    }

    /// Answers a command with an error. A transaction that has begun will fail.
    pub(crate) fn refuse(&mut self, error: &CommandError, begun: Instant) {
        if let Some(queued) = &mut self.queued {
            queued.has_failed = true;
        }
        self.reply.error(error);
        let outcome = Outcome::Refused(error.code());
        self.services.metrics.record(ClientCall::Other, outcome, begun.elapsed());
    }

    async fn handle_known(
        &mut self,
        command: &'static Command,
        arguments: &[&[u8]],
    ) -> Result<Flow, CommandError> {
        if self.client.is_none() && !command.has(Flags::NO_AUTH) {
            return Err(CommandError::new("NOAUTH Authentication required."));
        }
        check_arity(command, arguments.len())?;
        if let Run::Refused(reason) = command.run {
            return Err(refused(command.name, reason));
        }
        check_access(&self.access(), command, arguments)?;
        self.info.texts.lock().last_command = command.name;
        let is_control = matches!(
            command.run,
            Run::Session(
                SessionCall::Exec
                    | SessionCall::Discard
                    | SessionCall::Multi
                    | SessionCall::Watch
                    | SessionCall::Quit
                    | SessionCall::Reset
            )
        );
        if self.queued.is_some() && !is_control {
            return self.queue(command, arguments);
        }
        if self.is_subscribed() && !self.reply.is_resp3 && !is_allowed_while_subscribed(command) {
            let name = command.name;
            let text = format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
            );
            return Err(text.into());
        }
        match command.run {
            Run::Session(call) => {
                let begun = self.reply.bytes.len();
                let flow = self.call(call, arguments).await;
                // Subscriptions and transactions have taken effect, and short replies are always sent.
                let is_long = self.reply.bytes.len() - begun > UNCOUNTED_BYTES;
                if is_long && !command.is_about_channels() && call != SessionCall::Exec {
                    self.reply.reserve(0);
                }
                let Some(no_room) = self.reply.refused else { return flow };
                self.reply.truncate(begun);
                Err(no_room.into())
            }
            _ if command.name == "ping" && self.is_subscribed() && !self.reply.is_resp3 => {
                self.await_messages().await;
                self.reply.array(2);
                self.reply.short_bulk("pong");
                self.reply.short_bulk(arguments.get(1).copied().unwrap_or_default());
                Ok(Flow::Continue)
            }
            _ => {
                let batch = self.batch_of(&[(command, arguments)]);
                self.run(batch).await;
                Ok(Flow::Continue)
            }
        }
    }

    /// A batch with a copy of these arguments.
    pub(crate) fn batch_of(&self, commands: &[(&'static Command, &[&[u8]])]) -> Batch {
        let (mut buffer, mut places) = (Vec::new(), Vec::new());
        for (command, arguments) in commands {
            let mut of_one = Vec::with_capacity(arguments.len());
            for argument in *arguments {
                of_one.push(buffer.len()..buffer.len() + argument.len());
                buffer.extend_from_slice(argument);
            }
            places.push((*command, of_one));
        }
        let shared = Arc::clone(&self.services.shared);
        let mut batch = Batch::new(shared, self.caller(), buffer.into());
        for (command, places) in places {
            batch.push(command, places);
        }
        batch
    }

    fn queue(
        &mut self,
        command: &'static Command,
        arguments: &[&[u8]],
    ) -> Result<Flow, CommandError> {
        if !command.works_in_transactions() {
            let name = command.name;
            return Err(format!(
                "ERR Command not allowed inside a transaction: '{name}' concerns a connection or one node; send it outside of MULTI"
            )
            .into());
        }
        let limit = self.services.options.max_pending_bytes();
        if let Some(queued) = &mut self.queued {
            queued.bytes += arguments.iter().map(|argument| argument.len() + 32).sum::<usize>();
            if queued.bytes > limit {
                return Err(CommandError::new(
                    "ERR the transaction is too long; split it, use a pipeline without MULTI, or raise max_pending_bytes",
                ));
            }
            queued.commands.push((command, arguments.iter().map(|text| text.to_vec()).collect()));
        }
        self.reply.simple("QUEUED");
        Ok(Flow::Continue)
    }

    pub(crate) fn key(&self, name: &[u8]) -> Result<Key, CommandError> {
        databases::key(self.db, name)
    }

    /// Changes who the client is. As in Redis, it is disconnected if it has subscriptions that it may not have any more.
    pub(crate) fn set_client(&mut self, client: Option<AuthorizedClient>) {
        let access = client.as_ref().map(AuthorizedClient::access);
        let is_same = self.client.as_ref().map(AuthorizedClient::access) == access;
        self.client = client;
        if is_same {
            return;
        }
        self.info.texts.lock().token = access.as_ref().and_then(Access::name).map(str::to_owned);
        if self.is_subscribed() && !access.is_some_and(|it| self.may_keep_subscriptions(&it)) {
            self.leave_channels();
            self.has_lost_subscriptions = true;
        }
    }

    /// A token can be changed or revoked while its client is connected.
    pub(crate) fn check_token(&mut self) -> Flow {
        let Some((token, checked)) = &mut self.token else { return Flow::Continue };
        if checked.elapsed() > CHECKED_AGAIN_AFTER {
            *checked = Instant::now();
            let client = self.services.access.identify(token).ok();
            self.set_client(client);
        }
        if self.has_lost_subscriptions { Flow::Close } else { Flow::Continue }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.leave_channels();
        self.services.shared.clients.disconnect(self.info.id);
    }
}

/// The memory that a subscription or a watched key with this name takes, roughly.
pub(super) const fn held_bytes(name: &[u8]) -> usize {
    name.len() + 256
}

fn is_allowed_while_subscribed(command: &Command) -> bool {
    matches!(
        command.run,
        Run::Session(
            SessionCall::Subscribe
                | SessionCall::Unsubscribe
                | SessionCall::Quit
                | SessionCall::Reset
        )
    ) || command.name == "ping"
}

fn unknown(name: &[u8], arguments: &[&[u8]]) -> CommandError {
    let shown = |text: &[u8]| String::from_utf8_lossy(text.get(..128).unwrap_or(text)).into_owned();
    let arguments = arguments.iter().take(20).map(|text| format!("'{}' ", shown(text)));
    let arguments: String = arguments.collect();
    format!("ERR unknown command '{}', with args beginning with: {arguments}", shown(name)).into()
}
