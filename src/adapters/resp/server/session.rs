//! `Session`: the state of a connection, and how its commands are carried out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::adapters::clients::access::{AccessControl, AuthorizedClient};
use crate::adapters::clients::admission::RequestSlots;
use crate::adapters::clients::metrics::{ClientCall, Metrics, Outcome};
use crate::adapters::clients::options::LiveOptions;
use crate::adapters::clients::reply_budget::UNCOUNTED_BYTES;
use crate::adapters::clients::slow_log::RequestDetails;
use crate::adapters::resp::commands::batch::{Batch, Caller, counted_as, outcome_of};
use crate::adapters::resp::commands::command::{Command, Flags, Run, SessionCall, check_arity};
use crate::adapters::resp::commands::context::{is, refused};
use crate::adapters::resp::commands::databases;
use crate::adapters::resp::commands::permissions::check_access;
use crate::adapters::resp::commands::report::{Refusals, Report, Tracks};
use crate::adapters::resp::commands::subcommands::{push_help, subcommands};
use crate::adapters::resp::commands::watched::WatchedKeys;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::adapters::transfer::export::Pieces;
use crate::domain::{Access, Key};
use crate::ports::{
    ClientApi, ClientError, Invalidation, Program, ProgramAnswer, RequestOptions, Transaction,
};

use super::client_stream;
use super::clients::ClientInfo;
use super::messages::{Delivery, Kind, Mailbox, held_bytes};
use super::shared::Shared;
use super::split::Split;
use super::tracking::Tracking;

/// Replies are sent when they have this length, even if more commands or messages wait.
pub(super) const SENT_BYTES: usize = 256 * 1_024;

pub(super) const NO_PENDING_BYTES: CommandError = CommandError::new(
    "BUSY commands, subscriptions and watched keys of clients use up max_pending_bytes; try again later",
);

/// How long a token may still be used after it was revoked.
const CHECKED_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// For so long after the start, commands wait for the node. Most clients give up on a reply after three seconds or more.
const START_WAIT: Duration = Duration::from_millis(2_500);

/// How many keys of one command count as hot keys.
const SAMPLED_KEYS: usize = 100;

/// What all connections of a server use.
pub(crate) struct Services {
    pub(crate) api: Arc<dyn ClientApi>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) options: LiveOptions,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) access: AccessControl,
    pub(crate) port: u16,
    /// The path of the Unix socket. Empty if there is none.
    pub(crate) socket: String,
    pub(crate) since: Instant,
}

impl Services {
    /// Counts a request towards `max_in_flight`, until the result is dropped.
    pub(super) fn take_slot(&self) -> Result<impl Sized, CommandError> {
        let slots = RequestSlots::new(&self.metrics.in_flight, self.options.max_in_flight());
        slots.take().map_err(|error| CommandError::from(format!("BUSY {}", error.message)))
    }

    /// Runs a program. Just after the start, it waits until the node is ready: clients retry a connection, but many fail on `LOADING`.
    pub(super) async fn run(
        &self,
        program: Arc<dyn Program>,
        is_local: bool,
    ) -> Result<ProgramAnswer, ClientError> {
        let options = RequestOptions { is_local, ..RequestOptions::default() };
        loop {
            match self.api.run(Arc::clone(&program), options).await {
                Err(ClientError::NotReady(_)) if self.since.elapsed() < START_WAIT => {
                    Box::pin(sleep(START_WAIT / 200)).await;
                }
                result => return result,
            }
        }
    }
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

/// Where a connection stands with its RDB file.
#[derive(Default)]
pub(crate) struct Download {
    /// Whether the client wants nothing but the file. A replica would wait for writes that never come.
    pub(super) is_wanted: bool,
    /// The connection sends these after the reply. The lock only lets other tasks refer to the session.
    pub(super) pieces: Option<parking_lot::Mutex<Pieces>>,
}

/// A program that only reads, and never leaves this node.
struct Local<F>(F);

impl<F: Fn(&mut dyn Transaction) -> Vec<u8> + Send + Sync + 'static> Program for Local<F> {
    fn run(&self, data: &mut dyn Transaction) -> Vec<u8> {
        self.0(data)
    }

