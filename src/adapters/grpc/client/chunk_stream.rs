//! `ChunkStream`: entries or summaries that a peer streams to this node, put together from its messages.
//!
//! A part of a chunk is passed on as an empty chunk, so that the receiver sees that the peer is alive. Over a slow
//! link, a large value can take longer than the timeout for a silent peer.

use async_trait::async_trait;
use futures_util::StreamExt;
use lally_domain::{KeyedEntry, Summary};
use lally_ports::{EntryChunk, EntryStream, PeerError};
use tonic::Streaming;

use crate::messages::convert::{Malformed, chunk_from_wire, summaries_from_wire};
use crate::messages::fragments::{Fragmented, Reassembly};
use crate::messages::handshake::error;
use crate::messages::wire::{Chunk, SummaryChunk};

pub(crate) struct ChunkStream<M, T> {
    messages: Streaming<M>,
    reassembly: Reassembly,
    from_wire: fn(&M) -> Result<EntryChunk<T>, Malformed>,
    ended: bool,
}

impl ChunkStream<Chunk, KeyedEntry> {
    pub(crate) fn entries(messages: Streaming<Chunk>) -> Self {
        Self::new(messages, chunk_from_wire)
    }
}

impl ChunkStream<SummaryChunk, Summary> {
    pub(crate) fn summaries(messages: Streaming<SummaryChunk>) -> Self {
        Self::new(messages, summaries_from_wire)
    }
}

impl<M: Fragmented, T> ChunkStream<M, T> {
    fn new(messages: Streaming<M>, from_wire: fn(&M) -> Result<EntryChunk<T>, Malformed>) -> Self {
        Self { messages, reassembly: Reassembly::default(), from_wire, ended: false }
    }

    async fn read(&mut self) -> Option<Result<EntryChunk<T>, PeerError>> {
        let part = match self.messages.next().await? {
            Ok(part) => part,
            Err(status) => return Some(Err(error(&status))),
        };
        Some(match self.reassembly.accept(part) {
            Ok(Some(chunk)) => (self.from_wire)(&chunk).map_err(Into::into),
            Ok(None) => Ok(EntryChunk { entries: Vec::new(), complete_through: None }),
            Err(why) => Err(PeerError::Protocol(why)),
        })
    }
}

#[async_trait]
impl<M: Fragmented, T: Send + 'static> EntryStream<T> for ChunkStream<M, T> {
    async fn next(&mut self) -> Option<Result<EntryChunk<T>, PeerError>> {
        if self.ended {
            return None;
        }
        let next = self.read().await;
        self.ended = !matches!(next, Some(Ok(_)));
        next
    }
}
