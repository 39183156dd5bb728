//! Two-phase commit of a transaction whose keys are locked.
//!
//! 1. Read-only participants confirm that their locks have held (RF.RELEASE). All the others but
//!    one prepare their effects (RF.PREPARE). A blind write (MSET) locks and prepares in one step
//!    (RF.TAKE).
//! 2. The remaining one, the decider, commits with a single log entry (RF.COMMIT), and the client
//!    gets its reply. The decider has the largest effects, because prepared effects are logged,
//!    stored and read once more.
//! 3. The prepared participants apply their effects (RF.FINISH), and the decider drops its commit
//!    record (RF.FORGET).
//!
//! Locks exist only in the leaders' memory. If one is lost before 2, the transaction aborts and is
//! retried. If the reply to 2 is lost, the decider is queried (RF.OUTCOME). If it has not
//! committed, it never will, and the transaction is retried without the client noticing.

use super::{Participant, Replied};
use ringfort_cluster::GroupId;
use ringfort_commands::internal::sessions::Receipts;
use ringfort_commands::internal::two_phase::{commit_args, prepare_args, take_args};
use ringfort_commands::steps::{Answer, Ending, StepError, StepKind, LOST};
use ringfort_store::TransactionId;

use super::{Coordinator, CoordinatorAction, Protocol, Stage, Step, QUERIES_MAX};

/// The decider's entry takes messages up to this size, which is also the limit for those of a script.
const LOGGED_MESSAGES_BYTES_MAX: usize = 64 << 20;

impl Coordinator {
    /// Takes over a transaction that `group` has prepared. The query forces `decider` to decide.
    pub fn in_doubt(id: TransactionId, decider: GroupId, group: GroupId) -> (Self, Vec<Step>) {
        let mut coordinator = Self::of_orphan(id, decider, &[group.0]);
        let steps = coordinator.send_to_decider(Stage::InDoubt, StepKind::Outcome.args(id, &[]));
        (coordinator, steps)
    }

    pub(super) fn doubt_answered(&mut self, answer: Answer) -> Vec<Step> {
        let step = match answer {
            Answer::Number(1) => Ending::of(!planted!(DoubtDecidedAlone)).args(self.id),
            Answer::Number(0) => Ending::Abort.args(self.id),
            Answer::Error(StepError::Forgotten) => Ending::Void.args(self.id),
            _ => return self.end(None),
        };
        // The commit record stays, because other participants may be in doubt too.
        self.decider = 1;
        self.send_to_decider(Stage::Ending, step)
    }

    /// Chooses the decider and prepares the others.
    pub(super) fn prepare_all(&mut self) -> Vec<Step> {
        let all = &self.participants;
        let mut changed = (0..all.len()).filter(|&at| !all[at].effects.is_empty());
        let decider = match self.is_exclusive() {
            // A join waits for its target's outcome, and its source answers no query meanwhile. The
            // last group joins none of the others.
            true => changed.next_back(),
            // Reversed, so that the first one wins a tie.
            false => (changed.rev()).max_by_key(|&at| all[at].effects.payload_bytes()),
        };
        let decider = decider.map(|largest| self.sealer().unwrap_or(largest));
        if decider.is_some() {
            self.protocol = Protocol::TwoPhase;
        }
        self.prepare(decider.unwrap_or(all.len()))
    }

    /// Has only the read-only participants confirm their locks. The others then stage.
    pub(super) fn release_readers(&mut self) -> Vec<Step> {
        let id = self.id;
        self.broadcast(Stage::Preparing, Self::all_prepared, |_, it| {
            it.effects
                .is_empty()
                .then(|| StepKind::Release.args(id, &[]))
        })
    }

