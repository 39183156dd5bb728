//! The operating system: clocks, the process, memory, threads and file descriptors.

pub mod allocator;
pub mod background;
pub(crate) mod clock;
pub(crate) mod lock;
pub mod loopback;
pub mod open_files;
pub mod pool;
pub mod process;
pub mod region;
#[cfg(feature = "testing")]
pub mod simulated;

/// A size that the simulator scales down, so that it reaches the limit with little data.
#[inline(always)]
pub(crate) fn scaled<T: From<u16> + std::ops::Div<Output = T>>(bytes: T) -> T {
    #[cfg(feature = "testing")]
    if simulated::is_entered() {
        return bytes / T::from(simulated::SCALE);
    }
    bytes
}

/// Whether the simulator makes this node coordinate all transactions by two-phase commit.
#[inline(always)]
pub(crate) fn forces_two_phase_commit() -> bool {
    #[cfg(feature = "testing")]
    if simulated::with(|machine| machine.forces_two_phase_commit.get()) == Some(true) {
        return true;
    }
    false
}
