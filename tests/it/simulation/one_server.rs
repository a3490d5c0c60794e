//! Whether Redis clients can tell a cluster from one server: the faults, and the tests. The clients are in
//! `redis_clients.rs`, and what they must not see is in `redis_checks.rs`. `churn.rs` has more of both.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, join4};
use lally::domain::{Content, InternalKey, QuorumSpec};
use tokio::time::{Instant, sleep};

use super::campaign::{Campaign, Outcome};
use super::churn::Churn;
use super::cluster::{Cluster, Memory};
use super::groups::Deliveries;
use super::network::Noise;
use super::redis_checks::{History, Promises};
use super::redis_clients::{Client, Connection};
use super::runner::settle;
use super::tests::number;
use super::world::{Detail, Site, World};

const FAULTY: Duration = Duration::from_secs(14);
const SETTLED_WITHIN: Duration = Duration::from_secs(60);

/// With short memory, a node is away after the first faults. Then there are more faults until this time.
const FAULTY_WITH_ABSENCE: Duration = Duration::from_secs(55);

/// A node looks for nodes that are down every 5 s, and waits 1 s for them.
const FOUND_WITHIN: Duration = Duration::from_secs(6);

/// What a run counts, so that a campaign shows what it has covered.
const COUNTED: [&str; 7] = [
    "requests that were answered",
    "writes of range tombstones",
    "database tombstones",
    "evicted keys",
    "writes that waited for memory, at nodes that ran until the end",
    "nodes that needed a full resync",
    "entries of a stream that were delivered",
];

/// The kinds of faults that a run injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Weather {
    RestartsAndJoins,
    /// One link at a time, in one direction or in both.
    CutLinks,
    HungDisks,
    /// All other kinds, plus pauses, crashes, network partitions, lost messages and clock skew.
    Storm,
}

impl Weather {
    pub const fn promises(self, quorum: QuorumSpec) -> Promises {
        match (self, quorum) {
            (Self::RestartsAndJoins, _) => Promises::NoErrors,
            (Self::CutLinks | Self::HungDisks, _) => Promises::OneServer,
            (Self::Storm, QuorumSpec::Majority) => Promises::Acknowledged,
            (Self::Storm, _) => Promises::Recovery,
        }
    }

    async fn blow(self, cluster: &Arc<Cluster>, history: &History) {
        let world = &cluster.world;
        let primary = cluster.running().into_iter().find(|node| node.is_primary());
        let any = world.one_of(&cluster.sites()).unwrap();
        let site = primary.filter(|_| world.chance(700)).map_or(any, |primary| primary.site);
        self.hit(site, cluster, history).await;
    }

    /// Injects one fault at `site`, and waits until it is over.
    pub async fn hit(self, site: Site, cluster: &Arc<Cluster>, history: &History) {
        let (world, network, sites) = (&cluster.world, &cluster.network, cluster.sites());
        let others: Vec<Site> = sites.iter().copied().filter(|other| *other != site).collect();
        let (other, lasts) = (world.one_of(&others).unwrap(), world.millis(100..4_000));
        let fault = match self {
            Self::RestartsAndJoins => world.pick(0..3).min(1),
            Self::CutLinks => 2,
            Self::HungDisks => 3,
            Self::Storm => world.pick(1..10),
        };
        world.note("fault", site, other, Detail::Text(format!("{fault} for {lasts:?}")));
        match fault {
            0 if sites.len() < 6 => cluster.start(cluster.add_site()).await,
            0 | 1 => {
                history.note_stop(site, world.now());
                cluster.leave(site);
                while cluster.is_up(site) {
                    sleep(Duration::from_millis(20)).await;
                }
                cluster.start(site).await;
            }
            2 | 4 | 5 => {
                let ways: Vec<_> = if fault == 2 {
                    let both = [(site, other), (other, site)];
                    let one = || vec![world.one_of(&both).unwrap()];
                    if world.chance(500) { both.to_vec() } else { one() }
                } else {
                    let apart = if fault == 4 { [site, site] } else { [site, other] };
                    let rest = || others.iter().copied().filter(move |it| !apart.contains(it));
                    let reached = |of| {
                        sites.iter().filter(move |it| apart.contains(it) == apart.contains(of))
                    };
                    for few in sites.iter().filter(|it| reached(*it).count() * 2 <= sites.len()) {
                        history
                            .note_minority(*few, world.now()..world.now() + lasts + FOUND_WITHIN);
                    }
                    apart.iter().flat_map(|a| rest().flat_map(|b| [(*a, b), (b, *a)])).collect()
                };
                network.cut(&ways);
                sleep(lasts).await;
                network.mend(&ways);
            }
            3 => {
                cluster.hang_disk(site, lasts);
                sleep(lasts).await;
            }
            6 => {
                cluster.freeze(site, lasts);
                sleep(lasts).await;
            }
            7 => {
                cluster.crash(site);
                sleep(lasts.mul_f32(0.5)).await;
                cluster.start(site).await;
            }
            8 => {
                network.set_noise(Noise { lost_requests: 30, stragglers: 5, ..Noise::default() });
                sleep(lasts).await;
                network.set_noise(Noise::default());
            }
            _ => cluster.skew(site, i64::try_from(world.pick(0..400_000_000)).unwrap()),
        }
        // As the documentation asks: nodes change one at a time, while the others are in sync.
        if self != Self::Storm || fault == 1 || world.chance(500) {
            while cluster.running().iter().any(|node| node.client.readiness().is_err()) {
                sleep(Duration::from_millis(20)).await;
            }
            sleep(world.millis(400..1_000)).await;
        }
    }