    pub(super) fn prepare(&mut self, decider: usize) -> Vec<Step> {
        self.assert_ready();
        let is_locked = self.participants.get(decider).is_none_or(|it| it.is_locked);
        assert!(
            is_locked,
            "invariant 18: the decider is locked before others prepare"
        );
        self.decider = decider;
        let (id, group) = (self.id, self.participants.get(decider));
        let group = group.map_or(0, |it| it.group.0);
        self.broadcast(Stage::Preparing, Self::all_prepared, |at, it| {
            it.effect_args = it.effects.words();
            if at == decider {
                return None;
            }
            let effects = std::mem::take(&mut it.effects);
            it.is_prepared = !effects.is_empty();
            Some(match (it.is_prepared, it.is_locked) {
                (true, true) => prepare_args(id, group, effects),
                (true, false) => take_args(id, group, effects),
                (false, _) => StepKind::Release.args(it.id(id), &[]),
            })
        })
    }

    pub(super) fn prepared(&mut self, at: usize, reply: Replied) -> Vec<Step> {
        let participant = &mut self.participants[at];
        if !participant.is_prepared {
            participant.is_locked = false;
            if reply.answer != Answer::Number(1) {
                self.fail(at, Replied::of(format!("-{LOST}").as_bytes()));
            }
        } else if let Some(error) = reply.error() {
            // Only RF.TAKE can meet a conflicting lock, and then there is nothing to undo.
            participant.is_prepared = error != StepError::Taken;
            self.fail(at, reply);
        }
        self.when_all_replied(Self::all_prepared)
    }

    fn all_prepared(&mut self) -> Vec<Step> {
        if self.failure.is_some() {
            return self.abort();
        }
        if self.decider >= self.participants.len() {
            // Nothing was changed, and all locks have held.
            let reply = std::mem::take(&mut self.reply);
            return self.end(Some(CoordinatorAction::Committed(reply)));
        }
        if self.protocol == Protocol::Parallel {
            return self.stage_all();
        }
        match self.sealed_at {
            Some(_) => self.await_receipts(self.decider),
            None => self.commit(Receipts(&[])),
        }
    }

    pub(super) fn commit(&mut self, receipts: Receipts) -> Vec<Step> {
        self.assert_ready();
        let is_settled =
            |(at, it): (usize, &Participant)| at == self.decider || it.is_prepared || !it.is_locked;
        assert!(
            self.participants.iter().enumerate().all(is_settled),
            "invariant 17: the others have prepared or confirmed their locks"
        );
        self.pass_messages_to(self.decider, LOGGED_MESSAGES_BYTES_MAX);
        let effects = std::mem::take(&mut self.participants[self.decider].effects);
        let prepared = self.participants.iter().filter(|it| it.is_prepared);
        let others: Vec<u32> = prepared.map(|it| it.group.0).collect();
        let step = commit_args(self.id, &others, receipts, effects);
        self.send_to_decider(Stage::Committing, step)
    }

    /// Handles the reply to RF.COMMIT.
    pub(super) fn decided(&mut self, reply: Replied) -> Vec<Step> {
        match reply.error() {
            None if reply.answer == Answer::Settled => self.give_up(CoordinatorAction::Settled),
            None => self.committed(),
            Some(_) if planted!(DecisionAnsweredEarly) => self.committed(),
            Some(StepError::Unknown) if !planted!(DecisionTakenForRefused) => self.query(0),
            Some(_) => {
                self.fail(self.decider, reply);
                self.abort()
            }
        }
    }

    fn query(&mut self, tries: u32) -> Vec<Step> {
        self.send_to_decider(
            Stage::Querying { tries },
            StepKind::Outcome.args(self.id, &[]),
        )
    }

    pub(super) fn queried(&mut self, answer: Answer, tries: u32) -> Vec<Step> {
        match answer {
            Answer::Number(1) if planted!(TransactionRepeated) => {
                self.end(Some(CoordinatorAction::RetryIfRecent))
            }
            Answer::Number(1) => self.committed(),
            // Either it did not commit and never will, or others have finished it and dropped the
            // record. Aborting is safe in both cases: in the second no participant is prepared.
            Answer::Number(0) => self.give_up(CoordinatorAction::RetryIfRecent),
            _ if tries + 1 < QUERIES_MAX => self.query(tries + 1),
            // The prepared participants keep querying the decider themselves.
            _ => self.end(Some(CoordinatorAction::Unknown)),
        }
    }
}
