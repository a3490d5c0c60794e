//! Requests above the in-flight limit are rejected immediately with 503 and `Retry-After`. They do not affect
//! the accepted requests.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;

use super::client::{Client, Reply, open, read_reply};
use super::mutation::metric;
use super::node::Node;
use super::ring;
use super::wait::{TIMEOUT, eventually, is};

/// The limit on requests in flight, and also on requests that wait for their body.
const CAP: usize = 1_024;

/// The longest that a rejection may take: far less than any wait for a peer or a body.
const AT_ONCE: Duration = Duration::from_millis(250);

/// A request whose body the node waits for.
pub(super) struct Awaited {
    connection: BufReader<TcpStream>,
    body: String,
}

impl Awaited {
    /// Sends the request head and waits for `100 Continue`. Returns the response if the node rejects it.
    pub(super) fn begin(addr: SocketAddr, body: String) -> Result<Self, Reply> {
        let mut connection = BufReader::new(open(addr).unwrap());
        let head = format!(
            "POST /add HTTP/1.1\r\nhost: {addr}\r\ncontent-length: {}\r\nexpect: 100-continue\r\n\r\n",
            body.len()
        );
        connection.get_mut().write_all(head.as_bytes()).unwrap();
        let first = connection.fill_buf().unwrap();
        if !first.starts_with(b"HTTP/1.1 100 ") {
            return Err(read_reply(&mut connection, false).unwrap());
        }
        Ok(Self { connection, body })
    }

    pub(super) fn send_body(&mut self) {
        self.connection.get_mut().write_all(self.body.as_bytes()).unwrap();
    }

    pub(super) fn reply(mut self) -> Reply {
        read_reply(&mut self.connection, false).unwrap()
    }
}

/// Asserts that the request was rejected quickly with 503 and `Retry-After`.
#[track_caller]
fn refused(reply: &Reply, took: Duration) {
    reply.failed(503, "overloaded");
    assert_eq!(reply.header("retry-after"), Some("1"), "{reply:?}");
    assert!(took < AT_ONCE, "{took:?}");
}

/// Asserts that the health, cluster and metrics endpoints still respond.
fn operators_are_served(node: &Node) {
    let mut client = node.client();
    for path in ["/healthz", "/readyz", "/cluster", "/metrics"] {
        assert_eq!(client.ask("GET", path).status, 200, "{path}");
    }
}

fn in_flight(client: &mut Client) -> usize {
    let text = client.ask("GET", "/metrics").body;
    let line = text.lines().find_map(|line| line.strip_prefix("lally_http_requests_in_flight "));
    line.unwrap().parse().unwrap()
}

fn wait_in_flight(node: &Node, requests: usize) {
    let mut operator = node.client();
    eventually(&format!("{requests} requests are in flight"), TIMEOUT, || {
        let count = in_flight(&mut operator);
        is(count == requests, count)
    });
}

/// Sends the bodies, and waits until all of the requests are in flight.
fn send_bodies(requests: &mut [Awaited], node: &Node) {
    requests.iter_mut().for_each(Awaited::send_body);
    wait_in_flight(node, requests.len());
}

/// Raises the limit of open files of this process as far as it may.
fn allow_open_files(needed: usize) {
    let maximum = getrlimit(Resource::Nofile).maximum;
    assert!(
        maximum.is_none_or(|most| most >= needed as u64),
        "this test needs `ulimit -n {needed}`"
    );
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
}

#[test]
#[ignore = "needs the machine for itself; run by make test-system"]
fn requests_over_in_flight_limit_get_503_and_others_complete() {
    allow_open_files(2 * CAP);
    let nodes = ring::start(2, &[]);
    let addr = nodes[0].http();
    // As many bodies as the node waits for.
    let mut awaited: Vec<_> = (0..CAP)
        .map(|i| {
            let key = format!("k{i}");
            let body = json!({"key": key, "value": "v", "quorum": "all", "timeout_ms": 10_000});
            Awaited::begin(addr, body.to_string()).unwrap_or_else(|reply| panic!("{i}: {reply:?}"))
        })
        .collect();
    let started = Instant::now();
    let Err(reply) = Awaited::begin(addr, r#"{"key":"k","value":"v"}"#.to_owned()) else {
        panic!("one body more is waited for")
    };
    refused(&reply, started.elapsed());
    operators_are_served(&nodes[0]);
    // A body that comes with its head is not waited for.
    nodes[0].client().add("whole", "v").succeeded();

    // Fill the in-flight limit: no request completes until the hung peer is considered down.
    nodes[1].hang();
    send_bodies(&mut awaited, &nodes[0]);
    for (method, path, body) in [
        ("POST", "/add", json!({"key": "refused", "value": "v"})),
        ("POST", "/get", json!({"key": "whole"})),
        ("DELETE", "/remove", json!({"key": "whole"})),
    ] {
        let mut client = nodes[0].client();
        let started = Instant::now();
        let reply = client.call(method, path, &body);
        refused(&reply, started.elapsed());
    }
    operators_are_served(&nodes[0]);

    // Every accepted request gets a response, and rejected requests had no effect.
    for request in awaited {
        let reply = request.reply();
        assert_eq!((reply.status, reply.verdict().as_str()), (200, "partial"), "{reply:?}");
    }
    let mut client = nodes[0].client();
    assert_eq!(in_flight(&mut client), 0);
    assert_eq!(client.get("refused").value(), None);
    assert_eq!(client.get("whole").value().as_deref(), Some("v"));
    nodes[1].signal("CONT");
    ring::wait_joined(&nodes);
    ring::wait_equal(&nodes);
}

#[test]
#[ignore = "needs the machine for itself; run by make test-system"]
fn disconnected_writers_do_not_block_other_clients() {
    allow_open_files(2 * CAP);
    let nodes = ring::start(2, &[]);
    nodes[0].client().add("k", "v").succeeded();
    // No write completes until the peer is considered down. That takes only seconds, so connect first.
    let body = json!({"key": "k", "value": "w", "quorum": "all", "timeout_ms": 10_000});
    let begin = |_| Awaited::begin(nodes[0].http(), body.to_string()).unwrap();
    let mut clients: Vec<_> = (0..CAP).map(begin).collect();
    nodes[1].hang();
    send_bodies(&mut clients, &nodes[0]);
    drop(clients);
    wait_in_flight(&nodes[0], 0);
    (0..CAP).for_each(|_| nodes[0].client().send_and_hang_up("/add", &body));
    wait_in_flight(&nodes[0], 0);
    eventually("nothing waits for them", TIMEOUT, || {
        let queued = metric(&nodes[0], "lally_queued_writes");
        is(queued == 0, queued)
    });
    nodes[0].client().add("other", "v").succeeded();
    operators_are_served(&nodes[0]);
    nodes[0].client().get_from("k", 1).succeeded();
    nodes[1].signal("CONT");
    ring::wait_joined(&nodes);
    eventually("both take writes again", TIMEOUT, || {
        let reply = nodes[0].client().add_to("k", "x", 2);
        is(reply.status == 200 && reply.verdict() == "success", reply.body)
    });
    ring::wait_equal(&nodes);
}
