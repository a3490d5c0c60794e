//! Clusters with `copies: 3`, whose partitions move while clients work and faults occur.
//!
//! A long run has two rounds of moves and faults. Between them, tombstones are dropped. So the second round moves data that is older
//! than the GC watermark. The Redis clients and most faults are those of `one_server.rs`.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all, join5};
use lally::domain::layout::{Layout, NodeUse};
use lally::domain::{QuorumSpec, Timestamp};
use lally::ports::LayoutChange;
use tokio::time::{Instant, sleep, timeout};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::util::SubscriberInitExt;

use super::campaign::{Campaign, Outcome};
use super::churn::Churn;
use super::cluster::{Cluster, Moves, Running};
use super::groups::Deliveries;
use super::losses::Loss;
use super::majorities::Majorities;
use super::one_server::Weather;
use super::redis_checks::History;
use super::redis_clients::{Client, Connection};
use super::tests::number;
use super::watching::entries;
use super::world::{Detail, Site, TAIL, World};

const COPIES: usize = 3;
const MIN_NODES: usize = 5;
const MAX_NODES: usize = 9;

/// How long a round of moves and faults lasts.
const ROUND: Duration = Duration::from_secs(12);

const SETTLED_WITHIN: Duration = Duration::from_secs(120);

/// Hash tags in different quarters of the slots. Each has its own Redis clients and keys.
const TAGS: [&str; 4] = ["{a}", "{b}", "{c}", "{d}"];

const CAMPAIGN: Campaign = Campaign {
    title: "Simulation with moves",
    result: "LALLY_SIM_MOVES_RESULT",
    again: "one_seed_with_moves",
    counted: &[
        "requests that were answered",
        "second rounds, after tombstones were dropped",
        "versions of the layout",
        "conversions from `copies: all`",
        "faults during a switch",
        "lost disks and logs",
        "absences during which the node was replaced",
    ],
    simulate: |world, seed| Box::pin(simulate(world, seed)),
};

/// A fault that happens once per run, in addition to those of `Weather`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mishap {
    /// A node loses its disk or its log, or dies for good. Three copies do not survive two such losses at a time.
    Loss,
    /// A node is away between the rounds. The others replace it, and drop tombstones without it.
    Absence,
}

