//! A command that waits for a leader, or is on its way to one.

use ringfort_cluster::{GroupId, Monotonic, NodeId};
use ringfort_commands::steps::StepKind;

use super::{ForwardView, HELD_OVERHEAD_BYTES};
use crate::forward::unblock::{UnblockReason, WaiterId};
use crate::reply::io::Forwarded;

/// A command that cannot run on this node.
pub struct Held {
    pub(super) command: Forwarded,
    /// The time and the tick at which its wait for a leader ends, once it has begun.
    pub(super) until: Option<(Monotonic, u64)>,
    /// That wait has begun again although no leader was known.
    pub(super) is_renewed: bool,
    /// Its position in submission order.
    pub(super) number: u64,
    /// A blocking command that was unblocked while it was at another node.
    pub(super) unblocked: Option<UnblockReason>,
    /// A blocking command whose timeout has expired.
    pub(super) has_timed_out: bool,
    /// The tick before which it is not sent; see `stall`.
    pub(super) not_before: Option<u64>,
}

impl Held {
    pub fn is_write(&self) -> bool {
        self.command.command.is_write
    }

    pub fn command(&self) -> &Forwarded {
        &self.command
    }

    pub(super) fn group(&self) -> GroupId {
        self.command.group
    }

    pub(super) fn timed_out(&self) -> Option<WaiterId> {
        self.waiter_id().filter(|_| self.has_timed_out)
    }

    pub(super) fn may_block(&self) -> bool {
        self.command.command.may_wait
    }

    /// Whether it may be sent again although it may have been applied.
    pub(super) fn is_repeatable(&self) -> bool {
        match self.command.command.step {
            Some(StepKind::Finish | StepKind::Resolve | StepKind::Forget) => true,
            // The first copy could arrive late at a re-elected leader, and lock keys that have changed
            // since the second. Its transaction restarts.
            Some(StepKind::Lock | StepKind::LockAll) => false,
            _ => !self.is_write(),
        }
    }

    pub(super) fn cost(&self) -> usize {
        self.command.args.as_args().payload_bytes() + HELD_OVERHEAD_BYTES
    }

    /// It comes back from the node to which it was sent at `sent_at`. A long time there was spent at a leader, probably
    /// behind a lock, and is no part of its wait for one. While there is no `leader`, that is assumed only once.
    pub(super) fn renew_wait(
        &mut self,
        sent_at: Monotonic,
        leader: Option<NodeId>,
        view: &impl ForwardView,
    ) {
        if view.now().since_us(sent_at) > view.wait_us() / 2
            && (leader.is_some() || !std::mem::replace(&mut self.is_renewed, true))
        {
            self.until = None;
        }
    }

    /// `None` unless it is a blocking command.
    pub(super) fn waiter_id(&self) -> Option<WaiterId> {
        WaiterId::of(&self.command.target).filter(|_| self.command.command.may_wait)
    }
}
