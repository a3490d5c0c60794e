//! Lua scripts that exceed their limits of time, memory or stack. See SECURITY.md, and `tests/scripts` for the sandbox.

use super::node::{Node, Setup};
use super::redis::{REDIS, address};
use super::redis_client::{Redis, Reply};
use super::redis_limits::peak_mib;

fn start() -> (Node, Redis) {
    let node = Setup::new().args(REDIS).start_ready();
    let client = Redis::connect(address(&node));
    (node, client)
}

/// Runs a script without keys.
pub fn eval(client: &mut Redis, script: &str) -> Reply {
    client.send(&["EVAL", script, "0"]).unwrap();
    client.read().unwrap()
}

#[test]
fn deep_lua_recursion_fails_without_crashing_node() {
    // With many more, the stack reaches the limit of the memory first.
    let parameters = (0..50).map(|number| format!("p{number}")).collect::<Vec<_>>().join(",");
    let (_node, mut client) = start();
    for (script, error) in [
        (
            format!("local function f({parameters}, ...) f(...) return p0 end f()").as_str(),
            "stack overflow",
        ),
        ("local function f() return (('a'):gsub('a', f)) end f()", "stack overflow"),
        ("local function f() table.sort({1, 2}, f) end f()", "stack overflow"),
        ("local t = {} t[1] = t return cjson.encode(t)", "excessive depth"),
        (
            "local t = {} t[1] = t
             local function f(n) if n > 0 then table.sort({1, 2}, function() f(n - 1) end) end cjson.encode(t) end f(185)",
            "excessive depth",
        ),
        ("return cjson.decode(('['):rep(1e6))", "recursion limit"),
        ("return cmsgpack.unpack(('\\145'):rep(1e6))", "Bad data format"),
        ("local t = {} t.map = {a = t} return t", "stack limit"),
    ] {
        let reply = eval(&mut client, script);
        assert!(matches!(&reply, Reply::Error(text) if text.contains(error)), "{script}: {reply:?}");
    }
    assert_eq!(client.call("PING"), Reply::text("PONG"));
}

#[test]
fn thousands_of_scripts_can_be_loaded() {
    let (_node, mut client) = start();
    for numbers in [0..3_000, 3_000..6_000, 6_000..9_000] {
        let load = |number| format!("SCRIPT LOAD return({number})\r\n");
        client.send_bytes(numbers.clone().map(load).collect::<String>().as_bytes()).unwrap();
        assert!(numbers.into_iter().all(|_| matches!(client.read().unwrap(), Reply::Text(_))));
    }
}

/// Each of these scripts once ran for more than 20 s.
#[test]
fn slow_instructions_cannot_exceed_script_time_limit() {
    let (node, mut client) = start();
    let doubled = format!("local s = '\\0' {}", "s = s .. s .. s .. s ".repeat(12));
    for endless in [
        "local s = string.rep('\\0', 2e7) while true do local _ = s < s end".to_owned(),
        "return ('a'):rep(1e5):find('[' .. ('b'):rep(1e6) .. ']')".to_owned(),
        format!("{doubled} {} while true do end", "if s < s then end ".repeat(1_000)),
        "local s, t = (' '):rep(2e7) .. 1, {} for i = 1, 7000 do t[i] = s end math.max(unpack(t))"
            .to_owned(),
    ] {
        let before = processor_seconds(&node);
        eval(&mut client, &endless).refused("ERR");
        assert!(processor_seconds(&node) - before < 6, "{endless}");
    }
}

/// The node's CPU time in seconds. Unlike wall-clock time, it does not depend on other load.
fn processor_seconds(node: &Node) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", node.pid())).unwrap();
    let ticks = stat.rsplit(')').next().unwrap().split(' ').skip(12).take(2);
    ticks.map(|ticks| ticks.parse::<u64>().unwrap()).sum::<u64>() / 100
}

