//! `InternalKey`: the keys in which a cluster keeps facts about itself.
//!
//! They are logged, replicated and compared like other keys. Clients cannot name them, and no flush removes them.

use crate::{DATABASES, Key, KeyedEntry};

/// The prefix of all internal keys.
pub(crate) const PREFIX: &[u8] = b"\0lally\0";

/// A key of the cluster itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InternalKey {
    /// The key whose tombstone is the *database tombstone* of this database. That covers all entries in the database
    /// that are not newer.
    Flush(u32),
    /// A hash with the libraries of Redis functions, by their names.
    Functions,
    /// The [keyspace events](crate::Events) that are turned on.
    Events,
    /// The name of the [policy](crate::Eviction) that was set at run time.
    Eviction,
    /// The number of keys that were evicted.
    Evicted,
}

impl InternalKey {
    /// The database tombstones of all databases.
    pub fn flushes() -> impl Iterator<Item = Self> {
        (0..DATABASES).map(Self::Flush)
    }

    /// The key.
    pub fn key(self) -> Key {
        let name = match self {
            Self::Flush(database) => format!("flush/{database}"),
            Self::Functions => "functions".to_owned(),
            Self::Events => "events".to_owned(),
            Self::Eviction => "eviction".to_owned(),
            Self::Evicted => "evicted".to_owned(),
        };
        Key::from_valid(&[PREFIX, name.as_bytes()].concat())
    }

    /// The database that this entry flushes, if it is a database tombstone.
    #[inline]
    pub fn flushed_by(write: &KeyedEntry) -> Option<u32> {
        let is_removal = write.entry.is_tombstone() && !write.key.is_part();
        match is_removal.then(|| Self::of(write.key.as_bytes()))? {
            Some(Self::Flush(database)) => Some(database),
            _ => None,
        }
    }

    /// What the key with these bytes stands for, if it is one that this release knows.
    pub fn of(key: &[u8]) -> Option<Self> {
        match key.strip_prefix(PREFIX)? {
            b"functions" => Some(Self::Functions),
            b"events" => Some(Self::Events),
            b"eviction" => Some(Self::Eviction),
            b"evicted" => Some(Self::Evicted),
            name => {
                let number = crate::parse_number(name.strip_prefix(b"flush/")?)?;
                u32::try_from(number).ok().filter(|it| *it < DATABASES).map(Self::Flush)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{InvalidKey, split_database};

    #[test]
    fn internal_keys_are_reserved_and_outside_all_databases() {
        for internal in InternalKey::flushes().chain([InternalKey::Eviction, InternalKey::Evicted])
        {
            let key = internal.key();
            assert_eq!(InternalKey::of(key.as_bytes()), Some(internal));
            assert_eq!(split_database(key.as_bytes()).0, DATABASES);
            assert_eq!(Key::new(key.as_bytes()), Err(InvalidKey::Reserved));
            assert_eq!(Key::from_stored(key.stored()), Ok(key));
        }
    }
}
