//! The order of a connection's commands, and what they cost, on a worker whose two groups count as
//! replicated.

use ringfort_cluster::GroupId;
use ringfort_store::Timestamp;

use super::worker::start_shared;
use crate::group::KeyToRead;
use crate::testing::{key_in, Alone, FakeClient};
use crate::txn::batches::tests::finish;
use crate::Worker;

struct Fixture {
    alone: Alone,
    /// A hash tag of each group.
    tags: [String; 2],
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let alone = start_shared(dir.path());
        let tags = [0, 1]
            .map(GroupId)
            .map(|group| format!("{{{}}}", key_in(&alone.worker, group)));
        Self {
            alone,
            tags,
            _dir: dir,
        }
    }

    fn worker(&mut self) -> &mut Worker {
        &mut self.alone.worker
    }

    fn client(&mut self) -> FakeClient {
        FakeClient::of(self.worker())
    }

    /// Sends commands that are separated by `;`. Keys begin with `A` or `B`, for their group.
    fn send(&mut self, client: &mut FakeClient, lines: &str) {
        for line in lines.split("; ") {
            let line = line.replace(" A", &format!(" {}", self.tags[0]));
            let line = line.replace(" B", &format!(" {}", self.tags[1]));
            let words: Vec<&str> = line.split(' ').collect();
            client.send(self.worker(), &words);
        }
    }

    fn ask(&mut self, client: &mut FakeClient, lines: &str) -> String {
        self.send(client, lines);
        finish(self.worker());
        client.heard(self.worker())
    }

    fn transactions(&mut self) -> u32 {
        self.worker().transactions.last_number
    }

    /// Whether a write waits in the turn of the group.
    fn is_written(&mut self, group: usize) -> bool {
        self.worker().cx.groups[group].has_writes()
    }
}

#[test]
fn a_command_for_another_group_is_sent_only_after_the_earlier_ones_are_applied() {
    let mut it = Fixture::new();
    let mut client = it.client();
    it.send(&mut client, "SET Ax 1; SET Ay 1; SET Bx 2");
    assert!(it.is_written(0) && !it.is_written(1));
    assert_eq!(
        it.ask(&mut client, "GET Ax; INCR Bx"),
        "+OK +OK +OK $1 1 :3 "
    );
}

#[test]
fn the_pipelines_of_all_connections_share_one_commit() {
    let mut it = Fixture::new();
    let mut clients = [(); 3].map(|()| it.client());
    for (number, client) in clients.iter_mut().enumerate() {
        let [a, b] = it.tags.clone();
        let lines = [
            format!("SET {a}{number} 1"),
            format!("INCR {b}"),
            format!("GET {a}0"),
        ];
        client.send_part(it.worker(), &lines.each_ref().map(String::as_str));
    }
    finish(it.worker());
    let heard = clients.map(|client| client.heard(it.worker()));
    assert_eq!(heard, [1, 2, 3].map(|count| format!("+OK :{count} $1 1 ")));
    assert_eq!(it.transactions(), 1);
}

/// Regression: it reserved a place in each queue, ran on unlocked copies instead, and left the reservations to expire.
#[test]
fn a_transaction_that_expects_a_conflict_uses_its_reservations() {
    let mut it = Fixture::new();
    let mut client = it.client();
    let until = it.worker().cx.monotonic().plus_us(60_000_000);
    it.worker().transactions.contention.wide_queue_until = until;
    let union = "SUNIONSTORE Aall B1 B2 B3 B4 B5 B6 B7 B8 B9";
    assert_eq!(it.ask(&mut client, union), ":0 ");
    assert_eq!(it.ask(&mut client, "SADD B1 x"), ":1 ");
}

#[test]
fn a_blocked_client_is_served_between_a_push_and_the_next_command() {
    let mut it = Fixture::new();
    let (mut client, mut blocked) = (it.client(), it.client());
    it.ask(&mut blocked, "BLPOP Aqueue 0");
    let heard = it.ask(&mut client, "MSET Ax 1 Bx 1; RPUSH Aqueue job; LPOP Aqueue");
    assert_eq!(heard, "+OK :1 $-1 ");
    assert!(blocked.heard(it.worker()).ends_with(" $3 job "));
}

#[test]
fn a_key_that_has_expired_but_is_not_removed_has_no_age() {
    let mut it = Fixture::new();
    let mut client = it.client();
    it.ask(&mut client, "SET Akept 1; SET Ashort 1 PX 5000");
    let (tag, cx) = (it.tags[0].clone(), &mut it.worker().cx);
    let (now, at) = (cx.now(), cx.monotonic().plus_us(6_000_000));
    let has_age = ["kept", "short"].map(|name| {
        let (name, later) = (format!("{tag}{name}").into_bytes(), Timestamp(now.0 + 6000));
        let hash = cx.groups[0].databases.keyspace(0).hash(&name);
        let key = KeyToRead {
            database: 0,
            name: &name,
            hash,
        };
        cx.groups[0].age_us(key, later, at) > 5_000_000
    });
    assert_eq!(has_age, [true, false]);
}

