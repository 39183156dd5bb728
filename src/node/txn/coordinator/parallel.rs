//! Parallel commit, as in CockroachDB: the votes are the decision.
//!
//! 1. Each participant locks its keys, checks its guards, and logs its commands together with the
//!    list of all participants (RF.STAGE). The transaction is committed once all of them have done
//!    so, and the client gets its reply. A sole participant applies its commands at once.
//! 2. The participants apply their commands and release their locks (RF.FINISH).
//! 3. They drop their commit records (RF.FORGET).
//!
//! RF.STAGE is never sent twice, so a refusal is final. So is a vote, unless it is withdrawn (`stalling`). If a vote is unknown, RF.RESOLVE queries
//! it. A group that has not voted then raises its fence, which rejects that RF.STAGE if it still
//! arrives. Whoever collects all votes thus reaches the same decision, with or without the
//! coordinator. If a vote was lost with a group that has restarted empty, and no other group knows
//! the outcome, the transaction is voided.

use super::Replied;
use ringfort_cluster::GroupId;
use ringfort_commands::internal::staged::TENTATIVE;
use ringfort_commands::internal::two_phase::stage_args;
use ringfort_commands::steps::{resolve_args, Answer, Ending, Query, StageHead, StepError, STAGED};
use ringfort_store::TransactionId;

use super::{
    Coordinator, CoordinatorAction, Protection, Protocol, Stage, Step, QUERIES_MAX, STAGE_BYTES_MAX,
};

/// See [`Coordinator::releases_readers`].
const STAGED_READERS_MAX: usize = 2;

impl Coordinator {
    /// Takes over a transaction that `group` has staged.
    pub fn unresolved(
        id: TransactionId,
        group: GroupId,
        participants: &[u32],
    ) -> (Self, Vec<Step>) {
        let mut coordinator = Self::of_orphan(id, group, participants);
        if participants.ends_with(&[TENTATIVE]) {
            // This group has not voted, so it may abort. An earlier RF.SEAL makes the step a no-op.
            let steps = coordinator.send_to_decider(Stage::Ending, Ending::Abort.args(id));
            return (coordinator, steps);
        }
        // While a vote is missing, the others are not confirmed, so that a live coordinator can still withdraw them.
        let steps = coordinator.ask_others(Query::Peek);
        (coordinator, steps)
    }

    fn ask_others(&mut self, query: Query) -> Vec<Step> {
        let (id, own) = (self.id, self.participants[0].group);
        self.broadcast(Stage::Resolving(query), Self::aborted, |_, it| {
            (it.group != own).then(|| resolve_args(id, query))
        })
    }

    /// Handles another group's vote on an orphan. Only the orphan's own group is finished.
    pub(super) fn resolved(&mut self, at: usize, query: Query, answer: Answer) -> Vec<Step> {
        match answer {
            Answer::Committed => return self.end_orphan(true),
            Answer::Aborted => return self.end_orphan(planted!(OrphanCommitsAlone)),
            Answer::Data => {}
            Answer::Error(StepError::Forgotten) => self.participants[at].has_forgotten = true,
            // Another group may still know the outcome. Otherwise the next scan tries again.
            _ => self.failure = Some(CoordinatorAction::Unknown),
        }
        let all = &self.participants;
        if all.iter().any(|it| it.is_awaited) {
            Vec::new()
        } else if self.failure.is_some() {
            self.aborted()
        } else if all.iter().any(|it| it.has_forgotten) {
            self.send_to_decider(Stage::Ending, Ending::Void.args(self.id))
        } else if query == Query::Peek {
            self.ask_others(Query::Vote)
        } else {
            self.end_orphan(true)
        }
    }

    fn end_orphan(&mut self, commits: bool) -> Vec<Step> {
        let commits = commits && !planted!(OrphanAbortsAlone);
        self.send_to_decider(Stage::Ending, Ending::of(commits).args(self.id))
    }

    /// Whether it has so many participants that it releases some early if it writes to only one.
    pub fn may_release_readers(&self) -> bool {
        self.releases_readers
            && self.protocol == Protocol::Parallel
            && self.participants.len() > STAGED_READERS_MAX + 1
    }

    /// Commits a command that has run on locked keys and has effects.
    pub(super) fn stage_writers(&mut self) -> Vec<Step> {
        let readers = self.participants.iter().filter(|it| it.effects.is_empty());
        match self.releases_readers && readers.count() > STAGED_READERS_MAX {
            true => self.release_readers(),
            false => self.stage_all(),
        }
    }

