//! `Context`: the data, reply buffer and client state that a command executes with.

use std::cell::Cell;
use std::time::Instant;

use lally_domain::{Access, Collection, Hash, Key, KeyType, Record, slot};
use lally_ports::Transaction;

use crate::protocol::numbers::{parse_float, parse_integer};
use crate::protocol::reply::{CommandError, Reply};
use crate::server::shared::Shared;
use crate::table::scope::{Crossing, Scope};

use super::databases;
use super::report::Reporter;

pub(crate) type CommandResult = Result<(), CommandError>;

/// The data, reply buffer and client state that a command executes with.
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(crate) struct Context<'a> {
    pub(crate) data: &'a mut dyn Transaction,
    pub(crate) reply: Reply,
    pub(crate) db: u32,
    pub(crate) access: &'a Access,
    pub(crate) server: &'a Shared,
    pub(crate) reporter: Reporter,
    /// Whether this is the retry of a blocked client.
    pub(crate) is_waiting: bool,
    /// Whether the current command blocks if it finds nothing. Never set in a transaction or a script.
    pub(crate) may_wait: bool,
    /// The deadline for the scripts of this batch. `None` until a script runs.
    pub(crate) scripts_end: Option<Instant>,
    /// Whether the last command was rolled back because its reply did not fit.
    pub(crate) reply_did_not_fit: bool,
    /// Whether key lookups of the current command count as hits and misses.
    pub(crate) counts_reads: bool,
    /// The scope that the current command or transaction must stay within. `None` if it is not checked.
    pub(crate) scope: Option<Scope<'a>>,
    /// The name of the current command. Taken when a scope violation is counted, so that it is counted only once.
    pub(crate) uncounted: Cell<Option<&'static str>>,
}

impl<'a> Context<'a> {
    /// Creates the context of a client in database 0 that is not blocked and does not track keys.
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
            reply_did_not_fit: false,
            counts_reads: false,
            scope: None,
            uncounted: Cell::new(None),
        }
    }

    /// Returns the key with this name in the selected database.
    pub(crate) fn key(&self, name: &[u8]) -> Result<Key, CommandError> {
        self.key_in(self.db, name)
    }

    /// Returns the key with this name in database `db`. Fails if the key is outside the scope.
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
        // Assembling a bitmap from its pages is costly, so stop once the reply is too large.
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
        let record =
            if self.has_type(key, KeyType::String)? { self.data.record(key) } else { None };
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

    /// Returns whether a key exists. Fails with `WRONGTYPE` if it has another type.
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

    /// Like [`collection`](Self::collection), for commands that pop. A blocked client treats a key of another type
    /// as empty. A new client leaves one member for each client that is already blocked on the key.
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
    ) -> CommandResult {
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

    /// Begins a command or a transaction that must stay within `scope`.
    pub(crate) fn enter(&mut self, name: &'static str, scope: Scope<'a>) -> CommandResult {
        self.uncounted.set((!self.is_waiting).then_some(name));
        if let Scope::Refused(crossing) = scope {
            (self.scope, self.reply_did_not_fit) = (None, false);
            return self.cross(crossing);
        }
        self.scope = Some(scope);
        Ok(())
    }

    /// Fails if the key with this name is outside of the scope.
    #[inline]
    pub(crate) fn check_slot(&self, name: &[u8], key: &Key) -> CommandResult {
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
    pub(crate) fn cross(&self, crossing: Crossing<'_>) -> CommandResult {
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

/// Parses an argument as an integer.
pub(crate) fn integer(argument: &[u8]) -> Result<i64, CommandError> {
    parse_integer(argument).ok_or(CommandError::NOT_AN_INTEGER)
}

/// Parses an argument as a non-negative integer.
pub(crate) fn positive(argument: &[u8]) -> Result<usize, CommandError> {
    let number = usize::try_from(integer(argument)?).ok();
    number.ok_or(CommandError::new("ERR value is out of range, must be positive"))
}

pub(crate) fn float(argument: &[u8]) -> Result<f64, CommandError> {
    parse_float(argument).ok_or(CommandError::NOT_A_FLOAT)
}

/// Whether an argument equals `word`, ignoring case.
pub(crate) fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}
