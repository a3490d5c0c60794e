//! The faults that are injected into the cluster, and their schedule, which depends only on a seed.
//!
//! A step is something done to the network, something done to a process, or both at once; it heals
//! itself before the next one begins. A round has every fault in a random order, so a short run has
//! all of them.
//!
//! After a disk wipe or a graceful restart, the next step waits until the node has rejoined over a healthy
//! network. A majority write can only be lost if several of its nodes lose their disks at the same time, and no
//! quorum-based database promises otherwise. How nodes that left count for quorums is not tested here.

use std::fs;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::super::process::node::Node;
use super::super::process::system_clock;
use super::history::Trouble;
use super::lab::{Lab, NODES};

const FLAP: Duration = Duration::from_millis(300);
/// How long a wiped node can reach only the peers that are missing the writes it had acknowledged.
const TEMPTATION: Duration = Duration::from_millis(1_500);
/// The length of a round's first step, and of a wipe during a cut. It exceeds the 3.2 s to declare a node down.
const LONG_MS: Range<u64> = 4_000..5_500;
/// The length of the other thirteen steps. A round never takes more than 34 s.
const SHORT_MS: Range<u64> = 800..1_700;

/// Something done to the network between nodes; clients reach all nodes meanwhile, except over a
/// flapping link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// Two nodes, the given one and the next, on one side and three on the other.
    Halves(usize),
    /// One node alone.
    Isolate(usize),
    /// Packets from the first node to the second are dropped. The other direction works.
    OneWay(usize, usize),
    /// The node's link goes down and up repeatedly.
    Flapping(usize),
    /// Two halves of two nodes that do not reach each other, and one node that reaches all.
    Bridge(usize),
}

/// A fault that hits a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// SIGSTOP, SIGCONT.
    Pause(usize),
    /// SIGKILL, and started again.
    Kill(usize),
    /// SIGKILL, then a restart without the data directory. With `Halves`, the node is killed at the end of the cut
    /// and returns on the side that is missing the writes it acknowledged.
    Wipe(usize),
    /// SIGTERM and a start, node by node.
    Rolling,
    /// The system clock is this many seconds ahead, or behind.
    Clock(usize, i64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    pub cut: Option<Cut>,
    pub harm: Option<Harm>,
    pub length: Duration,
}

/// The schedule of a run: as many steps as fit in `time`. Only the last round may be incomplete.
pub fn schedule(seed: u64, time: Duration) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut steps = Vec::new();
    let mut left = time;
    loop {
        for (i, (cut, harm)) in round(&mut random).into_iter().enumerate() {
            // A replacement node is accepted only once the old node is seen as down.
            let moved = matches!((cut, harm), (Some(_), Some(Harm::Wipe(_))));
            let long = i == 0 || moved;
            let length = random.random_range(if long { LONG_MS } else { SHORT_MS });
            let length = Duration::from_millis(length);
            let Some(rest) = left.checked_sub(length) else { return steps };
            left = rest;
            steps.push(Step { cut, harm, length });
        }
    }
}

fn round(random: &mut StdRng) -> Vec<(Option<Cut>, Option<Harm>)> {
    let mut node = || random.random_range(0..NODES);
    let from = node();
    let first = node();
    let ahead = if node() % 2 == 0 { 3_600 } else { 30 * 24 * 3_600 };
    let mut to_another = || (from + 1 + node() % (NODES - 1)) % NODES;
    let one_way = Cut::OneWay(from, to_another());
    let mut round = vec![
        (Some(Cut::Halves(node())), None),
        (Some(Cut::Isolate(node())), None),
        (Some(one_way), None),
        (Some(Cut::Flapping(node())), None),
        (Some(Cut::Bridge(node())), None),
        (None, Some(Harm::Pause(node()))),
        (None, Some(Harm::Kill(node()))),
        (None, Some(Harm::Wipe(node()))),
        (None, Some(Harm::Rolling)),
        (None, Some(Harm::Clock(node(), ahead))),
        (Some(Cut::Isolate(node())), Some(Harm::Clock(node(), -ahead))),
        (Some(Cut::Halves(node())), Some(Harm::Kill(node()))),
        (Some(Cut::Isolate(node())), Some(Harm::Pause(node()))),
        (Some(Cut::Bridge(node())), Some(Harm::Kill(node()))),
        // One of those three that went on as a majority, moved to the two that went without.
        (Some(Cut::Halves(first)), Some(Harm::Wipe((first + 2) % NODES))),
    ];
    round.shuffle(random);
    round
}

