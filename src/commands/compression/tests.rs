//! Commands must behave the same on compressed, split and plain strings.

use ringfort_store::rdb::{put_record, KeyRecords};
use ringfort_store::{CompressedTotals, KeyMarks, Rng, Timestamp, ValueRef};

use super::*;
use crate::testing::TestGroup;

fn page(rows: usize) -> String {
    (0..rows).map(|row| format!("<li>row-{row}</li>")).collect()
}

/// `$P`, `$Q` and `$L` stand for compressible values; the last has two blocks. `$S` is stored in two parts.
fn args_of(line: &str) -> OwnedArgs {
    OwnedArgs::new(line.split(' ').map(|word| match word {
        "$P" => page(30),
        "$Q" => page(20),
        "$L" => page(5_000),
        "$S" => page(65),
        word => word.into(),
    }))
}

/// Runs a command as a node with compression does.
fn run_compressing(group: &mut TestGroup, args: &OwnedArgs) -> Vec<u8> {
    let args = args.as_args();
    let form = compressed(
        registry().resolve(&args).unwrap(),
        &args,
        64,
        &Default::default(),
    );
    group.raw(&form.as_ref().map_or(args, OwnedArgs::as_args))
}

fn totals(group: &TestGroup) -> CompressedTotals {
    group.databases.keyspace(0).compressed_totals()
}

const SETTERS: &str = "SET n $Q,SET k $Q EX 9 GET,SET n $Q NX,SETEX n 9 $Q,PSETEX n 9 $Q,\
    SETNX n $Q,GETSET k $Q,MSET n $Q m 12,MSETNX m 1 n $Q,MSETEX 2 n $Q m x EX 9,\
    SET k $Q IFEQ $P,RF.STORE n $Q set 7 0 - -,RF.KEEP n $Q 7 0 1";

const OTHERS: &str = "GET k,MGET k x k,STRLEN k,GETRANGE k 5 -9,GETRANGE k 9 2,SUBSTR k 0 9999,\
    APPEND k !,SETRANGE k 7 abc,SETRANGE k 900 z,GETBIT k 9,GETBIT k 99999,SETBIT k 3 0,BITCOUNT k,\
    BITCOUNT k 3 90 BIT,BITPOS k 1 7,BITFIELD k GET u8 8 INCRBY u8 0 1,BITFIELD_RO k GET i16 5,\
    BITOP XOR n k x k k,BITOP NOT k k,BITOP ONE n k k,PFADD k a,PFCOUNT k,PFMERGE n k,LCS k k LEN,\
    GETEX k EX 9,GETDEL k,DIGEST k,DELEX k IFEQ $P,DELIFEQ k $Q,SET k v IFNE $P,INCR k,\
    INCRBYFLOAT k 1,RENAME k n,COPY k n,MOVE k 1,DUMP k,OBJECT ENCODING k,TYPE k,EXPIRE k 9,\
    LPUSH k a,SORT l BY nosort GET *,SORT l BY * ALPHA,DEBUG DIGEST-VALUE k,MSET n $Q m,\
    SETEX n 0 $Q,SET k $Q NX,RF.ITEM k,RF.GETS k x,RF.JOIN k ! prepend 0 - - -,RF.INCR k 1 - - - -,\
    RF.GAT k 9 - - -,RF.ERASE k - stale -,RF.EXTEND k ! append 0 - - - 400,\
    RF.EXTEND k ! append 0 - - - 999,RF.STORE k $Q stale 7 9 1 -";

#[test]
fn every_command_gives_the_same_replies_and_data_on_compressed_strings() {
    let long = "SET k $L|GETRANGE k 65530 65540|GETBIT k 524290|BITFIELD_RO k GET u32 524280|\
        BITFIELD_RO k GET i64 524261|BITCOUNT k|BITCOUNT k 524283 524299 BIT|BITCOUNT k 65536 -1|\
        BITPOS k 1 524287 -1 BIT|BITPOS k 0 65535|SET m $P|BITOP AND n k m|GET n|BITOP ONE n m k|\
        GET n|BITOP DIFF n m k|GET n|BITOP XOR n m k";
    for lines in SETTERS.split(',').chain(OTHERS.split(',')).chain([long]) {
        let (mut plain, mut packed) = (TestGroup::new(), TestGroup::new());
        let check = ["MGET k n m", "PTTL k", "PTTL n", "RF.ITEM n"];
        let all = ["SET k $P", "RPUSH l k x"].into_iter();
        for line in all.chain(lines.split('|')).chain(check) {
            let args = args_of(line);
            let reply = run_compressing(&mut packed, &args);
            assert_eq!(reply, plain.raw(&args.as_args()), "{line} in {lines}");
            assert!(line != "SET k $P" || totals(&packed).values == 1);
        }
        packed.run("DEL k n m");
        assert_eq!(totals(&packed), CompressedTotals::default(), "{lines}");
    }
}

