//! How a node keeps its clock right even if the clock of its machine is wrong.
//!
//! A node has two clocks. The *system clock* belongs to the machine. An administrator, NTP or a hypervisor
//! can set it to any time at any moment. The *node clock* gives versions their timestamps. It advances by the
//! time since the machine started, which cannot be set. So a jump of the system clock alone changes nothing.
//! Every few seconds, a node compares both clocks with those of the other nodes. [`ClockDiscipline`] then
//! decides how to correct the node clock:
//!
//! 1. A node that never had other nodes follows its system clock.
//! 2. Node clocks that disagree by less than ten minutes follow the latest one. The others belong to machines
//!    that were paused, and moving a clock forwards does no harm.
//! 3. Node clocks that disagree by more follow the one that has run the longest. It was compared with
//!    the others most often, and was not paused. Shortly after all nodes have started, the largest group
//!    that agrees wins.
//! 4. Once the node clocks agree, they follow the time that most system clocks show. They follow slowly if
//!    that time is near. Otherwise they wait for some minutes, because all system clocks may have been set
//!    wrong for a moment.
//!
//! A clock can jump forwards. It must not jump back while others hold newer versions, so a whole cluster that
//! is ahead of the right time slows down instead. A single node that is far ahead of its cluster does jump
//! back, and gives its entries from the future new timestamps (`engine/storage/clock/clock_corrector.rs`).
//!
//! The offset of another clock is measured as by Cristian, "Probabilistic clock synchronization" (1989):
//! against the middle of the round trip, with half of the round trip as the error.

use std::time::Duration;

use crate::{NodeId, Timestamp};

/// The largest correction without a jump, in nanoseconds: 5 % of the time between two rounds.
const MAX_SLEW_NS: i64 = 100_000_000;

/// How long most system clocks must show another time before the node clocks follow them.
const SYSTEM_CLOCKS_TRUSTED_AFTER: Duration = Duration::from_secs(300);

/// Up to this difference, the latest node clock is assumed to be right, in nanoseconds.
const LATEST_WINS_NS: i64 = 600_000_000_000;

/// How long a node clock must have run before the oldest one wins.
const TRUSTED_AFTER: Duration = Duration::from_secs(600);

/// All node clocks of a cluster make the same jump within this time. Each node decides in its own rounds.
const ALL_FOLLOW_WITHIN: Duration = Duration::from_secs(30);

/// The readings of a node's clocks at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockReading {
    /// The node clock.
    pub node: Timestamp,
    /// The system clock.
    pub system: Timestamp,
    /// How long ago the node clock was first compared with others; `None` if it has not been yet. Such a
    /// clock is set by the others and has no vote.
    pub settled_for: Option<Duration>,
}

impl ClockReading {
    /// The system clock minus the node clock, in nanoseconds.
    pub fn deviation_ns(&self) -> i64 {
        self.system.nanos_from(self.node)
    }
}

/// The clocks of another node, compared with this node's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockSample {
    /// The other node.
    pub peer: NodeId,
    /// Its node clock minus this node's, in nanoseconds.
    pub node_ns: i64,
    /// Its system clock minus this node's node clock, in nanoseconds.
    pub system_ns: i64,
    /// The maximum error of the offsets, in nanoseconds.
    pub error_ns: i64,
    /// How long ago the peer's node clock was first compared with others. `None` if it has not been yet.
    pub settled_for: Option<Duration>,
}

impl ClockSample {
    /// Computes the offsets from the readings of the peer, and from the node clock of this node when it asked
    /// and when it got the answer.
    pub fn measure(
        peer: NodeId,
        asked: Timestamp,
        theirs: &ClockReading,
        answered: Timestamp,
    ) -> Self {
        let round_trip = answered.nanos_after(asked);
        let middle = asked.plus_nanos(round_trip / 2);
        Self {
            peer,
            node_ns: theirs.node.nanos_from(middle),
            system_ns: theirs.system.nanos_from(middle),
            error_ns: i64::try_from(round_trip.div_ceil(2)).unwrap_or(i64::MAX),
            settled_for: theirs.settled_for,
        }
    }
}

/// How to correct a node clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Correction {
    /// Adjust the clock by a small amount, in nanoseconds. Timestamps continue without a jump.
    Slew(i64),
    /// Jump by this many nanoseconds. Negative if the clock was ahead. It may then only go back so far that no
    /// entry of the node is in its future.
    Step(i64),
    /// Jump back by this many nanoseconds. The clock was far ahead, and the node has entries that its peers reject.
    SetBack(u64),
}

