//! The `Consensus` port with Raft, by the `openraft` crate. Each entry of the log is a whole layout.

mod consensus;
mod network;
mod storage;
#[cfg(test)]
mod tests;
mod voter;

pub use consensus::RaftConsensus;