    /// Keeps a node away for a long time. Returns whether the others have dropped tombstones without it.
    async fn keep_away(self, cluster: &Arc<Cluster>, history: &History) -> bool {
        let (world, is_storm) = (&cluster.world, self == Self::Storm);
        let nodes = cluster.running().into_iter().filter(|node| is_storm || !node.is_primary());
        let site = world.one_of(&nodes.map(|node| node.site).collect::<Vec<_>>()).unwrap();
        let others: Vec<_> = cluster.sites().into_iter().filter(|it| *it != site).collect();
        let ways: Vec<_> = others.iter().flat_map(|it| [(site, *it), (*it, site)]).collect();
        let (began, lasts) = (world.wall(0), world.millis(15_000..35_000));
        world.note("is away", site, site, Detail::Text(format!("for {lasts:?}")));
        if is_storm && world.chance(500) {
            history.note_minority(site, world.now()..world.now() + lasts + FOUND_WITHIN);
            cluster.network.cut(&ways);
            sleep(lasts).await;
            cluster.network.mend(&ways);
        } else {
            history.note_stop(site, world.now());
            cluster.crash(site);
            sleep(lasts).await;
        }
        let had_resync =
            others.iter().any(|it| cluster.places()[it].disk.kept().gc_watermark > began);
        cluster.start(site).await;
        while !is_storm && cluster.running().iter().any(|it| it.client.readiness().is_err()) {
            sleep(Duration::from_millis(20)).await;
        }
        sleep(world.millis(if is_storm { 0..2_000 } else { 3_000..4_000 })).await;
        had_resync
    }
}

/// Flushes all databases while a node is down, and writes a key. Only that one may be left.
async fn flush_all(cluster: &Arc<Cluster>) -> Result<(), String> {
    let nodes = cluster.running();
    let down = nodes.iter().find(|node| !node.is_primary()).unwrap().site;
    let up = nodes.iter().rfind(|node| node.site != down).unwrap();
    cluster.crash(down);
    let mut connection = Connection::open(cluster, up);
    for command in [&["FLUSHALL"][..], &["SET", "later", "1"]] {
        // A suspicion from the time of the faults may make another node count as down for a moment.
        if connection.call(&[command]).await.is_err() {
            sleep(Duration::from_secs(10)).await;
            connection.call(&[command]).await?;
        }
    }
    settle(cluster, SETTLED_WITHIN).await?;
    for (database, expected) in [("0", &["later"][..]), ("1", &[]), ("2", &[]), ("3", &[])] {
        let keys = connection.call(&[&["SELECT", database], &["KEYS", "*"]]).await?;
        if keys != expected {
            return Err(format!("after FLUSHALL, database {database} has {keys:?}"));
        }
    }
    Ok(())
}

