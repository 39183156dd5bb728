//! Long scripts on a leader, and on replicas that get its log or a part of it.

use std::sync::Arc;

use ringfort_cluster::entry::SEMANTICS_VERSION;
use ringfort_cluster::Term;
use ringfort_commands::report::DatabaseSize;
use ringfort_commands::scripting::supervised::answers::{set_answering_node, AnsweringNode};
use ringfort_commands::scripting::ClusterPort;
use ringfort_commands::{CommandResult, Topic};
use ringfort_store::rdb::put_record;
use ringfort_store::{Copied, Digest, Limits, Rng, Timestamp, WriteId};

use super::super::tests::Lone;
use super::*;
use crate::recovery::{describe, ends_within_entry, new_databases, LoadedSnapshot};
use crate::request::target::ReplyTo;

/// Counts as this many million instructions, and takes almost no time.
fn work(millions: usize) -> String {
    let calls = millions * 67;
    format!(
        " local text = string.rep('x', 80000) for i = 1, {calls} do string.find(text, 'x') end "
    )
}

/// Exceeds the instruction limit at once.
const ENDLESS: &str = " for i = 1, 2 do string.rep('x', 1e11) end ";

fn replica() -> Lone {
    let mut lone = Lone::new();
    lone.group.databases = new_databases(3, 1, Limits::default());
    lone.group.use_semantics(SEMANTICS_VERSION);
    lone
}

/// Applies these commands as one entry, and logs the verdicts that it needs. Returns their number.
fn lead(leader: &mut Lone, commands: &[&[&str]]) -> usize {
    commands.iter().for_each(|words| leader.ask(words));
    leader.end_turn();
    leader.persist();
    let mut verdicts = 0;
    while let Some(verdict) = leader.group.unproposed_verdict() {
        leader.group.replica.propose(verdict(1)).unwrap();
        leader.group.note_verdict_proposed();
        leader.persist();
        verdicts += 1;
    }
    verdicts
}

fn follower_of(entries: &[LogEntry]) -> Lone {
    let mut follower = replica();
    deliver(&mut follower, &entries[1..]);
    follower
}

fn deliver(follower: &mut Lone, entries: &[LogEntry]) {
    let mut due = entries.to_vec();
    while !due.is_empty() {
        due.iter()
            .for_each(|it| _ = follower.group.apply(it, &mut follower.recorded));
        due = follower.group.take_decided().unwrap_or_default();
    }
}

fn digest(lone: &Lone) -> Digest {
    lone.group.databases.digest()
}

fn has(lone: &Lone, key: &str) -> bool {
    (lone.group.databases.keyspace(0)).contains(key.as_bytes(), Timestamp(1))
}

/// The entries of a leader that was lost before it had logged anything after `entries`.
fn interrupted(entries: &[LogEntry]) -> Vec<LogEntry> {
    let last = entries.last().unwrap();
    let first_of_next_leader = LogEntry {
        index: last.index.next(),
        term: Term(last.term.0 + 1),
        ..entries[0].clone()
    };
    [entries, &[first_of_next_leader]].concat()
}

#[test]
fn a_long_script_is_answered_and_seen_only_after_its_verdict() {
    let (mut leader, script) = (
        replica(),
        format!("redis.call('set', 'k', 1) {} return 7", work(6)),
    );
    leader.ask(&["SET", "before", "1"]);
    leader.ask(&["EVAL", &script, "0"]);
    leader.ask(&["INCR", "k"]);
    leader.end_turn();
    leader.persist();
    assert_eq!(leader.recorded.0, ["+OK\r\n"]);
    assert!(has(&leader, "before") && !has(&leader, "k"));
    assert_eq!(lead(&mut leader, &[&["GET", "k"]]), 1);
    assert_eq!(leader.recorded.0[1..4], [":7\r\n", ":2\r\n", "$1\r\n2\r\n"]);
    assert!(digest(&follower_of(&leader.entries)) == digest(&leader));

    let waiting = follower_of(&leader.entries[..2]);
    assert!(waiting.group.awaits_verdict() && !has(&waiting, "k"));
}

#[test]
fn a_script_without_a_verdict_counts_if_it_may_have_been_acknowledged() {
    for (millions, verdicts, counts) in [(2, 0, true), (4, 1, true), (6, 1, false)] {
        let (mut leader, script) = (
            replica(),
            format!("redis.call('set', 'k', 1) {}", work(millions)),
        );
        let commands: [&[&str]; 2] = [&["EVAL", &script, "0"], &["SET", "later", "1"]];
        assert_eq!(lead(&mut leader, &commands), verdicts, "{millions}");
        let follower = follower_of(&interrupted(&leader.entries[..2]));
        assert_eq!(
            (has(&follower, "k"), has(&follower, "later")),
            (counts, true)
        );
    }
}

