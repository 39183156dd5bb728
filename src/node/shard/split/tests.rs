//! What a split entry does to one shard.

use ringfort_cluster::{ReplicaId, Stamp};

use super::*;
use crate::shard::tests::Lone;

const KEYS: usize = 200;
const LOWER: SlotBounds = (0, SLOTS / 2 - 1);
const UPPER: SlotBounds = (SLOTS / 2, SLOTS - 1);
const CHILD: ChildShard = ChildShard {
    id: GroupId(1),
    slots: UPPER,
    leader: ReplicaId(1),
};

fn keys_in(slots: SlotBounds) -> usize {
    let keys = (0..KEYS).map(|number| format!("key:{number}"));
    keys.filter(|key| holds_key(slots, key.as_bytes())).count()
}

fn filled() -> Lone {
    let mut lone = Lone::new();
    for number in 0..KEYS {
        lone.ask(&["SET", &format!("key:{number}"), "value"]);
    }
    lone.end_turn();
    lone.persist();
    lone
}

fn key_count(lone: &mut Lone) -> usize {
    lone.ask(&["DBSIZE"]);
    lone.end_turn();
    lone.persist();
    let reply = lone.recorded.0.pop().unwrap();
    reply[1..].trim_end().parse().unwrap()
}

fn split(lone: &mut Lone, child: Option<ChildShard>) -> LogEntry {
    let entry = SplitEntry {
        slots: LOWER,
        child,
    };
    let data = entry.encode(Stamp::default(), lone.shard.semantics());
    lone.shard.replica.propose(data).unwrap();
    lone.persist();
    lone.entries.last().unwrap().clone()
}

#[test]
fn a_split_gives_each_key_to_the_shard_of_its_slot() {
    let mut parent = filled();
    let entry = split(&mut parent, Some(CHILD));
    let child = parent.shard.take_child().unwrap();
    assert_eq!(child.start, (entry.index, entry.term.next()));
    assert_eq!(child.databases.slots(), Some(UPPER));
    assert_eq!(child.databases.keyspace(0).len(), keys_in(UPPER));
    assert_eq!(parent.shard.slots(), LOWER);
    assert_eq!(key_count(&mut parent), keys_in(LOWER));
}

#[test]
fn a_repeated_split_has_no_effect() {
    let mut parent = filled();
    split(&mut parent, Some(CHILD));
    assert!(parent.shard.take_child().is_some());
    split(&mut parent, Some(CHILD));
    assert!(parent.shard.take_child().is_none());
    assert_eq!(key_count(&mut parent), keys_in(LOWER));
}

#[test]
fn a_split_without_a_child_deletes_the_other_keys() {
    let mut shard = filled();
    split(&mut shard, None);
    assert!(shard.shard.take_child().is_none());
    assert_eq!(key_count(&mut shard), keys_in(LOWER));
}

#[test]
fn a_split_and_what_follows_it_wait_until_they_are_released() {
    let mut leader = filled();
    split(&mut leader, Some(CHILD));
    leader.ask(&["SET", "key:0", "later"]);
    leader.end_turn();
    leader.persist();

    let mut shard = Lone::new().shard;
    let (before, from_split) = leader.entries.split_at(leader.entries.len() - 2);
    assert!(!before.iter().any(|entry| shard.delays(entry)));
    assert!(from_split.iter().all(|entry| shard.delays(entry)));
    assert_eq!(shard.delayed_split().unwrap().0, from_split[0].index);

    let released = shard.release_split();
    assert_eq!(released, from_split);
    assert!(!released.iter().any(|entry| shard.delays(entry)));
    assert_eq!((shard.delayed_split(), shard.delayed_bytes()), (None, 0));
}
