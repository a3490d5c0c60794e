//! Redis clients of a simulated cluster: counters, a queue, locks, transfers between accounts, and messages.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use lally::adapters::resp::serve_stream;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Cluster, Memory, Running};
use super::redis_checks::{Event, History, What};
use super::world::{Detail, Site, World, spawn};

const REGISTER: &str = "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) \
                        redis.call('publish', '@news', n) return n";
const RELEASE: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then redis.call('del', KEYS[1]) end return 0";

/// The strings and numbers in a reply, with an empty one for each nil; or its error.
type Reply = Result<Vec<String>, String>;

pub struct Connection {
    node: Arc<Running>,
    stream: BufReader<DuplexStream>,
    /// The hash tag that replaces each `@` in a command.
    tag: &'static str,
}

impl Connection {
    pub fn open(cluster: &Cluster, node: &Arc<Running>) -> Self {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let (world, server) = (Arc::clone(&cluster.world), Arc::clone(node));
        spawn(async move {
            let serving = serve_stream(theirs, Arc::clone(&server.client), server.redis.clone());
            server.stopped.run_until_cancelled(Box::pin(world.held(server.site, serving))).await;
        });
        Self { node: Arc::clone(node), stream: BufReader::new(ours), tag: "" }
    }

    /// Sends commands at once, and returns the last reply.
    pub async fn call(&mut self, commands: &[&[&str]]) -> Reply {
        let encode = |words: &&[&str]| {
            let tagged = words.iter().map(|word| word.replace('@', self.tag));
            let strings = tagged.map(|word| format!("${}\r\n{word}\r\n", word.len()));
            format!("*{}\r\n{}", words.len(), strings.collect::<Vec<_>>().concat())
        };
        let bytes: String = commands.iter().map(encode).collect();
        self.stream.write_all(bytes.as_bytes()).await.map_err(|_| "closed")?;
        for _ in 1..commands.len() {
            self.read().await.ok();
        }
        self.read().await
    }

    pub async fn read(&mut self) -> Reply {
        let (mut missing, mut reply) = (1, Ok(Vec::new()));
        while missing > 0 {
            missing -= 1;
            let mut line = String::new();
            self.stream.read_line(&mut line).await.map_err(|_| "closed")?;
            let text = match line.trim_end().split_at_checked(1).ok_or("closed")? {
                ("$" | "*", "-1") => String::new(),
                ("*", count) => {
                    missing += count.parse::<usize>().unwrap();
                    continue;
                }
                ("$", len) => {
                    let mut bytes = vec![0; len.parse::<usize>().unwrap() + 2];
                    self.stream.read_exact(&mut bytes).await.map_err(|_| "closed")?;
                    String::from_utf8_lossy(&bytes).trim_end().to_owned()
                }
                ("-", error) => {
                    reply = Err(error.to_owned());
                    continue;
                }
                (_, text) => text.to_owned(),
            };
            if let Ok(texts) = &mut reply {
                texts.push(text.clone());
            }
        }
        reply
    }
}

pub struct Client<'a> {
    cluster: &'a Cluster,
    history: &'a History,
    number: i64,
    connections: BTreeMap<Site, Connection>,
    ids: i64,
    tag: &'static str,
}

impl<'a> Client<'a> {
    pub fn new(cluster: &'a Cluster, history: &'a History, number: i64) -> Self {
        Self { cluster, history, number, connections: BTreeMap::new(), ids: 0, tag: "" }
    }

    /// The same client, with a hash tag before the keys that it uses together.
    pub fn with_tag(self, tag: &'static str) -> Self {
        Self { tag, ..self }
    }

    fn connect(&self, node: &Arc<Running>) -> Connection {
        Connection { tag: self.tag, ..Connection::open(self.cluster, node) }
    }

