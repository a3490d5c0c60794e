//! Finds the keys of the commands that Redis has executed.

use lally_formats::effect::Effect;
use lally_resp::Command;

/// A key in Redis: its database number and its name.
pub(crate) type RedisKey = (u64, Vec<u8>);

/// The keys that a command reads or writes. `None` if Lally does not know the command.
pub(crate) fn known_keys(effect: &Effect) -> Option<Vec<RedisKey>> {
    let command = Command::find(effect.name().as_bytes())?;
    let keys = command.keys_by_database(effect.db, &effect.slices())?;
    Some(keys.into_iter().map(|(db, name)| (db, name.to_vec())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(text: &str) -> Option<Vec<RedisKey>> {
        known_keys(&Effect { db: 1, arguments: text.split(' ').map(Vec::from).collect() })
    }

    #[test]
    fn a_command_can_write_to_another_database() {
        assert_eq!(keys("move a 2"), Some(vec![(1, "a".into()), (2, "a".into())]));
        assert_eq!(keys("copy a b DB 3 REPLACE"), Some(vec![(1, "a".into()), (3, "b".into())]));
    }
}
