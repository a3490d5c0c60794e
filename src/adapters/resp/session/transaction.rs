//! `TransactionState`: the commands that a client has queued since `MULTI`, and the keys that it watches.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]

use std::sync::Arc;

use bytes::Buf;

use crate::cluster::routing::Routing;
use crate::commands::keys::database;
use crate::execution::batch::{Batch, Caller};
use crate::execution::context::CommandResult;
use crate::execution::databases;
use crate::execution::watched::{REFUSED, ReadWatchedKeys, Watched, WatchedKeys};
use crate::protocol::reply::{CommandError, Reply};
use crate::pubsub::messages::held_bytes;
use crate::server::shared::Shared;
use crate::table::command::{Command, Run, SessionCall};
use crate::table::scope::Scope;

/// How many keys a client can watch.
const MAX_WATCHED: usize = 10_000;

/// The open transaction of one client, and its watched keys.
#[derive(Default)]
pub(crate) struct TransactionState {
    /// `None` outside a transaction.
    queued: Option<Queued>,
    watched: WatchedKeys,
}

/// The commands that are queued since `MULTI`.
#[derive(Default)]
struct Queued {
    commands: Vec<(&'static Command, Vec<Vec<u8>>)>,
    bytes: usize,
    has_failed: bool,
}

/// A transaction that is ready to run.
pub(crate) struct Exec {
    pub(crate) batch: Batch,
    /// The database that its last `SELECT` chooses.
    pub(crate) selected: Option<u32>,
}

impl TransactionState {
    pub(crate) const fn is_open(&self) -> bool {
        self.queued.is_some()
    }

    /// The number of queued commands. `None` outside a transaction.
    pub(crate) fn queued_count(&self) -> Option<usize> {
        self.queued.as_ref().map(|queued| queued.commands.len())
    }

    pub(crate) fn watched_count(&self) -> usize {
        self.watched.len()
    }

    /// The memory of the queued commands and the watched keys.
    pub(crate) fn bytes(&self) -> usize {
        let watched: usize = self.watched.keys().map(|key| held_bytes(key.stored())).sum();
        self.queued.as_ref().map_or(0, |queued| queued.bytes) + watched
    }

    /// Whether a command is queued in the open transaction instead of being executed.
    pub(crate) const fn queues(&self, command: &Command) -> bool {
        use SessionCall::{Discard, Exec, Multi, Quit, Reset, Watch};
        self.queued.is_some()
            && !matches!(command.run, Run::Session(Exec | Discard | Multi | Watch | Quit | Reset))
    }

    /// Makes the open transaction fail at `EXEC`.
    pub(crate) fn fail(&mut self) {
        if let Some(queued) = &mut self.queued {
            queued.has_failed = true;
        }
    }

    /// Frees the queued commands, which makes the transaction fail. Returns `false` if there are none.
    pub(crate) fn drop_commands(&mut self) -> bool {
        let Some(queued) = self.queued.as_mut().filter(|queued| queued.bytes > 0) else {
            return false;
        };
        *queued = Queued { has_failed: true, ..Queued::default() };
        true
    }

    pub(crate) fn multi(&mut self, reply: &mut Reply) {
        if self.is_open() {
            // The transaction stays open.
            reply.error(&CommandError::new("ERR MULTI calls can not be nested"));
        } else {
            self.queued = Some(Queued::default());
            reply.ok();
        }
    }

    /// Adds a command to the open transaction. Fails if the transaction grows beyond `max_bytes`.
    pub(crate) fn queue(
        &mut self,
        command: &'static Command,
        arguments: &[&[u8]],
        max_bytes: usize,
        reply: &mut Reply,
    ) -> CommandResult {
        if !command.works_in_transactions() {
            let name = command.name;
            return Err(format!(
                "ERR Command not allowed inside a transaction: '{name}' changes the connection; send it outside of MULTI"
            )
            .into());
        }
        if let Some(queued) = &mut self.queued {
            queued.bytes += arguments.iter().map(|argument| argument.len() + 32).sum::<usize>();
            if queued.bytes > max_bytes {
                return Err(CommandError::new(
                    "ERR the transaction is too long; split it, use a pipeline without MULTI, or raise max_pending_bytes",
                ));
            }
            queued.commands.push((command, arguments.iter().map(|text| text.to_vec()).collect()));
        }
        reply.simple("QUEUED");
        Ok(())
    }

