//! `Scope`: which keys a command or a transaction uses.
//!
//! In a partitioned cluster, they must be in one slot. The rule is by slot and not by node, so that a move never
//! breaks a command batch. With `copies: all`, the same checks only count what would be rejected.

use std::collections::BTreeMap;

use lally_domain::{slot, without_database};
use lally_ports::CrossSlot;
use parking_lot::Mutex;

use crate::protocol::reply::CommandError;

/// How many bytes of a key are shown in errors and statistics.
const SHOWN_BYTES: usize = 100;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Scope<'a> {
    NoKeys,
    /// See [`KeyScope::AllNodes`].
    AllNodes,
    /// The command lists or counts keys.
    Listing,
    /// All keys are in this slot. Also holds the first key.
    Slot(u16, &'a [u8]),
    /// Keys in several slots. The command may be split by slot.
    Divisible(Vec<&'a [u8]>),
    Refused(Crossing<'a>),
}

/// How a command violates the rule that it must stay in one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Crossing<'a> {
    Keys(&'a [u8], &'a [u8]),
    /// A script that declared no keys uses this key.
    Undeclared(&'a [u8]),
    /// A script or a transaction contains this command, which applies to all slots.
    Command(&'static str),
}

/// Counts the commands that this node executed but a partitioned cluster would reject.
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

    pub(crate) fn count(&self, name: &'static str, crossing: Crossing<'_>) {
        let first = || CrossSlot { command: name.to_owned(), count: 0, keys: crossing.shown() };
        self.0.lock().entry(name).or_insert_with(first).count += 1;
    }
}
