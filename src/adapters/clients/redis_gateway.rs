//! `RedisGateway`: how the HTTP server runs Redis commands. With it, each command has one implementation, and
//! neither protocol module depends on the other.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use lally_domain::{Access, NodeId};
use schemars::JsonSchema;
use serde::Serialize;

use crate::access::AuthorizedClient;
use crate::errors::ApiError;
use crate::stats::activity::NodeActivity;
use crate::stats::history::Sample;

/// Runs Redis commands for HTTP clients.
/// All methods are cancel safe, but commands that have begun may take effect.
#[async_trait]
pub trait RedisGateway: Send + Sync {
    /// Runs commands in a session of their own. Returns one reply for each, in RESP3. The commands count in the metrics and
    /// towards `max_in_flight` as those of any connection do.
    async fn run(
        &self,
        client: AuthorizedClient,
        db: u32,
        commands: &[Vec<&[u8]>],
    ) -> Result<Vec<u8>, ApiError>;

    /// Runs commands such as `SUBSCRIBE`. The stream ends when a connection would be closed. The caller has to end it when
    /// the token changes.
    async fn subscribe(
        &self,
        client: AuthorizedClient,
        commands: &[Vec<&[u8]>],
    ) -> Result<BoxStream<'static, Published>, ApiError>;

    /// The commands that [`run`](Self::run) takes, each followed by its subcommands.
    fn help(&self, access: &Access) -> Vec<CommandHelp>;

    /// `HOST:PORT` of the nodes whose Redis port is known.
    async fn addresses(&self) -> BTreeMap<NodeId, String>;

    /// The client activity of each node that responds, including this one.
    async fn activity(&self) -> Vec<NodeActivity>;

    /// The history samples after this Unix time, from each node that responds.
    async fn history(&self, since_ms: i64) -> Vec<Sample>;
}

/// A message for a subscriber.
pub struct Published {
    /// The channel that the message was published to.
    pub channel: Bytes,
    /// The pattern that matched the channel, for a subscription by pattern.
    pub pattern: Option<Bytes>,
    /// The content of the message.
    pub message: Bytes,
}

/// A Redis command or subcommand.
#[derive(Serialize, JsonSchema)]
pub struct CommandHelp {
    /// The name in lower case, such as `set` or `xinfo groups`.
    pub name: String,
    /// What follows the name. Words in capitals are keywords, and parts in brackets are optional.
    pub arguments: &'static str,
    /// What it does, in one line.
    pub summary: &'static str,
    /// Its section in the documentation.
    pub group: &'static str,
    /// Whether it may change data.
    pub writes: bool,
    /// Whether the token allows it, at least for some keys.
    pub allowed: bool,
}
