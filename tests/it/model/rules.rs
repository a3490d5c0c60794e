//! The merge rules, each with the smallest scenario that fails without it.

use std::collections::BTreeSet;

use lally::domain::{Entry, Key, KeyedEntry, Value};

use super::node::{Node, SECOND, at, key, sync};

fn member(name: &str) -> Key {
    key().with_member(name).unwrap()
}

fn write(node: &mut Node, second: u64, key: Key, value: Option<Value>) -> KeyedEntry {
    let version = node.stamp(second * SECOND);
    let entry =
        value.map_or_else(|| Entry::tombstone(version), |value| Entry::live(version, value));
    let write = KeyedEntry::new(key, entry);
    node.store(write.clone());
    write
}

/// Sets the key's expiry, as `/expire` does.
fn expire(node: &mut Node, second: u64, until: Option<u64>) -> KeyedEntry {
    let until = until.map(|until| at(until * SECOND));
    let expiry = node.record.expiry(until, at(second * SECOND), node.gc_watermark);
    write(node, second, key(), Some(expiry))
}

/// Increments the counter, as `/increment` does. `number` selects a base-4 digit of the sum.
fn increment(node: &mut Node, second: u64, number: u32) -> KeyedEntry {
    let version = node.stamp(second * SECOND);
    let write = node.increment(version, 1 << (2 * number));
    node.store(write.clone());
    write
}

#[track_caller]
fn counts(node: &Node, second: u64, expected: &[u32]) {
    let counted = node.counted(at(second * SECOND)).unwrap();
    assert_eq!(counted, expected.iter().copied().collect::<BTreeSet<_>>(), "node {}", node.id);
}

#[test]
fn new_expiry_does_not_revive_previous_incarnation() {
    let mut node = Node::new(1);
    increment(&mut node, 1, 0);
    expire(&mut node, 2, Some(5));
    increment(&mut node, 6, 1);
    counts(&node, 6, &[1]);
    expire(&mut node, 7, Some(12));
    counts(&node, 8, &[1]);
}

#[test]
fn late_extension_revives_expired_key() {
    let mut nodes = [Node::new(1), Node::new(2)];
    let value = Value::new("v").expiring(at(5 * SECOND));
    let session = write(&mut nodes[0], 1, key(), Some(value));
    nodes[1].receive(session, SECOND);
    let extension = expire(&mut nodes[0], 4, Some(100));
    nodes[1].free(30 * SECOND);
    nodes[1].receive(extension, 30 * SECOND);
    assert!(sync(&mut nodes, &[0, 1], 30 * SECOND));
    assert!(nodes.iter().all(|node| node.is_alive(at(50 * SECOND))));
}

#[test]
fn each_counter_incarnation_has_its_own_shares() {
    let mut nodes = [Node::new(1), Node::new(2)];
    for write in [increment(&mut nodes[0], 1, 0), expire(&mut nodes[0], 2, Some(5))] {
        nodes[1].receive(write, SECOND);
    }
    let extension = expire(&mut nodes[1], 4, Some(100));
    increment(&mut nodes[0], 6, 1);
    counts(&nodes[0], 6, &[1]);
    nodes[0].receive(extension, 7 * SECOND);
    counts(&nodes[0], 8, &[0, 1]);
}

#[test]
fn restarted_process_starts_new_counter_share() {
    let mut nodes = [Node::new(1), Node::new(2)];
    for number in 0..2 {
        let write = increment(&mut nodes[0], 1, number);
        nodes[1].receive(write, SECOND);
    }
    // The second increment was not on its disk.
    nodes[0].log.pop();
    nodes[0].restart();
    increment(&mut nodes[0], 2, 2);
    assert!(sync(&mut nodes, &[0, 1], 3 * SECOND));
    for node in &nodes {
        counts(node, 3, &[0, 1, 2]);
    }
}

