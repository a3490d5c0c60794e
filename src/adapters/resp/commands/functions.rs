//! `FUNCTION`, `FCALL` and `FCALL_RO`. [`library`](crate::scripts::library) says how functions are stored.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use lally_domain::InternalKey;
use lally_domain::types::string;
use lally_formats::rdb::writer::libraries_payload;

use crate::execution::context::{CommandResult, Context, is};
use crate::protocol::glob::Glob;
use crate::protocol::numbers::parse_integer;
use crate::protocol::reply::{CommandError, Reply};
use crate::scripts::calls::ScriptCall;
use crate::scripts::library::{Catalog, Library};
use crate::table::subcommands::{push_help, wrong_options};

use super::restore::open_payload;
use super::scripting::key_count;

/// How long all libraries may be together, in bytes. They are never evicted.
const MAX_BYTES: usize = 32 << 20;

const TOO_LARGE: CommandError =
    CommandError::new("OOM the libraries exceed 32 MiB; remove some with FUNCTION DELETE");

/// `FCALL` and `FCALL_RO`.
pub(crate) fn fcall(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (catalog, name) = (catalog(ctx), String::from_utf8_lossy(args[1]).to_ascii_lowercase());
    let found = catalog.by_function.get(&name).and_then(|it| Some((it, it.functions.get(&name)?)));
    let (library, function) = found.ok_or(CommandError::new("ERR Function not found"))?;
    let count =
        parse_integer(args[2]).ok_or(CommandError::new("ERR Bad number of keys provided"))?;
    let (keys, arguments) = args[3..].split_at(key_count(count, &args[3..])?);
    let is_read_only = function.flags.iter().any(|flag| flag == "no-writes");
    if is(args[0], "fcall_ro") && !is_read_only {
        return Err(CommandError::new(
            "ERR Can not execute a script with write flag using *_ro command.",
        ));
    }
    let call =
        ScriptCall { name: &function.name, is_function: true, keys, arguments, is_read_only };
    let server = ctx.server;
    server.scripts.run_function(ctx, &call, &catalog, library)
}

pub(crate) fn function(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    ctx.data.begin();
    let result = run_subcommand(ctx, args[1], &args[2..]);
    ctx.data.end(result.is_ok() && ctx.reply.reserve(0));
    result
}

fn run_subcommand(ctx: &mut Context<'_>, name: &[u8], args: &[&[u8]]) -> CommandResult {
    match (name.to_ascii_uppercase().as_slice(), args) {
        (b"LOAD", [options @ .., code]) => load(ctx, options, code)?,
        (b"LIST", options) => list(ctx, options)?,
        (b"RESTORE", [dump]) => restore(ctx, dump, b"APPEND")?,
        (b"RESTORE", [dump, policy]) => restore(ctx, dump, policy)?,
        (b"DUMP", []) => {
            let codes = catalog(ctx).codes();
            ctx.reply.bulk(libraries_payload(&codes));
        }
        (b"DELETE", [library]) => {
            let field = InternalKey::Functions.key().with_member(library)?;
            ctx.data.get(&field).ok_or(CommandError::new("ERR Library not found"))?;
            ctx.data.remove(&field);
            ctx.reply.ok();
        }
        (b"FLUSH", [mode]) if !is(mode, "SYNC") && !is(mode, "ASYNC") => {
            return Err(CommandError::new("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
        }
        (b"FLUSH", [] | [_]) => {
            flush(ctx)?;
            ctx.reply.ok();
        }
        (b"STATS", []) => stats(ctx),
        (b"KILL", []) => {
            return Err(CommandError::new("NOTBUSY No scripts in execution right now."));
        }
        (b"HELP", []) => push_help(&mut ctx.reply, "function"),
        _ => return Err(wrong_options("function", name)),
    }
    Ok(())
}

fn catalog(ctx: &mut Context<'_>) -> Arc<Catalog> {
    ctx.server.scripts.catalog.read(ctx.data)
}

/// Removes the libraries one by one. A tombstone of the key would also remove those of a cluster that this node joins later.
fn flush(ctx: &mut Context<'_>) -> CommandResult {
    for name in catalog(ctx).libraries.keys() {
        ctx.data.remove(&InternalKey::Functions.key().with_member(name)?);
    }
    Ok(())
}

fn load(ctx: &mut Context<'_>, options: &[&[u8]], code: &[u8]) -> CommandResult {
    if let Some(unknown) = options.iter().find(|option| !is(option, "REPLACE")) {
        let unknown = String::from_utf8_lossy(unknown);
        return Err(format!("ERR Unknown option given: {unknown:.128}").into());
    }
    let name = Library::name_in(code)?;
    if options.is_empty() && catalog(ctx).libraries.contains_key(&name) {
        return Err(format!("ERR Library '{name}' already exists").into());
    }
    ctx.reply.bulk(&name);
    store(ctx, &[(name, code.to_vec())].into())
}

fn restore(ctx: &mut Context<'_>, dump: &[u8], policy: &[u8]) -> CommandResult {
    if is(policy, "FLUSH") {
        flush(ctx)?;
    } else if !is(policy, "APPEND") && !is(policy, "REPLACE") {
        return Err(CommandError::new(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
        ));
    }
    let (mut payload, mut codes, old) = (open_payload(dump)?, BTreeMap::new(), catalog(ctx));
    while let Some(code) = payload.library()? {
        let name = Library::name_in(&code)?;
        if is(policy, "APPEND") && old.libraries.contains_key(&name) {
            return Err(format!("ERR Library {name} already exists").into());
        }
        codes.insert(name, code);
    }
    ctx.reply.ok();
    store(ctx, &codes)
}

/// Adds or replaces the libraries with these names.
fn store(ctx: &mut Context<'_>, codes: &BTreeMap<String, Vec<u8>>) -> CommandResult {
    let (server, old) = (ctx.server, catalog(ctx));
    let (mut added, mut bytes) = (HashSet::new(), 0);
    for (name, code) in codes {
        ctx.data.check_room()?;
        let library = server.scripts.register(ctx, name, code)?;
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
        ctx.data
            .set(&InternalKey::Functions.key().with_member(name)?, string::value(&value, None))?;
    }
    if catalog(ctx).bytes() > MAX_BYTES { Err(TOO_LARGE) } else { Ok(()) }
}

fn list(ctx: &mut Context<'_>, options: &[&[u8]]) -> CommandResult {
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
    let catalog = catalog(ctx);
    let mut libraries: Vec<_> = catalog.libraries.values().collect();
    if let Some(pattern) = pattern {
        libraries.retain(|library| pattern.matches(library.name.to_ascii_lowercase().as_bytes()));
    }
    ctx.reply.array(libraries.len());
    for library in libraries {
        push_library(&mut ctx.reply, library, with_code.then(|| catalog.code(library)));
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

fn stats(ctx: &mut Context<'_>) {
    let catalog = catalog(ctx);
    ctx.reply.map(2);
    // This command waits for scripts, so it never sees one.
    ctx.reply.bulk("running_script");
    ctx.reply.null();
    ctx.reply.bulk("engines");
    ctx.reply.map(1);
    ctx.reply.bulk("LUA");
    ctx.reply.map(2);
    ctx.reply.bulk("libraries_count");
    ctx.reply.count(catalog.libraries.len());
    ctx.reply.bulk("functions_count");
    ctx.reply.count(catalog.by_function.len());
}
