//! `LiveSettings`: the settings that can be changed while a node runs, counts of reloads, and statistics that
//! come from outside of the node.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use lally_domain::MAX_VALUE_BYTES;
use lally_ports::{ConnectionStats, LogLevel, NoLogLevel, ReloadStats};

use super::settings::RequestLimits;

type SetLogLevel = Box<dyn Fn(LogLevel) + Send + Sync>;
type ShowSettings = Box<dyn Fn() -> String + Send + Sync>;
type MeterConnections = Box<dyn Fn() -> ConnectionStats + Send + Sync>;

/// The settings of a node that can be changed while it runs.
pub struct LiveSettings {
    limits: ArcSwap<RequestLimits>,
    log_level: OnceLock<SetLogLevel>,
    shown: OnceLock<ShowSettings>,
    peer_connections: OnceLock<MeterConnections>,
    applied: AtomicU64,
    refused: AtomicU64,
}

impl LiveSettings {
    /// Starts with these limits. Value sizes are capped at `MAX_VALUE_BYTES`.
    pub fn new(limits: RequestLimits) -> Self {
        let limits = ArcSwap::from_pointee(bounded(limits));
        let (applied, refused) = (AtomicU64::new(0), AtomicU64::new(0));
        let (log_level, shown) = (OnceLock::new(), OnceLock::new());
        Self { limits, log_level, shown, peer_connections: OnceLock::new(), applied, refused }
    }

    /// Sets how the log level is changed when an operator asks for it. Only the first call has an effect,
    /// because a node logs in one way.
    pub fn set_log_level_by(&self, set: impl Fn(LogLevel) + Send + Sync + 'static) {
        self.log_level.get_or_init(|| Box::new(set));
    }

    pub(crate) fn set_log_level(&self, level: LogLevel) -> Result<(), NoLogLevel> {
        self.log_level.get().map(|set| set(level)).ok_or(NoLogLevel)
    }

    /// Sets how all settings are shown to an operator: as a JSON object without secrets. Only the first call has an
    /// effect.
    pub fn show_settings_by(&self, show: impl Fn() -> String + Send + Sync + 'static) {
        self.shown.get_or_init(|| Box::new(show));
    }

    pub(crate) fn shown(&self) -> Option<String> {
        self.shown.get().map(|show| show())
    }

    /// Sets the function that reports statistics of incoming peer connections. Only the first call has an effect.
    pub fn meter_peer_connections_by(
        &self,
        meter: impl Fn() -> ConnectionStats + Send + Sync + 'static,
    ) {
        self.peer_connections.get_or_init(|| Box::new(meter));
    }

    pub(crate) fn peer_connections(&self) -> ConnectionStats {
        self.peer_connections.get().map(|meter| meter()).unwrap_or_default()
    }

    /// Applies these limits from now on. Requests that were accepted before continue with the previous limits.
    pub fn limit(&self, to: RequestLimits) {
        self.limits.store(bounded(to).into());
    }

    /// Counts a configuration reload that took effect.
    pub fn count_applied(&self) {
        self.applied.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a configuration reload that was rejected, and changed nothing.
    pub fn count_refused(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    /// The limits for one request. Read only once for each request, so that they belong together.
    pub(crate) fn limits(&self) -> RequestLimits {
        **self.limits.load()
    }

    /// How many reloads were applied and refused.
    pub fn counts(&self) -> ReloadStats {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ReloadStats { applied: count(&self.applied), refused: count(&self.refused) }
    }
}

fn bounded(limits: RequestLimits) -> RequestLimits {
    let max_value_bytes = limits.max_value_bytes.min(MAX_VALUE_BYTES);
    let redis_max_value_bytes = limits.redis_max_value_bytes.min(MAX_VALUE_BYTES);
    RequestLimits { max_value_bytes, redis_max_value_bytes, ..limits }
}