impl Correction {
    fn by(offset_ns: i64) -> Self {
        if offset_ns < -LATEST_WINS_NS {
            Self::SetBack(offset_ns.unsigned_abs())
        } else {
            Self::Step(offset_ns)
        }
    }
}

/// How far to [set back](Correction::SetBack) a clock that is `ahead_ns` ahead, and on which the newest entry is `age_ns` old.
///
/// If that entry is only a little ahead of the other clocks, it may be right, and they may be behind. The clock then stops at
/// this entry, and the others follow by rule 2.
pub const fn set_back_ns(ahead_ns: u64, age_ns: u64) -> u64 {
    if age_ns < ahead_ns && ahead_ns - age_ns <= LATEST_WINS_NS.unsigned_abs() {
        age_ns
    } else {
        ahead_ns
    }
}

/// The results of one round of clock comparisons with the peers.
#[derive(Debug)]
pub struct ClockRound<'a> {
    /// This node.
    pub me: NodeId,
    /// The clocks of this node.
    pub own: ClockReading,
    /// The clocks of the nodes that answered.
    pub samples: &'a [ClockSample],
    /// Whether no other node can hold a copy of this node's data.
    pub is_alone: bool,
    /// The number of nodes, up or down, including this node.
    pub nodes: usize,
    /// The time since the machine started.
    pub uptime: Duration,
}

/// Decides how to correct a node clock.
#[derive(Debug, Clone)]
pub struct ClockDiscipline {
    max_drift_ns: i64,
    /// A time that most system clocks show and that is far from the node clock: its offset, and since when.
    pending_jump: Option<(i64, Duration)>,
    /// When the node clock last followed the system clocks with a jump.
    followed: Option<Duration>,
}

/// A node clock that has a vote, as an offset from this node's. The clock with the highest `rank` is the oldest.
#[derive(Clone, Copy)]
struct Vote {
    offset_ns: i64,
    error_ns: i64,
    rank: (Duration, std::cmp::Reverse<NodeId>),
}

impl Vote {
    /// The part of the offset that is certain. If clocks also followed the uncertain part,
    /// they would push each other ahead.
    fn certain_ns(&self) -> i64 {
        self.offset_ns.signum()
            * self.offset_ns.saturating_abs().saturating_sub(self.error_ns).max(0)
    }
}

impl ClockDiscipline {
    /// Creates a discipline for which clocks disagree if they are more than `max_drift_ns` apart.
    pub fn new(max_drift_ns: u64) -> Self {
        Self {
            max_drift_ns: i64::try_from(max_drift_ns).unwrap_or(i64::MAX),
            pending_jump: None,
            followed: None,
        }
    }

    /// By how much versions of other nodes may exceed the drift bound, in nanoseconds. If this clock is about
    /// to jump, theirs may have jumped already.
    pub fn expected_jump_ns(&self, uptime: Duration) -> u64 {
        match self.pending_jump {
            Some((offset, since))
                if uptime + ALL_FOLLOW_WITHIN >= since + SYSTEM_CLOCKS_TRUSTED_AFTER =>
            {
                u64::try_from(offset).unwrap_or(0)
            }
            _ => 0,
        }
    }

    /// Decides how to correct the clock after a round of comparisons.
    pub fn correct(&mut self, round: &ClockRound<'_>) -> Correction {
        let deviation = round.own.deviation_ns();
        if round.is_alone {
            self.pending_jump = None;
            return if self.is_near(deviation, 0) {
                Correction::Slew(slewed(deviation))
            } else {
                Correction::by(deviation)
            };
        }
        if let Some(offset) = self.disagreement(round) {
            self.pending_jump = None;
            return Correction::by(offset);
        }
        match self.most_system_clocks(round) {
            Some(offset) if !self.is_near(offset, 0) => {
                self.correct_large_offset(offset, round.uptime)
            }
            _ => {
                self.pending_jump = None;
                let near = self.is_near(deviation, 0);
                Correction::Slew(if near { slewed(deviation) } else { 0 })
            }
        }
    }

