//! What the entries of divisions and joins do to one group.

use ringfort_cluster::slot_set::SlotBounds;
use ringfort_cluster::{MapVersion, ReplicaId, Stamp, SLOTS};

use super::*;
use crate::group::tests::Lone;

const KEYS: usize = 200;
const LOWER: SlotBounds = (0, SLOTS / 2 - 1);
const UPPER: SlotBounds = (SLOTS / 2, SLOTS - 1);

fn child() -> ChildGroup {
    ChildGroup {
        id: GroupId(1),
        slots: UPPER.into(),
        leader: ReplicaId(1),
    }
}

fn keys_in(slots: SlotBounds) -> usize {
    let keys = (0..KEYS).map(|number| format!("key:{number}"));
    keys.filter(|key| SlotSet::from(slots).contains_key(key.as_bytes()))
        .count()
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

fn split(lone: &mut Lone, child: Option<ChildGroup>) -> LogEntry {
    log(
        lone,
        MapVersion(0),
        LOWER.into(),
        child.map_or(RegroupStep::Assign, RegroupStep::Divide),
    )
}

fn log(lone: &mut Lone, version: MapVersion, slots: SlotSet, step: RegroupStep) -> LogEntry {
    let entry = RegroupEntry {
        version,
        slots,
        step,
    };
    let data = entry.encode(Stamp::default(), lone.group.semantics());
    lone.group.replica.propose(data).unwrap();
    lone.persist();
    lone.entries.last().unwrap().clone()
}

#[test]
fn a_split_gives_each_key_to_the_group_of_its_slot() {
    let mut parent = filled();
    let entry = split(&mut parent, Some(child()));
    let child = parent.group.take_child().unwrap();
    assert_eq!(child.start, (entry.index, entry.term.next()));
    assert_eq!(child.databases.slots(), Some(UPPER));
    assert_eq!(child.databases.keyspace(0).len(), keys_in(UPPER));
    assert_eq!(*parent.group.slots(), LOWER.into());
    assert_eq!(key_count(&mut parent), keys_in(LOWER));
}

#[test]
fn a_repeated_split_has_no_effect() {
    let mut parent = filled();
    split(&mut parent, Some(child()));
    assert!(parent.group.take_child().is_some());
    split(&mut parent, Some(child()));
    assert!(parent.group.take_child().is_none());
    assert_eq!(key_count(&mut parent), keys_in(LOWER));
}

#[test]
fn a_split_without_a_child_deletes_the_other_keys() {
    let mut group = filled();
    split(&mut group, None);
    assert!(group.group.take_child().is_none());
    assert_eq!(key_count(&mut group), keys_in(LOWER));
}

#[test]
fn a_split_and_what_follows_it_wait_until_they_are_released() {
    let mut leader = filled();
    split(&mut leader, Some(child()));
    leader.ask(&["SET", "key:0", "later"]);
    leader.end_turn();
    leader.persist();

    let mut group = Lone::new().group;
    let (before, from_split) = leader.entries.split_at(leader.entries.len() - 2);
    assert!(!before.iter().any(|entry| group.delays(entry)));
    assert!(from_split.iter().all(|entry| group.delays(entry)));
    assert_eq!(group.delayed_split().unwrap().0, from_split[0].index);

    let released = group.release_split();
    assert_eq!(released, from_split);
    assert!(!released.iter().any(|entry| group.delays(entry)));
    assert_eq!((group.delayed_split(), group.delayed_bytes()), (None, 0));
}

#[test]
fn a_frozen_group_keeps_its_keys_unchanged_whatever_it_applies() {
    let mut source = filled();
    log(
        &mut source,
        MapVersion(3),
        SlotSet::default(),
        RegroupStep::Freeze { target: GroupId(1) },
    );
    source.ask(&["FLUSHALL"]);
    source.ask(&["SET", "key:0", "late"]);
    source.end_turn();
    source.persist();
    assert!(
        source.group.take_frozen_keys(MapVersion(4)).is_none(),
        "they are for another join"
    );
    let keys = source.group.take_frozen_keys(MapVersion(3)).unwrap();
    assert_eq!(keys.keyspace(0).len(), KEYS);
    let value = keys.keyspace(0).peek_str(b"key:0", Timestamp(0));
    assert_eq!(value.unwrap().unwrap().to_vec(), b"value");
    assert_eq!(
        (source.group.frozen_for(), key_count(&mut source)),
        (None, 0)
    );
}

#[test]
fn a_join_undoes_a_division_and_is_applied_once() {
    let mut group = filled();
    let entry = log(
        &mut group,
        MapVersion(2),
        LOWER.into(),
        RegroupStep::Divide(child()),
    );
    assert_eq!(split_in(&entry).unwrap().child(), Some(&child()));
    let mut keys = group.group.take_child().unwrap().databases;
    assert_eq!(ownership_in(&keys).unwrap().version, MapVersion(2));

    let join = RegroupStep::Join {
        source: GroupId(1),
        shift_ms: 0,
    };
    group.group.give_keys(keys.take_keys());
    for _ in 0..2 {
        log(&mut group, MapVersion(3), SlotSet::all(), join.clone());
        assert_eq!(key_count(&mut group), KEYS);
    }
    log(
        &mut group,
        MapVersion(2),
        LOWER.into(),
        RegroupStep::Divide(child()),
    );
    assert!(group.group.take_child().is_none());
    assert!(group.group.databases.holds_all_keys());
}
