//! Commands for the bits of strings.

use std::ops::Range;

use lally_domain::types::bitmap::{Bitmap, Field, Fields, Overflow, combine, invert};
use lally_domain::types::string;
use lally_domain::{IndexRange, Key, Record};

use crate::execution::context::{CommandResult, Context, integer, is};
use crate::execution::events::Class;
use crate::protocol::numbers::parse_integer;
use crate::protocol::reply::CommandError;

/// Limits the work of a `BITOP`: the number of keys times the length of the longest. It blocks other writes.
const MAX_COMBINED_BYTES: u64 = 4 << 30;

const BAD_OFFSET: CommandError =
    CommandError::new("ERR bit offset is not an integer or out of range");

/// Combines a string with another one.
type Operator = fn(&mut Vec<u8>, &[u8]);

/// An operation on a bit field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Get,
    Set(i64, Overflow),
    Increment(i64, Overflow),
}

/// Views a record from [`Context::string`] as a bitmap. A missing key is an empty bitmap.
pub(crate) fn bitmap<'a>(ctx: &Context<'_>, record: Option<&'a Record>) -> Bitmap<'a> {
    record.map(|record| Bitmap::of(record, ctx.data.now())).unwrap_or_default()
}

/// Parses an offset in units of `unit` bits, and returns it in bits. As in Redis, it must fit in 32 bits.
fn offset(argument: &[u8], unit: usize) -> Result<usize, CommandError> {
    let bits = parse_integer(argument).and_then(|it| usize::try_from(it).ok()?.checked_mul(unit));
    bits.filter(|bits| u32::try_from(*bits).is_ok()).ok_or(BAD_OFFSET)
}

fn field(form: &[u8], place: &[u8]) -> Result<Field, CommandError> {
    let width = form.get(1..).and_then(parse_integer).and_then(|it| usize::try_from(it).ok());
    let (is_signed, width) = match (form.first(), width) {
        (Some(b'i'), Some(width @ 1..=64)) => (true, width),
        (Some(b'u'), Some(width @ 1..=63)) => (false, width),
        _ => {
            return Err(CommandError::new(
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
            ));
        }
    };
    let (place, unit) = place.strip_prefix(b"#").map_or((place, 1), |index| (index, width));
    Ok(Field { offset: offset(place, unit)?, width, is_signed })
}

/// Executes the actions, and replies with the result of each.
fn apply(ctx: &mut Context<'_>, key: &Key, actions: &[(Field, Action)]) -> CommandResult {
    let record = ctx.string(key)?;
    let mut fields = Fields::new(bitmap(ctx, record.as_ref()));
    for &(field, action) in actions {
        let result = match action {
            Action::Get => Some(fields.get(field)),
            _ if field.bytes().end > ctx.data.longest_value() => {
                let (error, max) = (BAD_OFFSET.0, ctx.data.longest_value());
                return Err(format!("{error}: a value has at most {max} bytes").into());
            }
            Action::Set(number, overflow) => fields.set(field, number, overflow),
            Action::Increment(by, overflow) => fields.increment(field, by, overflow),
        };
        match result {
            Some(number) => ctx.reply.integer(number),
            None => ctx.reply.null(),
        }
    }
    let pages = fields.into_writes();
    if !pages.is_empty() {
        ctx.data.write_pages(key, pages)?;
        ctx.notify(Class::String, "setbit", key);
    }
    Ok(())
}

/// `GETBIT` and `SETBIT`.
pub(crate) fn bit(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let field = Field { offset: offset(args[2], 1)?, width: 1, is_signed: false };
    let action = match args.get(3).copied().map(parse_integer) {
        None => Action::Get,
        Some(Some(bit @ 0..=1)) => Action::Set(bit, Overflow::Wrap),
        Some(_) => return Err(CommandError::new("ERR bit is not an integer or out of range")),
    };
    apply(ctx, &ctx.key(args[1])?, &[(field, action)])
}

