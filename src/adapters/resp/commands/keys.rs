//! Commands for keys of any type.

use lally_domain::types::list::End;
use lally_domain::{Collection, Key, KeyType, Timestamp, Value};

use crate::execution::context::{CommandResult, Context, integer, is};
use crate::execution::databases;
use crate::execution::events::Class;
use crate::protocol::numbers::parse_integer;
use crate::protocol::reply::CommandError;
use crate::table::subcommands::{push_help, unknown_subcommand};

use super::collections::lists::push_all;
use super::strings::strings::{after, invalid_expiry, type_name};

pub(crate) fn del(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let mut count = 0;
    for name in &args[1..] {
        let key = ctx.key(name)?;
        if ctx.remove(&key) {
            count += 1;
            ctx.notify(Class::Generic, "del", &key);
        }
    }
    ctx.reply.count(count);
    Ok(())
}

pub(crate) fn exists(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let mut count = 0;
    for name in &args[1..] {
        let key = ctx.key(name)?;
        let found = ctx.data.record(&key).filter(|it| it.key_type(ctx.data.now()).is_some());
        if is(args[0], "touch") {
            ctx.note_read(found.as_ref());
        } else {
            ctx.data.note_lookup(found.is_some());
        }
        count += usize::from(found.is_some());
    }
    ctx.reply.count(count);
    Ok(())
}

pub(crate) fn key_type(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    let found = ctx.data.key_type(&key);
    ctx.reply.simple(type_name(found));
    Ok(())
}

