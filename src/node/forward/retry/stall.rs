//! Delays blocking commands for a moment after this process was stalled. Their clients may have
//! left meanwhile, and an element that is popped for a closed connection is lost. Between two ticks
//! the node reads its sockets, and so cancels these commands.

use ringfort_cluster::{timers, Monotonic};

use super::{ForwardView, Forwarding, Held};

/// The first of them may come at once.
const DELAY_TICKS: u64 = 2;

#[derive(Default)]
pub(super) struct Stall {
    ticked_at: Option<Monotonic>,
    /// The tick at which the delay after the last stall ends.
    over_at: u64,
}

impl Stall {
    pub fn tick(&mut self, now: Monotonic, ticks: u64) {
        if self.is_late(now) {
            self.over_at = ticks + DELAY_TICKS;
        }
        self.ticked_at = Some(now);
    }

    fn is_late(&self, now: Monotonic) -> bool {
        self.ticked_at
            .is_some_and(|at| now.since(at) > timers::STALL)
    }
}

impl Forwarding {
    /// Whether a command may be sent now. Each is delayed only once, so that a node that keeps
    /// stalling still makes progress.
    #[inline]
    pub(super) fn may_send(&self, held: &mut Held, view: &impl ForwardView) -> bool {
        let ticks = self.ticks;
        if held.may_block() && (ticks < self.stall.over_at || self.stall.is_late(view.now())) {
            held.not_before.get_or_insert(ticks + DELAY_TICKS);
        }
        held.not_before.is_none_or(|tick| ticks >= tick)
    }
}
