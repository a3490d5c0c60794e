//! How nodes work together on a write: who holds a key, who is the home node, and which commits a node has.

mod commit_stream;
mod home_role;
mod late_calls;
mod placement;
mod role_messages;
mod waiting_lines;

pub use commit_stream::{Position, Received};
pub use home_role::{Health, HomeRole, RoleAction, Situation};
pub use late_calls::time_left;
pub use placement::Placement;
pub use role_messages::{Answered, Beat, Home, Reason, RoleMessage};
pub use waiting_lines::{Ticket, WaitingLines};