/// `BITFIELD` and `BITFIELD_RO`.
pub(crate) fn bitfield(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (mut actions, mut overflow, mut left) = (Vec::new(), Overflow::Wrap, &args[2..]);
    while !left.is_empty() {
        left = match left {
            [word, mode, rest @ ..] if is(word, "OVERFLOW") => {
                overflow = match mode.to_ascii_uppercase().as_slice() {
                    b"WRAP" => Overflow::Wrap,
                    b"SAT" => Overflow::Saturate,
                    b"FAIL" => Overflow::Fail,
                    _ => return Err(CommandError::new("ERR Invalid OVERFLOW type specified")),
                };
                rest
            }
            [word, form, place, rest @ ..] if is(word, "GET") => {
                actions.push((field(form, place)?, Action::Get));
                rest
            }
            [word, form, place, number, rest @ ..] if is(word, "SET") || is(word, "INCRBY") => {
                let action = if is(word, "SET") { Action::Set } else { Action::Increment };
                actions.push((field(form, place)?, action(integer(number)?, overflow)));
                rest
            }
            _ => return Err(CommandError::SYNTAX),
        };
    }
    if is(args[0], "bitfield_ro") && actions.iter().any(|(_, action)| *action != Action::Get) {
        return Err(CommandError::new("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    ctx.reply.array(actions.len());
    apply(ctx, &ctx.key(args[1])?, &actions)
}

/// Parses `[start [end [BYTE|BIT]]]`. Returns the range, and its unit in bits.
fn range(args: &[&[u8]]) -> Result<(IndexRange, usize), CommandError> {
    let index = |at: usize, default| args.get(at).map_or(Ok(default), |it| integer(it));
    let unit = match args.get(2..).unwrap_or_default() {
        [] => 8,
        [unit] if is(unit, "BYTE") => 8,
        [unit] if is(unit, "BIT") => 1,
        _ => return Err(CommandError::SYNTAX),
    };
    Ok((IndexRange(index(0, 0)?, index(1, -1)?), unit))
}

const fn in_bits(range: Range<usize>, unit: usize) -> Range<usize> {
    range.start * unit..range.end * unit
}

pub(crate) fn bitcount(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    if args.len() == 3 {
        return Err(CommandError::SYNTAX);
    }
    let (range, unit) = range(&args[2..])?;
    let record = ctx.string(&ctx.key(args[1])?)?;
    let bitmap = bitmap(ctx, record.as_ref());
    ctx.reply.count(bitmap.count(in_bits(string::range(8 * bitmap.len() / unit, range), unit)));
    Ok(())
}

pub(crate) fn bitpos(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let bit = match integer(args[2])? {
        bit @ 0..=1 => bit == 1,
        _ => return Err(CommandError::new("ERR The bit argument must be 1 or 0.")),
    };
    let (range, unit) = range(&args[3..])?;
    let record = ctx.string(&ctx.key(args[1])?)?;
    let bitmap = bitmap(ctx, record.as_ref());
    let bits = in_bits(string::clamped(8 * bitmap.len() / unit, range), unit);
    // Zeros follow the string, unless the range has an end.
    let is_open = record.is_none() || (args.len() < 5 && !bits.is_empty());
    let behind = (!bit && is_open).then_some(bits.end);
    match bitmap.position(bit, bits).or(behind) {
        Some(position) => ctx.reply.count(position),
        None => ctx.reply.integer(-1),
    }
    Ok(())
}

pub(crate) fn bitop(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let operator: Option<Operator> = match args[1].to_ascii_uppercase().as_slice() {
        b"AND" => Some(|bytes, other| combine(bytes, other, |a, b| a & b)),
        b"OR" => Some(|bytes, other| combine(bytes, other, |a, b| a | b)),
        b"XOR" => Some(|bytes, other| combine(bytes, other, |a, b| a ^ b)),
        b"NOT" if args.len() == 4 => None,
        b"NOT" => {
            return Err(CommandError::new(
                "ERR BITOP NOT must be called with a single source key.",
            ));
        }
        _ => return Err(CommandError::SYNTAX),
    };
    let (key, mut longest) = (ctx.key(args[2])?, 0);
    for name in &args[3..] {
        let record = ctx.data.record(&ctx.key(name)?);
        longest = longest.max(record.map_or(0, |it| Bitmap::of(&it, ctx.data.now()).len()));
    }
    if (longest as u64).saturating_mul(args[3..].len() as u64) > MAX_COMBINED_BYTES {
        return Err(CommandError::new(
            "ERR BITOP would combine more than 4 GiB; use fewer keys at a time",
        ));
    }
    let mut bytes = ctx.read_string(&ctx.key(args[3])?, |_, it| it.unwrap_or_default().to_vec())?;
    if let Some(operator) = operator {
        for name in &args[4..] {
            ctx.read_string(&ctx.key(name)?, |_, it| operator(&mut bytes, it.unwrap_or_default()))?;
        }
    } else {
        invert(&mut bytes);
    }
    if !bytes.is_empty() {
        ctx.data.set(&key, string::value(&bytes, None))?;
        ctx.notify(Class::String, "set", &key);
    } else if ctx.remove(&key) {
        ctx.notify(Class::Generic, "del", &key);
    }
    ctx.reply.count(bytes.len());
    Ok(())
}
