//! `Batch`: commands that are executed together, as a [`CommandBatch`].
//!
//! The data commands of a pipeline form one batch. So do the commands of a transaction. A batch for another node
//! is serialized: numbers are big-endian, and each string is prefixed with its length.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes};
use lally_clients::errors::Code;
use lally_clients::reply_budget::{Reservation, UNCOUNTED_BYTES};
use lally_clients::stats::metrics::Outcome;
use lally_domain::layout::PartitionSet;
use lally_domain::{Access, Key, Partition, Role, slot};
use lally_ports::{BatchResponse, CommandBatch, KeyScope, Transaction, Verdict};
use parking_lot::Mutex;

use crate::protocol::numbers::parse_integer;
use crate::protocol::parser::Argument;
use crate::protocol::reply::{CommandError, Reply};
use crate::protocol::texts::{decode_partitions, encode_partitions, encode_texts};
use crate::server::shared::Shared;
use crate::table::command::Command;
use crate::table::flags::Flags;
use crate::table::scope::{Crossing, Scope};

use super::context::Context;
use super::databases;
use super::report::{Report, Reporter, Tracks};
use super::watched::{Watched, WatchedKeys};

/// The first byte of an encoded batch. It identifies the format.
const FORMAT_TAG: u8 = 1;

/// Once the replies exceed this size, the remaining commands are postponed, except in a transaction.
pub(crate) const MAX_REPLY_BYTES: usize = 4 << 20;

/// Once a batch has written more entries than this, its remaining commands are postponed, except in a transaction.
/// These writes take about 50 ms, and block other clients.
const MAX_WRITES: usize = 16_384;

/// A script is postponed if earlier scripts of the batch have run for this long, except in a transaction.
const MAX_SCRIPT_TIME: Duration = Duration::from_millis(2);

/// The estimated cost of one popped element, in bytes.
const POPPED_ELEMENT_BYTES: usize = 64;

/// The most popped elements that count towards the cost of a batch.
const MAX_POPPED_ELEMENTS: usize = 4_000_000;

/// The outcome byte of a postponed command.
pub(crate) const LATER: u8 = u8::MAX;

/// The outcome byte of a command that missed its quorum.
const PARTIAL: u8 = LATER - 1;

/// What commands need to know of the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) db: u32,
    pub(crate) is_resp3: bool,
    /// Whether this is the retry of a blocked client.
    pub(crate) is_waiting: bool,
    pub(crate) tracks: Tracks,
    pub(crate) access: Access,
}

