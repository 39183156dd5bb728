//! The timers on which the nodes of a cluster depend, and the relations between them. The compiler checks the relations.
//!
//! Nodes of different releases run side by side, so a value may change only if the relations also hold between old and new ones.
//! Timers that concern one node alone, such as polling intervals, stay with their code.

use std::time::Duration;

const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// In microseconds, the unit of [`Monotonic`](crate::Monotonic).
#[must_use]
pub const fn us(timer: Duration) -> u64 {
    timer.as_micros() as u64
}

/// In milliseconds, the unit of a group's clock.
#[must_use]
pub const fn ms(timer: Duration) -> u64 {
    timer.as_millis() as u64
}

/// In [ticks](TICK). Unlike time, these do not pass while a process is paused.
#[must_use]
pub const fn ticks(timer: Duration) -> u64 {
    assert!(us(timer).is_multiple_of(us(TICK)));
    us(timer) / us(TICK)
}

/// In [cycles](CYCLE).
#[must_use]
pub const fn cycles(timer: Duration) -> u32 {
    assert!(us(timer).is_multiple_of(us(CYCLE)));
    (us(timer) / us(CYCLE)) as u32
}

/// The microseconds that a timer can take on another node's clock. The rates of two clocks may differ by a tenth.
const fn with_drift(timer: Duration) -> u64 {
    us(timer) + us(timer) / 10
}

// Raft.

/// The interval between Raft ticks.
pub const TICK: Duration = millis(50);
/// The interval between a worker's periodic tasks, as with Redis' default `hz` of 10.
pub const CYCLE: Duration = millis(100);
/// The interval between a leader's heartbeats.
pub const HEARTBEAT: Duration = millis(100);
/// How long a voter supports no candidate after it has answered its leader.
pub const ELECTION_TIMEOUT: Duration = millis(500);
/// A leader's lease ends this much before the promises of its voters.
pub const DRIFT_MARGIN: Duration = millis(50);
/// A follower campaigns after this much silence, plus a random part of [`CAMPAIGN_JITTER`].
pub const CAMPAIGN_WAIT: Duration = millis(700);
/// See [`CAMPAIGN_WAIT`].
pub const CAMPAIGN_JITTER: Duration = millis(350);
/// The lease of a leader is certainly over this long after it has lost its quorum.
pub const LEADER_LEASE_OVER: Duration = secs(1);
/// How long an ordered leadership transfer waits for the group to drain before it is abandoned. Together with the transfer's own
/// timeout, this is less than the default `unavailable-wait-ms`.
pub const TRANSFER_DRAIN: Duration = millis(500);
/// A node abandons a snapshot transfer after this long.
pub const SNAPSHOT_TRANSFER: Duration = secs(590);
/// A leader that has no result of a snapshot transfer after this long starts another.
pub const SNAPSHOT_TIMEOUT: Duration = secs(600);

// Invariant 6: no other leader is elected during a lease.
const _: () =
    assert!(with_drift(ELECTION_TIMEOUT.saturating_sub(DRIFT_MARGIN)) <= us(ELECTION_TIMEOUT));
const _: () = assert!(us(ELECTION_TIMEOUT) <= us(CAMPAIGN_WAIT));
const _: () = assert!(with_drift(ELECTION_TIMEOUT) <= us(LEADER_LEASE_OVER));
// A lease survives lost heartbeats.
const _: () = assert!(3 * us(HEARTBEAT) < us(ELECTION_TIMEOUT) - us(DRIFT_MARGIN));
const _: () = assert!(us(SNAPSHOT_TRANSFER) < us(SNAPSHOT_TIMEOUT));

// Failure detection.

/// The interval between two rounds of pings while a worker has work. Rounds start at ticks, so this is just below two of them.
pub const BUSY_PING: Duration = millis(90);
/// The same while it has none: just below five ticks.
pub const IDLE_PING: Duration = millis(240);
/// A support ends after this long without an answer, counted in ticks. Its node then loses its waiters and locks.
pub const SUPPORT_SILENCE: Duration = millis(400);
/// A longer gap between two of a node's own ticks is a stall: other nodes may have given up on it.
pub const STALL: Duration = millis(400);
/// A node that has been silent for this long is probed.
pub const PEER_SILENCE: Duration = millis(220);
/// The same while the pings between idle workers are all the traffic.
pub const IDLE_PEER_SILENCE: Duration = millis(350);
/// A probe excuses a node's leaders and locks only during this much silence. Its worker is stalled then, and clients of other nodes
/// must not wait for it.
pub const EXCUSED_SILENCE: Duration = millis(650);
/// How long a probe counts that has found a node alive or executing a command.
pub const PROBE_VALID: Duration = millis(500);
/// How long after its last message a silent replica may be considered busy.
pub const BUSY_MAX: Duration = secs(5);
/// How long the meta group waits for a leader that executes a command.
pub const BUSY_META_LEADER: Duration = secs(5);
/// The same with node leases.
pub const BUSY_META_LEADER_WITH_LEASES: Duration = secs(2);
/// An impaired node repeats its report at this interval.
pub const IMPAIRMENT_REPEAT: Duration = millis(250);
/// Another node's report of its impairment is valid for this long.
pub const IMPAIRMENT_VALID: Duration = secs(3);

