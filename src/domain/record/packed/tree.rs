//! `Tree`: any number of members in the order of their names, each with its rank.
//!
//! It is a B+ tree whose leaves are [blocks](Block). Each node knows how many items are below it, which gives rank and index in
//! O(log n) (an order statistic tree: Cormen et al., "Introduction to Algorithms", "Augmenting Data Structures"). It also knows
//! bounds for their timestamps, so a search for old or new cells skips the rest.
//!
//! Clones share their nodes, and a change copies only the shared nodes on its path (Driscoll et al., "Making Data Structures
//! Persistent", 1989). So a clone is a snapshot that costs O(1).
//!
//! No crate has all this. Those with ranks or with snapshots keep one allocation or a fixed size per element.

#![expect(clippy::indexing_slicing, reason = "a branch has one separator less than children")]

use std::cmp::Ordering;
use std::ops::Range;

use triomphe::Arc;

use crate::{ShareId, Timestamp};

use super::block::{Block, Item, MAX_BYTES, MAX_ITEMS, Name, compare};
use super::cell::Cell;
use super::work;

/// The most children of a branch.
const MAX_CHILDREN: usize = if cfg!(test) { 8 } else { 32 };

/// What a leaf takes beside its bytes: its head, and its place and separator in a branch that is not full.
const LEAF_BYTES: usize = 112;

/// A copy-on-write B+ tree of items, ordered by name, with access by rank.
#[derive(Clone, Default)]
pub(crate) struct Tree {
    root: Option<Subtree>,
    totals: Totals,
}

/// Sums over all cells of a tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Totals {
    pub(crate) cells: u64,
    /// How many cells are shares of counters.
    pub(crate) shares: u64,
    /// How many of the shares are expiry entries of fields.
    pub(crate) expiry_entries: u64,
    /// Bytes of their names, shares and values.
    pub(crate) payload_bytes: u64,
    /// Changes whenever a cell does.
    pub(crate) checksum: u64,
    pub(crate) memory_bytes: u64,
}

/// Time bounds of some cells: none has an earlier effective time or a later timestamp. A removal does not narrow
/// the bounds, but a [search](Tree::search) does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Times {
    pub(crate) oldest: Timestamp,
    pub(crate) newest: Timestamp,
}

#[derive(Clone)]
struct Subtree {
    /// The number of items. It is 0 only while the subtree is being removed.
    len: usize,
    times: Times,
    node: Node,
}

#[derive(Clone)]
enum Node {
    Leaf(Arc<[u8]>),
    Branch(Arc<Branch>),
}

#[derive(Clone, Default)]
struct Branch {
    children: Vec<Subtree>,
    /// Between each two children, a name that is larger than all of the left one, and not larger than any of the right one.
    /// They are kept together, so that a search touches little memory.
    separators: Vec<u8>,
    /// The offset at which each separator ends.
    ends: Vec<usize>,
    /// The number of bytes that all separators begin with, and the [next eight](head) of each. Most searches need no more.
    common: usize,
    heads: Vec<u64>,
}

/// The insertion or removal of one cell.
struct Change<'a> {
    name: Name<'a>,
    share: Option<ShareId>,
    cell: Option<&'a Cell<'a>>,
    totals: &'a mut Totals,
    /// Whether the change was applied. If not, a leaf was split to make room, and it is retried from the root.
    is_done: bool,
}

/// The right half of a node that was split, and the separator before it.
type Split = Option<(Vec<u8>, Subtree)>;

impl Tree {
    /// Builds a tree from a single block. Scans all its cells.
    pub(crate) fn of_block(bytes: &[u8]) -> Self {
        let (block, mut totals, mut times) = (Block::new(bytes), Totals::default(), Times::NONE);
        for item in block.items() {
            let (name, first, others) = item.first();
            for cell in std::iter::once(first).chain(others) {
                totals.add(name.as_deref(), &cell);
                times = times.and(Times::of(&cell));
            }
        }
        totals.memory_bytes = leaf_memory(bytes);
        Self {
            root: Some(Subtree { len: block.len(), times, node: Node::Leaf(bytes.into()) }),
            totals,
        }
    }

