//! Commands that block: the keys and timeouts of blocking pops and reads, and `WAIT`.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]

use std::sync::Arc;
use std::time::Duration;

use lally_domain::Key;
use lally_ports::{ClientApi, ClientError, RequestOptions};
use tokio::time::{Instant, sleep};

use crate::commands::streams::reads::Read;
use crate::execution::context::{integer, positive};
use crate::execution::databases;
use crate::protocol::numbers::parse_float;
use crate::protocol::reply::{CommandError, Reply};
use crate::server::clients::{ClientInfo, Unblock};
use crate::table::command::Command;

/// The polling interval of `WAIT`.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) const UNBLOCKED: CommandError =
    CommandError::new("UNBLOCKED client unblocked via CLIENT UNBLOCK");

/// Why a blocked client stopped waiting.
pub(crate) enum End {
    Changed,
    TimedOut,
    Unblocked(Unblock),
    Closed,
}

/// The keys that a blocked command waits on. For streams, they also name the awaited event.
pub(crate) fn awaited_keys(
    client_id: u64,
    db: u32,
    command: &Command,
    arguments: &[&[u8]],
) -> Vec<Key> {
    if command.group == "stream" {
        let read = Read::parse(arguments).unwrap_or_default();
        let awaited = read.awaited(client_id);
        return awaited
            .filter_map(|(name, it)| databases::key(db, name).ok()?.with_member(it.member()).ok())
            .collect();
    }
    command.read_keys(arguments).filter_map(|name| databases::key(db, name).ok()).collect()
}

/// Returns `arguments` with the final ones replaced by `last`.
pub(crate) fn with_last<'a>(arguments: &[&'a [u8]], last: &'a [Vec<u8>]) -> Vec<&'a [u8]> {
    let first = arguments.iter().copied().take(arguments.len().saturating_sub(last.len()));
    first.chain(last.iter().map(Vec::as_slice)).collect()
}

/// Parses the timeout of a blocking command. `None` means forever.
pub(crate) fn blocking_timeout(
    command: &Command,
    arguments: &[&[u8]],
) -> Result<Option<Duration>, CommandError> {
    if command.group == "stream" {
        return Ok(Read::parse(arguments)?.timeout);
    }
    let is_first = command.keys.counted_at == 2;
    let seconds = if is_first { arguments.get(1) } else { arguments.last() };
    let seconds =
        parse_float(seconds.copied().unwrap_or_default()).filter(|seconds| seconds.is_finite());
    let seconds = seconds.ok_or(CommandError::new("ERR timeout is not a float or out of range"))?;
    if seconds < 0.0 {
        return Err(CommandError::new("ERR timeout is negative"));
    }
    let timeout =
        Duration::try_from_secs_f64(seconds).ok().filter(|timeout| timeout.as_secs() < 1 << 31);
    let timeout = timeout.ok_or(CommandError::new("ERR timeout is out of range"))?;
    Ok(Some(timeout).filter(|timeout| !timeout.is_zero()))
}

/// Implements `WAIT`: waits until enough other nodes have all earlier writes, and replies with their number.
pub(crate) async fn wait(
    api: &dyn ClientApi,
    info: &Arc<ClientInfo>,
    args: &[&[u8]],
    reply: &mut Reply,
) -> Result<(), CommandError> {
    let wanted = positive(args[1])?;
    let ms = integer(args[2])?;
    let ms = u64::try_from(ms).map_err(|_| CommandError::new("ERR timeout is negative"))?;
    let deadline = (ms > 0).then(|| Instant::now() + Duration::from_millis(ms));
    let mut count = 0;
    let counted = {
        let _blocked = info.block();
        tokio::select! {
            biased;
            counted = count_copies(api, wanted, deadline, &mut count) => counted,
            () = info.kill.cancelled() => Ok(()),
            mode = info.unblocked() => if mode == Unblock::Error { Err(UNBLOCKED) } else { Ok(()) },
        }
    };
    counted.map(|()| reply.count(count))
}

/// Updates `count` until `wanted` other nodes have all earlier writes, or until the deadline. Cancel safe.
async fn count_copies(
    api: &dyn ClientApi,
    wanted: usize,
    deadline: Option<Instant>,
    count: &mut usize,
) -> Result<(), CommandError> {
    loop {
        // The call to the primary needs some time.
        let left =
            deadline.map(|at| at.saturating_duration_since(Instant::now()).max(10 * POLL_INTERVAL));
        let options = RequestOptions {
            timeout: left.filter(|left| left.as_secs() == 0),
            ..RequestOptions::default()
        };
        // Ask for one more node at a time, because a call that times out returns no count.
        let (before, next) = (*count, wanted.min(*count + 1).try_into().unwrap_or(u32::MAX));
        match api.wait_for_copies(next, options).await {
            Err(ClientError::NoPrimary | ClientError::NoOwner | ClientError::Overloaded(_)) => {}
            found => *count = before.max(found? as usize),
        }
        if *count >= wanted || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Ok(());
        }
        if *count == before {
            sleep(POLL_INTERVAL).await;
        }
    }
}
