//! Lua scripts that try to end a node, to outlive their limits or to reach other clients. SECURITY.md lists the advisories.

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

/// Runs scripts on a new node. Each returns this text, or an error that contains what follows the `!`.
#[track_caller]
fn check(scripts: &[(&str, &str)]) {
    let (_node, mut client) = start();
    for (script, expected) in scripts {
        let reply = eval(&mut client, script);
        let is_expected = match (&reply, expected.strip_prefix('!')) {
            (Reply::Error(text), Some(part)) => text.contains(part),
            _ => reply == Reply::text(expected),
        };
        assert!(is_expected, "{script}: {reply:?}");
    }
    assert_eq!(client.call("PING"), Reply::text("PONG"));
}

#[test]
fn no_index_overflows() {
    check(&[
        ("return unpack({}, 0, 2147483647)", "!too many results to unpack"),
        ("return unpack({1, 2, 3}, -2, 2147483647)", "!too many results to unpack"),
        ("return unpack({}, -2147483648, -2)", "!too many results to unpack"),
        ("return unpack({}, '0', '2147483647')", "!too many results to unpack"),
        ("return unpack({}, 2^32, 2^32 + 2^31 - 1)", "!too many results to unpack"),
        ("return unpack({}, 0/0, 1/0)", "!too many results to unpack"),
        ("return unpack({[2147483647] = 'last'}, 2147483647, 2147483647)", "last"),
        ("return tostring(({1})[-2147483648])", "nil"),
        ("return table.concat({unpack({'a', 'b', 'c'}, 2)})", "bc"),
        ("return tostring(select('#', unpack({}, 1, 3)) + select('#', unpack({}, 3, 1)))", "3"),
        ("return bit.tohex(65535, -2147483648)", "0000FFFF"),
    ]);
}

#[test]
fn the_parser_gets_only_text_of_a_limited_length_and_a_name_that_stays_alive() {
    check(&[
        ("return select(2, loadstring(string.dump(function() end)))", "only text can be loaded"),
        (
            "local code = string.dump(function() end)
             return select(2, load(function() local piece = code; code = nil; return piece end))",
            "only text can be loaded",
        ),
        ("\x1bLuaQ", "!only text can be loaded"),
        (
            "local piece = ('='):rep(2^20) local left = 3000
             return select(2, load(function() left = left - 1 return left > 0 and piece or nil end))",
            "not enough memory",
        ),
        (
            "for i = 1, 3000 do
                 local name = 'name' .. i
                 local chunk = load(function() collectgarbage() end, name .. '\\0rest')
                 local other = {} for j = 1, 5 do other[j] = 'nome' .. i + j end
                 assert(string.dump(chunk):find(name, 1, true))
             end
             return 'alive'",
            "alive",
        ),
        ("return select(2, loadstring(('('):rep(1e5), '=deep')):match('too many')", "too many"),
    ]);
}

#[test]
fn no_stack_overflows() {
    // With many more, the stack reaches the limit of the memory first.
    let parameters = (0..50).map(|number| format!("p{number}")).collect::<Vec<_>>().join(",");
    check(&[
        (
            &format!("local function f({parameters}, ...) f(...) return p0 end f()"),
            "!stack overflow",
        ),
        ("local function f() return (('a'):gsub('a', f)) end f()", "!stack overflow"),
        ("local function f() table.sort({1, 2}, f) end f()", "!stack overflow"),
        ("local t = {} t[1] = t return cjson.encode(t)", "!excessive depth"),
        (
            "local t = {} t[1] = t
             local function f(n) if n > 0 then table.sort({1, 2}, function() f(n - 1) end) end cjson.encode(t) end f(185)",
            "!excessive depth",
        ),
        ("return cjson.decode(('['):rep(1e6))", "!recursion limit"),
        ("return cmsgpack.unpack(('\\145'):rep(1e6))", "!Bad data format"),
        ("local t = {} t.map = {a = t} return t", "!stack limit"),
    ]);
}