    /// Builds an index from sorted names. They must fit into one block.
    pub(crate) fn of_names(names: &[Vec<u8>]) -> Self {
        let node = Node::Leaf(Block::of_names(names)[..].into());
        let root = Subtree { len: names.len(), times: Times::NONE, node };
        Self { root: Some(root).filter(|root| root.len > 0), totals: Totals::default() }
    }

    /// The bytes of the tree's only block, which are empty for an empty tree. `None` if it has several blocks.
    pub(crate) fn as_block(&self) -> Option<&[u8]> {
        match self.root.as_ref().map(|root| &root.node) {
            None => Some(&[]),
            Some(Node::Leaf(bytes)) => Some(bytes),
            Some(Node::Branch(_)) => None,
        }
    }

    /// The number of items.
    pub(crate) fn len(&self) -> usize {
        self.root.as_ref().map_or(0, |root| root.len)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.root.is_none()
    }

    pub(crate) const fn totals(&self) -> Totals {
        self.totals
    }

    pub(crate) fn times(&self) -> Times {
        self.root.as_ref().map_or(Times::NONE, |root| root.times)
    }

    pub(crate) fn get(&self, name: Name<'_>) -> Option<Item<'_>> {
        let mut node = &self.root.as_ref()?.node;
        loop {
            match node {
                Node::Leaf(bytes) => return Block::new(bytes).get(name),
                Node::Branch(branch) => node = &branch.children[branch.child_for(name)].node,
            }
        }
    }

    /// The number of items with smaller names.
    pub(crate) fn rank(&self, name: Name<'_>) -> usize {
        let Some(mut subtree) = self.root.as_ref() else { return 0 };
        let mut before = 0;
        loop {
            match &subtree.node {
                Node::Leaf(bytes) => {
                    let (Ok(index) | Err(index)) = Block::new(bytes).search(name);
                    return before + index;
                }
                Node::Branch(branch) => {
                    let index = branch.child_for(name);
                    before += branch.children[..index].iter().map(|child| child.len).sum::<usize>();
                    subtree = &branch.children[index];
                }
            }
        }
    }

    /// The items with these ranks. Ranks beyond the end are ignored.
    pub(crate) fn items(&self, ranks: Range<usize>) -> Items<'_> {
        Items { tree: self, ranks: ranks.start..ranks.end.min(self.len()), leaf: None }
    }

    /// The leaf with the item of this rank, and the rank of its first item.
    fn leaf_at(&self, rank: usize) -> Option<(usize, Block<'_>)> {
        let (mut subtree, mut first) = (self.root.as_ref()?, 0);
        loop {
            work::step();
            let children = match &subtree.node {
                Node::Leaf(bytes) => return Some((first, Block::new(bytes))),
                Node::Branch(branch) => &branch.children,
            };
            for child in children {
                subtree = child;
                if rank < first + child.len {
                    break;
                }
                first += child.len;
            }
        }
    }

    /// Sets the entry or a share of a member to `cell`, or removes it if `cell` is `None`.
    pub(crate) fn set(&mut self, name: Name<'_>, share: Option<ShareId>, cell: Option<&Cell<'_>>) {
        let mut change = Change { name, share, cell, totals: &mut self.totals, is_done: false };
        let Some(root) = &mut self.root else {
            self.root = cell.map(|cell| change.new_leaf(cell));
            return;
        };
        while !change.is_done {
            if let Some((separator, right)) = root.set(&mut change) {
                let ends = vec![separator.len()];
                let children = vec![root.clone(), right];
                *root = Subtree::of_branch(Branch {
                    children,
                    separators: separator,
                    ends,
                    ..Branch::default()
                });
            }
        }
        while let Node::Branch(branch) = &root.node
            && let [only] = &branch.children[..]
        {
            *root = only.clone();
        }
        if root.len == 0 {
            *self = Self::default();
        }
    }

