//! Adds up the memory of the keys of the cluster, page by page. It walks the partitions as a listing does, but owners send only sums.

use std::sync::Arc;
use std::time::Duration;

use lally_domain::layout::PartitionSet;
use lally_domain::{
    Cursor, KeyHash, NodeId, UsagePage, UsageScan, database_prefix, without_database,
};
use lally_ports::{ClientError, Service};
use tokio::time::Instant;

use crate::router::shards::Shards;
use crate::storage::keyspace::Keyspace;

use super::listing::run_from;

/// The maximum number of records that one page examines. `MAX_TIME` limits its duration.
const MAX_EXAMINED: usize = 100_000;
const MAX_TIME: Duration = Duration::from_millis(100);

/// How many keys are listed at a time.
const STEP: usize = 2_048;

/// See [`DataApi::usage`](lally_ports::DataApi::usage).
pub(crate) async fn usage(shards: &Arc<Shards>, scan: UsageScan) -> Result<UsagePage, ClientError> {
    let (began, timeout) = (Instant::now(), shards.root.live.limits().request_timeout);
    let deadline = began + timeout;
    let mut page = UsagePage { next: Some(scan.from), ..UsagePage::default() };
    while let Some(from) = continuation(&page, began) {
        let first = KeyHash::from_u64(from.first_hash()).partition();
        let ask = |node, _| {
            let (partitions, behind) = run_from(shards, first);
            let request = (partitions, UsageScan { from, ..scan.clone() });
            let timeout = deadline.saturating_duration_since(Instant::now()).min(timeout / 2);
            async move {
                let part: UsagePage = if node == shards.root.rpc.me {
                    answer(Arc::clone(shards), node, request).await?
                } else {
                    shards.call(node, Service::Usage, &request, timeout).await.flatten()?
                };
                Some(UsagePage { next: part.next.or(behind), ..part })
            }
        };
        let mut parts = shards.gather(PartitionSet::from_iter([first]), deadline, ask).await?;
        page.append(parts.pop().ok_or(ClientError::NoOwner)?);
    }
    Ok(page)
}

/// Serves [`Service::Usage`].
pub(crate) async fn answer(
    shards: Arc<Shards>,
    asker: NodeId,
    (partitions, scan): (PartitionSet, UsageScan),
) -> Option<UsagePage> {
    let (replica, scanned) = (&shards.root.replica, partitions.clone());
    let (now, prefix) = (replica.hlc.now(), [&database_prefix(scan.db)[..], &scan.prefix].concat());
    let hooks = Arc::clone(&shards.root.hooks);
    let add_up = move |store: &Keyspace| {
        let began = Instant::now();
        let mut page = UsagePage { next: Some(scan.from), ..UsagePage::default() };
        while let Some(from) = continuation(&page, began) {
            let listed = store.list_in(&scanned, Some(scan.db), from, &prefix, STEP, now);
            let shown = listed.keys.iter().filter(|key| hooks.may_show(key));
            for record in shown.filter_map(|key| store.record(key)) {
                if let Some(key_type) = record.key_type(now) {
                    let name = without_database(record.key());
                    page.count(name, scan.prefix.len(), key_type, record.memory_bytes());
                }
            }
            (page.next, page.examined) = (listed.next, page.examined + listed.examined);
        }
        page.prefixes = page.largest_prefixes().collect();
        Some(page)
    };
    shards
        .read_served(asker, &partitions, shards.settings.scans.run(replica.store(), add_up))
        .await?
}

/// The cursor at which a page continues. `None` if the page is complete or has used up its budget.
fn continuation(page: &UsagePage, began: Instant) -> Option<Cursor> {
    page.next.filter(|_| page.examined < MAX_EXAMINED && began.elapsed() < MAX_TIME)
}
