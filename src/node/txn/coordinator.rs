//! The coordinator of one transaction, as a pure state machine: replies come in, steps for the
//! participants go out. The driver sends the steps and runs the command.
//!
//! A transaction first finds out what each group has to do, in one of three ways:
//! - Its commands split by group (MULTI, MSET). No value is needed.
//! - It runs on copies from this node's replicas, and each group later checks the key versions.
//! - It runs on keys that their leaders have locked (`locking`), or with all groups locked (`exclusive`).
//!
//! It then commits with one round of log entries (`parallel`). Large transactions
//! use two rounds (`two_phase`). One that runs writes which other
//! nodes have delegated records their replies in the step that commits it (`sealing`).

mod exclusive;
mod locking;
mod messages;
mod parallel;
mod power_cuts;
mod queueing;
mod sealing;
mod stalling;
mod two_phase;

use ringfort_cluster::{GroupId, MapVersion};
use ringfort_commands::internal::redo::Share;
use ringfort_commands::internal::trial::split_events;
use ringfort_commands::internal::two_phase::Effects;
use ringfort_commands::report::DatabaseSize;
use ringfort_commands::scripting::Said;
use ringfort_commands::steps::{
    split_serial, Answer, Ending, LockMode, Query, StepError, StepKind, Ticket, STALLED,
};
use ringfort_protocol::{Args, OwnedArgs, Proto};
use ringfort_store::{Timestamp, TransactionId};

use crate::forward::misrouted::MISROUTED;
use crate::group::wanted::Bounds;
use crate::reply::collector::ExecLayout;
pub(super) use exclusive::Exclusion;
pub(super) use locking::COPY;
pub(super) use power_cuts::Protection;

pub(super) const UNKNOWN: &[u8] = b"-UNKNOWN lost contact with a group of the transaction; the command may or may not have been applied\r\n";

/// How often a group is queried before the client is told that the outcome is unknown.
const QUERIES_MAX: u32 = 3;
/// Larger effects on one group use two-phase commit, which decodes them on other threads.
pub(super) const STAGE_BYTES_MAX: usize = 512 << 10;
/// The cost of one argument of an effect, in bytes copied. An effect of five takes a microsecond.
const ARG_COST_BYTES: usize = 4 << 10;

/// A command for the participant at an index.
pub type Step = (usize, OwnedArgs);

/// The reply to a step, with its kind.
#[derive(Clone, Copy)]
struct Replied<'a> {
    answer: Answer,
    bytes: &'a [u8],
}

impl<'a> Replied<'a> {
    fn of(bytes: &'a [u8]) -> Self {
        Self {
            answer: Answer::of(bytes),
            bytes,
        }
    }

    fn error(self) -> Option<StepError> {
        self.answer.error()
    }
}

/// What the coordinator knows about one group.
#[derive(Default)]
pub struct Participant {
    pub group: GroupId,
    /// 0, or its number among the extra, read-only participants.
    extra: u32,
    /// The arguments of RF.LOCK after the id and the mode: the database, then the keys.
    lock: OwnedArgs,
    /// What it asks of the keys in `lock` that have not been fetched.
    pub bounds: Bounds,
    /// The suffix of the mode ([`LockOptions`](crate::group::values::LockOptions)).
    pub lock_options: Vec<u8>,
    /// In an exclusive transaction: the number of keys in each of its databases.
    sizes: Vec<usize>,
    /// The number of keys in `lock` whose values have arrived.
    fetched: usize,
    /// The encoded values of its keys.
    pub values: Vec<u8>,
    /// Guards that hold while its keys are as they were fetched.
    guards: OwnedArgs,
    pub(super) effects: Effects,
    /// The number of arguments in `effects`; kept after they have been prepared.
    effect_args: usize,
    /// What the others keep of it, with [`Protection::Copies`].
    share: Share,
    /// Its reply to RF.STAGE.
    replies: Vec<u8>,
    /// The keyspace events that came with that.
    events: Vec<u8>,
    /// The group's fence, as far as is known.
    pub fence: u64,
    /// It is locked before the others, and its locks are waited for.
    pub is_contended: bool,
    /// Another transaction or write was in the way.
    pub had_conflict: bool,
    /// It has failed with an error for the client, or has stalled.
    pub has_failed: bool,
    /// It may have logged its effects.
    is_prepared: bool,
    /// It has yet to reply in this stage.
    is_awaited: bool,
    /// It may hold locks.
    is_locked: bool,
    /// It may have a reservation.
    is_reserved: bool,
    /// Its locks have been granted, and its values come from the local replica.
    is_copying: bool,
    /// It has answered that it cannot know its vote.
    has_forgotten: bool,
    /// How often its vote has been queried.
    queries: u32,
}