    /// Calls `visit` for the cells with names in a range. It may skip those whose timestamp is not after `time`.
    pub(crate) fn visit_newer(
        &self,
        names: &Range<[u8; 8]>,
        time: Timestamp,
        visit: &mut dyn FnMut(&[u8], Cell<'_>),
    ) {
        if let Some(root) = &self.root {
            root.visit_newer(names, time, visit);
        }
    }

    /// Calls `visit` for the cells in the subtrees whose time bounds `may_match`, and narrows these bounds.
    ///
    /// `visit` returns whether the cell is a match. Matches and subtrees that are narrowed use up the budget. Then the search
    /// ends. So if the caller takes the matches out, each search gets further than the one before.
    pub(crate) fn search(
        &mut self,
        may_match: &dyn Fn(Times) -> bool,
        budget: &mut usize,
        visit: &mut dyn FnMut(Name<'_>, Cell<'_>) -> bool,
    ) {
        if let Some(root) = &mut self.root {
            root.search(may_match, budget, visit);
        }
    }
}

impl Subtree {
    fn of_branch(mut branch: Branch) -> Self {
        branch.find_heads();
        let len = branch.children.iter().map(|child| child.len).sum();
        Self { len, times: branch.times(), node: Node::Branch(Arc::new(branch)) }
    }

