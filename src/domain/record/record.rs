//! `Record`: all that a node holds of one key, and what readers find in it.
//!
//! A small record is *packed* into one allocation: a byte that says which sections there are, the key with its length, and the
//! sections. These are the own entry, the expiry, and one [block](Block) for each tier of the parts. Each but the last has its
//! length before it. A larger record keeps the same things in a [`State`], where a change does not copy the rest.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};

use triomphe::{Arc, ThinArc};

use crate::policy::memory::{QUEUED_BYTES, record_bytes, shared_bytes};
use crate::record::packed::stats::RecordMemory;
use crate::types::bitmap::Bitmap;
use crate::types::collection::key_type_of;
use crate::types::hash::Hash;
use crate::types::pages::Pages;
use crate::types::{counter, pages, string};
use crate::{
    Collection, Editor, Effect, Entry, Found, Incarnation, Key, KeyHash, KeyState, KeyType,
    KeyedEntry, NodeId, Part, RangeTombstone, ReadTarget, ShareId, StoreStats, Timestamp, Usage,
    Value, ValueKind, Version,
};

use super::expiry::KEPT_NS;
use super::field_expiry::FieldExpiry;
use super::merge::Forgettable;
use super::packed::block::{Block, Item, MAX_BYTES, Name};
use super::packed::cell::{Cell, Unpacked};
use super::packed::parts::{Ledger, Parts, Tier};
use super::packed::shared_bytes::joined;
use super::packed::tree::{Tree, checksum};
use super::packed::varint;
use super::packed::varint::Reader;

/// A record is packed if its key and own value together are at most this long, and its parts fit into
/// [`MAX_BYTES`].
const MAX_PACKED_BYTES: usize = 2_048;

/// A page of members ends when it has this length.
const MAX_PAGE_BYTES: usize = 512 * 1_024;

/// The sections of a packed record, by their bits in its first byte. Those of the tiers follow.
const OWN: usize = 0;
const EXPIRY: usize = 1;
const TIERS: usize = 2;

/// The last bit: [`State::has_expired`].
const HAS_EXPIRED: u8 = 0x80;

/// All that a node holds of one key. A clone is a snapshot, and costs O(1).
#[derive(Clone)]
pub struct Record(ThinArc<Head, u8>);

/// The first two fields are the [`Usage`]. They are in each variant, because only so all of this fits into 16 bytes.
enum Head {
    /// A packed record. The node is that of the base version of the own entry and the expiry entry.
    Packed(AtomicU32, AtomicU8, NodeId),
    /// A large record. The state is only missing during an edit.
    Large(AtomicU32, AtomicU8, Option<Box<State>>),
}

impl Head {
    const fn packed(node: NodeId) -> Self {
        Self::Packed(AtomicU32::new(0), AtomicU8::new(0), node)
    }

    const fn large(state: Option<Box<State>>) -> Self {
        Self::Large(AtomicU32::new(0), AtomicU8::new(0), state)
    }
}

/// A record that is not packed.
#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) own: Option<Entry>,
    /// The expiry entry, if it is newer than the own entry.
    pub(crate) expiry: Option<Entry>,
    /// The cached fingerprint of the own entry, so that a long value is not hashed again when it is replaced.
    pub(crate) own_fingerprint: Option<u64>,
    /// Whether this node has seen the key expire. It is not replicated, and only concerns counts and tiers.
    pub(crate) has_expired: bool,
    pub(crate) parts: Option<Box<Parts>>,
}

impl Record {
    /// An empty record for the key with these bytes.
    pub fn new(key: &[u8]) -> Self {
        Self::holding(key, Head::packed(NodeId::new(0)))
    }

    fn holding(key: &[u8], head: Head) -> Self {
        if let Ok(len @ ..0x80) = u8::try_from(key.len()) {
            return Self(joined(head, &[&[0, len], key]));
        }
        let mut bytes = vec![0];
        varint::push_bytes(&mut bytes, key);
        Self(ThinArc::from_header_and_slice(head, &bytes))
    }

