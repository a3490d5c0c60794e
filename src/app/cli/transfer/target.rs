//! `Target`: the cluster that an import writes to.
//!
//! Steps on keys are sent in batches, one at a time, while the next batch is filled. A batch is retried until it
//! succeeds. Commands are sent at most once.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt::Display;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use lally_adapters::clock::SystemClock;
use lally_daemon::RunError;
use lally_domain::{
    DATABASES, MAX_KEY_BYTES, MAX_VALUE_BYTES, Timestamp, database_prefix, split_database,
};
use lally_formats::effect::Effect;
use lally_formats::rdb::input::ReadError;
use lally_formats::rdb::reader::{FileKey, Payload, Sink};
use lally_formats::step::{ClientWrites, Header, Outcome, Step};
use lally_ports::Clock;
use lally_resp::library_name;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinHandle;
use xxhash_rust::xxh3::xxh3_64;

use super::session::{PAUSE, PROGRESS_INTERVAL, Session, TIMEOUT};

/// The number of steps and of bytes at which a batch is full. A batch blocks other writes for about 10 ms.
pub(crate) const BATCH_STEPS: usize = 4_096;
pub(crate) const BATCH_BYTES: usize = 1 << 20;

/// How many skipped keys are remembered, so that they are not listed twice.
const MAX_REMEMBERED: usize = 1_000_000;

/// Why an import has stopped.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The source cannot be read. For a server, another attempt may help.
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("{0}")]
    Connection(String),
    #[error(transparent)]
    Final(#[from] RunError),
}

pub(crate) type TransferResult<T = ()> = Result<T, Failure>;

/// Why a command may not have had the same effect as in Redis.
pub(crate) enum Trouble {
    Refused(String),
    /// See [`Outcome::doubtful`].
    Expiry,
    /// There was no response, so the command may or may not have run.
    NoResponse,
}

struct ImportRequest {
    /// The request body. It starts with space for the header.
    body: Vec<u8>,
    steps: usize,
    keys: Vec<BatchKey>,
}

/// What is needed to report a key of a batch if the cluster rejects it.
struct BatchKey {
    /// Its line number, in an import of JSON lines.
    line: u64,
    /// Whether its steps are split across batches.
    is_split: bool,
}

/// A line in a file of JSON lines.
pub(crate) struct LinePosition {
    pub(crate) file: String,
    pub(crate) number: u64,
}

/// A batch in flight.
struct Sent {
    body: Bytes,
    keys: Vec<BatchKey>,
    /// The task that sends it.
    task: JoinHandle<Result<Option<Outcome>, RunError>>,
}

pub(crate) struct Target {
    session: Arc<Mutex<Session>>,
    runtime: Handle,
    output: mpsc::Sender<String>,
    header: Header,
    batch: ImportRequest,
    sent: Option<Sent>,
    /// The key that the next steps apply to.
    key: Vec<u8>,
    /// The current line, when importing lines of JSON.
    /// If set, a rejected key ends the import.
    pub(crate) line: Option<LinePosition>,
    /// Split keys of which one part was rejected. Their other parts must be deleted.
    broken: BTreeSet<Vec<u8>>,
    left_out: HashSet<u64>,
    libraries: BTreeSet<String>,
    /// The first count of client writes that each primary process reported.
    client_writes: BTreeMap<u64, u64>,
    /// Whether Redis clients have written to the cluster since the import began.
    pub(crate) is_in_use: bool,
    pub(crate) keys: u64,
    expired: u64,
    pub(crate) began: Instant,
    shown: Instant,
}

impl Failure {
    pub(crate) fn stop(message: impl Into<String>) -> Self {
        RunError::Command(message.into()).into()
    }

    /// Converts this failure to a `RunError` that names `server`.
    pub(crate) fn about(self, server: &str) -> RunError {
        match self {
            Self::Final(error) => error,
            Self::Read(error @ ReadError::Invalid(..)) => {
                RunError::Command(format!("{server}: {error}"))
            }
            other => RunError::Unreachable(format!(
                "{server}: {other}; check the address, and whether it needs TLS (rediss://)"
            )),
        }
    }
}