    /// The offset of the node clock that this node must follow, if it must follow another one.
    fn disagreement(&self, round: &ClockRound<'_>) -> Option<i64> {
        let votes = votes(round);
        if votes.is_empty() {
            return self.catch_up(round);
        }
        let ahead = votes.iter().filter(|vote| !self.is_near(vote.offset_ns, vote.error_ns));
        let little = ahead.filter(|vote| (0..=LATEST_WINS_NS).contains(&vote.offset_ns));
        if let Some(latest) = little.max_by_key(|vote| vote.offset_ns) {
            return Some(latest.certain_ns());
        }
        let trusted = votes.iter().copied().filter(|vote| vote.rank.0 >= TRUSTED_AFTER);
        let oldest = trusted.max_by_key(|vote| vote.rank);
        let leader = oldest.or_else(|| self.largest_group(&votes))?;
        let is_new = round.own.settled_for.is_none();
        let is_first = self.followed.is_some_and(|at| round.uptime < at + ALL_FOLLOW_WITHIN);
        let is_far = leader.offset_ns.saturating_abs() > LATEST_WINS_NS;
        let follows =
            if is_new { !self.is_near(leader.offset_ns, leader.error_ns) } else { is_far };
        (follows && !(is_first && leader.offset_ns < 0)).then(|| leader.certain_ns())
    }

    /// The offset of the earliest peer clock, if this clock was started from the log and all others are later.
    /// Used while no clock has a vote, when the peers will follow this one. A clock is started from the log if the
    /// system clock is behind, and is then slow by the time that the node was down.
    fn catch_up(&self, round: &ClockRound<'_>) -> Option<i64> {
        let is_from_the_log = round.own.deviation_ns() < -self.max_drift_ns;
        let certain = round.samples.iter().map(|s| s.node_ns.saturating_sub(s.error_ns));
        let earliest = certain.min()?;
        // A single clock that is far ahead may be wrong, too.
        let is_credible = earliest <= LATEST_WINS_NS || round.samples.len() > 1;
        (is_from_the_log && is_credible && earliest > self.max_drift_ns).then_some(earliest)
    }

    /// Decides the correction when most system clocks agree on a time that is far away, at `offset`.
    fn correct_large_offset(&mut self, offset: i64, uptime: Duration) -> Correction {
        let since = match self.pending_jump {
            Some((before, since)) if self.is_near(offset.saturating_sub(before), 0) => since,
            _ => uptime,
        };
        self.pending_jump = Some((offset, since));
        if uptime.saturating_sub(since) < SYSTEM_CLOCKS_TRUSTED_AFTER {
            Correction::Slew(0)
        } else if offset > 0 {
            (self.pending_jump, self.followed) = (None, Some(uptime));
            Correction::Step(offset)
        } else {
            Correction::Slew(slewed(offset))
        }
    }

    /// The oldest clock of the largest group of node clocks that agree.
    fn largest_group(&self, votes: &[Vote]) -> Option<Vote> {
        let agree = |one: &Vote, other: &Vote| {
            let error = one.error_ns.saturating_add(other.error_ns);
            self.is_near(one.offset_ns.saturating_sub(other.offset_ns), error)
        };
        let size = |vote: &Vote| votes.iter().filter(|other| agree(vote, other)).count();
        votes.iter().copied().max_by_key(|vote| (size(vote), vote.rank))
    }

    /// The offset of the time that the system clocks of more than half of all nodes show. If this node's
    /// system clock is one of them, its offset is used.
    fn most_system_clocks(&self, round: &ClockRound<'_>) -> Option<i64> {
        let own = (round.own.deviation_ns(), 0);
        let others = round.samples.iter().map(|sample| (sample.system_ns, sample.error_ns));
        let all: Vec<(i64, i64)> = std::iter::once(own).chain(others).collect();
        let agree = |one: &(i64, i64), other: &(i64, i64)| {
            self.is_near(one.0.saturating_sub(other.0), one.1.saturating_add(other.1))
        };
        let is_shown_by_most = |offset: &&(i64, i64)| {
            2 * all.iter().filter(|other| agree(offset, other)).count() > round.nodes
        };
        all.iter().find(is_shown_by_most).map(|(offset, _)| *offset)
    }

    /// Whether an offset with this error is within the drift bound.
    const fn is_near(&self, offset_ns: i64, error_ns: i64) -> bool {
        offset_ns.saturating_abs() <= self.max_drift_ns.saturating_add(error_ns)
    }
}

