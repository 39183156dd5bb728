//! Which entries keep a follower from answering which keys.

use ringfort_cluster::{BatchBuilder, Stamp, Term};
use ringfort_commands::internal::effects::Effect;
use ringfort_commands::internal::two_phase::{prepare_args, Effects};
use ringfort_commands::steps::Ending;
use ringfort_commands::transactions::packed::Packing;
use ringfort_protocol::OwnedArgs;
use ringfort_store::{Limits, TxnRecord};

use super::*;

const ID: TransactionId = TransactionId([7; 16]);
const KEYS: [&str; 3] = ["a", "b", "c"];

struct Follower {
    databases: Databases,
    keys: Box<UnappliedKeys>,
}

impl Follower {
    fn new() -> Self {
        let databases = Databases::new(2, (1, 2), Limits::default());
        let keys = UnappliedKeys::new(Index::ZERO, &databases, 1);
        Self { databases, keys }
    }

    fn receive(&mut self, commands: &[OwnedArgs]) {
        let mut batch = BatchBuilder::new();
        for command in commands {
            let (bytes, spans) = command.as_args().parts();
            batch.push(1, bytes, spans, &mut Vec::new()).unwrap();
        }
        let entry = LogEntry {
            index: self.keys.last.next(),
            term: Term(1),
            kind: EntryKind::Commands,
            data: batch.finish(Stamp::default(), 1),
        };
        assert!(self.keys.is_continued_by(&entry));
        self.keys.record(&entry, &self.databases);
    }

    /// The keys that it must not answer once it has applied an index.
    fn blocked_at(&mut self, applied: u64) -> String {
        self.keys.on_applied(Index(applied), &self.databases);
        let hash = |key: &str| self.databases.keyspace(1).hash(key.as_bytes());
        let is_blocked = |key: &&str| self.keys.contains(hash(key), Index(applied));
        KEYS.into_iter().filter(is_blocked).collect()
    }

    fn prepare_on_apply(&mut self) {
        let (decider, effects) = Default::default();
        (self.databases).put_txn_record(ID, &TxnRecord::Prepared { decider, effects });
    }
}

fn command(line: &str) -> OwnedArgs {
    OwnedArgs::new(line.split(' ').collect::<Vec<_>>())
}

fn prepare(line: &str) -> OwnedArgs {
    let (database, args) = (1, command(line));
    prepare_args(ID, 3, Effects::new(vec![Effect { database, args }]))
}

#[test]
fn a_write_blocks_its_keys_until_it_is_applied() {
    let mut follower = Follower::new();
    follower.receive(&[command("SET a b"), command("RF.SWEEP 0 9")]);
    follower.receive(&[command("MSET b a b a")]);
    follower.receive(&[command("DEL c")]);
    let blocked = [0, 1, 2, 3].map(|applied| follower.blocked_at(applied));
    assert_eq!(blocked, ["abc", "bc", "c", ""]);
}

#[test]
fn a_command_that_may_change_other_keys_blocks_all() {
    let many = format!("DEL{}", " a".repeat(KEYS_PER_BUCKET_MAX * BUCKETS));
    for line in [
        "FLUSHALL",
        "SWAPDB 0 1",
        "EVAL redis.call('DEL',ARGV[1]) 1 a b",
        "SORT a STORE b",
        &many,
    ] {
        let mut follower = Follower::new();
        follower.receive(&[command(line)]);
        assert_eq!(follower.blocked_at(0), "abc", "{line}");
        assert_eq!(follower.blocked_at(1), "", "{line}");
    }
}

#[test]
fn a_confined_script_and_a_move_block_only_their_keys() {
    let mut follower = Follower::new();
    let script = "EVAL redis.call('SET',KEYS[1],ARGV[1]) 1";
    follower.receive(&[command(&format!("{script} a b"))]);
    follower.receive(&[command("LMOVE a b LEFT RIGHT")]);
    follower.receive(&[command(&format!("{script} b c"))]);
    let blocked = [0, 1, 2, 3].map(|applied| follower.blocked_at(applied));
    assert_eq!(blocked, ["ab", "ab", "b", ""]);
}

#[test]
fn an_exec_blocks_the_keys_that_its_commands_write() {
    for (lines, blocked) in [
        (&["INCR a", "GET b", "MSET c 1"][..], "ac"),
        (&["DEL b"], "b"),
        (&["INCR a", "FLUSHALL"], "abc"),
        (&["INCR a", "EVAL redis.call('DEL','b') 1 a"], "abc"),
    ] {
        let (mut follower, mut packing) = (Follower::new(), Packing::default());
        for line in lines.iter().map(|it| command(it)) {
            let called = registry().called(&line.as_args(), None).unwrap();
            packing.command(1, called, line.as_args().from(0));
        }
        follower.receive(&[packing.take(false).unwrap().args]);
        assert_eq!(follower.blocked_at(0), blocked, "{lines:?}");
    }
}

#[test]
fn a_transaction_blocks_its_keys_until_it_is_finished() {
    let mut follower = Follower::new();
    follower.receive(&[prepare("SET a b")]);
    assert_eq!(follower.blocked_at(0), "a");
    follower.prepare_on_apply();
    follower.receive(&[Ending::Commit.args(ID)]);
    assert_eq!(follower.blocked_at(1), "a");
    follower.databases.remove_txn_record(ID);
    assert_eq!(follower.blocked_at(2), "");
}

#[test]
fn a_refused_transaction_blocks_nothing_once_its_step_is_applied() {
    let mut follower = Follower::new();
    follower.receive(&[prepare("SET a b")]);
    assert_eq!(follower.blocked_at(1), "");
}

#[test]
fn a_transaction_from_before_the_lease_blocks_all_keys() {
    let mut follower = Follower::new();
    follower.prepare_on_apply();
    follower.keys = UnappliedKeys::new(Index(4), &follower.databases, 1);
    assert_eq!(follower.blocked_at(4), "abc");
    follower.databases.remove_txn_record(ID);
    assert_eq!(follower.blocked_at(5), "");
}

#[test]
fn a_large_entry_of_a_large_group_blocks_few_other_keys() {
    let mut follower = Follower::new();
    follower.keys = UnappliedKeys::new(Index::ZERO, &follower.databases, 16_384);
    follower.receive(&Vec::from_iter(
        (0..600).map(|key| command(&format!("SET {key} v"))),
    ));
    let hash = |key: usize| {
        follower
            .databases
            .keyspace(1)
            .hash(key.to_string().as_bytes())
    };
    let is_blocked = |key: &usize| follower.keys.contains(hash(*key), Index::ZERO);
    assert_eq!((0..600).filter(is_blocked).count(), 600);
    assert!((600..1600).filter(is_blocked).count() < 60);
}
