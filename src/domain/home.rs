//! The home node: the one that carries out calls whose answer depends on what other clients wrote a moment ago.
//!
//! In a healthy cluster, all nodes know the same one, so such calls follow each other, whichever nodes the clients use. If
//! it cannot be reached, the next one takes its place. On each side of a network partition there is one.

use std::time::Duration;

use super::{Liveness, MemberView, NodeId, Phase};

/// The nodes to ask, in order: the joined members by their ids, first those that are known to be alive. Members that are
/// down are left out.
pub fn home_nodes(view: &MemberView) -> Vec<NodeId> {
    let me = Some((Liveness::Alive, view.me().id)).filter(|_| view.has_joined());
    let joined = view.peers().filter(|member| member.phase == Phase::Joined);
    let others = joined.map(|member| (view.liveness(member.id), member.id));
    let mut nodes: Vec<_> =
        others.chain(me).filter(|(liveness, _)| *liveness != Liveness::Down).collect();
    nodes.sort_by_key(|(liveness, id)| (*liveness != Liveness::Alive, *id));
    nodes.into_iter().map(|(_, id)| id).collect()
}

/// How long the home node may still begin a call that was sent `age` ago, by the clocks of the two nodes.
///
/// After the `timeout`, the client goes on, maybe with another home node. If a home node that was paused carried the call out
/// then, it would overwrite what the client has written since. Clocks can differ by `max_drift`, so a call counts as late only
/// after twice that time, however short its timeout is.
pub fn time_left(timeout: Duration, age: Duration, max_drift: Duration) -> Duration {
    timeout.max(max_drift.saturating_mul(2)).saturating_sub(age).min(timeout)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::fixture::{member, view};

    #[test]
    fn the_smallest_id_that_is_alive_comes_first_and_those_that_are_down_never() {
        // The node itself has the id 1.
        let mut known = view();
        assert_eq!(home_nodes(&known), [NodeId::new(1)]);
        for (id, phase, liveness) in [
            (0, Phase::Joined, Liveness::Suspect),
            (5, Phase::Joined, Liveness::Alive),
            (3, Phase::Joined, Liveness::Alive),
            (2, Phase::Joined, Liveness::Down),
            (4, Phase::Joining, Liveness::Alive),
            (6, Phase::Left, Liveness::Alive),
        ] {
            known.merge(member(id, 1, phase));
            known.set_liveness(NodeId::new(id), 1, liveness);
        }
        assert_eq!(home_nodes(&known), [1, 3, 5, 0].map(NodeId::new));
        known.enter(Phase::Joining);
        assert_eq!(home_nodes(&known), [3, 5, 0].map(NodeId::new));
    }

    #[test]
    fn a_call_has_what_is_left_of_its_timeout() {
        let ms = Duration::from_millis;
        for (timeout, age, left) in [
            (2_000, 0, 2_000),
            (2_000, 1_500, 500),
            (2_000, 2_000, 0),
            (2_000, 9_000, 0),
            // The clock of the home node may be ahead by that much.
            (100, 500, 100),
            (100, 950, 50),
            (100, 1_000, 0),
        ] {
            assert_eq!(time_left(ms(timeout), ms(age), ms(500)), ms(left), "{timeout} {age}");
        }
    }
}
