//! Commands for sorted sets: adding, removing, ranks and ranges.

use crate::adapters::resp::protocol::numbers::parse_float;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::domain::{
    Found, Key, KeyType, MemberOrder, MemberPlace, MemberSlice, OpKind, Score, Value,
};

use super::context::{Context, Done, index_range, integer, is};
use super::members::{self, name};

pub(crate) const NOT_A_NUMBER: CommandError =
    CommandError::new("ERR resulting score is not a number (NaN)");

pub(crate) fn score_of(found: &Found) -> Score {
    found.value.as_score().unwrap_or(Score::MIN)
}

fn parse_score(text: &[u8]) -> Result<Score, CommandError> {
    parse_float(text).and_then(Score::new).ok_or(CommandError::NOT_A_FLOAT)
}

/// A member, if the key is a sorted set or does not exist.
fn member(c: &mut Context<'_>, key: &Key, name: &[u8]) -> Result<Key, CommandError> {
    c.has_type(key, KeyType::SortedSet)?;
    Ok(key.with_member(name)?)
}

pub(crate) fn zadd(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (mut nx, mut xx, mut gt, mut lt, mut ch, mut incr) =
        (false, false, false, false, false, false);
    let mut at = 2;
    while let Some(option) = a.get(at) {
        match option.to_ascii_uppercase().as_slice() {
            b"NX" => nx = true,
            b"XX" => xx = true,
            b"GT" => gt = true,
            b"LT" => lt = true,
            b"CH" => ch = true,
            b"INCR" => incr = true,
            _ => break,
        }
        at += 1;
    }
    let pairs = &a[at..];
    if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
        return Err(CommandError::SYNTAX);
    }
    if nx && xx {
        return Err(CommandError::new("ERR XX and NX options at the same time are not compatible"));
    }
    if u8::from(gt) + u8::from(lt) + u8::from(nx) > 1 {
        return Err(CommandError::new(
            "ERR GT, LT, and/or NX options at the same time are not compatible",
        ));
    }
    if incr && pairs.len() > 2 {
        return Err(CommandError::new("ERR INCR option supports a single increment-element pair"));
    }
    // All of them are parsed before anything is written.
    let parse = |pair: &[&[u8]]| Ok::<_, CommandError>((parse_score(pair[0])?, pair[1].to_vec()));
    let pairs = pairs.chunks_exact(2).map(parse).collect::<Result<Vec<_>, _>>()?;
    let key = c.key(a[1])?;
    if incr {
        c.data.declare(OpKind::Get, &key)?;
        c.data.declare(OpKind::Increment, &key)?;
    }
    c.has_type(&key, KeyType::SortedSet)?;
    let (mut added, mut changed, mut result) = (0, 0, None);
    for (mut score, name) in pairs {
        let member = key.with_member(&name)?;
        let old = c.data.get(&member).map(|found| score_of(&found));
        if incr && let Some(old) = old {
            score = Score::new(old.as_f64() + score.as_f64()).ok_or(NOT_A_NUMBER)?;
        }
        let is_allowed = match old {
            None => !xx,
            Some(old) => !(nx || gt && score <= old || lt && score >= old),
        };
        if is_allowed {
            if old != Some(score) {
                c.data.set(&member, Value::score(score))?;
            }
            added += i64::from(old.is_none());
            changed += i64::from(old != Some(score));
            result = Some(score);
        }
    }
    match (incr, result) {
        (true, Some(score)) => c.reply.score(score),
        (true, None) => c.reply.null(),
        (false, _) => c.reply.integer(if ch { changed } else { added }),
    }
    Ok(())
}

pub(crate) fn zincrby(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let by = parse_score(a[2])?;
    let key = c.key(a[1])?;
    let member = member(c, &key, a[3])?;
    let old = c.data.get(&member).map_or(0.0, |found| score_of(&found).as_f64());
    let score = Score::new(old + by.as_f64()).ok_or(NOT_A_NUMBER)?;
    c.data.set(&member, Value::score(score))?;
    c.reply.score(score);
    Ok(())
}

pub(crate) fn zrem(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    c.has_type(&key, KeyType::SortedSet)?;
    let mut count = 0;
    for name in &a[2..] {
        let member = key.with_member(name)?;
        count += usize::from(c.remove_member(&member).is_some());
    }
    c.reply.count(count);
    Ok(())
}

/// `ZSCORE` and `ZMSCORE`.
pub(crate) fn zscore(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    c.has_type(&key, KeyType::SortedSet)?;
    if is(a[0], "zmscore") {
        c.reply.array(a.len() - 2);
    }
    for name in &a[2..] {
        match c.data.get(&key.with_member(name)?) {
            Some(found) => c.reply.score(score_of(&found)),
            None => c.reply.null(),
        }
    }
    Ok(())
}

