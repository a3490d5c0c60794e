//! `SORT` and `SORT_RO`.
//!
//! The keys that `BY` and `GET` read depend on the data. So each is checked against the token and the hooks here.

use std::borrow::Cow;
use std::ops::Range;

use lally_domain::types::list::End;
use lally_domain::types::sorted_set::{SortedSet, limited, select};
use lally_domain::{Collection, KeyType, OpKind, Score};

use crate::execution::context::{CommandResult, Context, integer, is};
use crate::execution::databases;
use crate::execution::events::Class;
use crate::protocol::numbers::parse_float;
use crate::protocol::reply::CommandError;
use crate::table::permissions::KEY_NOT_COVERED;

use super::collections::lists::push_all;

/// How much `BY` and `GET` may look up, in bytes. Many elements or patterns can name the same long value.
const MAX_LOOKUP_BYTES: usize = 256 << 20;

/// The fixed cost of a lookup in bytes, in addition to its pattern, element and value.
const LOOKUP_BYTES: usize = 32;

struct Options<'a> {
    /// The sort order. `Right` for `DESC`.
    first: End,
    is_alpha: bool,
    /// Whether sorting is skipped, because a `BY` pattern has no `*`.
    keeps_order: bool,
    by: Option<&'a [u8]>,
    gets: Vec<&'a [u8]>,
    ranks: Range<usize>,
    store: Option<&'a [u8]>,
}

/// Resolves `BY` and `GET` patterns, and counts the bytes that they read.
#[derive(Default)]
struct Lookups {
    bytes: usize,
}

impl<'a> Options<'a> {
    fn parse(args: &[&'a [u8]]) -> Result<Self, CommandError> {
        let mut parsed = Self {
            first: End::Left,
            is_alpha: false,
            keeps_order: false,
            by: None,
            gets: Vec::new(),
            ranks: 0..usize::MAX,
            store: None,
        };
        let mut words = args.iter().copied().skip(2);
        while let Some(word) = words.next() {
            let mut next = || words.next().ok_or(CommandError::SYNTAX);
            match word.to_ascii_uppercase().as_slice() {
                b"ASC" => parsed.first = End::Left,
                b"DESC" => parsed.first = End::Right,
                b"ALPHA" => parsed.is_alpha = true,
                b"BY" => parsed.keeps_order |= !parsed.by.insert(next()?).contains(&b'*'),
                b"GET" => parsed.gets.push(next()?),
                b"STORE" if is(args[0], "sort") => parsed.store = Some(next()?),
                b"LIMIT" => {
                    let (skip, count) = (next()?, next()?);
                    let skip = usize::try_from(integer(skip)?).unwrap_or(0);
                    let count = usize::try_from(integer(count)?).unwrap_or(usize::MAX);
                    parsed.ranks = skip..skip.saturating_add(count);
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        Ok(parsed)
    }

    /// Sorts the elements and applies `LIMIT`.
    fn sorted<'e>(
        &self,
        ctx: &mut Context<'_>,
        lookups: &mut Lookups,
        elements: &'e [Cow<'_, [u8]>],
    ) -> Result<Vec<&'e [u8]>, CommandError> {
        let elements = elements.iter().map(|element| &**element);
        if self.keeps_order {
            return Ok(self.first.first(elements).collect());
        }
        let mut weighted = Vec::with_capacity(elements.len());
        for element in elements {
            let text = match self.by {
                Some(pattern) => lookups.get(ctx, pattern, element)?,
                None => Some(element.into()),
            };
            // Elements with the same number are in alphabetical order.
            let weight = if self.is_alpha {
                (Score::MIN, text)
            } else {
                (number(&text.unwrap_or_default())?, Some(element.into()))
            };
            weighted.push((weight, element));
        }
        Ok(select(weighted, self.first, self.ranks.clone()))
    }
}

impl Lookups {
    /// Resolves a pattern for one element. `#` is the element itself. Otherwise the element replaces the first `*`
    /// to form a key name, which may be followed by `->` and a hash field.
    fn get<'e>(
        &mut self,
        ctx: &mut Context<'_>,
        pattern: &[u8],
        element: &'e [u8],
    ) -> Result<Option<Cow<'e, [u8]>>, CommandError> {
        self.count(LOOKUP_BYTES + pattern.len() + element.len())?;
        let Some(star) = memchr::memchr(b'*', pattern) else {
            return Ok((pattern == b"#").then(|| element.into()));
        };
        let rest = &pattern[star + 1..];
        let arrow = memchr::memmem::find(rest, b"->").filter(|at| at + 2 < rest.len());
        let name = [&pattern[..star], element, &rest[..arrow.unwrap_or(rest.len())]].concat();
        if !ctx.access.covers_name(&name) {
            return Err(KEY_NOT_COVERED);
        }
        // Invalid keys and those of other types count as missing.
        let Ok(key) = databases::key(ctx.db, &name) else { return Ok(None) };
        ctx.check_slot(&name, &key)?;
        ctx.data.declare(OpKind::Get, &key)?;
        let value = match arrow {
            None => ctx.read_string(&key, |_, value| value.map(<[u8]>::to_vec)).unwrap_or_default(),
            Some(at) => {
                let fields = ctx.collection(&key, KeyType::Hash).unwrap_or_default();
                fields.get(&rest[at + 2..]).map(|field| field.value().into_owned())
            }
        };
        self.count(value.as_ref().map_or(0, Vec::len))?;
        Ok(value.map(Cow::Owned))
    }

    fn count(&mut self, bytes: usize) -> CommandResult {
        self.bytes += bytes;
        if self.bytes > MAX_LOOKUP_BYTES {
            return Err(CommandError::new(
                "ERR BY and GET of SORT read more than 256 MiB; use LIMIT, or a sorted set",
            ));
        }
        Ok(())
    }
}

