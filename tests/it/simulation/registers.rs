//! Checks that each key is linearizable for majority writes and confirmed reads (`docs/consistency.md`).
//!
//! The check covers writes and confirmed reads that got `success` from a majority of all replicas that counted at
//! any time during the operation. Every other stamped version is a write that may take effect at any time after
//! its request, or never. That includes other quorums, failed or unanswered writes, and the earlier stamp of a
//! write that was stamped again. The register's state is the timestamp of the visible version. A deleted key
//! shows no timestamp.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lally::domain::{Content, Key, NodeId, Timestamp, Version};
use lally::ports::Consistency;

use super::history::{Evidence, GOES_ON, Op, OpKind, text_of};
use super::linearizability::{Action, Step, WINDOW, is_linearizable};

/// The register state of a missing key.
const NOTHING: u64 = 0;

/// Reports the keys whose histories are not linearizable.
pub fn keys_are_registers(evidence: &Evidence) -> Vec<String> {
    let wrong = registers(evidence).into_iter().filter(|(_, steps)| !is_linearizable(steps));
    wrong.map(|(key, steps)| format!("{key:?} is no register: {steps:#?}")).collect()
}

/// The register operations of each key that can be checked.
pub fn registers(evidence: &Evidence) -> BTreeMap<&Key, Vec<Step>> {
    // Skip runs in which acknowledged writes may be invisible: several nodes lost data, two clusters were founded
    // separately, or a node was stopped unsafely.
    let judged = !evidence.reckless && !evidence.apart && evidence.stopped_unsafely.is_empty();
    let ops = evidence.ops.iter().filter(|_| judged);
    let keys: BTreeSet<&Key> = ops.map(|op| &op.key).collect();
    let lost =
        |key: &Key| evidence.destroyed.iter().chain(&evidence.cut).any(|lost| lost.key == *key);
    let kept = keys.into_iter().filter(|key| !lost(key));
    let steps = kept.map(|key| (key, steps(evidence, key)));
    steps.filter(|(_, steps)| !steps.is_empty() && steps.len() <= WINDOW).collect()
}

fn steps(evidence: &Evidence, key: &Key) -> Vec<Step> {
    let of_key: Vec<&Op> = evidence.ops.iter().filter(|op| op.key == *key).collect();
    let (mut steps, mut certain) = (Vec::new(), BTreeSet::new());
    for op in of_key.iter().filter(|op| is_by_majority(evidence, op)) {
        let Some(answer) = op.success() else { continue };
        let shown = answer.timestamp.map_or(NOTHING, Timestamp::as_nanos);
        let action = match op.kind {
            OpKind::Get if op.consistency != Consistency::Confirmed => continue,
            OpKind::Get => Action::Read(shown),
            OpKind::Add(_) => Action::Write(shown),
            OpKind::Remove => Action::Write(NOTHING),
        };
        certain.extend(evidence.acknowledged(op));
        steps.push(Step { invoked: op.invoked, returned: Some(op.returned), action });
    }
    let read: BTreeSet<u64> = steps.iter().filter_map(|step| shown_by(step.action)).collect();
    let first = Version::new(Timestamp::ZERO, NodeId::new(0));
    let stamped = evidence.seen.range((key.clone(), first)..);
    for ((_, version), seen) in stamped.take_while(|((other, _), _)| other == key) {
        let shown = match seen.content {
            Content::Live(_) => version.timestamp.as_nanos(),
            Content::Tombstone | Content::RangeTombstone(_) => NOTHING,
        };
        // What no client saw need not have happened.
        if certain.contains(version) || !read.contains(&shown) {
            continue;
        }
        let asked_by = of_key.iter().filter(|op| op.node == version.node && op.is_write());
        let may_be = asked_by.filter(|op| {
            let of_it = match (&op.kind, &seen.content) {
                (OpKind::Add(asked), Content::Live(value)) => asked == text_of(value),
                (OpKind::Remove, Content::Tombstone) => op.returned + GOES_ON >= seen.first,
                _ => false,
            };
            of_it && op.invoked <= seen.first
        });
        let invoked: Option<Duration> = may_be.map(|op| op.invoked).min();
        let invoked = invoked.unwrap_or(seen.first);
        steps.push(Step { invoked, returned: None, action: Action::Write(shown) });
    }
    steps
}

const fn shown_by(action: Action) -> Option<u64> {
    match action {
        Action::Read(shown) => Some(shown),
        Action::Write(_) => None,
    }
}

/// Whether the quorum of `op` was a majority of all replicas that counted at any time during it.
fn is_by_majority(evidence: &Evidence, op: &Op) -> bool {
    let required = op.success().map_or(0, |answer| answer.required as usize);
    2 * required > evidence.replicas_between(op.invoked, op.returned)
}