impl Default for ImportRequest {
    fn default() -> Self {
        Self { body: vec![0; size_of::<Header>()], steps: 0, keys: Vec::new() }
    }
}

pub(crate) fn now() -> Timestamp {
    SystemClock.now()
}

/// Returns the stored key for a name in a Redis database, or why Lally cannot store it.
pub(crate) fn stored_key(db: u64, name: &[u8]) -> Result<Vec<u8>, &'static str> {
    let db = u32::try_from(db)
        .ok()
        .filter(|db| *db < DATABASES)
        .ok_or("Lally has only the databases 0 to 15")?;
    let key = [&database_prefix(db), name].concat();
    match split_database(&key) {
        _ if name.len() > MAX_KEY_BYTES => Err("its name has more than 64 KiB"),
        (found, _) if found != db => Err("its name is reserved"),
        _ => Ok(key),
    }
}

pub(crate) fn shown_key(db: u64, name: &[u8]) -> String {
    format!("key \"{}\" in database {db}", name.get(..1_024).unwrap_or(name).escape_ascii())
}

impl Target {
    pub(crate) fn new(session: Session, output: mpsc::Sender<String>) -> Self {
        Self {
            session: Arc::new(session.into()),
            runtime: Handle::current(),
            output,
            header: Header { import: rand::random(), number: 0, since: Timestamp::ZERO },
            batch: ImportRequest::default(),
            sent: None,
            key: Vec::new(),
            line: None,
            broken: BTreeSet::new(),
            left_out: HashSet::new(),
            libraries: BTreeSet::new(),
            client_writes: BTreeMap::new(),
            is_in_use: false,
            keys: 0,
            expired: 0,
            began: Instant::now(),
            shown: Instant::now(),
        }
    }

    /// Prints a line to standard output.
    pub(crate) fn say(&self, line: impl Into<String>) {
        self.output.blocking_send(line.into()).ok();
    }

    /// Prints a line to standard error, if the last one is old enough.
    pub(crate) fn show_progress(&mut self, line: impl FnOnce(&Self) -> String) {
        if self.shown.elapsed() >= PROGRESS_INTERVAL {
            self.shown = Instant::now();
            writeln!(io::stderr(), "{}", line(self)).ok();
        }
    }

    /// Reports something that is not imported. Returns whether it was not reported before.
    pub(crate) fn leave_out(&mut self, what: &str, reason: impl Display) -> bool {
        let is_new =
            self.left_out.len() >= MAX_REMEMBERED || self.left_out.insert(xxh3_64(what.as_bytes()));
        if is_new {
            self.say(format!("left out: {what}: {reason}"));
        }
        is_new
    }

    pub(crate) fn check_complete(&self) -> Result<(), RunError> {
        let incomplete = || {
            RunError::Incomplete("the import is incomplete; the lines that begin with \"left out\" say what is missing".into())
        };
        self.left_out.is_empty().then_some(()).ok_or_else(incomplete)
    }

    /// Sends the remaining steps, and prints how many keys were imported and skipped.
    pub(crate) fn finish(&mut self) -> TransferResult {
        self.drain()?;
        let (keys, expired) = (std::mem::take(&mut self.keys), std::mem::take(&mut self.expired));
        self.say(format!("{keys} keys imported in {:.1} s", self.began.elapsed().as_secs_f64()));
        if expired > 0 {
            self.say(format!("{expired} keys skipped: they have expired"));
        }
        Ok(())
    }

    /// Whether a key has expired. If so, it counts as skipped.
    pub(crate) fn skips(&mut self, key: &FileKey) -> bool {
        let has_expired = key.expires.is_some_and(|until| until <= now());
        self.expired += u64::from(has_expired);
        has_expired
    }

