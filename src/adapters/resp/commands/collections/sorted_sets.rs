//! Commands for sorted sets: adding, removing, ranks and ranges.

use std::cmp::Ordering;
use std::ops::{Bound, Range};

use lally_domain::types::list::End;
use lally_domain::types::sorted_set::{AddCondition, ScoreRange, Scored, SortedSet, limited};
use lally_domain::{Element, IndexRange, Key, KeyType, OpKind, Score, Value};

use crate::execution::context::{CommandResult, Context, integer, is};
use crate::execution::events::Class;
use crate::protocol::numbers::parse_float;
use crate::protocol::reply::{CommandError, Reply};

use super::members;

pub(crate) const NOT_A_NUMBER: CommandError =
    CommandError::new("ERR resulting score is not a number (NaN)");

fn sorted_set(ctx: &mut Context<'_>, key: &Key) -> Result<SortedSet, CommandError> {
    ctx.collection(key, KeyType::SortedSet).map(SortedSet::new)
}

fn score_of(ctx: &mut Context<'_>, member: &Key) -> Option<Score> {
    ctx.data.get(member).map(|found| found.value.as_score().unwrap_or(Score::MIN))
}

fn parse_score(text: &[u8]) -> Result<Score, CommandError> {
    parse_float(text).and_then(Score::new).ok_or(CommandError::NOT_A_FLOAT)
}

