//! A command on gathered keys must give the same reply and the same final state as on a single
//! group, however its values are shared and its effects encoded.

use ringfort_commands::internal::recording::RecordedWrites;

use super::*;
use ringfort_commands::internal::effects::Effect;
use ringfort_commands::internal::recording::record;
use ringfort_commands::internal::sessions::Receipts;
use ringfort_commands::internal::two_phase::{commit_args, Effects};
use ringfort_commands::scripting::Terms;
use ringfort_commands::testing::TestGroup;
use ringfort_commands::transactions::packed::Packing;
use ringfort_commands::{registry, run_on, Call};
use ringfort_protocol::{Proto, Reply};
use ringfort_store::{EventFilter, TransactionId};

const EVENTS: EventFilter = EventFilter {
    changes: false,
    events: true,
    misses: false,
    propagation: false,
};

/// Runs a command on gathered values and applies its effects. `gives` hands large values over
/// directly instead of through the log.
fn gather(group: &mut TestGroup, words: &[&str], gives: bool) -> (String, Vec<KeyedEvent>) {
    let args = OwnedArgs::new(words);
    let invocation = Invocation::internal(args.as_args(), 0);
    let now = group.now;
    let keyspace = group.databases.keyspace_mut(0);
    let found = named_keys(&invocation).into_iter().filter_map(|key| {
        let held = keyspace.lend(&key, now)?;
        Some(Gathered {
            access: None,
            database: 0,
            key,
            held,
        })
    });
    let found = found.collect();
    let mut table = ScratchDatabases::new(TestGroup::new().databases, found, now);
    table.databases.set_event_filter(EVENTS);
    let call = Call {
        args: invocation.args,
        now,
        seed: 1,
        database: 0,
        proto: Proto::Resp2,
        semantics: Call::SEMANTICS_NEWEST,
    };
    let mut reply = Vec::new();
    let mut writer = Reply::new(&mut reply, Proto::Resp2);
    let (result, writes) = record(&call, |call| {
        run_on(&mut table.databases, invocation.command, call, &mut writer)
    });
    if let Err(error) = result {
        reply.clear();
        error.write(&mut Reply::new(&mut reply, Proto::Resp2));
        return (String::from_utf8(reply).expect("text"), Vec::new());
    }
    let outcome = table.outcome(ended(writes, reply), now, |_| GroupId(0));
    for (_, value) in outcome.values.into_iter().filter(|_| gives) {
        let keyspace = group.databases.keyspace_mut(0);
        keyspace.give(value.key, value.held);
    }
    let effects: Vec<Effect> = outcome.effects.into_iter().map(|(_, it)| it).collect();
    if !effects.is_empty() {
        group.databases.set_event_filter(EVENTS);
        let id = TransactionId([1; 16]);
        let told = group.raw(&commit_args(id, &[], Receipts(&[]), Effects::new(effects)).as_args());
        assert_eq!(told, b"+OK\r\n");
        assert!(group.databases.remove_txn_record(id));
        let said = group.databases.take_key_events(None).events;
        assert_eq!(said, [], "effects emit no events of their own");
        group.databases.set_event_filter(EventFilter::default());
    }
    let reply = String::from_utf8(outcome.reply).expect("text");
    (reply, outcome.notifications.events)
}

fn whole(group: &mut TestGroup, words: &[&str]) -> (String, Vec<KeyedEvent>) {
    group.databases.set_event_filter(EVENTS);
    let reply = group.raw(&OwnedArgs::new(words).as_args());
    let mut events = group.databases.take_key_events(None).events;
    group.databases.set_event_filter(EventFilter::default());
    if reply.starts_with(b"-") {
        events.clear();
    }
    (String::from_utf8(reply).expect("text"), events)
}

/// Short and long values of every type.
fn filled() -> TestGroup {
    let mut group = TestGroup::new();
    let numbers: Vec<String> = (0..6000).map(|n| format!("element:{}", n % 5000)).collect();
    for (name, count) in [("few", 3), ("one", 1), ("many", 6000)] {
        let elements = || numbers.iter().take(count).map(String::as_str);
        let [list, set, zset] = ["l", "s", "z"].map(|kind| format!("{kind}:{name}"));
        group.run_args(["RPUSH", &list].into_iter().chain(elements()));
        group.run_args(["SADD", &set].into_iter().chain(elements()));
        let scored = elements().flat_map(|element| [&element[8..], element]);
        group.run_args(["ZADD", &zset].into_iter().chain(scored));
    }
    group.run_args(["SET", "long", &"x".repeat(100_000)]);
    group.run_args(["SET", "due", &"y".repeat(100_000), "PX", "100000"]);
    group.run("SET short 12");
    group
}

