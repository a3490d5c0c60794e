//! `Follower`: applies the writes of a Redis, as its replica.
//!
//! It counts the bytes of the commands that it has read, and goes on there after a broken connection. No command is sent to the
//! cluster twice. If it is not sure that a command has done the same there, its keys become *stale*: the reply was lost, Lally lacks
//! the command, or a key has expired earlier than in Redis. Stale keys are dumped in one transaction, together with the position of
//! Redis. They replace the keys of the cluster when the follower reaches that position.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::adapters::transfer::rdb::input::ReadError;
use crate::adapters::transfer::redis_files::{Effect, read_effects};
use crate::adapters::transfer::step::Step;
use crate::app::daemon::errors::RunError;
use crate::domain::{DATABASES, Timestamp};

use super::copy::{Position, Start, copy_instead, copy_snapshot, import_dump, start};
use super::effects::RedisKey;
use super::source::{Connection, Dump, Info, Reply, SILENCE, Server};
use super::target::{BATCH, Done, Failure, Target, Trouble, now};

/// How often Redis is asked for its position.
const POLL_EVERY: Duration = Duration::from_millis(200);

/// After so long without writes, the clients of Redis count as stopped.
const QUIET_AFTER: Duration = Duration::from_secs(2);

/// How long a broken connection is tried again.
const PATIENCE: Duration = Duration::from_secs(600);

/// How many keys may be stale. So many of them, or so many bytes, are fetched at a time.
const MAX_STALE: usize = 500_000;
const FETCHED: (usize, usize) = (1_000, 16 << 20);

const START_OVER: &str =
    "the cluster keeps what it has. To copy everything again, use --follow --replace";

/// How a signal reaches the follower.
#[derive(Default)]
pub(super) struct Stop {
    is_following: AtomicBool,
    is_asked: AtomicBool,
}

impl Stop {
    /// Returns whether a follower will apply the writes so far, and then end.
    pub(super) fn ask(&self) -> bool {
        !self.is_asked.swap(true, Ordering::SeqCst) && self.is_following.load(Ordering::SeqCst)
    }
}

pub(super) struct Follower<'a> {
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
    /// Commands that were read and not sent yet, and the keys of each.
    waiting: (Vec<Effect>, Vec<Vec<RedisKey>>),
    stale: BTreeSet<RedisKey>,
    /// What Redis has said that is not reached yet: its offset, and its time.
    ahead: VecDeque<(u64, Timestamp)>,
    /// The cluster has all that Redis had run by this time, on the clock of Redis.
    since: Timestamp,
    last_input: Instant,
    last_write: Instant,
    /// The last advice for the operator.
    advice: &'static str,
}

impl<'a> Follower<'a> {
    pub(super) fn run(
        server: &'a Server,
        target: &'a mut Target,
        replaces: bool,
        stop: &'a Stop,
    ) -> Done {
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
            waiting: Default::default(),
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
            let may_pass = this.id.is_some() && this.last_input.elapsed() < PATIENCE;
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

    fn connect_and_follow(&mut self) -> Done {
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

    fn clear(&mut self) -> Done {
        if std::mem::replace(&mut self.is_dirty, true) {
            self.target.flush(None)?;
        }
        self.target.remove_libraries(None)
    }

    fn offset(&self) -> u64 {
        self.offset.unwrap_or(0)
    }

    fn follow(&mut self, link: &mut Connection, control: &mut Connection) -> Done {
        let (mut fetched, mut end) = (None::<(u64, Vec<Dump>)>, None);
        loop {
            link.queue(&format!("REPLCONF ACK {}", self.offset()), &[]);
            link.flush()?;
            let is_last = self.stop.is_asked.load(Ordering::SeqCst);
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
            let (polled, limit) = (Instant::now(), fetched.as_ref().map_or(u64::MAX, |it| it.0));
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
            if let Some((_, dumps)) = fetched.take_if(|_| self.offset() >= limit) {
                self.replace(dumps)?;
            }
        }
    }

    fn offset_in(&self, info: &Info) -> Done<u64> {
        let is_same = self.id.as_deref() == Some(info.text("master_replid"));
        is_same
            .then(|| info.number("master_repl_offset"))
            .ok_or_else(|| Failure::Connection("the replication id has changed".to_owned()))
    }

    /// Redis had this offset at this time.
    fn show_lag(&mut self, offset: u64, time: Timestamp) {
        // An hour of them.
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
    fn read_some(&mut self, link: &mut Connection, control: &mut Connection, limit: u64) -> Done {
        let limit = limit.min(self.offset() + BATCH.1 as u64);
        while self.offset() < limit
            && self.waiting.0.len() < BATCH.0
            && !link.input.buffered().is_empty()
        {
            let (before, mut db) = (link.input.offset(), self.db);
            let effects: Vec<_> = read_effects(&mut link.input, &mut db)?
                .into_iter()
                .flat_map(Effect::translated)
                .collect();
            let keys = effects
                .iter()
                .map(|it| it.keys().map_or_else(|| ask_for_keys(control, it), Ok))
                .collect::<Done<Vec<_>>>()?;
            // From here on, a broken connection cannot interrupt.
            (self.db, self.offset) = (db, Some(self.offset() + link.input.offset() - before));
            effects
                .into_iter()
                .zip(keys)
                .try_for_each(|(effect, keys)| self.apply(effect, keys))?;
        }
        Ok(())
    }

    fn apply(&mut self, effect: Effect, keys: Vec<RedisKey>) -> Done {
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
                self.waiting.0.push(effect);
                self.waiting.1.push(keys);
                Ok(())
            }
        }
    }

    fn run_waiting(&mut self) -> Done {
        let (effects, keys) = std::mem::take(&mut self.waiting);
        let troubles = self.target.run(&effects, self.since)?;
        for (index, (effect, keys)) in effects.iter().zip(keys).enumerate() {
            match troubles.get(&index) {
                Some(Trouble::Refused(error)) if keys.is_empty() => {
                    _ = self.target.leave_out(&format!("the command {:?}", effect.name()), error);
                }
                // What is made from a stale key is stale, too.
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

    /// Dumps some stale keys. Returns the offset that Redis had then.
    fn fetch(&self, control: &mut Connection) -> Done<(u64, Vec<Dump>)> {
        let keys = || self.stale.iter().take(FETCHED.0);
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
            if bytes < FETCHED.1 {
                bytes += dump.1.as_ref().map_or(0, Vec::len);
                dumps.push(dump);
            }
        }
        Ok((offset, dumps))
    }

    fn replace(&mut self, dumps: Vec<Dump>) -> Done {
        for dump in dumps {
            self.target.change_key(dump.0.db, &dump.0.name, &Step::Remove)?;
            import_dump(&dump, self.target)?;
            self.stale.remove(&(dump.0.db, dump.0.name));
        }
        self.target.drain()
    }
}

/// The time of Redis, less a margin for a command that is running.
fn time_of(info: &Info) -> Timestamp {
    let nanos = Some(info.number("server_time_usec").saturating_mul(1_000)).filter(|it| *it > 0);
    Timestamp::from_nanos(nanos.unwrap_or_else(|| now().as_nanos()).saturating_sub(100_000_000))
}

/// The keys of a command that Lally does not know.
fn ask_for_keys(control: &mut Connection, effect: &Effect) -> Done<Vec<RedisKey>> {
    control.queue("COMMAND GETKEYS", &effect.slices());
    let Reply::List(names) = control.read()? else { return Ok(Vec::new()) };
    names.into_iter().map(|name| Ok((effect.db, name.bytes()?))).collect()
}
