//! Removes all keys of a database that match a rule in one step, as a flush of some slots does.

use super::propagation::KEYS_MAX;
use super::Keyspace;
use crate::freeing::free_entries;

/// This many entries are handed to the freeing thread together.
const FREED_TOGETHER: usize = 4096;

impl Keyspace {
    /// Like [`Keyspace::clear`], for some keys. If those are all, the data and its history are the same as after that.
    pub fn clear_where(&mut self, is_removed: impl Fn(&[u8]) -> bool) {
        let removals = self.versions.history.removals;
        let (mut from, mut count) = (Some(0), 0);
        // The keys are copied into one buffer, because they are needed while the table changes.
        let (mut names, mut spans, mut removed) = (Vec::new(), Vec::new(), Vec::new());
        while let Some(range) = from.and_then(|it| self.table.range_from(it)) {
            from = range.next;
            for segment in range.segments() {
                segment.expect_entries();
                for entry in segment.entries().filter(|it| is_removed(it.key())) {
                    spans.push(names.len()..names.len() + entry.key().len());
                    names.extend_from_slice(entry.key());
                }
            }
            for key in spans.drain(..).map(|span| &names[span]) {
                match count {
                    ..KEYS_MAX => self.note_change(key),
                    KEYS_MAX => self.note_all_changed(),
                    _ => {}
                }
                count += 1;
                let hash = self.hash(key);
                self.capture_key(hash);
                let (place, _) = self.table.find(hash, key).expect("just listed");
                let entry = self.unlink(hash, place);
                removed.extend(self.save_removed(hash, key, entry));
            }
            names.clear();
            if removed.len() >= FREED_TOGETHER || from.is_none() {
                free_entries(std::mem::take(&mut removed));
            }
        }
        self.versions.history.removals = removals;
        self.versions.note_removal();
    }
}

#[cfg(test)]
mod tests {
    use crate::{Databases, Deadline, EventFilter, Limits, Timestamp};

    const NOW: Timestamp = Timestamp(1_000);

    fn with_keys(numbers: impl Iterator<Item = usize>) -> Databases {
        let mut databases = Databases::new(1, (1, 2), Limits::default());
        for number in numbers {
            let deadline = [Deadline::None, Deadline::At(Timestamp(5))][number / 10 % 2];
            let key = number.to_string();
            (databases.keyspace_mut(0)).set_str(key.as_bytes(), b"v", deadline, Timestamp(0));
        }
        databases
    }

    fn is_removed(key: &[u8]) -> bool {
        !key.ends_with(b"7")
    }

    #[test]
    fn it_removes_exactly_the_matching_keys_also_while_they_are_sorted_and_can_be_undone() {
        for (count, is_sorting) in [(0, false), (900, false), (20_000, false), (20_000, true)] {
            let mut databases = with_keys(0..count);
            if is_sorting {
                databases.begin_sorting(std::sync::Arc::new(|key| key.len() % 2 == 0));
                databases.sort_step(count / 2);
            }
            databases.set_event_filter(EventFilter {
                changes: true,
                events: true,
                ..EventFilter::default()
            });
            let before = databases.digest();
            databases.begin_undo();
            databases.keyspace_mut(0).clear_where(is_removed);
            let (mut undo, heard) = (
                databases.end_undo().unwrap(),
                databases.take_key_events(None),
            );
            assert!(databases.digest() == with_keys((7..count).step_by(10)).digest());
            assert!(heard.all_changed || heard.changed.len() == count / 10 * 9);
            assert_eq!(heard.events, []);
            databases.undo(&mut undo);
            assert!(databases.digest() == before);
        }
    }

    #[test]
    fn removing_all_keys_leaves_the_history_of_a_clear() {
        let [mut one, mut other] = [(); 2].map(|()| with_keys(0..100));
        for databases in [&mut one, &mut other] {
            databases.use_version(7);
            (databases.keyspace_mut(0)).set_str(b"k", b"v", Deadline::None, NOW);
        }
        one.keyspace_mut(0).clear();
        other.keyspace_mut(0).clear_where(|_| true);
        assert!(one.digest() == other.digest());
    }
}