#[test]
fn lua_garbage_and_cached_scripts_have_bounded_memory() {
    let (node, mut client) = start();
    let garbage =
        "local s = ('a'):rep(1e6) for i = 1, 200 do local copy = i .. s end return 'done'";
    assert_eq!(eval(&mut client, garbage), Reply::text("done"));
    let comment = "x".repeat(6 << 20);
    let loaded = (0..12).take_while(|number| {
        client.send(&["SCRIPT", "LOAD", &format!("return {number} --{comment}")]).unwrap();
        matches!(client.read().unwrap(), Reply::Text(_))
    });
    assert_eq!(loaded.count(), 10);
    assert_eq!(eval(&mut client, &format!("return 'runs' --{comment}")), Reply::text("runs"));
    assert!(peak_mib(&node) < 400, "{}", peak_mib(&node));
}

#[test]
fn script_cannot_evade_limits() {
    let (_node, mut client) = start();
    let write = "redis.call('set', 'k', 'v') ";
    for endless in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "while true do redis.pcall('get', 'k') end",
        "local s = ('a'):rep(5000) return s:find(('.-'):rep(12) .. 'b')",
    ] {
        eval(&mut client, &format!("{write}{endless}")).refused("ERR");
        assert_eq!(client.call("EXISTS k"), Reply::Number(0), "{endless}");
    }
    for refused in
        ["return (('a'):rep(1000000)):find(('a?'):rep(1000000))", "return ('x'):rep(1000000000)"]
    {
        eval(&mut client, refused).refused("ERR");
    }
    assert_eq!(eval(&mut client, "return ('key:17'):match('%d+')"), Reply::text("17"));
}

/// Lua itself counts neither the time nor the memory of library calls and result conversion.
#[test]
#[ignore = "waits for the time limit again and again; run by make test-system"]
fn library_calls_and_results_obey_script_limits() {
    let (node, mut client) = start();
    let tree = "local t = {} for i = 1, 15 do t = {t, t, t, t, t, t} end";
    let slow_text = "local text = ('do local function f(a) return ' .. ('a or '):rep(6e4) .. 'a end end '):rep(50)";
    let copies = "local s, t = ('a'):rep(5e6), {} for i = 1, 7000 do t[i] = s end";
    for (setup, endless) in [
        ("local function spin() while true do end end", "xpcall(spin, spin)"),
        (slow_text, "assert(loadstring(text))"),
        (tree, "return t"),
        (tree, "cjson.encode(t)"),
        (tree, "cmsgpack.pack(t)"),
        (copies, "return t"),
        (copies, "return {{t}, {t}, {t}}"),
        (copies, "redis.call('exists', unpack(t))"),
        (copies, "while true do redis.log(0, unpack(t)) end"),
        (copies, "while true do table.sort(t) end"),
        (copies, "local part = s:sub(2e6) .. 'b' while true do s:find(part, 1, true) end"),
        (copies, "s:find('[' .. ('b'):rep(1e5) .. 'a]*c')"),
        ("", "cjson.decode('[' .. ('{\"a\":0},'):rep(2e6) .. '0]')"),
        ("", "cmsgpack.unpack('\\221\\1\\0\\0\\0' .. ('\\144'):rep(2^24))"),
    ] {
        eval(&mut client, &format!("redis.call('set', 'k', 'v') {setup} {endless}")).refused("ERR");
        assert_eq!(client.call("EXISTS k"), Reply::Number(0), "{endless}");
    }
    for refused in [
        "return cmsgpack.unpack(('\\0'):rep(1e7))",
        "return cmsgpack.unpack(('\\145'):rep(1e6))",
        "return struct.unpack(('b'):rep(1e7), ('a'):rep(1e7))",
        "table.insert({}, -2^31, 0)",
    ] {
        eval(&mut client, refused).refused("ERR");
    }
    assert!(peak_mib(&node) < 600, "{}", peak_mib(&node));
    assert_eq!(eval(&mut client, "return cjson.encode({1})"), Reply::text("[1]"));
}
