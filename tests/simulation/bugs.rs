//! Deliberate bugs, which show that the simulation finds what it claims to find. Most are in the
//! node's own code, marked `planted!(Name)`; those at the end of the list are made from outside.

mod plans;

use ringfort_cluster::replica::support::{Flaw, Supports};
use ringfort_cluster::replica::MembershipChange;
use ringfort_cluster::{Monotonic, Replica};
use ringfort_controller::{carry_out, BegunOrder, Order, OrderRefused, Task};

use crate::plan::Sharing;
use crate::plan::{Fault, Plan, MILLISECOND, SECOND};

macro_rules! bugs {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub enum Bug {
            $($(#[$doc])* $name,)*
        }

        impl Bug {
            pub const ALL: &[Self] = &[$(Self::$name),*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }
        }
    };
}

bugs! {
    // Admission.
    /// The fast path does not check a user's key patterns.
    RightsUncheckedOnFastPath,
    /// An open connection keeps the rights with which it has logged in.
    RightsNotReloaded,
    /// A change of users is answered before the other nodes have it.
    RightsAnsweredEarly,
    /// A node acts on its users without a metadata lease.
    LeaseIgnored,

    // Local reads.
    /// A leader serves reads without a lease.
    ReadWithoutLease,
    /// Any replica serves reads.
    ReadFromFollower,
    /// A leader serves reads while it transfers its leadership.
    LeaseKeptInTransfer,
    /// A follower's read lease does not expire.
    ReadLeaseNeverEnds,
    /// A lease holder answers for keys that its unapplied entries change.
    UnappliedWriteIgnored,
    /// It answers for the keys of staged and prepared transactions.
    UndecidedKeyRead,
    /// Its own clock decides whether a key has expired.
    ExpiryJudgedByFollower,
    /// A local read does not wait for its connection's earlier write.
    ReadOvertakesWrite,
    /// A leader changes a shard's clock, and goes on renewing the standing read leases.
    StandingLeaseIgnoresSlew,

    // Search.
    /// A replica answers a search without asking the leader how far the log has come.
    SearchWithoutPosition,
    /// A search does not apply the changes that are queued for its index.
    SearchOfStaleIndex,

    // Forwarding.
    /// A forwarded write is sent again although its shard has recorded it.
    UnknownRepeated,
    /// A command is forwarded although earlier ones of its shard are still held.
    ForwardOvertakes,

    // Exactly-once writes.
    /// A shard is told to drop the records of writes whose replies have not arrived.
    AcknowledgedEarly,
    /// A blocking command that has taken an element leaves no record.
    PopNotRecorded,
    /// The sessions are lost with a snapshot.
    SessionsNotInSnapshot,
    /// A write that was found not applied, and was sent again, can still be applied.
    LateCopyApplied,
    /// A read is repeated after a later write of its pipeline was applied.
    ReadNotLogged,
    /// A write that changed nothing is repeated after a later write of its pipeline was applied.
    NoOpNotLogged,
    /// A deposed leader sends its clients' commands again although their entry was committed.
    SurvivorResubmitted,
    /// A script that has run on its own thread is sent on without its identity.
    SlowScriptLosesIdentity,
    /// A leader acknowledges a long script without a verdict.
    LongScriptUnconfirmed,
    /// A replica keeps the writes of a script that it has stopped.
    StoppedScriptNotUndone,

    // The write path.
    /// A SET is acknowledged when it is proposed.
    ReplyBeforeCommit,
    /// A replica acknowledges entries that it has not written.
    AnswerBeforeWrite,
    /// Under `durability always` it acknowledges entries that it has not synced.
    AnswerBeforeSync,
    /// Term and vote are not written.
    VoteNotWritten,
    /// A new leader timestamps entries by its own clock alone.
    StampGoesBack,
    /// A new leader serves before it has applied an entry of its own term.
    ProposesTooEarly,
    /// A deposed leader keeps the clients that wait for its proposals.
    WaitersKept,
    /// It tells them that their commands were not applied.
    UnknownToldAsFailed,
    /// Some Raft messages reach the replica of another shard.
    MessageOfAnotherGroup,

    // Transactions, in two-phase commit.
    /// The coordinator takes any reply to its commit for a success.
    DecisionAnsweredEarly,
    /// The commit record is dropped before the participants have finished.
    DecisionForgottenEarly,
    /// A commit whose outcome is unknown is taken for an abort.
    DecisionTakenForRefused,
    /// A transaction whose commit went unanswered runs a second time.
    TransactionRepeated,
    /// A new leader does not lock the keys of prepared transactions.
    PromisesNotLocked,
    /// Prepare and commit records are lost with a snapshot.
    PromisesNotInSnapshot,
    /// A participant in doubt aborts, whatever was decided.
    DoubtDecidedAlone,
    /// Reads ignore locks.
    LockedKeyRead,
    /// Locks end when the effects are proposed, not when they are applied.
    LocksEndBeforeApply,
    /// A shard prepares and commits although the locks are gone.
    LostLocksIgnored,

    // Transactions, in parallel commit.
    /// A staged shard without a coordinator commits although another one has not voted.
    OrphanCommitsAlone,
    /// It aborts, whatever the others have voted.
    OrphanAbortsAlone,
    /// Shards do not check that their keys still equal the copies on which a script has run.
    CopiesNotValidated,
    /// A vote whose reply is lost is taken for a refusal.
    LostVoteTakenForRefusal,
    /// It is taken for consent.
    LostVoteTakenForConsent,
    /// A new leader does not lock the keys of staged transactions.
    StagedKeysNotLocked,
    /// A shard that has denied its vote still accepts the late RF.STAGE.
    FenceNotRaised,
    /// EXEC ignores WATCH.
    WatchIgnored,
    /// It does so only if it locks its keys before it runs.
    WatchIgnoredByLocks,
    /// The commands without keys of a transaction run although it has aborted.
    AsidesRunAfterAbort,

    // Order.
    /// A replica does not count a finished transaction as a change of its keys.
    ReadSeesHalf,
    /// A batched read is accepted without proof that its key had that value when its run began.
    AgeIgnored,
    /// A leader answers a part of a read although its keys have changed since the read began.
    ChangeIgnored,
    /// A command is sent while its connection has others in flight to another group.
    LanesOvertake,
    /// A run starts before the commands that were sent ahead of it are answered.
    RunOvertakes,
    /// A command passes an earlier one of its connection that waits for a lock.
    LockedCommandOvertaken,
    /// PUBLISH is answered before its message has reached the other nodes.
    PublishAnsweredEarly,
    /// Each worker delivers messages as they arrive.
    MessagesInOrderOfArrival,
    /// A search takes each group's documents as it finds them.
    SearchIgnoresChanges,
    /// Each group runs its part of a DEL by itself.
    DeleteInParts,

    // Blocking commands.
    /// Blocked clients are not woken when an applied entry changes their key.
    WakeUpLost,
    /// They stay at a replica that no longer leads.
    BlockedAtFormerLeader,
    /// A forwarded command that is cancelled because its link broke gets no reply.
    WaiterLostWithLink,
    /// A leader keeps popping for the waiters of a node that hangs.
    SilentNodeKeepsWaiters,

    // Eviction.
    /// A follower that is over its quota does not ask the leader to evict.
    EvictionNotForwarded,

    // Snapshots and recovery.
    /// A snapshot claims the index before its data, so an entry is applied twice.
    EntryAppliedTwice,
    /// A snapshot claims the end of the log, which its data has not reached.
    SnapshotBehindItsIndex,
    /// A key is lost with a snapshot.
    SnapshotIncomplete,
    /// The log is freed beyond what snapshots cover.
    LogFreedTooEarly,
    /// Recovery drops the last uncommitted entry.
    LogTruncatedAtRecovery,
    /// A replica restarts without its term and vote.
    TermLostAtRestart,
    /// A replica restarts with the initial membership of its group.
    MembershipForgotten,
    /// Under `durability everysec` a replica goes on after a power cut as if nothing were lost.
    SuspectIgnored,
    /// A damaged log is cut, and its replicas go on.
    DamageAccepted,

    // Splits.
    /// A command that was routed before a split runs on the parent, whatever its keys.
    StaleRouteAccepted,
    /// Commands go to the child while earlier ones are still on their way to the parent.
    SplitOvertakes,
    /// A shard splits while transactions are staged or prepared in it.
    SplitIgnoresTransactions,
    /// The log does not say that the split is committed before the child's first entry.
    SplitNotRecorded,
    /// The parent of a division, or the source of a join, replaces its snapshot before the other group has one.
ParentSavedFirst,
// Joins.
/// A follower of the target appends a join although its node lacks the source's keys.
JoinAppendedWithoutKeys,
/// The target's time may be behind the source's.
JoinTurnsClockBack,
/// A follower relies on a read lease from before a join has moved the leader's time.
ReadLeaseOutlivesJoin,
/// A source is retired while it has sessions and transaction records.
RetiredAtOnce,

    // The server: client connections.
    /// The parser keeps its position in a request that is parsed again from its start.
    ParserNotReset,
    /// A command under the worker's lock overtakes the writes that its thread has staged.
    StagedWriteOvertaken,
    /// The part of a reply that the socket does not accept is dropped.
    ShortWriteForgotten,
    /// What is meant for a closed connection goes to the next one in its slot.
    ClosedConnectionOverlooked,
    /// The subscriptions of a closed connection stay.
    SubscriptionOutlivesClient,
    /// BLPOP waits beyond its timeout.
    BlockingTimeoutIgnored,
    /// A step of WATCH or EXEC does not wait for the replies to earlier commands.
    StepTakesEarlierReplies,
    /// Requests that wait for the start of a node are lost when a worker takes over.
    HandoffLosesRequests,

    // The server: links and snapshot transfers.
    /// The worker is not told that its link for forwarded commands is down.
    BrokenLinkNotReported,
    /// A snapshot is sent to the worker with its shard's number, which may not hold it.
    SnapshotToWrongWorker,
    /// A snapshot's file is removed after it was installed.
    ReceivedSnapshotRemoved,
    /// The replica is not told that a transfer has failed.
    FailedTransferNotReported,

    // The server: control plane, Sentinel and shutdown.
    /// The controller offers leaderships to a node that is impaired, and hands them back.
    ImpairmentIgnored,
    /// The meta leader takes its own pause for the silence of the other nodes.
    PauseCountsAsSilence,
    /// A node gives up its replicas for a change of durability, although groups need them.
    DurabilityChangeUnchecked,
    /// A cluster without a Sentinel master does not choose one.
    SentinelMasterNotChosen,
    /// A restarted node reports that it has caught up, and the next one stops, before it is refilled.
    RestartIgnoresRefill,

    // Sick nodes.
    /// A node with a full disk or a bad link keeps its leaderships.
    ImpairedNodeKeepsLeading,
    /// A follower takes entries for which its log has no room, and aborts.
    FollowerIgnoresLogSpace,
    /// The locks of a node that hangs stay until they expire.
    SilentNodeKeepsLocks,
    /// Subscribers that have missed messages stay connected.
    GapNotReported,
    /// A shard that has restarted empty claims that earlier writes were not applied.
    ResetForgotten,
    /// A reset does not show in the metrics.
    ResetNotReported,

    // Two replicas.
    /// A voter goes on alone without asking the meta group.
    ExclusionNotAgreed,
    /// It uses an old exclusion again after the other voter has returned.
    ExclusionReused,

    // Made by the simulator.
    /// A node that has lost its disk comes back as the founder that it once was.
    WipedVoterReturns,
    /// It comes back under its old replica ids, as if they had just been assigned.
    ReplicaIdReused,
    /// A leader proposes a change of several voters as several changes at once.
    ChangeUncheckedForOthers,
    /// A pair gains or loses a voter without a joint membership.
    PairChangedInOneStep,
    /// A follower does not wait for the lease of its excluded leader.
    ExclusionEndsPromise,
    /// A leader commits entries that a lease holder lacks.
    CommitIgnoresReadLeases,
    /// It transfers its leadership while followers hold read leases.
    TransferIgnoresReadLeases,
    /// A worker answers pings, and its tied followers promise nothing by that.
    PongPromisesNothing,
    /// The lease of a fortified leader does not expire.
    FortifiedLeaseNeverEnds,
    /// A leader does not wait for the end of the standing read leases that its worker has renewed.
    RenewalNotRecorded,
}

impl Bug {
    /// These were real, and no plan is written for them.
    pub fn is_found_by_ordinary_plans(self) -> bool {
        use Bug::*;
        matches!(
            self,
            WaiterLostWithLink
                | SnapshotToWrongWorker
                | RestartIgnoresRefill
                | PauseCountsAsSilence
                | GapNotReported
                | SilentNodeKeepsWaiters
                | DurabilityChangeUnchecked
                | ResetForgotten
                | ResetNotReported
        ) || self.needs_rude_clients_or_slow_scripts()
    }

    /// The plans of other bugs leave these out.
    pub fn needs_rude_clients_or_slow_scripts(self) -> bool {
        use Bug::*;
        matches!(
            self,
            SlowScriptLosesIdentity
                | LongScriptUnconfirmed
                | StoppedScriptNotUndone
                | ClosedConnectionOverlooked
                | SubscriptionOutlivesClient
        )
    }

    /// False if a plan lacks the workload or the fault that the bug needs. The search skips such seeds.
    pub fn can_show_in(self, plan: &Plan) -> bool {
        use Bug::*;
        match self {
            SlowScriptLosesIdentity | LongScriptUnconfirmed | StoppedScriptNotUndone => {
                plan.slow_scripters > 0
            }
            GapNotReported => plan.has_subscribers,
            WaiterLostWithLink => plan.consumers > 0,
            SilentNodeKeepsWaiters => plan.consumers > 0 && plan.faults.contains(&Fault::Pause),
            RestartIgnoresRefill | PauseCountsAsSilence => plan.is_cache(),
            ResetForgotten | ResetNotReported => plan.loses_quorums,
            DurabilityChangeUnchecked => plan.faults.contains(&Fault::DurabilityChange),
            _ => true,
        }
    }

    /// These lose no data, but make the clients of healthy nodes wait or fail.
    pub fn is_found_by_single_failures(self) -> bool {
        matches!(
            self,
            Self::ImpairedNodeKeepsLeading | Self::SilentNodeKeepsLocks | Self::ImpairmentIgnored
        )
    }

    /// The plan for a bug that [`Bug::is_found_by_single_failures`].
    pub fn single_failure_plan(self, seed: u64) -> Plan {
        if self != Self::SilentNodeKeepsLocks {
            return Plan::with_single_failures(seed);
        }
        // The first failure of these seeds is a hang. Two-phase commit holds its locks the longest.
        let mut plan = Plan::with_single_failures(8 * seed + 1);
        (plan.has_transactions, plan.two_phase_machines) = (true, u32::MAX);
        (plan.sharing, plan.shards, plan.splits) = (Sharing::Never, 3, 0);
        (plan.swarm_clients, plan.searchers, plan.idle_us) = (0, 0, 0);
        (plan.clients, plan.think_us) = (6, 30 * MILLISECOND);
        plan.calm_at = 8 * SECOND;
        plan
    }
}

/// The bugs in the pings and pongs between workers.
pub fn plant_flaw(bug: Option<Bug>, supports: &mut Supports) {
    let flaw = match bug {
        Some(Bug::PongPromisesNothing) => Flaw::PongPromisesNothing,
        Some(Bug::FortifiedLeaseNeverEnds) => Flaw::LeaseNeverEnds,
        Some(Bug::RenewalNotRecorded) => Flaw::RenewalNotRecorded,
        _ => return,
    };
    supports.plant(flaw);
}

/// [`Bug::CommitIgnoresReadLeases`] and [`Bug::TransferIgnoresReadLeases`].
pub fn forget_read_leases(bug: Option<Bug>, replica: &mut Replica) {
    let is_transferring = replica.transferring_to().is_some();
    if bug == Some(Bug::CommitIgnoresReadLeases)
        || bug == Some(Bug::TransferIgnoresReadLeases) && is_transferring
    {
        replica.forget_read_leases();
    }
}

/// [`Bug::ChangeUncheckedForOthers`]: no joint configuration, and no waiting for the change before.
pub fn change_voters_one_by_one(
    order: &Order,
    replica: &mut Replica,
    now: Monotonic,
) -> Result<BegunOrder, OrderRefused> {
    let Task::ChangeVoters { promote, demote } = &order.task else {
        return carry_out(order, replica, now);
    };
    let first = Task::ChangeVoters {
        promote: promote.iter().take(1).copied().collect(),
        demote: demote
            .iter()
            .take(usize::from(promote.is_empty()))
            .copied()
            .collect(),
    };
    let begun = carry_out(
        &Order {
            task: first,
            ..order.clone()
        },
        replica,
        now,
    )?;
    let promotions = promote.iter().map(|&id| MembershipChange::Promote(id));
    let demotions = demote.iter().map(|&id| MembershipChange::Demote(id));
    for change in promotions.chain(demotions).skip(1) {
        replica.propose_change_meanwhile(change)?;
    }
    Ok(begun)
}

/// [`Bug::PairChangedInOneStep`].
pub fn change_one_voter_directly(
    order: &Order,
    replica: &mut Replica,
    now: Monotonic,
) -> Result<BegunOrder, OrderRefused> {
    let Task::ChangeVoters { promote, demote } = &order.task else {
        return carry_out(order, replica, now);
    };
    ringfort_controller::check(order, replica)?;
    let change = match (&promote[..], &demote[..]) {
        ([id], []) => MembershipChange::Promote(*id),
        ([], [id]) => MembershipChange::Demote(*id),
        _ => return carry_out(order, replica, now),
    };
    Ok(BegunOrder::Change(replica.propose_change(change)?))
}
