//! Commands for consumer groups and their pending entries.

use std::collections::{BTreeMap, BTreeSet};

use lally_domain::Key;
use lally_domain::types::stream::Changes;
use lally_domain::types::stream::StreamEntry;
use lally_domain::types::stream::StreamId;
use lally_domain::types::stream::{Claim, Claimed, Group, MAX_NAME_BYTES};

use crate::execution::context::{CommandResult, Context, integer, is};
use crate::execution::events::Class;
use crate::protocol::numbers::parse_integer;
use crate::protocol::reply::{CommandError, Reply};
use crate::table::subcommands::{push_help, unknown_subcommand, wrong_options};

use super::ids;

/// How many pending entries `XAUTOCLAIM` examines for each entry that it may return.
const ATTEMPTS: usize = 10;

/// Fails if the name of a group or a consumer is too long.
pub(crate) fn check_name(name: &[u8]) -> Result<&[u8], CommandError> {
    let too_long = || {
        format!("ERR the name of a group or a consumer can have at most {MAX_NAME_BYTES} bytes")
            .into()
    };
    Some(name).filter(|name| name.len() <= MAX_NAME_BYTES).ok_or_else(too_long)
}

fn shown(name: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(name.get(..512).unwrap_or(name))
}

pub(crate) fn no_group(key: &[u8], group: &[u8], context: &str) -> CommandError {
    let (key, group) = (shown(key), shown(group));
    format!("NOGROUP No such key '{key}' or consumer group '{group}'{context}").into()
}

pub(crate) fn no_group_in(key: &[u8], group: &[u8]) -> CommandError {
    format!("NOGROUP No such consumer group '{}' for key name '{}'", shown(group), shown(key))
        .into()
}

/// Notes that a consumer has asked for entries, and creates it if it is new.
pub(crate) fn touch(
    ctx: &mut Context<'_>,
    key: &Key,
    group: &Group<'_>,
    consumer: &[u8],
    got_any: bool,
    changes: &mut Changes,
) {
    if group.touch(consumer, ctx.now_ms(), got_any, changes) {
        ctx.notify(Class::Stream, "xgroup-createconsumer", key);
    }
}

pub(crate) fn xgroup(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let name = &*String::from_utf8_lossy(args[1]).to_ascii_lowercase();
    match (name, args.len()) {
        ("create" | "setid", 5..) | ("destroy", 4) | ("createconsumer" | "delconsumer", 5) => {}
        ("help", 2) => {
            push_help(&mut ctx.reply, "xgroup");
            return Ok(());
        }
        _ => return Err(unknown_subcommand("xgroup", args[1])),
    }
    let (mut options, mut creates, mut entries_read) = (args.iter().skip(5), false, None);
    while let Some(option) = options.next() {
        if is(option, "MKSTREAM") && name == "create" {
            creates = true;
            continue;
        }
        let count = options.next().filter(|_| is(option, "ENTRIESREAD"));
        entries_read = match integer(count.ok_or_else(|| wrong_options("xgroup", args[1]))?)? {
            ..-1 => {
                return Err(CommandError::new("ERR value for ENTRIESREAD must be positive or -1"));
            }
            -1 => None,
            count => Some(count),
        };
    }
    if name.starts_with("create") {
        ctx.data.check_room()?;
        check_name(args[3]).and(check_name(args[4]))?;
    }
    let key = ctx.key(args[2])?;
    let (stream, mut changes) = (ctx.stream(&key)?, Changes::new());
    if !stream.exists() && !creates {
        return Err(CommandError::new(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.",
        ));
    }
    let id = args.get(4).filter(|id| !is(id, "$"));
    let event = match (name, stream.group(args[3])) {
        ("create", found) => {
            let id = id.map(|id| ids::exact(id)).transpose()?;
            if found.is_some() {
                return Err(CommandError::new("BUSYGROUP Consumer Group name already exists"));
            }
            let group = Group::new(&stream, args[3].to_vec());
            stream.create(&mut changes);
            // The other side of a network partition may have used an earlier group with this name.
            group.clear(&mut changes);
            group.seek(id, entries_read, &mut changes);
            ctx.reply.ok();
            "xgroup-create"
        }
        ("destroy", found) => {
            ctx.reply.boolean(found.is_some());
            found.inspect(|group| group.destroy(&mut changes));
            "xgroup-destroy"
        }
        (_, None) => return Err(no_group_in(args[2], args[3])),
        ("setid", Some(group)) => {
            group.seek(id.map(|id| ids::bound(id, 0)).transpose()?, entries_read, &mut changes);
            ctx.reply.ok();
            "xgroup-setid"
        }
        ("createconsumer", Some(group)) => {
            let is_new = group.consumer(args[4]).is_none();
            ctx.reply.boolean(is_new && group.touch(args[4], ctx.now_ms(), false, &mut changes));
            "xgroup-createconsumer"
        }
        (_, Some(group)) => {
            ctx.reply.count(group.count_pending(Some(args[4])));
            group.remove_consumer(args[4], &mut changes);
            "xgroup-delconsumer"
        }
    };
    if !changes.is_empty() {
        ctx.change_stream(&key, changes)?;
        ctx.notify(Class::Stream, event, &key);
    }
    Ok(())
}

