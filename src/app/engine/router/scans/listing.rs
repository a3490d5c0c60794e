//! Lists and counts the keys of the cluster.
//!
//! Cursors are in the order of the partitions. So a page asks the owners of one run of partitions after the other, and a cursor stays
//! valid when partitions move. A count asks all sources in parallel, and they send only numbers.

use std::sync::Arc;
use std::time::Duration;

use lally_domain::layout::PartitionSet;
use lally_domain::{Cursor, KeyHash, KeyPage, NodeId, PAGE_BUDGET, Partition};
use lally_ports::{ClientError, Listing, Service};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::router::shards::Shards;

/// How many keys are counted at a time.
const COUNTED_KEYS: usize = 100_000;

/// How long a count may take.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum size of the keys in a page that is sent to another node, in bytes.
const MAX_SENT_BYTES: usize = 4 << 20;

#[derive(Serialize, Deserialize)]
pub(crate) struct ListRequest {
    partitions: PartitionSet,
    listing: Listing,
    /// Whether the response includes the keys. If not, it only has their count.
    wants_keys: bool,
}

/// A page, and the number of its keys.
type ListResponse = Option<(KeyPage, usize)>;

/// See [`DataApi::list`](lally_ports::DataApi::list).
pub(crate) async fn list(shards: &Arc<Shards>, listing: Listing) -> Result<KeyPage, ClientError> {
    let (began, timeout) = (Instant::now(), shards.root.live.limits().request_timeout);
    let deadline = began + timeout;
    let mut page = KeyPage { next: Some(listing.from), ..KeyPage::default() };
    while let Some(from) = page.next {
        // After a full page, one more key shows whether the listing goes on.
        let limit = listing.limit.saturating_sub(page.keys.len()).max(1);
        let first = KeyHash::from_u64(from.first_hash()).partition();
        let ask_one = |node, _| {
            let (partitions, behind) = run_from(shards, first);
            let listing = Listing { prefix: listing.prefix.clone(), from, limit };
            let request = ListRequest { partitions, listing, wants_keys: true };
            let timeout = deadline.saturating_duration_since(Instant::now()).min(timeout / 2);
            async move { Some((ask(shards, node, request, timeout).await?.0, behind)) }
        };
        let mut parts = shards.gather(PartitionSet::from_iter([first]), deadline, ask_one).await?;
        let (part, behind) = parts.pop().ok_or(ClientError::NoOwner)?;
        page.keys.extend(part.keys);
        (page.next, page.examined) = (part.next.or(behind), page.examined + part.examined);
        let is_spent = page.examined > PAGE_BUDGET || began.elapsed() > timeout / 4;
        if part.next.is_some() || page.keys.len() > listing.limit || is_spent {
            break;
        }
    }
    page.truncate(listing.limit);
    Ok(page)
}

/// The run of consecutive partitions of one shard that starts at `first`, and the cursor just after that run.
pub(crate) fn run_from(shards: &Shards, first: Partition) -> (PartitionSet, Option<Cursor>) {
    let layout = shards.layout();
    let shard = layout.shards().values().find(|it| it.partitions.contains(first));
    let own = shard.map(|it| it.partitions.clone()).unwrap_or_default();
    let behind = PartitionSet::all().difference(&own).iter().find(|it| *it > first);
    let Some(behind) = behind else { return (own, None) };
    let run = own.iter().filter(|it| (first..behind).contains(it)).collect();
    (run, Some(Cursor::of(*KeyHash::all_of(behind).start())))
}

/// See [`DataApi::count`](lally_ports::DataApi::count).
pub(crate) async fn count(shards: &Arc<Shards>, prefix: &[u8]) -> Result<u64, ClientError> {
    let time_limit = shards.root.live.limits().request_timeout;
    let count_at = |node, partitions: PartitionSet| async move {
        let (mut count, mut next) = (0, Some(Cursor::default()));
        while let Some(from) = next {
            let listing = Listing { prefix: prefix.to_vec(), from, limit: COUNTED_KEYS };
            let request =
                ListRequest { partitions: partitions.clone(), listing, wants_keys: false };
            let (page, keys) = ask(shards, node, request, time_limit).await?;
            (count, next) = (count + keys as u64, page.next);
        }
        Some(count)
    };
    let counts = shards.gather(PartitionSet::all(), Instant::now() + COUNT_TIMEOUT / 2, count_at);
    let too_many = ClientError::Overloaded("there are too many keys to count within 10 s");
    Ok(timeout(COUNT_TIMEOUT, counts).await.map_err(|_| too_many)??.into_iter().sum())
}

async fn ask(
    shards: &Arc<Shards>,
    node: NodeId,
    request: ListRequest,
    timeout: Duration,
) -> ListResponse {
    if node == shards.root.rpc.me {
        return answer(Arc::clone(shards), node, request).await;
    }
    shards.call(node, Service::Keys, &request, timeout).await?
}

/// Serves [`Service::Keys`].
pub(crate) async fn answer(
    shards: Arc<Shards>,
    asker: NodeId,
    request: ListRequest,
) -> ListResponse {
    let ListRequest { partitions, listing: Listing { prefix, from, limit }, wants_keys } = request;
    let read = shards.root.replica.list(&partitions, from, &prefix, limit);
    let mut page = shards.read_served(asker, &partitions, read).await?;
    if wants_keys && asker != shards.root.rpc.me {
        let mut bytes = 0;
        let fitting = page.keys.iter().take_while(|key| {
            bytes += key.stored().len();
            bytes <= MAX_SENT_BYTES
        });
        page.truncate(fitting.count());
    }
    let count = page.keys.len();
    page.keys.retain(|_| wants_keys);
    Some((page, count))
}
