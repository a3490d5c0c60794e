//! Commands of Redis that are refused, with the reason for each.

use std::sync::LazyLock;

use super::command::{Command, Flags, Keys, Run};

/// Their group, their names and the reason.
const REFUSED: &[(&str, &str, &str)] = &[
    ("generic", "migrate", "all writes would wait for another server; use DUMP and RESTORE"),
    (
        "server",
        "replicaof slaveof psync",
        "every node accepts writes, and nodes join with --seed-node",
    ),
    ("server", "failover", "use lally failover"),
    ("server", "swapdb", "the database is a part of each key, so all keys would be written again"),
    ("server", "save bgsave", "use lally backup, or backup_dir for a schedule"),
    (
        "server",
        "bgrewriteaof",
        "the log is compacted when it is worthwhile; use POST /admin/compact",
    ),
    ("server", "shutdown", "stop the process with a signal"),
    ("generic", "waitaof", "fsync: always and write_quorum make each write wait for the disks"),
    ("server", "debug pfdebug pfselftest lolwut", "it is for the developers of Redis"),
    ("connection", "asking", "nodes never reply with ASK"),
];

pub(crate) static REFUSED_COMMANDS: LazyLock<Vec<Command>> = LazyLock::new(|| {
    let each = |(group, names, reason): &(&'static str, &'static str, &'static str)| {
        let (group, run) = (*group, Run::Refused(reason));
        let command = move |name| Command {
            name,
            arity: -1,
            flags: Flags::NO_SCRIPT,
            keys: Keys::NONE,
            run,
            group,
            arguments: "",
            summary: "",
        };
        names.split(' ').map(command)
    };
    REFUSED.iter().flat_map(each).collect()
});
