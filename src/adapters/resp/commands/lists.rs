//! Commands for lists.

use crate::adapters::resp::protocol::reply::CommandError;
use crate::domain::data::list::{self, End};
use crate::domain::data::{Element, IndexRange};
use crate::domain::{Collection, Key, KeyType, Value};

use super::context::{Context, Done, integer, is, positive};
use super::events::Class;
use super::members;
use super::sets::counted_keys;
use super::sorted_set_algebra::pop_count;

/// Only if somebody has written the last possible position over HTTP.
const NO_POSITION: CommandError =
    CommandError::new("ERR the list has no position left at this end");

/// The end in the name of a command, such as `LPUSH` or `BRPOP`.
const fn end_of(command: &[u8]) -> End {
    if matches!(command, [b'l' | b'L', ..] | [b'b' | b'B', b'l' | b'L', ..]) {
        End::Left
    } else {
        End::Right
    }
}

/// The events for a push and for a pop at an end.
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

pub(super) fn push_all(
    c: &mut Context<'_>,
    key: &Key,
    list: &Collection,
    end: End,
    elements: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Done {
    let mut positions = list::free_positions(list, end, c.data.next_version());
    for element in elements {
        c.data.set(
            &key.with_member(positions.next().ok_or(NO_POSITION)?)?,
            Value::element(element.as_ref()),
        )?;
    }
    Ok(())
}

/// `LPUSH`, `RPUSH`, `LPUSHX` and `RPUSHX`.
pub(crate) fn push(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let list = c.collection(&key, KeyType::List)?;
    let elements = if list.is_empty() && matches!(a[0], [.., b'x' | b'X']) { &[] } else { &a[2..] };
    c.reply.count(list.len() + elements.len());
    push_all(c, &key, &list, end_of(a[0]), elements)?;
    if !elements.is_empty() {
        c.notify(Class::List, events_at(end_of(a[0])).0, &key);
    }
    Ok(())
}

pub(crate) fn llen(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    members::len(c, a, KeyType::List)
}

/// Takes elements from an end of a list, and replies with them. With a count, they are an array.
fn take(c: &mut Context<'_>, key: &Key, list: &Collection, end: End, count: Option<usize>) -> Done {
    let ranks = end.take(count.unwrap_or(1), list.len());
    if count.is_some() {
        c.reply.array(ranks.len());
    }
    end.first(list.range(ranks.clone())).for_each(|element| c.reply.bulk(element.value()));
    remove(c, key, list.range(ranks))?;
    if count != Some(0) {
        c.notify_removal(Class::List, events_at(end).1, key);
    }
    Ok(())
}

/// Removes elements of a list.
fn remove<'a>(
    c: &mut Context<'_>,
    key: &Key,
    elements: impl IntoIterator<Item = Element<'a>>,
) -> Done {
    let mut positions: Vec<_> = elements.into_iter().map(|element| element.name()).collect();
    positions.sort_unstable();
    Ok(c.data.remove_elements(key, &positions)?)
}

/// `LPOP` and `RPOP`.
pub(crate) fn pop(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let count = match a.get(2..).unwrap_or_default() {
        [] => None,
        [count] => Some(positive(count)?),
        _ => {
            let name = String::from_utf8_lossy(a[0]).to_lowercase();
            return Err(format!("ERR wrong number of arguments for '{name}' command").into());
        }
    };
    let key = c.key(a[1])?;
    let list = c.collection(&key, KeyType::List)?;
    match count {
        None if list.is_empty() => c.reply.null(),
        Some(_) if list.is_empty() => c.reply.null_array(),
        _ => take(c, &key, &list, end_of(a[0]), count)?,
    }
    Ok(())
}

/// Takes elements from the first of these lists that has any. The reply names it.
fn take_first(c: &mut Context<'_>, names: &[&[u8]], end: End, count: Option<usize>) -> Done {
    for name in names {
        let key = c.key(name)?;
        let list = c.source(&key, KeyType::List)?;
        if !list.is_empty() {
            c.reply.array(2);
            c.reply.bulk(name);
            return take(c, &key, &list, end, count);
        }
    }
    c.reply.null_array();
    Ok(())
}

/// `BLPOP` and `BRPOP`, if they do not have to wait.
pub(crate) fn bpop(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    take_first(c, &a[1..a.len() - 1], end_of(a[0]), None)
}

/// `LMPOP`, and `BLMPOP` if it does not have to wait.
pub(crate) fn lmpop(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (keys, rest) = counted_keys(a, if is(a[0], "blmpop") { 2 } else { 1 })
        .map_err(|error| if error.0.contains("numkeys") { error } else { CommandError::SYNTAX })?;
    let end = parse_end(rest.first().ok_or(CommandError::SYNTAX)?)?;
    take_first(c, keys, end, Some(pop_count(&rest[1..])?))
}

