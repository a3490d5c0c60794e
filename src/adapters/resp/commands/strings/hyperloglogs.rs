//! Commands for `HyperLogLog`s.

use lally_domain::types::hyperloglog::{HyperLogLog, InvalidSketch, Union};
use lally_domain::{Key, PageWrite, Record};

use crate::execution::context::{CommandResult, Context};
use crate::execution::events::Class;
use crate::protocol::reply::CommandError;

use super::strings::rewrite;

const KEPT_COUNTS: usize = 10_000;

fn sketch<'a>(
    ctx: &Context<'_>,
    record: Option<&'a Record>,
) -> Result<HyperLogLog<'a>, CommandError> {
    let sketch = record.map(|record| HyperLogLog::of(record, ctx.data.now())).transpose();
    sketch.map(Option::unwrap_or_default).map_err(|invalid| {
        CommandError::new(match invalid {
            InvalidSketch::OtherString => "WRONGTYPE Key is not a valid HyperLogLog string value.",
            InvalidSketch::Corrupted => "INVALIDOBJ Corrupted HLL object detected",
        })
    })
}

fn union(ctx: &mut Context<'_>, names: &[&[u8]]) -> Result<Union, CommandError> {
    let mut union = Union::default();
    for name in names {
        if let Some(record) = ctx.string(&ctx.key(name)?)? {
            union.include(&sketch(ctx, Some(&record))?);
        }
    }
    Ok(union)
}

/// Writes the changed pages of a sketch. Returns whether there were any.
fn write(
    ctx: &mut Context<'_>,
    key: &Key,
    sketch: &HyperLogLog<'_>,
    pages: Vec<PageWrite>,
) -> Result<bool, CommandError> {
    if pages.is_empty() {
        return Ok(false);
    }
    if let Some(bytes) = sketch.edited() {
        rewrite(ctx, key, bytes)?;
    }
    ctx.data.write_pages(key, pages)?;
    Ok(true)
}

pub(crate) fn pfadd(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    let record = ctx.string(&key)?;
    let sketch = sketch(ctx, record.as_ref())?;
    let is_changed = write(ctx, &key, &sketch, sketch.add(&args[2..]))?;
    if is_changed {
        ctx.notify(Class::String, "pfadd", &key);
    }
    ctx.reply.boolean(is_changed);
    Ok(())
}

pub(crate) fn pfcount(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let count = match args {
        [_, name] => {
            ctx.string(&ctx.key(name)?)?.map_or(Ok(0), |record| count_one(ctx, &record))?
        }
        _ => union(ctx, &args[1..])?.count(),
    };
    ctx.reply.integer(count);
    Ok(())
}

fn count_one(ctx: &Context<'_>, record: &Record) -> Result<i64, CommandError> {
    let (checksum, known) = (record.checksum(ctx.data.now()), &ctx.server.counts.0);
    if let Some(count) = known.lock().get(&checksum) {
        return Ok(*count);
    }
    let mut union = Union::default();
    union.include(&sketch(ctx, Some(record))?);
    let (count, mut known) = (union.count(), known.lock());
    if known.len() >= KEPT_COUNTS {
        known.clear();
    }
    known.insert(checksum, count);
    Ok(count)
}

pub(crate) fn pfmerge(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    let record = ctx.string(&key)?;
    let sketch = sketch(ctx, record.as_ref())?;
    let pages = sketch.add_union(&union(ctx, &args[2..])?);
    write(ctx, &key, &sketch, pages)?;
    ctx.notify(Class::String, "pfadd", &key);
    ctx.reply.ok();
    Ok(())
}
