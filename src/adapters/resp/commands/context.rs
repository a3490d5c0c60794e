//! `Context`: what a command works with.

use std::cell::Cell;
use std::time::Instant;

use crate::adapters::resp::protocol::numbers::{parse_float, parse_integer};
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::adapters::resp::server::shared::Shared;
use crate::domain::data::Hash;
use crate::domain::{Access, Collection, Key, KeyType, Record, slot};
use crate::ports::Transaction;

use super::databases;
use super::report::Reporter;
use super::scope::{Crossing, Scope};

pub(crate) type Done = Result<(), CommandError>;

/// The data, the reply, and what is known of the client.
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(crate) struct Context<'a> {
    pub(crate) data: &'a mut dyn Transaction,
    pub(crate) reply: Reply,
    pub(crate) db: u32,
    pub(crate) access: &'a Access,
    pub(crate) server: &'a Shared,
    pub(crate) reporter: Reporter,
    /// Whether the client has waited before, and tries again.
    pub(crate) is_waiting: bool,
    /// Whether the present command waits if it finds nothing. In a transaction or a script, none does.
    pub(crate) may_wait: bool,
    /// When scripts of this program are stopped, if there was one.
    pub(crate) scripts_end: Option<Instant>,
    /// Whether the last command was undone because there was no room for its reply.
    pub(crate) lacked_room: bool,
    /// Whether the keys that the present command looks up count as hits and misses.
    pub(crate) counts_reads: bool,
    /// What the present command or transaction has to keep within, if that is checked.
    pub(super) scope: Option<Scope<'a>>,
    /// Its name, until it is counted for leaving its scope.
    pub(super) uncounted: Cell<Option<&'static str>>,
}

impl<'a> Context<'a> {
    /// For a client in database 0 that neither waits nor tracks keys.
    pub(crate) fn new(
        data: &'a mut dyn Transaction,
        reply: Reply,
        access: &'a Access,
        server: &'a Shared,
    ) -> Self {
        Self {
            data,
            reply,
            db: 0,
            access,
            server,
            reporter: Reporter::default(),
            is_waiting: false,
            may_wait: false,
            scripts_end: None,
            lacked_room: false,
            counts_reads: false,
            scope: None,
            uncounted: Cell::new(None),
        }
    }

    /// The key with this name in the present database.
    pub(crate) fn key(&self, name: &[u8]) -> Result<Key, CommandError> {
        self.key_in(self.db, name)
    }

    /// The same in any database. Fails if it is outside of the scope.
    pub(crate) fn key_in(&self, db: u32, name: &[u8]) -> Result<Key, CommandError> {
        let key = databases::key(db, name)?;
        self.check_slot(name, &key)?;
        Ok(key)
    }

    /// Passes the value of a string to `read`, if the key exists.
    pub(crate) fn read_string<T>(
        &mut self,
        key: &Key,
        read: impl FnOnce(&mut Reply, Option<&[u8]>) -> T,
    ) -> Result<T, CommandError> {
        // A bitmap is put together from its pages. That must not go on for a reply that is too long already.
        if let Some(no_room) = self.reply.refused {
            return Err(no_room.into());
        }
        let (record, now) = (self.data.record(key), self.data.now());
        let value = record.as_ref().and_then(|record| record.value(now));
        if value.is_none() && record.as_ref().is_some_and(|record| record.key_type(now).is_some()) {
            return Err(CommandError::WRONG_TYPE);
        }
        self.note_read(record.as_ref().filter(|_| value.is_some()));
        Ok(read(&mut self.reply, value.as_deref()))
    }

    /// The record of a string, if the key exists.
    pub(crate) fn string(&mut self, key: &Key) -> Result<Option<Record>, CommandError> {
        let record = if self.has_type(key, KeyType::Value)? { self.data.record(key) } else { None };
        self.note_read(record.as_ref());
        Ok(record)
    }

