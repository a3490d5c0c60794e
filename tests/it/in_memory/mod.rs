//! Whole nodes in one process, over the in-memory twins and paused time: how members find each
//! other and become equal, scenario by scenario.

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
