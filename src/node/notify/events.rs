//! Keyspace events. The replica that has proposed an entry publishes its events, even if it has stopped leading since;
//! the others and replay publish none. So an event is published once in the cluster, or not at all if that node fails first.

use ringfort_commands::events::{kind_and_name, BY_EVENT, BY_KEY, MISSED};
use ringfort_commands::{ClientReach, Topic};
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
    cx.io.publishes_evictions = cx.events.events;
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

/// Publishes the events and key changes that this worker's groups recorded in this turn.
#[cold]
pub fn publish(worker: &mut impl NotifyHost) {
    let (notifier, links) = worker.notifier();
    let (changes, events) = KeyChanges::split(std::mem::take(&mut links.cx.io.queues.key_events));
    notifier.caches.report(changes);
    publish_events(worker, events);
}

pub(crate) fn publish_events(
    worker: &mut impl NotifyHost,
    events: impl IntoIterator<Item = KeyedEvent>,
) {
    let (notifier, links) = worker.notifier();
    notifier.catch_ups.note_messages();
    let (wanted, pubsub) = (links.cx.live.notify_keyspace_events, &notifier.pubsub);
    let publish = |channel: &[u8], message: &[u8]| {
        pubsub.publish(ClientReach::Cluster, Topic::Channel, channel, message);
    };
    for (database, key, event) in events {
        let (kind, name) = kind_and_name(event);
        if wanted & kind != 0 && wanted & BY_KEY != 0 {
            let prefix = format!("__keyspace@{database}__:");
            publish(&[prefix.as_bytes(), &key].concat(), name.as_bytes());
        }
        if wanted & kind != 0 && wanted & BY_EVENT != 0 {
            publish(format!("__keyevent@{database}__:{name}").as_bytes(), &key);
        }
    }
    run_actions(worker);
}
