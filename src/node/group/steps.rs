//! How a group's leader admits transaction steps, and commands on locked keys. Decides what may
//! join the turn and what waits; routing is the worker's job.

use ringfort_cluster::{timers, Monotonic};
use ringfort_commands::internal::exclusive::{list_some, lists_all, write_sizes};
use ringfort_commands::internal::sessions::SESSION;
use ringfort_commands::internal::SLOT_KEYS;
use ringfort_commands::search::POSITION;
use ringfort_commands::steps::{Ending, LockMode, Step, Ticket, LOST, STALLED, TAKEN, WATCHED};
use ringfort_commands::Call;
use ringfort_protocol::{OwnedArgs, Reply};
use ringfort_store::{Databases, Keyspace, TxnRecord, ValueRef};

use super::locks::{caller_of, is_exclusive, Admission, Locks};
use super::values::{are_too_large, hand_over, values, LockOptions, LockReply, Stamps};
use super::GroupReplica;
use crate::reply::io::{Forwarded, Gathered};
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::target::ReplyTo;

const IN_PROGRESS: &str = "TRYAGAIN the transaction is still in progress";
const REPAIRING: &str = "TRYAGAIN the group is recovering from a power cut";
const RENEWED: &str = "RF.RENEWED the step needs no reply";
const INVALID: &str = "ERR invalid transaction step";
const TOO_LARGE: &str = "ERR the script reads too much data from keys that are not in KEYS; run it in steps. No changes were made";

/// Bytes of unapplied entries that are searched for a key.
const SEARCHED_BYTES_MAX: usize = 64 << 10;

impl GroupReplica {
    /// Whether commands have to go through [`GroupReplica::admit`].
    #[inline(always)]
    pub fn is_locked(&self) -> bool {
        self.locks.is_some()
    }

    /// Whether a key is locked, or a command waits for it.
    pub fn is_claimed(&self, key: &[u8]) -> bool {
        self.locks.as_ref().is_some_and(|it| it.is_claimed(key))
    }

    /// The lock table, created if necessary. Must be called before each transaction step.
    pub fn locks_mut(&mut self) -> &mut Locks {
        self.databases.note_settled(true);
        self.locks.get_or_insert_default()
    }

    /// Whether a command may join the turn. [`GroupReplica::take_unlocked`] returns one that waits.
    pub fn admit(&mut self, call: &Invocation, target: ReplyTo, now: Monotonic) -> Admission {
        let group = self.id;
        let copy = || Forwarded::new(call, group, target);
        let wait = |locks: &mut Locks| locks.admit(call, now, copy);
        let Some(kind) = call.command.step else {
            // The node's own writes pass: expiry and eviction.
            let is_own = target.waiter.is_nobody();
            // So does the upkeep of sessions, for which the steps of a transaction may be held.
            let is_own = is_own || call.command.command.name == SESSION;
            let is_own = is_own || planted!(LockedKeyRead) && !call.command.is_write;
            let locks = self.locks.as_deref_mut().filter(|_| !is_own);
            return locks.map_or(Admission::GoesOn, wait);
        };
        let Some((id, step)) = Step::parse(kind, &call.args) else {
            return Admission::Refused(INVALID);
        };
        let may_abort = matches!(
            step,
            Step::Resolve(_) | Step::Seal | Step::Finish(Ending::Abort)
        );
        if may_abort && self.may_have_lost(id) {
            return Admission::Refused(REPAIRING);
        }
        let locks = self.locks_mut();
        let require = |condition: bool, error| match condition {
            true => Admission::GoesOn,
            false => Admission::Refused(error),
        };
        match step {
            Step::Lock(mode) | Step::LockAll(mode) => match mode {
                LockMode::Probe => Admission::GoesOn,
                LockMode::Running | LockMode::Waiting => {
                    locks.renew(id, mode == LockMode::Running, now);
                    Admission::Refused(RENEWED)
                }
                LockMode::List | LockMode::Position => require(locks.holds(id), LOST),
                LockMode::More if !locks.holds(id) => Admission::Refused(LOST),
                LockMode::More => require(locks.lock_more(call, id), TAKEN),
                _ if locks.holds(id) => Admission::GoesOn,
                LockMode::Reserve => locks.reserve(call, id, now, copy()),
                LockMode::Queue(ticket) if ticket != Ticket::NONE => {
                    locks.use_reservation(call, id, ticket, now, copy())
                }
                _ if locks.try_lock(call, id, &target, now) => Admission::GoesOn,
                LockMode::Try if !locks.is_free_soon(call) => Admission::Refused(TAKEN),
                LockMode::Try | LockMode::Queue(_) => wait(locks),
            },
            Step::Stage(head) => match head.is_locked || locks.try_lock(call, id, &target, now) {
                true => require(locks.bind_stage(id, &head), LOST),
                false if locks.is_free_soon(call) => wait(locks),
                false if head.is_run && locks.meets_stalled(call, now) => {
                    Admission::Refused(STALLED)
                }
                false => Admission::Refused(TAKEN),
            },
            Step::Take if !locks.try_lock(call, id, &target, now) => Admission::Refused(TAKEN),
            Step::Finish(_) if planted!(LocksEndBeforeApply) && locks.release(id) => {
                Admission::GoesOn
            }
            Step::Prepare | Step::Commit if planted!(LostLocksIgnored) && !locks.holds(id) => {
                Admission::GoesOn
            }
            Step::Take | Step::Prepare => require(locks.bind(id), LOST),
            Step::Commit => require(locks.bind_commit(id), LOST),
            Step::Finish(_) | Step::Seal | Step::Release => {
                locks.end_soon(id);
                Admission::GoesOn
            }
            Step::Outcome => require(locks.revoke(id, caller_of(&target)), IN_PROGRESS),
            Step::Resolve(_) | Step::Forget | Step::Sync | Step::Trim | Step::Redo => {
                Admission::GoesOn
            }
        }
    }