impl Participant {
    /// A group whose keys are fetched.
    pub fn new(group: GroupId, lock: OwnedArgs) -> Self {
        Self {
            group,
            lock,
            ..Self::default()
        }
    }

    pub fn add_key(&mut self, key: &[u8]) {
        self.lock.extend([key]);
    }

    /// A group whose commands are known from the start.
    pub fn with_effects(group: GroupId, effects: Effects) -> Self {
        Self {
            group,
            effects,
            ..Self::default()
        }
    }

    /// The id under which its group holds the locks. Locks of one id are released together.
    fn id(&self, mut id: TransactionId) -> TransactionId {
        for (byte, mask) in id.0.iter_mut().zip(self.extra.to_le_bytes()) {
            *byte ^= mask;
        }
        id
    }
}

/// How a transaction commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    TwoPhase,
    Parallel,
    /// Parallel commit, after a run on unlocked copies.
    Optimistic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The whole request was sent to one group.
    Forwarded,
    /// Places in the queues of the contended groups are being reserved.
    Reserving,
    /// Whole groups are being probed or locked.
    LockingGroups,
    /// The locked groups list keys.
    Listing(exclusive::ListingOf),
    /// Keys are being locked or copied.
    Locking,
    /// Extra participants are being locked; `next` is the first one that was not sent its step.
    LockingExtra { next: usize },
    /// The driver runs the command, or encodes its receipts.
    Executing,
    /// Participants prepare, or confirm their locks.
    Preparing,
    /// RF.STAGE was sent, and RF.RESOLVE where its reply was lost.
    Staging,
    /// RF.SEAL was sent.
    Sealing { tries: u32 },
    /// RF.COMMIT was sent.
    Committing,
    /// The reply to RF.COMMIT was lost.
    Querying { tries: u32 },
    /// RF.FINISH was sent.
    Finishing,
    /// The RF.FINISH of an orphan was sent.
    Ending,
    /// A prepared participant without a coordinator queries the decider.
    InDoubt,
    /// A staged participant without a coordinator collects the other votes.
    Resolving(Query),
    /// Locks and prepared effects are being dropped.
    Aborting,
    /// Nothing is left to do.
    Over,
}

/// What the driver has to do, other than sending steps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CoordinatorAction {
    /// All values have arrived: run the command and call [`Coordinator::executed`].
    Execute,
    /// All keys are listed: call [`Coordinator::take_listed`] and [`Coordinator::fetch_instead`].
    Listed,
    /// The command has run, but its searches have not: call [`Coordinator::executed`] after them.
    Pause,
    /// The transaction can commit: call [`Coordinator::seal`].
    Seal,
    /// It has aborted, because the sender of a delegated write has given that write up.
    Settled,
    /// The transaction has committed, with this reply.
    Committed(Vec<u8>),
    /// It has aborted, with this reply.
    Failed(Vec<u8>),
    /// It may have committed.
    Unknown,
    /// It has aborted, because a watched key has changed.
    Watched,
    /// It has aborted cleanly and is to be retried.
    Retry,
    /// It has aborted cleanly, and the members of its batch are to run separately.
    OneByOne,
    /// A group has no record of it. Retry only if its commit was sent recently: otherwise the
    /// record may have existed and been dropped.
    RetryIfRecent,
}

