//! The names of subcommands, for statistics, `HELP` and `COMMAND LIST`.

use crate::adapters::resp::protocol::reply::{CommandError, Reply};

use super::context::is;

/// Each also has `help`.
const NAMES: &[(&str, &str)] = &[
    ("acl", "whoami"),
    (
        "client",
        "caching getname getredir id info kill list no-evict no-touch reply setinfo setname tracking trackinginfo unblock",
    ),
    ("cluster", "info keyslot myid nodes shards slots"),
    ("command", "count docs getkeys info list"),
    ("config", "get resetstat rewrite set"),
    ("function", "delete dump flush kill list load restore stats"),
    ("latency", "doctor histogram history latest reset"),
    ("memory", "usage"),
    ("module", "list"),
    ("object", "encoding freq idletime refcount"),
    ("pubsub", "channels numpat numsub shardchannels shardnumsub"),
    ("script", "exists flush kill load"),
    ("sentinel", "ckquorum get-master-addr-by-name master masters myid replicas sentinels slaves"),
    ("slowlog", "get len reset"),
    ("xgroup", "create createconsumer delconsumer destroy setid"),
    ("xinfo", "consumers groups stream"),
];

pub(crate) fn subcommands(command: &str) -> impl Iterator<Item = &'static str> {
    let names = NAMES.iter().find(|(of, _)| *of == command);
    names.into_iter().flat_map(|(_, names)| names.split_whitespace().chain(["help"]))
}

/// The reply to the subcommand `HELP`.
pub(crate) fn push_help(reply: &mut Reply, command: &str) {
    reply.array(1 + subcommands(command).count());
    reply.simple(&format!("{} <subcommand> [<arg> ...]. Subcommands are:", command.to_uppercase()));
    subcommands(command).for_each(|name| reply.simple(&name.to_uppercase()));
}

/// The error for a subcommand that does not exist, or has the wrong number of arguments.
pub(crate) fn unknown_subcommand(command: &str, name: &[u8]) -> CommandError {
    if let Some(name) = subcommands(command).find(|known| is(name, known)) {
        return format!("ERR wrong number of arguments for '{command}|{name}' command").into();
    }
    let (name, help) = (String::from_utf8_lossy(name), command.to_uppercase());
    format!("ERR unknown subcommand '{name:.128}'. Try {help} HELP.").into()
}

/// The error for a subcommand with wrong options.
pub(crate) fn wrong_options(command: &str, name: &[u8]) -> CommandError {
    let (name, help) = (String::from_utf8_lossy(name), command.to_uppercase());
    format!(
        "ERR unknown subcommand or wrong number of arguments for '{name:.128}'. Try {help} HELP."
    )
    .into()
}
