//! Takes back the writes of a command, and makes them again. It covers the keys and their history, and nothing else of a group.

use super::Databases;
use crate::keyspace::KeyspaceUndo;
use crate::Observer;

/// The changes since [`Databases::begin_undo`], oldest first.
#[derive(Default)]
pub struct UndoLog {
    steps: Vec<Step>,
    /// The databases that are recording their changes.
    open: Vec<u16>,
    is_undone: bool,
}

enum Step {
    Keys(u16, Box<KeyspaceUndo>),
    Swap(u16, u16),
}

impl Databases {
    /// Records the following changes, unless it already does.
    pub fn begin_undo(&mut self) {
        self.undo.get_or_insert_default();
    }

    pub fn is_recording_undo(&self) -> bool {
        self.undo.is_some()
    }

    /// Stops recording. `None` if it has not begun.
    pub fn end_undo(&mut self) -> Option<Box<UndoLog>> {
        self.close_keyspaces();
        self.undo.take()
    }

    /// Takes back the changes, which must be the last ones. Reports them as changed keys, without keyspace events.
    pub fn undo(&mut self, log: &mut UndoLog) {
        assert!(!std::mem::replace(&mut log.is_undone, true));
        for step in log.steps.iter_mut().rev() {
            self.exchange(step, false);
        }
    }

    /// Reverses [`Databases::undo`]. No key may have changed since.
    pub fn redo(&mut self, log: &mut UndoLog) {
        assert!(std::mem::take(&mut log.is_undone));
        for step in &mut log.steps {
            self.exchange(step, true);
        }
    }

    /// Drops the keyspace events and the replication stream of the last command, which was undone.
    pub fn discard_reports(&mut self) {
        self.collect_touched(Observer::Propagation, |_, keyspace| {
            drop((keyspace.take_touched(), keyspace.take_propagated()));
        });
        drop(self.take_key_events(None));
    }

    fn exchange(&mut self, step: &mut Step, is_redo: bool) {
        match step {
            Step::Keys(number, undo) => self.keyspace_mut(*number).exchange_with(undo, is_redo),
            Step::Swap(first, second) => {
                // The steps before it have the histories, which version 0 leaves alone.
                let version = std::mem::take(&mut self.version);
                self.swap(*first, *second);
                self.version = version;
            }
        }
    }

    /// Called before a database may be changed.
    #[inline(never)]
    pub(super) fn record_changes_of(&mut self, number: u16) {
        let at = self.position(number);
        if let Some(log) = &mut self.undo {
            if self.keyspaces[at].begin_undo() {
                log.open.push(number);
            }
        }
    }

    /// Called before two databases are swapped.
    pub(super) fn record_swap(&mut self, first: u16, second: u16) {
        self.record_changes_of(first);
        self.record_changes_of(second);
        self.close_keyspaces();
        if let Some(log) = &mut self.undo {
            log.steps.push(Step::Swap(first, second));
        }
    }

    fn close_keyspaces(&mut self) {
        let Some(mut log) = self.undo.take() else {
            return;
        };
        for number in log.open.drain(..) {
            let at = self.position(number);
            let undo = self.keyspaces[at].end_undo();
            log.steps.extend(undo.map(|it| Step::Keys(number, it)));
        }
        self.undo = Some(log);
    }
}
