//! Keyspace events. The replica that has proposed an entry publishes its events, even if it has stopped leading since;
//! the others and replay publish none. Those of a transaction between groups leave with its [messages](super::commit_messages).
//! So an event is published once in the cluster, or not at all if that node fails first.

use ringfort_commands::events::{kind_and_name, BY_EVENT, BY_KEY, MISSED};
use ringfort_commands::scripting::Said;
use ringfort_commands::Topic;
use ringfort_settings::{Id, ValueSource};
use ringfort_store::{EventFilter, KeyspaceEvent};

use super::tracking::{KeyChanges, Trackers};
use super::{broadcast, run_actions, NotifyHost};
use crate::context::Context;
use crate::reply::io::KeyedEvent;

/// Applies `notify-keyspace-events` to the groups. For `propagation`, see [`update_filter`].
pub fn apply_setting(cx: &mut Context, trackers: &Trackers, propagation: bool) {
    let kinds = cx.live.notify_keyspace_events;
    let is_published = kinds & (BY_KEY | BY_EVENT) != 0;
    cx.events = EventFilter {
        events: is_published && kinds & !(BY_KEY | BY_EVENT) != 0,
        misses: is_published && kinds & MISSED != 0,
        ..EventFilter::default()
    };
    cx.io.event_kinds = if cx.events.events { kinds } else { 0 };
    (0..cx.groups.len()).for_each(|place| update_filter(cx, trackers, place, propagation));
}

/// Sets what a group records from now on. Only a leader records events and changes. `propagation` says whether external replicas
/// need the replication stream.
#[inline]
pub fn update_filter(cx: &mut Context, trackers: &Trackers, place: usize, propagation: bool) {
    let group = &mut cx.groups[place];
    // A large write keeps the filter of its entry.
    if !group.is_paused() {
        group
            .databases
            .set_event_filter(filter(group.leads(), cx.events, trackers, propagation));
    }
}

/// What a replica records: with `publishes`, the `wanted` events and the changes that tracking needs.
#[inline]
pub fn filter(
    publishes: bool,
    wanted: EventFilter,
    trackers: &Trackers,
    propagation: bool,
) -> EventFilter {
    EventFilter {
        changes: publishes && trackers.is_any(),
        propagation,
        ..if publishes {
            wanted
        } else {
            EventFilter::default()
        }
    }
}

/// The previous leader may have failed before it reported its last changes, so all are invalidated.
pub fn on_leadership_gained(worker: &mut impl NotifyHost, place: usize, propagation: bool) {
    let (notifier, links) = worker.notifier();
    update_filter(links.cx, &notifier.trackers, place, propagation);
    notifier.caches.report(KeyChanges::ALL);
    run_actions(worker);
}

/// After a CONFIG SET, sends `notify-keyspace-events` to the other nodes if it differs from
/// `before`. Returns whether it did; the reply must then wait for them.
pub fn broadcast_setting(worker: &mut impl NotifyHost, before: u32) -> bool {
    let (notifier, links) = worker.notifier();
    let (shared, kinds) = (&links.cx.shared, links.cx.live.notify_keyspace_events);
    if kinds == before || shared.settings.source(Id::NotifyKeyspaceEvents) != ValueSource::Local {
        return false;
    }
    notifier.event_setting.set(kinds, links.cx.now().0);
    if let Some(record) = notifier.event_setting.record(&shared.settings) {
        broadcast(links, &record);
    }
    true
}

/// Key misses have no log entry, so they are collected at the end of every turn.
#[cold]
pub fn collect_misses(cx: &mut Context) {
    for group in &mut cx.groups {
        let missed = group.databases.take_missed().into_iter();
        let events = missed.map(|(database, key)| (database, key, KeyspaceEvent::Missed));
        cx.io.note_events(events.collect());
    }
}

/// Reports the key changes that this worker's groups have recorded in this turn.
#[cold]
pub fn report_changes(worker: &mut impl NotifyHost) {
    let (notifier, links) = worker.notifier();
    let recorded = std::mem::take(&mut links.cx.io.queues.key_changes);
    notifier.caches.report(KeyChanges::of(recorded));
    run_actions(worker);
}

/// What commands have published: their messages, each in its place among their events. `wanted` is `notify-keyspace-events`.
pub(crate) fn in_order(wanted: u32, events: Vec<KeyedEvent>, messages: Vec<Said>) -> Vec<Said> {
    let (mut all, mut messages) = (Vec::new(), messages.into_iter());
    for (database, key, event) in events {
        if event == KeyspaceEvent::Message {
            all.extend(messages.next());
        } else {
            let (kind, name) = kind_and_name(event);
            add_messages(wanted, (database, &key), (kind, name.as_bytes()), &mut all);
        }
    }
    all.extend(messages);
    all
}

/// Adds the messages of one event.
pub(crate) fn add_messages(
    wanted: u32,
    (database, key): (u16, &[u8]),
    (kind, name): (u32, &[u8]),
    all: &mut Vec<Said>,
) {
    for (by, prefix, subject, message) in [
        (BY_KEY, "keyspace", key, name),
        (BY_EVENT, "keyevent", name, key),
    ] {
        if wanted & kind != 0 && wanted & by != 0 {
            all.push(Said {
                topic: Topic::Channel,
                channel: [format!("__{prefix}@{database}__:").as_bytes(), subject]
                    .concat()
                    .into(),
                message: message.into(),
            });
        }
    }
}
