//! A backup of the whole cluster. With `copies: all`, that is the log of a node.
//!
//! In a partitioned cluster, it is an export in the RDB format, which can be imported into any number of nodes.
//! The end marker and the checksum are written after all keys. So a file with a valid checksum is complete.

use std::io::Read;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::TryStreamExt;
use lally_ports::{BackupStream, ClientApi, ClientError, LogError};

use crate::export::{Format, Pieces, export};
use crate::rdb::input::{Input, Parsed};
use crate::rdb::reader::{FileReader, Item};

/// The file name of a backup in the RDB format. `lally import` looks for it in a directory.
pub const RDB_NAME: &str = "dump.rdb";

struct Exported {
    pieces: Pieces,
    expected_bytes: u64,
}

#[async_trait]
impl BackupStream for Exported {
    fn expected_bytes(&self) -> u64 {
        self.expected_bytes
    }

    async fn next(&mut self) -> Result<Option<Bytes>, LogError> {
        self.pieces
            .try_next()
            .await
            .map_err(|_| LogError::Failed("an owner has not sent all its keys".into()))
    }
}

/// Starts a backup of the whole cluster, and returns the stream of its bytes.
pub async fn begin(api: &dyn ClientApi) -> Result<Box<dyn BackupStream>, ClientError> {
    match api.backup().await {
        Err(ClientError::SpansShards) => {}
        of_log => return of_log,
    }
    let snapshot = api.snapshot_for_backup().await?;
    Ok(Box::new(Exported {
        expected_bytes: snapshot.totals.memory_bytes,
        pieces: export(snapshot, Format::Backup),
    }))
}

/// Reads an RDB file as an import would. Returns the number of its keys.
pub fn verify_rdb(file: impl Read) -> Parsed<u64> {
    let (input, mut keys) = (&mut Input::new(file), 0);
    let mut reader = FileReader::open(input)?;
    while let Some(item) = reader.next(input)? {
        keys += u64::from(matches!(item, Item::Key(_)));
    }
    Ok(keys)
}
