//! `Scope`: which keys a command or a transaction uses.
//!
//! In a partitioned cluster, it must keep to one slot. The rule is by slot and not by node, so that a move never breaks a
//! program. With `copies: all`, the same checks only count what would be refused.

use std::collections::BTreeMap;
use std::ops::Range;

use parking_lot::Mutex;

use crate::adapters::resp::protocol::reply::CommandError;
use crate::domain::layout::PartitionSet;
use crate::domain::{Key, Partition, slot, without_database};
use crate::ports::{CrossSlot, Reach};

use super::batch::Batch;
use super::command::{Command, Flags};
use super::context::{Context, Done, check_arity, is};
use super::watched::WatchedKeys;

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

/// So much of a key is shown.
const SHOWN_BYTES: usize = 100;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Scope<'a> {
    NoKeys,
    /// See [`Reach::AllNodes`].
    AllNodes,
    /// It lists or counts keys.
    Listing,
    /// With its first key.
    Slot(u16, &'a [u8]),
    /// Keys in several slots. Each slot may run by itself.
    Divisible(Vec<&'a [u8]>),
    Refused(Crossing<'a>),
}

/// How a command leaves its slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Crossing<'a> {
    Keys(&'a [u8], &'a [u8]),
    /// A script without keys uses this one.
    Undeclared(&'a [u8]),
    /// A script or a transaction has this command.
    Command(&'static str),
}

/// The commands that this node has run, and that a partitioned cluster would refuse.
#[derive(Default)]
pub(crate) struct Crossings(Mutex<BTreeMap<&'static str, CrossSlot>>);

impl<'a> Scope<'a> {
    pub(crate) fn of_keys(keys: Vec<&'a [u8]>, is_divisible: bool) -> Self {
        let Some((first, others)) = keys.split_first() else { return Self::NoKeys };
        let own = slot(first);
        match others.iter().find(|other| slot(other) != own) {
            None => Self::Slot(own, first),
            Some(_) if is_divisible => Self::Divisible(keys),
            Some(other) => Self::Refused(Crossing::Keys(first, other)),
        }
    }

    fn of(command: &Command, arguments: &[&'a [u8]]) -> Self {
        let lacks_value = command.keys.step == 2 && arguments.len().is_multiple_of(2);
        let changes =
            || ["load", "flush", "delete", "restore"].iter().any(|it| is(arguments[1], it));
        match command.name {
            _ if lacks_value || check_arity(command, arguments.len()).is_err() => Self::NoKeys,
            "script" | "function" if changes() => Self::AllNodes,
            "flushdb" | "flushall" => Self::AllNodes,
            _ if command.concerns_all_keys() => Self::Listing,
            _ => Self::of_keys(command.keys.of(arguments), command.has(Flags::DIVISIBLE)),
        }
    }
}

impl Crossing<'_> {
    fn shown(self) -> [String; 2] {
        let show = |key| {
            let name = without_database(key);
            name.get(..SHOWN_BYTES).unwrap_or(name).escape_ascii().to_string()
        };
        match self {
            Self::Keys(one, other) => [show(one), show(other)],
            Self::Undeclared(key) => [show(key), "(no KEYS)".to_owned()],
            Self::Command(name) => [name.to_uppercase(), "(all keys)".to_owned()],
        }
    }
}

impl From<Crossing<'_>> for CommandError {
    fn from(crossing: Crossing<'_>) -> Self {
        let [one, other] = crossing.shown();
        Self::from(match crossing {
            Crossing::Keys(..) => format!(
                "CROSSSLOT Keys in request don't hash to the same slot: '{one}' and '{other}'; give them the same tag, as in {{user1}}:name and {{user1}}:cart"
            ),
            Crossing::Undeclared(_) => format!(
                "CROSSSLOT the key '{one}' is not declared; pass it in KEYS, or another key with the same {{tag}}"
            ),
            Crossing::Command(_) => {
                format!("CROSSSLOT {one} concerns all slots; send it outside of MULTI and scripts")
            }
        })
    }
}

impl Crossings {
    pub(crate) fn all(&self) -> Vec<CrossSlot> {
        self.0.lock().values().cloned().collect()
    }

    fn count(&self, name: &'static str, crossing: Crossing<'_>) {
        let first = || CrossSlot { command: name.to_owned(), count: 0, keys: crossing.shown() };
        self.0.lock().entry(name).or_insert_with(first).count += 1;
    }
}

impl Batch {
    /// The scope of one of its commands.
    pub(crate) fn scope_of(&self, command: &Command, range: &Range<usize>) -> Scope<'_> {
        if command.keys.first > 0 && !command.keys.may_be_several() {
            let key = self.arguments_of(range).nth(command.keys.first);
            return key.map_or(Scope::NoKeys, |key| Scope::Slot(slot(key), key));
        }
        Scope::of(command, &self.arguments_of(range).collect::<Vec<_>>())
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

impl<'a> Context<'a> {
    /// Begins a command or a transaction that has to keep within this scope.
    pub(super) fn enter(&mut self, name: &'static str, scope: Scope<'a>) -> Done {
        self.uncounted.set((!self.is_waiting).then_some(name));
        if let Scope::Refused(crossing) = scope {
            (self.scope, self.lacked_room) = (None, false);
            return self.cross(crossing);
        }
        self.scope = Some(scope);
        Ok(())
    }

    /// Does what [`execute`](Self::execute) does, within a scope.
    pub(super) fn execute_within(
        &mut self,
        scope: Scope<'a>,
        command: &Command,
        arguments: &[&[u8]],
    ) -> Done {
        self.enter(command.name, scope).inspect_err(|error| self.reply.error(error))?;
        let result = self.execute(command, arguments);
        self.scope = None;
        result
    }

    /// Fails if the key with this name is outside of the scope.
    #[inline]
    pub(super) fn check_slot(&self, name: &[u8], key: &Key) -> Done {
        let Some(scope) = &self.scope else { return Ok(()) };
        let found = slot(key.as_bytes());
        match scope {
            Scope::Slot(own, _) if *own == found => Ok(()),
            Scope::Slot(_, first) => self.cross(Crossing::Keys(first, name)),
            // These commands declare all their keys. The slots differ if a name begins with the prefix of a database.
            Scope::Divisible(_) if slot(name) == found => Ok(()),
            _ => self.cross(Crossing::Undeclared(name)),
        }
    }

    /// Fails if a script calls a command that concerns all slots.
    pub(super) fn check_called(&self, command: &Command) -> Done {
        if command.concerns_all_keys() {
            self.cross(Crossing::Command(command.name))
        } else {
            Ok(())
        }
    }

    #[cold]
    fn cross(&self, crossing: Crossing<'_>) -> Done {
        if self.data.is_partitioned() {
            return Err(crossing.into());
        }
        if let Some(name) = self.uncounted.take() {
            self.server.crossings.count(name, crossing);
        }
        Ok(())
    }
}
