//! `DetachOnDrop`: a write that continues in a task when nobody waits for it any more.

use std::sync::Arc;

use crate::domain::{Key, NodeId, Progress};
use crate::ports::ClientError;

use super::write::{Outcome, RunningWrite, Writer};

/// A write in flight. If it is dropped, after the answer or without one, the write continues in a task.
pub(super) struct DetachOnDrop(pub(super) Option<RunningWrite>);

impl DetachOnDrop {
    pub(super) async fn decide(&mut self) -> Outcome {
        match &mut self.0 {
            Some(running) => running.decide().await,
            // The write is only taken out when this is dropped.
            None => Err(ClientError::ShuttingDown),
        }
    }

    /// See [`RunningWrite::superseded`].
    pub(super) fn superseded(&self) -> Option<(Key, NodeId)> {
        self.0.as_ref()?.superseded()
    }
}

impl Drop for DetachOnDrop {
    fn drop(&mut self) {
        let Some(running) = self.0.take().filter(|running| !running.is_settled()) else { return };
        // Without a runtime, the process is about to end, and nothing continues anywhere.
        if tokio::runtime::Handle::try_current().is_ok() {
            let Writer { tasks, abandoned_writes, .. } = &*Arc::clone(&running.writer);
            let is_open = running.quorum.progress() != Progress::Met;
            tasks.spawn(Box::new(running).finish(is_open.then(|| abandoned_writes.begin())));
        }
    }
}