pub(crate) fn zcard(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let len = c.len(&key, KeyType::SortedSet)?;
    c.reply.count(len);
    Ok(())
}

/// `ZRANK` and `ZREVRANK`.
pub(crate) fn zrank(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let is_reversed = is(a[0], "zrevrank");
    let with_score = match a.get(3..).unwrap_or_default() {
        [] => false,
        [word] if is(word, "WITHSCORE") => true,
        _ => return Err(CommandError::SYNTAX),
    };
    let key = c.key(a[1])?;
    let member = member(c, &key, a[2])?;
    let Some(found) = c.data.get(&member) else {
        if with_score {
            c.reply.null_array();
        } else {
            c.reply.null();
        }
        return Ok(());
    };
    let score = score_of(&found);
    let before = MemberSlice {
        to: Some(MemberPlace { score, member: Some(member) }),
        ..MemberSlice::all(key.clone(), MemberOrder::Score)
    };
    let mut rank = c.data.count(&before);
    if is_reversed {
        rank = c.len(&key, KeyType::SortedSet)?.saturating_sub(rank + 1);
    }
    if with_score {
        c.reply.array(2);
    }
    c.reply.count(rank);
    if with_score {
        c.reply.score(score);
    }
    Ok(())
}

/// The members that a range selects.
pub(crate) fn score_range(
    key: Key,
    min: &[u8],
    max: &[u8],
) -> Result<Option<MemberSlice>, CommandError> {
    let parse = |text: &[u8]| {
        let (is_exclusive, text) = match text {
            [b'(', rest @ ..] => (true, rest),
            _ => (false, text),
        };
        let score = parse_float(text).and_then(Score::new);
        let wrong = CommandError::new("ERR min or max is not a float");
        Ok::<_, CommandError>((score.ok_or(wrong)?, is_exclusive))
    };
    let ((min, min_is_out), (max, max_is_out)) = (parse(min)?, parse(max)?);
    let from = if min_is_out { min.next() } else { Some(min) };
    let to = if max_is_out { Some(max) } else { max.next() };
    let all = MemberSlice::all(key, MemberOrder::Score);
    Ok(from.map(|from| MemberSlice {
        from: Some(MemberPlace::before(from)),
        to: to.map(MemberPlace::before),
        ..all
    }))
}

/// The same for a range of names.
fn name_range(key: Key, min: &[u8], max: &[u8]) -> Result<Option<MemberSlice>, CommandError> {
    let wrong = CommandError::new("ERR min or max not valid string range item");
    // The first name that is larger than this one has a zero byte more.
    let place = |name: &[u8], is_behind: bool| {
        let name = if is_behind { [name, &[0]].concat() } else { name.to_vec() };
        Ok::<_, CommandError>(Some(MemberPlace::of_name(key.with_member(name)?)))
    };
    let from = match min {
        b"-" => None,
        b"+" => {
            return if matches!(max, b"-" | b"+" | [b'(' | b'[', ..]) {
                Ok(None)
            } else {
                Err(wrong)
            };
        }
        [b'[', name @ ..] => place(name, false)?,
        [b'(', name @ ..] => place(name, true)?,
        _ => return Err(wrong),
    };
    let to = match max {
        b"+" => None,
        b"-" => return Ok(None),
        [b'[', name @ ..] => place(name, true)?,
        [b'(', name @ ..] => place(name, false)?,
        _ => return Err(wrong),
    };
    Ok(Some(MemberSlice { from, to, ..MemberSlice::all(key, MemberOrder::Name) }))
}

/// How a range is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RangeBy {
    Rank,
    Score,
    Name,
}

/// A range of a sorted set, as a command asks for it.
pub(crate) struct RangeRequest<'a> {
    pub(crate) key: Key,
    pub(crate) by: RangeBy,
    /// The beginning and the end, in the order of the command.
    pub(crate) ends: (&'a [u8], &'a [u8]),
    pub(crate) is_reversed: bool,
    pub(crate) limit: Option<(i64, i64)>,
}

impl RangeRequest<'_> {
    pub(crate) fn find(self, c: &mut Context<'_>) -> Result<Vec<(Key, Found)>, CommandError> {
        let Self { key, by, ends: (start, stop), is_reversed, limit } = self;
        let (min, max) = if is_reversed { (stop, start) } else { (start, stop) };
        let slice = match by {
            RangeBy::Rank => {
                let (start, stop) = (integer(start)?, integer(stop)?);
                let len = c.len(&key, KeyType::SortedSet)?;
                let (skip, limit) = index_range(start, stop, len);
                let all = MemberSlice::all(key.clone(), MemberOrder::Score);
                (limit > 0).then_some(MemberSlice { skip, limit, ..all })
            }
            RangeBy::Score => score_range(key.clone(), min, max)?,
            RangeBy::Name => name_range(key.clone(), min, max)?,
        };
        if !c.has_type(&key, KeyType::SortedSet)? {
            return Ok(Vec::new());
        }
        let Some(mut slice) = slice else { return Ok(Vec::new()) };
        if let Some((offset, count)) = limit {
            let Ok(skip) = usize::try_from(offset) else { return Ok(Vec::new()) };
            // A negative count means all.
            (slice.skip, slice.limit) = (skip, usize::try_from(count).unwrap_or(usize::MAX));
        }
        slice.is_reversed = is_reversed;
        Ok(c.data.members(&slice))
    }
}

