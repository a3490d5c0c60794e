//! Commands for sorted sets: adding, removing, ranks and ranges.

use std::cmp::Ordering;
use std::ops::{Bound, Range};

use crate::adapters::resp::protocol::numbers::parse_float;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::domain::data::list::End;
use crate::domain::data::sorted_set::{AddCondition, ScoreRange, Scored, SortedSet, limited};
use crate::domain::data::{Element, IndexRange};
use crate::domain::{Key, KeyType, OpKind, Score, Value};

use super::context::{Context, Done, integer, is};
use super::events::Class;
use super::members;

pub(crate) const NOT_A_NUMBER: CommandError =
    CommandError::new("ERR resulting score is not a number (NaN)");

fn sorted_set(c: &mut Context<'_>, key: &Key) -> Result<SortedSet, CommandError> {
    c.collection(key, KeyType::SortedSet).map(SortedSet::new)
}

fn score_of(c: &mut Context<'_>, member: &Key) -> Option<Score> {
    c.data.get(member).map(|found| found.value.as_score().unwrap_or(Score::MIN))
}

fn parse_score(text: &[u8]) -> Result<Score, CommandError> {
    parse_float(text).and_then(Score::new).ok_or(CommandError::NOT_A_FLOAT)
}

pub(crate) fn zadd(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (mut nx, mut xx, mut gt, mut lt, mut ch, mut incr) =
        (false, false, false, false, false, false);
    let mut at = 2;
    while let Some(option) = a.get(at) {
        let options = [
            ("NX", &mut nx),
            ("XX", &mut xx),
            ("GT", &mut gt),
            ("LT", &mut lt),
            ("CH", &mut ch),
            ("INCR", &mut incr),
        ];
        let Some((_, is_set)) = options.into_iter().find(|(name, _)| is(option, name)) else {
            break;
        };
        *is_set = true;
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
    let condition = AddCondition {
        exists: (nx || xx).then_some(xx),
        change: (gt || lt).then_some(if gt { Ordering::Greater } else { Ordering::Less }),
    };
    // All of them are parsed before the type is checked.
    let scores =
        pairs.iter().step_by(2).map(|text| parse_score(text)).collect::<Result<Vec<_>, _>>()?;
    let key = c.key(a[1])?;
    if incr {
        c.data.declare(OpKind::Get, &key)?;
        c.data.declare(OpKind::Increment, &key)?;
    }
    c.has_type(&key, KeyType::SortedSet)?;
    let (mut added, mut changed, mut result) = (0, 0, None);
    for (mut score, name) in scores.into_iter().zip(pairs[1..].iter().step_by(2)) {
        let member = key.with_member(name)?;
        let old = score_of(c, &member);
        if incr && let Some(old) = old {
            score = Score::new(old.as_f64() + score.as_f64()).ok_or(NOT_A_NUMBER)?;
        }
        if condition.allows(old, score) {
            if old != Some(score) {
                c.data.set(&member, Value::score(score))?;
            }
            added += i64::from(old.is_none());
            changed += i64::from(old != Some(score));
            result = Some(score);
        }
    }
    if changed > 0 {
        c.notify(Class::SortedSet, if incr { "zincr" } else { "zadd" }, &key);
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
    c.has_type(&key, KeyType::SortedSet)?;
    let member = key.with_member(a[3])?;
    let old = score_of(c, &member);
    let score = Score::new(old.map_or(0.0, Score::as_f64) + by.as_f64()).ok_or(NOT_A_NUMBER)?;
    c.data.set(&member, Value::score(score))?;
    if old != Some(score) {
        c.notify(Class::SortedSet, "zincr", &key);
    }
    c.reply.score(score);
    Ok(())
}

pub(crate) fn zrem(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    members::remove(c, a, KeyType::SortedSet)
}

/// `ZSCORE` and `ZMSCORE`.
pub(crate) fn zscore(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let members = c.collection(&c.key(a[1])?, KeyType::SortedSet)?;
    if is(a[0], "zmscore") {
        c.reply.array(a.len() - 2);
    }
    for name in &a[2..] {
        match members.get(name) {
            Some(member) => push_score(&mut c.reply, &member),
            None => c.reply.null(),
        }
    }
    Ok(())
}

fn push_score(reply: &mut Reply, member: &Element<'_>) {
    reply.score(member.score().unwrap_or(Score::MIN));
}

pub(crate) fn zcard(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    members::len(c, a, KeyType::SortedSet)
}

/// `ZRANK` and `ZREVRANK`.
pub(crate) fn zrank(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let is_reversed = is(a[0], "zrevrank");
    let with_score = match a.get(3..).unwrap_or_default() {
        [] => false,
        [word] if is(word, "WITHSCORE") => true,
        _ => return Err(CommandError::SYNTAX),
    };
    let set = sorted_set(c, &c.key(a[1])?)?;
    let Some((rank, score)) = set.rank(a[2]) else {
        if with_score {
            c.reply.null_array();
        } else {
            c.reply.null();
        }
        return Ok(());
    };
    if with_score {
        c.reply.array(2);
    }
    c.reply.count(if is_reversed { set.len() - 1 - rank } else { rank });
    if with_score {
        c.reply.score(score);
    }
    Ok(())
}

fn score_range(min: &[u8], max: &[u8]) -> Result<ScoreRange<'static>, CommandError> {
    let parse = |text: &[u8]| {
        let score = |text| parse_float(text).and_then(Score::new);
        let bound = match text {
            [b'(', rest @ ..] => score(rest).map(Bound::Excluded),
            _ => score(text).map(Bound::Included),
        };
        bound.ok_or(CommandError::new("ERR min or max is not a float"))
    };
    Ok(ScoreRange::Scores(parse(min)?, parse(max)?))
}

fn name_range<'a>(min: &'a [u8], max: &'a [u8]) -> Result<ScoreRange<'a>, CommandError> {
    let parse = |text: &'a [u8]| match text {
        b"-" | b"+" => Ok(Bound::Unbounded),
        [b'[', name @ ..] => Ok(Bound::Included(name)),
        [b'(', name @ ..] => Ok(Bound::Excluded(name)),
        _ => Err(CommandError::new("ERR min or max not valid string range item")),
    };
    let range = ScoreRange::Names(parse(min)?, parse(max)?);
    Ok(if min == b"+" || max == b"-" { ScoreRange::Empty } else { range })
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
    /// The end at which the reply begins.
    const fn first(&self) -> End {
        if self.is_reversed { End::Right } else { End::Left }
    }

    /// The sorted set, and the ranks in it.
    fn find(&self, c: &mut Context<'_>) -> Result<(SortedSet, Range<usize>), CommandError> {
        let (start, stop) = self.ends;
        let (min, max) = if self.is_reversed { (stop, start) } else { (start, stop) };
        let range = match self.by {
            RangeBy::Rank => {
                let range = IndexRange(integer(start)?, integer(stop)?);
                let set = sorted_set(c, &self.key)?;
                let ranks = range.within(set.len());
                let ranks = limited(0..set.len(), self.first(), ranks.start, ranks.len());
                return Ok((set, ranks));
            }
            RangeBy::Score => score_range(min, max)?,
            RangeBy::Name => name_range(min, max)?,
        };
        let set = sorted_set(c, &self.key)?;
        // A negative offset selects nothing, and a negative count everything.
        let (skip, limit) = self.limit.unwrap_or((0, -1));
        let [skip, limit] =
            [skip, limit].map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        let ranks = limited(set.ranks(range), self.first(), skip, limit);
        Ok((set, ranks))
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
pub(crate) fn push_members<'a>(
    reply: &mut Reply,
    len: usize,
    members: impl Iterator<Item = Scored<'a>>,
    with_scores: bool,
) {
    let in_pairs = with_scores && reply.is_resp3;
    reply.array(len * if with_scores && !in_pairs { 2 } else { 1 });
    for (member, score) in members {
        if in_pairs {
            reply.array(2);
        }
        reply.bulk(member);
        if with_scores {
            reply.score(score);
        }
    }
}

/// Replaces a key by a sorted set with these members, and replies with their number.
pub(crate) fn store(
    c: &mut Context<'_>,
    name: &[u8],
    mut members: Vec<Scored<'_>>,
    event: &'static str,
) -> Done {
    let key = c.key(name)?;
    let existed = c.remove(&key);
    c.reply.count(members.len());
    // In this order, they fill the blocks in which they are kept.
    members.sort_unstable();
    for (member, score) in members {
        c.data.set(&key.with_member(member)?, Value::score(score))?;
    }
    c.notify_store(Class::SortedSet, event, &key, existed);
    Ok(())
}

/// `ZRANGE`, `ZREVRANGE`, and those by score or name.
pub(crate) fn zrange(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (request, with_scores) = parse_range(c, a[0], &a[1..])?;
    let (set, ranks) = request.find(c)?;
    push_members(&mut c.reply, ranks.len(), request.first().first(set.range(ranks)), with_scores);
    Ok(())
}

pub(crate) fn zrangestore(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (set, ranks) = parse_range(c, a[0], &a[2..])?.0.find(c)?;
    store(c, a[1], set.range(ranks).collect(), "zrangestore")
}

/// `ZCOUNT` and `ZLEXCOUNT`.
pub(crate) fn zcount(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let key = c.key(a[1])?;
    let range = if is(a[0], "zcount") { score_range(a[2], a[3])? } else { name_range(a[2], a[3])? };
    let count = sorted_set(c, &key)?.ranks(range).len();
    c.reply.count(count);
    Ok(())
}

/// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`.
pub(crate) fn zremrange(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (request, _) = parse_range(c, a[0], &a[1..])?;
    let (set, ranks) = request.find(c)?;
    c.reply.count(ranks.len());
    if !ranks.is_empty() {
        c.remove_members(&request.key, set.range(ranks).map(|(member, _)| member))?;
        let event = match request.by {
            RangeBy::Rank => "zremrangebyrank",
            RangeBy::Score => "zremrangebyscore",
            RangeBy::Name => "zremrangebylex",
        };
        c.notify_removal(Class::SortedSet, event, &request.key);
    }
    Ok(())
}

pub(crate) fn zscan(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let push = |reply: &mut Reply, member: &Element<'_>| {
        reply.float_bulk(member.score().unwrap_or(Score::MIN).as_f64());
    };
    members::scan(c, a, KeyType::SortedSet, Some(push))
}

pub(crate) fn zrandmember(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    members::random_reply(c, a, KeyType::SortedSet, "WITHSCORES", push_score)
}
