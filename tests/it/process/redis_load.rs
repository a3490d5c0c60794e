//! Redis clients that send pipelines to real nodes: counters, a queue, locks, and transfers between accounts.
//!
//! They record what they see in a [`History`], so the checks of the simulation also judge real processes.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::node::Node;
use super::redis::address;
use super::redis_client::{Redis, Reply};
use super::wait::{TIMEOUT, eventually, is};
use crate::simulation::redis_checks::{Event, History, Promises, What};

const CLIENTS_PER_NODE: usize = 2;
/// The most new requests in one pipeline.
const PIPELINE: usize = 16;
/// The backoff after a request has failed.
const BACKOFF: Duration = Duration::from_millis(50);

const REGISTER: &str =
    "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n";
const RELEASE: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then redis.call('del', KEYS[1]) end return 0";
/// Reads and sets, so a stale read or a lost write changes the sum.
const TRANSFER: &str = "redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or 0) - ARGV[1]) \
                        redis.call('set', KEYS[2], (redis.call('get', KEYS[2]) or 0) + ARGV[1]) return 0";

/// The clients of a cluster, and their history.
pub struct Load {
    history: History,
    start: Instant,
    /// For each node: its address and when it was added, or `None` while clients must avoid it.
    targets: Mutex<Vec<Option<Target>>>,
    last_id: AtomicI64,
    is_over: AtomicBool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Target {
    site: u8,
    addr: SocketAddr,
    /// When the target was added. Distinguishes a restarted node from its previous process.
    added: Instant,
}

/// Commands whose last reply is one event of the history.
struct Request {
    what: What,
    commands: Vec<Vec<String>>,
}

/// Stops the clients on drop, even if the test panics.
struct EndOnDrop<'a>(&'a AtomicBool);

struct Client<'a> {
    load: &'a Load,
    /// The index of the node that this client uses. If that node is down, it uses the next one.
    preferred: usize,
    connection: Option<(Target, Redis)>,
}

impl Load {
    pub fn new(nodes: &[Node]) -> Self {
        let load = Self {
            history: History::default(),
            start: Instant::now(),
            targets: Mutex::new(vec![None; nodes.len()]),
            last_id: AtomicI64::new(0),
            is_over: AtomicBool::new(false),
        };
        nodes.iter().enumerate().for_each(|(site, node)| load.add(site, node));
        load
    }

    /// Clients use this node from now on.
    pub fn add(&self, site: usize, node: &Node) {
        let (addr, added) = (address(node), Instant::now());
        self.targets.lock()[site] = Some(Target { site: site.try_into().unwrap(), addr, added });
    }

    /// Moves clients away from a node. Call it before stopping the node: only requests in flight to it may fail.
    pub fn remove(&self, site: usize) {
        self.targets.lock()[site] = None;
        self.history.note_stop(site.try_into().unwrap(), self.start.elapsed());
    }

    /// Runs the clients until `faults` returns.
    pub fn during(&self, seed: u64, faults: impl FnOnce()) {
        self.is_over.store(false, Ordering::Relaxed);
        let clients = self.targets.lock().len() * CLIENTS_PER_NODE;
        thread::scope(|scope| {
            let _end = EndOnDrop(&self.is_over);
            for number in 0..clients {
                let random = StdRng::seed_from_u64(seed.wrapping_add(number as u64));
                scope.spawn(move || Client::new(self, number).run(random));
            }
            faults();
        });
    }

    pub fn answered(&self) -> usize {
        self.history.answered()
    }

    /// Waits until 300 more requests have succeeded.
    pub fn wait_for_progress(&self) {
        let wanted = self.answered() + 300;
        eventually("the clients make progress", TIMEOUT, || {
            let answered = self.answered();
            is(answered >= wanted, format!("{answered} of {wanted} answers"))
        });
    }

    /// Drains the queue, reads through each node, and returns the violated guarantees. The cluster must be healthy.
    pub fn check(&self, promises: Promises) -> Vec<String> {
        let mut client = Client::new(self, 0);
        let pops: Vec<_> = (0..PIPELINE).map(|_| Request::pop()).collect();
        while client.ask(&pops).iter().all(|id| id.is_some_and(|id| id > 0)) {}
        let mut wrong = Vec::new();
        let sites = self.targets.lock().len();
        for site in 0..sites {
            let mut client = Client::new(self, site);
            let last = [Request::count(), Request::read("register"), Request::sum()];
            if client.ask(&last).contains(&None) {
                wrong.push(format!("node {site} fails requests after the faults"));
            }
        }
        wrong.extend(self.history.check(promises));
        wrong
    }

