//! Runs the commands of the binary, which do not run a node.

use std::io::{self, Write};

use futures_util::future::LocalBoxFuture;

use crate::adapters::config::ConfigInputs;
use crate::app::daemon::errors::RunError;

use super::command_error::CommandError;
use super::command_line::Command;
use super::log_command::LogCommand;
use super::{
    ask, backup, bench, config_command, layout, log_check, log_dump, log_import, log_repair,
    manual, secrets, transfer, watch,
};

/// Carries out a command, and writes its output to `out`, which may be a terminal. If the reader closes the output
/// early, the command ends quietly. A configuration is read only if the command needs it.
///
/// # Errors
/// [`RunError`] says what is wrong, with the exit code.
pub fn perform<'a>(
    command: Command,
    inputs: &'a ConfigInputs,
    is_terminal: bool,
    out: &'a mut (dyn Write + Send),
) -> LocalBoxFuture<'a, Result<(), RunError>> {
    // Boxed, or the binary would compile all commands a second time.
    Box::pin(carry_out_and_flush(command, inputs, is_terminal, out))
}

async fn carry_out_and_flush(
    command: Command,
    inputs: &ConfigInputs,
    is_terminal: bool,
    out: &mut (dyn Write + Send),
) -> Result<(), RunError> {
    let done = carry_out(command, inputs, is_terminal, out).await;
    let flushed = out.flush().map_err(CommandError::from);
    match done.and(flushed) {
        Ok(()) => Ok(()),
        Err(CommandError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        Err(CommandError::Output(error)) => {
            Err(RunError::Command(format!("cannot write the output: {error}")))
        }
        Err(CommandError::Failed(error)) => Err(error),
    }
}

async fn carry_out(
    command: Command,
    inputs: &ConfigInputs,
    is_terminal: bool,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    match command {
        Command::Ask(question) => ask::ask(question, inputs, is_terminal, out).await,
        Command::Layout(args) => layout::layout(args, inputs, out).await,
        Command::Import(args) => transfer::import(args, inputs, out).await,
        Command::Export(args) => transfer::export(args, inputs, is_terminal, out).await,
        Command::Watch(args) => watch::watch(args, inputs, is_terminal, out).await,
        Command::Log(LogCommand::Check { paths }) => log_check::check(&paths, out).await,
        Command::Log(LogCommand::Dump { paths }) => log_dump::dump(&paths, out),
        Command::Log(LogCommand::Repair { path }) => log_repair::repair(&path, out).await,
        Command::Log(LogCommand::Import { file }) => {
            log_import::import(&file, &inputs.load_for_command()?, out).await
        }
        Command::Backup(plan) => backup::backup(&plan, inputs, out).await,
        Command::Bench(plan) => bench::bench(plan, inputs, out).await,
        Command::Config(command) => config_command::config(&command, inputs, out),
        Command::Token(command) => secrets::new_token(&command, out),
        Command::Tls(command) => secrets::certify(&command, inputs, out),
        Command::Manual(command) => manual::manual(command, out),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::cli::CommandLine;
    use clap::Parser;

    #[tokio::test]
    async fn a_command_that_needs_no_configuration_does_not_read_it() {
        for (args, said) in [
            (["log", "check", "none"], "none: "),
            (["log", "dump", "none"], "none: "),
            (["log", "repair", "none"], "none: "),
            (["log", "import", "none"], "LALLY_GRPC_PORT"),
        ] {
            let CommandLine { flags, command } =
                CommandLine::try_parse_from(["lally"].iter().chain(&args)).unwrap();
            let wrong = [("LALLY_GRPC_PORT".to_owned(), "x".to_owned())];
            let (inputs, mut out) = (ConfigInputs::new(flags, wrong), Vec::new());
            let refused = perform(command.unwrap(), &inputs, false, &mut out).await.unwrap_err();
            assert!(refused.to_string().contains(said), "{args:?}: {refused}");
            assert_eq!(refused.exit_code(), 2);
        }
    }
}
