//! The PUBLISH and subscribe commands of an EXEC. A PUBLISH is usually [part of the commit](is_in_commit). The others run after
//! it, but must act as if they were part of it.
//!
//! - A new subscription is *reserved* before the commit. It then counts, and receives what others publish in answer to the commit.
//! - If a guard can abort the transaction, it is reserved while the commit [pauses](super::pause), when the guards have held.
//! - The commit also pauses if it may publish something itself. The connection then publishes that in its place among these commands.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_commands::transactions::messages::{publish_args, SubscriptionChange};
use ringfort_commands::transactions::pauses::OwnMessages;
use ringfort_commands::transactions::{Queue, Reservation, Steps};
use ringfort_commands::{Registered, Session, Topic};
use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::{Args, OwnedArgs};

use super::multi::{is_script, ExecHost};
use crate::capability::Capability;
use crate::clients::OpenConn;
use crate::context::Context;
use crate::notify::commit_messages::answer_after;
use crate::notify::pubsub::audience;
use crate::notify::{self, NotifyHost};
use crate::request::caller::Caller;

/// The topic that a command subscribes to or leaves, with 1 or -1. SSUBSCRIBE is refused in a transaction.
pub(super) fn subscription_of(command: &Registered) -> Option<(Topic, i64)> {
    Some(match command.full_name.as_str() {
        "subscribe" => (Topic::Channel, 1),
        "psubscribe" => (Topic::Pattern, 1),
        "unsubscribe" => (Topic::Channel, -1),
        "punsubscribe" => (Topic::Pattern, -1),
        "sunsubscribe" => (Topic::ShardChannel, -1),
        _ => return None,
    })
}

pub fn is_publish(args: &Args) -> bool {
    Topic::published_by(args.at(0)).is_some()
}

/// Whether the PUBLISH commands of a transaction that uses keys can be part of its commit, which makes that a write.
pub(super) fn is_in_commit(cx: &Context, session: &Session, queue: &Queue) -> bool {
    cx.has(Capability::MESSAGES_IN_COMMITS)
        && (queue.writes || !session.is_readonly && !session.is_on_replica_port)
        && queue.commands().all(|it| subscription_of(it.0).is_none())
        && !planted!(MessagesFollowCommit)
}

/// The RF.PUBLISH for such a command.
pub(super) fn in_commit(host: &mut impl NotifyHost, session: &Session, args: &Args) -> OwnedArgs {
    let (topic, reach) = audience(args, session);
    let receivers = host.notifier().0.pubsub.receivers(reach, topic, args.at(1));
    publish_args(topic, args.at(1), args.at(2), receivers)
}

/// Whether the commit of a transaction has to pause for its PUBLISH and subscribe commands.
pub(super) fn needs_pause(cx: &Context, queue: &Queue, has_guards: bool) -> bool {
    let has = |is_it: fn(&Registered) -> bool| queue.commands().any(|it| is_it(it.0));
    let has_events = || cx.events.events || has(|it| it.full_name == "config|set");
    has(is_script)
        || has(|it| subscription_of(it).is_some()) && (has_guards || queue.writes && has_events())
}

/// A client's subscriptions, as the commands of its transaction change them.
#[derive(Default)]
pub(super) struct Subscriptions {
    /// By topic, from the first command on it.
    names: BTreeMap<Topic, BTreeSet<Vec<u8>>>,
    /// The names that a command subscribes to.
    asked: BTreeSet<(Topic, Vec<u8>)>,
}

impl Subscriptions {
    /// Applies a command for which [`subscription_of`] has returned the topic and the step.
    pub(super) fn follow(
        &mut self,
        host: &impl ExecHost,
        session: &Session,
        (topic, step): (Topic, i64),
        args: &Args,
    ) -> SubscriptionChange {
        let present = || host.subscriptions(session, topic).into_iter();
        let all = self.names.entry(topic);
        let all = all.or_insert_with(|| present().map(|it| it.to_vec()).collect());
        let mut names = Vec::from_iter(args.from(1).map(<[u8]>::to_vec));
        if step > 0 {
            (self.asked).extend(names.iter().map(|it| (topic, it.clone())));
            names.retain(|it| all.insert(it.clone()));
        } else if names.is_empty() {
            names.extend(std::mem::take(all));
        } else {
            names.retain(|it| all.remove(it));
        }
        SubscriptionChange { topic, step, names }
    }

    pub(super) fn reservations(self) -> Vec<Reservation> {
        let reservation = |(topic, name)| Reservation {
            stays: self.names[&topic].contains(&name),
            topic,
            name,
        };
        self.asked.into_iter().map(reservation).collect()
    }
}

/// Reserves the subscriptions of a transaction. The connection gets a reply when all nodes know them.
pub fn reserve(host: &mut impl NotifyHost, session: &Session, conn: &OpenConn, steps: &Steps) {
    for it in &steps.reservations {
        (host.notifier().0.pubsub).reserve(session, conn.key(), steps.proto, it);
    }
    notify::run_actions(host);
    notify::answer(host, session, conn, true, b"+OK\r\n", Default::default());
}

/// Runs a step of a client's transaction. What it publishes or asks does not see the subscriptions that are only reserved.
pub fn as_client<H: NotifyHost, R>(host: &mut H, client: u64, step: impl FnOnce(&mut H) -> R) -> R {
    host.notifier().0.pubsub.set_speaker(Some(client));
    let result = step(host);
    notify::run_actions(host);
    host.notifier().0.pubsub.set_speaker(None);
    result
}

/// Publishes what a part of a transaction has produced. The connection gets a reply when that has arrived.
pub fn publish(
    host: &mut impl NotifyHost,
    session: &Session,
    conn: &OpenConn,
    messages: OwnMessages,
) {
    let target = host.cx_mut().io.target(conn, Caller::of(session), true);
    as_client(host, session.id, |host| {
        let published = (messages.events, messages.of_scripts);
        answer_after(host, target, b"+OK\r\n".to_vec(), published);
    });
}

/// Ends the reservations. If the transaction has not subscribed after all, the messages that have arrived are dropped.
pub fn release(host: &mut impl NotifyHost, client: u64, conn: &OpenConn) {
    let unused = host.notifier().0.pubsub.release(client);
    notify::run_actions(host);
    let heads = BTreeSet::from_iter(unused.iter().map(|(topic, name)| match topic {
        Topic::Pattern => (Some(&b"pmessage"[..]), Some(&name[..])),
        _ => (Some(&b"message"[..]), Some(&name[..])),
    }));
    host.cx_mut().io.outbox(conn).retain_messages(|message| {
        let mut reader = ReplyReader::new(message);
        reader.frame().is_err() || !heads.contains(&(reader.bulk(), reader.bulk()))
    });
}