    /// The bytes of its key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        Reader(self.0.slice.get(1..).unwrap_or_default()).bytes()
    }

    /// Whether it holds no entry.
    pub fn is_empty(&self) -> bool {
        self.state().is_none() && self.flags() & !HAS_EXPIRED == 0
    }

    /// Whether one is a clone of the other, and neither was changed since.
    pub fn is_same(&self, other: &Self) -> bool {
        self.0.ptr() == other.0.ptr()
    }

    /// Whether it holds members or shares, with or without a value.
    pub fn has_parts(&self) -> bool {
        Tier::ALL.into_iter().any(|tier| !self.tier_is_empty(tier))
    }

    #[inline]
    fn state(&self) -> Option<&State> {
        if let Head::Large(.., state) = &self.0.header.header { state.as_deref() } else { None }
    }

    /// When it was last read or written on this node, and how often. Clones share this until one of them is changed.
    #[inline]
    pub fn usage(&self) -> Usage {
        let (Head::Packed(tick, uses, _) | Head::Large(tick, uses, _)) = &self.0.header.header;
        Usage { tick: tick.load(Ordering::Relaxed), uses: uses.load(Ordering::Relaxed) }
    }

    /// Records that a client has read the key.
    #[inline]
    pub fn note_use(&self, now: Timestamp) {
        self.set_usage(self.usage().after_use(now));
    }

    #[inline]
    fn set_usage(&self, usage: Usage) {
        let (Head::Packed(tick, uses, _) | Head::Large(tick, uses, _)) = &self.0.header.header;
        tick.store(usage.tick, Ordering::Relaxed);
        uses.store(usage.uses, Ordering::Relaxed);
    }

    #[inline]
    fn flags(&self) -> u8 {
        self.0.slice.first().copied().unwrap_or_default()
    }

    /// A section of a packed record, if it is present.
    #[inline]
    fn section(&self, number: usize) -> Option<&[u8]> {
        let present = self.flags() & !HAS_EXPIRED;
        if present & 1 << number == 0 {
            return None;
        }
        let mut reader = Reader(self.0.slice.get(1..)?);
        // The key, and the sections before.
        for _ in 0..=(present & ((1 << number) - 1)).count_ones() {
            reader.bytes();
        }
        Some(if present >> number == 1 { reader.rest() } else { reader.bytes() })
    }

    #[inline]
    fn head_cell(&self, number: usize) -> Option<Cell<'_>> {
        let Head::Packed(.., node) = self.0.header.header else {
            let state = self.state()?;
            let entry = if number == OWN { &state.own } else { &state.expiry };
            return entry.as_ref().map(|entry| Cell::of(entry, None));
        };
        let mut reader = Reader(self.section(number)?);
        let base = Version::new(Timestamp::from_nanos(reader.word()), node);
        Some(Cell::read(&mut reader, base).1)
    }

    fn head_entry(&self, number: usize) -> Option<Entry> {
        match self.state() {
            Some(state) if number == OWN => state.own.clone(),
            Some(state) => state.expiry.clone(),
            None => self.head_cell(number).map(Cell::to_entry),
        }
    }

    /// The parts in one tier, if there are any. A packed record has to unpack them.
    fn tier(&self, tier: Tier) -> Option<Cow<'_, Tree>> {
        match self.state() {
            Some(state) => {
                Some(Cow::Borrowed(&state.parts.as_ref()?[tier])).filter(|it| !it.is_empty())
            }
            None => Some(Cow::Owned(Tree::of_block(self.section(TIERS + tier as usize)?))),
        }
    }

    fn parts(&self) -> Option<Cow<'_, Parts>> {
        match self.state() {
            Some(state) => state.parts.as_deref().map(Cow::Borrowed),
            None => self.unpack_parts().map(|parts| Cow::Owned(*parts)),
        }
    }

    fn unpack_parts(&self) -> Option<Box<Parts>> {
        let mut parts: Option<Box<Parts>> = None;
        for tier in Tier::ALL {
            if let Some(bytes) = self.section(TIERS + tier as usize) {
                parts.get_or_insert_default()[tier] = Tree::of_block(bytes);
            }
        }
        parts
    }

    /// The cells with this name in a tier.
    fn item(&self, tier: Tier, name: Name<'_>) -> Option<Item<'_>> {
        match self.state() {
            Some(state) => state.parts.as_ref()?[tier].get(name),
            None => Block::new(self.section(TIERS + tier as usize)?).get(name),
        }
    }

    /// Changes the record. `key` is the hash of its key. Returns the result of `change`, and the effect of the edit.
    pub fn edit<T>(
        &mut self,
        key: KeyHash,
        change: impl FnOnce(&mut Editor<'_>) -> T,
    ) -> (T, Effect) {
        let mut effect = Effect::default();
        let (memory, usage) = (self.memory(), self.usage());
        let mut boxed = self.take_state();
        let mut state = match &mut boxed {
            Some(state) => std::mem::take(&mut **state),
            None => self.unpack(),
        };
        let key_bytes = self.key().len();
        effect.before = state.stats(key_bytes).with_memory(memory);
        let due_before = state.due();
        let will_expire = |state: &State, counts: StoreStats| {
            let may = counts.expiring > 0 && counts.keys > 0 && !state.has_expired;
            i64::from(may && state.incarnation().until.is_some())
        };
        effect.expiring_keys = -will_expire(&state, effect.before);
        let mut editor = Editor {
            key,
            state: &mut state,
            ledger: &mut effect.ledger,
            is_changed: false,
            written: None,
        };
        let result = change(&mut editor);
        let Editor { is_changed, written, .. } = editor;
        state.parts.take_if(|parts| parts.is_empty());
        effect.due = state.due().filter(|due| due_before.is_none_or(|before| *due < before));
        effect.after = state.stats(key_bytes);
        effect.expiring_keys += will_expire(&state, effect.after);
        match (state.fits(key_bytes, boxed.is_some()), boxed) {
            (_, None) if !is_changed => {}
            (true, _) => *self = state.pack(self.key()),
            (false, boxed) => {
                state.parts.iter_mut().for_each(|parts| parts.index(key));
                self.put_state(state, boxed);
            }
        }
        self.set_usage(written.map_or(usage, |at| usage.after_use(at)));
        effect.after = effect.after.with_memory(self.memory());
        (result, effect)
    }

    /// Takes the state out of a record that is not packed. Afterwards, no clone shares this record.
    fn take_state(&mut self) -> Option<Box<State>> {
        self.state()?;
        let taken = self.0.with_arc_mut(|it| match Arc::get_mut(it)?.header_mut() {
            Head::Large(.., state) => state.take(),
            Head::Packed(..) => None,
        });
        taken.or_else(|| {
            let copy = self.state().cloned().map(Box::new);
            *self = Self::new(self.key());
            copy
        })
    }

    /// Stores the state in the record. `boxed` is what [`take_state`](Self::take_state) has returned.
    fn put_state(&mut self, state: State, boxed: Option<Box<State>>) {
        let Some(mut boxed) = boxed else {
            *self = Self::holding(self.key(), Head::large(Some(Box::new(state))));
            return;
        };
        *boxed = state;
        self.0.with_arc_mut(|it| {
            Arc::get_mut(it).map(|it| *it.header_mut() = Head::large(Some(boxed)))
        });
    }

    /// The memory that it takes in a store, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        let own = record_bytes(self.0.slice.len());
        let Some(state) = self.state() else { return if self.is_empty() { 0 } else { own as u64 } };
        let values = state.own.iter().chain(&state.expiry).filter_map(Entry::value);
        let values: usize = values.map(|value| shared_bytes(value.held_bytes())).sum();
        (own + size_of::<State>() + values) as u64
            + state.parts.as_ref().map_or(0, |it| it.memory_bytes())
    }

    fn memory(&self) -> RecordMemory {
        let parts = self.state().and_then(|state| state.parts.as_deref());
        RecordMemory {
            bytes: self.memory_bytes(),
            garbage_bytes: parts.map_or(0, Parts::dead_index_bytes),
        }
    }

    /// What the record contributes to the statistics of the store.
    pub fn stats(&self) -> StoreStats {
        self.unpacked().stats(self.key().len()).with_memory(self.memory())
    }

    /// When it has to be [ended](crate::KeyChange::End) or [freed](crate::KeyChange::Free) next.
    pub fn due(&self) -> Option<Timestamp> {
        self.unpacked().due()
    }

    fn unpacked(&self) -> Cow<'_, State> {
        self.state().map_or_else(|| Cow::Owned(self.unpack()), Cow::Borrowed)
    }

    fn unpack(&self) -> State {
        State {
            own: self.head_entry(OWN),
            expiry: self.head_entry(EXPIRY),
            own_fingerprint: None,
            has_expired: self.flags() & HAS_EXPIRED != 0,
            parts: self.unpack_parts(),
        }
    }

    /// Whether it may hold something that can be [forgotten](Editor::forget) at this GC watermark.
    pub fn may_forget(&self, gc_watermark: Timestamp) -> bool {
        let (own, expiry) = (self.head_cell(OWN), self.head_cell(EXPIRY));
        let incarnation = Incarnation::of_cells(own.as_ref(), expiry.as_ref());
        let forgettable = Forgettable::at(gc_watermark, incarnation, expiry.map(|it| it.version));
        let may_go = |tier: &Tier| {
            (*tier == Tier::Removed || incarnation != Incarnation::default())
                && self.tier(*tier).is_some_and(|tree| forgettable.may_include(*tier, tree.times()))
        };
        forgettable.includes_head(own.as_ref()) != (false, false)
            || Tier::ALL.iter().any(may_go)
            || (self.has_field_expiries()
                && self
                    .parts()
                    .is_some_and(|it| !it.forgettable_fields(gc_watermark, 1).is_empty()))
    }

    /// Whether it holds the expiry of any field.
    pub fn has_field_expiries(&self) -> bool {
        Tier::ALL.into_iter().any(|tier| match self.state() {
            Some(state) => {
                state.parts.as_ref().is_some_and(|it| it[tier].totals().expiry_entries > 0)
            }
            None => self.section(TIERS + tier as usize).is_some_and(|bytes| {
                Block::new(bytes).items().any(|it| it.incarnation().is_some())
            }),
        })
    }

    /// When the first field of a hash expires. Costs a scan of the fields, if any has an expiry.
    pub fn first_field_expiry(&self, now: Timestamp) -> Option<Timestamp> {
        let fields = self.has_field_expiries().then(|| self.collection(KeyType::Hash, now))??;
        fields.elements().filter_map(|field| field.expires()).min()
    }

    /// The current incarnation of the key: when it began and when it expires.
    #[inline]
    pub fn incarnation(&self) -> Incarnation {
        Incarnation::of_cells(self.head_cell(OWN).as_ref(), self.head_cell(EXPIRY).as_ref())
    }

    /// The incarnation of the key, and its own entry if that has a live value at `now`.
    #[inline]
    fn live_own(&self, now: Timestamp) -> (Incarnation, Option<Cell<'_>>) {
        let own = self.head_cell(OWN);
        let incarnation = Incarnation::of_cells(own.as_ref(), self.head_cell(EXPIRY).as_ref());
        (
            incarnation,
            own.filter(|own| {
                own.has_value() && incarnation.includes_own(own.version.timestamp, || now)
            }),
        )
    }

    /// The cells with this name that have a value now, and the expiry of the field. The entry of the member comes
    /// first, if there is one.
    fn live_cells(
        &self,
        name: Name<'_>,
        now: Timestamp,
    ) -> (impl Iterator<Item = Cell<'_>>, Option<FieldExpiry>) {
        let (incarnation, own) = self.live_own(now);
        let start = incarnation.start(now);
        let has_later = |state: &State| {
            state.parts.as_ref().is_some_and(|it| it[Tier::Ended].times().newest >= start)
        };
        let ended =
            self.state().is_none_or(has_later).then(|| self.item(Tier::Ended, name)).flatten();
        let item = self.item(Tier::Live, name);
        let field = item.iter().chain(&ended).find_map(Item::incarnation);
        let start = field.map_or(start, |field| start.max(field.start(now)));
        // The entry of a member covers older shares. So if any of its cells has ended, that is the first one.
        let cells = ended.into_iter().chain(item).flat_map(|item| item.cells());
        let cells = cells.filter(move |cell| cell.counts_from(start));
        (own.filter(|_| name.is_none()).into_iter().chain(cells), field)
    }

    /// The entry and the shares of the key, or of a member, that are live at `now`.
    pub(crate) fn live_value(
        &self,
        member: Name<'_>,
        now: Timestamp,
    ) -> impl Iterator<Item = Cell<'_>> {
        self.live_cells(member, now).0
    }

    /// The bytes of the key's value, if it has one now. A counter has its number as text.
    #[inline]
    pub fn value(&self, now: Timestamp) -> Option<Cow<'_, [u8]>> {
        if let (_, Some(Cell { bytes: Unpacked::Held(bytes), .. })) = self.live_own(now)
            && self.tier_is_empty(Tier::Live)
            && self.tier_is_empty(Tier::Ended)
        {
            return Some(bytes.into());
        }
        if !self.has_pages(now) {
            return self.base_value(now);
        }
        let string = Bitmap::of(self, now);
        Some(string.bytes(0..string.len()).into_owned().into())
    }

    /// The bytes of the key's value at `now`, without its pages laid over it.
    pub(crate) fn base_value(&self, now: Timestamp) -> Option<Cow<'_, [u8]>> {
        let mut cells = self.live_value(None, now);
        Some(counter::value(&cells.next()?, cells))
    }

    /// Whether it is a string with live pages: a bitmap or a `HyperLogLog`.
    #[inline]
    pub fn has_pages(&self, now: Timestamp) -> bool {
        self.holds_pages() && self.pages(now).iter().any(Option::is_some)
    }

    /// The live pages of bits, and those of registers.
    pub(crate) fn pages(&self, now: Timestamp) -> [Option<Pages>; 2] {
        let live = self.holds_pages().then(|| self.live_parts(self.incarnation(), now));
        [ValueKind::Bits, ValueKind::Registers].map(|kind| Pages::of(&live.as_ref()?.members, kind))
    }

    /// Whether there are pages with a value, live or not.
    #[inline]
    fn holds_pages(&self) -> bool {
        [Tier::Live, Tier::Ended]
            .into_iter()
            .any(|tier| self.first_page(tier).is_some_and(|it| it.first().1.kind().is_page()))
    }

    /// The first member in a tier that is named like a page.
    #[inline]
    fn first_page(&self, tier: Tier) -> Option<Item<'_>> {
        let first = if let Some(state) = self.state() {
            let tree = &state.parts.as_ref()?[tier];
            tree.items(tree.rank(Some(pages::PREFIX))..usize::MAX).next()
        } else {
            let block = Block::new(self.section(TIERS + tier as usize)?);
            let (Ok(index) | Err(index)) = block.search(Some(pages::PREFIX));
            (index < block.len()).then(|| block.item(index))
        };
        first.filter(|item| item.name().is_some_and(|name| name.starts_with(pages::PREFIX)))
    }

    #[inline]
    fn tier_is_empty(&self, tier: Tier) -> bool {
        match self.state() {
            Some(state) => state.parts.as_ref().is_none_or(|parts| parts[tier].is_empty()),
            None => self.flags() & 1 << (TIERS + tier as usize) == 0,
        }
    }

    /// What a reader of the key, or of this member, finds now.
    pub fn found(&self, member: Option<&[u8]>, now: Timestamp) -> Option<Found> {
        let (mut cells, field) = self.live_cells(member, now);
        if member.is_none() && self.has_pages(now) {
            let pages = self.pages(now).into_iter().filter_map(|pages| pages?.newest());
            let timestamp = cells.map(|cell| cell.version.timestamp).chain(pages).max()?;
            return Some(Found {
                value: string::value(&self.value(now)?, None),
                timestamp,
                expires: None,
            });
        }
        let first = cells.next().filter(|first| !first.kind().is_page())?;
        let expires =
            field.and_then(|it| self.live_value(member, now).find_map(|cell| it.expires(&cell)));
        // A long value is not copied.
        let held = self.state().and_then(|state| state.own.as_ref()).filter(|_| member.is_none());
        let held = held.filter(|own| own.version == first.version);
        Some(Found { expires, ..counter::found(&first, cells, held) })
    }

    /// The type of the key. `None` if it does not exist at `now`.
    pub fn key_type(&self, now: Timestamp) -> Option<KeyType> {
        let (incarnation, own) = self.live_own(now);
        if own.is_some() {
            return Some(KeyType::String);
        }
        let of_all =
            || Some(self.live_parts(incarnation, now)).filter(|it| it.len_at(now) > 0)?.key_type();
        if !self.tier_is_empty(Tier::Ended) {
            return of_all();
        }
        let first = match self.state() {
            Some(state) => state.parts.as_ref()?[Tier::Live].items(0..1).next(),
            None => self.section(TIERS).map(|bytes| Block::new(bytes).item(0)),
        };
        let (name, cell, _) = first?.first();
        if cell.counts_from(
            incarnation.start(now).max(first?.incarnation().unwrap_or_default().start(now)),
        ) {
            return Some(key_type_of(name, &cell));
        }
        of_all()
    }

    /// The parts that are live at `now`, including fields that have expired but are not hidden yet.
    fn live_parts(&self, incarnation: Incarnation, now: Timestamp) -> Collection {
        let start = incarnation.start(now);
        let tree = self.tier(Tier::Live).filter(|live| live.times().newest >= start);
        let is_in_order = tree.as_ref().is_none_or(|live| live.times().oldest >= start)
            && self.tier(Tier::Ended).is_none_or(|ended| ended.times().newest < start);
        if is_in_order {
            let indexes = self.state().and_then(|state| state.parts.as_ref()?.indexes.as_deref());
            return tree
                .map(|live| Collection::new(live.into_owned(), indexes))
                .unwrap_or_default();
        }
        // Clocks disagree about whether the key has expired. That lasts for at most `max_clock_drift`.
        let mut parts = self.parts().unwrap_or_default().into_owned();
        parts.live_from(start, &mut Ledger::default());
        if parts[Tier::Live].as_block().is_none() {
            parts.index(KeyHash::of_bytes(self.key()));
        }
        Collection::new(std::mem::take(&mut parts[Tier::Live]), parts.indexes.as_deref())
    }

    /// The number of members that are live at `now`.
    pub fn count(&self, now: Timestamp) -> usize {
        self.live_parts(self.incarnation(), now).len_at(now)
    }

    /// The members that are live at `now`. Empty if the key does not exist, `None` if it has another type.
    pub fn collection(&self, wanted: KeyType, now: Timestamp) -> Option<Collection> {
        let (incarnation, own) = self.live_own(now);
        let mut members = own.is_none().then(|| self.live_parts(incarnation, now))?;
        members.drop_expired(now);
        members.key_type().is_none_or(|found| found == wanted).then_some(members)
    }

    /// The key as a hash, for reading single fields. Empty if the key does not exist, `None` if it has another type.
    pub fn hash(&self, now: Timestamp) -> Option<Hash> {
        let (incarnation, own) = self.live_own(now);
        let fields = own.is_none().then(|| self.live_parts(incarnation, now))?;
        let is_hash = fields.key_type().is_none_or(|found| found == KeyType::Hash);
        is_hash.then(|| Hash { len: fields.len_at(now), fields, now })
    }

    /// The expiry entry that makes a field expire at `until`, or never, if it is written now.
    pub fn field_expiry(
        &self,
        name: &[u8],
        until: Option<Timestamp>,
        now: Timestamp,
        gc_watermark: Timestamp,
    ) -> Value {
        let oldest = self.live_value(Some(name), now).map(|it| it.effective_time()).min();
        self.expiry_of_field(name).unwrap_or_default().next(
            until,
            oldest.unwrap_or(now),
            now,
            gc_watermark,
        )
    }

    /// Whether the record holds an expiry entry for this field, expired or not.
    pub fn has_field_expiry(&self, name: &[u8]) -> bool {
        self.expiry_of_field(name).is_some()
    }

    fn expiry_of_field(&self, name: &[u8]) -> Option<FieldExpiry> {
        Tier::ALL.into_iter().find_map(|tier| self.item(tier, Some(name))?.incarnation())
    }

    /// When the key expires. `None` if it does not exist at `now` or has no expiry.
    pub fn expires(&self, now: Timestamp) -> Option<Timestamp> {
        // The expiry of a collection stays when its last member is removed.
        self.incarnation().until.filter(|until| *until > now && self.key_type(now).is_some())
    }

    /// The expiry entry that makes the key expire at `until`, or never, if it is written now.
    ///
    /// An earlier incarnation may have been dropped at the GC watermark. But it can still be in a log, which would
    /// restore it at the next start. It ended before the oldest live part, and before the GC watermark. So the expiry
    /// entry records that.
    pub fn expiry(
        &self,
        until: Option<Timestamp>,
        now: Timestamp,
        gc_watermark: Timestamp,
    ) -> Value {
        let (incarnation, own) = self.live_own(now);
        let is_known = incarnation.has_expiry || own.is_some() || gc_watermark == Timestamp::ZERO;
        let oldest = (!is_known).then(|| self.live_parts(incarnation, now).oldest()).flatten();
        // An expired field may have been extended elsewhere.
        let gc_watermark =
            self.tier(Tier::Hidden).map_or(gc_watermark, |it| gc_watermark.min(it.times().oldest));
        Value::later_expiry(
            oldest.map(|oldest| oldest.min(gc_watermark)).max(incarnation.end_before(now)),
            until,
        )
    }

    /// An upper bound for the timestamps of all entries. It is exact if it is after the GC watermark.
    pub fn newest(&self) -> Timestamp {
        let heads =
            [OWN, EXPIRY].map(|number| self.head_cell(number).map(|it| it.version.timestamp));
        let parts = self.parts().map(|parts| parts.times().newest);
        heads.into_iter().fold(parts, Option::max).unwrap_or_default()
    }

    /// This snapshot without what a database tombstone with this version covers. `None` if it covers nothing.
    pub fn flushed(&self, mark: Version) -> Option<Self> {
        self.predates(mark.timestamp).then(|| {
            let mut rest = self.clone();
            rest.edit(KeyHash::of_bytes(self.key()), |editor| editor.flush(mark));
            rest
        })
    }

    /// Whether an entry may have this effective time, or an earlier one.
    pub fn predates(&self, time: Timestamp) -> bool {
        let mut heads = [OWN, EXPIRY].into_iter().filter_map(|number| self.head_cell(number));
        heads.any(|cell| cell.version.timestamp <= time)
            || self.parts().is_some_and(|parts| parts.times().oldest <= time)
    }

    /// The range tombstone of a writer. If there is none, returns one that covers nothing.
    pub fn range_tombstone(&self, writer: ShareId) -> RangeTombstone {
        let cell = self
            .item(Tier::Removed, None)
            .and_then(|range_tombstones| range_tombstones.cell(Some(writer)));
        RangeTombstone { writer, through: cell.and_then(|cell| cell.until).unwrap_or_default() }
    }

    /// The elements with a value that a range tombstone covers if it is written at this time.
    pub fn elements_below(&self, range_tombstone: RangeTombstone, written: Timestamp) -> Vec<Key> {
        let (key, parts) = (Key::of_record(self), self.parts().unwrap_or_default());
        let covered = parts.covered_by(range_tombstone, written).into_iter();
        let live = covered.filter(|held| held.tier == Tier::Live);
        live.map(|held| key.part(held.name.as_deref(), None)).collect()
    }

    /// The version of the newest range tombstone that covers the position of this member, if any does.
    pub fn range_tombstone_over(&self, member: &Key) -> Option<Version> {
        self.item(Tier::Removed, None)?;
        self.parts()?.range_tombstone_over(member.member(), member.share())
    }

    /// The version of the newest removal that replaces or covers older entries of this key or part.
    pub fn removal_of(&self, key: &Key) -> Option<Version> {
        let member = key.member().and_then(|name| self.item(Tier::Removed, Some(name))?.cell(None));
        let tombstones = self.head_cell(OWN).into_iter().chain(member).filter(Cell::is_tombstone);
        tombstones.map(|cell| cell.version).chain(self.range_tombstone_over(key)).max()
    }

    /// A checksum of the value and the members that are live at `now`. It is 0 if the key does not exist.
    pub fn checksum(&self, now: Timestamp) -> u64 {
        let (incarnation, own) = self.live_own(now);
        let mut members = self.live_parts(incarnation, now);
        members.drop_expired(now);
        own.as_ref().map_or(0, checksum).wrapping_add(members.checksum())
    }

    /// The own entry and the expiry of the key, or the entry of a part as if it were the own one.
    pub fn read(&self, key: &Key) -> KeyState {
        if !key.is_part() {
            return self.head();
        }
        let cell =
            Tier::ALL.into_iter().find_map(|tier| self.item(tier, key.member())?.cell(key.share()));
        KeyState { own: cell.map(Cell::to_entry), ..KeyState::default() }
    }

    fn head(&self) -> KeyState {
        KeyState {
            own: self.head_entry(OWN),
            expiry: self.head_entry(EXPIRY),
            ..KeyState::default()
        }
    }

    /// The entries that a read of `target` needs: the own entry, the expiry entry, and some parts.
    pub fn view(&self, target: &ReadTarget) -> KeyState {
        // A map is built fastest from all its entries at once.
        let (key, mut found) = (target.key(), Vec::new());
        let mut add = |item: Item<'_>| {
            let (name, mut bytes) = (item.name(), 0);
            for cell in item.cells() {
                let (part, entry) = (key.part(name.as_deref(), cell.share), cell.to_entry());
                bytes += entry.payload_bytes(&part);
                found.push((part, entry));
            }
            bytes
        };
        // Include the range tombstones: another node may still have elements that they cover.
        let has_members = key.member().is_some() || matches!(target, ReadTarget::Members { .. });
        self.item(Tier::Removed, None).filter(|_| has_members).map(&mut add);
        let ReadTarget::Members { after, limit, .. } = target else {
            for item in Tier::ALL.into_iter().filter_map(|tier| self.item(tier, key.member())) {
                add(item);
            }
            let has_pages = |tier: &Tier| !key.is_part() && self.first_page(*tier).is_some();
            for tree in Tier::ALL.into_iter().filter(has_pages).filter_map(|tier| self.tier(tier)) {
                for item in
                    tree.items(tree.rank(Some(pages::PREFIX))..tree.rank(Some(pages::BEHIND)))
                {
                    add(item);
                }
            }
            return KeyState { parts: found.into_iter().collect(), ..self.head() };
        };
        let parts = self.parts().unwrap_or_default();
        // The first name that is larger than another one has a zero byte more.
        let first =
            after.as_ref().and_then(Key::member).map_or(Vec::new(), |name| [name, &[0]].concat());
        let mut tiers = Tier::ALL.map(|tier| {
            // Clients do not see pages as members.
            let has_pages = self.first_page(tier).is_some_and(|it| it.first().1.kind().is_page());
            let first = if has_pages { pages::BEHIND.max(&first) } else { &first };
            (tier, parts[tier].items(parts[tier].rank(Some(first))..usize::MAX).peekable())
        });
        let (mut last, mut through, mut left, mut bytes) = (None, None, *limit, 0);
        while let Some(name) = tiers.iter_mut().filter_map(|(_, items)| items.peek()?.name()).min()
        {
            if left == 0 || bytes >= MAX_PAGE_BYTES {
                through = last.map(|last: Unpacked<'_>| key.part(Some(&last), None));
                break;
            }
            let mut has_value = false;
            for (tier, items) in &mut tiers {
                if let Some(item) = items.next_if(|item| item.name() == Some(name)) {
                    bytes += add(item);
                    has_value |= matches!(tier, Tier::Live | Tier::Ended);
                }
            }
            left -= usize::from(has_value);
            last = Some(name);
        }
        KeyState { parts: found.into_iter().collect(), through, ..self.head() }
    }

    /// All its entries. Costs a copy of each.
    pub fn to_state(&self) -> KeyState {
        let (key, mut parts) = (Key::of_record(self), BTreeMap::new());
        self.parts().unwrap_or_default().visit(|_, name, cell| {
            parts.insert(key.part(name, cell.share), cell.to_entry());
        });
        KeyState { parts, ..self.head() }
    }

    /// Calls `visit` with the hash of the key and of each part, and a function that builds the key or the part. The
    /// key itself is left out if it has neither an own entry nor an expiry entry. `key` is its hash.
    pub fn visit_keys(&self, key: KeyHash, mut visit: impl FnMut(KeyHash, &dyn Fn() -> Key)) {
        if self.head_cell(OWN).or_else(|| self.head_cell(EXPIRY)).is_some() {
            visit(key, &|| Key::of_record(self));
        }
        let Some(parts) = self.parts() else { return };
        let whole = Key::of_record(self);
        parts.visit(|_, name, cell| {
            visit(key.of_part(name, cell.share), &|| whole.part(name, cell.share));
        });
    }

    /// Calls `visit` with the hash of the key or part of each entry, and its
    /// [fingerprint](crate::Fingerprint). `key` is the hash of the key.
    pub fn visit_fingerprints(&self, key: KeyHash, mut visit: impl FnMut(KeyHash, u64)) {
        for cell in [OWN, EXPIRY].into_iter().filter_map(|number| self.head_cell(number)) {
            visit(key, cell.fingerprint(key));
        }
        let Some(parts) = self.parts() else { return };
        parts.visit(|_, name, cell| {
            let part = key.of_part(name, cell.share);
            visit(part, cell.fingerprint(part));
        });
    }

    /// Merges these entries of its key in.
    pub fn merge_all<'a>(&mut self, writes: impl IntoIterator<Item = &'a KeyedEntry>) {
        self.edit(KeyHash::of_bytes(self.key()), |editor| {
            for write in writes {
                editor.merge(write);
            }
        });
    }
}

