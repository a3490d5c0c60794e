//! Digests: they tell whether two nodes hold the same data and, if not, where they differ.
//!
//! Every entry has a [`Fingerprint`], a hash of its key, version and value. The hash of its key puts it into
//! one of [`BUCKETS`] buckets. The digest of a bucket is the XOR of the fingerprints in it, so a write
//! changes it in O(1), in any order. The XOR of 256 consecutive buckets is the digest of their [`Group`], and
//! the XOR of all buckets is the node's [`Digest`].
//!
//! Two nodes compare their digests, then those of the groups, then those of the buckets in groups that
//! differ. They only look at entries in buckets that differ ([`Summary`](crate::Summary)). So the amount of
//! data they exchange depends on the difference, not on the size of the data. These are the Merkle trees of
//! Dynamo (2007), except that the inner levels are computed from the buckets on request.
//!
//! A partition with very many entries, such as all keys under one tag or the members of a large collection, is compared in
//! [`SLICES`] slices. Their digests are not kept, but computed when its buckets differ.
//!
//! The hash is XXH3, which is stable across nodes and versions of Lally. It protects against accidents, not
//! against somebody who chooses colliding keys.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::layout::PartitionSet;
use crate::record::packed::cell::Cell;
use crate::{Entry, Key, PARTITIONS, Partition, ShareId};

/// The number of buckets: 2^16, by the top bits of the key's hash.
pub const BUCKETS: usize = 1 << 16;

/// The number of buckets in a partition.
pub const PARTITION_BUCKETS: usize = BUCKETS / PARTITIONS;

/// The number of slices of a partition.
pub const SLICES: usize = 1 << 12;

/// The number of groups of buckets.
pub const GROUPS: usize = 256;

/// The number of buckets in a group.
pub const GROUP_BUCKETS: usize = BUCKETS / GROUPS;

const WORDS: usize = BUCKETS / 64;

/// The hash of a key, the same on every node: its [partition](Partition), and then 52 bits of XXH3. It is the order of buckets,
/// of listings and of stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyHash(u64);

impl KeyHash {
    /// The range of all hashes.
    pub const ALL: RangeInclusive<Self> = Self(0)..=Self(u64::MAX);

    /// The hash of this key or part. A part is in the partition of its key. So a large collection is spread over
    /// [`PARTITION_BUCKETS`] buckets.
    pub fn of(key: &Key) -> Self {
        Self::of_bytes(key.as_bytes()).of_part(key.member(), key.share())
    }

    /// The hash of the key with these bytes.
    pub fn of_bytes(key: &[u8]) -> Self {
        Self::within(Partition::of(key), xxh3_64(key))
            .apart(key.starts_with(crate::keys::internal_key::PREFIX))
    }

    /// Moves internal keys into the first bucket and all other keys out of it, so that all nodes can compare the
    /// [internal keys](crate::InternalKey).
    const fn apart(self, is_internal: bool) -> Self {
        match self.bucket() {
            _ if is_internal => Self(self.0 & u64::MAX >> 16),
            Bucket::INTERNAL => Self(self.0 | 1 << 48),
            _ => self,
        }
    }

    /// The hash of a part of the key with this hash.
    pub(crate) fn of_part(self, member: Option<&[u8]>, share: Option<ShareId>) -> Self {
        let mut hash = member.map(|member| xxh3_64_with_seed(member, self.0));
        if let Some(ShareId { node, begun }) = share {
            let id = u128::from(node.as_u64()) << 64 | u128::from(begun.as_nanos());
            hash = Some(xxh3_64_with_seed(&id.to_le_bytes(), hash.unwrap_or(!self.0)));
        }
        hash.map_or(self, |hash| {
            Self::within(self.partition(), hash).apart(self.bucket() == Bucket::INTERNAL)
        })
    }

