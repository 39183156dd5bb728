//! What an item keeps that replies do not show to others.

use ringfort_protocol::memcached::ItemParser;

use super::super::testing::TestGroup;
use super::read::Whole;
use super::{ask, ItemAnswers};

/// The reply to a call that gives an item.
fn whole(group: &mut TestGroup, line: &str) -> Option<(String, u32, Option<u64>, [bool; 3])> {
    let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
    let reply = group.raw(&ringfort_protocol::OwnedArgs::new(args).as_args());
    let at = reply.iter().position(|byte| *byte == b'\n')? + 1;
    let item = Whole::read(reply.get(at..reply.len().checked_sub(2)?)?)?;
    let text = String::from_utf8_lossy(item.string).into_owned();
    let state = [item.wins(), item.is_stale(), item.is_won()];
    Some((text, item.flags(), item.seconds_left, state))
}

const NOTHING: [bool; 3] = [false; 3];

#[test]
fn what_one_side_sets_the_other_reads() {
    let mut group = TestGroup::new();
    assert_eq!(group.run("RF.STORE k v set 7 0 - -"), "+STORED 0");
    assert_eq!(group.run("GET k"), "$1 v");
    assert_eq!(
        whole(&mut group, "RF.WHOLE k -"),
        Some(("v".into(), 7, None, NOTHING))
    );
    group.run("APPEND k w");
    assert_eq!(
        whole(&mut group, "RF.WHOLE k -"),
        Some(("vw".into(), 7, None, NOTHING))
    );
    group.run("RENAME k l");
    assert_eq!(
        whole(&mut group, "RF.WHOLE l -"),
        Some(("vw".into(), 7, None, NOTHING))
    );
    group.run("SET l v");
    assert_eq!(
        whole(&mut group, "RF.WHOLE l -"),
        Some(("v".into(), 0, None, NOTHING))
    );
    group.run("RPUSH list v");
    for line in [
        "RF.ITEM list",
        "RF.GETS l list",
        "RF.JOIN list v append 0 - - -",
        "RF.INCR list 1 - - - -",
    ] {
        assert!(group.run(line).starts_with("-WRONGTYPE"), "{line}");
    }
}

#[test]
fn what_a_backup_had_comes_back_with_its_flags() {
    let mut group = TestGroup::new();
    let later = group.now.0 + 5_000;
    assert_eq!(group.run(&format!("RF.KEEP k v 7 {later} 0")), "+OK");
    let expected = Some(("v".into(), 7, Some(5), NOTHING));
    assert_eq!(whole(&mut group, "RF.WHOLE k -"), expected);
    assert_eq!(group.run("RF.KEEP k w 8 0 0"), "$-1");
    assert_eq!(whole(&mut group, "RF.WHOLE k -"), expected);
    let stale = u64::from(u32::MAX) + 1 + 9;
    assert_eq!(group.run(&format!("RF.KEEP k w {stale} 0 1")), "+OK");
    let expected = Some(("w".into(), 9, None, [false, true, false]));
    assert_eq!(whole(&mut group, "RF.WHOLE k -"), expected);
    assert_eq!(group.run("RF.KEEP k v 0 1 1"), "+OK");
    assert_eq!(group.run("EXISTS k"), ":0", "its time was over");
}

#[test]
fn times_are_spans_for_thirty_days_and_moments_beyond() {
    let mut group = TestGroup::new();
    let month = 30 * 86_400;
    group.run(&format!("RF.STORE k v set 0 {month} - -"));
    assert_eq!(whole(&mut group, "RF.WHOLE k -").unwrap().2, Some(month));
    let later = group.now.0 / 1000 + month + 50;
    group.run(&format!("RF.STORE k v set 0 {later} - -"));
    let left = whole(&mut group, "RF.WHOLE k -").unwrap().2.unwrap();
    assert!((month + 49..=month + 50).contains(&left), "{left}");
    for exptime in [-1, month as i64 + 1] {
        group.run("SET k v");
        assert_eq!(
            group.run(&format!("RF.STORE k w set 0 {exptime} - -")),
            "+STORED 0"
        );
        assert_eq!(group.run("EXISTS k"), ":0", "{exptime}");
    }
}

#[test]
fn a_version_that_is_gone_refuses_the_write() {
    let mut group = TestGroup::new();
    let stored = group.run("RF.STORE k 1 set 0 0 - c");
    let version = stored.strip_prefix("+STORED ").unwrap().to_string();
    assert_ne!(version, "0");
    group.run("INCR k");
    let store = format!("RF.STORE k 9 set 0 0 {version} -");
    assert_eq!(group.run(&store), "+EXISTS");
    assert_eq!(group.run(&format!("RF.ERASE k {version} - -")), "+EXISTS");
    group.run("DECR k");
    assert_eq!(group.run(&store), "+STORED 0");
    group.run("DEL k");
    assert_eq!(group.run(&store), "+NOT_FOUND");
}

