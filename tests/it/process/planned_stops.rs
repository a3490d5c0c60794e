//! Rolling restarts under load: no request fails, whether clients talk to the nodes or to a proxy.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::json;

use super::client::{Client, JSON, Reply};
use super::documents::block;
use super::node::{Node, Setup, free_port};
use super::program::Program;
use super::ring;
use super::wait::{TIMEOUT, eventually};

/// The document with the configurations of the proxies.
const INSTALLATION: &str = "docs/installation.md";

/// How many clients use each proxy. The same number connects to the nodes directly.
const CLIENTS: usize = 4;

/// The keys of a client's acknowledged writes, or a description of its first failed request.
type Outcome = Result<BTreeSet<String>, String>;

fn add(client: &mut Client, key: &str) -> std::io::Result<Reply> {
    let body = json!({ "key": key, "value": "v" }).to_string();
    client.try_send("POST", "/add", &[JSON], body.as_bytes())
}

/// Writes until `is_over` is set, moving to the next address when a connection closes. Only the first request
/// on a connection may fail, and only if there is another address to try.
fn write(addrs: &[SocketAddr], name: &str, is_over: &AtomicBool) -> Outcome {
    let mut acknowledged = BTreeSet::new();
    let mut turn = 0;
    while !is_over.load(Ordering::Relaxed) {
        let mut client = Client::new(addrs[turn % addrs.len()]);
        turn += 1;
        for number in 0.. {
            let key = format!("{name}-{turn}-{number}");
            match add(&mut client, &key) {
                Ok(reply) if reply.status == 200 => {
                    acknowledged.insert(key);
                    let is_closed = reply.header("connection") == Some("close");
                    if is_closed || is_over.load(Ordering::Relaxed) {
                        break;
                    }
                }
                _ if number == 0 && addrs.len() > 1 => break,
                failed => return Err(format!("{key}, on connection {turn}: {failed:?}")),
            }
        }
    }
    Ok(acknowledged)
}

/// Restarts each node in turn while clients write to `targets`. Returns the keys of acknowledged writes.
fn restart_under_load(nodes: &mut [Node], targets: &[(&str, Vec<SocketAddr>)]) -> BTreeSet<String> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let mut clients = Vec::new();
        for (name, addrs) in targets {
            for number in 0..CLIENTS {
                let mut addrs = addrs.clone();
                let first = number % addrs.len();
                addrs.rotate_left(first);
                let (name, is_over) = (format!("{name}-{number}"), &is_over);
                clients.push(scope.spawn(move || write(&addrs, &name, is_over)));
            }
        }
        for node in nodes.iter_mut() {
            assert_eq!(node.terminate(), Some(0));
            node.restart();
            node.wait_ready();
        }
        is_over.store(true, Ordering::Relaxed);
        let outcomes = clients.into_iter().map(|client| client.join().unwrap().unwrap());
        outcomes.flatten().collect()
    })
}

/// The documented proxy configuration, with the addresses of `nodes` and a free listen port.
fn configuration(begins: &str, nodes: &[Node]) -> (String, SocketAddr) {
    let mut text = block(INSTALLATION, begins);
    for (number, node) in nodes.iter().enumerate() {
        let named = format!("10.0.0.{}:3000", number + 1);
        assert!(text.contains(&named), "{text}");
        text = text.replace(&named, &node.http().to_string());
    }
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    assert!(text.contains(":8080"), "{text}");
    (text.replace("*:8080", &addr.to_string()), addr)
}

fn nginx(dir: &Path, nodes: &[Node]) -> (Program, SocketAddr) {
    let (text, addr) = configuration("upstream lally", nodes);
    let temporary: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {0}/{kind};\n", dir.display()))
        .concat();
    let file = dir.join("nginx.conf");
    let all = format!(
        "daemon off; master_process off; pid {0}/pid; error_log {0}/errors;\n\
         events {{}}\nhttp {{\naccess_log off;\n{temporary}{text}}}\n",
        dir.display()
    );
    fs::write(&file, all).unwrap();
    // Debian installs it in /usr/sbin, which is only in root's PATH.
    let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
    let mut command = Command::new("nginx");
    command.env("PATH", path).arg("-p").arg(dir).arg("-c").arg(file);
    (Program::start(&mut command), addr)
}

fn haproxy(dir: &Path, nodes: &[Node]) -> (Program, SocketAddr) {
    let (text, addr) = configuration("defaults", nodes);
    let file = dir.join("haproxy.cfg");
    // What goes wrong is in the output of the test.
    let log = "global\n    log stderr format raw local0\n";
    let defaults = "defaults\n    log global\n    option httplog\n    option dontlog-normal\n";
    fs::write(&file, format!("{log}{}", text.replace("defaults\n", defaults))).unwrap();
    let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
    let mut command = Command::new("haproxy");
    command.env("PATH", path).args(["-db", "-f"]).arg(file);
    (Program::start(&mut command), addr)
}

#[test]
#[ignore = "needs nginx and haproxy; run by make test-system"]
fn rolling_restart_fails_no_request_and_loses_no_write() {
    let mut nodes = ring::start(3, &["--shutdown-delay", "1s"]);
    let dir = tempfile::tempdir().unwrap();
    let proxies = [nginx(dir.path(), &nodes), haproxy(dir.path(), &nodes)];
    let mut targets = vec![("direct", nodes.iter().map(Node::http).collect())];
    for (name, (_, addr)) in ["nginx", "haproxy"].into_iter().zip(&proxies) {
        eventually(&format!("{name} answers"), TIMEOUT, || {
            match Client::new(*addr).try_send("GET", "/readyz", &[], b"") {
                Ok(reply) if reply.status == 200 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        targets.push((name, vec![*addr]));
    }

    let acknowledged = restart_under_load(&mut nodes, &targets);

    for (name, _) in targets {
        let count = acknowledged.iter().filter(|key| key.starts_with(name)).count();
        assert!(count > 100, "{name}: {count} writes");
    }
    ring::wait_equal(&nodes);
    assert_eq!(nodes[0].cluster()["keys"], acknowledged.len());
}

#[test]
fn stopping_node_first_fails_readyz_and_sends_connection_close() {
    let mut node = Setup::new().args(["--shutdown-delay", "3s"]).start_ready();
    let (mut client, mut balancer) = (node.client(), node.client());
    client.add("k", "1").succeeded();
    node.signal("TERM");
    eventually("/readyz says it", TIMEOUT, || match balancer.ask("GET", "/readyz") {
        reply if reply.status == 503 => {
            assert!(reply.body.contains("shutting down"), "{reply:?}");
            Ok(())
        }
        reply => Err(format!("{reply:?}")),
    });
    let told = client.add("k", "2").succeeded();
    assert_eq!((told.header("connection"), client.connections), (Some("close"), 1));
    assert_eq!(node.wait_for_exit(), Some(0));
}
