//! Commands for sets.

use std::collections::BTreeSet;

use crate::adapters::resp::protocol::reply::CommandError;
use crate::domain::{Key, KeyType, Value};

use super::context::{Context, Done, is, positive};
use super::members::{self, name};

/// An element, if the key is a set or does not exist.
fn element(c: &mut Context<'_>, key: &Key, name: &[u8]) -> Result<Key, CommandError> {
    c.has_type(key, KeyType::Set)?;
    Ok(key.with_member(name)?)
}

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
    c.reply.integer(new);
    Ok(())
}

pub(crate) fn srem(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    c.has_type(&key, KeyType::Set)?;
    let mut count = 0;
    for name in &a[2..] {
        let element = key.with_member(name)?;
        count += usize::from(c.remove_member(&element).is_some());
    }
    c.reply.count(count);
    Ok(())
}

/// `SISMEMBER` and `SMISMEMBER`.
pub(crate) fn sismember(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    c.has_type(&key, KeyType::Set)?;
    if is(a[0], "smismember") {
        c.reply.array(a.len() - 2);
    }
    for name in &a[2..] {
        let is_in = c.data.get(&key.with_member(name)?).is_some();
        c.reply.boolean(is_in);
    }
    Ok(())
}

pub(crate) fn smembers(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let members = c.members(&key, KeyType::Set)?;
    c.reply.set(members.len());
    for (member, _) in &members {
        c.reply.bulk(name(member));
    }
    Ok(())
}

pub(crate) fn scard(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let len = c.len(&key, KeyType::Set)?;
    c.reply.count(len);
    Ok(())
}

pub(crate) fn spop(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let members = match a.get(2..).unwrap_or_default() {
        [] => {
            let member = members::random(c, &key, KeyType::Set)?;
            c.reply.optional(member.as_ref().map(|(member, _)| name(member)));
            Vec::from_iter(member)
        }
        [count] => {
            let count = i64::try_from(positive(count)?).unwrap_or(i64::MAX);
            let members = members::random_some(c, &key, KeyType::Set, count)?;
            c.reply.set(members.len());
            for (member, _) in &members {
                c.reply.bulk(name(member));
            }
            members
        }
        _ => return Err(CommandError::SYNTAX),
    };
    for (member, _) in &members {
        c.data.remove(member);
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
    let (source, target) = (element(c, &from, a[3])?, element(c, &to, a[3])?);
    let is_in = c.data.get(&source).is_some();
    if is_in && from != to {
        c.data.remove(&source);
        if c.data.get(&target).is_none() {
            c.data.set(&target, Value::nothing())?;
        }
    }
    c.reply.boolean(is_in);
    Ok(())
}

/// How sets are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Combination {
    Union,
    Intersection,
    Difference,
}

impl Combination {
    fn of(command: &[u8]) -> Self {
        match command.to_ascii_lowercase().get(..4) {
            Some(b"sint") => Self::Intersection,
            Some(b"sdif") => Self::Difference,
            _ => Self::Union,
        }
    }
}

fn combined(
    c: &mut Context<'_>,
    how: Combination,
    names: &[&[u8]],
) -> Result<BTreeSet<Vec<u8>>, CommandError> {
    let mut result: Option<BTreeSet<Vec<u8>>> = None;
    for key in names {
        let key = c.key(key)?;
        let members = c.members(&key, KeyType::Set)?;
        let members: BTreeSet<_> = members.iter().map(|(member, _)| name(member)).collect();
        result = Some(match (result, how) {
            (None, _) => members,
            (Some(mut all), Combination::Union) => {
                all.extend(members);
                all
            }
            (Some(mut all), Combination::Intersection) => {
                all.retain(|member| members.contains(member));
                all
            }
            (Some(mut all), Combination::Difference) => {
                all.retain(|member| !members.contains(member));
                all
            }
        });
    }
    Ok(result.unwrap_or_default())
}

/// `SINTER`, `SUNION` and `SDIFF`.
pub(crate) fn combine(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let members = combined(c, Combination::of(a[0]), &a[1..])?;
    c.reply.set(members.len());
    for member in &members {
        c.reply.bulk(member);
    }
    Ok(())
}

/// `SINTERSTORE`, `SUNIONSTORE` and `SDIFFSTORE`.
pub(crate) fn combine_store(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let members = combined(c, Combination::of(a[0]), &a[2..])?;
    let to = c.key(a[1])?;
    c.remove(&to);
    for member in &members {
        c.data.set(&to.with_member(member)?, Value::nothing())?;
    }
    c.reply.count(members.len());
    Ok(())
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
    let count = combined(c, Combination::Intersection, keys)?.len();
    c.reply.count(count.min(limit));
    Ok(())
}