    fn of_items(items: &[Item<'_>], totals: &mut Totals) -> Self {
        let cells = items.iter().flat_map(Item::cells);
        let times = cells.fold(Times::NONE, |times, cell| times.and(Times::of(&cell)));
        let bytes = Block::of(items);
        totals.memory_bytes += leaf_memory(&bytes);
        Self { len: items.len(), times, node: Node::Leaf(bytes[..].into()) }
    }

    fn set(&mut self, change: &mut Change<'_>) -> Split {
        let branch = match &mut self.node {
            Node::Leaf(_) => return self.set_in_leaf(change),
            Node::Branch(branch) => Arc::make_mut(branch),
        };
        let index = branch.child_for(change.name);
        let child = &mut branch.children[index];
        let len_before = child.len;
        let split = child.set(change);
        self.len = self.len + child.len - len_before + split.as_ref().map_or(0, |(_, it)| it.len);
        self.times = self.times.and(change.cell.map_or(Times::NONE, Times::of));
        let Some((separator, right)) = split else {
            if child.len < len_before {
                branch.join_around(index, change.totals);
            }
            return None;
        };
        branch.insert(index, &separator, right);
        if change.is_done {
            // Otherwise, names that keep arriving beside a full leaf could each get a leaf of their own.
            branch.join_around(index + 1, change.totals);
            branch.join_around(index, change.totals);
        }
        if branch.children.len() <= MAX_CHILDREN {
            return None;
        }
        let (separator, right) = branch.split();
        let right = Self::of_branch(right);
        (self.len, self.times) = (self.len - right.len, branch.times());
        Some((separator, right))
    }

    fn set_in_leaf(&mut self, change: &mut Change<'_>) -> Split {
        let Node::Leaf(bytes) = &self.node else { return None };
        let (block, name) = (Block::new(bytes), change.name);
        let place = block.search(name);
        let old = place.ok().and_then(|index| block.item(index).cell(change.share));
        let size = |cell: &Cell<'_>| name.map_or(0, <[u8]>::len) + cell.bytes.len() + 8;
        let growth = change.cell.map_or(0, size).saturating_sub(old.as_ref().map_or(0, size));
        let is_full =
            bytes.len() + growth > MAX_BYTES || (place.is_err() && block.len() == MAX_ITEMS);
        match (place, change.cell.filter(|_| is_full && growth > 0)) {
            // A queue grows at its ends. This leaves its leaves full, and does not copy a long item.
            (Err(0), Some(cell)) => {
                let separator = separator(name, block.item(0).name().as_deref());
                return Some((separator, std::mem::replace(self, change.new_leaf(cell))));
            }
            (Err(index), Some(cell)) if index == block.len() => {
                let separator = separator(block.item(index - 1).name().as_deref(), name);
                return Some((separator, change.new_leaf(cell)));
            }
            (_, Some(_)) if block.len() > 1 => {
                let items: Vec<_> = block.items().collect();
                let (left, right) = items.split_at(items.len() / 2);
                let separator =
                    separator(left[left.len() - 1].name().as_deref(), right[0].name().as_deref());
                change.totals.memory_bytes -= leaf_memory(bytes);
                let right = Self::of_items(right, change.totals);
                *self = Self::of_items(left, change.totals);
                return Some((separator, right));
            }
            _ => {}
        }
        change.is_done = true;
        if let Some(old) = &old {
            change.totals.subtract(name, old);
        }
        if let Some(cell) = change.cell {
            change.totals.add(name, cell);
            self.times = self.times.and(Times::of(cell));
        }
        change.totals.memory_bytes -= leaf_memory(bytes);
        self.len = 0;
        if let Some(bytes) = block.with(place, (name, change.share), change.cell) {
            change.totals.memory_bytes += leaf_memory(&bytes);
            (self.len, self.node) = (Block::new(&bytes).len(), Node::Leaf(bytes[..].into()));
        }
        None
    }

    fn visit_newer(
        &self,
        names: &Range<[u8; 8]>,
        time: Timestamp,
        visit: &mut dyn FnMut(&[u8], Cell<'_>),
    ) {
        if self.times.newest <= time {
            return;
        }
        let (start, end) = (Some(&names.start[..]), Some(&names.end[..]));
        match &self.node {
            Node::Branch(branch) => {
                let children = branch.children.get(branch.child_for(start)..=branch.child_for(end));
                children.into_iter().flatten().for_each(|it| it.visit_newer(names, time, visit));
            }
            Node::Leaf(bytes) => {
                let block = Block::new(bytes);
                let (Ok(first) | Err(first)) = block.search(start);
                for (name, cell, _) in (first..block.len()).map(|index| block.item(index).first()) {
                    let Some(name) = name.as_deref().filter(|name| Some(*name) < end) else {
                        break;
                    };
                    visit(name, cell);
                }
            }
        }
    }

    /// How much of its room a node uses, in quarters, rounded up.
    fn quarters(&self) -> usize {
        match &self.node {
            Node::Leaf(bytes) => {
                (4 * self.len).div_ceil(MAX_ITEMS).max((4 * bytes.len()).div_ceil(MAX_BYTES))
            }
            Node::Branch(branch) => (4 * branch.children.len()).div_ceil(MAX_CHILDREN),
        }
    }

    fn search(
        &mut self,
        may_match: &dyn Fn(Times) -> bool,
        budget: &mut usize,
        visit: &mut dyn FnMut(Name<'_>, Cell<'_>) -> bool,
    ) {
        if *budget == 0 || !may_match(self.times) {
            return;
        }
        work::step();
        let bytes = match &mut self.node {
            Node::Leaf(bytes) => bytes,
            Node::Branch(branch) => {
                let branch = Arc::make_mut(branch);
                branch.children.iter_mut().for_each(|child| child.search(may_match, budget, visit));
                self.times = branch.times();
                return;
            }
        };
        let (mut times, mut cost) = (Times::NONE, 0);
        for item in Block::new(bytes).items() {
            let (name, first, others) = item.first();
            for cell in std::iter::once(first).chain(others) {
                times = times.and(Times::of(&cell));
                if visit(name.as_deref(), cell) {
                    cost += 1 + payload_bytes(name.as_deref(), &cell) / MAX_BYTES;
                }
            }
        }
        *budget = budget.saturating_sub(cost + usize::from(times != self.times));
        self.times = times;
    }
}

impl Branch {
    fn times(&self) -> Times {
        self.children.iter().fold(Times::NONE, |times, child| times.and(child.times))
    }

    /// Where a separator begins.
    #[inline]
    fn start(&self, index: usize) -> usize {
        index.checked_sub(1).map_or(0, |before| self.ends[before])
    }

    #[inline]
    fn separator(&self, index: usize) -> &[u8] {
        &self.separators[self.start(index)..self.ends[index]]
    }

    /// The index of the child to which a name belongs.
    fn child_for(&self, name: Name<'_>) -> usize {
        work::step();
        let Some(name) = name else { return 0 };
        let (start, rest) = name.split_at(self.common.min(name.len()));
        match compare(start, &self.separators[..self.common]) {
            Ordering::Less => return 0,
            Ordering::Greater => return self.ends.len(),
            Ordering::Equal => {}
        }
        let head = head(rest);
        let mut index = self.heads.partition_point(|other| *other < head);
        while self.heads.get(index) == Some(&head) && compare(self.separator(index), name).is_le() {
            index += 1;
        }
        index
    }

    /// Recomputes `common` and `heads`. Must be called after each change of the separators.
    fn find_heads(&mut self) {
        let last = self.ends.len().checked_sub(1);
        let outer = last.map(|last| self.separator(0).iter().zip(self.separator(last)));
        self.common = outer.map_or(0, |outer| outer.take_while(|(a, b)| a == b).count());
        self.heads =
            (0..self.ends.len()).map(|index| head(&self.separator(index)[self.common..])).collect();
    }

    /// Adds a child behind the one at `index`.
    fn insert(&mut self, index: usize, separator: &[u8], child: Subtree) {
        let start = self.start(index);
        self.separators.splice(start..start, separator.iter().copied());
        self.ends.insert(index, start);
        self.ends[index..].iter_mut().for_each(|end| *end += separator.len());
        self.children.reserve_exact(if self.children.len() == self.children.capacity() {
            4
        } else {
            0
        });
        self.children.insert(index + 1, child);
        self.find_heads();
    }

    /// Takes a separator out.
    fn remove_separator(&mut self, index: usize) -> Vec<u8> {
        let separator: Vec<u8> =
            self.separators.drain(self.start(index)..self.ends[index]).collect();
        self.ends.remove(index);
        self.ends[index..].iter_mut().for_each(|end| *end -= separator.len());
        self.find_heads();
        separator
    }

    /// Takes the right half out, with the separator before it.
    fn split(&mut self) -> (Vec<u8>, Self) {
        let kept = self.children.len() / 2;
        let separator = self.remove_separator(kept - 1);
        let start = self.start(kept - 1);
        let right = Self {
            children: self.children.split_off(kept),
            separators: self.separators.split_off(start),
            ends: self.ends.drain(kept - 1..).map(|end| end - start).collect(),
            ..Self::default()
        };
        self.find_heads();
        self.children.shrink_to_fit();
        (separator, right)
    }

    /// Removes a child if it is empty. Joins it with a neighbour if it is small, and both leave room to grow.
    fn join_around(&mut self, index: usize, totals: &mut Totals) {
        let Some(child) = self.children.get(index) else { return };
        if child.len == 0 {
            self.children.remove(index);
            if !self.ends.is_empty() {
                self.remove_separator(index.saturating_sub(1));
            }
            return;
        }
        if child.quarters() > 1 {
            return;
        }
        let has_room = |other: usize| self.children.get(other).is_some_and(|it| it.quarters() <= 2);
        let left = match index.checked_sub(1) {
            Some(left) if has_room(left) => left,
            _ if has_room(index + 1) => index,
            _ => return,
        };
        let (separator, right) = (self.remove_separator(left), self.children.remove(left + 1));
        let left = &mut self.children[left];
        *left = match (&left.node, &right.node) {
            (Node::Leaf(first), Node::Leaf(second)) => {
                totals.memory_bytes -= leaf_memory(first) + leaf_memory(second);
                let items = Block::new(first).items().chain(Block::new(second).items());
                Subtree::of_items(&items.collect::<Vec<_>>(), totals)
            }
            (Node::Branch(first), Node::Branch(second)) => {
                let mut both = Self::clone(first);
                for (place, child) in second.children.iter().enumerate() {
                    let before =
                        place.checked_sub(1).map_or(&separator[..], |at| second.separator(at));
                    both.insert(both.children.len() - 1, before, child.clone());
                }
                Subtree::of_branch(both)
            }
            _ => unreachable!("all leaves have the same depth"),
        };
    }
}

impl Change<'_> {
    /// Applies the change by creating a new leaf for the cell.
    fn new_leaf(&mut self, cell: &Cell<'_>) -> Subtree {
        let bytes = Block::single(self.name, cell);
        self.totals.add(self.name, cell);
        self.totals.memory_bytes += leaf_memory(&bytes);
        self.is_done = true;
        Subtree { len: 1, times: Times::of(cell), node: Node::Leaf(bytes[..].into()) }
    }
}

impl Totals {
    fn add(&mut self, name: Name<'_>, cell: &Cell<'_>) {
        self.cells += 1;
        self.shares += u64::from(cell.share.is_some());
        self.expiry_entries += u64::from(cell.is_field_expiry());
        self.payload_bytes += payload_bytes(name, cell) as u64;
        self.checksum = self.checksum.wrapping_add(checksum(cell));
    }

