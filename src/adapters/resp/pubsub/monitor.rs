//! `MONITOR`: a subscription to the commands of all clients.
//!
//! A node publishes the commands of its clients as they arrive. The primary adds those that scripts call.

use lally_domain::Access;

use crate::execution::monitor_lines::{describe, stamped};
use crate::server::services::Services;
use crate::table::command::Command;
use crate::table::flags::Flags;
use crate::table::permissions::check_access;

/// Publishes a command of the client at `addr` to `MONITOR` clients, unless it is hidden or not allowed.
pub(crate) async fn show_to_monitors(
    services: &Services,
    addr: &str,
    db: u32,
    access: &Access,
    command: &Command,
    arguments: &[&[u8]],
) {
    if command.refusal().is_some()
        || command.has(Flags::SKIP_MONITOR)
        || check_access(access, command, arguments).is_err()
    {
        return;
    }
    let text = describe(db, addr, arguments);
    let published = services.run_here(move |data| {
        data.publish(stamped(data.now(), &text));
        Vec::new()
    });
    published.await;
}
