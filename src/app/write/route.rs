//! Step 2: decides where a command runs, and takes it there.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::app::layout::shards::Shards;
use crate::domain::{Home, NodeId, Partition, QuorumSpec, time_left};
use crate::ports::{
    self, Call, ClientError, Command, CommandResult, ExpiryCondition, Lane, Message, Packet, Reach,
    Refusal, Response,
};

use super::write_path::{Failure, Request, WritePath};

pub(super) enum Route {
    /// As the home node in this term, or as any node if it is 0.
    Here(u64),
    /// With term 0, it is any owner.
    Home(Home),
    /// The role is changing.
    Wait,
    Nowhere(ClientError),
}

/// How long a command waits before it tries the same home node again.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// How long other owners are asked first after one has not answered.
const AVOIDED_FOR: Duration = Duration::from_secs(5);

fn reach_of(command: &Command) -> Arc<Reach> {
    Arc::new(match command {
        Command::Program(program, _) => program.reach(),
        Command::Write(key, ..) | Command::Increment(key, _) | Command::Expire(key, ..)
            if !key.is_internal() =>
        {
            Reach::Keys([Partition::of(key.as_bytes())].into_iter().collect())
        }
        _ => Reach::NoKeys,
    })
}

impl Shards {
    /// Runs a command where it has to run. While the role of the home node changes, or its keys move, it waits. Dropping the future
    /// does not stop a write that is queued.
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
                return Err(ClientError::NoHomeNode);
            }
            declined += 1;
            Box::pin(timeout_at(deadline.min(now + RETRY_AFTER), self.changed.notified()))
                .await
                .ok();
        }
    }

    /// The path of the shard with the keys of a request. `None` stands for that of all members.
    fn path_for(&self, request: &mut Request) -> Result<Option<Arc<WritePath>>, ClientError> {
        let ownership = self.root.members.ownership();
        let layout = ownership.layout();
        if !layout.is_partitioned() {
            return Ok(None);
        }
        let reach = request.reach.get_or_insert_with(|| reach_of(&request.command));
        let Reach::Keys(partitions) = &**reach else { return Ok(None) };
        let id = partitions.iter().next().map(|first| layout.shard_of(first)).unwrap_or_default();
        let shard = layout.shards().get(&id).filter(|it| partitions.is_subset(&it.partitions));
        shard.map(|_| self.path(id)).ok_or(ClientError::SpansShards)
    }
}

impl WritePath {
    pub(super) fn route(&self, request: &Request, declined: u32) -> Route {
        if !self.is_owner() {
            let owners = self.shards.upgrade().map(|it| it.targets(self.shard)).unwrap_or_default();
            // The home node gets every second attempt.
            let place = if declined.is_multiple_of(2) { 0 } else { declined as usize / 2 };
            return match place.checked_rem(owners.len()).and_then(|place| owners.get(place)) {
                Some(&node) => Route::Home(Home { node, term: 0 }),
                None => Route::Nowhere(ClientError::NoOwner),
            };
        }
        let command = &request.command;
        let only_reads = matches!(command, Command::Program(program, _) if !program.writes());
        let has_data = || self.members.view().has_joined();
        let is_for_any =
            command.is_plain() || matches!(command, Command::Expire(_, _, ExpiryCondition::Exists));
        if is_for_any || (only_reads && request.is_local && has_data()) {
            return Route::Here(0);
        }
        let role = self.role.view();
        match role.home.filter(|_| role.is_ready) {
            Some(home) if home.node == self.mail.me => Route::Here(home.term),
            Some(home) => Route::Home(home),
            None if !role.is_orphan => Route::Wait,
            None if only_reads && request.quorum == QuorumSpec::ONE && has_data() => Route::Here(0),
            // It adds to a share of its own.
            None if matches!(command, Command::Increment(..)) && has_data() => Route::Here(0),
            None => Route::Nowhere(ClientError::NoHomeNode),
        }
    }

    /// Sends a command to the home node, and waits for the answer.
    pub(super) async fn forward(
        &self,
        request: &Request,
        home: Home,
    ) -> Result<CommandResult, Failure> {
        let only_reads =
            matches!(&request.command, Command::Program(program, _) if !program.writes());
        let command = request.command.clone().map_program(|program| Some(program.encode()));
        let command = command.filter(
            |it| !matches!(it, Command::Program(bytes, _) if bytes.len() > Packet::MAX_BYTES),
        );
        let call = Call {
            term: home.term,
            command: command.ok_or(Refusal::TooLong)?,
            quorum: request.quorum,
            timeout: self.deadline(request).saturating_duration_since(Instant::now()),
            sent: self.replica.hlc.time().settled_now(),
            trace: request.trace,
        };
        // A read must not overtake the plain writes of this node.
        let lane = if only_reads && !self.state.outbox.is_waiting_for(home.node) {
            Lane::Reads
        } else {
            Lane::Writes
        };
        let pending = self
            .mail
            .request(home.node, lane, ports::Request::Run(call))
            .ok_or(Failure::Declined)?;
        self.mail.forwarded.fetch_add(1, Ordering::Relaxed);
        let response = self.in_time(request, pending).await;
        if response.is_none()
            && let Some(shards) = self.shards.upgrade()
        {
            shards.avoid(home.node, AVOIDED_FOR);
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
            || !self.members.view().has_joined()
            || self.lifecycle.check_serves_clients().is_err()
        {
            return Err(Failure::Declined);
        }
        if let Some(home) = self.role.view().home.filter(|it| it.node != self.mail.me) {
            self.mail.send(from, Lane::Reads, Message::Home(home.node, None));
        }
        // The memory of the sender says nothing about this shard.
        let grows = match &request.command {
            Command::Program(program, _) => program.grows(),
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

    /// Runs a command of another node. There is no response if that node has given up on it.
    pub(crate) async fn serve_call(self: &Arc<Self>, from: NodeId, call: Call) -> Option<Response> {
        let hlc = &self.replica.hlc;
        let times = hlc.time().settled_now().zip(call.sent);
        let age = Duration::from_nanos(times.map_or(0, |(now, sent)| now.nanos_after(sent)));
        let left = time_left(call.timeout, age, hlc.max_drift());
        if left.is_zero() {
            self.mail.note_late_call(from, age);
            return None;
        }
        let decode = |bytes| self.state.programs.get()?.decode(&bytes);
        let Some(command) = call.command.map_program(decode) else {
            let why = "the home node cannot run Redis commands";
            return Some(Response::Failed(ClientError::NotReady(why.into())));
        };
        // The caller waits for reads, too.
        let is_read = matches!(&command, Command::Program(program, _) if !program.writes());
        let deadline = self.state.long_runs.deadline(Instant::now() + left);
        let reach = self.members.is_partitioned().then(|| reach_of(&command));
        let request = Request {
            command,
            quorum: call.quorum,
            deadline,
            trace: call.trace,
            is_local: false,
            reach,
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
