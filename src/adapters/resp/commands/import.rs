//! `Import`: one request of `lally import`, as a [`Program`]. A key or a command that is refused does not keep the others out.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf, BufMut, Bytes};

use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::adapters::resp::server::shared::Shared;
use crate::adapters::transfer::step::{Header, Outcome, Step};
use crate::domain::layout::PartitionSet;
use crate::domain::{Access, DATABASES, Key, KeyType, Partition, Timestamp, database_prefix, slot};
use crate::ports::{Program, Reach, Transaction};

use super::batch::{decode_access, encode_access};
use super::command::{Command, Flags};
use super::context::{Context, Done, is};
use super::events::Class;
use super::permissions::KEY_NOT_COVERED;
use super::restore::{INVALID_STEP, KeyWriter};

/// The first byte for other nodes.
const FORM: u8 = 3;

/// The same for a request with a [partition](Import::partition), whose number follows.
const FORM_WITH_PARTITION: u8 = 0x83;

pub(super) const CROSS_SLOT: CommandError =
    CommandError::new("CROSSSLOT its keys are in several slots, and the cluster is partitioned");

/// The most steps in a request.
pub(super) const MAX_STEPS: usize = 100_000;

#[derive(Clone)]
pub(crate) struct Import {
    server: Arc<Shared>,
    access: Access,
    header: Header,
    pub(super) steps: Bytes,
    /// One of its shard, if it is a part of a request. It may have no keys.
    pub(super) partition: Option<Partition>,
}

impl Import {
    /// `None` if the body is invalid.
    pub(crate) fn new(server: &Arc<Shared>, access: Access, body: &Bytes) -> Option<Self> {
        let mut rest = &body[..];
        let (header, steps, mut left) =
            (Header::decode(&mut rest)?, body.slice_ref(rest), 0..MAX_STEPS);
        while !rest.is_empty() {
            left.next().and(Step::decode(&mut rest))?;
        }
        Some(Self { server: Arc::clone(server), access, header, steps, partition: None })
    }

    pub(crate) fn decode(server: &Arc<Shared>, program: &Bytes) -> Option<Self> {
        let mut rest = &program[..];
        let partition = match rest.try_get_u8().ok()? {
            FORM => None,
            FORM_WITH_PARTITION => Some(Partition::new(rest.try_get_u32().ok()?)?),
            _ => return None,
        };
        Some(Self {
            partition,
            ..Self::new(server, decode_access(&mut rest)?, &program.slice_ref(rest))?
        })
    }

    fn run_steps(&self, c: &mut Context<'_>, outcome: &mut Outcome) {
        let mut rest = &self.steps[..];
        let mut steps = std::iter::from_fn(|| Step::decode(&mut rest)).peekable();
        for number in 0..MAX_STEPS {
            let Some(first) = steps.next() else { break };
            let mut own = std::iter::from_fn(|| {
                steps.next_if(|it| !matches!(it, Step::Key(_) | Step::Command(..)))
            });
            c.data.begin();
            let result = match first {
                Step::Key(name) => write_key(c, name, &mut own),
                Step::Command(db @ 0..DATABASES, arguments) => {
                    c.db = db;
                    run_command(c, &arguments, self.header.since)
                        .map(|is_doubtful| outcome.doubtful.extend(is_doubtful.then_some(number)))
                }
                _ => Err(INVALID_STEP),
            };
            let result = c.data.check_writes().map_err(CommandError::from).and(result);
            c.data.end(result.is_ok());
            own.for_each(drop);
            outcome.refused.extend(result.err().map(|error| (number, format!("{:.200}", error.0))));
        }
    }
}