// A healthy node is not probed, and a busy one is probed before its followers campaign.
const _: () =
    assert!(2 * us(HEARTBEAT) < us(PEER_SILENCE) && 2 * us(PEER_SILENCE) < us(ELECTION_TIMEOUT));
const _: () =
    assert!(us(IDLE_PING) < us(IDLE_PEER_SILENCE) && us(IDLE_PEER_SILENCE) < us(SUPPORT_SILENCE));
// A node notices every stall after which its blocked commands may have been returned.
const _: () = assert!(us(STALL) <= us(SUPPORT_SILENCE));
const _: () = assert!(3 * us(IMPAIRMENT_REPEAT) < us(IMPAIRMENT_VALID));

// Node leases and resets.

/// The interval between a node's check-ins, unless the topology changes or leases are short.
pub const CHECK_IN: Duration = secs(1);
/// A node that has checked in within this long is up.
pub const NODE_UP: Duration = secs(3);
/// How long a node lease lasts on the node's clock, from the sending of the check-in.
pub const NODE_LEASE: Duration = secs(6);
/// When it has certainly expired on the meta leader's clock, from the receipt of the check-in. Both are constants, so that no change
/// of a setting can shorten the wait.
pub const NODE_LEASE_OVER: Duration = secs(8);
/// [`NODE_LEASE`] for [short leases](crate::Topology::has_short_leases), which may lapse for a moment during an election.
pub const SHORT_NODE_LEASE: Duration = millis(1200);
/// [`NODE_LEASE_OVER`] for short leases.
pub const SHORT_NODE_LEASE_OVER: Duration = millis(1850);
/// A command that outlasts the node leases lets them expire on every node. This is enough time for all to get new ones.
pub const NODE_LEASE_RENEWAL: Duration = millis(1500);
/// Before a reset, a group whose remaining replicas might elect a leader gets this long to do it.
pub const LAST_ELECTION: Duration = secs(3);
/// The same for the rest of a pair that the topology shows to be current, so that it needs only an exclusion to take over.
pub const PAIR_TAKEOVER: Duration = secs(30);

// No node serves a group that has been reset, even if a deposed meta leader has granted its lease.
const _: () = assert!(with_drift(NODE_LEASE) + us(ELECTION_TIMEOUT) <= us(NODE_LEASE_OVER));
const _: () =
    assert!(with_drift(SHORT_NODE_LEASE) + us(ELECTION_TIMEOUT) <= us(SHORT_NODE_LEASE_OVER));
// A node lease outlasts the replacement of a busy meta leader.
const _: () = assert!(
    us(CHECK_IN) + us(BUSY_META_LEADER_WITH_LEASES) + us(CAMPAIGN_WAIT) + us(CAMPAIGN_JITTER)
        < us(NODE_LEASE)
);
const _: () = assert!(2 * us(CHECK_IN) < us(NODE_UP));
// Invariant 16: a reset is the last resort.
const _: () = assert!(2 * (us(CAMPAIGN_WAIT) + us(CAMPAIGN_JITTER)) < us(LAST_ELECTION));

// Metadata leases.

/// How long a node may act on its users and functions, from the sending of the request that has confirmed them.
pub const METADATA_LEASE: Duration = millis(3200);
/// When that lease has certainly expired on the clock of the node that has granted it.
pub const METADATA_LEASE_OVER: Duration = millis(3520);
/// A node asks all others once its lease is this old. Its reports to the meta leader normally renew it sooner.
pub const METADATA_LEASE_RENEWAL: Duration = millis(1400);
/// How long it waits for their answers.
pub const METADATA_LEASE_REQUEST: Duration = millis(700);

const _: () = assert!(with_drift(METADATA_LEASE) <= us(METADATA_LEASE_OVER));
// The lease outlasts a lost round.
const _: () =
    assert!(us(METADATA_LEASE_RENEWAL) + 2 * us(METADATA_LEASE_REQUEST) < us(METADATA_LEASE));

// Forwarded commands and reads.

/// A group drops a session that has not been used for this long.
pub const SESSION_IDLE: Duration = secs(300);
/// A session is used this often while one of its commands is blocked.
pub const SESSION_KEEP_ALIVE: Duration = secs(60);
/// Commands that are still not refused this long after the last refusal are in doubt. Counted in ticks.
pub const REFUSALS_OVER: Duration = millis(300);
/// A batch of reads is given up after this long. Counted in ticks.
pub const READ_BATCH_TIMEOUT: Duration = millis(200);
/// An unused route of batched reads ends after this long. Counted in ticks.
pub const READ_ROUTE_IDLE: Duration = secs(5);
/// A node keeps its read leases for this long after its last read. One read counts for all groups, because a client that reads one
/// key is about to read others.
pub const READ_LEASES_IDLE: Duration = secs(10);
/// Reads fail if the local replica has not applied their committed anchor after this long. Counted in ticks.
pub const ANCHOR_TIMEOUT: Duration = secs(5);

