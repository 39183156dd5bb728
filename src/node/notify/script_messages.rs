//! Publishes the messages of scripts and transactions. Like PUBLISH, these are answered once the subscribers have them, so that no message which is
//! published after that reply can pass them.

use ringfort_commands::scripting::{take_published, Said};
use ringfort_commands::ClientReach;

use super::{behind_commits, run_actions, NotifyHost};
use crate::request::target::ReplyTo;

pub(crate) fn answer_script<H: NotifyHost>(
    host: &mut H,
    target: ReplyTo,
    reply: Vec<u8>,
    messages: &[Said],
) {
    if let Some((outbox, _)) = host
        .cx_mut()
        .io
        .outbox_for(&target)
        .filter(|_| !messages.is_empty())
    {
        outbox.hold_messages();
    }
    publish(host, messages, move |it| {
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
    let waits = travel(host, messages);
    send(host, messages, waits, answer);
}

/// Publishes the messages of the entries that a group has just applied, and sends the replies that follow them.
#[inline]
pub(crate) fn publish_applied(host: &mut impl NotifyHost) {
    let messages = take_published();
    let replies = std::mem::take(&mut host.cx_mut().io.queues.publishers_replies);
    if messages.is_empty() && replies.is_empty() {
        return;
    }
    let has_earlier =
        !host.notifier().0.pubsub.outgoing.is_empty() && !planted!(ScriptAnsweredEarly);
    let waits = travel(host, &messages) || has_earlier;
    send(host, &messages, waits, move |it| {
        (replies.into_iter()).for_each(|(to, reply)| it.cx_mut().io.complete_with(to, reply));
    });
}

/// `waits`: `answer` runs once this worker's messages so far, and these, are delivered.
fn send<H: NotifyHost>(
    host: &mut H,
    messages: &[Said],
    waits: bool,
    answer: impl FnOnce(&mut H) + Send + 'static,
) {
    if waits {
        let target = host.call_back_later(|host, _| answer(host));
        (host.notifier().0.pubsub.unconfirmed).push((target, Vec::new()));
        host.cx_mut().flush_wanted = true;
    } else {
        answer(host);
    }
    for it in messages {
        behind_commits::announce(host);
        let pubsub = &host.notifier().0.pubsub;
        pubsub.publish(ClientReach::Cluster, it.topic, &it.channel, &it.message);
        run_actions(host);
    }
}

/// Whether one of them cannot be delivered at once. A transaction also waits for its keyspace events, because its next step may subscribe.
fn travel(host: &mut impl NotifyHost, messages: &[Said]) -> bool {
    let pubsub = &host.notifier().0.pubsub;
    let has_events = pubsub.is_posting.get() && pubsub.speaker().is_some();
    (has_events || (messages.iter()).any(|it| pubsub.needs_batch(it.topic, &it.channel)))
        && !planted!(ScriptAnsweredEarly)
}
