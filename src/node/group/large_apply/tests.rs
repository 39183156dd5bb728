//! Writes that run on another thread have the same result as inline ones.

use super::*;
use crate::group::tests::{Lone, RecordedReplies};
use ringfort_commands::internal::effects::Effect;
use ringfort_commands::internal::sessions::Receipts;
use ringfort_commands::internal::two_phase::{commit_args, prepare_args, Effects};
use ringfort_commands::put_args;
use ringfort_commands::steps::Ending;
use ringfort_store::rdb::put_record;
use ringfort_store::{EventFilter, KeyMarks, Rng, StringForm, TransactionId};

/// With this limit, every write that processes any element is large.
const NONE: usize = 0;

/// Writes that announce their size, and some that do not. `@` is a random key, `#` a number.
const WRITES: &[&str] = &[
    "SADD @s # # # # #",
    "SPOP @s 3",
    "SREM @s # # #",
    "SINTERSTORE @s @s @s",
    "SUNIONSTORE @s @s @s",
    "SDIFFSTORE @s @s @s",
    "ZADD @z # a# # b# # c#",
    "ZADD @z 1 a#",
    "ZREM @z a# b# c#",
    "ZPOPMIN @z 2",
    "ZPOPMAX @z",
    "ZMPOP 2 @z @z MAX COUNT 3",
    "ZREMRANGEBYRANK @z 1 3",
    "ZREMRANGEBYSCORE @z # 80",
    "ZREMRANGEBYLEX @z [a [b",
    "ZUNIONSTORE @z 2 @z @z",
    "ZRANGESTORE @z @z 0 3",
    "RPUSH @l # # #",
    "LPUSHX @l # #",
    "LPOP @l 2",
    "RPOP @l",
    "LMPOP 2 @l @l RIGHT COUNT 4",
    "LMOVEM @l @l LEFT RIGHT COUNT 3 BULK",
    "LREM @l 0 #",
    "SORT @l STORE @l",
    "HSET @h # # # #",
    "HDEL @h # # #",
    "HGETDEL @h FIELDS 3 # # #",
    "ARSET @a # # #",
    "ARMSET @a # # # #",
    "ARINSERT @a # #",
    "ARRING @a 9 #",
    "ARDEL @a # #",
    "ARDELRANGE @a # #",
    "APPEND @t #",
    "SETRANGE @t 5 #",
    "GETSET @t #",
    "GETDEL @t",
    "GETEX @t PX 3",
    "SET @t # GET PX 2",
    "BITOP XOR @t @t @t",
    "RF.GAT @t 3 - - c",
    "RF.JOIN @t # prepend 0 - - c",
    "RF.EXTEND @t # append 0 - - c 1000000",
    "BF.MADD @b # # #",
    "JSON.SET @j $ [#,#,#]",
    "JSON.NUMINCRBY @j $[*] #",
    "JSON.NUMINCRBY @j $[0,0,1] #",
    "JSON.DEL @j $[0]",
    "BF.ADD @b #",
    "BF.INSERT @b CAPACITY 2 ITEMS # # #",
    "PEXPIRE @s 2",
    "PEXPIRE @z 4",
    "RENAME @l @l",
    "SPOP @z 2",
    "DEL @h",
];

fn write(pattern: &str, rng: &mut Rng) -> Vec<String> {
    let word = |word: &str, rng: &mut Rng| {
        let word = word.replace('@', &format!("key:{}:", rng.below(3)));
        word.replace('#', &rng.below(90).to_string())
    };
    pattern.split(' ').map(|each| word(each, rng)).collect()
}

fn listen(lone: &mut Lone) {
    lone.group.databases.set_event_filter(EventFilter {
        changes: true,
        events: true,
        misses: false,
        propagation: true,
    });
}

#[test]
fn offloaded_writes_match_inline_writes_on_leaders_and_followers() {
    let mut long = 0;
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let [mut in_place, mut elsewhere, mut follower] = [(); 3].map(|()| Lone::new());
        elsewhere.recorded.2 = Some(NONE);
        for turn in 0..30 {
            for _ in 0..1 + rng.below(4) {
                let pattern = WRITES[rng.below(WRITES.len())];
                let words = write(pattern, &mut rng);
                for lone in [&mut in_place, &mut elsewhere] {
                    lone.ask(&words);
                    lone.ask(&["DBSIZE"]);
                }
            }
            for lone in [&mut in_place, &mut elsewhere] {
                listen(lone);
                lone.end_turn_at(Timestamp(turn));
                lone.persist();
            }
            while elsewhere.work() {
                long += 1;
            }
            assert_eq!(
                elsewhere.recorded.0, in_place.recorded.0,
                "seed {seed}, turn {turn}"
            );
            assert_eq!(elsewhere.recorded.1, in_place.recorded.1);
            let propagation = elsewhere.group.propagation.take();
            assert_eq!(
                propagation,
                in_place.group.propagation.take(),
                "seed {seed}, turn {turn}"
            );
        }
        let mut recorded = RecordedReplies(Vec::new(), 0, Some(NONE));
        for entry in &in_place.entries[1..] {
            let mut entries = vec![entry.clone()];
            while !follower.group.apply(&entries[0], &mut recorded) {
                let work = follower.group.take_work().expect("it waits for that");
                entries = follower.group.resume(work.run());
            }
        }
        let [in_place, elsewhere, follower] =
            [in_place, elsewhere, follower].map(|lone| lone.group.databases.digest());
        assert!(in_place == elsewhere && in_place == follower, "seed {seed}");
    }
    assert!(long > 500, "{long}");
}

