//! The `Clock` port: the system clock, and the time since the machine started.

use std::time::Duration;

use lally_domain::Timestamp;

/// The clocks of the machine.
///
/// Contract (suite: `tests/it/contracts/clock.rs`): an adapter MUST NOT block. `now` MAY jump and go back,
/// because anybody can set the system clock. Use cases get the node clock (`engine/storage/clock/node_clock.rs`)
/// instead, which does not. `uptime` MUST NOT go back, and MUST continue while the machine is suspended.
/// Deadlines use the runtime's timer, not this port.
#[cfg_attr(feature = "testing", mockall::automock)]
pub trait Clock: Send + Sync + 'static {
    /// The time now.
    fn now(&self) -> Timestamp;

    /// The time since the machine started, or since another moment that stays the same.
    fn uptime(&self) -> Duration;
}
