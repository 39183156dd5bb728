//! What a connection's unanswered commands require of its next one. Commands for one group keep
//! their order by themselves. Otherwise the next command must wait if
//! - it signals other clients, and an earlier write may not be visible yet. A run of one command,
//!   such as a bulk load, is exempt;
//! - it shares a slot with an earlier command that may still be sent, or sent again. That holds for
//!   two reads too: the second must not return an older value than the first;
//! - it writes in a transaction, and may share a slot with a write that was sent by itself. If the
//!   leader refuses that write and the refusal is lost, the write is sent again.
//!
//! Replies are numbered in request order. `answered` is the number of the first missing one.

use std::collections::VecDeque;

use ringfort_cluster::GroupId;

use super::Footprint;
use crate::request::target::Seq;

/// Beyond this many comparisons, a command is assumed to share a slot.
const COMPARISONS_MAX: usize = 8192;

#[derive(Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct Constraints {
    /// The number after that of the last write.
    writes_end: u64,
    /// The same for the writes that were sent by themselves, outside any transaction.
    plain_writes_end: u64,
    /// What all unanswered writes have in common.
    tag: u32,
    group: Option<GroupId>,
    /// The number after that of the last command with unknown keys.
    unknown_keys_end: u64,
    /// The slots of commands that are deferred or may be repeated, oldest first.
    slots: VecDeque<UsedSlot>,
}

#[cfg_attr(test, derive(Clone, Hash))]
struct UsedSlot {
    seq: Seq,
    slot: u16,
}

impl Constraints {
    /// Whether even a command that sends no signal may have to wait.
    #[inline]
    pub fn are_active(&mut self, answered: u64) -> bool {
        while self.slots.front().is_some_and(|it| it.seq.0 < answered) {
            self.slots.pop_front();
            if self.slots.is_empty() {
                self.slots.shrink_to(16);
            }
        }
        !self.slots.is_empty() || self.unknown_keys_end > answered
    }

    #[inline(always)]
    fn may_signal(&self, answered: u64, tag: u32, group: Option<GroupId>) -> bool {
        self.writes_end <= answered
            || tag != 0 && tag == self.tag
            || group.is_some() && group == self.group
            || planted!(SignalOvertakes)
    }

    /// `has_deferred`: the connection has deferred commands or messages.
    pub fn must_wait(&mut self, answered: u64, command: &Footprint, has_deferred: bool) -> bool {
        if planted!(ReadOvertakesRead) && !command.is_write && self.writes_end <= answered {
            return false;
        }
        let conflicts = |order: &Self| {
            let is_shared = |it: &UsedSlot| command.slots.contains(&it.slot);
            order.unknown_keys_end > answered
                || command.has_unknown_keys
                || order.slots.len() * command.slots.len() > COMPARISONS_MAX
                || order.slots.iter().any(is_shared)
        };
        command.signals && !self.may_signal(answered, command.tag, command.group)
            || (self.are_active(answered) || has_deferred)
                && conflicts(self)
                && !planted!(TransactionOvertaken)
    }

    /// Whether a write that was sent outside any transaction has no reply yet.
    pub fn has_plain_writes(&self, answered: u64) -> bool {
        self.plain_writes_end > answered
    }

    /// The unanswered writes may end up in different groups.
    pub fn forget_group(&mut self) {
        self.group = None;
    }

    /// Records the command whose reply is `seq`.
    pub fn note(&mut self, answered: u64, seq: Seq, command: &Footprint) {
        if command.is_write {
            self.note_write(answered, seq, command.tag, command.group);
        }
        if command.may_repeat {
            self.note_slots(seq, command);
        } else if command.is_write {
            self.plain_writes_end = seq.0 + 1;
        }
    }

    /// The same for a command that may become part of a transaction.
    pub fn note_deferred(&mut self, answered: u64, seq: Seq, command: &Footprint) {
        if command.is_write {
            self.note_write(answered, seq, command.tag, None);
        }
        self.note_slots(seq, command);
    }

