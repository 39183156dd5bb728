//! Scripts and transactions on a node: memory limits, slow scripts, and statistics.

use std::time::{Duration, Instant};

use crate::testing::{key_in, Alone, FakeClient};
use ringfort_cluster::GroupId;
use ringfort_commands::Host;

/// Takes a job from one list and puts it into another.
const MOVE: &str =
    "local job = redis.call('lpop', KEYS[1]) redis.call('rpush', KEYS[2], job) return job";

struct Client {
    alone: Alone,
    caller: FakeClient,
    _dir: tempfile::TempDir,
}

impl Client {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::with_two_groups(dir.path(), "everysec");
        let caller = FakeClient::of(&mut alone.worker);
        Self {
            alone,
            caller,
            _dir: dir,
        }
    }

    fn ask(&mut self, words: &[&str]) -> String {
        self.caller.asks_no_more = true;
        self.caller.send(&mut self.alone.worker, words);
        self.alone.worker.flush();
        self.caller.heard(&mut self.alone.worker)
    }

    /// For a command that takes several turns.
    fn wait_for(&mut self, words: &[&str]) -> String {
        self.caller.send(&mut self.alone.worker, words);
        self.hear()
    }

    fn set(&mut self, name: &str, value: &str) {
        let worker = &mut self.alone.worker;
        worker.cx.shared.settings.set(&[(name, value)]).unwrap();
        worker.take_up_changes();
    }

    /// Runs turns until a reply arrives.
    fn hear(&mut self) -> String {
        let ends = Instant::now() + Duration::from_secs(60);
        loop {
            let heard = self.caller.heard(&mut self.alone.worker);
            if !heard.is_empty() {
                return heard;
            }
            assert!(Instant::now() < ends, "nothing was answered");
            self.alone.worker.receive();
            crate::multikey::key_walks::step(&mut self.alone.worker);
            self.alone.worker.flush();
        }
    }

    /// Calls, rejected and failed calls of a command.
    fn count(&self, name: &str) -> (u64, u64, u64) {
        let used = self.alone.worker.host.command_use();
        let used = used.into_iter().find(|used| used.name == name);
        used.map_or((0, 0, 0), |used| (used.calls, used.rejected, used.failed))
    }
}

/// Regression: at `maxmemory` a script popped a job from one list and failed to push it.
#[test]
fn a_script_that_has_begun_to_write_runs_to_its_end() {
    let mut client = Client::new();
    client.ask(&["RPUSH", "{j}wait", "a", "b"]);
    client.set("maxmemory", "1");
    assert_eq!(
        client.ask(&["EVAL", MOVE, "2", "{j}wait", "{j}active"]),
        "$1 a "
    );
    assert_eq!(client.ask(&["LRANGE", "{j}active", "0", "-1"]), "*1 $1 a ");
    let push = "return redis.call('rpush', KEYS[1], 'x')";
    let refused = client.ask(&["EVAL", push, "1", "{j}active"]);
    assert!(refused.starts_with("-OOM command not allowed"), "{refused}");
    let declared = format!("#!lua\n{MOVE}");
    let refused = client.ask(&["EVAL", &declared, "2", "{j}wait", "{j}active"]);
    assert_eq!(
        refused,
        "-OOM command not allowed when used memory > 'maxmemory'. "
    );
    assert_eq!(client.ask(&["LRANGE", "{j}wait", "0", "-1"]), "*1 $1 b ");
}

#[test]
fn a_transaction_that_needs_memory_is_refused_as_a_whole() {
    let mut client = Client::new();
    client.ask(&["RPUSH", "{j}wait", "a"]);
    let declared = format!("#!lua\n{MOVE}");
    for last in [
        &["RPUSH", "{j}active", "a"][..],
        &["EVAL", &declared, "2", "{j}wait", "{j}active"],
    ] {
        client.ask(&["MULTI"]);
        client.ask(&["LPOP", "{j}wait"]);
        assert_eq!(client.ask(last), "+QUEUED ");
        client.set("maxmemory", "1");
        let refused = client.ask(&["EXEC"]);
        assert!(refused.starts_with("-EXECABORT Transaction discarded because of: OOM "));
        client.set("maxmemory", "0");
    }
    assert_eq!(client.ask(&["LLEN", "{j}wait"]), ":1 ");
}

