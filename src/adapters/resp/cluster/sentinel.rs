//! `SENTINEL`: each node answers as a Sentinel would, and names the primary as the master.
//!
//! Any node accepts any command. So a node that does not know the primary's address reports itself as the master.
//! So does every node of a partitioned cluster.

use std::time::Duration;

use lally_ports::ClusterStatus;
use tokio::time::sleep;

use crate::execution::context::{CommandResult, refused};
use crate::protocol::reply::{CommandError, Reply};
use crate::protocol::texts::encode_texts;
use crate::pubsub::messages::{Kind, Message, SWITCH_MASTER};
use crate::server::services::Services;
use crate::table::subcommands::unknown_subcommand;

use super::address::{ADDRESS, Address};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn sentinel(
    services: &Services,
    args: &[&[u8]],
    reply: &mut Reply,
) -> CommandResult {
    let [_, subcommand, rest @ ..] = args else { return Err(CommandError::SYNTAX) };
    let (cluster, others) = (services.api.cluster(), other_addresses(services).await);
    let no_port = CommandError::new("ERR this node has no Redis port; set redis_port");
    let master = master(services, &others).ok_or(no_port)?;
    let is_ours = rest.first().is_none_or(|name| *name == cluster.cluster.as_bytes());
    match (subcommand.to_ascii_lowercase().as_slice(), rest.len()) {
        (b"masters" | b"primaries", 0) => {
            reply.array(1);
            push_master(reply, &master, &cluster);
        }
        (b"myid", 0) => reply.bulk(cluster.node.node.id.to_string()),
        (b"get-master-addr-by-name" | b"get-primary-addr-by-name", 1) if is_ours => {
            reply.strings(&[master.host, master.port.to_string()]);
        }
        (b"get-master-addr-by-name" | b"get-primary-addr-by-name", 1) => reply.null_array(),
        (b"failover", _) => return Err(refused("sentinel|failover", "use lally failover")),
        (_, 1) if !is_ours => {
            return Err(format!(
                "ERR No such master with that name; the cluster_name is {}",
                cluster.cluster
            )
            .into());
        }
        (b"master" | b"primary", 1) => push_master(reply, &master, &cluster),
        // Report no replicas. A client would check that they reject writes.
        (b"replicas" | b"slaves", 1) => reply.array(0),
        (b"sentinels", 1) => {
            reply.array(others.len());
            for other in &others {
                push_node(reply, other, &other.node.to_string(), "sentinel", &[]);
            }
        }
        (b"ckquorum", 1) if cluster.primary.is_some() => {
            reply.simple(&format!("OK {} usable Sentinels", others.len() + 1));
        }
        (b"ckquorum", 1) => return Err(CommandError::new("NOQUORUM there is no primary")),
        _ => return Err(unknown_subcommand("sentinel", subcommand)),
    }
    Ok(())
}

/// Writes the fields that describe a node, followed by the fields in `more`.
fn push_node(
    reply: &mut Reply,
    address: &Address,
    name: &str,
    flags: &str,
    more: &[(&str, String)],
) {
    let own = [
        ("name", name.to_owned()),
        ("ip", address.host.clone()),
        ("port", address.port.to_string()),
        ("runid", address.node.to_string()),
        ("flags", flags.to_owned()),
    ];
    reply.string_map(&[&own, more].concat());
}

fn push_master(reply: &mut Reply, master: &Address, cluster: &ClusterStatus) {
    let facts = [
        ("role-reported", "master".to_owned()),
        ("config-epoch", cluster.term.to_string()),
        ("num-slaves", "0".to_owned()),
        ("num-other-sentinels", cluster.nodes.len().to_string()),
        ("quorum", "1".to_owned()),
    ];
    push_node(reply, master, &cluster.cluster, "master", &facts);
}

async fn other_addresses(services: &Services) -> Vec<Address> {
    services
        .api
        .ask_all(encode_texts(&[ADDRESS]))
        .await
        .iter()
        .filter_map(|answer| Address::decode(answer))
        .collect()
}

/// Returns the address to report as the master. If it has changed, publishes `+switch-master` on this node.
fn master(services: &Services, others: &[Address]) -> Option<Address> {
    let mut named = services.shared.master.lock();
    // During a failover, keep reporting the previous master.
    let primary = services
        .api
        .primary()
        .map(|primary| primary.node)
        .or_else(|| named.as_ref().map(|it| it.node));
    let known = others.iter().chain(&*named).find(|it| Some(it.node) == primary);
    let known = known.filter(|_| !services.api.layout().is_partitioned());
    let new = known.or_else(|| services.shared.address.get())?.clone();
    if let Some(old) = named.replace(new.clone()).filter(|old| *old != new) {
        let name = services.api.cluster().cluster;
        let text = format!("{name} {} {} {} {}", old.host, old.port, new.host, new.port).into();
        let message = Message { kind: Kind::Channel, channel: SWITCH_MASTER.into(), text };
        services.shared.subscribers.deliver(message, &services.shared.reply_budget);
    }
    drop(named);
    Some(new)
}

/// Polls for a new primary, and announces it to subscribers. Never returns.
pub(crate) async fn keep_announcing(services: &Services) {
    let (mut last_primary, mut polls) = (None, 0_u64);
    loop {
        sleep(POLL_INTERVAL).await;
        if services.api.layout().is_partitioned() {
            continue;
        }
        let named = services.shared.master.lock().as_ref().map(|it| it.node);
        let primary = services.api.primary().filter(|primary| Some(primary.node) != named);
        // Back off: a busy primary responds late, and one without a Redis port never does.
        polls = if last_primary == primary { polls + 1 } else { 1 };
        last_primary = primary;
        if primary.is_some() && polls.is_power_of_two() {
            master(services, &other_addresses(services).await);
        }
    }
}
