//! In-memory versions of the production adapters. They pass the same contract tests.
//!
//! They are for tests of whole nodes in one process, and for programs that embed a node without files or ports. They
//! are also the shortest example of each port. They encode nothing, so encoding is tested with the production
//! adapters.

mod clock;
mod detector;
mod log;
mod metadata;
mod quarantine;
mod transport;

pub use clock::ManualClock;
pub use detector::TrustingDetector;
pub use log::MemoryLog;
pub use metadata::MemoryMetadata;
pub use quarantine::MemoryQuarantine;
pub use transport::MemoryNetwork;
