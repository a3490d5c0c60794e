//! `Split`: a batch whose keys are in several shards.
//!
//! Each command becomes one *piece* for each of its slots. A round sends the pending pieces to their shards in
//! parallel, using the current layout. So the commands on a key keep their order, even if it moves. Replies are
//! written in command order. `listings.rs` has the commands that apply to all shards.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use lally_domain::layout::{Layout, ShardId};
use lally_domain::{Partition, slot};

use crate::execution::batch::{Batch, MAX_REPLY_BYTES};
use crate::execution::report::{Refusals, Report};
use crate::protocol::parser::Argument;
use crate::protocol::replies::Replies;
use crate::protocol::reply::{CommandError, Reply};
use crate::table::command::{Command, Merge};
use crate::table::flags::Flags;
use crate::table::permissions::check_access;
use crate::table::scope::Scope;

/// How many times a batch may be split again because the layout has changed.
pub(crate) const MAX_RETRIES: usize = 16;

type Answer = Result<Bytes, CommandError>;

/// The progress of a batch that is split across shards: the commands whose replies are not complete yet.
#[derive(Default)]
pub(crate) struct Split {
    pub(crate) steps: VecDeque<SplitCommand>,
    /// What the pieces have read and written.
    pub(crate) report: Report,
    pub(crate) retries: usize,
}

/// One command of a split batch, with its pieces.
pub(crate) struct SplitCommand {
    command: &'static Command,
    pieces: Vec<Piece>,
    /// For each key, the index of its piece. Empty if the command was not split.
    order: Vec<usize>,
}

pub(crate) struct Piece {
    target: Target,
    pub(crate) arguments: Vec<Argument>,
    pub(crate) answer: Option<Answer>,
}

/// Where a piece runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    Here,
    AllNodes,
    Shard(ShardId),
    Slot(u16),
}

impl Target {
    fn of(command: &Command, scope: &Scope<'_>) -> Self {
        match scope {
            Scope::Slot(slot, _) => Self::Slot(*slot),
            Scope::AllNodes => Self::AllNodes,
            _ if command.has(Flags::READS | Flags::WRITES | Flags::PUBSUB) => {
                Self::Shard(ShardId::EVERYONE)
            }
            _ => Self::Here,
        }
    }

    /// Resolves a slot target to its shard. Other targets are unchanged.
    fn within(self, layout: &Layout) -> Self {
        let Self::Slot(slot) = self else { return self };
        Self::Shard(layout.shard_of(Partition::of_slot(slot)))
    }
}

impl Batch {
    /// Whether the whole batch can run in one place, without being split.
    pub(crate) fn has_one_target(&self, layout: &Layout) -> bool {
        if self.watched.is_some() {
            return !matches!(self.transaction_scope(), Scope::Divisible(_));
        }
        let mut first = None;
        self.commands.iter().all(|(command, range)| {
            let scope = self.scope_of(command, range);
            let target = Target::of(command, &scope).within(layout);
            !matches!(scope, Scope::Listing | Scope::Divisible(_))
                && *first.get_or_insert(target) == target
        })
    }

    /// Fails unless the token allows the whole command. Checking its pieces separately is not enough.
    pub(crate) fn check_access(
        &self,
        command: &Command,
        range: &Range<usize>,
    ) -> Result<(), CommandError> {
        check_access(&self.caller.access, command, &self.arguments_of(range).collect::<Vec<_>>())
    }
}

impl Split {
    /// Splits the leading commands of a batch, up to one that must run alone.
    pub(crate) fn new(batch: &Batch, mut refusals: Refusals, layout: &Layout) -> Self {
        let mut split = Self::default();
        for (place, (command, range)) in batch.commands.iter().enumerate() {
            let scope = batch.scope_of(command, range);
            if scope == Scope::Listing || (command.has(Flags::BLOCKS) && batch.commands.len() > 1) {
                break;
            }
            let arguments = batch.arguments.get(range.clone()).unwrap_or_default();
            let whole = |refusal: Option<CommandError>| {
                let target = Target::of(command, &scope);
                let piece =
                    Piece { target, arguments: arguments.to_vec(), answer: refusal.map(Err) };
                SplitCommand { command, pieces: vec![piece], order: Vec::new() }
            };
            split.steps.push_back(match &scope {
                Scope::Divisible(keys) if layout.is_partitioned() => {
                    match batch.check_access(command, range) {
                        Ok(()) => SplitCommand::divided(command, arguments, keys),
                        Err(error) => whole(Some(error)),
                    }
                }
                _ => whole(refusals.remove(&place)),
            });
            if scope == Scope::AllNodes {
                break;
            }
        }
        split
    }

