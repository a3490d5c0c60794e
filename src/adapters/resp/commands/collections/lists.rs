//! Commands for lists.

use lally_domain::types::list;
use lally_domain::types::list::End;
use lally_domain::{Collection, Element, IndexRange, Key, KeyType, Value};

use crate::execution::context::{CommandResult, Context, integer, is, positive};
use crate::execution::events::Class;
use crate::protocol::reply::CommandError;

use super::members;
use super::sets::counted_keys;
use super::sorted_set_algebra::pop_count;

/// The error for a push with no free position. Only happens if an HTTP client wrote the last possible one.
const NO_POSITION: CommandError =
    CommandError::new("ERR the list has no position left at this end");

/// Returns the list end that a command name such as `LPUSH` or `BRPOP` refers to.
const fn end_of(command: &[u8]) -> End {
    if matches!(command, [b'l' | b'L', ..] | [b'b' | b'B', b'l' | b'L', ..]) {
        End::Left
    } else {
        End::Right
    }
}

/// The names of the keyspace events for a push and for a pop at `end`.
const fn events_at(end: End) -> (&'static str, &'static str) {
    match end {
        End::Left => ("lpush", "lpop"),
        End::Right => ("rpush", "rpop"),
    }
}

fn parse_end(word: &[u8]) -> Result<End, CommandError> {
    let ends = [("LEFT", End::Left), ("RIGHT", End::Right)];
    ends.into_iter()
        .find(|(name, _)| is(word, name))
        .map(|(_, end)| end)
        .ok_or(CommandError::SYNTAX)
}

pub(crate) fn push_all(
    ctx: &mut Context<'_>,
    key: &Key,
    list: &Collection,
    end: End,
    elements: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> CommandResult {
    let mut positions = list::free_positions(list, end, ctx.data.next_version());
    for element in elements {
        ctx.data.set(
            &key.with_member(positions.next().ok_or(NO_POSITION)?)?,
            Value::element(element.as_ref()),
        )?;
    }
    Ok(())
}

/// `LPUSH`, `RPUSH`, `LPUSHX` and `RPUSHX`.
pub(crate) fn push(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    let list = ctx.collection(&key, KeyType::List)?;
    let elements =
        if list.is_empty() && matches!(args[0], [.., b'x' | b'X']) { &[] } else { &args[2..] };
    ctx.reply.count(list.len() + elements.len());
    push_all(ctx, &key, &list, end_of(args[0]), elements)?;
    if !elements.is_empty() {
        ctx.notify(Class::List, events_at(end_of(args[0])).0, &key);
    }
    Ok(())
}

pub(crate) fn llen(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    members::len(ctx, args, KeyType::List)
}

/// Pops elements from one end of a list and replies with them. With a count, the reply is an array.
fn take(
    ctx: &mut Context<'_>,
    key: &Key,
    list: &Collection,
    end: End,
    count: Option<usize>,
) -> CommandResult {
    let ranks = end.take(count.unwrap_or(1), list.len());
    if count.is_some() {
        ctx.reply.array(ranks.len());
    }
    end.first(list.range(ranks.clone())).for_each(|element| ctx.reply.bulk(element.value()));
    remove(ctx, key, list.range(ranks))?;
    if count != Some(0) {
        ctx.notify_removal(Class::List, events_at(end).1, key);
    }
    Ok(())
}

/// Removes elements of a list.
fn remove<'a>(
    ctx: &mut Context<'_>,
    key: &Key,
    elements: impl IntoIterator<Item = Element<'a>>,
) -> CommandResult {
    let mut positions: Vec<_> = elements.into_iter().map(|element| element.name()).collect();
    positions.sort_unstable();
    Ok(ctx.data.remove_elements(key, &positions)?)
}

