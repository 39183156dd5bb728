//! Scripts whose source does not prove that they stay in one group.

use ringfort_cluster::GroupId;

use super::worker::start_shared;
use crate::testing::{key_in, FakeClient};
use crate::txn::batches::tests::finish;
use crate::Worker;

/// Appends to its key, and to the one that its argument names. Long enough to be stored.
const SCRIPT: &str = "redis.call('publish', 'news', 'ran') redis.call('append', KEYS[1], 'a') \
    local other = ARGV[1] return redis.call('append', other, 'b') -- a comment";

fn ask(worker: &mut Worker, client: &mut FakeClient, words: &[&str]) -> String {
    client.send(worker, words);
    finish(worker);
    client.heard(worker)
}

#[test]
fn a_script_runs_in_its_group_until_it_needs_another() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_shared(dir.path());
    let worker = &mut alone.worker;
    let [own, foreign] = [0, 1].map(|it| key_in(worker, GroupId(it)));
    let beside = format!("{{{own}}}:beside");
    let (mut client, mut listener) = (FakeClient::of(worker), FakeClient::of(worker));
    ask(worker, &mut listener, &["SUBSCRIBE", "news"]);
    for length in [":1 ", ":2 ", ":3 "] {
        assert_eq!(
            ask(worker, &mut client, &["EVAL", SCRIPT, "1", &own, &beside]),
            length
        );
    }
    assert_eq!(worker.transactions.runs, 0, "no run on copies");
    assert_eq!(worker.cx.groups[0].databases.codes().0.len(), 1);

    assert_eq!(
        ask(worker, &mut client, &["EVAL", SCRIPT, "1", &own, &foreign]),
        ":1 "
    );
    assert!(worker.transactions.runs > 0);
    assert_eq!(
        ask(worker, &mut client, &["MGET", &own, &foreign]),
        "*2 $4 aaaa $1 b "
    );
    assert_eq!(worker.cx.groups[0].databases.keyspace(0).len(), 2);
    assert_eq!(
        listener.heard(worker),
        "*3 $7 message $4 news $3 ran ".repeat(4)
    );

    let runs = worker.transactions.runs;
    assert_eq!(
        ask(worker, &mut client, &["EVAL", SCRIPT, "1", &own, &beside]),
        ":4 "
    );
    assert!(
        worker.transactions.runs > runs,
        "it is not tried again soon"
    );
}

#[test]
fn a_pipeline_keeps_its_order_when_a_later_script_leaves_the_group() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_shared(dir.path());
    let worker = &mut alone.worker;
    let [own, foreign] = [0, 1].map(|it| key_in(worker, GroupId(it)));
    let mut client = FakeClient::of(worker);
    client.send(worker, &["EVAL", SCRIPT, "1", &own, &own]);
    client.send(worker, &["APPEND", &own, "-"]);
    client.send(worker, &["EVAL", SCRIPT, "1", &own, &foreign]);
    client.send(worker, &["APPEND", &own, "!"]);
    assert_eq!(
        ask(worker, &mut client, &["GET", &own]),
        ":2 :3 :1 :5 $5 ab-a! "
    );
}

/// Regression: an MSET of the same batch wrote the keys of other groups into the script's.
#[test]
fn a_batch_with_keys_of_another_group_runs_on_copies() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_shared(dir.path());
    let worker = &mut alone.worker;
    let [own, foreign] = [0, 1].map(|it| key_in(worker, GroupId(it)));
    let mut client = FakeClient::of(worker);
    client.send(worker, &["EVAL", SCRIPT, "1", &own, &own]);
    assert_eq!(
        ask(worker, &mut client, &["MSET", &own, "1", &foreign, "2"]),
        ":2 +OK "
    );
    assert_eq!(ask(worker, &mut client, &["GET", &foreign]), "$1 2 ");
}

/// Regression: these saw only the keys of the script's group.
#[test]
fn a_script_that_lists_keys_sees_all_groups() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_shared(dir.path());
    let worker = &mut alone.worker;
    let [own, foreign] = [0, 1].map(|it| key_in(worker, GroupId(it)));
    let mut client = FakeClient::of(worker);
    ask(worker, &mut client, &["MSET", &own, "1", &foreign, "2"]);
    for count in [
        "redis.call('dbsize')",
        "#redis.call('keys', '*')",
        "#redis.call('scan', 0, 'count', 100)[2]",
    ] {
        for key in [&own, &foreign] {
            let script = format!("return {count} -- {key}");
            assert_eq!(
                ask(worker, &mut client, &["EVAL", &script, "1", key]),
                ":2 ",
                "{script}"
            );
        }
    }
}
