//! `GET /watch` and `lally watch`: a watcher converges to the state of the cluster.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::{Value, json};

use super::client::{open, read_head, request};
use super::node::{Node, Setup, signal};
use super::redis::{REDIS, address};
use super::redis_client::{Redis, Reply};
use super::ring;
use super::wait::{TIMEOUT, eventually, is};

/// The state that a watcher has built from the events it received.
#[derive(Debug, Default)]
struct Known {
    keys: BTreeMap<String, String>,
    events: Vec<String>,
}

impl Known {
    fn take(&mut self, event: &Value) {
        let name = event["event"].as_str().unwrap();
        let key = || event["key"].as_str().unwrap().to_owned();
        let member = || event["member"].as_str().map(|member| format!("{}/{member}", key()));
        match name {
            "reset" => self.keys.clear(),
            "add" => {
                let value = event["value"].as_str().unwrap().to_owned();
                self.keys.insert(member().unwrap_or_else(key), value);
            }
            "remove" | "expire" => {
                let gone = member().unwrap_or_else(key);
                self.keys
                    .retain(|known, _| *known != gone && !known.starts_with(&format!("{gone}/")));
            }
            _ => {}
        }
        self.events.push(name.to_owned());
    }
}

/// A running `lally watch`. It is stopped on drop.
pub struct Watching {
    child: Child,
    known: Arc<Mutex<Known>>,
}

impl Watching {
    pub fn start(node: &Node, args: &[&str]) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_lally"))
            .arg("watch")
            .args(args)
            .args(["--addr", &node.http().to_string()])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let known = Arc::new(Mutex::new(Known::default()));
        let knowing = Arc::clone(&known);
        thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                knowing.lock().unwrap().take(&serde_json::from_str(&line).unwrap());
            }
        });
        let watching = Self { child, known };
        watching.wait_for("synced");
        watching
    }

    fn wait_for(&self, event: &str) {
        eventually(event, TIMEOUT, || {
            let known = self.known.lock().unwrap();
            is(known.events.iter().any(|other| other == event), format!("{known:?}"))
        });
    }

    pub fn has_seen(&self, event: &str) -> bool {
        self.known.lock().unwrap().events.iter().any(|other| other == event)
    }

    pub fn wait_until_known(&self, expected: &[(&str, &str)]) {
        eventually("the client knows the state", TIMEOUT, || {
            let known = self.known.lock().unwrap();
            let keys = known.keys.iter().map(|(key, value)| (key.as_str(), value.as_str()));
            is(keys.eq(expected.iter().copied()), format!("{known:?}"))
        });
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        signal(&self.child, "TERM");
        self.child.wait().unwrap();
    }
}

#[test]
fn watcher_sees_writes_deletes_and_expiry_from_any_node() {
    let nodes = ring::start(2, &[]);
    nodes[0].client().add("user:old", "1").succeeded();
    nodes[0].client().add("other", "1").succeeded();
    let all = Watching::start(&nodes[0], &["user:", "--from-start"]);
    let changes = Watching::start(&nodes[0], &["user:"]);
    all.wait_until_known(&[("user:old", "1")]);
    nodes[1].client().add("user:new", "2").succeeded();
    let short = json!({ "key": "user:short", "value": "3", "ttl_ms": 1_000 });
    nodes[1].client().call("POST", "/add", &short).succeeded();
    all.wait_until_known(&[("user:new", "2"), ("user:old", "1"), ("user:short", "3")]);
    nodes[1].client().remove("user:old").succeeded();
    all.wait_until_known(&[("user:new", "2")]);
    changes.wait_until_known(&[("user:new", "2")]);
    for event in ["remove", "expire"] {
        changes.wait_for(event);
    }
}

