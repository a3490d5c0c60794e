//! Runs the subcommands of the binary: everything except running a node.

use std::io::{self, Write};

use lally_config::ConfigInputs;
use lally_daemon::RunError;

use crate::command_error::CommandError;
use crate::command_line::Command;
use crate::log::command::LogCommand;
use crate::log::{
    check as log_check, dump as log_dump, import as log_import, repair as log_repair,
};
use crate::{backup, bench, config_command, layout, manual, requests, secrets, transfer, watch};

/// Executes a command, and writes its output to `out`, which may be a terminal. If the reader closes the output
/// early, the command ends quietly. A configuration is read only if the command needs it.
///
/// # Errors
/// [`RunError`] says what is wrong, with the exit code.
pub(crate) async fn perform(
    command: Command,
    inputs: &ConfigInputs,
    is_terminal: bool,
    out: &mut (dyn Write + Send),
) -> Result<(), RunError> {
    let done = dispatch(command, inputs, is_terminal, out).await;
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

async fn dispatch(
    command: Command,
    inputs: &ConfigInputs,
    is_terminal: bool,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    match command {
        Command::Client(request) => requests::run(request, inputs, is_terminal, out).await,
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
    use crate::CommandLine;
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
