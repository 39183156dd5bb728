//! Collects a database's changes for external replicas: the keys that were touched, and the replication stream that
//! reproduces the changes. The stream's commands are opaque bytes here. Like all change tracking, this is not
//! replicated data.

use super::{Keyspace, KeyspaceEvent};

/// If a database with more keys than this is cleared, its keys are not reported one by one.
pub(super) const KEYS_MAX: usize = 10_000;

/// The key of a hash, and its expired fields.
pub type DueFields = (Box<[u8]>, Vec<Box<[u8]>>);

/// The keys touched since the last `take_touched`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TouchedKeys {
    /// In the order of the changes. A key may appear more than once.
    pub keys: Vec<Box<[u8]>>,
    /// The keys that were removed because they had expired.
    pub due: Vec<Box<[u8]>>,
    /// The keys that were removed with their last element and then created again, and so have lost their expiry time.
    pub recreated: Vec<Box<[u8]>>,
    /// The hash fields that an expiry sweep has removed, with their keys.
    pub due_fields: Vec<DueFields>,
}

impl TouchedKeys {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.due.is_empty() && self.due_fields.is_empty()
    }
}

/// A part of the replication stream: consecutive encoded commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PropagatedCommands {
    pub bytes: Vec<u8>,
    pub commands: u32,
    /// More keys were removed at once than can be reported.
    pub is_cut_off: bool,
}

impl PropagatedCommands {
    pub fn is_empty(&self) -> bool {
        self.commands == 0 && !self.is_cut_off
    }
}

/// The state that one database keeps for external replicas.
#[derive(Default)]
pub(super) struct PropagationState {
    touched: TouchedKeys,
    /// The last key that was removed with its last element.
    emptied: Option<Box<[u8]>>,
    propagation: PropagatedCommands,
}

impl PropagationState {
    pub fn touch(&mut self, key: &[u8]) {
        let keys = &mut self.touched.keys;
        if keys.last().is_none_or(|last| **last != *key) {
            keys.push(key.into());
        }
    }

    pub fn happened(&mut self, key: &[u8], event: KeyspaceEvent) {
        match event {
            KeyspaceEvent::Expired | KeyspaceEvent::EmptiedByExpiry => {
                self.touched.due.push(key.into())
            }
            KeyspaceEvent::Emptied => self.emptied = Some(key.into()),
            KeyspaceEvent::New if self.emptied.as_deref() == Some(key) => {
                self.touched.recreated.extend(self.emptied.take());
            }
            _ => {}
        }
    }
}

impl Keyspace {
    fn propagation_state(&mut self) -> Option<&mut PropagationState> {
        self.watched.as_mut()?.heard.propagation.as_deref_mut()
    }

    /// Whether changes are being collected for external replicas.
    #[inline]
    pub fn is_propagating(&self) -> bool {
        let watched = self.watched.as_ref();
        watched.is_some_and(|watched| watched.heard.propagation.is_some())
    }

    /// Whether keys were touched since the last call of [`Keyspace::take_touched`].
    pub fn has_touched(&self) -> bool {
        let noted = self
            .watched
            .as_ref()
            .and_then(|watched| watched.heard.propagation.as_ref());
        noted.is_some_and(|noted| !noted.touched.is_empty())
    }

    /// The keys that were touched since the last call.
    pub fn take_touched(&mut self) -> TouchedKeys {
        let noted = self.propagation_state();
        noted.map_or_else(TouchedKeys::default, |noted| {
            noted.emptied = None;
            std::mem::take(&mut noted.touched)
        })
    }

    /// Adds one command to the replication stream, which `write` appends.
    pub fn propagate(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        if let Some(noted) = self.propagation_state() {
            write(&mut noted.propagation.bytes);
            noted.propagation.commands += 1;
        }
    }

    /// Appends the commands that were collected for this database in another keyspace.
    pub fn propagate_all(&mut self, propagated: &PropagatedCommands) {
        if let Some(noted) = self.propagation_state() {
            noted.propagation.bytes.extend_from_slice(&propagated.bytes);
            noted.propagation.commands += propagated.commands;
            noted.propagation.is_cut_off |= propagated.is_cut_off;
        }
    }

