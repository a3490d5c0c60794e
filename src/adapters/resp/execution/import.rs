//! `Import`: one request of `lally import`, as a [`CommandBatch`].
//! A rejected key or command does not affect the others.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf, BufMut, Bytes};
use lally_domain::layout::PartitionSet;
use lally_domain::{Access, DATABASES, Key, KeyType, Partition, Timestamp, database_prefix, slot};
use lally_formats::step::{ClientWrites, Header, Outcome, Step};
use lally_ports::{CommandBatch, KeyScope, Transaction};

use crate::commands::restore::{INVALID_STEP, KeyWriter};
use crate::protocol::reply::{CommandError, Reply};
use crate::server::shared::Shared;
use crate::table::command::{Command, Replay};
use crate::table::flags::Flags;
use crate::table::permissions::KEY_NOT_COVERED;

use super::batch::{decode_access, encode_access};
use super::context::{CommandResult, Context, is};
use super::events::Class;

/// The first byte of a request that is encoded for another node.
const FORMAT_TAG: u8 = 3;

/// The first byte of an encoded request that has a [partition](Import::partition). The partition number follows.
const FORMAT_TAG_WITH_PARTITION: u8 = 0x83;

pub(crate) const CROSS_SLOT: CommandError =
    CommandError::new("CROSSSLOT its keys are in several slots, and the cluster is partitioned");

/// The most steps in a request.
pub(crate) const MAX_STEPS: usize = 100_000;

#[derive(Clone)]
pub(crate) struct Import {
    server: Arc<Shared>,
    access: Access,
    header: Header,
    pub(crate) steps: Bytes,
    /// If the request was split by shard: a partition of the target shard. Needed because a part may have no keys.
    pub(crate) partition: Option<Partition>,
}

impl Import {
    /// Parses the body of an import request. Returns `None` if it is invalid.
    pub(crate) fn new(server: &Arc<Shared>, access: Access, body: &Bytes) -> Option<Self> {
        let mut rest = &body[..];
        let (header, steps, mut left) =
            (Header::decode(&mut rest)?, body.slice_ref(rest), 0..MAX_STEPS);
        while !rest.is_empty() {
            left.next().and(Step::decode(&mut rest))?;
        }
        Some(Self { server: Arc::clone(server), access, header, steps, partition: None })
    }

    pub(crate) fn decode(server: &Arc<Shared>, batch: &Bytes) -> Option<Self> {
        let mut rest = &batch[..];
        let partition = match rest.try_get_u8().ok()? {
            FORMAT_TAG => None,
            FORMAT_TAG_WITH_PARTITION => Some(Partition::new(rest.try_get_u32().ok()?)?),
            _ => return None,
        };
        Some(Self {
            partition,
            ..Self::new(server, decode_access(&mut rest)?, &batch.slice_ref(rest))?
        })
    }

    fn run_steps(&self, ctx: &mut Context<'_>, outcome: &mut Outcome) {
        let mut rest = &self.steps[..];
        let mut steps = std::iter::from_fn(|| Step::decode(&mut rest)).peekable();
        for number in 0..MAX_STEPS {
            let Some(first) = steps.next() else { break };
            let mut own = std::iter::from_fn(|| {
                steps.next_if(|it| !matches!(it, Step::Key(_) | Step::Command(..)))
            });
            ctx.data.begin();
            let result = match first {
                Step::Key(name) => write_key(ctx, name, &mut own),
                Step::Command(db @ 0..DATABASES, arguments) => {
                    ctx.db = db;
                    run_command(ctx, &arguments, self.header.since)
                        .map(|is_doubtful| outcome.doubtful.extend(is_doubtful.then_some(number)))
                }
                _ => Err(INVALID_STEP),
            };
            let result = ctx.data.check_writes().map_err(CommandError::from).and(result);
            ctx.data.end(result.is_ok());
            own.for_each(drop);
            outcome.refused.extend(result.err().map(|error| (number, format!("{:.200}", error.0))));
        }
    }
}

impl CommandBatch for Import {
    fn run(&self, data: &mut dyn Transaction) -> Vec<u8> {
        let Shared { imports, reply_budget, id, .. } = &*self.server;
        let client_writes =
            ClientWrites { process: *id, count: imports.client_writes.load(Ordering::Relaxed) };
        let mut outcome =
            Outcome { status: "partial".to_owned(), client_writes, ..Outcome::default() };
        if !imports.is_late(self.header) {
            "success".clone_into(&mut outcome.status);
            self.run_steps(
                &mut Context::new(
                    data,
                    Reply::new(reply_budget, false),
                    &self.access,
                    &self.server,
                ),
                &mut outcome,
            );
        }
        serde_json::to_vec(&outcome).unwrap_or_default()
    }

    fn writes(&self) -> bool {
        true
    }

    fn bytes(&self) -> usize {
        self.steps.len()
    }

    /// Always true: an import has too many keys to lock them one by one.
    fn is_slow(&self) -> bool {
        true
    }

    fn key_scope(&self) -> KeyScope {
        key_scope(self)
    }