    fn writes(&self) -> bool {
        false
    }

    fn encode(&self) -> Bytes {
        Bytes::new()
    }
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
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
    /// The names to which it has subscribed. No set is empty.
    pub(crate) topics: BTreeMap<Kind, BTreeSet<Bytes>>,
    pub(crate) tracking: Option<Tracking>,
    /// The [position](super::trackers::Trackers::position) at which its last tracked batch began.
    pub(super) read_since: u64,
    pub(crate) download: Download,
    /// Whether the reply to `EXEC` is being written. No message may get into it.
    pub(crate) is_in_exec: bool,
    /// Whether the present command has arrived behind, and before, another one that changes subscriptions. Those share their round
    /// trips: Celery sends many without waiting for replies, and relies on them at once.
    pub(crate) follows_subscription: bool,
    pub(crate) precedes_subscription: bool,
    /// How long the client may stop reading, unless the kernel enforces that.
    pub(crate) write_timeout: Option<Duration>,
    /// The memory that the channels and patterns take.
    pub(crate) subscribed_bytes: usize,
    pub(crate) inbox: (Mailbox, mpsc::Receiver<Delivery>),
    /// Whether its token no longer allows what it had subscribed to. Then the connection ends.
    has_lost_subscriptions: bool,
    /// Whether it has waited for other clients, and tries again.
    pub(crate) is_waiting: bool,
    /// Whether it reads the data of this node (`READONLY`).
    pub(crate) reads_locally: bool,
    /// Whether it uses the cluster port.
    pub(super) is_cluster_client: bool,
    /// The rest of a batch, if parts of it have run in some shards.
    pub(super) split: Option<Box<Split>>,
}

impl Session {
    pub(crate) fn new(services: Arc<Services>, info: Arc<ClientInfo>) -> Self {
        let inbox = Mailbox::new(&services.shared.reply_budget, info.kill.clone());
        info.mailbox.get_or_init(|| inbox.0.clone());
        services.shared.stats.connections.fetch_add(1, Ordering::Relaxed);
        Self {
            client: services.access.without_token(),
            reply: Reply::new(&services.shared.reply_budget, false),
            inbox,
            reads_locally: services.options.initial().local_reads,
            services,
            info,
            token: None,
            db: 0,
            reply_mode: ReplyMode::On,
            queued: None,
            watched: WatchedKeys::new(),
            topics: BTreeMap::new(),
            tracking: None,
            read_since: 0,
            download: Download::default(),
            is_in_exec: false,
            follows_subscription: false,
            precedes_subscription: false,
            write_timeout: None,
            subscribed_bytes: 0,
            has_lost_subscriptions: false,
            is_waiting: false,
            is_cluster_client: false,
            split: None,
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
            tracks: self.tracking.as_ref().map(Tracking::tracks).unwrap_or_default(),
            access: self.access(),
        }
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        self.topics.first_key_value().is_some_and(|(kind, _)| *kind <= Kind::Shard)
    }

    /// Whether it has asked for messages of any kind.
    pub(crate) fn is_listening(&self) -> bool {
        !self.topics.is_empty() || self.tracking.is_some()
    }

    /// Whether it can get any. With RESP3, another client can redirect its invalidations here.
    pub(crate) fn gets_messages(&self) -> bool {
        self.reply.is_resp3 || !self.topics.is_empty()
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
            && self.tracking.as_ref().is_none_or(|tracking| !tracking.has_exception)
            && (self.reply.is_resp3 || !self.is_subscribed())
    }

