//! `Batch`: commands that are carried out together, as a [`Program`].
//!
//! All commands that a client has sent without waiting for replies are one batch, if they concern the data. So are those of a
//! transaction. A batch for another node is sent as bytes: numbers are big-endian, and each text has its length before it.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;

use crate::adapters::clients::errors::Code;
use crate::adapters::clients::metrics::Outcome;
use crate::adapters::clients::reply_budget::{Reservation, UNCOUNTED_BYTES};
use crate::adapters::resp::protocol::numbers::parse_integer;
use crate::adapters::resp::protocol::parser::Argument;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::adapters::resp::protocol::texts::{decode_partitions, encode_partitions, encode_texts};
use crate::adapters::resp::server::shared::Shared;
use crate::domain::layout::PartitionSet;
use crate::domain::{Access, Key, Partition, Role, slot};
use crate::ports::{Program, ProgramAnswer, Reach, Transaction, Verdict};

use super::command::{Command, Flags};
use super::context::Context;
use super::databases;
use super::report::{Report, Reporter, Tracks};
use super::scope::{Crossing, Scope};
use super::watched::{Watched, WatchedKeys};

/// A transaction of these commands may be divided.
const CACHE_WRITES: [&str; 12] = [
    "set",
    "setex",
    "psetex",
    "setnx",
    "mset",
    "del",
    "unlink",
    "expire",
    "pexpire",
    "expireat",
    "pexpireat",
    "persist",
];

/// The first byte, so that another form can be told apart.
const FORM: u8 = 1;

/// When the replies have this length, the rest of the commands is carried out later, unless this is a transaction.
pub(crate) const MAX_REPLY_BYTES: usize = 4 << 20;

/// The same when so many entries are written. That takes about 50 ms, and other clients wait meanwhile.
const MAX_WRITES: usize = 16_384;

/// The same for a script when earlier ones have run for so long.
const MAX_SCRIPT_TIME: Duration = Duration::from_millis(2);

/// A popped element takes about as long as so many bytes. So many elements count at most.
const POPPED: (usize, usize) = (64, 4_000_000);

/// The outcome of a command that is carried out later.
pub(crate) const LATER: u8 = u8::MAX;

/// The outcome of one that has missed its quorum.
const PARTIAL: u8 = LATER - 1;

/// What commands need to know of the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) db: u32,
    pub(crate) is_resp3: bool,
    /// Whether the client has waited for the keys, and tries again.
    pub(crate) is_waiting: bool,
    pub(crate) tracks: Tracks,
    pub(crate) access: Access,
}

/// Commands, and who has sent them.
pub(crate) struct Batch {
    pub(crate) server: Arc<Shared>,
    pub(crate) caller: Caller,
    /// What the client has sent.
    pub(crate) buffer: Bytes,
    pub(crate) arguments: Vec<Argument>,
    /// Each command, with the range of its arguments.
    pub(crate) commands: Vec<(&'static Command, Range<usize>)>,
    /// Set for a transaction.
    pub(crate) watched: Option<WatchedKeys>,
    /// The partitions that its listings cover, unless these are all.
    pub(super) listed: Option<PartitionSet>,
    /// How long the replies may be, if they are for another node.
    max_reply_bytes: usize,
    /// The memory of the replies, from when they are written on this node until the connection has them.
    reserved: Mutex<Option<Reservation>>,
}

impl Batch {
    pub(crate) fn new(server: Arc<Shared>, caller: Caller, buffer: Bytes) -> Self {
        Self {
            server,
            caller,
            buffer,
            arguments: Vec::new(),
            commands: Vec::new(),
            watched: None,
            listed: None,
            max_reply_bytes: usize::MAX,
            reserved: Mutex::default(),
        }
    }

    pub(crate) fn push(&mut self, command: &'static Command, arguments: Vec<Argument>) {
        let begun = self.arguments.len();
        if begun == 0 {
            self.arguments = arguments;
        } else {
            self.arguments.extend(arguments);
        }
        self.commands.push((command, begun..self.arguments.len()));
    }