    /// The hash in this partition whose remaining bits are the highest bits of `rest`.
    pub const fn within(partition: Partition, rest: u64) -> Self {
        Self((partition.0 as u64) << (u64::BITS - Partition::BITS) | rest >> Partition::BITS)
    }

    /// The range of the hashes in a partition.
    pub const fn all_of(partition: Partition) -> RangeInclusive<Self> {
        Self::within(partition, 0)..=Self::within(partition, u64::MAX)
    }

    /// The number of its slice within its partition.
    pub const fn slice(self) -> usize {
        (self.0 << Partition::BITS >> 48) as usize >> (16 - SLICES.ilog2())
    }

    /// The partition of the key.
    pub const fn partition(self) -> Partition {
        Partition((self.0 >> (u64::BITS - Partition::BITS)) as u16)
    }

    /// The hash with this number.
    pub const fn from_u64(hash: u64) -> Self {
        Self(hash)
    }

    /// The number.
    pub const fn as_u64(self) -> u64 {
        self.0
    }

    /// The bucket of the key.
    pub const fn bucket(self) -> Bucket {
        Bucket((self.0 >> 48) as u16)
    }
}

/// A range of key hashes with its own digest: the unit of anti-entropy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bucket(u16);

impl Bucket {
    /// The buckets of a partition.
    pub const fn all_of(partition: Partition) -> RangeInclusive<Self> {
        KeyHash::within(partition, 0).bucket()..=KeyHash::within(partition, u64::MAX).bucket()
    }

    /// The range of the hashes in it.
    pub const fn hashes(self) -> RangeInclusive<KeyHash> {
        let first = (self.0 as u64) << 48;
        KeyHash(first)..=KeyHash(first | u64::MAX >> 16)
    }

    /// The bucket of the internal keys.
    pub const INTERNAL: Self = Self(0);

    /// The last bucket.
    pub const LAST: Self = Self(u16::MAX);

    /// The bucket of this key, the same on every node.
    pub fn of(key: &Key) -> Self {
        KeyHash::of(key).bucket()
    }

    /// The bucket with this number.
    pub const fn new(number: u16) -> Self {
        Self(number)
    }

    /// Its number, from 0 to [`BUCKETS`] - 1.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// [`GROUP_BUCKETS`] consecutive buckets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group(u8);

impl Group {
    /// The group with this number.
    pub const fn new(number: u8) -> Self {
        Self(number)
    }

    /// The number.
    pub const fn number(self) -> u8 {
        self.0
    }

    fn buckets(self) -> std::ops::Range<usize> {
        let first = usize::from(self.0) * GROUP_BUCKETS;
        first..first + GROUP_BUCKETS
    }
}

/// A level of the digests below the root, or a part of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DigestLevel {
    /// The digests of all groups.
    Groups,
    /// The bucket digests of these groups, one group after the other.
    BucketsOf(Vec<Group>),
    /// The digests of the slices of a partition. This costs a hash of each entry in it.
    SlicesOf(Partition),
}

/// The digest of all these buckets together. It takes eight at a time, because unoptimized builds, such as
/// those of the tests, spend much of their time here.
fn combined(buckets: &[u64]) -> u64 {
    let (eights, rest) = buckets.as_chunks();
    let eights =
        eights.iter().fold(0, |all, &[a, b, c, d, e, f, g, h]| all ^ a ^ b ^ c ^ d ^ e ^ f ^ g ^ h);
    rest.iter().fold(eights, |all, bucket| all ^ bucket)
}

impl DigestLevel {
    /// The number of digests.
    pub fn len(&self) -> usize {
        match self {
            Self::Groups => GROUPS,
            Self::BucketsOf(groups) => groups.len() * GROUP_BUCKETS,
            Self::SlicesOf(_) => SLICES,
        }
    }

