//! `FileReader` and `Payload`: read an RDB file, and what `DUMP` returns.

use std::io::Read;

use lally_domain::{Timestamp, ValueKind, parse_number};

use crate::step::Step;

use super::codes;
use super::input::{Input, Parsed, ReadError};
use super::values::{ValueReader, is_type, skip_module_data, unknown_type};

/// The length of the name and the version at the beginning of a file.
pub const HEAD_BYTES: usize = 9;

/// A callback that receives the steps of a value.
pub type Sink<'a, E> = &'a mut dyn FnMut(Step<'_>) -> Result<(), E>;

/// A top-level item of an RDB file.
pub enum Item {
    /// A key. Its value comes next in the input.
    Key(FileKey),
    /// The code of a library of functions.
    Library(Vec<u8>),
}

/// A key of Redis, without its value.
pub struct FileKey {
    /// The number of its database.
    pub db: u64,
    /// Its name, without the prefix of the database.
    pub name: Vec<u8>,
    /// When it expires. `None` if it never does.
    pub expires: Option<Timestamp>,
}

/// Reads the keys and libraries of an RDB file, one at a time.
pub struct FileReader {
    version: u16,
    db: u64,
    /// The database of the commands that a replica gets after this file, until a `SELECT`.
    pub selected: u64,
    /// The type and the expiry of a value that is not read yet.
    unread: Option<(u8, Option<Timestamp>)>,
    /// See [`codes::BINARY_VALUES`].
    binary_values: Vec<u8>,
}

/// A `DUMP` payload whose checksum has been verified.
pub struct Payload<'a> {
    input: Input<&'a [u8]>,
    version: u16,
}

/// The version of the file that begins with these bytes. `None` if it is no RDB file.
pub(crate) fn file_version(bytes: &[u8]) -> Option<u16> {
    let head = std::str::from_utf8(bytes.get(..HEAD_BYTES)?).ok()?;
    head.strip_prefix("REDIS").or_else(|| head.strip_prefix("VALKEY"))?.parse().ok()
}

/// Whether an input of this length ends with its checksum.
pub fn has_right_checksum(mut input: Input<impl Read>, len: u64) -> bool {
    input.skip(len.saturating_sub(8)).is_ok()
        && Some(input.take_checksum()) == input.array().ok().map(u64::from_le_bytes)
}

impl FileReader {
    /// Reads the head of an RDB file. Fails if the input does not begin with one.
    pub fn open(input: &mut Input<impl Read>) -> Parsed<Self> {
        input.take_checksum();
        let version = file_version(input.take(HEAD_BYTES)?)
            .ok_or_else(|| input.invalid("no head of an RDB file"))?;
        Ok(Self { version, db: 0, selected: 0, unread: None, binary_values: Vec::new() })
    }

    /// The next key or library. Skips a value that was not read. `None` at the end, if the checksum is right.
    pub fn next(&mut self, input: &mut Input<impl Read>) -> Parsed<Option<Item>> {
        self.read_value::<ReadError>(input, &mut |_| Ok(()))?;
        let mut expires = None;
        loop {
            input.has_skipped = false;
            match input.byte()? {
                codes::END => return self.check_end(input).map(|()| None),
                codes::DATABASE => self.db = input.length()?,
                codes::EXPIRY_MS => expires = Some(Timestamp::from_millis(input.millis()?)),
                codes::EXPIRY_SECONDS => {
                    expires = Some(Timestamp::from_millis(
                        1_000 * i64::from(i32::from_le_bytes(input.array()?)),
                    ));
                }
                codes::LIBRARY => return Ok(Some(Item::Library(input.string()?))),
                codes::PROPERTY => match (&input.string()?[..], input.string()?) {
                    (codes::BINARY_VALUES, marks) => self.binary_values = marks,
                    (b"repl-stream-db", db) => {
                        self.selected =
                            parse_number(&db).and_then(|it| it.try_into().ok()).unwrap_or(0);
                    }
                    _ => {}
                },
                codes::FREQUENCY => input.skip(1)?,
                codes::IDLE_TIME => input.skip_lengths(1)?,
                codes::DATABASE_SIZES => input.skip_lengths(2)?,
                codes::SLOT_SIZES => input.skip_lengths(3)?,
                codes::MODULE_STATE => {
                    input.skip_lengths(1).and_then(|()| skip_module_data(input))?;
                }
                codes::KEY_METADATA if self.version < codes::VALKEY_9 => skip_metadata(input)?,
                code if is_type(code, self.version) => {
                    self.unread = Some((code, expires));
                    return Ok(Some(Item::Key(FileKey {
                        db: self.db,
                        name: input.string()?,
                        expires,
                    })));
                }
                code => return Err(unknown_type(input, code)),
            }
        }
    }

