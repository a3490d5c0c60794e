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
use lally_engine::Keyspace;
use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Memory is released once the data has shrunk by a quarter of its peak, and by at least this many bytes.
const MIN_FREED_BYTES: u64 = 4 << 20;

/// The number of collection rounds after the data has shrunk. The first round frees pages, and a later one
/// returns them. A single round may miss some threads.
const ROUNDS: u32 = 24;

/// Large blocks are allocated only every nth round. They also occupy free segments, which are only returned after
/// they have been idle for a while.
const BLOCKS_EVERY: u32 = 3;

/// The number of allocations that makes mimalloc collect, and an allocation size that counts towards it.
const ALLOCATIONS: (usize, usize) = (10_100, 2_048);

/// The size of the blocks that touch every segment with free pages, and the maximum number of blocks per round.
const BLOCKS: (usize, u64) = (1 << 20, 4_096);

/// The number of large blocks that the current round allocates.
static FREED_BLOCKS: AtomicU64 = AtomicU64::new(0);

/// The number of the current collection round.
static ROUND: AtomicU32 = AtomicU32::new(0);

/// Makes the allocator return free memory whenever the data has shrunk. Runs until it is dropped.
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
