//! The group's side of parallel commit. A transaction is committed as soon as every participant has
//! logged its RF.STAGE. The commands then run with RF.FINISH, at the time of that RF.STAGE. The
//! protocol is in `node/txn`.
//!
//! A transaction that runs forwarded writes must record their replies when it commits. One group therefore stages it
//! *tentatively*, and votes only with RF.SEAL, which carries the replies.

use crate::steps::{
    id_of, Query, StageHead, StepKind, ABORTED, CHANGED, COMMITTED, FORGOTTEN, SETTLED, STAGED,
    WATCHED,
};
use crate::transactions::items::for_each_key_from;
use ringfort_cluster::Old;
use ringfort_protocol::{Args, Proto, Reply};
use ringfort_store::{canonical_int, Databases, RedoNumber, Timestamp, TransactionId, TxnRecord};
use smallvec::SmallVec;

use super::sessions::{Receipts, SESSIONS_SINCE};
use super::two_phase::{put_words, words_bytes, PreparedStep, STEP, WORD_LENGTH_BYTES};
use super::{parts, slot_flush};
use crate::framework::spec::{Arity, Command, KeyFlags, Run};
use crate::internal::effects::{slot_flushes, DatabaseWrite};
use crate::transactions::guards::{is_stamp, VERSIONS_SINCE};
use crate::transactions::items::{is_message, Item, Items};
use crate::transactions::packed;
use crate::transactions::packed::Packing;
use crate::{for_each_key, registry, run_on, tally, Call, CommandError, CommandResult, Registered};

pub static COMMANDS: &[Command] = &[
    Command {
        name: StepKind::Stage.name(),
        summary: "Votes for a transaction, which commits if all its groups do.",
        arity: Arity::AtLeast(3),
        semantics: VERSIONS_SINCE,
        run: Run::Databases(stage),
        ..STEP
    },
    Command {
        name: StepKind::Resolve.name(),
        summary: "Returns a group's vote on a transaction; if it has not voted, it never will.",
        arity: Arity::Exact(3),
        semantics: VERSIONS_SINCE,
        run: Run::Databases(resolve),
        ..STEP
    },
    Command {
        name: StepKind::Seal.name(),
        summary: "Commits a transaction that was staged tentatively, and records its replies.",
        arity: Arity::AtLeast(3),
        semantics: SESSIONS_SINCE,
        run: Run::Databases(seal),
        ..STEP
    },
];

/// The last participant of a tentative RF.STAGE. It stands for the RF.SEAL.
pub const TENTATIVE: u32 = 0xFFFF;

/// From this semantics version on, a plain SET pins no key, each staged command gives its keys a version of its own, and a vote has a serial number and can be withdrawn.
pub const RUNS_SINCE: u16 = 12;

/// The index of the first item of an RF.STAGE.
const ITEMS_AT: usize = 3;
/// In a record, a *stamp* precedes the items: the time (u64), a byte that is 1 while the vote can be withdrawn, and the seed (u64).
/// Before [`RUNS_SINCE`] it lacks that byte. With [`StageHead::wants_events`], a second byte follows the first.
pub(super) const RECORD_ITEMS_AT: usize = ITEMS_AT + 1;
const REVOCABLE_AT: usize = size_of::<u64>();
const PLAIN_STAMP_BYTES: usize = 2 * size_of::<u64>() + 1;

/// The commands whose keys are fetched into the cache together.
pub(super) const PREFETCHED: usize = 16;

/// See [`StageHead::ran_at`].
const RUN_AGE_MS_MAX: u64 = 1_000;
const RUN_AHEAD_MS_MAX: u64 = 20;

/// The keys that the `step` of a [`TxnRecord::Staged`] reads or writes.
pub fn for_each_key_of_record(step: &[u8], visit: impl FnMut(&[u8])) {
    for_each_key_from(&PreparedStep::new(step).args(), RECORD_ITEMS_AT, visit);
}

/// Those that it may write.
pub fn for_each_written_key_of_record(step: &[u8], mut visit: impl FnMut(&[u8])) {
    let step = PreparedStep::new(step);
    let items = Items::starting_at(step.args(), RECORD_ITEMS_AT).filter_map(Item::command);
    for (_, command, args) in items.filter(|it| it.1.is_write) {
        for_each_own_key(command, &args, &mut visit);
    }
}