/// The node clocks that have a vote, including this node's.
fn votes(round: &ClockRound<'_>) -> Vec<Vote> {
    let vote = |id, offset_ns, error_ns, age: Option<Duration>| {
        Some(Vote { offset_ns, error_ns, rank: (age?, std::cmp::Reverse(id)) })
    };
    let own = vote(round.me, 0, 0, round.own.settled_for);
    let samples = round.samples.iter();
    let others = samples.filter_map(|s| vote(s.peer, s.node_ns, s.error_ns, s.settled_for));
    others.chain(own).collect()
}

/// Takes the vote from the clocks of joining nodes, if a joined node takes part in the round. `own` is the
/// reading of this node, and `is_joined` says whether it has joined.
pub fn exclude_joining_nodes(
    own: &mut ClockReading,
    is_joined: bool,
    samples: &mut [ClockSample],
    has_joined: impl Fn(NodeId) -> bool,
) {
    let own_counts = is_joined && own.settled_for.is_some();
    if !own_counts && !samples.iter().any(|sample| has_joined(sample.peer)) {
        return;
    }
    if !is_joined {
        own.settled_for = None;
    }
    for sample in samples.iter_mut().filter(|sample| !has_joined(sample.peer)) {
        sample.settled_for = None;
    }
}

fn slewed(offset_ns: i64) -> i64 {
    offset_ns.clamp(-MAX_SLEW_NS, MAX_SLEW_NS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DRIFT: i64 = 500_000_000;
    const HOUR: i64 = 3_600_000_000_000;
    const ROUND: Duration = Duration::from_secs(2);

    #[test]
    fn set_back_stops_at_entry_that_is_slightly_ahead() {
        const MINUTE: u64 = 60_000_000_000;
        let set_back =
            [0, 19, 20, 29, 31].map(|age| set_back_ns(30 * MINUTE, age * MINUTE) / MINUTE);
        assert_eq!(set_back, [30, 30, 20, 29, 30]);
    }

    #[test]
    fn joining_nodes_vote_only_if_no_node_has_joined() {
        for (me, other, mine_counts, others_counts) in [
            (true, true, true, true),
            (true, false, true, false),
            (false, true, false, true),
            (false, false, true, true),
        ] {
            let settled_for = Some(ROUND);
            let mut own =
                ClockReading { node: Timestamp::ZERO, system: Timestamp::ZERO, settled_for };
            let peer = NodeId::new(2);
            let mut samples =
                [ClockSample { peer, node_ns: 0, system_ns: 0, error_ns: 0, settled_for }];
            exclude_joining_nodes(&mut own, me, &mut samples, |_| other);
            let counts = (own.settled_for.is_some(), samples[0].settled_for.is_some());
            assert_eq!(counts, (mine_counts, others_counts), "{me} {other}");
        }
    }

    /// A node of a cluster. Its clocks are given by their offsets from the right time.
    #[derive(Debug, Clone)]
    struct Machine {
        node: i64,
        system: i64,
        settled: Option<Duration>,
        discipline: ClockDiscipline,
    }

    impl Machine {
        fn new(node: i64, system: i64, settled: Option<u64>) -> Self {
            let discipline = ClockDiscipline::new(DRIFT.unsigned_abs());
            Self { node, system, settled: settled.map(Duration::from_secs), discipline }
        }

        fn reading(&self, uptime: Duration) -> ClockReading {
            let right = Timestamp::from_nanos(1 << 60).plus_nanos(uptime.as_nanos() as u64);
            let off = |ns: i64| Timestamp::from_nanos(right.as_nanos().wrapping_add_signed(ns));
            let settled_for = self.settled.map(|since| uptime.saturating_sub(since));
            ClockReading { node: off(self.node), system: off(self.system), settled_for }
        }
    }

    /// Each machine compares itself with all others, one after the other. Returns the corrections.
    fn round(machines: &mut [Machine], uptime: Duration) -> Vec<Correction> {
        (0..machines.len())
            .map(|me| {
                let own = machines[me].reading(uptime);
                let others = (0..machines.len()).filter(|other| *other != me);
                let samples: Vec<_> = others
                    .map(|other| {
                        let (id, theirs) =
                            (NodeId::new(other as u64), machines[other].reading(uptime));
                        ClockSample::measure(id, own.node, &theirs, own.node)
                    })
                    .collect();
                let (id, nodes) = (NodeId::new(me as u64), machines.len());
                let machine = &mut machines[me];
                let is_alone = nodes == 1;
                let round = ClockRound { me: id, own, samples: &samples, is_alone, nodes, uptime };
                let correction = machine.discipline.correct(&round);
                machine.node += match correction {
                    Correction::Slew(ns) | Correction::Step(ns) => ns,
                    Correction::SetBack(ns) => -ns.cast_signed(),
                };
                machine.settled.get_or_insert(uptime);
                correction
            })
            .collect()
    }

    /// Runs for this many seconds. Returns whether all node clocks agreed at the end of every round.
    fn run(machines: &mut [Machine], from: u64, seconds: u64) -> bool {
        let mut agreed = true;
        for second in (from..from + seconds).step_by(2) {
            round(machines, Duration::from_secs(second));
            agreed &= agree(machines);
        }
        agreed
    }

    fn agree(machines: &[Machine]) -> bool {
        let offsets = machines.iter().map(|machine| machine.node);
        offsets.clone().max().unwrap() - offsets.min().unwrap() <= DRIFT
    }

    /// Every combination of two or three machines, some of them new, whose system clocks are right or wrong
    /// in either direction. Their node clocks agree within a few rounds, and continue to agree.
    #[test]
    fn node_clocks_converge_for_any_system_clocks() {
        let kinds: Vec<(i64, i64, Option<u64>)> = [0, HOUR, -HOUR, 400_000_000]
            .into_iter()
            .flat_map(|node| [0, HOUR].map(|system| (node, system)))
            .flat_map(|(node, system)| [None, Some(0), Some(7)].map(|age| (node, system, age)))
            .collect();
        for count in 2..=3_u32 {
            for combination in 0..kinds.len().pow(count) {
                let mut machines: Vec<_> = (0..count)
                    .map(|place| kinds[combination / kinds.len().pow(place) % kinds.len()])
                    .map(|(node, system, age)| Machine::new(node, system, age))
                    .collect();
                let before = machines.clone();
                run(&mut machines, 10, 10);
                assert!(run(&mut machines, 20, 40), "{before:#?} became {machines:#?}");
            }
        }
    }

    #[test]
    fn brief_system_clock_jump_is_ignored() {
        for wrong in 1..=3 {
            for jump in [HOUR, -HOUR, 30 * 24 * HOUR] {
                let mut machines = vec![Machine::new(0, 0, Some(0)); 3];
                machines.iter_mut().take(wrong).for_each(|machine| machine.system = jump);
                run(&mut machines, 10, 60);
                for machine in &mut machines {
                    machine.system = 0;
                }
                run(&mut machines, 70, 600);
                assert!(machines.iter().all(|machine| machine.node == 0), "{wrong} off by {jump}");
            }
        }
    }

    #[test]
    fn restarted_node_with_wrong_system_clock_follows_peers() {
        for jump in [HOUR, -HOUR] {
            let mut machines = vec![Machine::new(0, 0, Some(0)); 2];
            machines.push(Machine::new(jump, jump, None));
            let corrections = round(&mut machines, ROUND);
            assert_eq!(corrections[..2], [Correction::Slew(0); 2]);
            assert_eq!(corrections[2], Correction::by(-jump));
            assert!(run(&mut machines, 4, 1_000));
            assert_eq!(machines[2].node, 0);
        }
    }

    #[test]
    fn clock_restored_from_log_follows_peers_after_cluster_restart() {
        for down in [3_000_000_000, HOUR] {
            for place in 0..3 {
                let mut machines = vec![Machine::new(0, 0, None); 3];
                machines[place] = Machine::new(-down, -100 * HOUR, None);
                round(&mut machines, ROUND);
                assert!(machines.iter().all(|machine| machine.node == 0), "{machines:?}");
            }
        }
    }

    #[test]
    fn clock_restored_from_log_ignores_single_clock_far_ahead() {
        for right in 0..2 {
            let mut machines = vec![Machine::new(0, -HOUR, None), Machine::new(HOUR, HOUR, None)];
            machines.extend(vec![Machine::new(0, 0, None); right]);
            round(&mut machines, ROUND);
            assert!(machines.iter().all(|machine| machine.node == 0), "{machines:?}");
        }
    }

    /// Two of three machines were paused. The timestamps that the third one has issued since are right.
    #[test]
    fn paused_clocks_follow_running_clock() {
        for behind in [1_000_000_000, 8_000_000_000, LATEST_WINS_NS] {
            let mut machines = vec![Machine::new(-behind, -behind, Some(0)); 2];
            machines.push(Machine::new(0, 0, Some(7)));
            round(&mut machines, Duration::from_secs(20));
            assert!(machines.iter().all(|machine| machine.node == 0), "{machines:?}");
        }
    }

    /// Two of three machines were paused for so long that the third clock could be the wrong one. The third wins
    /// because it has run for longer.
    #[test]
    fn clocks_paused_for_an_hour_follow_longest_running_clock() {
        let mut machines = vec![Machine::new(-HOUR, -HOUR, Some(3_700)); 2];
        machines.push(Machine::new(0, 0, Some(100)));
        round(&mut machines, Duration::from_secs(7_200));
        assert!(machines.iter().all(|machine| machine.node == 0), "{machines:?}");
    }

    #[test]
    fn cluster_behind_system_clocks_jumps_forward_after_delay() {
        let mut machines = vec![Machine::new(-HOUR, 0, Some(0)); 3];
        run(&mut machines, 10, 290);
        assert!(machines.iter().all(|machine| machine.node == -HOUR));
        // The others accept the timestamps of the first node that jumps.
        let uptime = Duration::from_secs(305);
        let expected = machines.iter().map(|m| m.discipline.expected_jump_ns(uptime));
        assert!(expected.min() >= Some(HOUR.unsigned_abs()));
        run(&mut machines, 300, 20);
        assert!(machines.iter().all(|machine| machine.node == 0));
        assert_eq!(machines[0].discipline.expected_jump_ns(Duration::from_secs(330)), 0);
    }

    #[test]
    fn a_cluster_that_is_ahead_slows_down_until_it_is_right() {
        let mut machines = vec![Machine::new(10_000_000_000, 0, Some(0)); 3];
        // A node whose system clock shows another time still follows the others.
        machines[1].system = HOUR;
        for second in (10..1_000).step_by(2) {
            let corrections = round(&mut machines, Duration::from_secs(second));
            let is_slewed = |c: &Correction| matches!(c, Correction::Slew(_));
            assert!(corrections.iter().all(is_slewed), "{corrections:?}");
        }
        assert!(machines.iter().all(|machine| machine.node.abs() <= DRIFT), "{machines:?}");
    }

    #[test]
    fn single_node_follows_system_clock() {
        for (off, expected) in [
            (HOUR, Correction::Step(HOUR)),
            (-HOUR, Correction::SetBack(HOUR.unsigned_abs())),
            (-LATEST_WINS_NS, Correction::Step(-LATEST_WINS_NS)),
            (1_000, Correction::Slew(1_000)),
            (DRIFT, Correction::Slew(MAX_SLEW_NS)),
        ] {
            assert_eq!(round(&mut [Machine::new(0, off, Some(0))], ROUND), [expected]);
        }
    }

    #[test]
    fn offsets_are_measured_against_the_middle_of_the_round_trip() {
        let at = Timestamp::from_nanos;
        let theirs = ClockReading { node: at(1_300), system: at(100), settled_for: None };
        let sample = ClockSample::measure(NodeId::new(2), at(1_000), &theirs, at(1_201));
        assert_eq!((sample.node_ns, sample.system_ns, sample.error_ns), (200, -1_000, 101));
    }

    #[test]
    fn offset_within_measurement_error_is_not_corrected() {
        let own =
            ClockReading { node: Timestamp::ZERO, system: Timestamp::ZERO, settled_for: None };
        for (node_ns, expected) in
            [(DRIFT + 300, Correction::Slew(0)), (DRIFT + 301, Correction::Step(DRIFT + 1))]
        {
            let settled_for = Some(ROUND);
            let peer = NodeId::new(2);
            let sample = ClockSample { peer, node_ns, system_ns: 0, error_ns: 300, settled_for };
            let (me, samples, uptime) = (NodeId::new(1), &[sample][..], ROUND);
            let round = ClockRound { me, own, samples, is_alone: false, nodes: 2, uptime };
            let mut discipline = ClockDiscipline::new(DRIFT.unsigned_abs());
            assert_eq!(discipline.correct(&round), expected);
        }
    }
}
