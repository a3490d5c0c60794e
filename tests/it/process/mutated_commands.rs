//! Fuzzes a running node with Redis commands with random arguments. It must not crash, hang or leak memory.
//! `make verify PARTS=hostile SIZE=full` sends 10,000,000 of them.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::thread;
use std::time::Duration;

use crate::results;

use super::client::open;
use super::mutation::{Mutator, resident_kib};
use super::node::Setup;
use super::redis::{REDIS, address};
use super::redis_client::{Redis, Reply};

/// How many commands are sent per connection.
const AT_ONCE: usize = 500;

/// What the node may use for data, so that it does not matter what the commands write.
const MAX_MEMORY_MIB: u64 = 64;

/// The arguments to choose from: keys, numbers, options, and edge cases for parsers.
const WORDS: &str = "a b c d e f 0 1 2 3 -1 -2 10 100 1.5 -inf +inf (1 [a - + * a* [a-c] \
    EX PX EXAT PXAT KEEPTTL NX XX GT LT CH INCR GET PERSIST REPLACE DB MATCH COUNT TYPE LIMIT WITHSCORES WITHSCORE WITHVALUES \
    BYSCORE BYLEX REV WEIGHTS AGGREGATE SUM MIN MAX LEFT RIGHT BEFORE AFTER RANK MAXLEN ASYNC SYNC string list set zset hash \
    SETNAME SETINFO LIB-NAME LIST INFO DOCS GETKEYS COUNT ENCODING USAGE LOAD EXISTS FLUSH CHANNELS NUMSUB LEN RESET \
    9223372036854775807 -9223372036854775808 18446744073709551616 1e400 nan 0x10 1e-300 4294967296 \
    returnredis.call('incr',KEYS[1]) return{1,2,{3}} error('x') returncjson.decode(ARGV[1]) {} {\"a\":[1]}";

/// Encodes a random command with roughly the right number of arguments.
fn command(mutator: &mut Mutator, names: &[(String, usize)], words: &[&str]) -> Vec<u8> {
    let mut choice = &names[mutator.below(names.len())];
    // Pick these rarely, because a connection executes few commands after them.
    while ["quit", "subscribe", "psubscribe"].contains(&choice.0.as_str()) && mutator.below(50) > 0
    {
        choice = &names[mutator.below(names.len())];
    }
    let (name, arity) = choice;
    let count =
        (arity + mutator.below(4)).saturating_sub(usize::from(mutator.below(8) == 0)).max(1);
    let mut bytes = format!("*{count}\r\n${}\r\n{name}\r\n", name.len()).into_bytes();
    for _ in 1..count {
        let mut word = words[mutator.below(words.len())].as_bytes().to_vec();
        if mutator.below(10) == 0 {
            word = mutator.one_of(&[word], &[b"\0", b"\xff", b"\r\n", b" "]);
        }
        bytes.extend(format!("${}\r\n", word.len()).into_bytes());
        bytes.extend([&word, &b"\r\n"[..]].concat());
    }
    // Now and then the frame around them is wrong, too. That ends the connection.
    if mutator.below(1_000) == 0 { mutator.one_of(&[bytes], &[b"\r\n", b"$-1"]) } else { bytes }
}

/// Sends `bytes` on a new connection, and reads until the node closes it.
fn send(addr: SocketAddr, bytes: &[u8]) {
    let mut stream = open(addr).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let mut replies = stream.try_clone().unwrap();
    thread::scope(|scope| {
        scope.spawn(move || {
            let mut sink = vec![0; 65_536];
            loop {
                match replies.read(&mut sink) {
                    Ok(0) => return,
                    Err(error) => {
                        let hangs =
                            [ErrorKind::WouldBlock, ErrorKind::TimedOut].contains(&error.kind());
                        assert!(!hangs, "it hangs on {:?}", String::from_utf8_lossy(bytes));
                        return;
                    }
                    Ok(_) => {}
                }
            }
        });
        // The node may have closed the connection already.
        stream.write_all(bytes).and_then(|()| stream.shutdown(Shutdown::Write)).ok();
    });
}

#[test]
#[ignore = "a campaign; run by make verify PARTS=hostile"]
fn random_redis_commands_cause_no_crash_hang_or_leak() {
    let seed = results::seed();
    let count = results::from_env("LALLY_TEST_COMMANDS").unwrap_or(40_000);
    let memory = format!("{MAX_MEMORY_MIB}MiB");
    let args = ["--max-memory", &memory, "--tombstone-grace", "1m", "--fsync", "never"];
    let mut node = Setup::new().args(REDIS).args(args).start_ready();
    let addr = address(&node);
    let Reply::List(known) = Redis::connect(addr).call("COMMAND") else { panic!("no commands") };
    let names: Vec<_> = known
        .into_iter()
        .map(|command| match command {
            Reply::List(mut facts) => match (facts.remove(0), facts.remove(0)) {
                (Reply::Text(name), Reply::Number(arity)) => {
                    (name, usize::try_from(arity.unsigned_abs()).unwrap())
                }
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        })
        .collect();
    assert!(names.len() > 150, "{names:?}");
    let words: Vec<_> = WORDS.split_whitespace().collect();
    let send_some = |count: usize, seed: u64| {
        thread::scope(|scope| {
            for channel in 0..4 {
                let (names, words) = (&names, &words);
                scope.spawn(move || {
                    let mut mutator = Mutator::new(seed.wrapping_add(channel));
                    for _ in 0..count / 4 / AT_ONCE {
                        let commands = (0..AT_ONCE).map(|_| command(&mut mutator, names, words));
                        send(addr, &commands.collect::<Vec<_>>().concat());
                    }
                });
            }
        });
    };
    // Warm up first, so that one-time allocations do not count as growth.
    send_some(count / 10, seed);
    let before = resident_kib(&node);
    send_some(count, seed.wrapping_add(100));
    assert!(!node.has_ended(), "it died: {}", node.log());
    let log = node.log();
    assert!(!log.contains("panicked"), "{log}");
    let mut client = Redis::connect(addr);
    client.call("FLUSHALL");
    assert_eq!(client.call("SET after all"), Reply::text("OK"));
    assert_eq!(client.call("GET after"), Reply::text("all"));
    let after = resident_kib(&node);
    let allowed = before + 2 * MAX_MEMORY_MIB * 1_024;
    assert!(after < allowed, "{before} KiB before, {after} KiB after");
    results::keep("LALLY_COMMANDS_RESULT", || {
        format!(
            "# Wrong commands of Redis clients\n\n{}, {}, {} cores, revision {}, seed {seed}. No crash, no hang.\n\n\
             {count} commands of the whole command table, with arguments that are seldom right: \
             {} MiB resident before, {} after, with {MAX_MEMORY_MIB} MiB for data.\n",
            results::date(),
            results::build(),
            results::cores(),
            results::revision(),
            before / 1_024,
            after / 1_024,
        )
    });
}