    /// The commands whose keys are free again, in order. Called in every turn while there are
    /// locks.
    pub fn take_unlocked(&mut self, now: Monotonic) -> Vec<Forwarded> {
        let settled = self.databases.take_settled();
        let Some(locks) = &mut self.locks else {
            return Vec::new();
        };
        for id in settled {
            locks.release(id);
        }
        locks.take_ready(now)
    }

    /// Whether it stores anything about transactions that other groups may need.
    pub fn has_records(&self) -> bool {
        self.databases.has_txn_records() || !self.databases.groups_with_parts().is_empty()
    }

    /// Whether a transaction may be about to flush or swap databases here.
    pub fn has_exclusive_transaction(&self) -> bool {
        self.locks
            .as_ref()
            .is_some_and(|it| it.has_bound_exclusive())
            || self
                .databases
                .txn_records()
                .iter()
                .any(|it| is_exclusive(&it.1))
    }

    /// Drops the lock table if it is empty. Returns false if it is in use.
    pub fn drop_idle_locks(&mut self) -> bool {
        let is_idle = self.locks.as_ref().is_none_or(|locks| locks.is_empty());
        if is_idle {
            self.databases.note_settled(false);
            self.locks = None;
        }
        is_idle
    }

    /// Handles a change of leadership or term. A new leader locks the keys of prepared transactions
    /// before it serves. Returns the commands that waited for locks, to be routed again.
    pub fn on_leader_change(
        &mut self,
        leads: bool,
        same_term: bool,
        now: Monotonic,
    ) -> Vec<Forwarded> {
        let locks = self.locks.as_mut();
        let waiting = locks.map_or_else(Vec::new, |locks| locks.step_down(same_term));
        if leads && self.databases.has_txn_records() && !planted!(PromisesNotLocked) {
            for (id, record) in self.databases.txn_records() {
                if !matches!(record, TxnRecord::Committed { .. }) {
                    self.locks_mut().lock_prepared(id, &record, now);
                }
            }
        }
        self.repair = None;
        self.update_repair();
        waiting
    }

    /// Expires stale locks, and returns the commands that have waited too long.
    pub fn expire_locks(&mut self, now: Monotonic) -> Vec<Forwarded> {
        let Some(locks) = &mut self.locks else {
            return Vec::new();
        };
        // If the turn has writes, proposing them makes this call.
        if self.turn.writes.is_empty() {
            locks.proposed(self.replica.last_index());
        }
        locks.expire(now, timers::us(timers::LOCK_EXPIRY), |id, end| {
            self.applied.0 >= end && self.databases.txn_record(id).is_none()
        });
        locks.take_overdue(now, timers::us(timers::LOCK_WAIT))
    }