impl State {
    pub(crate) fn incarnation(&self) -> Incarnation {
        Incarnation::of(self.own.as_ref(), self.expiry.as_ref())
    }

    pub(crate) const fn head(&mut self, part: Part) -> &mut Option<Entry> {
        match part {
            Part::Own => &mut self.own,
            Part::Expiry => &mut self.expiry,
        }
    }

    /// Whether the value of the own entry is live, as far as is known without a clock. `None` if it has no value.
    fn is_own_live(&self, incarnation: Incarnation) -> Option<bool> {
        let own =
            self.own.as_ref().filter(|own| own.value().is_some_and(|value| !value.is_freed()))?;
        Some(
            !self.has_expired
                && incarnation.after.is_none_or(|after| own.version.timestamp >= after),
        )
    }

    /// The statistics of this state, without the memory of the record itself.
    fn stats(&self, key_bytes: usize) -> StoreStats {
        let is_own_live = self.is_own_live(self.incarnation());
        let mut stats = StoreStats {
            keys: u64::from(is_own_live == Some(true)),
            tombstones: u64::from(self.own.is_some() && is_own_live.is_none()),
            ..StoreStats::default()
        };
        for entry in self.own.iter().chain(&self.expiry) {
            stats.expiring += u64::from(entry.until().is_some() && !entry.is_freed());
            stats.payload_bytes +=
                (key_bytes + entry.value().map_or(0, |it| it.as_bytes().len())) as u64;
        }
        stats.memory_bytes += stats.expiring * QUEUED_BYTES as u64;
        let Some(parts) = &self.parts else { return stats };
        stats.keys |= u64::from(!parts[Tier::Live].is_empty());
        for tier in Tier::ALL {
            let totals = parts[tier].totals();
            let has_value = matches!(tier, Tier::Live | Tier::Ended);
            *(if has_value { &mut stats.parts } else { &mut stats.tombstones }) += totals.cells;
            if tier != Tier::Live {
                let block = parts[tier].as_block();
                stats.garbage_bytes += block.map_or(totals.memory_bytes, |it| it.len() as u64);
            }
            stats.payload_bytes +=
                totals.payload_bytes + totals.cells * Key::part_bytes(key_bytes) as u64;
        }
        stats
    }

