//! The arguments of `lally layout`.

use std::time::Duration;

use clap::{Args, Subcommand, value_parser};

use crate::adapters::config::parse_duration;
use crate::app::cli::ask::AskedNode;
use crate::ports::MAX_COPIES;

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
    pub(super) action: Option<Action>,
    #[command(flatten)]
    pub(super) options: Options,
}

#[derive(Debug, Args)]
pub(super) struct Options {
    /// Show the progress until nothing is left to move. Moves go on if you interrupt this.
    #[arg(long)]
    wait: bool,
    /// How long to wait.
    #[arg(long, value_name = "D", default_value = "24h", requires = "wait", value_parser = parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    node: AskedNode,
}

#[derive(Debug, Subcommand)]
pub(super) enum Action {
    /// Shows what would move, and changes nothing.
    #[command(after_help = format!("\
Examples:
  lally layout plan --copies 3
  lally layout plan --remove db-2:3000

{CODES}"))]
    Plan {
        /// With this number of copies.
        #[arg(long, value_name = "N", group = "change", value_parser = value_parser!(u8).range(1..=i64::from(MAX_COPIES)))]
        copies: Option<u8>,
        /// Without this node.
        #[arg(long, value_name = "NODE", group = "change")]
        remove: Option<String>,
        /// With this node, which was removed.
        #[arg(long, value_name = "NODE", group = "change")]
        add: Option<String>,
        #[command(flatten)]
        node: AskedNode,
    },
    /// Carries out the plan now. This ends a pause.
    #[command(after_help = format!("Examples:\n  lally layout apply --wait\n\n{CODES}"))]
    Apply(Options),
    /// Sets the number of copies of each key. A cluster with `copies: all` becomes partitioned.
    #[command(after_help = format!("\
It first shows the plan and the commands of your clients that would get CROSSSLOT, and asks.

Examples:
  lally layout copies 3 --wait

{CODES}"))]
    Copies {
        /// How many nodes hold each key.
        #[arg(value_name = "N", value_parser = value_parser!(u8).range(1..=i64::from(MAX_COPIES)))]
        count: u8,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        options: Options,
    },
    /// Moves all partitions away from nodes, so that you can stop them for good.
    #[command(after_help = format!("Examples:\n  lally layout remove db-2:3000 --wait\n\n{CODES}"))]
    Remove {
        /// Their ids or addresses, as `lally cluster` shows them.
        #[arg(value_name = "NODE", required = true, value_delimiter = ',')]
        names: Vec<String>,
        /// Remove all nodes except these. They need not exist yet.
        #[arg(long)]
        except: bool,
        #[command(flatten)]
        options: Options,
    },
    /// Gives a node that was removed its share again. A new node gets its share by itself.
    #[command(after_help = format!("Examples:\n  lally layout add db-2:3000\n\n{CODES}"))]
    Add {
        /// Its id or an address.
        #[arg(value_name = "NODE")]
        name: String,
        #[command(flatten)]
        options: Options,
    },
    /// Begins no more moves, until `lally layout apply`.
    #[command(after_help = format!("Examples:\n  lally layout pause\n\n{CODES}"))]
    Pause(AskedNode),
    /// Lets the layout change again after most voters were lost for good. It asks first.
    #[command(after_help = format!("Examples:\n  lally layout recover --addr db-1:3000\n\n{CODES}"))]
    Recover {
        /// Do not ask.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        options: Options,
    },
}

impl LayoutArgs {
    /// The node to ask, and how long to wait for the moves.
    pub(super) fn node_and_wait(&self) -> (&AskedNode, Option<Duration>) {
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
