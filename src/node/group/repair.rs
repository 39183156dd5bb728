//! What a group does so that no transaction is half there after a power cut (docs/design/power-cuts.md): which replies wait for its
//! disk, and what its leader knows while it repairs the group. `txn/power_cuts.rs` sends the steps.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::suspects::{terms_between, TERMS_FORGOTTEN_MAX};
use ringfort_cluster::{GroupId, Term};
use ringfort_commands::steps::{Answer, Step, AFTER_SYNC};
use ringfort_protocol::Args;
use ringfort_store::{RedoNumber, TransactionId};

use super::GroupReplica;
use crate::capability::Capability;

/// The state of a leader whose group may have lost committed entries. Meanwhile all commands wait.
#[derive(Default)]
pub(crate) struct Repair {
    /// The groups that have yet to answer a step.
    pub awaited: BTreeSet<GroupId>,
    /// The groups that have sent the parts which they keep, each with its undecided transactions.
    pub undecided: BTreeMap<GroupId, Vec<TransactionId>>,
    /// Whether all groups have.
    pub has_all_parts: bool,
    /// The transactions of those parts.
    pub committed: BTreeSet<TransactionId>,
    /// The parts that it has lost, by serial number.
    pub lost: BTreeMap<u64, Vec<u8>>,
    pub cycles: u32,
}

impl GroupReplica {
    /// The terms since it was last known to lack no part. Its leader keeps them few, so that only a loss causes many.
    pub(crate) fn terms_unchecked(&self) -> u64 {
        let whole_in = Term(self.databases.redo_number(RedoNumber::WholeIn));
        let is_recorded = Capability::REDONE_PARTS.is_in(self.semantics) && self.meta.is_none();
        terms_between(whole_in, self.replica.term()) * u64::from(is_recorded)
    }

    /// Whether it may have lost a part of a transaction, and has not redone it yet.
    pub fn needs_repair(&self) -> bool {
        self.terms_unchecked() >= TERMS_FORGOTTEN_MAX && !planted!(LostPartsNotRedone)
    }

    /// Closes a group that is led here for as long as it needs repair.
    pub(crate) fn update_repair(&mut self) {
        let is_needed = self.leads() && self.needs_repair();
        if is_needed != self.repair.is_some() {
            self.repair = is_needed.then(Box::default);
            self.locks_mut().set_closed(is_needed);
        }
    }

    /// Whether its own log may be wrong about a transaction.
    pub(super) fn may_have_lost(&self, id: TransactionId) -> bool {
        let repair = self.repair.as_ref().filter(|_| !planted!(LostVoteDenied));
        repair.is_some_and(|it| !it.has_all_parts || it.committed.contains(&id))
    }
}

/// Whether the reply to a step lets another group act in a way that needs this group's log so far to survive.
pub(super) fn awaits_sync(args: &Args, reply: &[u8]) -> bool {
    let is_needed = match Step::of(args).map(|it| it.1) {
        Some(Step::Stage(head)) => head.awaits_sync,
        Some(Step::Finish(_) | Step::Seal) => args.get(3) == Some(AFTER_SYNC),
        // Unless it is the only participant.
        Some(Step::Commit) => args.at(2).first().is_some_and(u8::is_ascii_digit),
        Some(Step::Prepare | Step::Take | Step::Resolve(_) | Step::Outcome | Step::Sync) => true,
        _ => false,
    };
    is_needed
        && !matches!(Answer::of(reply), Answer::Aborted | Answer::Error(_))
        && !planted!(StepAnsweredBeforeSync)
}