    /// An empty batch of the same client, for some of the same arguments.
    pub(crate) fn without_commands(&self) -> Self {
        Self {
            watched: self.watched.clone(),
            ..Self::new(Arc::clone(&self.server), self.caller.clone(), self.buffer.clone())
        }
    }

    /// A copy whose listings cover only these partitions.
    pub(crate) fn listing(&self, partitions: PartitionSet) -> Self {
        Self {
            arguments: self.arguments.clone(),
            commands: self.commands.clone(),
            listed: Some(partitions),
            ..self.without_commands()
        }
    }

    /// The commands that were not carried out yet.
    pub(crate) fn rest(&self, outcomes: &[u8]) -> Option<Self> {
        let first = outcomes.iter().position(|outcome| *outcome == LATER)?;
        Some(Self {
            arguments: self.arguments.clone(),
            commands: self.commands.get(first..)?.to_vec(),
            ..self.without_commands()
        })
    }

    /// Takes the first command out, if it is one that waits for others.
    pub(crate) fn take_blocking(&mut self) -> Option<(&'static Command, Vec<Bytes>)> {
        self.commands.first().filter(|(command, _)| command.has(Flags::BLOCKS))?;
        let (command, range) = self.commands.remove(0);
        Some((command, self.arguments_of(&range).map(|text| self.buffer.slice_ref(text)).collect()))
    }

    pub(crate) fn arguments_of(&self, range: &Range<usize>) -> impl Iterator<Item = &[u8]> {
        let places = self.arguments.get(range.clone()).unwrap_or_default();
        places.iter().map(|place| self.buffer.get(place.clone()).unwrap_or_default())
    }

    /// The first key of the last wanted command that has any.
    pub(crate) fn last_key(&self, is_wanted: impl Fn(&Command) -> bool) -> Option<Key> {
        self.commands.iter().rev().filter(|(command, _)| is_wanted(command)).find_map(
            |(command, range)| {
                let arguments: Vec<&[u8]> = self.arguments_of(range).collect();
                databases::key(self.caller.db, command.keys.of(&arguments).first()?).ok()
            },
        )
    }

    /// Whether any command looks at the data. `PING` does not.
    pub(crate) fn reads(&self) -> bool {
        self.commands.iter().any(|(command, _)| command.has(Flags::READS))
    }

    /// Appends the replies in an answer to `out`. Returns the rest of the answer: the report, and the outcomes, one byte for each command. That
    /// is 0 for success, or one more than the number of the error in the metrics, or [`LATER`].
    ///
    /// Fails if the quorum was missed, or if another node has written long replies, and the room for them was used up meanwhile.
    pub(crate) fn take_replies(
        &self,
        answer: ProgramAnswer,
        out: &mut Reply,
    ) -> Result<(Report, Vec<u8>), CommandError> {
        const DROPPED: CommandError = CommandError::new(
            "BUSY the reply was dropped, because other replies use up max_reply_memory; a write may have taken effect",
        );
        let ProgramAnswer { reply: mut answer, verdict: Verdict::Success, .. } = answer else {
            return Err(CommandError::PARTIAL);
        };
        let outcomes = answer.split_off(answer.len().saturating_sub(self.commands.len())).to_vec();
        let report = Report::split_off(&mut answer).ok_or(DROPPED)?;
        let reserved = self.reserved.lock().take();
        if reserved.is_none() && answer.len() > UNCOUNTED_BYTES && !out.reserve(answer.len()) {
            out.refused = None;
            return Err(DROPPED);
        }
        out.append(answer);
        Ok((report, outcomes))
    }