/// See the module documentation.
pub struct Coordinator {
    pub id: TransactionId,
    /// Ordered by group, followed by the extra ones.
    pub participants: Vec<Participant>,
    pub protocol: Protocol,
    pub protection: Protection,
    /// If many participants turn out to be only read, they are released before the others stage.
    /// That takes another round trip, and saves three log entries for each of them.
    pub releases_readers: bool,
    /// See [`StageHead`](ringfort_commands::steps::StageHead).
    pub is_run: bool,
    pub follows_push: bool,
    /// It aborts if a group [stalls](stalling), and whether one has.
    pub is_impatient: bool,
    has_stalled: bool,
    /// The highest ticket of its reservations.
    ticket: Ticket,
    /// The wall-clock time of a run on unlocked copies; 0 for any other.
    pub ran_at: Timestamp,
    /// The group that records the replies of its delegated writes, if it has any.
    pub sealed_at: Option<GroupId>,
    /// The version of the group map by which its keys were assigned to the participants.
    pub map_version: MapVersion,
    /// If it is exclusive: the size of each database, by its number, in the groups that are locked.
    pub key_totals: Option<Vec<DatabaseSize>>,
    /// What it publishes if it commits, and whether a group can do that for it.
    pub messages: Vec<Said>,
    pub may_log_messages: bool,
    /// The groups run its commands, and have yet to report the keyspace events of these.
    pub wants_events: bool,
    /// `notify-keyspace-events`.
    pub event_kinds: u32,
    listings: exclusive::Listings,
    /// How the groups' replies make up the client's, if they run its commands.
    layout: Option<(ExecLayout, Proto)>,
    stage: Stage,
    /// An index into `participants`; past their end if the command changed nothing.
    decider: usize,
    reply: Vec<u8>,
    /// Its RF.SEAL, which may have to be sent again.
    seal: OwnedArgs,
    /// Set once it knows the outcome.
    decision: Option<Ending>,
    /// What to do once the abort is complete.
    failure: Option<CoordinatorAction>,
    action: Option<CoordinatorAction>,
}

impl Coordinator {
    /// `participants` must be ordered by group. If they have effects, the reply is `+OK`.
    pub fn new(id: TransactionId, participants: Vec<Participant>, protocol: Protocol) -> Self {
        Self {
            id,
            participants,
            protocol,
            protection: Protection::None,
            releases_readers: false,
            is_run: false,
            follows_push: false,
            is_impatient: false,
            has_stalled: false,
            ticket: Ticket::NONE,
            ran_at: Timestamp(0),
            sealed_at: None,
            map_version: MapVersion::ZERO,
            key_totals: None,
            messages: Vec::new(),
            may_log_messages: false,
            wants_events: false,
            event_kinds: 0,
            listings: Default::default(),
            layout: None,
            stage: Stage::Over,
            decider: 0,
            reply: b"+OK\r\n".to_vec(),
            seal: OwnedArgs::default(),
            decision: None,
            failure: None,
            action: None,
        }
    }

    /// The coordinator of commands that run on their groups, which also compute the replies.
    pub fn of_parts(
        id: TransactionId,
        participants: Vec<Participant>,
        layout: ExecLayout,
        proto: Proto,
    ) -> Self {
        Self {
            layout: Some((layout, proto)),
            ..Self::new(id, participants, Protocol::Parallel)
        }
    }

    /// Sends one command to `group`, and passes its reply on.
    pub fn forward(id: TransactionId, group: GroupId, command: OwnedArgs) -> (Self, Vec<Step>) {
        let only = Participant::new(group, OwnedArgs::default());
        let mut coordinator = Self::new(id, vec![only], Protocol::Parallel);
        let steps = coordinator.send_to_decider(Stage::Forwarded, command);
        (coordinator, steps)
    }

    /// The coordinator of an orphan. `first` is participant 0; `prepared`, the ids in its record, have logged effects.
    fn of_orphan(id: TransactionId, first: GroupId, prepared: &[u32]) -> Self {
        let groups = std::iter::once(first)
            .chain(prepared.iter().copied().map(GroupId))
            .enumerate();
        let participants = groups.map(|(at, group)| Participant {
            group,
            is_prepared: at > 0,
            ..Participant::default()
        });
        Self::new(id, participants.collect(), Protocol::TwoPhase)
    }

