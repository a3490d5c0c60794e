//! `Session`: the state of a connection, and the dispatch of its commands.
//!
//! Transactions, subscriptions, tracking and routing each have their own type. The session calls them and the
//! handlers of the other commands. None of them knows the session.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lally_clients::access::AuthorizedClient;
use lally_clients::reply_budget::UNCOUNTED_BYTES;
use lally_clients::stats::metrics::{ClientCall, Outcome};
use lally_clients::stats::slow_log::RequestDetails;
use lally_domain::Access;
use lally_ports::{BatchResponse, CommandBatch, Invalidation};
use tokio::time::Instant;

use crate::admin::{client, config, info, inspection};
use crate::cluster::cluster_port::cluster;
use crate::cluster::routing::Routing;
use crate::cluster::sentinel::sentinel;
use crate::cluster::split::Split;
use crate::cluster::split_rounds::{run_split, share_scripts};
use crate::commands::keys::database;
use crate::execution::batch::{Batch, Caller, counted_as, outcome_of};
use crate::execution::context::{CommandResult, is, refused};
use crate::execution::databases;
use crate::execution::report::{Refusals, Report, Tracks};
use crate::protocol::reply::{CommandError, Reply};
use crate::pubsub::messages::{Delivery, Kind};
use crate::pubsub::monitor::show_to_monitors;
use crate::pubsub::subscriptions::{Recipient, Subscriptions, pubsub};
use crate::pubsub::tracking::Tracking;
use crate::server::clients::ClientInfo;
use crate::server::services::Services;
use crate::table::command::{Command, Run, SessionCall, check_arity};
use crate::table::flags::Flags;
use crate::table::permissions::check_access;
use crate::table::subcommands::{push_help, subcommands};

use super::blocking::wait;
use super::download::Download;
use super::handshake::{Hello, auth_token, push_hello};
use super::transaction::{Exec, TransactionState};

/// How often a client's token is checked again. A revoked token may still work for this long.
const TOKEN_RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The most keys of one command that are sampled for the hot key statistics.
const SAMPLED_KEYS: usize = 100;

/// Whether a connection stays open after a command.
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

/// The token that a client authenticated with.
struct Token {
    secret: Vec<u8>,
    checked_at: Instant,
}

/// The state of one client.
pub(crate) struct Session {
    pub(crate) services: Arc<Services>,
    pub(crate) info: Arc<ClientInfo>,
    /// The client and its permissions. `None` until it authenticates, if a token is required.
    pub(crate) client: Option<AuthorizedClient>,
    token: Option<Token>,
    pub(crate) db: u32,
    pub(crate) reply: Reply,
    pub(crate) reply_mode: ReplyMode,
    pub(crate) transaction: TransactionState,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) tracking: Tracking,
    pub(crate) routing: Routing,
    pub(crate) download: Download,
    /// How long the client may stop reading, unless the kernel enforces that.
    pub(crate) write_timeout: Option<Duration>,
    /// Whether the client's token no longer allows its subscriptions. The connection is then closed.
    has_lost_subscriptions: bool,
    /// Whether the current command is the retry of a blocked command.
    pub(crate) is_waiting: bool,
    /// The remainder of a batch that has been partly executed across shards.
    split: Option<Box<Split>>,
}

impl Session {
    pub(crate) fn new(services: Arc<Services>, info: Arc<ClientInfo>) -> Self {
        services.shared.stats.connections.fetch_add(1, Ordering::Relaxed);
        Self {
            client: services.access.without_token(),
            token: None,
            db: 0,
            reply: Reply::new(&services.shared.reply_budget, false),
            reply_mode: ReplyMode::On,
            transaction: TransactionState::default(),
            subscriptions: Subscriptions::new(Arc::clone(&services), Arc::clone(&info)),
            tracking: Tracking::new(Arc::clone(&services), Arc::clone(&info)),
            routing: Routing::new(Arc::clone(&services)),
            download: Download::default(),
            write_timeout: None,
            has_lost_subscriptions: false,
            is_waiting: false,
            split: None,
            services,
            info,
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
            tracks: self.tracking.tracks(),
            access: self.access(),
        }
    }

