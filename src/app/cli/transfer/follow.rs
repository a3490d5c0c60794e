//! `Follower`: applies the writes of a Redis, as its replica.
//!
//! It counts the bytes of the commands that it has read, and resumes there after a broken connection. No command
//! is sent to the cluster twice. If a command may have had a different effect there, its keys become *stale*: the
//! reply was lost, Lally does not support the command, or a key expired earlier than in Redis. Stale keys are
//! dumped in one transaction, together with the position of Redis. They replace the keys of the cluster when the
//! follower reaches that position.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lally_daemon::RunError;
use lally_domain::{DATABASES, Timestamp};
use lally_formats::effect::Effect;
use lally_formats::rdb::input::ReadError;
use lally_formats::redis_files::read_effects;
use lally_formats::step::Step;

use super::copy::{Position, Start, copy_instead, copy_snapshot, import_dump, start};
use super::effects::{RedisKey, known_keys};
use super::source::{Connection, Dump, Info, Reply, SILENCE, Server};
use super::target::{BATCH_BYTES, BATCH_STEPS, Failure, Target, TransferResult, Trouble, now};

/// How often Redis is polled for its position.
const POLL_EVERY: Duration = Duration::from_millis(200);

/// After this long without writes, the clients of Redis count as stopped.
const QUIET_AFTER: Duration = Duration::from_secs(2);

/// How long the follower keeps reconnecting after a connection broke.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The most keys that may be stale.
const MAX_STALE: usize = 500_000;

/// The most stale keys, and the most bytes of them, that are fetched at a time.
const MAX_FETCHED_KEYS: usize = 1_000;
const MAX_FETCHED_BYTES: usize = 16 << 20;

const START_OVER: &str =
    "the cluster keeps what it has. To copy everything again, use --follow --replace";

/// Passes a stop request from the signal handler to the follower.
#[derive(Default)]
pub(crate) struct Stop {
    is_following: AtomicBool,
    is_requested: AtomicBool,
}

impl Stop {
    /// Requests a stop. Returns whether a follower will apply the writes so far, and then exit.
    pub(crate) fn request(&self) -> bool {
        !self.is_requested.swap(true, Ordering::SeqCst) && self.is_following.load(Ordering::SeqCst)
    }
}

/// Stale keys, all dumped at one time.
struct Fetched {
    /// The replication offset that Redis had then.
    offset: u64,
    dumps: Vec<Dump>,
}

pub(crate) struct Follower<'a> {
    server: &'a Server,
    target: &'a mut Target,
    stop: &'a Stop,
    /// Whether the cluster has keys that a copy must remove.
    is_dirty: bool,
    /// The replication id of the last snapshot or of the writes after it.
    id: Option<String>,
    /// `None` until a copy is complete.
    offset: Option<u64>,
    db: u64,
    /// Commands that were read and not sent yet.
    waiting: Vec<Effect>,
    /// The keys of each waiting command.
    waiting_keys: Vec<Vec<RedisKey>>,
    stale: BTreeSet<RedisKey>,
    /// The offsets that Redis has reported but the follower has not reached yet, each with the time of Redis.
    ahead: VecDeque<(u64, Timestamp)>,
    /// The cluster has all writes that Redis executed up to this time, by the clock of Redis.
    since: Timestamp,
    last_input: Instant,
    last_write: Instant,
    /// The last advice for the operator.
    advice: &'static str,
}

