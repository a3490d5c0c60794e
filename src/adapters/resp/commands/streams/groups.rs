//! Commands for consumer groups and their pending entries.

use std::collections::{BTreeMap, BTreeSet};

use crate::adapters::resp::commands::context::{Context, Done, integer, is};
use crate::adapters::resp::commands::events::Class;
use crate::adapters::resp::commands::subcommands::{push_help, unknown_subcommand, wrong_options};
use crate::adapters::resp::protocol::numbers::parse_integer;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::domain::Key;
use crate::domain::data::stream::{
    Changes, Claim, Claimed, Group, MAX_NAME_BYTES, StreamEntry, StreamId,
};

use super::ids;

/// `XAUTOCLAIM` looks at so many pending entries for each that it may return.
const ATTEMPTS: usize = 10;

/// Fails if the name of a group or a consumer is too long.
pub(super) fn check_name(name: &[u8]) -> Result<&[u8], CommandError> {
    let too_long = || {
        format!("ERR the name of a group or a consumer can have at most {MAX_NAME_BYTES} bytes")
            .into()
    };
    Some(name).filter(|name| name.len() <= MAX_NAME_BYTES).ok_or_else(too_long)
}

fn shown(name: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(name.get(..512).unwrap_or(name))
}

pub(super) fn no_group(key: &[u8], group: &[u8], context: &str) -> CommandError {
    let (key, group) = (shown(key), shown(group));
    format!("NOGROUP No such key '{key}' or consumer group '{group}'{context}").into()
}

pub(super) fn no_group_in(key: &[u8], group: &[u8]) -> CommandError {
    format!("NOGROUP No such consumer group '{}' for key name '{}'", shown(group), shown(key))
        .into()
}

/// Notes that a consumer has asked for entries, and creates it if it is new.
pub(super) fn touch(
    c: &mut Context<'_>,
    key: &Key,
    group: &Group<'_>,
    consumer: &[u8],
    got_any: bool,
    changes: &mut Changes,
) {
    if group.touch(consumer, c.now_ms(), got_any, changes) {
        c.notify(Class::Stream, "xgroup-createconsumer", key);
    }
}

pub(crate) fn xgroup(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let name = &*String::from_utf8_lossy(a[1]).to_ascii_lowercase();
    match (name, a.len()) {
        ("create" | "setid", 5..) | ("destroy", 4) | ("createconsumer" | "delconsumer", 5) => {}
        ("help", 2) => {
            push_help(&mut c.reply, "xgroup");
            return Ok(());
        }
        _ => return Err(unknown_subcommand("xgroup", a[1])),
    }
    let (mut options, mut creates, mut entries_read) = (a.iter().skip(5), false, None);
    while let Some(option) = options.next() {
        if is(option, "MKSTREAM") && name == "create" {
            creates = true;
            continue;
        }
        let count = options.next().filter(|_| is(option, "ENTRIESREAD"));
        entries_read = match integer(count.ok_or_else(|| wrong_options("xgroup", a[1]))?)? {
            ..-1 => {
                return Err(CommandError::new("ERR value for ENTRIESREAD must be positive or -1"));
            }
            -1 => None,
            count => Some(count),
        };
    }
    if name.starts_with("create") {
        c.data.check_room()?;
        check_name(a[3]).and(check_name(a[4]))?;
    }
    let key = c.key(a[2])?;
    let (stream, mut changes) = (c.stream(&key)?, Changes::new());
    if !stream.exists() && !creates {
        return Err(CommandError::new(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.",
        ));
    }
    let id = a.get(4).filter(|id| !is(id, "$"));
    let event = match (name, stream.group(a[3])) {
        ("create", found) => {
            let id = id.map(|id| ids::exact(id)).transpose()?;
            if found.is_some() {
                return Err(CommandError::new("BUSYGROUP Consumer Group name already exists"));
            }
            let group = Group::new(&stream, a[3].to_vec());
            stream.create(&mut changes);
            // The other side of a network partition may have used an earlier group with this name.
            group.clear(&mut changes);
            group.seek(id, entries_read, &mut changes);
            c.reply.ok();
            "xgroup-create"
        }
        ("destroy", found) => {
            c.reply.boolean(found.is_some());
            found.inspect(|group| group.destroy(&mut changes));
            "xgroup-destroy"
        }
        (_, None) => return Err(no_group_in(a[2], a[3])),
        ("setid", Some(group)) => {
            group.seek(id.map(|id| ids::bound(id, 0)).transpose()?, entries_read, &mut changes);
            c.reply.ok();
            "xgroup-setid"
        }
        ("createconsumer", Some(group)) => {
            let is_new = group.consumer(a[4]).is_none();
            c.reply.boolean(is_new && group.touch(a[4], c.now_ms(), false, &mut changes));
            "xgroup-createconsumer"
        }
        (_, Some(group)) => {
            c.reply.count(group.count_pending(Some(a[4])));
            group.remove_consumer(a[4], &mut changes);
            "xgroup-delconsumer"
        }
    };
    if !changes.is_empty() {
        c.change_stream(&key, changes)?;
        c.notify(Class::Stream, event, &key);
    }
    Ok(())
}

