//! Programs: those that write run at the home node, and others on the node that the client has called.

use std::sync::Arc;

use tokio::time::Instant;

use crate::domain::{QuorumSpec, Timestamp, TraceContext};
use crate::ports::{
    Answer, ClientError, OpKind, Operation, Origin, Program, ProgramAnswer, WaitTimes,
};

use super::home_calls::HomeCalls;
use super::transaction::StoreTransaction;
use super::turns::Work;

impl HomeCalls {
    /// Has a program carried out. Without a quorum, those of the settings apply.
    pub(crate) async fn run(
        self: &Arc<Self>,
        program: Arc<dyn Program>,
        quorum: Option<QuorumSpec>,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> Result<ProgramAnswer, ClientError> {
        let limits = self.live.limits();
        if program.writes() || !self.members.view().has_joined() {
            self.writer.abandoned_writes.check()?;
            let quorum = quorum.unwrap_or(limits.write_quorum);
            let done = self.ask(Work::Program(program), quorum, deadline, trace).await?;
            let Answer { verdict, wait_times, .. } = done.answer;
            let last_written = done.written.last().map(|write| write.key.cell());
            return Ok(ProgramAnswer { reply: done.reply, verdict, last_written, wait_times });
        }
        if !self.hooks.has_no_veto_hooks() {
            for key in program.keys() {
                let (kind, origin) = (OpKind::Get, Origin::Client);
                let read =
                    Operation { key, kind, origin, value: None, expires: None, version: None };
                self.hooks.before(read).await?;
            }
        }
        let quorum = quorum.unwrap_or(limits.read_quorum);
        let verdict = self.fetch_all(program.as_ref(), quorum, deadline, trace).await;
        let reply = self.read(program.as_ref()).into();
        if !self.hooks.is_empty() {
            for key in program.keys() {
                self.hooks.after_read(&key, self.replica.key_type(&key).is_some());
            }
        }
        Ok(ProgramAnswer { reply, verdict, last_written: None, wait_times: WaitTimes::default() })
    }

    /// Runs a program that only reads on what this node holds.
    fn read(&self, program: &dyn Program) -> Vec<u8> {
        let limits = self.live.limits();
        program.run(&mut StoreTransaction::new(&self.replica, limits, Timestamp::ZERO))
    }
}