    /// Reads the value of the last key, and passes its steps to `sink`. Returns the reason if Lally cannot store the
    /// value. Some steps may have been passed even then.
    pub fn read_value<E: From<ReadError>>(
        &mut self,
        input: &mut Input<impl Read>,
        sink: Sink<'_, E>,
    ) -> Result<Option<String>, E> {
        let Some((code, expires)) = self.unread.take() else { return Ok(None) };
        let mut marks = std::mem::take(&mut self.binary_values).into_iter();
        let sink = &mut |mut step: Step<'_>| {
            if let Step::Value(kind, ..) | Step::Member(_, kind, _) = &mut step
                && marks.next() == Some(1)
                && *kind == ValueKind::Text
            {
                *kind = ValueKind::Binary;
            }
            sink(step)
        };
        ValueReader { input, sink, elements: 0 }.read(code, self.version, expires)
    }

    /// Verifies the checksum at the end of the file. Old files have none, and `rdbchecksum no` writes 0.
    fn check_end(&self, input: &mut Input<impl Read>) -> Parsed<()> {
        let (offset, computed) = (input.offset(), input.take_checksum());
        if self.version < 5 || [0, computed].contains(&u64::from_le_bytes(input.array()?)) {
            return Ok(());
        }
        Err(ReadError::Invalid(offset, "wrong checksum".to_owned()))
    }
}

impl<'a> Payload<'a> {
    /// Verifies and opens a payload. Its compressed strings may decompress to at most `max_expanded` bytes.
    pub fn open(bytes: &'a [u8], max_expanded: u64) -> Parsed<Self> {
        let ended = || ReadError::Ended(bytes.len() as u64);
        let (summed, checksum) = bytes.split_last_chunk().ok_or_else(ended)?;
        let (content, version) =
            summed.split_last_chunk().filter(|it| *it.1 != [0; 2]).ok_or_else(ended)?;
        if codes::CHECKSUM.checksum(summed) != u64::from_le_bytes(*checksum) {
            return Err(ReadError::Invalid(summed.len() as u64, "wrong checksum".to_owned()));
        }
        let mut input = Input::new(content);
        input.expansion_left = max_expanded;
        Ok(Self { input, version: u16::from_le_bytes(*version) })
    }

    /// Reads the value in the payload, like [`FileReader::read_value`].
    pub fn read_value<E: From<ReadError>>(
        mut self,
        expires: Option<Timestamp>,
        sink: Sink<'_, E>,
    ) -> Result<Option<String>, E> {
        let (input, version) = (&mut self.input, self.version);
        if input.peek()? == Some(codes::KEY_METADATA) {
            input.skip(1).and_then(|()| skip_metadata(input))?;
        }
        let code = input.byte()?;
        let refusal = ValueReader { input, sink, elements: 0 }.read(code, version, expires)?;
        input.peek()?.map_or(Ok(refusal), |_| Err(input.invalid("bytes after the value").into()))
    }

    /// The code of the next library in what `FUNCTION DUMP` returns.
    pub fn library(&mut self) -> Parsed<Option<Vec<u8>>> {
        match self.input.peek()? {
            None => Ok(None),
            Some(codes::LIBRARY) => self.input.skip(1).and_then(|()| self.input.string().map(Some)),
            Some(_) => Err(self.input.invalid("no library of functions")),
        }
    }
}

/// Skips the metadata that modules have attached to a key.
fn skip_metadata(input: &mut Input<impl Read>) -> Parsed<()> {
    (0..input.length()?).try_for_each(|_| input.skip(4).and_then(|()| skip_module_data(input)))
}

/// Reads an RDB file, and counts the writes that an import would make. For fuzzing.
///
/// # Errors
/// What is wrong with the file, with the offset.
pub fn count_steps(file: &[u8]) -> Result<u64, String> {
    let (input, mut count) = (&mut Input::new(file), 0);
    let read = FileReader::open(input).and_then(|mut reader| {
        while reader.next(input)?.is_some() {
            reader.read_value::<ReadError>(input, &mut |_| {
                count += 1;
                Ok(())
            })?;
        }
        Ok(count)
    });
    read.map_err(|error| error.to_string())
}
