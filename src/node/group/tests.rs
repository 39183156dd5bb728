//! Reads and writes over several turns, on a group whose entries stay in flight for a while.

use bytes::Bytes;
use ringfort_cluster::{Config, GroupId, Index, Outputs, Replica, ReplicaId, Restored, Term};

use super::*;
use crate::request::target::{Seq, Waiter};
use crate::testing::Alone;
use ringfort_cluster::Monotonic;
use ringfort_commands::registry;
use ringfort_commands::scripting::Terms;
use ringfort_protocol::Span;
use ringfort_store::{KeyEvents, Keyspace, Limits};

/// Replies in the order in which they came.
#[derive(Default)]
pub struct RecordedReplies(pub Vec<String>, pub usize, pub Option<usize>);

impl ReplySink for RecordedReplies {
    fn reply(&mut self, _: &PendingCommand, _: &Args, reply: &[u8]) {
        self.0.push(String::from_utf8_lossy(reply).into_owned());
    }

    fn heard(&mut self, _: Option<&PendingCommand>, key_events: KeyEvents) {
        if !key_events.events.is_empty() {
            self.0.push(format!("{:?}", key_events.events));
        }
    }

    fn answered(&mut self, _: u64, writes: usize) {
        self.1 += writes;
    }

    fn writes_elements_max(&self) -> usize {
        self.2.unwrap_or(usize::MAX)
    }
}

/// A group with a single voter. Its proposals wait until `persist`.
pub struct Lone {
    pub group: GroupReplica,
    outputs: Outputs,
    pub recorded: RecordedReplies,
    /// All entries that it has applied.
    pub entries: Vec<LogEntry>,
}

impl Lone {
    pub fn new() -> Self {
        let databases = Databases::new(1, (1, 2), Limits::default());
        let restored = Restored::fresh([ReplicaId(1)]);
        let mut replica = Replica::new(&Config::new(GroupId(0), ReplicaId(1)), restored).unwrap();
        replica.campaign();
        let applied = (Index(0), Term(0));
        let mut lone = Self {
            group: GroupReplica::new(GroupId(0), databases, replica, applied, Timestamp(0)),
            outputs: Outputs::default(),
            recorded: RecordedReplies::default(),
            entries: Vec::new(),
        };
        lone.persist();
        lone
    }

    pub fn ask<W: AsRef<[u8]>>(&mut self, words: &[W]) {
        self.ask_for(words, ReplyTo::NOBODY);
    }

    fn ask_for<W: AsRef<[u8]>>(&mut self, words: &[W], target: ReplyTo) {
        let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
        let bytes = Bytes::from(words.concat());
        let mut end = 0;
        let spans: Vec<Span> = words
            .iter()
            .map(|word| {
                end += word.len();
                ((end - word.len()) as u32, end as u32)
            })
            .collect();
        let args = Args::new(&bytes, &spans);
        let command = registry().find(words[0]).unwrap();
        let asked = match command.is_write {
            true => self.group.queue_write(0, &args, command, None, target),
            false => self.group.turn.queue_read(0, &args, command, target),
        };
        assert!(asked.is_ok());
    }

    pub fn end_turn(&mut self) {
        self.end_turn_at(Timestamp(1));
    }

    pub fn end_turn_at(&mut self, now: Timestamp) {
        self.group.propose(now, now.0, &mut self.recorded);
    }

    /// Commits and applies all proposals.
    pub fn persist(&mut self) {
        while self.group.replica.ready(&mut self.outputs) {
            self.apply();
            self.group.replica.persisted(&mut self.outputs);
            self.apply();
        }
    }

    /// Commits all proposals without applying them, after which the group cannot be used.
    pub fn take_unapplied(&mut self) -> Vec<LogEntry> {
        assert!(self.group.replica.ready(&mut self.outputs));
        self.group.replica.persisted(&mut self.outputs);
        std::mem::take(&mut self.outputs.committed)
    }

    fn apply(&mut self) {
        self.apply_delivered();
        while let Some(entries) = self.group.take_decided() {
            self.outputs.committed = entries;
            self.apply_delivered();
        }
    }

    fn apply_delivered(&mut self) {
        for entry in std::mem::take(&mut self.outputs.committed) {
            if self.group.apply(&entry, &mut self.recorded) {
                self.group.replica.applied(entry.index);
                self.entries.push(entry);
            }
        }
    }

    /// Runs the large write that the group waits for. Returns false if there is none.
    pub fn work(&mut self) -> bool {
        let work = self.group.take_work();
        work.is_some_and(|work| {
            self.outputs.committed = self.group.resume(work.run());
            self.apply();
            true
        })
    }
}

