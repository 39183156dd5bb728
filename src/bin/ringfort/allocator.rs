//! jemalloc as the global allocator: its configuration, statistics and per-worker arenas.

use std::alloc::{GlobalAlloc, Layout};
use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Range;
use std::ptr::null_mut;
use std::sync::{LazyLock, Mutex, PoisonError};

use ringfort::node::os::allocator::{introduce_allocator, Allocator, AllocatorMemory};
use ringfort_store::SlabUsage;
use tikv_jemalloc_ctl::{background_thread, epoch, raw, stats, stats_print};
use tikv_jemalloc_sys::{mallctl, mallctlbymib};

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// If this much of a block is freed, its pages go back to the system. The next block rarely fits into them, so a few large
/// replies in a row would otherwise add up.
const RELEASED_BYTES_MIN: usize = 16 << 20;
const PAGE_BYTES_MAX: usize = 64 << 10;

/// Transparent huge pages, if the system allows them: lookups are random, and the process never
/// forks, so there is no copy-on-write cost. One arena besides the workers', because each arena
/// takes a huge page and the other threads allocate little. Without `cache_oblivious:false`, every
/// block of 16 KiB or more takes an extra page that `maxmemory` does not count.
#[export_name = "_rjem_malloc_conf"]
pub static ALLOCATOR_SETTINGS: &[u8; 43] = b"thp:always,narenas:1,cache_oblivious:false\0";

/// Registers the allocator with the node, and lets it release unused memory in the background.
pub fn introduce() {
    introduce_allocator(&Jemalloc);
    if let Err(error) = background_thread::write(true) {
        tracing::debug!(%error, "cannot start the allocator's background thread");
    }
}

struct Jemalloc;

// SAFETY: jemalloc does the allocating, with the caller's arguments.
unsafe impl GlobalAlloc for Jemalloc {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        tikv_jemallocator::Jemalloc.alloc(layout)
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        tikv_jemallocator::Jemalloc.alloc_zeroed(layout)
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        release_pages(block, bytes.next_multiple_of(PAGE_BYTES_MAX)..layout.size());
        tikv_jemallocator::Jemalloc.realloc(block, layout, bytes)
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        release_pages(block, 0..layout.size());
        tikv_jemallocator::Jemalloc.dealloc(block, layout);
    }
}

/// # Safety
/// `end` must be the end of a live block, and nothing may read it again.
#[inline(always)]
unsafe fn release_pages(block: *mut u8, end: Range<usize>) {
    if end.len() >= RELEASED_BYTES_MIN {
        // SAFETY: a block of this size consists of whole pages. A failure only keeps them resident.
        unsafe { libc::madvise(block.add(end.start).cast(), end.len(), libc::MADV_DONTNEED) };
    }
}

/// The arena of each worker.
static ARENAS: Mutex<BTreeMap<u16, u32>> = Mutex::new(BTreeMap::new());

impl Allocator for Jemalloc {
    fn memory(&self) -> AllocatorMemory {
        // The statistics are cached until the epoch advances.
        if epoch::advance().is_err() {
            return AllocatorMemory::default();
        }
        // jemalloc counts free blocks in thread caches as allocated. 4096 means all arenas.
        // SAFETY: the value is a `size_t`.
        let cached: usize = unsafe { raw::read(b"stats.arenas.4096.tcache_bytes\0") }.unwrap_or(0);
        let allocated = stats::allocated::read().unwrap_or(0);
        AllocatorMemory {
            allocated: allocated.saturating_sub(cached) as u64,
            active: stats::active::read().unwrap_or(0) as u64,
            resident: stats::resident::read().unwrap_or(0) as u64,
            dirty: dirty_bytes().unwrap_or(0) as u64,
        }
    }

    fn purge(&self) {
        let name = c"arena.4096.purge".as_ptr();
        // jemalloc rejects the call if it gets an old or a new value, even an empty one.
        // SAFETY: the name is NUL-terminated, and null means no value.
        let code = unsafe { mallctl(name, null_mut(), null_mut(), null_mut(), 0) };
        if code != 0 {
            let error = std::io::Error::from_raw_os_error(code);
            tracing::warn!(%error, "cannot release unused memory");
        }
    }

    fn begin_worker(&self, worker: u16) {
        if let Err(error) = use_arena_of(worker) {
            tracing::debug!(worker, %error, "cannot create an allocator arena");
        }
    }

