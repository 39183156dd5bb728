//! Scripts in a batch have the same replies and effects as if they ran one after the other.

use std::sync::Arc;
use std::time::Duration;

use crate::metrics::paths::Path;
use crate::reply::sequencer::DeferredKind;
use crate::testing::{key_in, FakeClient};
use crate::txn::tests::worker::{start_shared, start_two_phase};
use crate::Worker;
use ringfort_cluster::GroupId;
use ringfort_commands::acl::User;
use ringfort_protocol::replies::elements;

#[test]
fn replies_of_any_type_are_split() {
    let replies: [&[u8]; 9] = [
        b"*2\r\n$1\r\na\r\n*1\r\n:1\r\n",
        b"$-1\r\n",
        b"*-1\r\n",
        b"$0\r\n\r\n",
        b"-ERR no\r\n",
        b"%1\r\n+a\r\n~1\r\n,1.5\r\n",
        b"_\r\n",
        b"=5\r\ntxt:x\r\n",
        b"#t\r\n",
    ];
    let all = [&b"*9\r\n"[..], &replies.concat()].concat();
    assert_eq!(elements(&all), Some(replies.to_vec()));
    for senseless in [
        &b"-ERR\r\n"[..],
        b"*1\r\n",
        b"*1\r\n$5\r\na\r\n",
        b"",
        b"*2\r\n:1\r\n",
    ] {
        assert_eq!(elements(senseless), None);
    }
}

/// Increments a declared key, and an undeclared one derived from it.
const COUNT: &str = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[1] .. ARGV[1])";

/// Runs turns until no transaction is left, and returns their number.
pub(in crate::txn) fn finish(worker: &mut Worker) -> usize {
    for turns in 0..10_000 {
        worker.receive();
        worker.flush();
        if worker.transactions.running.is_empty()
            && worker.transactions.is_idle()
            && !worker.cx.flush_wanted
        {
            return turns;
        }
        // Slow work runs on other threads, which need CPU time too.
        match turns < 100 {
            true => std::thread::yield_now(),
            false => std::thread::sleep(Duration::from_millis(1)),
        }
    }
    panic!("it does not come to an end");
}

#[test]
fn scripts_on_the_same_keys_form_one_batch_and_keep_their_order() {
    [false, true].into_iter().for_each(batch_scripts);
}

fn batch_scripts(is_parallel: bool) {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = match is_parallel {
        true => start_shared(dir.path()),
        false => start_two_phase(dir.path()),
    };
    let worker = &mut alone.worker;
    let [key, other] = [0, 1].map(GroupId).map(|group| key_in(worker, group));
    let mut callers = [(); 3].map(|()| FakeClient::of(worker));
    for _ in 0..3 {
        callers[0].send(worker, &["EVAL", COUNT, "1", &key, ":all"]);
        assert!(!callers[0].has_to_wait());
    }
    callers[1].send(worker, &["EVAL", COUNT, "1", &key, ":all"]);
    callers[1].send(
        worker,
        &[
            "EVAL",
            "return redis.call('get', 'x' .. KEYS[1], 1)",
            "1",
            &key,
        ],
    );
    assert!(
        !callers[1].has_to_wait(),
        "the malformed call does not leave the batch"
    );
    callers[2].send(worker, &["EVAL", COUNT, "1", &other, ":all"]);
    worker.flush();
    // With parallel commit, the script on the other key may be done within this turn.
    let early = callers[2].heard(worker);
    let begun = worker.transactions.running.len() + usize::from(!early.is_empty());
    assert_eq!(begun, 2, "keys of their own are no reason to wait");
    callers[0].send(worker, &["GET", &key]);
    assert!(!callers[0].has_to_wait(), "the GET joins a batch");
    finish(worker);
    assert_eq!(callers[0].heard(worker), ":1 :2 :3 $1 4 ");
    let heard = callers[1].heard(worker);
    assert!(heard.starts_with(":4 -ERR Wrong number of args"), "{heard}");
    assert_eq!(early + &callers[2].heard(worker), ":1 ");
    callers[0].send(worker, &["MGET", &key, &format!("{key}:all")]);
    finish(worker);
    assert_eq!(callers[0].heard(worker), "*2 $1 4 $1 4 ");
}

/// Regression: a script released all its locks and started over for its new keys, in every call.
#[test]
fn undeclared_keys_are_added_to_the_locks_and_predicted_next_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_two_phase(dir.path());
    let worker = &mut alone.worker;
    worker.cx.shared.shortcuts.set(Path::ConfinedScript, false);
    let mut caller = FakeClient::of(worker);
    let mut turns = Vec::new();
    for (number, begun) in (1..=4).enumerate() {
        let key = format!("job:{number}");
        caller.send(worker, &["EVAL", COUNT, "1", &key, ":all"]);
        turns.push(finish(worker));
        assert_eq!(caller.heard(worker), ":1 ");
        assert_eq!(worker.transactions.last_number, begun, "call {number}");
    }
    assert!(turns[0] > turns[3], "{turns:?}");
}

