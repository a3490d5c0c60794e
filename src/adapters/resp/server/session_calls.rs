//! The commands that concern a connection.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::time::{Instant, sleep};

use crate::adapters::resp::commands::command::SessionCall;
use crate::adapters::resp::commands::context::{integer, is, positive};
use crate::adapters::resp::commands::keys::database;
use crate::adapters::resp::commands::scope::Scope;
use crate::adapters::resp::commands::watched::{REFUSED, ReadWatchedKeys, Watched};
use crate::adapters::resp::protocol::numbers::parse_integer;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::adapters::resp::scripts::engine::REDIS_VERSION;
use crate::ports::{ClientApi, ClientError, RequestOptions};

use super::messages::{Kind, held_bytes};
use super::session::{Flow, Queued, ReplyMode, Session};
use super::waiting::{End, UNBLOCKED};

type Called = Result<Flow, CommandError>;

/// How long `WAIT` waits before it asks again.
const ASKED_EVERY: Duration = Duration::from_millis(10);

/// The longest name of a client or its library, in bytes.
const MAX_CLIENT_TEXT_BYTES: usize = 1_024;

/// How many keys a client can watch.
const MAX_WATCHED: usize = 10_000;

impl Session {
    pub(super) async fn call(&mut self, call: SessionCall, a: &[&[u8]]) -> Called {
        match call {
            SessionCall::Acl => self.acl(a)?,
            SessionCall::Auth => self.auth(a)?,
            SessionCall::Client => self.client_call(a).await?,
            SessionCall::Cluster => Box::pin(self.cluster(a)).await?,
            SessionCall::Command => self.command(a)?,
            SessionCall::Config => self.config(a).await?,
            SessionCall::Discard => {
                self.queued.take().ok_or(CommandError::new("ERR DISCARD without MULTI"))?;
                self.watched.clear();
                self.reply.ok();
            }
            SessionCall::Exec => self.exec().await?,
            SessionCall::Hello => self.hello(a)?,
            SessionCall::Info => Box::pin(self.info(a)).await,
            SessionCall::LastSave => {
                let unsynced = self.services.api.stats().log.unsynced_for.unwrap_or_default();
                let now = jiff::Timestamp::now().as_second();
                self.reply.integer(now - unsynced.as_secs().cast_signed());
            }
            SessionCall::Latency => self.latency(a)?,
            SessionCall::Module => {
                if !is(a[1], "LIST") {
                    return Err(CommandError::new(
                        "ERR 'module' is not supported: there are no modules",
                    ));
                }
                self.reply.array(0);
            }
            SessionCall::Monitor => {
                self.join(Kind::Monitor, &Bytes::new());
                self.report_subscriptions().await;
                self.reply.ok();
            }
            SessionCall::Multi => {
                if self.queued.is_some() {
                    // The transaction goes on.
                    self.reply.error(&CommandError::new("ERR MULTI calls can not be nested"));
                } else {
                    self.queued = Some(Queued::default());
                    self.reply.ok();
                }
            }
            SessionCall::ReadOnly => {
                self.reads_locally = is(a[0], "readonly");
                self.reply.ok();
            }
            SessionCall::PubSub => self.pubsub(a)?,
            SessionCall::Quit => {
                // From now on, it is no target for invalidations.
                self.info.has_ended.store(true, Ordering::Relaxed);
                self.reply.ok();
                return Ok(Flow::Close);
            }
            SessionCall::ReplConf => self.configure_sync(a)?,
            SessionCall::Reset => self.reset(),
            SessionCall::Role => {
                self.reply.array(3);
                self.reply.bulk("master");
                self.reply.integer(0);
                self.reply.array(0);
            }
            SessionCall::Select => {
                self.select(database(a[1])?);
                self.reply.ok();
            }
            SessionCall::Sentinel => self.sentinel(a).await?,
            SessionCall::Sync => self.sync().await?,
            SessionCall::SlowLog => self.slow_log(a)?,
            SessionCall::Subscribe | SessionCall::Unsubscribe => {
                self.change_subscriptions(a, call == SessionCall::Subscribe).await?;
            }
            SessionCall::Unwatch => {
                self.watched.clear();
                self.reply.ok();
            }
            SessionCall::Wait => self.wait(a).await?,
            SessionCall::Watch => self.watch(a).await?,
        }
        Ok(Flow::Continue)
    }

    pub(super) fn select(&mut self, db: u32) {
        self.db = db;
        self.info.db.store(db, Ordering::Relaxed);
    }

