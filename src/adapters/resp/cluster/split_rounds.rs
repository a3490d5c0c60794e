//! Runs the rounds of a [`Split`], and writes the replies.

use std::ops::Range;

use lally_clients::reply_budget::UNCOUNTED_BYTES;
use lally_domain::slot;

use crate::execution::batch::{Batch, LATER, outcome_of};
use crate::execution::report::{Refusals, Report};
use crate::protocol::replies::Replies;
use crate::protocol::reply::{CommandError, Reply};
use crate::protocol::texts::{SCRIPT_RUN, encode_texts};
use crate::scripts::engine::sha1;
use crate::server::services::Services;
use crate::table::command::Command;
use crate::table::flags::Flags;
use crate::table::scope::Scope;

use super::listings::list;
use super::routing::Routing;
use super::split::{MAX_RETRIES, Split};

/// The most new scripts of one batch that are sent to all nodes in advance.
const MAX_NEW_SCRIPTS: usize = 16;

/// Runs some or all commands of a batch on their shards, and writes their replies. The result is like that of
/// [`Batch::take_replies`]. If commands remain, the next call must be for those, with the same `pending`.
pub(crate) async fn run_split(
    routing: &Routing,
    pending: &mut Option<Box<Split>>,
    batch: &Batch,
    refusals: Refusals,
    reply: &mut Reply,
) -> (Report, Vec<u8>) {
    let (mut report, mut outcomes) = (Report::default(), Vec::new());
    let alone =
        match batch.commands.first().map(|(it, range)| (*it, range, batch.scope_of(it, range))) {
            Some((command, range, Scope::Listing)) => {
                Some(list(routing, batch, command, range, reply).await)
            }
            Some((command, range, Scope::Divisible(keys)))
                if command.has(Flags::BLOCKS) && batch.commands.len() == 1 =>
            {
                Some(pop_first(routing, batch, command, range, &keys, reply, &mut report).await)
            }
            _ => {
                run_steps(routing, pending, batch, refusals, reply, &mut report, &mut outcomes)
                    .await;
                None
            }
        };
    if let Some(result) = alone {
        note_result(result, reply, &mut report, &mut outcomes);
    }
    outcomes.resize(batch.commands.len(), LATER);
    (report, outcomes)
}

async fn run_steps(
    routing: &Routing,
    pending: &mut Option<Box<Split>>,
    batch: &Batch,
    refusals: Refusals,
    reply: &mut Reply,
    report: &mut Report,
    outcomes: &mut Vec<u8>,
) {
    let new = || Box::new(Split::new(batch, refusals, &routing.services.api.layout()));
    let mut split = pending.take().unwrap_or_else(new);
    if batch.watched.is_some() {
        reply.array(batch.commands.len());
    }
    while !split.steps.is_empty() {
        if batch.watched.is_none() && !outcomes.is_empty() && reply.len() > UNCOUNTED_BYTES {
            // The client must read these replies first.
            *pending = Some(split);
            return;
        }
        run_round(routing, batch, &mut split).await;
        while let Some(step) = split.take_complete() {
            let result = step.write_reply(reply);
            note_result(result, reply, report, outcomes);
        }
    }
    report.add_keys(split.report);
}

/// Records the outcome of a command, and writes its error if it failed.
fn note_result(
    result: Result<(), CommandError>,
    reply: &mut Reply,
    report: &mut Report,
    outcomes: &mut Vec<u8>,
) {
    outcomes.push(result.as_ref().err().map_or(0, outcome_of));
    if let Err(error) = result {
        reply.error(&error);
        report.errors.insert(outcomes.len() - 1, error.0.into());
    }
}

async fn run_round(routing: &Routing, batch: &Batch, split: &mut Split) {
    let (may_retry, mut has_moved, mut reports) =
        (split.retries < MAX_RETRIES, false, Report::default());
    let (groups, mut parts) = (split.next_round(&routing.services.api.layout()), Vec::new());
    for group in &groups {
        let mut part = batch.without_commands();
        for (command, piece) in group {
            part.push(command, piece.arguments.clone());
        }
        parts.push(part);
    }
    for (group, result) in groups.into_iter().zip(routing.run_parts(parts).await) {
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

/// Tries a blocking pop on each slot in turn, in the order of its keys.
async fn pop_first(
    routing: &Routing,
    batch: &Batch,
    command: &'static Command,
    range: &Range<usize>,
    keys: &[&[u8]],
    reply: &mut Reply,
    report: &mut Report,
) -> Result<(), CommandError> {
    batch.check_access(command, range)?;
    let (all, begun) = (batch.arguments_of(range).collect::<Vec<_>>(), reply.bytes.len());
    let (before, rest) = all.split_at(command.keys.counted_at + 1);
    for some in keys.chunk_by(|one, next| slot(one) == slot(next)).collect::<Vec<_>>() {
        let count = some.len().to_string();
        let mut arguments = [before, some, rest.get(keys.len()..).unwrap_or_default()].concat();
        if let Some(given) = arguments.get_mut(command.keys.counted_at).filter(|_| before.len() > 1)
        {
            *given = count.as_bytes();
        }
        reply.truncate(begun);
        let part = Batch::of(&batch.server, batch.caller.clone(), &[(command, &arguments)]);
        for result in routing.run_parts(vec![part]).await {
            let (Replies(popped), own) = result?;
            report.add_keys(own);
            reply.append(Replies::check(popped)?);
        }
        if !reply.is_nothing_from(begun) {
            break;
        }
    }
    Ok(())
}

/// Sends new scripts to all nodes before they run. An `EVALSHA` for another shard may follow immediately.
pub(crate) async fn share_scripts(services: &Services, batch: &Batch) {
    let (scripts, mut texts) = (&services.shared.scripts, vec![SCRIPT_RUN]);
    for (command, range) in &batch.commands {
        if command.has(Flags::HAS_SOURCE)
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
        services.api.ask_all(encode_texts(&texts)).await;
        scripts.remember(sources);
    }
}