/// Regression: every command got OOM when it was queued, so a client that sends all its batches in
/// MULTI could not free memory. The replies are those of Redis 8.8.
#[test]
fn commands_in_multi_are_admitted_at_full_memory_as_they_are_alone() {
    let mut client = Client::new();
    let (delete, set) = (
        "return redis.call('del', KEYS[1])",
        "return redis.call('set', KEYS[1], 1)",
    );
    let (declared, allowed) = (
        format!("#!lua\n{delete}"),
        format!("#!lua flags=allow-oom\n{set}"),
    );
    // An EXEC that caches a script has steps, which only a connection runs.
    for script in [delete, set, &allowed] {
        client.ask(&["EVAL", script, "1", "c"]);
    }
    client.ask(&["MSET", "a", "1", "b", "2", "c", "3"]);
    client.set("maxmemory", "1");
    let mut in_multi = |call: &[&str]| {
        client.ask(&["MULTI"]);
        client.ask(call) + &client.ask(&["EXEC"])
    };
    for (call, replies) in [
        (&["GET", "a"][..], "+QUEUED *1 $1 1 "),
        (&["PING"], "+QUEUED *1 +PONG "),
        (&["EXPIRE", "a", "100"], "+QUEUED *1 :1 "),
        (&["DEL", "a", "b"], "+QUEUED *1 :2 "),
        (&["EVAL", delete, "1", "c"], "+QUEUED *1 :1 "),
        (&["EVAL", &allowed, "1", "c"], "+QUEUED *1 +OK "),
    ] {
        assert_eq!(in_multi(call), replies, "{call:?}");
    }
    let replies = in_multi(&["EVAL", set, "1", "a"]);
    assert!(replies.starts_with("+QUEUED *1 -OOM "), "{replies}");
    for call in [&["SET", "a", "1"][..], &["EVAL", &declared, "1", "c"]] {
        let replies = in_multi(call);
        assert!(
            replies.starts_with("-OOM ") && replies.contains("-EXECABORT "),
            "{replies}"
        );
    }
    assert_eq!(client.ask(&["EXISTS", "a", "b", "c"]), ":1 ");
}

#[test]
fn nested_commands_are_counted_as_in_redis() {
    let mut client = Client::new();
    client.ask(&["EVAL", "return 1", "0"]);
    assert_eq!(client.count("eval"), (1, 0, 0));
    let script = "redis.call('set', KEYS[1], 1) redis.pcall('lpush', KEYS[1], 1) redis.pcall('get') return redis.call('get', KEYS[1])";
    assert_eq!(client.ask(&["EVAL", script, "1", "k"]), "$1 1 ");
    assert_eq!(client.count("eval"), (2, 0, 0));
    assert_eq!(client.count("set"), (1, 0, 0));
    assert_eq!(client.count("lpush"), (1, 0, 1));
    assert_eq!(client.count("get"), (1, 1, 0));
    client.ask(&["GET"]);
    assert_eq!(client.count("get"), (1, 2, 0));
    client.ask(&["MULTI"]);
    client.ask(&["SET", "k", "2"]);
    client.ask(&["LPUSH", "k", "2"]);
    client.ask(&["EXEC"]);
    assert_eq!(client.count("set"), (2, 0, 0));
    assert_eq!(client.count("lpush"), (2, 0, 2));
    assert_eq!(client.count("exec"), (1, 0, 0));
    // An error that a script passes on is one error.
    client.ask(&["EVAL", "return redis.call('lpush', KEYS[1], 1)", "1", "k"]);
    let errors = client.alone.worker.cx.shared.stats.errors();
    assert_eq!(errors, [("ERR".into(), 2), ("WRONGTYPE".into(), 3)]);
    let info = client.ask(&["INFO", "commandstats"]);
    assert!(!info.contains("rf."), "{info}");
}

#[test]
fn slowlog_shows_the_commands_of_a_transaction() {
    let mut client = Client::new();
    client.set("slowlog-log-slower-than", "0");
    client.ask(&["MULTI"]);
    client.ask(&["SET", "k", "1"]);
    client.ask(&["EXEC"]);
    let log = client.ask(&["SLOWLOG", "GET"]);
    assert!(log.contains("*3 $3 SET $1 k $1 1"), "{log}");
    assert!(!log.contains("RF."), "{log}");
}

