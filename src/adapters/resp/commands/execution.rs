//! Executes one command: its checks, its function, and what is reported of it.

use std::time::Instant;

use crate::adapters::resp::protocol::reply::CommandError;
use crate::adapters::resp::server::messages::Kind;
use crate::domain::{Key, OpKind, Version};

use super::command::{Command, Flags, Run, check_arity};
use super::context::{Context, Done, refused};
use super::events::Class;
use super::permissions::check_access;
use super::scope::{Crossing, Scope};
use super::watched::Watched;
use super::{general, monitor_lines};

/// So much of an error is enough for the statistics.
const ERROR_BYTES: usize = 40;

/// A command that has begun.
struct Begun {
    /// When it began, if a script has called it.
    by_script: Option<Instant>,
    /// The keys that it may write, and whether each is still as the client has read it.
    writes: Vec<(Key, bool)>,
}

impl<'a> Context<'a> {
    /// Carries out a command and writes its reply, which may be an error.
    pub(crate) fn execute(&mut self, command: &Command, arguments: &[&[u8]]) -> Done {
        let begun = self.reply.bytes.len();
        let call = self.begin_command(command, arguments);
        self.lacked_room = false;
        self.counts_reads = command.has(Flags::READS)
            || (command.has(Flags::READS_FIRST) && command.group == "string");
        // A command that fails has written nothing. Scripts decide that themselves.
        let can_be_undone = command.has(Flags::WRITES) && command.group != "scripting";
        if can_be_undone {
            self.data.begin();
        }
        let result = self.check(command, arguments).and_then(|()| match command.run {
            Run::Data(run) if call.by_script.is_some() => {
                self.check_called(command).and_then(|()| run(self, arguments))
            }
            Run::Data(run) => run(self, arguments),
            Run::Session(call) => general::run_session_call(self, call, arguments),
            Run::Refused(reason) => Err(refused(command.name, reason)),
        });
        // A script can also fail because one of its commands has lacked room.
        self.lacked_room = !self.reply.reserve(0) || (self.lacked_room && result.is_err());
        let fits = self.reply.refused.map_or(Ok(()), |no_room| Err(no_room.into()));
        let result = self.data.check_writes().map_err(CommandError::from).and(fits).and(result);
        if can_be_undone {
            self.data.end(result.is_ok());
        }
        if let Err(error) = &result {
            self.reply.truncate(begun);
            self.reply.error(error);
        }
        self.end_command(command, arguments, call, begun);
        result
    }

    fn check(&mut self, command: &Command, arguments: &[&[u8]]) -> Done {
        check_arity(command, arguments.len())?;
        check_access(self.access, command, arguments)?;
        if self.data.has_hooks() {
            for name in command.read_keys(arguments) {
                self.data.declare(OpKind::Get, &self.key(name)?)?;
            }
            if let Some(kind) = command.declared_write() {
                self.data.declare(kind, &self.key(arguments[1])?)?;
            }
        }
        if command.has(Flags::GROWS) {
            self.data.check_room()?;
        }
        Ok(())
    }

    /// Does what [`execute`](Self::execute) does, within a scope.
    pub(super) fn execute_within(
        &mut self,
        scope: Scope<'a>,
        command: &Command,
        arguments: &[&[u8]],
    ) -> Done {
        self.enter(command.name, scope).inspect_err(|error| self.reply.error(error))?;
        let result = self.execute(command, arguments);
        self.scope = None;
        result
    }

    /// Fails if a script calls a command that concerns all slots.
    fn check_called(&self, command: &Command) -> Done {
        if command.concerns_all_keys() {
            self.cross(Crossing::Command(command.name))
        } else {
            Ok(())
        }
    }

    /// Notes what a command is about to read and write.
    fn begin_command(&mut self, command: &Command, arguments: &[&[u8]]) -> Begun {
        let is_nested = std::mem::replace(&mut self.reporter.is_running, true);
        if is_nested && self.server.has_subscribers(Kind::Monitor) {
            self.data.publish(monitor_lines::message(self.data.now(), self.db, "lua", arguments));
        }
        let mut begun = Begun { by_script: is_nested.then(Instant::now), writes: Vec::new() };
        let reads = self.reporter.tracks.reads && command.has(Flags::READS);
        let writes = self.reporter.tracks.writes && command.has(Flags::WRITES);
        if !(reads || writes) || command.group == "scripting" {
            return begun;
        }
        for name in command.keys.of(arguments) {
            let Some(key) = self.key(name).ok().filter(|it| self.reporter.has_room_for(it)) else {
                continue;
            };
            // This also locks the key.
            let (state, report) = (Watched::of(self.data, &key), &mut self.reporter.report);
            if reads {
                report.reads.entry(key).or_insert(state);
            } else {
                let Version { timestamp, node } = self.data.next_version();
                report.writes.entry(key.clone()).or_insert((node, timestamp..timestamp));
                let is_current = report.reads.get(&key) == Some(&state);
                begun.writes.push((key, is_current));
            }
        }
        begun
    }

    /// Ends a command whose reply begins at this place.
    fn end_command(&mut self, command: &Command, arguments: &[&[u8]], begun: Begun, place: usize) {
        self.reporter.is_running = begun.by_script.is_some();
        for (key, is_current) in begun.writes {
            if let Some((_, times)) = self.reporter.report.writes.get_mut(&key) {
                times.end = self.data.next_version().timestamp;
            }
            if is_current {
                self.reporter.report.reads.insert(key.clone(), Watched::of(self.data, &key));
            }
        }
        if command.has(Flags::READS)
            && self.data.events().has(Class::Miss)
            && self.error_at(place).is_none()
        {
            for name in command.keys.of(arguments) {
                if let Some(key) = self.key(name).ok().filter(|it| self.data.key_type(it).is_none())
                {
                    self.notify(Class::Miss, "keymiss", &key);
                }
            }
        }
        // The node of the client does not learn what a script has called.
        if let Some(since) = begun.by_script
            && let Some(counts) =
                self.server.stats.commands.of(command.name, arguments.get(1).copied())
        {
            counts.record(since.elapsed(), self.error_at(place).as_deref(), true);
        }
    }

    /// The beginning of the reply at this place, if it is an error.
    pub(super) fn error_at(&self, place: usize) -> Option<String> {
        let text = self.reply.bytes.get(place..)?.strip_prefix(b"-")?.trim_ascii_end();
        Some(String::from_utf8_lossy(text.get(..ERROR_BYTES).unwrap_or(text)).into())
    }
}
