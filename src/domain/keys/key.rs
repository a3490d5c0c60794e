//! Keys: up to [`MAX_KEY_BYTES`] bytes, cheap to clone. Most are text, but any bytes will do.
//!
//! A key can have *parts*: the members of a collection, and the shares of a counter. Each part is a register like the
//! value of the key. It is logged, sent and compared under a key of its own, which names the key that it belongs to. So
//! the log, hints and comparisons need to know nothing of parts. Clients cannot create such keys.
//!
//! The [stored form](Key::stored) of a client's key is its bytes. But if it begins with byte 1 or 2, a byte 2 comes first.
//! That of a part has, one after the other:
//!
//! 1. byte 1, and the length of the key, 3 bytes, big-endian
//! 2. the key
//! 3. byte 1 for a share of the key's value or a [range tombstone](crate::RangeTombstone), 2 for a member, or 3 for a share of a member
//! 4. in a share, its [id](ShareId): node and time, 8 bytes each, big-endian
//! 5. the member

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};

use triomphe::ThinArc;

use crate::record::packed::shared_bytes::joined;
use crate::{MAX_VALUE_BYTES, NodeId, Record, Timestamp, without_database};

use super::database::MAX_PREFIX_BYTES;

/// Longest key, in bytes. The prefix of a [database](crate::database_prefix) does not count.
pub const MAX_KEY_BYTES: usize = 64 * 1_024;

/// Longest member, in bytes.
pub const MAX_MEMBER_BYTES: usize = MAX_VALUE_BYTES;

/// The longest stored form, in bytes.
pub const MAX_STORED_KEY_BYTES: usize =
    Key::part_bytes(MAX_PREFIX_BYTES + MAX_KEY_BYTES) + SHARE_BYTES + MAX_MEMBER_BYTES;

/// First bytes of the stored form.
const PART: u8 = 1;
const ESCAPED: u8 = 2;

/// What follows the key in the stored form of a part.
const VALUE_SHARE: u8 = 1;
const MEMBER: u8 = 2;
const MEMBER_SHARE: u8 = 3;

const SHARE_BYTES: usize = 16;

/// A key, or a part of one. Clones share the bytes.
///
/// The parts of a key follow it: first the shares of its value, then the members by name, each followed by its shares.
#[derive(Clone, PartialEq, Eq)]
pub struct Key(ThinArc<(), u8>);

/// Identifies a share of a counter. Only the process that started a share adds to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShareId {
    /// The node that counts.
    pub node: NodeId,
    /// The version of its first increment. A later removal or value of the key replaces the whole share.
    pub begun: Timestamp,
}

impl ShareId {
    /// A reserved id that names the expiry entry of a field, not a share. It sorts before all shares.
    pub const EXPIRY: Self = Self { node: NodeId::new(0), begun: Timestamp::ZERO };
}

impl Key {
    /// A key with a copy of these bytes.
    ///
    /// # Errors
    /// [`InvalidKey`] when there are more than [`MAX_KEY_BYTES`], or they begin like an [internal key](crate::InternalKey).
    pub fn new(bytes: impl AsRef<[u8]>) -> Result<Self, InvalidKey> {
        let key = Self::of_any_kind(bytes.as_ref())?;
        if key.is_internal() { Err(InvalidKey::Reserved) } else { Ok(key) }
    }

    /// A key with a copy of these bytes. It may be an internal key.
    ///
    /// # Errors
    /// [`InvalidKey`] when there are more than [`MAX_KEY_BYTES`] bytes.
    pub fn of_any_kind(bytes: &[u8]) -> Result<Self, InvalidKey> {
        check_key(bytes).map(Self::escaped)
    }

    /// Whether it is an [internal key](crate::InternalKey), or a part of one.
    #[inline]
    pub fn is_internal(&self) -> bool {
        self.as_bytes().starts_with(super::internal_key::PREFIX)
    }

    fn escaped(bytes: &[u8]) -> Self {
        match bytes {
            [PART | ESCAPED, ..] => Self(joined((), &[&[ESCAPED], bytes])),
            _ => Self::from_valid(bytes),
        }
    }

