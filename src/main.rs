//! The `lally` binary: arguments in, exit code out.

use std::ffi::OsString;
use std::io::{BufWriter, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use lally::adapters::config::{Config, ConfigInputs, LogFormat};
use lally::app::cli::{self, Command, CommandLine};
use lally::app::daemon::{
    self, Reloading, RunError, ServiceManager, ServingRuntime, SetLogLevel, Signal as Asked,
    Signals,
};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing_subscriber::EnvFilter;

#[cfg(feature = "mimalloc")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long to wait for threads that do not end by themselves, such as a hook or a DNS lookup that hangs.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);

fn main() -> ExitCode {
    let environment = match environment() {
        Ok(environment) => environment,
        Err(refusal) => return fail(&refusal, 2),
    };
    let CommandLine { flags, command } = match CommandLine::try_parse() {
        Ok(command_line) => command_line,
        Err(usage) if usage.use_stderr() => return fail(&usage.to_string(), 2),
        // `--help` or `--version`.
        Err(asked) => {
            std::io::stdout().write_all(asked.to_string().as_bytes()).ok();
            return ExitCode::SUCCESS;
        }
    };
    let inputs = ConfigInputs::new(flags, environment);
    let done = match command {
        Some(command) => perform(command, &inputs),
        None => serve(inputs),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&format!("error: {error}\n"), error.exit_code()),
    }
}

/// The environment as text. Other variables are ignored, unless they have one of Lally's names.
fn environment() -> Result<Vec<(String, String)>, String> {
    let text = |(name, value): (OsString, OsString)| {
        let name = name.into_string().ok()?;
        match value.into_string() {
            Ok(value) => Some(Ok((name, value))),
            Err(_) if name.starts_with("LALLY_") => Some(Err(format!(
                "error: environment variable {name} is not UTF-8 text; set it again, or use its flag\n"
            ))),
            Err(_) => None,
        }
    };
    std::env::vars_os().filter_map(text).collect()
}

/// Runs a node until it is asked to stop.
fn serve(origin: ConfigInputs) -> Result<(), RunError> {
    let (config, settings) = origin.load()?;
    let set_log_level = start_logging(&config);
    let reloading = Reloading { origin, settings, set_log_level };
    let cannot = |error| RunError::Server { server: "async runtime", error };
    let runtime = ServingRuntime::new(config.worker_threads).map_err(cannot)?;
    let manager = ServiceManager::at(std::env::var_os(daemon::NOTIFY_SOCKET));
    let outcome = runtime.block_on(async {
        let mut signals = UnixSignals::listen().map_err(cannot)?;
        daemon::run(config, reloading, &mut signals, &manager).await
    });
    runtime.shutdown(RUNTIME_SHUTDOWN_TIMEOUT);
    outcome
}

/// Carries out a command. It logs nothing, because its output is its message.
fn perform(command: Command, inputs: &ConfigInputs) -> Result<(), RunError> {
    let cannot = |error: std::io::Error| RunError::Command(error.to_string());
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(cannot)?;
    let out = std::io::stdout();
    let is_terminal = out.is_terminal();
    let mut out = BufWriter::new(out);
    let done = runtime.block_on(cli::perform(command, inputs, is_terminal, &mut out));
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    done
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

fn fail(text: &str, code: u8) -> ExitCode {
    std::io::stderr().write_all(text.as_bytes()).ok();
    ExitCode::from(code)
}

/// SIGTERM and SIGINT stop the node, SIGHUP reloads its configuration.
struct UnixSignals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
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
    async fn next(&mut self) -> Asked {
        tokio::select! {
            _ = self.terminate.recv() => Asked::Stop,
            _ = self.interrupt.recv() => Asked::Stop,
            _ = self.hangup.recv() => Asked::Reload,
        }
    }
}