impl<'a> Follower<'a> {
    pub(crate) fn run(
        server: &'a Server,
        target: &'a mut Target,
        replaces: bool,
        stop: &'a Stop,
    ) -> TransferResult {
        target.ensure(None)?;
        let is_dirty = target.has_keys()?;
        if is_dirty && !replaces {
            return Err(RunError::Usage("the cluster has keys, and --follow makes it a copy of Redis; add --replace to remove all of them first".into()).into());
        }
        let began = Instant::now();
        let mut this = Self {
            server,
            target,
            stop,
            is_dirty,
            id: None,
            offset: None,
            db: 0,
            waiting: Vec::new(),
            waiting_keys: Vec::new(),
            stale: BTreeSet::new(),
            ahead: VecDeque::new(),
            since: Timestamp::ZERO,
            last_input: began,
            last_write: began,
            advice: "",
        };
        loop {
            let result = this.connect_and_follow();
            stop.is_following.store(false, Ordering::SeqCst);
            let may_pass = this.id.is_some() && this.last_input.elapsed() < TIMEOUT;
            match result {
                Err(
                    error @ (Failure::Connection(_)
                    | Failure::Read(ReadError::Ended(_) | ReadError::Io(..))),
                ) if may_pass => {
                    this.advise("the connection to Redis is broken; trying again");
                    this.target.show_progress(|_| format!("{}: {error}", server.name));
                    this.run_waiting()?;
                    std::thread::sleep(
                        this.last_input.elapsed().clamp(POLL_EVERY / 20, 5 * POLL_EVERY),
                    );
                }
                result => return result,
            }
        }
    }

    fn connect_and_follow(&mut self) -> TransferResult {
        let (mut link, from) = (
            self.server.connect()?,
            self.id.clone().zip(self.offset).map(|(id, offset)| Position { id, offset }),
        );
        let began = time_of(&link.info("server")?);
        match start(&mut link, self.target, from.as_ref())? {
            Start::Refused(error) if self.id.is_some() => return Err(Failure::Connection(error)),
            Start::Refused(error) => {
                self.clear()?;
                copy_instead(self.server, self.target, &error)?;
                return Err(Failure::stop(
                    "copied, but cannot follow; stop the clients of Redis, and run this again with --replace before you switch",
                ));
            }
            Start::Resumed(id) => self.id = id.or(self.id.take()),
            Start::Snapshot(Position { id, offset }) => {
                match self.id.replace(id) {
                    None => {}
                    before if before == self.id => self.advise("Redis no longer has the missed writes, so all is copied again; a larger repl-backlog-size avoids that"),
                    // It may have lost its data, and the cluster may have the only copy.
                    Some(_) => return Err(Failure::stop(format!("Redis was restarted or replaced; {START_OVER}"))),
                }
                (self.offset, self.since, self.stale, self.ahead) =
                    (None, began, BTreeSet::new(), VecDeque::new());
                self.clear()?;
                self.db = copy_snapshot(&mut link, self.target, true)?;
                (self.offset, self.last_write) = (Some(offset), Instant::now());
            }
        }
        self.last_input = Instant::now();
        self.stop.is_following.store(true, Ordering::SeqCst);
        self.follow(&mut link, &mut self.server.connect()?)
    }

    fn clear(&mut self) -> TransferResult {
        if std::mem::replace(&mut self.is_dirty, true) {
            self.target.flush(None)?;
        }
        self.target.remove_libraries(None)
    }

    fn offset(&self) -> u64 {
        self.offset.unwrap_or(0)
    }

    fn follow(&mut self, link: &mut Connection, control: &mut Connection) -> TransferResult {
        let (mut fetched, mut end) = (None::<Fetched>, None);
        loop {
            link.queue(&format!("REPLCONF ACK {}", self.offset()), &[]);
            link.flush()?;
            let is_last = self.stop.is_requested.load(Ordering::SeqCst);
            let time = time_of(&control.info("server")?);
            let offset = self.offset_in(&control.info("replication")?)?;
            end = end.or(is_last.then_some(offset));
            self.show_lag(offset, time);
            if end.is_some_and(|end| self.offset() >= end) && self.stale.is_empty() {
                self.target.say(if self.target.is_in_use {
                    "stopped; clients have written to the cluster, so it may differ from Redis"
                } else {
                    "stopped; the cluster has all that Redis had written until then"
                });
                return Ok(());
            }
            if fetched.is_none() && !self.stale.is_empty() {
                fetched = Some(self.fetch(control)?);
            }
            let (polled, limit) =
                (Instant::now(), fetched.as_ref().map_or(u64::MAX, |it| it.offset));
            while polled.elapsed() < POLL_EVERY
                && self.offset() < limit
                && link.has_input(POLL_EVERY)?
            {
                self.read_some(link, control, limit)?;
                self.run_waiting()?;
                self.last_input = Instant::now();
            }
            if self.offset() < offset && self.last_input.elapsed() > SILENCE {
                return Err(Failure::Connection("the writes do not arrive".to_owned()));
            }
            if let Some(Fetched { dumps, .. }) = fetched.take_if(|_| self.offset() >= limit) {
                self.replace(dumps)?;
            }
        }
    }

