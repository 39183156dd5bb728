//! Prefetches the containers of commands that are about to run. Each level of pointers is followed for all of them
//! before the next, so that their cache misses overlap. Changes nothing.

use smallvec::SmallVec;

use super::listpack::Listpack;
use super::prefetch::prefetch;
use super::{BegunLookup, Keyspace, Value};

/// About the number of cache misses that the CPU can have outstanding.
pub const REACHED_TOGETHER: usize = 8;

/// Prefetches the values of keys whose lookups have begun.
pub fn reach_values<'a>(keys: impl Iterator<Item = (&'a Keyspace, &'a [u8], BegunLookup)> + Clone) {
    for (keyspace, _, begun) in keys.clone() {
        if let Some(place) = begun.place {
            keyspace.prefetch_entry(begun.hash, place);
        }
    }
    let values = keys.filter_map(|(keyspace, key, begun)| {
        let table = &keyspace.table;
        let entry = table.begun_entry(begun.hash, begun.place?, key)?;
        entry.boxed()
    });
    let mut values: SmallVec<[&Value; REACHED_TOGETHER]> = values.collect();
    values.iter().for_each(|value| prefetch(*value));
    let mut step = 0;
    while !values.is_empty() {
        values.retain(|value| value.reach(step));
        step += 1;
    }
}

impl Listpack {
    /// See [`super::Container::reach`].
    pub(super) fn reach(&self, step: usize) -> bool {
        match step {
            0 => prefetch(self.as_ptr()),
            _ => prefetch(self.as_ptr().wrapping_add(self.bytes())),
        }
        step == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Deadline, Hash, Limits, Stream, StreamId, Timestamp};

    /// How many pointers are followed from a value.
    fn steps(value: Value) -> usize {
        (0..100).take_while(|step| value.reach(*step)).count()
    }

    #[test]
    fn pointers_are_followed_to_where_a_command_begins() {
        let mut stream = Stream::default();
        assert_eq!(steps(Value::Stream(stream.clone())), 1);
        stream.push(StreamId::new(1, 1), &[(b"a", b"b")], &Limits::default());
        // The stream, its list of pieces, the piece, and the node in it. The node's bytes are the end.
        assert_eq!(steps(Value::Stream(stream)), 4);
        let mut hash = Hash::default();
        hash.change(b"field", b"value", &Limits::default());
        assert_eq!(steps(Value::Hash(hash)), 1);
        assert_eq!(steps(Value::Str(vec![1; 100])), 0);
    }

    #[test]
    fn a_begun_look_up_finds_its_own_key_beside_others_of_the_same_fingerprint() {
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        let keys: Vec<String> = (0..2_000).map(|number| format!("key:{number}")).collect();
        for key in &keys {
            keyspace.set_str(key.as_bytes(), key.as_bytes(), Deadline::None, Timestamp(1));
        }
        let missing = (0..2_000).map(|number| format!("missing:{number}"));
        for key in keys.iter().cloned().chain(missing) {
            let key = key.as_bytes();
            let hash = keyspace.hash(key);
            let Some(place) = keyspace.prefetch_place(hash) else {
                assert!(key.starts_with(b"missing"));
                continue;
            };
            keyspace.prefetch_entry(hash, place);
            let found = keyspace.table.begun_entry(hash, place, key);
            let is_there = key.starts_with(b"key");
            assert_eq!(found.is_some_and(|entry| entry.key() == key), is_there);
        }
    }

    #[test]
    fn keys_that_are_there_and_others_may_be_reached_for_together() {
        let now = Timestamp(1);
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        keyspace.set_str(b"short", b"s", Deadline::None, now);
        keyspace.set_str(b"long", &[b'l'; 4000], Deadline::None, now);
        keyspace.set(b"hash", Value::Hash(Hash::default()), Deadline::None, now);
        let keys = [&b"short"[..], b"long", b"hash", b"none"].map(|key| {
            let hash = keyspace.hash(key);
            let place = keyspace.prefetch_place(hash);
            (&keyspace, key, BegunLookup { hash, place })
        });
        reach_values(keys.into_iter());
        assert_eq!(keyspace.len(), 2);
        let (hits, misses, _) = keyspace.take_counts();
        assert_eq!((hits, misses), (0, 0));
    }
}