/// The commands of an RF.STAGE, each with its database.
pub fn commands_of<'a>(
    stage: &Args<'a>,
) -> impl Iterator<Item = (u16, &'static Registered, Args<'a>)> {
    Items::starting_at(*stage, ITEMS_AT).filter_map(Item::command)
}

fn stage(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let invalid = || CommandError::new("ERR invalid transaction step");
    let (id, head) = (id_of(&call.args).zip(StageHead::of(&call.args))).ok_or_else(invalid)?;
    let items = || Items::starting_at(call.args, ITEMS_AT);
    let failed = || {
        let mut guards = items().filter_map(|item| item.guard(&call.args));
        guards.find(|guard| !guard.holds(databases, call.now))
    };
    if !packed::are_stageable(items(), databases.count()) {
        databases.settle(id);
        return Err(invalid());
    } else if call.has(Old::KeysHaveNoVersions)
        || !is_recent(head.ran_at, databases.wall_at(call.now))
    {
        reply.raw(CHANGED);
    } else if head.fence != databases.fence() {
        reply.int(databases.fence() as i64);
    } else if let Some(guard) = failed() {
        reply.raw(if is_stamp(guard.state) {
            CHANGED
        } else {
            WATCHED
        });
    } else if head.participants.len() == 1 {
        // One-phase commit. The record is for a coordinator that misses this reply.
        apply(databases, call, items());
        databases.put_txn_record(id, &TxnRecord::Committed { others: Vec::new() });
        reply.raw(COMMITTED);
    } else {
        let needs_pins = |item: &Item| {
            item.command()
                .filter(|it| it.1.is_write)
                .is_some_and(|(_, command, args)| match call.semantics >= RUNS_SINCE {
                    // An overwritten key's expiry or eviction would be published twice, or after the write.
                    true => !overwrites(command, &args) || head.wants_events,
                    false => command.known_as() != "mset",
                })
        };
        let pins = keys_of_writes(items().filter(needs_pins), databases.count(), |_| true);
        let flags: &[u8] = match head.wants_events {
            _ if call.semantics < RUNS_SINCE => &[],
            true => &[1, 1],
            false => &[1],
        };
        let stamp = [&call.now.0.to_le_bytes(), flags, &call.seed.to_le_bytes()].concat();
        let words = std::iter::once(&stamp[..]).chain(call.args.from(ITEMS_AT));
        databases.put_staged(id, &head.participants, &pins, |out| {
            out.reserve(words_bytes(words.clone()));
            put_words(words, out);
        });
        if call.semantics >= RUNS_SINCE {
            let serial = databases.redo_number(RedoNumber::LastVote) + 1;
            databases.raise_redo_number(RedoNumber::LastVote, serial);
        }
        reply.raw(STAGED);
        return Ok(());
    }
    databases.settle(id);
    Ok(())
}

/// Whether `ran_at` is close enough to this group's time for TTLs to have been evaluated about the same way.
fn is_recent(ran_at: Timestamp, now: Timestamp) -> bool {
    let range = now.0.saturating_sub(RUN_AGE_MS_MAX)..=now.0 + RUN_AHEAD_MS_MAX;
    ran_at == Timestamp(0) || range.contains(&ran_at.0)
}

/// Whether a command replaces its keys and answers `OK`, whatever they hold.
#[inline]
pub(super) fn overwrites(command: &Registered, args: &Args) -> bool {
    let is_ttl =
        |at| canonical_int(args.at(at)).is_some_and(|it| (1..=i64::from(u32::MAX)).contains(&it));
    let is_unit = |at| {
        [b"EX", b"PX"]
            .iter()
            .any(|it| args.at(at).eq_ignore_ascii_case(*it))
    };
    // memcached's commands stand for SET too.
    match (command.command.name, args.len()) {
        ("SET" | "RF.LZSET", 3) => true,
        ("SET" | "RF.LZSET", 5) => is_unit(3) && is_ttl(4),
        ("SETEX" | "PSETEX" | "RF.LZSETEX" | "RF.LZPSETEX", _) => is_ttl(2),
        ("MSET" | "RF.LZMSET", count) => count % 2 == 1,
        _ => false,
    }
}

