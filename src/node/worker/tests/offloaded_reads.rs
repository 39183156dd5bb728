//! Reads that take long, whatever the length of their answers: each is answered as of its turn, and
//! the worker does other things meanwhile.

use ringfort_cluster::GroupId;

use crate::multikey::many_keys;
use crate::testing::{key_in, Alone, FakeClient};
use crate::txn::multi;
use crate::Worker;

const MANY: usize = 30_000;

/// Sends a command with many arguments in batches: `words` for each of the numbers.
fn fill(
    worker: &mut Worker,
    caller: &mut FakeClient,
    begin: &[&str],
    words: fn(usize) -> Vec<String>,
) {
    let numbers: Vec<usize> = (0..MANY).collect();
    for some in numbers.chunks(1_000) {
        let rest: Vec<String> = some.iter().flat_map(|&number| words(number)).collect();
        let rest = rest.iter().map(String::as_str);
        caller.send(
            worker,
            &begin.iter().copied().chain(rest).collect::<Vec<_>>(),
        );
        answer(worker, caller);
    }
}

fn member(number: usize) -> String {
    format!("m{number:05}")
}

/// The reply to an offloaded command. `between` is what another client does after its turn.
fn offloaded_answer(
    worker: &mut Worker,
    caller: &mut FakeClient,
    words: &[&str],
    between: &[&str],
) -> String {
    let name = &words[..words.len().min(4)];
    caller.send(worker, words);
    worker.flush();
    assert_eq!(caller.heard(worker), "", "{name:?} has held the worker up");
    let mut other = FakeClient::of(worker);
    other.send(worker, between);
    worker.flush();
    assert!(!other.heard(worker).is_empty(), "{name:?}");
    answer(worker, caller)
}

fn answer(worker: &mut Worker, caller: &mut FakeClient) -> String {
    let mut heard = String::new();
    while heard.is_empty() {
        worker.receive();
        many_keys::send_next_batch(worker);
        worker.flush();
        heard = caller.heard(worker);
    }
    heard
}

fn elements(answer: &str) -> Vec<&str> {
    answer
        .split(' ')
        .filter(|word| word.starts_with('m'))
        .collect()
}

/// Hundreds of thousands of random picks blocked all clients for up to half a second.
#[test]
#[ignore = "slow"]
fn picks_of_many_elements_are_made_beside_the_worker() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "none");
    let worker = &mut alone.worker;
    let mut caller = FakeClient::of(worker);
    fill(worker, &mut caller, &["SADD", "s"], |n| vec![member(n)]);
    fill(worker, &mut caller, &["HSET", "h"], |n| {
        vec![member(n), "v".into()]
    });
    fill(worker, &mut caller, &["ZADD", "z"], |n| {
        vec![n.to_string(), member(n)]
    });
    for (command, key) in [
        ("SRANDMEMBER", "s"),
        ("HRANDFIELD", "h"),
        ("ZRANDMEMBER", "z"),
    ] {
        for (count, expected) in [("20000", 20_000), ("99999", MANY), ("-40000", 40_000)] {
            let words = [command, key, count];
            let heard = offloaded_answer(worker, &mut caller, &words, &["DEL", key]);
            assert!(heard.starts_with(&format!("*{expected} ")), "{words:?}");
            let mut drawn = elements(&heard);
            assert_eq!(drawn.len(), expected, "{words:?}");
            drawn.sort_unstable();
            drawn.dedup();
            let all_differ = drawn.len() == expected;
            assert_eq!(all_differ, !count.starts_with('-'), "{words:?}");
            match key {
                "s" => fill(worker, &mut caller, &["SADD", "s"], |n| vec![member(n)]),
                "h" => fill(worker, &mut caller, &["HSET", "h"], |n| {
                    vec![member(n), "v".into()]
                }),
                _ => fill(worker, &mut caller, &["ZADD", "z"], |n| {
                    vec![n.to_string(), member(n)]
                }),
            }
        }
    }
    caller.send(worker, &["SRANDMEMBER", "s", "-9223372036854775807"]);
    assert_eq!(caller.heard(worker), "-ERR value is out of range ");
    alone.stop();
}

#[test]
fn what_is_looked_up_member_by_member_is_answered_beside_the_worker() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "none");
    let worker = &mut alone.worker;
    let mut caller = FakeClient::of(worker);
    fill(worker, &mut caller, &["SADD", "s"], |n| vec![member(n)]);
    fill(worker, &mut caller, &["HSET", "h"], |n| {
        vec![member(n), "v".into()]
    });
    fill(worker, &mut caller, &["ZADD", "z"], |n| {
        vec!["7".into(), member(n)]
    });
    let members: Vec<String> = (MANY - 5_000..MANY + 5_000).map(member).collect();
    for (command, key, there, not_there) in [
        ("SMISMEMBER", "s", ":1 ", ":0 "),
        ("HMGET", "h", "$1 v ", "$-1 "),
        ("ZMSCORE", "z", "$1 7 ", "$-1 "),
    ] {
        let mut words = vec![command, key];
        words.extend(members.iter().map(String::as_str));
        let heard = offloaded_answer(worker, &mut caller, &words, &["DEL", key]);
        let expected = format!("*10000 {}{}", there.repeat(5_000), not_there.repeat(5_000));
        assert!(heard == expected, "{command}");
    }
    alone.stop();
}

