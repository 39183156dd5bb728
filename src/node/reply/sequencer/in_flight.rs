//! The slots of a connection's unanswered commands. A read of any other slot may be answered at
//! once, so that one write in a pipeline does not send all later reads to their leaders.
//!
//! Replies are numbered in request order. `answered` is the number of the first missing one.

use std::collections::VecDeque;

/// With more unanswered commands, a read waits for the older ones whatever their slots.
const COMMANDS_MAX: usize = 128;

#[derive(Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct SlotsInFlight {
    /// Reply numbers and slots, oldest first.
    commands: VecDeque<(u64, u16)>,
    /// The number after that of the last command that was recorded.
    recorded_end: u64,
    /// Commands before this number may use any slot.
    unknown_end: u64,
}

impl SlotsInFlight {
    /// Whether the command whose reply is `next` shares its slot with no unanswered one.
    #[inline]
    pub fn is_free(&self, answered: u64, next: u64, slot: u16) -> bool {
        let is_shared = |it: &(u64, u16)| it.1 == slot && it.0 >= answered;
        let is_known = self.recorded_end == next && self.unknown_end <= answered;
        is_known && !self.commands.iter().any(is_shared) || planted!(ReadOvertakesWrite)
    }

    /// Records the command that has just reserved the reply `number`. It has no slot if it is
    /// answered at once. Commands that are not recorded count as using every slot.
    #[inline]
    pub fn record(&mut self, answered: u64, number: u64, slot: Option<u16>) {
        if answered == number {
            self.commands.clear();
        } else if self.recorded_end != number {
            self.unknown_end = number;
        }
        self.recorded_end = number + 1;
        if let Some(slot) = slot {
            self.add(number, slot);
        }
    }

    /// Gives a slot to a command that was recorded without one.
    #[inline]
    pub fn add(&mut self, number: u64, slot: u16) {
        if self.commands.len() == COMMANDS_MAX {
            let oldest = self.commands.pop_front().map_or(0, |it| it.0 + 1);
            self.unknown_end = self.unknown_end.max(oldest);
        }
        self.commands.push_back((number, slot));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_waits_only_for_unanswered_commands_of_its_slot() {
        let mut slots = SlotsInFlight::default();
        slots.record(0, 0, Some(7));
        slots.record(0, 1, None);
        slots.record(0, 2, Some(8));
        assert!(slots.is_free(0, 3, 9) && !slots.is_free(0, 3, 7));
        assert!(slots.is_free(1, 3, 7) && !slots.is_free(1, 3, 8));
    }

    #[test]
    fn an_unrecorded_command_may_use_any_slot() {
        let mut slots = SlotsInFlight::default();
        slots.record(0, 0, Some(7));
        assert!(!slots.is_free(0, 2, 9));
        slots.record(0, 2, Some(8));
        assert!(!slots.is_free(1, 3, 9) && slots.is_free(2, 3, 9));
    }

    #[test]
    fn commands_beyond_the_bound_may_use_any_slot() {
        let (mut slots, count) = (SlotsInFlight::default(), COMMANDS_MAX as u64 + 2);
        (0..count).for_each(|number| slots.record(0, number, Some(number as u16)));
        assert!(!slots.is_free(1, count, 1) && slots.is_free(2, count, 1));
        assert_eq!(slots.commands.len(), COMMANDS_MAX);
    }
}
