//! Splits an import request among the shards, and merges their outcomes.
//!
//! The parts run in parallel. Keys and commands of one slot stay in order. A request without steps goes to every
//! shard. From then on, all primaries drop earlier requests of the same import. They also report client writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use lally_domain::layout::{Layout, ShardId};
use lally_domain::{Partition, slot};
use lally_formats::step::{Outcome, Step};
use lally_ports::{BatchResponse, ClientApi, ClientError, RequestOptions, Verdict, WaitTimes};
use tokio::time::{Instant, sleep};

use crate::table::command::Command;
use crate::table::flags::Flags;

use super::import::{CROSS_SLOT, Import, MAX_STEPS, keys_of};

/// How long a request is split and retried while its keys move between shards.
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_millis(10);

/// A key with its steps, or a command with keys of one slot.
struct Item {
    /// The index by which the [`Outcome`] refers to this item.
    number: usize,
    /// `None` for a command without keys, such as a flush.
    partition: Option<Partition>,
    steps: usize,
    bytes: Bytes,
}

/// See [`BatchExecutor::import`](lally_ports::BatchExecutor::import).
pub(crate) async fn run(
    import: Import,
    api: &dyn ClientApi,
    options: &(dyn Fn(ShardId) -> RequestOptions + Sync),
) -> Result<BatchResponse, ClientError> {
    if !api.layout().is_partitioned() {
        match api.run(Arc::new(import.clone()), options(ShardId::EVERYONE)).await {
            Err(ClientError::SpansShards) => {}
            result => return result,
        }
    }
    let (began, mut all) =
        (Instant::now(), Outcome { status: "success".to_owned(), ..Outcome::default() });
    let (mut left, has_commands) = items(&import.steps, &mut all);
    if import.steps.is_empty() {
        let layout = api.layout();
        let firsts = layout.shards().values().map(|it| it.partitions.iter().next());
        left.extend(firsts.map(|partition| Item {
            number: 0,
            partition,
            steps: 0,
            bytes: Bytes::new(),
        }));
    }
    let (mut verdict, mut failure) = (Verdict::Success, None);
    while !left.is_empty() && failure.is_none() && verdict == Verdict::Success {
        let (parts, mut running, mut moved) =
            (next_parts(&mut left, &api.layout()), Vec::new(), Vec::new());
        for (shard, items) in &parts {
            let mut part = import.clone();
            part.steps = items.iter().map(|it| &it.bytes[..]).collect::<Vec<_>>().concat().into();
            part.partition = items.first().and_then(|it| it.partition);
            running.push(api.run(Arc::new(part), options(*shard)));
        }
        for (result, items) in join_all(running).await.into_iter().zip(parts.into_values()) {
            match result {
                Ok(answer) if add_outcome(&mut all, &answer, &items).is_some() => {}
                Ok(_) => verdict = Verdict::Partial,
                Err(ClientError::SpansShards) => moved.extend(items),
                Err(error) => failure = Some(error),
            }
        }
        if !moved.is_empty() {
            left.splice(..0, moved);
            sleep(RETRY_AFTER).await;
        }
        if !left.is_empty() && began.elapsed() > TIMEOUT {
            verdict = Verdict::Partial;
        }
    }
    if let Some(error) = failure {
        // After an error, the importer sends the request again. No command may run twice.
        if !has_commands || (verdict == Verdict::Success && all.shard_writes.is_empty()) {
            return Err(error);
        }
        verdict = Verdict::Partial;
    }
    all.refused.sort();
    let reply = serde_json::to_vec(&all).unwrap_or_default().into();
    Ok(BatchResponse { reply, verdict, wait_times: WaitTimes::default() })
}

/// Merges the outcome of one part into `all`. Returns `None` if the effect of the part is unknown.
fn add_outcome(all: &mut Outcome, answer: &BatchResponse, items: &[Item]) -> Option<()> {
    let part: Outcome = serde_json::from_slice(&answer.reply).ok()?;
    let number = |index: usize| items.get(index).map(|it| it.number);
    all.refused.extend(
        part.refused.into_iter().filter_map(|(index, error)| Some((number(index)?, error))),
    );
    all.doubtful.extend(part.doubtful.into_iter().filter_map(number));
    all.shard_writes.push(part.client_writes);
    (answer.verdict == Verdict::Success && part.status == "success").then_some(())
}

/// Takes the items that can run at the same time. A command without keys runs alone.
fn next_parts(left: &mut Vec<Item>, layout: &Layout) -> BTreeMap<ShardId, Vec<Item>> {
    let (mut steps, mut parts) = (0, BTreeMap::<_, Vec<_>>::new());
    let together = left.iter().take_while(|it| {
        steps += it.steps;
        it.partition.is_some() && steps <= MAX_STEPS
    });
    let count = together.count().max(1).min(left.len());
    for item in left.drain(..count) {
        let shard = item.partition.map_or(ShardId::EVERYONE, |it| layout.shard_of(it));
        parts.entry(shard).or_default().push(item);
    }
    parts
}