    /// The key of a record.
    pub fn of_record(record: &Record) -> Self {
        Self::escaped(record.key())
    }

    /// The key with this stored form.
    ///
    /// # Errors
    /// [`InvalidKey`] when the bytes are not a valid stored form.
    pub fn from_stored(stored: &[u8]) -> Result<Self, InvalidKey> {
        let (key, part) = split(stored);
        check_key(key)?;
        let is_valid = match (stored, part) {
            ([PART, ..], [VALUE_SHARE, id @ ..]) => id.len() == SHARE_BYTES,
            ([PART, ..], [MEMBER, member @ ..]) => member.len() <= MAX_MEMBER_BYTES,
            ([PART, ..], [MEMBER_SHARE, rest @ ..]) => {
                (SHARE_BYTES..=SHARE_BYTES + MAX_MEMBER_BYTES).contains(&rest.len())
            }
            ([ESCAPED, PART | ESCAPED, ..], _) => true,
            ([PART | ESCAPED, ..], _) => false,
            _ => true,
        };
        is_valid.then(|| Self::from_valid(stored)).ok_or(InvalidKey::Malformed)
    }

    /// The key with this stored form, which must be valid. It is not checked.
    pub(crate) fn from_valid(stored: &[u8]) -> Self {
        Self(ThinArc::from_header_and_slice((), stored))
    }

    /// The bytes of the key, or of the key that this part belongs to.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        split(self.stored()).0
    }

    /// The form in which it is logged and sent. No other key has the same.
    #[inline]
    pub fn stored(&self) -> &[u8] {
        &self.0.slice
    }

    /// The length of the stored form of a part without its share and its member, if the key has this length.
    pub(crate) const fn part_bytes(key_bytes: usize) -> usize {
        5 + key_bytes
    }

    /// Whether it is a part of a key.
    #[inline]
    pub fn is_part(&self) -> bool {
        self.stored().first() == Some(&PART)
    }

    /// The key that this part belongs to, or the key itself.
    #[must_use]
    pub fn whole(&self) -> Self {
        if self.is_part() { Self::escaped(self.as_bytes()) } else { self.clone() }
    }

    /// A member of this key.
    ///
    /// # Errors
    /// [`InvalidKey`] when the member has more than [`MAX_MEMBER_BYTES`].
    pub fn with_member(&self, member: impl AsRef<[u8]>) -> Result<Self, InvalidKey> {
        let member = member.as_ref();
        if member.len() > MAX_MEMBER_BYTES {
            return Err(InvalidKey::MemberTooLong { bytes: member.len() });
        }
        Ok(self.part(Some(member), None))
    }

    /// A share of the counter that is the value of this key, or of this member.
    #[must_use]
    pub fn with_share(&self, id: ShareId) -> Self {
        self.part(self.member(), Some(id))
    }

    /// The part of the same key with this member and share. Without either, the key itself.
    pub(crate) fn part(&self, member: Option<&[u8]>, share: Option<ShareId>) -> Self {
        let kind = match (member, share) {
            (None, None) => return self.whole(),
            (None, Some(_)) => VALUE_SHARE,
            (Some(_), None) => MEMBER,
            (Some(_), Some(_)) => MEMBER_SHARE,
        };
        let key = self.as_bytes();
        let [.., high, middle, low] = key.len().to_be_bytes();
        let id = share.map(|id| {
            (u128::from(id.node.as_u64()) << 64 | u128::from(id.begun.as_nanos())).to_be_bytes()
        });
        let id = id.as_ref().map_or(&[][..], |id| id);
        Self(joined(
            (),
            &[&[PART, high, middle, low], key, &[kind], id, member.unwrap_or_default()],
        ))
    }

    /// The member that it is, or is a share of.
    #[inline]
    pub fn member(&self) -> Option<&[u8]> {
        match split(self.stored()).1 {
            [MEMBER, member @ ..] => Some(member),
            [MEMBER_SHARE, rest @ ..] => rest.get(SHARE_BYTES..),
            _ => None,
        }
    }

    /// Which share of a counter it is, if it is one.
    #[inline]
    pub fn share(&self) -> Option<ShareId> {
        let [VALUE_SHARE | MEMBER_SHARE, id @ ..] = split(self.stored()).1 else { return None };
        let (node, begun) = id.split_first_chunk()?;
        Some(ShareId {
            node: NodeId::new(u64::from_be_bytes(*node)),
            begun: Timestamp::from_nanos(u64::from_be_bytes(*begun.first_chunk()?)),
        })
    }

    /// The key or member that a client reads and writes: for a share, the one that it belongs to. Otherwise, itself.
    #[must_use]
    pub fn cell(&self) -> Self {
        if self.share().is_some() { self.part(self.member(), None) } else { self.clone() }
    }

    /// The key as text, if it is UTF-8.
    pub fn as_text(&self) -> Option<&str> {
        std::str::from_utf8(self.as_bytes()).ok()
    }

    /// The key as text for people. Bytes that are not UTF-8 are replaced by `U+FFFD`.
    pub fn to_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(self.as_bytes())
    }
}

