//! The order that the commands of a plain connection have to keep (docs/consistency.md, "Pipelines").

use ringfort_settings::PipelineOrder;

use super::Footprint;

/// By default only commands on one slot keep their order, and a signal follows all earlier writes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Order {
    /// One group has all keys. Its log orders all commands, as long as none passes it by.
    pub(super) is_one_group: bool,
    /// Every node has every key, in several groups. Clients must not notice that these are not one.
    is_divided: bool,
    /// Every command waits for the earlier ones in other groups.
    pub(super) is_strict: bool,
}

impl Order {
    #[inline(always)]
    pub fn new(setting: PipelineOrder, is_one_group: bool, is_fully_replicated: bool) -> Self {
        let is_divided = !is_one_group && is_fully_replicated && !planted!(DividedGroupReordered);
        Self {
            is_one_group,
            is_divided,
            is_strict: is_divided || setting == PipelineOrder::Strict,
        }
    }

    /// Whether a command such as DEL or MGET has to be a transaction, instead of one part for each group.
    #[inline]
    pub fn forbids_parts(self) -> bool {
        self.is_divided
    }

    /// Whether later signals have to wait for a command.
    #[inline(always)]
    pub fn counts_as_write(self, is_write: bool) -> bool {
        is_write || self.is_strict
    }

    /// Whether a command has to wait for earlier writes in other groups.
    #[inline(always)]
    pub fn counts_as_signal(self, signals: bool) -> bool {
        signals || self.is_strict
    }

    /// Whether later commands may run while a PUBLISH waits for the earlier replies.
    pub fn defers_messages(self) -> bool {
        !self.is_strict
    }

    /// Whether reads of different slots may pass each other.
    #[inline(always)]
    pub(super) fn lets_reads_pass(self) -> bool {
        !self.is_one_group && !self.is_strict
    }

    /// Makes a command as dependent on the others as this order requires.
    pub(super) fn constrain(self, command: &mut Footprint) {
        // In the only group, every command follows those that are deferred or may be repeated.
        command.has_unknown_keys |= self.is_one_group;
        command.merges = command.merges.filter(|_| self.lets_reads_pass());
        if self.is_strict {
            (command.is_write, command.signals, command.tag) = (true, true, 0);
            command.group = command.group.filter(|_| self.is_one_group);
        }
    }
}
