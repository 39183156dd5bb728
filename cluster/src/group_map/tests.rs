//! Checks divisions and joins of the group map, and the questions about its history.

use super::*;
use crate::sim::SimRng;

fn divide(parent: u32, ranges: &[(u16, u16)]) -> Regroup {
    Regroup::Divide {
        parent: GroupId(parent),
        slots: ranges.iter().copied().collect(),
    }
}

fn join(source: u32, target: u32) -> Regroup {
    Regroup::Join {
        source: GroupId(source),
        target: GroupId(target),
    }
}

#[test]
fn founding_groups_have_the_slots_of_the_founding_shards() {
    for count in [1, 3, 64, 1000] {
        let (groups, shards) = (GroupMap::new(count).unwrap(), ShardMap::new(count).unwrap());
        assert!((0..SLOTS)
            .map(Slot)
            .all(|it| groups.group_of(it) == shards.shard_of(it).own_group()));
        assert_eq!(u32::from(groups.version()), count);
    }
}

#[test]
fn impossible_changes_are_refused() {
    let map = GroupMap::new(4)
        .unwrap()
        .with_changes(&[join(0, 1)])
        .unwrap();
    let cases = [
        (join(0, 2), RegroupError::NoSuchGroup(GroupId(0))),
        (join(1, 4), RegroupError::NoSuchGroup(GroupId(4))),
        (join(2, 1), RegroupError::NotUpwards(GroupId(2))),
        (join(2, 2), RegroupError::NotUpwards(GroupId(2))),
        (divide(1, &[]), RegroupError::NotAPart(GroupId(1))),
        (divide(1, &[(0, 8191)]), RegroupError::NotAPart(GroupId(1))),
        (
            divide(1, &[(8000, 9000)]),
            RegroupError::NotAPart(GroupId(1)),
        ),
    ];
    for (change, error) in cases {
        assert_eq!(map.with_changes(&[change]), Err(error));
    }
    let overlapping = [(0, 9).into(), (9, SLOTS - 2).into()];
    assert_eq!(
        GroupMap::of_slots(&overlapping),
        Err(RegroupError::NoPartition)
    );
}

#[test]
fn the_last_id_is_not_followed_by_another() {
    let full = GroupMap::new(SLOTS.into())
        .unwrap()
        .with_changes(&[join(0, 1)])
        .unwrap();
    assert_eq!(
        full.with_changes(&[divide(1, &[(0, 0)])]),
        Err(RegroupError::NoIdLeft)
    );
}

#[test]
fn a_map_knows_where_the_slots_of_every_earlier_version_went() {
    for seed in 0..10 {
        let (mut rng, mut maps) = (SimRng::new(seed), vec![GroupMap::new(4).unwrap()]);
        while maps.len() < 12 {
            let map = maps.last().unwrap();
            let mut draw = |below: u16| rng.below(below.into()) as u16;
            let (group, first) = (draw(map.end().tag()).into(), draw(SLOTS));
            let changes = [
                join(group, draw(map.end().tag()).into()),
                divide(group, &[(first, first + 9), (first + 20, first + 29)]),
            ];
            maps.extend(map.with_changes(&changes[usize::from(draw(2))..][..1]).ok());
        }
        let last = maps.last().unwrap();
        for old in &maps {
            assert_eq!(last.as_of(old.version()), *old);
            for &group in old.serving() {
                let slots = old.slots(group).unwrap();
                assert!(slots.iter().all(|slot| old.group_of(slot) == group));
                assert!(
                    !last.is_unchanged_since(group, old.version())
                        || last.slots(group) == Some(slots)
                );
                let owner = last.group_of(slots.iter().next().unwrap());
                let owners = last.owners_of(slots.iter().next().unwrap());
                assert!(owners(group) && owners(owner) && !owners(owner.next()));
                assert!(owner >= group && last.predecessor_bits(owner) & group.bit() != 0);
                match last.successors(group, old.version()) {
                    Some(groups) => {
                        let now = groups
                            .iter()
                            .flat_map(|it| last.slots(*it).unwrap().ranges());
                        assert_eq!(now.copied().collect::<SlotSet>(), *slots);
                    }
                    None => assert!(last.has_join_since(old.version())),
                }
            }
        }
    }
}