impl Cut {
    /// Whether `to` gets what `from` sends.
    pub fn reaches(self, from: usize, to: usize) -> bool {
        let small = |first: usize, node: usize| node == first || node == (first + 1) % NODES;
        match self {
            Self::Halves(first) => small(first, from) == small(first, to),
            Self::Isolate(alone) => from != alone && to != alone,
            Self::OneWay(sender, receiver) => (from, to) != (sender, receiver),
            Self::Flapping(_) => true,
            Self::Bridge(bridge) => {
                let half = |node: usize| small((bridge + 1) % NODES, node);
                from == bridge || to == bridge || half(from) == half(to)
            }
        }
    }
}

/// Injects the step's faults, heals them, and returns a record of it. Stopped nodes are restarted at the same
/// addresses.
pub fn suffer(step: Step, lab: &Lab, nodes: &mut [Node], start: Instant) -> Trouble {
    let began = start.elapsed();
    let until = Instant::now() + step.length;
    if let Some(cut) = step.cut {
        lab.connect(|from, to| cut.reaches(from, to));
    }
    match step.harm {
        Some(Harm::Pause(node)) => nodes[node].signal("STOP"),
        Some(Harm::Kill(node)) => nodes[node].kill9(),
        Some(Harm::Clock(node, ahead)) => system_clock::set(nodes[node].setup().dir(), ahead),
        Some(Harm::Wipe(node)) if step.cut.is_none() => nodes[node].kill9(),
        Some(Harm::Wipe(_) | Harm::Rolling) | None => {}
    }
    if let Some(Cut::Flapping(node)) = step.cut {
        flap(lab, node, until);
    }
    // The length of a fault, not a wait for a fact.
    thread::sleep(until.saturating_duration_since(Instant::now()));
    match step.harm {
        Some(Harm::Pause(node)) => nodes[node].signal("CONT"),
        Some(Harm::Clock(node, _)) => system_clock::set(nodes[node].setup().dir(), 0),
        _ => {}
    }
    // Started again while the network is still cut: the harder case.
    if let Some(Harm::Kill(node)) = step.harm {
        nodes[node].restart();
    }
    if let (Some(Harm::Wipe(node)), Some(_)) = (step.harm, step.cut) {
        nodes[node].kill9();
        let other_side = Cut::Halves((node + 1) % NODES);
        lab.connect(|from, to| other_side.reaches(from, to));
        wipe(lab, nodes, node);
        // Give the wiped node time to wrongly form a majority with these peers.
        thread::sleep(TEMPTATION);
    }
    lab.connect(|_, _| true);
    match step.harm {
        Some(Harm::Wipe(node)) => {
            if step.cut.is_none() {
                wipe(lab, nodes, node);
            }
            nodes[node].wait_ready();
        }
        Some(Harm::Rolling) => roll(nodes),
        _ => {}
    }
    let what = [step.cut.map(|c| format!("{c:?}")), step.harm.map(|h| format!("{h:?}"))];
    Trouble {
        what: what.into_iter().flatten().collect::<Vec<_>>().join(" and "),
        began,
        ended: start.elapsed(),
        silent: step.silent(),
        wiped: if let Some(Harm::Wipe(node)) = step.harm { Some(node) } else { None },
    }
}

