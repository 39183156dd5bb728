//! COPY between groups.

use ringfort_cluster::{timers, GroupId};
use ringfort_commands::wall_args;

use crate::context::Dispatcher;
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;
use crate::testing::{key_in, settle, Alone, FakeClient};
use crate::txn::orphans;

#[test]
fn a_copy_in_another_group_equals_its_source() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let [from, to] = [0, 1].map(GroupId).map(|group| key_in(worker, group));
    let offset = wall_args(-5_000);
    let offset = Invocation::internal(offset.as_args(), 0);
    worker.send(&offset, GroupId(1), ReplyTo::NOBODY);
    settle(worker);
    let at = (worker.cx.wall().0 + 100_000).to_string();
    let mut caller = FakeClient::of(worker);
    let mut ask = |words: &[&str]| {
        caller.send(worker, words);
        settle(worker);
        caller.heard(worker)
    };
    let long = "x".repeat(10_000);
    let values: [(&[&str], &str); 6] = [
        (&["SET", &from, "value"], "embstr"),
        (&["SET", &from, "12"], "int"),
        (&["APPEND", &from, "3"], "raw"),
        (&["SET", &from, &long, "PXAT", &at], "raw"),
        (&["SET", &from, "v", "PXAT", &at], "embstr"),
        (&["SADD", &from, "1", "2"], "intset"),
    ];
    for (make, encoding) in values {
        if make[0] == "SADD" {
            ask(&["DEL", &from]);
        }
        ask(make);
        assert_eq!(ask(&["COPY", &from, &to, "replace"]), ":1 ");
        assert_eq!(ask(&["COPY", &from, &to]), ":0 ");
        assert!(ask(&["OBJECT", "ENCODING", &to]).ends_with(&format!(" {encoding} ")));
        assert_eq!(ask(&["DUMP", &to]), ask(&["DUMP", &from]));
        assert_eq!(ask(&["PEXPIRETIME", &to]), ask(&["PEXPIRETIME", &from]));
    }
    assert_eq!(ask(&["DEL", &from]), ":1 ");
    assert_eq!(ask(&["COPY", &from, &to, "REPLACE"]), ":0 ");
    assert!(ask(&["COPY", &from, &to, "AGAIN"]).starts_with("-ERR syntax error"));
    alone.stop();
    let mut again = Alone::with_two_groups(dir.path(), "everysec");
    let mut reader = FakeClient::of(&mut again.worker);
    reader.send(&mut again.worker, &["SMEMBERS", &to]);
    // A stop can leave the last transaction to be finished as an orphan.
    again.worker.cx.active.wake_all();
    for _ in 0..timers::cycles(timers::PREPARED_ORPHAN) + 1 {
        orphans::recover(&mut again.worker);
        settle(&mut again.worker);
    }
    assert_eq!(reader.heard(&mut again.worker), "*2 $1 1 $1 2 ");
    again.stop();
}

#[test]
fn a_copy_is_ordered_with_the_other_commands_of_its_turn() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let [from, to] = [0, 1].map(GroupId).map(|group| key_in(worker, group));
    let mut caller = FakeClient::of(worker);
    for words in [
        &["COPY", &from, &to][..],
        &["SET", &from, "1"],
        &["COPY", &from, &to],
        &["GET", &to],
        &["INCR", &from],
        &["COPY", &from, &to],
        &["COPY", &from, &to, "REPLACE"],
        &["INCR", &to],
        &["MGET", &from, &to],
    ] {
        caller.send(worker, words);
        if caller.has_to_wait() {
            settle(worker);
        }
    }
    settle(worker);
    assert_eq!(
        caller.heard(worker),
        ":0 +OK :1 $1 1 :2 :0 :1 :3 *2 $1 2 $1 3 "
    );
    alone.stop();
}
