//! Commands for hashes. HTTP clients see them as maps.

use lally_domain::types::string;
use lally_domain::{Element, Key, KeyType};
use lally_ports::{ClientError, Refusal};

use crate::commands::strings::strings::add_float_text;
use crate::execution::context::{CommandResult, Context, float, integer, is};
use crate::execution::events::Class;
use crate::protocol::reply::{CommandError, Reply};

use super::members;

/// Returns the key of a hash field. Fails if `key` has another type.
fn field(ctx: &mut Context<'_>, key: &Key, name: &[u8]) -> Result<Key, CommandError> {
    ctx.has_type(key, KeyType::Hash)?;
    Ok(key.with_member(name)?)
}

fn push(reply: &mut Reply, field: &Element<'_>) {
    reply.bulk(field.value());
}

/// `HSET`, `HMSET` and `HSETNX`.
pub(crate) fn hset(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (if_absent, returns_ok) = (is(args[0], "hsetnx"), is(args[0], "hmset"));
    if !args.len().is_multiple_of(2) {
        let name = String::from_utf8_lossy(args[0]).to_lowercase();
        return Err(format!("ERR wrong number of arguments for '{name}' command").into());
    }
    let key = ctx.key(args[1])?;
    ctx.has_type(&key, KeyType::Hash)?;
    let mut new = 0;
    for pair in args[2..].chunks_exact(2) {
        let field = key.with_member(pair[0])?;
        let is_new = ctx.data.get(&field).is_none();
        new += i64::from(is_new);
        if is_new || !if_absent {
            ctx.data.set(&field, string::value(pair[1], None))?;
        }
    }
    if new > 0 || !if_absent {
        ctx.notify(Class::Hash, "hset", &key);
    }
    if returns_ok {
        ctx.reply.ok();
    } else {
        ctx.reply.integer(new);
    }
    Ok(())
}

pub(crate) fn hget(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let fields = ctx.hash(&ctx.key(args[1])?)?;
    let value = fields.get(args[2]);
    if is(args[0], "hget") {
        ctx.reply.optional(value);
    } else if is(args[0], "hexists") {
        ctx.reply.boolean(value.is_some());
    } else {
        ctx.reply.count(value.map_or(0, |value| value.len()));
    }
    Ok(())
}

pub(crate) fn hmget(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let fields = ctx.hash(&ctx.key(args[1])?)?;
    ctx.reply.array(args.len() - 2);
    for name in &args[2..] {
        ctx.reply.optional(fields.get(name));
    }
    Ok(())
}

/// `HGETALL`, `HKEYS` and `HVALS`.
pub(crate) fn hgetall(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (fields, values) = (!is(args[0], "hvals"), !is(args[0], "hkeys"));
    let members = ctx.collection(&ctx.key(args[1])?, KeyType::Hash)?;
    if fields && values {
        ctx.reply.map(members.len());
    } else {
        ctx.reply.array(members.len());
    }
    for member in members.fields(0..members.len()) {
        if fields {
            ctx.reply.bulk(member.name());
        }
        if values {
            push(&mut ctx.reply, &member);
        }
    }
    Ok(())
}

pub(crate) fn hlen(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let len = ctx.hash(&ctx.key(args[1])?)?.len();
    ctx.reply.count(len);
    Ok(())
}

pub(crate) fn hdel(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    members::remove(ctx, args, KeyType::Hash)
}

pub(crate) fn hincrby(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let by = integer(args[3])?;
    let key = ctx.key(args[1])?;
    let field = field(ctx, &key, args[2])?;
    let number = ctx.data.increment(&field, by).map_err(|error| match error {
        ClientError::Refused(Refusal::NotANumber) => {
            CommandError::new("ERR hash value is not an integer")
        }
        other => other.into(),
    })?;
    ctx.notify(Class::Hash, "hincrby", &key);
    ctx.reply.integer(number);
    Ok(())
}

pub(crate) fn hincrbyfloat(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let by = float(args[3])?;
    if by.is_infinite() {
        return Err(CommandError::new("ERR value is NaN or Infinity"));
    }
    let key = ctx.key(args[1])?;
    let field = field(ctx, &key, args[2])?;
    let found = ctx.data.get(&field);
    let text = add_float_text(
        found.as_ref().map(|it| it.value.as_bytes()),
        by,
        CommandError::new("ERR hash value is not a float"),
    )?;
    ctx.data.set(&field, string::value(text.as_bytes(), None))?;
    if let Some(until) = found.and_then(|it| it.expires) {
        ctx.data.expire(&field, Some(until));
    }
    ctx.notify(Class::Hash, "hincrbyfloat", &key);
    ctx.reply.bulk(text);
    Ok(())
}

pub(crate) fn hscan(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    members::scan(ctx, args, KeyType::Hash, Some(push))
}

pub(crate) fn hrandfield(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    members::random_reply(ctx, args, KeyType::Hash, "WITHVALUES", push)
}
