//! `CLUSTER`: describes the slots, so that clients of Redis Cluster go straight to the primaries.

use std::time::Duration;

use lally_domain::slot;

use crate::execution::context::CommandResult;
use crate::protocol::reply::{CommandError, Reply};
use crate::table::subcommands::unknown_subcommand;

use super::routing::Routing;
use super::slot_map::long_id;

/// Implements `CLUSTER`, which only works on the cluster port.
pub(crate) async fn cluster(routing: &Routing, args: &[&[u8]], reply: &mut Reply) -> CommandResult {
    let me = routing
        .cluster_node()
        .ok_or(CommandError::new("ERR This instance has cluster support disabled"))?;
    let [_, subcommand, rest @ ..] = args else { return Err(CommandError::SYNTAX) };
    let map = routing.slot_map(Duration::ZERO);
    let epoch = routing.services.api.layout().id.version;
    match (subcommand.to_ascii_uppercase().as_slice(), rest) {
        (b"KEYSLOT", [key]) => reply.integer(slot(key).into()),
        (b"MYID", []) => reply.bulk(long_id(me)),
        (b"SLOTS", []) => map.await.push_slots(reply),
        (b"SHARDS", []) => map.await.push_shards(reply),
        (b"NODES", []) => reply.verbatim(&map.await.describe(me, epoch)),
        (b"INFO", []) => reply.verbatim(&map.await.summarize(epoch)),
        _ => return Err(unknown_subcommand("cluster", subcommand)),
    }
    Ok(())
}
