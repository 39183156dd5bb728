//! The machine that the simulator (`tests/simulation`) puts in place of the real one. Exists only
//! with the `testing` feature, and has no effect on a thread that has not entered a [`Machine`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use ringfort_durability::SharedDisk;
use ringfort_store::Rng;

use super::clock::WallOffsets;

/// Buffers, logs and their limits are this many times smaller under simulation, so that a few
/// hundred small writes fill them.
pub const SCALE: u16 = 256;

thread_local! {
    static CURRENT: RefCell<Option<Rc<Machine>>> = const { RefCell::new(None) };
    static IS_ENTERED: Cell<bool> = const { Cell::new(false) };
}

/// Switches on the places marked `planted!(Name)`.
pub static PLANTED_BUG: OnceLock<&str> = OnceLock::new();

/// What one simulated process sees of its operating system.
pub struct Machine {
    pub(super) disk: SharedDisk,
    /// The counts of [`reached`](super::reached).
    pub reached: RefCell<BTreeMap<&'static str, usize>>,
    /// Its coordinators use two-phase commit, as they do for large transactions and during an
    /// upgrade.
    pub forces_two_phase_commit: Cell<bool>,
    pub ages_groups: Cell<bool>,
    /// It treats most writes and entries as large ones.
    pub sends_in_parts: Cell<bool>,
    /// Unless it is 0, replies above this size are held.
    pub reply_part_bytes: Cell<usize>,
    /// One bit for each shortcut that its node starts without.
    pub disabled_shortcuts: Cell<u32>,
    pub(super) boot_id: String,
    pub(super) monotonic_us: Cell<u64>,
    pub(super) wall_us: Cell<u64>,
    pub(super) offsets: WallOffsets,
    pub(super) counter: quanta::Clock,
    counter_source: Arc<quanta::Mock>,
    rng: RefCell<Rng>,
}

impl Machine {
    pub fn new(disk: SharedDisk, boot_id: String, seed: u64) -> Rc<Self> {
        let (counter, counter_source) = quanta::Clock::mock();
        Rc::new(Self {
            disk,
            reached: RefCell::default(),
            forces_two_phase_commit: Cell::new(false),
            ages_groups: Cell::new(false),
            sends_in_parts: Cell::new(false),
            reply_part_bytes: Cell::new(0),
            disabled_shortcuts: Cell::new(0),
            boot_id,
            monotonic_us: Cell::new(0),
            wall_us: Cell::new(0),
            offsets: WallOffsets::new(),
            counter,
            counter_source,
            rng: RefCell::new(Rng::new(seed)),
        })
    }

    /// Sets the clocks. The monotonic one must not go back.
    pub fn set_clocks(&self, monotonic_us: u64, wall_us: u64) {
        let passed_us = monotonic_us - self.monotonic_us.replace(monotonic_us);
        self.counter_source.increment(passed_us * 1_000);
        self.wall_us.set(wall_us);
    }

    /// This thread runs on this machine until it enters another one.
    pub fn enter(self: &Rc<Self>) {
        CURRENT.set(Some(self.clone()));
        IS_ENTERED.set(true);
    }

    /// Runs a thread of the process. Unlike [`Machine::enter`], it also replaces the cycle counter
    /// of the command handlers.
    pub fn run<T>(self: &Rc<Self>, thread: impl FnOnce() -> T) -> T {
        self.enter();
        quanta::with_clock(&self.counter, thread)
    }

    pub(super) fn fill_random(&self, bytes: &mut [u8]) {
        let mut rng = self.rng.borrow_mut();
        bytes.fill_with(|| rng.next_u64() as u8);
    }
}

/// Whether this thread runs on a simulated machine.
#[inline]
pub(crate) fn is_entered() -> bool {
    IS_ENTERED.get()
}

/// Reads from the simulated machine; `None` on a real one.
#[inline]
pub(super) fn with<T>(read: impl FnOnce(&Machine) -> T) -> Option<T> {
    is_entered().then(|| CURRENT.with_borrow(|machine| machine.as_deref().map(read)))?
}