/// Regression: every call counted as 100 instructions, so a loop over LPOS kept all replicas busy for a day.
#[test]
fn a_replica_stops_early_whatever_a_script_spends_its_time_or_memory_on() {
    for body in [
        "redis.call('lpos', 'list', 'missing')",
        "redis.call('linsert', 'list', 'before', 'element', 'x')",
        "redis.call('rpush', 'queue', 'job')",
        "redis.call('setrange', 'k' .. math.random(1e9), 1e6, 'x')",
        "redis.call('copy', 'large', 'k' .. math.random(1e9))",
        "text = text .. text",
    ] {
        let mut leader = replica();
        let elements = Vec::from_iter(
            ["RPUSH", "list"]
                .into_iter()
                .chain(std::iter::repeat_n("element", 50_000)),
        );
        lead(
            &mut leader,
            &[&elements, &["SETRANGE", "large", "1000000", "x"]],
        );
        let before = digest(&leader);
        let script = format!("local text = 'x' redis.call('incr', 'n') while true do {body} end");
        leader.ask(&["EVAL", &script, "0"]);
        leader.end_turn();
        let endless = leader.take_unapplied();
        let follower = follower_of(&interrupted(&[&leader.entries[..], &endless].concat()));
        assert!(
            !follower.group.is_paused() && digest(&follower) == before,
            "{body}"
        );
    }
}

/// Regression: COPY of a hash counted as one call, so a loop over it filled every replica, and again at each restart.
#[test]
fn a_script_that_stores_a_hundred_megabytes_needs_a_verdict_whatever_it_copies() {
    let creations = [
        ("redis.call('hset', 'from', i, text)", "'copy', 'from', to"),
        (
            "redis.call('rpush', 'from', text)",
            "'copy', 'from', to, 'db', 1",
        ),
        (
            "redis.call('rpush', 'from', text)",
            "'sort', 'from', 'by', 'nosort', 'store', to",
        ),
        (
            "redis.call('sadd', 'from', i .. text)",
            "'sunionstore', to, 'from'",
        ),
        (
            "redis.call('zadd', 'from', i, i .. text)",
            "'zrangestore', to, 'from', 0, -1",
        ),
        (
            "redis.call('zadd', 'from', i, i .. text)",
            "'zunionstore', to, 1, 'from'",
        ),
        (
            "redis.call('append', 'from', text)",
            "'bitop', 'not', to, 'from'",
        ),
        (
            "redis.call('xadd', 'from', '*', 'f', text)",
            "'copy', 'from', to",
        ),
        ("redis.call('arset', 'from', i, text)", "'copy', 'from', to"),
        (
            "redis.call('json.set', 'from', '$', cjson.encode{string.rep(text, i)})",
            "'copy', 'from', to",
        ),
    ];
    // Many short elements, and a few long ones.
    for (elements, bytes) in [(400, 60), (2, 500_000)] {
        for (fill, copy) in creations {
            let mut leader = replica();
            let fill = format!(
                "local text = string.rep('x', {bytes}) for i = 1, {elements} do {fill} end"
            );
            lead(&mut leader, &[&["EVAL", &fill, "0"]]);
            assert!(has(&leader, "from"), "{fill}: {:?}", leader.recorded.0);
            let (before, copies) = (digest(&leader), 100_000_000 / (elements * bytes));
            let script =
                format!("for i = 1, {copies} do local to = 'k' .. i redis.call({copy}) end");
            leader.ask(&["EVAL", &script, "0"]);
            leader.end_turn();
            let unapplied = leader.take_unapplied();
            let follower = follower_of(&interrupted(&[&leader.entries[..], &unapplied].concat()));
            assert!(digest(&follower) == before, "{script} after {fill}");
        }
    }
}

#[test]
fn a_stopped_script_takes_its_transaction_with_it_and_stays_out_of_backups() {
    let (mut leader, script) = (replica(), format!("redis.call('set', 'k', 1) {ENDLESS}"));
    let exec = [
        "RF.EXEC", "0", "3", "SET", "first", "1", "0", "3", "EVAL", &script, "0",
    ];
    let commands: [&[&str]; 3] = [&exec, &["SADD", "later", "a"], &["EVAL", &script, "0"]];
    assert_eq!(lead(&mut leader, &commands), 2);
    let error =
        "ERR the script was ended after 5000000000 instructions; its writes were undone\r\n";
    let aborted = format!("-EXECABORT Transaction discarded because of: {error}");
    assert_eq!(
        leader.recorded.0,
        [aborted, ":1\r\n".into(), format!("-{error}")]
    );
    assert_eq!(leader.group.databases.keyspace(0).len(), 1);
    assert!(digest(&follower_of(&leader.entries)) == digest(&leader));

    let mut restored = replica();
    restored.group.expect_settled_entries();
    let settled = leader.group.without_skipped(&leader.entries[1]).unwrap();
    assert!(restored.group.apply(&settled, &mut restored.recorded));
    assert!(digest(&restored) == digest(&leader));
}