/// Regression: a script that created a key ran twice: to find the key, and with its empty value.
#[test]
fn a_script_that_makes_a_new_key_runs_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_two_phase(dir.path());
    let worker = &mut alone.worker;
    let mut listener = FakeClient::of(worker);
    listener.send(worker, &["SUBSCRIBE", "news"]);
    listener.heard(worker);
    let mut caller = FakeClient::of(worker);
    let add = "local id = redis.call('incr', KEYS[1]) redis.call('publish', 'news', id)
        return redis.call('append', KEYS[1] .. ':' .. id, ARGV[1])";
    for (number, runs) in [(1, 1), (2, 2)] {
        caller.send(worker, &["EVAL", add, "1", "id", "job"]);
        finish(worker);
        assert_eq!(caller.heard(worker), ":3 ");
        assert_eq!(worker.transactions.runs, runs);
        let message = format!("*3 $7 message $4 news $1 {number} ");
        assert_eq!(listener.heard(worker), message);
    }
    // Here the assumption that the key is missing is wrong.
    caller.send(worker, &["SET", "id:3", "old"]);
    finish(worker);
    caller.send(worker, &["EVAL", add, "1", "id", "job"]);
    finish(worker);
    assert_eq!(caller.heard(worker), "+OK :6 ");
    assert_eq!(worker.transactions.runs, 4);
    assert_eq!(listener.heard(worker), "*3 $7 message $4 news $1 3 ");
    caller.send(worker, &["MGET", "id", "id:1", "id:3"]);
    finish(worker);
    assert_eq!(caller.heard(worker), "*3 $1 3 $3 job $6 oldjob ");
}

/// Regression: a script that pops a job from a list and reads the job's key always ran twice.
#[test]
fn keys_derived_from_list_elements_are_predicted() {
    const NEXT: &str = "local id = redis.call('rpoplpush', KEYS[1], KEYS[2])
        return redis.call('append', ARGV[1] .. id, '!')";
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_two_phase(dir.path());
    let worker = &mut alone.worker;
    let mut caller = FakeClient::of(worker);
    for id in 10..18 {
        caller.send(worker, &["LPUSH", "wait", &id.to_string()]);
        caller.send(worker, &["SET", &format!("job:{id}"), "data"]);
        finish(worker);
    }
    caller.heard(worker);
    let digest = {
        caller.send(worker, &["SCRIPT", "LOAD", NEXT]);
        let heard = caller.heard(worker);
        heard.split(' ').nth(1).expect("a digest").to_string()
    };
    let next = ["EVALSHA", &digest, "2", "wait", "active", "job:"];
    let mut runs = Vec::new();
    for together in [1, 1, 1, 4] {
        let before = worker.transactions.runs;
        (0..together).for_each(|_| caller.send(worker, &next));
        finish(worker);
        assert_eq!(caller.heard(worker), ":5 ".repeat(together));
        runs.push(worker.transactions.runs - before);
    }
    assert_eq!(runs, [2, 2, 1, 1]);
    caller.send(worker, &["LRANGE", "active", "0", "-1"]);
    finish(worker);
    let active = "*7 $2 16 $2 15 $2 14 $2 13 $2 12 $2 11 $2 10 ";
    assert_eq!(caller.heard(worker), active);
}

#[test]
fn slow_script_leaves_its_batch_but_keeps_its_position() {
    const LONG: &str = "for at = 1, 3000000 do end return redis.call('incr', KEYS[1] .. ':all')";
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_two_phase(dir.path());
    let worker = &mut alone.worker;
    let key = key_in(worker, GroupId(0));
    let mut caller = FakeClient::of(worker);
    for script in [COUNT, LONG, COUNT] {
        caller.send(worker, &["EVAL", script, "1", &key, ":all"]);
    }
    finish(worker);
    assert_eq!(caller.heard(worker), ":1 :2 :3 ");
    caller.send(worker, &["EVAL", COUNT, "1", &key, ":all"]);
    caller.send(worker, &["EVAL", LONG, "1", &key]);
    let queue = worker.cx.io.outbox(&caller.conn).sequencer.queue.as_ref();
    assert_eq!(
        queue.unwrap().at(1).kind,
        DeferredKind::Alone,
        "it is known to take long"
    );
    finish(worker);
    assert_eq!(caller.heard(worker), ":4 :5 ");
}

/// A batch is one transaction, whose reply format comes from its first member.
#[test]
fn scripts_in_a_batch_have_the_rights_of_their_own_callers() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_two_phase(dir.path());
    let worker = &mut alone.worker;
    let key = key_in(worker, GroupId(0));
    let [mut limited, mut free] = [(); 2].map(|()| FakeClient::of(worker));
    let rules = format!("on nopass ~{key} +eval +incr");
    let user = User::from_rules(b"u", rules.as_bytes());
    limited.session.speak_as(&Arc::new(user));
    for _ in 0..2 {
        free.send(worker, &["EVAL", COUNT, "1", &key, ":all"]);
        limited.send(worker, &["EVAL", COUNT, "1", &key, ":all"]);
    }
    finish(worker);
    assert_eq!(free.heard(worker), ":1 :2 ");
    let heard = limited.heard(worker);
    let denied = heard.matches("-ERR ACL failure in script");
    assert_eq!(denied.count(), 2, "{heard}");
}