/// The key in a stored form and, if that is a part, what follows it.
#[inline]
fn split(stored: &[u8]) -> (&[u8], &[u8]) {
    match stored {
        [PART, high, middle, low, rest @ ..] => {
            let length = usize::from(*high) << 16 | usize::from(*middle) << 8 | usize::from(*low);
            rest.split_at_checked(length).unwrap_or_default()
        }
        [ESCAPED, key @ ..] | key => (key, &[]),
    }
}

fn check_key(key: &[u8]) -> Result<&[u8], InvalidKey> {
    let bytes = without_database(key).len();
    if bytes > MAX_KEY_BYTES { Err(InvalidKey::TooLong { bytes }) } else { Ok(key) }
}

/// The key without any bytes.
impl Default for Key {
    fn default() -> Self {
        Self::from_valid(&[])
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_key = self.as_bytes().cmp(other.as_bytes());
        by_key.then_with(|| (self.member(), self.share()).cmp(&(other.member(), other.share())))
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // Like a `str`: one write, and a byte that no text contains, instead of the length first.
        state.write(self.stored());
        state.write_u8(0xff);
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({:?}", self.to_text())?;
        if let Some(member) = self.member() {
            write!(f, ", member {:?}", String::from_utf8_lossy(member))?;
        }
        if let Some(ShareId { node, begun }) = self.share() {
            write!(f, ", share {node} {}", begun.as_nanos())?;
        }
        f.write_str(")")
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_text())
    }
}

