//! What an import and an export have in common: the nodes, the form of a line, and batches of operations.

use std::fmt::Write;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use serde::{Deserialize, Serialize};

use crate::adapters::entry_json::{JsonBytes, JsonValue};
use crate::adapters::http::MAX_TTL_MS;

use crate::app::cli::remote::{ADDR_HELP, Login, address};

/// The maximum number of keys, and of bytes, in one request. Every node accepts bodies of 2 MiB, unless it is told otherwise.
pub(super) const BATCH_KEYS: usize = 1_000;
pub(super) const BATCH_BYTES: usize = 1 << 20;

pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The nodes that take part.
#[derive(Debug, Args)]
pub(super) struct Nodes {
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_parser = address,
        value_delimiter = ',',
        help = format!("{ADDR_HELP}. Several, separated by commas: the others take over if one fails")
    )]
    pub(super) addr: Vec<String>,
    #[command(flatten)]
    pub(super) login: Login,
}

/// One key or member, as it is written and read. Without a value and a member, it only says when the key expires.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Line<'a> {
    #[serde(borrow)]
    pub(super) key: JsonBytes<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) member: Option<JsonBytes<'a>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) value: Option<JsonValue<'a>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) expires: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ttl_ms: Option<u64>,
    /// When the field expires. A line with this says nothing else.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) member_expires: Option<String>,
}

/// An operation of a batch.
#[derive(Debug)]
pub(super) struct Operation {
    /// The number of its line.
    pub(super) line: u64,
    /// As JSON.
    pub(super) text: String,
    /// When the written key expires. The time that is left is computed when the operation is sent.
    pub(super) expires: Option<jiff::Timestamp>,
}

/// Operations on their way to a node.
#[derive(Debug, Default)]
pub(super) struct Batch {
    operations: Vec<Operation>,
    bytes: usize,
}

impl Batch {
    pub(super) fn push(&mut self, operation: Operation) {
        self.bytes += operation.text.len();
        self.operations.push(operation);
    }

    pub(super) const fn len(&self) -> usize {
        self.operations.len()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    pub(super) const fn is_full(&self) -> bool {
        self.len() >= BATCH_KEYS || self.bytes >= BATCH_BYTES
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = u64> {
        self.operations.iter().map(|operation| operation.line)
    }

    pub(super) fn first_line(&self) -> Option<u64> {
        self.lines().next()
    }

    /// Removes the first operations.
    pub(super) fn drop_first(&mut self, count: usize) {
        self.operations.drain(..count.min(self.len()));
    }

    /// The body of a request with the first operations.
    pub(super) fn body(&self, limit: usize) -> Bytes {
        let mut body = String::with_capacity(self.bytes + 32 * self.len().min(limit) + 32);
        body.push_str(r#"{"operations":["#);
        for (place, operation) in self.operations.iter().take(limit).enumerate() {
            body.push_str(if place > 0 { "," } else { "" });
            match (operation.expires, operation.text.strip_suffix("}}")) {
                (Some(expires), Some(text)) => {
                    let left = expires.as_millisecond() - jiff::Timestamp::now().as_millisecond();
                    // Redis clients can set a longer TTL than the API accepts.
                    let left = left.clamp(1, MAX_TTL_MS.cast_signed());
                    write!(body, r#"{text},"ttl_ms":{left}}}}}"#).unwrap_or_default();
                }
                _ => body.push_str(&operation.text),
            }
        }
        body.push_str("]}");
        body.into()
    }
}

/// The answer to `/batch`. Its results are answers or refusals.
#[derive(Deserialize)]
pub(super) struct BatchAnswer<T> {
    pub(super) results: Vec<T>,
}
