//! `Command`: the metadata of a command. The dispatcher, access control, `COMMAND` and the documentation use it.

use lally_clients::stats::metrics::ClientCall;
use lally_domain::{OpKind, parse_number};

use crate::commands::streams::reads::Read;
use crate::execution::context::{CommandResult, Context, is};
use crate::protocol::numbers::parse_integer;
use crate::pubsub::messages::Kind;

use super::flags::Flags;
use super::scope::Scope;
use super::subcommands::subcommands;

/// Finds the key that an option names, with the parser of the command itself. The number of arguments may be wrong.
type FindKey = for<'a> fn(&[&'a [u8]]) -> Option<&'a [u8]>;

/// Where the keys are among the arguments, counted from the name of the command.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Keys {
    /// The position of the first key, or 0 if there is none.
    pub(crate) first: usize,
    /// The position of the last key. A negative number counts from the end.
    pub(crate) last: isize,
    pub(crate) step: usize,
    /// The position of the argument that gives the number of keys after it, or 0 if there is none.
    pub(crate) counted_at: usize,
    /// Finds the destination key of an option such as `STORE`.
    pub(crate) destination: Option<FindKey>,
}

impl Keys {
    pub(crate) const NONE: Self =
        Self { first: 0, last: 0, step: 1, counted_at: 0, destination: None };
    pub(crate) const ONE: Self = Self::range(1, 1, 1);
    pub(crate) const ALL: Self = Self::range(1, -1, 1);
    /// The keys follow the word `STREAMS`.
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

/// How a command is executed.
#[derive(Clone, Copy)]
pub(crate) enum Run {
    /// Executed by this function, which accesses the data.
    Data(fn(&mut Context<'_>, &[&[u8]]) -> CommandResult),
    /// Executed by the connection.
    Session(SessionCall),
    /// Not supported, for this reason.
    Refused(&'static str),
}

/// How the replies of several shards are merged, if a command is split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Merge {
    /// The replies are numbers, and are added.
    Sum,
    /// The replies are equal, so any of them is the result.
    Any,
    /// The replies have one element for each key. The result has them in the order of the keys.
    ByKey,
    /// The replies are arrays, and are concatenated.
    Concat,
    /// The shards are read one after another, up to one page of a scan.
    Page,
    /// A random reply that is not nil is the result.
    Random,
}

/// How a write is affected if an import replays it after a key has expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replay {
    /// The result may depend on what the keys held.
    Plain,
    /// The result does not depend on what the keys held.
    Blind,
    /// Like `Blind` unless it has `XX`, `IFEQ` or `KEEPTTL`, and also like `SetsDeadline`.
    Set,
    /// Overwrites fields of a hash, whatever they held.
    SetsFields,
    /// Sets a time at which its key expires. If that time has passed, it removes the key.
    SetsDeadline,
    /// Sets a time at which fields expire. If that time has passed, it removes the fields.
    SetsFieldDeadline,
    /// Is never replayed. Redis replicates the effects of a script, not the script.
    Never,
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
    ReadWrite,
    ReplConf,
    Reset,
    Role,
    Select,
    Sentinel,
    SlowLog,
    Subscribe(Kind),
    Sync,
    Unsubscribe(Kind),
    Unwatch,
    Wait,
    Watch,
}

/// The definition of a Redis command: its name, arity, flags, key positions, implementation and help.
pub struct Command {
    /// The command name, in lower case.
    pub(crate) name: &'static str,
    /// The number of arguments, including the name. `-n` means at least `n`.
    pub(crate) arity: i8,
    /// The category for metrics and policy rules. HTTP requests use the same categories.
    pub(crate) class: ClientCall,
    pub(crate) flags: u32,
    pub(crate) keys: Keys,
    pub(crate) run: Run,
    pub(crate) merge: Merge,
    pub(crate) replay: Replay,
    /// The section of the documentation.
    pub(crate) group: &'static str,
    /// The argument syntax, for help. Words in capitals are keywords.
    pub(crate) arguments: &'static str,
    pub(crate) summary: &'static str,
}

impl Command {
    pub(crate) const fn has(&self, flag: u32) -> bool {
        self.flags & flag != 0
    }

    /// Sets how the replies of several shards are merged.
    pub(crate) const fn merged(self, merge: Merge) -> Self {
        Self { merge, ..self }
    }

    /// Sets how an import replays the command.
    pub(crate) const fn replayed(self, replay: Replay) -> Self {
        Self { replay, ..self }
    }

    /// Why the command is not supported. `None` if it is supported.
    pub const fn refusal(&self) -> Option<&'static str> {
        if let Run::Refused(reason) = self.run { Some(reason) } else { None }
    }

    /// Whether the command has a subcommand with this lower-case name.
    pub fn has_subcommand(&self, name: &str) -> bool {
        subcommands(self.name).any(|it| it == name)
    }