#[test]
fn any_number_of_values_is_handled_or_refused() {
    let many = "local t = {} for i = 1, 7990 do t[i] = 'v' .. i end
                local function twice(...) return 'a', 'b', 'c', 'd', 'e', 'f', 'g', 'h', 'i', 'j', 'k', ... end";
    check(&[
        (&format!("{many} return tostring(#redis.call('mget', twice(unpack(t))))"), "8001"),
        (&format!("{many} return cmsgpack.pack(twice(unpack(t)))"), "!too many arguments"),
        (&format!("{many} return struct.pack('c', twice(unpack(t)))"), "!too many arguments"),
        (&format!("{many} redis.log(0, twice(unpack(t)))"), "!too many arguments"),
        ("return cmsgpack.unpack(('\\161a'):rep(7999))", "!too many return values"),
        ("return struct.unpack(('c'):rep(7999), ('a'):rep(7999))", "!format is too long"),
    ]);
    let (_node, mut client) = start();
    client.send(&[&["EVAL", "return #ARGV", "0"], &vec!["a"; 20_000][..]].concat()).unwrap();
    assert_eq!(client.read().unwrap(), Reply::Number(20_000));
    for numbers in [0..3_000, 3_000..6_000, 6_000..9_000] {
        let load = |number| format!("SCRIPT LOAD return({number})\r\n");
        client.send_bytes(numbers.clone().map(load).collect::<String>().as_bytes()).unwrap();
        assert!(numbers.into_iter().all(|_| matches!(client.read().unwrap(), Reply::Text(_))));
    }
}

#[test]
fn lengths_in_binary_formats_and_json_are_checked() {
    check(&[
        ("return struct.pack('>I2147483648', '10')", "!larger than limit"),
        ("return struct.pack('c4294967297', 'a')", "!format is too long"),
        ("return struct.unpack('f', 'xxxxxxxxxxxxx', -1)", "!"),
        ("return struct.unpack('b', 'x', 2^63)", "!"),
        ("return struct.unpack('!8d', 'x', 2^64 - 2048)", "!"),
        ("return struct.unpack('bc0', '\\255abc')", "!needs a previous size"),
        ("return cmsgpack.unpack('\\219\\255\\255\\255\\255')", "!Bad data format"),
        ("return cmsgpack.unpack_one('\\1', 2^40)", "!greater than input length"),
        ("return cjson.encode(('\\0'):rep(2e7))", "!"),
    ]);
}

#[test]
fn a_script_reaches_nothing_outside_and_leaves_nothing_for_the_next() {
    let missing =
        "getfenv setfenv newproxy debug package require dofile loadfile io module coroutine";
    let missing: Vec<_> = missing.split(' ').map(|name| format!("return {name}")).collect();
    let mut scripts: Vec<_> =
        missing.iter().map(|script| (script.as_str(), "!nonexistent global variable")).collect();
    scripts.extend([
        ("mine = 1", "!readonly table"),
        ("loadstring('mine = 1')()", "!readonly table"),
        ("rawset(_G, 'mine', 1)", "!readonly table"),
        ("rawset(redis, 'call', 1)", "!readonly table"),
        ("setmetatable(_G, {})", "!readonly table"),
        ("getmetatable(_G).__index = {}", "!readonly table"),
        ("getmetatable('').__index = {}", "!attempt to index"),
        ("setmetatable('', {})", "!table expected"),
        ("setmetatable(cjson.null, {})", "!table expected"),
        ("return tostring(select('#', pcall(unpack, {}, 1, 50))), unpack({}, 1, 50)", "51"),
        ("return select(2, pcall(error, 'as it is'))", "as it is"),
        ("return type(select(2, pcall(cjson.decode, '{')))", "string"),
        ("setmetatable({}, {__gc = function() redis.call('set', 'k', 1) end}) return 'a'", "a"),
        ("collectgarbage() return tostring(redis.call('exists', 'k'))", "0"),
        ("return tostring(os.execute)", "nil"),
    ]);
    check(&scripts);
}

#[test]
fn no_error_or_status_becomes_a_second_reply() {
    check(&[
        ("return redis.error_reply('ERR a\\r\\n+b')", "!ERR a  +b"),
        ("error('a\\r\\n+b', 0)", "!ERR a  +b"),
        ("error({err = 'ERR a\\r\\n+b'})", "!ERR a  +b"),
        ("return redis.status_reply('a\\r\\n+b')", "a  +b"),
        ("return redis.pcall('a\\r\\n+b')", "!a  +b"),
        ("error({})", "!unknown error"),
    ]);
}

/// Each of these ran for more than 20 s.
#[test]
fn slow_instructions_do_not_let_a_script_outlive_its_limit() {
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

/// Unlike the time on the clock, this does not depend on what else the machine does.
fn processor_seconds(node: &Node) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", node.pid())).unwrap();
    let ticks = stat.rsplit(')').next().unwrap().split(' ').skip(12).take(2);
    ticks.map(|ticks| ticks.parse::<u64>().unwrap()).sum::<u64>() / 100
}

