//! Commands for keys of any type.

use crate::adapters::resp::protocol::numbers::parse_integer;
use crate::adapters::resp::protocol::reply::CommandError;
use crate::domain::data::list::End;
use crate::domain::{Collection, Key, KeyType, Timestamp, Value};

use super::context::{Context, Done, integer, is};
use super::databases;
use super::events::Class;
use super::lists::push_all;
use super::strings::{after, invalid_expiry, type_name};
use super::subcommands::{push_help, unknown_subcommand};

pub(crate) fn del(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let mut count = 0;
    for name in &a[1..] {
        let key = c.key(name)?;
        if c.remove(&key) {
            count += 1;
            c.notify(Class::Generic, "del", &key);
        }
    }
    c.reply.count(count);
    Ok(())
}

pub(crate) fn exists(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let mut count = 0;
    for name in &a[1..] {
        let key = c.key(name)?;
        let found = c.data.record(&key).filter(|it| it.key_type(c.data.now()).is_some());
        if is(a[0], "touch") {
            c.note_read(found.as_ref());
        } else {
            c.data.note_lookup(found.is_some());
        }
        count += usize::from(found.is_some());
    }
    c.reply.count(count);
    Ok(())
}

pub(crate) fn key_type(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let found = c.data.key_type(&key);
    c.reply.simple(type_name(found));
    Ok(())
}

/// `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`.
pub(crate) fn expire(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let name = String::from_utf8_lossy(a[0]).to_lowercase();
    let unit = if name.starts_with('p') { 1 } else { 1_000 };
    let is_absolute = name.ends_with("at");
    let number = integer(a[2])?;
    let base = if is_absolute { 0 } else { c.now_ms() };
    let ms = number.checked_mul(unit).and_then(|ms| ms.checked_add(base));
    let ms = ms.ok_or_else(|| invalid_expiry(&name))?;
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for option in a.get(3..).unwrap_or_default() {
        match option.to_ascii_uppercase().as_slice() {
            b"NX" => nx = true,
            b"XX" => xx = true,
            b"GT" => gt = true,
            b"LT" => lt = true,
            _ => {
                let option = String::from_utf8_lossy(option);
                return Err(format!("ERR Unsupported option {option}").into());
            }
        }
    }
    if nx && (xx || gt || lt) {
        return Err(CommandError::new(
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ));
    }
    if gt && lt {
        return Err(CommandError::new("ERR GT and LT options at the same time are not compatible"));
    }
    let key = c.key(a[1])?;
    let before = c.data.expires(&key).map(Timestamp::as_millis);
    let is_allowed = c.data.key_type(&key).is_some()
        && !(nx && before.is_some())
        && !(xx && before.is_none())
        && !(gt && before.is_none_or(|before| ms <= before))
        && !(lt && before.is_some_and(|before| ms >= before));
    if is_allowed {
        if ms <= c.now_ms() {
            c.data.remove(&key);
            c.notify(Class::Generic, "del", &key);
        } else {
            let until =
                if is_absolute { Timestamp::from_millis(ms) } else { after(c, number, unit) };
            c.data.expire(&key, Some(until));
            c.notify(Class::Generic, "expire", &key);
        }
    }
    c.reply.boolean(is_allowed);
    Ok(())
}

pub(crate) fn persist(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let expires = c.data.expires(&key).is_some();
    if expires {
        c.data.expire(&key, None);
        c.notify(Class::Generic, "persist", &key);
    }
    c.reply.boolean(expires);
    Ok(())
}

/// `TTL`, `PTTL`, `EXPIRETIME` and `PEXPIRETIME`.
pub(crate) fn ttl(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    if c.data.key_type(&key).is_none() {
        c.reply.integer(-2);
        return Ok(());
    }
    let Some(until) = c.data.expires(&key) else {
        c.reply.integer(-1);
        return Ok(());
    };
    let is_time = a[0].to_ascii_lowercase().ends_with(b"time");
    let ms = if is_time {
        until.as_millis()
    } else {
        // Rounded up, since it has not expired yet.
        until.nanos_after(c.data.now()).div_ceil(1_000_000).cast_signed()
    };
    let in_ms = a[0].first().is_some_and(|first| first.eq_ignore_ascii_case(&b'p'));
    c.reply.integer(if in_ms { ms } else { (ms + 500) / 1_000 });
    Ok(())
}

/// Copies everything that a key holds, with its expiry.
fn copy_key(c: &mut Context<'_>, from: &Key, to: &Key) -> Done {
    let until = c.data.expires(from);
    c.remove(to);
    if let Some(found) = c.data.get(from) {
        // The expiry in the value may have been changed or removed since.
        return Ok(c.data.set(to, found.value.with_expiry(until))?);
    }
    let Some(key_type) = c.data.key_type(from) else { return Ok(()) };
    let members = c.collection(from, key_type)?;
    if key_type == KeyType::List {
        // With new positions, so that floors can cover them.
        push_all(
            c,
            to,
            &Collection::default(),
            End::Right,
            members.elements().map(|it| it.value()),
        )?;
    } else {
        for member in members.fields(0..members.len()) {
            let copy = to.with_member(member.name())?;
            c.data.set(&copy, member.to_value())?;
            if let Some(until) = member.expires() {
                c.data.expire(&copy, Some(until));
            }
        }
    }
    if until.is_some() {
        c.data.expire(to, until);
    }
    Ok(())
}

