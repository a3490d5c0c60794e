//! Commands for lists.
//!
//! A list is a collection whose members are positions, in order: a number of 8 bytes. An element that is added at the right end
//! gets the present time, and at the left end the negative of it. So elements that are added on both sides of a network
//! partition get different positions, and all of them stay. Between two elements there is always room for a longer position.

use crate::adapters::resp::protocol::reply::CommandError;
use crate::domain::{Found, Key, KeyType, MemberOrder, MemberSlice, Value};

use super::context::{Context, Done, index_range, integer, is, positive};
use super::members::name;
use super::sets::counted_keys;
use super::sorted_set_algebra::pop_count;

/// An end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Left,
    Right,
}

impl End {
    /// The end in the name of a command, such as `LPUSH` or `BRPOP`.
    fn of(command: &[u8]) -> Self {
        let command = command.to_ascii_lowercase();
        let command = command.strip_prefix(b"b").unwrap_or(&command);
        if command.starts_with(b"l") { Self::Left } else { Self::Right }
    }

    fn parse(word: &[u8]) -> Result<Self, CommandError> {
        match word.to_ascii_uppercase().as_slice() {
            b"LEFT" => Ok(Self::Left),
            b"RIGHT" => Ok(Self::Right),
            _ => Err(CommandError::SYNTAX),
        }
    }
}

const SIGN: u64 = 1 << 63;

/// The bytes are in the order of the numbers.
fn position(number: i64) -> [u8; 8] {
    (number.cast_unsigned() ^ SIGN).to_be_bytes()
}

/// The number in the first 8 bytes of a position. A position [`between`] others can be longer, or shorter.
fn number(position: &[u8]) -> i64 {
    let bytes = std::array::from_fn(|place| position.get(place).copied().unwrap_or_default());
    (u64::from_be_bytes(bytes) ^ SIGN).cast_signed()
}

/// A position between two others: the shortest fraction, if positions are read as digits behind a point.
fn between(before: &[u8], after: &[u8]) -> Vec<u8> {
    let (mut position, mut is_bounded) = (Vec::new(), true);
    for place in 0.. {
        let low = u16::from(before.get(place).copied().unwrap_or_default());
        let high = match after.get(place) {
            Some(high) if is_bounded => u16::from(*high),
            _ => 256,
        };
        let middle = u16::midpoint(low, high);
        let digit = if middle > low { middle } else { low };
        position.push(u8::try_from(digit).unwrap_or(u8::MAX));
        if middle > low {
            break;
        }
        is_bounded &= low == high;
    }
    position
}

/// Elements in order, from either end.
fn slice(key: &Key, end: End, skip: usize, limit: usize) -> MemberSlice {
    let is_reversed = end == End::Right;
    MemberSlice { is_reversed, skip, limit, ..MemberSlice::all(key.clone(), MemberOrder::Name) }
}

/// The element at an index, which counts from the end if it is negative.
fn element_at(c: &mut Context<'_>, key: &Key, index: i64) -> Option<(Key, Found)> {
    let (end, skip) = if index < 0 { (End::Right, -(index + 1)) } else { (End::Left, index) };
    let skip = usize::try_from(skip).ok()?;
    c.data.members(&slice(key, end, skip, 1)).pop()
}

fn push_all(c: &mut Context<'_>, key: &Key, end: End, elements: &[&[u8]]) -> Done {
    let last = c.data.members(&slice(key, end, 0, 1)).pop();
    let last = last.map(|(member, _)| number(&name(&member)));
    let now = c.data.now().as_nanos().cast_signed();
    let step = if end == End::Right { 1 } else { -1 };
    let mut next = match end {
        End::Right => last.map_or(Some(now), |last| Some(now.max(last.checked_add(step)?))),
        End::Left => last.map_or(Some(-now), |last| Some((-now).min(last.checked_add(step)?))),
    };
    for element in elements {
        // Only if somebody has written the last possible position over HTTP.
        let at = next.ok_or(CommandError::new("ERR the list has no position left at this end"))?;
        c.data.set(&key.with_member(position(at))?, Value::element(element))?;
        next = at.checked_add(step);
    }
    Ok(())
}

/// `LPUSH`, `RPUSH`, `LPUSHX` and `RPUSHX`.
pub(crate) fn push(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let exists = c.has_type(&key, KeyType::List)?;
    if exists || !a[0].to_ascii_lowercase().ends_with(b"x") {
        push_all(c, &key, End::of(a[0]), &a[2..])?;
    }
    llen(c, &a[..2])
}

pub(crate) fn llen(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let len = c.len(&key, KeyType::List)?;
    c.reply.count(len);
    Ok(())
}