    fn subtract(&mut self, name: Name<'_>, cell: &Cell<'_>) {
        self.cells -= 1;
        self.shares -= u64::from(cell.share.is_some());
        self.expiry_entries -= u64::from(cell.is_field_expiry());
        self.payload_bytes -= payload_bytes(name, cell) as u64;
        self.checksum = self.checksum.wrapping_sub(checksum(cell));
    }
}

impl Times {
    /// The bounds of an empty set of cells.
    pub(crate) const NONE: Self =
        Self { oldest: Timestamp::from_nanos(u64::MAX), newest: Timestamp::ZERO };

    fn of(cell: &Cell<'_>) -> Self {
        let (effective, written) = (cell.effective_time(), cell.version.timestamp);
        Self { oldest: effective.min(written), newest: effective.max(written) }
    }

    pub(crate) fn and(self, other: Self) -> Self {
        Self { oldest: self.oldest.min(other.oldest), newest: self.newest.max(other.newest) }
    }
}

/// A hash of the cell's version. No two writes have the same version, so this distinguishes them.
pub(crate) fn checksum(cell: &Cell<'_>) -> u64 {
    /// The golden ratio, as in Fibonacci hashing.
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let mixed = (cell.version.timestamp.as_nanos() ^ cell.version.node.as_u64()).wrapping_mul(ODD);
    (mixed ^ mixed >> 32).wrapping_mul(ODD)
}

fn payload_bytes(name: Name<'_>, cell: &Cell<'_>) -> usize {
    name.map_or(0, <[u8]>::len) + cell.share.map_or(0, |_| size_of::<ShareId>()) + cell.bytes.len()
}

/// The estimated memory of a leaf in bytes. Allocators round short lengths up, by a twelfth on average.
fn leaf_memory(bytes: &[u8]) -> u64 {
    (LEAF_BYTES + bytes.len() + bytes.len().min(4 * MAX_BYTES) / 12) as u64
}

/// The first eight bytes as a number. If these differ for two names, they are in the order of the names.
#[inline]
fn head(bytes: &[u8]) -> u64 {
    let padded = || {
        bytes
            .iter()
            .zip((0..8).rev())
            .fold(0, |all, (byte, place)| all | u64::from(*byte) << (8 * place))
    };
    bytes.first_chunk().map_or_else(padded, |word| u64::from_be_bytes(*word))
}

/// The shortest name that is larger than `left`, and not larger than `right`.
fn separator(left: Name<'_>, right: Name<'_>) -> Vec<u8> {
    let (Some(left), Some(right)) = (left, right) else { return Vec::new() };
    let same = left.iter().zip(right).take_while(|(a, b)| a == b).count();
    right[..=same].to_vec()
}

/// Items in order. Skipping any number of them costs O(log n).
#[derive(Clone)]
pub(crate) struct Items<'a> {
    tree: &'a Tree,
    ranks: Range<usize>,
    /// The leaf that was read last, and the rank of its first item.
    leaf: Option<(usize, Block<'a>)>,
}

impl<'a> Items<'a> {
    #[inline]
    fn at(&mut self, rank: usize) -> Option<Item<'a>> {
        if self.leaf.is_none_or(|(first, block)| rank.wrapping_sub(first) >= block.len()) {
            self.leaf = self.tree.leaf_at(rank);
        }
        self.leaf.map(|(first, block)| block.item(rank - first))
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        let rank = self.ranks.next()?;
        self.at(rank)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl DoubleEndedIterator for Items<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let rank = self.ranks.next_back()?;
        self.at(rank)
    }
}

impl ExactSizeIterator for Items<'_> {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Entry, NodeId, Value, Version};
    use std::collections::BTreeMap;

