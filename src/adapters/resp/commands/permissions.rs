//! Whether a token allows a command. The table of commands says what each one needs.

use crate::adapters::resp::protocol::glob::Glob;
use crate::adapters::resp::protocol::reply::CommandError;
use crate::adapters::resp::server::messages::{INVALIDATIONS, SWITCH_MASTER};
use crate::domain::{Access, Role};

use super::command::{Command, Flags};
use super::context::{Done, is};
use super::listing::ScanOptions;

pub(super) const KEY_NOT_COVERED: CommandError =
    CommandError::new("NOPERM the token does not cover this key");

/// Subcommands that need more than their command.
const SUBCOMMANDS: &[(&str, &str, u32)] = &[
    ("client", "kill", Flags::ADMIN),
    ("client", "list", Flags::ALL_KEYS),
    ("client", "unblock", Flags::ADMIN),
    ("config", "resetstat", Flags::ADMIN),
    ("config", "rewrite", Flags::ADMIN),
    ("config", "set", Flags::ADMIN),
    ("function", "delete", Flags::ALL_KEYS),
    ("function", "flush", Flags::ALL_KEYS),
    ("function", "kill", Flags::ADMIN),
    ("function", "load", Flags::ALL_KEYS),
    ("function", "restore", Flags::ALL_KEYS),
    ("latency", "reset", Flags::ADMIN),
    ("pubsub", "numsub", Flags::CHANNELS),
    ("pubsub", "shardnumsub", Flags::CHANNELS),
    ("script", "flush", Flags::ADMIN),
    ("script", "kill", Flags::ADMIN),
    ("slowlog", "reset", Flags::ADMIN),
];

/// Fails if the token does not allow a command with these arguments. They begin with its name.
pub(crate) fn check_access(access: &Access, command: &Command, arguments: &[&[u8]]) -> Done {
    if command.has(Flags::NO_AUTH) || (access.has(Role::Admin) && access.denied().is_empty()) {
        return Ok(());
    }
    if access.denies(command.name, command.group) {
        return Err(format!("NOPERM '{}' is denied to this token", command.name).into());
    }
    let subcommand = SUBCOMMANDS.iter().find(|(of, name, _)| {
        *of == command.name && arguments.get(1).is_some_and(|given| is(given, name))
    });
    let name = || match subcommand {
        Some((of, name, _)) => format!("{of}|{name}"),
        None => command.name.to_owned(),
    };
    let has = |flag: u32| (command.flags | subcommand.map_or(0, |row| row.2)) & flag != 0;
    let role = if has(Flags::ADMIN) {
        Role::Admin
    } else if has(Flags::WRITES | Flags::SENDS) {
        Role::Write
    } else {
        Role::Read
    };
    if !access.has(role) {
        let (name, role) = (name(), role.as_str());
        return Err(
            format!("NOPERM '{name}' requires a token with the role {role} or higher").into()
        );
    }
    if access.prefixes().is_empty() {
        return Ok(());
    }
    if has(Flags::ALL_KEYS) {
        return Err(format!("NOPERM '{}' requires a token without prefixes", name()).into());
    }
    let rest = arguments.get(1 + usize::from(subcommand.is_some())..).unwrap_or_default();
    // A subscriber only gets the keyspace events for its own keys.
    let subscribes = matches!(command.name, "subscribe" | "psubscribe");
    let names = || rest.iter().filter(|name| !(subscribes && name.starts_with(b"__key")));
    let is_covered = |name: &&[u8]| {
        access.covers_name(name) || (subscribes && [INVALIDATIONS, SWITCH_MASTER].contains(name))
    };
    let count = if has(Flags::CHANNELS) { rest.len() } else { has(Flags::CHANNEL).into() };
    if !names().take(count).all(is_covered) {
        return Err(CommandError::new("NOPERM the token does not cover this channel"));
    }
    if has(Flags::PATTERNS) {
        names().try_for_each(|pattern| check_prefix(access, Glob::new(pattern)?.prefix()))?;
    }
    if let Some((cursor, options)) = rest.split_first().filter(|_| has(Flags::MATCHES)) {
        check_prefix(access, ScanOptions::parse(cursor, options)?.prefix())?;
    }
    if command.keys.of(arguments).iter().all(|key| access.covers_name(key)) {
        return Ok(());
    }
    Err(KEY_NOT_COVERED)
}

