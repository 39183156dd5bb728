//! Fetches the keys of a transaction. Each leader locks its keys in memory and returns their values
//! (RF.LOCK). If these are large and this node has a replica, it returns only their versions, and
//! the values come from that replica ([`COPY`]). An optimistic transaction only copies.
//!
//! Groups are locked all at once, without waiting. Those at which an earlier attempt has met a
//! conflict are locked first, and are waited for (`queueing`).
//!
//! Two kinds of commands lock more keys while they hold the others:
//! - SORT with patterns reads keys that depend on values. These are locked in small read-only
//!   participants with ids of their own, a few at a time, so that no worker stalls.
//! - A script may use undeclared keys, and runs again once they are fetched. It may write them, so
//!   they join the participant of their group.

use super::Replied;
use ringfort_commands::steps::{Answer, LockMode, StepError, StepKind};
use ringfort_commands::transactions::guards::stamp_state;
use ringfort_commands::transactions::items::GUARD;
use ringfort_protocol::OwnedArgs;

use super::{Coordinator, CoordinatorAction, Participant, Protocol, Stage, Step};
use crate::group::values::LockReply;

/// The name of a step that the driver runs on a local replica. It has the arguments of RF.LOCK,
/// with the leader's stamps, if any, in place of the mode.
pub const COPY: &[u8] = b"RF.COPY";

/// Read-only participants that are being locked at a time.
const EXTRA_IN_FLIGHT_MAX: usize = 8;

/// Replaces the database in an RF.LOCK that needs no values.
const NO_VALUES: &str = "-";

impl Coordinator {
    /// The first steps.
    pub fn begin(&mut self) -> Vec<Step> {
        match self.is_exclusive() {
            true => self.probe_groups(),
            false => self.fetch_keys(),
        }
    }

    pub(super) fn fetch_keys(&mut self) -> Vec<Step> {
        self.stage = Stage::Locking;
        self.lock_next()
    }

    fn has_effects(&self) -> bool {
        self.participants.iter().any(|it| !it.effects.is_empty())
    }

    /// The steps to send when none is in flight.
    fn lock_next(&mut self) -> Vec<Step> {
        if self.failure.is_some() {
            return self.abort();
        }
        let has_effects = self.has_effects();
        // In two-phase commit, a participant in doubt queries the decider, and must either find the
        // lock there or revoke it for good. So the decider is locked before any other prepares.
        let locks_decider = has_effects && self.protocol == Protocol::TwoPhase;
        let is_first = |&at: &usize| {
            let participant = &self.participants[at];
            !participant.is_locked && (participant.is_contended || at == 0 && locks_decider)
        };
        let first: Vec<usize> = (0..self.participants.len()).filter(is_first).collect();
        if self.must_reserve(&first) {
            return self.reserve(first, |it, at, mode| it.lock_step(at, mode, false));
        } else if !first.is_empty() {
            return first.into_iter().map(|at| self.fetch(at)).collect();
        }
        match self.protocol {
            Protocol::TwoPhase if has_effects => return self.prepare(0),
            _ if has_effects => return self.stage_all(),
            _ => {}
        }
        let lacks_values = |at: &usize| {
            let participant = &self.participants[*at];
            participant.fetched + 1 < participant.lock.as_args().len()
        };
        let missing: Vec<usize> = (0..self.participants.len()).filter(lacks_values).collect();
        if missing.is_empty() {
            (self.stage, self.action) = (Stage::Executing, Some(CoordinatorAction::Execute));
        }
        missing.into_iter().map(|at| self.fetch(at)).collect()
    }

    /// The step that fetches the keys which a participant has not returned yet.
    fn fetch(&mut self, at: usize) -> Step {
        if self.protocol == Protocol::Optimistic {
            return self.step(at, COPY, b"");
        }
        let mode = match self.participants[at].is_locked {
            true => LockMode::More,
            false => self.lock_mode(at),
        };
        // The lock may be taken even if the reply is an error.
        self.participants[at].is_locked = true;
        self.lock_step(at, mode, true)
    }

    fn lock_step(&mut self, at: usize, mode: LockMode, has_options: bool) -> Step {
        let mut word = mode.encode();
        if has_options {
            word.extend(&self.participants[at].lock_options);
        }
        self.step(at, StepKind::Lock.name().as_bytes(), &word)
    }

    fn step(&mut self, at: usize, name: &[u8], mode: &[u8]) -> Step {
        let participant = &mut self.participants[at];
        assert!(
            !participant.is_awaited,
            "invariant 17: a group has one step in flight"
        );
        (participant.is_awaited, participant.is_copying) = (true, name == COPY);
        let lock = participant.lock.as_args();
        let mut args =
            OwnedArgs::with_capacity(3 + lock.len(), 32 + mode.len() + lock.payload_bytes());
        args.extend([name, &participant.id(self.id).0, mode]);
        if participant.effects.is_empty() {
            args.extend(lock.get(0).map(|word| participant.bounds.encode(word)));
            args.extend(lock.from(1 + participant.fetched));
        } else {
            args.extend([NO_VALUES]);
            participant.effects.for_each_key(|key| args.extend([key]));
        }
        (at, args)
    }