    type Model = BTreeMap<(Option<Vec<u8>>, Option<ShareId>), Entry>;

    /// Checks the shape of a subtree. Returns its depth, and the memory of its leaves.
    fn check_shape(subtree: &Subtree) -> (usize, u64) {
        let branch = match &subtree.node {
            Node::Leaf(bytes) => {
                assert_eq!(Block::new(bytes).len(), subtree.len);
                assert!(
                    subtree.len == 1 || (subtree.len <= MAX_ITEMS && bytes.len() < 3 * MAX_BYTES)
                );
                let mut cells = Block::new(bytes).items().flat_map(|item| item.cells());
                assert!(cells.all(|cell| subtree.times.and(Times::of(&cell)) == subtree.times));
                return (0, leaf_memory(bytes));
            }
            Node::Branch(branch) => branch,
        };
        assert!((1..=MAX_CHILDREN).contains(&branch.children.len()));
        assert_eq!(branch.children.iter().map(|child| child.len).sum::<usize>(), subtree.len);
        assert_eq!(subtree.times.and(branch.times()), subtree.times);
        let below: Vec<_> = branch.children.iter().map(check_shape).collect();
        assert!(below.iter().all(|(depth, _)| *depth == below[0].0));
        (below[0].0 + 1, below.iter().map(|(_, bytes)| bytes).sum())
    }

