//! `Download`: `REPLCONF` and `SYNC`, as far as `redis-cli --rdb` needs them.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use lally_formats::export::{Format, Pieces, export};
use lally_ports::ClientApi;

use crate::execution::context::{CommandResult, is, refused};
use crate::protocol::reply::Reply;
use crate::scripts::engine::sha1;

const ONLY_FILES: &str = "Redis cannot follow a cluster; redis-cli --rdb gets a snapshot";

/// The state of a connection's RDB download (`SYNC`).
#[derive(Default)]
pub(crate) struct Download {
    /// Whether the client asked for only the file (`rdb-only`). A replica would wait for writes that never come.
    is_wanted: bool,
    /// The chunks of the file, which are sent after the reply. The lock only makes the session `Sync`.
    pieces: Option<parking_lot::Mutex<Pieces>>,
}

impl Download {
    /// Takes the chunks of the file that `SYNC` has begun, if there is one.
    pub(crate) fn take_pieces(&mut self) -> Option<Pieces> {
        self.pieces.take().map(parking_lot::Mutex::into_inner)
    }

    /// Implements `REPLCONF`.
    pub(crate) fn configure(&mut self, args: &[&[u8]], reply: &mut Reply) -> CommandResult {
        match args {
            [_, name, _] if is(name, "capa") => {}
            [_, name, b"1"] if is(name, "rdb-only") => self.is_wanted = true,
            _ => return Err(refused("replconf", ONLY_FILES)),
        }
        reply.ok();
        Ok(())
    }

    /// Implements `SYNC`. The file's length is not known yet, so a random 40-character marker precedes and follows it.
    pub(crate) async fn sync(&mut self, api: &dyn ClientApi, reply: &mut Reply) -> CommandResult {
        if !self.is_wanted {
            return Err(refused("sync", ONLY_FILES));
        }
        let pieces = export(api.snapshot(Vec::new()).await?, Format::Rdb);
        let mark = sha1(&rand::random::<[u8; 20]>());
        reply.append(format!("$EOF:{mark}\r\n").into());
        self.pieces = Some(pieces.chain(stream::iter([Ok(Bytes::from(mark))])).boxed().into());
        Ok(())
    }
}
