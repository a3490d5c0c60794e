//! `ServerStats`: what a node counts for `INFO`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lally_clients::stats::command_stats::CommandStats;
use lally_ports::ClientApi;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

const SAMPLE_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct ServerStats {
    pub(crate) commands: Arc<CommandStats>,
    pub(crate) connections: AtomicU64,
    pub(crate) input_bytes: AtomicU64,
    pub(crate) output_bytes: AtomicU64,
    peak_memory: AtomicU64,
    /// The traffic per second.
    pub(crate) rates: Mutex<Traffic>,
    /// The totals at the last `CONFIG RESETSTAT`.
    pub(crate) baseline: Mutex<[u64; 8]>,
}

/// An amount of commands and bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Traffic {
    pub(crate) commands: u64,
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
}

impl ServerStats {
    pub(crate) fn new(commands: impl Iterator<Item = &'static str>) -> Self {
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

    pub(crate) fn calls(&self) -> u64 {
        self.commands.used().values().map(|totals| totals.calls).sum()
    }

    /// Records the current memory use, and returns the peak.
    pub(crate) fn note_memory(&self, bytes: u64) -> u64 {
        self.peak_memory.fetch_max(bytes, Ordering::Relaxed).max(bytes)
    }

    /// Measures the rates and the memory. Never returns.
    pub(crate) async fn keep_sampling(&self, api: &dyn ClientApi) {
        let mut before = Traffic::default();
        loop {
            let since = Instant::now();
            sleep(SAMPLE_EVERY).await;
            self.note_memory(api.stats().store.memory_bytes);
            let ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
            let now = Traffic {
                commands: self.calls(),
                input_bytes: self.input_bytes.load(Ordering::Relaxed),
                output_bytes: self.output_bytes.load(Ordering::Relaxed),
            };
            let rate = |now: u64, before| now.saturating_sub(before) * 1_000 / ms;
            *self.rates.lock() = Traffic {
                commands: rate(now.commands, before.commands),
                input_bytes: rate(now.input_bytes, before.input_bytes),
                output_bytes: rate(now.output_bytes, before.output_bytes),
            };
            before = now;
        }
    }
}
