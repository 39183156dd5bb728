//! The lock table of a group's leader: which keys transactions have locked, and which commands wait
//! for them. It exists only in memory. Prepared transactions are part of the replicated data, so
//! the next leader locks their keys again before it serves.

mod claims;
pub mod reservations;

use ringfort_commands::steps::{id_of, StageHead, Step, Ticket};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringfort_cluster::{timers, Index, Monotonic};
use ringfort_commands::internal::effects::changes_databases;
use ringfort_commands::internal::sessions::{ANCHOR, SESSION};
use ringfort_commands::internal::sizes::SIZES;
use ringfort_commands::internal::staged::for_each_key_of_record;
use ringfort_commands::internal::two_phase::PreparedStep;
use ringfort_commands::search::POSITION;
use ringfort_store::{TransactionId, TxnRecord};

use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::target::{ReplyTo, Waiter};
use claims::{changed_keys, claim_of, key_of, locked_keys, Claim, Claims, Key};

const QUEUE_FULL: &str =
    "BUSY too many commands are waiting for transaction locks; the command was not applied";

/// Bytes of commands that may wait for the locks of one group.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// What a waiting command costs in addition to its arguments.
const WAITING_OVERHEAD_BYTES: usize = 256;

/// Each key of a transaction lets its locks last this much longer, because its script takes longer.
const KEY_HELD_US: u64 = 200;
const LARGE_HOLD_KEYS: usize = 10_000;

/// A worker of another node: the local worker that receives its commands, and its number there.
pub type RemoteCaller = (u16, u16);

/// The remote worker that waits for a reply, if any.
pub fn caller_of(target: &ReplyTo) -> Option<RemoteCaller> {
    match target.waiter {
        Waiter::Remote { caller, .. } => Some((target.worker, caller)),
        _ => None,
    }
}

/// The locks of one group, and the commands that wait for them.
#[derive(Default)]
pub struct Locks {
    holds: BTreeMap<TransactionId, Hold>,
    /// By ticket, which is the order of arrival except for [`reservations`].
    waiting: VecDeque<Waiting>,
    last_ticket: Ticket,
    /// The claims of both.
    claims: Claims,
    waiting_bytes: usize,
    /// A claim has ended since the last [`Locks::take_ready`].
    is_released: bool,
    /// A split or a repair has claimed the whole group.
    is_closed: bool,
}

/// The locks of one transaction.
struct Hold {
    /// The remote worker that coordinates it; None for a local one.
    owner: Option<RemoteCaller>,
    keys: Vec<Key>,
    /// It has locked the whole group. `keys` are then only those that it has fetched.
    is_exclusive: bool,
    since: Monotonic,
    /// Its next step could fail to arrive: the coordinator is remote, or a step had to be held.
    may_be_abandoned: bool,
    /// Its transaction may still be waiting at other groups.
    waits_elsewhere: bool,
    /// What its coordinator has last reported, if it has taken long.
    renewal: Option<Renewal>,
    /// Its effects are proposed or prepared.
    is_bound: bool,
    /// The step that ends it has been admitted.
    ends_soon: bool,
    /// Once this index is applied, the step that bound it is applied too, or never will be.
    log_end: Option<Index>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Renewal {
    /// With the time of the first such report.
    Running(Monotonic),
    Waiting,
}

struct Waiting {
    command: Forwarded,
    claim: Claim,
    since: Monotonic,
    ticket: Ticket,
    /// `command` has had its reply, and only keeps the place of its transaction's next step.
    is_reservation: bool,
    /// See [`Hold::waits_elsewhere`].
    waits_elsewhere: bool,
}

/// Whether a command may run now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    GoesOn,
    Waits,
    /// With the text of the error.
    Refused(&'static str),
}

impl Hold {
    fn new(target: &ReplyTo, claim: Claim, since: Monotonic) -> Self {
        Self {
            owner: caller_of(target),
            is_exclusive: claim.is_none(),
            keys: claim.unwrap_or_default(),
            since,
            may_be_abandoned: caller_of(target).is_some(),
            waits_elsewhere: false,
            renewal: None,
            is_bound: false,
            ends_soon: false,
            log_end: None,
        }
    }

