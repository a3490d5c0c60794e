//! The metrics of partitions and moves. They come from the layout that this node knows, so a scrape asks no other node.

use std::fmt;

use lally_domain::NodeId;
use lally_domain::layout::Layout;
use lally_ports::NodeStats;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

pub(crate) fn encode(
    layout: &Layout,
    me: NodeId,
    stats: &NodeStats,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let moving = layout.moves().iter().map(|it| it.partitions.len() as u64).sum();
    for (name, help, value) in [
        ("layout_version", "Version of the layout that this node knows", layout.id.version),
        ("layout_copies", "Copies of each partition; 0 stands for all", layout.copies as u64),
        ("partitions_owned", "Partitions that this node holds", layout.held_by(me).len() as u64),
        ("partitions_moving", "Partitions in moves that are under way", moving),
        ("partitions_short", "Partitions with fewer owners up than copies", stats.partitions_short),
        ("partitions_down", "Partitions of which no owner is up", stats.partitions_down),
    ] {
        encoder.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&value)?;
    }
    for (name, help, value) in [
        ("forwarded_requests", "Requests of clients sent to another node", stats.forwarded),
        ("moved_bytes", "Bytes of keys and values fetched in moves", stats.moved_bytes),
    ] {
        encoder
            .encode_descriptor(name, help, None, MetricType::Counter)?
            .encode_counter::<NoLabelSet, _, u64>(&value, None)?;
    }
    Ok(())
}