pub(crate) fn rename(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let if_free = is(a[0], "renamenx");
    let (from, to) = (c.key(a[1])?, c.key(a[2])?);
    if c.data.key_type(&from).is_none() {
        return Err(CommandError::NO_SUCH_KEY);
    }
    if if_free && c.data.key_type(&to).is_some() {
        c.reply.integer(0);
        return Ok(());
    }
    if from != to {
        copy_key(c, &from, &to)?;
        c.data.remove(&from);
        c.notify(Class::Generic, "rename_from", &from);
        c.notify(Class::Generic, "rename_to", &to);
    }
    if if_free {
        c.reply.integer(1);
    } else {
        c.reply.ok();
    }
    Ok(())
}

/// `COPY` and `MOVE`.
pub(crate) fn copy(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let moves = is(a[0], "move");
    let (mut db, mut replaces) = (c.db, false);
    let mut options = a.get(if moves { 2 } else { 3 }..).unwrap_or_default().iter();
    while let Some(option) = options.next() {
        if is(option, "REPLACE") && !moves {
            replaces = true;
            continue;
        }
        let number = if moves { Some(option) } else { options.next().filter(|_| is(option, "DB")) };
        db = database(number.ok_or(CommandError::SYNTAX)?)?;
    }
    let from = c.key(a[1])?;
    let to = c.key_in(db, if moves { a[1] } else { a[2] })?;
    if from == to {
        return Err(CommandError::new("ERR source and destination objects are the same"));
    }
    let exists = c.data.key_type(&from).is_some();
    let is_done = exists && (replaces || c.data.key_type(&to).is_none());
    if is_done {
        copy_key(c, &from, &to)?;
        if moves {
            c.data.remove(&from);
            c.notify(Class::Generic, "move_from", &from);
        }
        c.notify(Class::Generic, if moves { "move_to" } else { "copy_to" }, &to);
    }
    c.reply.boolean(is_done);
    Ok(())
}

pub(crate) fn database(number: &[u8]) -> Result<u32, CommandError> {
    let number = parse_integer(number).ok_or(CommandError::NOT_AN_INTEGER)?;
    let db = u32::try_from(number).ok().filter(|db| *db < databases::DATABASES);
    db.ok_or(CommandError::new("ERR DB index is out of range"))
}

/// `OBJECT ENCODING` and its siblings. There is one encoding for each type, whatever its size.
pub(crate) fn object(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = match a.get(2) {
        Some(name) => c.key(name)?,
        None if is(a[1], "HELP") => {
            push_help(&mut c.reply, "object");
            return Ok(());
        }
        None => return Err(CommandError::SYNTAX),
    };
    let Some(found) = c.data.key_type(&key) else {
        c.reply.null();
        return Ok(());
    };
    let usage = c.data.record(&key).map(|record| record.usage()).unwrap_or_default();
    match a[1].to_ascii_uppercase().as_slice() {
        b"ENCODING" => {
            let record = c.data.record(&key).filter(|it| !it.has_pages(c.data.now()));
            let value = record.and_then(|it| Some(it.found(None, c.data.now())?.value));
            c.reply.bulk(encoding(found, value.as_ref()));
        }
        b"REFCOUNT" => c.reply.integer(1),
        b"IDLETIME" => c.reply.integer(usage.idle(c.data.now()).as_secs().cast_signed()),
        b"FREQ" => c.reply.integer(usage.uses.into()),
        _ => return Err(unknown_subcommand("object", a[1])),
    }
    Ok(())
}

fn encoding(found: KeyType, value: Option<&Value>) -> &'static str {
    match found {
        KeyType::Value if value.is_some_and(|v| parse_integer(v.as_bytes()).is_some()) => "int",
        KeyType::Value if value.is_some_and(|v| v.as_bytes().len() <= 44) => "embstr",
        KeyType::Value => "raw",
        KeyType::Map | KeyType::Set => "hashtable",
        KeyType::SortedSet => "skiplist",
        KeyType::List => "quicklist",
        KeyType::Stream => "stream",
    }
}

/// `MEMORY USAGE`: the memory that a key and its members take on this node.
pub(crate) fn memory(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    if is(a[1], "HELP") {
        push_help(&mut c.reply, "memory");
        return Ok(());
    }
    if !is(a[1], "USAGE") || a.len() < 3 {
        return Err(CommandError::new("ERR only MEMORY USAGE <key> is supported"));
    }
    let key = c.key(a[2])?;
    if c.data.key_type(&key).is_none() {
        c.reply.null();
        return Ok(());
    }
    let bytes = c.data.record(&key).map_or(0, |record| record.memory_bytes());
    c.reply.integer(bytes.cast_signed());
    Ok(())
}