    fn claim(&self) -> Option<&[Key]> {
        (!self.is_exclusive).then_some(&self.keys)
    }

    /// Only the first keys are compared, to bound the time.
    fn overlaps(&self, other: &Self) -> bool {
        let mut first = self.keys.iter().take(4);
        self.is_exclusive
            || other.is_exclusive
            || first.any(|key| other.keys.iter().take(64).any(|it| it == key))
    }

    fn runs_long(&self) -> bool {
        self.runs_since().is_some()
    }

    fn runs_since(&self) -> Option<Monotonic> {
        match self.renewal {
            Some(Renewal::Running(since)) if !self.is_bound => Some(since),
            _ => None,
        }
    }

    /// A local coordinator is still running the command. Such locks never expire: its steps cannot
    /// get lost, and it cannot die without the lock table.
    fn is_running_here(&self) -> bool {
        !self.is_bound && !self.may_be_abandoned
    }
}

impl Locks {
    /// Bytes of the commands that wait for locks.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    pub fn holds(&self, id: TransactionId) -> bool {
        self.holds.contains_key(&id)
    }

    pub fn is_empty(&self) -> bool {
        let is_empty = self.holds.is_empty() && self.waiting.is_empty() && !self.is_closed;
        assert!(
            !is_empty || self.claims.is_free(None),
            "invariant 19: no claim outlives its owner"
        );
        assert_eq!(
            self.waiting.is_empty(),
            self.waiting_bytes == 0,
            "invariant 19"
        );
        is_empty
    }

    /// Whether a transaction has proposed or prepared effects.
    pub(crate) fn has_bound(&self) -> bool {
        self.holds.values().any(|hold| hold.is_bound)
    }

    /// Whether a division or freeze has to wait. An exclusive transaction that lost its lock to a freeze could still prepare at the
    /// join's target. The join would then wait for it, and it for the frozen group.
    pub(crate) fn delays_regrouping(&self) -> bool {
        self.holds
            .values()
            .any(|hold| hold.is_bound || hold.is_exclusive)
    }

    /// [`Locks::has_bound`] for a transaction that has locked the whole group.
    pub(super) fn has_bound_exclusive(&self) -> bool {
        self.holds
            .values()
            .any(|hold| hold.is_bound && hold.is_exclusive)
    }

    /// Whether a transaction would be slow to repeat: it has run long, or holds at least [`LARGE_HOLD_KEYS`] keys.
    pub(crate) fn has_large_hold(&self) -> bool {
        (self.holds.values()).any(|hold| hold.keys.len() >= LARGE_HOLD_KEYS || hold.runs_long())
    }

    /// Whether a transaction's command is still running that had been reported as long by this time.
    pub(crate) fn runs_long_since(&self, time: Monotonic) -> bool {
        (self.holds.values().filter_map(Hold::runs_since)).any(|since| since <= time)
    }

    /// The coordinator of a transaction is alive, so its locks last as long as if they were new.
    pub(super) fn renew(&mut self, id: TransactionId, is_running: bool, now: Monotonic) {
        if let Some(hold) = self.holds.get_mut(&id).filter(|it| !it.is_bound) {
            let renewal = if is_running {
                Renewal::Running(hold.runs_since().unwrap_or(now))
            } else {
                Renewal::Waiting
            };
            (hold.since, hold.renewal) = (now, Some(renewal));
        }
    }

    /// While it is closed, only transactions that have their locks go on. Everything else waits.
    pub(crate) fn set_closed(&mut self, is_closed: bool) {
        match (std::mem::replace(&mut self.is_closed, is_closed), is_closed) {
            (false, true) => self.claims.add(None),
            (true, false) => {
                self.claims.remove(None);
                self.is_released = true;
            }
            _ => {}
        }
    }

    fn hold(&mut self, id: TransactionId, hold: Hold) {
        self.release(id);
        debug_assert!(
            self.holds.values().all(|other| !hold.overlaps(other)),
            "invariant 19: a key has one holder"
        );
        self.claims.add(hold.claim());
        self.holds.insert(id, hold);
    }

