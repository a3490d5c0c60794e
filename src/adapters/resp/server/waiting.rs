//! Commands that wait for other clients or nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;

use crate::adapters::resp::commands::command::Command;
use crate::adapters::resp::commands::streams::reads::Read;
use crate::adapters::resp::protocol::numbers::parse_float;
use crate::adapters::resp::protocol::reply::CommandError;
use crate::domain::Key;

use super::clients::ClientInfo;
use super::session::Session;

pub(super) const UNBLOCKED: CommandError =
    CommandError::new("UNBLOCKED client unblocked via CLIENT UNBLOCK");

/// How a wait for other clients ended.
pub(super) enum End {
    Changed,
    TimedOut,
    Unblocked,
    Closed,
}

/// A client counts as blocked until this is dropped.
pub(super) struct Blocked(Arc<ClientInfo>);

impl Drop for Blocked {
    fn drop(&mut self) {
        self.0.is_blocked.store(false, Ordering::Relaxed);
    }
}

impl ClientInfo {
    pub(super) fn block(self: &Arc<Self>) -> Blocked {
        // A `CLIENT UNBLOCK` that came too late for the last wait must not end this one.
        self.unblock.notified().now_or_never();
        self.is_blocked.store(true, Ordering::Relaxed);
        Blocked(Arc::clone(self))
    }

    /// Completes when another client ends the wait of this one. Cancel safe.
    pub(super) async fn unblocked(&self) -> End {
        self.unblock.notified().await;
        if self.unblocked_by.load(Ordering::Relaxed) == 2 { End::Unblocked } else { End::TimedOut }
    }
}

impl Session {
    /// The keys that a command takes from, or what it waits for in streams.
    pub(super) fn awaited_keys(&self, command: &Command, arguments: &[&[u8]]) -> Vec<Key> {
        if command.group == "stream" {
            let read = Read::parse(arguments).unwrap_or_default();
            let awaited = read.awaited(self.info.id);
            return awaited
                .filter_map(|(name, it)| self.key(name).ok()?.with_member(it.member()).ok())
                .collect();
        }
        let has_target = matches!(command.name, "blmove" | "brpoplpush");
        let names =
            command.keys.of(arguments).into_iter().take(if has_target { 1 } else { usize::MAX });
        names.filter_map(|name| self.key(name).ok()).collect()
    }
}

/// These arguments, with others in place of the last ones.
pub(super) fn with_last<'a>(arguments: &[&'a [u8]], last: &'a [Vec<u8>]) -> Vec<&'a [u8]> {
    let first = arguments.iter().copied().take(arguments.len().saturating_sub(last.len()));
    first.chain(last.iter().map(Vec::as_slice)).collect()
}

/// How long a command waits; `None` means for ever.
pub(super) fn blocking_timeout(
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
