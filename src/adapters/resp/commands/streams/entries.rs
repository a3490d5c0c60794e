//! Commands that add, list and remove the entries of a stream.

use lally_domain::types::list::End;
use lally_domain::types::stream::{Changes, Stream, StreamError, Totals, Trim};
use lally_domain::types::stream::{NewId, StreamId};
use lally_domain::{Key, KeyType, Value};

use crate::execution::context::{CommandResult, Context, integer, is};
use crate::execution::events::Class;
use crate::protocol::reply::CommandError;

use super::ids;

/// How many entries an approximate trim removes at most, unless the client gives a limit.
const DEFAULT_LIMIT: usize = 10_000;

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct Options {
    trim: Option<Trim>,
    /// The most entries that a trim removes. Only set for an approximate trim.
    limit: Option<usize>,
    must_exist: bool,
}

impl Context<'_> {
    pub(crate) fn stream(&mut self, key: &Key) -> Result<Stream, CommandError> {
        self.collection(key, KeyType::Stream).map(Stream::new)
    }

    pub(crate) fn change_stream(
        &mut self,
        key: &Key,
        changes: impl IntoIterator<Item = (Vec<u8>, Option<Value>)>,
    ) -> CommandResult {
        for (name, value) in changes {
            match value {
                Some(value) => self.data.set(&key.with_member(name)?, value)?,
                None => self.remove_members(key, [name])?,
            }
        }
        Ok(())
    }
}

impl From<StreamError> for CommandError {
    fn from(error: StreamError) -> Self {
        Self::new(match error {
            StreamError::IdsExhausted => {
                "ERR The stream has exhausted the last possible ID, unable to add more items"
            }
            StreamError::IdNotRising => {
                "ERR The ID specified in XADD is equal or smaller than the target stream top item"
            }
            StreamError::BelowDeleted => {
                "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"
            }
            StreamError::BelowLastEntry => {
                "ERR The ID specified in XSETID is smaller than the target stream top item"
            }
            StreamError::TooFewAdded => {
                "ERR The entries_added specified in XSETID is smaller than the target stream length"
            }
        })
    }
}

impl Options {
    /// Parses the leading options, and advances `rest` past them.
    fn parse(rest: &mut &[&[u8]]) -> Result<Self, CommandError> {
        let count = |text, name| -> Result<usize, CommandError> {
            usize::try_from(integer(text)?)
                .map_err(|_| format!("ERR The {name} argument must be >= 0.").into())
        };
        let (mut options, mut is_approximate) = (Self::default(), false);
        loop {
            *rest = match *rest {
                [name, sign, more @ ..] if is(name, "MAXLEN") || is(name, "MINID") => {
                    if options.trim.is_some() {
                        return Err(syntax(
                            "MAXLEN and MINID options at the same time are not compatible",
                        ));
                    }
                    let signed = more.split_first().filter(|_| is(sign, "~") || is(sign, "="));
                    let (bound, more) = signed.unwrap_or((sign, more));
                    is_approximate = is(sign, "~");
                    options.trim = Some(if is(name, "MAXLEN") {
                        Trim::MaxLen(count(bound, "MAXLEN")?)
                    } else {
                        Trim::MinId(ids::exact(bound)?)
                    });
                    more
                }
                [name, limit, more @ ..] if is(name, "LIMIT") => {
                    options.limit = Some(count(limit, "LIMIT")?);
                    more
                }
                [name, more @ ..] if is(name, "NOMKSTREAM") => {
                    options.must_exist = true;
                    more
                }
                _ => break,
            };
        }
        options.limit = match options.limit {
            Some(1..) if options.trim.is_none() => {
                return Err(syntax("LIMIT cannot be used without specifying a trimming strategy"));
            }
            Some(_) if !is_approximate => {
                return Err(syntax("LIMIT cannot be used without the special ~ option"));
            }
            Some(0) => Some(usize::MAX),
            limit => limit.or(is_approximate.then_some(DEFAULT_LIMIT)),
        };
        Ok(options)
    }

    /// Trims the stream as the options specify. Returns the number of removed entries.
    fn trim(&self, ctx: &mut Context<'_>, key: &Key) -> Result<usize, CommandError> {
        let Some(trim) = self.trim else { return Ok(0) };
        let stream = ctx.stream(key)?;
        let names = stream.trimmed(trim, self.limit);
        ctx.data.remove_elements(key, &names)?;
        if !names.is_empty() {
            ctx.notify(Class::Stream, "xtrim", key);
        }
        Ok(names.len())
    }
}