/// SORT went through the log and took a third of a second on every replica.
#[test]
fn sort_that_stores_nothing_is_a_read() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "none");
    let worker = &mut alone.worker;
    let mut caller = FakeClient::of(worker);
    fill(worker, &mut caller, &["LPUSH", "l"], |n| vec![member(n)]);
    let place = worker.cx.place(worker.cx.group_of(b"l"));
    for command in ["SORT", "SORT_RO"] {
        let before = worker.cx.groups[place].applied();
        let words = [command, "l", "ALPHA"];
        let heard = offloaded_answer(worker, &mut caller, &words, &["PING"]);
        assert_eq!(worker.cx.groups[place].applied(), before, "{command}");
        assert!(elements(&heard).into_iter().eq((0..MANY).map(member)));
    }
    caller.send(worker, &["SORT", "l", "ALPHA", "LIMIT", "0", "1", "STORE"]);
    caller.send(
        worker,
        &["SORT", "l", "STORE", "l", "BY", "nosort", "LIMIT", "0", "2"],
    );
    caller.send(worker, &["SORT", "l", "ALPHA"]);
    worker.flush();
    let last = [member(MANY - 2), member(MANY - 1)].join(" $6 ");
    let expected = format!("-ERR syntax error :2 *2 $6 {last} ");
    assert_eq!(caller.heard(worker), expected);
    worker.cx.io.settle();
    let used = worker.cx.shared.stats.commands();
    let calls = |name: &str| used.iter().find(|of| of.name == name).map(|of| of.calls);
    assert_eq!((calls("sort"), calls("rf.sort")), (Some(4), None));
    alone.stop();
}

/// LCS of two strings of 11 KB filled a table of half a gigabyte, in more than a second.
#[test]
fn lcs_is_made_beside_the_worker_wherever_its_keys_are() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "none");
    let worker = &mut alone.worker;
    let mut caller = FakeClient::of(worker);
    let far = [0, 1].map(GroupId).map(|group| key_in(worker, group));
    for [a, b] in [["{k}a", "{k}b"], [&far[0], &far[1]]] {
        caller.send(worker, &["SET", a, &"ab".repeat(1_000)]);
        caller.send(worker, &["SET", b, &"ba".repeat(1_000)]);
        crate::testing::settle(worker);
        caller.heard(worker);
        let heard = offloaded_answer(worker, &mut caller, &["LCS", a, b, "LEN"], &["PING"]);
        assert_eq!(heard, ":1999 ");
    }
    alone.stop();
}

/// The worker itself copied large strings from a collection or from many keys: 200 MB took over a
/// tenth of a second.
#[test]
fn long_elements_are_copied_beside_the_worker() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "none");
    let worker = &mut alone.worker;
    let mut caller = FakeClient::of(worker);
    let [a, b] = [0, 1].map(GroupId).map(|group| key_in(worker, group));
    let long = "x".repeat(900_000);
    for words in [
        ["HSET", "h", "f", &long].as_slice(),
        &["HSET", "h", "g", &long],
        &["RPUSH", "l", &long, &long],
        &["SET", &a, &long],
        &["SET", &b, &long],
    ] {
        caller.send(worker, words);
    }
    worker.flush();
    caller.heard(worker);
    let text = format!("$900000 {long} ");
    for (words, expected) in [
        (["HMGET", "h", "f", "g"], format!("*2 {text}{text}")),
        (["LRANGE", "l", "0", "-1"], format!("*2 {text}{text}")),
        (["MGET", &a, "none", &b], format!("*3 {text}$-1 {text}")),
    ] {
        let heard = offloaded_answer(worker, &mut caller, &words, &["SETRANGE", &b, "3", "y"]);
        assert!(heard == expected, "{}", words[0]);
        caller.send(worker, &["SET", &b, &long]);
        worker.flush();
        caller.heard(worker);
    }
    let looks = |worker: &mut Worker| {
        let databases = worker
            .cx
            .groups
            .iter_mut()
            .map(|group| group.databases.keyspace_mut(0));
        let counts = databases.map(|keyspace| keyspace.take_counts());
        counts.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    };
    looks(worker);
    offloaded_answer(
        worker,
        &mut caller,
        &["MGET", &a, &b, "none", &a],
        &["PING"],
    );
    assert_eq!(looks(worker), (3, 1), "each key counts once");
    alone.stop();
}