/// Commands that are executed together, and the client that sent them.
pub(crate) struct Batch {
    pub(crate) server: Arc<Shared>,
    pub(crate) caller: Caller,
    /// The raw bytes that the client sent.
    pub(crate) buffer: Bytes,
    pub(crate) arguments: Vec<Argument>,
    /// Each command, with the range of its arguments.
    pub(crate) commands: Vec<(&'static Command, Range<usize>)>,
    /// The watched keys. `Some` if the batch is a transaction.
    pub(crate) watched: Option<WatchedKeys>,
    /// The partitions that key listings cover. `None` means all.
    pub(crate) listed: Option<PartitionSet>,
    /// The size limit for replies that are sent to another node.
    max_reply_bytes: usize,
    /// Memory reserved for replies that were written on this node, until the connection takes them.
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

    /// Builds a batch from a copy of these commands.
    pub(crate) fn of(
        server: &Arc<Shared>,
        caller: Caller,
        commands: &[(&'static Command, &[&[u8]])],
    ) -> Self {
        let (mut batch, mut buffer) =
            (Self::new(Arc::clone(server), caller, Bytes::new()), Vec::new());
        for (command, arguments) in commands {
            let mut ranges = Vec::with_capacity(arguments.len());
            for argument in *arguments {
                ranges.push(buffer.len()..buffer.len() + argument.len());
                buffer.extend_from_slice(argument);
            }
            batch.push(command, ranges);
        }
        batch.buffer = buffer.into();
        batch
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

    /// Returns an empty batch with the same client, buffer and watched keys.
    pub(crate) fn without_commands(&self) -> Self {
        Self {
            watched: self.watched.clone(),
            ..Self::new(Arc::clone(&self.server), self.caller.clone(), self.buffer.clone())
        }
    }

    /// Returns a copy whose key listings cover only `partitions`.
    pub(crate) fn listing(&self, partitions: PartitionSet) -> Self {
        Self {
            arguments: self.arguments.clone(),
            commands: self.commands.clone(),
            listed: Some(partitions),
            ..self.without_commands()
        }
    }

    /// Returns a batch of the postponed commands, if there are any.
    pub(crate) fn rest(&self, outcomes: &[u8]) -> Option<Self> {
        let first = outcomes.iter().position(|outcome| *outcome == LATER)?;
        Some(Self {
            arguments: self.arguments.clone(),
            commands: self.commands.get(first..)?.to_vec(),
            ..self.without_commands()
        })
    }

    /// Removes and returns the first command if it is a blocking one.
    pub(crate) fn take_blocking(&mut self) -> Option<(&'static Command, Vec<Bytes>)> {
        self.commands.first().filter(|(command, _)| command.has(Flags::BLOCKS))?;
        let (command, range) = self.commands.remove(0);
        Some((command, self.arguments_of(&range).map(|text| self.buffer.slice_ref(text)).collect()))
    }

    pub(crate) fn arguments_of(&self, range: &Range<usize>) -> impl Iterator<Item = &[u8]> {
        let places = self.arguments.get(range.clone()).unwrap_or_default();
        places.iter().map(|place| self.buffer.get(place.clone()).unwrap_or_default())
    }

    /// Returns the first key of the last command that matches `is_wanted` and has a key.
    pub(crate) fn last_key(&self, is_wanted: impl Fn(&Command) -> bool) -> Option<Key> {
        self.commands.iter().rev().filter(|(command, _)| is_wanted(command)).find_map(
            |(command, range)| {
                let arguments: Vec<&[u8]> = self.arguments_of(range).collect();
                databases::key(self.caller.db, command.keys.of(&arguments).first()?).ok()
            },
        )
    }

    /// Whether any command reads data. For example, `PING` does not.
    pub(crate) fn reads(&self) -> bool {
        self.commands.iter().any(|(command, _)| command.has(Flags::READS))
    }

    /// Appends the replies in `answer` to `out`. Returns the report and the outcomes, one byte for each command:
    /// 0 for success, 1 plus the error's number in the metrics, or [`LATER`].
    ///
    /// Fails if the quorum was missed, or if large replies from another node no longer fit in the reply budget.
    pub(crate) fn take_replies(
        &self,
        answer: BatchResponse,
        out: &mut Reply,
    ) -> Result<(Report, Vec<u8>), CommandError> {
        const DROPPED: CommandError = CommandError::new(
            "BUSY the reply was dropped, because other replies use up max_reply_memory; a write may have taken effect",
        );
        let BatchResponse { reply: mut answer, verdict: Verdict::Success, .. } = answer else {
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

    /// Returns the scope of one command of this batch.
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
            is_divisible = is_divisible && command.has(Flags::CACHE_WRITE);
            match self.scope_of(command, range) {
                Scope::NoKeys => {}
                Scope::AllNodes => on_all_nodes.push(*command),
                Scope::Listing => return Scope::Refused(Crossing::Command(command.name)),
                Scope::Slot(_, key) => keys.push(key),
                Scope::Divisible(more) => keys.extend(more),
                refused @ Scope::Refused(_) => return refused,
            }
        }
        match on_all_nodes.into_iter().find(|it| keys.is_empty() || !it.has(Flags::ANY_SHARD)) {
            Some(_) if keys.is_empty() => Scope::AllNodes,
            Some(command) => Scope::Refused(Crossing::Command(command.name)),
            None => Scope::of_keys(keys, is_divisible),
        }
    }

    /// Returns the scope of the transaction, or the scopes of the leading commands that can run together.
    /// The remaining commands are postponed.
    pub(crate) fn scopes(&self) -> Vec<Scope<'_>> {
        if self.watched.is_some() {
            return vec![self.transaction_scope()];
        }
        let mut all =
            self.commands.iter().map(|(command, range)| self.scope_of(command, range)).peekable();
        let is_on_all_nodes = all.peek() == Some(&Scope::AllNodes);
        all.take_while(|it| (*it == Scope::AllNodes) == is_on_all_nodes).collect()
    }
}

impl CommandBatch for Batch {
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
            if !command.is_scripting() {
                return false;
            }
            let now = Instant::now();
            now > *first_script.get_or_insert(now) + MAX_SCRIPT_TIME
        };
        for (command, range) in &self.commands {
            let is_long = context.reply.bytes.len() > MAX_REPLY_BYTES
                || context.data.written() > written_before + MAX_WRITES;
            let is_out_of_scope = scopes.as_ref().is_some_and(|it| it.len() == 0);
            if self.watched.is_none() && (is_long || is_out_of_scope || is_slow(command)) {
                outcomes.resize(self.commands.len(), LATER);
                break;
            }
            // Outside a transaction, each script has its own time limit.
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
            // A command whose reply did not fit had no effect.
            match outcome {
                Err(error) if context.reply_did_not_fit && self.watched.is_some() => {
                    is_kept = false;
                    context.reporter.report.deferred.clear();
                    context.reply.truncate(0);
                    context.reply.error(&error);
                    outcomes = vec![outcome_of(&error); self.commands.len()];
                    break;
                }
                // It may fit when the replies before it are sent.
                Err(_) if context.reply_did_not_fit && begun > 0 => {
                    context.reply.truncate(begun);
                    outcomes.resize(self.commands.len(), LATER);
                    break;
                }
                Err(error) => outcomes.push(outcome_of(&error)),
                // Postpone, so that the connection blocks and then continues. A lone command is already in that state.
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
        let is_script = |command: &Command| command.has(Flags::WRITES) && command.is_scripting();
        self.commands.iter().any(|(command, _)| command.has(Flags::GROWS) || is_script(command))
    }

    fn bytes(&self) -> usize {
        // If the reply to a pop comes too late, its elements are lost.
        let pops = self.commands.iter().filter(|(command, _)| command.has(Flags::POPS_MANY));
        let counts = pops.filter_map(|(_, range)| {
            let count = parse_integer(self.arguments_of(range).skip(2).last()?)?;
            Some(usize::try_from(count).ok()?.min(MAX_POPPED_ELEMENTS))
        });
        self.buffer.len()
            + POPPED_ELEMENT_BYTES
                * counts.fold(0, |all, count| MAX_POPPED_ELEMENTS.min(all + count))
    }

    fn is_slow(&self) -> bool {
        self.commands.iter().any(|(command, _)| command.is_scripting())
    }

    fn key_scope(&self) -> KeyScope {
        let mut used = PartitionSet::default();
        for scope in self.scopes() {
            match scope {
                Scope::NoKeys | Scope::Refused(_) => {}
                Scope::AllNodes => return KeyScope::AllNodes,
                Scope::Listing => {
                    used = used.union(self.listed.as_ref().unwrap_or(&PartitionSet::all()));
                }
                Scope::Slot(slot, _) => used.insert(Partition::of_slot(slot)),
                Scope::Divisible(keys) => {
                    keys.into_iter().map(Partition::of).for_each(|it| used.insert(it));
                }
            }
        }
        if used.is_empty() { KeyScope::NoKeys } else { KeyScope::Keys(used) }
    }

    fn encode(&self) -> Bytes {
        let Caller { db, is_resp3, is_waiting, tracks, access } = &self.caller;
        let mut out = Vec::with_capacity(64 + self.buffer.len().min(1 << 16));
        out.put_u8(FORMAT_TAG);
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

/// Decodes the output of [`CommandBatch::encode`]. Returns `None` if the bytes are invalid.
pub(crate) fn decode(server: &Arc<Shared>, bytes: &Bytes) -> Option<Batch> {
    let mut rest = &bytes[..];
    let text = |rest: &mut &[u8]| {
        let len = usize::try_from(rest.try_get_u32().ok()?).ok()?;
        let (text, behind) = rest.split_at_checked(len)?;
        let place = bytes.len() - rest.len();
        *rest = behind;
        Some(place..place + text.len())
    };
    if rest.try_get_u8().ok()? != FORMAT_TAG {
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

pub(crate) fn encode_access(access: &Access, out: &mut Vec<u8>) {
    out.put_u8(access.role() as u8);
    for texts in [access.prefixes(), access.denied()] {
        out.put_u32(u32::try_from(texts.len()).unwrap_or(u32::MAX));
        out.put_slice(&encode_texts(texts));
    }
}

pub(crate) fn decode_access(rest: &mut &[u8]) -> Option<Access> {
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

/// Returns the outcome byte of a failed command.
pub(crate) fn outcome_of(error: &CommandError) -> u8 {
    if *error == CommandError::PARTIAL { PARTIAL } else { 1 + error.code() as u8 }
}

/// Converts an outcome byte to the outcome that metrics count.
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
    use crate::RedisExecutor;
    use lally_domain::Timestamp;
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
        let mut batch = Batch::new(RedisExecutor::default().0, caller, "seta1get".into());
        batch.push(Command::find(b"set").unwrap(), vec![0..3, 3..4, 4..5]);
        batch.push(Command::find(b"get").unwrap(), vec![5..8, 3..4]);
        let seen = Watched { newest: Timestamp::from_nanos(7), checksum: 9 };
        batch.watched = Some([(Key::new("k").unwrap(), seen)].into());
        batch.listing(PartitionSet::all())
    }

    #[test]
    fn batch_round_trips() {
        let (sent, server) = (batch(), RedisExecutor::default().0);
        let received = decode(&server, &sent.encode()).unwrap();
        assert_eq!((&received.caller, &received.watched), (&sent.caller, &sent.watched));
        assert_eq!(received.encode(), sent.encode());
        assert!(received.writes() && received.commands.len() == 2);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn invalid_bytes_are_rejected_without_panic(
            place in any::<proptest::sample::Index>(), byte in any::<u8>(), len in any::<proptest::sample::Index>(),
        ) {
            let (server, mut bytes) = (RedisExecutor::default().0, batch().encode().to_vec());
            let len = len.index(bytes.len());
            prop_assert!(decode(&server, &Bytes::copy_from_slice(&bytes[..len])).is_none());
            let place = place.index(bytes.len());
            bytes[place] = byte;
            drop(decode(&server, &bytes.into()));
        }
    }
}
