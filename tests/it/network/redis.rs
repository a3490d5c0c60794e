//! Redis clients on both sides of a network partition.

use std::net::SocketAddr;
use std::time::Duration;

use super::super::process::node::Node;
use super::super::process::redis::{REDIS, address};
use super::super::process::redis_client::{Redis, Reply};
use super::super::process::ring;
use super::super::process::wait::{TIMEOUT, eventually, is};
use super::lab::Lab;

/// How many increments each client makes before, during and after the partition.
const INCREMENTS: usize = 100;

/// Increments until `INCREMENTS` calls have succeeded. Returns the counts of successful and of uncertain calls.
fn count(addr: SocketAddr) -> (u64, u64) {
    let (mut done, mut unknown) = (0, 0);
    let mut client = Redis::connect(addr);
    while done < INCREMENTS as u64 {
        match client.call("INCR n") {
            Reply::Number(_) => done += 1,
            Reply::Error(error) if error.starts_with("NOREPLICAS") => unknown += 1,
            other => panic!("{other:?}"),
        }
    }
    (done, unknown)
}

#[test]
#[ignore = "needs root and iproute2; run by make verify PARTS=long"]
fn increments_on_both_sides_of_network_partition_are_summed() {
    let lab = Lab::build().expect("network namespaces need root and iproute2");
    let nodes = lab.start(&REDIS);
    let addresses: Vec<_> = nodes.iter().map(address).collect();
    let is_cut = |from: usize, to: usize| (from < 2) != (to < 2);
    let (mut done, mut unknown) = (0, 0);
    for phase in ["before", "during", "after"] {
        match phase {
            "during" => lab.connect(|from, to| !is_cut(from, to)),
            "after" => lab.connect(|_, _| true),
            _ => {}
        }
        std::thread::scope(|scope| {
            let counting: Vec<_> =
                addresses.iter().map(|addr| scope.spawn(|| count(*addr))).collect();
            for client in counting {
                let counted = client.join().unwrap();
                done += counted.0;
                unknown += counted.1;
            }
        });
    }
    ring::wait_equal(&nodes);
    let read = |node: &Node| match Redis::connect(address(node)).call("GET n") {
        Reply::Text(number) => number.parse::<u64>().unwrap(),
        other => panic!("{other:?}"),
    };
    assert_eq!(done, 15 * INCREMENTS as u64);
    eventually("all have all increments", TIMEOUT + Duration::from_secs(1), || {
        let numbers: Vec<_> = nodes.iter().map(read).collect();
        let is_right = numbers.iter().all(|number| (done..=done + unknown).contains(number));
        is(is_right, format!("{numbers:?} of {done}, and perhaps {unknown} more"))
    });
}
