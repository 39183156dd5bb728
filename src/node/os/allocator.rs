//! Allocator statistics and controls. The binary chooses the allocator and registers it here, so
//! that no other package depends on it.

use std::sync::OnceLock;

use ringfort_store::SlabUsage;

use super::region::kept_bytes;

/// Allocator statistics, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AllocatorMemory {
    /// Allocated by the program.
    pub allocated: u64,
    /// Pages that hold at least one allocation.
    pub active: u64,
    /// Pages in physical memory, including cached free ones.
    pub resident: u64,
    /// Of those, the free pages that a purge returns to the system.
    pub dirty: u64,
}

/// An allocator that reports statistics.
pub trait Allocator: Sync {
    /// Takes a few microseconds.
    fn memory(&self) -> AllocatorMemory;

    /// Returns free memory to the system.
    fn purge(&self);

    /// The allocator's own report, as text.
    fn report(&self) -> String;

    /// Binds this thread to the arena of a worker.
    fn begin_worker(&self, worker: u16);

    /// Slab utilization, if the allocator reports it.
    fn slab_usage(&self) -> Option<&dyn SlabUsage>;

    /// Turns this thread's cache of free blocks on or off. Turning it off empties it.
    fn set_thread_cache(&self, is_on: bool);
}

static CHOSEN: OnceLock<&dyn Allocator> = OnceLock::new();

/// Called once by the binary. Before that, and in tests, all statistics are 0.
pub fn introduce_allocator(allocator: &'static dyn Allocator) {
    let introduced = CHOSEN.set(allocator);
    assert!(introduced.is_ok(), "a program has one allocator");
}

/// Reads the statistics. Takes a few microseconds, so it must not run for each command.
pub fn allocator_memory() -> AllocatorMemory {
    let memory = CHOSEN.get().map(|chosen| chosen.memory());
    let memory = memory.unwrap_or_default();
    AllocatorMemory {
        allocated: memory.allocated + kept_bytes(),
        ..memory
    }
}

/// Returns free memory to the system.
pub fn purge_allocator() {
    if let Some(chosen) = CHOSEN.get() {
        chosen.purge();
    }
}

/// Binds this thread to the arena of a worker. Unrelated allocations between a worker's data would,
/// once freed, split the huge pages that make lookups fast.
pub fn begin_worker_memory(worker: u16) {
    if let Some(chosen) = CHOSEN.get() {
        chosen.begin_worker(worker);
    }
}

/// Runs `work` with the allocator's slab utilization and this thread's cache turned off. `None` if
/// the allocator does not support that.
pub(crate) fn with_slab_usage<T>(work: impl FnOnce(&dyn SlabUsage) -> T) -> Option<T> {
    let chosen = CHOSEN.get()?;
    let slabs = chosen.slab_usage()?;
    chosen.set_thread_cache(false);
    let done = work(slabs);
    chosen.set_thread_cache(true);
    Some(done)
}

/// The allocator's own report, as text.
pub fn allocator_report() -> String {
    let report = CHOSEN.get().map(|chosen| chosen.report());
    report.unwrap_or_else(|| "the allocator gives no report".into())
}
