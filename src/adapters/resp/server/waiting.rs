//! Commands that wait for other clients or nodes.

use std::time::Duration;

use crate::adapters::resp::commands::command::Command;
use crate::adapters::resp::protocol::numbers::parse_float;
use crate::adapters::resp::protocol::reply::CommandError;

/// How a wait for other clients ended.
pub(super) enum End {
    Changed,
    TimedOut,
    Unblocked,
    Closed,
}

/// How long a command waits; `None` means for ever.
pub(super) fn blocking_timeout(
    command: &Command,
    arguments: &[&[u8]],
) -> Result<Option<Duration>, CommandError> {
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
