//! What policy, hooks and tokens allow Redis clients.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use serde_json::json;

use super::node::{Node, Setup};
use super::redis::{REDIS, address};
use super::redis_client::{Redis, Reply, encode};
use super::ring;
use super::security::{TOKENS, token};
use super::wait::{TIMEOUT, eventually, is};

/// Examples for every command that names keys. `K` is the key that the rules are about, and `O` another one with the same
/// content. Each group begins with the command that creates them, and whether `K` is read, written, or both.
const EXAMPLES: &[(&str, &str, &str)] = &[
    (
        "set K 1 ex 100",
        "r",
        "get K,mget O K,strlen K,dump K,getrange K 0 1,substr K 0 1,exists O K,touch K",
    ),
    ("set K 1 ex 100", "r", "type K,ttl K,pttl K,expiretime K,pexpiretime K,object encoding K"),
    ("set K 1 ex 100", "r", "memory usage K,getex K,copy K O replace,watch K"),
    ("set K 1 ex 100", "w", "set K 2,set K 2 xx keepttl,setex K 9 2,psetex K 9000 2,mset O 2 K 2"),
    ("set K 1 ex 100", "w", "append K 2,setrange K 0 2,del O K,unlink K,persist K,expire K 9"),
    (
        "set K 1 ex 100",
        "w",
        "pexpire K 9000,expireat K 1,pexpireat K 1,rename O K,copy O K replace",
    ),
    ("set K 1 ex 100", "rw", "set K 2 get,getset K 2,getdel K,getex K persist,incr K,decr K"),
    (
        "set K 1 ex 100",
        "rw",
        "incrby K 0,decrby K 0,incrbyfloat K 1,rename K O,renamenx K new:O,move K 1",
    ),
    ("del K", "w", "setnx K 1,msetnx K 1"),
    (
        "hset K f 1",
        "r",
        "hget K f,hmget K f,hgetall K,hkeys K,hvals K,hexists K f,hlen K,hstrlen K f",
    ),
    ("hset K f 1", "r", "hscan K 0,hrandfield K"),
    ("hset K f 1", "w", "hset K g 2,hmset K g 2,hsetnx K g 2,hdel K f"),
    ("hset K f 1", "rw", "hincrby K f 0,hincrbyfloat K f 1"),
    ("hset K f 1", "r", "httl K fields 1 f,hpttl K fields 1 f"),
    ("hset K f 1", "r", "hexpiretime K fields 1 f,hpexpiretime K fields 1 f"),
    ("hset K f 1", "w", "hexpire K 9 fields 1 f,hpexpire K 9000 fields 1 f,hpersist K fields 1 f"),
    ("hset K f 1", "w", "hexpireat K 1 fields 1 f,hpexpireat K 1 fields 1 f"),
    ("setbit K 1 1", "r", "getbit K 1,bitcount K,bitpos K 1,bitfield_ro K get u8 0,bitop not O K"),
    ("setbit K 1 1", "w", "bitop not K O"),
    ("setbit K 1 1", "rw", "setbit K 2 1,bitfield K incrby u8 0 1"),
    ("pfadd K a", "r", "pfcount O K,pfmerge O K"),
    ("del K", "w", "pfadd K a,pfmerge K O"),
    ("sadd K a", "r", "smembers K,sismember K a,smismember K a,scard K,srandmember K,sscan K 0"),
    ("sadd K a", "r", "sinter O K,sunion O K,sdiff O K,sintercard 2 O K"),
    ("sadd K a", "r", "sinterstore O O K,sunionstore O O K,sdiffstore O O K"),
    ("sadd K a", "w", "sadd K b,srem K a,sinterstore K O,sunionstore K O,sdiffstore K O"),
    ("sadd K a", "rw", "spop K,smove K O a"),
    ("zadd K 1 a", "r", "zscore K a,zmscore K a,zcard K,zcount K 0 1,zlexcount K - +,zrank K a"),
    ("zadd K 1 a", "r", "zrevrank K a,zrange K 0 1,zrevrange K 0 1,zrangebyscore K 0 1,zscan K 0"),
    (
        "zadd K 1 a",
        "r",
        "zrevrangebyscore K 1 0,zrangebylex K - +,zrevrangebylex K + -,zrandmember K",
    ),
    (
        "zadd K 1 a",
        "r",
        "zunion 2 O K,zinter 2 O K,zdiff 2 O K,zintercard 2 O K,zrangestore O K 0 1",
    ),
    ("zadd K 1 a", "r", "zunionstore O 1 K,zinterstore O 1 K,zdiffstore O 2 O K"),
    ("zadd K 1 a", "w", "zadd K 2 a,zrem K a,zremrangebyrank K 0 1,zremrangebyscore K 0 1"),
    ("zadd K 1 a", "w", "zremrangebylex K - +,zrangestore K O 0 1,zunionstore K 1 O"),
    ("zadd K 1 a", "w", "zinterstore K 1 O,zdiffstore K 1 O"),
    ("zadd K 1 a", "rw", "zadd K incr 1 a,zincrby K 1 a,zpopmin K,zpopmax K,bzpopmin none K 1"),
    ("zadd K 1 a", "rw", "bzpopmax none K 1,zmpop 2 none K min,bzmpop 1 2 none K min"),
    ("geoadd K 1 1 a", "r", "geopos K a,geohash K a,geodist K a a,georadius K 1 1 9 m store O"),
    ("geoadd K 1 1 a", "r", "georadius_ro K 1 1 9 m,georadiusbymember_ro K a 9 m"),
    ("geoadd K 1 1 a", "r", "geosearch K frommember a bybox 9 9 m"),
    ("geoadd K 1 1 a", "r", "geosearchstore O K frommember a byradius 9 m"),
    ("geoadd K 1 1 a", "w", "geoadd K 2 2 a,georadiusbymember O a 9 m storedist K"),
    ("set K 1", "r", "lcs O K,set K 2 ifeq 3"),
    ("rpush K 1", "r", "sort K store O,sort_ro K"),
    ("rpush K 1", "w", "sort O store K"),
    ("rpush K a", "r", "llen K,lrange K 0 1,lindex K 0,lpos K a"),
    (
        "rpush K a",
        "w",
        "lpush K b,rpush K b,lpushx K b,rpushx K b,lset K 0 b,ltrim K 1 0,lrem K 0 a",
    ),
    ("rpush K a", "w", "linsert K before a b,lmove O K left left,brpoplpush O K 1"),
    (
        GROUP,
        "r",
        "xlen K,xrange K - +,xrevrange K + -,xread streams O K 0 0,xpending K g,xinfo stream K",
    ),
    (GROUP, "w", "xadd K * a b,xtrim K maxlen 0,xdel K 1,xsetid K 9,xgroup destroy K g,xack K g 1"),
    (
        GROUP,
        "rw",
        "xreadgroup group g streams streams O K > >,xclaim K g d 0 1,xautoclaim K g d 0 0",
    ),
    ("rpush K a", "rw", "lpop K,rpop K,lmove K O left left,rpoplpush K O,lmpop 2 none K left"),
    ("rpush K a", "rw", "blpop none K 1,brpop none K 1,blmove K O left left 1,brpoplpush K O 1"),
    ("rpush K a", "rw", "blmpop 1 2 none K left"),
];

