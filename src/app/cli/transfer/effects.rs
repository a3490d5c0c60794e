//! What an import has to know of a command that Redis has run: its keys, its expiry time, and its form in Redis 7.4.

use crate::adapters::resp::commands::command::Command;
use crate::adapters::resp::commands::context::is;
use crate::adapters::transfer::redis_files::Effect;
use crate::domain::parse_number;

/// A database and a name.
pub(super) type RedisKey = (u64, Vec<u8>);

impl Effect {
    pub(super) fn name(&self) -> &str {
        self.arguments.first().and_then(|name| std::str::from_utf8(name).ok()).unwrap_or_default()
    }

    pub(super) fn slices(&self) -> Vec<&[u8]> {
        self.arguments.iter().map(Vec::as_slice).collect()
    }

    /// About how much memory it takes.
    pub(super) fn bytes(&self) -> usize {
        self.arguments.iter().map(|it| it.len() + 32).sum()
    }

    /// Redis also sends these when something expires or is evicted.
    pub(super) fn only_removes(&self) -> bool {
        matches!(self.name(), "del" | "unlink" | "hdel")
    }

    /// The keys that it reads or writes. `None` if Lally does not know the command.
    pub(super) fn keys(&self) -> Option<Vec<RedisKey>> {
        let (command, a) = (Command::find(self.name().as_bytes())?, self.slices());
        let number = |text: &[u8]| u64::try_from(parse_number(text)?).ok();
        Some(match (command.name, &a[..]) {
            ("move", [_, name, db]) => vec![(self.db, name.to_vec()), (number(db)?, name.to_vec())],
            ("copy", [_, from, to, options @ ..]) => {
                vec![
                    (self.db, from.to_vec()),
                    (
                        options.iter().rev().find_map(|it| number(it)).unwrap_or(self.db),
                        to.to_vec(),
                    ),
                ]
            }
            _ => command.keys.of(&a).into_iter().map(|name| (self.db, name.to_vec())).collect(),
        })
    }

    /// The argument with an expiry time in milliseconds since the Unix epoch. Redis logs all times in this form.
    pub(super) fn expiry_mut(&mut self) -> Option<&mut Vec<u8>> {
        let option =
            |word| self.arguments.iter().rposition(|it| is(it, word)).filter(|place| *place >= 3);
        let place = match self.name() {
            "pexpireat" | "hpexpireat" => 2,
            "restore" | "restore-asking" => option("ABSTTL").and(Some(2))?,
            "set" => option("PXAT")? + 1,
            _ => return None,
        };
        self.arguments.get_mut(place)
    }

    /// The same with the commands of Redis 7.4, as far as that is possible.
    pub(super) fn translated(self) -> Vec<Self> {
        let commands = translate(self.name(), &self.slices()).map(|commands| {
            commands
                .iter()
                .map(|it| Self {
                    db: self.db,
                    arguments: it.iter().map(|it| it.to_vec()).collect(),
                })
                .collect()
        });
        commands.unwrap_or_else(|| vec![self])
    }
}

/// Redis only passes a command on if its condition held.
fn translate<'a>(name: &str, a: &[&'a [u8]]) -> Option<Vec<Vec<&'a [u8]>>> {
    let without_conditions = |options: &[&'a [u8]]| -> Vec<_> {
        options
            .iter()
            .copied()
            .filter(|it| !["NX", "XX", "FNX", "FXX"].iter().any(|word| is(it, word)))
            .collect()
    };
    let pairs = |count: &[u8], rest: &[&'a [u8]]| {
        let (pairs, options) =
            rest.split_at_checked(usize::try_from(parse_number(count)?).ok()?.checked_mul(2)?)?;
        Some((pairs.to_vec(), without_conditions(options)))
    };
    match (name, a) {
        // Redis turns `~` into `=`, and keeps a `LIMIT` that then means nothing.
        ("xadd" | "xtrim", _) => {
            let mut place = 2;
            loop {
                place += match a.get(place..)? {
                    [word, _, rest @ ..] if is(word, "LIMIT") => {
                        return Some(vec![[a.get(..place)?, rest].concat()]);
                    }
                    [word, b"=", ..] if is(word, "MAXLEN") || is(word, "MINID") => 3,
                    [word, ..] if is(word, "NOMKSTREAM") => 1,
                    _ => return None,
                };
            }
        }
        ("hgetdel", &[_, key, _, _, ref fields @ ..]) => {
            Some(vec![[&[b"hdel", key], fields].concat()])
        }
        ("msetex", [_, count, rest @ ..]) => {
            let (pairs, options) = pairs(count, rest)?;
            Some(pairs.chunks(2).map(|pair| [&[&b"set"[..]], pair, &options].concat()).collect())
        }
        ("hsetex", &[_, key, ref rest @ ..]) => {
            let (before, &[word, count, ref rest @ ..]) =
                rest.split_at(rest.iter().position(|it| is(it, "FIELDS"))?)
            else {
                return None;
            };
            let (pairs, after) = pairs(count, rest)?;
            let set = [&[b"hset", key], &pairs[..]].concat();
            match [without_conditions(before), after].concat()[..] {
                [] => Some(vec![set]),
                [unit, at] if is(unit, "PXAT") => Some(vec![
                    set,
                    [b"hpexpireat", key, at, word, count]
                        .into_iter()
                        .chain(pairs.into_iter().step_by(2))
                        .collect(),
                ]),
                _ => None,
            }
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effect(text: &str) -> Effect {
        Effect { db: 1, arguments: text.split(' ').map(Vec::from).collect() }
    }

    #[test]
    fn newer_commands_become_those_of_redis_7() {
        for (newer, older) in [
            (
                "hsetex h FNX PXAT 9 FIELDS 2 a 1 NX 2",
                "hset h a 1 NX 2; hpexpireat h 9 FIELDS 2 a NX",
            ),
            ("hsetex h FIELDS 1 a 1", "hset h a 1"),
            ("hsetex h KEEPTTL FIELDS 1 a 1", "hsetex h KEEPTTL FIELDS 1 a 1"),
            ("msetex 2 a 1 b 2 NX PXAT 9", "set a 1 PXAT 9; set b 2 PXAT 9"),
            (
                "xadd x NOMKSTREAM MAXLEN = 5 LIMIT 9 1-1 a b",
                "xadd x NOMKSTREAM MAXLEN = 5 1-1 a b",
            ),
            ("xadd x MAXLEN = 5 1-1 limit 9", "xadd x MAXLEN = 5 1-1 limit 9"),
            ("xtrim x MINID = 5-0 LIMIT 9", "xtrim x MINID = 5-0"),
            ("hgetdel h FIELDS 2 a b", "hdel h a b"),
            ("msetex 3 a 1", "msetex 3 a 1"),
        ] {
            assert_eq!(
                effect(newer).translated(),
                older.split("; ").map(effect).collect::<Vec<_>>()
            );
        }
    }

    #[test]
    fn a_command_can_write_to_another_database() {
        assert_eq!(effect("move a 2").keys(), Some(vec![(1, "a".into()), (2, "a".into())]));
        assert_eq!(
            effect("copy a b DB 3 REPLACE").keys(),
            Some(vec![(1, "a".into()), (3, "b".into())])
        );
    }
}