    pub(super) fn stage_all(&mut self) -> Vec<Step> {
        self.assert_ready();
        assert_ne!(
            self.protocol,
            Protocol::TwoPhase,
            "invariant 17: it commits in one way"
        );
        // Readers that were released have nothing to vote on.
        self.participants.retain(|it| {
            it.is_locked || !it.effects.is_empty() || self.protocol != Protocol::Parallel
        });
        if self.participants.len() == 1 && self.sealed_at.is_none() && self.layout.is_none() {
            let room = STAGE_BYTES_MAX.saturating_sub(self.participants[0].effects.payload_bytes());
            self.pass_messages_to(0, room);
        }
        self.keep_shares();
        let (id, all) = (self.id, &self.participants);
        let mut head = StageHead {
            fence: 0,
            ran_at: self.ran_at,
            is_locked: false,
            is_run: self.is_run,
            follows_push: self.follows_push,
            awaits_sync: self.protection == Protection::Syncs,
            publishes: self.publishes(),
            wants_events: self.wants_events,
            wants_replies: self.layout.is_some(),
            participants: all.iter().map(|it| it.group.0).collect(),
        };
        let sealer = self.sealer();
        self.broadcast(Stage::Staging, Self::all_voted, |at, it| {
            head.participants.retain(|group| *group != TENTATIVE);
            (head.participants).extend((sealer == Some(at)).then_some(TENTATIVE));
            assert!(
                !it.is_prepared,
                "invariant 17: a group is asked for one vote"
            );
            (head.fence, head.is_locked) = (it.fence, it.is_locked);
            (it.is_locked, it.is_prepared) = (true, true);
            let (effects, mut guards) = (
                std::mem::take(&mut it.effects),
                std::mem::take(&mut it.guards),
            );
            if planted!(CopiesNotValidated) {
                guards.clear();
            }
            Some(stage_args(id, &head, effects, &guards.as_args()))
        })
    }

    /// Handles the reply to an RF.STAGE or RF.RESOLVE.
    pub(super) fn voted(&mut self, at: usize, reply: Replied) -> Vec<Step> {
        let is_sole = self.participants.len() == 1 && self.sealed_at.is_none();
        let participant = &mut self.participants[at];
        // An error of RF.RESOLVE says nothing about the vote.
        let is_unknown = reply.error().is_some_and(|it| {
            it == StepError::Unknown && !planted!(LostVoteTakenForRefusal)
                || participant.queries > 0
        });
        match reply.answer {
            _ if is_unknown && planted!(LostVoteTakenForConsent) => {
                participant.replies = STAGED.to_vec()
            }
            _ if is_unknown && participant.queries < QUERIES_MAX => {
                (participant.is_awaited, participant.queries) = (true, participant.queries + 1);
                let query = self.layout.as_ref().map_or(Query::Vote, |_| Query::Replies);
                return vec![(at, resolve_args(self.id, query))];
            }
            _ if is_unknown => {}
            Answer::Data | Answer::Committed => {
                participant.is_prepared = !is_sole;
                participant.replies = reply.bytes.to_vec();
                if self.protection == Protection::Copies && !planted!(PopRedoneAsSent) {
                    participant.share.name_popped(reply.bytes);
                }
            }
            Answer::Error(error) => {
                // The step was not logged, but may have locked the keys.
                participant.is_prepared = false;
                participant.is_locked = !matches!(error, StepError::Taken | StepError::Lost);
                self.fail(at, reply);
            }
            refusal => {
                (participant.is_prepared, participant.is_locked) = (false, false);
                participant.had_conflict |= refusal == Answer::Changed;
                if let Answer::Number(fence) = refusal {
                    participant.fence = fence as u64;
                }
                match refusal {
                    Answer::Watched => self.failure = Some(CoordinatorAction::Watched),
                    Answer::Aborted => {
                        _ = self.failure.get_or_insert(CoordinatorAction::RetryIfRecent)
                    }
                    _ => _ = self.failure.get_or_insert(CoordinatorAction::Retry),
                }
            }
        }
        match self.has_stalled && self.failure.is_some() {
            true => self.abort(),
            false => self.when_all_replied(Self::all_voted),
        }
    }

    fn all_voted(&mut self) -> Vec<Step> {
        if self.failure.is_some() {
            // This is safe even if ABORTED came from a group that has long forgotten a commit: all
            // groups have finished the transaction then.
            return self.abort();
        }
        let replies = self.participants.iter().map(|it| &it.replies[..]);
        let replies: Vec<&[u8]> = replies.collect();
        if replies.iter().any(|it| it.is_empty()) {
            // The participants collect the votes themselves.
            return self.end(Some(CoordinatorAction::Unknown));
        }
        if let Some((layout, proto)) = &self.layout {
            match layout.join(&replies, *proto) {
                Some(reply) => {
                    self.reply = reply;
                    self.add_events();
                }
                None if self.sealed_at.is_some() => return self.give_up(CoordinatorAction::Retry),
                // A group has finished the transaction by itself, and its replies are gone.
                None => self.action = Some(CoordinatorAction::Unknown),
            }
        }
        match self.sealer() {
            Some(decider) => self.await_receipts(decider),
            None => self.committed(),
        }
    }
}