// The record of a blocked command survives lost keep-alives.
const _: () = assert!(3 * us(SESSION_KEEP_ALIVE) < us(SESSION_IDLE));
const _: () = assert!(us(READ_ROUTE_IDLE) < us(READ_LEASES_IDLE));

// Transactions.

/// How long a command may wait for locks.
pub const LOCK_WAIT: Duration = secs(10);
/// Locks that nothing depends on expire after this long, unless their coordinator renews them.
pub const LOCK_EXPIRY: Duration = secs(5);
/// The interval at which locks are checked for expiry, and waiting RF.FORGET steps are sent.
pub const LOCK_CHECK: Duration = millis(500);
/// How often a leader that keeps other groups' parts of transactions asks those groups to sync them.
pub const PARTS_SYNC: Duration = millis(500);
/// How often a leader logs that it is still waiting for such parts after a power cut.
pub const REPAIR_WARNING: Duration = secs(30);
/// The interval at which a coordinator renews its locks.
pub const LOCK_RENEWAL: Duration = secs(1);
/// The first renewal comes this long after a command has moved to another thread. Divisions, joins and leadership transfers then wait
/// for it. Counted in cycles.
pub const LONG_COMMAND: Duration = millis(200);
/// How long locks are held for a local replica to catch up. The leader then has to send the values.
pub const LOCAL_COPY_WAIT: Duration = millis(500);
/// A batch of runs waits this long for a group that has no leader.
pub const LEADERLESS_STALL: Duration = millis(200);
/// It waits this long for any other, and not at all for a key that has been locked for this long.
pub const BATCH_STALL: Duration = secs(1);
/// A prepare or stage record is an orphan after this long. Counted in cycles, as are the next four.
pub const PREPARED_ORPHAN: Duration = millis(600);
/// The same at a new leader, because the keys have already waited for the election.
pub const INHERITED_ORPHAN: Duration = millis(200);
/// The interval between attempts to finish such an orphan, for which keys wait.
pub const PREPARED_ORPHAN_RETRY: Duration = secs(1);
/// A commit record is an orphan, and may be dropped, after this long.
pub const COMMITTED_ORPHAN: Duration = secs(7);
/// The interval between attempts to finish such an orphan.
pub const COMMITTED_ORPHAN_RETRY: Duration = secs(4);
/// For this long after sending RF.COMMIT or RF.STAGE, a coordinator takes a missing record to mean that there was no commit.
pub const OUTCOME_KNOWN: Duration = secs(4);
/// Replicas keep the replies of a transaction that is finished this long after it was staged.
pub const LATE_FINISH: Duration = millis(400);
/// For how long they keep them.
pub const LATE_REPLIES_KEPT: Duration = secs(8);

// A transaction that has committed is never retried.
const _: () = assert!(us(OUTCOME_KNOWN) * 3 / 2 < us(COMMITTED_ORPHAN) - us(CYCLE));
// The replies of an orphan are there for as long as its commit record.
const _: () = assert!(
    us(LATE_FINISH) < us(PREPARED_ORPHAN) - us(CYCLE)
        && us(COMMITTED_ORPHAN) <= us(LATE_REPLIES_KEPT)
);
const _: () =
    assert!(3 * us(LOCK_RENEWAL) < us(LOCK_EXPIRY) && us(LOCAL_COPY_WAIT) < us(LOCK_EXPIRY));

// Divisions and joins.

/// Commands that were planned before a node knew of a division or join get at least this long to finish.
pub const REGROUP_SETTLE: Duration = millis(200);
/// The division or join waits at most this long for them.
pub const REGROUP_IN_FLIGHT: Duration = secs(5);
/// After this long, only the leader and a quorum have to be ready for it.
pub const REGROUP_READY: Duration = secs(30);
/// Messages for a child wait this long for a parent that makes no progress. The leader then sends a snapshot.
pub const CHILD_WAIT: Duration = secs(5);
/// The target's leader gets this long to freeze its own replica of the source, before another one is made leader.
pub const JOIN_LEADER_WAIT: Duration = millis(300);
/// A follower holds a join back this long for its source to freeze. A snapshot of the target then takes the join's place.
pub const JOIN_FOLLOWER_WAIT: Duration = secs(3);
/// A source is kept this long after its join, so that other nodes can still settle their sessions with it.
pub const JOINED_SOURCE_KEPT: Duration = secs(15);

// No node is passed over while it still waits for its commands.
const _: () = assert!(us(REGROUP_SETTLE) + us(REGROUP_IN_FLIGHT) < us(REGROUP_READY));
