//! What unit tests log: the lines of one thread, and of no other.

use std::future::Future;
use std::io::{self, Write};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use tracing::{Dispatch, Level, Subscriber, dispatcher};

/// A second subscriber that is never dropped. With only one, tracing asks the subscriber of the thread that reaches a
/// log line first, and keeps its answer for all threads. Then another test could silence the lines of this one.
static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(tracing_subscriber::registry()));

#[derive(Debug, Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What is logged while this runs, as text.
pub async fn logged(work: impl Future<Output = ()>) -> String {
    let format = tracing_subscriber::fmt().with_ansi(false).with_max_level(Level::DEBUG);
    kept(|lines| format.with_writer(move || lines.clone()).finish(), work).await
}

/// What is logged while this runs, as JSON.
pub async fn logged_as_json(work: impl Future<Output = ()>) -> String {
    let format = tracing_subscriber::fmt().json().with_max_level(Level::DEBUG);
    kept(|lines| format.with_writer(move || lines.clone()).finish(), work).await
}

async fn kept<S: Subscriber + Send + Sync + 'static>(
    subscriber: impl FnOnce(Lines) -> S,
    work: impl Future<Output = ()>,
) -> String {
    LazyLock::force(&SECOND);
    let lines = Lines::default();
    let guard = dispatcher::set_default(&Dispatch::new(subscriber(lines.clone())));
    work.await;
    drop(guard);
    let bytes = lines.0.lock().clone();
    String::from_utf8_lossy(&bytes).into_owned()
}