    /// Begins a transaction. If it must not run, this returns the whole answer instead.
    fn begin<'a>(&'a self, context: &mut Context<'a>, watched: &WatchedKeys) -> Option<Vec<u8>> {
        let (mut report, mut outcome) = (Report::default(), 0);
        if let Err(error) = context.enter("exec", self.transaction_scope()) {
            context.reply.error(&error);
            outcome = outcome_of(&error);
            report.errors.extend(context.error_at(0).map(|text| (0, text)));
        } else if watched.iter().any(|(key, seen)| seen.has_changed(context.data, key)) {
            context.reply.null_array();
        } else {
            context.reply.array(self.commands.len());
            context.data.begin();
            return None;
        }
        let mut answer = std::mem::take(&mut context.reply.bytes);
        report.encode(&mut answer);
        answer.resize(answer.len() + self.commands.len(), outcome);
        Some(answer)
    }

    /// The scope of one of its commands.
    pub(crate) fn scope_of(&self, command: &Command, range: &Range<usize>) -> Scope<'_> {
        if command.keys.first > 0 && !command.keys.may_be_several() {
            let key = self.arguments_of(range).nth(command.keys.first);
            return key.map_or(Scope::NoKeys, |key| Scope::Slot(slot(key), key));
        }
        command.scope(&self.arguments_of(range).collect::<Vec<_>>())
    }

    /// The scope of all commands together, and of the watched keys.
    pub(crate) fn transaction_scope(&self) -> Scope<'_> {
        let mut keys: Vec<_> =
            self.watched.iter().flat_map(WatchedKeys::keys).map(Key::as_bytes).collect();
        let (mut is_divisible, mut on_all_nodes) = (keys.is_empty(), Vec::new());
        for (command, range) in &self.commands {
            is_divisible = is_divisible && CACHE_WRITES.contains(&command.name);
            match self.scope_of(command, range) {
                Scope::NoKeys => {}
                Scope::AllNodes => on_all_nodes.push(command.name),
                Scope::Listing => return Scope::Refused(Crossing::Command(command.name)),
                Scope::Slot(_, key) => keys.push(key),
                Scope::Divisible(more) => keys.extend(more),
                refused @ Scope::Refused(_) => return refused,
            }
        }
        // `SCRIPT` only sends a message, which any shard can do.
        match on_all_nodes.into_iter().find(|name| keys.is_empty() || *name != "script") {
            Some(_) if keys.is_empty() => Scope::AllNodes,
            Some(name) => Scope::Refused(Crossing::Command(name)),
            None => Scope::of_keys(keys, is_divisible),
        }
    }

    /// The scope of the transaction, or those of the first commands that can have one reach. The others have to run later.
    pub(super) fn scopes(&self) -> Vec<Scope<'_>> {
        if self.watched.is_some() {
            return vec![self.transaction_scope()];
        }
        let mut all =
            self.commands.iter().map(|(command, range)| self.scope_of(command, range)).peekable();
        let is_on_all_nodes = all.peek() == Some(&Scope::AllNodes);
        all.take_while(|it| (*it == Scope::AllNodes) == is_on_all_nodes).collect()
    }

    pub(super) fn find_reach(&self) -> Reach {
        let mut used = PartitionSet::default();
        for scope in self.scopes() {
            match scope {
                Scope::NoKeys | Scope::Refused(_) => {}
                Scope::AllNodes => return Reach::AllNodes,
                Scope::Listing => {
                    used = used.union(self.listed.as_ref().unwrap_or(&PartitionSet::all()));
                }
                Scope::Slot(slot, _) => used.insert(Partition::of_slot(slot)),
                Scope::Divisible(keys) => {
                    keys.into_iter().map(Partition::of).for_each(|it| used.insert(it));
                }
            }
        }
        if used.is_empty() { Reach::NoKeys } else { Reach::Keys(used) }
    }
}