#[test]
fn a_value_that_is_gone_over_as_a_whole_is_gone_over_beside_the_worker() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "none");
    let worker = &mut alone.worker;
    let mut caller = FakeClient::of(worker);
    let long = "x".repeat(2 << 20);
    fill(worker, &mut caller, &["SADD", "s"], |n| vec![member(n)]);
    caller.send(worker, &["SET", "k", &long]);
    worker.flush();
    caller.heard(worker);
    for key in ["s", "k"] {
        let digest = ["DEBUG", "DIGEST-VALUE", key];
        let first = offloaded_answer(worker, &mut caller, &digest, &["PING"]);
        assert!(
            first.starts_with("*1 +")
                && !first.contains("+000000000000000000000000000000000000000")
        );
        assert_eq!(
            offloaded_answer(worker, &mut caller, &digest, &["PING"]),
            first
        );
        let object = offloaded_answer(worker, &mut caller, &["DEBUG", "OBJECT", key], &["PING"]);
        let encoding = if key == "s" { "hashtable" } else { "raw" };
        assert!(
            object.contains(&format!(" encoding:{encoding} serializedlength:")),
            "{object}"
        );
        // As in data of a release without key versions, where the state includes a fingerprint.
        for group in &mut worker.cx.groups {
            group.databases.keyspace_mut(0).use_version(0);
        }
        let mut watching = FakeClient::of(worker);
        watching.send(worker, &["WATCH", key]);
        watching.heard(worker);
        multi::fetch_watched(worker, &watching.session, &watching.conn);
        assert_eq!(watching.heard(worker), "", "WATCH {key}");
        let state = answer(worker, &mut watching);
        assert!(state.starts_with("*1 $29 V"), "{state:?}");
    }
    alone.stop();
}

/// MGET of half a million keys blocked the worker for a tenth of a second.
#[test]
fn very_many_keys_are_read_in_turns_that_leave_time_for_others() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "none");
    let worker = &mut alone.worker;
    let (mut caller, mut other) = (FakeClient::of(worker), FakeClient::of(worker));
    fill(worker, &mut caller, &["MSET"], |n| {
        vec![member(n), member(n)]
    });
    let mut names: Vec<String> = (0..MANY).rev().map(member).collect();
    names.push("none".into());
    for command in ["MGET", "EXISTS", "TOUCH"] {
        let mut words = vec![command];
        words.extend(names.iter().map(String::as_str));
        caller.send(worker, &words);
        assert!(caller.has_to_wait(), "what comes next must not overtake it");
        let (mut heard, mut turns) = (String::new(), 0);
        while heard.is_empty() {
            worker.receive();
            many_keys::send_next_batch(worker);
            worker.flush();
            other.send(worker, &["GET", "m00007"]);
            assert_eq!(other.heard(worker), "$6 m00007 ");
            heard = caller.heard(worker);
            turns += 1;
        }
        assert!(turns >= 2, "each shard has a turn");
        let all = || elements(&heard).into_iter().eq((0..MANY).rev().map(member));
        match command {
            "MGET" => assert!(heard.starts_with("*30001 $6 ") && heard.ends_with(" $-1 ") && all()),
            _ => assert_eq!(heard, ":30000 "),
        }
    }
    // They are deleted at one instant.
    let mut words = vec!["UNLINK"];
    words.extend(names.iter().map(String::as_str));
    caller.send(worker, &words);
    let (mut heard, mut left) = (String::new(), Vec::new());
    while heard.is_empty() {
        worker.receive();
        worker.flush();
        if !worker.cx.io.is_waiting(other.conn.key()) {
            left.push(other.heard(worker));
            other.send(worker, &["DBSIZE"]);
        }
        heard = caller.heard(worker);
    }
    assert_eq!(heard, ":30000 ");
    left.retain(|it| !["", ":30000 ", ":0 "].contains(&it.as_str()));
    assert_eq!(left, [""; 0]);
    alone.stop();
}

/// A scan step gives the same result on any thread, and its cursor is valid on any thread.
#[test]
fn long_steps_of_scans_are_made_beside_the_worker() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "none");
    let worker = &mut alone.worker;
    let mut caller = FakeClient::of(worker);
    fill(worker, &mut caller, &["SADD", "s"], |n| vec![member(n)]);
    fill(worker, &mut caller, &["HSET", "h"], |n| {
        vec![member(n), "v".into()]
    });
    fill(worker, &mut caller, &["ZADD", "z"], |n| {
        vec!["7".into(), member(n)]
    });
    for (command, key) in [("SSCAN", "s"), ("HSCAN", "h"), ("ZSCAN", "z")] {
        let (mut cursor, mut seen) = (String::from("0"), Vec::new());
        for step in 0.. {
            let count = ["9000", "100"][step % 2];
            let words = [command, key, &cursor, "COUNT", count];
            let heard = match count {
                "9000" => offloaded_answer(worker, &mut caller, &words, &["PING"]),
                _ => {
                    caller.send(worker, &words);
                    caller.heard(worker)
                }
            };
            seen.extend(elements(&heard).into_iter().map(str::to_owned));
            cursor = heard.split(' ').nth(2).expect("a cursor").to_owned();
            if cursor == "0" {
                break;
            }
        }
        seen.sort_unstable();
        assert!(seen.into_iter().eq((0..MANY).map(member)), "{command}");
    }
    alone.stop();
}