    /// A step of this transaction cannot run now and may time out, so its locks may expire.
    pub(crate) fn allow_expiry(&mut self, id: TransactionId) {
        if let Some(hold) = self.holds.get_mut(&id) {
            hold.may_be_abandoned = true;
        }
    }

    /// Releases the locks of a transaction. Returns false if it has none.
    pub fn release(&mut self, id: TransactionId) -> bool {
        let Some(hold) = self.holds.remove(&id) else {
            return false;
        };
        self.claims.remove(hold.claim());
        self.is_released = true;
        true
    }

    fn release_if(&mut self, is_over: impl Fn(TransactionId, &Hold) -> bool) {
        let over = self.holds.iter().filter(|(id, hold)| is_over(**id, hold));
        for id in over.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.release(id);
        }
    }

    /// Admits a command if its keys are free, unless it would overtake one that it has to follow
    /// ([`follower_of`]). Otherwise queues `command()`, a copy of it.
    pub fn admit(
        &mut self,
        invocation: &Invocation,
        now: Monotonic,
        command: impl FnOnce() -> Forwarded,
    ) -> Admission {
        let claim = match invocation.command.command.name {
            SIZES => self.bound_claim(),
            _ => claim_of(invocation),
        };
        let is_free = match invocation.command.command.name {
            // Its reads see no lock, only writes that are waiting, or decided and not yet applied.
            ANCHOR | POSITION => self.waiting.is_empty() && !self.is_closed && !self.has_bound(),
            _ => self.claims.is_free(claim.as_deref()),
        };
        if is_free && self.waiting.is_empty() {
            return Admission::GoesOn;
        }
        let command = command();
        let is_from =
            |sender| (self.waiting.iter()).any(|it| sender_of(&it.command) == Some(sender));
        if is_free && !follower_of(&command).is_some_and(is_from) {
            return Admission::GoesOn;
        }
        if self.is_full() {
            return Admission::Refused(QUEUE_FULL);
        }
        // An RF.LOCK that is sent again after a lost connection replaces the first one.
        let same = locker(&command)
            .and_then(|id| (self.waiting.iter_mut()).find(|it| locker(&it.command) == Some(id)));
        if let Some(same) = same {
            self.waiting_bytes = self.waiting_bytes + cost(&command) - cost(&same.command);
            same.command = command;
            return Admission::Waits;
        }
        self.enqueue(Waiting::new(command, claim, now));
        Admission::Waits
    }

    /// The keys of the transactions that may have been acknowledged. INFO waits for these alone, so that it blocks no other key.
    fn bound_claim(&self) -> Claim {
        let bound = self.holds.values().filter(|hold| hold.is_bound);
        let keys = bound.flat_map(|hold| hold.keys.iter().copied());
        (!self.has_bound_exclusive()).then(|| keys.collect())
    }

    fn is_full(&self) -> bool {
        self.waiting_bytes > WAITING_BYTES_MAX
    }

    /// Removes the waiting commands that `is_over` selects, and returns those that still need a reply.
    fn dismiss(&mut self, is_over: impl Fn(&Waiting) -> bool) -> Vec<Forwarded> {
        let over;
        (over, self.waiting) = self.waiting.drain(..).partition(is_over);
        for waiting in &over {
            self.claims.remove(waiting.claim.as_deref());
            self.waiting_bytes -= cost(&waiting.command);
            self.is_released = true;
        }
        let unanswered = over.into_iter().filter(|it| !it.is_reservation);
        unanswered.map(|it| it.command).collect()
    }

    /// Removes and returns the commands that have waited longer than `us_max`, presumably for an
    /// unreachable decider. Waiting for a transaction that is known to be alive, or has all groups locked, does not count.
    pub(super) fn take_overdue(&mut self, now: Monotonic, us_max: u64) -> Vec<Forwarded> {
        if self.waiting.is_empty() {
            return Vec::new();
        }
        let running = self.holds.values().filter(|hold| {
            let lasts = hold.is_exclusive || hold.renewal.is_some();
            hold.is_running_here() || lasts && !hold.is_bound
        });
        if running.clone().next().is_some() {
            // They may hold thousands of keys, of which few matter.
            let wanted = self.waiting.iter().flat_map(|it| it.claim.iter().flatten());
            let wanted: BTreeSet<&Key> = wanted.collect();
            // Behind a long command, others also wait for those that are waiting for it.
            let holds_all = running
                .clone()
                .any(|hold| hold.is_exclusive || hold.runs_long());
            let held = running.flat_map(|hold| &hold.keys);
            let held: BTreeSet<&Key> = held.filter(|key| wanted.contains(key)).collect();
            for waiting in &mut self.waiting {
                if holds_all
                    || (waiting.claim.as_ref())
                        .is_none_or(|it| it.iter().any(|key| held.contains(key)))
                {
                    waiting.since = now;
                }
            }
        }
        self.dismiss(|waiting| now.since_us(waiting.since) > us_max)
    }

    /// Locks the keys of an RF.LOCK, RF.TAKE or RF.STAGE if they are free. Idempotent.
    pub fn try_lock(
        &mut self,
        step: &Invocation,
        id: TransactionId,
        target: &ReplyTo,
        now: Monotonic,
    ) -> bool {
        if !self.holds(id) {
            let claim = claim_of(step);
            if self.claims.is_free(claim.as_deref()) {
                self.hold(id, Hold::new(target, claim, now));
            }
        }
        self.holds(id)
    }

    /// Adds keys to the locks of a transaction if they are free.
    pub(super) fn lock_more(&mut self, step: &Invocation, id: TransactionId) -> bool {
        let keys = locked_keys(&step.args);
        let is_free = self.claims.is_free(Some(&keys));
        let Some(hold) = self
            .holds
            .get_mut(&id)
            .filter(|it| is_free || it.is_exclusive)
        else {
            return false;
        };
        if !hold.is_exclusive {
            self.claims.add(Some(&keys));
        }
        hold.keys.extend(keys);
        true
    }

    /// Removes a transaction's reservation and its waiting step, which is returned for a reply.
    pub fn withdraw(&mut self, id: TransactionId) -> Vec<Forwarded> {
        self.dismiss(|waiting| locker(&waiting.command) == Some(id))
    }

    /// The effects of a transaction are about to be proposed. Returns false if its locks are gone.
    pub fn bind(&mut self, id: TransactionId) -> bool {
        let hold = self.holds.get_mut(&id);
        hold.map(|it| (it.is_bound, it.log_end) = (true, None))
            .is_some()
    }

    /// [`Locks::bind`] for an RF.STAGE. That of a sole participant ends the transaction too.
    pub fn bind_stage(&mut self, id: TransactionId, head: &StageHead) -> bool {
        self.bind(id) && (head.participants.len() != 1 || self.end_soon(id))
    }

    /// [`Locks::bind`] for an RF.COMMIT, which gets one chance. A second copy comes only if the first
    /// was taken out of its turn, and RF.OUTCOME may have reported an abort since then.
    pub(super) fn bind_commit(&mut self, id: TransactionId) -> bool {
        if self.holds.get(&id).is_some_and(|hold| hold.is_bound) {
            self.release(id);
        }
        self.bind(id) && self.end_soon(id)
    }

    /// The step that ends a transaction's locks is on its way. Returns false if it has none.
    pub fn end_soon(&mut self, id: TransactionId) -> bool {
        let hold = self.holds.get_mut(&id);
        hold.map(|it| it.ends_soon = true).is_some()
    }

    /// Whether a step would wait only for locks that end soon, and for commands that wait only for
    /// these. Such a wait depends on no other group, so it cannot cause a deadlock.
    pub fn is_free_soon(&self, step: &Invocation) -> bool {
        let mut lasting = Claims::default();
        for hold in self.holds.values().filter(|hold| !hold.ends_soon) {
            lasting.add(hold.claim());
        }
        let mut senders = BTreeSet::new();
        for waiting in &self.waiting {
            let claim = waiting.claim.as_deref();
            let follows = follower_of(&waiting.command).is_some_and(|it| senders.contains(&it));
            if locker(&waiting.command).is_some() || follows || !lasting.is_free(claim) {
                lasting.add(claim);
                senders.extend(sender_of(&waiting.command));
            }
        }
        lasting.is_free(claim_of(step).as_deref())
    }

    /// Whether a step needs a key of a transaction that has long been waiting for its outcome.
    pub(super) fn meets_stalled(&self, step: &Invocation, now: Monotonic) -> bool {
        let is_stalled = |it: &&Hold| it.is_bound && now.since(it.since) > timers::BATCH_STALL;
        let mut stalled = Claims::default();
        (self.holds.values().filter(is_stalled)).for_each(|it| stalled.add(it.claim()));
        !stalled.is_free(None) && !stalled.is_free(claim_of(step).as_deref())
    }

    /// Whether the key is locked, or a command waits for it.
    pub(super) fn is_claimed(&self, key: &[u8]) -> bool {
        !self.claims.is_free(Some(&[key_of(key)]))
    }

    /// Whether a transaction that has locked the key may already be committed.
    pub(crate) fn is_being_committed(&self, key: &[u8]) -> bool {
        let (mut holds, hash) = (self.holds.values(), key_of(key));
        self.is_claimed(key)
            && holds.any(|it| it.is_bound && it.claim().is_none_or(|keys| keys.contains(&hash)))
    }

    /// Every step bound so far is in the log up to `last`, or never will be.
    pub(super) fn proposed(&mut self, last: Index) {
        for hold in self.holds.values_mut().filter(|hold| hold.is_bound) {
            hold.log_end.get_or_insert(last);
        }
    }

    /// Prepares the reply to RF.OUTCOME, which must be final. Returns false if the transaction
    /// holds locks, has not sent its commit, and may still do so. Its own coordinator queries only
    /// when no step is in flight any more, so that query releases the locks.
    pub fn revoke(&mut self, id: TransactionId, caller: Option<RemoteCaller>) -> bool {
        match self.holds.get(&id).filter(|hold| !hold.is_bound) {
            Some(hold) => hold.owner.is_some() && hold.owner == caller && self.release(id),
            None => true,
        }
    }

    /// Removes and returns the commands whose keys are free now, in order. A step among them has
    /// taken its locks.
    pub(super) fn take_ready(&mut self, now: Monotonic) -> Vec<Forwarded> {
        if !std::mem::take(&mut self.is_released) || self.waiting.is_empty() {
            return Vec::new();
        }
        // Rebuild the claims: first those of the holders, then those of the queue, in order.
        self.claims.clear();
        if self.is_closed {
            self.claims.add(None);
        }
        for hold in self.holds.values() {
            self.claims.add(hold.claim());
        }
        let (mut ready, mut senders) = (Vec::new(), BTreeSet::new());
        for next in std::mem::take(&mut self.waiting) {
            let follows = follower_of(&next.command).is_some_and(|it| senders.contains(&it));
            if follows || next.is_reservation || !self.claims.is_free(next.claim.as_deref()) {
                senders.extend(sender_of(&next.command));
                self.claims.add(next.claim.as_deref());
                self.waiting.push_back(next);
                continue;
            }
            if let Some(id) = locker(&next.command) {
                let mut hold = Hold::new(&next.command.target, next.claim, now);
                hold.waits_elsewhere = next.waits_elsewhere;
                self.hold(id, hold);
                if let Some((_, Step::Stage(head))) = Step::of(&next.command.args.as_args()) {
                    self.bind_stage(id, &head);
                }
            }
            self.waiting_bytes -= cost(&next.command);
            ready.push(next.command);
        }
        debug_assert!(
            self.waiting.iter().is_sorted_by_key(|it| it.ticket),
            "invariant 20: the queue is in order"
        );
        ready
    }

    /// Locks the keys of a prepared or staged transaction.
    pub fn lock_prepared(&mut self, id: TransactionId, record: &TxnRecord, now: Monotonic) {
        let mut keys = Vec::new();
        match record {
            TxnRecord::Prepared { effects, .. } => {
                keys = changed_keys(&PreparedStep::new(effects).args())
            }
            TxnRecord::Staged { .. } if planted!(StagedKeysNotLocked) => return,
            TxnRecord::Staged { step, .. } => {
                for_each_key_of_record(step, |key| keys.push(key_of(key)))
            }
            TxnRecord::Committed { .. } => return,
        }
        let claim = (!is_exclusive(record)).then_some(keys);
        self.hold(id, Hold::new(&ReplyTo::NOBODY, claim, now));
        assert!(self.bind(id), "invariant 19: what is prepared is locked");
    }

    /// Releases the locks and reservations older than `us_max` that nothing depends on: their coordinator is gone.
    /// `is_over`: whether the log is applied up to an index and holds no record of a transaction.
    pub(super) fn expire(
        &mut self,
        now: Monotonic,
        us_max: u64,
        is_over: impl Fn(TransactionId, Index) -> bool,
    ) {
        self.dismiss(|it| it.is_reservation && now.since_us(it.since) > us_max);
        self.release_if(|id, hold| {
            let is_unused = !hold.is_bound || hold.log_end.is_some_and(|end| is_over(id, end));
            // Otherwise no transaction would get to the end of a long queue with all its locks.
            let wait_us =
                u64::from(hold.waits_elsewhere && !hold.is_bound) * timers::us(timers::LOCK_WAIT);
            now.since_us(hold.since) > us_max + wait_us + hold.keys.len() as u64 * KEY_HELD_US
                && !hold.is_running_here()
                && is_unused
        });
    }

    /// Drops the unbound locks of a remote worker that is gone, and returns its waiting steps.
    pub(crate) fn owner_gone(&mut self, owner: RemoteCaller) -> Vec<Forwarded> {
        self.release_if(|_, hold| !hold.is_bound && hold.owner == Some(owner));
        self.dismiss(|it| {
            locker(&it.command).is_some() && caller_of(&it.command.target) == Some(owner)
        })
    }

    /// This replica stops serving: returns all waiting commands. Within the same term, bound locks
    /// stay, because it may serve again before their effects are applied.
    pub(super) fn step_down(&mut self, is_same_term: bool) -> Vec<Forwarded> {
        self.set_closed(false);
        self.release_if(|_, hold| !is_same_term || !hold.is_bound);
        let waiting = self.dismiss(|_| true);
        assert!(
            is_same_term || self.is_empty(),
            "invariant 19: no lock outlives its term"
        );
        waiting
    }
}