    pub(crate) fn discard(&mut self, reply: &mut Reply) -> CommandResult {
        self.queued.take().ok_or(CommandError::new("ERR DISCARD without MULTI"))?;
        self.unwatch(reply);
        Ok(())
    }

    /// Ends the transaction for `EXEC`, and builds its batch. Returns `None` if there is nothing to run or to check.
    pub(crate) fn take(
        &mut self,
        shared: &Arc<Shared>,
        caller: Caller,
    ) -> Result<Option<Exec>, CommandError> {
        let queued = self.queued.take().ok_or(CommandError::new("ERR EXEC without MULTI"))?;
        let watched = std::mem::take(&mut self.watched);
        if queued.has_failed {
            return Err(CommandError::new(
                "EXECABORT Transaction discarded because of previous errors.",
            ));
        }
        if queued.commands.is_empty() && watched.is_empty() {
            return Ok(None);
        }
        let slices: Vec<Vec<&[u8]>> = queued
            .commands
            .iter()
            .map(|(_, texts)| texts.iter().map(Vec::as_slice).collect())
            .collect();
        let commands: Vec<_> = queued
            .commands
            .iter()
            .zip(&slices)
            .map(|((command, _), args)| (*command, args.as_slice()))
            .collect();
        let selected = commands.iter().rfind(|(command, _)| command.is(SessionCall::Select));
        let selected = selected.and_then(|(_, args)| database(args[1]).ok());
        let mut batch = Batch::of(shared, caller, &commands);
        batch.watched = Some(watched);
        // `CLIENT TRACKING` and `CLIENT CACHING` run after the reads that follow them.
        batch.caller.tracks.reads |=
            commands.iter().any(|(command, _)| command.is(SessionCall::Client));
        Ok(Some(Exec { batch, selected }))
    }

    /// Implements `WATCH`. `state_bytes` is the memory that the session already holds.
    pub(crate) async fn watch(
        &mut self,
        routing: &Routing,
        db: u32,
        state_bytes: usize,
        args: &[&[u8]],
        reply: &mut Reply,
    ) -> CommandResult {
        if self.queued.is_some() {
            reply.error(&CommandError::new("ERR WATCH inside MULTI is not allowed"));
            return Ok(());
        }

        let mut keys =
            args[1..].iter().map(|name| databases::key(db, name)).collect::<Result<Vec<_>, _>>()?;
        keys.retain(|key| self.watched.get(key).is_none_or(|it| *it == Watched::UNKNOWN));
        if self.watched.len() + keys.len() > MAX_WATCHED {
            return Err(format!("ERR a client can watch at most {MAX_WATCHED} keys").into());
        }
        routing
            .services
            .check_room(state_bytes, keys.iter().map(|key| held_bytes(key.stored())).sum())?;
        // In Redis, `WATCH` cannot fail here, so clients may ignore its reply.
        // The transaction must still not run unguarded.
        self.watched.extend(keys.iter().map(|key| (key.clone(), Watched::UNKNOWN)));
        if routing.services.api.layout().is_partitioned()
            && let Scope::Refused(crossing) = Scope::of_keys(args[1..].to_vec(), false)
        {
            return Err(crossing.into());
        }
        let read = Arc::new(ReadWatchedKeys(keys.clone()));
        let answer = routing.services.run(read, routing.reads_locally).await?;
        let mut states = answer.reply;
        if states.try_get_u8() == Ok(REFUSED) {
            for key in &keys {
                self.watched.remove(key);
            }
            return Err(String::from_utf8_lossy(&states).into_owned().into());
        }
        for key in keys {
            let seen = Watched::decode(&mut states)
                .ok_or(CommandError::new("LOADING the node is not ready"))?;
            self.watched.insert(key, seen);
        }
        reply.ok();
        Ok(())
    }

    pub(crate) fn unwatch(&mut self, reply: &mut Reply) {
        self.watched.clear();
        reply.ok();
    }
}
