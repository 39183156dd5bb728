//! Records what happens to the keys of a database, for client-side caching and keyspace notifications. This is not
//! replicated data, so each replica may record different things. Knows nothing of clients, channels or commands.

use std::sync::{Mutex, PoisonError};

use super::propagation::PropagationState;
use super::Keyspace;
use crate::Timestamp;

/// Selects what is recorded. If nothing is, a write costs only the one comparison that it needs for watched keys
/// anyway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventFilter {
    /// Keys that were touched.
    pub changes: bool,
    pub events: bool,
    /// Keys that were read but do not exist.
    pub misses: bool,
    /// The replication stream for external replicas; see [`Keyspace::is_propagating`].
    pub propagation: bool,
}

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyspaceEvent {
    /// It was created.
    New,
    /// It was removed because it had expired.
    Expired,
    /// Its last fields have expired. `EmptiedByExpiry` follows.
    FieldsExpired,
    EmptiedByExpiry,
    /// It was evicted.
    Evicted,
    /// It was removed with its last element.
    Emptied,
    /// It was read, but does not exist.
    Missed,
    /// Not about a key: the place of a published message among the events.
    Message,
    /// An event that a command reports, with its name and its class. The class is opaque to the store.
    Named {
        kind: u32,
        name: &'static str,
    },
}

/// The recorded changes and events.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct KeyEvents {
    /// The keys that were touched, in order. A key may appear more than once.
    pub changed: Vec<Box<[u8]>>,
    /// All keys of a database were removed or replaced.
    pub all_changed: bool,
    /// Each event with its database and key.
    pub events: Vec<(u16, Box<[u8]>, KeyspaceEvent)>,
}

impl KeyEvents {
    pub fn is_empty(&self) -> bool {
        self.changed.is_empty() && !self.all_changed && self.events.is_empty()
    }
}

/// The changes and events recorded in one database.
#[derive(Default)]
pub(super) struct NotedEvents {
    event_filter: EventFilter,
    changed: Vec<Box<[u8]>>,
    all_changed: bool,
    events: Vec<(Box<[u8]>, KeyspaceEvent)>,
    /// Locked, because reads record their misses through `&Keyspace`.
    missed: Mutex<Vec<Box<[u8]>>>,
    pub propagation: Option<Box<PropagationState>>,
}

impl NotedEvents {
    pub fn is_on(&self) -> bool {
        self.event_filter != EventFilter::default()
    }

    pub fn touch(&mut self, key: &[u8]) {
        let is_known = self.changed.last().is_some_and(|last| **last == *key);
        if self.event_filter.changes && !is_known {
            self.changed.push(key.into());
        }
        if let Some(propagation) = &mut self.propagation {
            propagation.touch(key);
        }
    }

    pub fn touch_all(&mut self) {
        self.all_changed |= self.event_filter.changes;
    }

    pub fn happened(&mut self, key: &[u8], event: KeyspaceEvent) {
        if let Some(propagation) = self.propagation.as_mut() {
            propagation.happened(key, event);
        }
        if !self.event_filter.events {
            return;
        }
        // A key's removal is reported after the command's own event, unless the key has been created again since.
        let is_end = |known: &(Box<[u8]>, KeyspaceEvent)| {
            *known.0 == *key && matches!(known.1, KeyspaceEvent::Emptied | KeyspaceEvent::New)
        };
        let ended = match event {
            KeyspaceEvent::Named { .. } => self.events.iter().rposition(is_end),
            _ => None,
        };
        let ended = ended.filter(|&at| self.events[at].1 == KeyspaceEvent::Emptied);
        let ended = ended.map(|at| self.events.remove(at));
        self.events.push((key.into(), event));
        self.events.extend(ended);
    }

    fn take_missed(&mut self) -> Vec<Box<[u8]>> {
        let missed = self.missed.get_mut();
        std::mem::take(missed.unwrap_or_else(PoisonError::into_inner))
    }

    #[cold]
    fn miss(&self, key: &[u8]) {
        let mut missed = self.missed.lock().unwrap_or_else(PoisonError::into_inner);
        missed.push(key.into());
    }

