//! `LogCommand`: the arguments of `lally log check`, `dump`, `repair` and `import`.

use std::path::PathBuf;

use clap::Subcommand;
use lally_config::Flags;

/// The commands for logs.
#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Checks logs for damage, without changing them.
    #[command(after_help = "\
The node may be running.

Examples:
  lally log check lally-data

Exit codes: 0 no damage, or only a torn tail, which the next start truncates; 1 the log cannot be \
read; 2 usage; 65 damaged.

See also: docs/operations.md")]
    Check {
        /// A segment, a snapshot, a directory of them, or a data directory.
        #[arg(value_name = "PATH", required = true)]
        paths: Vec<PathBuf>,
    },
    /// Prints log records as lines of JSON, without changing the log.
    #[command(after_help = "\
Examples:
  lally log dump lally-data > records.jsonl

Exit codes: 0 all records printed; 1 the log cannot be read; 2 usage; 65 damaged, only the records \
before the damage are printed.

See also: docs/log-format.md")]
    Dump {
        /// A segment, a snapshot, a directory of them, or a data directory.
        #[arg(value_name = "PATH", required = true)]
        paths: Vec<PathBuf>,
    },
    /// Replaces a damaged log with its intact records, and keeps the original.
    #[command(after_help = "\
Stop the node first. Damaged parts are skipped and listed. At the next start, the node gets the \
missing data from the other nodes before it counts toward quorums. If there are other nodes, a \
start with --recover-from-peers may be enough.

Examples:
  lally log repair lally-data

Exit codes: 0 repaired, or no damage found; 1 repair failed; 2 usage; 65 the damage cannot be \
repaired.

See also: docs/operations.md")]
    Repair {
        /// A segment, a snapshot, a directory of them, or a data directory.
        path: PathBuf,
    },
    /// Adds records to the log of a stopped node.
    #[command(
        args = Flags::only(&["config", "data_dir", "cluster_name"]),
        after_help = "\
If any line is invalid, nothing is imported. Records keep their versions, so an imported record \
never replaces a newer one.

Examples:
  lally log import records.jsonl --data-dir lally-data

Exit codes: 0 imported; 1 nothing imported; 2 usage or configuration; 65 the log is damaged.

See also: docs/operations.md"
    )]
    Import {
        /// File with the output of 'lally log dump'; - is standard input.
        file: PathBuf,
    },
}
