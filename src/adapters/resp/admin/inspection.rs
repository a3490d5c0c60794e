//! `COMMAND`, `SLOWLOG`, `LATENCY`, `ACL` and other commands that only report something.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]

use crate::execution::context::{CommandResult, integer, is};
use crate::protocol::glob::Glob;
use crate::protocol::reply::{CommandError, Reply};
use crate::server::clients::ClientInfo;
use crate::server::services::Services;
use crate::table::command::Command;
use crate::table::flags::Flags;
use crate::table::subcommands::unknown_subcommand;
use crate::table::table::{COMMANDS, FULL_NAMES};

pub(crate) fn command(args: &[&[u8]], reply: &mut Reply) -> CommandResult {
    let Some(subcommand) = args.get(1) else {
        reply.array(COMMANDS.len());
        for command in COMMANDS {
            push_command(reply, command);
        }
        return Ok(());
    };
    match (subcommand.to_ascii_uppercase().as_slice(), &args[2..]) {
        (b"COUNT", []) => reply.count(COMMANDS.len()),
        (b"LIST", options) => reply.strings(&command_names(options)?),
        (b"INFO", names) => {
            reply.array(if names.is_empty() { COMMANDS.len() } else { names.len() });
            if names.is_empty() {
                for command in COMMANDS {
                    push_command(reply, command);
                }
            }
            for name in names {
                match Command::find(name) {
                    Some(command) => push_command(reply, command),
                    None => reply.null_array(),
                }
            }
        }
        (b"DOCS", names) => {
            let is_wanted = |command: &&Command| {
                names.is_empty() || names.iter().any(|name| is(name, command.name))
            };
            let wanted: Vec<_> = COMMANDS.iter().filter(is_wanted).collect();
            reply.map(wanted.len());
            for command in wanted {
                reply.bulk(command.name);
                let facts = [("summary", command.summary), ("group", command.group)];
                reply.string_map(&facts.map(|(name, text)| (name, text.to_owned())));
            }
        }
        (b"GETKEYS", arguments @ [name, ..]) => {
            let command =
                Command::find(name).ok_or(CommandError::new("ERR Invalid command specified"))?;
            let keys = command.keys.of(arguments);
            if keys.is_empty() && command.keys.counted_at == 0 {
                return Err(CommandError::new("ERR The command has no key arguments"));
            }
            reply.strings(&keys);
        }
        _ => return Err(unknown_subcommand("command", subcommand)),
    }
    Ok(())
}

pub(crate) fn slow_log(services: &Services, args: &[&[u8]], reply: &mut Reply) -> CommandResult {
    let slow = services.metrics.slow_log.recent(false);
    match (args[1].to_ascii_uppercase().as_slice(), &args[2..]) {
        (b"LEN", []) => reply.count(slow.len()),
        (b"RESET", []) => {
            services.metrics.slow_log.clear();
            reply.ok();
        }
        (b"GET", count @ ([] | [_])) => {
            let count = count.first().map_or(Ok(10), |count| integer(count))?;
            let count = usize::try_from(count).unwrap_or(usize::MAX).min(slow.len());
            let now = jiff::Timestamp::now().as_second();
            reply.array(count);
            for request in slow.iter().take(count) {
                let (call, ago, took) = (request.call(), request.ago(), request.took());
                reply.array(6);
                reply.integer(request.id.cast_signed());
                reply.integer(now - ago.as_secs().cast_signed());
                reply.integer(i64::try_from(took.as_micros()).unwrap_or(i64::MAX));
                // Keys and values are never logged.
                reply.strings(&call.split('|').collect::<Vec<_>>());
                reply.bulk("");
                reply.bulk("");
            }
        }
        _ => return Err(unknown_subcommand("slowlog", args[1])),
    }
    Ok(())
}

pub(crate) fn latency(args: &[&[u8]], reply: &mut Reply) -> CommandResult {
    match args[1].to_ascii_uppercase().as_slice() {
        b"LATEST" | b"HISTORY" => reply.array(0),
        b"RESET" => reply.integer(0),
        b"HISTOGRAM" => reply.map(0),
        b"DOCTOR" => {
            reply.verbatim("See the slow requests: SLOWLOG GET, and lally's metrics.");
        }
        _ => return Err(unknown_subcommand("latency", args[1])),
    }
    Ok(())
}

pub(crate) fn acl(info: &ClientInfo, args: &[&[u8]], reply: &mut Reply) -> CommandResult {
    if !is(args[1], "WHOAMI") {
        return Err(CommandError::new(
            "ERR ACLs are not supported: tokens say what a client may do; see docs/security.md",
        ));
    }
    let user = info.texts.lock().user().to_owned();
    reply.bulk(user);
    Ok(())
}

pub(crate) fn last_save(services: &Services, reply: &mut Reply) {
    let unsynced = services.api.stats().log.unsynced_for.unwrap_or_default();
    reply.integer(jiff::Timestamp::now().as_second() - unsynced.as_secs().cast_signed());
}

pub(crate) fn module(args: &[&[u8]], reply: &mut Reply) -> CommandResult {
    if !is(args[1], "LIST") {
        return Err(CommandError::new("ERR 'module' is not supported: there are no modules"));
    }
    reply.array(0);
    Ok(())
}

pub(crate) fn role(reply: &mut Reply) {
    reply.array(3);
    reply.bulk("master");
    reply.integer(0);
    reply.array(0);
}

/// The reply to `COMMAND LIST` with these options.
fn command_names(options: &[&[u8]]) -> Result<Vec<&'static str>, CommandError> {
    let (mut pattern, mut category) = (Glob::new(b"*")?, None);
    match options {
        [] => {}
        [word, by, value] if is(word, "FILTERBY") => match by.to_ascii_uppercase().as_slice() {
            b"PATTERN" => pattern = Glob::new(&value.to_ascii_lowercase())?,
            b"ACLCAT" => category = Some(value),
            b"MODULE" => return Ok(Vec::new()),
            _ => return Err(CommandError::SYNTAX),
        },
        _ => return Err(CommandError::SYNTAX),
    }
    let wanted = FULL_NAMES.iter().filter(|(name, command)| {
        pattern.matches(name.as_bytes()) && category.is_none_or(|it| is(it, command.group))
    });
    Ok(wanted.map(|(name, _)| name.as_str()).collect())
}

/// A command as `COMMAND` describes it.
fn push_command(reply: &mut Reply, command: &Command) {
    let is_movable = command.has_movable_keys();
    let flags: Vec<_> = command.flag_names().chain(is_movable.then_some("movablekeys")).collect();
    let keys = command.keys;
    reply.array(10);
    reply.bulk(command.name);
    reply.integer(command.arity.into());
    reply.set(flags.len());
    for flag in &flags {
        reply.simple(flag);
    }
    reply.count(keys.first);
    reply.integer(i64::try_from(keys.last).unwrap_or_default());
    reply.count(if keys.first == 0 { 0 } else { keys.step });
    let kind = if command.has(Flags::WRITES) { "@write" } else { "@read" };
    reply.set(1);
    reply.simple(kind);
    reply.array(0);
    reply.array(0);
    reply.array(0);
}