    fn take(&mut self, database: u16, key_events: &mut KeyEvents) {
        let missed = self.take_missed().into_iter();
        let missed = missed.map(|key| (database, key, KeyspaceEvent::Missed));
        key_events.events.extend(missed);
        key_events.changed.append(&mut self.changed);
        key_events.all_changed |= std::mem::take(&mut self.all_changed);
        let events = self.events.drain(..);
        key_events
            .events
            .extend(events.map(|(key, event)| (database, key, event)));
    }
}

impl Keyspace {
    /// Sets what is recorded from now on, and discards anything recorded but not taken.
    pub(crate) fn set_event_filter(&mut self, event_filter: EventFilter) {
        let watched = self.watched.get_or_insert_default();
        watched.heard = NotedEvents {
            event_filter,
            propagation: event_filter.propagation.then(Box::default),
            ..NotedEvents::default()
        };
        self.drop_idle_watch();
    }

    /// Copies the event filter of another keyspace.
    pub fn hear_as(&mut self, other: &Keyspace) {
        let watched = other.watched.as_ref();
        let event_filter = watched.map(|watched| watched.heard.event_filter);
        self.set_event_filter(event_filter.unwrap_or_default());
    }

    /// Moves everything recorded since the last call into `key_events`, labelled with `database`.
    pub fn take_key_events(&mut self, database: u16, key_events: &mut KeyEvents) {
        if let Some(watched) = &mut self.watched {
            watched.heard.take(database, key_events);
        }
    }

    /// Takes the keys whose reads have missed.
    pub(crate) fn take_missed(&mut self) -> Vec<Box<[u8]>> {
        let watched = self.watched.as_mut();
        watched.map_or_else(Vec::new, |watched| watched.heard.take_missed())
    }

    /// Whether anything may be recorded. If not, the events that commands report are ignored.
    #[inline(always)]
    pub fn is_heard(&self) -> bool {
        self.watched.is_some()
    }

    /// Reports a command's keyspace event for a key.
    #[inline(always)]
    pub fn notify(&mut self, kind: u32, name: &'static str, key: &[u8]) {
        self.versions.has_notified = true;
        self.note_event(key, KeyspaceEvent::Named { kind, name });
    }

    /// The number of events that were recorded but not taken.
    pub fn events_noted(&self) -> usize {
        let watched = self.watched.as_ref();
        watched.map_or(0, |watched| watched.heard.events.len())
    }

    /// Discards the events after the first `behind`, except for expiries. For a command that turned out to change
    /// nothing else.
    pub fn forget_events(&mut self, behind: usize) {
        if let Some(watched) = &mut self.watched {
            let events = &mut watched.heard.events;
            let late = events.split_off(behind.min(events.len())).into_iter();
            use KeyspaceEvent::{EmptiedByExpiry, Expired, FieldsExpired};
            events.extend(
                late.filter(|it| matches!(it.1, Expired | FieldsExpired | EmptiedByExpiry)),
            );
        }
    }

    pub(crate) fn discard_events(&mut self) {
        if let Some(watched) = &mut self.watched {
            watched.heard.events.clear();
        }
    }

    /// Removes `key` because its new value has no elements.
    pub(super) fn empty(&mut self, key: &[u8], now: Timestamp) {
        if self.remove(key, now) {
            self.note_event(key, KeyspaceEvent::Emptied);
        }
    }

    /// Records an event for a key.
    #[inline(always)]
    pub fn note_event(&mut self, key: &[u8], event: KeyspaceEvent) {
        if self.watched.is_some() {
            self.note_heard(key, event);
        }
    }

    #[cold]
    fn note_heard(&mut self, key: &[u8], event: KeyspaceEvent) {
        if let Some(watched) = &mut self.watched {
            watched.heard.happened(key, event);
        }
    }

    /// Records a read of a missing key.
    #[inline(always)]
    pub(super) fn note_miss(&self, key: &[u8]) {
        if let Some(watched) = &self.watched {
            if watched.heard.event_filter.misses {
                watched.heard.miss(key);
            }
        }
    }

