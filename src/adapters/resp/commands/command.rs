//! `Command`: what is known of a command. The dispatcher, access control, `COMMAND` and the documentation use it.

use crate::adapters::clients::metrics::ClientCall;
use crate::adapters::resp::protocol::numbers::parse_integer;
use crate::domain::OpKind;

use super::context::{Context, Done, is};
use super::scope::Scope;
use super::streams::reads::Read;

/// Properties of commands. Redis has the same, with other names.
pub(crate) struct Flags;

impl Flags {
    pub(crate) const WRITES: u32 = 1;
    /// Only reads its keys.
    pub(crate) const READS: u32 = 1 << 1;
    /// Refused when the memory for data is full.
    pub(crate) const GROWS: u32 = 1 << 2;
    pub(crate) const NO_SCRIPT: u32 = 1 << 4;
    /// Waits for other clients, unless a transaction or a script calls it.
    pub(crate) const BLOCKS: u32 = 1 << 5;
    pub(crate) const PUBSUB: u32 = 1 << 6;
    /// Concerns all keys, or all clients. A token with prefixes does not allow that.
    pub(crate) const ALL_KEYS: u32 = 1 << 7;
    /// Allowed before `AUTH`.
    pub(crate) const NO_AUTH: u32 = 1 << 8;
    /// Has an effect on other clients, without writing data.
    pub(crate) const SENDS: u32 = 1 << 9;
    /// Writes, but also returns or copies what its first key holds. Hooks see that as a read.
    pub(crate) const READS_FIRST: u32 = 1 << 10;
    /// The same for its other keys.
    pub(crate) const READS_OTHERS: u32 = 1 << 11;
    /// Needs the role admin.
    pub(crate) const ADMIN: u32 = 1 << 12;
    /// Its first argument is a channel.
    pub(crate) const CHANNEL: u32 = 1 << 13;
    /// All its arguments are channels.
    pub(crate) const CHANNELS: u32 = 1 << 14;
    /// All its arguments are patterns of keys or channels.
    pub(crate) const PATTERNS: u32 = 1 << 15;
    /// Concerns the keys that match its option `MATCH`.
    pub(crate) const MATCHES: u32 = 1 << 16;
    /// Its last argument may be a number of elements that it removes and returns.
    pub(crate) const POPS_MANY: u32 = 1 << 17;
    /// Its keys may be in several slots.
    pub(crate) const DIVISIBLE: u32 = 1 << 18;
    /// May use keys that are not among its arguments.
    pub(crate) const FINDS_KEYS: u32 = 1 << 19;

    /// Their names in Redis.
    const NAMES: [(u32, &'static str); 6] = [
        (Self::WRITES, "write"),
        (Self::READS, "readonly"),
        (Self::GROWS, "denyoom"),
        (Self::NO_SCRIPT, "noscript"),
        (Self::BLOCKS, "blocking"),
        (Self::PUBSUB, "pubsub"),
    ];
}

/// Finds the key that an option names, with the parser of the command itself. The number of arguments may be wrong.
type FindKey = for<'a> fn(&[&'a [u8]]) -> Option<&'a [u8]>;

/// Where the keys are among the arguments, counted from the name of the command.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Keys {
    /// The first one; 0 if there is none.
    pub(crate) first: usize,
    /// The last one. A negative number counts from the end.
    pub(crate) last: isize,
    pub(crate) step: usize,
    /// The place of an argument that says how many keys follow it; 0 if there is none.
    pub(crate) counted_at: usize,
    /// For an option such as `STORE`.
    pub(crate) destination: Option<FindKey>,
}

impl Keys {
    pub(crate) const NONE: Self =
        Self { first: 0, last: 0, step: 1, counted_at: 0, destination: None };
    pub(crate) const ONE: Self = Self::range(1, 1, 1);
    pub(crate) const ALL: Self = Self::range(1, -1, 1);
    /// They follow the word `STREAMS`.
    pub(crate) const STREAMS: Self = Self::range(0, 0, 0);

    pub(crate) const fn range(first: usize, last: isize, step: usize) -> Self {
        Self { first, last, step, ..Self::NONE }
    }

    pub(crate) const fn counted(at: usize) -> Self {
        Self { counted_at: at, ..Self::NONE }
    }

    pub(crate) const fn with_destination(find: FindKey) -> Self {
        Self { destination: Some(find), ..Self::ONE }
    }

    pub(crate) const fn may_be_several(&self) -> bool {
        self.last.cast_unsigned() != self.first
            || self.step == 0
            || self.counted_at > 0
            || self.destination.is_some()
    }

