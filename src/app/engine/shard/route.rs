//! Step 2: decides on which node a command executes, and forwards it there.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lally_domain::{NodeId, Partition, Primary, QuorumSpec, time_left};
use lally_ports as ports;
use lally_ports::{
    Channel, ClientError, Command, CommandResult, ExpiryCondition, ForwardedCommand, KeyScope,
    Message, Packet, Refusal, Response,
};
use tokio::time::{Instant, timeout_at};

use crate::router::shards::Shards;

use super::shard::{Failure, Request, Shard};

pub(crate) enum Route {
    /// Execute on this node: as the primary in this term, or as any node if the term is 0.
    Here(u64),
    /// Forward to this primary. With term 0, the target may be any owner.
    Primary(Primary),
    /// Wait, because the primary is changing.
    Wait,
    Nowhere(ClientError),
}

/// How long a command waits before it tries the same primary again.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// How long other owners are asked first after one has not answered.
const AVOIDED_FOR: Duration = Duration::from_secs(5);

fn key_scope_of(command: &Command) -> Arc<KeyScope> {
    Arc::new(match command {
        Command::CommandBatch(batch, _) => batch.key_scope(),
        Command::Write(key, ..) | Command::Increment(key, _) | Command::Expire(key, ..)
            if !key.is_internal() =>
        {
            KeyScope::Keys([Partition::of(key.as_bytes())].into_iter().collect())
        }
        _ => KeyScope::NoKeys,
    })
}

impl Shards {
    /// Routes a command to the right node and executes it. Waits while the primary changes or the keys move. Dropping
    /// the future does not stop a queued write.
    pub(crate) async fn run(&self, request: &mut Request) -> Result<CommandResult, ClientError> {
        // A node that stops waits for it.
        let _running = self.root.tasks.token();
        let mut declined = 0;
        loop {
            let path = self.path_for(request)?;
            let path = path.as_ref().unwrap_or(&self.root);
            let (now, deadline) = match path.attempt(request, declined).await {
                Ok(result) => return Ok(result),
                Err(Failure::Error(error)) => return Err(error),
                Err(Failure::Declined) => (Instant::now(), path.deadline(request)),
            };
            if now >= deadline {
                return Err(ClientError::NoPrimary);
            }
            declined += 1;
            Box::pin(timeout_at(deadline.min(now + RETRY_AFTER), self.changed.notified()))
                .await
                .ok();
        }
    }

    /// The write path of the shard that holds a request's keys. `None` means the shard that all nodes own.
    fn path_for(&self, request: &mut Request) -> Result<Option<Arc<Shard>>, ClientError> {
        let ownership = self.root.membership.ownership();
        let layout = ownership.layout();
        if !layout.is_partitioned() {
            return Ok(None);
        }
        let key_scope = request.key_scope.get_or_insert_with(|| key_scope_of(&request.command));
        let KeyScope::Keys(partitions) = &**key_scope else { return Ok(None) };
        let id = partitions.iter().next().map(|first| layout.shard_of(first)).unwrap_or_default();
        let shard = layout.shards().get(&id).filter(|it| partitions.is_subset(&it.partitions));
        shard.map(|_| self.path(id)).ok_or(ClientError::SpansShards)
    }
}

impl Shard {
    pub(crate) fn route(&self, request: &Request, declined: u32) -> Route {
        if !self.is_owner() {
            let owners = self.shards.upgrade().map(|it| it.targets(self.shard)).unwrap_or_default();
            // The primary gets every second attempt.
            let place = if declined.is_multiple_of(2) { 0 } else { declined as usize / 2 };
            return match place.checked_rem(owners.len()).and_then(|place| owners.get(place)) {
                Some(&node) => Route::Primary(Primary { node, term: 0 }),
                None => Route::Nowhere(ClientError::NoOwner),
            };
        }
        let command = &request.command;
        let only_reads = matches!(command, Command::CommandBatch(batch, _) if !batch.writes());
        let has_data = || self.membership.view().has_joined();
        let is_for_any =
            command.is_plain() || matches!(command, Command::Expire(_, _, ExpiryCondition::Exists));
        if is_for_any || (only_reads && request.is_local && has_data()) {
            return Route::Here(0);
        }
        let role = self.role.view();
        match role.primary.filter(|_| role.is_ready) {
            Some(primary) if primary.node == self.rpc.me => Route::Here(primary.term),
            Some(primary) => Route::Primary(primary),
            None if !role.is_orphan => Route::Wait,
            None if only_reads && request.quorum == QuorumSpec::ONE && has_data() => Route::Here(0),
            // It adds to a share of its own.
            None if matches!(command, Command::Increment(..)) && has_data() => Route::Here(0),
            None => Route::Nowhere(ClientError::NoPrimary),
        }
    }