/// `LPOP` and `RPOP`.
pub(crate) fn pop(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let count = match args.get(2..).unwrap_or_default() {
        [] => None,
        [count] => Some(positive(count)?),
        _ => {
            let name = String::from_utf8_lossy(args[0]).to_lowercase();
            return Err(format!("ERR wrong number of arguments for '{name}' command").into());
        }
    };
    let key = ctx.key(args[1])?;
    let list = ctx.collection(&key, KeyType::List)?;
    match count {
        None if list.is_empty() => ctx.reply.null(),
        Some(_) if list.is_empty() => ctx.reply.null_array(),
        _ => take(ctx, &key, &list, end_of(args[0]), count)?,
    }
    Ok(())
}

/// Pops elements from the first non-empty list. The reply includes the name of that list.
fn take_first(
    ctx: &mut Context<'_>,
    names: &[&[u8]],
    end: End,
    count: Option<usize>,
) -> CommandResult {
    for name in names {
        let key = ctx.key(name)?;
        let list = ctx.source(&key, KeyType::List)?;
        if !list.is_empty() {
            ctx.reply.array(2);
            ctx.reply.bulk(name);
            return take(ctx, &key, &list, end, count);
        }
    }
    ctx.reply.null_array();
    Ok(())
}

/// `BLPOP` and `BRPOP`, without the blocking.
pub(crate) fn bpop(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    take_first(ctx, &args[1..args.len() - 1], end_of(args[0]), None)
}

/// `LMPOP`, and `BLMPOP` without the blocking.
pub(crate) fn lmpop(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (keys, rest) = counted_keys(args, if is(args[0], "blmpop") { 2 } else { 1 })
        .map_err(|error| if error.0.contains("numkeys") { error } else { CommandError::SYNTAX })?;
    let end = parse_end(rest.first().ok_or(CommandError::SYNTAX)?)?;
    take_first(ctx, keys, end, Some(pop_count(&rest[1..])?))
}

/// `LMOVE` and `RPOPLPUSH`, and `BLMOVE` and `BRPOPLPUSH` without the blocking.
pub(crate) fn lmove(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (from_end, to_end) = if is(args[0], "lmove") || is(args[0], "blmove") {
        (parse_end(args[3])?, parse_end(args[4])?)
    } else {
        (End::Right, End::Left)
    };
    let (from, to) = (ctx.key(args[1])?, ctx.key(args[2])?);
    let source = ctx.source(&from, KeyType::List)?;
    let Some(element) = from_end.first(source.elements()).next() else {
        ctx.reply.null();
        return Ok(());
    };
    let target = ctx.collection(&to, KeyType::List)?;
    ctx.reply.bulk(element.value());
    if from != to || from_end != to_end {
        // Push first. A list that is empty in between would lose its expiry.
        push_all(ctx, &to, &target, to_end, [element.value()])?;
        remove(ctx, &from, [element])?;
    }
    ctx.notify(Class::List, events_at(to_end).0, &to);
    ctx.notify_removal(Class::List, events_at(from_end).1, &from);
    Ok(())
}

pub(crate) fn lrange(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let range = IndexRange(integer(args[2])?, integer(args[3])?);
    let list = ctx.collection(&ctx.key(args[1])?, KeyType::List)?;
    let elements = list.range(range.within(list.len()));
    ctx.reply.array(elements.len());
    elements.for_each(|element| ctx.reply.bulk(element.value()));
    Ok(())
}

pub(crate) fn lindex(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let index = integer(args[2])?;
    let list = ctx.collection(&ctx.key(args[1])?, KeyType::List)?;
    ctx.reply.optional(list::element_at(&list, index).map(|element| element.value()));
    Ok(())
}

pub(crate) fn lset(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    let list = ctx.collection(&key, KeyType::List)?;
    if list.is_empty() {
        return Err(CommandError::NO_SUCH_KEY);
    }
    let element = list::element_at(&list, integer(args[2])?).ok_or(CommandError::OUT_OF_RANGE)?;
    ctx.data.set(&key.with_member(element.name())?, Value::element(args[3]))?;
    ctx.notify(Class::List, "lset", &key);
    ctx.reply.ok();
    Ok(())
}