    fn draw(&self, random: &mut StdRng) -> Request {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let name = id.to_string();
        let [from, to] = [(); 2].map(|()| ["a", "b", "c"][random.random_range(0..3)]);
        let amount = random.random_range(1..100).to_string();
        match random.random_range(0..10) {
            0 => Request::count(),
            1 => Request::new(What::Take("register"), &[&["EVAL", REGISTER, "1", "register"]]),
            2 => Request::read("counter"),
            3 => Request::read("register"),
            4 => {
                let (job, push) = (["HSET", "jobs", &name, "1"], ["RPUSH", "queue", &name]);
                Request::new(What::Push(id), &[&["MULTI"], &job, &push, &["EXEC"]])
            }
            5 => Request::pop(),
            6 => {
                // A new lock each second, because a holder that got an error may never release it.
                let lock = self.start.elapsed().as_secs();
                let set = ["SET", &format!("lock:{lock}"), &name, "NX"];
                Request::new(What::Lock(lock, id), &[&set])
            }
            7 => {
                let (take, give) = (["DECRBY", from, &amount], ["INCRBY", to, &amount]);
                Request::new(What::Transfer, &[&["MULTI"], &take, &give, &["EXEC"]])
            }
            8 => Request::new(What::Transfer, &[&["EVAL", TRANSFER, "2", from, to, &amount]]),
            _ => Request::sum(),
        }
    }
}

impl Request {
    fn new(what: What, commands: &[&[&str]]) -> Self {
        let owned = |words: &&[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        Self { what, commands: commands.iter().map(owned).collect() }
    }

    fn count() -> Self {
        Self::new(What::Take("counter"), &[&["INCR", "counter"]])
    }

    fn read(key: &'static str) -> Self {
        Self::new(What::Read(key), &[&["GET", key]])
    }

    fn pop() -> Self {
        Self::new(What::Pop, &[&["LPOP", "queue"]])
    }

    fn sum() -> Self {
        Self::new(What::Sum, &[&["MGET", "a", "b", "c"]])
    }

    /// The client's next request, if any: it reads a job that it popped, or releases a lock that it may hold.
    fn follow_up(&self, result: Option<i64>) -> Option<Self> {
        match (self.what, result) {
            (What::Pop, Some(id @ 1..)) => {
                Some(Self::new(What::Job(id), &[&["HGET", "jobs", &id.to_string()]]))
            }
            (What::Lock(lock, id), None | Some(1)) => {
                let release = ["EVAL", RELEASE, "1", &format!("lock:{lock}"), &id.to_string()];
                Some(Self::new(What::Release(id), &[&release]))
            }
            _ => None,
        }
    }
}

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl<'a> Client<'a> {
    const fn new(load: &'a Load, preferred: usize) -> Self {
        Self { load, preferred, connection: None }
    }

    fn run(mut self, mut random: StdRng) {
        let mut requests = Vec::new();
        while !self.load.is_over.load(Ordering::Relaxed) {
            let count = random.random_range(1..=PIPELINE);
            requests.extend((0..count).map(|_| self.load.draw(&mut random)));
            let results = self.ask(&requests);
            if results.contains(&None) {
                thread::sleep(BACKOFF);
            }
            let answered = requests.iter().zip(results);
            requests = answered.filter_map(|(request, result)| request.follow_up(result)).collect();
        }
    }

    /// Sends one pipeline and records its events. The result of a request that failed is `None`.
    fn ask(&mut self, requests: &[Request]) -> Vec<Option<i64>> {
        let load = self.load;
        // Before the node is chosen, so that the stop of that node is always later.
        let invoked = load.start.elapsed();
        let targets = load.targets.lock().clone();
        let target = *targets.iter().cycle().skip(self.preferred).flatten().next().unwrap();
        let note = |what, result: Result<i64, String>| {
            let (number, returned) = (result.as_ref().ok().copied(), load.start.elapsed());
            load.history.note(Event { what, site: target.site, invoked, returned, result });
            number
        };
        let open = self.connection.take().filter(|(to, _)| *to == target);
        let mut redis = match open.map_or_else(|| Redis::try_connect(target.addr), |it| Ok(it.1)) {
            Ok(redis) => redis,
            Err(error) => {
                // Recorded as a read: nothing was sent, so it excuses no lost element.
                note(What::Read("counter"), Err(format!("cannot connect: {error}")));
                return vec![None; requests.len()];
            }
        };
        let mut commands = requests.iter().flat_map(|request| &request.commands);
        let send =
            |words: &Vec<String>| redis.send(&words.iter().map(String::as_str).collect::<Vec<_>>());
        let mut broken = commands.try_for_each(send).err();
        let mut results = Vec::new();
        for request in requests {
            let replies: io::Result<Vec<_>> = match broken.take() {
                Some(error) => Err(error),
                None => request.commands.iter().map(|_| redis.read()).collect(),
            };
            let result = match replies {
                Ok(replies) => value(replies.last().unwrap()),
                Err(error) => Err(broken.insert(error).to_string()),
            };
            results.push(note(request.what, result));
        }
        self.connection = broken.is_none().then_some((target, redis));
        results
    }
}

/// The sum of the numbers in a reply, where `OK` counts as 1. Returns `Err` for an error reply.
fn value(reply: &Reply) -> Result<i64, String> {
    match reply {
        Reply::Text(text) if text == "OK" => Ok(1),
        Reply::Text(text) => Ok(text.parse().unwrap_or_else(|_| panic!("not a number: {text}"))),
        Reply::Number(number) => Ok(*number),
        Reply::Nothing => Ok(0),
        Reply::List(replies) => replies.iter().map(value).sum(),
        Reply::Error(error) => Err(error.clone()),
    }
}