    /// Carries out commands on the data and writes their replies. Returns those that are to be carried out when these were sent.
    pub(crate) async fn run(&mut self, batch: Batch) -> Option<Batch> {
        let begun = Instant::now();
        let batch = Arc::new(batch);
        let commands = &batch.commands;
        let is_transaction = batch.watched.is_some();
        let replies = if is_transaction { 1 } else { commands.len() };
        if batch.caller.tracks.writes && batch.writes() {
            self.services.shared.trackers.hold(self.info.id);
        }
        let first_reply = self.reply.bytes.len();
        let divided = self.prepare(&batch).await;
        let result = if divided.is_some() {
            Err(CommandError::MOVING)
        } else {
            self.ask(Arc::clone(&batch)).await
        };
        let details = match &result {
            Ok(ProgramAnswer { wait_times, .. }) => {
                RequestDetails { wait_times: *wait_times, ..RequestDetails::default() }
            }
            Err(_) => RequestDetails::default(),
        };
        let outcomes = match result {
            Err(error) if error == CommandError::MOVING => {
                Ok(Box::pin(self.run_split(&batch, divided.unwrap_or_default())).await)
            }
            result => result.and_then(|answer| batch.take_replies(answer, &mut self.reply)),
        };
        let (mut report, outcomes) = outcomes.unwrap_or_else(|error| {
            (0..replies).for_each(|_| self.reply.error(&error));
            let errors = (0..replies).map(|place| (place, error.0.to_string())).collect();
            let outcomes = vec![outcome_of(&error); commands.len()];
            (Report { errors, ..Report::default() }, outcomes)
        });
        if !report.deferred.is_empty() {
            self.run_deferred(&batch, &mut report, first_reply).await;
        }
        let rest = batch.rest(&outcomes);
        let later = rest.as_ref().map_or(0, |rest| rest.commands.len());
        let is_aborted = is_transaction && self.reply.is_nothing_from(first_reply);
        let done = if is_aborted { 0 } else { commands.len() - later };
        let outcome = |place: usize| counted_as(outcomes.get(place).copied().unwrap_or_default());
        self.count(&batch, done, &report, outcome, begun, &details);
        if self.tracking.is_some() {
            Box::pin(self.track(report)).await;
        }
        rest
    }

    /// Does what a batch needs in a partitioned cluster, or on the cluster port. If it has to be divided, returns its redirects.
    async fn prepare(&mut self, batch: &Batch) -> Option<Refusals> {
        if self.split.is_some() {
            return Some(Refusals::new());
        }
        let layout = self.services.api.layout();
        if layout.is_partitioned() {
            if batch.caller.tracks != Tracks::default() {
                self.read_since = self.services.shared.trackers.position();
            }
            if batch.is_slow() {
                Box::pin(self.share_scripts(batch)).await;
            }
        } else if !self.is_cluster_client {
            return None;
        }
        let redirects = self.redirects(batch, &layout).await;
        (!redirects.is_empty() || (layout.is_partitioned() && !batch.has_one_target(&layout)))
            .then_some(redirects)
    }

