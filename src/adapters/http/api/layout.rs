//! `GET /layout` and `POST /layout`: which nodes hold which partitions.

use axum::http::Response;
use lally_domain::layout::{Layout, Move, NodeUse, ShardId};
use lally_domain::{NodeId, NodeState};
use lally_ports::{ClientApi, ClusterStatus, LayoutChange, LayoutStatus, NodeLayoutStatus};

use crate::json::layout::{LayoutMove, LayoutNode, LayoutResponse, LayoutShard, parse_change};
use crate::json::render;
use crate::json::render::ResponseBody;

use super::call::{Call, Reply};

pub(super) async fn show(call: Call) -> Reply {
    let status = call.http.api.layout_api().status().await;
    Ok(respond(&describe(&*call.http.api, &status)))
}

pub(super) async fn change(call: Call) -> Reply {
    let api = &*call.http.api;
    let (change, is_dry_run) = parse_change(&call.json().await?.bytes)?;
    let converts = matches!(change, LayoutChange::Copies(_)) && !api.layout().is_partitioned();
    let cross_slot = if converts { Some(api.cross_slot().await) } else { None };
    let status = api.layout_api().change(change, is_dry_run).await?;
    Ok(respond(&LayoutResponse { cross_slot, ..describe(api, &status) }))
}

fn respond(layout: &LayoutResponse) -> Response<ResponseBody> {
    render::document(serde_json::to_vec(layout).unwrap_or_default())
}

fn describe(api: &dyn ClientApi, status: &LayoutStatus) -> LayoutResponse {
    let (layout, cluster, counts) = (&status.layout, api.cluster(), api.stats());
    let nodes: Vec<_> = status.nodes.iter().map(|it| node(it, layout, &cluster)).collect();
    let everyone = || nodes.iter().map(|it| it.id).collect();
    let owners = |shard: ShardId| layout.owners(shard).map_or_else(everyone, <[NodeId]>::to_vec);
    let shards = layout.shards().iter().filter(|(_, it)| !it.partitions.is_empty());
    let shards = shards.map(|(id, shard)| LayoutShard {
        owners: owners(*id),
        primary: api.primary_of(*id),
        partitions: shard.partitions.len(),
        ranges: shard.partitions.clone(),
    });
    let moves = layout.moves().iter().map(|Move { id, partitions, from, to, switched }| {
        let reason = status.moves.iter().find(|it| it.0 == *id);
        LayoutMove {
            from: owners(*from),
            to: owners(*to),
            partitions: partitions.len(),
            ranges: partitions.clone(),
            switched: switched.is_some(),
            waits_for: reason.map_or("the new owners have not reported yet", |it| &it.1).to_owned(),
        }
    });
    let waits_for = waits_for(status, &nodes);
    LayoutResponse {
        status: "success".to_owned(),
        version: layout.id.version,
        copies: if layout.is_partitioned() { layout.copies.into() } else { "all".into() },
        paused: layout.is_paused,
        leader: status.leader,
        settled: waits_for.is_none() && layout.moves().is_empty(),
        to_move: status.to_move,
        waits_for,
        partitions_short: counts.partitions_short,
        partitions_down: counts.partitions_down,
        shards: shards.collect(),
        moves: moves.collect(),
        nodes,
        cross_slot: None,
    }
}

fn node(status: &NodeLayoutStatus, layout: &Layout, cluster: &ClusterStatus) -> LayoutNode {
    let (id, report) = (status.id, status.report.as_ref());
    let others = cluster.nodes.iter().map(|it| (&it.node, it.state));
    let peer = others.chain([(&cluster.node.node, cluster.node.state)]).find(|it| it.0.id == id);
    let known = layout.nodes.get(&id);
    LayoutNode {
        id,
        http_addr: peer.map(|it| it.0.http_addr.clone()),
        grpc_addr: peer.map(|it| it.0.grpc_addr.clone()),
        zone: known.map(|it| &it.zone).or(report.map(|it| &it.zone)).cloned().unwrap_or_default(),
        state: known.map_or(NodeUse::Active, |it| it.state),
        up: report.is_some()
            || peer.is_some_and(|it| !matches!(it.1, NodeState::Down | NodeState::Left)),
        voter: status.is_voter,
        partitions: layout.held_by(id).len(),
        planned: status.planned,
        unowned: report.map(|it| it.unowned),
        keys: report.map(|it| it.keys),
        live_bytes: report.map(|it| it.live_bytes),
        max_memory: report.map(|it| it.max_memory).filter(|it| *it > 0),
    }
}

/// Why the layout is not settled, apart from the moves that are under way.
fn waits_for(status: &LayoutStatus, nodes: &[LayoutNode]) -> Option<String> {
    let layout = &status.layout;
    if status.waits_for.is_some() || !layout.is_partitioned() || !layout.moves().is_empty() {
        return status.waits_for.clone();
    }
    if status.to_move > 0 {
        return Some("the leader has yet to begin the next moves".to_owned());
    }
    // Removed nodes are stopped next, perhaps several at once.
    if let Some(node) = nodes.iter().find(|it| it.voter && it.state == NodeUse::Removed) {
        return Some(format!("node {} hands over its vote", node.id));
    }
    nodes.iter().filter(|it| it.up).find_map(|LayoutNode { id, unowned, .. }| match unowned {
        None => Some(format!("node {id} does not respond")),
        Some(0) if layout.nodes.contains_key(id) => None,
        Some(0) => Some(format!("node {id} is new, and not in the layout yet")),
        Some(count) => Some(format!("node {id} hands over and drops {count} former partitions")),
    })
}
