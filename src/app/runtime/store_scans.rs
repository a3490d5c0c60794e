//! `StoreScans`: where scans of all keys in the store run.
//!
//! A scan of millions of keys takes too long for the threads that serve clients, so it runs on
//! another thread. A simulation has only one thread and must know what happens next. There, a scan is
//! a step like any other.

use std::sync::Arc;

use crate::domain::{BucketSet, Cursor, Key, KeyPage, Timestamp};
use crate::ports::Store;

/// Where scans of all keys run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum StoreScans {
    /// On a thread of the runtime's pool for blocking work.
    #[default]
    Aside,
    /// On the calling thread, after everything else that is ready. This is for simulations, where everything
    /// happens on one thread in a repeatable order.
    InPlace,
}

impl StoreScans {
    /// The keys in these buckets, ordered by bucket. Cancel safe.
    pub(crate) async fn keys_in(self, store: &Arc<dyn Store>, buckets: BucketSet) -> Vec<Key> {
        self.walk(store, move |store| store.keys_in(&buckets)).await
    }

    /// Computes the digests of these buckets again. Returns how many were wrong. Cancel safe: a recount that
    /// has begun continues.
    pub(crate) async fn recount(self, store: &Arc<dyn Store>, buckets: BucketSet) -> u64 {
        self.walk(store, move |store| store.recount(&buckets)).await
    }

    async fn walk<T: Default + Send + 'static>(
        self,
        store: &Arc<dyn Store>,
        walk: impl FnOnce(&dyn Store) -> T + Send + 'static,
    ) -> T {
        match self {
            Self::Aside => {
                let store = Arc::clone(store);
                tokio::task::spawn_blocking(move || walk(store.as_ref())).await.unwrap_or_default()
            }
            Self::InPlace => {
                tokio::task::yield_now().await;
                walk(store.as_ref())
            }
        }
    }

    /// A page of live keys with this prefix: see [`KeyPage::fill`]. Cancel safe.
    pub(crate) async fn list(
        self,
        store: &Arc<dyn Store>,
        from: Cursor,
        prefix: Vec<u8>,
        (limit, now): (usize, Timestamp),
    ) -> KeyPage {
        self.walk(store, move |store| list(store, from, &prefix, (limit, now))).await
    }

    /// Drops what no member needs any more at this horizon. Returns the number of entries. Cancel safe: either all are
    /// dropped, or none.
    pub(crate) async fn forget(self, store: &Arc<dyn Store>, horizon: Timestamp) -> u64 {
        self.walk(store, move |store| store.forget(horizon)).await
    }
}

/// See [`StoreScans::list`].
pub(crate) fn list(
    store: &dyn Store,
    from: Cursor,
    prefix: &[u8],
    (limit, now): (usize, Timestamp),
) -> KeyPage {
    KeyPage::fill(from, limit, |from, limit| store.list(from, prefix, limit, now))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::MockStore;

    /// The threads on which the scans ran.
    async fn walked_on(scans: StoreScans) -> [std::thread::ThreadId; 2] {
        let (sender, on) = std::sync::mpsc::sync_channel(2);
        let mut store = MockStore::new();
        let looked = sender.clone();
        store.expect_keys_in().returning(move |_| {
            looked.send(std::thread::current().id()).unwrap();
            vec![Key::new("k").unwrap()]
        });
        store.expect_forget().returning(move |_| {
            sender.send(std::thread::current().id()).unwrap();
            3
        });
        let store: Arc<dyn Store> = Arc::new(store);
        assert_eq!(scans.keys_in(&store, BucketSet::all()).await, [Key::new("k").unwrap()]);
        assert_eq!(scans.forget(&store, Timestamp::from_nanos(9)).await, 3);
        [on.recv().unwrap(), on.recv().unwrap()]
    }

    #[tokio::test]
    async fn a_walk_leaves_the_threads_that_serve_alone_unless_it_is_to_happen_in_place() {
        let here = std::thread::current().id();
        assert!(walked_on(StoreScans::Aside).await.iter().all(|thread| *thread != here));
        assert_eq!(walked_on(StoreScans::InPlace).await, [here; 2]);
    }
}
