//! Commands for strings and counters.

use crate::adapters::resp::protocol::numbers::parse_float;
use crate::adapters::resp::protocol::reply::CommandError;
use crate::domain::data::{IndexRange, string};
use crate::domain::{Key, KeyType, OpKind, Timestamp};

use super::bitmaps::bitmap;
use super::context::{Context, Done, float, integer, is};
use super::events::Class;

pub(crate) fn get(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    c.reply_string(&c.key(a[1])?).map(drop)
}

/// When a command says that something expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NewExpiry {
    /// It does not say.
    None,
    Keep,
    At(Timestamp),
    Never,
}

impl NewExpiry {
    /// Parses an option with its number, such as `EX 10`. `None` if the word is another option.
    pub(crate) fn parse(
        c: &Context<'_>,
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
        let base = if is_absolute { 0 } else { c.now_ms() };
        let ms = number.checked_mul(unit).and_then(|ms| ms.checked_add(base));
        let ms = ms.filter(|_| number > 0).ok_or_else(|| invalid_expiry(command))?;
        Ok(Some(Self::At(if is_absolute {
            Timestamp::from_millis(ms)
        } else {
            after(c, number, unit)
        })))
    }
}

/// The time this much later than now, exact to the nanosecond.
pub(crate) fn after(c: &Context<'_>, number: i64, unit: i64) -> Timestamp {
    let nanos = u64::try_from(number.saturating_mul(unit)).unwrap_or_default();
    c.data.now().plus_nanos(nanos.saturating_mul(1_000_000))
}

pub(crate) fn invalid_expiry(command: &str) -> CommandError {
    format!("ERR invalid expire time in '{command}' command").into()
}

pub(crate) fn set(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (mut expiry, mut returns_old) = (NewExpiry::None, false);
    let (mut if_absent, mut if_present) = (false, false);
    let (mut if_equal, mut at) = (None, 3);
    while let Some(word) = a.get(at) {
        at += 1;
        if is(word, "NX") {
            if_absent = true;
        } else if is(word, "XX") {
            if_present = true;
        } else if is(word, "IFEQ") && if_equal.is_none() {
            if_equal = Some(*a.get(at).ok_or(CommandError::SYNTAX)?);
            at += 1;
        } else if is(word, "GET") {
            returns_old = true;
        } else {
            let is_first = expiry == NewExpiry::None;
            expiry = if is(word, "KEEPTTL") {
                NewExpiry::Keep
            } else {
                at += 1;
                NewExpiry::parse(c, word, a.get(at - 1), "set")?.ok_or(CommandError::SYNTAX)?
            };
            if !is_first {
                return Err(CommandError::SYNTAX);
            }
        }
    }
    if u8::from(if_absent) + u8::from(if_present) + u8::from(if_equal.is_some()) > 1 {
        return Err(CommandError::SYNTAX);
    }
    let key = c.key(a[1])?;
    if returns_old {
        c.data.declare(OpKind::Get, &key)?;
        c.reply_string(&key)?;
    }
    let is_refused = if if_equal.is_some() {
        // The reply tells whether the client has guessed the value.
        c.data.declare(OpKind::Get, &key)?;
        c.read_string(&key, |_, old| old != if_equal)?
    } else {
        (if_absent || if_present) && c.data.key_type(&key).is_some() == if_absent
    };
    if is_refused {
        if !returns_old {
            c.reply.null();
        }
        return Ok(());
    }
    let until = match expiry {
        NewExpiry::Keep => c.data.expires(&key),
        NewExpiry::At(until) => Some(until),
        NewExpiry::None | NewExpiry::Never => None,
    };
    c.data.set(&key, string::value(a[2], until))?;
    c.notify(Class::String, "set", &key);
    if matches!(expiry, NewExpiry::At(_)) {
        c.notify(Class::Generic, "expire", &key);
    }
    if !returns_old {
        c.reply.ok();
    }
    Ok(())
}

pub(crate) fn setex(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let is_ms = is(a[0], "psetex");
    let (unit, name) = if is_ms { (&b"PX"[..], "psetex") } else { (&b"EX"[..], "setex") };
    let expiry = NewExpiry::parse(c, unit, a.get(2), name)?;
    let until = if let Some(NewExpiry::At(until)) = expiry { Some(until) } else { None };
    let key = c.key(a[1])?;
    c.data.set(&key, string::value(a[3], until))?;
    c.notify(Class::String, "set", &key);
    c.notify(Class::Generic, "expire", &key);
    c.reply.ok();
    Ok(())
}

pub(crate) fn setnx(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let is_free = c.data.key_type(&key).is_none();
    if is_free {
        c.data.set(&key, string::value(a[2], None))?;
        c.notify(Class::String, "set", &key);
    }
    c.reply.boolean(is_free);
    Ok(())
}

pub(crate) fn getset(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    c.reply_string(&key)?;
    c.data.set(&key, string::value(a[2], None))?;
    c.notify(Class::String, "set", &key);
    Ok(())
}

pub(crate) fn getdel(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    if c.reply_string(&key)? {
        c.data.remove(&key);
        c.notify(Class::Generic, "del", &key);
    }
    Ok(())
}