fn syntax(reason: &str) -> CommandError {
    format!("ERR syntax error, {reason}").into()
}

pub(crate) fn xadd(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let mut rest = &args[2..];
    let options = Options::parse(&mut rest)?;
    let id = rest.first().map(|id| ids::new(id)).transpose()?;
    let id = id.filter(|_| rest.len() >= 3 && rest.len() % 2 == 1);
    let id = id.ok_or(CommandError::new("ERR wrong number of arguments for 'xadd' command"))?;
    if id == NewId::Exact(StreamId::ZERO) {
        return Err(CommandError::new("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let key = ctx.key(args[1])?;
    let (stream, mut changes) = (ctx.stream(&key)?, Changes::new());
    if options.must_exist && !stream.exists() {
        ctx.reply.null();
        return Ok(());
    }
    ctx.reply.id(stream.add(id, &rest[1..], &ctx.data.stream_writer(), &mut changes)?);
    // A snapshot would make the next change copy a part of the record.
    drop(stream);
    ctx.change_stream(&key, changes)?;
    ctx.notify(Class::Stream, "xadd", &key);
    options.trim(ctx, &key).map(drop)
}

pub(crate) fn xtrim(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let mut rest = &args[2..];
    let options = Options::parse(&mut rest)?;
    if !rest.is_empty() || options.must_exist {
        return Err(CommandError::SYNTAX);
    }
    let count = options.trim(ctx, &ctx.key(args[1])?)?;
    ctx.reply.count(count);
    Ok(())
}

pub(crate) fn xdel(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let key = ctx.key(args[1])?;
    let (stream, mut changes) = (ctx.stream(&key)?, Changes::new());
    let ids = args[2..].iter().filter(|_| stream.exists()).map(|id| ids::exact(id));
    let names = stream.delete(ids.collect::<Result<_, _>>()?, &mut changes);
    ctx.data.remove_elements(&key, &names)?;
    ctx.change_stream(&key, changes)?;
    if !names.is_empty() {
        ctx.notify(Class::Stream, "xdel", &key);
    }
    ctx.reply.count(names.len());
    Ok(())
}

pub(crate) fn xlen(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let stream = ctx.stream(&ctx.key(args[1])?)?;
    ctx.reply.count(stream.length());
    Ok(())
}

pub(crate) fn xrange(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    range(ctx, args, End::Left)
}

pub(crate) fn xrevrange(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    range(ctx, args, End::Right)
}

fn range(ctx: &mut Context<'_>, args: &[&[u8]], from: End) -> CommandResult {
    let (start, end) = if from == End::Left { (args[2], args[3]) } else { (args[3], args[2]) };
    let (ids, mut count) = (ids::start(start)?..=ids::end(end)?, usize::MAX);
    for option in args[4..].chunks(2) {
        count = match option {
            [name, count] if is(name, "COUNT") => usize::try_from(integer(count)?).unwrap_or(0),
            _ => return Err(CommandError::SYNTAX),
        };
    }
    let stream = ctx.stream(&ctx.key(args[1])?)?;
    if count == 0 && stream.exists() {
        ctx.reply.null_array();
    } else {
        ctx.reply.entries(&from.first(stream.range(ids)).take(count).collect::<Vec<_>>());
    }
    Ok(())
}

pub(crate) fn xsetid(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (last_id, mut added, mut max_deleted) = (ids::exact(args[2])?, None, None);
    for option in args[3..].chunks(2) {
        match option {
            [name, count] if is(name, "ENTRIESADDED") => added = Some(integer(count)?),
            [name, id] if is(name, "MAXDELETEDID") => max_deleted = Some(ids::exact(id)?),
            _ => return Err(CommandError::SYNTAX),
        }
        if added.is_some_and(i64::is_negative) {
            return Err(CommandError::new("ERR entries_added must be positive"));
        }
        if max_deleted > Some(last_id) {
            return Err(CommandError::new(
                "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
            ));
        }
    }
    let key = ctx.key(args[1])?;
    let stream = Some(ctx.stream(&key)?).filter(Stream::exists).ok_or(CommandError::NO_SUCH_KEY)?;
    let (before, mut changes) = (stream.totals(), Changes::new());
    let max_deleted = max_deleted.filter(|id| *id > StreamId::ZERO).unwrap_or(before.max_deleted);
    let added = added.unwrap_or(before.added);
    stream.set_totals(Totals { last_id, added, max_deleted }, &mut changes)?;
    ctx.change_stream(&key, changes)?;
    ctx.notify(Class::Stream, "xsetid", &key);
    ctx.reply.ok();
    Ok(())
}