/// Creates a stream with an entry that is pending.
const GROUP: &str = "eval redis.call('xadd','K',1,'a','b');redis.call('xgroup','create','K','g',0);\
    redis.call('xreadgroup','group','g','c','streams','K','>') 0";

/// These only wrap other commands, show at most the names of keys, or have a test of their own.
const WITHOUT_EXAMPLES: &str = "function fcall fcall_ro \
    multi exec discard unwatch eval evalsha eval_ro evalsha_ro script keys scan randomkey dbsize \
    flushdb flushall wait publish subscribe psubscribe unsubscribe punsubscribe pubsub auth hello ping echo select quit reset \
    client command info config time cluster slowlog latency role lastsave module acl readonly readwrite \
    spublish ssubscribe sunsubscribe monitor restore restore-asking sentinel replconf sync";

/// Starts two nodes with different policies. Node `n` rejects reads of `secret{n}:*` and writes to `frozen{n}:*`.
fn with_different_policies() -> Vec<Node> {
    let setup = |n: usize| {
        Setup::new().args(REDIS).yaml(&format!(
            "hooks: [audit]\npolicy:\n- {{refuse: get, keys: 'secret{n}:*'}}\n\
             - {{refuse: [add, remove, expire, increment], keys: 'frozen{n}:*'}}"
        ))
    };
    let first = setup(0).start_ready();
    let second = setup(1).seed(first.grpc()).start();
    let nodes = vec![first, second];
    ring::wait_joined(&nodes);
    nodes
}

