//! `REPLCONF` and `SYNC`, as far as `redis-cli --rdb` needs them.

use bytes::Bytes;
use futures_util::{StreamExt, stream};

use crate::adapters::resp::commands::context::{Done, is, refused};
use crate::adapters::resp::scripts::engine::sha1;
use crate::adapters::transfer::export::{Format, export};

use super::session::Session;

const ONLY_FILES: &str = "Redis cannot follow a cluster; redis-cli --rdb gets a snapshot";

impl Session {
    pub(super) fn configure_sync(&mut self, a: &[&[u8]]) -> Done {
        match a {
            [_, name, _] if is(name, "capa") => {}
            [_, name, b"1"] if is(name, "rdb-only") => self.download.is_wanted = true,
            _ => return Err(refused("replconf", ONLY_FILES)),
        }
        self.reply.ok();
        Ok(())
    }

    /// The length of the file is not known yet, so 40 random letters stand before it and behind it.
    pub(super) async fn sync(&mut self) -> Done {
        if !self.download.is_wanted {
            return Err(refused("sync", ONLY_FILES));
        }
        let pieces = export(self.services.api.snapshot(Vec::new()).await?, Format::Rdb);
        let mark = sha1(&rand::random::<[u8; 20]>());
        self.reply.append(format!("$EOF:{mark}\r\n").into());
        self.download.pieces =
            Some(pieces.chain(stream::iter([Ok(Bytes::from(mark))])).boxed().into());
        Ok(())
    }
}
