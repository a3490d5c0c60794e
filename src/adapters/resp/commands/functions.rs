//! `FUNCTION`, `FCALL` and `FCALL_RO`. [`library`](crate::adapters::resp::scripts::library) says how functions are stored.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use crate::adapters::resp::protocol::glob::Glob;
use crate::adapters::resp::protocol::numbers::parse_integer;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::adapters::resp::scripts::calls::Call;
use crate::adapters::resp::scripts::library::{Catalog, Library};
use crate::adapters::transfer::rdb::writer::libraries_payload;
use crate::domain::InternalKey;
use crate::domain::data::string;

use super::context::{Context, Done, is};
use super::restore::open_payload;
use super::scripting::key_count;
use super::subcommands::{push_help, wrong_options};

/// How long all libraries may be together, in bytes. They are never evicted.
const MAX_BYTES: usize = 32 << 20;

const TOO_LARGE: CommandError =
    CommandError::new("OOM the libraries exceed 32 MiB; remove some with FUNCTION DELETE");

/// `FCALL` and `FCALL_RO`.
pub(crate) fn fcall(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (catalog, name) = (catalog(c), String::from_utf8_lossy(a[1]).to_ascii_lowercase());
    let found = catalog.by_function.get(&name).and_then(|it| Some((it, it.functions.get(&name)?)));
    let (library, function) = found.ok_or(CommandError::new("ERR Function not found"))?;
    let count = parse_integer(a[2]).ok_or(CommandError::new("ERR Bad number of keys provided"))?;
    let (keys, arguments) = a[3..].split_at(key_count(count, &a[3..])?);
    let is_read_only = function.flags.iter().any(|flag| flag == "no-writes");
    if is(a[0], "fcall_ro") && !is_read_only {
        return Err(CommandError::new(
            "ERR Can not execute a script with write flag using *_ro command.",
        ));
    }
    let call = Call { name: &function.name, is_function: true, keys, arguments, is_read_only };
    let server = c.server;
    server.scripts.run_function(c, &call, &catalog, library)
}

pub(crate) fn function(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    c.data.begin();
    let result = run_subcommand(c, a[1], &a[2..]);
    c.data.end(result.is_ok() && c.reply.reserve(0));
    result
}

