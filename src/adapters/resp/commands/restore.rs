//! `DUMP` and `RESTORE`, and `KeyWriter`, which applies the steps of one key.

use std::io::{self, Write};

use lally_domain::types::stream;
use lally_domain::{Key, KeyType, Timestamp, Value, ValueKind};
use lally_formats::rdb::input::ReadError;
use lally_formats::rdb::reader::Payload;
use lally_formats::rdb::writer::write_payload;
use lally_formats::step::{NEAR_NS, POSTPONED_NS, Step};
use lally_ports::Transaction;

use crate::execution::context::{CommandResult, Context, integer, is};
use crate::execution::events::Class;
use crate::protocol::reply::{CommandError, Reply};

use super::strings::strings::invalid_expiry;

/// The limit on the decompressed size of a payload. Restoring it blocks other writes.
const MAX_EXPANDED_BYTES: u64 = 512 << 20;
const MAX_STEPS: usize = 4 << 20;

pub(crate) const INVALID_STEP: CommandError =
    CommandError::new("ERR no key has this member and value");

pub(crate) struct KeyWriter {
    pub(crate) key: Key,
    /// The type of the key, once this has written a member.
    key_type: Option<KeyType>,
    is_cleared: bool,
}

/// A write buffer that fails once it no longer fits in the reply.
struct Bounded<'a>(&'a mut Reply, Vec<u8>);

impl Write for Bounded<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.reserve(self.1.len() + bytes.len()) {
            self.1.write(bytes)
        } else {
            Err(io::ErrorKind::OutOfMemory.into())
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl From<ReadError> for CommandError {
    fn from(error: ReadError) -> Self {
        format!("ERR Bad data format: {error}").into()
    }
}

pub(crate) fn open_payload(bytes: &[u8]) -> Result<Payload<'_>, CommandError> {
    Payload::open(bytes, MAX_EXPANDED_BYTES)
        .map_err(|error| format!("ERR DUMP payload version or checksum are wrong: {error}").into())
}

pub(crate) fn dump(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let now = ctx.data.now();
    let record = ctx.data.record(&ctx.key(args[1])?).filter(|it| it.key_type(now).is_some());
    ctx.note_read(record.as_ref());
    let mut out = Bounded(&mut ctx.reply, Vec::new());
    // If writing fails, the reply has already recorded that it is too large.
    let payload =
        record.and_then(|record| write_payload(&record, now, &mut out).ok()).map(|()| out.1);
    ctx.reply.optional(payload);
    Ok(())
}

pub(crate) fn restore(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (mut options, mut replaces, mut base) = (args[4..].iter(), false, ctx.now_ms());
    while let Some(option) = options.next() {
        let mut number = || integer(options.next().ok_or(CommandError::SYNTAX)?);
        match option.to_ascii_uppercase().as_slice() {
            b"REPLACE" => replaces = true,
            b"ABSTTL" => base = 0,
            b"IDLETIME" if number()? < 0 => {
                return Err(CommandError::new("ERR Invalid IDLETIME value, must be >= 0"));
            }
            b"FREQ" if u8::try_from(number()?).is_err() => {
                return Err(CommandError::new("ERR Invalid FREQ value, must be >= 0 and <= 255"));
            }
            _ if is(option, "IDLETIME") || is(option, "FREQ") => {}
            _ => return Err(CommandError::SYNTAX),
        }
    }
    let key = ctx.key(args[1])?;
    if !replaces && ctx.data.key_type(&key).is_some() {
        return Err(CommandError::new("BUSYKEY Target key name already exists."));
    }
    let expires = match integer(args[2])? {
        ..0 => return Err(CommandError::new("ERR Invalid TTL value, must be >= 0")),
        0 => None,
        ms => Some(Timestamp::from_millis(
            ms.checked_add(base).ok_or_else(|| invalid_expiry("restore"))?,
        )),
    };
    let has_expired = expires.is_some_and(|until| until <= ctx.data.now());
    let (mut writer, mut steps) = (KeyWriter::new(key.clone()), 0..MAX_STEPS);
    let refusal = open_payload(args[3])?.read_value(expires, &mut |step| {
        steps.next().ok_or(CommandError::new(
            "ERR the key has too many members for one command; use lally import",
        ))?;
        if has_expired { Ok(()) } else { writer.apply(ctx.data, &step) }
    })?;
    if let Some(reason) = refusal {
        return Err(format!("ERR the key cannot be restored: {reason}").into());
    }
    if writer.is_cleared && writer.key_type.is_none() {
        return Err(ReadError::Invalid(1, "a collection without members".to_owned()).into());
    }
    if !has_expired {
        ctx.notify(Class::Generic, "restore", &key);
    } else if ctx.remove(&key) {
        ctx.notify(Class::Generic, "del", &key);
    }
    ctx.reply.ok();
    Ok(())
}

