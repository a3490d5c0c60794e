//! Imports the files of Redis.
//!
//! Files are checked before anything is written. If they contain commands, three more passes follow. The first
//! clears the keys that the commands name, so that the import can be repeated. The second writes, and
//! [postpones](POSTPONED_NS) near expiry times. The third restores those times.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use lally_daemon::RunError;
use lally_domain::{DATABASES, Timestamp, parse_number};
use lally_formats::effect::Effect;
use lally_formats::rdb::input::{Input, ReadError};
use lally_formats::rdb::reader::{Item, has_right_checksum};
use lally_formats::redis_files::{Event, RedisFiles, Source, files_at};
use lally_formats::step::{NEAR_NS, POSTPONED_NS, Step};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::effects::{RedisKey, known_keys};
use super::target::{
    BATCH_BYTES, BATCH_STEPS, Failure, Target, TransferResult, Trouble, now, shown_key,
};

const REWRITE: &str = "run BGREWRITEAOF in Redis, and import again";

/// How many keys a pass remembers, so that it does not send them again.
const RECENT_KEYS: usize = 400_000;

/// A file with the length that it had when it was opened. Redis may append to it, or replace it.
#[derive(Clone)]
struct OpenFile {
    name: String,
    file: Arc<File>,
    offset: u64,
    len: u64,
}

impl Read for OpenFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(buffer, self.offset).inspect(|count| self.offset += *count as u64)
    }
}

struct Replay<'a> {
    /// The files to import. Empty for a pipe, which can be read only once.
    files: &'a [OpenFile],
    target: &'a mut Target,
    /// Expiry times before this time are postponed.
    near: Option<Timestamp>,
    waiting: Vec<Effect>,
    waiting_bytes: usize,
    /// For each database (`None` for `FLUSHALL`), a reader that is positioned at its last flush.
    flushes: BTreeMap<Option<u64>, RedisFiles>,
}

pub(crate) fn import_path(path: &Path, target: &mut Target) -> TransferResult {
    let wrong =
        |path: &Path, error| RunError::Usage(format!("cannot read {}: {error}", path.display()));
    let mut files = Vec::new();
    for path in files_at(path).map_err(|error| wrong(path, error))? {
        let (len, file) = File::open(&path)
            .and_then(|it| Ok((it.metadata()?.len(), it)))
            .map_err(|error| wrong(&path, error))?;
        files.push(OpenFile {
            name: path.display().to_string(),
            file: Arc::new(file),
            offset: 0,
            len,
        });
    }
    let is_snapshot =
        |file: &OpenFile| file.len == 0 || has_right_checksum(Input::new(file.clone()), file.len);
    let commands = if files.iter().all(is_snapshot) {
        0
    } else {
        pass(reader(&files), "nothing was imported", count_commands)?
    };
    let near = (commands > 0).then(|| now().plus_nanos(NEAR_NS));
    if commands > 0 {
        change_keys(&mut reader(&files), u64::MAX, target, &Step::Clear, |event, _| {
            matches!(event, Event::Effect(_))
        })?;
    }
    Replay::new(&files, target, near).run(reader(&files))?;
    if commands > 0 {
        change_keys(&mut reader(&files), u64::MAX, target, &Step::Settle, |_, _| true)?;
        target.say(format!("{commands} commands applied after the snapshot"));
    }
    target.finish()
}

pub(crate) fn import_pipe(name: &str, source: Source, target: &mut Target) -> TransferResult {
    Replay::new(&[], target, None).run(RedisFiles::new(vec![(name.to_owned(), source)]))?;
    target.finish()
}

fn reader(files: &[OpenFile]) -> RedisFiles {
    RedisFiles::new(
        files
            .iter()
            .map(|it| (it.name.clone(), Box::new(it.clone().take(it.len)) as Source))
            .collect(),
    )
}

/// Runs one pass over the files. Adds the file name and the consequence (`result`) to a read error.
fn pass<T>(
    mut files: RedisFiles,
    result: &str,
    read: impl FnOnce(&mut RedisFiles) -> TransferResult<T>,
) -> TransferResult<T> {
    read(&mut files).map_err(|failure| match failure {
        Failure::Read(error @ ReadError::Io(..)) => Failure::stop(format!("{}: {error}; {result}", files.name)),
        Failure::Read(error) => RunError::Damaged(format!("{}: {error}; {result}. Get another copy of the file, or import from redis://HOST with --scan", files.name)).into(),
        other => other,
    })
}

fn count_commands(files: &mut RedisFiles) -> TransferResult<u64> {
    let mut count = 0;
    while let Some(event) = files.next_event()? {
        match event {
            Event::Effect(effect) if effect.name() == "swapdb" => {
                return Err(Failure::stop(format!(
                    "{} has SWAPDB, which Lally lacks; {REWRITE}",
                    files.name
                )));
            }
            Event::Effect(_) => count += 1,
            Event::Item(_) => {}
        }
    }
    Ok(count)
}

/// The keys of a command. For a command that Lally does not know, assumes that the first argument is the key.
fn keys_of(effect: &Effect) -> Vec<RedisKey> {
    known_keys(effect).unwrap_or_else(|| {
        effect.arguments.get(1).map(|name| (effect.db, name.clone())).into_iter().collect()
    })
}