    /// See [`Record::due`].
    fn due(&self) -> Option<Timestamp> {
        let incarnation = self.incarnation();
        let field = self.parts.as_ref().and_then(|parts| parts.expiries()?.first());
        if incarnation == Incarnation::default() {
            return field;
        }
        let oldest = |tier| self.parts.as_ref().map(|parts| parts[tier].times().oldest);
        let own = self.own.as_ref().filter(|_| self.is_own_live(incarnation).is_some());
        let own = own.map(|own| own.version.timestamp);
        let is_before =
            |time: Option<Timestamp>, end: &Timestamp| time.is_some_and(|time| time < *end);
        let ends = incarnation.until.filter(|until| {
            own.is_some() && !self.has_expired || is_before(oldest(Tier::Live), until)
        });
        let this_incarnation = incarnation
            .until
            .filter(|until| own.is_some() || is_before(oldest(Tier::Ended), until));
        let incarnation_before = incarnation
            .after
            .filter(|after| is_before(own, after) || is_before(oldest(Tier::Ended), after));
        let freed = this_incarnation
            .into_iter()
            .chain(incarnation_before)
            .map(|end| end.plus_nanos(KEPT_NS));
        freed.chain(ends).chain(field).min()
    }

    /// Whether the state is small enough to be packed. A large record is only packed again once it is much smaller.
    fn fits(&self, key_bytes: usize, was_large: bool) -> bool {
        let mut blocks =
            self.parts.iter().flat_map(|parts| Tier::ALL.map(|tier| parts[tier].as_block()));
        let parts = blocks.try_fold(0, |bytes, block| Some(bytes + block?.len()));
        let own = self.own.as_ref().and_then(Entry::value).map_or(0, Value::held_bytes);
        let is_empty = self.own.is_none() && self.expiry.is_none() && self.parts.is_none();
        let max_bytes = if was_large { MAX_BYTES / 2 } else { MAX_BYTES };
        is_empty
            || (key_bytes + own <= MAX_PACKED_BYTES
                && parts.is_some_and(|bytes| bytes <= max_bytes))
    }