/// Why bytes are not a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKey {
    /// There are more than [`MAX_KEY_BYTES`] bytes.
    #[error("the key has {bytes} bytes; it must have at most {MAX_KEY_BYTES} bytes")]
    TooLong {
        /// Length of the refused key.
        bytes: usize,
    },
    /// The member has more than [`MAX_MEMBER_BYTES`] bytes.
    #[error("the member has {bytes} bytes; it must have at most {MAX_MEMBER_BYTES} bytes")]
    MemberTooLong {
        /// Length of the refused member.
        bytes: usize,
    },
    /// The key begins like those of the cluster itself.
    #[error("keys that begin with \\0lally\\0 are reserved; choose another name")]
    Reserved,
    /// A stored form from another node or from a log is invalid.
    #[error("the stored form of the key is malformed")]
    Malformed,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_up_to_64_kib_in_every_database() {
        for prefix in ["", "\0db15\0"] {
            let key = |name: String| Key::new(format!("{prefix}{name}"));
            assert!(key(String::new()).is_ok());
            let longest = key("k".repeat(65_536)).unwrap();
            assert_eq!(longest.with_member("m").unwrap().whole(), longest);
            assert_eq!(key("é".repeat(32_769)), Err(InvalidKey::TooLong { bytes: 65_538 }));
        }
    }

    #[test]
    fn any_bytes_are_kept_as_they_are() {
        for text in [" ", "a b", "a\nb", "\0", "\"", "🦀", "../../etc"] {
            let key = Key::new(text).unwrap();
            assert_eq!((key.as_bytes(), key.as_text()), (text.as_bytes(), Some(text)));
        }
        let key = Key::new([0xff, 0, b'a']).unwrap();
        assert_eq!((key.as_bytes(), key.as_text()), (&[0xff, 0, b'a'][..], None));
        assert_eq!(key.to_string(), "\u{fffd}\0a");
    }

    /// Keys and members that could be taken for something else.
    const TRICKY: [&[u8]; 11] = [
        b"",
        b"a",
        b"ab",
        b"\0",
        b"\0\x01",
        b"\x01",
        b"\x01\0\x01a\x02",
        b"\x02",
        b"\x02\x01",
        b"\xff",
        b"a\0b",
    ];

    /// A key, and what it is made of.
    type Split = (Key, Option<&'static [u8]>, Option<ShareId>);

    /// Every key, member and share of the tricky ones.
    fn every_part() -> Vec<Split> {
        let share =
            |node, begun| ShareId { node: NodeId::new(node), begun: Timestamp::from_nanos(begun) };
        let shares = [None, Some(share(0, 0)), Some(share(1, u64::MAX)), Some(share(u64::MAX, 1))];
        let members = TRICKY.into_iter().map(Some).chain([None]);
        let members: Vec<_> = members.collect();
        let mut all = Vec::new();
        for key in TRICKY {
            for member in &members {
                for share in shares {
                    let key = Key::new(key).unwrap();
                    let cell = member
                        .map_or_else(|| key.clone(), |member| key.with_member(member).unwrap());
                    all.push((
                        share.map_or_else(|| cell.clone(), |id| cell.with_share(id)),
                        *member,
                        share,
                    ));
                }
            }
        }
        all
    }

    #[test]
    fn a_part_knows_its_key_its_member_and_its_share() {
        let all = every_part();
        for (place, (part, member, share)) in all.iter().enumerate() {
            let whole = Key::new(part.as_bytes()).unwrap();
            assert_eq!(
                (part.whole(), part.member(), part.share()),
                (whole.clone(), *member, *share)
            );
            assert_eq!(part.is_part(), member.is_some() || share.is_some());
            let cell = member.map_or(whole, |member| part.with_member(member).unwrap());
            assert_eq!(part.cell(), cell);
            assert_eq!(Key::from_stored(part.stored()), Ok(part.clone()));
            assert!(all.iter().skip(place + 1).all(|(other, ..)| other != part), "{part:?}");
        }
    }

    #[test]
    fn parts_sort_by_member_then_share() {
        let mut all = every_part();
        all.retain(|(part, ..)| part.as_bytes() == b"a");
        let mut expected = all.clone();
        expected.sort_by_key(|(_, member, share)| (*member, *share));
        // The shares of the value come before all members.
        expected.retain(|(part, ..)| part.is_part());
        all.retain(|(part, ..)| part.is_part());
        all.sort();
        assert_eq!(all, expected);
    }

    #[test]
    fn malformed_stored_form_and_long_member_are_rejected() {
        let member = Key::new("k").unwrap().with_member("").unwrap();
        let id = ShareId { node: NodeId::new(1), begun: Timestamp::ZERO };
        for part in [member.clone(), member.with_share(id), member.whole().with_share(id)] {
            for length in 1..part.stored().len() {
                assert!(Key::from_stored(&part.stored()[..length]).is_err(), "{part:?} {length}");
            }
        }
        let longer = [member.whole().with_share(id).stored(), &[0]].concat();
        let malformed: [&[u8]; 5] =
            [b"\x02a", b"\x02", b"\x01\0\0\x09k\x02m", b"\x01\0\0\x01k\x04m", &longer];
        for stored in malformed {
            assert!(Key::from_stored(stored).is_err(), "{stored:?}");
        }
        let long = vec![0; MAX_MEMBER_BYTES + 1];
        let refused = Err(InvalidKey::MemberTooLong { bytes: MAX_MEMBER_BYTES + 1 });
        assert_eq!(member.whole().with_member(&long), refused);
        let longest = member.whole().with_member(&long[1..]).unwrap();
        assert_eq!(longest.member(), Some(&long[1..]));
        assert_eq!(Key::from_stored(longest.stored()), Ok(longest));
    }

    #[test]
    fn a_key_takes_one_pointer() {
        assert_eq!(size_of::<Option<Key>>(), size_of::<usize>());
    }
}
