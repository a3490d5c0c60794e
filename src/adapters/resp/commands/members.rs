//! What hashes, sets and sorted sets have in common: random members, and scans.

use rand::RngExt;
use xxhash_rust::xxh3::xxh3_64;

use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::domain::{Found, Key, KeyType, MemberOrder, MemberSlice};

use super::context::{Context, Done, integer, is};
use super::listing::ScanOptions;

/// Smaller collections are returned at once by a scan. Larger ones come in pages of at least this size.
const SCANNED_AT_ONCE: usize = 1_000;

/// Each page of a scan reads all members. With a limited number of pages, a whole scan takes linear time.
const MAX_PAGES: usize = 64;

/// Up to this many random members are looked up one by one. For more, all members are read.
const MAX_LOOKED_UP: usize = 4;

pub(crate) fn name(member: &Key) -> Vec<u8> {
    member.member().unwrap_or_default().into_owned()
}

/// How often the same member may be in a reply.
const MAX_REPEATED: i64 = 1_000_000;

/// A random member.
pub(crate) fn random(
    c: &mut Context<'_>,
    key: &Key,
    wanted: KeyType,
) -> Result<Option<(Key, Found)>, CommandError> {
    Ok(random_some(c, key, wanted, 1)?.pop())
}

/// Several random members: different ones, or, if the count is negative, perhaps the same one several times.
pub(crate) fn random_some(
    c: &mut Context<'_>,
    key: &Key,
    wanted: KeyType,
    count: i64,
) -> Result<Vec<(Key, Found)>, CommandError> {
    let len = c.len(key, wanted)?;
    let amount = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let all = MemberSlice::all(key.clone(), MemberOrder::Name);
    let mut random = rand::rng();
    let places: Vec<usize> = if len == 0 {
        Vec::new()
    } else if count < 0 {
        (0..amount).map(|_| random.random_range(0..len)).collect()
    } else if amount < len {
        rand::seq::index::sample(&mut random, len, amount).into_vec()
    } else {
        return Ok(c.data.members(&all));
    };
    if places.len() <= MAX_LOOKED_UP {
        let look_up = |skip| c.data.members(&MemberSlice { skip, limit: 1, ..all.clone() }).pop();
        return Ok(places.into_iter().filter_map(look_up).collect());
    }
    let members = c.data.members(&all);
    Ok(places.into_iter().filter_map(|place| members.get(place).cloned()).collect())
}

/// `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER`. `push` writes the value of a member.
pub(crate) fn random_reply(
    c: &mut Context<'_>,
    a: &[&[u8]],
    wanted: KeyType,
    option: &str,
    push: fn(&mut Reply, &Found),
) -> Done {
    let key = c.key(a[1])?;
    let Some(count) = a.get(2) else {
        let member = random(c, &key, wanted)?;
        c.reply.optional(member.map(|(member, _)| name(&member)));
        return Ok(());
    };
    let count = integer(count)?;
    let with_values = match a.get(3..).unwrap_or_default() {
        [] => false,
        [word] if !option.is_empty() && is(word, option) => true,
        _ => return Err(CommandError::SYNTAX),
    };
    if count < -MAX_REPEATED || (with_values && count > i64::MAX / 2) {
        return Err(CommandError::new("ERR value is out of range"));
    }
    let members = random_some(c, &key, wanted, count)?;
    let in_pairs = with_values && c.reply.is_resp3;
    c.reply.array(members.len() * if with_values && !in_pairs { 2 } else { 1 });
    for (member, found) in members {
        if c.reply.refused.is_some() {
            break;
        }
        if in_pairs {
            c.reply.array(2);
        }
        c.reply.bulk(name(&member));
        if with_values {
            push(&mut c.reply, &found);
        }
    }
    Ok(())
}

/// `HSCAN`, `SSCAN` and `ZSCAN`.
///
/// The cursor is a place in the order of the hashes of the members. So it means the same on every node, and a member that exists
/// during the whole scan is returned, whatever happens to others.
pub(crate) fn scan(
    c: &mut Context<'_>,
    a: &[&[u8]],
    wanted: KeyType,
    push: Option<fn(&mut Reply, &Found)>,
) -> Done {
    let options = ScanOptions::parse(a[2], &a[3..])?;
    let key = c.key(a[1])?;
    let members = c.members(&key, wanted)?;
    let (mut next, mut page) = (0, members);
    if page.len() > SCANNED_AT_ONCE {
        let limit = options.count.max(SCANNED_AT_ONCE).max(page.len() / MAX_PAGES);
        let place = |member: &Key| (xxh3_64(&name(member)) >> 16) + 1;
        let placed = page.into_iter().map(|member| (place(&member.0), member));
        let mut placed: Vec<_> = placed.filter(|(place, _)| *place >= options.cursor).collect();
        placed.sort_unstable_by_key(|(place, _)| *place);
        if let Some((last, _)) = placed.get(limit) {
            // Members with the same hash stay together.
            next = *last;
            placed.retain(|(place, _)| *place < next);
        }
        page = placed.into_iter().map(|(_, member)| member).collect();
    }
    page.retain(|(member, _)| options.matches(&name(member)));
    let push = push.filter(|_| !options.without_values);
    c.reply.array(2);
    c.reply.bulk(next.to_string());
    c.reply.array(page.len() * if push.is_some() { 2 } else { 1 });
    for (member, found) in page {
        c.reply.bulk(name(&member));
        if let Some(push) = push {
            push(&mut c.reply, &found);
        }
    }
    Ok(())
}