    fn check(tree: &Tree, model: &Model) {
        let memory = tree.root.as_ref().map_or(0, |root| check_shape(root).1);
        let mut totals = Totals { memory_bytes: memory, ..Totals::default() };
        for ((name, share), entry) in model {
            totals.add(name.as_deref(), &Cell::of(entry, *share));
        }
        assert_eq!(tree.totals(), totals);
        let cells = tree.items(0..usize::MAX).flat_map(|item| {
            item.cells().map(move |cell| {
                ((item.name().map(|name| name.to_vec()), cell.share), cell.to_entry())
            })
        });
        assert!(cells.eq(model.clone()));
        let mut names: Vec<_> = model.keys().map(|(name, _)| name.as_deref()).collect();
        names.dedup();
        assert_eq!(tree.len(), names.len());
        for (item, (rank, name)) in
            tree.items(0..names.len()).rev().zip(names.into_iter().enumerate().rev())
        {
            assert_eq!((item.name().as_deref(), tree.rank(name)), (name, rank));
            assert_eq!(tree.get(name).unwrap().name().as_deref(), name);
        }
    }

    fn set(
        tree: &mut Tree,
        model: &mut Model,
        place: (Option<Vec<u8>>, Option<ShareId>),
        entry: Option<Entry>,
    ) {
        tree.set(
            place.0.as_deref(),
            place.1,
            entry.as_ref().map(|entry| Cell::of(entry, place.1)).as_ref(),
        );
        match entry {
            Some(entry) => model.insert(place, entry),
            None => model.remove(&place),
        };
    }

