//! The commit of a transaction that runs writes which other nodes have delegated (RF.DELEGATE).
//!
//! If this node fails, the senders ask the group to which they sent those writes for the outcome.
//! So that group decides: one entry of its log checks that no sender has given up, commits the
//! transaction and records the replies. In two-phase commit that entry is the RF.COMMIT. In parallel
//! commit the group stages tentatively, and votes with RF.SEAL once all the replies are known.

use ringfort_cluster::GroupId;
use ringfort_commands::internal::sessions::Receipts;
use ringfort_commands::steps::{Answer, StepKind};

use super::{Coordinator, CoordinatorAction, Protocol, Stage, Step, QUERIES_MAX};

impl Coordinator {
    /// The index of the participant that must decide, if the transaction has delegated writes.
    pub(super) fn sealer(&self) -> Option<usize> {
        let group = self.sealed_at?;
        let at = self.participants.iter().position(|it| it.group == group);
        Some(at.expect("a delegated write has a key in the group that it was sent to"))
    }

    /// The group whose locks are about to end with RF.SEAL, while the other groups keep theirs.
    pub(in crate::txn) fn sealing_group(&self) -> Option<GroupId> {
        self.sealed_at
            .filter(|_| matches!(self.stage, Stage::Sealing { .. }))
    }

    /// Only the decision is missing. Asks the driver for the receipts.
    pub(super) fn await_receipts(&mut self, decider: usize) -> Vec<Step> {
        (self.decider, self.stage) = (decider, Stage::Executing);
        self.action = Some(CoordinatorAction::Seal);
        Vec::new()
    }

    /// The reply that the transaction has if it commits.
    pub fn reply(&self) -> &[u8] {
        &self.reply
    }

    /// Answers [`CoordinatorAction::Seal`].
    pub fn seal(&mut self, receipts: Receipts) -> Vec<Step> {
        assert!(
            self.stage == Stage::Executing && self.sealer() == Some(self.decider),
            "invariant 21: receipts go to the group of their writes"
        );
        self.assert_ready();
        if self.protocol == Protocol::TwoPhase {
            return self.commit(receipts);
        }
        self.seal = self.protected(self.decider, StepKind::Seal.args(self.id, &[receipts.0]));
        self.send_to_decider(Stage::Sealing { tries: 0 }, self.seal.clone())
    }

    /// Handles the reply to RF.SEAL, which is idempotent.
    pub(super) fn sealed(&mut self, answer: Answer, tries: u32) -> Vec<Step> {
        match answer {
            Answer::Committed => {
                self.participants[self.decider].is_prepared = false;
                self.committed()
            }
            Answer::Settled => self.give_up(CoordinatorAction::Settled),
            Answer::Aborted => self.give_up(CoordinatorAction::RetryIfRecent),
            _ if tries + 1 < QUERIES_MAX => {
                self.send_to_decider(Stage::Sealing { tries: tries + 1 }, self.seal.clone())
            }
            // The participants find out the outcome themselves.
            _ => self.end(Some(CoordinatorAction::Unknown)),
        }
    }
}
