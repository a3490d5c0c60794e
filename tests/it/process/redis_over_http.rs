//! The calls behind the data pages of the console: Redis commands and pub/sub over HTTP, usage, activity and history.

use std::io::{BufRead, BufReader, Write};

use serde_json::{Value, json};

use super::client::{Reply, open, read_head, request};
use super::node::{Node, Setup};
use super::redis::address;
use super::security::{TOKENS, token};
use super::wait::{TIMEOUT, eventually, is};

/// A node, and a token. A node without tokens ignores it.
#[derive(Clone, Copy)]
struct Caller<'a>(&'a Node, &'a str);

impl Caller<'_> {
    fn send(self, method: &str, path: &str, body: &str) -> Reply {
        let token = format!("Bearer {}", self.1);
        self.0.client().send(method, path, &[("authorization", &token)], body.as_bytes())
    }

    fn get(self, path: &str) -> Value {
        self.send("GET", path, "").succeeded().json()
    }

    /// Runs semicolon-separated commands through `POST /redis` and returns their replies.
    fn run(self, commands: &str) -> Value {
        let commands: Vec<Vec<_>> =
            commands.split_terminator(';').map(|it| it.split(' ').collect()).collect();
        let body = json!({ "commands": commands }).to_string();
        self.send("POST", "/redis", &body).succeeded().json()["replies"].take()
    }

    /// Runs commands and returns their replies on one line. Strings are cut to their first word, at most 10 chars.
    fn brief(self, commands: &str) -> String {
        let brief = |reply: &Value| match [reply, &reply["error"], &reply["simple"]]
            .into_iter()
            .find_map(Value::as_str)
        {
            Some(text) => format!("{:.10}", text.split(' ').next().unwrap()),
            None => reply.to_string(),
        };
        rows(&self.run(commands)).map(brief).collect::<Vec<_>>().join(";")
    }

    /// The rows of one table in all pages of `/usage`.
    fn usage(self, mut body: Value, table: &str) -> Vec<Value> {
        let mut all = Vec::new();
        loop {
            let page = self.send("POST", "/usage", &body.to_string()).succeeded().json();
            all.extend(rows(&page[table]).cloned());
            if page["next"].is_null() {
                return all;
            }
            body["cursor"] = page["next"].clone();
        }
    }

    /// Subscribes through `/subscribe`, and yields messages until the node ends the response.
    fn subscribe(self, query: &str) -> impl Iterator<Item = Value> + use<> {
        let (addr, token) = (self.0.http(), format!("Bearer {}", self.1));
        let headers = [("authorization", token.as_str()), ("connection", "close")];
        let mut stream = open(addr).unwrap();
        stream
            .write_all(&request(addr, "GET", &format!("/subscribe?{query}"), &headers, b""))
            .unwrap();
        let mut from = BufReader::new(stream);
        assert_eq!(read_head(&mut from).unwrap().0, 200);
        let mut events = from.lines().map(Result::unwrap).filter_map(|line| {
            assert!(!line.starts_with(':'), "nothing came before the heartbeat");
            Some(serde_json::from_str(line.strip_prefix("data: ")?).unwrap())
        });
        assert_eq!(events.next(), Some(json!({})));
        events
    }
}

fn rows(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().unwrap().iter()
}

fn row<'a>(list: &'a Value, field: &str, value: &str) -> &'a Value {
    rows(list).find(|it| it[field] == value).unwrap_or(&Value::Null)
}

fn sum<'a>(rows: impl IntoIterator<Item = &'a Value>, field: &str) -> u64 {
    rows.into_iter().map(|it| it[field].as_u64().unwrap()).sum()
}