    /// Whether there are no digests.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The digests of this level, computed from those of all buckets. Empty for slices, which need the entries.
    pub fn of(&self, buckets: &[u64]) -> Vec<u64> {
        let below = |group: Group| buckets.get(group.buckets()).unwrap_or_default();
        match self {
            Self::Groups => (0..=u8::MAX).map(|number| combined(below(Group(number)))).collect(),
            Self::BucketsOf(groups) => groups.iter().flat_map(|g| below(*g)).copied().collect(),
            Self::SlicesOf(_) => Vec::new(),
        }
    }

    /// The groups whose digests differ between two nodes.
    pub fn differing_groups(ours: &[u64], theirs: &[u64]) -> Vec<Group> {
        let differs =
            |number: &u8| ours.get(usize::from(*number)) != theirs.get(usize::from(*number));
        (0..=u8::MAX).filter(differs).map(Group).collect()
    }
}

/// What an entry adds to the digest of its bucket. It is removed again when the entry is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint {
    /// The bucket of the key.
    pub bucket: Bucket,
    /// Combined by XOR into the bucket's digest.
    pub hash: u64,
}

impl Fingerprint {
    /// The fingerprint of an entry. It includes the value: two values may have the same version if a data
    /// directory was copied. They must be found, or they would differ for ever.
    pub fn of(key: &Key, entry: &Entry) -> Self {
        Self::of_hashed(KeyHash::of(key), entry)
    }

    /// The fingerprint of an entry of the key with this hash. It does not change when the value is freed.
    pub fn of_hashed(key: KeyHash, entry: &Entry) -> Self {
        Self { bucket: key.bucket(), hash: Cell::of(entry, None).fingerprint(key) }
    }
}

/// The XOR of all fingerprints. Equal on nodes that hold the same entries. Displayed as 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Digest(u64);

impl Digest {
    /// The digest with this number.
    pub const fn from_u64(digest: u64) -> Self {
        Self(digest)
    }

    /// The number.
    pub const fn as_u64(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A set of buckets, as a bitmap of 8 KiB. Of some partitions, it may have only some slices.
#[derive(Clone, PartialEq, Eq)]
pub struct BucketSet {
    buckets: Box<[u64]>,
    /// The partitions of which only some slices are in the set.
    slices: BTreeMap<Partition, SliceSet>,
}

/// Bit `i % 8` of byte `i / 8` is slice `i`.
type SliceSet = [u8; SLICES / 8];

impl BucketSet {
    /// The length of the bitmap in bytes.
    pub const BYTES: usize = WORDS * 8;

    /// No bucket.
    pub fn none() -> Self {
        Self { buckets: vec![0; WORDS].into(), slices: BTreeMap::new() }
    }

    /// Every bucket.
    pub fn all() -> Self {
        Self { buckets: vec![u64::MAX; WORDS].into(), slices: BTreeMap::new() }
    }

    /// The buckets with the keys of clients in these partitions.
    pub fn of(partitions: &PartitionSet) -> Self {
        let mut set = Self::none();
        for first in partitions.iter().map(|it| it.index() * PARTITION_BUCKETS) {
            if let Some(word) = set.buckets.get_mut(first / 64) {
                *word |= ((1 << PARTITION_BUCKETS) - 1 - u64::from(first == 0)) << (first % 64);
            }
        }
        set
    }

    /// Whether any bucket of a group is in the set.
    pub fn has_any_of(&self, group: Group) -> bool {
        let first = u16::from(group.0) << 8;
        self.has_any(&(Bucket(first)..=Bucket(first | 0xff)))
    }

    /// The buckets of these groups whose digests differ. Both lists have the digests of these groups, one after the other.
    pub fn differing(groups: &[Group], ours: &[u64], theirs: &[u64]) -> Self {
        let mut set = Self::none();
        let both = ours.chunks(GROUP_BUCKETS).zip(theirs.chunks(GROUP_BUCKETS));
        for (group, (ours, theirs)) in
            groups.iter().zip(both).filter(|(_, (ours, theirs))| ours != theirs)
        {
            for (bucket, (ours, theirs)) in group.buckets().zip(ours.iter().zip(theirs)) {
                if ours != theirs
                    && let Ok(number) = u16::try_from(bucket)
                {
                    set.insert(Bucket(number));
                }
            }
        }
        set
    }

    /// Adds a bucket.
    pub fn insert(&mut self, bucket: Bucket) {
        if let Some(word) = self.buckets.get_mut(bucket.index() / 64) {
            *word |= 1 << (bucket.index() % 64);
        }
    }

    /// Keeps only the slices of a partition whose digests differ between two nodes.
    pub fn keep_differing_slices(&mut self, partition: Partition, ours: &[u64], theirs: &[u64]) {
        let differs = |slice: usize| u8::from(ours.get(slice) != theirs.get(slice));
        let slices =
            std::array::from_fn(|byte| (0..8).map(|bit| differs(8 * byte + bit) << bit).sum());
        self.slices.insert(partition, slices);
    }

    /// The buckets in both sets, with the slices of this one.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let buckets = self.buckets.iter().zip(other.buckets.iter()).map(|(a, b)| a & b).collect();
        Self { buckets, slices: self.slices.clone() }
    }

    /// The buckets that are in this set and not in the other.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        let buckets = self.buckets.iter().zip(other.buckets.iter()).map(|(a, b)| a & !b).collect();
        Self { buckets, slices: self.slices.clone() }
    }