/// Regression: KEYS appeared once per group.
#[test]
fn slowlog_shows_a_command_over_several_groups_once() {
    let mut client = Client::new();
    let keys = [0, 1]
        .map(GroupId)
        .map(|group| key_in(&client.alone.worker, group));
    let [one, other] = keys.each_ref().map(String::as_str);
    client.set("slowlog-log-slower-than", "0");
    for (words, shown) in [
        (&["KEYS", "*"][..], "*2 $4 KEYS $1 * "),
        (&["DBSIZE"], "*1 $6 DBSIZE "),
        (&["MSET", one, "1", other, "2"], "*5 $4 MSET "),
        (&["DEL", other, one], "*3 $3 DEL "),
    ] {
        client.ask(&["SLOWLOG", "RESET"]);
        client.ask(words);
        let log = client.ask(&["SLOWLOG", "GET"]);
        // The other entry is SLOWLOG RESET.
        assert!(log.starts_with("*2 "), "{log}");
        assert!(log.contains(shown), "{log}");
    }
}

/// Regression: an endless script blocked all clients, and was aborted after a second.
#[test]
fn a_script_that_does_not_end_is_killed_and_others_are_served_meanwhile() {
    let mut client = Client::new();
    let (reads, loops) = (
        "while true do redis.call('get', KEYS[1]) end",
        "pcall(function() while true do end end)",
    );
    for (script, keys, key) in [
        (reads, "1", "k"),
        (loops, "1", "k"),
        (loops, "0", "argument"),
    ] {
        let mut other = FakeClient::of(&mut client.alone.worker);
        assert_eq!(client.ask(&["EVAL", script, keys, key]), "");
        assert!(client.caller.has_to_wait());
        std::mem::swap(&mut client.caller, &mut other);
        assert_eq!(client.ask(&["SET", "k", "1"]), "+OK ");
        assert!(client.ask(&["FUNCTION", "KILL"]).starts_with("-BUSY "));
        assert_eq!(client.ask(&["SCRIPT", "KILL"]), "+OK ");
        // Regression: if it was killed while waiting for a loan, it was retried forever.
        std::thread::sleep(Duration::from_millis(120));
        std::mem::swap(&mut client.caller, &mut other);
        let killed = client.hear();
        assert!(
            killed.starts_with("-ERR Script killed by user with SCRIPT KILL... script: "),
            "{killed}"
        );
        assert!(killed.ends_with(", on @user_script:1. "), "{killed}");
    }
    assert!(client.ask(&["SCRIPT", "KILL"]).starts_with("-NOTBUSY "));
}

#[test]
fn deferred_script_completes() {
    let mut client = Client::new();
    let read = "for i = 1, 12000 do redis.call('get', KEYS[1]) end";
    let script = format!("{read} return 'read'");
    assert_eq!(client.ask(&["EVAL", &script, "1", "k"]), "");
    assert_eq!(client.hear(), "$4 read ");
    assert_eq!(client.ask(&["EVAL_RO", &script, "1", "k"]), "");
    assert_eq!(client.hear(), "$4 read ");
    let script = format!("{read} return redis.call('incr', KEYS[1])");
    assert_eq!(client.ask(&["EVAL", &script, "1", "k"]), "");
    assert_eq!(client.hear(), ":1 ");
    assert_eq!(client.ask(&["GET", "k"]), "$1 1 ");
    // Pipelined commands keep their order.
    client.caller.asks_no_more = false;
    let worker = &mut client.alone.worker;
    client.caller.send(worker, &["EVAL", &script, "1", "k"]);
    client.caller.send(worker, &["GET", "k"]);
    worker.flush();
    assert_eq!(client.hear(), ":2 $1 2 ");
}