#[test]
fn redis_endpoint_replies_once_per_command_and_never_blocks() {
    let node = Setup::new().start_ready();
    let me = Caller(&node, "none");
    assert_eq!(node.cluster()["node"]["redis_addr"], Value::Null);
    assert_eq!(
        me.run("HSET h f a\r\nb;HGETALL h;ZINCRBY z 1.5 a;INCRBY n 9007199254740993;TYPE z;MGET x"),
        json!([1, {"map": [["f", "a\r\nb"]]}, {"double": "1.5"}, {"integer": "9007199254740993"}, {"simple": "zset"}, [null]])
    );
    let binary = json!({"base64": "AP8="});
    let body = json!({"db": 1, "commands": [["RPUSH", binary, ""], ["KEYS", "*"]]}).to_string();
    assert_eq!(me.send("POST", "/redis", &body).json()["replies"], json!([1, [binary]]));
    for (commands, expected) in [
        ("GET h;NOTHING;GET;INFO server;SELECT 1;DBSIZE", "WRONGTYPE;ERR;ERR;#;OK;1"),
        ("MULTI;INCR a;BLPOP l 0;EXEC;MULTI;INCR a", "OK;QUEUED;QUEUED;[1,null];OK;QUEUED"),
        ("MULTI;INCR a;SUBSCRIBE c;EXEC;GET a", "OK;QUEUED;ERR;EXECABORT;1"),
        ("BLPOP l 0;XREAD BLOCK 0 STREAMS s $;BLPOP l x", "null;null;ERR"),
        ("RPUSH l e;BLPOP l 0", r#"1;["l","e"]"#),
        ("PSUBSCRIBE a b;UNSUBSCRIBE;MONITOR;SYNC;PING", "ERR;ERR;ERR;ERR;PONG"),
        ("HELLO 2;RESET;QUIT;CLIENT REPLY OFF;CLIENT TRACKING ON", "ERR;ERR;ERR;ERR;ERR"),
    ] {
        assert_eq!(me.brief(commands), expected, "{commands}");
    }
    // The help of each command has as many required words as the command needs.
    let help = me.get("/redis/commands");
    assert_eq!(row(&help["commands"], "name", "xinfo groups")["arguments"], "key");
    for command in rows(&me.run("COMMAND")[0]) {
        let shown = row(&help["commands"], "name", command[0].as_str().unwrap());
        let (Some(arguments), mut depth) = (shown["arguments"].as_str(), 0) else { continue };
        let required = arguments.split_whitespace().filter(|word| {
            let inside = depth + word.matches('[').count();
            depth = inside - word.matches(']').count();
            inside == 0 && *word != "..."
        });
        assert_eq!(
            1 + required.count() as u64,
            command[1].as_i64().unwrap().unsigned_abs(),
            "{shown}"
        );
    }
}

#[test]
fn redis_endpoint_enforces_limits_and_rejects_cross_site_requests() {
    let node = Setup::new().start_ready();
    let me = Caller(&node, "none");
    for commands in [
        json!([]),
        json!([[]]),
        json!([["GET", 1]]),
        json!(vec![["PING"]; 5_001]),
        json!([vec![""; 100_001]]),
    ] {
        me.send("POST", "/redis", &json!({ "commands": commands }).to_string())
            .failed(400, "bad_request");
    }
    for body in [r#"{"db":16}"#, r#"{"cursor":"x"}"#] {
        me.send("POST", "/usage", body).failed(400, "bad_request");
    }
    for path in ["/subscribe", "/subscribe?topic=a", "/history?since=x"] {
        me.send("GET", path, "").failed(400, "bad_request");
    }
    // Each would fit alone.
    let long = format!("SETRANGE long 8300000 x;ECHO {};GET long;INCR n", "a".repeat(100_000));
    assert_eq!(me.brief(&long), "8300001;aaaaaaaaaa;ERR;1");
    for header in [("origin", "https://evil.example"), ("sec-fetch-site", "cross-site")] {
        let flush = br#"{"commands":[["FLUSHALL"]]}"#;
        node.client().send("POST", "/redis", &[header], flush).failed(403, "forbidden");
        node.client().send("GET", "/subscribe?pattern=*", &[header], b"").failed(403, "forbidden");
    }
    assert_eq!(me.brief("GET n"), "1");
}

#[test]
fn tokens_and_policy_restrict_commands_subscriptions_and_statistics() {
    let setup = Setup::new().yaml("policy: [{refuse: get, keys: 'app:secret'}]");
    let tokens = [
        token(&setup, "reader", "read", &[]),
        token(&setup, "shop", "write", &["--prefix", "app:", "--deny", "select"]),
        token(&setup, "ops", "admin", &[]),
    ];
    let node = setup.args(TOKENS).start_ready();
    let [reader, shop, ops] = tokens.each_ref().map(|token| Caller(&node, token));
    assert_eq!(ops.brief("MSET app:1 a app:secret s other o;GET app:secret"), "OK;NOPERM");
    assert_eq!(
        reader.brief("GET other;DEL other;PUBLISH c m;EVAL return 0"),
        "o;NOPERM;NOPERM;NOPERM"
    );
    assert_eq!(
        reader.brief(&format!("AUTH {};MULTI;DEL other;EXEC", ops.1)),
        "ERR;OK;NOPERM;EXECABORT"
    );
    assert_eq!(
        shop.brief("GET app:1;GET other;SCAN 0;BLPOP other 0;ACL WHOAMI"),
        "a;NOPERM;NOPERM;NOPERM;shop"
    );
    shop.send("POST", "/redis", r#"{"db":1,"commands":[["PING"]]}"#).failed(403, "forbidden");
    let may_set = |it: Caller<'_>| {
        row(&it.get("/redis/commands")["commands"], "name", "set")["allowed"] == true
    };
    assert_eq!([reader, shop].map(may_set), [false, true]);

    shop.send("POST", "/usage", "{}").failed(403, "forbidden");
    assert_eq!(sum(&shop.usage(json!({"prefix": "app:"}), "types"), "keys"), 1);
    ops.run(&"GET other;".repeat(1_000));
    let reads = json!({"operations": vec![json!({"get": {"key": "app:1"}}); 500]});
    shop.send("POST", "/batch", &reads.to_string()).succeeded();
    let [all, own] = [reader, shop].map(|it| it.get("/activity"));
    for (list, field, foreign, allowed) in
        [("hot_keys", "key", "other", "app:1"), ("clients", "token", "ops", "shop")]
    {
        assert!(row(&all[list], field, foreign).is_object(), "{all}");
        assert!(
            row(&own[list], field, foreign).is_null()
                && row(&own[list], field, allowed).is_object(),
            "{own}"
        );
    }
    assert_eq!(row(&all["commands"], "name", "/batch")["calls"], 1);

    shop.send("GET", "/subscribe?channel=app:c&pattern=*", "").failed(403, "forbidden");
    let mut events = shop.subscribe("pattern=__keyevent*");
    ops.run("CONFIG SET notify-keyspace-events EA;DEL other;DEL app:1");
    assert_eq!(events.next().unwrap()["message"], "app:1");
    let file = node.setup().dir().join("tokens.yml");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("app:", "x")).unwrap();
    node.signal("HUP");
    assert_eq!(events.next(), None);
}