    fn encode(&self) -> Bytes {
        let mut out = vec![self.partition.map_or(FORMAT_TAG, |_| FORMAT_TAG_WITH_PARTITION)];
        if let Some(partition) = self.partition {
            out.put_u32(u32::try_from(partition.index()).unwrap_or_default());
        }
        encode_access(&self.access, &mut out);
        self.header.encode(&mut out);
        out.extend_from_slice(&self.steps);
        out.into()
    }
}

fn write_key<'a>(
    ctx: &mut Context<'_>,
    name: &[u8],
    mut steps: impl Iterator<Item = Step<'a>>,
) -> CommandResult {
    if !ctx.access.covers(name) {
        return Err(KEY_NOT_COVERED);
    }
    let mut writer = KeyWriter::new(Key::new(name)?);
    steps.try_for_each(|step| writer.apply(ctx.data, &step))?;
    ctx.notify(Class::Generic, "restore", &writer.key);
    Ok(())
}

/// Replays a command that Redis executed at `since` or later. Returns whether the result may differ, because a
/// key or field that still existed in Redis has expired here.
fn run_command(
    ctx: &mut Context<'_>,
    args: &[&[u8]],
    since: Timestamp,
) -> Result<bool, CommandError> {
    let is_effect = |it: &&Command| it.has(Flags::WRITES) && it.replay != Replay::Never;
    let command = Command::find(args[0])
        .filter(is_effect)
        .ok_or(CommandError::new("ERR Lally cannot repeat this command"))?;
    let keys = command
        .keys
        .of(args)
        .into_iter()
        .map(|name| ctx.key(name))
        .collect::<Result<Vec<_>, _>>()?;
    let has_pattern = command.has(Flags::FINDS_KEYS)
        && args
            .windows(2)
            .skip(2)
            .any(|it| (is(it[0], "BY") || is(it[0], "GET")) && it[1].contains(&b'*'));
    let slots = keys.chunk_by(|one, next| slot(one.as_bytes()) == slot(next.as_bytes()));
    if ctx.data.is_partitioned() && (has_pattern || slots.count() > 1) {
        return Err(CROSS_SLOT);
    }
    let (now, may_have_forgotten) = (ctx.data.now(), ctx.data.gc_watermark() >= since);
    let has_expired = |key: &Key| {
        let Some(record) = ctx.data.record(key) else { return may_have_forgotten };
        match record.key_type(now) {
            None => {
                may_have_forgotten
                    || record.incarnation().until() >= Some(since)
                    || record.has_field_expiries()
            }
            Some(KeyType::Hash) if command.group == "hash" => {
                let is_gone = |field: &&[u8]| {
                    record.has_field_expiry(field) && record.found(Some(field), now).is_none()
                };
                (may_have_forgotten && command.replay != Replay::SetsFields)
                    || args.iter().any(is_gone)
            }
            Some(KeyType::Hash) => {
                command.has(Flags::READS_FIRST)
                    && (may_have_forgotten || record.has_field_expiries())
            }
            Some(_) => false,
        }
    };
    let is_doubtful = match command.replay {
        Replay::Blind => false,
        Replay::Set
            if !args.iter().any(|it| is(it, "XX") || is(it, "KEEPTTL") || is(it, "IFEQ")) =>
        {
            false
        }
        // It reads keys that it does not name.
        _ if command.has(Flags::FINDS_KEYS) => true,
        _ => keys.iter().any(has_expired),
    };
    ctx.reply.truncate(0);
    ctx.execute(command, args)?;
    // An expiry time in the past deletes the key or field and leaves no trace.
    let has_removed = match command.replay {
        Replay::Set | Replay::SetsDeadline => {
            keys.iter().any(|key| ctx.data.key_type(key).is_none())
        }
        Replay::SetsFieldDeadline => memchr::memmem::find(&ctx.reply.bytes, b":2\r").is_some(),
        _ => false,
    };
    Ok(is_doubtful || has_removed)
}

/// See [`CommandBatch::key_scope`].
fn key_scope(import: &Import) -> KeyScope {
    let (mut rest, mut partitions) = (&import.steps[..], PartitionSet::from_iter(import.partition));
    while let Some(step) = Step::decode(&mut rest) {
        match step {
            Step::Key(key) => partitions.insert(Partition::of(key)),
            Step::Command(db, args) => {
                for key in keys_of(db, &args) {
                    partitions.insert(Partition::of(&key));
                }
            }
            _ => {}
        }
    }
    match (partitions.is_empty(), import.steps.is_empty()) {
        (false, _) => KeyScope::Keys(partitions),
        (true, true) => KeyScope::NoKeys,
        (true, false) => KeyScope::AllNodes,
    }
}

pub(crate) fn keys_of(db: u32, args: &[&[u8]]) -> Vec<Vec<u8>> {
    let names = args.first().and_then(|name| Command::find(name)).map(|it| it.keys.of(args));
    names.into_iter().flatten().map(|name| [&database_prefix(db), name].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::shared::Imports;

    #[test]
    fn request_can_be_retried_until_next_request_runs() {
        let imports = Imports::default();
        let is_late =
            |(import, number)| imports.is_late(Header { import, number, since: Timestamp::ZERO });
        assert_eq!(
            [(1, 1), (1, 1), (1, 2), (2, 1), (1, 1), (1, 1)].map(is_late),
            [false, false, false, false, true, true]
        );
    }
}
