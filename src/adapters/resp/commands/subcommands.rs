//! The subcommands, for statistics, `HELP` and `COMMAND LIST`.

use crate::adapters::resp::protocol::reply::{CommandError, Reply};

use super::context::is;

/// The command, the name, the arguments and a summary. Each of these commands also has `help`.
#[rustfmt::skip]
const ROWS: &[(&str, &str, &str, &str)] = &[
    ("acl", "whoami", "", "The name of the token"),
    ("client", "caching", "YES|NO", "Says whether the keys of the next command are tracked"),
    ("client", "getname", "", "The name of this connection"),
    ("client", "getredir", "", "The connection that gets the invalidations of this one"),
    ("client", "id", "", "The id of this connection"),
    ("client", "info", "", "Describes this connection"),
    ("client", "kill", "[ID id] [ADDR address] [LADDR address] [USER name] [TYPE type] [MAXAGE seconds] [SKIPME YES|NO]", "Closes connections"),
    ("client", "list", "[TYPE type|ID id ...]", "Describes the connections"),
    ("client", "no-evict", "ON|OFF", "Has no effect"),
    ("client", "no-touch", "ON|OFF", "Has no effect"),
    ("client", "reply", "ON|OFF|SKIP", "Turns replies on or off"),
    ("client", "setinfo", "LIB-NAME|LIB-VER text", "Names the library of this connection"),
    ("client", "setname", "name", "Names this connection"),
    ("client", "tracking", "ON|OFF [REDIRECT id] [BCAST] [PREFIX prefix] ... [OPTIN|OPTOUT] [NOLOOP]", "Turns invalidations on or off"),
    ("client", "trackinginfo", "", "How this connection tracks keys"),
    ("client", "unblock", "id [TIMEOUT|ERROR]", "Ends the wait of another connection"),
    ("cluster", "info", "", "The state of the cluster, on the cluster port"),
    ("cluster", "keyslot", "key", "The slot of a key"),
    ("cluster", "myid", "", "The id of this node, on the cluster port"),
    ("cluster", "nodes", "", "A line for each node, on the cluster port"),
    ("cluster", "shards", "", "The slots of each node, on the cluster port"),
    ("cluster", "slots", "", "The node for each range of slots, on the cluster port"),
    ("command", "count", "", "The number of commands"),
    ("command", "docs", "[name ...]", "What commands do"),
    ("command", "getkeys", "name [argument ...]", "The keys among the arguments of a command"),
    ("command", "info", "[name ...]", "The flags of commands, and the places of their keys"),
    ("command", "list", "[FILTERBY PATTERN|ACLCAT text]", "The names of the commands"),
    ("config", "get", "pattern ...", "The values of settings"),
    ("config", "resetstat", "", "Sets the counts of INFO to zero"),
    ("config", "rewrite", "", "Fails: a node never changes its configuration file"),
    ("config", "set", "name value ...", "Changes settings"),
    ("function", "delete", "library", "Removes a library"),
    ("function", "dump", "", "All libraries, for FUNCTION RESTORE"),
    ("function", "flush", "[ASYNC|SYNC]", "Removes all libraries"),
    ("function", "kill", "", "Has no effect: functions have a time limit"),
    ("function", "list", "[LIBRARYNAME pattern] [WITHCODE]", "The libraries and their functions"),
    ("function", "load", "[REPLACE] code", "Adds a library"),
    ("function", "restore", "dump [APPEND|REPLACE|FLUSH]", "Adds the libraries that FUNCTION DUMP has returned"),
    ("function", "stats", "", "The number of libraries and functions"),
    ("latency", "doctor", "", "Says where to look for slow requests"),
    ("latency", "histogram", "", "Has nothing to report"),
    ("latency", "history", "event", "Has nothing to report"),
    ("latency", "latest", "", "Has nothing to report"),
    ("latency", "reset", "", "Has no effect"),
    ("memory", "usage", "key", "The bytes that one copy of a key takes"),
    ("module", "list", "", "Says that there are no modules"),
    ("object", "encoding", "key", "The encoding of a key, in the words of Redis"),
    ("object", "freq", "key", "How often a key is used"),
    ("object", "idletime", "key", "The seconds since a key was used"),
    ("object", "refcount", "key", "1 if the key exists"),
    ("pubsub", "channels", "[pattern]", "The channels with subscribers"),
    ("pubsub", "numpat", "", "The number of patterns with subscribers"),
    ("pubsub", "numsub", "[channel ...]", "How many subscribers channels have"),
    ("pubsub", "shardchannels", "[pattern]", "The shard channels with subscribers"),
    ("pubsub", "shardnumsub", "[channel ...]", "How many subscribers shard channels have"),
    ("script", "exists", "sha1 ...", "Whether scripts are known"),
    ("script", "flush", "[ASYNC|SYNC]", "Forgets all scripts"),
    ("script", "kill", "", "Has no effect: scripts have a time limit"),
    ("script", "load", "script", "Makes a script known, and returns its SHA-1"),
    ("sentinel", "ckquorum", "cluster", "Whether there is a home node"),
    ("sentinel", "get-master-addr-by-name", "cluster", "The address of the home node"),
    ("sentinel", "master", "cluster", "Describes the home node"),
    ("sentinel", "masters", "", "Describes the home node, in a list"),
    ("sentinel", "myid", "", "The id of this node"),
    ("sentinel", "replicas", "cluster", "An empty list, because every node accepts writes"),
    ("sentinel", "sentinels", "cluster", "Describes the other nodes"),
    ("sentinel", "slaves", "cluster", "An empty list, because every node accepts writes"),
    ("slowlog", "get", "[count]", "The last slow requests of this node"),
    ("slowlog", "len", "", "How many slow requests this node remembers"),
    ("slowlog", "reset", "", "Forgets the slow requests"),
    ("xgroup", "create", "key group id|$ [MKSTREAM] [ENTRIESREAD count]", "Adds a group that reads the entries after an id"),
    ("xgroup", "createconsumer", "key group consumer", "Adds a consumer to a group"),
    ("xgroup", "delconsumer", "key group consumer", "Removes a consumer and its pending entries"),
    ("xgroup", "destroy", "key group", "Removes a group"),
    ("xgroup", "setid", "key group id|$ [ENTRIESREAD count]", "Moves a group to another place in its stream"),
    ("xinfo", "consumers", "key group", "Describes the consumers of a group"),
    ("xinfo", "groups", "key", "Describes the groups of a stream"),
    ("xinfo", "stream", "key [FULL [COUNT count]]", "Describes a stream"),
];

pub(crate) fn subcommands(command: &str) -> impl Iterator<Item = &'static str> {
    let help = described(command).next().map(|_| "help");
    described(command).map(|(name, ..)| name).chain(help)
}

/// The name, the arguments and the summary of each subcommand but `help`.
pub(crate) fn described(
    command: &str,
) -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    ROWS.iter().filter(move |row| row.0 == command).map(|row| (row.1, row.2, row.3))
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
