//! Executes one command: checks it, calls its function, and records it in the report.

use std::time::Instant;

use lally_domain::{Key, OpKind, Version};

use crate::commands::general;
use crate::protocol::reply::CommandError;
use crate::pubsub::messages::Kind;
use crate::table::command::{Command, Run, check_arity};
use crate::table::flags::Flags;
use crate::table::permissions::check_access;
use crate::table::scope::{Crossing, Scope};

use super::context::{CommandResult, Context, refused};
use super::events::Class;
use super::monitor_lines;
use super::report::Written;
use super::watched::Watched;

/// How many bytes of an error reply are kept for the statistics.
const ERROR_BYTES: usize = 40;

/// The state that is kept between the start and the end of a command.
struct RunningCommand {
    /// The start time, if a script called the command.
    by_script: Option<Instant>,
    /// The keys that the command may write, and whether each is unchanged since the client read it.
    writes: Vec<(Key, bool)>,
}

impl<'a> Context<'a> {
    /// Executes a command and writes its reply, which may be an error.
    pub(crate) fn execute(&mut self, command: &Command, arguments: &[&[u8]]) -> CommandResult {
        let begun = self.reply.bytes.len();
        let call = self.begin_command(command, arguments);
        self.reply_did_not_fit = false;
        self.counts_reads = command.has(Flags::READS)
            || (command.has(Flags::READS_FIRST) && command.group == "string");
        // A command that fails has written nothing. Scripts decide that themselves.
        let can_be_undone = command.has(Flags::WRITES) && !command.is_scripting();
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
        // A script can also fail because the reply of one of its commands did not fit.
        self.reply_did_not_fit =
            !self.reply.reserve(0) || (self.reply_did_not_fit && result.is_err());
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

    fn check(&mut self, command: &Command, arguments: &[&[u8]]) -> CommandResult {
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
    pub(crate) fn execute_within(
        &mut self,
        scope: Scope<'a>,
        command: &Command,
        arguments: &[&[u8]],
    ) -> CommandResult {
        self.enter(command.name, scope).inspect_err(|error| self.reply.error(error))?;
        let result = self.execute(command, arguments);
        self.scope = None;
        result
    }

    /// Fails if a script calls a command that concerns all slots.
    fn check_called(&self, command: &Command) -> CommandResult {
        if command.concerns_all_keys() {
            self.cross(Crossing::Command(command.name))
        } else {
            Ok(())
        }
    }

    /// Records the keys that a command is about to read and write.
    fn begin_command(&mut self, command: &Command, arguments: &[&[u8]]) -> RunningCommand {
        let is_nested = std::mem::replace(&mut self.reporter.is_running, true);
        if is_nested && self.server.has_subscribers(Kind::Monitor) {
            self.data.publish(monitor_lines::message(self.data.now(), self.db, "lua", arguments));
        }
        let mut begun =
            RunningCommand { by_script: is_nested.then(Instant::now), writes: Vec::new() };
        let reads = self.reporter.tracks.reads && command.has(Flags::READS);
        let writes = self.reporter.tracks.writes && command.has(Flags::WRITES);
        if !(reads || writes) || command.is_scripting() {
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
                report
                    .writes
                    .entry(key.clone())
                    .or_insert(Written { node, times: timestamp..timestamp });
                let is_current = report.reads.get(&key) == Some(&state);
                begun.writes.push((key, is_current));
            }
        }
        begun
    }

    /// Finishes a command whose reply starts at offset `place`.
    fn end_command(
        &mut self,
        command: &Command,
        arguments: &[&[u8]],
        begun: RunningCommand,
        place: usize,
    ) {
        self.reporter.is_running = begun.by_script.is_some();
        for (key, is_current) in begun.writes {
            if let Some(Written { times, .. }) = self.reporter.report.writes.get_mut(&key) {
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
        // Count here, because the client's node does not see the commands that a script calls.
        if let Some(since) = begun.by_script
            && let Some(counts) =
                self.server.stats.commands.of(command.name, arguments.get(1).copied())
        {
            counts.record(since.elapsed(), self.error_at(place).as_deref(), true);
        }
    }

    /// Returns the start of the error text if the reply at offset `place` is an error.
    pub(crate) fn error_at(&self, place: usize) -> Option<String> {
        let text = self.reply.bytes.get(place..)?.strip_prefix(b"-")?.trim_ascii_end();
        Some(String::from_utf8_lossy(text.get(..ERROR_BYTES).unwrap_or(text)).into())
    }
}
