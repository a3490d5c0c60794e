//! `Events`: which keyspace events a cluster publishes, in the notation of Redis's `notify-keyspace-events`.

use std::fmt::{self, Write};
use std::str::FromStr;

use crate::{KeyType, KeyedEntry, Record, Timestamp, ValueKind};

/// The letter of each bit. The order is that of [`EventClass`].
const LETTERS: &str = "g$lshzxetdnKEm";

/// The classes that `A` stands for.
const ALL: u16 = (1 << 10) - 1;
const KEYSPACE: u16 = 1 << 11;
const KEYEVENT: u16 = 1 << 12;

/// Events that are turned on and off together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventClass {
    /// Commands for keys of any type.
    Generic,
    /// Commands for strings.
    String,
    /// Commands for lists.
    List,
    /// Commands for sets.
    Set,
    /// Commands for hashes.
    Hash,
    /// Commands for sorted sets.
    SortedSet,
    /// A key has expired.
    Expired,
    /// A key was evicted.
    Evicted,
    /// Commands for streams.
    Stream,
    /// A key was created.
    New = 10,
    /// A read has not found its key.
    Miss = 13,
}

/// The class and the name of an event.
pub type Event = (EventClass, &'static str);

/// The classes and channels that are turned on. By default, none is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Events(pub u16);

/// The error for a letter that is not an event class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")]
pub struct UnknownEventClass;

impl Events {
    /// Whether any channel is turned on.
    pub const fn is_on(self) -> bool {
        self.0 & (KEYSPACE | KEYEVENT) != 0
    }

    /// Whether events of this class are published.
    pub const fn has(self, class: EventClass) -> bool {
        self.0 & (1 << class as u16) != 0 && self.is_on()
    }

    /// Whether events go to the channel of their key.
    pub const fn has_keyspace(self) -> bool {
        self.0 & KEYSPACE != 0
    }

    /// Whether events go to the channel of their name.
    pub const fn has_keyevent(self) -> bool {
        self.0 & KEYEVENT != 0
    }

    /// The events for a write over HTTP: those of the Redis command that does the same. `before` is the record without it.
    pub fn of_write(write: &KeyedEntry, before: Option<&Record>, now: Timestamp) -> Vec<Event> {
        use EventClass::{Generic, Hash, List, New, Set, SortedSet, String};
        let (member, expires) = (write.key.member(), write.entry.until().is_some());
        let before = before.filter(|record| record.key_type(now).is_some());
        let Some(value) = write.entry.value() else {
            let has_it = |it: &&Record| !write.key.is_part() || it.found(member, now).is_some();
            let Some(record) = before.filter(has_it) else { return Vec::new() };
            let of_member = match member.and(record.key_type(now)) {
                Some(KeyType::Hash) => Some((Hash, "hdel")),
                Some(KeyType::Set) => Some((Set, "srem")),
                Some(KeyType::SortedSet) => Some((SortedSet, "zrem")),
                Some(KeyType::List) => Some((List, "lrem")),
                _ => None,
            };
            let is_gone = member.is_none() || record.count(now) == 1;
            return of_member.into_iter().chain(is_gone.then_some((Generic, "del"))).collect();
        };
        let event = match (value.kind(), member) {
            (ValueKind::Expiry, None) => {
                let changed = before.filter(|it| expires || it.expires(now).is_some());
                let name = if expires { "expire" } else { "persist" };
                return changed.map(|_| (Generic, name)).into_iter().collect();
            }
            (ValueKind::Text | ValueKind::Binary, None) => (String, "set"),
            (ValueKind::Text | ValueKind::Binary, Some(_)) => (Hash, "hset"),
            (ValueKind::Sum, None) => (String, "incrby"),
            (ValueKind::Sum, Some(_)) => (Hash, "hincrby"),
            (ValueKind::Nothing, Some(_)) => (Set, "sadd"),
            (ValueKind::Score, Some(_)) => (SortedSet, "zadd"),
            (ValueKind::Element, Some(_)) => (List, "linsert"),
            _ => return Vec::new(),
        };
        let new = before.is_none().then_some((New, "new"));
        let expire = (expires && member.is_none()).then_some((Generic, "expire"));
        [new, Some(event), expire].into_iter().flatten().collect()
    }
}

impl FromStr for Events {
    type Err = UnknownEventClass;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.chars().try_fold(Self(0), |Self(bits), letter| match letter {
            'A' => Ok(Self(bits | ALL)),
            _ => Ok(Self(bits | (1 << LETTERS.find(letter).ok_or(UnknownEventClass)?))),
        })
    }
}

impl fmt::Display for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bits = self.0;
        if bits & ALL == ALL {
            f.write_char('A')?;
            bits &= !ALL;
        }
        let mut letters = LETTERS.char_indices().filter(|(bit, _)| bits & (1 << bit) != 0);
        letters.try_for_each(|(_, letter)| f.write_char(letter))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Entry, Key, NodeId, Value, Version};

    #[test]
    fn a_class_needs_its_letter_and_a_channel() {
        let has = |text: &str, class| text.parse::<Events>().unwrap().has(class);
        assert!(has("Ex", EventClass::Expired) && has("KA", EventClass::Stream));
        assert!(has("Kn", EventClass::New) && has("Em", EventClass::Miss));
        assert!(!has("A", EventClass::Expired) && !has("KEA", EventClass::New));
        assert_eq!("EmKAn".parse::<Events>().unwrap().to_string(), "AnKEm");
        assert_eq!("Kq".parse::<Events>(), Err(UnknownEventClass));
    }

    #[test]
    fn http_write_has_events_of_equivalent_redis_command() {
        let (key, mut record) = (Key::new("k").unwrap(), Record::new(b"k"));
        let (field, later) = (key.with_member("f").unwrap(), Timestamp::from_nanos(99));
        let at = |nanos| Version::new(Timestamp::from_nanos(nanos), NodeId::new(1));
        for (cell, entry, expected) in [
            (&key, Entry::tombstone(at(1)), ""),
            (&field, Entry::live(at(2), Value::new("v")), "new hset"),
            (&key, Entry::expiry(at(3), None), ""),
            (&field, Entry::tombstone(at(4)), "hdel del"),
            (&key, Entry::live(at(5), Value::new("v").expiring(later)), "new set expire"),
            (&key, Entry::expiry(at(6), None), "persist"),
            (&key, Entry::tombstone(at(7)), "del"),
        ] {
            let write = KeyedEntry::new(cell.clone(), entry);
            let events = Events::of_write(&write, Some(&record), write.entry.version.timestamp);
            assert_eq!(events.iter().map(|it| it.1).collect::<Vec<_>>().join(" "), expected);
            record.merge_all([&write]);
        }
    }
}
