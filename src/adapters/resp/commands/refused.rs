//! Commands of Redis that are refused, with the reason for each.

use std::sync::LazyLock;

use super::command::{Command, Flags, Keys, Run};

/// Their group, their names and the reason.
const REFUSED: &[(&str, &str, &str)] = &[
    (
        "stream",
        "xadd xread xreadgroup xgroup xack xlen xrange xrevrange xdel xtrim xinfo xpending xclaim xautoclaim xsetid",
        "streams are not supported yet",
    ),
    (
        "bitmap",
        "setbit getbit bitcount bitop bitpos bitfield bitfield_ro",
        "strings have no operations on bits",
    ),
    ("hyperloglog", "pfadd pfcount pfmerge", "use a set to count unique members"),
    (
        "geo",
        "geoadd geodist geohash geopos georadius georadiusbymember geosearch geosearchstore georadius_ro georadiusbymember_ro",
        "geospatial indexes are not supported",
    ),
    ("generic", "sort sort_ro", "sort in the application, or use a sorted set"),
    ("generic", "dump restore migrate", "use lally export and lally import"),
    ("string", "lcs", "compare in the application"),
    (
        "server",
        "replicaof slaveof psync sync replconf",
        "every node accepts writes, and nodes join with --seed-node",
    ),
    ("server", "failover", "use lally failover"),
    ("server", "swapdb", "databases cannot be exchanged"),
    ("server", "save bgsave", "use lally backup"),
    (
        "server",
        "bgrewriteaof",
        "the log is compacted when it is worthwhile; use POST /admin/compact",
    ),
    ("server", "shutdown", "stop the process with a signal"),
    ("server", "monitor", "it would show the data of all clients; use lally watch"),
    ("server", "debug", "it is for the developers of Redis"),
    ("scripting", "function fcall fcall_ro", "use EVAL"),
    ("pubsub", "spublish ssubscribe sunsubscribe", "use PUBLISH and SUBSCRIBE"),
    ("connection", "asking", "Redis Cluster is not supported"),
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
            summary: "",
        };
        names.split(' ').map(command)
    };
    REFUSED.iter().flat_map(each).collect()
});
