//! One simulation from its seed to its verdict: a cluster is founded, clients and faults run; then
//! the faults end, the clients are gone, and the cluster has a bounded time to settle.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::checks;
use super::cluster::Cluster;
use super::collections;
use super::faults::{self, Step};
use super::history::Evidence;
use super::sessions;
use super::workload::Client;
use super::world::World;

/// How long faults go on.
const FAULTY: Duration = Duration::from_secs(30);

/// The time allowed for the cluster to settle after the faults. It covers a former node's longest wait for its
/// peers, the wait until versions from a fast clock are accepted, the timeout of a hung stream, and a few rounds
/// of anti-entropy.
const SETTLED_WITHIN: Duration = Duration::from_secs(90);

/// How long an operator waits until the others have noticed that a node lost everything.
const TIMEOUT: Duration = Duration::from_secs(60);

/// How long the first nodes may take to become a cluster.
const FOUNDED_WITHIN: Duration = Duration::from_secs(30);

/// How often the cluster's state is sampled.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The result of a simulation that passed all checks.
#[derive(Debug)]
pub struct Passed {
    pub seed: u64,
    /// The hash and count of all events. Equal for identical runs.
    pub fingerprint: (u64, u64),
    pub ops: usize,
    pub acknowledged: usize,
    /// From the end of the faults until all was settled.
    pub settled_after: Duration,
    pub evidence: Evidence,
}

/// The result of a simulation that failed a check or did not settle.
#[derive(Debug)]
pub struct Failed {
    pub seed: u64,
    pub what: Vec<String>,
    pub tail: String,
}

impl Failed {
    /// Formats the last events, the violations and the command that repeats the run.
    pub fn report(&self) -> String {
        let (seed, what) = (self.seed, self.what.join("\n"));
        format!(
            "{}\nseed {seed}: {what}\nagain: LALLY_SIM_SEED={seed} cargo test --test it -- --nocapture simulation::tests::one_seed",
            self.tail
        )
    }
}

/// Runs the simulation for `seed`. A failure includes the last `tail` events.
pub fn run(seed: u64, tail: usize) -> Result<Passed, Failed> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    runtime.block_on(simulate(seed, tail))
}

async fn simulate(seed: u64, tail: usize) -> Result<Passed, Failed> {
    let world = World::new(seed, tail);
    let cluster = Cluster::new(&world);
    let outcome = lead(&cluster).await;
    let records = std::mem::take(&mut *cluster.records());
    let evidence = Evidence {
        ops: records.ops,
        seen: world.seen(),
        replicas: records.replicas,
        destroyed: records.destroyed,
        newcomers: records.newcomers,
        finals: cluster.finals(),
        expunged: world.all_expunged(),
        quarantined: world.all_quarantined(),
        collected: records.collected,
        restarts: records.restarts,
        cut: records.cut,
        frozen: records.frozen,
        reckless: cluster.is_reckless(),
        apart: records.apart,
        stopped_unsafely: records.stopped_unsafely,
        sessions: records.sessions,
        final_collections: cluster.final_collections(&records.collections),
        collections: records.collections,
        kept_too_long: cluster.kept_too_long(records.clocks_wrong_since.is_some()),
        clocks_wrong_since: records.clocks_wrong_since,
        loses_data: records.loses_data,
        overruns: records.overruns.into_iter().chain(world.overruns()).collect(),
    };
    let evidence = evidence.with_right_times(&world.all_restamped());
    let mut what = Vec::new();
    let settled_after = match outcome {
        Ok(settled_after) => settled_after,
        Err(why) => {
            what.push(why);
            Duration::ZERO
        }
    };
    for (name, check) in checks::ALL {
        what.extend(check(&evidence).into_iter().take(3).map(|found| format!("{name}: {found}")));
    }
    if !what.is_empty() {
        return Err(Failed { seed, what, tail: world.tail() });
    }
    Ok(Passed {
        seed,
        fingerprint: world.fingerprint(),
        ops: evidence.ops.len(),
        acknowledged: evidence.ops.iter().filter(|op| op.success().is_some()).count(),
        settled_after,
        evidence,
    })
}

/// Founds the cluster, runs clients and faults, then heals it. Returns how long it took to settle.
async fn lead(cluster: &Arc<Cluster>) -> Result<Duration, String> {
    let world = &cluster.world;
    let sites = 3 + u8::try_from(world.pick(0..3)).unwrap();
    let apart = world.chance(100);
    cluster.records().apart = apart;
    if apart {
        cluster.set_apart(Some(1 + u8::try_from(world.pick(0..u64::from(sites) - 1)).unwrap()));
    }
    for _ in 0..sites {
        let site = cluster.add_site();
        cluster.start(site).await;
        settle(cluster, FOUNDED_WITHIN).await.map_err(|why| format!("not founded: {why}"))?;
    }
    let mut schedule = faults::schedule(world, sites, FAULTY, cluster.goes_on_without());
    if apart {
        // A new node with seeds from both clusters merges them.
        cluster.set_apart(None);
        schedule.insert(0, (Duration::from_secs(10), Step::Join));
        schedule.sort_by_key(|(at, _)| *at);
    }
    let (began, end) = (Instant::now(), Instant::now() + FAULTY);
    let clients: Vec<_> = (0..4).map(|number| Client::new(cluster, number)).collect();
    let clients = futures_util::future::join_all(clients.into_iter().map(|c| c.run(end)));
    let faults = async {
        for (at, step) in schedule {
            tokio::time::sleep_until(began + at).await;
            faults::execute(cluster, step).await;
        }
    };
    let sessions = (0..2).map(|number| sessions::run(Arc::clone(cluster), number, end));
    let sessions = futures_util::future::join_all(sessions);
    let counting = (0..2).map(|number| collections::run(Arc::clone(cluster), number, end));
    let counting = futures_util::future::join_all(counting);
    futures_util::future::join4(clients, sessions, counting, faults).await;
    let collected = cluster.records().collected;
    cluster.heal().await;
    let settled = settle(cluster, SETTLED_WITHIN).await;
    cluster.records().collected = collected;
    // Nodes that have just started free what has expired. Meanwhile, some may forget removals before others.
    tokio::time::sleep(Duration::from_secs(5)).await;
    settle(cluster, SETTLED_WITHIN).await.map_err(|why| format!("unsettled again: {why}"))?;
    settled.map_err(|why| format!("never settled: {why}"))
}

pub async fn settle(cluster: &Arc<Cluster>, within: Duration) -> Result<Duration, String> {
    let began = Instant::now();
    while let Some(why) = {
        cluster.look();
        cluster.unsettled()
    } {
        if began.elapsed() > within {
            return Err(why);
        }
        cluster.forget_the_gone(began.elapsed() > TIMEOUT).await;
        // A node that was leaving when the faults ended comes back.
        for site in cluster.sites() {
            if !cluster.is_up(site) {
                cluster.start(site).await;
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(began.elapsed())
}