pub(crate) fn zadd(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (mut nx, mut xx, mut gt, mut lt, mut ch, mut incr) =
        (false, false, false, false, false, false);
    let mut at = 2;
    while let Some(option) = args.get(at) {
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
    let pairs = &args[at..];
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
    // Parse all scores before checking the type.
    let scores =
        pairs.iter().step_by(2).map(|text| parse_score(text)).collect::<Result<Vec<_>, _>>()?;
    let key = ctx.key(args[1])?;
    if incr {
        ctx.data.declare(OpKind::Get, &key)?;
        ctx.data.declare(OpKind::Increment, &key)?;
    }
    ctx.has_type(&key, KeyType::SortedSet)?;
    let (mut added, mut changed, mut result) = (0, 0, None);
    for (mut score, name) in scores.into_iter().zip(pairs[1..].iter().step_by(2)) {
        let member = key.with_member(name)?;
        let old = score_of(ctx, &member);
        if incr && let Some(old) = old {
            score = Score::new(old.as_f64() + score.as_f64()).ok_or(NOT_A_NUMBER)?;
        }
        if condition.allows(old, score) {
            if old != Some(score) {
                ctx.data.set(&member, Value::score(score))?;
            }
            added += i64::from(old.is_none());
            changed += i64::from(old != Some(score));
            result = Some(score);
        }
    }
    if changed > 0 {
        ctx.notify(Class::SortedSet, if incr { "zincr" } else { "zadd" }, &key);
    }
    match (incr, result) {
        (true, Some(score)) => ctx.reply.score(score),
        (true, None) => ctx.reply.null(),
        (false, _) => ctx.reply.integer(if ch { changed } else { added }),
    }
    Ok(())
}

pub(crate) fn zincrby(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let by = parse_score(args[2])?;
    let key = ctx.key(args[1])?;
    ctx.has_type(&key, KeyType::SortedSet)?;
    let member = key.with_member(args[3])?;
    let old = score_of(ctx, &member);
    let score = Score::new(old.map_or(0.0, Score::as_f64) + by.as_f64()).ok_or(NOT_A_NUMBER)?;
    ctx.data.set(&member, Value::score(score))?;
    if old != Some(score) {
        ctx.notify(Class::SortedSet, "zincr", &key);
    }
    ctx.reply.score(score);
    Ok(())
}

pub(crate) fn zrem(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    members::remove(ctx, args, KeyType::SortedSet)
}

/// `ZSCORE` and `ZMSCORE`.
pub(crate) fn zscore(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let members = ctx.collection(&ctx.key(args[1])?, KeyType::SortedSet)?;
    if is(args[0], "zmscore") {
        ctx.reply.array(args.len() - 2);
    }
    for name in &args[2..] {
        match members.get(name) {
            Some(member) => push_score(&mut ctx.reply, &member),
            None => ctx.reply.null(),
        }
    }
    Ok(())
}

fn push_score(reply: &mut Reply, member: &Element<'_>) {
    reply.score(member.score().unwrap_or(Score::MIN));
}

pub(crate) fn zcard(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    members::len(ctx, args, KeyType::SortedSet)
}

/// `ZRANK` and `ZREVRANK`.
pub(crate) fn zrank(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let is_reversed = is(args[0], "zrevrank");
    let with_score = match args.get(3..).unwrap_or_default() {
        [] => false,
        [word] if is(word, "WITHSCORE") => true,
        _ => return Err(CommandError::SYNTAX),
    };
    let set = sorted_set(ctx, &ctx.key(args[1])?)?;
    let Some((rank, score)) = set.rank(args[2]) else {
        if with_score {
            ctx.reply.null_array();
        } else {
            ctx.reply.null();
        }
        return Ok(());
    };
    if with_score {
        ctx.reply.array(2);
    }
    ctx.reply.count(if is_reversed { set.len() - 1 - rank } else { rank });
    if with_score {
        ctx.reply.score(score);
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

/// Whether a range is given by rank, by score or by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RangeBy {
    Rank,
    Score,
    Name,
}

/// The range of a sorted set that a command requests.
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

    /// Returns the sorted set and the ranks that the range selects.
    fn find(&self, ctx: &mut Context<'_>) -> Result<(SortedSet, Range<usize>), CommandError> {
        let (start, stop) = self.ends;
        let (min, max) = if self.is_reversed { (stop, start) } else { (start, stop) };
        let range = match self.by {
            RangeBy::Rank => {
                let range = IndexRange(integer(start)?, integer(stop)?);
                let set = sorted_set(ctx, &self.key)?;
                let ranks = range.within(set.len());
                let ranks = limited(0..set.len(), self.first(), ranks.start, ranks.len());
                return Ok((set, ranks));
            }
            RangeBy::Score => score_range(min, max)?,
            RangeBy::Name => name_range(min, max)?,
        };
        let set = sorted_set(ctx, &self.key)?;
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
    ctx: &Context<'_>,
    command: &[u8],
    args: &[&'a [u8]],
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
    let mut options = args[3..].iter();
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
        RangeRequest { key: ctx.key(args[0])?, by, ends: (args[1], args[2]), is_reversed, limit },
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
    ctx: &mut Context<'_>,
    name: &[u8],
    mut members: Vec<Scored<'_>>,
    event: &'static str,
) -> CommandResult {
    let key = ctx.key(name)?;
    let existed = ctx.remove(&key);
    ctx.reply.count(members.len());
    // Inserting in sorted order fills the storage blocks completely.
    members.sort_unstable();
    for (member, score) in members {
        ctx.data.set(&key.with_member(member)?, Value::score(score))?;
    }
    ctx.notify_store(Class::SortedSet, event, &key, existed);
    Ok(())
}

/// `ZRANGE`, `ZREVRANGE`, and their `BYSCORE` and `BYLEX` variants.
pub(crate) fn zrange(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (request, with_scores) = parse_range(ctx, args[0], &args[1..])?;
    let (set, ranks) = request.find(ctx)?;
    push_members(&mut ctx.reply, ranks.len(), request.first().first(set.range(ranks)), with_scores);
    Ok(())
}

pub(crate) fn zrangestore(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (set, ranks) = parse_range(ctx, args[0], &args[2..])?.0.find(ctx)?;
    store(ctx, args[1], set.range(ranks).collect(), "zrangestore")
}

/// `ZCOUNT` and `ZLEXCOUNT`.
pub(crate) fn zcount(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    let range = if is(args[0], "zcount") {
        score_range(args[2], args[3])?
    } else {
        name_range(args[2], args[3])?
    };
    let count = sorted_set(ctx, &key)?.ranks(range).len();
    ctx.reply.count(count);
    Ok(())
}

/// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`.
pub(crate) fn zremrange(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (request, _) = parse_range(ctx, args[0], &args[1..])?;
    let (set, ranks) = request.find(ctx)?;
    ctx.reply.count(ranks.len());
    if !ranks.is_empty() {
        ctx.remove_members(&request.key, set.range(ranks).map(|(member, _)| member))?;
        let event = match request.by {
            RangeBy::Rank => "zremrangebyrank",
            RangeBy::Score => "zremrangebyscore",
            RangeBy::Name => "zremrangebylex",
        };
        ctx.notify_removal(Class::SortedSet, event, &request.key);
    }
    Ok(())
}

pub(crate) fn zscan(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let push = |reply: &mut Reply, member: &Element<'_>| {
        reply.float_bulk(member.score().unwrap_or(Score::MIN).as_f64());
    };
    members::scan(ctx, args, KeyType::SortedSet, Some(push))
}

pub(crate) fn zrandmember(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    members::random_reply(ctx, args, KeyType::SortedSet, "WITHSCORES", push_score)
}
