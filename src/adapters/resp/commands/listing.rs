//! Commands that go through all keys: `KEYS`, `SCAN`, `FLUSHDB` and others.

use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::adapters::resp::protocol::glob::Glob;
use crate::adapters::resp::protocol::reply::CommandError;
use crate::domain::{Cursor, KeyPage};
use crate::ports::Listing;

use super::context::{Context, Done, is, positive};
use super::databases;
use super::strings::type_name;

/// How many keys are listed at a time when all are wanted.
const PAGE: usize = 10_000;

/// All keys of the present database with this prefix, page by page, until `visit` has enough.
fn visit_keys(c: &mut Context<'_>, prefix: &[u8], mut visit: impl FnMut(&[u8]) -> bool) {
    let db = c.db;
    let prefix = [&databases::prefix(db), prefix].concat();
    let mut from = Some(Cursor::default());
    while let Some(next) = from {
        let listing = Listing { prefix: prefix.clone(), from: next, limit: PAGE };
        let page = c.data.list(&listing);
        for key in &page.keys {
            if databases::name(db, key).is_some_and(&mut visit) {
                return;
            }
        }
        from = page.next;
    }
}

pub(crate) fn keys(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (pattern, mut found) = (Glob::new(a[1])?, Vec::new());
    visit_keys(c, pattern.prefix(), |name| {
        if pattern.matches(name) {
            found.push(name.to_vec());
        }
        false
    });
    c.reply.strings(&found);
    Ok(())
}

pub(crate) fn dbsize(c: &mut Context<'_>, _: &[&[u8]]) -> Done {
    let mut count = 0;
    visit_keys(c, b"", |_| {
        count += 1;
        false
    });
    c.reply.integer(count);
    Ok(())
}

pub(crate) fn randomkey(c: &mut Context<'_>, _: &[&[u8]]) -> Done {
    // The order of a listing is that of hashes, so the first key behind a random place is a random key.
    let (db, random) = (c.db, rand::rng().random_range(0..1_u64 << 48));
    let start = random.to_string().parse().unwrap_or_default();
    let prefix = databases::prefix(db);
    let mut found = None;
    for first in [start, Cursor::default()] {
        let mut from = Some(first);
        while let Some(next) = from.filter(|_| found.is_none()) {
            let listing = Listing { prefix: prefix.clone(), from: next, limit: 16 };
            let page = c.data.list(&listing);
            let names: Vec<_> =
                page.keys.iter().filter_map(|key| databases::name(db, key)).collect();
            found = names.choose(&mut rand::rng()).map(|name| name.to_vec());
            from = page.next;
        }
    }
    c.reply.optional(found);
    Ok(())
}

pub(crate) fn flush(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    match a.get(1..).unwrap_or_default() {
        [] => {}
        [mode] if is(mode, "ASYNC") || is(mode, "SYNC") => {}
        _ => return Err(CommandError::SYNTAX),
    }
    let is_all = is(a[0], "flushall");
    let prefix = if is_all { Vec::new() } else { databases::prefix(c.db) };
    let (mut keys, mut from) = (Vec::new(), Some(Cursor::default()));
    while let Some(next) = from {
        let page = c.data.list(&Listing { prefix: prefix.clone(), from: next, limit: PAGE });
        keys.extend(page.keys);
        from = page.next;
    }
    for key in keys.iter().filter(|key| is_all || databases::name(c.db, key).is_some()) {
        c.data.remove(key);
    }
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

    /// What everything begins with that matches.
    pub(crate) fn prefix(&self) -> &[u8] {
        self.pattern.as_ref().map(Glob::prefix).unwrap_or_default()
    }
}

pub(crate) fn scan(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let options = ScanOptions::parse(a[1], &a[2..])?;
    let db = c.db;
    let prefix = options.prefix();
    let prefix = [&databases::prefix(db), prefix].concat();
    let list = |from, limit| {
        let mut page = c.data.list(&Listing { prefix: prefix.clone(), from, limit });
        page.keys.retain(|key| {
            let has_type = |wanted: &String| type_name(c.data.key_type(key)) == wanted;
            databases::name(db, key).is_some_and(|name| options.matches(name))
                && options.key_type.as_ref().is_none_or(has_type)
        });
        page
    };
    let from = options.cursor.to_string().parse::<Cursor>();
    let page = from.map(|from| KeyPage::fill(from, options.count, list)).unwrap_or_default();
    let names = page.keys.iter().filter_map(|key| databases::name(db, key));
    let found: Vec<_> = names.map(<[u8]>::to_vec).collect();
    c.reply.array(2);
    c.reply.bulk(page.next.map_or("0".to_owned(), |next| next.to_string()));
    c.reply.strings(&found);
    Ok(())
}
