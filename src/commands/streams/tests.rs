//! What replies do not show.

use crate::testing::TestShard;

#[test]
fn a_stream_stays_when_its_last_entry_goes() {
    let mut shard = TestShard::new();
    assert_eq!(shard.run("XADD s 5-1 f v"), "$3 5-1");
    assert_eq!(shard.run("XDEL s 5-1"), ":1");
    assert_eq!(shard.run("EXISTS s"), ":1");
    assert_eq!(shard.run("TYPE s"), "+stream");
    assert_eq!(shard.run("OBJECT ENCODING s"), "$6 stream");
    assert!(shard
        .run("XADD s 5-1 f v")
        .starts_with("-ERR The ID specified in XADD is equal"));
}

#[test]
fn ids_come_from_the_time_of_the_entry() {
    let mut shard = TestShard::new();
    let now = shard.now.0;
    assert!(shard.run("XADD s * f v").ends_with(&format!(" {now}-0")));
    assert!(shard.run("XADD s * f v").ends_with(&format!(" {now}-1")));
    shard.advance(3);
    assert!(shard
        .run("XADD s * f v")
        .ends_with(&format!(" {}-0", now + 3)));
}

#[test]
fn a_refused_entry_makes_no_stream() {
    let mut shard = TestShard::new();
    assert!(shard.run("XADD s 0-0 f v").starts_with("-ERR"));
    assert!(shard.run("XADD s 1-1 f").starts_with("-ERR wrong number"));
    assert_eq!(shard.run("XADD s NOMKSTREAM * f v"), "$-1");
    assert_eq!(shard.run("EXISTS s"), ":0");
}

/// XTRIM and XADD with `~` removed nothing where groups were asked, as in Redis 8.2: a stream that was kept short in this way grew without end. The numbers
/// are those of Redis 8.6.2.
#[test]
fn about_as_many_entries_go_where_groups_are_asked() {
    let filled = || {
        let mut shard = TestShard::new();
        for number in 1..=350 {
            shard.run(&format!("XADD s {number}-1 f v"));
        }
        shard.run("XGROUP CREATE s g 0");
        shard.run("XREADGROUP GROUP g c COUNT 250 STREAMS s >");
        for number in 1..=130 {
            assert_eq!(shard.run(&format!("XACK s g {number}-1")), ":1");
        }
        shard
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
        let mut shard = filled();
        let said = shard.run(&format!("XTRIM s {options}"));
        assert_eq!(said, format!(":{trimmed}"), "{options}");
        let left = shard.run("XPENDING s g");
        assert!(left.starts_with(&format!("*4 :{pending} ")), "{options}");
    }
    let mut shard = filled();
    shard.run("XADD s MAXLEN ~ 100 ACKED 351-1 f v");
    assert_eq!(shard.run("XLEN s"), ":221");
}

#[test]
fn an_idempotent_id_expires_with_the_time_of_its_entry() {
    let mut shard = TestShard::new();
    let first = shard.run("XADD s IDMP ann 1 * f v");
    shard.advance(99_999);
    assert_eq!(shard.run("XADD s IDMP ann 1 * f v"), first);
    shard.advance(1);
    assert_ne!(shard.run("XADD s IDMP ann 1 * f v"), first);
    assert_eq!(shard.run("XLEN s"), ":2");
}

/// The id is the one in a DUMP payload of Redis 8.8.
#[test]
fn idmpauto_computes_the_id_that_redis_stores() {
    let mut shard = TestShard::new();
    shard.run("XADD s IDMPAUTO p * c d a b");
    let stream = shard
        .databases
        .keyspace(0)
        .peek_as::<ringfort_store::Stream>(b"s", shard.now);
    let producers = stream.unwrap().unwrap().producers.as_ref().unwrap();
    let id = 0x6532_0e3f_13a7_1f52_e061_6326_fab8_9970_u128.to_be_bytes();
    assert!(producers.find(b"p", &id, shard.now.0).is_some());
}

#[test]
fn a_replayed_entry_has_both_ids_and_is_never_a_duplicate() {
    let mut shard = TestShard::new();
    for id in ["9000000000000-1", "9000000000000-2"] {
        assert!(shard
            .run(&format!("XADD s RF.REPLAY IDMP p i {id} f v"))
            .ends_with(id));
        assert!(shard.run("XADD s IDMP p i * f v").ends_with(id));
    }
}

#[test]
fn the_options_of_redis_8_8_wait_until_all_nodes_have_them() {
    let mut shard = TestShard::new();
    shard.semantics = 7;
    shard.run("XGROUP CREATE s g 0 MKSTREAM");
    for line in [
        "XADD s IDMPAUTO p * f v",
        "XREADGROUP GROUP g c CLAIM 0 STREAMS s >",
        "ZUNIONSTORE z 1 y AGGREGATE COUNT",
    ] {
        assert!(shard.run(line).starts_with("-ERR"), "{line}");
    }
    let info = shard.run("XINFO STREAM s FULL");
    assert!(info.starts_with("*18 ") && !info.contains("idmp") && !info.contains("nacked"));
}