/// The keys of the writes among `items` whose flags are wanted, each with a database in which it may be written.
fn keys_of_writes<'a>(
    items: impl Iterator<Item = Item<'a>>,
    databases: usize,
    is_wanted: fn(KeyFlags) -> bool,
) -> SmallVec<[(u16, &'a [u8]); 8]> {
    let mut keys = SmallVec::new();
    for (database, command, args) in items.filter_map(Item::command) {
        let numbers = match command.command.run {
            Run::Write(_) => database..=database,
            Run::Databases(_) => 0..=databases.saturating_sub(1) as u16,
            _ => continue,
        };
        for_each_key(command.command, &args, |at, flags| {
            if is_wanted(flags) {
                keys.extend(numbers.clone().map(|number| (number, args.at(at))));
            }
        });
    }
    keys
}

/// Runs the writes among `items`. They were counted when their replies were computed.
pub(super) fn apply(databases: &mut Databases, stamp: &Call, items: Items) {
    let (_uncounted, mut unread) = (tally::uncounted(), Vec::new());
    let all = items.filter_map(Item::command).zip(1..);
    let writes = Vec::from_iter(all.filter(|it| it.0 .1.is_write));
    for (at, &((database, command, args), number)) in writes.iter().enumerate() {
        if at % PREFETCHED == 0 {
            prefetch(databases, writes[at..].iter().map(|it| it.0));
        }
        let call = Call {
            proto: Proto::Resp2,
            ..packed::call_within(stamp, number, database, args)
        };
        unread.clear();
        use_version_of(databases, &call);
        let reply = &mut Reply::unread(&mut unread, call.proto);
        // An error was the command's reply, and does not affect the others.
        let _ = match command.command.run {
            // An effect, whose events are published where its command ran.
            Run::Write(run) if command.command.is_own() => {
                let keyspace = databases.keyspace_mut(database);
                keyspace.without_events(|keyspace| run(keyspace, &call, reply))
            }
            _ => run_on(databases, command, &call, reply),
        };
    }
}

/// Prefetches the first keys of the next [`PREFETCHED`] commands, if they are in one database.
pub(super) fn prefetch<'a>(
    databases: &Databases,
    commands: impl Iterator<Item = (u16, &'static Registered, Args<'a>)>,
) {
    let mut commands = commands.take(PREFETCHED).peekable();
    if let Some(&(database, ..)) = commands.peek() {
        let keys = commands.filter_map(|(_, command, args)| args.get(command.first_key?));
        let keyspace = databases.keyspace(database);
        let hashes = SmallVec::<[u64; PREFETCHED]>::from_iter(keys.map(|it| keyspace.hash(it)));
        keyspace.prefetch_all(hashes.iter().copied());
    }
}

/// A CAS token in a reply must be the version that its command later stores, and no other command's.
pub(super) fn use_version_of(databases: &mut Databases, call: &Call) {
    if call.semantics >= RUNS_SINCE {
        databases.use_version((call.seed as u32).max(1));
    }
}

/// A call with the time and the seed of a record, whose arguments are `step`.
pub(super) fn call_of<'a>(step: Args<'a>, call: &Call) -> Call<'a> {
    let stamp = step.get(ITEMS_AT).unwrap_or_default();
    let number = |bytes: Option<&[u8; 8]>| bytes.map_or(0, |it| u64::from_le_bytes(*it));
    Call {
        args: step,
        now: Timestamp(number(stamp.first_chunk())),
        seed: number(stamp.last_chunk()),
        ..*call
    }
}

/// The time of a transaction's RF.STAGE, while it is staged.
pub fn staged_at(databases: &Databases, id: TransactionId) -> Option<Timestamp> {
    let stamp = databases.staged_step(id)?.get(WORD_LENGTH_BYTES..)?;
    Some(Timestamp(u64::from_le_bytes(*stamp.first_chunk()?)))
}

/// Applies the commands of a staged transaction that has committed.
pub(super) fn commit(databases: &mut Databases, call: &Call, step: &[u8]) {
    let step = PreparedStep::new(step);
    let items = Items::starting_at(step.args(), RECORD_ITEMS_AT);
    apply(databases, &call_of(step.args(), call), items);
    if wants_events(&step.args()) {
        databases.discard_events();
    }
}

/// [`StageHead::wants_events`] of the record whose arguments are `step`.
pub(super) fn wants_events(step: &Args) -> bool {
    step.get(ITEMS_AT).unwrap_or_default().len() > PLAIN_STAMP_BYTES
}