    fn slab_usage(&self) -> Option<&dyn SlabUsage> {
        SLAB_QUERY.as_ref().map(|query| query as _)
    }

    fn set_thread_cache(&self, is_on: bool) {
        // SAFETY: it takes a `bool`.
        if let Err(error) = unsafe { raw::write(b"thread.tcache.enabled\0", is_on) } {
            tracing::debug!(%error, "cannot switch the allocator's thread cache");
        }
    }

    fn report(&self) -> String {
        let mut text = Vec::new();
        match stats_print::stats_print(&mut text, stats_print::Options::default()) {
            Ok(()) => String::from_utf8_lossy(&text).into_owned(),
            Err(error) => format!("cannot read allocator statistics: {error}"),
        }
    }
}

fn dirty_bytes() -> tikv_jemalloc_ctl::Result<usize> {
    // SAFETY: both are a `size_t`.
    let (pages, page_bytes): (usize, usize) = unsafe {
        (
            raw::read(b"stats.arenas.4096.pdirty\0")?,
            raw::read(b"arenas.page\0")?,
        )
    };
    Ok(pages * page_bytes)
}

/// `experimental.utilization.query`, resolved once because it runs for every block.
struct SlabQuery([usize; 3]);

static SLAB_QUERY: LazyLock<Option<SlabQuery>> = LazyLock::new(|| {
    let mut mib = [0; 3];
    let found = raw::name_to_mib(b"experimental.utilization.query\0", &mut mib);
    if let Err(error) = found {
        tracing::warn!(
            %error, "slab usage is unavailable; activedefrag has no effect"
        );
    }
    found.ok().map(|()| SlabQuery(mib))
});

/// The query's result: `inspect_extent_util_stats_verbose_t` in jemalloc's `inspect.h`.
#[repr(C)]
#[derive(Default)]
struct Slab {
    /// The address of the slab that the next block of this size class comes from.
    next_slab: usize,
    free_blocks: usize,
    blocks: usize,
    bytes: usize,
    /// Free blocks, and all blocks, of the size class.
    class: [usize; 2],
}

/// A slab is sparse when more than one in this many of its blocks is free.
const SPARSE_ONE_IN: usize = 32;

impl SlabUsage for SlabQuery {
    /// jemalloc allocates from the oldest slab that has room. So each move goes to an older slab,
    /// and passes converge.
    unsafe fn is_sparse(&self, mut address: *const u8) -> bool {
        let (mut slab, mut bytes) = (Slab::default(), size_of::<Slab>());
        let (answer, request) = ((&raw mut slab).cast(), (&raw mut address).cast());
        // SAFETY: the query reads a pointer into a live slab, and writes a struct of this size.
        let code = unsafe {
            mallctlbymib(
                self.0.as_ptr(),
                self.0.len(),
                answer,
                &mut bytes,
                request,
                size_of::<*const u8>(),
            )
        };
        let is_destination =
            (slab.next_slab..slab.next_slab + slab.bytes).contains(&address.addr());
        code == 0 && !is_destination && slab.free_blocks * SPARSE_ONE_IN > slab.blocks
    }
}

/// Binds this thread to a worker's arena, which its first thread creates.
fn use_arena_of(worker: u16) -> tikv_jemalloc_ctl::Result<()> {
    let mut arenas = ARENAS.lock().unwrap_or_else(PoisonError::into_inner);
    let arena = match arenas.entry(worker) {
        Entry::Occupied(known) => *known.get(),
        Entry::Vacant(place) => *place.insert(new_arena()?),
    };
    // SAFETY: the value is an `unsigned`.
    unsafe { raw::write(b"thread.arena\0", arena) }
}

/// Ten years, meaning never. With -1 the background thread has no wake-up time, so every large free
/// wakes it to compute one, which costs a replicating node 5 % of its time.
const DECAY_MS: isize = match isize::BITS {
    64 => (10 * 365 * 24 * 3_600_000_i64) as isize,
    _ => isize::MAX,
};

/// An arena that never releases memory by itself: `node/memory/resident.rs` decides when.
fn new_arena() -> tikv_jemalloc_ctl::Result<u32> {
    // SAFETY: the value is an `unsigned`.
    let arena: u32 = unsafe { raw::read(b"arenas.create\0") }?;
    let name = format!("arena.{arena}.dirty_decay_ms\0");
    // SAFETY: it takes an `ssize_t`.
    unsafe { raw::write(name.as_bytes(), DECAY_MS) }?;
    Ok(arena)
}