    /// Sends a command to the primary, and waits for the answer.
    pub(crate) async fn forward(
        &self,
        request: &Request,
        primary: Primary,
    ) -> Result<CommandResult, Failure> {
        let only_reads =
            matches!(&request.command, Command::CommandBatch(batch, _) if !batch.writes());
        let command = request.command.clone().map_batch(|batch| Some(batch.encode()));
        let command = command.filter(
            |it| !matches!(it, Command::CommandBatch(bytes, _) if bytes.len() > Packet::MAX_BYTES),
        );
        let call = ForwardedCommand {
            term: primary.term,
            command: command.ok_or(Refusal::TooLong)?,
            quorum: request.quorum,
            timeout: self.deadline(request).saturating_duration_since(Instant::now()),
            sent: self.replica.hlc.time().settled_now(),
            trace: request.trace,
        };
        // A read must not overtake the plain writes of this node.
        let channel = if only_reads && !self.state.outbox.is_waiting_for(primary.node) {
            Channel::Reads
        } else {
            Channel::Writes
        };
        let pending = self
            .rpc
            .request(primary.node, channel, ports::Request::Run(call))
            .ok_or(Failure::Declined)?;
        self.rpc.forwarded.fetch_add(1, Ordering::Relaxed);
        let response = self.in_time(request, pending).await;
        if response.is_none()
            && let Some(shards) = self.shards.upgrade()
        {
            shards.avoid(primary.node, AVOIDED_FOR);
        }
        match response.flatten() {
            Some(Response::Done(result)) => Ok(result),
            Some(Response::Failed(error)) => Err(error.into()),
            Some(Response::Declined) => Err(Failure::Declined),
            _ if only_reads => Err(Failure::Declined),
            // A second copy could overwrite a later write.
            _ => Ok(CommandResult::unknown()),
        }
    }

    async fn run_call(
        self: &Arc<Self>,
        from: NodeId,
        request: &Request,
        term: u64,
    ) -> Result<CommandResult, Failure> {
        if term > 0 {
            return self.run_here(request, term).await;
        }
        if !self.is_owner()
            || !self.membership.view().has_joined()
            || self.lifecycle.check_serves_clients().is_err()
        {
            return Err(Failure::Declined);
        }
        if let Some(primary) = self.role.view().primary.filter(|it| it.node != self.rpc.me) {
            self.rpc.send(from, Channel::Reads, Message::Primary(primary.node, None));
        }
        // The memory of the sender says nothing about this shard.
        let grows = match &request.command {
            Command::CommandBatch(batch, _) => batch.grows(),
            Command::Write(_, content, _) => content.value().is_some(),
            command => matches!(command, Command::Increment(..)),
        };
        if grows {
            self.memory
                .admit(request.deadline.at.saturating_duration_since(Instant::now()) / 2)
                .await?;
        }
        self.attempt(request, 0).await
    }

    /// Executes a command that another node forwarded. There is no response if the call has already timed out.
    pub(crate) async fn serve_call(
        self: &Arc<Self>,
        from: NodeId,
        call: ForwardedCommand,
    ) -> Option<Response> {
        let hlc = &self.replica.hlc;
        let times = hlc.time().settled_now().zip(call.sent);
        let age = Duration::from_nanos(times.map_or(0, |(now, sent)| now.nanos_after(sent)));
        let left = time_left(call.timeout, age, hlc.max_drift());
        if left.is_zero() {
            self.rpc.note_late_call(from, age);
            return None;
        }
        let decode = |bytes| self.state.executor.get()?.decode(&bytes);
        let Some(command) = call.command.map_batch(decode) else {
            let why = "the primary cannot run Redis commands";
            return Some(Response::Failed(ClientError::NotReady(why.into())));
        };
        // The caller waits for reads, too.
        let is_read = matches!(&command, Command::CommandBatch(batch, _) if !batch.writes());
        let deadline = self.state.long_runs.deadline(Instant::now() + left);
        let key_scope = self.membership.is_partitioned().then(|| key_scope_of(&command));
        let request = Request {
            command,
            quorum: call.quorum,
            deadline,
            trace: call.trace,
            is_local: false,
            key_scope,
        };
        let mut running = std::pin::pin!(self.run_call(from, &request, call.term));
        let result = std::future::poll_fn(|context| {
            let _run = is_read.then(|| self.state.long_runs.begin());
            running.as_mut().poll(context)
        });
        Some(match result.await {
            Ok(result) if result.reply.len() > Packet::MAX_BYTES => {
                Response::Failed(Refusal::TooLong.into())
            }
            Ok(result) => Response::Done(result.shortened()),
            Err(Failure::Declined) => Response::Declined,
            Err(Failure::Error(ClientError::Vetoed { hook, reason })) => {
                Response::Done(CommandResult::vetoed(hook, reason))
            }
            Err(Failure::Error(error)) => Response::Failed(error),
        })
    }
}
