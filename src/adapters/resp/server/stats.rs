//! `ServerStats`: what a node counts for `INFO`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::adapters::clients::command_stats::CommandStats;
use crate::ports::ClientApi;

const SAMPLE_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct ServerStats {
    pub(crate) commands: Arc<CommandStats>,
    pub(super) connections: AtomicU64,
    pub(super) input_bytes: AtomicU64,
    pub(super) output_bytes: AtomicU64,
    peak_memory: AtomicU64,
    /// Commands, bytes of input and bytes of output per second.
    pub(super) rates: Mutex<[u64; 3]>,
    /// The totals at the last `CONFIG RESETSTAT`.
    pub(super) baseline: Mutex<[u64; 8]>,
}

impl ServerStats {
    pub(super) fn new(commands: impl Iterator<Item = &'static str>) -> Self {
        Self {
            commands: Arc::new(CommandStats::new(commands)),
            connections: 0.into(),
            input_bytes: 0.into(),
            output_bytes: 0.into(),
            peak_memory: 0.into(),
            rates: Mutex::default(),
            baseline: Mutex::default(),
        }
    }

    pub(super) fn calls(&self) -> u64 {
        self.commands.used().values().map(|[calls, ..]| calls).sum()
    }

    /// Takes a sample of the memory, and returns the largest one.
    pub(super) fn note_memory(&self, bytes: u64) -> u64 {
        self.peak_memory.fetch_max(bytes, Ordering::Relaxed).max(bytes)
    }

    /// Measures the rates and the memory. Never returns.
    pub(super) async fn keep_sampling(&self, api: &dyn ClientApi) {
        let mut before = [0; 3];
        loop {
            let since = Instant::now();
            sleep(SAMPLE_EVERY).await;
            self.note_memory(api.stats().store.memory_bytes);
            let ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
            let [input, output] =
                [&self.input_bytes, &self.output_bytes].map(|it| it.load(Ordering::Relaxed));
            let now = [self.calls(), input, output];
            for ((rate, now), before) in self.rates.lock().iter_mut().zip(now).zip(before) {
                *rate = now.saturating_sub(before) * 1_000 / ms;
            }
            before = now;
        }
    }
}
