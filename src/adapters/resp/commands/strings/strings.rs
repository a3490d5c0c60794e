//! Commands for strings and counters.

use lally_domain::types::string;
use lally_domain::{IndexRange, Key, KeyType, OpKind, Timestamp};

use crate::execution::context::{CommandResult, Context, float, integer, is};
use crate::execution::events::Class;
use crate::protocol::numbers::parse_float;
use crate::protocol::reply::CommandError;

use super::bitmaps::bitmap;

pub(crate) fn get(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    ctx.reply_string(&ctx.key(args[1])?).map(drop)
}

/// The expiry that the options of a command request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NewExpiry {
    /// No expiry option was given.
    None,
    Keep,
    At(Timestamp),
    Never,
}

impl NewExpiry {
    /// Parses an option with its number, such as `EX 10`. `None` if the word is another option.
    pub(crate) fn parse(
        ctx: &Context<'_>,
        word: &[u8],
        number: Option<&&[u8]>,
        command: &str,
    ) -> Result<Option<Self>, CommandError> {
        let options =
            [("EX", 1_000, false), ("PX", 1, false), ("EXAT", 1_000, true), ("PXAT", 1, true)];
        let Some((_, unit, is_absolute)) = options.into_iter().find(|(name, ..)| is(word, name))
        else {
            return Ok(None);
        };
        let number = integer(number.ok_or(CommandError::SYNTAX)?)?;
        let base = if is_absolute { 0 } else { ctx.now_ms() };
        let ms = number.checked_mul(unit).and_then(|ms| ms.checked_add(base));
        let ms = ms.filter(|_| number > 0).ok_or_else(|| invalid_expiry(command))?;
        Ok(Some(Self::At(if is_absolute {
            Timestamp::from_millis(ms)
        } else {
            after(ctx, number, unit)
        })))
    }
}

/// Returns the time `number * unit` milliseconds from now, exact to the nanosecond.
pub(crate) fn after(ctx: &Context<'_>, number: i64, unit: i64) -> Timestamp {
    let nanos = u64::try_from(number.saturating_mul(unit)).unwrap_or_default();
    ctx.data.now().plus_nanos(nanos.saturating_mul(1_000_000))
}

pub(crate) fn invalid_expiry(command: &str) -> CommandError {
    format!("ERR invalid expire time in '{command}' command").into()
}

pub(crate) fn set(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (mut expiry, mut returns_old) = (NewExpiry::None, false);
    let (mut if_absent, mut if_present) = (false, false);
    let (mut if_equal, mut at) = (None, 3);
    while let Some(word) = args.get(at) {
        at += 1;
        if is(word, "NX") {
            if_absent = true;
        } else if is(word, "XX") {
            if_present = true;
        } else if is(word, "IFEQ") && if_equal.is_none() {
            if_equal = Some(*args.get(at).ok_or(CommandError::SYNTAX)?);
            at += 1;
        } else if is(word, "GET") {
            returns_old = true;
        } else {
            let is_first = expiry == NewExpiry::None;
            expiry = if is(word, "KEEPTTL") {
                NewExpiry::Keep
            } else {
                at += 1;
                NewExpiry::parse(ctx, word, args.get(at - 1), "set")?.ok_or(CommandError::SYNTAX)?
            };
            if !is_first {
                return Err(CommandError::SYNTAX);
            }
        }
    }
    if u8::from(if_absent) + u8::from(if_present) + u8::from(if_equal.is_some()) > 1 {
        return Err(CommandError::SYNTAX);
    }
    let key = ctx.key(args[1])?;
    if returns_old {
        ctx.data.declare(OpKind::Get, &key)?;
        ctx.reply_string(&key)?;
    }
    let is_refused = if if_equal.is_some() {
        // This counts as a read, because the reply reveals whether the client guessed the value.
        ctx.data.declare(OpKind::Get, &key)?;
        ctx.read_string(&key, |_, old| old != if_equal)?
    } else {
        (if_absent || if_present) && ctx.data.key_type(&key).is_some() == if_absent
    };
    if is_refused {
        if !returns_old {
            ctx.reply.null();
        }
        return Ok(());
    }
    let until = match expiry {
        NewExpiry::Keep => ctx.data.expires(&key),
        NewExpiry::At(until) => Some(until),
        NewExpiry::None | NewExpiry::Never => None,
    };
    ctx.data.set(&key, string::value(args[2], until))?;
    ctx.notify(Class::String, "set", &key);
    if matches!(expiry, NewExpiry::At(_)) {
        ctx.notify(Class::Generic, "expire", &key);
    }
    if !returns_old {
        ctx.reply.ok();
    }
    Ok(())
}