    fn pack(&self, key: &[u8]) -> Record {
        let heads = [&self.own, &self.expiry];
        let node = heads.into_iter().flatten().next().map_or(NodeId::new(0), |it| it.version.node);
        let blocks = self
            .parts
            .as_ref()
            .map(|it| Tier::ALL.map(|tier| it[tier].as_block().unwrap_or_default()));
        let blocks = blocks.unwrap_or_default();
        let present =
            heads.iter().map(|it| it.is_some()).chain(blocks.iter().map(|it| !it.is_empty()));
        let present: u8 =
            present.zip(0..).map(|(is_present, bit)| u8::from(is_present) << bit).sum();
        let own = self.own.as_ref().and_then(Entry::value).map_or(0, Value::held_bytes);
        let mut out = Vec::with_capacity(
            key.len() + own + blocks.iter().map(|it| it.len()).sum::<usize>() + 96,
        );
        out.push(present | if self.has_expired { HAS_EXPIRED } else { 0 });
        varint::push_bytes(&mut out, key);
        for (number, entry) in heads.into_iter().enumerate() {
            let Some(entry) = entry else { continue };
            let start = out.len();
            let timestamp = entry.version.timestamp;
            out.extend_from_slice(&timestamp.as_nanos().to_le_bytes());
            Cell::of(entry, None).write(None, Version::new(timestamp, node), false, &mut out);
            if present >> number != 1 {
                let end = out.len();
                varint::push(&mut out, (end - start) as u64);
                let length_bytes = out.len() - end;
                out.get_mut(start..).unwrap_or_default().rotate_right(length_bytes);
            }
        }
        for (block, number) in blocks.into_iter().zip(TIERS..).filter(|(it, _)| !it.is_empty()) {
            if present >> number != 1 {
                varint::push(&mut out, block.len() as u64);
            }
            out.extend_from_slice(block);
        }
        Record(ThinArc::from_header_and_slice(Head::packed(node), &out))
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Record({:?}, {:?})", String::from_utf8_lossy(self.key()), self.to_state())
    }
}
