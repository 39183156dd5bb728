//! What replies do not show.

use ringfort_store::{Keyspace, VectorSet};

use crate::testing::TestGroup;

fn filled(elements: usize) -> TestGroup {
    let mut group = TestGroup::new();
    for n in 0..elements {
        let (x, y) = (n as f64 * 0.7, n as f64 * 0.3 - 5.0);
        group.seed = n as u64;
        let reply = group.run(&format!("VADD v VALUES 3 {x} {y} 1 e{n}"));
        assert_eq!(reply, ":1");
    }
    group
}

fn keyspace(group: &mut TestGroup) -> &Keyspace {
    group.databases.keyspace(0)
}

#[test]
fn a_dump_is_restored_whole() {
    let mut group = filled(60);
    group.run("VSETATTR v e5 {}");
    let now = group.now;
    let value = keyspace(&mut group).peek(b"v", now).expect("it is there");
    let payload = ringfort_store::rdb::dump(value, false);
    let reply = group.run_args([&b"RESTORE"[..], b"copy", b"0", &payload]);
    assert_eq!(reply, "+OK");
    for asked in [
        "VLINKS {} e7 WITHSCORES",
        "VINFO {}",
        "VGETATTR {} e5",
        "VSIM {} ELE e9",
    ] {
        let (of_copy, of_first) = (asked.replace("{}", "copy"), asked.replace("{}", "v"));
        assert_eq!(group.run(&of_copy), group.run(&of_first));
    }
}

#[test]
fn a_call_that_fails_changes_nothing() {
    let mut group = filled(3);
    let before = group.run("VINFO v");
    for call in [
        "VADD v VALUES 2 1 2 new",
        "VADD v VALUES 3 1 2 3 e1 M 8",
        "VADD v VALUES 3 1 2 3 e1 BIN",
        "VADD v VALUES 3 1 2 3 e1 SETATTR",
        "VADD v REDUCE 2 VALUES 3 1 2 3 e1",
    ] {
        assert!(group.run(call).starts_with("-ERR"), "{call}");
    }
    assert_eq!(group.run("VINFO v"), before);
}

#[test]
fn chance_comes_from_the_entry() {
    let (mut one, mut other) = (filled(50), filled(50));
    let now = one.now;
    let links = |group: &mut TestGroup| {
        let set = keyspace(group).peek_as::<VectorSet>(b"v", now);
        let set = set.expect("a vector set").expect("it is there");
        (0..set.len())
            .map(|index| set.links(index))
            .collect::<Vec<_>>()
    };
    assert_eq!(links(&mut one), links(&mut other));
    assert_eq!(one.run("VRANDMEMBER v 5"), other.run("VRANDMEMBER v 5"));
}