/// Checks that the calls cover a whole partitioned cluster. It uses database 9, and leaves it empty.
pub fn check_partitioned(nodes: &[Node]) {
    let [me, other] = [0, 1].map(|at| Caller(&nodes[at], "none"));
    let each =
        |text: &str| (0..40).map(|it| text.replace('#', &it.to_string())).collect::<String>();
    let filled =
        me.brief(&format!("SELECT 9;{}SETRANGE b 4999 x;BLPOP x y 0", each("HSET u:#:h f v;")));
    assert_eq!(filled, format!("OK;{}5000;null", each("1;")));
    let sizes = other.run(&format!("SELECT 9;{}", each("MEMORY USAGE u:#:h;")));
    let mut prefixes = other.usage(json!({"db": 9}), "prefixes");
    prefixes.retain(|it| it["prefix"] == "u:");
    assert_eq!(
        (sum(&prefixes, "keys"), sum(&prefixes, "bytes")),
        (40, rows(&sizes).filter_map(Value::as_u64).sum())
    );
    assert_eq!(other.usage(json!({"db": 9, "prefix": "u:"}), "prefixes").len(), 40);
    let largest = other.usage(json!({"db": 9}), "largest");
    assert_eq!(largest.iter().max_by_key(|it| it["bytes"].as_u64()).unwrap()["key"], "b");

    let mut messages = me.subscribe("channel=a%20b&pattern=news.*");
    other.run("PUBLISH news.1 hello");
    assert_eq!(
        messages.next(),
        Some(json!({"channel": "news.1", "pattern": "news.*", "message": "hello"}))
    );
    drop(messages);
    eventually("the subscriber is gone", TIMEOUT, || is(other.brief("PUBSUB NUMPAT") == "0", ""));

    for caller in [me, other] {
        caller.run(&format!("SELECT 9;{}FLUSHDB", "STRLEN hot;".repeat(1_000)));
    }
    let third = Caller(&nodes[2], "none");
    eventually("a third node has the figures of all", TIMEOUT, || {
        let (activity, history) = (third.get("/activity"), third.get("/history"));
        let is_hot = row(&activity["hot_keys"], "key", "hot")["db"] == 9;
        is(is_hot && row(&activity["commands"], "name", "strlen")["calls"] == 2_000, &activity)?;
        let has_them = |it: &Value| it["nodes"] == nodes.len() && it["commands"]["strlen"].is_f64();
        is(rows(&history["points"]).any(has_them), &history)?;
        let cluster = third.get("/cluster");
        let members = || rows(&cluster["members"]).chain([&cluster["node"]]);
        let is_named = |node| members().any(|it| it["redis_addr"] == address(node).to_string());
        is(nodes.iter().all(is_named) && sum(members(), "primary_partitions") == 4_096, &cluster)
    });
}
