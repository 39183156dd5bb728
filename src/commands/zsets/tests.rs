//! What conformance files cannot say: chance, order, memory, many members.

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
        group.run(&format!("ZADD z {} m{n}", n * 7919 % members));
    }
    group
}

#[test]
fn every_form_of_range_agrees_on_many_members() {
    let mut group = filled(2000);
    let all = bulks(&group.run("ZRANGE z 0 -1"));
    assert_eq!(all.len(), 2000);
    assert_eq!(bulks(&group.run("ZRANGEBYSCORE z -inf +inf")), all);
    assert_eq!(bulks(&group.run("ZRANGE z 100 199")), all[100..200]);
    assert_eq!(bulks(&group.run("ZRANGEBYSCORE z 100 (200")), all[100..200]);
    let limited = group.run("ZRANGEBYSCORE z -inf +inf LIMIT 100 100");
    assert_eq!(bulks(&limited), all[100..200]);
    let mut backwards = bulks(&group.run("ZREVRANGEBYSCORE z (200 100"));
    backwards.reverse();
    assert_eq!(backwards, all[100..200]);
    assert_eq!(group.run("ZCOUNT z 100 (200"), ":100");
    for rank in [0, 1, 62, 63, 64, 1000, 1999] {
        let member = &all[rank];
        assert_eq!(group.run(&format!("ZRANK z {member}")), format!(":{rank}"));
        let reversed = format!(":{}", 1999 - rank);
        assert_eq!(group.run(&format!("ZREVRANK z {member}")), reversed);
    }
}

#[test]
fn the_same_history_picks_the_same_members() {
    for members in [20, 500] {
        let (mut one, mut other) = (filled(members), filled(members));
        for turn in 0..members / 4 {
            for group in [&mut one, &mut other] {
                group.run(&format!("ZREM z m{}", turn * 3));
            }
            for line in [
                "ZRANDMEMBER z",
                "ZRANDMEMBER z -3",
                "ZRANDMEMBER z 3",
                "ZSCAN z 0",
            ] {
                assert_eq!(one.run(line), other.run(line));
            }
        }
    }
}

#[test]
fn different_members_are_asked_for_and_given() {
    for members in [30, 500] {
        let mut group = filled(members);
        for count in [1, 5, members - 1, members, members * 2] {
            let given = bulks(&group.run(&format!("ZRANDMEMBER z {count}")));
            let different: BTreeSet<_> = given.iter().collect();
            assert_eq!(given.len(), count.min(members));
            assert_eq!(different.len(), given.len());
        }
    }
}

#[test]
fn a_scan_in_steps_shows_each_member_once() {
    let mut group = filled(500);
    let mut seen = Vec::new();
    let mut cursor = "0".to_owned();
    loop {
        let reply = bulks(&group.run(&format!("ZSCAN z {cursor} COUNT 33")));
        cursor.clone_from(&reply[0]);
        seen.extend(reply[1..].iter().step_by(2).cloned());
        if cursor == "0" {
            break;
        }
    }
    let different: BTreeSet<_> = seen.iter().collect();
    assert_eq!((seen.len(), different.len()), (500, 500));
}

#[test]
fn a_key_gives_all_its_memory_back() {
    let mut group = TestGroup::new();
    // The first key brings the table, which stays.
    group.run("ZADD z 1 a");
    group.run("ZREM z a");
    let empty = group.databases.bytes();
    for n in 0..1000 {
        group.run(&format!("ZADD z {n} m{n}"));
    }
    assert!(group.databases.bytes() > empty + 50_000);
    group.run("ZUNIONSTORE u 1 z");
    group.run("ZRANGESTORE r z 0 99");
    group.run("ZREMRANGEBYRANK z 0 499");
    group.run("ZREMRANGEBYSCORE z 500 749");
    group.run("ZPOPMAX z 100000");
    group.run("ZDIFFSTORE u 2 u u");
    group.run("ZMPOP 2 z r MIN COUNT 1000");
    assert_eq!(group.databases.bytes(), empty);
}

#[test]
fn sums_are_rounded_in_the_order_of_redis() {
    // The smallest input is added up first, whatever the order of the keys.
    let mut group = TestGroup::new();
    group.run("ZADD big 1e16 m 0 a 0 b");
    group.run("ZADD middle 1 m 0 a");
    group.run("ZADD small 1 m");
    let sum = "$17 10000000000000002";
    for keys in ["big middle small", "small big middle"] {
        let reply = group.run(&format!("ZINTER 3 {keys} WITHSCORES"));
        assert_eq!(reply, format!("*2 $1 m {sum}"));
        let reply = group.run(&format!("ZUNION 3 {keys} WITHSCORES"));
        assert!(reply.ends_with(sum), "{reply}");
    }
}

#[test]
fn an_increment_that_has_no_result_changes_nothing() {
    let mut group = TestGroup::new();
    group.run("ZADD z inf m");
    let error = "-ERR resulting score is not a number (NaN)";
    assert_eq!(group.run("ZINCRBY z -inf m"), error);
    assert_eq!(group.run("ZADD z INCR -inf m"), error);
    assert_eq!(group.run("ZSCORE z m"), "$3 inf");
    assert_eq!(
        group.run("ZINCRBY fresh nan m"),
        "-ERR value is not a valid float"
    );
    assert_eq!(group.run("ZCARD fresh"), ":0");
}

#[test]
fn expired_sorted_sets_are_no_inputs() {
    let mut group = filled(3);
    let deadline = ringfort_store::Timestamp(group.now.0 + 10);
    let now = group.now;
    let keyspace = group.databases.keyspace_mut(0);
    assert!(keyspace.set_deadline(b"z", Some(deadline), now));
    assert_eq!(group.run("ZINTERCARD 1 z"), ":3");
    group.advance(11);
    assert_eq!(group.run("ZINTERCARD 1 z"), ":0");
    assert_eq!(group.run("ZADD z XX 1 m1"), ":0");
    assert_eq!(group.run("ZPOPMIN z"), "*0");
    assert_eq!(group.run("ZADD z 1 new"), ":1");
    assert_eq!(group.run("ZRANGE z 0 -1"), "*1 $3 new");
}