    /// Whether the bucket is in the set.
    pub fn contains(&self, bucket: Bucket) -> bool {
        self.buckets.get(bucket.index() / 64).is_some_and(|w| w & (1 << (bucket.index() % 64)) != 0)
    }

    /// Whether the key or part with this hash is in the set.
    pub fn includes(&self, hash: KeyHash) -> bool {
        let has_slice = |slices: &SliceSet| {
            slices.get(hash.slice() / 8).is_some_and(|byte| byte & 1 << (hash.slice() % 8) != 0)
        };
        self.contains(hash.bucket()) && self.slices.get(&hash.partition()).is_none_or(has_slice)
    }

    /// The partitions with buckets in the set, in order.
    pub fn each_partition(&self) -> impl Iterator<Item = Partition> {
        const IN_WORD: u32 = u64::BITS >> (u16::BITS - Partition::BITS);
        let words = (0..).zip(&self.buckets).filter(|(_, word)| **word != 0);
        let near = words.flat_map(|(place, _)| place * IN_WORD..(place + 1) * IN_WORD);
        near.filter_map(Partition::new).filter(|it| self.has_any(&Bucket::all_of(*it)))
    }

    /// The partitions with buckets in the set, as sorted ranges of hashes. Adjacent partitions share a range.
    pub fn partitions(&self) -> Vec<RangeInclusive<KeyHash>> {
        let mut ranges: Vec<RangeInclusive<KeyHash>> = Vec::new();
        for partition in self.each_partition() {
            let (first, last) = KeyHash::all_of(partition).into_inner();
            let before = ranges.pop_if(|before| before.end().0 + 1 == first.0);
            ranges.push(before.map_or(first, |before| *before.start())..=last);
        }
        ranges
    }

    /// The buckets in the set, in order.
    pub fn iter(&self) -> impl Iterator<Item = Bucket> {
        let near =
            self.each_partition().map(Bucket::all_of).flat_map(|it| it.start().0..=it.end().0);
        near.map(Bucket).filter(|bucket| self.contains(*bucket))
    }

    /// Whether any of these consecutive buckets is in the set.
    pub fn has_any(&self, range: &RangeInclusive<Bucket>) -> bool {
        let (first, last) = (range.start().index(), range.end().index());
        (first / 64..=last / 64).any(|word| {
            let low = first.saturating_sub(word * 64);
            let high = last.min(word * 64 + 63) - word * 64;
            let mask = (u64::MAX >> (63 - high)) & (u64::MAX << low);
            self.buckets.get(word).is_some_and(|buckets| buckets & mask != 0)
        })
    }

