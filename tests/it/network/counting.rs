//! A counter that one client at each node adds to while the cluster suffers. No acknowledged increment may be missing, and
//! none may count twice.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::json;

use super::super::process::client::{Client, JSON};
use super::super::process::node::Node;

/// The pause between one client's increments.
const BETWEEN_INCREMENTS: Duration = Duration::from_millis(20);

/// How many increments were acknowledged, and how many may have happened.
#[derive(Debug, Default, Clone, Copy)]
pub struct Counted {
    acknowledged: u64,
    unknown: u64,
}

/// Increments the counter until `stop` is set.
pub fn count(mut client: Client, stop: &AtomicBool) -> Counted {
    let mut counted = Counted::default();
    let body = json!({ "key": "count", "quorum": "majority" }).to_string();
    while !stop.load(Ordering::Relaxed) {
        match client.try_send("POST", "/increment", &[JSON], body.as_bytes()) {
            Ok(reply) if reply.verdict() == "success" => counted.acknowledged += 1,
            Ok(reply) if reply.verdict() == "error" => {}
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
            _ => counted.unknown += 1,
        }
        thread::sleep(BETWEEN_INCREMENTS);
    }
    counted
}

/// Describes each node whose final count is outside the possible range.
pub fn wrong_counts(nodes: &[Node], of_all: &[Counted]) -> Vec<String> {
    let acknowledged: u64 = of_all.iter().map(|counted| counted.acknowledged).sum();
    let unknown: u64 = of_all.iter().map(|counted| counted.unknown).sum();
    let read = |node: &Node| {
        let value = node.client().get_from("count", 1).value();
        value.map_or(0, |value| value.parse().unwrap())
    };
    let possible = acknowledged..=acknowledged + unknown;
    let wrong = nodes.iter().map(read).filter(|count: &u64| !possible.contains(count));
    wrong.map(|count| format!("{count} of {acknowledged}, and perhaps {unknown} more")).collect()
}