/// A removal can cover the old share and spare the new one. So the new one must not take over what the old one counted.
#[test]
fn new_share_does_not_absorb_older_share() {
    let mut nodes = [Node::new(1), Node::new(2)];
    let before_restart = increment(&mut nodes[0], 1, 0);
    nodes[1].receive(before_restart, SECOND);
    nodes[0].restart();
    // The first node hears of this only in the end.
    write(&mut nodes[1], 2, key(), None);
    increment(&mut nodes[0], 3, 1);
    increment(&mut nodes[0], 4, 2);
    counts(&nodes[0], 4, &[0, 1, 2]);
    assert!(sync(&mut nodes, &[0, 1], 5 * SECOND));
    for node in &nodes {
        counts(node, 5, &[1, 2]);
    }
}

#[test]
fn restart_does_not_revive_collected_incarnation() {
    let mut node = Node::new(1);
    increment(&mut node, 1, 0);
    expire(&mut node, 2, Some(5));
    increment(&mut node, 6, 1);
    node.certify(50 * SECOND);
    expire(&mut node, 60, Some(100));
    node.restart();
    counts(&node, 61, &[1]);
}

#[test]
fn anti_entropy_removes_collected_incarnation_revived_by_restart() {
    let mut nodes = [Node::new(1), Node::new(2)];
    increment(&mut nodes[0], 1, 0);
    expire(&mut nodes[0], 2, Some(5));
    increment(&mut nodes[0], 6, 1);
    assert!(sync(&mut nodes, &[0, 1], 7 * SECOND));
    for node in &mut nodes {
        node.certify(50 * SECOND);
    }
    expire(&mut nodes[0], 60, Some(100));
    nodes[0].restart();
    assert!(sync(&mut nodes, &[0, 1], 61 * SECOND));
    counts(&nodes[1], 61, &[1]);
}

#[test]
fn late_increment_does_not_revive_deleted_counter() {
    let mut nodes = [Node::new(1), Node::new(2)];
    increment(&mut nodes[0], 1, 0);
    let removal = write(&mut nodes[1], 5, key(), None);
    let late = increment(&mut nodes[0], 20, 1);
    nodes[1].certify(10 * SECOND);
    nodes[1].receive(late.clone(), 20 * SECOND);
    nodes[0].receive(removal, 20 * SECOND);
    nodes[0].certify(10 * SECOND);
    nodes[0].receive(late, 20 * SECOND);
    for node in &nodes {
        counts(node, 20, &[]);
    }
}

#[test]
fn deleted_member_stays_deleted_after_key_expires_and_is_extended() {
    let mut node = Node::new(1);
    let added = write(&mut node, 1, member("a"), Some(Value::nothing()));
    write(&mut node, 2, member("b"), Some(Value::nothing()));
    write(&mut node, 3, member("a"), None);
    expire(&mut node, 4, Some(5));
    node.free(30 * SECOND);
    // Another node has extended the key in time, and sends what it holds.
    let version = Node::new(2).stamp(5 * SECOND - 1);
    let extension = Value::expiry(Some(at(100 * SECOND)));
    node.receive(KeyedEntry::new(key(), Entry::live(version, extension)), 30 * SECOND);
    node.receive(added, 30 * SECOND);
    assert!(!node.living(at(31 * SECOND)).contains_key(&member("a")));
}

#[test]
fn persisted_key_survives_gc_watermark() {
    let mut node = Node::new(1);
    write(&mut node, 1, key(), Some(Value::new("v").expiring(at(5 * SECOND))));
    expire(&mut node, 2, None);
    node.certify(100 * SECOND);
    assert!(node.is_alive(at(101 * SECOND)));
}

#[test]
fn refilled_set_does_not_inherit_old_expiry() {
    let mut node = Node::new(1);
    write(&mut node, 1, member("a"), Some(Value::nothing()));
    expire(&mut node, 2, Some(50));
    write(&mut node, 3, member("a"), None);
    let expiry = node.record.incarnation().next(at(4 * SECOND)).unwrap();
    write(&mut node, 4, key(), Some(expiry));
    write(&mut node, 5, member("b"), Some(Value::nothing()));
    assert!(node.is_alive(at(60 * SECOND)));
}