/// Sends the commands in one write, and returns their replies.
fn pipeline(client: &mut Redis, commands: &[impl AsRef<str>]) -> Vec<Reply> {
    let encoded = commands.iter().map(|it| encode(&it.as_ref().split(' ').collect::<Vec<_>>()));
    client.send_bytes(encoded.collect::<String>().as_bytes()).unwrap();
    commands.iter().map(|_| client.read().unwrap()).collect()
}

/// Sends a command and returns its reply. `how` is `plain`, `multi`, or `script` (without declared keys).
fn wrapped(client: &mut Redis, how: &str, command: &str) -> Reply {
    match how {
        "multi" => {
            let replies = pipeline(client, &["multi", command, "exec"]);
            let Reply::List(executed) = &replies[2] else { panic!("{command}") };
            executed[0].clone()
        }
        "script" => client.call(&format!("eval return(redis.call(unpack(ARGV))) 0 {command}")),
        _ if command.starts_with("watch") => pipeline(client, &[command, "unwatch"]).remove(0),
        _ => client.call(command),
    }
}

#[test]
fn every_command_obeys_coordinator_policy_even_in_multi_or_script() {
    let nodes = with_different_policies();
    let mut clients: Vec<_> = nodes.iter().map(|node| Redis::connect(address(node))).collect();
    let (mut number, mut tested) = (0, WITHOUT_EXAMPLES.split(' ').collect::<BTreeSet<_>>());
    for (create, does, examples) in EXAMPLES {
        for example in examples.split(',') {
            tested.insert(example.split(' ').next().unwrap());
            let ways =
                if example == "watch K" { &["plain"][..] } else { &["plain", "multi", "script"] };
            for called in [0, 1] {
                let (mut creates, mut cases) = (Vec::new(), Vec::new());
                for how in ways {
                    for (kind, access) in [("secret", 'r'), ("frozen", 'w')] {
                        number += 1;
                        let (key, other) =
                            (format!("{kind}{called}:{number}"), format!("o{number}"));
                        creates.extend([&key, &other].map(|key| create.replace('K', key)));
                        let command = example.replace('K', &key).replace('O', &other);
                        cases.push((how, command, does.contains(access)));
                    }
                }
                for created in pipeline(&mut clients[1 - called], &creates) {
                    assert!(!matches!(created, Reply::Error(_)), "{create}: {created:?}");
                }
                for (how, command, is_refused) in cases {
                    match wrapped(&mut clients[called], how, &command) {
                        Reply::Error(text) if text.starts_with("NOPERM refused by the policy") => {
                            assert!(is_refused, "{how} {command}: {text}");
                        }
                        Reply::Error(text) => panic!("{how} {command}: {text}"),
                        reply => assert!(!is_refused, "{how} {command}: {reply:?}"),
                    }
                }
            }
        }
    }
    let Reply::List(all) = clients[0].call("command list") else { panic!("no list") };
    let commands = all.iter().filter(|it| !matches!(it, Reply::Text(name) if name.contains('|')));
    let missing = commands.filter(|name| !tested.iter().any(|it| Reply::text(it) == **name));
    assert_eq!(missing.collect::<Vec<_>>(), Vec::<&Reply>::new());
}

#[test]
fn rejected_command_changes_nothing_and_rest_of_pipeline_succeeds() {
    let nodes = with_different_policies();
    for called in [0, 1] {
        let [mut client, mut other] =
            [called, 1 - called].map(|n| Redis::connect(address(&nodes[n])));
        other.call(&format!("mset secret{called}:1 hidden frozen{called}:1 old"));
        let commands = format!(
            "set a 1\r\nmset a 2 frozen{called}:1 new\r\nflushall\r\ncopy secret{called}:1 a replace\r\n\
             mget a frozen{called}:1\r\nselect 1\r\nget secret{called}:1\r\n"
        );
        client.send_bytes(commands.as_bytes()).unwrap();
        assert_eq!(client.read().unwrap(), Reply::text("OK"));
        (0..3).for_each(|_| client.read().unwrap().refused("NOPERM"));
        assert_eq!(client.read().unwrap(), Reply::List(["1", "old"].map(Reply::text).into()));
        client.read().unwrap();
        client.read().unwrap().refused("NOPERM");
    }
}