    /// Takes over a transaction that `group` has committed and `others` may not have finished.
    pub fn after_commit(
        id: TransactionId,
        group: GroupId,
        others: &[u32],
        protection: Protection,
    ) -> (Self, Vec<Step>) {
        let mut coordinator = Self::of_orphan(id, group, others);
        coordinator.protection = protection;
        coordinator.decide(Ending::Commit);
        let steps = coordinator.finish();
        (coordinator, steps)
    }

    /// The work that a step causes at its group, in bytes that could be copied in the same time.
    pub(super) fn cost(&self, at: usize, kind: Option<StepKind>, step: &Args) -> usize {
        let args = match kind {
            // Such steps are bounded, and must not be overtaken by the next transaction's.
            _ if self.protocol != Protocol::TwoPhase => return 0,
            // It applies the effects that were prepared earlier.
            Some(StepKind::Finish) => self.participants[at].effect_args,
            _ => step.len(),
        };
        step.payload_bytes() + args * ARG_COST_BYTES
    }

    /// To be called after each method that returns steps.
    pub fn take_action(&mut self) -> Option<CoordinatorAction> {
        self.action.take()
    }

    pub fn is_over(&self) -> bool {
        self.stage == Stage::Over
    }

    /// The steps that renew its locks, unless it has begun to commit or abort. They have no replies.
    pub(super) fn renewals(&self) -> Vec<(GroupId, OwnedArgs)> {
        let mode = match self.stage {
            Stage::Executing => LockMode::Running,
            Stage::LockingGroups
            | Stage::Listing(_)
            | Stage::Locking
            | Stage::LockingExtra { .. } => LockMode::Waiting,
            _ => return Vec::new(),
        };
        // It names neither keys nor a map version, so it is never misrouted.
        let step =
            |it: &Participant| StepKind::LockAll.args(it.id(self.id), &[&mode.encode(), b"-"]);
        let locked = self.participants.iter().filter(|it| it.is_locked);
        locked.map(|it| (it.group, step(it))).collect()
    }

    pub(super) fn is_forwarded(&self) -> bool {
        self.stage == Stage::Forwarded
    }

    /// Whether a batch on its keys should wait, mostly because it would meet a conflict.
    pub(super) fn blocks_others(&self) -> bool {
        match self.stage {
            Stage::Forwarded | Stage::Ending | Stage::Over => false,
            // Clients of other nodes send their next requests meanwhile, and join the waiting batch.
            // Otherwise they would take turns with its clients, at half the throughput.
            Stage::Finishing if self.sealed_at.is_some() => true,
            // A step waits for locks that are about to end.
            Stage::Finishing => self.protocol == Protocol::TwoPhase,
            _ => true,
        }
    }

    /// Handles a participant's reply to the step of this stage.
    pub fn on_reply(&mut self, at: usize, reply: &[u8]) -> Vec<Step> {
        if !std::mem::take(&mut self.participants[at].is_awaited) {
            return Vec::new();
        }
        let (reply, serial) = split_serial(reply);
        let (reply, events) = split_events(reply);
        if !events.is_empty() {
            self.participants[at].events = events.into();
        }
        let share = &mut self.participants[at].share;
        // The first one is exact. A later one is from a synced log, so it is never redone.
        share.serial = if share.serial == 0 {
            serial.unwrap_or(0)
        } else {
            share.serial
        };
        let reply = Replied::of(reply);
        match self.stage {
            Stage::Forwarded if reply.bytes == MISROUTED => {
                self.end(Some(CoordinatorAction::Retry))
            }
            Stage::Forwarded => self.end(Some(CoordinatorAction::Committed(reply.bytes.to_vec()))),
            Stage::Locking | Stage::LockingExtra { .. } => self.locked(at, reply),
            Stage::Reserving => self.reserved(at, reply),
            Stage::LockingGroups => self.group_locked(at, reply),
            Stage::Listing(of) => self.listed(at, of, reply),
            Stage::Preparing => self.prepared(at, reply),
            Stage::Staging => self.voted(at, reply),
            Stage::Resolving(query) => self.resolved(at, query, reply.answer),
            Stage::Sealing { tries } => self.sealed(reply.answer, tries),
            Stage::Committing => self.decided(reply),
            Stage::Querying { tries } => self.queried(reply.answer, tries),
            Stage::InDoubt => self.doubt_answered(reply.answer),
            // A participant that cannot be reached now finds out the outcome by itself.
            Stage::Finishing if reply.error().is_some() => self.end_committed(),
            Stage::Finishing => self.when_all_replied(Self::forget),
            Stage::Ending => self.end(None),
            Stage::Aborting => self.when_all_replied(Self::aborted),
            Stage::Executing | Stage::Over => Vec::new(),
        }
    }

