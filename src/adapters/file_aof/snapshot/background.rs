//! Runs long work on a thread of low priority, so that it does not slow down clients.

use lally_ports::LogError;
use tokio::sync::oneshot;

/// The priority of the work, as in `nice(1)`. If there are not enough cores, it gets a tenth of what other threads
/// get. It must not be lower, because the work takes locks that others need.
const NICENESS: i32 = 10;

/// Runs the work on its own thread with low priority, and waits for it. Cancel safe: the work continues.
pub(crate) async fn run_in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, LogError> {
    let (sender, receiver) = oneshot::channel();
    let work = move || {
        // This needs a new thread, because a thread cannot raise its priority again.
        if cfg!(target_os = "linux")
            && let Err(error) = rustix::process::setpriority_process(None, NICENESS)
        {
            tracing::debug!(%error, "cannot lower the priority of a background thread");
        }
        // The caller may be gone.
        sender.send(work()).ok();
    };
    let started = std::thread::Builder::new().name("lally-aside".into()).spawn(work);
    started.map_err(|error| LogError::Failed(format!("cannot start a thread: {error}")))?;
    receiver.await.map_err(|_| LogError::Failed("a background thread panicked".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn background_work_returns_its_result() {
        assert_eq!(run_in_background(|| 3).await, Ok(3));
    }

    #[tokio::test]
    async fn panic_in_background_work_returns_error() {
        let failed = run_in_background(|| panic!("as told")).await;
        assert!(matches!(failed, Err(LogError::Failed(_))), "{failed:?}");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn background_work_has_low_priority_and_its_caller_does_not() {
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let here = nice();
        assert_eq!(run_in_background(nice).await, Ok(NICENESS));
        assert_eq!(nice(), here);
    }
}
