//! Runs the rounds of a [`Split`], and writes the replies.

use std::ops::Range;
use std::sync::Arc;

use futures_util::future::join_all;

use crate::adapters::clients::reply_budget::UNCOUNTED_BYTES;
use crate::adapters::resp::commands::batch::{Batch, LATER, outcome_of};
use crate::adapters::resp::commands::command::{Command, Flags};
use crate::adapters::resp::commands::report::{Refusals, Report};
use crate::adapters::resp::commands::scope::Scope;
use crate::adapters::resp::protocol::replies::Replies;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::adapters::resp::protocol::texts::{SCRIPT_RUN, encode_texts};
use crate::adapters::resp::scripts::engine::sha1;
use crate::domain::slot;

use super::session::Session;
use super::split::Split;

/// How often a batch is divided again because the layout has changed.
pub(super) const MAX_RETRIES: usize = 16;

/// How many new scripts of one batch are sent ahead.
const MAX_NEW_SCRIPTS: usize = 16;

impl Session {
    /// Runs some or all commands of a batch at their shards, and writes their replies. Returns what [`Batch::take_replies`] does.
    /// If commands are left, the next call must be for those.
    pub(super) async fn run_split(
        &mut self,
        batch: &Batch,
        refusals: Refusals,
    ) -> (Report, Vec<u8>) {
        let (mut report, mut outcomes) = (Report::default(), Vec::new());
        let alone = match batch
            .commands
            .first()
            .map(|(it, range)| (*it, range, batch.scope_of(it, range)))
        {
            Some((command, range, Scope::Listing)) => Some(self.list(batch, command, range).await),
            Some((command, range, Scope::Divisible(keys)))
                if command.has(Flags::BLOCKS) && batch.commands.len() == 1 =>
            {
                Some(self.pop_first(batch, command, range, &keys, &mut report).await)
            }
            _ => {
                self.run_steps(batch, refusals, &mut report, &mut outcomes).await;
                None
            }
        };
        if let Some(result) = alone {
            self.note_result(result, &mut report, &mut outcomes);
        }
        outcomes.resize(batch.commands.len(), LATER);
        (report, outcomes)
    }

    async fn run_steps(
        &mut self,
        batch: &Batch,
        refusals: Refusals,
        report: &mut Report,
        outcomes: &mut Vec<u8>,
    ) {
        let new = || Box::new(Split::new(batch, refusals, &self.services.api.layout()));
        let mut split = self.split.take().unwrap_or_else(new);
        if batch.watched.is_some() {
            self.reply.array(batch.commands.len());
        }
        while !split.steps.is_empty() {
            if batch.watched.is_none() && !outcomes.is_empty() && self.reply.len() > UNCOUNTED_BYTES
            {
                // The client has to take these replies first.
                self.split = Some(split);
                return;
            }
            self.run_round(batch, &mut split).await;
            while let Some(step) = split.take_complete() {
                let result = step.write_reply(&mut self.reply);
                self.note_result(result, report, outcomes);
            }
        }
        report.add_keys(split.report);
    }

    /// Ends a command, and writes its error if it has one.
    fn note_result(
        &mut self,
        result: Result<(), CommandError>,
        report: &mut Report,
        outcomes: &mut Vec<u8>,
    ) {
        outcomes.push(result.as_ref().err().map_or(0, outcome_of));
        if let Err(error) = result {
            self.reply.error(&error);
            report.errors.insert(outcomes.len() - 1, error.0.into());
        }
    }

