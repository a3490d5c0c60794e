//! `yield_to_ready_tasks`: lets all tasks that are ready go first. The application and the adapters both use it.
//!
//! This lets the output of many tasks be batched: requests to a peer, responses to clients, or writes to the
//! log. That costs a fraction of sending each separately (figures in `docs/performance.md`). A lone task is not
//! delayed, because no other task is ahead of it.

use std::future::poll_fn;
use std::task::Poll;

/// Moves this task to the end of its thread's queue, once. `yield_now` is not suitable: if a disk blocks the thread, no
/// other thread can take a task that has yielded. Cancel safe.
pub async fn yield_to_ready_tasks() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
