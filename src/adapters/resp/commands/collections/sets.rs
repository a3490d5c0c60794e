//! Commands for sets.

use lally_domain::types::set::Combination;
use lally_domain::{Collection, Element, KeyType, Unpacked, Value};

use crate::execution::context::{CommandResult, Context, is, positive};
use crate::execution::events::Class;
use crate::protocol::reply::CommandError;

use super::members;

pub(crate) fn sadd(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    ctx.has_type(&key, KeyType::Set)?;
    let mut new = 0;
    for name in &args[2..] {
        let element = key.with_member(name)?;
        if ctx.data.get(&element).is_none() {
            ctx.data.set(&element, Value::nothing())?;
            new += 1;
        }
    }
    if new > 0 {
        ctx.notify(Class::Set, "sadd", &key);
    }
    ctx.reply.integer(new);
    Ok(())
}

pub(crate) fn srem(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    members::remove(ctx, args, KeyType::Set)
}

/// `SISMEMBER` and `SMISMEMBER`.
pub(crate) fn sismember(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let set = ctx.collection(&ctx.key(args[1])?, KeyType::Set)?;
    if is(args[0], "smismember") {
        ctx.reply.array(args.len() - 2);
    }
    for name in &args[2..] {
        ctx.reply.boolean(set.contains(name));
    }
    Ok(())
}

pub(crate) fn smembers(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let set = ctx.collection(&ctx.key(args[1])?, KeyType::Set)?;
    ctx.reply.set(set.len());
    set.names().for_each(|name| ctx.reply.bulk(name));
    Ok(())
}

pub(crate) fn scard(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    members::len(ctx, args, KeyType::Set)
}

pub(crate) fn spop(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let count = match args.get(2..).unwrap_or_default() {
        [] => None,
        [count] => Some(i64::try_from(positive(count)?).unwrap_or(i64::MAX)),
        _ => return Err(CommandError::SYNTAX),
    };
    let key = ctx.key(args[1])?;
    let set = ctx.collection(&key, KeyType::Set)?;
    let taken = members::random(&set, count.unwrap_or(1));
    match count {
        Some(_) => ctx.reply.set(taken.len()),
        None if taken.is_empty() => ctx.reply.null(),
        None => {}
    }
    for member in &taken {
        ctx.reply.bulk(member.name());
    }
    ctx.remove_members(&key, taken.iter().map(Element::name))?;
    if !taken.is_empty() {
        ctx.notify_removal(Class::Set, "spop", &key);
    }
    Ok(())
}

pub(crate) fn srandmember(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    members::random_reply(ctx, args, KeyType::Set, "", |_, _| {})
}

pub(crate) fn sscan(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    members::scan(ctx, args, KeyType::Set, None)
}

pub(crate) fn smove(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (from, to) = (ctx.key(args[1])?, ctx.key(args[2])?);
    if !ctx.has_type(&from, KeyType::Set)? {
        ctx.reply.boolean(false);
        return Ok(());
    }
    ctx.has_type(&to, KeyType::Set)?;
    let (source, target) = (from.with_member(args[3])?, to.with_member(args[3])?);
    let is_in = ctx.data.get(&source).is_some();
    if is_in && from != to {
        ctx.data.remove(&source);
        ctx.notify_removal(Class::Set, "srem", &from);
        if ctx.data.get(&target).is_none() {
            ctx.data.set(&target, Value::nothing())?;
            ctx.notify(Class::Set, "sadd", &to);
        }
    }
    ctx.reply.boolean(is_in);
    Ok(())
}

/// How a command such as `SINTER` or `ZDIFFSTORE` combines sets.
pub(crate) fn combination(command: &[u8]) -> Combination {
    match command.get(1).map(u8::to_ascii_lowercase) {
        Some(b'i') => Combination::Intersection,
        Some(b'd') => Combination::Difference,
        _ => Combination::Union,
    }
}

fn sets(ctx: &mut Context<'_>, names: &[&[u8]]) -> Result<Vec<Collection>, CommandError> {
    names.iter().map(|name| ctx.collection(&ctx.key(name)?, KeyType::Set)).collect()
}

fn combined(sets: &[Collection], how: Combination) -> Vec<Unpacked<'_>> {
    let mut names = Vec::new();
    how.visit(sets, |found| {
        names.extend(found.first().map(|(_, member)| member.name()));
        true
    });
    names
}

/// `SINTER`, `SUNION` and `SDIFF`.
pub(crate) fn combine(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let sets = sets(ctx, &args[1..])?;
    let names = combined(&sets, combination(args[0]));
    ctx.reply.set(names.len());
    for name in names {
        ctx.reply.bulk(name);
    }
    Ok(())
}

/// `SINTERSTORE`, `SUNIONSTORE` and `SDIFFSTORE`.
pub(crate) fn combine_store(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let sets = sets(ctx, &args[2..])?;
    let names = combined(&sets, combination(args[0]));
    let to = ctx.key(args[1])?;
    let existed = ctx.remove(&to);
    ctx.reply.count(names.len());
    for name in names {
        ctx.data.set(&to.with_member(name)?, Value::nothing())?;
    }
    let event = match combination(args[0]) {
        Combination::Intersection => "sinterstore",
        Combination::Union => "sunionstore",
        Combination::Difference => "sdiffstore",
    };
    ctx.notify_store(Class::Set, event, &to, existed);
    Ok(())
}

/// The number of members that are in all sets, at most `limit`.
pub(crate) fn count_common(sets: &[Collection], limit: usize) -> usize {
    let mut count = 0;
    Combination::Intersection.visit(sets, |_| {
        count += 1;
        count < limit
    });
    count
}

/// Keys, and the arguments that follow.
pub(crate) type CountedKeys<'a, 'b> = (&'a [&'b [u8]], &'a [&'b [u8]]);

/// Parses `numkeys key...` at position `at`. Returns the keys and the remaining arguments.
pub(crate) fn counted_keys<'a, 'b>(
    args: &'a [&'b [u8]],
    at: usize,
) -> Result<CountedKeys<'a, 'b>, CommandError> {
    let number = crate::execution::context::integer(args[at])
        .ok()
        .and_then(|number| usize::try_from(number).ok());
    let number = number.filter(|number| *number > 0);
    let number = number.ok_or(CommandError::new("ERR numkeys should be greater than 0"))?;
    let rest = args.get(at + 1..).unwrap_or_default();
    rest.split_at_checked(number)
        .ok_or(CommandError::new("ERR Number of keys can't be greater than number of args"))
}

/// Parses the `LIMIT` option of `SINTERCARD` and `ZINTERCARD`. `LIMIT 0` means no limit.
pub(crate) fn count_limit(rest: &[&[u8]]) -> Result<usize, CommandError> {
    let limit = match rest {
        [] => 0,
        [word, limit] if is(word, "LIMIT") => {
            positive(limit).map_err(|_| CommandError::new("ERR LIMIT can't be negative"))?
        }
        _ => return Err(CommandError::SYNTAX),
    };
    Ok(if limit == 0 { usize::MAX } else { limit })
}

pub(crate) fn sintercard(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (keys, rest) = counted_keys(args, 1)?;
    let limit = count_limit(rest)?;
    let sets = sets(ctx, keys)?;
    ctx.reply.count(count_common(&sets, limit));
    Ok(())
}