/// Splits a request into items, and returns whether it has commands. Rejects commands that cannot be split.
fn items(steps: &Bytes, outcome: &mut Outcome) -> (Vec<Item>, bool) {
    let (mut rest, mut items, mut has_commands) = (&steps[..], Vec::new(), false);
    for number in 0..MAX_STEPS {
        let (begin, mut count) = (steps.len() - rest.len(), 1);
        let Some(first) = Step::decode(&mut rest) else { break };
        let mut ahead = rest;
        while Step::decode(&mut ahead)
            .is_some_and(|it| !matches!(it, Step::Key(_) | Step::Command(..)))
        {
            (rest, count) = (ahead, count + 1);
        }
        let bytes = steps.slice(begin..steps.len() - rest.len());
        let partition = match first {
            Step::Key(key) => Some(Partition::of(key)),
            Step::Command(db, args) => {
                has_commands = true;
                let keys = keys_of(db, &args);
                if keys.chunk_by(|one, next| slot(one) == slot(next)).count() > 1 {
                    match divide(number, db, &args, &keys) {
                        Some(parts) => items.extend(parts),
                        None => outcome.refused.push((number, CROSS_SLOT.0.to_string())),
                    }
                    continue;
                }
                // Any shard can refuse an unknown command, so it need not run alone.
                let unknown = args.first().copied().filter(|name| Command::find(name).is_none());
                keys.first().map(Vec::as_slice).or(unknown).map(Partition::of)
            }
            _ => None,
        };
        items.push(Item { number, partition, steps: count, bytes });
    }
    (items, has_commands)
}

/// Splits a multi-key command into one command per slot. Returns `None` if its keys depend on each other.
fn divide(number: usize, db: u32, args: &[&[u8]], keys: &[Vec<u8>]) -> Option<Vec<Item>> {
    let (name, rest) = args.split_first()?;
    let command =
        Command::find(name).filter(|it| it.has(Flags::WRITES) && !it.has(Flags::BLOCKS))?;
    let width = command.keys.step;
    let name = match width {
        1 if command.has(Flags::DIVISIBLE) => *name,
        // Pairs of a key and a value. Redis only replicates `MSETNX` if its condition held.
        2 => b"mset",
        _ => return None,
    };
    let mut by_slot = BTreeMap::new();
    for (key, own) in keys.iter().zip(rest.chunks(width)) {
        by_slot.entry((Partition::of(key), slot(key))).or_insert_with(|| vec![name]).extend(own);
    }
    let items = by_slot.into_iter().map(|((partition, _), arguments)| {
        let mut bytes = Vec::new();
        Step::Command(db, arguments).encode(&mut bytes);
        Item { number, partition: Some(partition), steps: 1, bytes: bytes.into() }
    });
    Some(items.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::executor::RedisExecutor;
    use lally_domain::layout::PartitionSet;
    use lally_domain::{Access, NodeId};
    use lally_ports::MockClientApi;

    /// Runs commands in a cluster in which the key `a` has a shard of its own. The first parts get these errors. Returns the verdict
    /// and the number of parts.
    async fn outcome_of(
        commands: &[&str],
        errors: Vec<ClientError>,
    ) -> (Result<Verdict, ClientError>, usize) {
        let mut layout = Layout::default();
        layout.copies = 1;
        let id =
            layout.begin_move(PartitionSet::from_iter([Partition::of(b"a")]), &[NodeId::new(1)]);
        layout.switch_move(id.unwrap());
        let (mut api, mut errors, mut body) =
            (MockClientApi::new(), errors.into_iter(), vec![0; 24]);
        let (note, runs) = std::sync::mpsc::sync_channel(9);
        api.expect_layout().return_const(Arc::new(layout));
        api.expect_run().returning(move |_, _| {
            note.send(()).unwrap();
            let (reply, wait_times) = (r#"{"status":"success"}"#.into(), WaitTimes::default());
            errors
                .next()
                .map_or(Ok(BatchResponse { reply, verdict: Verdict::Success, wait_times }), Err)
        });
        for command in commands {
            Step::Command(0, command.split(' ').map(str::as_bytes).collect()).encode(&mut body);
        }
        let import =
            Import::new(&RedisExecutor::default().0, Access::EVERYTHING, &body.into()).unwrap();
        let result = run(import, &api, &|_| RequestOptions::default()).await;
        (result.map(|it| it.verdict), runs.try_iter().count())
    }

    #[tokio::test(start_paused = true)]
    async fn no_command_runs_twice_when_a_part_moves_or_fails() {
        use ClientError::{NoOwner, SpansShards};
        let both = ["incr a", "incr b", "del a b"];
        assert_eq!(outcome_of(&both, vec![]).await, (Ok(Verdict::Success), 2));
        assert_eq!(outcome_of(&both, vec![SpansShards]).await, (Ok(Verdict::Success), 3));
        assert_eq!(outcome_of(&both, vec![NoOwner]).await, (Ok(Verdict::Partial), 2));
        assert_eq!(outcome_of(&both, vec![NoOwner, NoOwner]).await, (Err(NoOwner), 2));
    }

    #[tokio::test(start_paused = true)]
    async fn flush_runs_alone_and_empty_request_reaches_every_shard() {
        assert_eq!(outcome_of(&["incr b", "flushall", "incr b"], vec![]).await.1, 3);
        assert_eq!(outcome_of(&[], vec![]).await.1, 2);
    }
}