/// Takes elements from an end of a list.
fn take(
    c: &mut Context<'_>,
    key: &Key,
    end: End,
    count: usize,
) -> Result<Vec<Value>, CommandError> {
    if !c.can_take(key, KeyType::List)? {
        return Ok(Vec::new());
    }
    let elements = c.data.members(&slice(key, end, 0, count));
    for (member, _) in &elements {
        c.data.remove(member);
    }
    Ok(elements.into_iter().map(|(_, found)| found.value).collect())
}

/// `LPOP` and `RPOP`.
pub(crate) fn pop(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let count = match a.get(2..).unwrap_or_default() {
        [] => {
            let element = take(c, &key, End::of(a[0]), 1)?.pop();
            c.reply.optional(element.as_ref().map(Value::as_bytes));
            return Ok(());
        }
        [count] => positive(count)?,
        _ => {
            let name = String::from_utf8_lossy(a[0]).to_lowercase();
            return Err(format!("ERR wrong number of arguments for '{name}' command").into());
        }
    };
    if !c.has_type(&key, KeyType::List)? {
        c.reply.null_array();
        return Ok(());
    }
    let elements = take(c, &key, End::of(a[0]), count)?;
    c.reply.array(elements.len());
    for element in &elements {
        c.reply.bulk(element.as_bytes());
    }
    Ok(())
}

/// `BLPOP` and `BRPOP`, if they do not have to wait.
pub(crate) fn bpop(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    for key_name in &a[1..a.len() - 1] {
        let key = c.key(key_name)?;
        if let Some(element) = take(c, &key, End::of(a[0]), 1)?.pop() {
            c.reply.array(2);
            c.reply.bulk(key_name);
            c.reply.bulk(element.as_bytes());
            return Ok(());
        }
    }
    c.reply.null_array();
    Ok(())
}

/// `LMPOP`, and `BLMPOP` if it does not have to wait.
pub(crate) fn lmpop(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (keys, rest) = counted_keys(a, if is(a[0], "blmpop") { 2 } else { 1 })
        .map_err(|error| if error.0.contains("numkeys") { error } else { CommandError::SYNTAX })?;
    let end = End::parse(rest.first().ok_or(CommandError::SYNTAX)?)?;
    let count = pop_count(&rest[1..])?;
    for key_name in keys {
        let key = c.key(key_name)?;
        let elements = take(c, &key, end, count)?;
        if !elements.is_empty() {
            c.reply.array(2);
            c.reply.bulk(key_name);
            c.reply.array(elements.len());
            for element in &elements {
                c.reply.bulk(element.as_bytes());
            }
            return Ok(());
        }
    }
    c.reply.null_array();
    Ok(())
}

/// `LMOVE`, `RPOPLPUSH`, and `BLMOVE` and `BRPOPLPUSH` if they do not have to wait.
pub(crate) fn lmove(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (from_end, to_end) = if a[0].to_ascii_lowercase().ends_with(b"rpoplpush") {
        (End::Right, End::Left)
    } else {
        (End::parse(a[3])?, End::parse(a[4])?)
    };
    let (from, to) = (c.key(a[1])?, c.key(a[2])?);
    if !c.can_take(&from, KeyType::List)? {
        c.reply.null();
        return Ok(());
    }
    c.has_type(&to, KeyType::List)?;
    let element = c.data.members(&slice(&from, from_end, 0, 1)).pop();
    if let Some((member, found)) = element.as_ref().filter(|_| from != to || from_end != to_end) {
        // In this order. A list that is empty in between would lose its expiry.
        push_all(c, &to, to_end, &[found.value.as_bytes()])?;
        c.data.remove(member);
    }
    c.reply.optional(element.as_ref().map(|(_, found)| found.value.as_bytes()));
    Ok(())
}

pub(crate) fn lrange(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (start, stop) = (integer(a[2])?, integer(a[3])?);
    let key = c.key(a[1])?;
    let len = c.len(&key, KeyType::List)?;
    let (skip, limit) = index_range(start, stop, len);
    let elements =
        if limit == 0 { Vec::new() } else { c.data.members(&slice(&key, End::Left, skip, limit)) };
    c.reply.array(elements.len());
    for (_, found) in &elements {
        c.reply.bulk(found.value.as_bytes());
    }
    Ok(())
}

pub(crate) fn lindex(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let index = integer(a[2])?;
    let key = c.key(a[1])?;
    let exists = c.has_type(&key, KeyType::List)?;
    let found = if exists { element_at(c, &key, index) } else { None };
    c.reply.optional(found.as_ref().map(|(_, found)| found.value.as_bytes()));
    Ok(())
}

pub(crate) fn lset(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    if !c.has_type(&key, KeyType::List)? {
        return Err(CommandError::NO_SUCH_KEY);
    }
    let index = integer(a[2])?;
    let (member, _) = element_at(c, &key, index).ok_or(CommandError::OUT_OF_RANGE)?;
    c.data.set(&member, Value::element(a[3]))?;
    c.reply.ok();
    Ok(())
}

