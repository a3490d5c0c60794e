//! `Limits`: the limits that stay the same while a node runs. Those that can change are in `settings`.

use std::time::Duration;

use super::errors::Mistake;
use super::settings::{Reader, count, duration, size};

const KIB: u64 = 1_024;
const MIB: u64 = 1_024 * KIB;
const GIB: u64 = 1_024 * MIB;

/// The least default of `max_reply_memory`. It holds the longest value with every byte escaped.
const MIN_REPLY_MEMORY: u64 = 128 * MIB;

/// The range of all timeouts, in milliseconds.
const MIN_TIMEOUT_MS: u64 = 10;
const MAX_TIMEOUT_MS: u64 = 3_600_000;

/// The fixed limits of a node. docs/limits.md says what happens when each is exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of request bodies that did not arrive together with their headers.
    pub max_pending_bytes: usize,
    /// Bytes of long replies that wait to be sent.
    pub max_reply_memory: usize,
    /// The number of headers in a request.
    pub max_headers: usize,
    /// Bytes of all headers of a request.
    pub max_header_bytes: usize,
    /// How long a client may stop reading its response.
    pub write_timeout: Duration,
    /// Bytes that are queued for the log.
    pub max_log_queue: usize,
    /// Bytes of hints for one member.
    pub max_hints: usize,
    /// The number of open connections from other nodes.
    pub max_peer_connections: usize,
    /// The number of concurrent calls on one of these connections.
    pub max_peer_streams: u32,
    /// The timeout of a call to another node.
    pub peer_timeout: Duration,
}

impl Limits {
    pub(super) fn read(from: &Reader<'_>, max_memory: Option<u64>) -> Result<Self, Mistake> {
        let for_replies = (max_memory.unwrap_or_default() / 4).clamp(MIN_REPLY_MEMORY, 64 * GIB);
        let timeout = |key| from.required(key, |v| duration(v, MIN_TIMEOUT_MS, MAX_TIMEOUT_MS));
        let many = |key, min, max| from.required(key, |v| count(v, min, max));
        Ok(Self {
            max_pending_bytes: from.required("max_pending_bytes", |v| size(v, MIB, 64 * GIB))?,
            max_reply_memory: from
                .optional("max_reply_memory", |v| size(v, MIB, 64 * GIB))?
                .unwrap_or(usize::try_from(for_replies).unwrap_or(usize::MAX)),
            max_headers: many("max_headers", 8, 1_024)?,
            // The HTTP library needs at least 8 KiB.
            max_header_bytes: from.required("max_header_bytes", |v| size(v, 8 * KIB, MIB))?,
            write_timeout: timeout("write_timeout")?,
            max_log_queue: from.required("max_log_queue", |v| size(v, MIB, 64 * GIB))?,
            max_hints: from.required("max_hints", |v| size(v, 64 * KIB, 64 * GIB))?,
            max_peer_connections: many("max_peer_connections", 1, 1_000_000)?,
            max_peer_streams: from.required("max_peer_streams", |v| count(v, 16, 65_536))?,
            peer_timeout: from.required("peer_timeout", |v| duration(v, 100, 60_000))?,
        })
    }
}