/// Returns the destination key of `STORE`.
pub(crate) fn destination<'a>(args: &[&'a [u8]]) -> Option<&'a [u8]> {
    Options::parse(args).ok()?.store
}

pub(crate) fn sort(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (options, key) = (Options::parse(args)?, ctx.key(args[1])?);
    let key_type = match ctx.data.key_type(&key) {
        Some(found @ (KeyType::Set | KeyType::SortedSet)) => found,
        _ => KeyType::List,
    };
    ctx.counts_reads = true;
    let members = ctx.collection(&key, key_type)?;
    let mut ranks = 0..members.len();
    if options.keeps_order {
        ranks = limited(ranks, options.first, options.ranks.start, options.ranks.len());
    }
    let elements: Vec<Cow<'_, [u8]>> = match key_type {
        KeyType::List => members.range(ranks).map(|it| it.value()).collect(),
        KeyType::Set => members.range(ranks).map(|it| it.name().to_vec().into()).collect(),
        _ => SortedSet::new(members.clone()).range(ranks).map(|it| it.0.to_vec().into()).collect(),
    };
    let (mut lookups, mut values) = (Lookups::default(), Vec::new());
    for element in options.sorted(ctx, &mut lookups, &elements)? {
        if options.gets.is_empty() {
            values.push(Some(element.into()));
        }
        for pattern in &options.gets {
            values.push(lookups.get(ctx, pattern, element)?);
        }
    }
    let Some(name) = options.store else {
        ctx.reply.array(values.len());
        for value in values {
            ctx.reply.optional(value);
        }
        return Ok(());
    };
    let (key, count) = (ctx.key(name)?, values.len());
    let existed = ctx.remove(&key);
    let values = values.into_iter().map(Option::unwrap_or_default);
    push_all(ctx, &key, &Collection::default(), End::Right, values)?;
    if count > 0 {
        ctx.notify(Class::List, "sortstore", &key);
    } else if existed {
        ctx.notify(Class::Generic, "del", &key);
    }
    ctx.reply.count(count);
    Ok(())
}

/// Parses a sort weight. An empty or missing value counts as 0.
fn number(text: &[u8]) -> Result<Score, CommandError> {
    let number = if text.is_empty() { Some(0.0) } else { parse_float(text.trim_ascii_start()) };
    let score = number.and_then(Score::new);
    score.ok_or(CommandError::new("ERR One or more scores can't be converted into double"))
}