impl Program for Batch {
    fn run(&self, data: &mut dyn Transaction) -> Vec<u8> {
        let mut outcomes = Vec::with_capacity(self.commands.len());
        let mut reply = Reply::new(&self.server.reply_budget, self.caller.is_resp3);
        reply.max_bytes = self.max_reply_bytes;
        let mut scopes =
            (self.watched.is_none() && data.is_partitioned()).then(|| self.scopes().into_iter());
        let mut context = Context {
            db: self.caller.db,
            reporter: Reporter::new(self.caller.tracks),
            is_waiting: self.caller.is_waiting,
            ..Context::new(data, reply, &self.caller.access, &self.server)
        };
        if let Some(answer) = self.watched.as_ref().and_then(|it| self.begin(&mut context, it)) {
            return answer;
        }
        let mut arguments: Vec<&[u8]> = Vec::with_capacity(8);
        let (mut is_kept, written_before) = (true, context.data.written());
        let mut first_script = None;
        let mut is_slow = |command: &Command| {
            if command.group != "scripting" {
                return false;
            }
            let now = Instant::now();
            now > *first_script.get_or_insert(now) + MAX_SCRIPT_TIME
        };
        for (command, range) in &self.commands {
            let is_long = context.reply.bytes.len() > MAX_REPLY_BYTES
                || context.data.written() > written_before + MAX_WRITES;
            let is_out_of_reach = scopes.as_ref().is_some_and(|it| it.len() == 0);
            if self.watched.is_none() && (is_long || is_out_of_reach || is_slow(command)) {
                outcomes.resize(self.commands.len(), LATER);
                break;
            }
            // Outside of a transaction, each script has its own time.
            context.scripts_end.take_if(|_| self.watched.is_none());
            context.may_wait = command.has(Flags::BLOCKS) && self.watched.is_none();
            arguments.clear();
            arguments.extend(self.arguments_of(range));
            let begun = context.reply.bytes.len();
            if command.is_deferred() {
                context.reporter.report.deferred.insert(outcomes.len(), begun);
                outcomes.push(0);
                continue;
            }
            let outcome = if let Some(scope) = scopes.as_mut().and_then(Iterator::next) {
                context.execute_within(scope, command, &arguments)
            } else if command.may_cross_slots() && self.watched.is_none() {
                context.execute_within(self.scope_of(command, range), command, &arguments)
            } else {
                context.execute(command, &arguments)
            };
            if let Some(error) = context.error_at(begun) {
                context.reporter.report.errors.insert(outcomes.len(), error);
            }
            // A command without room for its reply had no effect.
            match outcome {
                Err(error) if context.lacked_room && self.watched.is_some() => {
                    is_kept = false;
                    context.reporter.report.deferred.clear();
                    context.reply.truncate(0);
                    context.reply.error(&error);
                    outcomes = vec![outcome_of(&error); self.commands.len()];
                    break;
                }
                // It may fit when the replies before it are sent.
                Err(_) if context.lacked_room && begun > 0 => {
                    context.reply.truncate(begun);
                    outcomes.resize(self.commands.len(), LATER);
                    break;
                }
                Err(error) => outcomes.push(outcome_of(&error)),
                // The connection waits, and then goes on with the rest. If the command is alone, that is what it does now.
                Ok(())
                    if context.may_wait
                        && self.commands.len() > 1
                        && context.reply.is_nothing_from(begun) =>
                {
                    context.reply.truncate(begun);
                    outcomes.resize(self.commands.len(), LATER);
                    break;
                }
                Ok(()) => outcomes.push(0),
            }
        }
        if self.watched.is_some() {
            context.data.end(is_kept);
        }
        if context.data.written() > written_before {
            self.server.imports.client_writes.fetch_add(1, Ordering::Relaxed);
        }
        let (mut reply, reservation) = context.reply.into_parts();
        *self.reserved.lock() = Some(reservation);
        context.reporter.report.encode(&mut reply);
        reply.append(&mut outcomes);
        reply
    }

    fn writes(&self) -> bool {
        self.commands.iter().any(|(command, _)| command.has(Flags::WRITES | Flags::PUBSUB))
            || self.watched.is_some()
    }

    fn grows(&self) -> bool {
        let is_script =
            |command: &Command| command.has(Flags::WRITES) && command.group == "scripting";
        self.commands.iter().any(|(command, _)| command.has(Flags::GROWS) || is_script(command))
    }

