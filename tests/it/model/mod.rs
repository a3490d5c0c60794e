//! A random model of one key on three nodes. Messages arrive late, twice, in any order or never. Clocks are skewed. Nodes
//! free what has expired at different times, restart, lose the end of their logs, are cut off, and forget removals. The
//! merges, the fence and the choice of shares are those of the product.
//!
//! `LALLY_TEST_MODEL=40000 cargo test --release --test it -- model` runs more seeds of each mix.

mod moves;
mod node;
mod primary_role;
mod range_tombstones;
mod rules;
mod streams;
mod world;

use world::{Op, World};

const BASE: [Op; 8] = [
    Op::Free,
    Op::Free,
    Op::Compare,
    Op::Restart,
    Op::Compact,
    Op::GcWatermark,
    Op::Quiet,
    Op::Cut,
];

fn seeds() -> u64 {
    let seeds = std::env::var("LALLY_TEST_MODEL").ok();
    seeds.map_or(100, |seeds| seeds.parse().expect("LALLY_TEST_MODEL: a number of seeds"))
}

/// Runs many seeds. On failure, lists the failing seeds and prints the trace of the shortest run.
#[track_caller]
fn holds(ops: &[Op], is_like_redis: bool) {
    let run = |seed, tells| World::new(seed, ops, is_like_redis).run(tells);
    let failed: Vec<_> =
        (0..seeds()).filter_map(|seed| Some((seed, run(seed, false).err()?))).collect();
    if let Some((seed, _)) =
        failed.iter().min_by_key(|(seed, _)| World::new(*seed, ops, is_like_redis).draw_steps())
    {
        panic!("seed {seed}: {:?}; all that fail: {failed:?}", run(*seed, true));
    }
}

/// These operations, and those of [`BASE`].
fn with_base(ops: &[Op]) -> Vec<Op> {
    ops.iter().chain(&BASE).copied().collect()
}

macro_rules! ops {
    ($($op:ident),*) => { &[$(Op::$op),*] };
}

#[test]
fn strings_with_expiry_keep_invariants() {
    holds(&with_base(ops!(Put, PutExpiring, PutExpiring, Remove, Expire, Persist)), false);
}

#[test]
fn collections_with_expiry_keep_invariants() {
    let ops: &[Op] =
        ops!(AddMember, AddMember, AddMember, RemoveMember, Expire, Expire, Persist, Remove);
    holds(&with_base(ops), false);
}

#[test]
fn collections_extended_during_network_partition_keep_invariants() {
    let ops: &[Op] = ops!(
        AddMember,
        AddMember,
        RemoveMember,
        Expire,
        Expire,
        Expire,
        Expire,
        Cut,
        GcWatermark,
        Free,
        Free
    );
    holds(ops, false);
}

#[test]
fn expiring_counters_keep_invariants() {
    holds(&with_base(ops!(Increment, Increment, Increment, Expire, Expire)), false);
}

#[test]
fn invariants_hold_when_node_misses_tombstone_gc() {
    let ops: &[Op] = ops!(
        Put,
        PutExpiring,
        Remove,
        AddMember,
        AddMember,
        RemoveMember,
        Increment,
        Increment,
        Expire,
        Persist,
        Cut,
        GcWatermark,
        Away
    );
    holds(&with_base(ops), false);
}

#[test]
fn counters_keep_invariants_under_crashes() {
    let ops: &[Op] = ops!(Increment, Increment, Increment, Crash, Compare, GcWatermark, Free);
    holds(ops, false);
}

#[test]
fn counters_keep_invariants_under_crashes_and_deletes() {
    let ops: &[Op] = ops!(Increment, Increment, Increment, Remove, Restart, Crash, GcWatermark);
    holds(ops, false);
}

#[test]
fn mixed_operations_keep_invariants() {
    let ops: &[Op] = ops!(
        Put,
        PutExpiring,
        Remove,
        AddMember,
        AddMember,
        RemoveMember,
        Increment,
        Increment,
        Increment,
        Expire,
        Expire,
        Persist,
        Crash
    );
    holds(&with_base(ops), false);
}

#[test]
fn sequential_operations_match_redis() {
    let ops: &[Op] = ops!(
        Put,
        PutExpiring,
        Remove,
        AddMember,
        AddMember,
        RemoveMember,
        Increment,
        Increment,
        Increment,
        Expire,
        Expire,
        Persist,
        Free,
        Compare,
        Restart,
        Compact,
        GcWatermark,
        Quiet
    );
    holds(ops, true);
}
