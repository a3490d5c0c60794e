//! Commands for the expiry of the fields of hashes.

use lally_domain::{KeyType, Timestamp};
use lally_ports::ExpiryCondition;

use crate::commands::strings::strings::invalid_expiry;
use crate::execution::context::{CommandResult, Context, integer, is};
use crate::execution::events::Class;
use crate::protocol::numbers::parse_integer;
use crate::protocol::reply::CommandError;

/// The reply for a field that does not exist. The other per-field reply codes follow.
const MISSING: i64 = -2;
const PERSISTENT: i64 = -1;
const UNCHANGED: i64 = 0;
const CHANGED: i64 = 1;
const REMOVED: i64 = 2;

/// The latest time that Redis accepts, in milliseconds.
const MAX_MS: i64 = (1 << 46) - 1;

const BAD_COUNT: &str = "ERR Number of fields must be a positive integer";

/// Parses `FIELDS count field...`. `args` must have at least two elements.
fn fields<'a, 'b>(
    args: &'a [&'b [u8]],
    bad_count: &'static str,
) -> Result<&'a [&'b [u8]], CommandError> {
    let count = parse_integer(args[1]).and_then(|it| usize::try_from(it).ok()).unwrap_or(0);
    Err(CommandError::new(match count {
        _ if !is(args[0], "FIELDS") => {
            "ERR Mandatory argument FIELDS is missing or not at the right position"
        }
        0 => bad_count,
        _ if count == args.len() - 2 => return Ok(&args[2..]),
        _ => "ERR The `numfields` parameter must match the number of arguments",
    }))
}

/// `HEXPIRE`, `HPEXPIRE`, `HEXPIREAT` and `HPEXPIREAT`.
pub(crate) fn hexpire(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    ctx.has_type(&key, KeyType::Hash)?;
    let (command, number) = (String::from_utf8_lossy(args[0]).to_lowercase(), integer(args[2])?);
    if number < 0 {
        return Err(CommandError::new("ERR invalid expire time, must be >= 0"));
    }
    let ms = number.saturating_mul(if command.starts_with("hp") { 1 } else { 1_000 });
    let ms = ms.saturating_add(if command.ends_with("at") { 0 } else { ctx.now_ms() });
    if ms > MAX_MS {
        return Err(invalid_expiry(&command));
    }
    let (condition, rest) = match args[3].to_ascii_uppercase().as_slice() {
        b"NX" => (ExpiryCondition::NoExpiry, 4),
        b"XX" => (ExpiryCondition::HasExpiry, 4),
        b"GT" => (ExpiryCondition::Later, 4),
        b"LT" => (ExpiryCondition::Sooner, 4),
        _ => (ExpiryCondition::Exists, 3),
    };
    let names = fields(&args[rest..], "ERR Parameter `numFields` should be greater than 0")?;
    let (until, is_over, mut is_changed) =
        (Some(Timestamp::from_millis(ms)), ms <= ctx.now_ms(), false);
    ctx.reply.array(names.len());
    for name in names {
        let field = key.with_member(name)?;
        let result = match ctx.data.get(&field) {
            None => MISSING,
            Some(found) if !condition.allows(found.expires, until) => UNCHANGED,
            Some(_) if is_over => {
                ctx.data.remove(&field);
                REMOVED
            }
            Some(_) => {
                ctx.data.expire(&field, until);
                CHANGED
            }
        };
        is_changed |= result > UNCHANGED;
        ctx.reply.integer(result);
    }
    if is_changed {
        ctx.notify(Class::Hash, if is_over { "hdel" } else { "hexpire" }, &key);
        if is_over && ctx.data.key_type(&key).is_none() {
            ctx.notify(Class::Generic, "del", &key);
        }
    }
    Ok(())
}

pub(crate) fn hpersist(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    ctx.has_type(&key, KeyType::Hash)?;
    let (names, mut is_changed) = (fields(&args[2..], BAD_COUNT)?, false);
    ctx.reply.array(names.len());
    for name in names {
        let field = key.with_member(name)?;
        let result =
            ctx.data.get(&field).map_or(MISSING, |it| it.expires.map_or(PERSISTENT, |_| CHANGED));
        if result == CHANGED {
            ctx.data.expire(&field, None);
            is_changed = true;
        }
        ctx.reply.integer(result);
    }
    if is_changed {
        ctx.notify(Class::Hash, "hpersist", &key);
    }
    Ok(())
}

/// `HTTL`, `HPTTL`, `HEXPIRETIME` and `HPEXPIRETIME`.
pub(crate) fn httl(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (key, command) = (ctx.key(args[1])?, args[0].to_ascii_lowercase());
    ctx.hash(&key)?;
    let names = fields(&args[2..], BAD_COUNT)?;
    let unit = if command.starts_with(b"hp") { 1 } else { 1_000 };
    let base = if command.ends_with(b"time") { 0 } else { ctx.now_ms() };
    let rounded_up = |until: Timestamp| (until.as_millis() - base + unit - 1) / unit;
    ctx.reply.array(names.len());
    for name in names {
        let found = ctx.data.get(&key.with_member(name)?);
        ctx.reply.integer(found.map_or(MISSING, |it| it.expires.map_or(PERSISTENT, rounded_up)));
    }
    Ok(())
}
