//! `lally completions` and `lally man`: generated from the description of the command line, as `--help` is.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{CommandFactory, Subcommand};
use clap_complete::{Shell, generate};
use clap_mangen::Man;
use lally_daemon::RunError;

use crate::command_error::CommandError;
use crate::command_line::CommandLine;

/// The commands that generate shell completions and man pages.
#[derive(Debug, Subcommand)]
pub enum ManualCommand {
    /// Prints a completion script for a shell.
    #[command(after_help = "\
Examples:
  mkdir -p ~/.local/share/bash-completion/completions ~/.zfunc ~/.config/fish/completions
  lally completions bash > ~/.local/share/bash-completion/completions/lally
  lally completions zsh > ~/.zfunc/_lally
  lally completions fish > ~/.config/fish/completions/lally.fish

Exit codes: 0 printed; 2 usage.

See also: docs/commands.md")]
    Completions {
        /// The shell to generate the script for.
        shell: Shell,
    },
    /// Prints the man page of lally, or writes one for each command into a directory.
    #[command(after_help = "\
Examples:
  lally man | man -l -
  lally man --dir ~/.local/share/man/man1

Exit codes: 0 done; 1 a page cannot be written; 2 usage.

See also: docs/commands.md")]
    Man {
        /// Write all pages into this directory, which is created if it is missing.
        #[arg(long)]
        dir: Option<PathBuf>,
    },
}

/// Prints a script or a page, or writes all pages. Existing files with their names are replaced.
pub(crate) fn manual(
    command: ManualCommand,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    match command {
        ManualCommand::Completions { shell } => {
            // First into memory, because the generator panics if it cannot write.
            let mut script = Vec::new();
            generate(shell, &mut CommandLine::command(), "lally", &mut script);
            out.write_all(&script)?;
        }
        ManualCommand::Man { dir } => {
            let mut lally = CommandLine::command().disable_help_subcommand(true);
            lally.build();
            let Some(dir) = dir else { return Ok(Man::new(lally).render(out)?) };
            fs::create_dir_all(&dir).map_err(|error| cannot_write(&dir, &error))?;
            write_pages(&lally, &dir)?;
        }
    }
    Ok(())
}

/// Writes the man pages of a command and its subcommands.
fn write_pages(command: &clap::Command, dir: &Path) -> Result<(), CommandError> {
    let page = Man::new(command.clone());
    let written = page.generate_to(dir);
    written.map_err(|error| cannot_write(&dir.join(page.get_filename()), &error))?;
    command.get_subcommands().try_for_each(|inner| write_pages(inner, dir))
}

fn cannot_write(path: &Path, error: &io::Error) -> RunError {
    RunError::Command(format!("cannot write {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMANDS: [&str; 8] =
        ["get", "add", "status", "log", "backup", "bench", "config", "completions"];

    fn printed(command: ManualCommand) -> String {
        let mut out = Vec::new();
        manual(command, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn completion_scripts_list_commands_and_flags() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish, Shell::Elvish, Shell::PowerShell] {
            let script = printed(ManualCommand::Completions { shell });
            for word in COMMANDS.into_iter().chain(["http-port", "sources", "dump"]) {
                assert!(script.contains(word), "{shell}: {word}");
            }
        }
    }

    #[test]
    fn every_command_has_man_page() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(printed(ManualCommand::Man { dir: Some(dir.path().join("man1")) }), "");
        let pages = fs::read_dir(dir.path().join("man1")).unwrap().map(|page| page.unwrap().path());
        let pages: Vec<_> = pages.collect();
        let names: Vec<_> =
            pages.iter().map(|page| page.file_name().unwrap().to_str().unwrap()).collect();
        for name in
            ["lally.1", "lally-get.1", "lally-log.1", "lally-log-dump.1", "lally-config-show.1"]
        {
            assert!(names.contains(&name), "{names:?}");
        }
        for (name, page) in names.iter().zip(&pages) {
            let text = fs::read_to_string(page).unwrap();
            assert!(text.contains(".TH") && text.contains(".SH SYNOPSIS"), "{name}: {text}");
        }
        assert!(!names.iter().any(|name| name.contains("help")), "{names:?}");
    }

    #[test]
    fn man_without_dir_prints_main_page() {
        let page = printed(ManualCommand::Man { dir: None });
        assert!(page.contains("lally\\-status(1)") && page.contains("\\-\\-http\\-port"), "{page}");
    }
}
