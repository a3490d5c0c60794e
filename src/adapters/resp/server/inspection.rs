//! `COMMAND`, `SLOWLOG`, `LATENCY` and `ACL`.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]

use crate::adapters::resp::commands::command::{Command, Flags};
use crate::adapters::resp::commands::context::{Done, integer, is};
use crate::adapters::resp::commands::subcommands::unknown_subcommand;
use crate::adapters::resp::commands::table::{COMMANDS, FULL_NAMES};
use crate::adapters::resp::protocol::glob::Glob;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};

use super::session::Session;
use super::session_calls::push_pairs;

/// Commands in which a word, and not a number, says where keys are.
const KEYS_BY_WORD: [&str; 6] =
    ["xread", "xreadgroup", "sort", "sort_ro", "georadius", "georadiusbymember"];

impl Session {
    pub(super) fn command(&mut self, a: &[&[u8]]) -> Done {
        let Some(subcommand) = a.get(1) else {
            self.reply.array(COMMANDS.len());
            for command in COMMANDS {
                push_command(&mut self.reply, command);
            }
            return Ok(());
        };
        match (subcommand.to_ascii_uppercase().as_slice(), &a[2..]) {
            (b"COUNT", []) => self.reply.count(COMMANDS.len()),
            (b"LIST", options) => self.reply.strings(&command_names(options)?),
            (b"INFO", names) => {
                self.reply.array(if names.is_empty() { COMMANDS.len() } else { names.len() });
                if names.is_empty() {
                    for command in COMMANDS {
                        push_command(&mut self.reply, command);
                    }
                }
                for name in names {
                    match Command::find(name) {
                        Some(command) => push_command(&mut self.reply, command),
                        None => self.reply.null_array(),
                    }
                }
            }
            (b"DOCS", names) => {
                let is_wanted = |command: &&Command| {
                    names.is_empty() || names.iter().any(|name| is(name, command.name))
                };
                let wanted: Vec<_> = COMMANDS.iter().filter(is_wanted).collect();
                self.reply.map(wanted.len());
                for command in wanted {
                    self.reply.bulk(command.name);
                    let facts = [("summary", command.summary), ("group", command.group)];
                    push_pairs(&mut self.reply, &facts.map(|(name, text)| (name, text.to_owned())));
                }
            }
            (b"GETKEYS", arguments @ [name, ..]) => {
                let command = Command::find(name)
                    .ok_or(CommandError::new("ERR Invalid command specified"))?;
                let keys = command.keys.of(arguments);
                if keys.is_empty() && command.keys.counted_at == 0 {
                    return Err(CommandError::new("ERR The command has no key arguments"));
                }
                self.reply.strings(&keys);
            }
            _ => return Err(unknown_subcommand("command", subcommand)),
        }
        Ok(())
    }

    pub(super) fn slow_log(&mut self, a: &[&[u8]]) -> Done {
        let slow = self.services.metrics.slow_log.recent(false);
        match (a[1].to_ascii_uppercase().as_slice(), &a[2..]) {
            (b"LEN", []) => self.reply.count(slow.len()),
            (b"RESET", []) => {
                self.services.metrics.slow_log.clear();
                self.reply.ok();
            }
            (b"GET", count @ ([] | [_])) => {
                let count = count.first().map_or(Ok(10), |count| integer(count))?;
                let count = usize::try_from(count).unwrap_or(usize::MAX).min(slow.len());
                let now = jiff::Timestamp::now().as_second();
                self.reply.array(count);
                for request in slow.iter().take(count) {
                    let (call, ago, took) = request.summary();
                    self.reply.array(6);
                    self.reply.integer(request.id.cast_signed());
                    self.reply.integer(now - ago.as_secs().cast_signed());
                    self.reply.integer(i64::try_from(took.as_micros()).unwrap_or(i64::MAX));
                    // Keys and values are never logged.
                    self.reply.strings(&call.split('|').collect::<Vec<_>>());
                    self.reply.bulk("");
                    self.reply.bulk("");
                }
            }
            _ => return Err(unknown_subcommand("slowlog", a[1])),
        }
        Ok(())
    }

    pub(super) fn latency(&mut self, a: &[&[u8]]) -> Done {
        match a[1].to_ascii_uppercase().as_slice() {
            b"LATEST" | b"HISTORY" => self.reply.array(0),
            b"RESET" => self.reply.integer(0),
            b"HISTOGRAM" => self.reply.map(0),
            b"DOCTOR" => {
                self.reply.verbatim("See the slow requests: SLOWLOG GET, and lally's metrics.");
            }
            _ => return Err(unknown_subcommand("latency", a[1])),
        }
        Ok(())
    }

    pub(super) fn acl(&mut self, a: &[&[u8]]) -> Done {
        if !is(a[1], "WHOAMI") {
            return Err(CommandError::new(
                "ERR ACLs are not supported: tokens say what a client may do; see docs/security.md",
            ));
        }
        let user = self.info.texts.lock().user().to_owned();
        self.reply.bulk(user);
        Ok(())
    }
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
    let is_movable = command.keys.counted_at > 0 || KEYS_BY_WORD.contains(&command.name);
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