    pub(super) fn locked(&mut self, at: usize, reply: Replied) -> Vec<Step> {
        let granted = LockReply::read(reply.bytes);
        if let Some(fence) = granted.as_ref().and_then(|it| it.fence) {
            self.participants[at].fence = fence;
        }
        match granted {
            Some(_) if self.failure.is_some() => self.participants[at].is_copying = false,
            Some(reply) if reply.omits_values() => return vec![self.step(at, COPY, reply.stamps)],
            Some(reply) => {
                self.participants[at].store(&reply, self.protocol != Protocol::TwoPhase);
                if let Some(step) = self.lock_next_extra() {
                    return vec![step];
                }
            }
            None if reply.answer == Answer::Watched => {
                self.failure = Some(CoordinatorAction::Watched)
            }
            None => {
                let was_locked = self.is_exclusive() || self.participants[at].fetched > 0;
                let participant = &mut self.participants[at];
                let is_refused = matches!(
                    reply.error(),
                    Some(StepError::Taken | StepError::Unavailable)
                );
                participant.is_locked &= !is_refused || was_locked;
                self.fail(at, reply);
            }
        }
        self.when_all_replied(Self::lock_next)
    }

    /// Whether the local replica of a locked group has failed to supply its values.
    pub fn lacks_replica(&self) -> bool {
        let mut all = self.participants.iter();
        all.any(|it| it.is_copying && it.is_locked)
    }

    /// Locks extra keys that the command only reads. [`CoordinatorAction::Execute`] follows again.
    pub fn lock_extra(&mut self, extra: Vec<Participant>) -> Vec<Step> {
        let next = self.participants.len();
        self.stage = Stage::LockingExtra { next };
        let numbered = extra.into_iter().zip(1..);
        (self.participants).extend(numbered.map(|(it, extra)| Participant { extra, ..it }));
        let steps = (0..EXTRA_IN_FLIGHT_MAX).filter_map(|_| self.lock_next_extra());
        steps.collect()
    }

    fn lock_next_extra(&mut self) -> Option<Step> {
        match self.stage {
            Stage::LockingExtra { next } if next < self.participants.len() => {
                self.stage = Stage::LockingExtra { next: next + 1 };
                Some(self.fetch(next))
            }
            _ => None,
        }
    }

    /// Fetches more keys, which a script may also write. [`CoordinatorAction::Execute`] follows
    /// again. None of `more` may be contended: their locks cannot be waited for any more.
    pub fn lock_more(&mut self, more: Vec<Participant>) -> Vec<Step> {
        for new in more {
            match (self.participants).binary_search_by_key(&new.group, |it| it.group) {
                Ok(at) => {
                    let participant = &mut self.participants[at];
                    participant.lock.extend(new.lock.as_args().from(1));
                    participant.bounds = new.bounds;
                    if participant.lock_options.is_empty() {
                        participant.lock_options = new.lock_options;
                    }
                }
                Err(at) => self.participants.insert(at, new),
            }
        }
        self.fetch_keys()
    }

    /// Takes the values that have arrived since the last call.
    pub fn take_values(&mut self) -> impl Iterator<Item = Vec<u8>> + '_ {
        let values = self.participants.iter_mut().map(|it| &mut it.values);
        values.map(std::mem::take).filter(|it| !it.is_empty())
    }

    /// The keys of the extra participants.
    pub fn extra_keys(&self) -> impl Iterator<Item = Vec<u8>> + '_ {
        let extra = self.participants.iter().filter(|it| it.extra > 0);
        extra.flat_map(|it| it.lock.as_args().from(1).map(<[u8]>::to_vec))
    }
}

impl Participant {
    /// `may_stage`: guards are needed, which two-phase commit does not use.
    fn store(&mut self, reply: &LockReply, may_stage: bool) {
        let lock = self.lock.as_args();
        let keys = lock.from(0).skip(1 + self.fetched);
        let (stamped, mut digits) = (self.bounds.stamped, itoa::Buffer::new());
        let database = digits.format(stamped.unwrap_or(0)).as_bytes();
        for (key, stamp) in keys.zip(reply.key_stamps()).take_while(|_| may_stage) {
            self.guards
                .extend([GUARD, database, key, &stamp_state(stamped, stamp)]);
        }
        self.fetched = lock.len().saturating_sub(1);
        (self.values, self.is_copying, self.is_reserved) = (reply.values.to_vec(), false, false);
    }
}