    /// Keeps the locks while its connection searches, migrates or subscribes.
    pub(super) fn pause(&mut self) -> Vec<Step> {
        self.action = Some(CoordinatorAction::Pause);
        Vec::new()
    }

    /// After a pause, runs the command on the values that it had.
    pub(super) fn execute_again(&mut self) -> Vec<Step> {
        self.action = Some(CoordinatorAction::Execute);
        Vec::new()
    }

    /// The command has run, with this reply and these effects on the groups of its keys.
    pub fn executed(&mut self, reply: Vec<u8>, effects: Vec<(GroupId, Effects)>) -> Vec<Step> {
        assert_eq!(
            self.stage,
            Stage::Executing,
            "invariant 17: it has run on all its values"
        );
        self.assert_ready();
        self.reply = reply;
        let all = &mut self.participants;
        let writable = all.partition_point(|it| it.extra == 0);
        for (group, effects) in effects {
            let at = all[..writable].binary_search_by_key(&group, |it| it.group);
            all[at.expect("only fetched keys are written")].effects = effects;
        }
        let largest = all.iter().map(|it| it.effects.payload_bytes()).max();
        match (self.protocol, largest.unwrap_or(0)) {
            (Protocol::Optimistic, ..=STAGE_BYTES_MAX) => self.stage_all(),
            (Protocol::Optimistic, _) => self.give_up(CoordinatorAction::Retry),
            // Its messages must not be passed by those of the next transaction on its keys.
            (Protocol::Parallel, 0) if !self.messages.is_empty() => self.stage_all(),
            (Protocol::Parallel, 1..=STAGE_BYTES_MAX) => self.stage_writers(),
            _ => self.prepare_all(),
        }
    }

    fn decide(&mut self, ending: Ending) {
        let earlier = self.decision.replace(ending);
        assert!(
            earlier.is_none_or(|it| it == ending),
            "invariant 17: {ending:?} after {earlier:?}"
        );
    }

    /// A step that decides or changes anything needs the answers to all earlier ones.
    fn assert_ready(&self) {
        assert!(
            self.failure.is_none() && self.decision.is_none(),
            "invariant 17: it is open"
        );
        assert!(
            !self.participants.iter().any(|it| it.is_awaited),
            "invariant 17: all have replied"
        );
    }

    fn committed(&mut self) -> Vec<Step> {
        self.assert_ready();
        self.decide(Ending::Commit);
        // After a flush, its client expects the memory to be free and the invalidations to be sent.
        if !self.is_exclusive() {
            self.acknowledge();
        }
        if planted!(DecisionForgottenEarly) && self.protocol == Protocol::TwoPhase {
            return self.forget();
        }
        self.finish()
    }

    fn acknowledge(&mut self) {
        assert_eq!(
            self.decision,
            Some(Ending::Commit),
            "invariant 17: only a commit is acknowledged"
        );
        let reply = std::mem::take(&mut self.reply);
        self.action
            .get_or_insert(CoordinatorAction::Committed(reply));
    }

    /// Ends a transaction that has committed.
    fn end_committed(&mut self) -> Vec<Step> {
        if self.is_exclusive() {
            self.acknowledge();
        }
        self.end(None)
    }

    fn finish(&mut self) -> Vec<Step> {
        assert_eq!(
            self.decision,
            Some(Ending::Commit),
            "invariant 17: only a commit is applied"
        );
        let step = |(at, it): (usize, &Participant)| {
            (it.is_prepared).then(|| self.protected(at, Ending::Commit.args(self.id)))
        };
        let mut steps = Vec::from_iter(self.participants.iter().enumerate().map(step));
        self.broadcast(Stage::Finishing, Self::forget, |at, _| steps[at].take())
    }