struct Run {
    cluster: Arc<Cluster>,
    weather: Weather,
    quorum: QuorumSpec,
    mishap: Option<Mishap>,
    /// Whether the run has two rounds. A short run has one, and does not wait for a GC watermark.
    is_long: bool,
    /// The history of the clients that use all shards.
    history: History,
    tagged: [(&'static str, History); TAGS.len()],
    churn: Churn,
    majorities: Majorities,
    hit_switches: Cell<u64>,
    has_replaced: Cell<bool>,
}

impl Run {
    fn new(world: &Arc<World>, seed: u64) -> Self {
        let (weather, quorum, mishap) = match seed % 6 {
            0 => (Weather::RestartsAndJoins, QuorumSpec::ONE, None),
            1 => (Weather::Storm, QuorumSpec::Majority, Some(Mishap::Loss)),
            2 => (Weather::Storm, QuorumSpec::Majority, Some(Mishap::Absence)),
            3 => (Weather::RestartsAndJoins, QuorumSpec::Majority, None),
            4 => (Weather::Storm, QuorumSpec::Majority, None),
            _ => (Weather::Storm, QuorumSpec::ONE, None),
        };
        let moves = Moves {
            copies: if seed % 5 < 2 { 0 } else { COPIES },
            replace_after: world.millis(3_000..10_000),
            transfer_rate: if world.chance(300) { 20_000 } else { 32 << 20 },
        };
        let max_absence =
            Duration::from_secs(if mishap == Some(Mishap::Absence) { 12 } else { 86_400 });
        let history = History::default();
        Self {
            cluster: Cluster::with_moves(world, quorum, moves, max_absence),
            weather,
            quorum,
            mishap,
            is_long: mishap == Some(Mishap::Absence) || seed % 7 == 1,
            tagged: TAGS.map(|tag| (tag, history.sibling())),
            history,
            churn: Churn::new(false),
            majorities: Majorities::default(),
            hit_switches: Cell::default(),
            has_replaced: Cell::default(),
        }
    }

    /// Runs the whole scenario and returns the violations. Fails if something does not happen in time.
    async fn lead(&self) -> Result<Vec<String>, String> {
        let (cluster, world) = (&self.cluster, &self.cluster.world);
        for _ in 0..world.one_of(&[5, 5, 5, 6, 6, 7, 8, 9]).unwrap() {
            cluster.start(cluster.add_site()).await;
            wait(async || self.unready()).await?;
        }
        wait(async || cluster.unsettled_nodes()).await?;
        let deliveries = Deliveries::create(&mut self.client()).await?;
        let is_over = Cell::new(false);
        let http = join_all((0..2).map(|_| self.majorities.run(self.client(), &is_over)));
        let rounds = async {
            let has_loss = self.mishap == Some(Mishap::Loss);
            let is_early = !self.is_long || world.chance(500);
            self.round(0, &deliveries, has_loss && is_early).await?;
            if !self.is_long {
                return Ok(());
            }
            self.rest().await?;
            self.round(1, &deliveries, has_loss && !is_early).await
        };
        join(async { (rounds.await, is_over.set(true)).0 }, http).await.0?;

        let ended = self.is_long.then(|| world.wall(0));
        wait(async || self.unsettled(ended).await).await?;
        if self.is_long
            && cluster.running().iter().all(|it| it.client.stats().tombstones_dropped == 0)
        {
            return Err("no tombstone was dropped".into());
        }
        if world.chance(300) {
            // Nothing that a node has dropped may come back from its log.
            cluster.sites().into_iter().for_each(|site| cluster.crash(site));
            cluster.heal().await;
            wait(async || self.unsettled(ended).await).await?;
        }
        Ok(self.check(&deliveries).await)
    }

    async fn round(
        &self,
        round: u8,
        deliveries: &Deliveries,
        has_loss: bool,
    ) -> Result<(), String> {
        let end = Instant::now() + ROUND;
        // The number of a client is a part of its values. Number 0 subscribes.
        let numbers = [2 * round + 1, 2 * round + 2];
        let tagged = self.tagged.iter().flat_map(|(tag, history)| {
            [0, numbers[0], numbers[1]]
                .map(|it| Client::new(&self.cluster, history, it.into()).with_tag(tag).run(end))
        });
        let all = join5(
            join_all(tagged),
            join_all(numbers.map(|it| self.churn.run(self.client(), it.into(), end))),
            deliveries.run(self.client(), round.into(), end),
            self.operate(end),
            self.blow(end, has_loss),
        );
        let ended = timeout(SETTLED_WITHIN, Box::pin(all)).await;
        ended.map_err(|_| format!("a round does not end: {:?}", self.unready()))?;
        self.cluster.heal().await;
        Ok(())
    }

    /// An operator converts the cluster, and adds and removes nodes without waiting for earlier moves.
    async fn operate(&self, end: Instant) {
        let (cluster, world) = (&self.cluster, &self.cluster.world);
        while Instant::now() < end || !self.layout().is_partitioned() {
            sleep(world.millis(500..4_000)).await;
            let (layout, node) = (self.layout(), self.any_node());
            let active = layout.nodes.values().filter(|it| it.state == NodeUse::Active).count();
            let present = cluster.sites().into_iter().filter(|it| !cluster.is_gone(*it)).count();
            if !layout.is_partitioned() {
                if Instant::now() > end + ROUND {
                    // A node has died for good, and the error says to forget it.
                    cluster.forget_the_gone(true).await;
                }
                self.change(LayoutChange::Copies(COPIES)).await;
            } else if is_used_as(&layout, &node, NodeUse::Removed) {
                self.change(LayoutChange::Add(node.id)).await;
            } else if active > MIN_NODES && world.chance(700) {
                self.change(LayoutChange::Remove(node.id)).await;
            } else if present < MAX_NODES {
                cluster.start(cluster.add_site()).await;
                sleep(Duration::from_secs(1)).await;
            }
            self.change(LayoutChange::Apply).await;
            if world.chance(200) {
                cluster.compact(node.site);
            }
        }
    }

    async fn change(&self, change: LayoutChange) {
        let (node, world) = (self.any_node(), &self.cluster.world);
        let api = node.client.layout_api();
        let changing = world.held(node.site, api.change(change, false));
        let result = node.stopped.run_until_cancelled(changing).await.map(|it| it.map(drop));
        world.note(
            "operator",
            node.site,
            node.site,
            Detail::Text(format!("{change:?}: {result:?}")),
        );
    }

    async fn blow(&self, end: Instant, mut has_loss: bool) {
        let (cluster, world) = (&self.cluster, &self.cluster.world);
        while Instant::now() < end || has_loss {
            self.stop_removed();
            let aimed = timeout(world.millis(100..2_000), self.next_in_switch()).await;
            let is_aimed = aimed.is_ok();
            sleep(world.millis(0..40)).await;
            let node = aimed.unwrap_or_else(|_| self.any_node());
            if has_loss && world.chance(400) {
                has_loss = false;
                self.lose(node.site).await;
            } else if self.weather == Weather::Storm || node.client.stop_risks().is_empty() {
                self.hit_switches.update(|it| it + u64::from(is_aimed));
                self.weather.hit(node.site, cluster, &self.history).await;
            }
        }
    }

    /// Waits for the switch of a move, and returns an old or a new owner. A fault at a random time would hardly ever meet one.
    async fn next_in_switch(&self) -> Arc<Running> {
        loop {
            let (layout, node) = (self.layout(), self.any_node());
            let mut switched = layout.moves().iter().filter(|it| it.switched.is_some());
            if switched
                .any(|it| layout.is_owner(node.id, it.from) || layout.is_owner(node.id, it.to))
            {
                return node;
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    async fn lose(&self, site: Site) {
        let (cluster, world) = (&self.cluster, &self.cluster.world);
        cluster.wipe(site, if world.chance(600) { Loss::Everything } else { Loss::Log });
        if world.chance(300) {
            cluster.places().get_mut(&site).unwrap().gone = true;
        }
        sleep(world.millis(10..3_000)).await;
        cluster.start(site).await;
    }

    /// Stops for good the nodes that were removed, as soon as they say that this is safe.
    fn stop_removed(&self) {
        let (cluster, layout) = (&self.cluster, self.layout());
        for node in cluster.running() {
            if is_used_as(&layout, &node, NodeUse::Removed)
                && layout.held_by(node.id).is_empty()
                && node.client.stop_risks().is_empty()
            {
                self.history.note_stop(node.site, cluster.world.now());
                cluster.places().get_mut(&node.site).unwrap().gone = true;
                cluster.leave(node.site);
            }
        }
    }

    /// The time between the rounds. It ends when a node drops tombstones of the first one.
    async fn rest(&self) -> Result<(), String> {
        let (cluster, world) = (&self.cluster, &self.cluster.world);
        let away = (self.mishap == Some(Mishap::Absence)).then(|| self.any_node());
        if let Some(node) = &away {
            if world.chance(500) {
                cluster.crash(node.site);
            } else {
                let others = cluster.sites().into_iter().filter(|it| *it != node.site);
                others.for_each(|it| cluster.network.cut(&[(node.site, it), (it, node.site)]));
            }
            world.note("is away", node.site, node.site, Detail::Nothing);
            // It misses the removals of this time.
            sleep(Duration::from_secs(8)).await;
        }
        let began = world.wall(0);
        let dropping = wait(async || {
            self.stop_removed();
            cluster.forget_the_gone(true).await;
            let has_dropped =
                cluster.running().iter().any(|it| it.client.cluster().gc_watermark > Some(began));
            (!has_dropped).then(|| "tombstones are kept between the rounds".to_owned())
        });
        if let Some(node) = away {
            // They may have to wait for it, for example if it is the only one that has an earlier write.
            timeout(SETTLED_WITHIN / 3, dropping).await.ok();
            self.has_replaced.set(self.layout().held_by(node.id).is_empty());
        } else if let Err(why) = dropping.await {
            return Err(format!("{why}: {:?}", self.unsettled_layout().await));
        }
        cluster.heal().await;
        Ok(())
    }

    /// Why the cluster has not settled yet, or `None` if it has. All GC watermarks must have reached `gc_watermark`.
    async fn unsettled(&self, gc_watermark: Option<Timestamp>) -> Option<String> {
        self.stop_removed();
        self.cluster.forget_the_gone(true).await;
        if let Some(why) = self.unsettled_layout().await.or_else(|| self.cluster.unsettled_nodes())
        {
            return Some(why);
        }
        let nodes = self.cluster.running();
        let behind = nodes.iter().find(|it| it.client.cluster().gc_watermark < gc_watermark);
        behind
            .map(|it| format!("site {} keeps its tombstones", it.site))
            .or_else(|| self.misplaced())
    }

    async fn unsettled_layout(&self) -> Option<String> {
        let status = self.any_node().client.layout_api().status().await;
        let (layout, nodes) = (&status.layout, self.cluster.running());
        let is_running = |id| nodes.iter().any(|it| it.id == id);
        let mut used = layout.shards().values().filter(|it| !it.partitions.is_empty());
        let is_settled = status.to_move == 0
            && layout.moves().is_empty()
            && used
                .all(|it| it.owners.len() == COPIES && it.owners.iter().copied().all(is_running))
            && status.nodes.iter().flat_map(|it| &it.report).all(|it| it.unowned == 0)
            && nodes
                .iter()
                .all(|it| *it.client.layout() == *layout && !layout.held_by(it.id).is_empty());
        (!is_settled).then(|| {
            let unowned =
                status.nodes.iter().map(|it| (it.id, it.report.as_ref().map(|it| it.unowned)));
            let (unowned, left) = (unowned.collect::<Vec<_>>(), status.to_move);
            format!(
                "{left} to move, waits for {:?} {:?}, unowned entries {unowned:?}",
                status.waits_for, status.moves
            )
        })
    }

    /// An entry that is not on exactly the owners of its key.
    fn misplaced(&self) -> Option<String> {
        let (layout, nodes) = (self.layout(), self.cluster.running());
        let held: Vec<_> = nodes.iter().map(|it| entries(&it.store)).collect();
        let all: BTreeMap<_, _> = held.iter().flatten().collect();
        all.into_iter().find_map(|(key, entry)| {
            let shard = layout.shard_of_key(&key.whole());
            nodes.iter().zip(&held).find_map(|(node, held)| {
                let (found, expected) =
                    (held.get(key), layout.is_owner(node.id, shard).then_some(entry));
                (found != expected)
                    .then(|| format!("site {} has {found:?} of {key}, not {expected:?}", node.site))
            })
        })
    }

    async fn check(&self, deliveries: &Deliveries) -> Vec<String> {
        let (promises, settled) = (self.weather.promises(self.quorum), self.cluster.world.now());
        self.churn.look_at_the_end(&mut self.client()).await;
        let mut wrong = self.churn.check(promises, settled, false, &BTreeSet::new());
        wrong.extend(deliveries.check(&mut self.client(), promises, false).await.err());
        wrong.extend(self.majorities.check(&self.client()).await);
        wrong.extend(self.history.check(promises));
        let quarantined = self
            .cluster
            .world
            .all_quarantined()
            .pop_first()
            .filter(|_| self.weather != Weather::Storm);
        wrong.extend(quarantined.map(|it| format!("in quarantine: {it:?}")));
        for (tag, history) in &self.tagged {
            let errors =
                Client::new(&self.cluster, history, 9).with_tag(tag).look_at_the_end().await;
            wrong.extend(
                errors.into_iter().chain(history.check(promises)).map(|it| format!("{tag} {it}")),
            );
        }
        wrong
    }

    fn client(&self) -> Client<'_> {
        Client::new(&self.cluster, &self.history, 0).with_tag("{lists}")
    }

    fn any_node(&self) -> Arc<Running> {
        let mut nodes = self.cluster.running();
        nodes.retain(|it| !self.cluster.is_gone(it.site));
        self.cluster.world.one_of(&nodes).unwrap()
    }

    /// The newest layout that any running node has.
    fn layout(&self) -> Arc<Layout> {
        let all = self.cluster.running().into_iter().map(|it| it.client.layout());
        all.max_by_key(|it| it.id.version).unwrap()
    }

    fn unready(&self) -> Option<String> {
        let mut nodes = self.cluster.running().into_iter();
        nodes.find_map(|it| {
            Some(format!("site {} is not ready: {}", it.site, it.client.readiness().err()?))
        })
    }
}

fn is_used_as(layout: &Layout, node: &Running, state: NodeUse) -> bool {
    layout.nodes.get(&node.id).is_some_and(|it| it.state == state)
}

/// Waits until there is no obstacle. Returns the last one if that takes too long.
async fn wait(obstacle: impl AsyncFn() -> Option<String>) -> Result<(), String> {
    let began = Instant::now();
    while let Some(why) = obstacle().await {
        if began.elapsed() > SETTLED_WITHIN {
            return Err(why);
        }
        sleep(began.elapsed().clamp(Duration::from_millis(100), Duration::from_secs(2))).await;
    }
    Ok(())
}

async fn simulate(world: &Arc<World>, seed: u64) -> Outcome {
    let _logging = std::env::var("LALLY_SIM_LOG").ok().map(|filter| {
        let logger = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false);
        logger.with_timer(SimTime(Instant::now())).finish().set_default()
    });
    let run = Run::new(world, seed);
    let (wrong, moves) =
        (Box::pin(run.lead()).await.unwrap_or_else(|why| vec![why]), run.cluster.moves.unwrap());
    if !wrong.is_empty() {
        let kind = (run.weather, run.quorum, run.mishap, moves);
        return Err((wrong, format!("{}\n{kind:?}", world.tail())));
    }
    let histories = run.tagged.iter().map(|(_, it)| it).chain([&run.history]);
    Ok(vec![
        histories.map(|it| it.answered() as u64).sum(),
        run.is_long.into(),
        run.layout().id.version & u64::from(u32::MAX),
        (moves.copies == 0).into(),
        run.hit_switches.get(),
        (run.mishap == Some(Mishap::Loss)).into(),
        run.has_replaced.get().into(),
    ])
}

/// Gives log messages the times of the events.
struct SimTime(Instant);

impl tracing_subscriber::fmt::time::FormatTime for SimTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> std::fmt::Result {
        write!(writer, "{:7.3} s", self.0.elapsed().as_secs_f64())
    }
}

/// The fence rejects data from before the GC watermark, so anti-entropy would not restore it. Hash fields that
/// the other side is missing look like those of a node that needs a full resync.
#[tokio::test(start_paused = true)]
async fn data_older_than_gc_watermark_moves_despite_deletes_and_power_cut() {
    let world = (0..64).map(|seed| World::new(seed, TAIL)).find(|it| !it.always_syncs).unwrap();
    let run = Run::new(&world, 3);
    let cluster = &run.cluster;
    for _ in 0..COPIES {
        cluster.start(cluster.add_site()).await;
        wait(async || run.unready()).await.unwrap();
    }
    let mut connection = Connection::open(cluster, &run.any_node());
    for key in 0..300 {
        connection.call(&[&["HSET", &key.to_string(), "field", "1"]]).await.unwrap();
    }
    connection.call(&[&["DEL", "0"]]).await.unwrap();
    let written = Some(world.wall(0));
    wait(async || run.unsettled(written).await).await.unwrap();

    let new = cluster.add_site();

    cluster.start(new).await;
    let id = cluster.running().pop().unwrap().id;
    let mut keys = 1..200;
    while run.layout().held_by(id).is_empty()
        || run.layout().moves().iter().any(|it| it.switched.is_some())
    {
        connection.call(&[&["DEL", &keys.next().unwrap().to_string()]]).await.unwrap();
        sleep(Duration::from_millis(50)).await;
    }
    cluster.lose_power(new);
    cluster.start(new).await;
    wait(async || run.unsettled(written).await).await.unwrap();
    assert_eq!(connection.call(&[&["DBSIZE"]]).await.unwrap(), [(300 - keys.start).to_string()]);
    assert_eq!(world.all_quarantined(), BTreeSet::new());
}

/// Two of five nodes are a minority of the cluster, but a majority of a shard.
#[tokio::test(start_paused = true)]
async fn flush_is_acknowledged_only_if_it_reaches_every_shard() {
    let world = World::new(3, TAIL);
    let run = Run::new(&world, 3);
    let cluster = &run.cluster;
    for _ in 0..MIN_NODES {
        cluster.start(cluster.add_site()).await;
        wait(async || run.unready()).await.unwrap();
    }
    wait(async || run.unsettled_layout().await).await.unwrap();
    let owners = run.layout().shards().values().next_back().unwrap().owners.clone();
    for away in 0..3 {
        let (few, most): (Vec<_>, Vec<_>) =
            cluster.running().into_iter().partition(|it| owners[..away].contains(&it.id));
        for (one, other) in few.iter().flat_map(|one| most.iter().map(|it| (one.site, it.site))) {
            cluster.network.cut(&[(one, other), (other, one)]);
        }
        sleep(Duration::from_secs(20)).await;
        let reply = Connection::open(cluster, &most[0]).call(&[&["FLUSHALL"]]).await;
        assert_eq!(reply.is_ok(), away < 2, "{away} owners are away: {reply:?}");
        run.change(LayoutChange::Pause).await;
    }
}

#[tokio::test(start_paused = true)]
async fn expired_keys_do_not_expire_again_after_move() {
    let world = World::new(3, TAIL);
    let run = Run::new(&world, 3);
    let cluster = &run.cluster;
    for _ in 0..=COPIES {
        cluster.start(cluster.add_site()).await;
        wait(async || run.unready()).await.unwrap();
    }
    wait(async || run.unsettled_layout().await).await.unwrap();
    let node = run.any_node();
    let [mut writer, mut subscriber] = [(); 2].map(|()| Connection::open(cluster, &node));
    writer.call(&[&["CONFIG", "SET", "notify-keyspace-events", "Ex"]]).await.unwrap();
    subscriber.call(&[&["PSUBSCRIBE", "__keyevent*:expired"]]).await.unwrap();
    for change in [LayoutChange::Remove(node.id), LayoutChange::Add(node.id)].repeat(2) {
        for key in 0..40 {
            writer.call(&[&["SET", &key.to_string(), "v", "PX", "100"]]).await.unwrap();
        }
        sleep(world.millis(1_000..1_500)).await;
        run.change(change).await;
        run.change(LayoutChange::Apply).await;
        let mut events = 0;
        while let Ok(Ok(_)) = timeout(Duration::from_secs(4), subscriber.read()).await {
            events += 1;
        }
        assert_eq!(events, 40, "{change:?}");
    }
}

/// Six seeds in a row have each kind of run.
#[test]
fn moves_lose_and_repeat_nothing() {
    CAMPAIGN.run_many(1);
}

#[test]
fn one_seed_with_moves() {
    CAMPAIGN.run_one();
}

#[test]
#[ignore = "takes a minute; run by make verify PARTS=long"]
fn same_seed_replays_same_history_with_moves() {
    CAMPAIGN.replay(number("LALLY_SIM_SEED").unwrap_or(4));
}
