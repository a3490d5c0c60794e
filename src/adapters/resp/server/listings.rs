//! `KEYS`, `SCAN`, `DBSIZE` and `RANDOMKEY` in a partitioned cluster. Each shard runs the command on its partitions.
//!
//! If one of them fails, the command does. On the cluster port, they cover only the slots of this node, since clients ask all.

use std::ops::Range;

use bytes::Bytes;
use rand::seq::IndexedRandom;

use crate::adapters::resp::commands::batch::Batch;
use crate::adapters::resp::commands::command::Command;
use crate::adapters::resp::commands::context::Done;
use crate::adapters::resp::commands::listing::ScanOptions;
use crate::adapters::resp::protocol::replies::Replies;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::domain::layout::PartitionSet;
use crate::domain::{Access, Cursor, DATABASES, KeyHash, Partition};

use super::session::Session;
use super::split_rounds::MAX_RETRIES;

/// How many runs of partitions one page of a scan covers at most. Each costs a round trip.
const MAX_RUNS: usize = 32;

impl Session {
    /// Runs one of these commands, and writes its reply unless it fails.
    pub(super) async fn list(
        &mut self,
        batch: &Batch,
        command: &'static Command,
        range: &Range<usize>,
    ) -> Done {
        batch.check_access(command, range)?;
        let (arguments, covered) =
            (batch.arguments_of(range).collect::<Vec<_>>(), self.covered().await?);
        let alone = self.batch_of(&[(command, &arguments)]);
        if let ("scan", [_, cursor, options @ ..]) = (command.name, arguments.as_slice()) {
            let ScanOptions { cursor, count, .. } = ScanOptions::parse(cursor, options)?;
            return self.scan(&alone, &covered, cursor.to_string().parse().ok(), count).await;
        }
        let mut replies = self.gather(&alone, &covered).await?;
        match command.name {
            "dbsize" => self.reply.integer(total(&replies)),
            "keys" => push_joined(&mut self.reply, replies),
            _ => {
                replies.retain(|it| Replies::number(it) >= 0);
                match replies.choose(&mut rand::rng()) {
                    Some(key) => self.reply.append(key.clone()),
                    None => self.reply.null(),
                }
            }
        }
        Ok(())
    }

    /// The number of keys in each database.
    pub(super) async fn count_keys(&self) -> Option<Vec<u64>> {
        let (select, size) = (Command::find(b"select")?, Command::find(b"dbsize")?);
        let numbers: Vec<_> = (0..DATABASES).map(|db| db.to_string()).collect();
        let selects: Vec<_> = numbers.iter().map(|db| [b"select", db.as_bytes()]).collect();
        let name = [size.name.as_bytes()];
        let commands: Vec<_> =
            selects.iter().flat_map(|it| [(select, &it[..]), (size, &name[..])]).collect();
        let mut batch = self.batch_of(&commands);
        // Every token may see these numbers in `INFO`.
        batch.caller.access = Access::EVERYTHING;
        let mut counts = vec![0; numbers.len()];
        let replies = self.gather(&batch, &self.covered().await.ok()?).await.ok()?;
        for (place, reply) in replies.iter().skip(1).step_by(2).enumerate() {
            *counts.get_mut(place % numbers.len())? +=
                u64::try_from(Replies::number(reply)).ok()?;
        }
        Some(counts)
    }

    /// Cursors are in the order of the partitions. So this asks for one run of neighbours in the same shard at a time.
    async fn scan(
        &mut self,
        alone: &Batch,
        covered: &PartitionSet,
        mut next: Option<Cursor>,
        count: usize,
    ) -> Done {
        let (mut pages, mut runs) = (Vec::new(), 0..MAX_RUNS);
        while let Some(from) = next
            && runs.next().is_some()
            && usize::try_from(total(&pages)).is_ok_and(|found| found < count)
        {
            let (run, behind) = self.next_run(covered, from);
            let mut replies = self.gather(alone, &run).await?;
            if replies.len() > 1 {
                // A part of it has just moved.
                continue;
            }
            let mut reply = Replies::inside(replies.pop().unwrap_or_default());
            let Replies(cursor) = Replies::inside(reply.next().unwrap_or_default());
            let inside =
                String::from_utf8_lossy(&cursor).trim().parse().ok().filter(|it| *it > from);
            pages.extend(reply);
            next = inside.or(behind.map(|it| Cursor::of(KeyHash::within(it, 0))));
            if inside.is_some() {
                break;
            }
        }
        self.reply.array(2);
        self.reply.short_bulk(next.unwrap_or_default().to_string());
        push_joined(&mut self.reply, pages);
        Ok(())
    }

    /// The first partitions from a cursor on that are in one shard, and the one behind them.
    fn next_run(&self, covered: &PartitionSet, from: Cursor) -> (PartitionSet, Option<Partition>) {
        let (layout, first) =
            (self.services.api.layout(), KeyHash::from_u64(from.first_hash()).partition());
        let mut rest = covered.iter().skip_while(|it| *it < first).peekable();
        let shard = rest.peek().and_then(|it| layout.shards().get(&layout.shard_of(*it)));
        let is_inside = |it: &Partition| shard.is_some_and(|shard| shard.partitions.contains(*it));
        (std::iter::from_fn(|| rest.next_if(is_inside)).collect(), rest.next())
    }

    /// The replies of all shards that have some of these partitions.
    async fn gather(
        &self,
        batch: &Batch,
        covered: &PartitionSet,
    ) -> Result<Vec<Bytes>, CommandError> {
        for _ in 0..MAX_RETRIES {
            let mut parts = Vec::new();
            for shard in self.services.api.layout().shards().values() {
                let listed = shard.partitions.intersection(covered);
                parts.extend((!listed.is_empty()).then(|| batch.listing(listed)));
            }
            match self.run_parts(parts).await.into_iter().collect::<Result<Vec<_>, _>>() {
                Err(error) if error == CommandError::MOVING => {}
                answers => {
                    return answers?.into_iter().flat_map(|it| it.0).map(Replies::check).collect();
                }
            }
        }
        Err(CommandError::MOVING)
    }
}

/// The sum of numbers, or of the lengths of arrays.
fn total(replies: &[Bytes]) -> i64 {
    replies.iter().map(|it| Replies::number(it)).sum()
}

/// Writes one array with the elements of all.
fn push_joined(reply: &mut Reply, arrays: Vec<Bytes>) {
    reply.array(usize::try_from(total(&arrays)).unwrap_or_default());
    for array in arrays {
        reply.append(Replies::inside(array).0);
    }
}
