//! Writes a snapshot as a file, piece by piece, on a thread of its own.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use lally_ports::Snapshot;
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::entry_json::JsonBytes;
use crate::lines::{Line, write_key};
use crate::rdb::writer::write_file;

/// The response header that gives the number of keys in an export.
pub const KEYS_HEADER: &str = "lally-keys";

const PIECE_BYTES: usize = 256 * 1_024;

/// The format of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "docs on the variants would change the JSON schema")]
pub enum Format {
    #[default]
    Json,
    Rdb,
    /// RDB, with all that Lally needs to restore its data.
    #[serde(skip)]
    Backup,
}

/// The pieces of a file. If it is incomplete, the last one is an error. Dropping this ends the export.
pub type Pieces = BoxStream<'static, io::Result<Bytes>>;

/// A writer that sends the chunks of a file to a channel. `None` on the channel marks a complete file.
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

/// Starts to write `snapshot` in this format, and returns the pieces of the file.
pub fn export(snapshot: Snapshot, format: Format) -> Pieces {
    let (sender, pieces) = mpsc::channel(2);
    tokio::task::spawn_blocking(move || {
        let mut out = BufWriter::with_capacity(PIECE_BYTES, Sender(sender.clone()));
        match format {
            Format::Json => write_lines(snapshot, &mut out)?,
            Format::Rdb | Format::Backup => {
                write_file(snapshot, format == Format::Backup, &mut out)?;
            }
        }
        out.flush()?;
        sender.blocking_send(None).map_err(io::Error::other)
    });
    Box::pin(stream::try_unfold(pieces, |mut pieces| async move {
        let piece = pieces.recv().await.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(piece.map(|piece| (piece, pieces)))
    }))
}

fn write_lines(snapshot: Snapshot, out: &mut impl Write) -> io::Result<()> {
    for code in &snapshot.libraries {
        Line { library: Some(JsonBytes::of_bytes(code)), ..Line::default() }.write(out)?;
    }
    for key in snapshot.records.into_iter().map(|it| Ok((snapshot.now, it))).chain(snapshot.fetched)
    {
        let (now, record) = key.map_err(io::Error::other)?;
        write_key(&record, now, out)?;
    }
    Ok(())
}