    fn bytes(&self) -> usize {
        // If the reply to a pop comes too late, its elements are lost.
        let pops = self.commands.iter().filter(|(command, _)| command.has(Flags::POPS_MANY));
        let counts = pops.filter_map(|(_, range)| {
            let count = parse_integer(self.arguments_of(range).skip(2).last()?)?;
            Some(usize::try_from(count).ok()?.min(POPPED.1))
        });
        self.buffer.len() + POPPED.0 * counts.fold(0, |all, count| POPPED.1.min(all + count))
    }

    fn is_slow(&self) -> bool {
        self.commands.iter().any(|(command, _)| command.group == "scripting")
    }

    fn reach(&self) -> Reach {
        self.find_reach()
    }

    fn encode(&self) -> Bytes {
        let Caller { db, is_resp3, is_waiting, tracks, access } = &self.caller;
        let mut out = Vec::with_capacity(64 + self.buffer.len().min(1 << 16));
        out.put_u8(FORM);
        let text = |out: &mut Vec<u8>, text: &[u8]| {
            out.put_u32(u32::try_from(text.len()).unwrap_or(u32::MAX));
            out.put_slice(text);
        };
        out.put_u32(*db);
        let tracks = u8::from(tracks.reads) << 2 | u8::from(tracks.writes) << 3;
        let is_listed = u8::from(self.listed.is_some()) << 4;
        out.put_u8(u8::from(*is_resp3) | u8::from(*is_waiting) << 1 | tracks | is_listed);
        encode_access(access, &mut out);
        let room = self.max_reply_bytes.min(self.server.reply_budget.room());
        out.put_u32(u32::try_from(room).unwrap_or(u32::MAX));
        match &self.watched {
            None => out.put_u32(0),
            Some(watched) => {
                out.put_u32(u32::try_from(watched.len() + 1).unwrap_or(u32::MAX));
                for (key, seen) in watched {
                    text(&mut out, key.stored());
                    seen.encode(&mut out);
                }
            }
        }
        out.put_u32(u32::try_from(self.commands.len()).unwrap_or(u32::MAX));
        for (_, range) in &self.commands {
            out.put_u32(u32::try_from(range.len()).unwrap_or(u32::MAX));
            self.arguments_of(range).for_each(|argument| text(&mut out, argument));
        }
        if let Some(listed) = &self.listed {
            encode_partitions(listed, &mut out);
        }
        out.into()
    }
}

/// Reads what [`Program::encode`] has written. `None` if these bytes are something else.
pub(crate) fn decode(server: &Arc<Shared>, bytes: &Bytes) -> Option<Batch> {
    let mut rest = &bytes[..];
    let text = |rest: &mut &[u8]| {
        let len = usize::try_from(rest.try_get_u32().ok()?).ok()?;
        let (text, behind) = rest.split_at_checked(len)?;
        let place = bytes.len() - rest.len();
        *rest = behind;
        Some(place..place + text.len())
    };
    if rest.try_get_u8().ok()? != FORM {
        return None;
    }
    let db = rest.try_get_u32().ok().filter(|db| *db < databases::DATABASES)?;
    let flags = rest.try_get_u8().ok()?;
    let (is_resp3, is_waiting) = (flags & 1 != 0, flags & 2 != 0);
    let tracks = Tracks { reads: flags & 4 != 0, writes: flags & 8 != 0 };
    let access = decode_access(&mut rest)?;
    let mut batch = Batch::new(
        Arc::clone(server),
        Caller { db, is_resp3, is_waiting, tracks, access },
        bytes.clone(),
    );
    batch.max_reply_bytes = usize::try_from(rest.try_get_u32().ok()?).ok()?;
    let watched = rest.try_get_u32().ok()?;
    if watched > 0 {
        let mut keys = WatchedKeys::new();
        for _ in 1..watched {
            let key = Key::from_stored(bytes.get(text(&mut rest)?)?).ok()?;
            keys.insert(key, Watched::decode(&mut rest)?);
        }
        batch.watched = Some(keys);
    }
    for _ in 0..rest.try_get_u32().ok()? {
        let begun = batch.arguments.len();
        for _ in 0..rest.try_get_u32().ok()? {
            batch.arguments.push(text(&mut rest)?);
        }
        let name = bytes.get(batch.arguments.get(begun)?.clone())?;
        batch.commands.push((Command::find(name)?, begun..batch.arguments.len()));
    }
    if flags & 16 != 0 {
        batch.listed = Some(decode_partitions(&mut rest)?);
    }
    rest.is_empty().then_some(batch)
}

