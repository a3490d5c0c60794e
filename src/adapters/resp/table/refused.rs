//! Commands of Redis that are refused, with the reason for each.

use std::sync::LazyLock;

use lally_clients::stats::metrics::ClientCall;

use super::command::{Command, Keys, Merge, Replay, Run};
use super::flags::Flags;

/// Commands that are unsupported for the same reason.
struct Refusal {
    group: &'static str,
    /// The names of the commands, separated by spaces.
    names: &'static str,
    reason: &'static str,
}

const REFUSED: &[Refusal] = &[
    Refusal {
        group: "generic",
        names: "migrate",
        reason: "all writes would wait for another server; use DUMP and RESTORE",
    },
    Refusal {
        group: "server",
        names: "replicaof slaveof psync",
        reason: "every node accepts writes, and nodes join with --seed-node",
    },
    Refusal { group: "server", names: "failover", reason: "use lally failover" },
    Refusal {
        group: "server",
        names: "swapdb",
        reason: "the database is a part of each key, so all keys would be written again",
    },
    Refusal {
        group: "server",
        names: "save bgsave",
        reason: "use lally backup, or backup_dir for a schedule",
    },
    Refusal {
        group: "server",
        names: "bgrewriteaof",
        reason: "the log is compacted when it is worthwhile; use POST /admin/compact",
    },
    Refusal { group: "server", names: "shutdown", reason: "stop the process with a signal" },
    Refusal {
        group: "generic",
        names: "waitaof",
        reason: "fsync: always and write_quorum make each write wait for the disks",
    },
    Refusal {
        group: "server",
        names: "debug pfdebug pfselftest lolwut",
        reason: "it is for the developers of Redis",
    },
    Refusal { group: "connection", names: "asking", reason: "nodes never reply with ASK" },
];

pub(crate) static REFUSED_COMMANDS: LazyLock<Vec<Command>> = LazyLock::new(|| {
    let each = |&Refusal { group, names, reason }: &Refusal| {
        let command = move |name| Command {
            name,
            arity: -1,
            class: ClientCall::Other,
            flags: Flags::NO_SCRIPT,
            keys: Keys::NONE,
            run: Run::Refused(reason),
            merge: Merge::Sum,
            replay: Replay::Plain,
            group,
            arguments: "",
            summary: "",
        };
        names.split(' ').map(command)
    };
    REFUSED.iter().flat_map(each).collect()
});
