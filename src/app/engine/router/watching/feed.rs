//! `ChangeFeed`: collects the changes of this node for all watchers.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use lally_domain::{ChangeRing, ChangedKey, Key};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::notifier::Notifier;

type OnChange = Box<dyn Fn(&Key) + Send + Sync>;

/// The key changes since the first watch began. Before that, the feed costs writes nothing.
#[derive(Default)]
pub(crate) struct ChangeFeed {
    is_on: AtomicBool,
    ring: Mutex<ChangeRing>,
    changed: Notify,
    /// Whether any client is blocked on a key. If so, `on_change` is called for each change.
    is_awaited: AtomicBool,
    pub(crate) on_change: OnceLock<OnChange>,
    /// Unset if no adapter provides command batches.
    pub(crate) notifier: OnceLock<Notifier>,
}

impl ChangeFeed {
    /// Begins to collect changes. Returns the number of the next one.
    pub(crate) fn turn_on(&self) -> u64 {
        self.is_on.store(true, Ordering::SeqCst);
        self.ring.lock().end()
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Records a change of a key or a part of it. The change must be in the store. `affects_members` is only called
    /// if the feed is on (see [`ChangedKey`]).
    pub(crate) fn note(&self, key: &Key, affects_members: impl FnOnce() -> bool) {
        self.notifier.get().into_iter().for_each(|it| it.note_change(key));
        self.note_write(key, affects_members);
    }

    /// Records a change without calling the [`Notifier`], which gets all writes of a commit at once.
    pub(crate) fn note_write(&self, key: &Key, affects_members: impl FnOnce() -> bool) {
        self.wake(key);
        if self.is_on() {
            let affects_members = !key.is_part() && affects_members();
            self.ring.lock().push(ChangedKey { key: key.cell(), affects_members });
            self.changed.notify_waiters();
        }
    }

    /// Reports a change of a key only to the clients that are blocked on it.
    pub(crate) fn wake(&self, key: &Key) {
        if self.is_awaited.load(Ordering::SeqCst) {
            self.on_change.get().into_iter().for_each(|tell| tell(key));
        }
    }

    /// Resets all watchers, because any key may have changed.
    pub(crate) fn reset(&self) {
        self.ring.lock().reset();
        self.changed.notify_waiters();
    }

    pub(crate) fn set_awaited(&self, is_awaited: bool) {
        self.is_awaited.store(is_awaited, Ordering::SeqCst);
    }

    /// The keys that changed from this number on, and the number after them (see [`ChangeRing::since`]). Waits until
    /// there is one. Cancel safe.
    pub(crate) async fn since(&self, number: u64, limit: usize) -> Option<(Vec<ChangedKey>, u64)> {
        loop {
            let changed = self.changed.notified();
            let (keys, next) = self.ring.lock().since(number, limit)?;
            if next > number {
                return Some((keys, next));
            }
            changed.await;
        }
    }
}