    /// The keys among these arguments.
    pub(crate) fn of<'a>(&self, arguments: &[&'a [u8]]) -> Vec<&'a [u8]> {
        if self.step == 0 {
            return Read::parse(arguments).map(|read| read.keys.to_vec()).unwrap_or_default();
        }
        let mut keys = Vec::new();
        if self.first > 0 {
            let last = if self.last < 0 {
                arguments.len().checked_add_signed(self.last)
            } else {
                usize::try_from(self.last).ok()
            };
            let range = arguments.get(self.first..=last.unwrap_or_default().max(self.first));
            let range = range.or_else(|| arguments.get(self.first..)).unwrap_or_default();
            keys.extend(range.iter().step_by(self.step).copied());
        }
        if let Some(count) = arguments.get(self.counted_at).filter(|_| self.counted_at > 0) {
            let count = parse_integer(count).and_then(|count| usize::try_from(count).ok());
            let behind = arguments.get(self.counted_at + 1..).unwrap_or_default();
            keys.extend(behind.iter().take(count.unwrap_or_default()).copied());
        }
        keys.extend(self.destination.and_then(|find| find(arguments)));
        keys
    }
}

/// Who carries a command out.
#[derive(Clone, Copy)]
pub(crate) enum Run {
    /// A function on the data.
    Data(fn(&mut Context<'_>, &[&[u8]]) -> Done),
    /// The connection.
    Session(SessionCall),
    /// Nobody, for this reason.
    Refused(&'static str),
}

/// Commands that concern the connection or the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SessionCall {
    Acl,
    Auth,
    Client,
    Cluster,
    Command,
    Config,
    Discard,
    Exec,
    Hello,
    Info,
    LastSave,
    Latency,
    Module,
    Monitor,
    Multi,
    PubSub,
    Quit,
    ReadOnly,
    ReplConf,
    Reset,
    Role,
    Select,
    Sentinel,
    SlowLog,
    Subscribe,
    Sync,
    Unsubscribe,
    Unwatch,
    Wait,
    Watch,
}

/// A command.
pub(crate) struct Command {
    /// In lower case.
    pub(crate) name: &'static str,
    /// How many arguments it has, with its name. A negative number means at least so many.
    pub(crate) arity: i8,
    pub(crate) flags: u32,
    pub(crate) keys: Keys,
    pub(crate) run: Run,
    /// The section of the documentation.
    pub(crate) group: &'static str,
    /// What follows its name, for help. Words in capitals are keywords.
    pub(crate) arguments: &'static str,
    pub(crate) summary: &'static str,
}

impl Command {
    pub(crate) const fn has(&self, flag: u32) -> bool {
        self.flags & flag != 0
    }

    /// Whether a transaction may contain it. A token must not travel to the home node.
    pub(crate) const fn works_in_transactions(&self) -> bool {
        use SessionCall::{Auth, Hello, Monitor, Sync};
        !matches!(self.run, Run::Refused(_) | Run::Session(Auth | Hello | Monitor | Sync))
    }

    /// Whether the connection runs it after the commands on the data, if it is in a transaction.
    pub(crate) const fn is_deferred(&self) -> bool {
        use SessionCall::{Select, Unwatch, Wait};
        !matches!(self.run, Run::Data(_) | Run::Session(Select | Unwatch | Wait))
    }

    /// Whether a script may call it.
    pub(crate) const fn works_in_scripts(&self) -> bool {
        !self.is_deferred() && !self.has(Flags::NO_SCRIPT)
    }

    /// Whether it can get `CROSSSLOT`, outside of transactions and scripts.
    pub(crate) const fn may_cross_slots(&self) -> bool {
        self.has(Flags::FINDS_KEYS) || (self.keys.may_be_several() && !self.has(Flags::DIVISIBLE))
    }

    /// The keys that it uses with these arguments.
    pub(super) fn scope<'a>(&self, arguments: &[&'a [u8]]) -> Scope<'a> {
        let lacks_value = self.keys.step == 2 && arguments.len().is_multiple_of(2);
        let changes =
            || ["load", "flush", "delete", "restore"].iter().any(|it| is(arguments[1], it));
        match self.name {
            _ if lacks_value || check_arity(self, arguments.len()).is_err() => Scope::NoKeys,
            "script" | "function" if changes() => Scope::AllNodes,
            "flushdb" | "flushall" => Scope::AllNodes,
            _ if self.concerns_all_keys() => Scope::Listing,
            _ => Scope::of_keys(self.keys.of(arguments), self.has(Flags::DIVISIBLE)),
        }
    }

    /// Whether it lists, counts or removes the keys of a database.
    pub(crate) const fn concerns_all_keys(&self) -> bool {
        self.has(Flags::ALL_KEYS | Flags::PATTERNS | Flags::MATCHES)
            && self.has(Flags::READS | Flags::WRITES)
    }

    /// Whether it hands something to other clients, which may then read what was written before.
    pub(crate) fn wakes_others(&self) -> bool {
        self.has(Flags::SENDS)
            || (self.has(Flags::GROWS) && matches!(self.group, "list" | "stream"))
    }

    /// The keys among these arguments whose content it returns or copies.
    pub(crate) fn read_keys<'a>(&self, arguments: &[&'a [u8]]) -> impl Iterator<Item = &'a [u8]> {
        let first = self.has(Flags::READS | Flags::READS_FIRST);
        let others = self.has(Flags::READS | Flags::READS_OTHERS);
        let keys = self.keys.of(arguments).into_iter();
        keys.take(if others { usize::MAX } else { 1 }).skip(usize::from(!first))
    }

    /// What it does to its key for the rules of a policy, even if it ends up setting or removing a value.
    pub(crate) fn declared_write(&self) -> Option<OpKind> {
        match self.call() {
            ClientCall::Increment => Some(OpKind::Increment),
            ClientCall::Expire if self.has(Flags::WRITES) => Some(OpKind::Expire),
            _ => None,
        }
    }

    /// Whether its replies have the form of messages.
    pub(crate) fn is_about_channels(&self) -> bool {
        matches!(self.run, Run::Session(SessionCall::Subscribe | SessionCall::Unsubscribe))
    }

    /// The names of its flags in Redis.
    pub(crate) fn flag_names(&self) -> impl Iterator<Item = &'static str> {
        Flags::NAMES.into_iter().filter(|(flag, _)| self.has(*flag)).map(|(_, name)| name)
    }

    /// The call under which metrics count it. HTTP has the same.
    pub(crate) fn call(&self) -> ClientCall {
        let is_write = self.has(Flags::WRITES);
        match self.name {
            "del" | "unlink" | "getdel" | "flushdb" | "flushall" => ClientCall::Remove,
            "keys" | "scan" | "randomkey" => ClientCall::Keys,
            "dbsize" => ClientCall::Count,
            name if name.contains("expire") || name.ends_with("persist") => ClientCall::Expire,
            name if name.contains("incr") || name.starts_with("decr") => ClientCall::Increment,
            _ if is_write => ClientCall::Add,
            _ if matches!(self.group, "string" | "bitmap" | "hyperloglog") => ClientCall::Get,
            _ if self.has(Flags::READS) => ClientCall::Members,
            _ => ClientCall::Other,
        }
    }
}