    fn note_slots(&mut self, seq: Seq, command: &Footprint) {
        let used = |&slot: &u16| UsedSlot { seq, slot };
        self.slots.extend(command.slots.iter().map(used));
        if command.has_unknown_keys {
            self.unknown_keys_end = seq.0 + 1;
        }
    }

    #[inline(always)]
    pub fn note_write(&mut self, answered: u64, seq: Seq, tag: u32, group: Option<GroupId>) {
        let is_first = self.writes_end <= answered;
        self.tag = if is_first || self.tag == tag { tag } else { 0 };
        self.group = group.filter(|_| is_first || self.group == group);
        self.writes_end = seq.0 + 1;
    }

    /// Records a write to one group, unless it has to wait. No constraint may be active.
    #[inline(always)]
    pub fn try_write(
        &mut self,
        answered: u64,
        seq: Seq,
        tag: u32,
        group: GroupId,
        signals: bool,
    ) -> bool {
        let may_run = !signals || self.may_signal(answered, tag, Some(group));
        if may_run {
            self.note_write(answered, seq, tag, Some(group));
            self.plain_writes_end = seq.0 + 1;
        }
        may_run
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(tag: u32, slot: u16, signals: bool) -> Footprint {
        Footprint {
            is_write: true,
            signals,
            tag,
            group: Some(GroupId(u32::from(slot / 10))),
            slots: [slot].into_iter().collect(),
            ..Footprint::default()
        }
    }

    #[test]
    fn a_signal_waits_for_earlier_writes_unless_it_continues_a_run_or_shares_their_group() {
        let (set, push) = (1, 2);
        let mut order = Constraints::default();
        order.note(0, Seq(0), &write(set, 10, false));
        assert!(!order.must_wait(0, &write(set, 20, false), false));
        assert!(!order.must_wait(0, &write(push, 11, true), false));
        assert!(order.must_wait(0, &write(push, 20, true), false));
        assert!(!order.must_wait(1, &write(push, 20, true), false));
        order.note(1, Seq(1), &write(push, 20, true));
        assert!(!order.must_wait(1, &write(push, 30, true), false));
        order.note(1, Seq(2), &write(set, 30, false));
        assert!(order.must_wait(1, &write(push, 30, true), false));
    }

    #[test]
    fn a_command_waits_for_a_transaction_only_if_they_share_a_slot() {
        let mut order = Constraints::default();
        let mut transaction = write(0, 10, false);
        transaction.may_repeat = true;
        order.note(0, Seq(0), &transaction);
        let read = |slot| Footprint {
            is_write: false,
            ..write(3, slot, false)
        };
        assert!(order.must_wait(0, &read(10), false) && !order.must_wait(0, &read(11), false));
        assert!(!order.must_wait(1, &read(10), false) && !order.are_active(1));
        transaction.has_unknown_keys = true;
        order.note(1, Seq(1), &transaction);
        assert!(order.must_wait(1, &read(11), false) && !order.must_wait(2, &read(11), false));
    }

    /// Regression: a GET overtook an MGET that had to be repeated, and returned an older value.
    #[test]
    fn a_read_waits_for_an_earlier_read_of_its_slot_that_may_run_later() {
        let read = |slot, may_repeat| Footprint {
            is_write: false,
            may_repeat,
            ..write(3, slot, false)
        };
        let mut order = Constraints::default();
        order.note(0, Seq(0), &read(10, false));
        assert!(!order.must_wait(0, &read(10, false), false));
        order.note(0, Seq(1), &read(10, true));
        order.note_deferred(0, Seq(2), &read(20, false));
        assert!(
            order.must_wait(0, &read(10, false), false)
                && order.must_wait(0, &read(20, false), false)
        );
        assert!(!order.must_wait(0, &read(30, false), false));
    }
}
