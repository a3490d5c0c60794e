//! What hashes, sets and sorted sets have in common: removals, random members, and scans.

use rand::RngExt;

use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::domain::data::Element;
use crate::domain::{Collection, KeyType};

use super::context::{Context, Done, integer, is};
use super::events::Class;
use super::listing::ScanOptions;

/// How often the same member may be in a reply.
const MAX_REPEATED: i64 = 1_000_000;

/// Writes the value or the score of a member.
pub(crate) type PushValue = fn(&mut Reply, &Element<'_>);

/// `SCARD`, `ZCARD` and `LLEN`.
pub(crate) fn len(c: &mut Context<'_>, a: &[&[u8]], wanted: KeyType) -> Done {
    let len = c.collection(&c.key(a[1])?, wanted)?.len();
    c.reply.count(len);
    Ok(())
}

/// `HDEL`, `SREM` and `ZREM`.
pub(crate) fn remove(c: &mut Context<'_>, a: &[&[u8]], wanted: KeyType) -> Done {
    let key = c.key(a[1])?;
    c.has_type(&key, wanted)?;
    let mut count = 0;
    for name in &a[2..] {
        let member = key.with_member(name)?;
        if c.data.get(&member).is_some() {
            c.data.remove(&member);
            count += 1;
        }
    }
    if count > 0 {
        let (class, event) = match wanted {
            KeyType::Map => (Class::Hash, "hdel"),
            KeyType::Set => (Class::Set, "srem"),
            _ => (Class::SortedSet, "zrem"),
        };
        c.notify_removal(class, event, &key);
    }
    c.reply.count(count);
    Ok(())
}

/// Random members: different ones, or, if the count is negative, perhaps the same one several times.
pub(crate) fn random(members: &Collection, count: i64) -> Vec<Element<'_>> {
    let (len, mut random) = (members.len(), rand::rng());
    let amount = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if len == 0 || (count >= 0 && amount >= len) {
        return members.elements().collect();
    }
    if count < 0 || amount == 1 {
        return (0..amount).filter_map(|_| members.at(random.random_range(0..len))).collect();
    }
    rand::seq::index::sample(&mut random, len, amount)
        .into_iter()
        .filter_map(|rank| members.at(rank))
        .collect()
}

/// `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER`. With the `option`, values are returned, too.
pub(crate) fn random_reply(
    c: &mut Context<'_>,
    a: &[&[u8]],
    wanted: KeyType,
    option: &str,
    push: PushValue,
) -> Done {
    let key = c.key(a[1])?;
    let Some(count) = a.get(2) else {
        let members = c.collection(&key, wanted)?;
        c.reply.optional(random(&members, 1).first().map(Element::name));
        return Ok(());
    };
    let count = integer(count)?;
    let with_values = match a.get(3..).unwrap_or_default() {
        [] => false,
        [word] if !option.is_empty() && is(word, option) => true,
        _ => return Err(CommandError::SYNTAX),
    };
    if count < -MAX_REPEATED || (with_values && count > i64::MAX / 2) {
        return Err(CommandError::new("ERR value is out of range"));
    }
    let members = c.collection(&key, wanted)?;
    let members = random(&members, count);
    let in_pairs = with_values && c.reply.is_resp3;
    c.reply.array(members.len() * if with_values && !in_pairs { 2 } else { 1 });
    for member in members {
        if c.reply.refused.is_some() {
            break;
        }
        if in_pairs {
            c.reply.array(2);
        }
        c.reply.bulk(member.name());
        if with_values {
            push(&mut c.reply, &member);
        }
    }
    Ok(())
}

/// `HSCAN`, `SSCAN` and `ZSCAN`. See [`Collection::page`].
pub(crate) fn scan(
    c: &mut Context<'_>,
    a: &[&[u8]],
    wanted: KeyType,
    push: Option<PushValue>,
) -> Done {
    let options = ScanOptions::parse(a[2], &a[3..])?;
    if wanted != KeyType::Map {
        options.refuse_novalues()?;
    }
    let members = c.collection(&c.key(a[1])?, wanted)?;
    let (ranks, next) = members.page(options.cursor, options.count);
    let mut page = Vec::with_capacity(ranks.len());
    let matches = |member: &Element<'_>| options.matches(&member.name());
    if wanted == KeyType::Map {
        page.extend(members.fields(ranks).filter(matches));
    } else {
        page.extend(members.range(ranks).filter(matches));
    }
    let push = push.filter(|_| !options.without_values);
    c.reply.array(2);
    c.reply.bulk(next.to_string());
    c.reply.array(page.len() * if push.is_some() { 2 } else { 1 });
    for member in &page {
        c.reply.bulk(member.name());
        if let Some(push) = push {
            push(&mut c.reply, member);
        }
    }
    Ok(())
}
