//! `XINFO`: describes a stream, its groups and their consumers.

use lally_domain::types::stream::Group;
use lally_domain::types::stream::Stream;
use lally_domain::types::stream::StreamId;

use crate::execution::context::{CommandResult, Context, integer, is};
use crate::protocol::reply::{CommandError, Reply};
use crate::table::subcommands::{push_help, unknown_subcommand, wrong_options};

use super::groups::{idle, no_group_in};

/// How many entries `FULL` lists, unless the client gives a count.
const DEFAULT_COUNT: usize = 10;

pub(crate) fn xinfo(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let name = &*String::from_utf8_lossy(args[1]).to_ascii_lowercase();
    match (name, args.len()) {
        ("stream", 3..) | ("groups", 3) | ("consumers", 4) => {}
        ("help", 2) => {
            push_help(&mut ctx.reply, "xinfo");
            return Ok(());
        }
        _ => return Err(unknown_subcommand("xinfo", args[1])),
    }
    let stream = ctx.stream(&ctx.key(args[2])?)?;
    match (name, &args[3..]) {
        _ if !stream.exists() => return Err(CommandError::NO_SUCH_KEY),
        ("groups", _) => groups(&mut ctx.reply, &stream),
        ("consumers", _) => {
            consumers(ctx, &stream.group(args[3]).ok_or_else(|| no_group_in(args[2], args[3]))?);
        }
        (_, []) => summary(&mut ctx.reply, &stream),
        (_, [word]) if is(word, "FULL") => full(&mut ctx.reply, &stream, DEFAULT_COUNT),
        (_, [word, name, count]) if is(word, "FULL") && is(name, "COUNT") => {
            let count = usize::try_from(integer(count)?).unwrap_or(DEFAULT_COUNT);
            full(&mut ctx.reply, &stream, if count == 0 { usize::MAX } else { count });
        }
        _ => return Err(wrong_options("xinfo", args[1])),
    }
    Ok(())
}

/// Writes the name of a field. Its value has to follow.
fn field<'r>(reply: &'r mut Reply, name: &str) -> &'r mut Reply {
    reply.bulk(name);
    reply
}

/// Writes the map header and the common fields of a stream. The caller must write `more` further fields.
fn totals(reply: &mut Reply, stream: &Stream, more: usize) {
    let totals = stream.totals();
    reply.map(7 + more);
    field(reply, "length").count(stream.length());
    // Clients expect these fields. There is no such tree, so they count blocks of 100 entries.
    for name in ["radix-tree-keys", "radix-tree-nodes"] {
        field(reply, name).count(stream.length().div_ceil(100));
    }
    field(reply, "last-generated-id").id(totals.last_id);
    field(reply, "max-deleted-entry-id").id(totals.max_deleted);
    field(reply, "entries-added").integer(totals.added);
    field(reply, "recorded-first-entry-id").id(stream.first().map_or(StreamId::ZERO, |it| it.id));
}

fn summary(reply: &mut Reply, stream: &Stream) {
    totals(reply, stream, 3);
    field(reply, "groups").count(stream.groups().count());
    for (name, entry) in [("first-entry", stream.first()), ("last-entry", stream.last())] {
        match entry {
            Some(entry) => field(reply, name).entry(&entry),
            None => field(reply, name).null(),
        }
    }
}

fn full(reply: &mut Reply, stream: &Stream, count: usize) {
    totals(reply, stream, 2);
    let entries: Vec<_> = stream.after(StreamId::ZERO, StreamId::MAX).take(count).collect();
    field(reply, "entries").entries(&entries);
    field(reply, "groups").array(stream.groups().count());
    for group in stream.groups() {
        reply.map(7);
        field(reply, "name").bulk(&group.name);
        progress(reply, &group);
        pending(reply, &group, None, count);
        field(reply, "consumers").array(group.consumers().count());
        for (name, consumer) in group.consumers() {
            reply.map(5);
            field(reply, "name").bulk(&name);
            field(reply, "seen-time").integer(consumer.seen);
            field(reply, "active-time").integer(consumer.active.unwrap_or(-1));
            pending(reply, &group, Some(&name), count);
        }
    }
}

/// Writes three fields: `last-delivered-id`, `entries-read` and `lag`.
fn progress(reply: &mut Reply, group: &Group<'_>) {
    field(reply, "last-delivered-id").id(group.last_id());
    for (name, count) in [("entries-read", group.entries_read()), ("lag", group.lag())] {
        match count {
            Some(count) => field(reply, name).integer(count),
            None => field(reply, name).null(),
        }
    }
}

/// Writes two fields: `pel-count` and `pending`.
fn pending(reply: &mut Reply, group: &Group<'_>, consumer: Option<&[u8]>, count: usize) {
    let all = group.pending_in(StreamId::ZERO..=StreamId::MAX, consumer);
    let listed: Vec<_> = all.take(count).collect();
    field(reply, "pel-count").count(group.count_pending(consumer));
    field(reply, "pending").array(listed.len());
    for pending in listed {
        reply.array(3 + usize::from(consumer.is_none()));
        reply.id(pending.id);
        if consumer.is_none() {
            reply.bulk(pending.consumer);
        }
        reply.integer(pending.time);
        reply.integer(pending.deliveries);
    }
}

fn groups(reply: &mut Reply, stream: &Stream) {
    let groups: Vec<_> = stream.groups().collect();
    reply.array(groups.len());
    for group in groups {
        reply.map(6);
        field(reply, "name").bulk(&group.name);
        field(reply, "consumers").count(group.count_consumers());
        field(reply, "pending").count(group.count_pending(None));
        progress(reply, &group);
    }
}

fn consumers(ctx: &mut Context<'_>, group: &Group<'_>) {
    let consumers: Vec<_> = group.consumers().collect();
    ctx.reply.array(consumers.len());
    for (name, consumer) in consumers {
        let inactive = consumer.active.map_or(-1, |active| idle(ctx, active));
        let (idle, reply) = (idle(ctx, consumer.seen), &mut ctx.reply);
        reply.map(4);
        field(reply, "name").bulk(&name);
        field(reply, "pending").count(group.count_pending(Some(&name)));
        field(reply, "idle").integer(idle);
        field(reply, "inactive").integer(inactive);
    }
}
