//! Complete nodes in one process, with in-memory adapters and paused time. The scenarios cover how nodes find
//! each other and converge.

mod clocks;
mod collections;
mod convergence;
mod expiry;
mod fencing;
mod forgetting;
mod forgotten;
mod full_disks;
mod joining;
mod joining_under_load;
mod listing;
mod losses;
mod many_nodes;
mod nodes;
mod reachability;
mod redis_types;
mod shared_name;
mod traffic;