/// Regression: decoding a sorted set of 500,000 members from the log stalled the worker.
#[test]
fn values_of_a_transaction_step_are_decoded_on_another_thread() {
    let effect = |key: &str| {
        let mut set = ringfort_store::Set::new();
        // A shorter value would be decoded inline.
        set.add(&[b'm'; 100], &ringfort_store::Limits::default());
        let value = ringfort_store::Value::Set(set);
        let args = put_args(key.as_bytes(), StringForm::Natural, 0, |out| {
            put_record(0, &[], KeyMarks::default(), value.as_value_ref(), out);
        });
        Effect { database: 0, args }
    };
    let [first, second] = [1, 2].map(|byte| TransactionId([byte; 16]));
    let steps = [
        prepare_args(first, 1, Effects::new(vec![effect("promised")])),
        Ending::Commit.args(first),
        commit_args(
            second,
            &[],
            Receipts(&[]),
            Effects::new(vec![effect("decided"), effect("too")]),
        ),
    ];
    let [mut lone, mut follower] = [(); 2].map(|()| Lone::new());
    lone.recorded.2 = Some(NONE);
    for step in &steps {
        let words: Vec<&[u8]> = step.as_args().from(0).collect();
        lone.ask(&words);
    }
    lone.end_turn();
    lone.persist();
    let mut reads = 0;
    while lone.work() {
        reads += 1;
    }
    // The prepared record is large too.
    assert_eq!(reads, 3);
    assert_eq!(lone.recorded.0, ["+OK\r\n"; 3]);
    let mut recorded = RecordedReplies(Vec::new(), 0, Some(NONE));
    let mut entries = lone.entries[1..].to_vec();
    while !follower.group.apply(&entries[0], &mut recorded) {
        let work = follower.group.take_work().expect("it waits for that");
        entries = follower.group.resume(work.run());
    }
    let digest = lone.group.databases.digest();
    assert!(digest == follower.group.databases.digest());
    let keyspace = lone.group.databases.keyspace(0);
    for key in ["promised", "decided", "too"] {
        assert!(keyspace.contains(key.as_bytes(), Timestamp(1)), "{key}");
    }
}

/// Regression: each key was compared with all earlier ones, which took minutes.
#[test]
fn copying_very_many_keys_takes_linear_time() {
    let mut lone = Lone::new();
    lone.recorded.2 = Some(1);
    lone.ask(&["SADD", "s", "a"]);
    lone.ask(&["SADD", "t", "b"]);
    let mut words: Vec<String> = (0..100_000).map(|key| format!("none:{key}")).collect();
    words.splice(0..0, ["SUNIONSTORE", "u", "s", "t", "s"].map(String::from));
    lone.ask(&words);
    lone.end_turn();
    lone.persist();
    assert!(lone.work() && !lone.work());
    assert_eq!(lone.recorded.0, [":1\r\n", ":1\r\n", ":2\r\n"]);
}

/// Later entries and reads of the same connection wait. Other reads do not.
#[test]
fn later_commands_wait_for_a_large_write() {
    let mut lone = Lone::new();
    lone.recorded.2 = Some(3);
    lone.ask(&["SADD", "s", "a", "b", "c"]);
    lone.ask(&["SADD", "s", "d", "e", "f"]);
    lone.end_turn();
    lone.persist();
    lone.ask(&["SET", "before", "1"]);
    lone.ask(&["SPOP", "s", "5"]);
    lone.ask(&["SCARD", "s"]);
    lone.end_turn();
    lone.persist();
    lone.ask(&["SADD", "s", "g"]);
    lone.end_turn();
    lone.persist();
    lone.ask(&["SCARD", "s"]);
    lone.end_turn();
    assert_eq!(lone.recorded.0[2..], ["+OK\r\n"]);
    assert!(lone.group.is_paused() && !lone.group.is_drained());
    let of_others = lone.group.databases.keyspace(0);
    let set = of_others.peek(b"s", Timestamp(1)).unwrap();
    assert_eq!(set.elements(), 6);
    assert!(lone.work() && !lone.work());
    let heard = &lone.recorded.0[3..];
    assert!(heard[0].starts_with("*5\r\n"));
    assert_eq!(heard[1..], [":1\r\n", ":1\r\n", ":2\r\n"]);
    assert!(lone.group.is_drained());
}

/// The clients of a paused entry get an error, but the entry is still applied.
#[test]
fn deposed_leader_finishes_a_paused_entry() {
    let mut lone = Lone::new();
    lone.recorded.2 = Some(3);
    lone.ask(&["RPUSH", "l", "a", "b", "c", "d"]);
    lone.ask(&["LPOP", "l"]);
    lone.end_turn();
    lone.persist();
    lone.group.abandon(b"-gone\r\n", &mut lone.recorded);
    assert_eq!(lone.recorded.0, ["-gone\r\n", "-gone\r\n"]);
    assert!(lone.work());
    assert_eq!(lone.recorded.0.len(), 2);
    let list = lone.group.databases.keyspace(0);
    assert_eq!(list.peek(b"l", Timestamp(1)).unwrap().elements(), 3);
}
