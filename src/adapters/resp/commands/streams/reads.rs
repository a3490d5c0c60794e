//! `XREAD` and `XREADGROUP`.
//!
//! A blocked command is executed again when its client is woken. By then, `$` would mean another id. So an `XREAD`
//! that blocks returns its resolved ids to the connection instead of a reply.

use std::time::Duration;

use lally_domain::types::stream::Awaited;
use lally_domain::types::stream::Changes;
use lally_domain::types::stream::StreamEntry;
use lally_domain::types::stream::StreamId;
use lally_domain::types::stream::{Group, Pending};

use crate::execution::context::{CommandResult, Context, integer, is};
use crate::protocol::numbers::parse_integer;
use crate::protocol::reply::{CommandError, Reply};

use super::groups::{check_name, no_group, touch};
use super::ids;

/// The parsed arguments of `XREAD` or `XREADGROUP`.
#[derive(Default)]
pub(crate) struct Read<'a, 'b> {
    /// How long the command blocks. Zero means not at all, and `None` means forever.
    pub(crate) timeout: Option<Duration>,
    count: usize,
    /// The group and the consumer.
    group: Option<(&'a [u8], &'a [u8])>,
    is_acknowledged: bool,
    pub(crate) keys: &'b [&'a [u8]],
    ids: &'b [&'a [u8]],
}