#[test]
fn numbers_have_64_bits_and_no_sign() {
    let mut group = TestGroup::new();
    group.run("SET k 18446744073709551615");
    assert_eq!(whole(&mut group, "RF.INCR k 3 - - - -").unwrap().0, "2");
    assert_eq!(whole(&mut group, "RF.DECR k 5 - - - -").unwrap().0, "0");
    assert_eq!(
        whole(&mut group, "RF.INCR k 9223372036854775808 - - - -")
            .unwrap()
            .0,
        "9223372036854775808"
    );
    for text in ["-1", "1.5", "a", "18446744073709551616"] {
        group.run(&format!("SET k {text}"));
        let refusal = group.run("RF.INCR k 1 - - - -");
        assert!(
            refusal.starts_with("-CLIENT_ERROR cannot increment"),
            "{text}: {refusal}"
        );
        assert_eq!(group.run("GET k"), format!("${} {text}", text.len()));
    }
}

#[test]
fn one_client_is_asked_to_renew_an_item() {
    let mut group = TestGroup::new();
    let state = |group: &mut TestGroup, line: &str| whole(group, line).map(|item| item.3);
    // What is not there is made, for whoever asks first.
    assert_eq!(
        state(&mut group, "RF.GAT k - 30 - -"),
        Some([true, false, false])
    );
    assert_eq!(
        state(&mut group, "RF.GAT k - 30 - -"),
        Some([false, false, true])
    );
    group.run("RF.STORE k v set 5 10 - -");
    assert_eq!(state(&mut group, "RF.GAT k - - 5 -"), Some(NOTHING));
    assert_eq!(
        state(&mut group, "RF.GAT k - - 20 -"),
        Some([true, false, false])
    );
    group.run("RF.ERASE k - stale -");
    assert_eq!(
        state(&mut group, "RF.GAT k - - - -"),
        Some([true, true, false])
    );
    assert_eq!(state(&mut group, "RF.WHOLE k -"), Some([false, true, true]));
    assert_eq!(group.run("GET k"), "$1 v");
}

/// Regression: a late write replaced the TTL and ended the lease, so the outdated value stayed for
/// long, and a second client was asked to refresh it.
#[test]
fn a_late_write_keeps_the_ttl_and_the_lease() {
    for (semantics, seconds_left, is_won) in [(8, 9000, false), (9, 30, true)] {
        let mut group = TestGroup::new();
        group.semantics = semantics;
        group.run("SET k old");
        group.run("RF.ERASE k - stale 30");
        group.run("RF.GAT k - - - -");
        assert_eq!(group.run("RF.STORE k late stale 7 9000 1 -"), "+STORED 0");
        assert_eq!(
            whole(&mut group, "RF.WHOLE k -"),
            Some(("late".into(), 7, Some(seconds_left), [false, true, is_won]))
        );
    }
}

#[test]
fn a_counter_tells_that_it_was_created() {
    for (semantics, is_told) in [(8, false), (9, true)] {
        let mut group = TestGroup::new();
        group.semantics = semantics;
        let mut is_created = || whole(&mut group, "RF.INCR k 1 - 5 0 -").unwrap().3[0];
        assert_eq!([is_created(), is_created()], [is_told, false]);
    }
}

#[test]
fn the_size_limit_of_an_append_is_part_of_the_command() {
    let mut group = TestGroup::new();
    group.run("SET k ab");
    assert_eq!(group.run("RF.EXTEND k c append 0 - - - 3"), "+STORED 0");
    assert_eq!(group.run("RF.EXTEND k d append 0 - - - 3"), "+NOT_STORED");
    assert_eq!(group.run("RF.EXTEND k d prepend 0 - - - 3"), "+NOT_STORED");
    assert_eq!(group.run("GET k"), "$3 abc");
    // The entries of older versions have no limit, and keep an item stale.
    group.run("RF.ERASE k - stale -");
    assert_eq!(group.run("RF.JOIN k d append 0 - - -"), "+STORED 0");
    assert_eq!(
        whole(&mut group, "RF.WHOLE k -").unwrap().3,
        [false, true, false]
    );
    assert_eq!(group.run("RF.JOIN none d append 0 - 1 -"), "+NOT_FOUND");
    assert_eq!(group.run("RF.EXTEND k e append 0 - - - 5"), "+STORED 0");
    assert_eq!(whole(&mut group, "RF.WHOLE k -").unwrap().3, NOTHING);
    assert_eq!(
        group.run("RF.EXTEND none d append 0 - 1 - 5"),
        "+NOT_STORED"
    );
}

#[test]
fn an_append_has_its_limit() {
    let mut parser = ItemParser::default();
    parser.value_bytes_max = 2048;
    let (mut calls, mut answers) = (Vec::new(), ItemAnswers::default());
    ask(
        &mut parser,
        b"append k 0 0 1\r\nv\r\n",
        true,
        &mut calls,
        &mut answers,
    );
    assert_eq!(
        String::from_utf8_lossy(&calls).replace("\r\n", " "),
        "*9 $9 RF.EXTEND $1 k $1 v $6 append $1 0 $1 - $1 - $1 - $4 2048 "
    );
}
