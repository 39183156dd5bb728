//! Keeps the messages of transactions on the same key in the order of their commits (docs/design/order.md, "Messages of commits").

use ringfort_commands::internal::effects::Effect;
use ringfort_commands::scripting::Said;
use ringfort_commands::steps::Ending;
use ringfort_commands::transactions::messages::publish_args;

use super::{Coordinator, CoordinatorAction, STAGE_BYTES_MAX};

impl Coordinator {
    /// A sole participant unlocks its keys when it votes, so it has to publish the messages itself.
    pub(super) fn pass_messages_to_sole_participant(&mut self) {
        let applies_at_once = self.sealed_at.is_none() && self.layout.is_none();
        let ([only], true) = (
            &mut self.participants[..],
            applies_at_once && self.may_log_messages,
        ) else {
            return;
        };
        let sizes = self
            .messages
            .iter()
            .map(|it| it.channel.len() + it.message.len());
        if only.effects.payload_bytes() + sizes.sum::<usize>() <= STAGE_BYTES_MAX {
            for it in self.messages.drain(..) {
                let args = publish_args(it.topic, &it.channel, &it.message, 0);
                only.effects.push(&Effect { database: 0, args });
            }
        }
    }

    /// Takes the messages, once it has committed. The steps that unlock its keys have to wait for their delivery.
    pub(in crate::txn) fn take_messages(&mut self) -> Option<Vec<Said>> {
        // A transaction without effects needs no decision.
        let has_committed = self.decision == Some(Ending::Commit)
            || matches!(self.action, Some(CoordinatorAction::Committed(_)));
        let is_due = has_committed && !self.messages.is_empty();
        is_due.then(|| std::mem::take(&mut self.messages))
    }
}
