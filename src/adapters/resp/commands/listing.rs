//! Commands that go through all keys: `KEYS`, `SCAN`, `FLUSHDB` and others.

use lally_domain::{Cursor, Key, KeyPage};
use lally_ports::Listing;
use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::execution::context::{CommandResult, Context, is, positive};
use crate::execution::databases;
use crate::protocol::glob::Glob;
use crate::protocol::reply::CommandError;

use super::strings::strings::type_name;

/// Lists up to about `limit` keys with `prefix` in the selected database, starting at the cursor `from`.
fn keys_from(ctx: &mut Context<'_>, prefix: &[u8], from: Cursor, limit: usize) -> Vec<Key> {
    let prefix = [&databases::prefix(ctx.db), prefix].concat();
    let (mut listing, mut keys) = (Listing { prefix, from, limit }, Vec::new());
    loop {
        let page = ctx.data.list(ctx.db, &listing);
        keys.extend(page.keys);
        match page.next.filter(|_| keys.len() < limit) {
            Some(next) => listing.from = next,
            None => return keys,
        }
    }
}

pub(crate) fn keys(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (pattern, db) = (Glob::new(args[1])?, ctx.db);
    let keys = keys_from(ctx, pattern.prefix(), Cursor::default(), usize::MAX);
    let names = keys.iter().filter_map(|key| databases::name(db, key));
    ctx.reply.strings(&names.filter(|name| pattern.matches(name)).collect::<Vec<_>>());
    Ok(())
}

pub(crate) fn dbsize(ctx: &mut Context<'_>, _: &[&[u8]]) -> CommandResult {
    let count = ctx.data.count_keys(ctx.db);
    ctx.reply.integer(count.cast_signed());
    Ok(())
}

pub(crate) fn randomkey(ctx: &mut Context<'_>, _: &[&[u8]]) -> CommandResult {
    // Keys are listed in hash order, so the first keys after a random cursor are random keys.
    let (db, mut random) = (ctx.db, rand::rng());
    let place = ctx.data.random_place(db, random.random());
    let mut keys = keys_from(ctx, b"", place, 2);
    if keys.is_empty() {
        keys = keys_from(ctx, b"", Cursor::default(), 2);
    }
    ctx.reply.optional(keys.choose(&mut random).and_then(|key| databases::name(db, key)));
    Ok(())
}

pub(crate) fn flush(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    match args.get(1..).unwrap_or_default() {
        [] => {}
        [mode] if is(mode, "ASYNC") || is(mode, "SYNC") => {}
        _ => return Err(CommandError::SYNTAX),
    }
    ctx.data.flush(Some(ctx.db).filter(|_| !is(args[0], "flushall")));
    ctx.reply.ok();
    Ok(())
}

/// The cursor and options of a scan: `MATCH`, `COUNT`, `TYPE` and `NOVALUES`.
pub(crate) struct ScanOptions {
    pub(crate) cursor: u64,
    pattern: Option<Glob>,
    pub(crate) count: usize,
    pub(crate) key_type: Option<String>,
    pub(crate) without_values: bool,
}

impl ScanOptions {
    pub(crate) fn parse(cursor: &[u8], options: &[&[u8]]) -> Result<Self, CommandError> {
        let cursor = std::str::from_utf8(cursor).ok().and_then(|cursor| cursor.parse().ok());
        let cursor = cursor.ok_or(CommandError::new("ERR invalid cursor"))?;
        let (pattern, key_type) = (None, None);
        let mut parsed = Self { cursor, pattern, count: 10, key_type, without_values: false };
        let mut options = options.iter();
        while let Some(option) = options.next() {
            if is(option, "NOVALUES") {
                parsed.without_values = true;
                continue;
            }
            let value = options.next().ok_or(CommandError::SYNTAX)?;
            if is(option, "MATCH") {
                parsed.pattern = Some(Glob::new(value)?);
            } else if is(option, "COUNT") {
                parsed.count = positive(value).map_err(|_| CommandError::NOT_AN_INTEGER)?;
                if parsed.count == 0 {
                    return Err(CommandError::SYNTAX);
                }
            } else if is(option, "TYPE") {
                parsed.key_type = Some(String::from_utf8_lossy(value).to_lowercase());
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        Ok(parsed)
    }

    pub(crate) fn matches(&self, text: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| pattern.matches(text))
    }

    /// Fails if `NOVALUES` was given. Only `HSCAN` supports it.
    pub(crate) fn refuse_novalues(&self) -> CommandResult {
        if self.without_values {
            return Err(CommandError::new("ERR NOVALUES option can only be used in HSCAN"));
        }
        Ok(())
    }

    /// The literal prefix of the `MATCH` pattern. Every match starts with it.
    pub(crate) fn prefix(&self) -> &[u8] {
        self.pattern.as_ref().map(Glob::prefix).unwrap_or_default()
    }
}

pub(crate) fn scan(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let options = ScanOptions::parse(args[1], &args[2..])?;
    options.refuse_novalues()?;
    let db = ctx.db;
    let prefix = options.prefix();
    let prefix = [&databases::prefix(db), prefix].concat();
    let list = |from, limit| {
        let mut page = ctx.data.list(db, &Listing { prefix: prefix.clone(), from, limit });
        page.keys.retain(|key| {
            let has_type = |wanted: &String| type_name(ctx.data.key_type(key)) == wanted;
            databases::name(db, key).is_some_and(|name| options.matches(name))
                && options.key_type.as_ref().is_none_or(has_type)
        });
        page
    };
    let from = options.cursor.to_string().parse::<Cursor>();
    let page = from.map(|from| KeyPage::fill(from, options.count, list)).unwrap_or_default();
    let found: Vec<_> = page.keys.iter().filter_map(|key| databases::name(db, key)).collect();
    ctx.reply.array(2);
    ctx.reply.bulk(page.next.map_or("0".to_owned(), |next| next.to_string()));
    ctx.reply.strings(&found);
    Ok(())
}