#[test]
fn increment_and_expire_rules_cover_all_related_commands() {
    let policy = "policy: [{refuse: [increment, expire]}]";
    let node = Setup::new().args(REDIS).yaml(policy).start_ready();
    let mut client = Redis::connect(address(&node));
    assert_eq!(client.call("set k 1"), Reply::text("OK"));
    for command in
        "incrbyfloat k 1,hincrbyfloat h f 1,zincrby z 1 a,zadd z incr 1 a,expire k -1".split(',')
    {
        client.call(command).refused("NOPERM");
    }
    assert_eq!(client.call("expiretime k"), Reply::Number(-1));
}

#[test]
fn coordinator_audit_hook_sees_script_reads() {
    let nodes = with_different_policies();
    for (number, node) in nodes.iter().enumerate() {
        let key = format!("audited{number}");
        wrapped(&mut Redis::connect(address(node)), "script", &format!("get {key}"));
        node.wait_for_log(&["audit", "get", &key]);
    }
}

#[test]
fn no_http_call_reveals_value_hidden_by_policy() {
    let node = Setup::new().yaml("policy: [{refuse: get, keys: 'secret:*'}]").start_ready();
    let mut client = node.client();
    client.add("secret:1", "4711").succeeded();
    client.add("open", "shown").succeeded();
    client.call("POST", "/increment", &json!({"key": "secret:1", "by": 0})).failed(403, "vetoed");
    let mut watch = super::client::open(node.http()).unwrap();
    let request = b"GET /watch?from=start HTTP/1.1\r\nhost: localhost\r\n\r\n";
    std::io::Write::write_all(&mut watch, request).unwrap();
    let lines = std::io::BufRead::lines(std::io::BufReader::new(watch)).map(Result::unwrap);
    let events: String = lines.take_while(|line| !line.contains("synced")).collect();
    assert!(events.contains("shown") && !events.contains("secret:1"), "{events}");
    assert_eq!(client.remove("secret:1").succeeded().value(), None);
}

/// Connects with `token`, retrying until the node accepts it and is ready.
fn logged_in(node: &Node, token: &str) -> Redis {
    let mut client = Redis::connect(address(node));
    eventually("the token is accepted", TIMEOUT, || {
        client.call(&format!("auth {token}"));
        let reply = client.call("get app:0");
        is(reply == Reply::Nothing, format!("{reply:?}"))
    });
    client
}

#[test]
fn token_prefix_limits_keys_and_channels_and_denies_admin_commands() {
    let setup = Setup::new();
    let app = token(&setup, "shop", "write", &["--prefix", "app:"]);
    let admin = token(&setup, "ops", "admin", &[]);
    let node = setup.args(REDIS).args(TOKENS).start();
    let [mut client, mut admin] = [&app, &admin].map(|token| logged_in(&node, token));
    for command in [
        "psubscribe *",
        "subscribe billing:events",
        "publish billing:events x",
        "pubsub numsub billing:events",
        "eval return(redis.call('publish','billing:events','x')) 0",
        "client list",
        "script flush",
        "slowlog reset",
        "scan 0",
    ] {
        client.call(command).refused("NOPERM");
    }
    assert_eq!(client.call("eval return(redis.acl_check_cmd('get','other')) 0"), Reply::Nothing);
    for db in [0, 1] {
        client.call(&format!("select {db}"));
        assert_eq!(client.call(&format!("set app:{db}x v")), Reply::text("OK"));
        let keys = Reply::List(vec![Reply::text(&format!("app:{db}x"))]);
        let page = Reply::List(vec![Reply::text("0"), keys.clone()]);
        assert_eq!((client.call("scan 0 match app:*"), client.call("keys app:*")), (page, keys));
    }
    assert_eq!(client.call("acl whoami"), Reply::text("shop"));
    let Reply::Text(clients) = admin.call("client list") else { panic!("no list") };
    assert!(clients.contains(" user=shop ") && clients.contains(" user=ops "), "{clients}");
    admin.call("subscribe billing:events");
    assert_eq!(client.call("pubsub channels"), Reply::List(Vec::new()));
    client.call("psubscribe app:*");
    assert_eq!(logged_in(&node, &app).call("publish app:news x"), Reply::Number(1));
}