    fn entry(time: u64, bytes: u64) -> Entry {
        let version = Version::new(Timestamp::from_nanos(time), NodeId::new(time % 2));
        Entry::live(version, Value::new("v".repeat(usize::try_from(bytes).unwrap())))
    }

    #[test]
    fn tree_matches_btreemap_and_clones_are_snapshots() {
        for (seed, names, longest) in
            [(0, 3, 5), (1, 100, 5), (2, 3_000, 5), (3, 400, 300), (4, 40, 70_000)]
        {
            let mut counter: u64 = seed << 32;
            let mut random = |below: u64| {
                counter += 1;
                xxhash_rust::xxh3::xxh3_64(&counter.to_le_bytes()) % below
            };
            let (mut tree, mut model) = (Tree::default(), Model::new());
            // It grows, and shrinks to nothing.
            for removals in [1, 3, 7, 10, 10, 10] {
                let before = (tree.clone(), model.clone());
                for time in 0..names * 2 {
                    let name = Some(random(names)).filter(|name| *name > 0);
                    let share =
                        ShareId { node: NodeId::new(1), begun: Timestamp::from_nanos(random(3)) };
                    let place = (
                        name.map(|name| {
                            format!(
                                "{name:0width$}",
                                width = [1, 9, 17, 40][(seed + name % 2) as usize % 4]
                            )
                            .into()
                        }),
                        Some(share).filter(|_| random(8) == 0),
                    );
                    let bytes = if random(4) == 0 { random(longest) } else { random(5) };
                    set(
                        &mut tree,
                        &mut model,
                        place,
                        Some(entry(time, bytes)).filter(|_| random(10) >= removals),
                    );
                }
                check(&tree, &model);
                check(&before.0, &before.1);
            }
            model.clone().into_keys().for_each(|place| set(&mut tree, &mut model, place, None));
            assert!(tree.is_empty() && tree.totals() == Totals::default());
        }
    }

    #[test]
    fn leaves_stay_well_filled_for_any_insert_and_delete_order() {
        let orders: [fn(u32) -> u32; 4] =
            [|n| n, |n| !n, |n| n.wrapping_mul(2_654_435_761), |n| if n < 64 { n } else { !n }];
        for order in orders {
            let (mut tree, mut model) = (Tree::default(), Model::new());
            let place = |number| (Some(order(number).to_be_bytes().to_vec()), None);
            (0..3_000).for_each(|n| set(&mut tree, &mut model, place(n), Some(entry(2, 0))));
            assert!(tree.totals().memory_bytes < 3_000 * 15, "{:?}", tree.totals());
            (0..3_000)
                .filter(|n| n % 30 > 0)
                .for_each(|n| set(&mut tree, &mut model, place(n), None));
            assert!(tree.totals().memory_bytes < 100 * 25, "{:?}", tree.totals());
            check(&tree, &model);
        }
    }

    #[test]
    fn search_skips_leaves_outside_time_range_and_respects_budget() {
        let (mut tree, mut model) = (Tree::default(), Model::new());
        for time in 0..5_000_u64 {
            set(
                &mut tree,
                &mut model,
                (Some(time.to_be_bytes().to_vec()), None),
                Some(entry(time, 0)),
            );
        }
        let mut search = |before: u64, mut budget: usize| {
            let (before, mut seen) = (Timestamp::from_nanos(before), 0);
            tree.search(&|times| times.oldest < before, &mut budget, &mut |_, cell| {
                seen += 1;
                cell.effective_time() < before
            });
            (seen, budget)
        };
        let [none, few, many] = [search(0, 100), search(10, 100), search(4_000, 100)];
        assert!(none == (0, 100) && few.0 <= MAX_ITEMS && few.1 == 90);
        assert!((100..100 + MAX_ITEMS).contains(&many.0) && many.1 == 0);
    }
}