pub(crate) fn ltrim(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let range = IndexRange(integer(args[2])?, integer(args[3])?);
    let key = ctx.key(args[1])?;
    let list = ctx.collection(&key, KeyType::List)?;
    // Remove by element even if none is kept. A key tombstone would also remove elements this node has not seen.
    let kept = range.within(list.len());
    ctx.reply.ok();
    let trimmed = list.range(0..kept.start).chain(list.range(kept.end..list.len()));
    remove(ctx, &key, trimmed)?;
    if !list.is_empty() {
        ctx.notify_removal(Class::List, "ltrim", &key);
    }
    Ok(())
}

pub(crate) fn lrem(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let count = integer(args[2])?;
    let key = ctx.key(args[1])?;
    let end = if count < 0 { End::Right } else { End::Left };
    let wanted = usize::try_from(count.unsigned_abs()).ok().filter(|wanted| *wanted > 0);
    let list = ctx.collection(&key, KeyType::List)?;
    let same = list::find(&list, args[3], end, usize::MAX).take(wanted.unwrap_or(usize::MAX));
    let same: Vec<_> = same.map(|(_, element)| element).collect();
    ctx.reply.count(same.len());
    if !same.is_empty() {
        remove(ctx, &key, same)?;
        ctx.notify_removal(Class::List, "lrem", &key);
    }
    Ok(())
}

pub(crate) fn linsert(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let is_before = match args[2].to_ascii_uppercase().as_slice() {
        b"BEFORE" => true,
        b"AFTER" => false,
        _ => return Err(CommandError::SYNTAX),
    };
    let key = ctx.key(args[1])?;
    let list = ctx.collection(&key, KeyType::List)?;
    let Some((pivot, _)) = list::find(&list, args[3], End::Left, usize::MAX).next() else {
        ctx.reply.integer(if list.is_empty() { 0 } else { -1 });
        return Ok(());
    };
    let position =
        list::position_at(&list, pivot + usize::from(!is_before), ctx.data.next_version());
    ctx.data.set(&key.with_member(position.ok_or(NO_POSITION)?)?, Value::element(args[4]))?;
    ctx.notify(Class::List, "linsert", &key);
    ctx.reply.count(list.len() + 1);
    Ok(())
}

pub(crate) fn lpos(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (mut rank, mut count, mut max_len) = (1, None, 0);
    for option in args[3..].chunks(2) {
        let [word, number] = option else { return Err(CommandError::SYNTAX) };
        if is(word, "RANK") {
            rank = integer(number)?;
            if rank == i64::MIN {
                return Err(CommandError::new(
                    "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
                ));
            }
            if rank == 0 {
                return Err(CommandError::new(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
                ));
            }
        } else if is(word, "COUNT") {
            let number =
                positive(number).map_err(|_| CommandError::new("ERR COUNT can't be negative"))?;
            count = Some(number);
        } else if is(word, "MAXLEN") {
            max_len =
                positive(number).map_err(|_| CommandError::new("ERR MAXLEN can't be negative"))?;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    let list = ctx.collection(&ctx.key(args[1])?, KeyType::List)?;
    let end = if rank > 0 { End::Left } else { End::Right };
    let skip = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let limit = match count {
        None => 1,
        Some(0) => usize::MAX,
        Some(count) => count,
    };
    let found = list::find(&list, args[2], end, if max_len == 0 { usize::MAX } else { max_len });
    let found: Vec<usize> = found.map(|(rank, _)| rank).skip(skip).take(limit).collect();
    match (count, found.first()) {
        (None, Some(first)) => ctx.reply.count(*first),
        (None, None) => ctx.reply.null(),
        (Some(_), _) => {
            ctx.reply.array(found.len());
            for at in &found {
                ctx.reply.count(*at);
            }
        }
    }
    Ok(())
}
