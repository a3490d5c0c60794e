//! `main`: arguments in, exit code out.

use std::ffi::OsString;
use std::io::{BufWriter, IsTerminal, Write};
use std::process::ExitCode;

use clap::Parser;
use lally_config::ConfigInputs;
use lally_daemon::{Adapters, RUNTIME_SHUTDOWN_TIMEOUT, RunError, serve};

use crate::command::perform;
use crate::command_line::{Command, CommandLine};

/// Does what the `lally` binary does: reads the arguments and the environment of the process, and runs a command, or a
/// node with these adapters. Prints errors to stderr.
pub fn main(adapters: Adapters) -> ExitCode {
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
        Some(command) => run_command(command, &inputs),
        None => serve(inputs, adapters),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&format!("error: {error}\n"), error.exit_code()),
    }
}

/// Returns the environment variables. One that is not UTF-8 is ignored, or is an error if it starts with `LALLY_`.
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

/// Executes a subcommand. Logging stays off, because the command prints its own output.
fn run_command(command: Command, inputs: &ConfigInputs) -> Result<(), RunError> {
    let cannot = |error: std::io::Error| RunError::Command(error.to_string());
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(cannot)?;
    let out = std::io::stdout();
    let is_terminal = out.is_terminal();
    let mut out = BufWriter::new(out);
    let done = runtime.block_on(perform(command, inputs, is_terminal, &mut out));
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    done
}

fn fail(text: &str, code: u8) -> ExitCode {
    std::io::stderr().write_all(text.as_bytes()).ok();
    ExitCode::from(code)
}