async fn simulate(world: &Arc<World>, seed: u64) -> Outcome {
    let all = [Weather::RestartsAndJoins, Weather::CutLinks, Weather::HungDisks, Weather::Storm];
    let weather = all[usize::try_from(seed / 2 % 5).unwrap().min(3)];
    let quorum = if seed.is_multiple_of(2) { QuorumSpec::ONE } else { QuorumSpec::Majority };
    let memory =
        [Memory::Ample, Memory::Evicting, Memory::Short][usize::try_from(seed % 3).unwrap()];
    let (cluster, history) = (Cluster::for_redis(world, quorum, memory), History::default());
    let churn = Churn::new(memory == Memory::Evicting);
    let failed = |why| (vec![why], world.tail());
    for _ in 0..if world.chance(500) { 3 } else { 5 } {
        cluster.start(cluster.add_site()).await;
        settle(&cluster, SETTLED_WITHIN).await.map_err(failed)?;
    }

    let deliveries =
        Deliveries::create(&mut Client::new(&cluster, &history, 0)).await.map_err(failed)?;
    let began = Instant::now();
    let end = began + if memory == Memory::Short { FAULTY_WITH_ABSENCE } else { FAULTY };
    let clients = join_all((0..7).map(|number| Client::new(&cluster, &history, number).run(end)));
    let churning =
        join_all((1..5).map(|it| churn.run(Client::new(&cluster, &history, 0), it, end)));
    let consuming =
        join_all((0..2).map(|it| deliveries.run(Client::new(&cluster, &history, 0), it, end)));
    let faults = async {
        sleep(Duration::from_secs(1)).await;
        while Instant::now() < began + FAULTY {
            weather.blow(&cluster, &history).await;
        }
        let had_resync = memory == Memory::Short && weather.keep_away(&cluster, &history).await;
        while Instant::now() < end {
            weather.blow(&cluster, &history).await;
        }
        had_resync
    };
    let (.., had_resync) = join4(clients, churning, consuming, faults).await;
    cluster.heal().await;
    sleep(Duration::from_secs(3)).await;
    settle(&cluster, SETTLED_WITHIN).await.map_err(failed)?;

    let settled = world.now();
    churn.look_at_the_end(&mut Client::new(&cluster, &history, 0)).await;
    let mut wrong = Client::new(&cluster, &history, 9).look_at_the_end().await;
    let primaries = cluster.running().iter().filter(|node| node.is_primary()).count();
    wrong.extend((primaries != 1).then(|| format!("primaries: {primaries} in the end")));
    wrong.extend(history.check(weather.promises(quorum)));
    let quarantined = cluster.world.all_quarantined().into_iter().map(|(key, _)| key).collect();
    wrong.extend(churn.check(weather.promises(quorum), settled, had_resync, &quarantined));
    let has_rejoined = had_resync || quarantined.iter().any(|key| key.as_bytes() == b"events");
    let mut client = Client::new(&cluster, &history, 0);
    let delivered = deliveries.check(&mut client, weather.promises(quorum), has_rejoined).await;
    wrong.extend(delivered.clone().err());
    let stats: Vec<_> = cluster.running().iter().map(|node| node.client.stats()).collect();
    wrong.extend(flush_all(&cluster).await.err());
    if !wrong.is_empty() {
        return Err((
            wrong,
            format!("{}\n{weather:?}, quorums {quorum}, {memory:?}", world.tail()),
        ));
    }
    let logged = world.seen();
    let is_mark = |key: &[u8]| matches!(InternalKey::of(key), Some(InternalKey::Flush(_)));
    Ok(vec![
        history.answered() as u64,
        logged.values().filter(|it| matches!(it.content, Content::RangeTombstone(_))).count()
            as u64,
        logged.keys().filter(|(key, _)| is_mark(key.as_bytes())).count() as u64,
        stats[0].evicted,
        stats.iter().map(|it| it.delayed_writes).sum(),
        had_resync.into(),
        delivered.unwrap(),
    ])
}

const CAMPAIGN: Campaign = Campaign {
    title: "Simulation with Redis clients",
    result: "LALLY_SIM_REDIS_RESULT",
    again: "one_seed_with_redis",
    counted: &COUNTED,
    simulate: |world, seed| Box::pin(simulate(world, seed)),
};

/// Seeds 7 and 17 are storms with majority quorums: one with eviction, and one with short memory.
#[test]
fn same_seed_replays_same_redis_history() {
    for seed in number("LALLY_SIM_SEED").map_or(vec![7, 17], |seed| vec![seed]) {
        CAMPAIGN.replay(seed);
    }
}

/// Ten seeds in a row have each weather with both quorums, and thirty have each of these with each kind of memory.
#[test]
fn redis_clients_see_cluster_as_one_server() {
    CAMPAIGN.run_many(10);
}

#[test]
fn one_seed_with_redis() {
    CAMPAIGN.run_one();
}