fn resolve(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let id = id_of(&call.args).ok_or(CommandError::new("ERR invalid transaction id"))?;
    let (query, record) = (Query::parse(call.arg(2)), databases.txn_record(id));
    let is_revocable = record.as_ref().is_some_and(is_revocable);
    match record {
        Some(record) if is_tentative(&record) || is_revocable && query == Query::Withdraw => {
            databases.remove_txn_record(id);
            databases.settle(id);
            reply.raw(ABORTED);
        }
        Some(TxnRecord::Staged { .. }) => {
            if is_revocable && query != Query::Peek {
                databases.patch_staged_step(id, WORD_LENGTH_BYTES + REVOCABLE_AT, 0);
            }
            reply.raw(STAGED)
        }
        Some(TxnRecord::Committed { .. }) => reply.raw(COMMITTED),
        _ if parts::is_kept(databases, id) => reply.raw(COMMITTED),
        _ => {
            // Its RF.STAGE may still be on its way, with the old fence.
            databases.raise_fence();
            databases.settle(id);
            match databases.may_be_voided(id) {
                true => reply.error(FORGOTTEN),
                false => reply.raw(ABORTED),
            }
        }
    }
    Ok(())
}

fn is_revocable(record: &TxnRecord) -> bool {
    let TxnRecord::Staged { step, .. } = record else {
        return false;
    };
    let step = PreparedStep::new(step);
    let stamp = step.args().get(ITEMS_AT).unwrap_or_default();
    stamp.len() >= PLAIN_STAMP_BYTES && stamp[REVOCABLE_AT] == 1
}

/// Deletes the keys that the commands of a stage or prepare record would change.
pub(super) fn delete_changed_keys(databases: &mut Databases, call: &Call, record: &TxnRecord) {
    let (step, first) = match record {
        TxnRecord::Staged { step, .. } => (PreparedStep::new(step), RECORD_ITEMS_AT),
        TxnRecord::Prepared { effects, .. } => (PreparedStep::new(effects), ITEMS_AT),
        TxnRecord::Committed { .. } => return,
    };
    let items = Items::starting_at(step.args(), first);
    for write in DatabaseWrite::in_step(&step.args()) {
        if let DatabaseWrite::FlushOnce(number) = write {
            databases.flush_once(number);
            continue;
        }
        for database in databases.numbers() {
            if write.destination_of(database) != Some(database) {
                databases.keyspace_mut(database).clear();
            }
        }
    }
    for (database, args) in slot_flushes(&step.args()) {
        let (call, mut unread) = (
            Call {
                args,
                database,
                ..*call
            },
            Vec::new(),
        );
        let _ = slot_flush::run(databases, &call, &mut Reply::new(&mut unread, call.proto));
    }
    let mut deletes = Packing::default();
    let delete = registry().find(b"DEL").expect("it is declared");
    for (database, key) in keys_of_writes(items, databases.count(), KeyFlags::writes) {
        deletes.command(database, delete, [b"DEL", key].into_iter());
    }
    if let Some(deletes) = deletes.take(true) {
        apply(databases, call, Items::new(deletes.args.as_args()));
    }
}

/// Whether a record is that of an RF.STAGE that is not a vote yet.
pub fn is_tentative(record: &TxnRecord) -> bool {
    matches!(record, TxnRecord::Staged { participants, .. } if participants.ends_with(&[TENTATIVE]))
}

fn seal(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let id = id_of(&call.args).ok_or(CommandError::new("ERR invalid transaction id"))?;
    let receipts = Receipts(call.arg(2));
    match databases.txn_record(id) {
        Some(TxnRecord::Staged { .. }) if parts::is_distrusted(databases, &call.args) => {
            databases.remove_txn_record(id);
            reply.raw(ABORTED);
        }
        Some(TxnRecord::Staged { participants, step }) if receipts.are_admitted(databases) => {
            databases.remove_txn_record(id);
            commit(databases, call, &step);
            let mut others = participants;
            others.pop_if(|last| *last == TENTATIVE);
            databases.put_txn_record(id, &TxnRecord::Committed { others });
            receipts.record(databases, call.now);
            parts::keep(databases, call, id)?;
            reply.raw(COMMITTED);
        }
        Some(TxnRecord::Staged { .. }) => {
            databases.remove_txn_record(id);
            reply.raw(SETTLED);
        }
        Some(TxnRecord::Committed { .. }) => reply.raw(COMMITTED),
        _ => reply.raw(ABORTED),
    }
    databases.settle(id);
    Ok(())
}