/// `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`.
pub(crate) fn expire(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let name = String::from_utf8_lossy(args[0]).to_lowercase();
    let unit = if name.starts_with('p') { 1 } else { 1_000 };
    let is_absolute = name.ends_with("at");
    let number = integer(args[2])?;
    let base = if is_absolute { 0 } else { ctx.now_ms() };
    let ms = number.checked_mul(unit).and_then(|ms| ms.checked_add(base));
    let ms = ms.ok_or_else(|| invalid_expiry(&name))?;
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for option in args.get(3..).unwrap_or_default() {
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
    let key = ctx.key(args[1])?;
    let before = ctx.data.expires(&key).map(Timestamp::as_millis);
    let is_allowed = ctx.data.key_type(&key).is_some()
        && !(nx && before.is_some())
        && !(xx && before.is_none())
        && !(gt && before.is_none_or(|before| ms <= before))
        && !(lt && before.is_some_and(|before| ms >= before));
    if is_allowed {
        if ms <= ctx.now_ms() {
            ctx.data.remove(&key);
            ctx.notify(Class::Generic, "del", &key);
        } else {
            let until =
                if is_absolute { Timestamp::from_millis(ms) } else { after(ctx, number, unit) };
            ctx.data.expire(&key, Some(until));
            ctx.notify(Class::Generic, "expire", &key);
        }
    }
    ctx.reply.boolean(is_allowed);
    Ok(())
}

pub(crate) fn persist(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    let expires = ctx.data.expires(&key).is_some();
    if expires {
        ctx.data.expire(&key, None);
        ctx.notify(Class::Generic, "persist", &key);
    }
    ctx.reply.boolean(expires);
    Ok(())
}

/// `TTL`, `PTTL`, `EXPIRETIME` and `PEXPIRETIME`.
pub(crate) fn ttl(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    if ctx.data.key_type(&key).is_none() {
        ctx.reply.integer(-2);
        return Ok(());
    }
    let Some(until) = ctx.data.expires(&key) else {
        ctx.reply.integer(-1);
        return Ok(());
    };
    let is_time = args[0].to_ascii_lowercase().ends_with(b"time");
    let ms = if is_time {
        until.as_millis()
    } else {
        // Rounded up, since it has not expired yet.
        until.nanos_after(ctx.data.now()).div_ceil(1_000_000).cast_signed()
    };
    let in_ms = args[0].first().is_some_and(|first| first.eq_ignore_ascii_case(&b'p'));
    ctx.reply.integer(if in_ms { ms } else { (ms + 500) / 1_000 });
    Ok(())
}

/// Copies everything that a key holds, with its expiry.
fn copy_key(ctx: &mut Context<'_>, from: &Key, to: &Key) -> CommandResult {
    let until = ctx.data.expires(from);
    ctx.remove(to);
    if let Some(found) = ctx.data.get(from) {
        // The expiry in the value may have been changed or removed since.
        return Ok(ctx.data.set(to, found.value.with_expiry(until))?);
    }
    let Some(key_type) = ctx.data.key_type(from) else { return Ok(()) };
    let members = ctx.collection(from, key_type)?;
    if key_type == KeyType::List {
        // Assign new positions, so that range tombstones can cover the elements.
        push_all(
            ctx,
            to,
            &Collection::default(),
            End::Right,
            members.elements().map(|it| it.value()),
        )?;
    } else {
        for member in members.fields(0..members.len()) {
            let copy = to.with_member(member.name())?;
            ctx.data.set(&copy, member.to_value())?;
            if let Some(until) = member.expires() {
                ctx.data.expire(&copy, Some(until));
            }
        }
    }
    if until.is_some() {
        ctx.data.expire(to, until);
    }
    Ok(())
}

pub(crate) fn rename(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let if_free = is(args[0], "renamenx");
    let (from, to) = (ctx.key(args[1])?, ctx.key(args[2])?);
    if ctx.data.key_type(&from).is_none() {
        return Err(CommandError::NO_SUCH_KEY);
    }
    if if_free && ctx.data.key_type(&to).is_some() {
        ctx.reply.integer(0);
        return Ok(());
    }
    if from != to {
        copy_key(ctx, &from, &to)?;
        ctx.data.remove(&from);
        ctx.notify(Class::Generic, "rename_from", &from);
        ctx.notify(Class::Generic, "rename_to", &to);
    }
    if if_free {
        ctx.reply.integer(1);
    } else {
        ctx.reply.ok();
    }
    Ok(())
}

/// `COPY` and `MOVE`.
pub(crate) fn copy(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let moves = is(args[0], "move");
    let (mut db, mut replaces) = (ctx.db, false);
    let mut options = args.get(if moves { 2 } else { 3 }..).unwrap_or_default().iter();
    while let Some(option) = options.next() {
        if is(option, "REPLACE") && !moves {
            replaces = true;
            continue;
        }
        let number = if moves { Some(option) } else { options.next().filter(|_| is(option, "DB")) };
        db = database(number.ok_or(CommandError::SYNTAX)?)?;
    }
    let from = ctx.key(args[1])?;
    let to = ctx.key_in(db, if moves { args[1] } else { args[2] })?;
    if from == to {
        return Err(CommandError::new("ERR source and destination objects are the same"));
    }
    let exists = ctx.data.key_type(&from).is_some();
    let is_done = exists && (replaces || ctx.data.key_type(&to).is_none());
    if is_done {
        copy_key(ctx, &from, &to)?;
        if moves {
            ctx.data.remove(&from);
            ctx.notify(Class::Generic, "move_from", &from);
        }
        ctx.notify(Class::Generic, if moves { "move_to" } else { "copy_to" }, &to);
    }
    ctx.reply.boolean(is_done);
    Ok(())
}

pub(crate) fn database(number: &[u8]) -> Result<u32, CommandError> {
    let number = parse_integer(number).ok_or(CommandError::NOT_AN_INTEGER)?;
    let db = u32::try_from(number).ok().filter(|db| *db < databases::DATABASES);
    db.ok_or(CommandError::new("ERR DB index is out of range"))
}

/// `OBJECT ENCODING` and the other `OBJECT` subcommands. Each type has one encoding, whatever its size.
pub(crate) fn object(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = match args.get(2) {
        Some(name) => ctx.key(name)?,
        None if is(args[1], "HELP") => {
            push_help(&mut ctx.reply, "object");
            return Ok(());
        }
        None => return Err(CommandError::SYNTAX),
    };
    let Some(found) = ctx.data.key_type(&key) else {
        ctx.reply.null();
        return Ok(());
    };
    let usage = ctx.data.record(&key).map(|record| record.usage()).unwrap_or_default();
    match args[1].to_ascii_uppercase().as_slice() {
        b"ENCODING" => {
            let record = ctx.data.record(&key).filter(|it| !it.has_pages(ctx.data.now()));
            let value = record.and_then(|it| Some(it.found(None, ctx.data.now())?.value));
            ctx.reply.bulk(encoding(found, value.as_ref()));
        }
        b"REFCOUNT" => ctx.reply.integer(1),
        b"IDLETIME" => ctx.reply.integer(usage.idle(ctx.data.now()).as_secs().cast_signed()),
        b"FREQ" => ctx.reply.integer(usage.uses.into()),
        _ => return Err(unknown_subcommand("object", args[1])),
    }
    Ok(())
}

fn encoding(found: KeyType, value: Option<&Value>) -> &'static str {
    match found {
        KeyType::String if value.is_some_and(|v| parse_integer(v.as_bytes()).is_some()) => "int",
        KeyType::String if value.is_some_and(|v| v.as_bytes().len() <= 44) => "embstr",
        KeyType::String => "raw",
        KeyType::Hash | KeyType::Set => "hashtable",
        KeyType::SortedSet => "skiplist",
        KeyType::List => "quicklist",
        KeyType::Stream => "stream",
    }
}

/// `MEMORY USAGE`: the memory that a key and its members take on this node.
pub(crate) fn memory(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    if is(args[1], "HELP") {
        push_help(&mut ctx.reply, "memory");
        return Ok(());
    }
    if !is(args[1], "USAGE") || args.len() < 3 {
        return Err(CommandError::new("ERR only MEMORY USAGE <key> is supported"));
    }
    let key = ctx.key(args[2])?;
    if ctx.data.key_type(&key).is_none() {
        ctx.reply.null();
        return Ok(());
    }
    let bytes = ctx.data.record(&key).map_or(0, |record| record.memory_bytes());
    ctx.reply.integer(bytes.cast_signed());
    Ok(())
}
