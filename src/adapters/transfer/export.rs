//! Writes a snapshot as a file, piece by piece, on a thread of its own.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::adapters::entry_json::JsonBytes;
use crate::ports::Snapshot;

use super::lines::{Line, write_key};
use super::rdb::writer::write_file;

/// The header of a response that says how many keys follow.
pub(crate) const KEYS_HEADER: &str = "lally-keys";

const PIECE_BYTES: usize = 256 * 1_024;

/// The format of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Format {
    #[default]
    Json,
    Rdb,
}

/// The pieces of a file. If it is incomplete, the last one is an error. Dropping this ends the export.
pub(crate) type Pieces = BoxStream<'static, io::Result<Bytes>>;

/// Sends `None` when the file is complete.
struct Sender(mpsc::Sender<Option<Bytes>>);

impl Write for Sender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = bytes.get(..PIECE_BYTES).unwrap_or(bytes);
        self.0.blocking_send(Some(Bytes::copy_from_slice(piece))).map_err(io::Error::other)?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn export(snapshot: Snapshot, format: Format) -> Pieces {
    let (sender, pieces) = mpsc::channel(2);
    tokio::task::spawn_blocking(move || {
        let Snapshot { now, records, libraries, turn: _turn } = snapshot;
        let mut out = BufWriter::with_capacity(PIECE_BYTES, Sender(sender.clone()));
        if format == Format::Rdb {
            write_file(records, &libraries, now, &mut out)?;
        } else {
            for code in &libraries {
                Line { library: Some(JsonBytes::of_bytes(code)), ..Line::default() }
                    .write(&mut out)?;
            }
            records.into_iter().try_for_each(|record| write_key(&record, now, &mut out))?;
        }
        out.flush()?;
        sender.blocking_send(None).map_err(io::Error::other)
    });
    Box::pin(stream::try_unfold(pieces, |mut pieces| async move {
        let piece = pieces.recv().await.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(piece.map(|piece| (piece, pieces)))
    }))
}