#[test]
fn sort_patterns_obey_token_and_policy() {
    let setup = Setup::new().yaml("policy: [{refuse: get, keys: 'app:secret:*'}]");
    let app = token(&setup, "shop", "write", &["--prefix", "app:"]);
    let node = setup.args(REDIS).args(TOKENS).start();
    let mut client = logged_in(&node, &app);
    client.call("rpush app:list 1");
    client.call("set app:1 open");
    assert_eq!(client.call("sort app:list get app:*"), Reply::List(vec![Reply::text("open")]));
    for options in ["by other:*", "get *", "by app:secret:*", "get app:secret:*->f store app:1"] {
        client.call(&format!("sort app:list {options}")).refused("NOPERM");
    }
}

#[test]
fn subscriber_is_disconnected_when_token_loses_channel() {
    let setup = Setup::new();
    let both = token(&setup, "both", "write", &["--prefix", "app:", "--prefix", "billing:"]);
    let admin = token(&setup, "ops", "admin", &[]);
    let node = setup.args(REDIS).args(TOKENS).start();
    let mut subscriber = logged_in(&node, &both);
    subscriber.call("psubscribe billing:*");
    // Its token is the last one to be checked again.
    let mut other = logged_in(&node, &both);
    let file = node.setup().dir().join("tokens.yml");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("billing:", "x"))
        .unwrap();
    node.signal("HUP");
    eventually("the token has changed", TIMEOUT, || {
        is(matches!(other.call("get billing:1"), Reply::Error(_)), node.log())
    });
    logged_in(&node, &admin).call("publish billing:events secret");
    assert_eq!(subscriber.read().unwrap_err().kind(), ErrorKind::UnexpectedEof);
}

#[test]
fn denied_command_is_rejected_on_every_node_even_in_multi_or_script() {
    let first = Setup::new();
    let cache = token(&first, "cache", "write", &["--deny", "FLUSHALL", "--deny", "flushdb"]);
    let typo =
        ["token", "new", "x", "--role", "write", "--deny", "flushal", "--file", "tokens.yml"];
    assert_eq!(first.run_command(typo).code, Some(1));
    let second = Setup::new();
    std::fs::copy(first.dir().join("tokens.yml"), second.dir().join("tokens.yml")).unwrap();
    let first = first.args(REDIS).args(TOKENS).start();
    let second = second.args(REDIS).args(TOKENS).seed(first.grpc()).start();
    for mut client in [&second, &first].map(|node| logged_in(node, &cache)) {
        assert_eq!(client.call("set kept v"), Reply::text("OK"));
        for command in ["flushall", "flushdb"] {
            wrapped(&mut client, "plain", command).refused("NOPERM");
            wrapped(&mut client, "script", command).refused("NOPERM");
            client.call("multi");
            client.call(command).refused("NOPERM");
            client.call("exec").refused("EXECABORT");
        }
        assert_eq!(client.call("del kept"), Reply::Number(1));
    }
}

#[test]
fn only_admin_can_enable_eviction() {
    let setup = Setup::new();
    let [writer, admin] = ["write", "admin"].map(|role| token(&setup, role, role, &[]));
    let node = setup.args(REDIS).args(TOKENS).start_ready();
    let (command, mut admin) =
        ("config set maxmemory-policy allkeys-lru", logged_in(&node, &admin));
    let before = admin.call("config get maxmemory-policy");
    logged_in(&node, &writer).call(command).refused("NOPERM");
    assert_eq!(admin.call("config get maxmemory-policy"), before);
    assert_eq!(admin.call(command), Reply::text("OK"));
    assert_ne!(admin.call("config get maxmemory-policy"), before);
}