pub(crate) fn ltrim(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (start, stop) = (integer(a[2])?, integer(a[3])?);
    let key = c.key(a[1])?;
    let len = c.len(&key, KeyType::List)?;
    let (skip, kept) = index_range(start, stop, len);
    if kept == 0 {
        c.remove(&key);
    } else {
        let (left, right) = (skip, len - skip - kept);
        for (end, count) in [(End::Left, left), (End::Right, right)] {
            if count > 0 {
                take(c, &key, end, count)?;
            }
        }
    }
    c.reply.ok();
    Ok(())
}

pub(crate) fn lrem(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let count = integer(a[2])?;
    let key = c.key(a[1])?;
    let end = if count < 0 { End::Right } else { End::Left };
    let wanted = usize::try_from(count.unsigned_abs()).ok().filter(|wanted| *wanted > 0);
    let wanted = wanted.unwrap_or(usize::MAX);
    let len = c.len(&key, KeyType::List)?;
    // Queues remove elements near an end, so the rest is only read if necessary.
    let (mut same, mut searched) = (Vec::new(), 0);
    while same.len() < wanted && searched < len {
        searched = wanted.max(searched.saturating_mul(16)).min(len);
        let elements = c.data.members(&slice(&key, end, 0, searched)).into_iter();
        same = elements.filter(|(_, found)| found.value.as_bytes() == a[3]).take(wanted).collect();
    }
    for (member, _) in &same {
        c.data.remove(member);
    }
    c.reply.count(same.len());
    Ok(())
}

pub(crate) fn linsert(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let is_before = match a[2].to_ascii_uppercase().as_slice() {
        b"BEFORE" => true,
        b"AFTER" => false,
        _ => return Err(CommandError::SYNTAX),
    };
    let key = c.key(a[1])?;
    let elements = c.members(&key, KeyType::List)?;
    if elements.is_empty() {
        c.reply.integer(0);
        return Ok(());
    }
    let Some(pivot) = elements.iter().position(|(_, found)| found.value.as_bytes() == a[3]) else {
        c.reply.integer(-1);
        return Ok(());
    };
    let place = |at: Option<usize>| elements.get(at?).map(|(member, _)| name(member));
    let (before, after) = if is_before {
        (place(pivot.checked_sub(1)), place(Some(pivot)))
    } else {
        (place(Some(pivot)), place(Some(pivot + 1)))
    };
    match (before, after) {
        (Some(before), Some(after)) => {
            c.data.set(&key.with_member(between(&before, &after))?, Value::element(a[4]))?;
        }
        (None, _) => push_all(c, &key, End::Left, &[a[4]])?,
        (_, None) => push_all(c, &key, End::Right, &[a[4]])?,
    }
    c.reply.count(elements.len() + 1);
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
    let key = c.key(a[1])?;
    let elements = c.members(&key, KeyType::List)?;
    let is_same =
        |at: &usize| elements.get(*at).is_some_and(|(_, found)| found.value.as_bytes() == a[2]);
    let looked_at = if max_len == 0 { elements.len() } else { max_len.min(elements.len()) };
    let skip = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let limit = match count {
        None => 1,
        Some(0) => usize::MAX,
        Some(count) => count,
    };
    let found: Vec<usize> = if rank > 0 {
        (0..looked_at).filter(is_same).skip(skip).take(limit).collect()
    } else {
        let last = elements.len() - looked_at..elements.len();
        last.rev().filter(is_same).skip(skip).take(limit).collect()
    };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_in_the_order_of_their_numbers() {
        let numbers = [i64::MIN, -5, -1, 0, 1, i64::MAX];
        assert!(numbers.map(position).is_sorted());
        assert_eq!(numbers.map(|n| number(&position(n))), numbers);
    }

    #[test]
    fn there_is_room_on_both_sides_of_a_position_between_others() {
        for (low, high) in [(7, 8), (0, 4), (0, 1 << 20), (-(1 << 60), 1 << 60)] {
            let middle = between(&position(low), &position(high));
            let (left, right) = (position(number(&middle) - 1), position(number(&middle) + 1));
            assert!(*left.as_slice() < *middle && *middle < *right.as_slice(), "{low} {high}");
        }
    }

    #[test]
    fn there_is_always_room_between_two_positions() {
        let (first, last) = (position(7).to_vec(), position(8).to_vec());
        for goes_left in [true, false] {
            let (mut before, mut after) = (first.clone(), last.clone());
            for _ in 0..500 {
                let middle = between(&before, &after);
                assert!(before < middle && middle < after, "{before:?} {middle:?} {after:?}");
                if goes_left { after = middle } else { before = middle }
            }
        }
        assert_eq!(between(&position(0), &position(4)), position(2));
    }
}