#[test]
fn garbage_and_scripts_that_are_kept_do_not_fill_the_memory() {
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
fn a_script_is_told_which_command_is_refused_and_why() {
    check(&[
        ("redis.call('swapdb', 0, 1)", "!'swapdb' is not supported: the database"),
        (
            "redis.call('watch', 'k')",
            "!not allowed from script: 'watch': a script is a transaction",
        ),
        (
            "redis.call('info')",
            "!not allowed from script: 'info': it concerns a connection or one node",
        ),
        ("redis.call('eval', 'return 1', 0)", "!'eval': scripts cannot run or manage scripts"),
        ("redis.call('nothing')", "!Unknown Redis command called from script: 'nothing'"),
        ("redis.call('get')", "!Wrong number of args calling Redis command from script: 'get'"),
        (
            "return select(2, pcall(redis.call, 'incrby', 'k', 'x'))",
            "ERR value is not an integer or out of range",
        ),
    ]);
}

#[test]
fn libraries_and_results_are_those_of_redis() {
    check(&[
        ("return {big_number = '123'}", "123"),
        ("return {verbatim_string = {format = 'txt', string = 'a'}}", "a"),
        ("return table.concat({cmsgpack.pack({1, nil, 3}):byte(1, -1)}, ' ')", "130 1 1 3 3"),
        ("return cjson.encode({1700000000123456, 0.00001, 7})", "[1.7000000001235e+15,1e-05,7]"),
        ("return tostring(bit.tobit(2.5))", "2"),
        ("return ('a b'):gfind('%a')()", "a"),
        ("#!lua\nlocal a = 1\nredis.call('incrby', 'k', 'x')", "!on @user_script:3."),
    ]);
}

#[test]
fn load_takes_a_function() {
    check(&[
        (
            "local t = {'return ', 1, ' .. ...'} return load(function() return table.remove(t, 1) end)(2)",
            "12",
        ),
        ("return select(2, load(function() error('no more', 0) end))", "no more"),
        (
            "return select(2, load(function() return {} end))",
            "reader function must return a string",
        ),
        ("load('return 1')", "!function expected"),
    ]);
}

#[test]
fn a_script_can_neither_escape_its_limits_nor_change_what_others_see() {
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
    for refused in [
        "return (('a'):rep(1000000)):find(('a?'):rep(1000000))",
        "return ('x'):rep(1000000000)",
        "table.insert(redis, 'mine')",
        "redis.call = nil",
        "string.find = nil",
        "return coroutine.create(function() end)",
    ] {
        eval(&mut client, refused).refused("ERR");
    }
    for (script, expected) in [
        ("return ('a=1, b=2'):gsub('(%w)=(%w)', '%2=%1')", "1=a, 2=b"),
        ("return ('hello'):gsub('', '-')", "-h-e-l-l-o-"),
        ("return ('abc'):gsub('%w', {a='x', b=true and 'y'})", "xyc"),
        ("return ('abc'):gsub('b', string.upper)", "aBc"),
        ("return ('key:17'):match('%d+')", "17"),
        ("return ('key:17'):match('^(%a+):')", "key"),
        ("local t = {} for w in ('one two'):gmatch('%a+') do t[#t + 1] = w end return t[2]", "two"),
        ("return tostring(('a.b'):find('.', 1, true))", "2"),
        ("return tostring(('abc'):find('c', -1))", "3"),
    ] {
        assert_eq!(eval(&mut client, script), Reply::text(expected), "{script}");
    }
}

/// Lua counts neither the time nor the memory of these.
#[test]
#[ignore = "waits for the time limit again and again; run by make test-system"]
fn libraries_and_results_of_scripts_are_bound_by_the_limits() {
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
    for (script, expected) in [
        ("return tostring(cmsgpack.pack('\\255'):byte(1))", "161"),
        (
            "return cjson.encode(cmsgpack.unpack(cmsgpack.pack({1, -300, 0.5, 'a', {b = true}})))",
            r#"[1,-300,0.5,"a",{"b":true}]"#,
        ),
        (
            "return cjson.encode(cjson.decode(' [null, -1, 2.5, {\"a\": [false]}] '))",
            r#"[null,-1,2.5,{"a":[false]}]"#,
        ),
        ("local t = {2, 3, 1} table.sort(t) table.insert(t, 1, 0) return table.concat(t)", "0123"),
        (
            "local t = {2, 3, 1} table.sort(t, function(a, b) return a > b end) return table.concat(t)",
            "321",
        ),
        ("return select(2, xpcall(function() error('a', 0) end, string.upper))", "A"),
        ("return table.concat({('abab'):find('ab', 2, true)}, ' ')", "3 4"),
    ] {
        assert_eq!(eval(&mut client, script), Reply::text(expected), "{script}");
    }
}
