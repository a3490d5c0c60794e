//! `serve`: a node that has the process to itself, with its threads, log messages and signals.

use std::io::IsTerminal;
use std::sync::Arc;
use std::time::Duration;

use lally_adapters::systemd::ServiceManager;
use lally_config::{Config, ConfigInputs, LogFormat};
use tokio::signal::unix::{self, SignalKind, signal};
use tracing_subscriber::EnvFilter;

use crate::adapters::Adapters;
use crate::errors::RunError;
use crate::log_level::SetLogLevel;
use crate::run::{Reloading, Signal, Signals, run};
use crate::standby::ServingRuntime;

/// How long to wait for threads that do not end by themselves, such as a hook or a DNS lookup that hangs.
pub const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);

/// Runs a node until SIGTERM or SIGINT. Starts its threads, logs to stderr, and reloads the configuration on SIGHUP.
/// A process can call this once.
///
/// # Errors
/// [`RunError`] says why the node did not start, or why it ended.
pub fn serve(origin: ConfigInputs, adapters: Adapters) -> Result<(), RunError> {
    let (config, settings) = origin.load()?;
    let set_log_level = start_logging(&config);
    let reloading = Reloading { origin, settings, set_log_level };
    let cannot = |error| RunError::Server { server: "async runtime", error };
    let runtime = ServingRuntime::new(config.worker_threads).map_err(cannot)?;
    let manager = ServiceManager::from_env();
    let outcome = runtime.block_on(async {
        let mut signals = UnixSignals::listen().map_err(cannot)?;
        run(config, reloading, adapters, &mut signals, &manager).await
    });
    runtime.shutdown(RUNTIME_SHUTDOWN_TIMEOUT);
    outcome
}

/// Starts logging to stderr. Returns a function that changes the level.
fn start_logging(config: &Config) -> SetLogLevel {
    let logger = tracing_subscriber::fmt()
        .with_env_filter(filter(&config.log_level))
        .with_writer(std::io::stderr)
        // Internal errors would be printed to stderr. If writing to stderr is what failed, that would panic.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal());
    match config.log_format {
        LogFormat::Text => {
            let logger = logger.with_target(false).with_filter_reloading();
            let handle = logger.reload_handle();
            logger.init();
            Arc::new(move |level| handle.reload(filter(level)).map_err(|error| error.to_string()))
        }
        LogFormat::Json => {
            let logger = logger.json().with_filter_reloading();
            let handle = logger.reload_handle();
            logger.init();
            Arc::new(move |level| handle.reload(filter(level)).map_err(|error| error.to_string()))
        }
    }
}

/// The filter for a log level. A level without a module applies to Lally's own messages. Libraries log only warnings,
/// so that even `trace` does not show the data that they transfer.
fn filter(level: &str) -> EnvFilter {
    let bare = !level.contains(['=', ',']);
    let directives = if bare { format!("warn,lally={level}") } else { level.to_owned() };
    // openraft logs an error for each message to a voter that is down.
    let quiet = if level.contains("openraft") { "" } else { "openraft=off," };
    EnvFilter::new(format!("{quiet}{directives}"))
}

/// SIGTERM and SIGINT stop the node, SIGHUP reloads its configuration.
struct UnixSignals {
    terminate: unix::Signal,
    interrupt: unix::Signal,
    hangup: unix::Signal,
}

impl UnixSignals {
    fn listen() -> std::io::Result<Self> {
        let terminate = signal(SignalKind::terminate())?;
        let interrupt = signal(SignalKind::interrupt())?;
        let hangup = signal(SignalKind::hangup())?;
        Ok(Self { terminate, interrupt, hangup })
    }
}

#[async_trait::async_trait]
impl Signals for UnixSignals {
    async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.terminate.recv() => Signal::Stop,
            _ = self.interrupt.recv() => Signal::Stop,
            _ = self.hangup.recv() => Signal::Reload,
        }
    }
}