    /// Takes the commands collected since the last call.
    pub fn take_propagated(&mut self) -> PropagatedCommands {
        let noted = self.propagation_state();
        noted.map_or_else(PropagatedCommands::default, |noted| {
            std::mem::take(&mut noted.propagation)
        })
    }

    /// Records that all keys are about to be removed, or have been replaced.
    pub(crate) fn touch_all(&mut self) {
        if !self.is_propagating() {
            return;
        }
        let mut keys: Vec<Box<[u8]>> = Vec::new();
        let is_many = self.len() > KEYS_MAX;
        if !is_many {
            let entries = self.table.segments().flat_map(|segment| segment.entries());
            keys.extend(entries.map(|entry| entry.key().into()));
        }
        if let Some(noted) = self.propagation_state() {
            noted.touched.keys.append(&mut keys);
            noted.propagation.is_cut_off |= is_many;
        }
    }

    /// Records that an expiry sweep has removed these fields.
    pub(super) fn note_due_fields(&mut self, key: &[u8], fields: Vec<Box<[u8]>>) {
        if let Some(noted) = self.propagation_state().filter(|_| !fields.is_empty()) {
            noted.touched.due_fields.push((key.into(), fields));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Databases, Deadline, EventFilter, Limits, Timestamp};

    const NOW: Timestamp = Timestamp(1_000);
    const PROPAGATION: EventFilter = EventFilter {
        changes: false,
        events: false,
        misses: false,
        propagation: true,
    };

    fn names(touched: &[Box<[u8]>]) -> Vec<&str> {
        let names = touched.iter().map(|key| std::str::from_utf8(key).unwrap());
        names.collect()
    }

    fn set(databases: &mut Databases, key: &str, deadline: Deadline) {
        let keyspace = databases.keyspace_mut(0);
        keyspace.set_str(key.as_bytes(), b"v", deadline, NOW);
    }

    #[test]
    fn touched_keys_are_noted_while_somebody_wants_to_hear_of_them() {
        let mut databases = Databases::new(2, (1, 2), Limits::default());
        set(&mut databases, "a", Deadline::None);
        assert!(databases.keyspace_mut(0).take_touched().is_empty());
        databases.set_event_filter(PROPAGATION);
        set(&mut databases, "b", Deadline::At(Timestamp(1_010)));
        set(&mut databases, "a", Deadline::None);
        let keyspace = databases.keyspace_mut(0);
        let touched = keyspace.take_touched();
        assert_eq!(names(&touched.keys), ["b", "a"]);
        assert!(!keyspace.has_touched());
        // A write that finds an expired key removes it first.
        keyspace.set_str(b"b", b"w", Deadline::None, Timestamp(1_020));
        let touched = keyspace.take_touched();
        assert_eq!(
            (names(&touched.keys), names(&touched.due)),
            (vec!["b"], vec!["b"])
        );
        keyspace.propagate(|out| out.extend_from_slice(b"x"));
        assert_eq!(
            (
                keyspace.take_propagated().commands,
                keyspace.take_propagated().is_empty()
            ),
            (1, true)
        );
    }

    #[test]
    fn where_all_keys_go_each_is_told_unless_they_are_too_many() {
        let mut databases = Databases::new(2, (1, 2), Limits::default());
        databases.set_event_filter(PROPAGATION);
        set(&mut databases, "a", Deadline::None);
        databases.keyspace_mut(0).take_touched();
        databases.swap(0, 1);
        for number in [0, 1] {
            let touched = databases.keyspace_mut(number).take_touched();
            assert_eq!(names(&touched.keys), ["a"]);
        }
        databases.clear();
        let touched = databases.keyspace_mut(1).take_touched();
        assert_eq!(names(&touched.keys), ["a"]);
        for number in 0..=KEYS_MAX {
            set(&mut databases, &number.to_string(), Deadline::None);
        }
        databases.keyspace_mut(0).take_touched();
        databases.clear();
        let keyspace = databases.keyspace_mut(0);
        assert!(keyspace.take_touched().is_empty() && keyspace.take_propagated().is_cut_off);
    }
}