/// Regression: such a script blocked its worker and could not be killed. Without hash tags, most
/// scripts span several groups.
#[test]
fn a_script_over_several_groups_is_killed_though_it_has_written() {
    let mut client = Client::new();
    let [one, other] = [0, 1]
        .map(GroupId)
        .map(|group| key_in(&client.alone.worker, group));
    client.ask(&["SET", &one, "as it was"]);
    let writes = "redis.call('set', KEYS[1], 'x') while true do redis.call('incr', KEYS[2]) end";
    let mut waits = FakeClient::of(&mut client.alone.worker);
    assert_eq!(client.ask(&["EVAL", writes, "2", &one, &other]), "");
    std::mem::swap(&mut client.caller, &mut waits);
    assert_eq!(client.ask(&["SET", "another", "1"]), "+OK ");
    let ends = Instant::now() + Duration::from_secs(60);
    while client.ask(&["SCRIPT", "KILL"]) != "+OK " {
        assert!(Instant::now() < ends, "it never ran on its own thread");
    }
    std::mem::swap(&mut client.caller, &mut waits);
    let killed = client.hear();
    assert!(killed.starts_with("-ERR Script killed by user"), "{killed}");
    assert_eq!(client.ask(&["GET", &one]), "$9 as it was ");
    assert_eq!(client.ask(&["EXISTS", &other]), ":0 ");
}

#[test]
fn slow_multi_group_script_completes() {
    let mut client = Client::new();
    let [one, other] = [0, 1]
        .map(GroupId)
        .map(|group| key_in(&client.alone.worker, group));
    let script = "redis.call('publish', 'channel', 'once') for i = 1, 12000 do redis.call('incr', KEYS[1 + i % 2]) end return redis.call('get', KEYS[1])";
    for round in 1..=2 {
        let count = 6000 * round;
        assert_eq!(client.ask(&["EVAL", script, "2", &one, &other]), "");
        assert_eq!(
            client.hear(),
            format!("$4 {count} ").replace("$4 12000", "$5 12000")
        );
        // The other group may still be applying its prepared effects.
        let read = match client.ask(&["GET", &other]) {
            read if read.is_empty() => client.hear(),
            read => read,
        };
        assert!(read.ends_with(&format!(" {count} ")), "{read}");
    }
    assert_eq!(client.count("incr"), (24_000, 0, 0));
    assert_eq!(client.count("eval"), (2, 0, 0));
}

/// Regression: a deferred script published its messages twice.
#[test]
fn deferred_script_publishes_once() {
    let mut client = Client::new();
    let [one, other] = [0, 1]
        .map(GroupId)
        .map(|group| key_in(&client.alone.worker, group));
    let mut listener = FakeClient::of(&mut client.alone.worker);
    listener.send(&mut client.alone.worker, &["SUBSCRIBE", "channel"]);
    listener.heard(&mut client.alone.worker);
    let script = "redis.call('publish', 'channel', KEYS[1]) for i = 1, 12000 do redis.call('get', KEYS[1]) end return 'end'";
    for keys in [&[&*one][..], &[&one, &other]] {
        let count = keys.len().to_string();
        let call = ["EVAL", script, &count]
            .into_iter()
            .chain(keys.iter().copied());
        assert_eq!(client.ask(&call.collect::<Vec<_>>()), "");
        assert_eq!(client.hear(), "$3 end ");
        client.alone.worker.flush();
        let heard = listener.heard(&mut client.alone.worker);
        assert_eq!(heard.matches(&*one).count(), 1, "{heard}");
    }
}

/// With several groups, every step of SCAN listed all keys, and failed beyond 50,000.
#[test]
#[ignore = "slow"]
fn a_scan_in_a_script_fetches_about_what_it_visits_and_misses_no_key() {
    const KEYS: usize = 3000;
    const STEPS: &str = "local at, seen = ARGV[1], 0 for _ = 1, ARGV[2] do \
        local page = redis.call('SCAN', at, 'MATCH', 'page:*', 'COUNT', 40) at = page[1] \
        for _, key in ipairs(page[2]) do seen = seen + redis.call('DEL', key) end \
        if at == '0' then break end end return {at, seen}";
    for steps in ["1", "5", "100000"] {
        let mut client = Client::new();
        client.ask(&["SELECT", "2"]);
        for key in 0..KEYS {
            let (page, other) = (format!("page:{key}"), format!("other:{key}"));
            client.ask(&["SET", &page, "v"]);
            client.ask(&["SET", &other, "v"]);
        }
        let (mut cursor, mut deleted, mut calls) = ("0".to_string(), 0, 0);
        while calls == 0 || cursor != "0" {
            client.caller.send(
                &mut client.alone.worker,
                &["EVAL", STEPS, "0", &cursor, steps],
            );
            let reply = client.hear();
            let words: Vec<&str> = reply.split(' ').collect();
            cursor = words[2].to_string();
            deleted += words[3][1..].parse::<usize>().expect(&reply);
            calls += 1;
        }
        assert_eq!(deleted, KEYS, "{steps}");
        assert_eq!(client.wait_for(&["DBSIZE"]), format!(":{KEYS} "));
        let expected = match steps {
            "1" => 128..400,
            "5" => 10..100,
            _ => 1..2,
        };
        assert!(expected.contains(&calls), "{steps}: {calls} calls");
    }
}

