//! The complete node, with all its settings and ports, on a store of your own: a sorted map behind one lock.
//!
//! ```sh
//! cargo run --example custom_store -- --http-port 3001
//! ```
//!
//! `Adapters` also takes a log, a network between the nodes, and hooks.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use lally::Adapters;
use lally::domain::{KeyHash, Record};
use lally::ports::{ChangeRecord, Store, VisitRecord};

type Records = BTreeMap<(KeyHash, Vec<u8>), Record>;

/// A minimal store that satisfies the `Store` contract.
#[derive(Default)]
pub struct SortedStore(Mutex<Records>);

impl SortedStore {
    fn records(&self) -> MutexGuard<'_, Records> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store for SortedStore {
    fn read(&self, hash: KeyHash, key: &[u8]) -> Option<Record> {
        self.records().get(&(hash, key.to_vec())).cloned()
    }

    fn update(&self, hash: KeyHash, key: &[u8], change: &mut ChangeRecord<'_>) {
        let (mut records, place) = (self.records(), (hash, key.to_vec()));
        let mut record = records.remove(&place).unwrap_or_else(|| Record::new(key));
        change(&mut record);
        if !record.is_empty() {
            records.insert(place, record);
        }
    }

    fn scan(&self, range: RangeInclusive<KeyHash>, visit: &mut VisitRecord<'_>) {
        let records = self.records();
        let mut rest = records.range((*range.start(), Vec::new())..);
        rest.all(|((hash, _), record)| range.contains(hash) && visit(*hash, record));
    }
}

fn main() -> ExitCode {
    // In a test, `lally::ports::store_contract::check(SortedStore::default)` checks the rules of the port.
    lally::main(Adapters::default().store(Arc::new(SortedStore::default())))
}