pub(crate) fn setex(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let is_ms = is(args[0], "psetex");
    let (unit, name) = if is_ms { (&b"PX"[..], "psetex") } else { (&b"EX"[..], "setex") };
    let expiry = NewExpiry::parse(ctx, unit, args.get(2), name)?;
    let until = if let Some(NewExpiry::At(until)) = expiry { Some(until) } else { None };
    let key = ctx.key(args[1])?;
    ctx.data.set(&key, string::value(args[3], until))?;
    ctx.notify(Class::String, "set", &key);
    ctx.notify(Class::Generic, "expire", &key);
    ctx.reply.ok();
    Ok(())
}

pub(crate) fn setnx(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    let is_free = ctx.data.key_type(&key).is_none();
    if is_free {
        ctx.data.set(&key, string::value(args[2], None))?;
        ctx.notify(Class::String, "set", &key);
    }
    ctx.reply.boolean(is_free);
    Ok(())
}

pub(crate) fn getset(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    ctx.reply_string(&key)?;
    ctx.data.set(&key, string::value(args[2], None))?;
    ctx.notify(Class::String, "set", &key);
    Ok(())
}

pub(crate) fn getdel(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    if ctx.reply_string(&key)? {
        ctx.data.remove(&key);
        ctx.notify(Class::Generic, "del", &key);
    }
    Ok(())
}

pub(crate) fn getex(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let expiry = match args.get(2..).unwrap_or_default() {
        [] => NewExpiry::None,
        [word] if is(word, "PERSIST") => NewExpiry::Never,
        [word, number] => {
            NewExpiry::parse(ctx, word, Some(number), "getex")?.ok_or(CommandError::SYNTAX)?
        }
        _ => return Err(CommandError::SYNTAX),
    };
    let key = ctx.key(args[1])?;
    if ctx.reply_string(&key)? {
        match expiry {
            NewExpiry::At(until) if until <= ctx.data.now() => {
                ctx.data.remove(&key);
                ctx.notify(Class::Generic, "del", &key);
            }
            NewExpiry::At(until) => {
                ctx.data.expire(&key, Some(until));
                ctx.notify(Class::Generic, "expire", &key);
            }
            NewExpiry::Never if ctx.data.expires(&key).is_some() => {
                ctx.data.expire(&key, None);
                ctx.notify(Class::Generic, "persist", &key);
            }
            _ => {}
        }
    }
    Ok(())
}

pub(crate) fn mget(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    ctx.reply.array(args.len() - 1);
    for name in &args[1..] {
        // Other types count as missing.
        if ctx.reply_string(&ctx.key(name)?).is_err() {
            ctx.reply.null();
        }
    }
    Ok(())
}

pub(crate) fn mset(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (if_absent, name) = if is(args[0], "msetnx") { (true, "msetnx") } else { (false, "mset") };
    if args.len().is_multiple_of(2) {
        return Err(format!("ERR wrong number of arguments for '{name}' command").into());
    }
    let mut pairs = Vec::with_capacity(args.len() / 2);
    for pair in args[1..].chunks_exact(2) {
        pairs.push((ctx.key(pair[0])?, string::value(pair[1], None)));
    }
    if if_absent && pairs.iter().any(|(key, _)| ctx.data.key_type(key).is_some()) {
        ctx.reply.integer(0);
        return Ok(());
    }
    for (key, value) in pairs {
        ctx.data.set(&key, value)?;
        ctx.notify(Class::String, "set", &key);
    }
    if if_absent {
        ctx.reply.integer(1);
    } else {
        ctx.reply.ok();
    }
    Ok(())
}