pub(crate) fn xack(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (key, mut changes) = (ctx.key(args[1])?, Changes::new());
    if let Some(group) = ctx.stream(&key)?.group(args[2]) {
        let ids: BTreeSet<_> =
            args[3..].iter().map(|id| ids::exact(id)).collect::<Result<_, _>>()?;
        for id in ids.into_iter().filter(|id| group.pending(*id).is_some()) {
            group.acknowledge(id, &mut changes);
        }
    }
    ctx.reply.count(changes.len());
    ctx.change_stream(&key, changes)
}

pub(crate) fn xpending(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (min_idle, rest) = match &args[3..] {
        [name, ms, rest @ ..] if is(name, "IDLE") && !rest.is_empty() => (integer(ms)?, rest),
        rest => (0, rest),
    };
    let page = match rest {
        [] => None,
        [start, end, count, consumer @ ..] if args.len() <= 9 => {
            let count = usize::try_from(integer(count)?).unwrap_or(0);
            Some((ids::start(start)?..=ids::end(end)?, count, consumer.first().copied()))
        }
        _ => return Err(CommandError::SYNTAX),
    };
    let stream = ctx.stream(&ctx.key(args[1])?)?;
    let group = stream.group(args[2]).ok_or_else(|| no_group(args[1], args[2], ""))?;
    let Some((ids, count, consumer)) = page else {
        summarize_pending(&mut ctx.reply, &group);
        return Ok(());
    };
    let found = group.pending_in(ids, consumer).map(|it| (it, idle(ctx, it.time)));
    let found: Vec<_> = found.filter(|(_, idle)| *idle >= min_idle).take(count).collect();
    ctx.reply.array(found.len());
    for (pending, idle) in found {
        ctx.reply.array(4);
        ctx.reply.id(pending.id);
        ctx.reply.bulk(pending.consumer);
        ctx.reply.integer(idle);
        ctx.reply.integer(pending.deliveries);
    }
    Ok(())
}

/// The milliseconds elapsed since `since`. Never negative, even if an earlier primary's clock was ahead.
pub(crate) fn idle(ctx: &Context<'_>, since: i64) -> i64 {
    ctx.now_ms().saturating_sub(since).max(0)
}

fn summarize_pending(reply: &mut Reply, group: &Group<'_>) {
    reply.array(4);
    reply.count(group.count_pending(None));
    let mut all = group.pending_in(StreamId::ZERO..=StreamId::MAX, None);
    let Some(first) = all.next() else {
        reply.null();
        reply.null();
        return reply.null_array();
    };
    reply.id(first.id);
    reply.id(all.next_back().unwrap_or(first).id);
    let counts = group.consumers().map(|(name, _)| (group.count_pending(Some(&name)), name));
    let counts: Vec<_> = counts.filter(|(count, _)| *count > 0).collect();
    reply.array(counts.len());
    for (count, name) in counts {
        reply.strings(&[name, count.to_string().into_bytes()]);
    }
}

/// Parses the consumer and the minimum idle time of `XCLAIM` or `XAUTOCLAIM`. Options are not parsed.
fn claim_of<'a>(args: &[&'a [u8]], now: i64) -> Result<Claim<'a>, CommandError> {
    let wrong =
        || format!("ERR Invalid min-idle-time argument for {}", shown(args[0]).to_uppercase());
    let min_idle = parse_integer(args[4]).ok_or_else(wrong)?;
    Ok(Claim {
        consumer: check_name(args[3])?,
        idle_since: if min_idle > 0 { now - min_idle } else { i64::MAX },
        time: now,
        deliveries: None,
        is_delivery: true,
        is_forced: false,
    })
}

