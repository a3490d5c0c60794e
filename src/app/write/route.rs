//! Step 2: decides where a command runs, and takes it there.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::domain::{Home, NodeId, QuorumSpec, time_left};
use crate::ports::{
    self, Call, ClientError, Command, CommandResult, ExpiryCondition, Lane, Packet, Refusal,
    Response,
};

use super::write_path::{Failure, Request, WritePath};

pub(super) enum Route {
    /// As the home node in this term, or as any node if it is 0.
    Here(u64),
    Home(Home),
    /// The role is changing.
    Wait,
    Nowhere,
}

impl WritePath {
    pub(super) fn route(&self, request: &Request) -> Route {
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
            None => Route::Nowhere,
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
        match self.in_time(request, pending).await.flatten() {
            Some(Response::Done(result)) => Ok(result),
            Some(Response::Failed(error)) => Err(error.into()),
            Some(Response::Declined) => Err(Failure::Declined),
            _ if only_reads => Err(Failure::Declined),
            // A second copy could overwrite a later write.
            _ => Ok(CommandResult::unknown()),
        }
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
        let request =
            Request { command, quorum: call.quorum, deadline, trace: call.trace, is_local: false };
        let mut running = std::pin::pin!(self.run_here(&request, call.term.max(1)));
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
