//! Scripts that read no stream entries get large streams without them. Whatever a script does, its
//! reply and its effects must be the same as with the entries.

use super::worker::{start_shared, start_two_phase};
use crate::group::values::{read, values};
use crate::group::wanted;
use crate::testing::{key_in, Alone, FakeClient};
use crate::txn::batches::tests::finish;
use crate::Worker;
use ringfort_cluster::GroupId;
use ringfort_commands::testing::TestGroup;
use ringfort_commands::Call;
use ringfort_protocol::{OwnedArgs, Proto};
use ringfort_store::{Timestamp, ValueRef};

const ENTRIES: usize = 350;

fn lock(word: &[u8]) -> OwnedArgs {
    OwnedArgs::new([&b"RF.LOCK"[..], &[7; 16], b"TRY", word, b"events"])
}

#[test]
fn bare_stream_is_much_smaller_than_the_whole() {
    let mut group = TestGroup::new();
    for at in 1..=ENTRIES {
        group.run(&format!("XADD events {at}-1 event completed"));
    }
    let answer = |group: &TestGroup, word: &[u8]| {
        let args = lock(word);
        let call = Call {
            args: args.as_args(),
            now: group.now,
            seed: 0,
            database: 0,
            proto: Proto::Resp2,
            semantics: Call::SEMANTICS_NEWEST,
        };
        values(&group.databases, &call)
    };
    let all = answer(&group, b"0").len();
    for word in ["0", "*"] {
        let bare = answer(&group, &wanted::bare(word));
        assert!(bare.len() < all / 4, "{} of {all}", bare.len());
        let (_, found) = read(&bare).unwrap();
        let ValueRef::Stream(stream) = found[0].held.value.as_value_ref() else {
            panic!("it is a stream");
        };
        assert!(stream.is_bare && stream.len() == ENTRIES && found.len() == 1);
    }
    group.run("XTRIM events MAXLEN 10");
    let (_, found) = read(&answer(&group, &wanted::bare("0"))).unwrap();
    assert!(!found[0].held.value.as_value_ref().is_bare(), "it is short");
}

/// A stream in one group, and a counter in the other.
fn fill(worker: &mut Worker, caller: &mut FakeClient) -> [String; 2] {
    for at in 1..=ENTRIES {
        caller.send(worker, &["XADD", "events", &format!("{at}-1"), "n", "1"]);
    }
    let groups = ["XGROUP", "CREATE", "events", "group", "200"];
    caller.send(worker, &groups);
    finish(worker);
    caller.heard(worker);
    let number = [0, 1].map(GroupId).map(|group| key_in(worker, group));
    let other = number.into_iter();
    let events = worker.cx.group_of(b"events");
    let mut other = other.filter(|key| worker.cx.group_of(key.as_bytes()) != events);
    ["events".into(), other.next().unwrap()]
}

const ADD: &str = "redis.call('XADD', KEYS[1], 'MAXLEN', '~', '150', '2000-*', 'n', '2') ";

/// What scripts do, `E` for the stream and `O` for the other key.
const SCRIPTS: &[&str] = &[
    "return c('XADD', E, 'MAXLEN', '~', 150, '2000-*', 'n', 2)",
    "c('XADD', E, 'MAXLEN', '~', 150, '2000-*', 'n', 2) return c('XADD', E, '2000-*', 'n', 3)",
    "return c('XADD', E, '7-1', 'n', 2)",
    "return c('XADD', E, 'NOMKSTREAM', 'MINID', '~', 140, '2000-1', 'n', 2)",
    "return c('XADD', E, 'MAXLEN', 0, '2000-1', 'n', 2)",
    "c('XADD', E, 'MAXLEN', '~', 150, '2000-*', 'n', 2) return c('XLEN', E)",
    "local n = redis.pcall('XLEN', E) return c('XADD', E, '2000-1', 'n', n)",
    "c('XADD', E, '2000-1', 'n', 2) return c('XREVRANGE', E, '+', '-', 'COUNT', 2)",
    "c('XADD', E, '2000-1', 'n', 2) return c('XREAD', 'COUNT', 2, 'STREAMS', E, '298-1')",
    "c('XADD', E, '2000-1', 'n', 2) return c('XREADGROUP', 'GROUP', 'group', 'me', 'COUNT', 3, 'STREAMS', E, '>')",
    "c('XGROUP', 'CREATE', E, 'new', '$') return c('XADD', E, '2000-1', 'n', 2)",
    "c('XADD', E, '2000-1', 'n', 2) return c('XTRIM', E, 'MAXLEN', 50)",
    "c('XADD', E, '2000-1', 'n', 2) return c('XDEL', E, '5-1', '2000-1')",
    "c('DEL', E) return c('XADD', E, '3-1', 'n', 2)",
    "c('XADD', E, '2000-1', 'n', 2) return c('DEL', E)",
    "c('SET', E, 'text') return redis.pcall('XADD', E, '3-1', 'n', 2)",
    "c('XADD', E, '2000-1', 'n', 2) return c('EXPIRE', E, 100)",
    "c('XADD', E, '2000-1', 'n', 2) c('RENAME', E, O) return c('XADD', E, '1-1', 'n', 2)",
    "c('DEL', O) c('XADD', E, '2000-1', 'n', 2) return c('COPY', E, O)",
    "c('XADD', E, '2000-1', 'n', 2) return c('EXISTS', E) .. c('TYPE', E).ok",
    "return c('XTRIM', E, 'MAXLEN', '~', 240)",
    "return c('XTRIM', E, 'MAXLEN', '~', 10, 'LIMIT', 200)",
    "c('XADD', E, 'MAXLEN', '~', 1, '2000-1', 'n', 2) return {c('XTRIM', E, 'MAXLEN', '~', 0), c('XLEN', E)}",
    "for n = 1, 120 do c('XADD', E, 'MAXLEN', '~', 90, '2000-*', 'n', n) end return c('XLEN', E)",
    "return c('XTRIM', E, 'MINID', '~', '300')",
    "return c('XADD', E, 'MAXLEN', '~', 100, 'ACKED', '2000-1', 'n', 2)",
    "return c('INCR', O)",
];

