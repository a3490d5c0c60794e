//! Makes the allocator give memory back to the system when the data has shrunk.
//!
//! mimalloc only looks for free pages while the thread that owns them allocates: once in 10,000 allocations that are not small.
//! And it only returns the free pages of a segment when that is used again. So an idle node would keep its memory after a flush.
//! Its function for this needs `unsafe`. Allocations that are never written to have the same effect, and do no harm with another
//! allocator.

use std::cell::Cell;
use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

use crate::app::Keyspace;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The data has shrunk if it has lost a quarter of its peak, and at least so many bytes.
const MIN_FREED_BYTES: u64 = 4 << 20;

/// The first round frees pages, and a later one returns them. No round is sure to reach every thread.
const ROUNDS: u32 = 24;

/// Blocks are taken in one of so many rounds. They take free segments too, and those are only returned after they have rested.
const BLOCKS_EVERY: u32 = 3;

/// How many allocations make mimalloc collect, and a size that counts.
const ALLOCATIONS: (usize, usize) = (10_100, 2_048);

/// The size of the blocks that reach every segment with free pages, and the most that one round takes.
const BLOCKS: (usize, u64) = (1 << 20, 4_096);

/// How many of these blocks the present round takes.
static FREED_BLOCKS: AtomicU64 = AtomicU64::new(0);

/// Rises with each round.
static ROUND: AtomicU32 = AtomicU32::new(0);

/// Runs until it is dropped.
pub(super) async fn release_freed_memory(store: Arc<Keyspace>) {
    let (mut peak, mut freed, mut rounds_left, tasks) = (0, 0, 0, TaskTracker::new());
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let used = store.stats().memory_bytes;
        peak = peak.max(used);
        if peak - used > MIN_FREED_BYTES.max(peak / 4) {
            // A large flush is noticed in several steps.
            freed = peak - used + if rounds_left > 0 { freed } else { 0 };
            (peak, rounds_left) = (used, ROUNDS);
        }
        if rounds_left > 0 {
            let blocks = if rounds_left % BLOCKS_EVERY == 0 { freed / BLOCKS.0 as u64 } else { 0 };
            FREED_BLOCKS.store(blocks.min(BLOCKS.1), Ordering::Relaxed);
            rounds_left -= 1;
            ROUND.fetch_add(1, Ordering::Relaxed);
            let threads = Handle::current().metrics().num_workers();
            join_all((0..threads).map(|_| tasks.spawn(async { collect() }))).await;
        }
    }
}

/// Makes the allocator collect on this thread, once in each round.
pub(super) fn collect() {
    thread_local!(static DONE: Cell<u32> = const { Cell::new(0) });
    let round = ROUND.load(Ordering::Relaxed);
    if DONE.replace(round) == round {
        return;
    }
    let block = |_| {
        let mut block = Vec::<u8>::new();
        block.try_reserve_exact(BLOCKS.0).ok().map(|()| block)
    };
    black_box((0..FREED_BLOCKS.load(Ordering::Relaxed)).map_while(block).collect::<Vec<_>>());
    for _ in 0..ALLOCATIONS.0 {
        black_box(Vec::<u8>::with_capacity(ALLOCATIONS.1));
    }
    // So that another thread takes the next task.
    std::thread::sleep(Duration::from_micros(500));
}