#[inline]
pub(super) fn for_each_own_key<'a>(
    command: &Registered,
    args: &Args<'a>,
    mut visit: impl FnMut(&'a [u8]),
) {
    match command.single_key {
        Some(at) => visit(args.at(at)),
        None => _ = for_each_key(command.command, args, |at, _| visit(args.at(at))),
    }
}

/// Whether a command can be part of an RF.STAGE. A script would have to run twice.
pub fn is_stageable(command: &Registered) -> bool {
    let spec = command.command;
    let is_plain = matches!(spec.run, Run::Read(_) | Run::View(_) | Run::Write(_))
        || matches!(spec.run, Run::Databases(_)) && (!spec.keys.is_empty() || is_message(command));
    is_plain && !spec.is_scripting() && spec.keys_within.is_none()
}

#[cfg(test)]
pub(super) mod tests {
    use ringfort_protocol::OwnedArgs;

    use super::*;
    use crate::steps::{resolve_args, Ending};
    use crate::testing::TestGroup;

    const ID: TransactionId = TransactionId(*b"transaction 0001");

    pub fn stage(group: &mut TestGroup, fence: u64, participants: &[u32], items: &str) -> Vec<u8> {
        let head = StageHead {
            fence,
            ran_at: Timestamp(0),
            is_locked: false,
            is_run: false,
            follows_push: false,
            publishes: false,
            wants_events: false,
            awaits_sync: false,
            wants_replies: true,
            participants: participants.into(),
        };
        let mut args = OwnedArgs::new([&b"RF.STAGE"[..], &ID.0, &head.encode()]);
        args.extend(items.split(' '));
        assert_eq!(StageHead::of(&args.as_args()), Some(head));
        group.raw(&args.as_args())
    }

    fn replies(group: &mut TestGroup) -> String {
        let (args, mut out) = (resolve_args(ID, Query::Replies), Vec::new());
        let call = Call {
            args: args.as_args(),
            now: group.now,
            seed: 0,
            database: 0,
            proto: Proto::Resp2,
            semantics: Call::SEMANTICS_NEWEST,
        };
        let reply = &mut Reply::new(&mut out, call.proto);
        crate::internal::trial::write_replies(&mut group.databases, &call, reply);
        String::from_utf8_lossy(&out).replace("\r\n", " ")
    }

    #[test]
    fn mset_overwrites_a_key_that_expired_after_it_was_staged() {
        let mut group = TestGroup::new();
        group.run("SET k old PX 100");
        assert_eq!(stage(&mut group, 0, &[0, 1], "0 3 MSET k new"), STAGED);
        group.advance(200);
        assert_eq!(group.run("RF.SWEEP 0 -1"), ":1", "the key is not pinned");
        group.raw(&Ending::of(true).args(ID).as_args());
        assert_eq!(group.run("GET k"), "$3 new");
    }

    #[test]
    fn a_voided_transaction_deletes_what_it_writes_and_is_not_reported_as_aborted() {
        let mut group = TestGroup::new();
        group.run("MSET written 1 source 2 read 3 copy 4");
        let items = "0 2 INCR written 0 2 GET read 0 5 BITOP OR copy source source";
        assert_eq!(stage(&mut group, 0, &[0, 1, 2], items), STAGED);
        group.raw(&Ending::Void.args(ID).as_args());
        let values = group.run("MGET written source read copy");
        assert_eq!(values, "*4 $-1 $1 2 $1 3 $-1");
        let vote = group.raw(&resolve_args(ID, Query::Vote).as_args());
        assert_eq!(vote, format!("-{FORGOTTEN}\r\n").as_bytes());
        let later = TransactionId::new(1, ID.epoch() + 1);
        assert_eq!(
            group.raw(&resolve_args(later, Query::Vote).as_args()),
            ABORTED
        );
    }

