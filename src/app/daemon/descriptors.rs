//! Raises the limit for file descriptors, and warns if connections may need more.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The file descriptors that a node needs besides connections from outside: for the log, the lock, the
/// listeners, the runtime, and its own connections to peers.
const RESERVED_DESCRIPTORS: u64 = 256;

/// `OPEN_MAX` of macOS. It allows this soft limit on every machine.
const MACOS_OPEN_MAX: u64 = 10_240;

/// Raises the soft limit to the hard limit. Soft limits are low because some programs keep descriptors in
/// fixed tables. This one does not.
pub(crate) fn raise_limit(connections: usize) {
    let needed = (connections as u64).saturating_add(RESERVED_DESCRIPTORS);
    let set = |limit| setrlimit(Resource::Nofile, limit).is_ok();
    let raised = raise(getrlimit(Resource::Nofile), needed, set);
    if let Some(descriptors) = raised.filter(|raised| *raised < needed) {
        tracing::warn!(
            descriptors,
            needed,
            "file descriptor limit too low for the allowed connections: raise it (ulimit -n, \
             LimitNOFILE), or lower max_connections and max_peer_connections"
        );
    }
}

/// Tries higher soft limits until `set` accepts one. Returns the soft limit in force, or `None` if there is no limit.
///
/// macOS starts with 256. It reports no hard limit, but may refuse a soft limit above `kern.maxfilesperproc`.
fn raise(limit: Rlimit, needed: u64, set: impl Fn(Rlimit) -> bool) -> Option<u64> {
    let before = limit.current?;
    [limit.maximum.unwrap_or(needed.max(MACOS_OPEN_MAX)), MACOS_OPEN_MAX]
        .into_iter()
        .find(|soft| *soft > before && set(Rlimit { current: Some(*soft), ..limit }))
        .or(limit.current)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_raised_to_accepted_maximum_and_never_lowered() {
        for (soft, hard, accepted, needed, raised) in [
            (1_024, Some(500_000), 500_000, 5_000, 500_000),
            (1_024, Some(1_024), 1_024, 5_000, 1_024),
            (256, None, 24_576, 15_000, 15_000),
            (256, None, 24_576, 50_000, MACOS_OPEN_MAX),
            (20_000, None, 24_576, 5_000, 20_000),
        ] {
            let set = |limit: Rlimit| limit.current.is_some_and(|soft| soft <= accepted);
            let limit = Rlimit { current: Some(soft), maximum: hard };
            assert_eq!(raise(limit, needed, set), Some(raised), "{limit:?}, {needed}");
        }
    }
}