    /// Imports a key. `read` produces its steps, and returns the reason if Lally cannot store it.
    pub(crate) fn import_key(
        &mut self,
        key: &FileKey,
        read: impl FnOnce(Sink<'_, Failure>) -> TransferResult<Option<String>>,
    ) -> TransferResult {
        let mut has_steps = false;
        let refusal = match stored_key(key.db, &key.name) {
            Err(reason) => Some(reason.to_owned()),
            Ok(stored) => read(&mut |step| {
                if !std::mem::replace(&mut has_steps, true) {
                    self.begin_key(&stored)?;
                }
                self.push(&step)
            })?,
        };
        let Some(reason) = refusal else {
            self.keys += 1;
            return Ok(());
        };
        self.leave_out(&shown_key(key.db, &key.name), reason);
        if has_steps { self.push(&Step::Clear) } else { Ok(()) }
    }

    /// Adds one step for a key. Does nothing if Lally cannot store a key with this name and database.
    pub(crate) fn change_key(&mut self, db: u64, name: &[u8], step: &Step<'_>) -> TransferResult {
        stored_key(db, name)
            .map_or(Ok(()), |key| self.begin_key(&key).and_then(|()| self.push(step)))
    }

    pub(crate) fn begin_key(&mut self, key: &[u8]) -> TransferResult {
        // Send the batch well before it is full, so that only large keys are split.
        if 2 * self.batch.steps >= BATCH_STEPS || 2 * self.batch.body.len() >= BATCH_BYTES {
            self.send()?;
        }
        key.clone_into(&mut self.key);
        self.name_key(false);
        Ok(())
    }

    fn name_key(&mut self, is_split: bool) {
        Step::Key(&self.key).encode(&mut self.batch.body);
        self.batch
            .keys
            .push(BatchKey { line: self.line.as_ref().map_or(0, |it| it.number), is_split });
    }

    pub(crate) fn push(&mut self, step: &Step<'_>) -> TransferResult {
        if self.batch.keys.is_empty() {
            self.name_key(true);
        }
        step.encode(&mut self.batch.body);
        self.batch.steps += 1;
        // In the log, each member repeats its key.
        if self.batch.steps >= BATCH_STEPS
            || self.batch.body.len() + self.batch.steps * self.key.len() >= 2 * BATCH_BYTES
        {
            self.batch.keys.last_mut().into_iter().for_each(|key| key.is_split = true);
            self.send()?;
        }
        Ok(())
    }

    /// Waits for the previous batch to complete, and then sends the current one.
    pub(crate) fn send(&mut self) -> TransferResult {
        self.await_sent()?;
        let batch = std::mem::take(&mut self.batch);
        let is_large = batch.body.len() > 8 * BATCH_BYTES;
        if batch.steps > 0 {
            self.sent = Some(self.start(batch, true));
        }
        if is_large { self.await_sent() } else { Ok(()) }
    }

    /// Sends all steps and waits until they are applied. Must not be called in the middle of a key.
    pub(crate) fn drain(&mut self) -> TransferResult {
        self.send()?;
        self.await_sent()?;
        for key in std::mem::take(&mut self.broken) {
            self.begin_key(&key).and_then(|()| self.push(&Step::Clear))?;
        }
        self.send()?;
        self.await_sent()
    }

    fn start(&mut self, mut batch: ImportRequest, may_repeat: bool) -> Sent {
        self.header.number += 1;
        let (mut header, session) = (Vec::new(), Arc::clone(&self.session));
        self.header.encode(&mut header);
        batch.body.splice(..header.len(), header);
        let (body, began) = (Bytes::from(batch.body), Instant::now());
        Sent {
            body: body.clone(),
            keys: batch.keys,
            task: self.runtime.spawn(async move {
                let mut session = session.lock().await;
                while began.elapsed() < TIMEOUT {
                    let outcome = session
                        .request::<Outcome>("/import", &body, may_repeat)
                        .await?
                        .filter(|it| it.status == "success");
                    if outcome.is_some() || !may_repeat {
                        return Ok(outcome);
                    }
                    session.pass_on();
                    tokio::time::sleep(PAUSE).await;
                }
                Err(RunError::QuorumMissed(
                    "fewer nodes than required have taken the data; see 'lally cluster'".into(),
                ))
            }),
        }
    }

    fn await_outcome(&mut self, sent: &mut Sent) -> TransferResult<Option<Outcome>> {
        let outcome = self
            .runtime
            .block_on(&mut sent.task)
            .map_err(|error| Failure::stop(error.to_string()))??;
        let Some(Outcome { client_writes, shard_writes, refused, .. }) = &outcome else {
            return Ok(None);
        };
        for &ClientWrites { process, count } in shard_writes.iter().chain([client_writes]) {
            self.is_in_use |= *self.client_writes.entry(process).or_insert(count) < count;
        }
        if refused.iter().any(|(_, error)| error.starts_with("OOM")) {
            return Err(Failure::stop(
                "the memory of the cluster is full; raise max_memory, and import again",
            ));
        }
        Ok(outcome)
    }

    fn await_sent(&mut self) -> TransferResult {
        let Some(mut sent) = self.sent.take() else { return Ok(()) };
        let refused = self.await_outcome(&mut sent)?.unwrap_or_default().refused;
        let mut rest = sent.body.get(size_of::<Header>()..).unwrap_or_default();
        let keys = std::iter::from_fn(|| Step::decode(&mut rest))
            .filter_map(|it| if let Step::Key(key) = it { Some(key) } else { None });
        let mut keys = keys.zip(sent.keys).enumerate();
        for (number, error) in refused {
            let Some((_, (key, BatchKey { line, is_split }))) = keys.find(|it| it.0 == number)
            else {
                break;
            };
            if let Some(LinePosition { file, .. }) = &self.line {
                return Err(super::lines::wrong_line(file, line, &error));
            }
            let (db, name) = split_database(key);
            let is_new = self.leave_out(&shown_key(db.into(), name), error);
            self.keys = self.keys.saturating_sub(is_new.into());
            self.broken.extend(is_split.then(|| key.to_vec()));
        }
        Ok(())
    }

    /// Replays commands that Redis executed at `since` or later. Returns those that may have had a different effect,
    /// by index.
    pub(crate) fn run(
        &mut self,
        effects: &[Effect],
        since: Timestamp,
    ) -> TransferResult<BTreeMap<usize, Trouble>> {
        self.drain()?;
        self.header.since = since;
        let (mut troubles, mut left) = (BTreeMap::new(), effects.iter().enumerate().peekable());
        while left.peek().is_some() {
            let (mut batch, mut indexes) = (ImportRequest::default(), Vec::new());
            // Only a very large transaction is split.
            while let Some((index, effect)) = left
                .next_if(|_| indexes.len() < 4 * BATCH_STEPS && batch.body.len() < 16 * BATCH_BYTES)
            {
                match u32::try_from(effect.db) {
                    Ok(db @ 0..DATABASES) if effect.bytes() <= 2 * MAX_VALUE_BYTES => {
                        Step::Command(db, effect.slices()).encode(&mut batch.body);
                        indexes.push(index);
                    }
                    _ => {
                        _ = troubles.insert(
                            index,
                            Trouble::Refused(
                                "it is too long, or its database is above 15".to_owned(),
                            ),
                        );
                    }
                }
            }
            let mut sent = self.start(batch, false);
            let Some(Outcome { doubtful, refused, .. }) = self.await_outcome(&mut sent)? else {
                troubles.extend(indexes.into_iter().map(|index| (index, Trouble::NoResponse)));
                continue;
            };
            let refused =
                refused.into_iter().map(|(number, error)| (number, Trouble::Refused(error)));
            let all = doubtful.into_iter().map(|number| (number, Trouble::Expiry)).chain(refused);
            troubles
                .extend(all.filter_map(|(number, trouble)| Some((*indexes.get(number)?, trouble))));
        }
        Ok(troubles)
    }

    /// Runs an idempotent command, or an empty request, until it gets a response. Returns the command's error, if any.
    pub(crate) fn ensure(&mut self, command: Option<Step<'_>>) -> TransferResult<Option<String>> {
        self.drain()?;
        let mut batch = ImportRequest::default();
        let has_command = command.map(|it| it.encode(&mut batch.body)).is_some();
        let mut sent = self.start(batch, true);
        let mut outcome = self.await_outcome(&mut sent)?.unwrap_or_default();
        if has_command && !outcome.shard_writes.is_empty() {
            // Later keys go to other primaries. This one must learn to drop a late copy of the command.
            self.ensure(None)?;
        }
        Ok(outcome.refused.pop().map(|(_, error)| error))
    }

    /// Deletes all keys of one database, or of all databases. Fails if clients have begun to use the cluster.
    pub(crate) fn flush(&mut self, db: Option<u32>) -> TransferResult {
        self.ensure(None)?;
        if self.is_in_use {
            return Err(Failure::stop(
                "stopped: to continue, the cluster would have to be emptied, but Redis clients have written to it",
            ));
        }
        let error = self.ensure(Some(Step::Command(
            db.unwrap_or(0),
            vec![db.map_or(b"flushall", |_| b"flushdb")],
        )))?;
        error.map_or(Ok(()), |error| {
            Err(Failure::stop(format!("cannot empty the cluster: {error}")))
        })
    }

    pub(crate) fn has_keys(&self) -> TransferResult<bool> {
        let mut cursor = Value::from("0");
        while !cursor.is_null() {
            let body = serde_json::json!({ "limit": 1, "cursor": cursor }).to_string().into();
            let page = self.runtime.block_on(async {
                self.session.lock().await.request::<Value>("/keys", &body, true).await
            })?;
            let page =
                page.ok_or_else(|| Failure::stop("the response of the node broke off; try again"))?;
            if page.pointer("/keys/0").is_some() {
                return Ok(true);
            }
            cursor = page.get("next").cloned().unwrap_or_default();
        }
        Ok(false)
    }

    pub(crate) fn load_library(&mut self, code: &[u8]) -> TransferResult {
        let name = library_name(code).unwrap_or_default();
        match self.ensure(Some(Step::Command(0, vec![b"function", b"load", b"replace", code])))? {
            Some(error) => self.leave_out(&format!("library \"{name}\""), error),
            None => self.libraries.insert(name),
        };
        Ok(())
    }

    /// Loads what `FUNCTION DUMP` has returned.
    pub(crate) fn load_libraries(&mut self, payload: &[u8]) -> TransferResult {
        let mut payload = Payload::open(payload, u64::MAX)?;
        while let Some(code) = payload.library()? {
            self.load_library(&code)?;
        }
        Ok(())
    }

    /// Deletes the library with this name, or all libraries. Libraries that this import has not loaded are kept.
    pub(crate) fn remove_libraries(&mut self, only: Option<&[u8]>) -> TransferResult {
        for name in
            self.libraries.clone().iter().filter(|name| only.is_none_or(|it| it == name.as_bytes()))
        {
            // Ignore the error: after a retry, the library is already gone.
            self.ensure(Some(Step::Command(0, vec![b"function", b"delete", name.as_bytes()])))?;
            self.libraries.remove(name);
        }
        Ok(())
    }

    /// Replays a `FUNCTION` command that Redis has executed.
    pub(crate) fn change_libraries(&mut self, effect: &Effect) -> TransferResult {
        let is = |word: &[u8], wanted: &str| word.eq_ignore_ascii_case(wanted.as_bytes());
        match effect.slices()[..] {
            [_, word, .., code] if is(word, "load") => self.load_library(code),
            [_, word, name] if is(word, "delete") => self.remove_libraries(Some(name)),
            [_, _, payload, policy] if is(policy, "flush") => {
                self.remove_libraries(None).and_then(|()| self.load_libraries(payload))
            }
            [_, word, payload, ..] if is(word, "restore") => self.load_libraries(payload),
            _ => self.remove_libraries(None),
        }
    }
}