/// Regression: a full disk also failed the reads of a turn. If one of them was an RF.RELEASE, its
/// keys stayed locked for ever.
#[test]
fn reads_between_refused_writes_are_served() {
    let mut lone = Lone::new();
    lone.ask(&["SET", "key", "old"]);
    lone.end_turn();
    for words in [&["SET", "key", "new"][..], &["GET", "key"], &["DEL", "key"]] {
        lone.ask(words);
    }
    lone.group.refuse_writes(b"-MISCONF", &mut lone.recorded);
    lone.end_turn();
    lone.persist();
    let replies = ["-MISCONF", "-MISCONF", "+OK\r\n", "$3\r\nold\r\n"];
    assert_eq!(lone.recorded.0, replies);
}

/// Regression: the second half of a pipeline had only reads and formed its own turn, so it missed
/// the writes of the first half, which were still being replicated.
#[test]
fn read_only_turn_runs_after_the_writes_in_flight() {
    let mut lone = Lone::new();
    lone.ask(&["SET", "key", "new"]);
    lone.end_turn();
    lone.ask(&["GET", "key"]);
    lone.end_turn();
    assert!(lone.recorded.0.is_empty(), "{:?}", lone.recorded.0);
    lone.ask(&["SET", "key", "newer"]);
    lone.ask(&["GET", "key"]);
    lone.end_turn();
    lone.persist();
    let wanted = ["+OK\r\n", "$3\r\nnew\r\n", "+OK\r\n", "$5\r\nnewer\r\n"];
    assert_eq!(lone.recorded.0, wanted);
}

/// Regression: an idle node took its own writes for slow clients, and throttled group moves.
#[test]
fn internal_writes_do_not_count_as_client_latency() {
    let mut lone = Lone::new();
    lone.ask(&["SET", "key", "the node's"]);
    lone.end_turn();
    lone.persist();
    assert_eq!(lone.recorded.1, 0);
    let target = ReplyTo {
        waiter: Waiter::Callback(0),
        ..ReplyTo::NOBODY
    };
    lone.ask_for(&["SET", "key", "a client's"], target);
    lone.end_turn();
    lone.persist();
    assert_eq!(lone.recorded.1, 1);
}

#[test]
fn read_only_turn_runs_at_once_if_nothing_is_in_flight() {
    let mut lone = Lone::new();
    lone.ask(&["GET", "key"]);
    lone.end_turn();
    assert_eq!(lone.recorded.0, ["$-1\r\n"]);
}

#[test]
fn reads_fail_with_the_abandoned_writes_before_them() {
    let mut lone = Lone::new();
    lone.ask(&["SET", "key", "new"]);
    lone.end_turn();
    lone.ask(&["GET", "key"]);
    lone.ask(&["GET", "other"]);
    lone.end_turn();
    lone.group.abandon(b"-UNKNOWN\r\n", &mut lone.recorded);
    assert_eq!(lone.recorded.0, ["-UNKNOWN\r\n"; 3]);
    lone.persist();
    assert_eq!(lone.recorded.0.len(), 3);
}

/// Regression: the former leader ran a slow script of another node again, without its identity, although that node had
/// retried it at the next leader.
#[test]
fn a_deposed_leader_does_not_continue_the_slow_scripts_of_other_nodes() {
    let remote = Waiter::Remote {
        caller: 0,
        round: 1,
        request: 1,
        session: 7,
        report_from: Default::default(),
        is_one_group: true,
        follows: true,
    };
    let own = Waiter::Client {
        conn: 0,
        uses: 1,
        seq: Seq(0),
        is_one_group: true,
        follows: true,
    };
    let terms = Terms {
        may_be_put_off: true,
        ..Terms::of(SEMANTICS_VERSION)
    };
    let script = b"for i = 1, 2000000 do end return redis.call('incr', 'n')";
    let call = [b"RF.EVAL", &script[..], b"0", &terms.encode()];
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "none");
    let io = &mut alone.worker.cx.io;
    for (waiter, is_deposed, continues) in [
        (remote, false, true),
        (remote, true, false),
        (own, true, true),
    ] {
        let mut lone = Lone::new();
        lone.group.use_semantics(SEMANTICS_VERSION);
        lone.group.standing.decides_alone = false;
        lone.ask_for(
            &call,
            ReplyTo {
                waiter,
                ..ReplyTo::NOBODY
            },
        );
        lone.end_turn();
        if is_deposed {
            lone.group
                .depose(lone.group.applied.1, Monotonic(u64::MAX), io);
        }
        assert!(lone.group.replica.ready(&mut lone.outputs));
        lone.group.replica.persisted(&mut lone.outputs);
        let entry = lone
            .outputs
            .committed
            .pop()
            .expect("one voter commits at once");
        assert!(lone.group.apply(&entry, io));
        let deferred = std::mem::take(&mut io.queues.deferred_scripts);
        assert_eq!(deferred.len(), usize::from(continues), "{waiter:?}");
    }
    io.queues.remote_replies.clear();
    alone.stop();
}

