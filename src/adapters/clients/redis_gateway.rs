//! `RedisGateway`: what the Redis server does for clients of HTTP. So there is one implementation of each command, and neither
//! protocol names the other.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use schemars::JsonSchema;
use serde::Serialize;

use crate::domain::{Access, NodeId};

use super::access::AuthorizedClient;
use super::activity::NodeActivity;
use super::errors::ApiError;
use super::history::Sample;

/// All methods are cancel safe, but commands that have begun may take effect.
#[async_trait]
pub(crate) trait RedisGateway: Send + Sync {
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

    /// `HOST:PORT` of the members whose Redis port is known.
    async fn addresses(&self) -> BTreeMap<NodeId, String>;

    /// The activity of each member that answers, with this one.
    async fn activity(&self) -> Vec<NodeActivity>;

    /// Their samples after this Unix time.
    async fn history(&self, since_ms: i64) -> Vec<Sample>;
}

/// A message for a subscriber.
pub(crate) struct Published {
    pub(crate) channel: Bytes,
    pub(crate) pattern: Option<Bytes>,
    pub(crate) message: Bytes,
}

/// A Redis command or subcommand.
#[derive(Serialize, JsonSchema)]
pub(crate) struct CommandHelp {
    /// In lower case, such as `set` or `xinfo groups`.
    pub(crate) name: String,
    /// What follows the name. Words in capitals are keywords, and parts in brackets are optional.
    pub(crate) arguments: &'static str,
    /// What it does, in one line.
    pub(crate) summary: &'static str,
    /// Its section in the documentation.
    pub(crate) group: &'static str,
    /// Whether it may change data.
    pub(crate) writes: bool,
    /// Whether the token allows it, at least for some keys.
    pub(crate) allowed: bool,
}
