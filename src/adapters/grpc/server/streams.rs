//! Sends bulk transfers: many entries, or summaries of them.

use lally_ports::{EntryChunk, EntryStream};
use tokio::sync::mpsc;
use tonic::Status;

use crate::messages::fragments::{Fragmented, split};

/// Sends chunks as fast as the receiver takes them.
pub(crate) async fn send_chunks<T: Send + 'static, M: Fragmented>(
    mut entries: Box<dyn EntryStream<T>>,
    chunks: mpsc::Sender<Result<M, Status>>,
    to_wire: fn(&EntryChunk<T>) -> M,
) {
    while let Some(next) = entries.next().await {
        match next {
            Ok(chunk) => {
                for part in split(to_wire(&chunk)) {
                    if chunks.send(Ok(part)).await.is_err() {
                        return;
                    }
                }
            }
            Err(error) => {
                // If the stream is closed, the error cannot be reported.
                chunks.send(Err(Status::aborted(error.to_string()))).await.ok();
                return;
            }
        }
    }
}