    fn reset(&mut self) {
        self.leave_channels();
        (self.token, self.reads_locally) = (None, self.services.options.initial().local_reads);
        (self.queued, self.reply.is_resp3, self.reply_mode) = (None, false, ReplyMode::On);
        self.watched.clear();
        self.info.is_resp3.store(false, Ordering::Relaxed);
        self.info.texts.lock().name.clear();
        self.set_client(self.services.access.without_token());
        self.select(0);
        self.reply.simple("RESET");
    }

    /// The name of a user means nothing here. It may be left out.
    fn auth(&mut self, a: &[&[u8]]) -> Result<(), CommandError> {
        let ([_, token] | [_, _, token]) = a else { return Err(CommandError::SYNTAX) };
        if self.services.access.is_open() && a.len() == 3 {
            // As in Redis, the default user without a password has any.
            self.reply.ok();
            return Ok(());
        }
        if self.services.access.is_open() {
            return Err(CommandError::new(
                "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
            ));
        }
        self.log_in(token)?;
        self.reply.ok();
        Ok(())
    }

    fn log_in(&mut self, token: &[u8]) -> Result<(), CommandError> {
        let client = self.services.access.identify(token).map_err(|_| {
            CommandError::new("WRONGPASS invalid username-password pair or user is disabled.")
        })?;
        self.set_client(Some(client));
        self.token = Some((token.to_vec(), Instant::now()));
        Ok(())
    }

    fn hello(&mut self, a: &[&[u8]]) -> Result<(), CommandError> {
        let mut is_resp3 = self.reply.is_resp3;
        let mut options = a[1..].iter();
        if let Some(version) = options.next() {
            let wrong = CommandError::new("ERR Protocol version is not an integer or out of range");
            is_resp3 = match parse_integer(version).ok_or(wrong)? {
                2 => false,
                3 => true,
                _ => return Err(CommandError::new("NOPROTO unsupported protocol version")),
            };
        }
        let (mut name, mut token) = (None, None);
        while let Some(option) = options.next() {
            if is(option, "AUTH")
                && let (Some(_), Some(given)) = (options.next(), options.next())
            {
                token = Some(given);
            } else if is(option, "SETNAME")
                && let Some(given) = options.next()
            {
                name = Some(client_text(given, "Client names")?);
            } else {
                let option = String::from_utf8_lossy(option);
                return Err(format!("ERR Syntax error in HELLO option '{option}'").into());
            }
        }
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
        self.reply.map(7);
        for (name, value) in [
            ("server", "redis"),
            ("version", REDIS_VERSION),
            ("mode", self.mode()),
            ("role", "master"),
        ] {
            self.reply.bulk(name);
            self.reply.bulk(value);
        }
        self.reply.bulk("proto");
        self.reply.integer(if is_resp3 { 3 } else { 2 });
        self.reply.bulk("id");
        self.reply.integer(self.info.id.cast_signed());
        self.reply.bulk("modules");
        self.reply.array(0);
        Ok(())
    }

    async fn exec(&mut self) -> Result<(), CommandError> {
        let queued = self.queued.take().ok_or(CommandError::new("ERR EXEC without MULTI"))?;
        let watched = std::mem::take(&mut self.watched);
        if queued.has_failed {
            return Err(CommandError::new(
                "EXECABORT Transaction discarded because of previous errors.",
            ));
        }
        if queued.commands.is_empty() && watched.is_empty() {
            self.reply.array(0);
            return Ok(());
        }
        let slices: Vec<Vec<&[u8]>> = queued
            .commands
            .iter()
            .map(|(_, texts)| texts.iter().map(Vec::as_slice).collect())
            .collect();
        let commands: Vec<_> = queued
            .commands
            .iter()
            .zip(&slices)
            .map(|((command, _), a)| (*command, a.as_slice()))
            .collect();
        let selected = commands.iter().rfind(|(command, _)| command.name == "select");
        let selected = selected.and_then(|(_, a)| database(a[1]).ok());
        let mut batch = self.batch_of(&commands);
        batch.watched = Some(watched);
        // `CLIENT TRACKING` and `CLIENT CACHING` run after the reads that follow them.
        batch.caller.tracks.reads |= commands.iter().any(|(command, _)| command.name == "client");
        let begun = self.reply.bytes.len();
        self.run(batch).await;
        let reply = self.reply.bytes.get(begun..).unwrap_or_default();
        let is_carried_out = reply.starts_with(b"*") && !reply.starts_with(b"*-");
        if let Some(db) = selected.filter(|_| is_carried_out) {
            self.select(db);
        }
        Ok(())
    }