    fn offset_in(&self, info: &Info) -> TransferResult<u64> {
        let is_same = self.id.as_deref() == Some(info.text("master_replid"));
        is_same
            .then(|| info.number("master_repl_offset"))
            .ok_or_else(|| Failure::Connection("the replication id has changed".to_owned()))
    }

    /// Records that Redis had `offset` at `time`. Prints the replication lag, and advice for the operator.
    fn show_lag(&mut self, offset: u64, time: Timestamp) {
        // Keep one hour of polls.
        self.ahead.truncate(18_000);
        self.ahead.push_back((offset, time));
        while let Some(&(_, time)) = self.ahead.front().filter(|it| it.0 <= self.offset()) {
            self.since = time;
            self.ahead.pop_front();
        }
        let (bytes, lag, stale) = (
            offset.saturating_sub(self.offset()),
            Duration::from_nanos(time.nanos_after(self.since)),
            self.stale.len(),
        );
        self.target.show_progress(|_| {
            format!("lag: {bytes} bytes, {:.1} s, {stale} keys to copy again", lag.as_secs_f64())
        });
        let is_quiet = self.last_write.elapsed() >= QUIET_AFTER;
        self.advise(match () {
            () if self.target.is_in_use => "clients already write to the cluster, and Redis can overwrite that: end this import with Ctrl-C",
            () if lag >= QUIET_AFTER => "catching up: do not switch the clients yet",
            () if !is_quiet => "following: stop the clients of Redis when you are ready",
            () if bytes > 0 || stale > 0 => return,
            () if self.target.check_complete().is_err() => "in sync, except for what was left out: end this import with Ctrl-C before you switch the clients",
            () => "in sync, and no writes for 2 s: it is safe to switch the clients; end this import with Ctrl-C first",
        });
    }

    fn advise(&mut self, advice: &'static str) {
        if std::mem::replace(&mut self.advice, advice) != advice {
            self.target.say(advice);
        }
    }

    /// Reads whole transactions that have begun to arrive, up to this offset.
    fn read_some(
        &mut self,
        link: &mut Connection,
        control: &mut Connection,
        limit: u64,
    ) -> TransferResult {
        let limit = limit.min(self.offset() + BATCH_BYTES as u64);
        while self.offset() < limit
            && self.waiting.len() < BATCH_STEPS
            && !link.input.buffered().is_empty()
        {
            let (before, mut db) = (link.input.offset(), self.db);
            let effects: Vec<_> = read_effects(&mut link.input, &mut db)?
                .into_iter()
                .flat_map(Effect::translated)
                .collect();
            let keys = effects
                .iter()
                .map(|it| known_keys(it).map_or_else(|| query_keys(control, it), Ok))
                .collect::<TransferResult<Vec<_>>>()?;
            // From here on, a broken connection cannot interrupt.
            (self.db, self.offset) = (db, Some(self.offset() + link.input.offset() - before));
            effects
                .into_iter()
                .zip(keys)
                .try_for_each(|(effect, keys)| self.apply(effect, keys))?;
        }
        Ok(())
    }