pub(crate) fn xack(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (key, mut changes) = (c.key(a[1])?, Changes::new());
    if let Some(group) = c.stream(&key)?.group(a[2]) {
        let ids: BTreeSet<_> = a[3..].iter().map(|id| ids::exact(id)).collect::<Result<_, _>>()?;
        for id in ids.into_iter().filter(|id| group.pending(*id).is_some()) {
            group.acknowledge(id, &mut changes);
        }
    }
    c.reply.count(changes.len());
    c.change_stream(&key, changes)
}

pub(crate) fn xpending(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (min_idle, rest) = match &a[3..] {
        [name, ms, rest @ ..] if is(name, "IDLE") && !rest.is_empty() => (integer(ms)?, rest),
        rest => (0, rest),
    };
    let page = match rest {
        [] => None,
        [start, end, count, consumer @ ..] if a.len() <= 9 => {
            let count = usize::try_from(integer(count)?).unwrap_or(0);
            Some((ids::start(start)?..=ids::end(end)?, count, consumer.first().copied()))
        }
        _ => return Err(CommandError::SYNTAX),
    };
    let stream = c.stream(&c.key(a[1])?)?;
    let group = stream.group(a[2]).ok_or_else(|| no_group(a[1], a[2], ""))?;
    let Some((ids, count, consumer)) = page else {
        summarize_pending(&mut c.reply, &group);
        return Ok(());
    };
    let found = group.pending_in(ids, consumer).map(|it| (it, idle(c, it.time)));
    let found: Vec<_> = found.filter(|(_, idle)| *idle >= min_idle).take(count).collect();
    c.reply.array(found.len());
    for (pending, idle) in found {
        c.reply.array(4);
        c.reply.id(pending.id);
        c.reply.bulk(pending.consumer);
        c.reply.integer(idle);
        c.reply.integer(pending.deliveries);
    }
    Ok(())
}

/// The milliseconds since a time. An earlier home node may have had another clock.
pub(super) fn idle(c: &Context<'_>, since: i64) -> i64 {
    c.now_ms().saturating_sub(since).max(0)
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

/// The claim in the arguments of `XCLAIM` or `XAUTOCLAIM`, without its options.
fn claim_of<'a>(a: &[&'a [u8]], now: i64) -> Result<Claim<'a>, CommandError> {
    let wrong = || format!("ERR Invalid min-idle-time argument for {}", shown(a[0]).to_uppercase());
    let min_idle = parse_integer(a[4]).ok_or_else(wrong)?;
    Ok(Claim {
        consumer: check_name(a[3])?,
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

pub(crate) fn xclaim(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (key, now) = (c.key(a[1])?, c.now_ms());
    let (stream, mut changes) = (c.stream(&key)?, Changes::new());
    let group = stream.group(a[2]).ok_or_else(|| no_group(a[1], a[2], ""))?;
    let (mut claim, mut last_id) = (claim_of(a, now)?, None);
    let ids: Vec<_> = a[5..].iter().map_while(|id| ids::exact(id).ok()).collect();
    let mut options = a[5 + ids.len()..].iter();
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
        c.change_stream(&key, changes.drain(..))?;
    }
    reply_claimed(&mut c.reply, &entries, &claim);
    touch(c, &key, &group, claim.consumer, !entries.is_empty(), &mut changes);
    c.change_stream(&key, changes)
}

pub(crate) fn xautoclaim(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (mut claim, start) = (claim_of(a, c.now_ms())?, ids::start(a[5])?);
    let (mut options, mut count) = (a[6..].iter(), 100);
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
    let key = c.key(a[1])?;
    let (stream, mut changes) = (c.stream(&key)?, Changes::new());
    let group = stream.group(a[2]).ok_or_else(|| no_group(a[1], a[2], ""))?;
    let mut all = group.pending_in(start..=StreamId::MAX, None);
    let (mut entries, mut deleted) = (Vec::new(), Vec::new());
    for pending in all.by_ref().take(count.saturating_mul(ATTEMPTS)) {
        match group.claim(pending.id, Some(pending), &claim, &mut changes) {
            Claimed::Entry(entry, _) => entries.push(entry),
            Claimed::Deleted => deleted.push(pending.id.to_string()),
            Claimed::Nothing => {}
        }
        c.change_stream(&key, changes.drain(..))?;
        if entries.len() + deleted.len() == count {
            break;
        }
    }
    c.reply.array(3);
    c.reply.id(all.next().map_or(StreamId::ZERO, |next| next.id));
    reply_claimed(&mut c.reply, &entries, &claim);
    c.reply.strings(&deleted);
    touch(c, &key, &group, claim.consumer, !entries.is_empty(), &mut changes);
    c.change_stream(&key, changes)
}