impl KeyWriter {
    pub(crate) const fn new(key: Key) -> Self {
        Self { key, key_type: None, is_cleared: false }
    }

    pub(crate) fn apply(&mut self, data: &mut dyn Transaction, step: &Step<'_>) -> CommandResult {
        match *step {
            Step::Clear | Step::Remove => {
                if *step == Step::Remove
                    || data
                        .record(&self.key)
                        .is_some_and(|it| it.has_parts() || it.key_type(data.now()).is_some())
                {
                    data.remove(&self.key);
                }
                (self.key_type, self.is_cleared) = (None, true);
            }
            Step::Value(kind @ (ValueKind::Text | ValueKind::Binary), bytes, until) => {
                let value = Value::from_parts(
                    kind as u32,
                    bytes,
                    until.map(|until| after_writes(data, until)),
                );
                data.set(&self.key, value.ok_or(INVALID_STEP)?)?;
                self.key_type = Some(KeyType::String);
            }
            Step::Member(name, kind, bytes) => {
                self.add(data, name, Value::of_kind(kind, bytes).ok_or(INVALID_STEP)?)?;
            }
            Step::Expiry(field, until) => {
                let Some(key_type) = self.key_type.or_else(|| data.key_type(&self.key)) else {
                    return Ok(());
                };
                let until = Some(after_writes(data, until));
                match field.map(|name| self.key.with_member(name)).transpose()? {
                    None => data.expire(&self.key, until),
                    Some(_) if key_type != KeyType::Hash => return Err(CommandError::WRONG_TYPE),
                    Some(field) if data.get(&field).is_some() => data.expire(&field, until),
                    Some(_) => {}
                }
            }
            Step::Settle => self.settle(data)?,
            Step::Value(..) | Step::Key(_) | Step::Command(..) => return Err(INVALID_STEP),
        }
        Ok(data.check_writes()?)
    }

    fn add(&mut self, data: &mut dyn Transaction, name: &[u8], value: Value) -> CommandResult {
        let (mut member, wanted) = (self.key.with_member(name)?, KeyType::of_member(&value));
        let found =
            self.key_type.or_else(|| if self.is_cleared { None } else { data.key_type(&self.key) });
        match wanted {
            _ if found.is_some_and(|found| found != wanted) => {
                return Err(CommandError::WRONG_TYPE);
            }
            KeyType::Stream if !stream::is_member(name, &value) => return Err(INVALID_STEP),
            KeyType::SortedSet if value.as_bytes().len() != size_of::<f64>() => {
                return Err(INVALID_STEP);
            }
            KeyType::List if !self.is_cleared => member = data.free_position(&member),
            _ => {}
        }
        self.key_type = Some(wanted);
        Ok(data.set(&member, value)?)
    }

    fn settle(&self, data: &mut dyn Transaction) -> CommandResult {
        let (Some(record), now) = (data.record(&self.key), data.now()) else { return Ok(()) };
        let mut settle = |cell: &Key, until: Option<Timestamp>| {
            match until
                .and_then(|until| until.as_nanos().checked_sub(POSTPONED_NS))
                .map(Timestamp::from_nanos)
            {
                Some(until) if until <= now => data.remove(cell),
                // The clock of the importer may be ahead.
                Some(until) if until < now.plus_nanos(2 * NEAR_NS) => {
                    let until = after_writes(data, until);
                    data.expire(cell, Some(until));
                }
                _ => {}
            }
        };
        let fields =
            record.has_field_expiries().then(|| record.collection(KeyType::Hash, now)).flatten();
        for field in fields.unwrap_or_default().elements() {
            settle(&self.key.with_member(field.name())?, field.expires());
        }
        settle(&self.key, record.expires(now));
        Ok(())
    }
}

/// Returns `until`, or a time just after the writes so far if that is later. A write after the expiry time would
/// belong to the key's next incarnation, and would not expire.
fn after_writes(data: &mut dyn Transaction, until: Timestamp) -> Timestamp {
    until.max(data.next_version().timestamp.plus_nanos(1_000))
}