/// A replica that has installed a snapshot of `source`.
fn copy_of(source: &mut Lone) -> Lone {
    let (meta, mut copied) = (describe(&source.group), Copied::default());
    assert!(ends_within_entry(&meta));
    let databases = &mut source.group.databases;
    databases.begin_capture(put_record);
    while !databases.capture_step(usize::MAX, &mut copied) {}
    let (records, mut copy) = (copied.into_records(), replica());
    let loaded = LoadedSnapshot::of_records(meta, &records[..], records.len() as u64, 3, 1);
    loaded.unwrap().replace_data_of(&mut copy.group);
    copy
}

/// A leader that waits for the verdict on the second of three forwarded scripts.
fn paused_leader() -> Lone {
    let (mut leader, command) = (replica(), registry().find(b"EVAL").unwrap());
    for (sequence, millions) in [(1, 0), (2, 6), (3, 0)] {
        let script = format!("redis.call('incr', 'k{sequence}') {}", work(millions));
        let args = ringfort_protocol::OwnedArgs::new(["EVAL", &script, "0"]);
        let id = Some(WriteId {
            session: 7,
            sequence,
        });
        let queued = (leader.group).queue_script(id, 0, &args.as_args(), command, ReplyTo::NOBODY);
        queued.unwrap();
    }
    leader.end_turn();
    leader.persist();
    assert!(leader.group.awaits_verdict());
    leader
}

#[test]
fn a_snapshot_within_an_entry_continues_with_its_script() {
    let mut leader = paused_leader();
    let mut first = copy_of(&mut leader);
    let second = copy_of(&mut first);
    assert_eq!(lead(&mut leader, &[&["GET", "k1"]]), 1);
    for mut copy in [first, second] {
        deliver(&mut copy, &leader.entries[1..]);
        assert!(has(&copy, "k2") && digest(&copy) == digest(&leader));
        let has_run = |at: usize| copy.group.has_run_all_of(&leader.entries[at]);
        assert!(!has_run(1) && has_run(2));
    }
}

#[test]
fn an_entry_that_replaces_a_partly_applied_one_is_applied_whole() {
    let (mut copy, mut other) = (copy_of(&mut paused_leader()), replica());
    lead(&mut other, &[&["SET", "first", "1"]]);
    let mut entry = other.entries[1].clone();
    entry.term = Term(entry.term.0 + 1);
    deliver(&mut copy, &[entry]);
    assert!(has(&copy, "first") && !copy.group.is_paused());
    assert!(copy.group.databases.sessions.run().is_none());
}

#[test]
fn a_script_of_an_older_entry_needs_no_verdict() {
    let mut leader = Lone::new();
    leader
        .group
        .use_semantics(Old::ScriptsNeedNoVerdict.end() - 1);
    let script = format!("redis.call('set', 'k', 1) {ENDLESS}");
    assert_eq!(lead(&mut leader, &[&["EVAL", &script, "0"]]), 0);
    assert!(leader.recorded.0[0].ends_with("what it has written before stays\r\n"));
    assert!(has(&follower_of(&leader.entries), "k"));
}

/// `K` and `L` stand for keys, and `N` for a number.
const WRITES: &[&str] = &[
    "set K N",
    "set K vN px 9000",
    "incr K",
    "append K N",
    "setrange K 20000 N",
    "setrange K 2N0 abc",
    "setbit K 2000N 1",
    "bitfield K incrby u8 N 3 set u16 30000N 7",
    "pexpire K 10N",
    "persist K",
    "del K",
    "getdel K",
    "rename K L",
    "copy K L replace",
    "copy K L db 1",
    "move K 2",
    "rpush K N a b",
    "lpop K",
    "lmove K L left right",
    "hset K fN N",
    "hdel K fN",
    "hpexpire K 50N fields 1 fN",
    "sadd K N aN",
    "spop K",
    "sunionstore K L",
    "zadd K N mN",
    "zpopmin K",
    "xadd K * f N",
    "xtrim K maxlen 2",
    "pfadd K N",
    "bf.add K N",
    "json.set K $ [N]",
    "json.arrappend K $ N",
    "select 1",
    "select 0",
    "select 0",
];
const RARE_WRITES: &[&str] = &["flushdb", "flushall", "swapdb 0 1", "swapdb 1 2"];
const LARGE_VALUES: &str = "for i = 1, 1500 do redis.call('rpush', 'k0', string.rep('e', 30) .. i) redis.call('hset', 'k1', 'f' .. i, i) \
    redis.call('sadd', 'k2', 'a' .. i) redis.call('zadd', 'k3', i, 'm' .. i) redis.call('xadd', 'k4', '*', 'f', i) end \
    redis.call('setrange', 'k5', 30000, 'x') redis.call('setrange', 'k6', 20000, 'x') redis.call('set', 'k7', 1, 'px', 1)";