    /// Whether this replica knows of a write to the key that it has not applied. This is a guess.
    /// Hash fields with a TTL count too, because their expiry does not change the key's stamp.
    pub fn may_change_soon(&self, database: Option<u16>, key: &[u8]) -> bool {
        let has_expiring_fields = |it: &Keyspace| match it.peek(key, self.applied_clock) {
            Some(ValueRef::Hash(hash)) => hash.deadline_bound().is_some(),
            _ => false,
        };
        let mut bytes = 0;
        let mut keyspaces = self.databases.in_use_among(database);
        keyspaces.any(|(_, it)| it.is_pinned(key) || has_expiring_fields(it))
            || self
                .locks
                .as_ref()
                .is_some_and(|locks| locks.is_claimed(key))
            || self.replica.unapplied().any(|entry| {
                bytes += entry.data.len();
                bytes > SEARCHED_BYTES_MAX || memchr::memmem::find(&entry.data, key).is_some()
            })
    }

    /// Runs a step that needs no log entry. `into` takes the locked values for a local coordinator.
    pub(super) fn run_leader(
        &mut self,
        call: &Call,
        into: Option<&mut Vec<Gathered>>,
        reply: &mut Reply,
    ) {
        if call.arg(0) == POSITION.as_bytes() {
            return self.reply_with_position(call, reply);
        } else if call.arg(0) == SLOT_KEYS.as_bytes() {
            return self.reply_with_slot_keys(call, reply);
        }
        let Some((id, step)) = Step::of(&call.args) else {
            return reply.error(INVALID);
        };
        let locks = self.locks.as_mut();
        match step {
            Step::Lock(LockMode::Probe) | Step::LockAll(LockMode::Probe) => reply.ok(),
            Step::Lock(LockMode::Reserve) | Step::LockAll(LockMode::Reserve) => {
                match locks.and_then(|it| it.ticket_of(id)) {
                    Some(ticket) => reply.int(ticket.0 as i64),
                    None => reply.error(LOST),
                }
            }
            Step::Lock(_) | Step::LockAll(_) if !locks.as_ref().is_some_and(|it| it.holds(id)) => {
                reply.error(LOST)
            }
            Step::Lock(_) => self.reply_to_lock(call, into, reply),
            Step::LockAll(LockMode::Position) => self.reply_with_position(call, reply),
            Step::LockAll(LockMode::List) if !lists_all(&call.args) => {
                let listed = list_some(self.databases.keyspace(call.database), call, reply);
                listed.unwrap_or_else(|error| error.write(reply));
            }
            Step::LockAll(LockMode::List) => {
                let args = OwnedArgs::new([b"KEYS", call.arg(call.len() - 1)]);
                let (args, mut names) = (args.as_args(), Vec::new());
                self.read(
                    CommandLine::of(args).command,
                    &Call { args, ..*call },
                    &mut names,
                );
                reply.raw(&names);
            }
            Step::LockAll(_) => write_sizes(&self.databases, call, reply),
            Step::Release => reply.int(i64::from(locks.is_some_and(|it| it.release(id)))),
            // Admission has revoked the locks of an uncommitted transaction.
            Step::Outcome => reply.int(i64::from(self.databases.txn_record(id).is_some())),
            step => unreachable!("{step:?} is logged"),
        }
    }

    fn reply_to_lock(&mut self, call: &Call, into: Option<&mut Vec<Gathered>>, reply: &mut Reply) {
        let (options, data) = (LockOptions::read(call.arg(2)), &mut self.databases);
        if options
            .as_ref()
            .is_some_and(|it| !it.guards_hold(data, call.now) && !planted!(WatchIgnoredByLocks))
        {
            return reply.raw(WATCHED);
        }
        if are_too_large(data, call) {
            return reply.error(TOO_LARGE);
        }
        let stamps = options
            .as_ref()
            .map(|_| Stamps::encode(data, call, self.applied.0));
        let values = match into {
            Some(into) => hand_over(data, call, into),
            None if options.is_some_and(|it| it.omits_values(data, call)) => {
                self.replica.announce_commit();
                Vec::new()
            }
            None => values(data, call),
        };
        let (values, stamps) = (&values[..], stamps.as_deref().unwrap_or_default());
        let fence = Some(self.databases.fence()).filter(|it| *it > 0);
        LockReply {
            values,
            stamps,
            fence,
        }
        .write(reply);
    }
}

/// Whether a call is an RF.RESOLVE for a transaction on which the group has not voted.
pub(super) fn finds_no_vote(databases: &Databases, call: &Call) -> bool {
    matches!(Step::of(&call.args), Some((id, Step::Resolve(_))) if databases.txn_record(id).is_none())
}
