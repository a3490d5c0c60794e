//! Commands that go through all keys: `KEYS`, `SCAN`, `FLUSHDB` and others.

use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::adapters::resp::protocol::glob::Glob;
use crate::adapters::resp::protocol::reply::CommandError;
use crate::domain::{Cursor, Key, KeyPage};
use crate::ports::Listing;

use super::context::{Context, Done, is, positive};
use super::databases;
use super::strings::type_name;

/// The first keys of the present database with a prefix, in the order of a listing, from a place on.
fn keys_from(c: &mut Context<'_>, prefix: &[u8], from: Cursor, limit: usize) -> Vec<Key> {
    let prefix = [&databases::prefix(c.db), prefix].concat();
    let (mut listing, mut keys) = (Listing { prefix, from, limit }, Vec::new());
    loop {
        let page = c.data.list(c.db, &listing);
        keys.extend(page.keys);
        match page.next.filter(|_| keys.len() < limit) {
            Some(next) => listing.from = next,
            None => return keys,
        }
    }
}

pub(crate) fn keys(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (pattern, db) = (Glob::new(a[1])?, c.db);
    let keys = keys_from(c, pattern.prefix(), Cursor::default(), usize::MAX);
    let names = keys.iter().filter_map(|key| databases::name(db, key));
    c.reply.strings(&names.filter(|name| pattern.matches(name)).collect::<Vec<_>>());
    Ok(())
}

pub(crate) fn dbsize(c: &mut Context<'_>, _: &[&[u8]]) -> Done {
    let count = c.data.count_keys(c.db);
    c.reply.integer(count.cast_signed());
    Ok(())
}

pub(crate) fn randomkey(c: &mut Context<'_>, _: &[&[u8]]) -> Done {
    // The order of a listing is that of hashes, so the first keys behind a random place are random keys.
    let (db, mut random) = (c.db, rand::rng());
    let place = c.data.random_place(db, random.random());
    let mut keys = keys_from(c, b"", place, 2);
    if keys.is_empty() {
        keys = keys_from(c, b"", Cursor::default(), 2);
    }
    c.reply.optional(keys.choose(&mut random).and_then(|key| databases::name(db, key)));
    Ok(())
}

pub(crate) fn flush(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    match a.get(1..).unwrap_or_default() {
        [] => {}
        [mode] if is(mode, "ASYNC") || is(mode, "SYNC") => {}
        _ => return Err(CommandError::SYNTAX),
    }
    c.data.flush(Some(c.db).filter(|_| !is(a[0], "flushall")));
    c.reply.ok();
    Ok(())
}

/// The options of a scan: a pattern, how many, and other words.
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

    /// For all scans but `HSCAN`.
    pub(crate) fn refuse_novalues(&self) -> Done {
        if self.without_values {
            return Err(CommandError::new("ERR NOVALUES option can only be used in HSCAN"));
        }
        Ok(())
    }

    /// What everything begins with that matches.
    pub(crate) fn prefix(&self) -> &[u8] {
        self.pattern.as_ref().map(Glob::prefix).unwrap_or_default()
    }
}

pub(crate) fn scan(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let options = ScanOptions::parse(a[1], &a[2..])?;
    options.refuse_novalues()?;
    let db = c.db;
    let prefix = options.prefix();
    let prefix = [&databases::prefix(db), prefix].concat();
    let list = |from, limit| {
        let mut page = c.data.list(db, &Listing { prefix: prefix.clone(), from, limit });
        page.keys.retain(|key| {
            let has_type = |wanted: &String| type_name(c.data.key_type(key)) == wanted;
            databases::name(db, key).is_some_and(|name| options.matches(name))
                && options.key_type.as_ref().is_none_or(has_type)
        });
        page
    };
    let from = options.cursor.to_string().parse::<Cursor>();
    let page = from.map(|from| KeyPage::fill(from, options.count, list)).unwrap_or_default();
    let found: Vec<_> = page.keys.iter().filter_map(|key| databases::name(db, key)).collect();
    c.reply.array(2);
    c.reply.bulk(page.next.map_or("0".to_owned(), |next| next.to_string()));
    c.reply.strings(&found);
    Ok(())
}
