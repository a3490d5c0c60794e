//! `MONITOR`: a subscription to the commands of all clients.
//!
//! A node publishes the commands of its clients as they arrive. The home node adds those that scripts call.

use crate::adapters::resp::commands::command::{Command, Run};
use crate::adapters::resp::commands::monitor_lines::{describe, stamped};
use crate::adapters::resp::commands::permissions::check_access;

use super::session::Session;

impl Session {
    /// Shows a command to the monitors, unless it is not allowed or is about settings.
    pub(super) async fn show_to_monitors(&self, command: &Command, arguments: &[&[u8]]) {
        if self.client.is_none()
            || matches!(command.run, Run::Refused(_))
            || matches!(command.name, "config" | "monitor")
            || check_access(&self.access(), command, arguments).is_err()
        {
            return;
        }
        let text = describe(self.db, &self.info.addr, arguments);
        self.run_here(move |data| {
            data.publish(stamped(data.now(), &text));
            Vec::new()
        })
        .await;
    }
}