/// Whether a record has prepared effects on whole databases.
pub(super) fn is_exclusive(record: &TxnRecord) -> bool {
    matches!(record, TxnRecord::Prepared { effects, .. } if changes_databases(&PreparedStep::new(effects).args()))
}

/// The transaction of a waiting RF.LOCK or RF.STAGE. None for other commands.
fn locker(command: &Forwarded) -> Option<TransactionId> {
    command
        .command
        .step
        .and_then(|_| id_of(&command.args.as_args()))
}

/// The sender of a command, as far as a leader can tell: all connections of a remote worker are one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Sender {
    Local { worker: u16, conn: u32, uses: u32 },
    Remote(RemoteCaller),
}

/// None for a step, and for a command that blocks, after which its connection sends nothing.
fn sender_of(call: &Forwarded) -> Option<Sender> {
    let (command, worker) = (call.command, call.target.worker);
    let is_protocol = command.step.is_some() || command.command.name == SESSION;
    let blocks = (command.command.waits).is_some_and(|it| it.is_wanted(&call.args.as_args()));
    if is_protocol || blocks {
        return None;
    }
    match call.target.waiter {
        Waiter::Client { conn, uses, .. } => Some(Sender::Local { worker, conn, uses }),
        _ => caller_of(&call.target).map(Sender::Remote),
    }
}

/// The sender of a command that must follow that sender's waiting ones.
fn follower_of(command: &Forwarded) -> Option<Sender> {
    sender_of(command)
        .filter(|_| command.target.waiter.follows() && !planted!(LockedCommandOvertaken))
}

fn cost(command: &Forwarded) -> usize {
    command.args.as_args().payload_bytes() + WAITING_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests;
