//! What conformance files cannot say: chance, order, memory.

use crate::testing::TestGroup;
use std::collections::BTreeSet;

/// The bulk strings of a reply.
fn bulks(reply: &str) -> Vec<String> {
    let words = reply
        .split(' ')
        .filter(|word| !word.starts_with(['$', '*', '~', ':']));
    words.map(str::to_owned).collect()
}

fn filled(members: usize) -> TestGroup {
    let mut group = TestGroup::new();
    for n in 0..members {
        group.run(&format!("SADD s m{n}"));
    }
    group
}

#[test]
fn the_same_history_pops_the_same_members() {
    for members in [20, 500] {
        let (mut one, mut other) = (filled(members), filled(members));
        for turn in 0..members / 4 {
            for group in [&mut one, &mut other] {
                group.run(&format!("SREM s m{}", turn * 3));
            }
            assert_eq!(one.run("SPOP s"), other.run("SPOP s"));
            assert_eq!(one.run("SRANDMEMBER s -3"), other.run("SRANDMEMBER s -3"));
        }
    }
}

/// The differential test found a set of numbers that was an intset in Redis alone.
#[test]
fn what_popping_most_of_a_set_leaves_gets_the_encoding_that_it_asks_for() {
    let mut seen = BTreeSet::new();
    let mut group = TestGroup::new();
    for _ in 0..60 {
        for (popped, may_change) in [(4, false), (5, true)] {
            group.run("DEL s");
            group.run("SADD s 1 2 3 a b c");
            group.run(&format!("SPOP s {popped}"));
            let left = bulks(&group.run("SMEMBERS s"));
            let is_number = left.iter().all(|member| member.parse::<i64>().is_ok());
            let encoding = match may_change && is_number {
                true => "$6 intset",
                false => "$8 listpack",
            };
            assert_eq!(group.run("OBJECT ENCODING s"), encoding, "{left:?}");
            seen.insert(encoding);
        }
    }
    assert_eq!(seen.len(), 2);
}

#[test]
fn popping_takes_each_member_once() {
    for members in [30, 500] {
        let mut group = filled(members);
        let mut popped = Vec::new();
        popped.extend(bulks(&group.run("SPOP s 7")));
        popped.extend(bulks(&group.run("SPOP s")));
        assert_eq!(group.run("SCARD s"), format!(":{}", members - 8));
        popped.extend(bulks(&group.run("SPOP s 100000")));
        assert_eq!(group.run("SCARD s"), ":0");
        let different: BTreeSet<_> = popped.iter().collect();
        assert_eq!((popped.len(), different.len()), (members, members));
    }
}

#[test]
fn different_members_are_asked_for_and_given() {
    for members in [30, 500] {
        let mut group = filled(members);
        for count in [1, 5, members - 1, members, members * 2] {
            let given = bulks(&group.run(&format!("SRANDMEMBER s {count}")));
            let different: BTreeSet<_> = given.iter().collect();
            assert_eq!(given.len(), count.min(members));
            assert_eq!(different.len(), given.len());
        }
    }
}

#[test]
fn a_key_gives_all_its_memory_back() {
    let mut group = TestGroup::new();
    // The first key brings the table, which stays.
    group.run("SADD s a");
    group.run("SREM s a");
    let empty = group.databases.bytes();
    for n in 0..1000 {
        group.run(&format!("SADD s m{n}"));
        group.run(&format!("SADD n {n}"));
    }
    assert!(group.databases.bytes() > empty + 20_000);
    for n in 0..1000 {
        group.run(&format!("SREM s m{n}"));
        group.run(&format!("SREM n {n}"));
    }
    assert_eq!(group.run("SCARD s"), ":0");
    group.run("SADD a 1 2 3");
    group.run("SUNIONSTORE b a");
    group.run("SPOP a 3");
    group.run("SDIFFSTORE b b b");
    assert_eq!(group.databases.bytes(), empty);
}

#[test]
fn a_stored_set_has_the_order_in_which_it_grew() {
    let (mut one, mut other) = (filled(300), filled(300));
    for group in [&mut one, &mut other] {
        group.run("SADD t m5 m299 x y m1");
        group.run("SUNIONSTORE u t s");
        group.run("SINTERSTORE i s t");
        group.run("SDIFFSTORE d s t");
    }
    for key in ["u", "i", "d"] {
        let line = format!("SMEMBERS {key}");
        assert_eq!(one.run(&line), other.run(&line));
    }
    assert_eq!(bulks(&one.run("SMEMBERS u"))[..3], ["m5", "m299", "x"]);
}

#[test]
fn expired_sets_are_no_inputs() {
    let mut group = filled(3);
    let deadline = ringfort_store::Timestamp(group.now.0 + 10);
    let now = group.now;
    let keyspace = group.databases.keyspace_mut(0);
    assert!(keyspace.set_deadline(b"s", Some(deadline), now));
    group.run("SADD t m1");
    assert_eq!(group.run("SINTER s t"), "*1 $2 m1");
    group.advance(11);
    assert_eq!(group.run("SINTER s t"), "*0");
    assert_eq!(group.run("SMOVE s t m1"), ":0");
    assert_eq!(group.run("SADD s new"), ":1");
    assert_eq!(group.run("SMEMBERS s"), "*1 $3 new");
}
