//! `Flags`: the properties that a command or a subcommand may have.

/// The bits of a set of flags.
pub(crate) struct Flags;

impl Flags {
    pub(crate) const WRITES: u32 = 1;
    /// Only reads its keys.
    pub(crate) const READS: u32 = 1 << 1;
    /// Refused when the memory for data is full.
    pub(crate) const GROWS: u32 = 1 << 2;
    pub(crate) const NO_SCRIPT: u32 = 1 << 4;
    /// May block until another client writes, except in a transaction or a script.
    pub(crate) const BLOCKS: u32 = 1 << 5;
    pub(crate) const PUBSUB: u32 = 1 << 6;
    /// Applies to all keys or all clients. Not allowed for a token that is restricted to prefixes.
    pub(crate) const ALL_KEYS: u32 = 1 << 7;
    /// Allowed before `AUTH`.
    pub(crate) const NO_AUTH: u32 = 1 << 8;
    /// Has an effect on other clients, without writing data.
    pub(crate) const SENDS: u32 = 1 << 9;
    /// Writes, but also returns or copies what its first key holds. Hooks see that as a read.
    pub(crate) const READS_FIRST: u32 = 1 << 10;
    /// Writes, but also returns or copies the content of its keys after the first. Hooks see that as a read.
    pub(crate) const READS_OTHERS: u32 = 1 << 11;
    /// Needs the role admin.
    pub(crate) const ADMIN: u32 = 1 << 12;
    /// Its first argument is a channel.
    pub(crate) const CHANNEL: u32 = 1 << 13;
    /// All its arguments are channels.
    pub(crate) const CHANNELS: u32 = 1 << 14;
    /// All its arguments are patterns of keys or channels.
    pub(crate) const PATTERNS: u32 = 1 << 15;
    /// Applies to the keys that match its `MATCH` option.
    pub(crate) const MATCHES: u32 = 1 << 16;
    /// Its last argument may be a number of elements that it removes and returns.
    pub(crate) const POPS_MANY: u32 = 1 << 17;
    /// Its keys may be in several slots.
    pub(crate) const DIVISIBLE: u32 = 1 << 18;
    /// May use keys that are not among its arguments.
    pub(crate) const FINDS_KEYS: u32 = 1 << 19;
    /// A transaction that contains only such commands may be split across slots.
    pub(crate) const CACHE_WRITE: u32 = 1 << 20;
    /// Runs on all nodes of a partitioned cluster.
    pub(crate) const ALL_NODES: u32 = 1 << 21;
    /// Manages scripts or functions. The subcommands that change them run on all nodes.
    pub(crate) const MANAGES_CODE: u32 = 1 << 22;
    /// Reaches the other nodes with a message, so a transaction on any shard may contain it.
    pub(crate) const ANY_SHARD: u32 = 1 << 23;
    /// Its first argument is the source code of a script.
    pub(crate) const HAS_SOURCE: u32 = 1 << 24;
    /// Hidden from `MONITOR`.
    pub(crate) const SKIP_MONITOR: u32 = 1 << 25;
    /// The arguments after the word `AUTH` are secret.
    pub(crate) const HAS_TOKEN: u32 = 1 << 26;
    /// Allowed while a RESP2 client is subscribed.
    pub(crate) const WHILE_SUBSCRIBED: u32 = 1 << 27;
    /// Also writes its key in the database that its last argument names.
    pub(crate) const MOVES_TO_DB: u32 = 1 << 28;
    /// Its second key is in the database that its `DB` option names.
    pub(crate) const COPIES_TO_DB: u32 = 1 << 29;

    /// The flags that Redis also has, with their Redis names.
    pub(crate) const NAMES: [(u32, &'static str); 6] = [
        (Self::WRITES, "write"),
        (Self::READS, "readonly"),
        (Self::GROWS, "denyoom"),
        (Self::NO_SCRIPT, "noscript"),
        (Self::BLOCKS, "blocking"),
        (Self::PUBSUB, "pubsub"),
    ];
}
