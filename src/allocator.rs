//! jemalloc, which all memory comes from, and what it tells of itself.

use std::collections::btree_map::{BTreeMap, Entry};
use std::ptr::null_mut;
use std::sync::{Mutex, PoisonError};

use ringfort::node::allocator::{introduce_allocator, Allocator, AllocatorMemory};
use tikv_jemalloc_ctl::{background_thread, epoch, raw, stats, stats_print};
use tikv_jemalloc_sys::mallctl;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Data in huge pages: look-ups are random, and nothing here ever forks, which is what makes huge pages dear to others.
/// Without effect where the system has them switched off. One arena, beside those of the workers: each begins with a huge page of its own, and the threads
/// that have this one allocate little.
#[export_name = "_rjem_malloc_conf"]
pub static ALLOCATOR_SETTINGS: &[u8; 21] = b"thp:always,narenas:1\0";

/// Tells the node of it, and lets it give unused memory back to the system while the node is idle.
pub fn introduce() {
    introduce_allocator(&Jemalloc);
    if let Err(error) = background_thread::write(true) {
        tracing::debug!("the allocator has no thread of its own: {error}");
    }
}

struct Jemalloc;

/// By worker.
static ARENAS: Mutex<BTreeMap<u16, u32>> = Mutex::new(BTreeMap::new());

impl Allocator for Jemalloc {
    fn memory(&self) -> AllocatorMemory {
        // The figures are a copy that stands still until the epoch advances.
        if epoch::advance().is_err() {
            return AllocatorMemory::default();
        }
        // jemalloc counts the free blocks in the caches of threads as allocated. 4096 stands for all arenas.
        // SAFETY: it answers with a `size_t`.
        let cached: usize = unsafe { raw::read(b"stats.arenas.4096.tcache_bytes\0") }.unwrap_or(0);
        let allocated = stats::allocated::read().unwrap_or(0);
        AllocatorMemory {
            allocated: allocated.saturating_sub(cached) as u64,
            active: stats::active::read().unwrap_or(0) as u64,
            resident: stats::resident::read().unwrap_or(0) as u64,
        }
    }

    fn purge(&self) {
        // 4096 stands for all arenas (jemalloc's MALLCTL_ARENAS_ALL).
        let name = c"arena.4096.purge".as_ptr();
        // Neither an old nor a new value, not even an empty one: jemalloc would refuse the call.
        // SAFETY: the name ends with a zero byte, and null stands for no value.
        let code = unsafe { mallctl(name, null_mut(), null_mut(), null_mut(), 0) };
        if code != 0 {
            let error = std::io::Error::from_raw_os_error(code);
            tracing::warn!("the allocator gives no memory back: {error}");
        }
    }

    fn begin_worker(&self, worker: u16) {
        if let Err(error) = use_arena_of(worker) {
            tracing::debug!("the allocator has no place for worker {worker}: {error}");
        }
    }

    fn report(&self) -> String {
        let mut text = Vec::new();
        match stats_print::stats_print(&mut text, stats_print::Options::default()) {
            Ok(()) => String::from_utf8_lossy(&text).into_owned(),
            Err(error) => format!("the allocator gave no report: {error}"),
        }
    }
}

/// Has this thread use the arena of a worker, which begins with its first thread.
fn use_arena_of(worker: u16) -> tikv_jemalloc_ctl::Result<()> {
    let mut arenas = ARENAS.lock().unwrap_or_else(PoisonError::into_inner);
    let arena = match arenas.entry(worker) {
        Entry::Occupied(known) => *known.get(),
        Entry::Vacant(place) => *place.insert(new_arena()?),
    };
    // SAFETY: jemalloc takes a number of this type.
    unsafe { raw::write(b"thread.arena\0", arena) }
}

/// Ten years, for never. With -1, which means that, the allocator's own thread has no time to wake up at, and so every large block that is freed wakes it
/// to look for one: a twentieth of the time of a node that replicates.
const DECAY_MS: isize = match isize::BITS {
    64 => (10 * 365 * 24 * 3_600_000_i64) as isize,
    _ => isize::MAX,
};

/// One that gives nothing back by itself: `ringfort::node::allocator` says when.
fn new_arena() -> tikv_jemalloc_ctl::Result<u32> {
    // SAFETY: it answers with a number of this type.
    let arena: u32 = unsafe { raw::read(b"arenas.create\0") }?;
    let name = format!("arena.{arena}.dirty_decay_ms\0");
    // SAFETY: it takes an `ssize_t`.
    unsafe { raw::write(name.as_bytes(), DECAY_MS) }?;
    Ok(arena)
}