    /// Runs `change` without recording events. It replays the effects of a command that ran elsewhere, and was reported
    /// there.
    pub fn without_events<R>(&mut self, change: impl FnOnce(&mut Self) -> R) -> R {
        let before = self.set_hears_events(false);
        let result = change(self);
        self.set_hears_events(before);
        result
    }

    fn set_hears_events(&mut self, hears: bool) -> bool {
        let watched = self.watched.as_mut();
        watched
            .is_some_and(|watched| std::mem::replace(&mut watched.heard.event_filter.events, hears))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::list::Side;
    use crate::{Databases, Deadline, Limits, List, Timestamp};

    const NOW: Timestamp = Timestamp(1_000);
    const ALL: EventFilter = EventFilter {
        changes: true,
        events: true,
        misses: true,
        propagation: false,
    };

    fn events(key_events: KeyEvents) -> Vec<(u16, String, KeyspaceEvent)> {
        let events = key_events.events.into_iter();
        events
            .map(|(database, key, event)| {
                (database, String::from_utf8_lossy(&key).into_owned(), event)
            })
            .collect()
    }

    #[test]
    fn what_nobody_hears_is_not_noted() {
        let mut databases = Databases::new(2, (1, 2), Limits::default());
        let set = |databases: &mut Databases, key: &[u8]| {
            let keyspace = databases.keyspace_mut(1);
            keyspace.set_str(key, b"v", Deadline::None, NOW);
        };
        set(&mut databases, b"a");
        assert!(!databases.is_heard() && databases.take_key_events(None).is_empty());
        databases.set_event_filter(ALL);
        set(&mut databases, b"a");
        set(&mut databases, b"b");
        let key_events = databases.take_key_events(Some(1));
        assert_eq!(
            key_events.changed,
            [Box::from(&b"a"[..]), Box::from(&b"b"[..])]
        );
        assert_eq!(events(key_events), [(1, "b".into(), KeyspaceEvent::New)]);
        set(&mut databases, b"c");
        databases.set_event_filter(EventFilter::default());
        assert!(!databases.is_heard() && databases.take_key_events(None).is_empty());
    }

    #[test]
    fn the_end_of_a_key_is_told_behind_what_a_command_did() {
        let mut databases = Databases::new(1, (1, 2), Limits::default());
        let keyspace = databases.keyspace_mut(0);
        let mut list = keyspace.edit_or_default::<List>(b"l", NOW).unwrap();
        list.push(Side::Tail, b"x", &Limits::default());
        drop(list);
        databases.set_event_filter(ALL);
        let keyspace = databases.keyspace_mut(0);
        let mut list = keyspace.edit::<List>(b"l", NOW).unwrap().unwrap();
        assert!(list.pop(Side::Head, &Limits::default()).is_some());
        drop(list);
        let (kind, name) = (4, "lpop");
        keyspace.notify(kind, name, b"l");
        let expected = [KeyspaceEvent::Named { kind, name }, KeyspaceEvent::Emptied];
        let told = events(databases.take_key_events(None)).into_iter();
        assert_eq!(told.map(|told| told.2).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn keys_past_their_deadline_and_keys_that_are_missed_are_told() {
        let mut databases = Databases::new(1, (1, 2), Limits::default());
        databases.set_event_filter(ALL);
        let keyspace = databases.keyspace_mut(0);
        keyspace.set_str(b"a", b"v", Deadline::At(NOW), NOW);
        databases.take_key_events(None);
        let later = Timestamp(2_000);
        assert!(databases.keyspace(0).get(b"a", later).is_none());
        assert_eq!(databases.take_missed(), [(0, Box::from(&b"a"[..]))]);
        databases.keyspace_mut(0).remove_due(0, u64::MAX, later);
        let key_events = databases.take_key_events(None);
        assert_eq!(key_events.changed.len(), 1);
        assert_eq!(
            events(key_events),
            [(0, "a".into(), KeyspaceEvent::Expired)]
        );
        databases.clear();
        assert!(databases.take_key_events(None).all_changed);
    }
}