    #[test]
    fn commands_run_later_as_they_did_when_they_were_staged() {
        let mut group = TestGroup::new();
        group.run("SET n 1 PX 100");
        group.run("SADD s a b c d e f g h i j");
        let items = "0 2 INCR n 0 2 SPOP s 0 2 SCARD s 0 3 LPUSH n x 0 2 GET other";
        assert_eq!(stage(&mut group, 0, &[0, 1], items), STAGED);
        let expected = replies(&mut group);
        let popped = expected.strip_prefix("*5 :2 $1 ").expect("five replies");
        assert!(popped[1..].starts_with(" :9 -WRONGTYPE") && popped.ends_with("$-1 "));
        assert_eq!(group.run("GET n"), "$1 1", "nothing has changed yet");
        group.advance(200);
        assert_eq!(group.run("RF.SWEEP 0 -1"), ":0", "the key is pinned");
        assert_eq!(replies(&mut group), expected);
        group.raw(&Ending::of(true).args(ID).as_args());
        assert_eq!(group.run(&format!("SISMEMBER s {}", &popped[..1])), ":0");
        assert_eq!(group.run("EXISTS n"), ":0", "it has kept its TTL");
        assert_eq!(
            group.raw(&resolve_args(ID, Query::Vote).as_args()),
            COMMITTED
        );
    }

    #[test]
    fn a_shard_that_has_denied_its_vote_refuses_a_late_step() {
        let mut group = TestGroup::new();
        assert_eq!(group.raw(&resolve_args(ID, Query::Vote).as_args()), ABORTED);
        assert_eq!(stage(&mut group, 0, &[0, 1], "0 2 INCR n"), b":1\r\n");
        assert!(!group.databases.has_txn_records());
        assert_eq!(stage(&mut group, 1, &[0], "0 2 INCR n"), COMMITTED);
        assert_eq!(group.run("GET n"), "$1 1");
    }

    #[test]
    fn an_abort_refuses_the_step_that_it_has_overtaken() {
        let mut group = TestGroup::new();
        group.raw(&Ending::Abort.args(ID).as_args());
        assert_eq!(stage(&mut group, 0, &[0, 1], "0 2 INCR n"), b":1\r\n");
    }

    #[test]
    fn a_vote_can_be_withdrawn_until_it_is_confirmed() {
        for (query, answer, value) in [
            (Query::Peek, ABORTED, "$-1"),
            (Query::Vote, STAGED, "$1 1"),
            (Query::Replies, STAGED, "$1 1"),
        ] {
            let mut group = TestGroup::new();
            assert_eq!(stage(&mut group, 0, &[0, 1], "0 2 INCR n"), STAGED);
            assert_eq!(group.raw(&resolve_args(ID, query).as_args()), STAGED);
            let withdrawal = resolve_args(ID, Query::Withdraw);
            assert_eq!(group.raw(&withdrawal.as_args()), answer, "{query:?}");
            group.raw(&Ending::Commit.args(ID).as_args());
            assert_eq!(group.run("GET n"), value);
            assert!(!group.databases.keyspace(0).is_pinned(b"n"));
        }
    }

    /// Regression: a node whose clock was an hour fast treated a key as expired.
    #[test]
    fn commands_that_ran_by_a_wrong_clock_are_refused() {
        let mut group = TestGroup::new();
        for (ahead_ms, expected) in [(3_600_000, CHANGED), (-3_600_000, CHANGED), (-5, COMMITTED)] {
            let head = StageHead {
                fence: 0,
                ran_at: Timestamp(group.now.0.saturating_add_signed(ahead_ms)),
                is_locked: false,
                is_run: false,
                follows_push: false,
                publishes: false,
                wants_events: false,
                awaits_sync: false,
                wants_replies: false,
                participants: [0][..].into(),
            };
            let args = OwnedArgs::new([&b"RF.STAGE"[..], &ID.0, &head.encode()]);
            assert_eq!(group.raw(&args.as_args()), expected);
        }
    }

    #[test]
    fn failed_guards_and_invalid_items_stage_nothing() {
        let mut group = TestGroup::new();
        assert_eq!(stage(&mut group, 0, &[0, 1], "? 0 k S12345678"), CHANGED);
        assert_eq!(
            stage(&mut group, 0, &[0, 1], "? 0 k V123412345678"),
            WATCHED
        );
        for items in [
            "0 2 INCR",
            "99 2 INCR n",
            "0 1 FLUSHALL",
            "0 3 EVAL x 0",
            "x",
        ] {
            assert!(stage(&mut group, 0, &[0, 1], items).starts_with(b"-ERR"));
        }
        assert!(!group.databases.has_txn_records());
    }
}
