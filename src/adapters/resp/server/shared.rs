//! `Shared`: what all connections of a node share. The node itself uses it to run the programs of other nodes.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;

use crate::adapters::clients::options::{ClientOptions, LiveOptions};
use crate::adapters::clients::reply_budget::ReplyBudget;
use crate::adapters::resp::commands::joint::decode;
use crate::adapters::resp::scripts::engine::Scripts;
use crate::ports::{Program, Programs};

use super::clients::Clients;
use super::messages::{Message, Subscribers};

pub(crate) struct Shared {
    pub(crate) clients: Clients,
    pub(crate) scripts: Scripts,
    pub(crate) subscribers: Subscribers,
    pub(crate) reply_budget: ReplyBudget,
    /// Commands carried out for clients of this node.
    pub(crate) commands: AtomicU64,
}

impl Shared {
    fn new(options: &LiveOptions) -> Self {
        Self {
            clients: Clients::default(),
            scripts: Scripts::default(),
            subscribers: Subscribers::default(),
            reply_budget: options.reply_budget().clone(),
            commands: AtomicU64::default(),
        }
    }
}

impl Default for Shared {
    fn default() -> Self {
        Self::new(&ClientOptions::default().into())
    }
}

/// Runs the commands of Redis clients for other nodes, and delivers their messages.
#[derive(Clone, Default)]
pub struct RedisPrograms(pub(crate) Arc<Shared>);

impl RedisPrograms {
    /// For a server with these options. Replies and messages count towards their `max_reply_memory`.
    pub fn new(options: &LiveOptions) -> Self {
        Self(Arc::new(Shared::new(options)))
    }
}

impl Programs for RedisPrograms {
    fn decode(&self, program: &Bytes) -> Option<Arc<dyn Program>> {
        decode(&self.0, program)
    }

    fn deliver(&self, message: &Bytes) -> u64 {
        let Shared { subscribers, reply_budget, .. } = &*self.0;
        Message::decode(message).map_or(0, |message| subscribers.deliver(message, reply_budget))
    }
}
