//! `lally token` and `lally tls`: create tokens and certificates.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::builder::RangedI64ValueParser;
use clap::{Subcommand, value_parser};
use lally_adapters::clock::SystemClock;
use lally_adapters::tls::{Subject, TlsError};
use lally_adapters::tokens::NewToken;
use lally_adapters::{tls, tokens};
use lally_config::{ConfigInputs, Flags};
use lally_daemon::RunError;
use lally_domain::Role;
use lally_ports::Clock;
use lally_resp as resp;

use crate::command_error::CommandError;

/// The commands for tokens.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Creates a token, prints it, and appends its hash to a token file.
    #[command(after_help = "\
The token is printed once and not stored. The file contains only its hash. A node reads the file \
when it starts with --tokens FILE, and again on SIGHUP. Each role includes the ones before it: read \
(get, keys, count, watch, nodes, cluster), write (add, remove, expire), admin (forget, compact, backup).

Examples:
  lally token new shop --role write --prefix cart: --prefix order: --file tokens.yml
  lally token new cache --role write --deny flushall --deny flushdb --file tokens.yml
  lally token new ops --role admin --file tokens.yml > ops.token

Exit codes: 0 created; 1 failed; 2 usage.

See also: docs/security.md")]
    New {
        /// Name of the token in the file.
        name: String,
        /// Role of the token: read, write or admin.
        #[arg(long, value_parser = role)]
        role: Role,
        /// Restrict the token to keys and channels with this prefix; can be repeated [default: all keys]
        #[arg(long = "prefix", value_name = "TEXT")]
        prefixes: Vec<String>,
        /// Deny a Redis command such as flushall, or a group such as @scripting; can be repeated.
        #[arg(long, value_name = "COMMAND")]
        deny: Vec<String>,
        /// The token file; created if it is missing.
        #[arg(long, value_name = "PATH")]
        file: PathBuf,
    },
}

fn role(text: &str) -> Result<Role, String> {
    Role::named(text).ok_or_else(|| "expected read, write or admin".to_owned())
}

/// The commands for certificates.
#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    /// Creates the CA of a cluster: ca.pem, which every node needs, and ca.key.
    #[command(after_help = "\
Keep ca.key away from the nodes: anybody who has it can create nodes. Existing files are not \
overwritten.

Examples:
  lally tls init

Exit codes: 0 created; 1 failed; 2 usage.

See also: docs/security.md")]
    Init {
        /// Directory of the CA and of the certificates that it issues.
        #[arg(long, default_value = "./lally-tls")]
        dir: PathBuf,
        /// Number of days for which the certificate is valid.
        #[arg(long, value_name = "N", default_value = "3650", value_parser = days())]
        days: u32,
    },
    /// Issues a certificate for a node: NAME.pem and NAME.key.
    #[command(
        args = Flags::only(&["config", "cluster_name"]),
        after_help = "\
Use the certificate for other nodes (--peer-tls-cert, --peer-tls-key) and for clients \
(--http-tls-cert, --http-tls-key). It is valid for NAME, localhost and each --host. It contains the \
name of the cluster, and nodes of other clusters reject it.

Examples:
  lally tls node db-1 --host db-1.internal --host 10.0.0.1

Exit codes: 0 created; 1 failed; 2 usage.

See also: docs/security.md"
    )]
    Node {
        /// Unique name of the node.
        name: String,
        /// DNS name or IP address at which clients reach the node; can be repeated.
        #[arg(long = "host", value_name = "HOST")]
        hosts: Vec<String>,
        /// Directory of the CA and of the certificates that it issues.
        #[arg(long, default_value = "./lally-tls")]
        dir: PathBuf,
        /// Number of days for which the certificate is valid.
        #[arg(long, value_name = "N", default_value = "825", value_parser = days())]
        days: u32,
    },
}

fn days() -> RangedI64ValueParser<u32> {
    value_parser!(u32).range(1..=36_500)
}

/// Creates a token and prints it. All other output goes to stderr.
pub(crate) fn new_token(
    command: &TokenCommand,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    let TokenCommand::New { name, role, prefixes, deny, file } = command;
    let new = NewToken { name, role: *role, prefixes, deny };
    let token = tokens::create(file, new, resp::can_deny)
        .map_err(|error| RunError::Command(error.to_string()))?;
    writeln!(out, "{token}")?;
    let file = file.display();
    let said = "the token is printed once and not stored. A running node accepts it after a SIGHUP";
    // If stderr is closed, the token was still printed.
    writeln!(io::stderr(), "{file}: {name:?} added; {said}").ok();
    Ok(())
}

/// Creates a certificate authority or a certificate.
pub(crate) fn certify(
    command: &TlsCommand,
    inputs: &ConfigInputs,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    let now = SystemClock.now();
    let made = match command {
        TlsCommand::Init { dir, days } => tls::create_authority(dir, *days, now),
        TlsCommand::Node { name, hosts, dir, days } => {
            let cluster = &inputs.load_for_command()?.cluster_name;
            let subject = Subject { name, hosts, cluster, days: *days };
            tls::issue(dir, &subject, now)
        }
    };
    let made = made.map_err(|error: TlsError| RunError::Command(error.to_string()))?;
    writeln!(out, "{}\n{}", made.cert.display(), made.key.display())?;
    Ok(())
}