/// The script's reply, followed by the state of its keys.
fn outcome(worker: &mut Worker, script: &str, in_transaction: bool) -> String {
    let mut caller = FakeClient::of(worker);
    let [events, other] = fill(worker, &mut caller);
    let text = format!("local c, E, O = redis.call, KEYS[1], KEYS[2] c('INCR', O) {script}");
    let mut asked = vec![vec!["EVAL", &text, "2", &events, &other]];
    if in_transaction {
        let before = [vec!["WATCH", &events], vec!["MULTI"], vec!["XLEN", &events]];
        asked.splice(0..0, before);
        asked.push(vec!["EXEC"]);
    }
    for key in [&events, &other] {
        asked.extend([
            vec!["TYPE", key],
            vec!["XINFO", "STREAM", key],
            vec!["XRANGE", key, "-", "+"],
            vec!["XPENDING", key, "group"],
            vec!["PERSIST", key],
        ]);
    }
    asked.push(vec!["DEL", &events, &other]);
    let heard = asked.into_iter().map(|words| {
        caller.send(worker, &words);
        finish(worker);
        caller.heard(worker)
    });
    heard.collect()
}

#[test]
#[ignore = "slow"]
fn scripts_behave_the_same_on_bare_streams() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    // A node that decides alone always runs scripts on whole values.
    let mut alone = Alone::with_two_groups(dirs[0].path(), "everysec");
    let mut shared = start_two_phase(dirs[1].path());
    for in_transaction in [false, true] {
        for script in SCRIPTS {
            let expected = outcome(&mut alone.worker, script, in_transaction);
            let found = outcome(&mut shared.worker, script, in_transaction);
            assert_eq!(found, expected, "{script}");
        }
    }
}

/// Counts how often the script of each call runs.
#[test]
fn script_that_reads_entries_gets_them_at_once_next_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_two_phase(dir.path());
    let worker = &mut alone.worker;
    let mut caller = FakeClient::of(worker);
    let [events, other] = fill(worker, &mut caller);
    let looks = format!(
        "{ADD} redis.call('INCR', KEYS[2]) return #redis.call('XRANGE', KEYS[1], '-', '+')"
    );
    let adds = format!("{ADD} return redis.call('INCR', KEYS[2])");
    let mut runs = Vec::new();
    for script in [&adds, &adds, &looks, &looks, &adds] {
        let before = worker.transactions.runs;
        caller.send(worker, &["EVAL", script, "2", &events, &other]);
        finish(worker);
        runs.push(worker.transactions.runs - before);
    }
    assert_eq!(runs, [1, 1, 2, 1, 1]);
    assert_eq!(caller.heard(worker), ":1 :2 :153 :154 :5 ");
    let now = Timestamp(0);
    let place = worker.cx.place(worker.cx.group_of(b"events"));
    let keyspace = worker.cx.groups[place].databases.keyspace(0);
    let stream = keyspace.peek(b"events", now).unwrap();
    assert!(!stream.is_bare());
}

/// A script on one group is not prepared to find keys. Pipelined behind a transaction it joins the
/// batch, and it runs as a transaction of its own if the batch is split.
#[test]
fn script_of_one_group_gets_the_entries_after_its_batch_is_split() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_shared(dir.path());
    let worker = &mut alone.worker;
    let mut caller = FakeClient::of(worker);
    let [events, other] = fill(worker, &mut caller);
    // Without a local replica, the stream comes from the leader.
    let group = worker.cx.group_of(events.as_bytes());
    worker.cx.shared.leadership.set_holds(group, false);
    let counter = format!("{{{events}}}:reads");
    let reads = "redis.call('INCR', KEYS[2]) return #redis.call('XRANGE', KEYS[1], '-', '+')";
    // A slow script splits the batch.
    let slow = "for _ = 1, 3000000 do end return redis.call('DECR', KEYS[1])";
    caller.send(worker, &["MSET", &counter, "0", &other, "0"]);
    caller.send(worker, &["EVAL", reads, "2", &events, &counter]);
    caller.send(worker, &["EVAL", slow, "2", &other, &events]);
    finish(worker);
    assert_eq!(caller.heard(worker), format!("+OK :{ENTRIES} :-1 "));
    // The run that lacked the entries has no effects, and is not counted.
    caller.send(worker, &["GET", &counter]);
    finish(worker);
    assert_eq!(caller.heard(worker), "$1 1 ");
    worker.cx.io.settle();
    let used = worker.cx.shared.stats.commands();
    let increments = used.iter().find(|it| it.name == "incr").unwrap();
    assert_eq!(increments.calls, 1);
}
