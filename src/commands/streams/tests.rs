//! What replies do not show.

use crate::testing::TestGroup;

#[test]
fn a_stream_stays_when_its_last_entry_goes() {
    let mut group = TestGroup::new();
    assert_eq!(group.run("XADD s 5-1 f v"), "$3 5-1");
    assert_eq!(group.run("XDEL s 5-1"), ":1");
    assert_eq!(group.run("EXISTS s"), ":1");
    assert_eq!(group.run("TYPE s"), "+stream");
    assert_eq!(group.run("OBJECT ENCODING s"), "$6 stream");
    assert!(group
        .run("XADD s 5-1 f v")
        .starts_with("-ERR The ID specified in XADD is equal"));
}

#[test]
fn ids_come_from_the_time_of_the_entry() {
    let mut group = TestGroup::new();
    let now = group.now.0;
    assert!(group.run("XADD s * f v").ends_with(&format!(" {now}-0")));
    assert!(group.run("XADD s * f v").ends_with(&format!(" {now}-1")));
    group.advance(3);
    assert!(group
        .run("XADD s * f v")
        .ends_with(&format!(" {}-0", now + 3)));
}

#[test]
fn a_refused_entry_makes_no_stream() {
    let mut group = TestGroup::new();
    assert!(group.run("XADD s 0-0 f v").starts_with("-ERR"));
    assert!(group.run("XADD s 1-1 f").starts_with("-ERR wrong number"));
    assert_eq!(group.run("XADD s NOMKSTREAM * f v"), "$-1");
    assert_eq!(group.run("EXISTS s"), ":0");
}

/// XTRIM and XADD with `~` removed nothing where groups were asked, as in Redis 8.2: a stream that was kept short in this way grew without end. The numbers
/// are those of Redis 8.6.2.
#[test]
fn about_as_many_entries_go_where_groups_are_asked() {
    let filled = || {
        let mut group = TestGroup::new();
        for number in 1..=350 {
            group.run(&format!("XADD s {number}-1 f v"));
        }
        group.run("XGROUP CREATE s g 0");
        group.run("XREADGROUP GROUP g c COUNT 250 STREAMS s >");
        for number in 1..=130 {
            assert_eq!(group.run(&format!("XACK s g {number}-1")), ":1");
        }
        group
    };
    for (options, trimmed, pending) in [
        ("MAXLEN ~ 120", 200, 120),
        ("MAXLEN ~ 120 DELREF", 230, 20),
        ("MAXLEN ~ 120 ACKED", 130, 120),
        ("MINID ~ 170-1 DELREF", 169, 81),
        ("MINID ~ 170-1 ACKED", 130, 120),
        // Nodes hold a hundred, and none is begun beyond the limit.
        ("MAXLEN ~ 120 LIMIT 150 DELREF", 100, 120),
        ("MAXLEN ~ 120 LIMIT 99 DELREF", 0, 120),
    ] {
        let mut group = filled();
        let said = group.run(&format!("XTRIM s {options}"));
        assert_eq!(said, format!(":{trimmed}"), "{options}");
        let left = group.run("XPENDING s g");
        assert!(left.starts_with(&format!("*4 :{pending} ")), "{options}");
    }
    let mut group = filled();
    group.run("XADD s MAXLEN ~ 100 ACKED 351-1 f v");
    assert_eq!(group.run("XLEN s"), ":221");
}

#[test]
fn an_idempotent_id_expires_with_the_time_of_its_entry() {
    let mut group = TestGroup::new();
    let first = group.run("XADD s IDMP ann 1 * f v");
    group.advance(99_999);
    assert_eq!(group.run("XADD s IDMP ann 1 * f v"), first);
    group.advance(1);
    assert_ne!(group.run("XADD s IDMP ann 1 * f v"), first);
    assert_eq!(group.run("XLEN s"), ":2");
}

/// The id is the one in a DUMP payload of Redis 8.8.
#[test]
fn idmpauto_computes_the_id_that_redis_stores() {
    let mut group = TestGroup::new();
    group.run("XADD s IDMPAUTO p * c d a b");
    let stream = group
        .databases
        .keyspace(0)
        .peek_as::<ringfort_store::Stream>(b"s", group.now);
    let producers = stream.unwrap().unwrap().producers.as_ref().unwrap();
    let id = 0x6532_0e3f_13a7_1f52_e061_6326_fab8_9970_u128.to_be_bytes();
    assert!(producers.find(b"p", &id, group.now.0).is_some());
}

#[test]
fn a_replayed_entry_has_both_ids_and_is_never_a_duplicate() {
    let mut group = TestGroup::new();
    for id in ["9000000000000-1", "9000000000000-2"] {
        assert!(group
            .run(&format!("XADD s RF.REPLAY IDMP p i {id} f v"))
            .ends_with(id));
        assert!(group.run("XADD s IDMP p i * f v").ends_with(id));
    }
}

#[test]
fn the_options_of_redis_8_8_wait_until_all_nodes_have_them() {
    let mut group = TestGroup::new();
    group.semantics = 7;
    group.run("XGROUP CREATE s g 0 MKSTREAM");
    for line in [
        "XADD s IDMPAUTO p * f v",
        "XREADGROUP GROUP g c CLAIM 0 STREAMS s >",
        "ZUNIONSTORE z 1 y AGGREGATE COUNT",
    ] {
        assert!(group.run(line).starts_with("-ERR"), "{line}");
    }
    let info = group.run("XINFO STREAM s FULL");
    assert!(info.starts_with("*18 ") && !info.contains("idmp") && !info.contains("nacked"));
}