#[test]
fn watcher_sees_bitmap_as_string_and_field_expiry() {
    let node = Setup::new().args(REDIS).start_ready();
    let (watching, mut client) = (Watching::start(&node, &[]), Redis::connect(address(&node)));
    client.call("SETBIT bits 1 1");
    client.call("HSET h a 1 b 2");
    watching.wait_until_known(&[("bits", "@"), ("h/a", "1"), ("h/b", "2")]);
    client.call("SETBIT bits 7 1");
    client.call("HPEXPIRE h 200 FIELDS 1 a");
    watching.wait_until_known(&[("bits", "A"), ("h/b", "2")]);
}

#[test]
fn watcher_drops_old_hash_fields_after_delete_or_expiry() {
    let node = Setup::new().args(REDIS).start_ready();
    let (watching, mut client) = (Watching::start(&node, &[]), Redis::connect(address(&node)));
    for command in ["HSET a old 1", "HSET b old 1", "HSET c old 1", "EXPIRE c 100", "EXPIRE c 200"]
    {
        client.call(command);
    }
    client.call("SET last 1");
    watching.wait_until_known(&[("a/old", "1"), ("b/old", "1"), ("c/old", "1"), ("last", "1")]);
    let events = watching.known.lock().unwrap().events.clone();
    assert!(!events.contains(&"remove".to_owned()), "an extension is no removal: {events:?}");
    for command in ["MULTI", "DEL a", "HSET a new 2", "EXEC", "PEXPIRE b 50", "PEXPIRE c 50"] {
        client.call(command);
    }
    eventually("they have expired", TIMEOUT, || {
        let left = client.call("EXISTS b c");
        is(left == Reply::Number(0), format!("{left:?}"))
    });
    // Before the node has looked for expired keys, most of the time.
    for command in ["HSET b new 2", "HSET c new 2", "EXPIRE c 100"] {
        client.call(command);
    }
    watching.wait_until_known(&[("a/new", "2"), ("b/new", "2"), ("c/new", "2"), ("last", "1")]);
}

#[test]
fn watcher_converges_after_its_node_restarts() {
    let mut nodes = ring::start(2, &[]);
    nodes[0].client().add("a", "1").succeeded();
    nodes[0].client().add("b", "1").succeeded();
    let watching = Watching::start(&nodes[0], &["--from-start"]);
    watching.wait_until_known(&[("a", "1"), ("b", "1")]);
    nodes[0].kill9();
    nodes[1].client().remove("a").succeeded();
    nodes[1].client().add("c", "2").succeeded();
    nodes[0].restart();
    nodes[0].wait_ready();
    watching.wait_until_known(&[("b", "1"), ("c", "2")]);
    watching.wait_for("reset");
}

#[test]
fn watch_resumes_from_last_event_id() {
    let node = Setup::new().start_ready();
    let events = |last: Option<&str>, until: &str| {
        let headers: Vec<_> = last.map(|last| ("last-event-id", last)).into_iter().collect();
        let mut stream = open(node.http()).unwrap();
        let head = request(node.http(), "GET", "/watch", &headers, b"");
        std::io::Write::write_all(&mut stream, &head).unwrap();
        let mut from = BufReader::new(stream);
        assert_eq!(read_head(&mut from).unwrap().0, 200);
        let (mut seen, mut id) = (Vec::new(), String::new());
        for line in from.lines().map_while(Result::ok) {
            if let Some(name) = line.strip_prefix("event: ") {
                seen.push(name.to_owned());
            }
            if let Some(position) = line.strip_prefix("id: ") {
                position.clone_into(&mut id);
                if seen.last().is_some_and(|last| last == until) {
                    break;
                }
            }
        }
        (seen, id)
    };
    let (_, id) = events(None, "synced");
    node.client().add("k", "1").succeeded();
    node.client().remove("k").succeeded();
    // Only the latest state of the key.
    assert_eq!(events(Some(&id), "remove").0, ["remove"]);
    assert_eq!(events(Some("unknown"), "synced").0, ["reset", "synced"]);
}