fn run_subcommand(c: &mut Context<'_>, name: &[u8], a: &[&[u8]]) -> Done {
    match (name.to_ascii_uppercase().as_slice(), a) {
        (b"LOAD", [options @ .., code]) => load(c, options, code)?,
        (b"LIST", options) => list(c, options)?,
        (b"RESTORE", [dump]) => restore(c, dump, b"APPEND")?,
        (b"RESTORE", [dump, policy]) => restore(c, dump, policy)?,
        (b"DUMP", []) => {
            let codes = catalog(c).codes();
            c.reply.bulk(libraries_payload(&codes));
        }
        (b"DELETE", [library]) => {
            let field = InternalKey::Functions.key().with_member(library)?;
            c.data.get(&field).ok_or(CommandError::new("ERR Library not found"))?;
            c.data.remove(&field);
            c.reply.ok();
        }
        (b"FLUSH", [mode]) if !is(mode, "SYNC") && !is(mode, "ASYNC") => {
            return Err(CommandError::new("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
        }
        (b"FLUSH", [] | [_]) => {
            flush(c)?;
            c.reply.ok();
        }
        (b"STATS", []) => stats(c),
        (b"KILL", []) => {
            return Err(CommandError::new("NOTBUSY No scripts in execution right now."));
        }
        (b"HELP", []) => push_help(&mut c.reply, "function"),
        _ => return Err(wrong_options("function", name)),
    }
    Ok(())
}

fn catalog(c: &mut Context<'_>) -> Arc<Catalog> {
    c.server.scripts.catalog.read(c.data)
}

/// Removes the libraries one by one. A tombstone of the key would also remove those of a cluster that this node joins later.
fn flush(c: &mut Context<'_>) -> Done {
    for name in catalog(c).libraries.keys() {
        c.data.remove(&InternalKey::Functions.key().with_member(name)?);
    }
    Ok(())
}

fn load(c: &mut Context<'_>, options: &[&[u8]], code: &[u8]) -> Done {
    if let Some(unknown) = options.iter().find(|option| !is(option, "REPLACE")) {
        let unknown = String::from_utf8_lossy(unknown);
        return Err(format!("ERR Unknown option given: {unknown:.128}").into());
    }
    let name = Library::name_in(code)?;
    if options.is_empty() && catalog(c).libraries.contains_key(&name) {
        return Err(format!("ERR Library '{name}' already exists").into());
    }
    c.reply.bulk(&name);
    store(c, &[(name, code.to_vec())].into())
}

fn restore(c: &mut Context<'_>, dump: &[u8], policy: &[u8]) -> Done {
    if is(policy, "FLUSH") {
        flush(c)?;
    } else if !is(policy, "APPEND") && !is(policy, "REPLACE") {
        return Err(CommandError::new(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
        ));
    }
    let (mut payload, mut codes, old) = (open_payload(dump)?, BTreeMap::new(), catalog(c));
    while let Some(code) = payload.library()? {
        let name = Library::name_in(&code)?;
        if is(policy, "APPEND") && old.libraries.contains_key(&name) {
            return Err(format!("ERR Library {name} already exists").into());
        }
        codes.insert(name, code);
    }
    c.reply.ok();
    store(c, &codes)
}

/// Adds or replaces the libraries with these names.
fn store(c: &mut Context<'_>, codes: &BTreeMap<String, Vec<u8>>) -> Done {
    let (server, old) = (c.server, catalog(c));
    let (mut added, mut bytes) = (HashSet::new(), 0);
    for (name, code) in codes {
        c.data.check_room()?;
        let library = server.scripts.register(c, name, code)?;
        for (key, function) in &library.functions {
            let is_taken = old.by_function.get(key).is_some_and(|it| !codes.contains_key(&it.name));
            if is_taken || !added.insert(key.clone()) {
                return Err(format!("ERR Function {:.128} already exists", function.name).into());
            }
        }
        let value = library.encode(code);
        bytes += value.len();
        if bytes > MAX_BYTES {
            return Err(TOO_LARGE);
        }
        c.data
            .set(&InternalKey::Functions.key().with_member(name)?, string::value(&value, None))?;
    }
    if catalog(c).bytes() > MAX_BYTES { Err(TOO_LARGE) } else { Ok(()) }
}

fn list(c: &mut Context<'_>, options: &[&[u8]]) -> Done {
    let (mut with_code, mut pattern, mut options) = (false, None, options.iter());
    while let Some(option) = options.next() {
        if is(option, "WITHCODE") && !with_code {
            with_code = true;
        } else if is(option, "LIBRARYNAME") && pattern.is_none() {
            let missing = CommandError::new("ERR library name argument was not given");
            pattern = Some(Glob::new(&options.next().ok_or(missing)?.to_ascii_lowercase())?);
        } else {
            let option = String::from_utf8_lossy(option);
            return Err(format!("ERR Unknown argument {option:.128}").into());
        }
    }
    let catalog = catalog(c);
    let mut libraries: Vec<_> = catalog.libraries.values().collect();
    if let Some(pattern) = pattern {
        libraries.retain(|library| pattern.matches(library.name.to_ascii_lowercase().as_bytes()));
    }
    c.reply.array(libraries.len());
    for library in libraries {
        push_library(&mut c.reply, library, with_code.then(|| catalog.code(library)));
    }
    Ok(())
}

fn push_library(reply: &mut Reply, library: &Library, code: Option<Vec<u8>>) {
    reply.map(3 + usize::from(code.is_some()));
    for text in ["library_name", &library.name, "engine", "LUA", "functions"] {
        reply.bulk(text);
    }
    reply.array(library.functions.len());
    for function in library.functions.values() {
        reply.map(3);
        for text in ["name", &function.name, "description"] {
            reply.bulk(text);
        }
        reply.optional(function.description.as_ref());
        reply.bulk("flags");
        reply.set(function.flags.len());
        function.flags.iter().for_each(|flag| reply.simple(flag));
    }
    if let Some(code) = code {
        reply.bulk("library_code");
        reply.bulk(code);
    }
}

fn stats(c: &mut Context<'_>) {
    let catalog = catalog(c);
    c.reply.map(2);
    // This command waits for scripts, so it never sees one.
    c.reply.bulk("running_script");
    c.reply.null();
    c.reply.bulk("engines");
    c.reply.map(1);
    c.reply.bulk("LUA");
    c.reply.map(2);
    c.reply.bulk("libraries_count");
    c.reply.count(catalog.libraries.len());
    c.reply.bulk("functions_count");
    c.reply.count(catalog.by_function.len());
}