#[test]
#[ignore = "slow"]
fn a_gathered_command_behaves_as_on_one_group() {
    let lines = "RENAME z:many a|RENAME long a|RENAME short b|RENAME z:many due|RENAMENX long short|RENAMENX due a|RENAME none a|COPY l:many c|COPY long due|\
        COPY long due REPLACE|MSETNX long 1 a 2|MSETNX a 1 b 2|ZUNIONSTORE z:few 2 z:many z:one|ZUNIONSTORE new 2 z:few z:many|\
        SINTERSTORE s:few s:many s:one|SDIFFSTORE s:many s:few s:one|SUNIONSTORE s:many s:many s:few|\
        LMOVE l:many l:few LEFT RIGHT|LMOVE l:few l:many RIGHT RIGHT|LMOVE l:many l:new RIGHT LEFT|LMOVE l:one l:many LEFT LEFT|\
        LMOVE l:many long LEFT LEFT|LMOVE none l:many LEFT LEFT|RPOPLPUSH l:many l:few|BRPOPLPUSH l:many l:few 0|BRPOPLPUSH l:one l:many 7|\
        LMOVEM l:many l:few LEFT LEFT COUNT 3 BULK|LMOVEM l:many l:new RIGHT LEFT COUNT 4 OBO|LMOVEM l:few l:many RIGHT RIGHT COUNT 999 BULK|\
        LMOVEM l:one l:many LEFT RIGHT EXACTLY 2 OBO|LMOVEM l:many l:few LEFT RIGHT|\
        BLMOVE l:many l:few LEFT LEFT 1|BLPOP none l:many l:few 0|BRPOP l:one l:many 0|BRPOP short l:many 0|LMPOP 2 none l:many LEFT COUNT 17|\
        LMPOP 2 l:few l:many RIGHT COUNT 3|LMPOP 2 l:many l:few RIGHT COUNT 5999|LMPOP 2 none nothing LEFT|BLMPOP 3 2 none l:many RIGHT|\
        ZMPOP 2 none z:many MIN COUNT 12|ZMPOP 2 z:few z:many MAX COUNT 99|BZPOPMIN none z:many 0|BZPOPMAX z:one z:many 0|\
        BZMPOP 0 2 none z:many MAX COUNT 3|SMOVE s:many s:few element:4000|SMOVE s:many s:few element:1|SMOVE s:many s:new element:1|\
        SMOVE s:few s:many element:2|SMOVE s:one s:many element:0|SMOVE s:many s:few none|SMOVE s:many long element:3|SUNION s:many s:few";
    for gives in [true, false] {
        for line in lines.split('|') {
            let words: Vec<&str> = line.split_whitespace().collect();
            let (mut together, mut apart) = (filled(), filled());
            let wanted = whole(&mut together, &words);
            assert_eq!(gather(&mut apart, &words, gives), wanted, "{line}");
            let digests = [&together, &apart].map(|group| group.databases.digest());
            assert!(digests[0] == digests[1], "{line}, gives: {gives}");
            // Values that were shared meanwhile are independent again.
            let bytes = [&together, &apart].map(|group| group.databases.bytes());
            assert!(bytes[0].abs_diff(bytes[1]) < 200_000, "{line}: {bytes:?}");
        }
    }
}

/// Regression: each job taken from a long queue wrote the whole queue to the log.
#[test]
fn a_small_change_has_small_effects() {
    let group = filled();
    for line in [
        "LMOVE l:many l:few LEFT RIGHT",
        "LMOVEM l:many l:few LEFT RIGHT COUNT 2 BULK",
        "BRPOP none l:many 0",
        "SMOVE s:many s:few element:9",
        "RENAME z:many new",
    ] {
        let args = OwnedArgs::new(line.split(' '));
        let invocation = Invocation::internal(args.as_args(), 0);
        let keys = named_keys(&invocation).into_iter();
        let found = keys.filter_map(|key| {
            let held = group.databases.keyspace(0).held(&key, group.now)?;
            Some(Gathered {
                access: None,
                database: 0,
                key,
                held,
            })
        });
        let databases = TestGroup::new().databases;
        let mut table = ScratchDatabases::new(databases, found.collect(), group.now);
        let call = Call {
            args: invocation.args,
            now: group.now,
            seed: 1,
            database: 0,
            proto: Proto::Resp2,
            semantics: Call::SEMANTICS_NEWEST,
        };
        let mut reply = Vec::new();
        let mut writer = Reply::new(&mut reply, Proto::Resp2);
        let (result, writes) = record(&call, |call| {
            run_on(&mut table.databases, invocation.command, call, &mut writer)
        });
        result.expect("it fits");
        let effects = table
            .outcome(ended(writes, reply), group.now, |_| GroupId(0))
            .effects;
        let bytes = effects
            .iter()
            .map(|(_, effect)| effect.args.as_args().payload_bytes());
        assert!((1..200).contains(&bytes.sum::<usize>()), "{line}");
    }
}