/// With several groups, a script failed if it used more than 50,000 undeclared keys.
#[test]
#[ignore = "slow"]
fn a_script_deletes_any_number_of_keys_that_it_finds() {
    const KEYS: usize = 52_000;
    const BY_PREFIX: &str = "local at, count = '0', 0 repeat \
        local page = redis.call('SCAN', at, 'MATCH', 'page:*') at = page[1] \
        for _, key in ipairs(page[2]) do count = count + redis.call('DEL', key) end \
        until at == '0' return count";
    const BY_TAG: &str = "local count = 0 for _, id in ipairs(redis.call('SMEMBERS', 'tag')) do \
        count = count + redis.call('UNLINK', 'page:' .. id) end redis.call('UNLINK', 'tag') return count";
    for (script, left) in [(BY_PREFIX, ":1 "), (BY_TAG, ":0 ")] {
        let mut client = Client::new();
        for first in (0..KEYS).step_by(1000) {
            let ids: Vec<String> = (first..first + 1000).map(|id| id.to_string()).collect();
            let keys: Vec<String> = ids.iter().map(|id| format!("page:{id}")).collect();
            let pairs = keys.iter().flat_map(|key| [key.as_str(), "v"]);
            let members = ids.iter().map(String::as_str);
            client.wait_for(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>());
            client.wait_for(
                &["SADD", "tag"]
                    .into_iter()
                    .chain(members)
                    .collect::<Vec<_>>(),
            );
        }
        assert_eq!(client.wait_for(&["EVAL", script, "0"]), format!(":{KEYS} "));
        assert_eq!(client.wait_for(&["DBSIZE"]), left);
    }
}

/// Listed and deleted keys are fetched as placeholders, which no command may take for their values.
#[test]
#[ignore = "slow"]
fn a_script_that_reads_a_key_after_listing_it_gets_its_value() {
    for (body, expected) in [
        ("return redis.call('GET', 'k:text')", "$1 a "),
        ("return redis.call('TYPE', 'k:list').ok", "$4 list "),
        ("return redis.call('TTL', 'k:text') > 900", ":1 "),
        ("return redis.call('XLEN', 'k:stream')", ":1 "),
        ("return redis.call('SCAN', 0, 'MATCH', 'k:*', 'TYPE', 'stream')[2]", "*1 $8 k:stream "),
        ("return redis.call('SORT', 'k:list', 'BY', 'nosort', 'GET', 'k:*')", "*1 $1 a "),
        ("redis.call('RENAME', 'k:text', 'k:list') return redis.call('GET', 'k:list')", "$1 a "),
        ("redis.call('COPY', 'k:text', 'new', 'DB', 1) redis.call('SELECT', 1) return redis.call('GET', 'new')", "$1 a "),
        ("redis.call('SELECT', 1) return redis.call('EXISTS', 'k:text')", ":0 "),
        ("redis.call('DEL', 'k:text') return redis.call('APPEND', 'k:text', 'bc')", ":2 "),
        ("return redis.call('APPEND', 'k:text', 'bc')", ":3 "),
    ] {
        let mut client = Client::new();
        client.ask(&["SET", "k:text", "a", "EX", "1000"]);
        client.ask(&["RPUSH", "k:list", "text"]);
        client.ask(&["XADD", "k:stream", "*", "f", "v"]);
        // That many keys make it a transaction, which is what fetches placeholders.
        let script = format!("if #redis.call('KEYS', 'k:*') == 0 then return end \
            for id = 1, 11000 do redis.call('DEL', 'gone:' .. id) end {body}");
        assert_eq!(client.wait_for(&["EVAL", &script, "0"]), expected, "{body}");
    }
}
