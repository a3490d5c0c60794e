//! Clients that add entries to a stream and consume them in a group, and what they must not see.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use tokio::time::{Instant, sleep};

use super::redis_checks::{Promises, What};
use super::redis_clients::Client;

/// Tracks which stream entries were added and delivered. Entries are identified by their values.
#[derive(Default)]
pub struct Deliveries {
    added: RefCell<BTreeSet<String>>,
    /// How often each entry was delivered as new.
    delivered: RefCell<BTreeMap<String, u32>>,
}

async fn call(client: &mut Client<'_>, command: &str) -> Result<Vec<String>, String> {
    let (event, reply) = client.send(What::Churn, &[&command.split(' ').collect::<Vec<_>>()]).await;
    client.note(&event, &(command, &reply));
    reply
}

/// The ids and values of the entries in a reply.
fn entries(reply: &[String]) -> impl Iterator<Item = (&String, &String)> {
    reply.windows(3).filter(|entry| entry[1] == "field").map(|entry| (&entry[0], &entry[2]))
}

impl Deliveries {
    pub async fn create(client: &mut Client<'_>) -> Result<Self, String> {
        call(client, "XGROUP CREATE events group $ MKSTREAM").await.map(|_| Self::default())
    }

    pub async fn run(&self, mut client: Client<'_>, number: u32, end: Instant) {
        for serial in (0..u32::MAX).take_while(|_| Instant::now() < end) {
            sleep(2 * client.pause()).await;
            if client.world().chance(500) {
                let value = format!("{number}:{serial}");
                if call(&mut client, &format!("XADD events * field {value}")).await.is_ok() {
                    self.added.borrow_mut().insert(value);
                }
                continue;
            }
            let options = client.world().one_of(&["COUNT 1", "COUNT 5", "BLOCK 100"]).unwrap();
            let ids =
                self.read(&mut client, &format!("{number} {options}")).await.unwrap_or_default();
            for command in ["XACK events group", "XDEL events"] {
                if !ids.is_empty() && client.world().chance(950) {
                    call(&mut client, &format!("{command} {}", ids.join(" "))).await.ok();
                }
            }
        }
    }

    async fn read(&self, client: &mut Client<'_>, consumer: &str) -> Result<Vec<String>, String> {
        let reply =
            call(client, &format!("XREADGROUP GROUP group {consumer} STREAMS events >")).await?;
        for (_, value) in entries(&reply) {
            *self.delivered.borrow_mut().entry(value.clone()).or_default() += 1;
        }
        Ok(entries(&reply).map(|(id, _)| id.clone()).collect())
    }

    /// Reads and claims all remaining entries, checks the deliveries, and returns how many entries were delivered.
    pub async fn check(
        &self,
        client: &mut Client<'_>,
        promises: Promises,
        had_resync: bool,
    ) -> Result<u64, String> {
        self.read(client, "last").await?;
        let pending = call(client, "XAUTOCLAIM events group last 0 0 COUNT 100000").await?;
        let left = call(client, "XREAD STREAMS events 0").await?;
        let (added, delivered) = (self.added.take(), self.delivered.take());
        let twice = delivered.iter().find(|(_, times)| **times > 1);
        if let Some((value, _)) = twice.filter(|_| promises >= Promises::Acknowledged) {
            return Err(format!("the entry {value} was delivered twice"));
        }
        // With quorums of 1, entries held only by a node that needed a full resync end up in its quarantine.
        let kept = added.iter().filter(|_| promises >= Promises::Acknowledged || !had_resync);
        let is_missed =
            |value: &&String| !delivered.contains_key(*value) && !pending.contains(value);
        match kept.chain(entries(&left).map(|(_, value)| value)).find(is_missed) {
            Some(value) => Err(format!("the entry {value} was never delivered")),
            None => Ok(delivered.len() as u64),
        }
    }
}