    /// The fields of a hash. A key that does not exist has none.
    pub(crate) fn hash(&mut self, key: &Key) -> Result<Hash, CommandError> {
        let (record, now) = (self.data.record(key), self.data.now());
        let found = record.as_ref().map(|it| it.hash(now).ok_or(CommandError::WRONG_TYPE));
        let found = found.transpose()?.unwrap_or_default();
        self.note_read(record.as_ref().filter(|_| !found.is_empty()));
        Ok(found)
    }

    /// Replies with the value of a string. Returns whether it exists.
    pub(crate) fn reply_string(&mut self, key: &Key) -> Result<bool, CommandError> {
        self.read_string(key, |reply, value| {
            reply.optional(value);
            value.is_some()
        })
    }

    /// Whether a key exists. If it does, it must have this type.
    pub(crate) fn has_type(&mut self, key: &Key, wanted: KeyType) -> Result<bool, CommandError> {
        match self.data.key_type(key) {
            None => Ok(false),
            Some(found) if found == wanted => Ok(true),
            Some(_) => Err(CommandError::WRONG_TYPE),
        }
    }

    /// The members of a key of this type. A key that does not exist has none.
    pub(crate) fn collection(
        &mut self,
        key: &Key,
        wanted: KeyType,
    ) -> Result<Collection, CommandError> {
        let (record, now) = (self.data.record(key), self.data.now());
        let found =
            record.as_ref().map(|it| it.collection(wanted, now).ok_or(CommandError::WRONG_TYPE));
        let found = found.transpose()?.unwrap_or_default();
        self.note_read(record.as_ref().filter(|_| !found.is_empty()));
        Ok(found)
    }

    /// Counts a hit or a miss, if the command is one that reads.
    pub(crate) fn note_read(&mut self, found: Option<&Record>) {
        if self.counts_reads {
            self.data.note_read(found);
        }
    }

    /// As [`collection`](Self::collection). But a client that waits for something to take does not mind other types. And one
    /// that has just come leaves a member to each of those that wait already.
    pub(crate) fn source(
        &mut self,
        key: &Key,
        wanted: KeyType,
    ) -> Result<Collection, CommandError> {
        let found = self.collection(key, wanted);
        if self.is_waiting {
            return Ok(found.unwrap_or_default());
        }
        let is_owed =
            |found: &Collection| self.may_wait && found.len() <= self.data.waiting_for(key);
        found.map(|found| if is_owed(&found) { Collection::default() } else { found })
    }

    /// Removes members that exist.
    pub(crate) fn remove_members(
        &mut self,
        key: &Key,
        names: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Done {
        for name in names {
            self.data.remove(&key.with_member(name)?);
            self.data.check_writes()?;
        }
        Ok(())
    }

    /// Removes a key, whatever it holds. Returns whether it existed.
    pub(crate) fn remove(&mut self, key: &Key) -> bool {
        let existed = self.data.key_type(key).is_some();
        if existed {
            self.data.remove(key);
        }
        existed
    }

    /// Milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> i64 {
        self.data.now().as_millis()
    }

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

    #[cold]
    pub(super) fn cross(&self, crossing: Crossing<'_>) -> Done {
        if self.data.is_partitioned() {
            return Err(crossing.into());
        }
        if let Some(name) = self.uncounted.take() {
            self.server.crossings.count(name, crossing);
        }
        Ok(())
    }
}

pub(crate) fn refused(name: &str, reason: &str) -> CommandError {
    format!("ERR '{name}' is not supported: {reason}; see docs/redis.md").into()
}

/// The argument as a whole number.
pub(crate) fn integer(argument: &[u8]) -> Result<i64, CommandError> {
    parse_integer(argument).ok_or(CommandError::NOT_AN_INTEGER)
}

/// The argument as a number that is not negative.
pub(crate) fn positive(argument: &[u8]) -> Result<usize, CommandError> {
    let number = usize::try_from(integer(argument)?).ok();
    number.ok_or(CommandError::new("ERR value is out of range, must be positive"))
}

pub(crate) fn float(argument: &[u8]) -> Result<f64, CommandError> {
    parse_float(argument).ok_or(CommandError::NOT_A_FLOAT)
}

/// Whether an argument is this word, in capitals or not.
pub(crate) fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}