    /// Runs the commands of a transaction that concern the connection, and inserts their replies. Boxed, since `EXEC` is one, too.
    fn run_deferred<'a>(
        &'a mut self,
        batch: &'a Batch,
        report: &'a mut Report,
        first_reply: usize,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let (others, mut copied) = (self.reply.bytes.split_off(first_reply), 0);
            self.is_in_exec = true;
            for (&number, &place) in &report.deferred {
                let Some((command, range)) = batch.commands.get(number) else { continue };
                let Run::Session(call) = command.run else { continue };
                self.reply.bytes.extend_from_slice(others.get(copied..place).unwrap_or_default());
                copied = place;
                let (begun, arguments) =
                    (self.reply.bytes.len(), batch.arguments_of(range).collect::<Vec<_>>());
                if let Err(error) = self.call_in_budget(command, call, &arguments).await {
                    self.reply.error(&error);
                    report.errors.insert(number, error.0.into());
                } else if self.reply.bytes.len() == begun {
                    // `CLIENT REPLY` may have no reply, but the array needs one.
                    self.reply.ok();
                }
            }
            self.is_in_exec = false;
            self.reply.bytes.extend_from_slice(others.get(copied..).unwrap_or_default());
        })
    }

    /// Runs a function on the data of this node. `None` if the node is not ready.
    pub(super) async fn run_here(
        &self,
        run: impl Fn(&mut dyn Transaction) -> Vec<u8> + Send + Sync + 'static,
    ) -> Option<Bytes> {
        let options = RequestOptions { is_local: true, ..RequestOptions::default() };
        Some(self.services.api.run(Arc::new(Local(run)), options).await.ok()?.reply)
    }

    async fn ask(&self, batch: Arc<Batch>) -> Result<ProgramAnswer, CommandError> {
        let (_slot, is_local) = (self.services.take_slot()?, self.is_local(&batch));
        Ok(self.services.run(batch, is_local).await?)
    }

    /// Whether the data of this node is good enough for a batch, if that only reads.
    pub(super) fn is_local(&self, batch: &Batch) -> bool {
        // The home node may wake a client before this node has the entry.
        (self.reads_locally && !self.is_waiting) || !batch.reads()
    }

    /// Counts the commands of a batch that are done. Each counts as if it had taken its share of the time.
    fn count(
        &self,
        batch: &Batch,
        done: usize,
        report: &Report,
        outcome: impl Fn(usize) -> Outcome,
        begun: Instant,
        details: &RequestDetails,
    ) {
        let Services { metrics, options, shared, .. } = &*self.services;
        let (took, stats, mut last) = (begun.elapsed(), &shared.stats.commands, None);
        let each = took / u32::try_from(done).unwrap_or(u32::MAX).max(1);
        for (place, (command, range)) in batch.commands.iter().take(done).enumerate() {
            metrics.record_command(command.call(), outcome(place), each);
            let error = report.errors.get(&place).map(String::as_str);
            if let Some(error) = error {
                stats.record_error(error);
            }
            if let Some(client) = &self.client {
                metrics.sampler.note(client, || {
                    // The token may not cover the keys of a command that has failed.
                    let arguments: Vec<_> = batch.arguments_of(range).collect();
                    let names = command.keys.of(&arguments).into_iter().filter(|_| error.is_none());
                    names.take(SAMPLED_KEYS).flat_map(|name| self.key(name)).collect()
                });
            }
            if let Some(counts) = stats.of(command.name, batch.arguments_of(range).nth(1)) {
                counts.record(each, error, !self.is_waiting);
                last = Some((command, counts.name));
            }
        }
        let Some((command, name)) = last else { return };
        let name = if batch.watched.is_some() { "exec" } else { name };
        self.show_command(name, begun);
        if options.initial().slow_log_threshold.is_some_and(|limit| took > limit) {
            metrics.record_slow(command.call());
            let details = RequestDetails { key: batch.last_key(|_| true), ..*details };
            metrics.slow_log.note((name, outcome(done - 1)), (begun, took), (None, None), &details);
        }
    }

    /// For `CLIENT LIST`.
    fn show_command(&self, name: &'static str, begun: Instant) {
        let mut shown = self.info.texts.lock();
        (shown.last_command, shown.last_active) = (name, Some(begun));
    }

    /// For `CLIENT LIST` and `INFO`.
    fn show_state(&self) {
        let mut shown = self.info.texts.lock();
        shown.subscriptions =
            [Kind::Channel, Kind::Pattern, Kind::Shard].map(|it| self.subscriptions(it));
        shown.queued = self.queued.as_ref().map(|queued| queued.commands.len());
        shown.watched = self.watched.len();
        shown.redirect = self.tracking.as_ref().map(|tracking| tracking.redirect);
        shown.is_monitor = self.subscriptions(Kind::Monitor) > 0;
    }

    /// Handles a command that is not carried out with others.
    pub(crate) async fn handle(&mut self, arguments: &[&[u8]]) -> Flow {
        let (name, begun) = (arguments.first().copied().unwrap_or_default(), Instant::now());
        let Some(command) = Command::find(name) else {
            self.refuse(&unknown(name, arguments.get(1..).unwrap_or_default()), begun);
            return Flow::Continue;
        };
        let stats = Arc::clone(&self.services.shared.stats.commands);
        let counts = stats.of(command.name, arguments.get(1).copied());
        self.show_command(counts.map_or(command.name, |it| it.name), begun);
        // Other commands count with their batch.
        let runs_here = matches!(command.run, Run::Session(_)) && !self.queues(command);
        let result = self.handle_known(command, arguments).await;
        self.show_state();
        if let Some(counts) = counts.filter(|_| runs_here || result.is_err()) {
            counts.record(begun.elapsed(), result.as_ref().err().map(|error| &*error.0), true);
        }
        match &result {
            Ok(_) if runs_here => {
                self.services.metrics.record_command(
                    ClientCall::Other,
                    Outcome::Success,
                    begun.elapsed(),
                );
            }
            Ok(_) => {}
            Err(error) => self.refuse(error, begun),
        }
        result.unwrap_or(Flow::Continue)
    }

    /// Ends the wait of a command with an error.
    pub(crate) fn fail_waiting(&mut self, command: &Command, error: &CommandError) {
        if let Some(counts) = self.services.shared.stats.commands.of(command.name, None) {
            counts.record(Duration::ZERO, Some(&error.0), false);
        }
        self.refuse(error, Instant::now());
    }

    /// Whether a command becomes a part of a transaction.
    const fn queues(&self, command: &Command) -> bool {
        use SessionCall::{Discard, Exec, Multi, Quit, Reset, Watch};
        self.queued.is_some()
            && !matches!(command.run, Run::Session(Exec | Discard | Multi | Watch | Quit | Reset))
    }

    /// Answers a command with an error. A transaction that has begun will fail.
    pub(crate) fn refuse(&mut self, error: &CommandError, begun: Instant) {
        if let Some(queued) = &mut self.queued {
            queued.has_failed = true;
        }
        self.reply.error(error);
        self.services.shared.stats.commands.record_error(&error.0);
        let outcome = Outcome::Refused(error.code());
        self.services.metrics.record_command(ClientCall::Other, outcome, begun.elapsed());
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
        if self.queues(command) {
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
            Run::Session(call) => self.call_in_budget(command, call, arguments).await,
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

    /// Runs a command of the connection. Fails if there is no room for its reply.
    async fn call_in_budget(
        &mut self,
        command: &Command,
        call: SessionCall,
        arguments: &[&[u8]],
    ) -> Result<Flow, CommandError> {
        if matches!(arguments, [_, word] if is(word, "HELP"))
            && subcommands(command.name).count() > 0
        {
            push_help(&mut self.reply, command.name);
            return Ok(Flow::Continue);
        }
        let begun = self.reply.bytes.len();
        let flow = self.call(call, arguments).await;
        // Subscriptions and transactions have taken effect, and short replies are always sent.
        let is_long = self.reply.bytes.len() - begun > UNCOUNTED_BYTES || self.is_in_exec;
        if is_long && !command.is_about_channels() && call != SessionCall::Exec {
            self.reply.reserve(0);
        }
        let Some(no_room) = self.reply.refused else { return flow };
        self.reply.truncate(begun);
        Err(no_room.into())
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
                "ERR Command not allowed inside a transaction: '{name}' changes the connection; send it outside of MULTI"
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
        if self.tracking.is_some() {
            // It gets no invalidations for keys that it may no longer read.
            self.services.shared.trackers.invalidate(Invalidation::All, Some(self.info.id));
        }
        if self.is_listening() && !access.is_some_and(|it| self.may_keep_subscriptions(&it)) {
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
        self.info.has_ended.store(true, Ordering::Relaxed);
        self.leave_channels();
        self.services.shared.clients.disconnect(self.info.id);
    }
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
