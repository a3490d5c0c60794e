//! The subcommands, for permissions, statistics, `HELP` and `COMMAND LIST`.

use std::sync::LazyLock;

use crate::execution::context::is;
use crate::protocol::reply::{CommandError, Reply};

use super::flags::Flags;

/// The definition of a subcommand, such as `CLIENT LIST`.
pub(crate) struct Subcommand {
    pub(crate) command: &'static str,
    pub(crate) name: &'static str,
    /// The permissions that it needs in addition to those of its command.
    pub(crate) flags: u32,
    /// The argument syntax, for help.
    pub(crate) arguments: &'static str,
    pub(crate) summary: &'static str,
}

const fn row(
    command: &'static str,
    name: &'static str,
    flags: u32,
    arguments: &'static str,
    summary: &'static str,
) -> Subcommand {
    Subcommand { command, name, flags, arguments, summary }
}

/// All subcommands. Each of these commands also has `help`.
#[rustfmt::skip]
pub(crate) const SUBCOMMANDS: &[Subcommand] = &[
    row("acl", "whoami", 0, "", "The name of the token"),
    row("client", "caching", 0, "YES|NO", "Says whether the keys of the next command are tracked"),
    row("client", "getname", 0, "", "The name of this connection"),
    row("client", "getredir", 0, "", "The connection that gets the invalidations of this one"),
    row("client", "id", 0, "", "The id of this connection"),
    row("client", "info", 0, "", "Describes this connection"),
    row("client", "kill", Flags::ADMIN, "[ID id] [ADDR address] [LADDR address] [USER name] [TYPE type] [MAXAGE seconds] [SKIPME YES|NO]", "Closes connections"),
    row("client", "list", Flags::ALL_KEYS, "[TYPE type|ID id ...]", "Describes the connections"),
    row("client", "no-evict", 0, "ON|OFF", "Has no effect"),
    row("client", "no-touch", 0, "ON|OFF", "Has no effect"),
    row("client", "reply", 0, "ON|OFF|SKIP", "Turns replies on or off"),
    row("client", "setinfo", 0, "LIB-NAME|LIB-VER text", "Names the library of this connection"),
    row("client", "setname", 0, "name", "Names this connection"),
    row("client", "tracking", 0, "ON|OFF [REDIRECT id] [BCAST] [PREFIX prefix] ... [OPTIN|OPTOUT] [NOLOOP]", "Turns invalidations on or off"),
    row("client", "trackinginfo", 0, "", "How this connection tracks keys"),
    row("client", "unblock", Flags::ADMIN, "id [TIMEOUT|ERROR]", "Ends the wait of another connection"),
    row("cluster", "info", 0, "", "The state of the cluster, on the cluster port"),
    row("cluster", "keyslot", 0, "key", "The slot of a key"),
    row("cluster", "myid", 0, "", "The id of this node, on the cluster port"),
    row("cluster", "nodes", 0, "", "A line for each node, on the cluster port"),
    row("cluster", "shards", 0, "", "The slots of each node, on the cluster port"),
    row("cluster", "slots", 0, "", "The node for each range of slots, on the cluster port"),
    row("command", "count", 0, "", "The number of commands"),
    row("command", "docs", 0, "[name ...]", "What commands do"),
    row("command", "getkeys", 0, "name [argument ...]", "The keys among the arguments of a command"),
    row("command", "info", 0, "[name ...]", "The flags of commands, and the places of their keys"),
    row("command", "list", 0, "[FILTERBY PATTERN|ACLCAT text]", "The names of the commands"),
    row("config", "get", 0, "pattern ...", "The values of settings"),
    row("config", "resetstat", Flags::ADMIN, "", "Sets the counts of INFO to zero"),
    row("config", "rewrite", Flags::ADMIN, "", "Fails: a node never changes its configuration file"),
    row("config", "set", Flags::ADMIN, "name value ...", "Changes settings"),
    row("function", "delete", Flags::ALL_KEYS, "library", "Removes a library"),
    row("function", "dump", 0, "", "All libraries, for FUNCTION RESTORE"),
    row("function", "flush", Flags::ALL_KEYS, "[ASYNC|SYNC]", "Removes all libraries"),
    row("function", "kill", Flags::ADMIN, "", "Has no effect: functions have a time limit"),
    row("function", "list", 0, "[LIBRARYNAME pattern] [WITHCODE]", "The libraries and their functions"),
    row("function", "load", Flags::ALL_KEYS, "[REPLACE] code", "Adds a library"),
    row("function", "restore", Flags::ALL_KEYS, "dump [APPEND|REPLACE|FLUSH]", "Adds the libraries that FUNCTION DUMP has returned"),
    row("function", "stats", 0, "", "The number of libraries and functions"),
    row("latency", "doctor", 0, "", "Says where to look for slow requests"),
    row("latency", "histogram", 0, "", "Has nothing to report"),
    row("latency", "history", 0, "event", "Has nothing to report"),
    row("latency", "latest", 0, "", "Has nothing to report"),
    row("latency", "reset", Flags::ADMIN, "", "Has no effect"),
    row("memory", "usage", 0, "key", "The bytes that one copy of a key takes"),
    row("module", "list", 0, "", "Says that there are no modules"),
    row("object", "encoding", 0, "key", "The encoding of a key, in the words of Redis"),
    row("object", "freq", 0, "key", "How often a key is used"),
    row("object", "idletime", 0, "key", "The seconds since a key was used"),
    row("object", "refcount", 0, "key", "1 if the key exists"),
    row("pubsub", "channels", 0, "[pattern]", "The channels with subscribers"),
    row("pubsub", "numpat", 0, "", "The number of patterns with subscribers"),
    row("pubsub", "numsub", Flags::CHANNELS, "[channel ...]", "How many subscribers channels have"),
    row("pubsub", "shardchannels", 0, "[pattern]", "The shard channels with subscribers"),
    row("pubsub", "shardnumsub", Flags::CHANNELS, "[channel ...]", "How many subscribers shard channels have"),
    row("script", "exists", 0, "sha1 ...", "Whether scripts are known"),
    row("script", "flush", Flags::ADMIN, "[ASYNC|SYNC]", "Forgets all scripts"),
    row("script", "kill", Flags::ADMIN, "", "Has no effect: scripts have a time limit"),
    row("script", "load", 0, "script", "Makes a script known, and returns its SHA-1"),
    row("sentinel", "ckquorum", 0, "cluster", "Whether there is a primary"),
    row("sentinel", "get-master-addr-by-name", 0, "cluster", "The address of the primary"),
    row("sentinel", "master", 0, "cluster", "Describes the primary"),
    row("sentinel", "masters", 0, "", "Describes the primary, in a list"),
    row("sentinel", "myid", 0, "", "The id of this node"),
    row("sentinel", "replicas", 0, "cluster", "An empty list, because every node accepts writes"),
    row("sentinel", "sentinels", 0, "cluster", "Describes the other nodes"),
    row("sentinel", "slaves", 0, "cluster", "An empty list, because every node accepts writes"),
    row("slowlog", "get", 0, "[count]", "The last slow requests of this node"),
    row("slowlog", "len", 0, "", "How many slow requests this node remembers"),
    row("slowlog", "reset", Flags::ADMIN, "", "Forgets the slow requests"),
    row("xgroup", "create", 0, "key group id|$ [MKSTREAM] [ENTRIESREAD count]", "Adds a group that reads the entries after an id"),
    row("xgroup", "createconsumer", 0, "key group consumer", "Adds a consumer to a group"),
    row("xgroup", "delconsumer", 0, "key group consumer", "Removes a consumer and its pending entries"),
    row("xgroup", "destroy", 0, "key group", "Removes a group"),
    row("xgroup", "setid", 0, "key group id|$ [ENTRIESREAD count]", "Moves a group to another place in its stream"),
    row("xinfo", "consumers", 0, "key group", "Describes the consumers of a group"),
    row("xinfo", "groups", 0, "key", "Describes the groups of a stream"),
    row("xinfo", "stream", 0, "key [FULL [COUNT count]]", "Describes a stream"),
];

/// The subcommands of a command, except `help`.
pub(crate) fn described(command: &str) -> impl Iterator<Item = &'static Subcommand> {
    SUBCOMMANDS.iter().filter(move |it| it.command == command)
}

/// Finds a subcommand that needs more permissions than its command.
pub(crate) fn restricted(command: &str, name: &[u8]) -> Option<&'static Subcommand> {
    static RESTRICTED: LazyLock<Vec<&Subcommand>> =
        LazyLock::new(|| SUBCOMMANDS.iter().filter(|it| it.flags != 0).collect());
    RESTRICTED.iter().find(|it| it.command == command && is(name, it.name)).copied()
}

/// The names of the subcommands of a command, including `help`.
pub(crate) fn subcommands(command: &str) -> impl Iterator<Item = &'static str> {
    let help = described(command).next().map(|_| "help");
    described(command).map(|it| it.name).chain(help)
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