    async fn watch(&mut self, a: &[&[u8]]) -> Result<(), CommandError> {
        if self.queued.is_some() {
            self.reply.error(&CommandError::new("ERR WATCH inside MULTI is not allowed"));
            return Ok(());
        }

        let mut keys = a[1..].iter().map(|name| self.key(name)).collect::<Result<Vec<_>, _>>()?;
        keys.retain(|key| self.watched.get(key).is_none_or(|it| *it == Watched::UNKNOWN));
        if self.watched.len() + keys.len() > MAX_WATCHED {
            return Err(format!("ERR a client can watch at most {MAX_WATCHED} keys").into());
        }
        self.check_room(keys.iter().map(|key| held_bytes(key.stored())).sum())?;
        // `WATCH` cannot fail like this in Redis, so a client may not look at its reply. Its transaction must not run unguarded.
        self.watched.extend(keys.iter().map(|key| (key.clone(), Watched::UNKNOWN)));
        if self.services.api.layout().is_partitioned()
            && let Scope::Refused(crossing) = Scope::of_keys(a[1..].to_vec(), false)
        {
            return Err(crossing.into());
        }
        let looking = Arc::new(ReadWatchedKeys(keys.clone()));
        let answer = self.services.run(looking, self.reads_locally).await?;
        let mut states = answer.reply;
        if states.try_get_u8() == Ok(REFUSED) {
            for key in &keys {
                self.watched.remove(key);
            }
            return Err(String::from_utf8_lossy(&states).into_owned().into());
        }
        for key in keys {
            let seen = Watched::decode(&mut states)
                .ok_or(CommandError::new("LOADING the node is not ready"))?;
            self.watched.insert(key, seen);
        }
        self.reply.ok();
        Ok(())
    }

    /// Waits until so many other nodes have all that was written before, and returns how many do.
    async fn wait(&mut self, a: &[&[u8]]) -> Result<(), CommandError> {
        let wanted = positive(a[1])?;
        let ms = integer(a[2])?;
        let ms = u64::try_from(ms).map_err(|_| CommandError::new("ERR timeout is negative"))?;
        let deadline = (ms > 0).then(|| Instant::now() + Duration::from_millis(ms));
        let mut count = 0;
        let counted = {
            let _blocked = self.info.block();
            tokio::select! {
                biased;
                counted = count_copies(self.services.api.as_ref(), wanted, deadline, &mut count) => counted,
                () = self.info.kill.cancelled() => Ok(()),
                end = self.info.unblocked() => if matches!(end, End::Unblocked) { Err(UNBLOCKED) } else { Ok(()) },
            }
        };
        counted.map(|()| self.reply.count(count))
    }
}

/// Raises `count` until so many other nodes have all earlier writes, or until the deadline. Cancel safe.
async fn count_copies(
    api: &dyn ClientApi,
    wanted: usize,
    deadline: Option<Instant>,
    count: &mut usize,
) -> Result<(), CommandError> {
    loop {
        // The call to the home node needs some time.
        let left =
            deadline.map(|at| at.saturating_duration_since(Instant::now()).max(10 * ASKED_EVERY));
        let options = RequestOptions {
            timeout: left.filter(|left| left.as_secs() == 0),
            ..RequestOptions::default()
        };
        // One more at a time, since a call that times out tells nothing.
        let (before, next) = (*count, wanted.min(*count + 1).try_into().unwrap_or(u32::MAX));
        match api.wait_for_copies(next, options).await {
            Err(ClientError::NoHomeNode | ClientError::NoOwner | ClientError::Overloaded(_)) => {}
            found => *count = before.max(found? as usize),
        }
        if *count >= wanted || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Ok(());
        }
        if *count == before {
            sleep(ASKED_EVERY).await;
        }
    }
}

/// A name that a client gives itself, or a library.
pub(super) fn client_text(text: &[u8], what: &str) -> Result<String, CommandError> {
    if text.len() > MAX_CLIENT_TEXT_BYTES {
        return Err(format!("ERR {what} can have at most {MAX_CLIENT_TEXT_BYTES} bytes").into());
    }
    let is_visible = text.iter().all(u8::is_ascii_graphic);
    let text = std::str::from_utf8(text).ok().filter(|_| is_visible);
    let wrong = || format!("ERR {what} cannot contain spaces, newlines or special characters.");
    text.map(ToOwned::to_owned).ok_or_else(|| wrong().into())
}

/// For the methods in `info`.
pub(super) fn push_pairs(reply: &mut Reply, pairs: &[(&str, String)]) {
    reply.map(pairs.len());
    for (name, value) in pairs {
        reply.bulk(name);
        reply.bulk(value);
    }
}
