//! `KEYS`, `SCAN`, `DBSIZE` and `RANDOMKEY` in a partitioned cluster. Each shard runs the command on its partitions.
//!
//! If one shard fails, the command fails. On the cluster port, these commands cover only the slots of this node,
//! because cluster clients ask every node.

use std::ops::Range;

use bytes::Bytes;
use lally_domain::layout::{Layout, PartitionSet};
use lally_domain::{Access, Cursor, DATABASES, KeyHash, Partition};
use rand::seq::IndexedRandom;

use crate::commands::listing::ScanOptions;
use crate::execution::batch::{Batch, Caller};
use crate::execution::context::CommandResult;
use crate::protocol::replies::Replies;
use crate::protocol::reply::{CommandError, Reply};
use crate::table::command::{Command, Merge};

use super::routing::Routing;
use super::split::MAX_RETRIES;

/// The most partition ranges that one page of a scan covers. Each costs a round trip.
const MAX_RUNS: usize = 32;

/// Executes `KEYS`, `SCAN`, `DBSIZE` or `RANDOMKEY` across shards. Writes the reply unless the command fails.
pub(crate) async fn list(
    routing: &Routing,
    batch: &Batch,
    command: &'static Command,
    range: &Range<usize>,
    reply: &mut Reply,
) -> CommandResult {
    batch.check_access(command, range)?;
    let (arguments, covered) =
        (batch.arguments_of(range).collect::<Vec<_>>(), routing.covered().await?);
    let alone = Batch::of(&batch.server, batch.caller.clone(), &[(command, &arguments)]);
    if let (Merge::Page, [_, cursor, options @ ..]) = (command.merge, arguments.as_slice()) {
        let ScanOptions { cursor, count, .. } = ScanOptions::parse(cursor, options)?;
        return scan(routing, &alone, &covered, cursor.to_string().parse().ok(), count, reply)
            .await;
    }
    let mut replies = gather(routing, &alone, &covered).await?;
    match command.merge {
        Merge::Sum => reply.integer(total(&replies)),
        Merge::Concat => push_joined(reply, replies),
        _ => {
            replies.retain(|it| Replies::number(it) >= 0);
            match replies.choose(&mut rand::rng()) {
                Some(key) => reply.append(key.clone()),
                None => reply.null(),
            }
        }
    }
    Ok(())
}

/// The number of keys in each database.
pub(crate) async fn count_keys(routing: &Routing, caller: Caller) -> Option<Vec<u64>> {
    let (select, size) = (Command::find(b"select")?, Command::find(b"dbsize")?);
    let numbers: Vec<_> = (0..DATABASES).map(|db| db.to_string()).collect();
    let selects: Vec<_> = numbers.iter().map(|db| [b"select", db.as_bytes()]).collect();
    let name = [size.name.as_bytes()];
    let commands: Vec<_> =
        selects.iter().flat_map(|it| [(select, &it[..]), (size, &name[..])]).collect();
    let mut batch = Batch::of(&routing.services.shared, caller, &commands);
    // Every token may see these numbers in `INFO`.
    batch.caller.access = Access::EVERYTHING;
    let mut counts = vec![0; numbers.len()];
    let replies = gather(routing, &batch, &routing.covered().await.ok()?).await.ok()?;
    for (place, reply) in replies.iter().skip(1).step_by(2).enumerate() {
        *counts.get_mut(place % numbers.len())? += u64::try_from(Replies::number(reply)).ok()?;
    }
    Some(counts)
}

/// Returns one page of `SCAN`. Cursors follow partition order, so this queries one range of adjacent partitions
/// in the same shard at a time.
async fn scan(
    routing: &Routing,
    alone: &Batch,
    covered: &PartitionSet,
    mut next: Option<Cursor>,
    count: usize,
    reply: &mut Reply,
) -> CommandResult {
    let (mut pages, mut runs) = (Vec::new(), 0..MAX_RUNS);
    while let Some(from) = next
        && runs.next().is_some()
        && usize::try_from(total(&pages)).is_ok_and(|found| found < count)
    {
        let (run, behind) = next_run(&routing.services.api.layout(), covered, from);
        let mut replies = gather(routing, alone, &run).await?;
        if replies.len() > 1 {
            // Part of the range has just moved to another shard. Retry.
            continue;
        }
        let mut page = Replies::inside(replies.pop().unwrap_or_default());
        let Replies(cursor) = Replies::inside(page.next().unwrap_or_default());
        let inside = String::from_utf8_lossy(&cursor).trim().parse().ok().filter(|it| *it > from);
        pages.extend(page);
        next = inside.or(behind.map(|it| Cursor::of(KeyHash::within(it, 0))));
        if inside.is_some() {
            break;
        }
    }
    reply.array(2);
    reply.short_bulk(next.unwrap_or_default().to_string());
    push_joined(reply, pages);
    Ok(())
}

/// Returns the consecutive partitions of one shard from a cursor on, and the next partition after them.
fn next_run(
    layout: &Layout,
    covered: &PartitionSet,
    from: Cursor,
) -> (PartitionSet, Option<Partition>) {
    let first = KeyHash::from_u64(from.first_hash()).partition();
    let mut rest = covered.iter().skip_while(|it| *it < first).peekable();
    let shard = rest.peek().and_then(|it| layout.shards().get(&layout.shard_of(*it)));
    let is_inside = |it: &Partition| shard.is_some_and(|shard| shard.partitions.contains(*it));
    (std::iter::from_fn(|| rest.next_if(is_inside)).collect(), rest.next())
}

/// Runs a batch on every shard that has one of the `covered` partitions, and returns the replies.
async fn gather(
    routing: &Routing,
    batch: &Batch,
    covered: &PartitionSet,
) -> Result<Vec<Bytes>, CommandError> {
    for _ in 0..MAX_RETRIES {
        let mut parts = Vec::new();
        for shard in routing.services.api.layout().shards().values() {
            let listed = shard.partitions.intersection(covered);
            parts.extend((!listed.is_empty()).then(|| batch.listing(listed)));
        }
        match routing.run_parts(parts).await.into_iter().collect::<Result<Vec<_>, _>>() {
            Err(error) if error == CommandError::MOVING => {}
            answers => {
                return answers?.into_iter().flat_map(|it| it.0).map(Replies::check).collect();
            }
        }
    }
    Err(CommandError::MOVING)
}

/// The sum of numbers, or of the lengths of arrays.
fn total(replies: &[Bytes]) -> i64 {
    replies.iter().map(|it| Replies::number(it)).sum()
}

/// Writes one array that concatenates the elements of all `arrays`.
fn push_joined(reply: &mut Reply, arrays: Vec<Bytes>) {
    reply.array(usize::try_from(total(&arrays)).unwrap_or_default());
    for array in arrays {
        reply.append(Replies::inside(array).0);
    }
}
