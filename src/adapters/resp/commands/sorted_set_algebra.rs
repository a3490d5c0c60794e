//! Commands that combine sorted sets, or take the first members out of one.

use crate::adapters::resp::protocol::numbers::parse_float;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::domain::data::list::End;
use crate::domain::data::set::Combination;
use crate::domain::data::sorted_set::{self, Aggregate, SortedSet};
use crate::domain::{Collection, KeyType};

use super::context::{Context, Done, is, positive};
use super::events::Class;
use super::sets::{CountedKeys, combination, count_common, count_limit, counted_keys};
use super::sorted_sets::{push_members, store};

/// Sorted sets, or plain ones.
fn sets(c: &mut Context<'_>, names: &[&[u8]]) -> Result<Vec<Collection>, CommandError> {
    let set = |name: &&[u8]| {
        let key = c.key(name)?;
        c.collection(&key, KeyType::SortedSet).or_else(|_| c.collection(&key, KeyType::Set))
    };
    names.iter().map(set).collect()
}

/// `ZUNION`, `ZINTER`, `ZDIFF`, and those that store the result.
pub(crate) fn combine(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let command = a[0].to_ascii_lowercase();
    let stores = command.ends_with(b"store");
    let (keys, rest) = input_keys(a, if stores { 2 } else { 1 })?;
    let how = combination(a[0]);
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
    let sets = sets(c, keys)?;
    let mut members = sorted_set::combine(&sets, &weights, how, aggregate);
    if stores {
        let event = match how {
            Combination::Intersection => "zinterstore",
            Combination::Union => "zunionstore",
            Combination::Difference => "zdiffstore",
        };
        return store(c, a[1], members, event);
    }
    // Members with the same score stay in the order of their names.
    members.sort_by_key(|(_, score)| *score);
    push_members(&mut c.reply, members.len(), members.into_iter(), with_scores);
    Ok(())
}

/// As [`counted_keys`], with other errors.
fn input_keys<'a, 'b>(a: &'a [&'b [u8]], at: usize) -> Result<CountedKeys<'a, 'b>, CommandError> {
    counted_keys(a, at).map_err(|error| {
        if !error.0.contains("numkeys") {
            return CommandError::SYNTAX;
        }
        let name = String::from_utf8_lossy(a[0]).to_lowercase();
        format!("ERR at least 1 input key is needed for '{name}' command").into()
    })
}

pub(crate) fn zintercard(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (keys, rest) = input_keys(a, 1)?;
    let limit = count_limit(rest)?;
    let sets = sets(c, keys)?;
    c.reply.count(count_common(&sets, limit));
    Ok(())
}

/// The end in the name of a command, such as `ZPOPMIN`.
const fn end_of(command: &[u8]) -> End {
    if matches!(command, [.., b'x' | b'X']) { End::Right } else { End::Left }
}

/// Takes members out of a sorted set, and replies with them and their scores, perhaps in pairs. `begin` writes what comes
/// before them, and gets their number. Returns `false` and writes nothing if there is no such set.
fn pop(
    c: &mut Context<'_>,
    name: &[u8],
    (end, count): (End, usize),
    in_pairs: bool,
    begin: impl FnOnce(&mut Reply, usize),
) -> Result<bool, CommandError> {
    let key = c.key(name)?;
    let set = SortedSet::new(c.source(&key, KeyType::SortedSet)?);
    if set.is_empty() {
        return Ok(false);
    }
    let ranks = end.take(count, set.len());
    begin(&mut c.reply, ranks.len());
    for (member, score) in end.first(set.range(ranks)) {
        if in_pairs {
            c.reply.array(2);
        }
        c.reply.bulk(member);
        c.reply.score(score);
        c.remove_members(&key, [member])?;
    }
    if count > 0 {
        c.notify_removal(
            Class::SortedSet,
            if end == End::Left { "zpopmin" } else { "zpopmax" },
            &key,
        );
    }
    Ok(true)
}

/// `ZPOPMIN` and `ZPOPMAX`.
pub(crate) fn zpop(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let count = match a.get(2..).unwrap_or_default() {
        [] => None,
        [count] => Some(positive(count)?),
        _ => return Err(CommandError::SYNTAX),
    };
    let in_pairs = count.is_some() && c.reply.is_resp3;
    let begin = |reply: &mut Reply, len| reply.array(if in_pairs { len } else { 2 * len });
    if !pop(c, a[1], (end_of(a[0]), count.unwrap_or(1)), in_pairs, begin)? {
        c.reply.array(0);
    }
    Ok(())
}

/// `BZPOPMIN` and `BZPOPMAX`, if they do not have to wait.
pub(crate) fn bzpop(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    for name in &a[1..a.len() - 1] {
        let begin = |reply: &mut Reply, _| {
            reply.array(3);
            reply.bulk(name);
        };
        if pop(c, name, (end_of(a[0]), 1), false, begin)? {
            return Ok(());
        }
    }
    c.reply.null_array();
    Ok(())
}

/// `ZMPOP`, and `BZMPOP` if it does not have to wait.
pub(crate) fn zmpop(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (keys, rest) = counted_keys(a, if is(a[0], "bzmpop") { 2 } else { 1 })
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
        if pop(c, name, (end, count), true, begin)? {
            return Ok(());
        }
    }
    c.reply.null_array();
    Ok(())
}

/// The option `COUNT` of commands that take several elements out.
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