pub(crate) fn getex(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let expiry = match a.get(2..).unwrap_or_default() {
        [] => NewExpiry::None,
        [word] if is(word, "PERSIST") => NewExpiry::Never,
        [word, number] => {
            NewExpiry::parse(c, word, Some(number), "getex")?.ok_or(CommandError::SYNTAX)?
        }
        _ => return Err(CommandError::SYNTAX),
    };
    let key = c.key(a[1])?;
    if c.reply_string(&key)? {
        match expiry {
            NewExpiry::At(until) if until <= c.data.now() => {
                c.data.remove(&key);
                c.notify(Class::Generic, "del", &key);
            }
            NewExpiry::At(until) => {
                c.data.expire(&key, Some(until));
                c.notify(Class::Generic, "expire", &key);
            }
            NewExpiry::Never if c.data.expires(&key).is_some() => {
                c.data.expire(&key, None);
                c.notify(Class::Generic, "persist", &key);
            }
            _ => {}
        }
    }
    Ok(())
}

pub(crate) fn mget(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    c.reply.array(a.len() - 1);
    for name in &a[1..] {
        // Other types count as missing.
        if c.reply_string(&c.key(name)?).is_err() {
            c.reply.null();
        }
    }
    Ok(())
}

pub(crate) fn mset(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (if_absent, name) = if is(a[0], "msetnx") { (true, "msetnx") } else { (false, "mset") };
    if a.len().is_multiple_of(2) {
        return Err(format!("ERR wrong number of arguments for '{name}' command").into());
    }
    let mut pairs = Vec::with_capacity(a.len() / 2);
    for pair in a[1..].chunks_exact(2) {
        pairs.push((c.key(pair[0])?, string::value(pair[1], None)));
    }
    if if_absent && pairs.iter().any(|(key, _)| c.data.key_type(key).is_some()) {
        c.reply.integer(0);
        return Ok(());
    }
    for (key, value) in pairs {
        c.data.set(&key, value)?;
        c.notify(Class::String, "set", &key);
    }
    if if_absent {
        c.reply.integer(1);
    } else {
        c.reply.ok();
    }
    Ok(())
}

pub(crate) fn strlen(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let record = c.string(&c.key(a[1])?)?;
    let len = bitmap(c, record.as_ref()).len();
    c.reply.count(len);
    Ok(())
}

/// Writes other bytes, and keeps the expiry.
pub(super) fn rewrite(c: &mut Context<'_>, key: &Key, bytes: &[u8]) -> Done {
    let until = c.data.expires(key);
    Ok(c.data.set(key, string::value(bytes, until))?)
}

pub(crate) fn append(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let (exists, bytes) =
        c.read_string(&key, |_, old| (old.is_some(), [old.unwrap_or_default(), a[2]].concat()))?;
    if !exists || !a[2].is_empty() {
        rewrite(c, &key, &bytes)?;
    }
    c.notify(Class::String, "append", &key);
    c.reply.count(bytes.len());
    Ok(())
}

pub(crate) fn getrange(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let range = IndexRange(integer(a[2])?, integer(a[3])?);
    let record = c.string(&c.key(a[1])?)?;
    let value = bitmap(c, record.as_ref());
    c.reply.bulk(value.bytes(string::range(value.len(), range)));
    Ok(())
}

pub(crate) fn setrange(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let offset = integer(a[2])?;
    let offset =
        usize::try_from(offset).map_err(|_| CommandError::new("ERR offset is out of range"))?;
    let key = c.key(a[1])?;
    if a[3].is_empty() {
        return strlen(c, a);
    }
    c.has_type(&key, KeyType::Value)?;
    if offset.saturating_add(a[3].len()) > c.data.longest_value() {
        return Err(CommandError::new(
            "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
        ));
    }
    let bytes =
        c.read_string(&key, |_, old| string::overwritten(old.unwrap_or_default(), offset, a[3]))?;
    rewrite(c, &key, &bytes)?;
    c.notify(Class::String, "setrange", &key);
    c.reply.count(bytes.len());
    Ok(())
}

pub(crate) fn incr(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let by = match a.get(2) {
        None => 1,
        Some(by) => integer(by)?,
    };
    let is_less = a[0].first().is_some_and(|first| first.eq_ignore_ascii_case(&b'd'));
    let by = if is_less {
        by.checked_neg().ok_or(CommandError::new("ERR decrement would overflow"))?
    } else {
        by
    };
    let key = c.key(a[1])?;
    c.has_type(&key, KeyType::Value)?;
    let number = c.data.increment(&key, by)?;
    c.notify(Class::String, "incrby", &key);
    c.reply.integer(number);
    Ok(())
}

pub(crate) fn incrbyfloat(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let by = float(a[2])?;
    let key = c.key(a[1])?;
    let text =
        c.read_string(&key, |_, old| add_float_text(old, by, CommandError::NOT_A_FLOAT))??;
    rewrite(c, &key, text.as_bytes())?;
    c.notify(Class::String, "incrbyfloat", &key);
    c.reply.bulk(text);
    Ok(())
}

/// The sum of a number in text and another one, as text.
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
