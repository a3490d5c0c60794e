//! Counters: the value of a key or of a field, plus *shares*.
//!
//! Each process counts in a share of its own, so the newest version of a share includes all older ones, and increments on both
//! sides of a network partition add up (a PN-counter: Shapiro et al., 2011). A share holds a sum and not an increment, so it does
//! no harm if it arrives twice.

use std::borrow::Cow;

use crate::record::packed::cell::{Cell, Unpacked};
use crate::record::value::parse_number;
use crate::{Entry, Found, NodeId, Record, ShareId, Timestamp, Value, ValueKind};

/// Why a number cannot be incremented.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IncrementFailure {
    /// The value is not a 64-bit integer.
    NotANumber,
    /// The result would overflow a 64-bit integer.
    OutOfRange,
}

/// The result of an increment, and what to write for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Increment {
    /// The number afterwards.
    pub total: i64,
    /// Whether there was no value before.
    pub is_new: bool,
    /// The existing share to update. If there is none, the process has to start a new one.
    pub share: Option<ShareId>,
    /// The new sum to write to the share.
    pub sum: i64,
}

impl Increment {
    /// Adds to the value of a key, or of one of its members. A missing value counts as 0.
    ///
    /// `node` reuses a share only if it started the share after `since`, when its process started, and in the current
    /// incarnation of the key. Other nodes may have later versions of its older shares than its log.
    ///
    /// # Errors
    /// [`IncrementFailure`].
    pub fn of(
        record: Option<&Record>,
        member: Option<&[u8]>,
        by: i64,
        node: NodeId,
        since: Timestamp,
        now: Timestamp,
    ) -> Result<Self, IncrementFailure> {
        let (mut total, mut mine) = (None, None);
        for cell in record.into_iter().flat_map(|record| record.live_value(member, now)) {
            let number = number_of(&cell).ok_or(IncrementFailure::NotANumber)?;
            *total.get_or_insert(0) += i128::from(number);
            if let Some(share) = cell.share.filter(|it| it.node == node && it.begun > since) {
                mine = mine.or_else(|| Some((share, number.checked_add(by)?)));
            }
        }
        let before = i64::try_from(total.unwrap_or(0)).map_err(|_| IncrementFailure::NotANumber)?;
        Ok(Self {
            total: before.checked_add(by).ok_or(IncrementFailure::OutOfRange)?,
            is_new: total.is_none(),
            share: mine.map(|(share, _)| share),
            sum: mine.map_or(by, |(_, sum)| sum),
        })
    }
}

/// What a cell adds to a counter. `None` if it is a value that is not a number.
fn number_of(cell: &Cell<'_>) -> Option<i64> {
    match cell.share {
        Some(_) => Some(cell.word(ValueKind::Sum).map_or(0, i64::from_le_bytes)),
        None => parse_number(&cell.bytes),
    }
}

/// The number in a value plus all shares, and the newest timestamp. `None` if there are no shares, or the value is
/// not a number. Such shares were written by a node that had not seen the value yet, and do not count.
#[inline]
fn total<'a>(
    first: &Cell<'_>,
    others: impl Iterator<Item = Cell<'a>>,
) -> Option<(i128, Timestamp)> {
    let mut others = others.peekable();
    if first.share.is_none() {
        others.peek()?;
    }
    let start = (i128::from(number_of(first)?), first.version.timestamp);
    others.try_fold(start, |(total, newest), cell| {
        Some((total + i128::from(number_of(&cell)?), newest.max(cell.version.timestamp)))
    })
}

/// The bytes that a reader finds in the live cells of a key or member.
#[inline]
pub(crate) fn value<'a>(first: &Cell<'a>, others: impl Iterator<Item = Cell<'a>>) -> Cow<'a, [u8]> {
    match (total(first, others), first.bytes) {
        (Some((total, _)), _) => total.to_string().into_bytes().into(),
        (None, Unpacked::Held(bytes)) => bytes.into(),
        (None, computed) => computed.to_vec().into(),
    }
}

/// The value and timestamp that a reader finds in the live cells of a key or member. `held` is the entry of the
/// first cell, if there is one to share the bytes with.
pub(crate) fn found<'a>(
    first: &Cell<'_>,
    others: impl Iterator<Item = Cell<'a>>,
    held: Option<&Entry>,
) -> Found {
    if let Some((total, timestamp)) = total(first, others) {
        return Found { value: Value::new(total.to_string()), timestamp, expires: None };
    }
    let value = held.and_then(Entry::value).cloned().unwrap_or_else(|| first.to_value());
    Found { value, timestamp: first.version.timestamp, expires: None }
}
