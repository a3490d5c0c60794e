//! Commands that combine sorted sets, or pop members from one.

use lally_domain::types::list::End;
use lally_domain::types::set::Combination;
use lally_domain::types::sorted_set;
use lally_domain::types::sorted_set::{Aggregate, SortedSet};
use lally_domain::{Collection, KeyType};

use crate::execution::context::{CommandResult, Context, is, positive};
use crate::execution::events::Class;
use crate::protocol::numbers::parse_float;
use crate::protocol::reply::{CommandError, Reply};

use super::sets::{CountedKeys, combination, count_common, count_limit, counted_keys};
use super::sorted_sets::{push_members, store};

/// Reads the input keys, which may be sorted sets or plain sets.
fn sets(ctx: &mut Context<'_>, names: &[&[u8]]) -> Result<Vec<Collection>, CommandError> {
    let set = |name: &&[u8]| {
        let key = ctx.key(name)?;
        ctx.collection(&key, KeyType::SortedSet).or_else(|_| ctx.collection(&key, KeyType::Set))
    };
    names.iter().map(set).collect()
}

/// `ZUNION`, `ZINTER`, `ZDIFF`, and their `STORE` variants.
pub(crate) fn combine(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let command = args[0].to_ascii_lowercase();
    let stores = command.ends_with(b"store");
    let (keys, rest) = input_keys(args, if stores { 2 } else { 1 })?;
    let how = combination(args[0]);
    let is_difference = how == Combination::Difference;
    let (mut weights, mut aggregate, mut with_scores) =
        (vec![1.0; keys.len()], Aggregate::Sum, false);
    let mut options = rest.iter();
    while let Some(option) = options.next() {
        if is(option, "WITHSCORES") && !stores {
            with_scores = true;
        } else if is(option, "WEIGHTS") && !is_difference {
            for weight in &mut weights {
                let number = options.next().ok_or(CommandError::SYNTAX)?;
                let wrong = CommandError::new("ERR weight value is not a float");
                *weight = parse_float(number).ok_or(wrong)?;
            }
        } else if is(option, "AGGREGATE") && !is_difference {
            aggregate = match options.next().map(|how| how.to_ascii_uppercase()).as_deref() {
                Some(b"SUM") => Aggregate::Sum,
                Some(b"MIN") => Aggregate::Min,
                Some(b"MAX") => Aggregate::Max,
                _ => return Err(CommandError::SYNTAX),
            };
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    let sets = sets(ctx, keys)?;
    let mut members = sorted_set::combine(&sets, &weights, how, aggregate);
    if stores {
        let event = match how {
            Combination::Intersection => "zinterstore",
            Combination::Union => "zunionstore",
            Combination::Difference => "zdiffstore",
        };
        return store(ctx, args[1], members, event);
    }
    // Members with the same score stay in the order of their names.
    members.sort_by_key(|(_, score)| *score);
    push_members(&mut ctx.reply, members.len(), members.into_iter(), with_scores);
    Ok(())
}

/// Like [`counted_keys`], with the error texts of the sorted set commands.
fn input_keys<'a, 'b>(
    args: &'a [&'b [u8]],
    at: usize,
) -> Result<CountedKeys<'a, 'b>, CommandError> {
    counted_keys(args, at).map_err(|error| {
        if !error.0.contains("numkeys") {
            return CommandError::SYNTAX;
        }
        let name = String::from_utf8_lossy(args[0]).to_lowercase();
        format!("ERR at least 1 input key is needed for '{name}' command").into()
    })
}

pub(crate) fn zintercard(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (keys, rest) = input_keys(args, 1)?;
    let limit = count_limit(rest)?;
    let sets = sets(ctx, keys)?;
    ctx.reply.count(count_common(&sets, limit));
    Ok(())
}

/// Returns the end that a command name such as `ZPOPMIN` refers to.
const fn end_of(command: &[u8]) -> End {
    if matches!(command, [.., b'x' | b'X']) { End::Right } else { End::Left }
}

/// Pops members from a sorted set, and replies with them and their scores. `begin` gets their count and writes
/// the reply header. Returns `false` and writes nothing if the set does not exist.
fn pop(
    ctx: &mut Context<'_>,
    name: &[u8],
    (end, count): (End, usize),
    in_pairs: bool,
    begin: impl FnOnce(&mut Reply, usize),
) -> Result<bool, CommandError> {
    let key = ctx.key(name)?;
    let set = SortedSet::new(ctx.source(&key, KeyType::SortedSet)?);
    if set.is_empty() {
        return Ok(false);
    }
    let ranks = end.take(count, set.len());
    begin(&mut ctx.reply, ranks.len());
    for (member, score) in end.first(set.range(ranks)) {
        if in_pairs {
            ctx.reply.array(2);
        }
        ctx.reply.bulk(member);
        ctx.reply.score(score);
        ctx.remove_members(&key, [member])?;
    }
    if count > 0 {
        ctx.notify_removal(
            Class::SortedSet,
            if end == End::Left { "zpopmin" } else { "zpopmax" },
            &key,
        );
    }
    Ok(true)
}

/// `ZPOPMIN` and `ZPOPMAX`.
pub(crate) fn zpop(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let count = match args.get(2..).unwrap_or_default() {
        [] => None,
        [count] => Some(positive(count)?),
        _ => return Err(CommandError::SYNTAX),
    };
    let in_pairs = count.is_some() && ctx.reply.is_resp3;
    let begin = |reply: &mut Reply, len| reply.array(if in_pairs { len } else { 2 * len });
    if !pop(ctx, args[1], (end_of(args[0]), count.unwrap_or(1)), in_pairs, begin)? {
        ctx.reply.array(0);
    }
    Ok(())
}

/// `BZPOPMIN` and `BZPOPMAX`, without the blocking.
pub(crate) fn bzpop(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    for name in &args[1..args.len() - 1] {
        let begin = |reply: &mut Reply, _| {
            reply.array(3);
            reply.bulk(name);
        };
        if pop(ctx, name, (end_of(args[0]), 1), false, begin)? {
            return Ok(());
        }
    }
    ctx.reply.null_array();
    Ok(())
}

/// `ZMPOP`, and `BZMPOP` without the blocking.
pub(crate) fn zmpop(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (keys, rest) = counted_keys(args, if is(args[0], "bzmpop") { 2 } else { 1 })
        .map_err(|error| if error.0.contains("numkeys") { error } else { CommandError::SYNTAX })?;
    let end = match rest.first() {
        Some(word) if is(word, "MIN") => End::Left,
        Some(word) if is(word, "MAX") => End::Right,
        _ => return Err(CommandError::SYNTAX),
    };
    let count = pop_count(&rest[1..])?;
    for name in keys {
        let begin = |reply: &mut Reply, len| {
            reply.array(2);
            reply.bulk(name);
            reply.array(len);
        };
        if pop(ctx, name, (end, count), true, begin)? {
            return Ok(());
        }
    }
    ctx.reply.null_array();
    Ok(())
}

/// Parses the `COUNT` option of `LMPOP` and `ZMPOP`. The default is 1.
pub(crate) fn pop_count(rest: &[&[u8]]) -> Result<usize, CommandError> {
    match rest {
        [] => Ok(1),
        [word, count] if is(word, "COUNT") => {
            let count = positive(count).ok().filter(|count| *count > 0);
            count.ok_or(CommandError::new("ERR count should be greater than 0"))
        }
        _ => Err(CommandError::SYNTAX),
    }
}