    async fn run_round(&self, batch: &Batch, split: &mut Split) {
        let (may_retry, mut has_moved, mut reports) =
            (split.retries < MAX_RETRIES, false, Report::default());
        let (groups, mut parts) = (split.next_round(&self.services.api.layout()), Vec::new());
        for group in &groups {
            let mut part = batch.without_commands();
            for (command, piece) in group {
                part.push(command, piece.arguments.clone());
            }
            parts.push(part);
        }
        for (group, result) in groups.into_iter().zip(self.run_parts(parts).await) {
            let pieces = group.into_iter().map(|(_, piece)| piece);
            match result {
                Ok((replies, report)) => {
                    reports.add_keys(report);
                    pieces
                        .zip(replies)
                        .for_each(|(piece, reply)| piece.answer = Some(Replies::check(reply)));
                }
                Err(error) if error == CommandError::MOVING && may_retry => has_moved = true,
                Err(error) => pieces.for_each(|piece| piece.answer = Some(Err(error.clone()))),
            }
        }
        split.retries += usize::from(has_moved);
        split.report.add_keys(reports);
    }

    /// Runs batches in parallel, as one request. Each has at least one reply, unless it has failed.
    pub(super) async fn run_parts(
        &self,
        parts: Vec<Batch>,
    ) -> Vec<Result<(Replies, Report), CommandError>> {
        match self.services.take_slot() {
            Ok(_slot) => join_all(parts.into_iter().map(|part| self.run_part(part))).await,
            Err(error) => parts.iter().map(|_| Err(error.clone())).collect(),
        }
    }

    async fn run_part(&self, part: Batch) -> Result<(Replies, Report), CommandError> {
        let (is_local, part) = (self.is_local(&part), Arc::new(part));
        let answer = self.services.run(Arc::<Batch>::clone(&part), is_local).await?;
        let mut out = Reply::new(&self.services.shared.reply_budget, self.reply.is_resp3);
        let (report, _) = part.take_replies(answer, &mut out)?;
        let (bytes, reservation) = out.into_parts();
        let bytes = reservation.attach(bytes.into());
        let replies = if part.watched.is_some() {
            Replies::inside(Replies::check(bytes)?)
        } else {
            Replies(bytes)
        };
        if replies.0.is_empty() {
            return Err(CommandError::new("ERR the home node has sent no reply"));
        }
        Ok((replies, report))
    }

    /// Tries a blocking pop on one slot after the other, in the order of its keys.
    async fn pop_first(
        &mut self,
        batch: &Batch,
        command: &'static Command,
        range: &Range<usize>,
        keys: &[&[u8]],
        report: &mut Report,
    ) -> Result<(), CommandError> {
        batch.check_access(command, range)?;
        let (all, begun) = (batch.arguments_of(range).collect::<Vec<_>>(), self.reply.bytes.len());
        let (before, rest) = all.split_at(command.keys.counted_at + 1);
        for some in keys.chunk_by(|a, b| slot(a) == slot(b)).collect::<Vec<_>>() {
            let count = some.len().to_string();
            let mut arguments = [before, some, rest.get(keys.len()..).unwrap_or_default()].concat();
            if let Some(given) =
                arguments.get_mut(command.keys.counted_at).filter(|_| before.len() > 1)
            {
                *given = count.as_bytes();
            }
            self.reply.truncate(begun);
            for result in self.run_parts(vec![self.batch_of(&[(command, &arguments)])]).await {
                let (Replies(reply), own) = result?;
                report.add_keys(own);
                self.reply.append(Replies::check(reply)?);
            }
            if !self.reply.is_nothing_from(begun) {
                break;
            }
        }
        Ok(())
    }

    /// Gives new scripts to all nodes before they run. An `EVALSHA` for another shard may follow at once.
    pub(super) async fn share_scripts(&self, batch: &Batch) {
        let (scripts, mut texts) = (&self.services.shared.scripts, vec![SCRIPT_RUN]);
        for (command, range) in &batch.commands {
            if matches!(command.name, "eval" | "eval_ro")
                && texts.len() <= MAX_NEW_SCRIPTS
                && let Some(source) = batch.arguments_of(range).nth(1)
                && !texts.contains(&source)
                && !scripts.knows(&sha1(source))
                && batch.check_access(command, range).is_ok()
            {
                texts.push(source);
            }
        }
        if let [_, sources @ ..] = texts.as_slice()
            && !sources.is_empty()
        {
            self.services.api.ask_all(encode_texts(&texts)).await;
            scripts.remember(sources);
        }
    }
}
