//! Keys in the numbered databases of Redis.
//!
//! Database 0 holds the keys that HTTP clients see, too. It leaves out those that begin with the prefix of another database.

use crate::protocol::reply::CommandError;
pub(crate) use lally_domain::{DATABASES, database_prefix as prefix};
use lally_domain::{Key, split_database};

pub(crate) fn key(db: u32, name: &[u8]) -> Result<Key, CommandError> {
    if db == 0 {
        return Ok(Key::new(name)?);
    }
    Ok(Key::new([&prefix(db), name].concat())?)
}

/// The name of a key in this database. `None` if it belongs to another one.
pub(crate) fn name(db: u32, key: &Key) -> Option<&[u8]> {
    let (database, name) = split_database(key.as_bytes());
    (database == db).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_database_has_its_own_keys() {
        let (first, second) = (key(0, b"a").unwrap(), key(1, b"a").unwrap());
        assert_ne!(first, second);
        assert_eq!((name(0, &first), name(1, &second)), (Some(&b"a"[..]), Some(&b"a"[..])));
        assert_eq!((name(0, &second), name(1, &first)), (None, None));
        assert_eq!(name(1, &key(11, b"a").unwrap()), None);
        assert_eq!(name(1, &key(1, b"").unwrap()), Some(&b""[..]));
    }
}