    /// Whether the client has any subscription, or tracks keys.
    pub(crate) fn is_listening(&self) -> bool {
        !self.subscriptions.is_empty() || self.tracking.is_on()
    }

    /// Whether the client can receive pushed messages. With RESP3, another client can redirect its invalidations here.
    pub(crate) fn gets_messages(&self) -> bool {
        self.reply.is_resp3 || !self.subscriptions.is_empty()
    }

    /// The memory of the client's transaction, subscriptions and watched keys. It counts towards `max_pending_bytes`.
    pub(crate) fn state_bytes(&self) -> usize {
        self.transaction.bytes() + self.subscriptions.bytes()
    }

    /// Whether the client is subscribed with RESP2, which allows only a few commands.
    fn is_in_subscribed_mode(&self) -> bool {
        !self.reply.is_resp3 && self.subscriptions.is_subscribed()
    }

    /// Builds a batch from a copy of these commands.
    pub(crate) fn batch_of(&self, commands: &[(&'static Command, &[&[u8]])]) -> Batch {
        Batch::of(&self.services.shared, self.caller(), commands)
    }

    /// Whether a command can join a batch. If not, the session executes or rejects it on its own.
    pub(crate) fn is_data_command(&self, command: &Command) -> bool {
        matches!(command.run, Run::Data(_))
            && !self.transaction.is_open()
            && self.client.is_some()
            && self.reply_mode == ReplyMode::On
            && !self.tracking.has_exception()
            && !self.is_in_subscribed_mode()
    }

    /// Executes a batch of data commands and writes their replies. Returns any postponed commands, which are to be
    /// executed after these replies are sent.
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
            self.routing.run(Arc::clone(&batch)).await
        };
        let details = match &result {
            Ok(BatchResponse { wait_times, .. }) => {
                RequestDetails { wait_times: *wait_times, ..RequestDetails::default() }
            }
            Err(_) => RequestDetails::default(),
        };
        let outcomes = match result {
            Err(error) if error == CommandError::MOVING => {
                let (pending, redirects) = (&mut self.split, divided.unwrap_or_default());
                Ok(Box::pin(run_split(&self.routing, pending, &batch, redirects, &mut self.reply))
                    .await)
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
        if self.tracking.is_on() {
            Box::pin(self.tracking.track(report)).await;
        }
        rest
    }

    /// Prepares a batch in a partitioned cluster or on the cluster port. If it must be split, returns its redirects.
    async fn prepare(&mut self, batch: &Batch) -> Option<Refusals> {
        if self.split.is_some() {
            return Some(Refusals::new());
        }
        let layout = self.services.api.layout();
        if layout.is_partitioned() {
            if batch.caller.tracks != Tracks::default() {
                self.tracking.begin_read();
            }
            if batch.is_slow() {
                Box::pin(share_scripts(&self.services, batch)).await;
            }
        } else if !self.routing.is_cluster_client {
            return None;
        }
        let may_redirect =
            self.transaction.watched_count() == 0 && self.reply_mode == ReplyMode::On;
        let redirects = if may_redirect {
            self.routing.redirects(batch, &layout).await
        } else {
            Refusals::new()
        };
        (!redirects.is_empty() || (layout.is_partitioned() && !batch.has_one_target(&layout)))
            .then_some(redirects)
    }

    /// Runs the connection commands of a transaction, and inserts their replies. Boxed because it recurses via `EXEC`.
    fn run_deferred<'a>(
        &'a mut self,
        batch: &'a Batch,
        report: &'a mut Report,
        first_reply: usize,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let (others, mut copied) = (self.reply.bytes.split_off(first_reply), 0);
            self.subscriptions.is_in_exec = true;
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
            self.subscriptions.is_in_exec = false;
            self.reply.bytes.extend_from_slice(others.get(copied..).unwrap_or_default());
        })
    }

    /// Records statistics for the first `done` commands of a batch. Each gets an equal share of the elapsed time.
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
            metrics.record_command(command.class, outcome(place), each);
            let error = report.errors.get(&place).map(String::as_str);
            if let Some(error) = error {
                stats.record_error(error);
            }
            if let Some(client) = &self.client {
                metrics.sampler.note(client, || {
                    // The token may not cover the keys of a command that has failed.
                    let arguments: Vec<_> = batch.arguments_of(range).collect();
                    let names = command.keys.of(&arguments).into_iter().filter(|_| error.is_none());
                    names
                        .take(SAMPLED_KEYS)
                        .flat_map(|name| databases::key(self.db, name))
                        .collect()
                });
            }
            if let Some(counts) = stats.of(command.name, batch.arguments_of(range).nth(1)) {
                counts.record(each, error, !self.is_waiting);
                last = Some((command, counts.name));
            }
        }
        let Some((command, name)) = last else { return };
        let name = if batch.watched.is_some() { "exec" } else { name };
        self.info.show_command(name, begun);
        if options.initial().slow_log_threshold.is_some_and(|limit| took > limit) {
            metrics.record_slow(command.class);
            let details = RequestDetails { key: batch.last_key(|_| true), ..*details };
            metrics.slow_log.note(name, outcome(done - 1), begun, took, None, None, &details);
        }
    }

    /// Copies the state of the session to where `CLIENT LIST` and `INFO` read it.
    fn show_state(&self) {
        let mut shown = self.info.texts.lock();
        shown.channels = self.subscriptions.count(Kind::Channel);
        shown.patterns = self.subscriptions.count(Kind::Pattern);
        shown.shard_channels = self.subscriptions.count(Kind::Shard);
        shown.queued = self.transaction.queued_count();
        shown.watched = self.transaction.watched_count();
        shown.redirect = self.tracking.redirect();
        shown.is_monitor = self.subscriptions.count(Kind::Monitor) > 0;
    }

    /// Handles a single command that is not part of a batch.
    pub(crate) async fn handle(&mut self, arguments: &[&[u8]]) -> Flow {
        let (name, begun) = (arguments.first().copied().unwrap_or_default(), Instant::now());
        let Some(command) = Command::find(name) else {
            self.refuse(&unknown(name, arguments.get(1..).unwrap_or_default()), begun);
            return Flow::Continue;
        };
        let stats = Arc::clone(&self.services.shared.stats.commands);
        let counts = stats.of(command.name, arguments.get(1).copied());
        self.info.show_command(counts.map_or(command.name, |it| it.name), begun);
        // Other commands are counted with their batch.
        let runs_here = matches!(command.run, Run::Session(_)) && !self.transaction.queues(command);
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

    /// Ends a blocked command with an error.
    pub(crate) fn fail_waiting(&mut self, command: &Command, error: &CommandError) {
        if let Some(counts) = self.services.shared.stats.commands.of(command.name, None) {
            counts.record(Duration::ZERO, Some(&error.0), false);
        }
        self.refuse(error, Instant::now());
    }

    /// Replies to a command with an error. An open transaction will then fail.
    pub(crate) fn refuse(&mut self, error: &CommandError, begun: Instant) {
        self.transaction.fail();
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
        if self.transaction.queues(command) {
            let max_bytes = self.services.options.max_pending_bytes();
            self.transaction.queue(command, arguments, max_bytes, &mut self.reply)?;
            return Ok(Flow::Continue);
        }
        if self.is_in_subscribed_mode() && !command.has(Flags::WHILE_SUBSCRIBED) {
            let name = command.name;
            let text = format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
            );
            return Err(text.into());
        }
        match command.run {
            Run::Session(call) => self.call_in_budget(command, call, arguments).await,
            // `PING` is the only data command that gets here in this mode.
            _ if self.is_in_subscribed_mode() => {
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

    /// Runs a connection command. Fails if its reply does not fit in the reply budget.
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
        let flow = self.call(command, call, arguments).await;
        // Subscriptions and transactions have taken effect, and short replies are always sent.
        let is_long =
            self.reply.bytes.len() - begun > UNCOUNTED_BYTES || self.subscriptions.is_in_exec;
        if is_long && !command.is_about_channels() && call != SessionCall::Exec {
            self.reply.reserve(0);
        }
        let Some(no_room) = self.reply.refused else { return flow };
        self.reply.truncate(begun);
        Err(no_room.into())
    }

    /// Dispatches a connection command to its handler.
    async fn call(
        &mut self,
        command: &Command,
        call: SessionCall,
        args: &[&[u8]],
    ) -> Result<Flow, CommandError> {
        let (services, first) = (&*self.services, args.get(1).copied().unwrap_or_default());
        match call {
            SessionCall::Acl => inspection::acl(&self.info, args, &mut self.reply)?,
            SessionCall::Auth => {
                if let Some(token) = auth_token(args, services.access.is_open())? {
                    self.log_in(token)?;
                }
                self.reply.ok();
            }
            SessionCall::Client => self.client_command(args).await?,
            SessionCall::Cluster => Box::pin(cluster(&self.routing, args, &mut self.reply)).await?,
            SessionCall::Command => inspection::command(args, &mut self.reply)?,
            SessionCall::Config => config::config(services, args, &mut self.reply).await?,
            SessionCall::Discard => self.transaction.discard(&mut self.reply)?,
            SessionCall::Exec => self.exec().await?,
            SessionCall::Hello => self.hello(args)?,
            SessionCall::Info => {
                Box::pin(info::info(&self.routing, self.caller(), args, &mut self.reply)).await;
            }
            SessionCall::LastSave => inspection::last_save(services, &mut self.reply),
            SessionCall::Latency => inspection::latency(args, &mut self.reply)?,
            SessionCall::Module => inspection::module(args, &mut self.reply)?,
            SessionCall::Monitor => {
                self.subscriptions.join(Kind::Monitor, &Bytes::new());
                self.subscriptions.report().await;
                self.reply.ok();
            }
            SessionCall::Multi => self.transaction.multi(&mut self.reply),
            SessionCall::PubSub => pubsub(&services.shared, &self.access(), args, &mut self.reply)?,
            SessionCall::Quit => {
                // From now on, it is no target for invalidations.
                self.info.has_ended.store(true, Ordering::Relaxed);
                self.reply.ok();
                return Ok(Flow::Close);
            }
            SessionCall::ReadOnly | SessionCall::ReadWrite => {
                self.routing.reads_locally = call == SessionCall::ReadOnly;
                self.reply.ok();
            }
            SessionCall::ReplConf => self.download.configure(args, &mut self.reply)?,
            SessionCall::Reset => self.reset(),
            SessionCall::Role => inspection::role(&mut self.reply),
            SessionCall::Select => {
                self.select(database(first)?);
                self.reply.ok();
            }
            SessionCall::Sentinel => sentinel(services, args, &mut self.reply).await?,
            SessionCall::SlowLog => inspection::slow_log(services, args, &mut self.reply)?,
            SessionCall::Subscribe(kind) | SessionCall::Unsubscribe(kind) => {
                self.change_subscriptions(command, kind, args).await?;
            }
            SessionCall::Sync => self.download.sync(services.api.as_ref(), &mut self.reply).await?,
            SessionCall::Unwatch => self.transaction.unwatch(&mut self.reply),
            SessionCall::Wait => {
                wait(services.api.as_ref(), &self.info, args, &mut self.reply).await?;
            }
            SessionCall::Watch => {
                let (db, state_bytes) = (self.db, self.state_bytes());
                self.transaction
                    .watch(&self.routing, db, state_bytes, args, &mut self.reply)
                    .await?;
            }
        }
        Ok(Flow::Continue)
    }

    /// Implements the subcommands of `CLIENT` that change the session, and passes the others on.
    async fn client_command(&mut self, args: &[&[u8]]) -> CommandResult {
        let [_, subcommand, rest @ ..] = args else { return Err(CommandError::SYNTAX) };
        match (subcommand.to_ascii_uppercase().as_slice(), rest) {
            (b"REPLY", [mode]) if is(mode, "ON") => {
                self.reply_mode = ReplyMode::On;
                self.reply.ok();
            }
            (b"REPLY", [mode]) if is(mode, "OFF") => self.reply_mode = ReplyMode::Off,
            (b"REPLY", [mode]) if is(mode, "SKIP") => self.reply_mode = ReplyMode::SkipNext,
            (b"REPLY", [_]) => return Err(CommandError::SYNTAX),
            (b"TRACKING", [switch, options @ ..]) => {
                let to = &mut Recipient { reply: &mut self.reply, client: self.client.as_ref() };
                self.tracking.set(switch, options, &mut self.subscriptions, to).await?;
            }
            (b"CACHING", [choice]) => self.tracking.set_caching(choice, &mut self.reply)?,
            (b"GETREDIR", []) => self.tracking.push_redirect(&mut self.reply),
            (b"TRACKINGINFO", []) => self.tracking.push_info(&mut self.reply),
            _ => client::client(&self.services, &self.info, args, &mut self.reply).await?,
        }
        Ok(())
    }

    async fn exec(&mut self) -> CommandResult {
        let caller = self.caller();
        let Some(Exec { batch, selected }) =
            self.transaction.take(&self.services.shared, caller)?
        else {
            self.reply.array(0);
            return Ok(());
        };
        let begun = self.reply.bytes.len();
        self.run(batch).await;
        let reply = self.reply.bytes.get(begun..).unwrap_or_default();
        let was_executed = reply.starts_with(b"*") && !reply.starts_with(b"*-");
        if let Some(db) = selected.filter(|_| was_executed) {
            self.select(db);
        }
        Ok(())
    }

    /// Implements `SUBSCRIBE`, `UNSUBSCRIBE` and their pattern and shard variants.
    async fn change_subscriptions(
        &mut self,
        command: &Command,
        kind: Kind,
        args: &[&[u8]],
    ) -> CommandResult {
        let adds = command.is(SessionCall::Subscribe(kind));
        // Do not wait: meanwhile, other shards could publish messages that the client expects.
        let is_urgent = adds && self.services.api.layout().is_partitioned();
        if !self.subscriptions.follows_change && !is_urgent {
            self.await_messages().await;
        }
        if adds {
            let state_bytes = self.state_bytes();
            self.subscriptions.subscribe(command, kind, args, state_bytes, &mut self.reply)?;
        } else {
            let to = &mut Recipient { reply: &mut self.reply, client: self.client.as_ref() };
            self.subscriptions.unsubscribe(command, kind, args, to);
        }
        if !self.subscriptions.precedes_change {
            self.subscriptions.report().await;
        }
        Ok(())
    }

    /// See [`Subscriptions::await_messages`].
    async fn await_messages(&mut self) {
        let caller = self.caller();
        let to = &mut Recipient { reply: &mut self.reply, client: self.client.as_ref() };
        self.subscriptions.await_messages(caller, to).await;
    }

    /// Appends a received message to the reply, followed by other pending messages.
    pub(crate) fn add_message(&mut self, message: &Delivery) -> Flow {
        let flow = self.check_token();
        if flow == Flow::Continue {
            let to = &mut Recipient { reply: &mut self.reply, client: self.client.as_ref() };
            self.subscriptions.push_message(message, to);
            self.take_messages();
        }
        flow
    }

    /// Adds the messages that have arrived to the reply.
    pub(crate) fn take_messages(&mut self) {
        if self.gets_messages() {
            let to = &mut Recipient { reply: &mut self.reply, client: self.client.as_ref() };
            self.subscriptions.take_messages(to);
        }
    }

    /// Ends all subscriptions and tracking, and drops pending messages.
    fn stop_listening(&mut self) {
        self.tracking.stop();
        self.subscriptions.clear();
    }

    /// Publishes a command to `MONITOR` clients, if this client is authenticated.
    pub(crate) async fn show_to_monitors(&self, command: &Command, arguments: &[&[u8]]) {
        if let Some(access) = self.client.as_ref().map(AuthorizedClient::access) {
            show_to_monitors(&self.services, &self.info.addr, self.db, &access, command, arguments)
                .await;
        }
    }

    pub(crate) fn select(&mut self, db: u32) {
        self.db = db;
        self.info.db.store(db, Ordering::Relaxed);
    }

    fn reset(&mut self) {
        self.stop_listening();
        (self.token, self.routing.reads_locally) =
            (None, self.services.options.initial().local_reads);
        (self.reply.is_resp3, self.reply_mode) = (false, ReplyMode::On);
        self.transaction = TransactionState::default();
        self.info.is_resp3.store(false, Ordering::Relaxed);
        self.info.texts.lock().name.clear();
        self.set_client(self.services.access.without_token());
        self.select(0);
        self.reply.simple("RESET");
    }

    fn log_in(&mut self, token: &[u8]) -> CommandResult {
        let client = self.services.access.identify(token).map_err(|_| {
            CommandError::new("WRONGPASS invalid username-password pair or user is disabled.")
        })?;
        self.set_client(Some(client));
        self.token = Some(Token { secret: token.to_vec(), checked_at: Instant::now() });
        Ok(())
    }

    fn hello(&mut self, args: &[&[u8]]) -> CommandResult {
        let Hello { is_resp3, token, name } = Hello::parse(args, self.reply.is_resp3)?;
        if let Some(token) = token
            && !self.services.access.is_open()
        {
            self.log_in(token)?;
        }
        if self.client.is_none() {
            return Err(CommandError::new(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
            ));
        }
        if let Some(name) = name {
            self.info.texts.lock().name = name;
        }
        self.reply.is_resp3 = is_resp3;
        self.info.is_resp3.store(is_resp3, Ordering::Relaxed);
        push_hello(&mut self.reply, self.routing.mode(), self.info.id);
        Ok(())
    }

    /// Changes the client's identity.
    /// As in Redis, it is disconnected if it has subscriptions that are no longer allowed.
    pub(crate) fn set_client(&mut self, client: Option<AuthorizedClient>) {
        let access = client.as_ref().map(AuthorizedClient::access);
        let is_same = self.client.as_ref().map(AuthorizedClient::access) == access;
        self.client = client;
        if is_same {
            return;
        }
        self.info.texts.lock().token = access.as_ref().and_then(Access::name).map(str::to_owned);
        if self.tracking.is_on() {
            // It gets no invalidations for keys that it may no longer read.
            self.services.shared.trackers.invalidate(Invalidation::All, Some(self.info.id));
        }
        if self.is_listening() && !access.is_some_and(|it| self.subscriptions.are_allowed(&it)) {
            self.stop_listening();
            self.has_lost_subscriptions = true;
        }
    }

    /// Checks the client's token again if that is due.
    /// A token can be changed or revoked while its client is connected.
    pub(crate) fn check_token(&mut self) -> Flow {
        let Some(Token { secret, checked_at }) = &mut self.token else { return Flow::Continue };
        if checked_at.elapsed() > TOKEN_RECHECK_INTERVAL {
            *checked_at = Instant::now();
            let client = self.services.access.identify(secret).ok();
            self.set_client(client);
        }
        if self.has_lost_subscriptions { Flow::Close } else { Flow::Continue }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.info.has_ended.store(true, Ordering::Relaxed);
        self.stop_listening();
        self.services.shared.clients.disconnect(self.info.id);
    }
}

fn unknown(name: &[u8], arguments: &[&[u8]]) -> CommandError {
    let shown = |text: &[u8]| String::from_utf8_lossy(text.get(..128).unwrap_or(text)).into_owned();
    let arguments = arguments.iter().take(20).map(|text| format!("'{}' ", shown(text)));
    let arguments: String = arguments.collect();
    format!("ERR unknown command '{}', with args beginning with: {arguments}", shown(name)).into()
}