impl Step {
    /// The nodes that cannot reply to all their clients during this step.
    fn silent(self) -> Vec<usize> {
        let unplugged = if let Some(Cut::Flapping(node)) = self.cut { Some(node) } else { None };
        let harmed = match self.harm {
            Some(Harm::Pause(node) | Harm::Kill(node) | Harm::Wipe(node)) => vec![node],
            Some(Harm::Rolling) => (0..NODES).collect(),
            Some(Harm::Clock(..)) | None => Vec::new(),
        };
        unplugged.into_iter().chain(harmed).collect()
    }
}

fn flap(lab: &Lab, node: usize, until: Instant) {
    let mut plugged = true;
    while Instant::now() < until {
        plugged = !plugged;
        lab.plug(node, plugged);
        // How long the link stays as it is.
        thread::sleep(FLAP);
    }
    lab.plug(node, true);
}

/// Deletes the data directory of a killed node, and restarts the node.
fn wipe(lab: &Lab, nodes: &mut [Node], node: usize) {
    fs::remove_dir_all(nodes[node].setup().data_dir()).unwrap();
    nodes[node].restart_as(|setup| lab.seeded(setup, node));
}

fn roll(nodes: &mut [Node]) {
    for node in nodes {
        assert_eq!(node.terminate(), Some(0), "the exit code of a graceful stop");
        node.restart();
        node.wait_ready();
    }
}

#[test]
fn schedule_is_deterministic_and_round_contains_every_fault() {
    let long = Duration::from_secs(100);
    assert_eq!(schedule(7, long), schedule(7, long));
    assert_ne!(schedule(7, long), schedule(8, long));
    for seed in 0..50 {
        let round = schedule(seed, Duration::from_secs(34));
        let has = |wanted: fn(&Step) -> bool| round[..15].iter().any(wanted);
        assert!(has(|s| matches!(s.cut, Some(Cut::Halves(_)))));
        assert!(has(|s| matches!(s.cut, Some(Cut::Isolate(_)))));
        assert!(has(|s| matches!(s.cut, Some(Cut::OneWay(from, to)) if from != to)));
        assert!(has(|s| matches!(s.cut, Some(Cut::Flapping(_)))));
        assert!(has(|s| matches!(s.cut, Some(Cut::Bridge(_)))));
        assert!(has(|s| matches!(s.harm, Some(Harm::Pause(_)))));
        assert!(has(|s| matches!(s.harm, Some(Harm::Kill(_)))));
        assert!(has(|s| matches!(s.harm, Some(Harm::Wipe(_)))));
        assert!(has(|s| s.harm == Some(Harm::Rolling)));
        assert!(has(|s| matches!(s.harm, Some(Harm::Clock(..)))));
        assert!(has(|s| s.cut.is_some() && s.harm.is_some()));
    }
}

#[test]
fn each_cut_blocks_expected_links() {
    let reached = |cut: Cut| {
        (0..NODES)
            .map(|from| {
                (0..NODES).filter(|to| *to != from && cut.reaches(from, *to)).collect::<Vec<_>>()
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(
        reached(Cut::Halves(4)),
        [vec![4], vec![2, 3], vec![1, 3], vec![1, 2], vec![0]],
        "nodes 4 and 0 apart from 1, 2 and 3"
    );
    assert_eq!(
        reached(Cut::Isolate(1)),
        [vec![2, 3, 4], vec![], vec![0, 3, 4], vec![0, 2, 4], vec![0, 2, 3]]
    );
    assert_eq!(
        reached(Cut::OneWay(0, 2))[..3],
        [vec![1, 3, 4], vec![0, 2, 3, 4], vec![0, 1, 3, 4]]
    );
    assert_eq!(
        reached(Cut::Bridge(0)),
        [vec![1, 2, 3, 4], vec![0, 2], vec![0, 1], vec![0, 4], vec![0, 3]]
    );
}
