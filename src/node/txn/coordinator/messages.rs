//! Keeps the messages and keyspace events of transactions on the same key in the order of their commits (docs/design/order.md, "Messages of commits").

use ringfort_commands::internal::effects::Effect;
use ringfort_commands::internal::trial::StagedEvent;
use ringfort_commands::internal::two_phase::PreparedStep;
use ringfort_commands::scripting::Said;
use ringfort_commands::steps::Ending;
use ringfort_commands::transactions::messages::publish_args;

use super::{Coordinator, CoordinatorAction};
use crate::notify::events::add_messages;
use crate::reply::collector::ReplySource;

impl Coordinator {
    /// Whether it may have anything left to publish.
    pub(in crate::txn) fn publishes(&self) -> bool {
        self.wants_events || !self.messages.is_empty()
    }

    /// A participant that unlocks its keys in the step that decides has to publish the messages itself.
    pub(super) fn pass_messages_to(&mut self, at: usize, bytes_max: usize) {
        let sizes = (self.messages.iter()).map(|it| it.channel.len() + it.message.len());
        if self.may_log_messages
            && sizes.sum::<usize>() <= bytes_max
            && !planted!(DeciderPassesMessages)
        {
            for it in self.messages.drain(..) {
                let args = publish_args(it.topic, &it.channel, &it.message, 0);
                (self.participants[at].effects).push(&Effect { database: 0, args });
            }
        }
    }

    /// Merges the events that have come with the votes into its messages, in the order of the commands.
    pub(super) fn add_events(&mut self) {
        let (true, Some((layout, _))) = (std::mem::take(&mut self.wants_events), &self.layout)
        else {
            return;
        };
        let words =
            Vec::from_iter((self.participants.iter()).map(|it| PreparedStep::new(&it.events)));
        let mut parts = Vec::from_iter(
            (words.iter()).map(|it| (0, StagedEvent::all_in(it.words()).peekable())),
        );
        let mut own = std::mem::take(&mut self.messages).into_iter();
        for source in &layout.sources {
            let groups = match source {
                ReplySource::Known(_) => continue,
                ReplySource::Message(_) => {
                    self.messages.extend(own.next());
                    continue;
                }
                ReplySource::Group(group) => std::slice::from_ref(group),
                ReplySource::Merged(_, groups) => groups,
            };
            for group in groups {
                let (command, events) = &mut parts[layout.groups.partition_point(|it| it < group)];
                while let Some(it) = events.next_if(|it| it.command == *command) {
                    let (key, event) = ((it.database, it.key), (it.kind, it.name));
                    add_messages(self.event_kinds, key, event, &mut self.messages);
                }
                *command += 1;
            }
        }
    }

    /// Takes the messages if its outcome is unknown. `None` if they are not all known.
    pub(in crate::txn) fn give_up_messages(&mut self) -> Option<Vec<Said>> {
        let messages = std::mem::take(&mut self.messages);
        (!std::mem::take(&mut self.wants_events)).then_some(messages)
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
