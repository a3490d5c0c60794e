//! `RedisFiles`: reads an RDB file, an append-only file, or the append-only directory of Redis 7.
//!
//! Each file has a snapshot in the RDB format, or commands, or a snapshot followed by commands.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use lally_domain::parse_number;

use crate::effect::Effect;
use crate::rdb::input::{Input, Parsed, ReadError};
use crate::rdb::reader::{FileReader, HEAD_BYTES, Item, Sink, file_version};
use crate::resp::{Header, read_line, read_string};

/// The content of one file.
pub type Source = Box<dyn Read + Send>;

/// One item or command that was read from the files.
pub enum Event {
    /// A key or a library from a snapshot.
    Item(Item),
    /// A write command.
    Effect(Effect),
}

/// Reads several files of Redis as one sequence of events.
pub struct RedisFiles {
    /// The name of the file that is being read.
    pub name: String,
    input: Input<Source>,
    later: VecDeque<(String, Source)>,
    snapshot: Option<FileReader>,
    db: u64,
    effects: VecDeque<Effect>,
    /// How many events have been read.
    pub events: u64,
    earlier_bytes: u64,
    /// The offset of a truncated last command, if there is one. As in Redis, that command is ignored.
    pub cut_at: Option<u64>,
}

/// Whether a file of Redis begins with these bytes.
pub fn is_redis_head(head: &[u8]) -> bool {
    file_version(head).is_some()
        || matches!(head, [b'*', b'1'..=b'9', b'\r', ..] | [b'#', b'T', b'S', b':', ..])
}

/// Whether this is a file of Redis, or a directory with its manifest or its `dump.rdb`.
pub fn is_from_redis(path: &Path) -> bool {
    let mut head = [0; HEAD_BYTES];
    find_manifest(path).is_some()
        || path.join("dump.rdb").is_file()
        || (path.is_file()
            && File::open(path).and_then(|mut it| it.read_exact(&mut head)).is_ok()
            && is_redis_head(&head))
}

fn find_manifest(path: &Path) -> Option<PathBuf> {
    let inside = [path.to_owned(), path.join("appendonlydir")]
        .into_iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten();
    let is_final = |path: &PathBuf| {
        path.file_name().is_some_and(|it| !it.as_encoded_bytes().starts_with(b"temp-"))
    };
    let mut paths =
        [path.to_owned()].into_iter().chain(inside.map(|it| it.path()).filter(is_final));
    paths.find(|it| it.extension().is_some_and(|it| it == "manifest"))
}

/// The files that Redis would load from this path, in order.
pub fn files_at(path: &Path) -> io::Result<Vec<PathBuf>> {
    let Some(manifest) = find_manifest(path) else {
        return Ok(vec![if path.is_dir() { path.join("dump.rdb") } else { path.to_owned() }]);
    };
    let mut files = Vec::new();
    for line in io::read_to_string(File::open(&manifest)?.take(1 << 20))?
        .lines()
        .filter(|it| !it.starts_with('#'))
    {
        let parts = line
            .strip_prefix("file ")
            .and_then(|it| it.rsplit_once(" seq "))
            .filter(|(name, _)| !name.contains('/'));
        let (name, rest) = parts.ok_or_else(|| {
            io::Error::other(format!("invalid line in the manifest: {line:.100?}"))
        })?;
        // The type h is history.
        if !rest.contains("type h") {
            files.push(manifest.with_file_name(name.trim_matches('"')));
        }
    }
    Ok(files)
}

impl RedisFiles {
    /// Reads these files in order. Each has a name for messages.
    pub fn new(files: Vec<(String, Source)>) -> Self {
        Self {
            name: String::new(),
            input: Input::new(Box::new(io::empty())),
            later: files.into(),
            snapshot: None,
            db: 0,
            effects: VecDeque::new(),
            events: 0,
            earlier_bytes: 0,
            cut_at: None,
        }
    }

    /// How many bytes of all files have been consumed.
    pub const fn bytes_read(&self) -> u64 {
        self.earlier_bytes + self.input.offset()
    }

    /// Reads the next event. `None` at the end of the last file.
    pub fn next_event(&mut self) -> Parsed<Option<Event>> {
        self.events += 1;
        loop {
            if let Some(item) =
                self.snapshot.as_mut().map(|it| it.next(&mut self.input)).transpose()?.flatten()
            {
                return Ok(Some(Event::Item(item)));
            }
            self.snapshot = None;
            if let Some(effect) = self.effects.pop_front() {
                return Ok(Some(Event::Effect(effect)));
            }
            let offset = self.input.offset();
            match self.input.peek()? {
                None => {
                    let Some((name, source)) = self.later.pop_front() else { return Ok(None) };
                    (self.earlier_bytes, self.name, self.input, self.db) =
                        (self.bytes_read(), name, Input::new(source), 0);
                }
                Some(b'R' | b'V') if offset == 0 => {
                    self.snapshot = Some(FileReader::open(&mut self.input)?);
                }
                Some(b'*' | b'#') => match read_effects(&mut self.input, &mut self.db) {
                    Err(ReadError::Ended(_)) if self.later.is_empty() => {
                        self.cut_at = Some(offset);
                        return Ok(None);
                    }
                    effects => self.effects = effects?.into(),
                },
                // `redis-cli --rdb -` leaves the 40-character end marker in its output.
                Some(_)
                    if self.input.take(40).is_ok_and(|it| it.iter().all(u8::is_ascii_hexdigit)) => {
                }
                Some(_) => return Err(ReadError::Invalid(offset, "invalid command".to_owned())),
            }
        }
    }

    /// See [`FileReader::read_value`].
    pub fn read_value<E: From<ReadError>>(
        &mut self,
        sink: Sink<'_, E>,
    ) -> Result<Option<String>, E> {
        self.snapshot.as_mut().map_or(Ok(None), |it| it.read_value(&mut self.input, sink))
    }
}

fn read_argument(input: &mut Input<impl Read>) -> Parsed<Vec<u8>> {
    match Header::parse(read_line(input)?) {
        Header::Bulk(len) => read_string(input, len),
        _ => Err(input.invalid("invalid command")),
    }
}

/// Reads the writes of the next command or transaction, and updates the selected database `db`. On an error, `db`
/// is unchanged.
pub fn read_effects(input: &mut Input<impl Read>, db: &mut u64) -> Parsed<Vec<Effect>> {
    let (mut effects, mut selected, mut is_transaction) = (Vec::new(), *db, false);
    loop {
        let count = match read_line(input)? {
            // An annotation, such as a timestamp.
            [b'#', ..] => 0,
            line => match Header::parse(line) {
                Header::Array(count) => count,
                _ => return Err(input.invalid("invalid command")),
            },
        };
        let mut arguments = (0..count).map(|_| read_argument(input)).collect::<Parsed<Vec<_>>>()?;
        arguments.iter_mut().take(1).for_each(|name| name.make_ascii_lowercase());
        match arguments.first().map(Vec::as_slice) {
            Some(b"multi") => is_transaction = true,
            Some(b"exec") => is_transaction = false,
            Some(b"select") => {
                let number = arguments.get(1).and_then(|it| parse_number(it)?.try_into().ok());
                selected = number.ok_or_else(|| input.invalid("invalid database"))?;
            }
            None
            | Some(
                b"ping" | b"replconf" | b"publish" | b"spublish" | b"script" | b"pfcount"
                | b"xcfgset" | b"xidmprecord",
            ) => {}
            Some(_) => effects.push(Effect { db: selected, arguments }),
        }
        if !is_transaction {
            *db = selected;
            return Ok(effects);
        }
    }
}