fn random_writes(rng: &mut Rng) -> String {
    let mut pick = |count: usize| rng.next_u64() as usize % count;
    let calls = (0..60).map(|_| {
        let writes = if pick(50) == 0 { RARE_WRITES } else { WRITES };
        let line = (writes[pick(writes.len())].replace('K', &format!("k{}", pick(10))))
            .replace('L', &format!("k{}", pick(10)))
            .replace('N', &(10 + pick(30)).to_string());
        format!("redis.pcall('{}') ", line.replace(' ', "', '"))
    });
    calls.collect()
}

#[test]
fn undoing_and_redoing_any_writes_is_exact() {
    for seed in 0..25 {
        let (mut leader, mut rng) = (replica(), Rng::new(seed));
        lead(&mut leader, &[&["EVAL", LARGE_VALUES, "0"]]);
        for _ in 0..3 {
            let before = digest(&leader);
            let stopped = random_writes(&mut rng) + ENDLESS;
            assert_eq!(lead(&mut leader, &[&["EVAL", &stopped, "0"]]), 1);
            assert!(digest(&leader) == before, "seed {seed}: {stopped}");
            let long = random_writes(&mut rng) + &work(3);
            assert_eq!(lead(&mut leader, &[&["EVAL", &long, "0"]]), 1);
        }
        // It applies the long scripts directly.
        let follower = follower_of(&leader.entries);
        assert!(digest(&follower) == digest(&leader), "seed {seed}");
        let bytes = |it: &Lone| it.group.databases.bytes();
        leader.group.databases.clear();
        assert!(
            bytes(&leader) < bytes(&replica()) + (16 << 10),
            "seed {seed}: memory accounting"
        );
    }
}

/// A node whose subscribers grow with every question.
struct Growing(std::sync::atomic::AtomicU64);

impl AnsweringNode for Growing {
    fn receivers(&self, _: Option<ClusterPort>, _: Topic, _: &[u8]) -> u64 {
        self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed)
    }

    fn run(
        &self,
        port: Option<ClusterPort>,
        _: (&Registered, &Call),
        _: Vec<DatabaseSize>,
        reply: &mut Reply,
    ) -> CommandResult {
        reply.array(2);
        reply.bulk(b"c");
        reply.int(self.receivers(port, Topic::Channel, b"c") as i64);
        Ok(())
    }
}

#[test]
fn replicas_and_backups_get_the_numbers_of_receivers_that_the_leader_has_seen() {
    set_answering_node(Arc::new(Growing(5.into())));
    let script = "local n = redis.pcall('publish', 'c', 'm') redis.call('publish', 'c', 'm') \
        return redis.call('incrby', 'k', n + redis.call('pubsub', 'numsub', 'c')[2])";
    let (mut leader, call) = (replica(), ["EVAL", script, "0"]);
    let drops_it = ["EVAL", "redis.call('publish', 'c', 'm')", "0"];
    assert_eq!(lead(&mut leader, &[&call, &drops_it, &call]), 2);
    assert_eq!(leader.recorded.0[..3], [":11\r\n", "$-1\r\n", ":26\r\n"]);
    // Regression: applying a verdict dropped the messages of the entry before it.
    assert_eq!(scripting::take_published().len(), 5);
    assert!(digest(&follower_of(&leader.entries)) == digest(&leader));
    assert!(!has(&follower_of(&interrupted(&leader.entries[..2])), "k"));

    let mut restored = replica();
    restored.group.expect_settled_entries();
    let settled = leader.group.without_skipped(&leader.entries[1]).unwrap();
    assert!(restored.group.apply(&settled, &mut restored.recorded));
    assert!(digest(&restored) == digest(&leader));
}

/// Regression: followers and every restart ran such a script again, with two copies of what it read.
#[test]
fn only_the_leader_runs_a_script_that_reads_much() {
    let mut leader = replica();
    leader.group.standing.decides_alone = false;
    lead(&mut leader, &[&["SETRANGE", "large", "12000000", "x"]]);
    let script = "redis.call('incr', 'n') redis.call('set', 'k', #redis.call('get', 'large'))";
    assert_eq!(lead(&mut leader, &[&["EVAL", script, "0"]]), 1);
    // This script would store another value.
    let mut entries = leader.entries.clone();
    let mut data = entries[2].data.to_vec();
    let at = memchr::memmem::find(&data, b"'k'").unwrap();
    data[at + 1] = b'x';
    entries[2].data = data.into();
    assert!(digest(&follower_of(&entries)) == digest(&leader));
}