    /// The database and the name of each key among `arguments`, for a client that has selected `db`.
    /// `None` if the arguments name an invalid database.
    pub fn keys_by_database<'a>(
        &self,
        db: u64,
        arguments: &[&'a [u8]],
    ) -> Option<Vec<(u64, &'a [u8])>> {
        let number = |text: &[u8]| u64::try_from(parse_number(text)?).ok();
        Some(match *arguments {
            [_, name, target] if self.has(Flags::MOVES_TO_DB) => {
                vec![(db, name), (number(target)?, name)]
            }
            [_, from, to, ref options @ ..] if self.has(Flags::COPIES_TO_DB) => {
                vec![(db, from), (options.iter().rev().find_map(|it| number(it)).unwrap_or(db), to)]
            }
            _ => self.keys.of(arguments).into_iter().map(|name| (db, name)).collect(),
        })
    }

    /// Whether the connection executes this command as `call`.
    pub(crate) fn is(&self, call: SessionCall) -> bool {
        matches!(self.run, Run::Session(own) if own == call)
    }

    /// Whether it runs or manages scripts or functions.
    pub(crate) fn is_scripting(&self) -> bool {
        self.group == "scripting"
    }

    /// Whether the positions of its keys depend on its arguments. Redis calls that `movablekeys`.
    pub(crate) const fn has_movable_keys(&self) -> bool {
        let Keys { step, counted_at, destination, .. } = self.keys;
        step == 0 || counted_at > 0 || destination.is_some() || self.has(Flags::FINDS_KEYS)
    }

    /// Whether a transaction may contain this command. Tokens must never be forwarded to the primary.
    pub(crate) const fn works_in_transactions(&self) -> bool {
        use SessionCall::{Auth, Hello, Monitor, Sync};
        !matches!(self.run, Run::Refused(_) | Run::Session(Auth | Hello | Monitor | Sync))
    }

    /// Whether, in a transaction, the connection executes this command after the data commands.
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

    /// Returns the scope of the keys that this command uses with these arguments.
    pub(crate) fn scope<'a>(&self, arguments: &[&'a [u8]]) -> Scope<'a> {
        let is_value_missing = self.keys.step == 2 && arguments.len().is_multiple_of(2);
        let changes = || {
            arguments.get(1).is_some_and(|word| {
                ["load", "flush", "delete", "restore"].iter().any(|it| is(word, it))
            })
        };
        if is_value_missing || check_arity(self, arguments.len()).is_err() {
            Scope::NoKeys
        } else if self.has(Flags::ALL_NODES) || (self.has(Flags::MANAGES_CODE) && changes()) {
            Scope::AllNodes
        } else if self.concerns_all_keys() {
            Scope::Listing
        } else {
            Scope::of_keys(self.keys.of(arguments), self.has(Flags::DIVISIBLE))
        }
    }

    /// Whether it lists, counts or removes the keys of a database.
    pub(crate) const fn concerns_all_keys(&self) -> bool {
        self.has(Flags::ALL_KEYS | Flags::PATTERNS | Flags::MATCHES)
            && self.has(Flags::READS | Flags::WRITES)
    }

    /// Whether this command can wake other clients, which may then read earlier writes.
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

    /// The kind of write that policy rules see, even if the command ends up setting or deleting a value.
    pub(crate) fn declared_write(&self) -> Option<OpKind> {
        match self.class {
            ClientCall::Increment => Some(OpKind::Increment),
            ClientCall::Expire if self.has(Flags::WRITES) => Some(OpKind::Expire),
            _ => None,
        }
    }

    /// Whether this command subscribes or unsubscribes. Its replies then have the form of pub/sub messages.
    pub(crate) fn is_about_channels(&self) -> bool {
        matches!(self.run, Run::Session(SessionCall::Subscribe(_) | SessionCall::Unsubscribe(_)))
    }

    /// The names of its flags in Redis.
    pub(crate) fn flag_names(&self) -> impl Iterator<Item = &'static str> {
        Flags::NAMES.into_iter().filter(|(flag, _)| self.has(*flag)).map(|(_, name)| name)
    }
}

pub(crate) fn check_arity(command: &Command, arguments: usize) -> CommandResult {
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
    use crate::table::refused::REFUSED_COMMANDS;
    use crate::table::table::COMMANDS;

    #[test]
    fn commands_are_found_by_name() {
        for command in COMMANDS {
            assert_eq!(
                Command::find(command.name.to_uppercase().as_bytes()).unwrap().name,
                command.name
            );
        }
        assert!(Command::find(b"nothing").is_none() && Command::find(&[b'x'; 100]).is_none());
    }

    #[test]
    fn docs_list_all_commands() {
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
            let mut names: Vec<_> = commands.iter().map(|it| it.name.to_owned()).collect();
            names.sort_unstable();
            names
        };
        assert_eq!(names(supported), known(COMMANDS));
        assert_eq!(names(refused), known(&REFUSED_COMMANDS));
    }

    #[test]
    fn keys_are_extracted_from_arguments() {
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
