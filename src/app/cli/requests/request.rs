//! `ClientCommand`: the arguments of the commands that query a running node.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use lally_config::parse_duration;
use lally_domain::QuorumSpec;

use crate::names::{KeyArgument, PrefixArgument};
use crate::remote::{ADDR_HELP, Login, address};

/// The help footer of commands that act on a key.
const CODES: &str = "Exit codes: 0 success; 1 refused, or no response; 2 usage; 3 no such key; 4 quorum not \
                     met; 5 node unreachable.\n\nSee also: docs/commands.md";

/// The help footer of commands that act on a node.
const NODE_CODES: &str = "Exit codes: 0 success; 1 refused, or no response; 2 usage; 5 node \
                          unreachable.\n\nSee also: docs/commands.md";

/// A request to a node.
#[derive(Debug, PartialEq, Subcommand)]
pub enum ClientCommand {
    /// Prints the value of a key.
    #[command(after_help = format!("\
On a terminal, control characters are escaped, a line break is added, and binary values are not \
shown. Otherwise the value is printed unchanged, without a line break.

Examples:
  lally get greeting
  lally get greeting --confirmed > greeting.txt
  lally get profile:17 --member email

{CODES}"))]
    Get {
        #[command(flatten)]
        key: KeyArgument,
        /// Print the value of this member. For a set, exit code 0 means that the member exists.
        #[arg(long, value_name = "NAME")]
        member: Option<OsString>,
        #[command(flatten)]
        options: DataOptions,
        /// Have a majority confirm the value, so that no later confirmed read returns an older one.
        #[arg(long)]
        confirmed: bool,
        /// Print the value unchanged on a terminal, too.
        #[arg(long, conflicts_with = "json")]
        raw: bool,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Stores a value under a key.
    #[command(after_help = format!("\
Examples:
  lally add greeting hello
  lally add greeting --quorum majority < greeting.txt
  lally add logo --file logo.png
  lally add session:1 active --ttl 30m
  lally add profile:17 ada@example.com --member email
  lally add admins --member ada

{CODES}"))]
    #[command(visible_alias = "set")]
    Add {
        #[command(flatten)]
        key: KeyArgument,
        /// The value. With -, or with neither a value nor --member, it is read from standard input.
        #[arg(allow_negative_numbers = true)]
        value: Option<OsString>,
        /// Set this field of a hash. Without a value, add this element to a set.
        #[arg(long, value_name = "NAME")]
        member: Option<OsString>,
        /// Read the value from this file. It may have any content.
        #[arg(long, value_name = "PATH", conflicts_with = "value")]
        file: Option<PathBuf>,
        /// The key expires after this time [default: never]
        #[arg(long, value_name = "D", value_parser = parse_duration, conflicts_with = "member")]
        ttl: Option<Duration>,
        /// Store nothing if there is a value already: exit code 1.
        #[arg(long)]
        if_absent: bool,
        #[command(flatten)]
        options: DataOptions,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Removes a key, or one of its members.
    #[command(after_help = format!("\
Examples:
  lally remove greeting
  lally remove admins --member ada

{CODES}"))]
    #[command(visible_alias = "del")]
    Remove {
        #[command(flatten)]
        key: KeyArgument,
        /// Remove only this member.
        #[arg(long, value_name = "NAME")]
        member: Option<OsString>,
        #[command(flatten)]
        options: DataOptions,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Adds to a counter and prints it.
    #[command(after_help = format!("\
A key that does not exist counts from 0. No increment is lost, whichever nodes get increments at the same \
time.

Examples:
  lally increment visits
  lally increment stock:17 -3
  lally increment pages --member /about

{CODES}"))]
    #[command(visible_alias = "incr")]
    Increment {
        #[command(flatten)]
        key: KeyArgument,
        /// The amount to add.
        #[arg(default_value = "1", allow_negative_numbers = true)]
        by: i64,
        /// Add to this member.
        #[arg(long, value_name = "NAME")]
        member: Option<OsString>,
        #[command(flatten)]
        options: DataOptions,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Lists the members of a hash, set, sorted set, list or stream, one per line.
    #[command(after_help = format!("\
The value or score of a member follows its name, after a tab. A list is printed in its order, \
a sorted set by score, and a hash or set by name. What is not plain text on one line is printed in \
double quotes, with escapes. With --json, each line is an object with \
\"member\" and \"value\".

Examples:
  lally members profile:17
  lally members admins | grep -c .

{CODES}"))]
    Members {
        #[command(flatten)]
        key: KeyArgument,
        #[command(flatten)]
        options: DataOptions,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Changes the time to live of a key.
    #[command(after_help = format!("\
Examples:
  lally expire session:1 30m
  lally expire session:1 never

{CODES}"))]
    Expire {
        #[command(flatten)]
        key: KeyArgument,
        /// A duration such as 30m, or never.
        #[arg(value_name = "TTL", value_parser = ttl)]
        ttl: Ttl,
        #[command(flatten)]
        options: DataOptions,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Lists keys, one per line, in no particular order.
    #[command(after_help = format!("\
A key that is not plain text on one line is printed in double quotes, with escapes. Other commands \
take it in that form with --quoted. With --json, each line is a key in JSON.

Examples:
  lally keys
  lally keys user: | wc -l

{NODE_CODES}"))]
    Keys {
        #[command(flatten)]
        prefix: PrefixArgument,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Counts keys.
    #[command(after_help = format!("Examples:\n  lally count user:\n\n{NODE_CODES}"))]
    Count {
        #[command(flatten)]
        prefix: PrefixArgument,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Shows each node's copy of a key, and which copies are stale.
    #[command(after_help = format!("\
To repair stale copies, read the key from all nodes: 'lally get KEY --quorum all'.

Examples:
  lally copies greeting

{NODE_CODES}"))]
    Copies {
        #[command(flatten)]
        key: KeyArgument,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Prints the gRPC addresses of the other live nodes, one per line.
    #[command(after_help = format!(
        "Examples:\n  lally nodes --addr db-2.internal:3000\n\n{NODE_CODES}"
    ))]
    Nodes(NodeArgs),
    /// Shows the nodes of the cluster, as one node sees them.
    #[command(after_help = format!("\
Two nodes with the same digest hold the same data. In a partitioned cluster, each node holds other \
keys, so digests differ: look at IN SYNC.

Examples:
  lally cluster
  lally cluster --json | jq .digest

{NODE_CODES}"))]
    Cluster(NodeArgs),
    /// Makes another node the primary. No request fails because of it.
    #[command(after_help = format!("\
Examples:
  lally failover
  lally failover db-2:3000

{NODE_CODES}"))]
    Failover {
        /// The id or an address of the next primary, as `lally cluster` shows them. Default: any other node.
        #[arg(value_name = "NODE")]
        to: Option<String>,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Removes a node that is down and will never come back.
    #[command(after_help = format!("\
Quorums shrink, and the writes that were kept for the node are dropped. This cannot be undone.

Examples:
  lally forget db-3:3000

{NODE_CODES}"))]
    Forget {
        /// The id or an address of the node, as `lally cluster` shows them.
        #[arg(value_name = "NODE")]
        name: String,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Shows whether a node is ready, how much data it holds, and whether it is safe to stop.
    #[command(after_help = "\
Examples:
  lally status
  lally status --addr db-2.internal:3000 && echo ready

Exit codes: 0 the node is ready; 1 it is not; 2 usage; 5 node unreachable.

See also: docs/commands.md")]
    Status(NodeArgs),
}

/// Options of a request for a key. The node's settings apply to those that are not given.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Args)]
pub struct DataOptions {
    /// Quorum of the request: a number, majority or all [default: the node's setting]
    #[arg(long, value_name = "Q")]
    pub(crate) quorum: Option<QuorumSpec>,
    /// Timeout of the request, up to 10s [default: the node's setting]
    #[arg(long, value_name = "D", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
}

/// Which node to query, and how to show its response.
#[derive(Debug, Default, PartialEq, Args)]
pub struct NodeArgs {
    #[arg(long, value_name = "HOST:PORT", value_parser = address, help = ADDR_HELP)]
    pub(crate) addr: Option<String>,
    /// Print the node's response as JSON.
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) login: Login,
}

/// The time to live of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ttl {
    /// The key expires after this time.
    For(Duration),
    /// The key never expires.
    Never,
}

fn ttl(text: &str) -> Result<Ttl, String> {
    if text == "never" { Ok(Ttl::Never) } else { parse_duration(text).map(Ttl::For) }
}

impl ClientCommand {
    pub(crate) fn node(&self) -> &NodeArgs {
        match self {
            Self::Get { node, .. }
            | Self::Add { node, .. }
            | Self::Remove { node, .. }
            | Self::Increment { node, .. }
            | Self::Members { node, .. }
            | Self::Expire { node, .. }
            | Self::Keys { node, .. }
            | Self::Count { node, .. }
            | Self::Copies { node, .. }
            | Self::Failover { node, .. }
            | Self::Forget { node, .. }
            | Self::Nodes(node)
            | Self::Cluster(node)
            | Self::Status(node) => node,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, CommandLine};
    use clap::Parser;

    fn read(args: &[&str]) -> Result<ClientCommand, String> {
        let line = CommandLine::try_parse_from(["lally"].iter().chain(args));
        match line.map_err(|error| error.to_string())?.command {
            Some(Command::Client(request)) => Ok(request),
            other => panic!("{other:?}"),
        }
    }

    fn request(args: &[&str]) -> ClientCommand {
        read(args).unwrap()
    }

    #[test]
    fn omitted_options_are_left_unset() {
        let (key, options) =
            (KeyArgument { key: "k".into(), quoted: false }, DataOptions::default());
        let node = NodeArgs::default;
        let (confirmed, raw, member) = (false, false, None);
        let get =
            ClientCommand::Get { key: key.clone(), member, options, confirmed, raw, node: node() };
        assert_eq!(request(&["get", "k"]), get);
        let remove =
            ClientCommand::Remove { key: key.clone(), member: None, options, node: node() };
        assert_eq!(request(&["remove", "k"]), remove);
        let increment =
            ClientCommand::Increment { key, by: 1, member: None, options, node: node() };
        assert_eq!(request(&["increment", "k"]), increment);
        assert_eq!(request(&["incr", "k"]), increment);
        for (name, expected) in [
            ("nodes", ClientCommand::Nodes(node())),
            ("cluster", ClientCommand::Cluster(node())),
            ("status", ClientCommand::Status(node())),
        ] {
            assert_eq!(request(&[name]), expected);
        }
    }

    #[test]
    fn given_options_are_parsed() {
        let parsed = request(&["get", "k", "--addr", "[::1]:3000", "--json", "--confirmed"]);
        let ClientCommand::Get { confirmed: true, node, .. } = parsed else { panic!("{parsed:?}") };
        assert_eq!((node.addr.as_deref(), node.json), (Some("[::1]:3000"), true));
        let parsed = request(&["add", "k", "-5", "--quorum", "all", "--timeout", "250ms"]);
        let ClientCommand::Add { value, options, .. } = parsed else { panic!("{parsed:?}") };
        assert_eq!(value, Some("-5".into()));
        let parsed = request(&["increment", "k", "-5", "--member", "m"]);
        assert!(
            matches!(parsed, ClientCommand::Increment { by: -5, member: Some(_), .. }),
            "{parsed:?}"
        );
        assert_eq!(options.quorum, Some(QuorumSpec::All));
        assert_eq!(options.timeout, Some(Duration::from_millis(250)));
    }

    #[test]
    fn invalid_arguments_are_rejected_with_explanation() {
        for (args, said) in [
            (&["get"][..], "KEY"),
            (&["get", "a", "b"], "'b'"),
            (&["get", "a", "--quorum", "none"], "majority"),
            (&["get", "a", "--timeout", "3"], "is not a duration"),
            (&["add", "a", "b", "--confirmed"], "--confirmed"),
            (&["add", "a", "b", "--member", "m", "--ttl", "1s"], "--ttl"),
            (&["increment", "a", "much"], "invalid digit"),
            (&["nodes", "--addr", "here"], "has no port"),
        ] {
            let refused = read(args).unwrap_err();
            assert!(refused.contains(said), "{args:?}: {refused}");
        }
    }
}
