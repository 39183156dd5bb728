//! The operating system: clocks, the process, memory, threads and file descriptors.

pub mod allocator;
pub mod background;
pub mod clock;
pub(crate) mod lock;
pub mod loopback;
pub mod open_files;
pub mod pool;
pub mod process;
pub mod region;
#[cfg(feature = "testing")]
pub mod simulated;
pub mod socket;
pub mod tasks;

/// See [`planted!`].
#[inline(always)]
pub fn is_planted(_bug: &str) -> bool {
    #[cfg(feature = "testing")]
    if simulated::PLANTED_BUG.get() == Some(&_bug) {
        return true;
    }
    false
}

/// Tells the simulator how often a path was taken, so that it notices one that it never reaches.
#[inline(always)]
pub fn reached(_path: &'static str, _times: usize) {
    #[cfg(feature = "testing")]
    simulated::with(|machine| *machine.reached.borrow_mut().entry(_path).or_default() += _times);
}

/// The file system that holds the data directory.
pub(crate) fn disk() -> ringfort_durability::SharedDisk {
    #[cfg(feature = "testing")]
    if let Some(disk) = simulated::with(|machine| machine.disk.clone()) {
        return disk;
    }
    std::sync::Arc::new(ringfort_durability::RealDisk)
}

/// A size that the simulator scales down, so that it reaches the limit with little data.
#[inline(always)]
pub(crate) fn scaled<T: From<u16> + std::ops::Div<Output = T>>(bytes: T) -> T {
    #[cfg(feature = "testing")]
    if simulated::is_entered() {
        return bytes / T::from(simulated::SCALE);
    }
    bytes
}

#[cfg(test)]
thread_local! {
    pub(crate) static FORCES_TWO_PHASE_COMMIT: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Whether a test or the simulator makes this node coordinate all transactions by two-phase commit.
#[inline(always)]
pub(crate) fn forces_two_phase_commit() -> bool {
    #[cfg(test)]
    if FORCES_TWO_PHASE_COMMIT.get() {
        return true;
    }
    #[cfg(feature = "testing")]
    if simulated::with(|machine| machine.forces_two_phase_commit.get()) == Some(true) {
        return true;
    }
    false
}

/// Whether the simulator makes a cluster start near the end of the 16-bit ids, and forget retired groups early.
#[inline(always)]
pub fn ages_groups() -> bool {
    #[cfg(feature = "testing")]
    if simulated::with(|machine| machine.ages_groups.get()) == Some(true) {
        return true;
    }
    false
}

/// One bit for each shortcut that the simulator switches off on this node.
pub(crate) fn disabled_shortcuts() -> u32 {
    #[cfg(feature = "testing")]
    if let Some(bits) = simulated::with(|machine| machine.disabled_shortcuts.get()) {
        return bits;
    }
    0
}

/// A size of replies or their parts. The simulator can lower it to that of its ordinary values.
#[inline(always)]
pub fn reply_size(bytes: usize) -> usize {
    #[cfg(feature = "testing")]
    if let Some(bytes @ 1..) = simulated::with(|machine| machine.reply_part_bytes.get()) {
        return bytes;
    }
    bytes
}

/// The size from which something is sent in parts. The simulator can lower it to that of its ordinary commands.
#[inline(always)]
pub(crate) fn large_size(bytes: usize) -> usize {
    #[cfg(feature = "testing")]
    if simulated::with(|machine| machine.sends_in_parts.get()) == Some(true) {
        return bytes / 110_000;
    }
    bytes
}
