//! `StoreScans`: where scans of all keys in the store run.
//!
//! A scan of millions of keys takes too long for the threads that serve clients, so it runs on
//! another thread. A simulation has only one thread and must know what happens next. There, a scan is
//! a step like any other.

use std::sync::Arc;

use lally_domain::{BucketSet, KeyList};

use crate::storage::keyspace::Keyspace;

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
    /// See [`Keyspace::keys_in`]. Cancel safe.
    pub(crate) async fn keys_in(self, store: &Arc<Keyspace>, buckets: BucketSet) -> KeyList {
        self.run(store, move |store| store.keys_in(&buckets)).await
    }

    /// Runs a scan. Cancel safe: one that has begun continues.
    pub(crate) async fn run<T: Default + Send + 'static>(
        self,
        store: &Arc<Keyspace>,
        scan: impl FnOnce(&Keyspace) -> T + Send + 'static,
    ) -> T {
        match self {
            Self::Aside => {
                let store = Arc::clone(store);
                tokio::task::spawn_blocking(move || scan(&store)).await.unwrap_or_default()
            }
            Self::InPlace => {
                tokio::task::yield_now().await;
                scan(store)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_adapters::dash_store::DashStore;

    #[tokio::test]
    async fn scan_runs_on_another_thread_unless_in_place() {
        let store = Arc::new(Keyspace::new(Arc::new(DashStore::new())));
        let thread = |_: &Keyspace| Some(std::thread::current().id());
        assert_ne!(StoreScans::Aside.run(&store, thread).await, thread(&store));
        assert_eq!(StoreScans::InPlace.run(&store, thread).await, thread(&store));
    }
}