    /// Drops the commit records, which no participant needs any more.
    fn forget(&mut self) -> Vec<Step> {
        assert!(
            !self.participants.iter().any(|it| it.is_awaited),
            "invariant 18: all have finished"
        );
        self.end_committed();
        let holders = match self.protocol {
            Protocol::TwoPhase => self.decider..self.decider + 1,
            _ => 0..self.participants.len(),
        };
        holders
            .map(|at| (at, StepKind::Forget.args(self.id, &[])))
            .collect()
    }

    /// Records why the transaction must abort. The first cause wins, unless a later one is an error
    /// for the client.
    fn fail(&mut self, at: usize, reply: Replied) {
        use StepError::{Lost, Taken, TryAgain, Unknown};
        assert_ne!(
            self.decision,
            Some(Ending::Commit),
            "invariant 17: a commit is final"
        );
        let participant = &mut self.participants[at];
        participant.had_conflict |= reply.error() == Some(Taken);
        participant.has_failed |=
            self.is_impatient && reply.bytes.trim_ascii_end().ends_with(STALLED.as_bytes());
        // Nothing is committed yet, so even a step with an unknown outcome can be retried.
        if matches!(reply.error(), Some(Taken | Lost | TryAgain | Unknown)) {
            self.failure.get_or_insert(CoordinatorAction::Retry);
        } else {
            participant.has_failed = true;
            self.failure = Some(CoordinatorAction::Failed(reply.bytes.to_vec()));
        }
    }

    /// Aborts the transaction. `action` follows when the abort is complete.
    pub(super) fn give_up(&mut self, action: CoordinatorAction) -> Vec<Step> {
        self.failure = Some(action);
        self.abort()
    }

    fn abort(&mut self) -> Vec<Step> {
        self.decide(Ending::Abort);
        let id = self.id;
        let steps = self.broadcast(Stage::Aborting, Self::aborted, |_, it| {
            match it.is_prepared {
                true => Some(Ending::Abort.args(id)),
                false => {
                    (it.is_locked || it.is_reserved).then(|| StepKind::Release.args(it.id(id), &[]))
                }
            }
        });
        if self.protocol != Protocol::TwoPhase {
            // The steps of a retry follow these, and wait for them at their groups.
            self.aborted();
        }
        steps
    }

    fn aborted(&mut self) -> Vec<Step> {
        let failure = self.failure.take();
        self.end(failure)
    }

    fn end(&mut self, action: Option<CoordinatorAction>) -> Vec<Step> {
        let claims_abort = !matches!(
            action,
            None | Some(CoordinatorAction::Committed(_) | CoordinatorAction::Unknown)
        );
        assert!(
            !claims_abort || self.decision != Some(Ending::Commit),
            "invariant 17: a commit is not repeated"
        );
        self.stage = Stage::Over;
        self.action = action.or(self.action.take());
        Vec::new()
    }

    fn send_to_decider(&mut self, stage: Stage, step: OwnedArgs) -> Vec<Step> {
        self.stage = stage;
        self.participants[self.decider].is_awaited = true;
        vec![(self.decider, step)]
    }

    /// Enters a stage with the steps that `step_of` returns, or skips to `then` if there are none.
    fn broadcast(
        &mut self,
        stage: Stage,
        then: fn(&mut Self) -> Vec<Step>,
        mut step_of: impl FnMut(usize, &mut Participant) -> Option<OwnedArgs>,
    ) -> Vec<Step> {
        self.stage = stage;
        let mut steps = Vec::new();
        for (at, participant) in self.participants.iter_mut().enumerate() {
            let step = step_of(at, participant);
            participant.is_awaited = step.is_some();
            steps.extend(step.map(|step| (at, step)));
        }
        match steps.is_empty() {
            true => then(self),
            false => steps,
        }
    }

    fn when_all_replied(&mut self, then: fn(&mut Self) -> Vec<Step>) -> Vec<Step> {
        match self.participants.iter().any(|it| it.is_awaited) {
            true => Vec::new(),
            false => then(self),
        }
    }
}
