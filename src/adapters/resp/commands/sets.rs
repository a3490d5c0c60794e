//! Commands for sets.

use crate::adapters::resp::protocol::reply::CommandError;
use crate::domain::data::set::Combination;
use crate::domain::data::{Element, Unpacked};
use crate::domain::{Collection, KeyType, Value};

use super::context::{Context, Done, is, positive};
use super::events::Class;
use super::members;

pub(crate) fn sadd(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    c.has_type(&key, KeyType::Set)?;
    let mut new = 0;
    for name in &a[2..] {
        let element = key.with_member(name)?;
        if c.data.get(&element).is_none() {
            c.data.set(&element, Value::nothing())?;
            new += 1;
        }
    }
    if new > 0 {
        c.notify(Class::Set, "sadd", &key);
    }
    c.reply.integer(new);
    Ok(())
}

pub(crate) fn srem(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    members::remove(c, a, KeyType::Set)
}

/// `SISMEMBER` and `SMISMEMBER`.
pub(crate) fn sismember(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let set = c.collection(&c.key(a[1])?, KeyType::Set)?;
    if is(a[0], "smismember") {
        c.reply.array(a.len() - 2);
    }
    for name in &a[2..] {
        c.reply.boolean(set.contains(name));
    }
    Ok(())
}

pub(crate) fn smembers(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let set = c.collection(&c.key(a[1])?, KeyType::Set)?;
    c.reply.set(set.len());
    set.names().for_each(|name| c.reply.bulk(name));
    Ok(())
}

pub(crate) fn scard(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    members::len(c, a, KeyType::Set)
}

pub(crate) fn spop(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let count = match a.get(2..).unwrap_or_default() {
        [] => None,
        [count] => Some(i64::try_from(positive(count)?).unwrap_or(i64::MAX)),
        _ => return Err(CommandError::SYNTAX),
    };
    let key = c.key(a[1])?;
    let set = c.collection(&key, KeyType::Set)?;
    let taken = members::random(&set, count.unwrap_or(1));
    match count {
        Some(_) => c.reply.set(taken.len()),
        None if taken.is_empty() => c.reply.null(),
        None => {}
    }
    for member in &taken {
        c.reply.bulk(member.name());
    }
    c.remove_members(&key, taken.iter().map(Element::name))?;
    if !taken.is_empty() {
        c.notify_removal(Class::Set, "spop", &key);
    }
    Ok(())
}

pub(crate) fn srandmember(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    members::random_reply(c, a, KeyType::Set, "", |_, _| {})
}

pub(crate) fn sscan(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    members::scan(c, a, KeyType::Set, None)
}

pub(crate) fn smove(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (from, to) = (c.key(a[1])?, c.key(a[2])?);
    if !c.has_type(&from, KeyType::Set)? {
        c.reply.boolean(false);
        return Ok(());
    }
    c.has_type(&to, KeyType::Set)?;
    let (source, target) = (from.with_member(a[3])?, to.with_member(a[3])?);
    let is_in = c.data.get(&source).is_some();
    if is_in && from != to {
        c.data.remove(&source);
        c.notify_removal(Class::Set, "srem", &from);
        if c.data.get(&target).is_none() {
            c.data.set(&target, Value::nothing())?;
            c.notify(Class::Set, "sadd", &to);
        }
    }
    c.reply.boolean(is_in);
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

fn sets(c: &mut Context<'_>, names: &[&[u8]]) -> Result<Vec<Collection>, CommandError> {
    names.iter().map(|name| c.collection(&c.key(name)?, KeyType::Set)).collect()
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
pub(crate) fn combine(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let sets = sets(c, &a[1..])?;
    let names = combined(&sets, combination(a[0]));
    c.reply.set(names.len());
    for name in names {
        c.reply.bulk(name);
    }
    Ok(())
}

/// `SINTERSTORE`, `SUNIONSTORE` and `SDIFFSTORE`.
pub(crate) fn combine_store(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let sets = sets(c, &a[2..])?;
    let names = combined(&sets, combination(a[0]));
    let to = c.key(a[1])?;
    let existed = c.remove(&to);
    c.reply.count(names.len());
    for name in names {
        c.data.set(&to.with_member(name)?, Value::nothing())?;
    }
    let event = match combination(a[0]) {
        Combination::Intersection => "sinterstore",
        Combination::Union => "sunionstore",
        Combination::Difference => "sdiffstore",
    };
    c.notify_store(Class::Set, event, &to, existed);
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

/// The keys behind their number, and the rest.
pub(crate) fn counted_keys<'a, 'b>(
    a: &'a [&'b [u8]],
    at: usize,
) -> Result<CountedKeys<'a, 'b>, CommandError> {
    let number =
        super::context::integer(a[at]).ok().and_then(|number| usize::try_from(number).ok());
    let number = number.filter(|number| *number > 0);
    let number = number.ok_or(CommandError::new("ERR numkeys should be greater than 0"))?;
    let rest = a.get(at + 1..).unwrap_or_default();
    rest.split_at_checked(number)
        .ok_or(CommandError::new("ERR Number of keys can't be greater than number of args"))
}

/// The option `LIMIT` of commands that count. 0 means no limit.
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

pub(crate) fn sintercard(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (keys, rest) = counted_keys(a, 1)?;
    let limit = count_limit(rest)?;
    let sets = sets(c, keys)?;
    c.reply.count(count_common(&sets, limit));
    Ok(())
}