#[test]
fn restart_does_not_give_refilled_set_its_old_expiry() {
    let mut node = Node::new(1);
    write(&mut node, 1, member("a"), Some(Value::nothing()));
    expire(&mut node, 2, Some(100));
    write(&mut node, 3, member("a"), None);
    node.certify(20 * SECOND);
    if let Some(expiry) = node.record.incarnation().next(at(30 * SECOND)) {
        write(&mut node, 30, key(), Some(expiry));
    }
    write(&mut node, 31, member("b"), Some(Value::nothing()));
    let before = node.prints();
    node.restart();
    assert_eq!(node.prints(), before);
    assert!(node.is_alive(at(200 * SECOND)));
}

#[test]
fn gc_watermark_does_not_revive_expired_increment() {
    let mut nodes = [Node::new(1), Node::new(2)];
    write(&mut nodes[0], 1, key(), Some(Value::new("0").expiring(at(5 * SECOND))));
    // The second node does not know that the key expires.
    increment(&mut nodes[1], 2, 0);
    increment(&mut nodes[1], 60, 1);
    assert!(sync(&mut nodes, &[0, 1], 61 * SECOND));
    counts(&nodes[0], 61, &[]);
    nodes[0].certify(50 * SECOND);
    counts(&nodes[0], 61, &[]);
}

#[test]
fn freed_member_is_refetched_if_its_expiry_was_replaced() {
    let mut nodes = [Node::new(1), Node::new(2)];
    write(&mut nodes[0], 1, key(), Some(Value::new("0").expiring(at(5 * SECOND))));
    let added = write(&mut nodes[0], 3, member("a"), Some(Value::nothing()));
    write(&mut nodes[1], 2, key(), None);
    nodes[1].receive(added, 3 * SECOND);
    nodes[0].free(30 * SECOND);
    assert!(sync(&mut nodes, &[0, 1], 30 * SECOND));
    assert!(nodes.iter().all(|node| node.is_alive(at(31 * SECOND))));
}

/// Two scenarios: the second node is partitioned, and in one of them it also extends the key. The first node
/// cannot tell them apart. It must free the member when there is no extension, or expiry would free no memory
/// while any node is down. So it frees the member in both. Then no node has it, and no merge rule can restore it.
#[test]
fn write_freed_on_one_side_is_lost_despite_extension_on_other() {
    let cut_off = |is_extended: bool| {
        let mut nodes = [Node::new(1), Node::new(2)];
        let old = write(&mut nodes[0], 1, member("old"), Some(Value::new("v")));
        for write in [old, expire(&mut nodes[0], 2, Some(5))] {
            nodes[1].receive(write, 2 * SECOND);
        }
        write(&mut nodes[0], 3, member("new"), Some(Value::new("v")));
        if is_extended {
            expire(&mut nodes[1], 4, Some(100));
        }
        nodes[0].free(30 * SECOND);
        nodes
    };
    let (expired, mut extended) = (cut_off(false), cut_off(true));
    assert_eq!(expired[0].state, extended[0].state);
    assert!(sync(&mut extended, &[0, 1], 30 * SECOND));
    for node in &extended {
        assert_eq!(node.living(at(30 * SECOND)).into_keys().collect::<Vec<_>>(), [member("old")]);
    }
}

#[test]
fn replay_does_not_revive_collected_value_after_late_extension() {
    let [mut node, mut away] = [Node::new(1), Node::new(2)];
    let session = write(&mut node, 1, key(), Some(Value::new("v").expiring(at(5 * SECOND))));
    away.receive(session, SECOND);
    expire(&mut away, 4, Some(100));
    node.certify(50 * SECOND);
    node.receive(expire(&mut away, 60, Some(200)), 60 * SECOND);
    assert!(!node.is_alive(at(70 * SECOND)));
    node.restart();
    assert!(!node.is_alive(at(70 * SECOND)));
}
