//! The workload and the faults that provoke each deliberate bug.

use ringfort::durability::DurabilityMode;

use super::Bug;
use crate::plan::{Fault, Plan, Sharing, DRIFT_PPM_MAX, MILLISECOND, SECOND, VOTERS};
use crate::swarm_settings::DrawnSettings;

impl Bug {
    /// Narrows a plan to the workload and the faults under which the bug shows within a few seeds.
    pub fn provoke(self, plan: &mut Plan) {
        use Bug::*;
        use Fault::*;
        (plan.memcached_clients, plan.has_sentinel_and_http) = (0, false);
        (plan.swarm_clients, plan.settings) = (0, DrawnSettings::default());
        (plan.has_monotonic_reader, plan.producer_slowness) = (false, 3);
        (plan.has_transactions, plan.has_counter, plan.has_users) = (false, false, false);
        (plan.consumers, plan.cache_policy, plan.pauses_only_workers) = (0, None, false);
        (plan.founders, plan.spares, plan.shards) = (VOTERS, 0, 1);
        (plan.calm_at, plan.fault_every) = (10 * SECOND, 700 * MILLISECOND);
        (plan.watchers, plan.pipeliners, plan.two_phase_machines) = (0, 0, 0);
        (plan.has_large_values, plan.historians, plan.expiry_readers) = (false, 0, 0);
        (plan.downtime_ms_max, plan.splits) = (1000, 0);
        (plan.idle_us, plan.refuses_when_cut) = (0, false);
        (plan.first_fault_at, plan.clock_skew_us) = (SECOND, 100 * MILLISECOND);
        let busy = |plan: &mut Plan| (plan.clients, plan.think_us) = (6, 30 * MILLISECOND);
        plan.faults = match self {
            ParserNotReset | ShortWriteForgotten | StepTakesEarlierReplies => {
                (
                    plan.has_transactions,
                    plan.shards,
                    plan.watchers,
                    plan.swarm_clients,
                ) = (true, 2, 2, 3);
                (plan.kernel.window_bytes, plan.calm_at) = (512, 4 * SECOND);
                plan.has_asides = self == StepTakesEarlierReplies;
                vec![Transfer]
            }
            StagedWriteOvertaken => {
                busy(plan);
                (
                    plan.has_counter,
                    plan.threads_per_worker_max,
                    plan.workers_max,
                ) = (true, 2, 1);
                plan.calm_at = 4 * SECOND;
                vec![Transfer]
            }
            WaitersKept => {
                busy(plan);
                plan.fault_every = 2 * SECOND;
                vec![LeaderCutOff]
            }
            AcknowledgedEarly => {
                (plan.clients, plan.keys, plan.think_us) = (10, 6, 10 * MILLISECOND);
                plan.network.delay_us = (5 * MILLISECOND, 30 * MILLISECOND);
                plan.fault_every = 150 * MILLISECOND;
                vec![LinkReset]
            }
            FollowerIgnoresLogSpace => {
                (plan.swarm_clients, plan.think_us) = (6, 10 * MILLISECOND);
                (plan.shards, plan.calm_at) = (plan.shards.max(2), 5 * SECOND);
                plan.segment_bytes = 4 << 10;
                vec![FullDisk]
            }
            HandoffLosesRequests => vec![Crash],
            BrokenLinkNotReported => {
                busy(plan);
                plan.consumers = 3;
                vec![LinkReset]
            }
            ReceivedSnapshotRemoved => {
                busy(plan);
                (plan.segment_bytes, plan.log_bytes_max) = (4096, 4096);
                vec![Crash, Wipe]
            }
            FailedTransferNotReported => {
                (plan.spares, plan.shards, plan.has_false_alarms) = (1, 8, false);
                plan.network.delay_us = (MILLISECOND, 30 * MILLISECOND);
                (plan.first_fault_at, plan.fault_every) = (3 * SECOND, 100 * MILLISECOND);
                vec![Join, LinkReset, LinkReset]
            }
            SentinelMasterNotChosen => {
                plan.has_sentinel_and_http = true;
                vec![Wipe]
            }
            RightsUncheckedOnFastPath | RightsNotReloaded => {
                plan.has_users = true;
                vec![Transfer]
            }
            // A node must miss a change, and then serve a client.
            RightsAnsweredEarly | LeaseIgnored => {
                (plan.has_users, plan.fault_every) = (true, 8 * SECOND);
                vec![Partition]
            }
            // A read must be sent to a paused leader after its successor has acknowledged a write.
            ReadWithoutLease | FortifiedLeaseNeverEnds => {
                (plan.clients, plan.keys, plan.think_us) = (8, 1, 200 * MILLISECOND);
                plan.fault_every = 3 * SECOND;
                vec![Pause]
            }
            ReadFromFollower | LeaseKeptInTransfer => {
                (plan.clients, plan.keys, plan.think_us) = (4, 1, 20 * MILLISECOND);
                match self {
                    LeaseKeptInTransfer => vec![TransferCutOff],
                    _ => vec![Pause, LeaderCutOff],
                }
            }
            ReadLeaseNeverEnds | UnappliedWriteIgnored | CommitIgnoresReadLeases => {
                (plan.clients, plan.keys, plan.think_us) = (6, 1, 30 * MILLISECOND);
                plan.calm_at = 6 * SECOND;
                vec![Partition]
            }
            // A transaction must commit between the reads of two groups.
            SearchIgnoresChanges => {
                (plan.clients, plan.searchers, plan.think_us) = (0, 4, 30 * MILLISECOND);
                (plan.sharing, plan.shards, plan.founders) = (Sharing::Never, 3, 5);
                plan.network.delay_us = (100, 5 * MILLISECOND);
                plan.calm_at = 8 * SECOND;
                vec![Transfer]
            }
            SearchWithoutPosition | SearchOfStaleIndex => {
                (plan.clients, plan.searchers, plan.think_us) = (0, 6, 30 * MILLISECOND);
                plan.calm_at = 4 * SECOND;
                vec![Partition]
            }
            RenewalNotRecorded => {
                (plan.clients, plan.keys, plan.think_us) = (10, 2, 60 * MILLISECOND);
                (plan.fault_every, plan.has_false_alarms) = (2 * SECOND, false);
                vec![Partition]
            }
            // The followers must take a leader that is cut off for dead, and so not wait for it.
            PongPromisesNothing => {
                (plan.clients, plan.keys, plan.think_us) = (2, 1, SECOND);
                (plan.fault_every, plan.has_false_alarms) = (2 * SECOND, false);
                plan.refuses_when_cut = true;
                vec![LeaderCutOff]
            }
            // A holder must be cut off during a transfer between the other two.
            TransferIgnoresReadLeases => {
                (plan.clients, plan.keys, plan.think_us) = (10, 1, 30 * MILLISECOND);
                vec![TransferCutOff]
            }
            UndecidedKeyRead => {
                (plan.has_transactions, plan.shards) = (true, 2);
                (plan.clients, plan.think_us) = (8, 20 * MILLISECOND);
                plan.calm_at = 4 * SECOND;
                vec![Partition]
            }
            ExpiryJudgedByFollower | StandingLeaseIgnoresSlew => {
                (plan.expiry_readers, plan.clients) = (6, 0);
                (plan.think_us, plan.calm_at) = (20 * MILLISECOND, 4 * SECOND);
                plan.drift_ppm = DRIFT_PPM_MAX;
                if self == StandingLeaseIgnoresSlew {
                    (plan.calm_at, plan.has_false_alarms) = (8 * SECOND, false);
                    plan.think_us = 60 * MILLISECOND;
                }
                vec![ClockJump]
            }
            ReadOvertakesWrite => {
                (plan.has_counter, plan.think_us) = (true, 10 * MILLISECOND);
                (plan.shards, plan.calm_at) = (2, 4 * SECOND);
                vec![Transfer]
            }
            ForwardOvertakes => {
                (plan.has_counter, plan.think_us) = (true, 10 * MILLISECOND);
                vec![Transfer, Crash]
            }
            UnknownRepeated | ReplyBeforeCommit | UnknownToldAsFailed => {
                busy(plan);
                vec![Crash, LeaderCutOff]
            }
            // Replies must be lost, or commands delayed, while the leader goes on.
            LateCopyApplied | SurvivorResubmitted => {
                busy(plan);
                (plan.has_counter, plan.network.delay_us) = (true, (50, 8 * MILLISECOND));
                plan.consumers = 3 * usize::from(self == LateCopyApplied);
                plan.has_transactions = self == LateCopyApplied;
                plan.shards = 2;
                plan.pause_ms_max = 1800;
                match self {
                    SurvivorResubmitted => vec![Pause],
                    _ => vec![Crash, LeaderCutOff, BadNetwork],
                }
            }
            // A leader must stop between a commit and its reply. Without crashes, few pops have an
            // unknown outcome that would excuse a lost element.
            PopNotRecorded | ReadNotLogged | NoOpNotLogged => {
                (plan.clients, plan.think_us) = (0, 20 * MILLISECOND);
                plan.fault_every = 300 * MILLISECOND;
                plan.consumers = 3 * usize::from(self == PopNotRecorded);
                (plan.shards, plan.network.delay_us) = (2, (MILLISECOND, 8 * MILLISECOND));
                (plan.downtime_ms_max, plan.calm_at) = (100, 8 * SECOND);
                plan.consumers_never_leave = true;
                if self != PopNotRecorded {
                    plan.settings.add("local-reads", &["no"]);
                    (plan.pipeliners, plan.fault_every) = (10, 100 * MILLISECOND);
                }
                if self == NoOpNotLogged {
                    // The leader must be idle, or it logs the write anyway.
                    let choice = plan.seed as usize;
                    (plan.shards, plan.pipeliners) = (1, 1 + choice % 3);
                    plan.fault_every = [60, 200][choice % 2] * MILLISECOND;
                    (plan.has_subscribers, plan.calm_at) = (false, 15 * SECOND);
                }
                vec![LinkReset]
            }
            AnswerBeforeWrite | AnswerBeforeSync => {
                plan.mode = DurabilityMode::Always;
                vec![CrashInDiskCall, PowerCut]
            }
            SuspectIgnored => {
                plan.mode = DurabilityMode::Everysec;
                vec![PowerCut]
            }
            StampGoesBack => vec![ClockJump, Transfer, Crash],
            MessageOfAnotherGroup => {
                busy(plan);
                plan.shards = 2;
                vec![Crash, LeaderCutOff]
            }
            DecisionAnsweredEarly
            | DecisionForgottenEarly
            | DecisionTakenForRefused
            | TransactionRepeated
            | PromisesNotLocked
            | PromisesNotInSnapshot
            | DoubtDecidedAlone
            | ProposesTooEarly
            | LostLocksIgnored => {
                busy(plan);
                (plan.has_transactions, plan.shards) = (true, 2);
                plan.two_phase_machines = u32::MAX;
                (plan.segment_bytes, plan.log_bytes_max) = (4096, 4096);
                vec![Crash, Crash, LeaderCutOff, Transfer]
            }
            OrphanCommitsAlone
            | OrphanAbortsAlone
            | LostVoteTakenForConsent
            | StagedKeysNotLocked => {
                busy(plan);
                (plan.has_transactions, plan.shards) = (true, 2);
                vec![Crash, Crash, LeaderCutOff, Transfer]
            }
            // An RF.STAGE must be delayed until another shard has given up on its coordinator.
            FenceNotRaised | LostVoteTakenForRefusal => {
                (plan.clients, plan.think_us) = (10, 60 * MILLISECOND);
                (plan.has_transactions, plan.shards) = (true, 3);
                (plan.founders, plan.calm_at) = (VOTERS + 1, 14 * SECOND);
                (plan.fault_every, plan.has_false_alarms) = (1500 * MILLISECOND, false);
                plan.network.delay_us = (MILLISECOND, 20 * MILLISECOND);
                if self == LostVoteTakenForRefusal {
                    plan.settings.add("unavailable-wait-ms", &["200"]);
                }
                vec![Partition, LeaderCutOff]
            }
            CopiesNotValidated | ReadSeesHalf | WatchIgnored | WatchIgnoredByLocks
            | AsidesRunAfterAbort => {
                plan.has_asides = self == AsidesRunAfterAbort;
                (plan.has_transactions, plan.shards) = (true, 2);
                (plan.clients, plan.think_us) = (8, 10 * MILLISECOND);
                plan.watchers = 2 * usize::from(!matches!(self, CopiesNotValidated | ReadSeesHalf));
                plan.calm_at = 4 * SECOND;
                vec![Transfer]
            }
            AgeIgnored
            | ChangeIgnored
            | LanesOvertake
            | RunOvertakes
            | LockedCommandOvertaken
            | DeleteInParts => {
                (plan.founders, plan.replicas, plan.shards, plan.workers_max) =
                    (VOTERS + 2, VOTERS, 3, 1);
                (plan.historians, plan.clients) = (6, 0);
                (plan.think_us, plan.calm_at) = (40 * MILLISECOND, 6 * SECOND);
                // Two writes must fit into the delay of one read.
                plan.network.delay_us = (50, 500);
                (plan.network.late_per_mille, plan.network.late_us_max) = (100, 120 * MILLISECOND);
                if self == LanesOvertake {
                    // A pipeline that arrives at once is deferred as a whole.
                    plan.kernel.window_bytes = 48;
                } else if self == LockedCommandOvertaken {
                    (plan.historians, plan.think_us) = (8, 10 * MILLISECOND);
                    plan.settings.add("local-reads", &["no"]);
                }
                vec![Transfer]
            }
            PublishAnsweredEarly | MessagesInOrderOfArrival => {
                (plan.has_subscribers, plan.think_us, plan.clients) = (true, 10 * MILLISECOND, 1);
                (plan.first_fault_at, plan.calm_at) = (4 * SECOND, 5 * SECOND);
                plan.network.delay_us = (MILLISECOND, 20 * MILLISECOND);
                vec![Transfer]
            }
            // A command must arrive between a commit and its completion at another shard.
            LockedKeyRead | LocksEndBeforeApply => {
                (plan.has_transactions, plan.shards) = (true, 2);
                (plan.clients, plan.think_us) = (8, 10 * MILLISECOND);
                (plan.two_phase_machines, plan.calm_at) = (u32::MAX, 6 * SECOND);
                vec![Crash, LeaderCutOff, BadNetwork, Transfer]
            }
            WakeUpLost | BlockingTimeoutIgnored | BlockedAtFormerLeader => {
                (plan.consumers, plan.clients, plan.calm_at) = (3, 0, 4 * SECOND);
                vec![Transfer]
            }
            EvictionNotForwarded => {
                plan.cache_policy = Some("allkeys-lru");
                vec![Transfer]
            }
            VoteNotWritten
            | EntryAppliedTwice
            | SnapshotBehindItsIndex
            | SnapshotIncomplete
            | SessionsNotInSnapshot
            | LogFreedTooEarly
            | LogTruncatedAtRecovery => {
                busy(plan);
                (plan.segment_bytes, plan.log_bytes_max) = (4096, 4096);
                vec![Crash]
            }
            // A voter must crash and come back within one election.
            TermLostAtRestart => {
                (plan.fault_every, plan.downtime_ms_max) = (150 * MILLISECOND, 100);
                vec![Crash, Transfer, TransferCutOff]
            }
            DamageAccepted => {
                busy(plan);
                plan.segment_bytes = 4096;
                vec![FlippedBit]
            }
            StaleRouteAccepted | SplitOvertakes => {
                (plan.has_counter, plan.think_us) = (true, 5 * MILLISECOND);
                (plan.shards, plan.splits, plan.calm_at) = (3, 3, 6 * SECOND);
                plan.network.delay_us = (MILLISECOND, 8 * MILLISECOND);
                vec![Transfer]
            }
            SplitIgnoresTransactions => {
                (plan.has_transactions, plan.clients) = (true, 8);
                (plan.think_us, plan.calm_at) = (10 * MILLISECOND, 6 * SECOND);
                (plan.shards, plan.splits) = (4, 2);
                vec![Transfer]
            }
            JoinAppendedWithoutKeys => {
                (plan.sharing, plan.shards, plan.splits) = (Sharing::Later, 5, 0);
                vec![Partition, LinkReset, BadNetwork, Crash]
            }
            // A join must fall between the expiry of a key and its removal.
            JoinTurnsClockBack | ReadLeaseOutlivesJoin => {
                (plan.sharing, plan.shards, plan.splits) = (Sharing::Later, 3, 0);
                (plan.expiry_readers, plan.clients, plan.short_ttl_ms) = (3, 0, (10, 40));
                (plan.clock_skew_us, plan.think_us) = (200 * MILLISECOND, 20 * MILLISECOND);
                (plan.workers_max, plan.threads_per_worker_max) = (1, 1);
                vec![Transfer]
            }
            RetiredAtOnce => {
                (plan.sharing, plan.shards, plan.splits) = (Sharing::Later, 5, 0);
                (plan.has_transactions, plan.clients, plan.think_us) = (true, 8, 10 * MILLISECOND);
                vec![Crash, Pause, Partition]
            }
            SplitNotRecorded | ParentSavedFirst => {
                (plan.shards, plan.splits, plan.clients) = (4, 6, 2);
                (plan.fault_every, plan.downtime_ms_max) = (1500 * MILLISECOND, 100);
                plan.mode = DurabilityMode::Always;
                (plan.segment_bytes, plan.log_bytes_max) = (4096, 4096);
                vec![PowerCut, CrashInDiskCall, CrashInDiskCall, CrashInDiskCall]
            }
            ExclusionNotAgreed | ExclusionReused => {
                (plan.replicas, plan.shards, plan.fault_every) = (2, 3, 2500 * MILLISECOND);
                vec![LeaderCutOff]
            }
            ExclusionEndsPromise => {
                busy(plan);
                (plan.replicas, plan.shards, plan.fault_every) = (2, 3, 2 * SECOND);
                plan.network.delay_us = (100, 300);
                (plan.refuses_when_cut, plan.has_false_alarms) = (true, true);
                vec![LeaderCutOff, Partition]
            }
            PairChangedInOneStep => {
                busy(plan);
                (
                    plan.replicas,
                    plan.shards,
                    plan.changes_replicas,
                    plan.cuts_changes,
                ) = (2, 3, true, true);
                plan.network.delay_us = (MILLISECOND, 8 * MILLISECOND);
                vec![LinkReset]
            }
            MembershipForgotten => vec![Crash, Wipe],
            WipedVoterReturns | ReplicaIdReused => vec![Wipe, LeaderCutOff],
            // The demoted voters must keep running, beside replicas that have not received the change.
            ChangeUncheckedForOthers => {
                (plan.founders, plan.spares, plan.shards) = (VOTERS + 1, 1, 2);
                plan.cuts_changes = true;
                plan.network.delay_us = (MILLISECOND, 8 * MILLISECOND);
                vec![Join, Leave, Join]
            }
            _ => panic!("{self:?} needs a plan"),
        };
        // A plan asks for several groups by its number of shards.
        if plan.shards == 1 {
            plan.sharing = Sharing::Default;
        }
    }
}
