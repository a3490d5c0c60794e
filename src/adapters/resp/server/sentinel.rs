//! `SENTINEL`: each node answers as a Sentinel would, and names the home node as the master.
//!
//! Any node takes any command. So a node that does not know the address of the home node names itself. So does each node of
//! a partitioned cluster.

use std::time::Duration;

use tokio::time::sleep;

use crate::adapters::resp::commands::context::{Done, refused};
use crate::adapters::resp::commands::subcommands::unknown_subcommand;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::adapters::resp::protocol::texts::encode_texts;
use crate::ports::ClusterStatus;

use super::address::{ADDRESS, Address};
use super::messages::{Kind, Message, SWITCH_MASTER};
use super::session::{Services, Session};
use super::session_calls::push_pairs;

const LOOK_EVERY: Duration = Duration::from_millis(100);

impl Session {
    pub(super) async fn sentinel(&mut self, a: &[&[u8]]) -> Done {
        let [_, subcommand, rest @ ..] = a else { return Err(CommandError::SYNTAX) };
        let (cluster, others) =
            (self.services.api.cluster(), self.services.other_addresses().await);
        let no_port = CommandError::new("ERR this node has no Redis port; set redis_port");
        let (master, reply) = (self.services.master(&others).ok_or(no_port)?, &mut self.reply);
        let is_ours = rest.first().is_none_or(|name| *name == cluster.cluster.as_bytes());
        match (subcommand.to_ascii_lowercase().as_slice(), rest.len()) {
            (b"masters" | b"primaries", 0) => {
                reply.array(1);
                push_master(reply, &master, &cluster);
            }
            (b"myid", 0) => reply.bulk(cluster.node.member.id.to_string()),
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
            // A client would check that they refuse writes.
            (b"replicas" | b"slaves", 1) => reply.array(0),
            (b"sentinels", 1) => {
                reply.array(others.len());
                for other in &others {
                    push_node(reply, other, &other.node.to_string(), "sentinel", &[]);
                }
            }
            (b"ckquorum", 1) if cluster.home.is_some() => {
                reply.simple(&format!("OK {} usable Sentinels", others.len() + 1));
            }
            (b"ckquorum", 1) => return Err(CommandError::new("NOQUORUM there is no home node")),
            _ => return Err(unknown_subcommand("sentinel", subcommand)),
        }
        Ok(())
    }
}

/// Describes the node, with more facts at the end.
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
    push_pairs(reply, &[&own, more].concat());
}

fn push_master(reply: &mut Reply, master: &Address, cluster: &ClusterStatus) {
    let facts = [
        ("role-reported", "master".to_owned()),
        ("config-epoch", cluster.term.to_string()),
        ("num-slaves", "0".to_owned()),
        ("num-other-sentinels", cluster.members.len().to_string()),
        ("quorum", "1".to_owned()),
    ];
    push_node(reply, master, &cluster.cluster, "master", &facts);
}

impl Services {
    async fn other_addresses(&self) -> Vec<Address> {
        self.api
            .ask_all(encode_texts(&[ADDRESS]))
            .await
            .iter()
            .filter_map(|answer| Address::decode(answer))
            .collect()
    }

    /// If it is another one than the last time, the subscribers of this node are told.
    fn master(&self, others: &[Address]) -> Option<Address> {
        let mut named = self.shared.master.lock();
        // During a failover, the last one stays.
        let home =
            self.api.home().map(|home| home.node).or_else(|| named.as_ref().map(|it| it.node));
        let known = others.iter().chain(&*named).find(|it| Some(it.node) == home);
        let known = known.filter(|_| !self.api.layout().is_partitioned());
        let new = known.or_else(|| self.shared.address.get())?.clone();
        if let Some(old) = named.replace(new.clone()).filter(|old| *old != new) {
            let name = self.api.cluster().cluster;
            let text = format!("{name} {} {} {} {}", old.host, old.port, new.host, new.port).into();
            let message = Message { kind: Kind::Channel, channel: SWITCH_MASTER.into(), text };
            self.shared.subscribers.deliver(message, &self.shared.reply_budget);
        }
        drop(named);
        Some(new)
    }

    /// Looks up each new master, so that it is announced. Never returns.
    pub(super) async fn keep_announcing(&self) {
        let mut asked = (None, 0);
        loop {
            sleep(LOOK_EVERY).await;
            if self.api.layout().is_partitioned() {
                continue;
            }
            let named = self.shared.master.lock().as_ref().map(|it| it.node);
            let home = self.api.home().filter(|home| Some(home.node) != named);
            // A home node that is busy answers late, and one without a Redis port never.
            asked = (home, if asked.0 == home { asked.1 + 1 } else { 1_u64 });
            if home.is_some() && asked.1.is_power_of_two() {
                self.master(&self.other_addresses().await);
            }
        }
    }
}