/// The effects are the commands that the scripts called, in order.
#[test]
fn batched_scripts_behave_as_if_run_one_by_one() {
    let scripts = [
        "redis.call('rpush', KEYS[1], 'a') return redis.call('lpop', KEYS[1])",
        "redis.call('rpush', KEYS[1], 'b') redis.call('append', KEYS[2], 'c') return redis.call('lrem', KEYS[1], 0, 'a')",
        "redis.call('zadd', KEYS[2], 1, 'd')",
        "redis.call('lset', KEYS[1], -1, 'e') redis.call('del', KEYS[2]) return redis.call('lindex', KEYS[1], -1)",
    ];
    let terms = Terms {
        found_keys: Some(0),
        ..Terms::of(Call::SEMANTICS_NEWEST)
    };
    let terms = terms.encode();
    let calls = scripts.map(|script| {
        let words = ["RF.EVAL", script, "2", "l:many", "long"].map(str::as_bytes);
        OwnedArgs::new(words.into_iter().chain([&terms[..]]))
    });
    let mut packing = Packing::default();
    packing.may_find_keys();
    for call in &calls {
        packing.command(
            0,
            registry().find(b"RF.EVAL").unwrap(),
            call.as_args().from(0),
        );
    }
    let all = packing.take(true).unwrap().args;
    let words = all
        .as_args()
        .from(0)
        .map(|word| std::str::from_utf8(word).expect("text"));
    let words: Vec<&str> = words.collect();
    let (mut one_by_one, mut together) = (filled(), filled());
    let replies = calls.map(|call| String::from_utf8(one_by_one.raw(&call.as_args())).unwrap());
    let (reply, _) = gather(&mut together, &words, false);
    assert_eq!(reply, format!("*4\r\n{}", replies.concat()));
    let digests = [&one_by_one, &together].map(|group| group.databases.digest());
    assert!(digests[0] == digests[1]);
}

fn ended(writes: RecordedWrites, reply: Vec<u8>) -> EndedRun {
    EndedRun {
        reply,
        writes,
        messages: Vec::new(),
        views: Vec::new(),
    }
}

/// Regression: two-phase commit stored the stream or its expiry time again, which aborted the transactions that watched it.
#[test]
fn consumer_groups_of_an_expiring_stream_change_without_a_new_version_or_a_revival() {
    for line in [
        "XGROUP CREATE s h 0 MKSTREAM",
        "XREADGROUP GROUP g c STREAMS s >",
    ] {
        let mut group = TestGroup::new();
        group.databases.use_version(7);
        for line in ["XADD s 1-1 f v", "XGROUP CREATE s g 0", "PEXPIRE s 100000"] {
            group.run(line);
        }
        let (args, now) = (OwnedArgs::new(line.split(' ')), group.now);
        let invocation = Invocation::internal(args.as_args(), 0);
        let found = Gathered {
            access: None,
            database: 0,
            key: b"s".to_vec(),
            held: group.databases.keyspace_mut(0).lend(b"s", now).unwrap(),
        };
        let mut table = ScratchDatabases::new(TestGroup::new().databases, vec![found], now);
        let (_, writes) = record(&invocation.call(now), |call| {
            let mut out = Vec::new();
            let reply = &mut Reply::new(&mut out, Proto::Resp2);
            run_on(&mut table.databases, invocation.command, call, reply)
        });
        let mut outcome = table.outcome(ended(writes, Vec::new()), now, |_| GroupId(0));
        outcome.allow_for_expiry();
        let effects = Effects::new(outcome.effects.into_iter().map(|it| it.1).collect());
        let commit = commit_args(TransactionId([1; 16]), &[], Receipts(&[]), effects);
        let seen = |group: &TestGroup| {
            let keyspace = group.databases.keyspace(0);
            (
                keyspace.key_state(b"s", now),
                keyspace.metadata_version(b"s", now),
            )
        };
        let before = seen(&group);
        group.databases.use_version(8);
        group.raw(&commit.as_args());
        assert!(
            seen(&group).0 == before.0 && seen(&group).1 != before.1,
            "{line}"
        );
        group.run("DEL s");
        group.raw(&commit.as_args());
        assert_eq!(group.run("EXISTS s"), ":0", "{line}");
    }
}