/// `LMOVE`, `RPOPLPUSH`, and `BLMOVE` and `BRPOPLPUSH` if they do not have to wait.
pub(crate) fn lmove(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (from_end, to_end) = if is(a[0], "lmove") || is(a[0], "blmove") {
        (parse_end(a[3])?, parse_end(a[4])?)
    } else {
        (End::Right, End::Left)
    };
    let (from, to) = (c.key(a[1])?, c.key(a[2])?);
    let source = c.source(&from, KeyType::List)?;
    let Some(element) = from_end.first(source.elements()).next() else {
        c.reply.null();
        return Ok(());
    };
    let target = c.collection(&to, KeyType::List)?;
    c.reply.bulk(element.value());
    if from != to || from_end != to_end {
        // In this order. A list that is empty in between would lose its expiry.
        push_all(c, &to, &target, to_end, [element.value()])?;
        remove(c, &from, [element])?;
    }
    c.notify(Class::List, events_at(to_end).0, &to);
    c.notify_removal(Class::List, events_at(from_end).1, &from);
    Ok(())
}

pub(crate) fn lrange(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let range = IndexRange(integer(a[2])?, integer(a[3])?);
    let list = c.collection(&c.key(a[1])?, KeyType::List)?;
    let elements = list.range(range.within(list.len()));
    c.reply.array(elements.len());
    elements.for_each(|element| c.reply.bulk(element.value()));
    Ok(())
}

pub(crate) fn lindex(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let index = integer(a[2])?;
    let list = c.collection(&c.key(a[1])?, KeyType::List)?;
    c.reply.optional(list::element_at(&list, index).map(|element| element.value()));
    Ok(())
}

pub(crate) fn lset(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let list = c.collection(&key, KeyType::List)?;
    if list.is_empty() {
        return Err(CommandError::NO_SUCH_KEY);
    }
    let element = list::element_at(&list, integer(a[2])?).ok_or(CommandError::OUT_OF_RANGE)?;
    c.data.set(&key.with_member(element.name())?, Value::element(a[3]))?;
    c.notify(Class::List, "lset", &key);
    c.reply.ok();
    Ok(())
}

pub(crate) fn ltrim(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let range = IndexRange(integer(a[2])?, integer(a[3])?);
    let key = c.key(a[1])?;
    let list = c.collection(&key, KeyType::List)?;
    // Also if nothing is kept. A tombstone of the key would remove elements that this node has not seen.
    let kept = range.within(list.len());
    c.reply.ok();
    let trimmed = list.range(0..kept.start).chain(list.range(kept.end..list.len()));
    remove(c, &key, trimmed)?;
    if !list.is_empty() {
        c.notify_removal(Class::List, "ltrim", &key);
    }
    Ok(())
}

pub(crate) fn lrem(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let count = integer(a[2])?;
    let key = c.key(a[1])?;
    let end = if count < 0 { End::Right } else { End::Left };
    let wanted = usize::try_from(count.unsigned_abs()).ok().filter(|wanted| *wanted > 0);
    let list = c.collection(&key, KeyType::List)?;
    let same = list::find(&list, a[3], end, usize::MAX).take(wanted.unwrap_or(usize::MAX));
    let same: Vec<_> = same.map(|(_, element)| element).collect();
    c.reply.count(same.len());
    if !same.is_empty() {
        remove(c, &key, same)?;
        c.notify_removal(Class::List, "lrem", &key);
    }
    Ok(())
}

pub(crate) fn linsert(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let is_before = match a[2].to_ascii_uppercase().as_slice() {
        b"BEFORE" => true,
        b"AFTER" => false,
        _ => return Err(CommandError::SYNTAX),
    };
    let key = c.key(a[1])?;
    let list = c.collection(&key, KeyType::List)?;
    let Some((pivot, _)) = list::find(&list, a[3], End::Left, usize::MAX).next() else {
        c.reply.integer(if list.is_empty() { 0 } else { -1 });
        return Ok(());
    };
    let position = list::position_at(&list, pivot + usize::from(!is_before), c.data.next_version());
    c.data.set(&key.with_member(position.ok_or(NO_POSITION)?)?, Value::element(a[4]))?;
    c.notify(Class::List, "linsert", &key);
    c.reply.count(list.len() + 1);
    Ok(())
}

pub(crate) fn lpos(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (mut rank, mut count, mut max_len) = (1, None, 0);
    for option in a[3..].chunks(2) {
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
    let list = c.collection(&c.key(a[1])?, KeyType::List)?;
    let end = if rank > 0 { End::Left } else { End::Right };
    let skip = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let limit = match count {
        None => 1,
        Some(0) => usize::MAX,
        Some(count) => count,
    };
    let found = list::find(&list, a[2], end, if max_len == 0 { usize::MAX } else { max_len });
    let found: Vec<usize> = found.map(|(rank, _)| rank).skip(skip).take(limit).collect();
    match (count, found.first()) {
        (None, Some(first)) => c.reply.count(*first),
        (None, None) => c.reply.null(),
        (Some(_), _) => {
            c.reply.array(found.len());
            for at in &found {
                c.reply.count(*at);
            }
        }
    }
    Ok(())
}
