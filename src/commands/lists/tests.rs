//! What one command's reply does not show: encodings, memory, keys that come and go. Replies and errors
//! are in `tests/conformance/lists`.

use crate::testing::TestGroup;
use crate::{for_each_key, registry, KeyFlags};
use ringfort_protocol::OwnedArgs;
use ringfort_store::list::List;
use ringfort_store::Limits;

fn encoding(group: &TestGroup, key: &str) -> Option<&'static str> {
    let keyspace = group.databases.keyspace(0);
    keyspace.encoding(key.as_bytes(), group.now)
}

#[test]
fn an_emptied_list_takes_its_key_and_memory_along() {
    let mut group = TestGroup::new();
    group.run("SET warm up");
    let before = group.databases.keyspace(0).bytes();
    for emptying in [
        "LPOP l 3",
        "RPOP l 5",
        "LTRIM l 1 0",
        "LREM l 0 x",
        "LMPOP 1 l RIGHT COUNT 9",
    ] {
        assert_eq!(group.run("RPUSH l x x x"), ":3");
        assert!(group.databases.keyspace(0).bytes() > before);
        group.run(emptying);
        assert_eq!(encoding(&group, "l"), None, "{emptying}");
        assert_eq!(group.databases.keyspace(0).bytes(), before, "{emptying}");
    }
}

#[test]
fn memory_is_counted_through_every_change() {
    let mut group = TestGroup::new();
    let long = "y".repeat(5000);
    for i in 0..300 {
        let value = format!("{i:0>60}");
        group.run_args(["RPUSH", "l", &value]);
        group.run_args(["LINSERT", "l", "BEFORE", &value, &long]);
    }
    group.run("LTRIM l 7 -9");
    group.run("LMOVE l other LEFT RIGHT");
    group.run_args(["LSET", "l", "0", "short"]);
    group.run_args(["LREM", "l", "3", &long]);
    let keyspace = group.databases.keyspace(0);
    let lists = ["l", "other"].map(|key| {
        let list = keyspace.peek_as::<List>(key.as_bytes(), group.now);
        list.unwrap().unwrap().heap_bytes()
    });
    let counted = keyspace.bytes();
    group.run("LPOP l 100000");
    let without = group.databases.keyspace(0).bytes();
    assert!(counted - without >= lists[0] && counted - without < lists[0] + 200);
}

#[test]
fn pushes_of_one_command_decide_the_encoding_together() {
    let mut group = TestGroup::new();
    let half = "x".repeat(4100);
    group.run_args(["RPUSH", "l", &half, &half]);
    assert_eq!(encoding(&group, "l"), Some("quicklist"));
    group.run_args(["RPUSH", "m", &half]);
    assert_eq!(encoding(&group, "m"), Some("listpack"));
    // An insert that finds no pivot has made room all the same, as in Redis.
    assert_eq!(
        group.run_args(["LINSERT", "m", "BEFORE", "none", &half]),
        ":-1"
    );
    assert_eq!(encoding(&group, "m"), Some("quicklist"));
    assert_eq!(group.run("LREM m 1 none"), ":0");
    assert_eq!(encoding(&group, "m"), Some("quicklist"));
}

#[test]
fn the_setting_for_nodes_is_the_keyspace_s() {
    let mut group = TestGroup::new();
    group.databases.keyspace_mut(0).set_limits(Limits {
        list_max_listpack_size: 2,
        ..Limits::default()
    });
    group.run("RPUSH l a b");
    assert_eq!(encoding(&group, "l"), Some("listpack"));
    group.run("RPUSH l c");
    assert_eq!(encoding(&group, "l"), Some("quicklist"));
    assert_eq!(group.run("LRANGE l 0 -1"), "*3 $1 a $1 b $1 c");
}

#[test]
fn long_lists_answer_ranges_from_any_node() {
    let mut group = TestGroup::new();
    for i in 0..5000 {
        group.run(&format!("RPUSH l value:{i:0>40}"));
    }
    assert_eq!(encoding(&group, "l"), Some("quicklist"));
    for (start, stop, first, count) in [(0, 599, 0, 600), (2400, 2410, 2400, 11), (-3, -1, 4997, 3)]
    {
        let reply = group.run(&format!("LRANGE l {start} {stop}"));
        let wanted: Vec<_> = (first..first + count)
            .map(|i| format!("$46 value:{i:0>40}"))
            .collect();
        assert_eq!(reply, format!("*{count} {}", wanted.join(" ")));
    }
    assert_eq!(
        group.run(&format!("LPOS l value:{:0>40} RANK -1", 1234)),
        ":1234"
    );
}

#[test]
fn a_move_between_keys_that_expired_finds_nothing() {
    let mut group = TestGroup::new();
    group.run("RPUSH l a b");
    let now = group.now;
    group
        .databases
        .keyspace_mut(0)
        .set_deadline(b"l", Some(now), now);
    group.advance(1);
    assert_eq!(group.run("LMOVE l m LEFT LEFT"), "$-1");
    assert_eq!(group.run("RPUSHX l c"), ":0");
    assert_eq!(group.run("RPUSH l c"), ":1");
}

#[test]
fn keys_are_where_the_table_says() {
    for (line, wanted) in [
        ("LMOVE a b LEFT RIGHT", vec![(1, true), (2, true)]),
        ("LMPOP 2 a b LEFT COUNT 1", vec![(2, true), (3, true)]),
        ("LMPOP 9 a b LEFT", vec![]),
        ("LRANGE a 0 -1", vec![(1, false)]),
    ] {
        let args = OwnedArgs::new(line.split(' '));
        let found = registry().resolve(&args.as_args()).unwrap();
        let mut keys = Vec::new();
        for_each_key(found.command, &args.as_args(), |at, flags: KeyFlags| {
            keys.push((at, flags.writes()))
        });
        assert_eq!(keys, wanted, "{line}");
    }
}