pub(super) fn encode_access(access: &Access, out: &mut Vec<u8>) {
    out.put_u8(access.role() as u8);
    for texts in [access.prefixes(), access.denied()] {
        out.put_u32(u32::try_from(texts.len()).unwrap_or(u32::MAX));
        out.put_slice(&encode_texts(texts));
    }
}

pub(super) fn decode_access(rest: &mut &[u8]) -> Option<Access> {
    let role = rest.try_get_u8().ok()?;
    let role = Role::ALL.into_iter().find(|known| *known as u8 == role)?;
    let (mut prefixes, mut denied) = (Vec::new(), Vec::new());
    for texts in [&mut prefixes, &mut denied] {
        for _ in 0..rest.try_get_u32().ok()? {
            let len = rest.try_get_u32().ok()?;
            texts.push(String::from_utf8(rest.split_off(..len as usize)?.to_vec()).ok()?);
        }
    }
    let access = if prefixes.is_empty() {
        Access::to_all_keys(role)
    } else {
        Access::to_prefixes(role, prefixes).ok()?
    };
    Some(access.denying(&denied))
}

/// The outcome of a command that has failed.
pub(crate) fn outcome_of(error: &CommandError) -> u8 {
    if *error == CommandError::PARTIAL { PARTIAL } else { 1 + error.code() as u8 }
}

/// The outcome of a command in the metrics.
pub(crate) fn counted_as(outcome: u8) -> Outcome {
    match outcome {
        0 => Outcome::Success,
        _ => Code::ALL
            .get(usize::from(outcome - 1))
            .map_or(Outcome::Partial, |code| Outcome::Refused(*code)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapters::resp::RedisPrograms;
    use crate::domain::Timestamp;
    use proptest::prelude::{ProptestConfig, any, prop_assert, proptest};

    fn batch() -> Batch {
        let access = Access::to_prefixes(Role::Write, vec!["a".into()]).unwrap();
        let access = access.denying(&["flushall".into()]);
        let caller = Caller {
            db: 3,
            is_resp3: true,
            is_waiting: true,
            tracks: Tracks { reads: true, writes: false },
            access,
        };
        let mut batch = Batch::new(RedisPrograms::default().0, caller, "seta1get".into());
        batch.push(Command::find(b"set").unwrap(), vec![0..3, 3..4, 4..5]);
        batch.push(Command::find(b"get").unwrap(), vec![5..8, 3..4]);
        let seen = Watched { newest: Timestamp::from_nanos(7), checksum: 9 };
        batch.watched = Some([(Key::new("k").unwrap(), seen)].into());
        batch.listing(PartitionSet::all())
    }

    #[test]
    fn a_batch_survives_its_way_to_another_node() {
        let (sent, server) = (batch(), RedisPrograms::default().0);
        let received = decode(&server, &sent.encode()).unwrap();
        assert_eq!((&received.caller, &received.watched), (&sent.caller, &sent.watched));
        assert_eq!(received.encode(), sent.encode());
        assert!(received.writes() && received.commands.len() == 2);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn bytes_that_are_no_batch_are_refused(
            place in any::<proptest::sample::Index>(), byte in any::<u8>(), len in any::<proptest::sample::Index>(),
        ) {
            let (server, mut bytes) = (RedisPrograms::default().0, batch().encode().to_vec());
            let len = len.index(bytes.len());
            prop_assert!(decode(&server, &Bytes::copy_from_slice(&bytes[..len])).is_none());
            let place = place.index(bytes.len());
            bytes[place] = byte;
            drop(decode(&server, &bytes.into()));
        }
    }
}