pub(crate) fn strlen(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let record = ctx.string(&ctx.key(args[1])?)?;
    let len = bitmap(ctx, record.as_ref()).len();
    ctx.reply.count(len);
    Ok(())
}

/// Replaces the value of a string, and keeps its expiry.
pub(crate) fn rewrite(ctx: &mut Context<'_>, key: &Key, bytes: &[u8]) -> CommandResult {
    let until = ctx.data.expires(key);
    Ok(ctx.data.set(key, string::value(bytes, until))?)
}

pub(crate) fn append(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    let (exists, bytes) = ctx
        .read_string(&key, |_, old| (old.is_some(), [old.unwrap_or_default(), args[2]].concat()))?;
    if !exists || !args[2].is_empty() {
        rewrite(ctx, &key, &bytes)?;
    }
    ctx.notify(Class::String, "append", &key);
    ctx.reply.count(bytes.len());
    Ok(())
}

pub(crate) fn getrange(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let range = IndexRange(integer(args[2])?, integer(args[3])?);
    let record = ctx.string(&ctx.key(args[1])?)?;
    let value = bitmap(ctx, record.as_ref());
    ctx.reply.bulk(value.bytes(string::range(value.len(), range)));
    Ok(())
}

pub(crate) fn setrange(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let offset = integer(args[2])?;
    let offset =
        usize::try_from(offset).map_err(|_| CommandError::new("ERR offset is out of range"))?;
    let key = ctx.key(args[1])?;
    if args[3].is_empty() {
        return strlen(ctx, args);
    }
    ctx.has_type(&key, KeyType::String)?;
    if offset.saturating_add(args[3].len()) > ctx.data.longest_value() {
        return Err(CommandError::new(
            "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
        ));
    }
    let bytes = ctx.read_string(&key, |_, old| {
        string::overwritten(old.unwrap_or_default(), offset, args[3])
    })?;
    rewrite(ctx, &key, &bytes)?;
    ctx.notify(Class::String, "setrange", &key);
    ctx.reply.count(bytes.len());
    Ok(())
}

pub(crate) fn incr(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let by = match args.get(2) {
        None => 1,
        Some(by) => integer(by)?,
    };
    let is_less = args[0].first().is_some_and(|first| first.eq_ignore_ascii_case(&b'd'));
    let by = if is_less {
        by.checked_neg().ok_or(CommandError::new("ERR decrement would overflow"))?
    } else {
        by
    };
    let key = ctx.key(args[1])?;
    ctx.has_type(&key, KeyType::String)?;
    let number = ctx.data.increment(&key, by)?;
    ctx.notify(Class::String, "incrby", &key);
    ctx.reply.integer(number);
    Ok(())
}

pub(crate) fn incrbyfloat(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let by = float(args[2])?;
    let key = ctx.key(args[1])?;
    let text =
        ctx.read_string(&key, |_, old| add_float_text(old, by, CommandError::NOT_A_FLOAT))??;
    rewrite(ctx, &key, text.as_bytes())?;
    ctx.notify(Class::String, "incrbyfloat", &key);
    ctx.reply.bulk(text);
    Ok(())
}

/// Adds `by` to a float that is stored as text, and returns the sum as text. A missing value counts as 0.
pub(crate) fn add_float_text(
    old: Option<&[u8]>,
    by: f64,
    not_a_number: CommandError,
) -> Result<String, CommandError> {
    let sum = string::float_sum(old.map_or(Some(0.0), parse_float).ok_or(not_a_number)?, by);
    sum.ok_or(CommandError::new("ERR increment would produce NaN or Infinity"))
}

/// What `TYPE` replies.
pub(crate) const fn type_name(found: Option<KeyType>) -> &'static str {
    match found {
        None => "none",
        Some(found) => found.as_str(),
    }
}
