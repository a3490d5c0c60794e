//! `Effect`: a command that Redis has executed, with its expiry time and its Redis 7.4 equivalent.

use lally_domain::parse_number;

/// A write command that Redis has executed. It has at least one argument: the command name in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Effect {
    /// The number of its database.
    pub db: u64,
    /// The name of the command, and its arguments.
    pub arguments: Vec<Vec<u8>>,
}

impl Effect {
    /// The name of the command, in lower case.
    pub fn name(&self) -> &str {
        self.arguments.first().and_then(|name| std::str::from_utf8(name).ok()).unwrap_or_default()
    }

    /// The name and the arguments.
    pub fn slices(&self) -> Vec<&[u8]> {
        self.arguments.iter().map(Vec::as_slice).collect()
    }

    /// The approximate memory that this command uses.
    pub fn bytes(&self) -> usize {
        self.arguments.iter().map(|it| it.len() + 32).sum()
    }

    /// Whether this command only deletes. Redis also sends such commands for expiries and evictions.
    pub fn only_removes(&self) -> bool {
        matches!(self.name(), "del" | "unlink" | "hdel")
    }

    /// The argument with an expiry time in milliseconds since the Unix epoch. Redis logs all times in this form.
    pub fn expiry_mut(&mut self) -> Option<&mut Vec<u8>> {
        let option = |word: &str| {
            self.arguments
                .iter()
                .rposition(|it| it.eq_ignore_ascii_case(word.as_bytes()))
                .filter(|place| *place >= 3)
        };
        let place = match self.name() {
            "pexpireat" | "hpexpireat" => 2,
            "restore" | "restore-asking" => option("ABSTTL").and(Some(2))?,
            "set" => option("PXAT")? + 1,
            _ => return None,
        };
        self.arguments.get_mut(place)
    }

    /// Rewrites this command as Redis 7.4 commands, where that is possible.
    pub fn translated(self) -> Vec<Self> {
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

/// Rewrites a newer command for Redis 7.4, or returns `None` to keep it. Conditions are dropped, because Redis
/// only replicates a command if its condition held.
fn translate<'a>(name: &str, a: &[&'a [u8]]) -> Option<Vec<Vec<&'a [u8]>>> {
    let without_conditions = |options: &[&'a [u8]]| -> Vec<_> {
        options
            .iter()
            .copied()
            .filter(|it| {
                !["NX", "XX", "FNX", "FXX"]
                    .iter()
                    .any(|word| it.eq_ignore_ascii_case(word.as_bytes()))
            })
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
                    [word, _, rest @ ..] if word.eq_ignore_ascii_case("LIMIT".as_bytes()) => {
                        return Some(vec![[a.get(..place)?, rest].concat()]);
                    }
                    [word, b"=", ..]
                        if word.eq_ignore_ascii_case("MAXLEN".as_bytes())
                            || word.eq_ignore_ascii_case("MINID".as_bytes()) =>
                    {
                        3
                    }
                    [word, ..] if word.eq_ignore_ascii_case("NOMKSTREAM".as_bytes()) => 1,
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
            let (before, &[word, count, ref rest @ ..]) = rest
                .split_at(rest.iter().position(|it| it.eq_ignore_ascii_case("FIELDS".as_bytes()))?)
            else {
                return None;
            };
            let (pairs, after) = pairs(count, rest)?;
            let set = [&[b"hset", key], &pairs[..]].concat();
            match [without_conditions(before), after].concat()[..] {
                [] => Some(vec![set]),
                [unit, at] if unit.eq_ignore_ascii_case("PXAT".as_bytes()) => Some(vec![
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
    fn newer_commands_are_translated_to_redis_7() {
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
}