impl<'a, 'b> Read<'a, 'b> {
    pub(crate) fn parse(arguments: &'b [&'a [u8]]) -> Result<Self, CommandError> {
        let (name, mut rest) = arguments.split_first().ok_or(CommandError::SYNTAX)?;
        let needs_group = is(name, "xreadgroup");
        let only_groups = |option: &str| -> CommandError {
            format!(
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            )
            .into()
        };
        let mut read = Self { timeout: Some(Duration::ZERO), count: usize::MAX, ..Self::default() };
        (read.keys, read.ids) = loop {
            rest = match rest {
                [name, ms, more @ ..] if is(name, "BLOCK") => {
                    read.timeout = timeout(ms)?;
                    more
                }
                [name, count, more @ ..] if is(name, "COUNT") => {
                    let count = usize::try_from(integer(count)?).ok();
                    read.count = count.filter(|count| *count > 0).unwrap_or(usize::MAX);
                    more
                }
                [name, _, _, ..] if is(name, "GROUP") && !needs_group => {
                    return Err(only_groups("GROUP"));
                }
                [name, group, consumer, more @ ..] if is(name, "GROUP") => {
                    read.group = Some((group, consumer));
                    more
                }
                [name, ..] if is(name, "NOACK") && !needs_group => {
                    return Err(only_groups("NOACK"));
                }
                [name, more @ ..] if is(name, "NOACK") => {
                    read.is_acknowledged = true;
                    more
                }
                [name, streams @ ..] if is(name, "STREAMS") && !streams.is_empty() => {
                    break streams.split_at(streams.len() / 2);
                }
                _ => return Err(CommandError::SYNTAX),
            };
        };
        if read.keys.len() != read.ids.len() {
            let (name, id) = if needs_group { ("xreadgroup", '>') } else { ("xread", '$') };
            return Err(format!("ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must be specified.").into());
        }
        if needs_group && read.group.is_none() {
            return Err(CommandError::new("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(read)
    }

    /// Returns each key with the event that this blocked client waits for.
    pub(crate) fn awaited(&self, client: u64) -> impl Iterator<Item = (&'a [u8], Awaited<'a>)> {
        self.keys.iter().zip(self.ids).map(move |(key, id)| match self.group {
            Some((group, _)) => (*key, Awaited::Delivery(group)),
            None => (*key, Awaited::After(ids::exact(id).unwrap_or_default(), client)),
        })
    }
}

fn timeout(ms: &[u8]) -> Result<Option<Duration>, CommandError> {
    match parse_integer(ms) {
        None => Err(CommandError::new("ERR timeout is not an integer or out of range")),
        Some(..=-1) => Err(CommandError::new("ERR timeout is negative")),
        // Longer timeouts exceed 60 years, and count as infinite.
        Some(ms @ 1..=0x200_0000_0000) => Ok(Some(Duration::from_millis(ms.unsigned_abs()))),
        Some(_) => Ok(None),
    }
}

pub(crate) fn xread(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let read = Read::parse(args)?;
    ctx.may_wait &= read.timeout != Some(Duration::ZERO);
    let (begun, mut found, mut resolved) = (ctx.reply.bytes.len(), 0, Vec::new());
    for (name, id) in read.keys.iter().zip(read.ids) {
        let stream = ctx.stream(&ctx.key(name)?)?;
        let after = match *id {
            b"$" => stream.totals().last_id,
            b"+" => {
                stream.last().and_then(|it| it.id.previous()).unwrap_or(stream.totals().last_id)
            }
            b">" => {
                return Err(CommandError::new(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                ));
            }
            id => ids::exact(id)?,
        };
        resolved.push(after);
        let entries: Vec<_> = stream.after(after, StreamId::MAX).take(read.count).collect();
        if !entries.is_empty() {
            begin_stream(&mut ctx.reply, name, &mut found);
            ctx.reply.entries(&entries);
        }
    }
    if found == 0 && ctx.may_wait {
        ctx.reply.retry_with(&resolved);
    } else {
        end_streams(&mut ctx.reply, begun, found);
    }
    Ok(())
}

pub(crate) fn xreadgroup(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let read = Read::parse(args)?;
    ctx.may_wait &= read.timeout != Some(Duration::ZERO);
    let (group, consumer) = read.group.unwrap_or_default();
    check_name(consumer)?;
    let (begun, mut found, time) = (ctx.reply.bytes.len(), 0, ctx.now_ms());
    for (name, id) in read.keys.iter().zip(read.ids) {
        let key = ctx.key(name)?;
        let (stream, mut changes) = (ctx.stream(&key)?, Changes::new());
        let missing = || no_group(name, group, " in XREADGROUP with GROUP option");
        let group = stream.group(group).ok_or_else(missing)?;
        let mut got_any = false;
        if let Some(first) = history_start(id)? {
            begin_stream(&mut ctx.reply, name, &mut found);
            let pending = group.pending_in(first..=StreamId::MAX, Some(consumer)).take(read.count);
            let pending: Vec<_> = pending.map(|it| (it, stream.get(it.id))).collect();
            deliver_again(ctx, &group, &pending, &mut changes);
        } else {
            let entries = group.deliver(read.count, &ctx.data.stream_writer(), &mut changes);
            for &StreamEntry { id, .. } in entries.iter().filter(|_| !read.is_acknowledged) {
                group.set_pending(Pending { id, consumer, time, deliveries: 1 }, &mut changes);
                // Apply each change immediately, so that memory limits are enforced.
                ctx.change_stream(&key, changes.drain(..))?;
                got_any = true;
            }
            if !entries.is_empty() {
                begin_stream(&mut ctx.reply, name, &mut found);
                ctx.reply.entries(&entries);
            }
        }
        touch(ctx, &key, &group, consumer, got_any, &mut changes);
        ctx.change_stream(&key, changes)?;
    }
    end_streams(&mut ctx.reply, begun, found);
    Ok(())
}

/// The first id of the pending entries that a consumer asks for. `None` if it asks for new ones.
fn history_start(id: &[u8]) -> Result<Option<StreamId>, CommandError> {
    match id {
        b">" => Ok(None),
        [sign @ (b'$' | b'+')] => {
            let sign = char::from(*sign);
            Err(format!("ERR The {sign} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The {sign} ID would just return an empty result set.").into())
        }
        _ => Ok(ids::exact(id)?.next()),
    }
}

fn deliver_again(
    ctx: &mut Context<'_>,
    group: &Group<'_>,
    pending: &[(Pending<'_>, Option<StreamEntry<'_>>)],
    changes: &mut Changes,
) {
    ctx.reply.array(pending.len());
    for (pending, entry) in pending {
        if let Some(entry) = entry {
            let deliveries = pending.deliveries.saturating_add(1);
            group.set_pending(Pending { time: ctx.now_ms(), deliveries, ..*pending }, changes);
            ctx.reply.entry(entry);
        } else {
            ctx.reply.array(2);
            ctx.reply.id(pending.id);
            ctx.reply.null_array();
        }
    }
}

fn begin_stream(reply: &mut Reply, name: &[u8], found: &mut usize) {
    *found += 1;
    if !reply.is_resp3 {
        reply.array(2);
    }
    reply.bulk(name);
}

/// Inserts the reply header, which has the number of streams, before the streams already written.
fn end_streams(reply: &mut Reply, begun: usize, found: usize) {
    let end = reply.bytes.len();
    match found {
        0 => reply.null_array(),
        _ if reply.is_resp3 => reply.map(found),
        _ => reply.array(found),
    }
    let header = reply.bytes.len() - end;
    reply.bytes[begun..].rotate_right(header);
}