    /// The pieces that can run now, in groups that run together.
    pub(crate) fn next_round(
        &mut self,
        layout: &Layout,
    ) -> Vec<Vec<(&'static Command, &mut Piece)>> {
        let answers =
            self.steps.iter().flat_map(|it| &it.pieces).filter_map(|it| it.answer.as_ref());
        // Once the buffered replies are too large, continue only in the shards that the first command waits for.
        let is_full = answers.flatten().map(Bytes::len).sum::<usize>() > MAX_REPLY_BYTES;
        let (mut groups, mut written) = (BTreeMap::<_, Vec<_>>::new(), BTreeSet::new());
        'steps: for (place, SplitCommand { command, pieces, .. }) in
            self.steps.iter_mut().enumerate()
        {
            for piece in pieces.iter_mut().filter(|it| it.answer.is_none()) {
                let target = piece.target.within(layout);
                if (target == Target::AllNodes && place > 0)
                    || (command.wakes_others() && written.iter().any(|it| *it != target))
                {
                    break 'steps;
                }
                written.extend(command.has(Flags::WRITES).then_some(target));
                if !is_full || place == 0 || groups.contains_key(&target) {
                    groups.entry(target).or_default().push((*command, piece));
                }
            }
        }
        groups.into_values().collect()
    }

    /// Removes and returns the first command, if all its pieces have run.
    pub(crate) fn take_complete(&mut self) -> Option<SplitCommand> {
        self.steps.front().filter(|step| step.pieces.iter().all(|it| it.answer.is_some()))?;
        self.steps.pop_front()
    }
}

impl SplitCommand {
    /// Splits a command by slot. Its arguments must be keys, or pairs of a key and a value.
    fn divided(command: &'static Command, arguments: &[Argument], keys: &[&[u8]]) -> Self {
        let (name, rest) = arguments.split_at(1);
        let (mut pieces, mut numbers, mut order) = (Vec::new(), BTreeMap::new(), Vec::new());
        for (slot, own) in keys.iter().map(|key| slot(key)).zip(rest.chunks(command.keys.step)) {
            let number = *numbers.entry(slot).or_insert(pieces.len());
            order.push(number);
            if let Some(Piece { arguments, .. }) = pieces.get_mut(number) {
                arguments.extend_from_slice(own);
            } else {
                pieces.push(Piece {
                    target: Target::Slot(slot),
                    arguments: [name, own].concat(),
                    answer: None,
                });
            }
        }
        Self { command, pieces, order }
    }

    /// Merges the replies of the pieces into one reply. Writes nothing if it returns an error.
    pub(crate) fn write_reply(self, out: &mut Reply) -> Result<(), CommandError> {
        let has_written = self.command.has(Flags::WRITES)
            && self.pieces.iter().any(|it| matches!(it.answer, Some(Ok(_))));
        let mut replies =
            match self.pieces.into_iter().filter_map(|it| it.answer).collect::<Result<Vec<_>, _>>()
            {
                Err(error) if has_written => {
                    return Err(format!(
                        "{}; the command has taken effect in other slots",
                        error.0
                    )
                    .into());
                }
                replies => replies?,
            };
        if replies.len() == 1 || self.command.merge == Merge::Any {
            out.append(replies.pop().unwrap_or_default());
        } else if self.command.merge == Merge::ByKey {
            let mut values: Vec<_> = replies.into_iter().map(Replies::inside).collect();
            out.array(self.order.len());
            for number in self.order {
                out.append(values.get_mut(number).and_then(Replies::next).unwrap_or_default());
            }
        } else {
            out.integer(replies.iter().map(|it| Replies::number(it)).sum());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RedisExecutor;
    use crate::execution::batch::Caller;
    use crate::execution::report::Tracks;
    use lally_domain::{Access, NodeId};

    /// The commands that run in each round. Each of the keys `a` and `b` has a shard of its own.
    fn rounds(commands: &'static str) -> Vec<String> {
        let mut layout = Layout::default();
        layout.copies = 1;
        for (node, key) in (1..).zip([b"a", b"b"]) {
            let id =
                layout.begin_move([Partition::of(key)].into_iter().collect(), &[NodeId::new(node)]);
            layout.switch_move(id.unwrap());
        }
        let caller = Caller {
            db: 0,
            is_resp3: false,
            is_waiting: false,
            tracks: Tracks::default(),
            access: Access::EVERYTHING,
        };
        let (mut batch, mut end) =
            (Batch::new(RedisExecutor::default().0, caller, commands.into()), 0);
        for command in commands.split(',') {
            let places = command.split(' ').map(|word| {
                end += word.len() + 1;
                end - word.len() - 1..end - 1
            });
            let places: Vec<_> = places.collect();
            batch.push(Command::find(&commands.as_bytes()[places[0].clone()]).unwrap(), places);
        }
        let (mut split, mut rounds) = (Split::new(&batch, Refusals::new(), &layout), Vec::new());
        while !split.steps.is_empty() {
            let mut names = Vec::new();
            for (command, piece) in split.next_round(&layout).into_iter().flatten() {
                piece.answer = Some(Ok(Bytes::new()));
                names.push(command.name);
            }
            names.sort_unstable();
            rounds.push(names.join(" "));
            while split.take_complete().is_some() {}
        }
        rounds
    }

    #[test]
    fn a_command_that_wakes_others_waits_for_earlier_writes_in_other_shards() {
        assert_eq!(rounds("set a 1,incr b,del a b {a}x,ping"), ["del del incr ping set"]);
        assert_eq!(rounds("get b,set a 1,lpush {a}q x"), ["get lpush set"]);
        assert_eq!(
            rounds("set a 1,lpush b x,get a,xadd a * f v,publish c m"),
            ["set", "get lpush", "xadd", "publish"]
        );
        assert_eq!(rounds("get a,flushall,get b"), ["get", "flushall"]);
    }
}