    pub fn world(&self) -> &'a World {
        &self.cluster.world
    }

    /// The time between two requests. Runs with short memory or with moves are longer, so clients are slower there.
    pub fn pause(&self) -> Duration {
        let is_long = self.cluster.memory == Memory::Short || self.cluster.moves.is_some();
        self.world().millis(0..if is_long { 200 } else { 40 })
    }

    pub async fn run(mut self, end: Instant) {
        while Instant::now() < end {
            sleep(self.pause()).await;
            match self.number {
                0 => self.listen(end).await,
                _ => self.work().await,
            }
        }
    }

    async fn work(&mut self) {
        let world = &self.cluster.world;
        self.ids += 1;
        let id = self.number * 1_000_000 + self.ids;
        let name = id.to_string();
        match world.pick(0..9) {
            0 => _ = self.ask(What::Take("@counter"), &[&["INCR", "@counter"]]).await,
            1 => {
                _ = self
                    .ask(What::Take("@register"), &[&["EVAL", REGISTER, "1", "@register"]])
                    .await;
            }
            2 => {
                let key = world.one_of(&["@counter", "@register"]).unwrap();
                self.ask(What::Read(key), &[&["GET", key]]).await;
            }
            3 => {
                let (job, push) = (["HSET", "@jobs", &name, "1"], ["RPUSH", "@queue", &name]);
                self.ask(What::Push(id), &[&["MULTI"], &job, &push, &["EXEC"]]).await;
            }
            4 => {
                let pop: &[&str] = if world.chance(500) {
                    &["LPOP", "@queue"]
                } else {
                    &["BLPOP", "@queue", "0.1"]
                };
                if let Some(job) = self.ask(What::Pop, &[pop]).await.filter(|job| *job > 0) {
                    self.ask(What::Job(job), &[&["HGET", "@jobs", &job.to_string()]]).await;
                }
            }
            5 => {
                // A lock whose holder got an error may never be released.
                let epoch = world.now().as_secs() / 2;
                let lock = format!("@lock:{epoch}");
                let asked = self.ask(What::Lock(epoch, id), &[&["SET", &lock, &name, "NX"]]).await;
                if asked != Some(0) {
                    sleep(world.millis(0..60)).await;
                    self.ask(What::Release(id), &[&["EVAL", RELEASE, "1", &lock, &name]]).await;
                }
            }
            6 | 7 => {
                let [from, to] = [(); 2].map(|()| world.one_of(&["@a", "@b", "@c"]).unwrap());
                let (take, give) = (["DECRBY", from, &name], ["INCRBY", to, &name]);
                self.ask(What::Transfer, &[&["MULTI"], &take, &give, &["EXEC"]]).await;
            }
            _ => _ = self.ask(What::Sum, &[&["MGET", "@a", "@b", "@c"]]).await,
        }
    }

    /// Subscribes for a while. After each message, reads the number that it is about.
    async fn listen(&mut self, end: Instant) {
        let mut news = self.connect(&self.pick_node().await);
        let (until, mut last) = (end.min(Instant::now() + Duration::from_secs(3)), 0);
        news.call(&[&["SUBSCRIBE", "@news"]]).await.ok();
        while let Ok(Ok(message)) = tokio::time::timeout_at(until, news.read()).await {
            let number = message[2].parse().unwrap();
            let what = What::Heard { number, before: std::mem::replace(&mut last, number) };
            self.ask(what, &[&["GET", "@register"]]).await;
        }
    }

    /// Takes what is left in the queue, and writes and reads through each node. Returns the errors.
    pub async fn look_at_the_end(mut self) -> Vec<String> {
        while self.ask(What::Pop, &[&["LPOP", "@queue"]]).await.is_some_and(|job| job > 0) {}
        for key in ["@counter", "@register"] {
            self.ask(What::Read(key), &[&["GET", key]]).await;
        }
        self.ask(What::Sum, &[&["MGET", "@a", "@b", "@c"]]).await;
        let mut wrong = Vec::new();
        for (count, node) in (1..).zip(self.cluster.running()) {
            let reply = self.connect(&node).call(&[&["INCR", "@end"]]).await;
            if reply != Ok(vec![format!("{count}")]) {
                wrong.push(format!("in the end: {reply:?} from site {}", node.site));
            }
        }
        wrong
    }

    pub async fn pick_node(&self) -> Arc<Running> {
        loop {
            let node = self.cluster.world.one_of(&self.cluster.running());
            if let Some(node) = node.filter(|node| node.client.readiness().is_ok()) {
                return node;
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Sends commands to any node. Returns the sum of the numbers in the last reply, in which `OK` counts as 1.
    async fn ask(&mut self, what: What, commands: &[&[&str]]) -> Option<i64> {
        let (event, _) = self.send(what, commands).await;
        self.note(&event, &event);
        event.result.ok()
    }

    /// Adds an event to the history, and its description to the trace.
    pub fn note(&self, event: &Event, description: &impl Debug) {
        let text = Detail::Text(format!("{description:?}"));
        self.world().note("redis", event.site, event.site, text);
        self.history.note(event.clone());
    }

    /// Sends commands to any node. The caller [notes](Self::note) the event.
    pub async fn send(&mut self, what: What, commands: &[&[&str]]) -> (Event, Reply) {
        let (node, world) = (self.pick_node().await, &self.cluster.world);
        let (site, invoked) = (node.site, world.now());
        let open = self.connections.remove(&site).filter(|it| Arc::ptr_eq(&it.node, &node));
        let mut connection = open.unwrap_or_else(|| self.connect(&node));
        // Writes stop while tombstones overflow the memory.
        let time_limit =
            Duration::from_secs(if self.cluster.memory == Memory::Ample { 10 } else { 90 });
        let reply = timeout(time_limit, connection.call(commands)).await;
        let reply = reply.unwrap_or_else(|_| Err("HANGS".to_owned()));
        let value = |text: &String| text.parse().unwrap_or_else(|_| i64::from(text == "OK"));
        let result = reply.clone().map(|texts| texts.iter().map(value).sum());
        self.connections.insert(site, connection);
        (Event { what, site, invoked, returned: world.now(), result }, reply)
    }
}