/// Parses `ZRANGE` and its relatives, from the key on. Returns whether scores are wanted.
pub(crate) fn parse_range<'a>(
    c: &Context<'_>,
    command: &[u8],
    a: &[&'a [u8]],
) -> Result<(RangeRequest<'a>, bool), CommandError> {
    let command = command.to_ascii_lowercase();
    let mut by = if command.ends_with(b"byscore") {
        RangeBy::Score
    } else if command.ends_with(b"bylex") {
        RangeBy::Name
    } else {
        RangeBy::Rank
    };
    let is_general = matches!(command.as_slice(), b"zrange" | b"zrangestore");
    let mut is_reversed = command.starts_with(b"zrev");
    let (mut limit, mut with_scores) = (None, false);
    let mut options = a[3..].iter();
    while let Some(option) = options.next() {
        if is(option, "WITHSCORES") && command != b"zrangestore" {
            with_scores = true;
        } else if is(option, "LIMIT") {
            let (offset, count) = (options.next(), options.next());
            let (Some(offset), Some(count)) = (offset, count) else {
                return Err(CommandError::SYNTAX);
            };
            limit = Some((integer(offset)?, integer(count)?));
        } else if is_general && is(option, "REV") {
            is_reversed = true;
        } else if is_general && is(option, "BYSCORE") {
            by = RangeBy::Score;
        } else if is_general && is(option, "BYLEX") {
            by = RangeBy::Name;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    if limit.is_some() && by == RangeBy::Rank {
        return Err(CommandError::new(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if with_scores && by == RangeBy::Name {
        return Err(CommandError::new(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    Ok((
        RangeRequest { key: c.key(a[0])?, by, ends: (a[1], a[2]), is_reversed, limit },
        with_scores,
    ))
}

/// Writes members, and their scores if they are wanted.
pub(crate) fn push_members(reply: &mut Reply, members: &[(Key, Found)], with_scores: bool) {
    let in_pairs = with_scores && reply.is_resp3;
    reply.array(members.len() * if with_scores && !in_pairs { 2 } else { 1 });
    for (member, found) in members {
        if in_pairs {
            reply.array(2);
        }
        reply.bulk(name(member));
        if with_scores {
            reply.score(score_of(found));
        }
    }
}

/// `ZRANGE`, `ZREVRANGE`, and those by score or name.
pub(crate) fn zrange(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (request, with_scores) = parse_range(c, a[0], &a[1..])?;
    let members = request.find(c)?;
    push_members(&mut c.reply, &members, with_scores);
    Ok(())
}

pub(crate) fn zrangestore(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (request, _) = parse_range(c, a[0], &a[2..])?;
    let members = request.find(c)?;
    let to = c.key(a[1])?;
    c.remove(&to);
    for (member, found) in &members {
        c.data.set(&to.with_member(name(member))?, found.value.clone())?;
    }
    c.reply.count(members.len());
    Ok(())
}

/// `ZCOUNT` and `ZLEXCOUNT`.
pub(crate) fn zcount(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let range = if is(a[0], "zcount") { score_range } else { name_range };
    let slice = range(key.clone(), a[2], a[3])?;
    let exists = c.has_type(&key, KeyType::SortedSet)?;
    let count = slice.filter(|_| exists).map_or(0, |slice| c.data.count(&slice));
    c.reply.count(count);
    Ok(())
}

/// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`.
pub(crate) fn zremrange(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (request, _) = parse_range(c, a[0], &a[1..])?;
    let members = request.find(c)?;
    for (member, _) in &members {
        c.data.remove(member);
    }
    c.reply.count(members.len());
    Ok(())
}

pub(crate) fn zscan(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let push = |reply: &mut Reply, found: &Found| {
        reply.bulk(crate::adapters::resp::protocol::numbers::float_text(score_of(found).as_f64()));
    };
    members::scan(c, a, KeyType::SortedSet, Some(push))
}

pub(crate) fn zrandmember(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let push = |reply: &mut Reply, found: &Found| reply.score(score_of(found));
    members::random_reply(c, a, KeyType::SortedSet, "WITHSCORES", push)
}