    /// The number of buckets in the set.
    pub fn len(&self) -> usize {
        self.buckets.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether the set has no bucket.
    pub fn is_empty(&self) -> bool {
        self.buckets.iter().all(|word| *word == 0)
    }

    /// The bitmap, [`BYTES`](Self::BYTES) long: bit `i % 8` of byte `i / 8` is bucket `i`. For each partition of which it has
    /// only some slices, the number follows in 2 bytes, big-endian, and a bitmap of the slices.
    pub fn to_bytes(&self) -> Vec<u8> {
        let slices = self
            .slices
            .iter()
            .flat_map(|(partition, slices)| partition.0.to_be_bytes().into_iter().chain(*slices));
        self.buckets.iter().flat_map(|word| word.to_le_bytes()).chain(slices).collect()
    }

    /// Decodes a set. `None` if the bytes are invalid.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (buckets, slices) = bytes.split_at_checked(Self::BYTES)?;
        let (slices, []) = slices.as_chunks::<{ 2 + SLICES / 8 }>() else { return None };
        let slices = slices.iter().map(|[high, low, slices @ ..]| {
            Some((Partition::new(u16::from_be_bytes([*high, *low]).into())?, *slices))
        });
        let words = buckets.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
        Some(Self { buckets: words.collect(), slices: slices.collect::<Option<_>>()? })
    }
}

impl Default for BucketSet {
    fn default() -> Self {
        Self::none()
    }
}

impl FromIterator<Bucket> for BucketSet {
    fn from_iter<I: IntoIterator<Item = Bucket>>(buckets: I) -> Self {
        let mut set = Self::none();
        for bucket in buckets {
            set.insert(bucket);
        }
        set
    }
}

