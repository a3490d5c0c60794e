//! The arguments of `lally layout`.

use std::time::Duration;

use clap::{Args, Subcommand, value_parser};
use lally_config::parse_duration;
use lally_ports::MAX_COPIES;

use crate::requests::NodeArgs;

const CODES: &str = "Exit codes: 0 success; 1 refused, not confirmed, or timed out; 2 usage; 5 node \
                     unreachable.\n\nSee also: docs/scaling.md";

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, after_help = format!("\
Without a command, it shows the nodes, the moves, and what they wait for.

Examples:
  lally layout
  lally layout --wait

{CODES}"))]
pub struct LayoutArgs {
    #[command(subcommand)]
    pub(crate) action: Option<Action>,
    #[command(flatten)]
    pub(crate) options: Options,
}

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Show the progress until nothing is left to move. Moves continue if you interrupt this.
    #[arg(long)]
    wait: bool,
    /// How long to wait.
    #[arg(long, value_name = "D", default_value = "24h", requires = "wait", value_parser = parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Shows what would move, and changes nothing.
    #[command(after_help = format!("\
Examples:
  lally layout plan --copies 3
  lally layout plan --remove db-2:3000

{CODES}"))]
    Plan {
        /// Plan for this number of copies.
        #[arg(long, value_name = "N", group = "change", value_parser = value_parser!(u8).range(1..=i64::from(MAX_COPIES)))]
        copies: Option<u8>,
        /// Plan the removal of this node.
        #[arg(long, value_name = "NODE", group = "change")]
        remove: Option<String>,
        /// Plan for adding this removed node back.
        #[arg(long, value_name = "NODE", group = "change")]
        add: Option<String>,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Executes the plan now. This also resumes paused moves.
    #[command(after_help = format!("Examples:\n  lally layout apply --wait\n\n{CODES}"))]
    Apply(Options),
    /// Sets the number of copies of each key. A cluster with `copies: all` becomes partitioned.
    #[command(after_help = format!("\
It first shows the plan and the commands of your clients that would get CROSSSLOT, and asks for confirmation.

Examples:
  lally layout copies 3 --wait

{CODES}"))]
    Copies {
        /// How many nodes hold each key.
        #[arg(value_name = "N", value_parser = value_parser!(u8).range(1..=i64::from(MAX_COPIES)))]
        count: u8,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        options: Options,
    },
    /// Moves all partitions away from nodes, so that you can stop them permanently.
    #[command(after_help = format!("Examples:\n  lally layout remove db-2:3000 --wait\n\n{CODES}"))]
    Remove {
        /// The ids or addresses of the nodes, as `lally cluster` shows them.
        #[arg(value_name = "NODE", required = true, value_delimiter = ',')]
        names: Vec<String>,
        /// Remove all nodes except these. They need not exist yet.
        #[arg(long)]
        except: bool,
        #[command(flatten)]
        options: Options,
    },
    /// Assigns partitions to a removed node again. A new node gets its partitions automatically.
    #[command(after_help = format!("Examples:\n  lally layout add db-2:3000\n\n{CODES}"))]
    Add {
        /// The id or an address of the node.
        #[arg(value_name = "NODE")]
        name: String,
        #[command(flatten)]
        options: Options,
    },
    /// Starts no new moves until `lally layout apply`.
    #[command(after_help = format!("Examples:\n  lally layout pause\n\n{CODES}"))]
    Pause(NodeArgs),
    /// Allows layout changes again after most voters were permanently lost. Asks for confirmation first.
    #[command(after_help = format!("Examples:\n  lally layout recover --addr db-1:3000\n\n{CODES}"))]
    Recover {
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        options: Options,
    },
}

impl LayoutArgs {
    /// The node to contact, and how long to wait for the moves.
    pub(crate) fn node_and_wait(&self) -> (&NodeArgs, Option<Duration>) {
        let options = match &self.action {
            None => &self.options,
            Some(Action::Plan { node, .. } | Action::Pause(node)) => return (node, None),
            Some(
                Action::Apply(options)
                | Action::Copies { options, .. }
                | Action::Remove { options, .. }
                | Action::Add { options, .. }
                | Action::Recover { options, .. },
            ) => options,
        };
        (&options.node, options.wait.then_some(options.timeout))
    }
}