fn reply_claimed(reply: &mut Reply, entries: &[StreamEntry<'_>], claim: &Claim<'_>) {
    if claim.is_delivery {
        return reply.entries(entries);
    }
    reply.array(entries.len());
    for entry in entries {
        reply.id(entry.id);
    }
}

pub(crate) fn xclaim(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (key, now) = (ctx.key(args[1])?, ctx.now_ms());
    let (stream, mut changes) = (ctx.stream(&key)?, Changes::new());
    let group = stream.group(args[2]).ok_or_else(|| no_group(args[1], args[2], ""))?;
    let (mut claim, mut last_id) = (claim_of(args, now)?, None);
    let ids: Vec<_> = args[5..].iter().map_while(|id| ids::exact(id).ok()).collect();
    let mut options = args[5 + ids.len()..].iter();
    while let Some(option) = options.next() {
        let name = shown(option).to_uppercase();
        let unknown = || format!("ERR Unrecognized XCLAIM option '{}'", shown(option));
        let mut number = || {
            let number = parse_integer(options.next().ok_or_else(unknown)?);
            number.ok_or_else(|| format!("ERR Invalid {name} option argument for XCLAIM"))
        };
        match name.as_str() {
            "FORCE" => claim.is_forced = true,
            "JUSTID" => claim.is_delivery = false,
            "IDLE" => claim.time = now.saturating_sub(number()?),
            "TIME" => claim.time = number()?,
            "RETRYCOUNT" => claim.deliveries = Some(number()?).filter(|count| *count >= 0),
            "LASTID" => last_id = Some(ids::exact(options.next().ok_or_else(unknown)?)?),
            _ => return Err(unknown().into()),
        }
    }
    if !(0..now).contains(&claim.time) {
        claim.time = now;
    }
    if last_id.is_some_and(|id| id > group.last_id()) {
        group.seek(last_id, group.entries_read(), &mut changes);
    }
    // An id may come twice.
    let (mut entries, mut claimed) = (Vec::new(), BTreeMap::new());
    for id in ids {
        let pending = claimed.get(&id).copied().or_else(|| group.pending(id));
        if let Claimed::Entry(entry, pending) = group.claim(id, pending, &claim, &mut changes) {
            entries.push(entry);
            claimed.insert(id, pending);
        }
        ctx.change_stream(&key, changes.drain(..))?;
    }
    reply_claimed(&mut ctx.reply, &entries, &claim);
    touch(ctx, &key, &group, claim.consumer, !entries.is_empty(), &mut changes);
    ctx.change_stream(&key, changes)
}

pub(crate) fn xautoclaim(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (mut claim, start) = (claim_of(args, ctx.now_ms())?, ids::start(args[5])?);
    let (mut options, mut count) = (args[6..].iter(), 100);
    while let Some(option) = options.next() {
        if is(option, "JUSTID") {
            claim.is_delivery = false;
            continue;
        }
        let given = options.next().filter(|_| is(option, "COUNT")).ok_or(CommandError::SYNTAX)?;
        let given = parse_integer(given).filter(|count| (1..=i64::MAX / 16).contains(count));
        let given = given.and_then(|count| usize::try_from(count).ok());
        count = given.ok_or(CommandError::new("ERR COUNT must be > 0"))?;
    }
    let key = ctx.key(args[1])?;
    let (stream, mut changes) = (ctx.stream(&key)?, Changes::new());
    let group = stream.group(args[2]).ok_or_else(|| no_group(args[1], args[2], ""))?;
    let mut all = group.pending_in(start..=StreamId::MAX, None);
    let (mut entries, mut deleted) = (Vec::new(), Vec::new());
    for pending in all.by_ref().take(count.saturating_mul(ATTEMPTS)) {
        match group.claim(pending.id, Some(pending), &claim, &mut changes) {
            Claimed::Entry(entry, _) => entries.push(entry),
            Claimed::Deleted => deleted.push(pending.id.to_string()),
            Claimed::Nothing => {}
        }
        ctx.change_stream(&key, changes.drain(..))?;
        if entries.len() + deleted.len() == count {
            break;
        }
    }
    ctx.reply.array(3);
    ctx.reply.id(all.next().map_or(StreamId::ZERO, |next| next.id));
    reply_claimed(&mut ctx.reply, &entries, &claim);
    ctx.reply.strings(&deleted);
    touch(ctx, &key, &group, claim.consumer, !entries.is_empty(), &mut changes);
    ctx.change_stream(&key, changes)
}
