//! `RedisFiles`: reads an RDB file, an append-only file, or the append-only directory of Redis 7.
//!
//! Each file has a snapshot in the RDB format, commands, or first the one and then the others.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::domain::parse_number;

use super::rdb::input::{Input, Parsed, ReadError};
use super::rdb::reader::{FileReader, HEAD_BYTES, Item, Sink, file_version};

const MAX_LINE_BYTES: usize = 64 * 1_024;

pub(crate) type Source = Box<dyn Read + Send>;

/// A write of Redis. There is at least one argument, and the first is the name in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Effect {
    pub(crate) db: u64,
    pub(crate) arguments: Vec<Vec<u8>>,
}

pub(crate) enum Event {
    Item(Item),
    Effect(Effect),
}

pub(crate) struct RedisFiles {
    /// The name of the file that is being read.
    pub(crate) name: String,
    input: Input<Source>,
    later: VecDeque<(String, Source)>,
    snapshot: Option<FileReader>,
    db: u64,
    effects: VecDeque<Effect>,
    /// How many events were read, and how many bytes of earlier files.
    pub(crate) events: u64,
    earlier_bytes: u64,
    /// Where a last command begins that is not complete. As in Redis, it is left out.
    pub(crate) cut_at: Option<u64>,
}

/// Whether a file of Redis begins with these bytes.
pub(crate) fn is_redis_head(head: &[u8]) -> bool {
    file_version(head).is_some()
        || matches!(head, [b'*', b'1'..=b'9', b'\r', ..] | [b'#', b'T', b'S', b':', ..])
}

/// Whether this is a file of Redis, or a directory with its manifest or its `dump.rdb`.
pub(crate) fn is_from_redis(path: &Path) -> bool {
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
pub(crate) fn files_at(path: &Path) -> io::Result<Vec<PathBuf>> {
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
    pub(crate) fn new(files: Vec<(String, Source)>) -> Self {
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

    pub(crate) const fn bytes_read(&self) -> u64 {
        self.earlier_bytes + self.input.offset()
    }

    pub(crate) fn next(&mut self) -> Parsed<Option<Event>> {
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
                // `redis-cli --rdb -` leaves the mark of the end.
                Some(_)
                    if self.input.take(40).is_ok_and(|it| it.iter().all(u8::is_ascii_hexdigit)) => {
                }
                Some(_) => return Err(ReadError::Invalid(offset, "invalid command".to_owned())),
            }
        }
    }

    /// See [`FileReader::read_value`].
    pub(crate) fn read_value<E: From<ReadError>>(
        &mut self,
        sink: Sink<'_, E>,
    ) -> Result<Option<String>, E> {
        self.snapshot.as_mut().map_or(Ok(None), |it| it.read_value(&mut self.input, sink))
    }
}

/// A line of the Redis protocol, without its end.
pub(crate) fn read_line(input: &mut Input<impl Read>) -> Parsed<&[u8]> {
    loop {
        match (memchr::memchr(b'\n', input.buffered()), input.buffered().len()) {
            (Some(end), _) => return Ok(input.take(end + 1)?.trim_ascii_end()),
            (None, len @ ..MAX_LINE_BYTES) => input.fill(len + 1)?,
            (None, _) => return Err(input.invalid("a line without an end")),
        }
    }
}

/// A string of the Redis protocol, after its length.
pub(crate) fn read_text(input: &mut Input<impl Read>, len: u64) -> Parsed<Vec<u8>> {
    let mut text = Vec::new();
    input.pass(len, |piece| text.extend_from_slice(piece))?;
    if input.take(2)? == b"\r\n" {
        Ok(text)
    } else {
        Err(input.invalid("a string with a wrong length"))
    }
}

fn read_length(input: &mut Input<impl Read>, kind: u8) -> Parsed<u64> {
    let len = read_line(input)?.strip_prefix(&[kind]).and_then(parse_number);
    len.and_then(|len| len.try_into().ok()).ok_or_else(|| input.invalid("invalid command"))
}

/// The writes in the next command or transaction. `db` is the selected database. After an error, it is unchanged.
pub(crate) fn read_effects(input: &mut Input<impl Read>, db: &mut u64) -> Parsed<Vec<Effect>> {
    let (mut effects, mut selected, mut is_transaction) = (Vec::new(), *db, false);
    loop {
        let count = if input.peek()? == Some(b'#') {
            read_line(input).map(|_| 0)?
        } else {
            read_length(input, b'*')?
        };
        let arguments =
            (0..count).map(|_| read_length(input, b'$').and_then(|len| read_text(input, len)));
        let mut arguments = arguments.collect::<Parsed<Vec<_>>>()?;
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