/// Sends `step` for each wanted key in the events up to number `last`.
fn change_keys(
    files: &mut RedisFiles,
    last: u64,
    target: &mut Target,
    step: &Step<'_>,
    is_wanted: impl Fn(&Event, u64) -> bool,
) -> TransferResult {
    let mut recent = HashSet::new();
    while files.events < last
        && let Some(event) = files.next_event()?
    {
        let keys = match &event {
            Event::Item(Item::Key(key)) => vec![(key.db, key.name.clone())],
            Event::Item(Item::Library(_)) => continue,
            Event::Effect(effect) => {
                effect.clone().translated().iter().filter_map(known_keys).flatten().collect()
            }
        };
        for (db, name) in keys.into_iter().filter(|(db, name)| {
            is_wanted(&event, *db) && recent.insert(xxh3_128_with_seed(name, *db))
        }) {
            target.change_key(db, &name, step)?;
        }
        if recent.len() > RECENT_KEYS {
            recent.clear();
        }
    }
    Ok(())
}

impl<'a> Replay<'a> {
    const fn new(files: &'a [OpenFile], target: &'a mut Target, near: Option<Timestamp>) -> Self {
        Self {
            files,
            target,
            near,
            waiting: Vec::new(),
            waiting_bytes: 0,
            flushes: BTreeMap::new(),
        }
    }

    fn run(mut self, files: RedisFiles) -> TransferResult {
        let total: u64 = self.files.iter().map(|file| file.len).sum();
        pass(files, "a part was imported", |files| {
            while let Some(event) = files.next_event()? {
                self.apply(event, files)?;
                let percent = || {
                    (100 * files.bytes_read())
                        .checked_div(total)
                        .map(|it| format!("{it} %: "))
                        .unwrap_or_default()
                };
                self.target.show_progress(|it| format!("{}{} keys imported", percent(), it.keys));
            }
            if let Some(offset) = files.cut_at {
                self.target.leave_out(
                    &format!("{} from offset {offset} on", files.name),
                    "the command is incomplete, as after a crash",
                );
            }
            self.run_waiting()
        })
    }

    fn apply(&mut self, event: Event, files: &mut RedisFiles) -> TransferResult {
        let near = self.near;
        let postponed = |until: Timestamp| {
            if Some(until) < near { until.plus_nanos(POSTPONED_NS) } else { until }
        };
        match event {
            Event::Item(Item::Library(code)) => self.target.load_library(&code),
            Event::Item(Item::Key(key)) if near.is_none() && self.target.skips(&key) => Ok(()),
            Event::Item(Item::Key(key)) => self.target.import_key(&key, |sink| {
                files.read_value(&mut |step| sink(step.map_time(postponed)))
            }),
            Event::Effect(_) if near.is_none() => Err(Failure::stop(
                "an append-only file cannot be imported from a pipe; give its path",
            )),
            Event::Effect(effect) if effect.name() == "function" => {
                self.target.change_libraries(&effect)
            }
            Event::Effect(effect) if effect.name() == "flushall" => self.flush(None, files.events),
            Event::Effect(effect) if effect.name() == "flushdb" => {
                self.flush(Some(effect.db.min(DATABASES.into())), files.events)
            }
            Event::Effect(effect) => {
                for mut effect in effect.translated() {
                    if let Some(text) = effect.expiry_mut()
                        && let Some(ms @ 1..) = parse_number(text)
                    {
                        *text =
                            postponed(Timestamp::from_millis(ms)).as_millis().to_string().into();
                    }
                    self.waiting_bytes += effect.bytes();
                    self.waiting.push(effect);
                }
                if self.waiting.len() >= BATCH_STEPS || self.waiting_bytes >= BATCH_BYTES {
                    self.run_waiting()
                } else {
                    Ok(())
                }
            }
        }
    }

    /// Replays a flush: deletes the keys that the files name up to this event. Other keys of the cluster are kept.
    fn flush(&mut self, db: Option<u64>, event: u64) -> TransferResult {
        self.run_waiting()?;
        let earlier = self.flushes.entry(db).or_insert_with(|| reader(self.files));
        change_keys(earlier, event, self.target, &Step::Clear, |_, of_key| {
            db.is_none_or(|db| db == of_key)
        })
    }

    fn run_waiting(&mut self) -> TransferResult {
        let troubles = self.target.run(&self.waiting, now())?;
        self.waiting_bytes = 0;
        for (index, effect) in self.waiting.drain(..).enumerate() {
            match troubles.get(&index) {
                Some(Trouble::NoResponse) => {
                    return Err(Failure::stop(
                        "a node has failed, and may have applied a part of the commands; import again",
                    ));
                }
                Some(Trouble::Refused(error)) => {
                    let keys: Vec<_> =
                        keys_of(&effect).iter().map(|(db, name)| shown_key(*db, name)).collect();
                    let on = if keys.is_empty() { "" } else { " on " };
                    let reason = if error.starts_with("NOPERM") {
                        error.clone()
                    } else {
                        format!("{error}; {REWRITE}")
                    };
                    self.target
                        .leave_out(&format!("{:?}{on}{}", effect.name(), keys.join(", ")), reason);
                }
                Some(Trouble::Expiry) | None => {}
            }
        }
        Ok(())
    }
}