impl fmt::Debug for BucketSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BucketSet({} of {BUCKETS})", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeId, Timestamp, Value, Version};
    use proptest::prelude::*;

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    fn at(t: u64, n: u64) -> Version {
        Version::new(Timestamp::from_nanos(t), NodeId::new(n))
    }

    fn expiring(until: u64) -> Value {
        Value::new("v").expiring(Timestamp::from_nanos(until))
    }

    #[test]
    fn the_fingerprint_stays_when_the_value_is_freed() {
        for value in [Value::new("v"), Value::binary(b""), expiring(1)] {
            let print = |value| Fingerprint::of(&key("a"), &Entry::live(at(1, 1), value));
            assert_eq!(print(value.clone()), print(value.freed()));
        }
    }

    #[test]
    fn the_fingerprint_changes_with_key_time_node_value_and_removal() {
        let base = Fingerprint::of(&key("a"), &Entry::live(at(1, 1), Value::new("v")));
        let others = [
            Fingerprint::of(&key("b"), &Entry::live(at(1, 1), Value::new("v"))),
            Fingerprint::of(&key("a"), &Entry::live(at(2, 1), Value::new("v"))),
            Fingerprint::of(&key("a"), &Entry::live(at(1, 2), Value::new("v"))),
            Fingerprint::of(&key("a"), &Entry::live(at(1, 1), Value::new("w"))),
            Fingerprint::of(&key("a"), &Entry::live(at(1, 1), Value::new(""))),
            Fingerprint::of(&key("a"), &Entry::tombstone(at(1, 1))),
            Fingerprint::of(&key("a"), &Entry::live(at(1, 1), Value::binary(b"v"))),
            Fingerprint::of(&key("a"), &Entry::live(at(1, 1), expiring(1))),
            Fingerprint::of(&key("a"), &Entry::live(at(1, 1), expiring(2))),
            Fingerprint::of(&key("a"), &Entry::live(at(1, 1), Value::new("v").lost())),
            Fingerprint::of(&key("a"), &Entry::expiry(at(1, 1), None)),
        ];
        assert!(others.iter().all(|other| other.hash != base.hash));
        let distinct: std::collections::BTreeSet<_> =
            others.iter().map(|other| other.hash).collect();
        assert_eq!(distinct.len(), others.len());
    }

    #[test]
    fn fingerprints_are_the_same_on_every_node_and_in_every_release() {
        let print = Fingerprint::of(&key("key-1"), &Entry::live(at(1, 2), Value::new("v")));
        assert_eq!(print.bucket, Bucket::of(&key("key-1")));
        assert_eq!((print.bucket.index(), print.hash), GOLDEN);
    }

    /// If this changes, clusters with mixed versions break: their nodes would exchange entries for ever.
    const GOLDEN: (usize, u64) = (914, 13_513_164_719_876_429_005);

    #[test]
    fn keys_spread_evenly_over_the_buckets() {
        let mut counts = vec![0u32; 16];
        for i in 0..16_000 {
            counts[Bucket::of(&key(&format!("key-{i}"))).index() * 16 / BUCKETS] += 1;
        }
        assert!(counts.iter().all(|c| (800..1_200).contains(c)), "{counts:?}");
    }

    #[test]
    fn comparison_finds_exactly_the_differing_buckets() {
        let mut ours = vec![0; BUCKETS];
        let mut theirs = ours.clone();
        ours[7] = 1;
        ours[65_535] = 2;
        theirs[40_000] = 3;
        let level = DigestLevel::Groups;
        let groups = DigestLevel::differing_groups(&level.of(&ours), &level.of(&theirs));
        assert_eq!(groups, [Group::new(0), Group::new(156), Group::new(255)]);
        let level = DigestLevel::BucketsOf(groups.clone());
        assert_eq!(level.of(&theirs).len(), level.len());
        let set = BucketSet::differing(&groups, &level.of(&ours), &level.of(&theirs));
        assert_eq!(set.len(), 3);
        assert!([7, 40_000, 65_535].iter().all(|number| set.contains(Bucket::new(*number))));
    }

    #[test]
    fn equal_group_digests_match_and_missing_ones_differ() {
        let level = DigestLevel::Groups.of(&vec![9; BUCKETS]);
        assert!(DigestLevel::differing_groups(&level, &level).is_empty());
        assert_eq!(DigestLevel::differing_groups(&level, &[]).len(), GROUPS);
        assert!(DigestLevel::BucketsOf(Vec::new()).is_empty());
    }

    #[test]
    fn group_digests_xor_to_node_digest() {
        let buckets: Vec<u64> = (0..BUCKETS as u64).map(|n| n * n + 1).collect();
        let fold = |level: &[u64]| level.iter().fold(0, |all, digest| all ^ digest);
        assert_eq!(fold(&DigestLevel::Groups.of(&buckets)), fold(&buckets));
    }

    #[test]
    fn full_and_empty_bucket_sets_have_right_size() {
        assert_eq!(BucketSet::all().len(), BUCKETS);
        assert!(BucketSet::none().is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn bucket_set_round_trips(buckets in proptest::collection::vec(any::<u16>(), 0..50)) {
            let mut set = BucketSet::none();
            for b in &buckets {
                set.insert(Bucket::new(*b));
            }
            prop_assert_eq!(BucketSet::from_bytes(&set.to_bytes()), Some(set.clone()));
            prop_assert!(buckets.iter().all(|b| set.contains(Bucket::new(*b))));
            let rest = BucketSet::all().difference(&set);
            prop_assert_eq!(rest.len() + set.len(), BUCKETS);
            prop_assert!(rest.intersection(&set).is_empty());
            for (first, last) in buckets.iter().zip(buckets.iter().skip(1)).filter(|(a, b)| a <= b) {
                let range = Bucket::new(*first)..=Bucket::new(*last);
                prop_assert!(set.has_any(&range));
                prop_assert_eq!(rest.has_any(&range), (*first..=*last).any(|b| rest.contains(Bucket::new(b))));
            }
        }
    }
}
