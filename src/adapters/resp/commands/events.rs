//! Keyspace events: what commands tell subscribers about the keys that they change.

pub(crate) use crate::domain::EventClass as Class;
use crate::domain::Key;

use super::context::Context;

impl Context<'_> {
    /// Publishes an event, if its class is turned on.
    pub(crate) fn notify(&mut self, class: Class, event: &'static str, key: &Key) {
        self.data.notify(class, event, key);
    }

    /// The same after members were removed. If none is left, `del` follows.
    pub(crate) fn notify_removal(&mut self, class: Class, event: &'static str, key: &Key) {
        self.notify(class, event, key);
        if self.data.events().has(Class::Generic) && self.data.key_type(key).is_none() {
            self.notify(Class::Generic, "del", key);
        }
    }

    /// The same after a key was replaced by a result. If that is empty, a key that `existed` gets `del` instead.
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
