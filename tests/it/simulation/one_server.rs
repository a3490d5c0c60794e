//! Whether Redis clients can tell a cluster from one server: the faults, and the tests. The clients are in
//! `redis_clients.rs`, and what they must not see is in `redis_checks.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};
use lally::domain::QuorumSpec;
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use super::network::Noise;
use super::redis_checks::{History, Promises};
use super::redis_clients::Client;
use super::runner::settle;
use super::tests::number;
use super::world::{Detail, Site, TAIL, World};
use crate::results;

const FAULTY: Duration = Duration::from_secs(14);
const SETTLED_WITHIN: Duration = Duration::from_secs(60);

/// What goes wrong in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Weather {
    RestartsAndJoins,
    /// One link at a time, in one direction or in both.
    CutLinks,
    HungDisks,
    /// All of these, and pauses, crashes, network partitions, lost messages and clocks that differ.
    Storm,
}

impl Weather {
    const fn promises(self, quorum: QuorumSpec) -> Promises {
        match (self, quorum) {
            (Self::RestartsAndJoins, _) => Promises::NoErrors,
            (Self::CutLinks | Self::HungDisks, _) => Promises::OneServer,
            (Self::Storm, QuorumSpec::Majority) => Promises::Acknowledged,
            (Self::Storm, _) => Promises::Recovery,
        }
    }

    async fn blow(self, cluster: &Arc<Cluster>, history: &History) {
        let (world, network, sites) = (&cluster.world, &cluster.network, cluster.sites());
        let home = cluster.running().into_iter().find(|node| node.is_home());
        let any = world.one_of(&sites).unwrap();
        let site = home.filter(|_| world.chance(700)).map_or(any, |home| home.site);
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
        // As the documentation asks: members change one at a time, while the others are in sync.
        if self != Self::Storm || fault == 1 || world.chance(500) {
            while cluster.running().iter().any(|node| node.client.readiness().is_err()) {
                sleep(Duration::from_millis(20)).await;
            }
            sleep(world.millis(400..1_000)).await;
        }
    }
}

/// The number of commands that were answered, or what was wrong.
type Outcome = Result<usize, (Vec<String>, String)>;

async fn simulate(world: &Arc<World>, seed: u64) -> Outcome {
    let all = [Weather::RestartsAndJoins, Weather::CutLinks, Weather::HungDisks, Weather::Storm];
    let weather = all[usize::try_from(seed / 2 % 5).unwrap().min(3)];
    let quorum = if seed.is_multiple_of(2) { QuorumSpec::ONE } else { QuorumSpec::Majority };
    let (cluster, history) = (Cluster::for_redis(world, quorum), History::default());
    let failed = |why| (vec![why], world.tail());
    for _ in 0..if world.chance(500) { 3 } else { 5 } {
        cluster.start(cluster.add_site()).await;
        settle(&cluster, SETTLED_WITHIN).await.map_err(failed)?;
    }

    let end = Instant::now() + FAULTY;
    let clients = join_all((0..7).map(|number| Client::new(&cluster, &history, number).run(end)));
    let faults = async {
        sleep(Duration::from_secs(1)).await;
        while Instant::now() < end {
            weather.blow(&cluster, &history).await;
        }
    };
    join(clients, faults).await;
    cluster.heal().await;
    sleep(Duration::from_secs(3)).await;
    settle(&cluster, SETTLED_WITHIN).await.map_err(failed)?;

    let mut wrong = Client::new(&cluster, &history, 9).look_at_the_end().await;
    let homes = cluster.running().iter().filter(|node| node.is_home()).count();
    wrong.extend((homes != 1).then(|| format!("home nodes: {homes} in the end")));
    wrong.extend(history.check(weather.promises(quorum)));
    if wrong.is_empty() {
        return Ok(history.answered());
    }
    Err((wrong, format!("{}\n{weather:?}, quorums {quorum}", world.tail())))
}

fn run(seed: u64, tail: usize) -> (Outcome, Arc<World>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(async {
        let world = World::new(seed, tail);
        (simulate(&world, seed).await, world)
    })
}

/// Seed 7 is a storm with majority quorums.
#[test]
fn the_same_seed_is_the_same_history_of_redis_clients() {
    let seed = number("LALLY_SIM_SEED").unwrap_or(7);
    let [one, other] = [(); 2].map(|()| run(seed, usize::MAX).1);
    for (ours, theirs) in one.tail().lines().zip(other.tail().lines()) {
        assert_eq!(ours, theirs, "the first event that differs");
    }
    assert_eq!(one.fingerprint(), other.fingerprint());
}

/// `LALLY_SIM_SEEDS` seeds from `LALLY_SIM_FIRST` on. Ten in a row have each weather with both quorums.
#[test]
fn redis_clients_see_one_server() {
    let first = number("LALLY_SIM_FIRST").unwrap_or(1);
    let end = first + number("LALLY_SIM_SEEDS").unwrap_or(10);
    let next = AtomicU64::new(first);
    let work = || {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let outcomes = seeds.take_while(|seed| *seed < end).map(|seed| (seed, run(seed, TAIL).0));
        outcomes.map(|(seed, it)| (seed, it.map_err(|(wrong, _)| wrong))).collect::<Vec<_>>()
    };
    let outcomes: BTreeMap<_, _> = std::thread::scope(|scope| {
        let other = scope.spawn(work);
        work().into_iter().chain(other.join().unwrap()).collect()
    });

    let answered: usize = outcomes.values().flatten().sum();
    let failed = outcomes.iter().filter_map(|(seed, it)| Some((seed, it.as_ref().err()?)));
    let failed: Vec<_> = failed.map(|(seed, wrong)| format!("seed {seed}: {wrong:?}")).collect();
    let summary = format!(
        "- seeds: {first} to {}\n- failed: {}\n- requests that were answered: {answered}\n",
        end - 1,
        failed.len()
    );
    eprintln!("{summary}");
    let result = || format!("# Simulation with Redis clients, {}\n\n{summary}", results::date());
    results::keep("LALLY_SIM_REDIS_RESULT", result);
    assert!(
        failed.is_empty(),
        "{}\nagain: LALLY_SIM_SEED=… one_seed_with_redis",
        failed.join("\n")
    );
    assert!(answered > outcomes.len() * 300, "clients got hardly anything done");
}

/// With `LALLY_SIM_SEED`: that one, told in full if it fails.
#[test]
fn one_seed_with_redis() {
    if let Err((wrong, events)) = run(number("LALLY_SIM_SEED").unwrap_or(0), usize::MAX).0 {
        panic!("{events}\n{}", wrong.join("\n"));
    }
}
