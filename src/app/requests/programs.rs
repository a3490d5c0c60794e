//! Programs: those that write run at the home node, and others on the node that the client has called.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use crate::domain::{Key, QuorumSpec, Timestamp, TraceContext};
use crate::ports::{Answer, CallerHooks, ClientError, Program, ProgramAnswer, WaitTimes};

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
        let (limits, hooks) = (self.live.limits(), Arc::clone(self.hooks.own()));
        if program.writes() || !self.members.view().has_joined() {
            self.writer.abandoned_writes.check()?;
            let quorum = quorum.unwrap_or(limits.write_quorum);
            let done = self.ask(Work::Program(program, hooks), quorum, deadline, trace).await?;
            if let Some((hook, reason)) = done.for_hooks.veto {
                return Err(self.hooks.veto(&hook, reason));
            }
            self.report_reads(&done.for_hooks.reads);
            let Answer { verdict, wait_times, .. } = done.answer;
            let last_written = done.written.last().map(|write| write.key.cell());
            return Ok(ProgramAnswer { reply: done.reply, verdict, last_written, wait_times });
        }
        let quorum = quorum.unwrap_or(limits.read_quorum);
        let verdict = self.fetch_all(program.as_ref(), quorum, deadline, trace).await;
        let (reply, reads) = self.read(program.as_ref(), &hooks);
        self.hooks.before_program(&hooks.vetoers, &reads, &[]).await?;
        self.report_reads(&reads);
        Ok(ProgramAnswer { reply, verdict, last_written: None, wait_times: WaitTimes::default() })
    }

    /// Runs a program that only reads on what this node holds. Returns its reply, and its reads as far as hooks want them.
    fn read(&self, program: &dyn Program, hooks: &CallerHooks) -> (Bytes, Vec<(Key, bool)>) {
        let mut data = StoreTransaction::new(&self.replica, self.live.limits(), Timestamp::ZERO);
        data.hooks = Some(hooks);
        (program.run(&mut data).into(), data.end_call().reads)
    }

    fn report_reads(&self, reads: &[(Key, bool)]) {
        for (key, is_found) in reads {
            self.hooks.after_read(key, *is_found);
        }
    }
}