pub(crate) fn check_arity(command: &Command, arguments: usize) -> Done {
    let wanted = usize::from(command.arity.unsigned_abs());
    let is_right = if command.arity < 0 { arguments >= wanted } else { arguments == wanted };
    if is_right {
        return Ok(());
    }
    let name = command.name;
    Err(format!("ERR wrong number of arguments for '{name}' command").into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapters::resp::commands::refused::REFUSED_COMMANDS;
    use crate::adapters::resp::commands::table::COMMANDS;

    #[test]
    fn each_command_is_found_by_its_name() {
        for command in COMMANDS {
            assert_eq!(
                Command::find(command.name.to_uppercase().as_bytes()).unwrap().name,
                command.name
            );
        }
        assert!(Command::find(b"nothing").is_none() && Command::find(&[b'x'; 100]).is_none());
    }

    #[test]
    fn the_reference_has_all_commands() {
        let reference = include_str!("../../../../docs/redis.md");
        let (_, tables) = reference.split_once("\n## Commands\n").unwrap();
        let (supported, rest) = tables.split_once("\n### Differences\n").unwrap();
        let (_, refused) = rest.split_once("\n## Refused commands\n").unwrap();
        let names = |text: &str| -> Vec<String> {
            let rows = text.lines().filter(|line| line.starts_with('|'));
            let quoted = rows.flat_map(|row| row.split('`').skip(1).step_by(2));
            let mut names: Vec<_> = quoted.map(str::to_lowercase).collect();
            names.sort_unstable();
            names
        };
        let known = |commands: &[Command]| -> Vec<String> {
            let mut names: Vec<_> = commands.iter().map(|c| c.name.to_owned()).collect();
            names.sort_unstable();
            names
        };
        assert_eq!(names(supported), known(COMMANDS));
        assert_eq!(names(refused), known(&REFUSED_COMMANDS));
    }

    #[test]
    fn keys_are_found_where_the_table_says() {
        let keys = |text: &str| {
            let arguments: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
            let keys = Command::find(arguments[0]).unwrap().keys.of(&arguments);
            keys.iter()
                .map(|key| String::from_utf8_lossy(key).into_owned())
                .collect::<Vec<_>>()
                .join(" ")
        };
        for (command, expected) in [
            ("get a", "a"),
            ("mset a 1 b 2", "a b"),
            ("del a b c", "a b c"),
            ("blpop a b 0", "a b"),
            ("eval x 2 a b c", "a b"),
            ("zunionstore to 2 a b weights 1 2", "to a b"),
            ("eval x 9999 a", "a"),
            ("eval x -1 a", ""),
            ("mset", ""),
            ("sort a by store get store store b", "a b"),
            ("georadiusbymember a store 1 m store b", "a b"),
            ("georadius", ""),
            ("ping", ""),
            ("object encoding a", "a"),
        ] {
            assert_eq!(keys(command), expected, "{command}");
        }
    }
}