#[test]
fn every_command_gives_the_same_replies_and_data_on_split_strings() {
    let edges = "GETRANGE k 890 900|GETBIT k 7167|GETBIT k 7168|BITFIELD_RO k GET i64 7141|BITCOUNT k 7163 7179 BIT|\
        BITCOUNT k 896 -1|BITPOS k 1 7167 -1 BIT|BITPOS k 0 895|SET m $P|BITOP AND n k m|GET n|BITOP DIFF n m k|SET k $Q IFEQ $S";
    for lines in SETTERS.split(',').chain(OTHERS.split(',')).chain([edges]) {
        let (mut whole, mut split) = (TestGroup::new(), TestGroup::new());
        // An edited string is never split.
        whole.raw(&args_of("SETRANGE k 0 $S").as_args());
        split.raw(&args_of("SET k $S").as_args());
        let stored = split.databases.keyspace(0).peek(b"k", Timestamp(0));
        assert!(
            matches!(stored, Some(ValueRef::Str(StrRef::Split(it))) if it.parts()[0].len() == 896)
        );
        let check = ["MGET k n m", "PTTL k", "PTTL n"];
        for line in ["RPUSH l k x"]
            .into_iter()
            .chain(lines.split('|'))
            .chain(check)
        {
            let args = args_of(line);
            let reply = split.raw(&args.as_args());
            assert_eq!(reply, whole.raw(&args.as_args()), "{line} in {lines}");
        }
    }
}

#[test]
fn values_like_those_that_have_not_shrunk_are_rarely_tried() {
    let (outcomes, mut rng) = (CompressionOutcomes::default(), Rng::new(1));
    let noise: Vec<u8> = (0..1000).map(|_| b'0' + rng.below(64) as u8).collect();
    let is_compressed = |key: &str, value: &[u8]| {
        let args = OwnedArgs::new([b"SET", key.as_bytes(), value]);
        let command = registry().resolve(&args.as_args()).unwrap();
        compressed(command, &args.as_args(), 64, &outcomes).is_some()
    };
    assert!((0..5000).all(|number| !is_compressed(&format!("image:{number}"), &noise)));
    assert!(is_compressed("page:1", page(65).as_bytes()));
    let skipped = (0..).position(|_| is_compressed("image:1", page(65).as_bytes()));
    assert!(matches!(skipped, Some(1..64)), "{skipped:?}");
    assert!(is_compressed("image:2", page(65).as_bytes()));
}

#[test]
fn every_setter_stores_its_value_compressed_and_is_shown_as_it_was_sent() {
    for line in SETTERS.split(',') {
        let (mut group, args) = (TestGroup::new(), args_of(line));
        group.raw(&args_of("SET k $P").as_args());
        let command = registry().resolve(&args.as_args()).unwrap();
        let encoded = compressed(command, &args.as_args(), 64, &Default::default()).expect(line);
        let form = registry().resolve(&encoded.as_args()).unwrap();
        let flags = form.command.flags;
        assert!(flags.has(Flags::INTERNAL) && !flags.has(Flags::RESTORES));
        group.raw(&encoded.as_args());
        assert_eq!(totals(&group).original_bytes, page(20).len() as u64);
        assert_eq!(original(&encoded.as_args()).unwrap().1, args);
    }
}

#[test]
fn a_damaged_value_is_an_error_and_changes_nothing() {
    let mut group = TestGroup::new();
    let damaged = b"\x01\x00\x01\x00\x00\x01\x00\x00\x00\xff";
    let reply = group.run_args([&b"RF.LZMSET"[..], b"a", b"\0v", b"b", damaged]);
    assert_eq!(reply, "-ERR damaged compressed value");
    assert_eq!(group.run("EXISTS a b"), ":0");
}

#[test]
fn snapshots_keep_the_compressed_form_and_restore_refuses_it() {
    let mut group = TestGroup::new();
    run_compressing(&mut group, &args_of("SET k $P"));
    let (now, mut record) = (group.now, Vec::new());
    let value = group.databases.keyspace(0).peek(b"k", now).unwrap();
    put_record(0, b"k", KeyMarks::default(), value, &mut record);
    assert!(record.len() < page(30).len() / 2);
    let mut loaded = TestGroup::new();
    let read = KeyRecords::new(&record).next().unwrap().unwrap();
    loaded.databases.keyspace_mut(0).set_recorded(read, now);
    let sum = |group: &TestGroup| group.databases.keyspace(0).fingerprint(b"k", now);
    assert_eq!(sum(&loaded), sum(&group));
    // The value follows the database, the parts and the key.
    let mut payload = record[4..].to_vec();
    ringfort_store::rdb::seal_value(&mut payload);
    let reply = group.run_args([&b"RESTORE"[..], b"n", b"0", &payload]);
    assert_eq!(reply, "-ERR Bad data format");
}