impl Program for Import {
    fn run(&self, data: &mut dyn Transaction) -> Vec<u8> {
        let Shared { imports, reply_budget, id, .. } = &*self.server;
        let client_writes = (*id, imports.client_writes.load(Ordering::Relaxed));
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

    /// It has too many keys to lock each.
    fn is_slow(&self) -> bool {
        true
    }

    fn reach(&self) -> Reach {
        reach(self)
    }

    fn encode(&self) -> Bytes {
        let mut out = vec![self.partition.map_or(FORM, |_| FORM_WITH_PARTITION)];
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
    c: &mut Context<'_>,
    name: &[u8],
    mut steps: impl Iterator<Item = Step<'a>>,
) -> Done {
    if !c.access.covers(name) {
        return Err(KEY_NOT_COVERED);
    }
    let mut writer = KeyWriter::new(Key::new(name)?);
    steps.try_for_each(|step| writer.apply(c.data, &step))?;
    c.notify(Class::Generic, "restore", &writer.key);
    Ok(())
}

/// Runs a command that Redis has run at `since` or later. Returns whether it may have found a key or a field there that has
/// expired here.
fn run_command(c: &mut Context<'_>, a: &[&[u8]], since: Timestamp) -> Result<bool, CommandError> {
    let is_effect =
        |it: &&Command| it.has(Flags::WRITES) && (it.group != "scripting" || it.name == "function");
    let command = Command::find(a[0])
        .filter(is_effect)
        .ok_or(CommandError::new("ERR Lally cannot repeat this command"))?;
    let keys =
        command.keys.of(a).into_iter().map(|name| c.key(name)).collect::<Result<Vec<_>, _>>()?;
    let has_pattern = command.name == "sort"
        && a.windows(2)
            .skip(2)
            .any(|it| (is(it[0], "BY") || is(it[0], "GET")) && it[1].contains(&b'*'));
    let slots = keys.chunk_by(|a, b| slot(a.as_bytes()) == slot(b.as_bytes()));
    if c.data.is_partitioned() && (has_pattern || slots.count() > 1) {
        return Err(CROSS_SLOT);
    }
    let (now, may_have_forgotten) = (c.data.now(), c.data.horizon() >= since);
    let has_expired = |key: &Key| {
        let Some(record) = c.data.record(key) else { return may_have_forgotten };
        match record.key_type(now) {
            None => {
                may_have_forgotten
                    || record.life().until() >= Some(since)
                    || record.has_field_lifetimes()
            }
            Some(KeyType::Map) if command.group == "hash" => {
                let is_gone = |field: &&[u8]| {
                    record.has_field_lifetime(field) && record.found(Some(field), now).is_none()
                };
                (may_have_forgotten && !command.name.ends_with("set")) || a.iter().any(is_gone)
            }
            Some(KeyType::Map) => {
                command.has(Flags::READS_FIRST)
                    && (may_have_forgotten || record.has_field_lifetimes())
            }
            Some(_) => false,
        }
    };
    let is_doubtful = match command.name {
        "del" | "unlink" | "hdel" | "mset" => false,
        "set" if !a.iter().any(|it| is(it, "XX") || is(it, "KEEPTTL") || is(it, "IFEQ")) => false,
        // It reads keys that it does not name.
        "sort" => true,
        _ => keys.iter().any(has_expired),
    };
    c.reply.truncate(0);
    c.execute(command, a)?;
    // An expiry time that has passed removes without a trace.
    let has_removed = match command.name {
        "set" | "restore" | "pexpireat" | "expireat" => {
            keys.iter().any(|key| c.data.key_type(key).is_none())
        }
        "hpexpireat" => memchr::memmem::find(&c.reply.bytes, b":2\r").is_some(),
        _ => false,
    };
    Ok(is_doubtful || has_removed)
}

/// See [`Program::reach`].
fn reach(import: &Import) -> Reach {
    let (mut rest, mut partitions) = (&import.steps[..], PartitionSet::from_iter(import.partition));
    while let Some(step) = Step::decode(&mut rest) {
        match step {
            Step::Key(key) => partitions.insert(Partition::of(key)),
            Step::Command(db, a) => {
                for key in keys_of(db, &a) {
                    partitions.insert(Partition::of(&key));
                }
            }
            _ => {}
        }
    }
    match (partitions.is_empty(), import.steps.is_empty()) {
        (false, _) => Reach::Keys(partitions),
        (true, true) => Reach::NoKeys,
        (true, false) => Reach::AllNodes,
    }
}

pub(super) fn keys_of(db: u32, a: &[&[u8]]) -> Vec<Vec<u8>> {
    let names = a.first().and_then(|name| Command::find(name)).map(|it| it.keys.of(a));
    names.into_iter().flatten().map(|name| [&database_prefix(db), name].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapters::resp::server::shared::Imports;

    #[test]
    fn a_request_may_be_repeated_until_the_next_one_of_its_import_has_run() {
        let imports = Imports::default();
        let is_late =
            |(import, number)| imports.is_late(Header { import, number, since: Timestamp::ZERO });
        assert_eq!(
            [(1, 1), (1, 1), (1, 2), (2, 1), (1, 1), (1, 1)].map(is_late),
            [false, false, false, false, true, true]
        );
    }
}
