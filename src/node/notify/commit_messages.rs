//! Publishes the messages and keyspace events of commands on data. Like PUBLISH, such a command is answered once the subscribers
//! have them, so that no message which is published after that reply can pass them.

use ringfort_commands::scripting::{take_published, Said};
use ringfort_commands::ClientReach;

use super::gaps::Gap;
use super::wire::NotifyRecord;
use super::{behind_commits, broadcast, disconnect_subscribers, events, run_actions, NotifyHost};
use crate::reply::io::KeyedEvent;
use crate::request::target::ReplyTo;

/// Publishes what a command without a commit has produced, and answers it.
pub(crate) fn answer_after<H: NotifyHost>(
    host: &mut H,
    target: ReplyTo,
    reply: Vec<u8>,
    (events, messages): (Vec<KeyedEvent>, Vec<Said>),
) {
    let messages = events::in_order(host.cx().io.event_kinds, events, messages);
    let outbox = host.cx_mut().io.outbox_for(&target);
    if let Some((outbox, _)) = outbox.filter(|_| !messages.is_empty()) {
        outbox.hold_messages();
    }
    publish(host, &messages, move |it| {
        it.cx_mut().io.complete_with(target, reply)
    });
}

/// `answer` runs first if the messages are delivered at once: a client gets its script's own messages after the reply. Otherwise that
/// client's connection has to hold them back.
pub(crate) fn publish<H: NotifyHost>(
    host: &mut H,
    messages: &[Said],
    answer: impl FnOnce(&mut H) + Send + 'static,
) {
    send(host, messages, false, answer);
}

/// Publishes what the groups have recorded, and sends the replies that follow it. `place` is the group that has just applied entries.
#[inline]
pub(crate) fn publish_applied(host: &mut impl NotifyHost, place: Option<usize>) {
    let (messages, queues) = (take_published(), &mut host.cx_mut().io.queues);
    if messages.is_empty() && queues.events.is_empty() && queues.publishers_replies.is_empty() {
        return;
    }
    let events = std::mem::take(&mut queues.events);
    let replies = std::mem::take(&mut queues.publishers_replies);
    let messages = events::in_order(host.cx().io.event_kinds, events, messages);
    let in_flight = place.map(|it| host.cx().groups[it].messages_in_flight.clone());
    let has_earlier = !host.notifier().0.pubsub.outgoing.is_empty();
    send(host, &messages, has_earlier, move |it| {
        drop(in_flight);
        it.cx_mut().flush_wanted |= !replies.is_empty();
        (replies.into_iter()).for_each(|(to, reply)| it.cx_mut().io.complete_with(to, reply));
    });
}

/// `has_earlier`: `answer` also waits for the messages that this worker has published before.
fn send<H: NotifyHost>(
    host: &mut H,
    messages: &[Said],
    has_earlier: bool,
    answer: impl FnOnce(&mut H) + Send + 'static,
) {
    if !messages.is_empty() && host.cx().io.event_kinds == 0 {
        behind_commits::announce(host);
    }
    let (notifier, mut receivers) = (host.notifier().0, 0);
    for it in messages {
        notifier.catch_ups.note_messages();
        receivers +=
            (notifier.pubsub).publish(ClientReach::Cluster, it.topic, &it.channel, &it.message);
    }
    // A transaction's own subscription is not counted before its place.
    let is_heard = receivers > 0 || notifier.pubsub.speaker().is_some();
    if (has_earlier || is_heard && notifier.pubsub.is_posting.get())
        && !planted!(ScriptAnsweredEarly)
    {
        let target = host.call_back_later(|host, _| answer(host));
        (host.notifier().0.pubsub.unconfirmed).push((target, Vec::new()));
        host.cx_mut().flush_wanted = true;
    } else {
        answer(host);
    }
    run_actions(host);
}

/// A transaction may have committed without its messages. Disconnects their subscribers, or with `None` all.
#[cold]
pub(crate) fn report_lost(host: &mut impl NotifyHost, messages: Option<&[Said]>) {
    let mut gap = messages.map_or(Gap::All, |_| Gap::default());
    (messages.into_iter().flatten()).for_each(|it| gap.add(it.topic, &it.channel));
    match &gap {
        Gap::All => broadcast(host.notifier().1, &NotifyRecord::MissedAll),
        Gap::Channels(channels) => {
            for (topic, channel) in channels {
                broadcast(host.notifier().1, &NotifyRecord::Missed(*topic, channel));
            }
        }
    }
    host.task_everywhere(move |there| disconnect_subscribers(there, &gap));
}
