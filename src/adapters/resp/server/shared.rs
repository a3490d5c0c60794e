//! `Shared`: what all connections of a node share. The node itself uses it to run the programs of other nodes.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::{Buf, BufMut, Bytes};

use crate::adapters::clients::options::{ClientOptions, LiveOptions};
use crate::adapters::clients::reply_budget::ReplyBudget;
use crate::adapters::resp::commands::batch;
use crate::adapters::resp::commands::watched::ReadWatchedKeys;
use crate::adapters::resp::scripts::engine::{Scripts, sha1};
use crate::ports::{Program, Programs};

use super::census::{Census, REPORT};
use super::client_calls::CLIENT;
use super::clients::Clients;
use super::messages::{Message, Subscribers};

/// What the home node publishes is a list of texts. These are the first ones. A channel and a message follow, or a script.
pub(crate) const PUBLISH: &[u8] = b"publish";
pub(crate) const SCRIPT_LOADED: &[u8] = b"loaded";
pub(crate) const SCRIPT_RUN: &[u8] = b"run";
pub(crate) const SCRIPTS_FLUSHED: &[u8] = b"flushed";

pub(crate) struct Shared {
    /// Tells this process from the other nodes.
    pub(super) id: u64,
    pub(crate) census: Census,
    pub(crate) clients: Clients,
    pub(crate) scripts: Scripts,
    pub(crate) subscribers: Subscribers,
    pub(crate) reply_budget: ReplyBudget,
    /// Commands carried out for clients of this node.
    pub(crate) commands: AtomicU64,
}

impl Shared {
    fn new(options: &LiveOptions, id: u64) -> Self {
        Self {
            id,
            census: Census::default(),
            clients: Clients::new(id),
            scripts: Scripts::default(),
            subscribers: Subscribers::default(),
            reply_budget: options.reply_budget().clone(),
            commands: AtomicU64::default(),
        }
    }
}

impl Default for Shared {
    fn default() -> Self {
        Self::new(&ClientOptions::default().into(), 0)
    }
}

/// Runs the commands of Redis clients for other nodes, and delivers their messages.
#[derive(Clone, Default)]
pub struct RedisPrograms(pub(crate) Arc<Shared>);

impl RedisPrograms {
    /// For a server with these options. Replies and messages count towards their `max_reply_memory`. `id` is a
    /// random number. It keeps the clients of different nodes apart.
    pub fn new(options: &LiveOptions, id: u64) -> Self {
        Self(Arc::new(Shared::new(options, id)))
    }
}

impl Programs for RedisPrograms {
    fn decode(&self, program: &Bytes) -> Option<Arc<dyn Program>> {
        match ReadWatchedKeys::decode(program) {
            Some(watch) => Some(Arc::new(watch)),
            None => Some(Arc::new(batch::decode(&self.0, program)?)),
        }
    }

    fn deliver(&self, message: &Bytes) {
        let Shared { subscribers, reply_budget, scripts, .. } = &*self.0;
        match decode_texts(message).as_slice() {
            [kind, channel, text] if kind == PUBLISH => {
                subscribers.deliver(
                    Message { channel: Bytes::copy_from_slice(channel), text: text.clone() },
                    reply_budget,
                );
            }
            [kind, source] => {
                _ = scripts.sources.lock().insert(&sha1(source), source, kind == SCRIPT_LOADED);
            }
            [kind] if kind == SCRIPTS_FLUSHED => drop(std::mem::take(&mut *scripts.sources.lock())),
            _ => {}
        }
    }

    fn remembered(&self) -> Vec<Bytes> {
        let message = |(source, is_loaded): &(Bytes, bool)| {
            encode_texts(&[if *is_loaded { SCRIPT_LOADED } else { SCRIPT_RUN }, source])
        };
        self.0.scripts.sources.lock().all().map(message).collect()
    }

    fn answer(&self, question: &Bytes) -> Bytes {
        match decode_texts(question).as_slice() {
            [kind, report @ ..] if kind == REPORT => self
                .0
                .census
                .receive(report)
                .map_or_else(|| encode_texts(&[REPORT]), |()| Bytes::new()),
            [kind, arguments @ ..] if kind == CLIENT => {
                let arguments: Vec<&[u8]> = arguments.iter().map(|it| &**it).collect();
                self.0.clients.select(&arguments, None).unwrap_or_default().into()
            }
            _ => Bytes::new(),
        }
    }
}

/// Texts for another node. Each has its length before it: 4 bytes, big-endian.
pub(crate) fn encode_texts(texts: &[impl AsRef<[u8]>]) -> Bytes {
    let mut out = Vec::with_capacity(texts.iter().map(|text| 4 + text.as_ref().len()).sum());
    for text in texts {
        out.put_u32(u32::try_from(text.as_ref().len()).unwrap_or(u32::MAX));
        out.put_slice(text.as_ref());
    }
    out.into()
}

/// The texts up to the first one that is cut short.
pub(crate) fn decode_texts(bytes: &Bytes) -> Vec<Bytes> {
    let mut rest = bytes.clone();
    let next = || {
        let len = usize::try_from(rest.try_get_u32().ok()?).ok()?;
        (len <= rest.len()).then(|| rest.split_to(len))
    };
    std::iter::from_fn(next).collect()
}