/// Fails unless the token covers everything that matches a pattern with this beginning.
fn check_prefix(access: &Access, prefix: &[u8]) -> Done {
    if access.covers_name(prefix) {
        return Ok(());
    }
    let prefixes = access.prefixes().join(" or ");
    Err(format!("NOPERM this token needs a pattern that begins with {prefixes}").into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapters::resp::commands::table::can_deny;

    fn is_allowed(access: &Access, text: &str) -> bool {
        let arguments: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
        check_access(access, Command::find(arguments[0]).unwrap(), &arguments).is_ok()
    }

    #[test]
    fn each_command_needs_what_the_table_says() {
        let some = |role| Access::to_prefixes(role, vec!["app:".into()]).unwrap();
        let all = Access::to_all_keys;
        let tokens = [
            some(Role::Read),
            some(Role::Write),
            all(Role::Read),
            all(Role::Write),
            all(Role::Admin),
        ];
        for (allowed, commands) in [
            ("11111", "get app:1,keys app:*,scan 0 match app:a*,subscribe app:1 app:2,ping,info"),
            (
                "11111",
                "psubscribe app:*,pubsub numsub app:1,client setname a,slowlog get,acl whoami",
            ),
            ("01011", "set app:1 v,publish app:1 other,script load x,copy app:1 app:2 db 1"),
            ("00111", "get other,keys *,keys app*,keys [a]pp:*,scan 0,scan 0 match app:* match *"),
            ("00111", "subscribe app:1 other,psubscribe app:* *,pubsub numsub other,client list"),
            ("00111", "dbsize,randomkey,watch other,object encoding other,zunion 2 app:1 other"),
            ("01011", "sort app:1 get store store app:2,fcall f 1 app:1,function list"),
            ("00011", "sort app:1 store app:2 store other,georadius app:1 0 0 1 m storedist other"),
            ("00011", "function load x,function delete x,function restore x,function flush"),
            ("00011", "publish other app:1,flushall,flushdb,rename app:1 other,eval x 1 other"),
            ("11111", "subscribe __keyevent@0__:del __redis__:invalidate,psubscribe __key*"),
            ("00111", "ssubscribe other,pubsub shardnumsub other,keys __key*"),
            ("00011", "spublish other x,publish __keyevent@0__:del app:1"),
            ("00001", "monitor"),
            ("00001", "script flush,SLOWLOG RESET,client kill id 1,config set a b,latency reset"),
        ] {
            for command in commands.split(',') {
                let shown = |token| if is_allowed(token, command) { '1' } else { '0' };
                assert_eq!(tokens.iter().map(shown).collect::<String>(), allowed, "{command}");
            }
        }
    }

    #[test]
    fn denied_commands_are_refused_whatever_the_role() {
        let access = Access::EVERYTHING.denying(&["flushall".into(), "@connection".into()]);
        let allowed = ["FLUSHALL", "ping", "flushdb", "auth x"].map(|c| is_allowed(&access, c));
        assert_eq!(allowed, [false, false, true, true]);
        let can = ["FLUSHALL", "@scripting", "flushal", "scripting", "auth"].map(can_deny);
        assert_eq!(can, [true, true, false, false, false]);
    }

    #[test]
    fn every_subcommand_belongs_to_a_command() {
        assert!(SUBCOMMANDS.iter().all(|(of, ..)| Command::find(of.as_bytes()).is_some()));
    }
}
