//! Sets: collections whose members have no values. Sorted sets are combined in the same way.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use crate::Collection;

use super::collection::Element;

/// A set that is more than this many times as large as the one that is walked is searched instead of walked.
const SEARCHED_FROM: usize = 8;

/// How sets are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Combination {
    /// The members that are in any of the sets.
    Union,
    /// The members that are in all sets.
    Intersection,
    /// The members of the first set that are in no other set.
    Difference,
}

/// The occurrences of one member, each with the index of the set that contains it.
pub type Occurrences<'a> = [(usize, Element<'a>)];

impl Combination {
    /// Calls `visit` for each member of the result, in the order of their names, until it returns `false`.
    ///
    /// An intersection looks only at the members of the smallest set, and a difference at those of the first one.
    pub fn visit<'a>(
        self,
        sets: &'a [Collection],
        mut visit: impl FnMut(&Occurrences<'a>) -> bool,
    ) {
        let walked = match self {
            Self::Union => return visit_union(sets, visit),
            Self::Intersection => sets.iter().enumerate().min_by_key(|(_, set)| set.len()),
            Self::Difference => sets.iter().enumerate().next(),
        };
        let Some((first, walked)) = walked else { return };
        let others = sets.iter().enumerate().filter(|(number, set)| {
            *number != first && (self == Self::Intersection || !set.is_empty())
        });
        let mut others: Vec<_> =
            others.map(|(number, set)| (number, finder(set, walked.len()))).collect();
        let mut found = Vec::with_capacity(sets.len());
        for member in walked.elements() {
            let name = member.name();
            found.clear();
            found.push((first, member));
            let is_in_result = others.iter_mut().all(|(number, find)| match find(&name) {
                Some(other) => {
                    found.push((*number, other));
                    self == Self::Intersection
                }
                None => self == Self::Difference,
            });
            if is_in_result && !visit(&found) {
                return;
            }
        }
    }
}

/// Returns a function that looks up members of `set`. It expects about `names` lookups, in ascending order.
fn finder<'a>(set: &'a Collection, names: usize) -> impl FnMut(&[u8]) -> Option<Element<'a>> {
    let mut rest = (set.len() / SEARCHED_FROM <= names).then(|| set.elements().peekable());
    move |name| {
        let Some(rest) = &mut rest else { return set.get(name) };
        while rest.next_if(|member| *member.name() < *name).is_some() {}
        rest.next_if(|member| *member.name() == *name)
    }
}

/// Visits the union of the sets by a k-way merge.
fn visit_union<'a>(sets: &'a [Collection], mut visit: impl FnMut(&Occurrences<'a>) -> bool) {
    let mut rests: Vec<_> = sets.iter().map(|set| set.elements().peekable()).collect();
    let firsts = rests
        .iter_mut()
        .enumerate()
        .filter_map(|(number, rest)| Some(Reverse((rest.peek()?.name(), number))));
    let mut next: BinaryHeap<_> = firsts.collect();
    let mut found = Vec::with_capacity(sets.len());
    while let Some(&Reverse((name, _))) = next.peek() {
        found.clear();
        while let Some(mut top) = next.peek_mut().filter(|top| top.0.0 == name) {
            let number = top.0.1;
            let Some(rest) = rests.get_mut(number) else { return };
            found.extend(rest.next().map(|member| (number, member)));
            match rest.peek() {
                Some(member) => top.0.0 = member.name(),
                None => drop(PeekMut::pop(top)),
            }
        }
        if !visit(&found) {
            return;
        }
    }
}
