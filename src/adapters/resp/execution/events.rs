//! Keyspace events: notifications to subscribers about the keys that commands change.

pub(crate) use lally_domain::EventClass as Class;
use lally_domain::Key;

use super::context::Context;

impl Context<'_> {
    /// Publishes an event, if its class is turned on.
    pub(crate) fn notify(&mut self, class: Class, event: &'static str, key: &Key) {
        self.data.notify(class, event, key);
    }

    /// Publishes an event after members were removed. If the key is now empty, also publishes `del`.
    pub(crate) fn notify_removal(&mut self, class: Class, event: &'static str, key: &Key) {
        self.notify(class, event, key);
        if self.data.events().has(Class::Generic) && self.data.key_type(key).is_none() {
            self.notify(Class::Generic, "del", key);
        }
    }

    /// Publishes an event after a result was stored in a key. If the result is empty and the key `existed`, publishes
    /// `del` instead.
    pub(crate) fn notify_store(
        &mut self,
        class: Class,
        event: &'static str,
        key: &Key,
        existed: bool,
    ) {
        if self.data.events().is_on() && self.data.key_type(key).is_some() {
            self.notify(class, event, key);
        } else if existed {
            self.notify(Class::Generic, "del", key);
        }
    }
}