#[test]
#[should_panic(expected = "invariant 9")]
fn an_entry_is_never_applied_twice() {
    let mut lone = Lone::new();
    let first = lone.entries[0].clone();
    lone.group.apply(&first, &mut lone.recorded);
}

/// Scripts use random numbers, time and table order. Each replica runs them in a Lua state with a
/// different history.
#[test]
fn a_follower_that_applies_scripts_has_the_leader_s_data() {
    const SCRIPTS: &[&str] = &[
        "for i = 1, 20 do redis.call('rpush', KEYS[1], math.random(), tostring({})) end",
        "local t = {} for i = 1, 40 do t['k'..i] = i end for k in pairs(t) do redis.call('rpush', KEYS[1], k) end",
        "redis.call('rpush', KEYS[1], unpack(redis.call('time'))) redis.call('pexpire', KEYS[1], 5000)",
        "redis.call('lpop', KEYS[1], 3) error('behind a write')",
    ];
    let mut leader = Lone::new();
    for script in SCRIPTS {
        leader.ask(&["EVAL", script, "1", "list"]);
        leader.end_turn();
    }
    leader.persist();
    assert!(leader.recorded.0[3].starts_with("-ERR user_script:1: behind a write"));
    let entries = leader.entries.clone();
    let follower = std::thread::spawn(move || {
        let databases = Databases::new(1, (1, 2), Limits::default());
        let restored = Restored::fresh([ReplicaId(1)]);
        let replica = Replica::new(&Config::new(GroupId(0), ReplicaId(1)), restored).unwrap();
        let start = (Index(0), Term(0));
        let mut follower = GroupReplica::new(GroupId(0), databases, replica, start, Timestamp(0));
        for entry in &entries {
            follower.apply(entry, &mut RecordedReplies::default());
        }
        follower.databases.digest()
    });
    let digest = leader.group.databases.digest();
    assert_eq!(digest.keys, 1);
    assert_eq!(follower.join().unwrap(), digest);
}

/// Regression: SPOP on two equal sets in one turn returned mostly the same members.
#[test]
fn writes_of_a_turn_have_independent_seeds() {
    let mut lone = Lone::new();
    lone.group.use_semantics(Call::SEMANTICS_NEWEST);
    let members: Vec<String> = (0..1_000).map(|number| number.to_string()).collect();
    for set in ["a", "b"] {
        let words = ["SADD", set]
            .into_iter()
            .chain(members.iter().map(String::as_str));
        lone.ask(&words.collect::<Vec<_>>());
    }
    lone.end_turn();
    lone.persist();
    lone.recorded.0.clear();
    for set in ["a", "b"] {
        lone.ask(&["SPOP", set, "20"]);
    }
    lone.end_turn();
    lone.persist();
    let drawn = |reply: &String| -> Vec<String> {
        let lines = reply.lines().skip(2).step_by(2);
        lines.map(str::to_string).collect()
    };
    let (first, second) = (drawn(&lone.recorded.0[0]), drawn(&lone.recorded.0[1]));
    assert_eq!((first.len(), second.len()), (20, 20));
    let common = first.iter().filter(|member| second.contains(member));
    assert!(common.count() < 5, "{first:?} {second:?}");
}

/// Consecutive commands go to different groups, so each group must take few cache lines.
#[test]
fn fields_that_a_read_needs_share_a_cache_line() {
    use std::mem::{offset_of, size_of};
    let flags = offset_of!(GroupReplica, standing) + offset_of!(GroupStanding, put_backs);
    let keyspaces = offset_of!(GroupReplica, databases) + size_of::<Vec<Keyspace>>() - 1;
    assert_eq!(flags / 64, keyspaces / 64, "{flags} to {keyspaces}");
    let writes = offset_of!(GroupReplica, turn) + offset_of!(OpenTurn, began_at) + size_of::<u64>();
    assert!(
        writes <= 128,
        "a write that joins the turn touches {writes} bytes"
    );
}
