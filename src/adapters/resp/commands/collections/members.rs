//! What hashes, sets and sorted sets have in common: removals, random members, and scans.

use lally_domain::{Collection, Element, KeyType};
use rand::RngExt;

use crate::commands::listing::ScanOptions;
use crate::execution::context::{CommandResult, Context, integer, is};
use crate::execution::events::Class;
use crate::protocol::reply::{CommandError, Reply};

/// The most members in a random reply that may contain duplicates (a negative count).
const MAX_REPEATED: i64 = 1_000_000;

/// Writes the value or the score of a member.
pub(crate) type PushValue = fn(&mut Reply, &Element<'_>);

/// `SCARD`, `ZCARD` and `LLEN`.
pub(crate) fn len(ctx: &mut Context<'_>, args: &[&[u8]], wanted: KeyType) -> CommandResult {
    let len = ctx.collection(&ctx.key(args[1])?, wanted)?.len();
    ctx.reply.count(len);
    Ok(())
}

/// `HDEL`, `SREM` and `ZREM`.
pub(crate) fn remove(ctx: &mut Context<'_>, args: &[&[u8]], wanted: KeyType) -> CommandResult {
    let key = ctx.key(args[1])?;
    ctx.has_type(&key, wanted)?;
    let mut count = 0;
    for name in &args[2..] {
        let member = key.with_member(name)?;
        if ctx.data.get(&member).is_some() {
            ctx.data.remove(&member);
            count += 1;
        }
    }
    if count > 0 {
        let (class, event) = match wanted {
            KeyType::Hash => (Class::Hash, "hdel"),
            KeyType::Set => (Class::Set, "srem"),
            _ => (Class::SortedSet, "zrem"),
        };
        ctx.notify_removal(class, event, &key);
    }
    ctx.reply.count(count);
    Ok(())
}

/// Picks random members. They are distinct unless `count` is negative.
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
    ctx: &mut Context<'_>,
    args: &[&[u8]],
    wanted: KeyType,
    option: &str,
    push: PushValue,
) -> CommandResult {
    let key = ctx.key(args[1])?;
    let Some(count) = args.get(2) else {
        let members = ctx.collection(&key, wanted)?;
        ctx.reply.optional(random(&members, 1).first().map(Element::name));
        return Ok(());
    };
    let count = integer(count)?;
    let with_values = match args.get(3..).unwrap_or_default() {
        [] => false,
        [word] if !option.is_empty() && is(word, option) => true,
        _ => return Err(CommandError::SYNTAX),
    };
    if count < -MAX_REPEATED || (with_values && count > i64::MAX / 2) {
        return Err(CommandError::new("ERR value is out of range"));
    }
    let members = ctx.collection(&key, wanted)?;
    let members = random(&members, count);
    let in_pairs = with_values && ctx.reply.is_resp3;
    ctx.reply.array(members.len() * if with_values && !in_pairs { 2 } else { 1 });
    for member in members {
        if ctx.reply.refused.is_some() {
            break;
        }
        if in_pairs {
            ctx.reply.array(2);
        }
        ctx.reply.bulk(member.name());
        if with_values {
            push(&mut ctx.reply, &member);
        }
    }
    Ok(())
}

/// `HSCAN`, `SSCAN` and `ZSCAN`. See [`Collection::page`].
pub(crate) fn scan(
    ctx: &mut Context<'_>,
    args: &[&[u8]],
    wanted: KeyType,
    push: Option<PushValue>,
) -> CommandResult {
    let options = ScanOptions::parse(args[2], &args[3..])?;
    if wanted != KeyType::Hash {
        options.refuse_novalues()?;
    }
    let members = ctx.collection(&ctx.key(args[1])?, wanted)?;
    let (ranks, next) = members.page(options.cursor, options.count);
    let mut page = Vec::with_capacity(ranks.len());
    let matches = |member: &Element<'_>| options.matches(&member.name());
    if wanted == KeyType::Hash {
        page.extend(members.fields(ranks).filter(matches));
    } else {
        page.extend(members.range(ranks).filter(matches));
    }
    let push = push.filter(|_| !options.without_values);
    ctx.reply.array(2);
    ctx.reply.bulk(next.to_string());
    ctx.reply.array(page.len() * if push.is_some() { 2 } else { 1 });
    for member in &page {
        ctx.reply.bulk(member.name());
        if let Some(push) = push {
            push(&mut ctx.reply, member);
        }
    }
    Ok(())
}