#[test]
fn the_transactions_of_a_pipeline_commit_together_and_in_order() {
    let mut it = Fixture::new();
    let mut client = it.client();
    let lines = "MULTI; INCR Ax; PING; INCR Bx; EXEC; MSET Ay 1 By 2; INCR Ay; GET Bx; \
                 DEL Ax By Bnone; MGET Ax Ay Bx; LPUSH Ay wrong";
    let heard = it.ask(&mut client, lines);
    let expected =
        "+OK +QUEUED +QUEUED +QUEUED *3 :1 +PONG :1 +OK :2 $1 1 :2 *3 $-1 $1 2 $1 1 -WRONGTYPE";
    assert!(heard.starts_with(expected), "{heard}");
    assert_eq!(it.transactions(), 1);
}

/// Regression: pipelined MGETs of large values became a transaction that copied each value.
#[test]
fn pipelined_mgets_do_not_become_a_transaction() {
    for bytes in [100, 20_000] {
        let (mut it, value) = (Fixture::new(), "v".repeat(bytes));
        let mut client = it.client();
        it.ask(&mut client, "SET Bx 1");
        // The unanswered write keeps the reads off the local path.
        let lines = format!("SET Ax {value}{}", "; MGET Ax Bx".repeat(4));
        let replies = format!("*2 ${bytes} {value} $1 1 ").repeat(4);
        assert!(it.ask(&mut client, &lines) == format!("+OK {replies}"));
        assert_eq!(it.transactions(), 0);
    }
}

#[test]
fn a_message_follows_the_writes_before_it() {
    let mut it = Fixture::new();
    let (mut client, mut listener) = (it.client(), it.client());
    it.ask(&mut listener, "SUBSCRIBE news");
    it.send(&mut client, "SET Ax 1");
    let (ran, _) = client.send_part(it.worker(), &["PUBLISH news one"]);
    assert_eq!((ran, &*listener.heard(it.worker())), (0, ""));
    it.send(
        &mut client,
        "PUBLISH news one; MSET Ax 2 Bx 2; PUBLISH news two",
    );
    finish(it.worker());
    assert_eq!(client.heard(it.worker()), "+OK :1 +OK :1 ");
    let messages = ["one", "two"].map(|text| format!("*3 $7 message $4 news $3 {text} "));
    assert_eq!(listener.heard(it.worker()), messages.concat());
}

#[test]
fn deferred_commands_run_although_their_client_has_gone() {
    let mut it = Fixture::new();
    let (mut client, mut other) = (it.client(), it.client());
    it.send(&mut client, "SET Adata 1; LPUSH Bqueue job");
    it.worker().cx.io.close(client.conn);
    finish(it.worker());
    assert_eq!(it.ask(&mut other, "LLEN Bqueue"), ":1 ");
    assert!(!it.worker().cx.io.has_deferred());
}

/// Regression: a transaction copied and logged every value that it changed.
#[test]
fn a_small_change_to_a_large_value_logs_little() {
    let mut it = Fixture::new();
    let mut client = it.client();
    let jobs: Vec<String> = (0..3_000).map(|job| format!("job:{job:030}")).collect();
    it.ask(&mut client, &format!("RPUSH Aqueue {}", jobs.join(" ")));
    let script = "redis.call('lpush',KEYS[1],redis.call('incr',KEYS[2]))";
    for lines in [
        "MULTI; LPUSH Aqueue job; SADD Bqueues mail; EXEC".to_string(),
        "LMOVE Aqueue Bactive LEFT LEFT".to_string(),
        format!("EVAL {script} 2 Aqueue Bid"),
    ] {
        it.send(&mut client, &lines);
        let before = it.worker().cx.log.wal.as_ref().unwrap().bytes();
        finish(it.worker());
        let logged = it.worker().cx.log.wal.as_ref().unwrap().bytes() - before;
        assert!((1..4_000).contains(&logged), "{lines}: {logged}");
        client.heard(it.worker());
    }
    assert_eq!(it.ask(&mut client, "LLEN Aqueue"), ":3001 ");
}

/// Regression: the reply of a write was dropped if it had a string of between 256 KiB and 1 MiB.
#[test]
fn a_write_returns_a_string_of_any_size() {
    let mut it = Fixture::new();
    it.worker().cx.io.writes_elements_max = 4096;
    let mut client = it.client();
    let value = "x".repeat(300_000);
    for (write, take) in [("SET", "GETEX"), ("SET", "GETDEL"), ("RPUSH", "LPOP")] {
        client.send(it.worker(), &[write, "k", &value]);
        finish(it.worker());
        client.heard(it.worker());
        assert!(
            it.ask(&mut client, &format!("{take} k")) == format!("$300000 {value} "),
            "{take}"
        );
    }
}

/// Regression: the batch took the name of its first member, so the values of the other were stored
/// as compressed bytes, or not at all.
#[test]
fn plain_and_compressed_msets_share_a_batch_and_keep_their_values() {
    let long = "compressible".repeat(200);
    for [first, second] in [["short", &long], [&long, "short"]] {
        let mut it = Fixture::new();
        let settings = &it.worker().cx.shared.settings;
        settings.set(&[("value-compression", "yes")]).unwrap();
        it.worker().take_up_changes();
        let [mut one, mut other] = [it.client(), it.client()];
        it.send(&mut one, &format!("MSET Ax {first} Bx 1"));
        let replies = it.ask(&mut other, &format!("MSET Ay 2 By {second}"));
        assert_eq!((&*replies, it.transactions()), ("+OK ", 1));
        let (a, b) = (first.len(), second.len());
        let expected = format!("+OK *4 ${a} {first} $1 1 $1 2 ${b} {second} ");
        assert_eq!(it.ask(&mut one, "MGET Ax Bx Ay By"), expected);
    }
}
