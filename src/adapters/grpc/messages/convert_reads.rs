//! Converts read requests, and the key states that answer them, to messages and back.

use lally_domain::layout::Epoch;
use lally_domain::{Entry, Key, KeyState, KeyedEntry, Part, ReadTarget};
use lally_ports::PeerError;

use super::convert::{
    Malformed, entry_from_wire, entry_to_wire, key_from_wire, keyed_from_wire, stored,
};
use super::wire;

/// Maximum number of members in a page.
const MAX_PAGE_MEMBERS: usize = 10_000;

pub(crate) fn target_to_wire(target: &ReadTarget, epoch: Epoch) -> wire::Read {
    let members = match target {
        ReadTarget::Value(_) => None,
        ReadTarget::Members { after, limit, .. } => Some(wire::MemberPage {
            after: after.as_ref().map(stored).unwrap_or_default(),
            limit: *limit as u64,
        }),
    };
    wire::Read { key: stored(target.key()), members, epoch: epoch.0 }
}

pub(crate) fn target_from_wire(read: &wire::Read) -> Result<ReadTarget, Malformed> {
    let key = key_from_wire(&read.key)?;
    let Some(page) = &read.members else { return Ok(ReadTarget::Value(key)) };
    let after = Some(&page.after).filter(|after| !after.is_empty());
    let after = after.map(|after| key_from_wire(after)).transpose()?;
    Ok(ReadTarget::Members {
        key,
        after,
        limit: usize::try_from(page.limit).unwrap_or(usize::MAX).min(MAX_PAGE_MEMBERS),
    })
}

pub(crate) fn copy_from_wire(reply: wire::reply::Kind) -> Result<KeyState, PeerError> {
    match reply {
        wire::reply::Kind::Copy(copy) => {
            let state = |entry: Option<wire::Entry>, part| {
                let entry = entry.as_ref().map(entry_from_wire).transpose()?;
                let is_right = entry.as_ref().is_none_or(|entry| entry.part() == part);
                if is_right {
                    Ok(KeyState::from(entry))
                } else {
                    Err(Malformed::from("a mixed-up copy"))
                }
            };
            let own = state(copy.entry, Part::Own)?;
            let head = own.merge(state(copy.expiry, Part::Expiry)?);
            let part = |part: &wire::Entry| {
                let KeyedEntry { key, entry } = keyed_from_wire(part)?;
                if key.is_part() { Ok((key, entry)) } else { Err(Malformed::from("no part")) }
            };
            let parts = copy.parts.iter().map(part).collect::<Result<_, _>>()?;
            let through = Some(&copy.through).filter(|through| !through.is_empty());
            let through = through.map(|through| key_from_wire(through)).transpose()?;
            Ok(KeyState { parts, through, ..head })
        }
        wire::reply::Kind::Rejected(why) => Err(PeerError::Rejected(why)),
        _ => Err(Malformed::from("unexpected reply to a read").into()),
    }
}

pub(crate) fn copy_to_wire(copy: &KeyState) -> wire::reply::Kind {
    let wire = |part| copy.get(part).map(entry_to_wire);
    let part =
        |(key, entry): (&Key, &Entry)| wire::Entry { key: stored(key), ..entry_to_wire(entry) };
    wire::reply::Kind::Copy(Box::new(wire::Copy {
        entry: wire(Part::Own),
        expiry: wire(Part::Expiry),
        parts: copy.parts.iter().map(part).collect(),
        through: copy.through.as_ref().map(stored).unwrap_or_default(),
    }))
}