    fn apply(&mut self, effect: Effect, keys: Vec<RedisKey>) -> TransferResult {
        if !effect.only_removes() {
            self.last_write = Instant::now();
        }
        match (effect.name(), u32::try_from(effect.db)) {
            ("swapdb", _) => {
                Err(Failure::stop(format!("Redis has run SWAPDB, which Lally lacks; {START_OVER}")))
            }
            ("function", _) => self.target.change_libraries(&effect),
            ("flushall", _) => self.run_waiting().and_then(|()| self.target.flush(None)),
            ("flushdb", Ok(db @ 0..DATABASES)) => {
                self.run_waiting().and_then(|()| self.target.flush(Some(db)))
            }
            _ => {
                self.waiting.push(effect);
                self.waiting_keys.push(keys);
                Ok(())
            }
        }
    }

    fn run_waiting(&mut self) -> TransferResult {
        let effects = std::mem::take(&mut self.waiting);
        let keys = std::mem::take(&mut self.waiting_keys);
        let troubles = self.target.run(&effects, self.since)?;
        for (index, (effect, keys)) in effects.iter().zip(keys).enumerate() {
            match troubles.get(&index) {
                Some(Trouble::Refused(error)) if keys.is_empty() => {
                    _ = self.target.leave_out(&format!("the command {:?}", effect.name()), error);
                }
                // A key that is derived from a stale key is stale, too.
                None if effect.only_removes()
                    || !keys.iter().any(|key| self.stale.contains(key)) => {}
                _ => self.stale.extend(keys),
            }
        }
        if self.stale.len() > MAX_STALE {
            return Err(Failure::stop(format!(
                "the import cannot keep up with Redis; {START_OVER}"
            )));
        }
        Ok(())
    }

    /// Dumps some stale keys.
    fn fetch(&self, control: &mut Connection) -> TransferResult<Fetched> {
        let keys = || self.stale.iter().take(MAX_FETCHED_KEYS);
        control.prepare_dumps()?;
        control.queue("MULTI", &[]);
        control.queue("INFO replication", &[]);
        for (db, name) in keys() {
            control.queue(&format!("SELECT {db}"), &[]);
            control.queue_dump(name);
        }
        control.queue("EXEC", &[]);
        (0..2 + 3 * keys().count()).try_for_each(|_| control.read()?.bytes().map(drop))?;
        let head = control.read_line()?;
        if !head.starts_with('*') {
            return Err(Failure::Connection(head));
        }
        let (offset, mut dumps, mut bytes) =
            (self.offset_in(&control.read()?.info()?)?, Vec::new(), 0);
        for (db, name) in keys() {
            control.read()?.bytes()?;
            let dump = control.read_dump(*db, name.clone())?;
            if bytes < MAX_FETCHED_BYTES {
                bytes += dump.payload.as_ref().map_or(0, Vec::len);
                dumps.push(dump);
            }
        }
        Ok(Fetched { offset, dumps })
    }

    fn replace(&mut self, dumps: Vec<Dump>) -> TransferResult {
        for dump in dumps {
            self.target.change_key(dump.key.db, &dump.key.name, &Step::Remove)?;
            import_dump(&dump, self.target)?;
            self.stale.remove(&(dump.key.db, dump.key.name));
        }
        self.target.drain()
    }
}

/// The current time of Redis, minus a margin for a command that is still running.
fn time_of(info: &Info) -> Timestamp {
    let nanos = Some(info.number("server_time_usec").saturating_mul(1_000)).filter(|it| *it > 0);
    Timestamp::from_nanos(nanos.unwrap_or_else(|| now().as_nanos()).saturating_sub(100_000_000))
}

/// Queries Redis for the keys of a command that Lally does not know.
fn query_keys(control: &mut Connection, effect: &Effect) -> TransferResult<Vec<RedisKey>> {
    control.queue("COMMAND GETKEYS", &effect.slices());
    let Reply::List(names) = control.read()? else { return Ok(Vec::new()) };
    names.into_iter().map(|name| Ok((effect.db, name.bytes()?))).collect()
}
