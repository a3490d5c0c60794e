//! Whether a token allows a command. The table of commands says what each one needs.

use lally_domain::{Access, Role};

use crate::commands::listing::ScanOptions;
use crate::execution::context::CommandResult;
use crate::protocol::glob::Glob;
use crate::protocol::reply::CommandError;
use crate::pubsub::messages::{INVALIDATIONS, Kind, SWITCH_MASTER};

use super::command::{Command, Run, SessionCall};
use super::flags::Flags;
use super::subcommands::restricted;

pub(crate) const KEY_NOT_COVERED: CommandError =
    CommandError::new("NOPERM the token does not cover this key");

/// Fails if the token does not allow a command with these arguments. The first argument is the command name.
pub(crate) fn check_access(
    access: &Access,
    command: &Command,
    arguments: &[&[u8]],
) -> CommandResult {
    if command.has(Flags::NO_AUTH) || (access.has(Role::Admin) && access.denied().is_empty()) {
        return Ok(());
    }
    if access.denies(command.name, command.group) {
        return Err(format!("NOPERM '{}' is denied to this token", command.name).into());
    }
    let subcommand = arguments.get(1).and_then(|name| restricted(command.name, name));
    let name = || match subcommand {
        Some(subcommand) => format!("{}|{}", command.name, subcommand.name),
        None => command.name.to_owned(),
    };
    let has = |flag: u32| (command.flags | subcommand.map_or(0, |it| it.flags)) & flag != 0;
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
    let subscribes =
        matches!(command.run, Run::Session(SessionCall::Subscribe(Kind::Channel | Kind::Pattern)));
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

/// Fails unless the token covers every name that starts with `prefix`.
fn check_prefix(access: &Access, prefix: &[u8]) -> CommandResult {
    if access.covers_name(prefix) {
        return Ok(());
    }
    let prefixes = access.prefixes().join(" or ");
    Err(format!("NOPERM this token needs a pattern that begins with {prefixes}").into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::subcommands::SUBCOMMANDS;
    use crate::table::table::can_deny;

    fn is_allowed(access: &Access, text: &str) -> bool {
        let arguments: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
        check_access(access, Command::find(arguments[0]).unwrap(), &arguments).is_ok()
    }

    #[test]
    fn commands_require_expected_role_and_prefixes() {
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
    fn denied_commands_are_rejected_for_any_role() {
        let access = Access::EVERYTHING.denying(&["flushall".into(), "@connection".into()]);
        let allowed = ["FLUSHALL", "ping", "flushdb", "auth x"].map(|it| is_allowed(&access, it));
        assert_eq!(allowed, [false, false, true, true]);
        let can = ["FLUSHALL", "@scripting", "flushal", "scripting", "auth"].map(can_deny);
        assert_eq!(can, [true, true, false, false, false]);
    }

    #[test]
    fn every_subcommand_belongs_to_a_command() {
        assert!(SUBCOMMANDS.iter().all(|it| Command::find(it.command.as_bytes()).is_some()));
    }
}
