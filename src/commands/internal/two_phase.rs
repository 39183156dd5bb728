//! The internal commands of two-phase commit: those that a group logs (prepare, commit, finish) and
//! those that query its lock table. Clients cannot call them. The protocol is in `node/txn`.

use crate::internal::effects::{Effect, EFFECTS_AT};
use crate::steps::{id_of, Ending, StageHead, StepKind, SETTLED};
use crate::transactions::items::{for_each_key_from, is_message};
use ringfort_protocol::{Args, OwnedArgs, Proto, Reply, Span};
use ringfort_store::{
    canonical_int, Databases, DetachedValue, PreparedRecord, TransactionId, TxnRecord,
};

use super::exclusive::EXCLUSIVE_SINCE;
use super::held_in;
use super::sessions::Receipts;
use super::slot_flush::PURGE_SLOTS;
use super::{parts, staged};
use crate::framework::spec::{Arity, Command, CommandFamily, Flags, Run, Spread};
use crate::internal::effects::DatabaseWrite;
use crate::large_work::expect_encoded;
use crate::{registry, run_on, Call, CommandError, CommandResult, Registered};

pub(super) const STEP: Command = Command {
    since: "7.2.0",
    family: CommandFamily::Transactions,
    complexity: "O(N), N: keys",
    flags: Flags::WRITE.and(Flags::INTERNAL).and(Flags::PROTOCOL),
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: StepKind::Lock.name(),
        summary: "Locks keys of a group for a transaction and returns their values.",
        arity: Arity::AtLeast(5),
        flags: Flags::READONLY.and(Flags::INTERNAL).and(Flags::PROTOCOL),
        run: Run::Leader,
        ..STEP
    },
    Command {
        name: StepKind::LockAll.name(),
        summary:
            "Locks all keys of a group for a transaction and returns the sizes of its databases.",
        arity: Arity::AtLeast(4),
        semantics: EXCLUSIVE_SINCE,
        flags: Flags::READONLY.and(Flags::INTERNAL).and(Flags::PROTOCOL),
        run: Run::Leader,
        ..STEP
    },
    Command {
        name: StepKind::Release.name(),
        summary: "Releases a transaction's locks on a group; returns whether they were still held.",
        arity: Arity::Exact(2),
        flags: Flags::READONLY.and(Flags::INTERNAL).and(Flags::PROTOCOL),
        run: Run::Leader,
        ..STEP
    },
    Command {
        name: StepKind::Outcome.name(),
        summary:
            "Returns whether a transaction was committed here; if it was not, it never will be.",
        arity: Arity::Exact(2),
        flags: Flags::READONLY.and(Flags::INTERNAL).and(Flags::PROTOCOL),
        run: Run::Leader,
        ..STEP
    },
    Command {
        name: StepKind::Prepare.name(),
        summary: "Prepares the effects of a transaction that another group decides.",
        arity: Arity::AtLeast(3),
        run: Run::Databases(prepare),
        ..STEP
    },
    Command {
        name: StepKind::Take.name(),
        summary: "Locks the keys of effects and prepares them, as RF.PREPARE does.",
        arity: Arity::AtLeast(3),
        run: Run::Databases(prepare),
        ..STEP
    },
    Command {
        name: StepKind::Commit.name(),
        summary: "Commits a transaction and applies its effects on this group.",
        arity: Arity::AtLeast(3),
        run: Run::Databases(commit),
        ..STEP
    },
    Command {
        name: StepKind::Finish.name(),
        summary: "Applies or discards the prepared effects of a transaction.",
        arity: Arity::AtLeast(3),
        run: Run::Databases(finish),
        ..STEP
    },
    Command {
        name: StepKind::Forget.name(),
        summary: "Forgets that a transaction was committed: all groups have applied it.",
        arity: Arity::Exact(2),
        run: Run::Databases(forget),
        ..STEP
    },
];

/// A transaction's effects on one group. Each is encoded as its database, its argument count and its arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects(OwnedArgs);

impl Effects {
    pub fn new(mut effects: Vec<Effect>) -> Self {
        let mut before = OwnedArgs::default();
        let bytes = |at: &usize| effects[*at].args.as_args().payload_bytes();
        let Some(longest) = (0..effects.len()).max_by_key(bytes) else {
            return Self::default();
        };
        // The largest effect may be big, so avoid copying it: reuse its buffer and add the others around it.
        let behind = effects.split_off(longest + 1);
        let longest = effects.pop().expect("one of them is the longest");
        effects
            .iter()
            .for_each(|effect| put_effect(&mut before, effect));
        before.extend(longest.head());
        let mut args = longest.args;
        args.extend_front(before.as_args().from(0));
        behind
            .iter()
            .for_each(|effect| put_effect(&mut args, effect));
        Self(args)
    }

    /// Like [`Effects::new`], but `lay_out` decides where in memory the arguments are stored.
    pub fn laid_out(
        effects: &[Effect],
        lay_out: impl FnOnce(&mut dyn ExactSizeIterator<Item = &[u8]>) -> OwnedArgs,
    ) -> Self {
        let heads: Vec<_> = effects.iter().map(Effect::head).collect();
        let mut words: Vec<&[u8]> = Vec::new();
        for (effect, head) in effects.iter().zip(&heads) {
            words.extend(head.iter().map(String::as_bytes));
            words.extend(effect.args.as_args().from(0));
        }
        Self(lay_out(&mut words.into_iter()))
    }

    pub fn push(&mut self, effect: &Effect) {
        put_effect(&mut self.0, effect);
    }

    pub fn is_empty(&self) -> bool {
        self.0.as_args().is_empty()
    }

    pub fn payload_bytes(&self) -> usize {
        self.0.as_args().payload_bytes()
    }

    pub fn words(&self) -> usize {
        self.0.as_args().len()
    }

    /// Items of an RF.EXEC, which only RF.STAGE accepts. They may include reads and guards.
    pub fn of_items(items: OwnedArgs) -> Self {
        Self(items)
    }

    pub fn as_args(&self) -> Args<'_> {
        self.0.as_args()
    }

    /// The keys that they use.
    pub fn for_each_key(&self, visit: impl FnMut(&[u8])) {
        for_each_key_from(&self.0.as_args(), 0, visit);
    }

    fn into_step(self, kind: StepKind, id: TransactionId, second: impl AsRef<[u8]>) -> OwnedArgs {
        let mut args = self.0;
        args.extend_front([kind.name().as_bytes(), &id.0, second.as_ref()]);
        args
    }
}

/// The arguments of RF.PREPARE.
pub fn prepare_args(id: TransactionId, decider: u32, effects: Effects) -> OwnedArgs {
    effects.into_step(StepKind::Prepare, id, decider.to_string())
}

/// The arguments of RF.TAKE.
pub fn take_args(id: TransactionId, decider: u32, effects: Effects) -> OwnedArgs {
    effects.into_step(StepKind::Take, id, decider.to_string())
}

/// The arguments of RF.COMMIT; `others` are the groups that have prepared. Any receipts follow them
/// after a semicolon.
pub fn commit_args(
    id: TransactionId,
    others: &[u32],
    receipts: Receipts,
    effects: Effects,
) -> OwnedArgs {
    let others: Vec<String> = others.iter().map(u32::to_string).collect();
    let mut head = others.join(",").into_bytes();
    if !receipts.0.is_empty() {
        head.push(b';');
        head.extend_from_slice(receipts.0);
    }
    effects.into_step(StepKind::Commit, id, head)
}

/// The arguments of RF.STAGE. `guards` are items too.
pub fn stage_args(
    id: TransactionId,
    head: &StageHead,
    effects: Effects,
    guards: &Args,
) -> OwnedArgs {
    let (items, head) = (effects.as_args(), head.encode());
    let bytes = items.payload_bytes() + guards.payload_bytes() + head.len() + 32;
    let mut args = OwnedArgs::with_capacity(3 + items.len() + guards.len(), bytes);
    args.extend([StepKind::Stage.name().as_bytes(), &id.0, &head]);
    args.extend(guards.from(0).chain(items.from(0)));
    args
}

fn put_effect(args: &mut OwnedArgs, effect: &Effect) {
    args.extend(effect.head());
    args.extend(effect.args.as_args().from(0));
}

/// Visits the effects in the arguments of a step, each with its database and its command.
///
/// # Errors
/// If the effects are malformed, or `visit` fails.
fn for_each_effect<'a>(
    args: &Args<'a>,
    mut visit: impl FnMut(u16, &'static Registered, Args<'a>) -> CommandResult,
) -> CommandResult {
    let mut at = EFFECTS_AT;
    while at < args.len() {
        let count: usize = number(args.get(at + 1).unwrap_or_default())?;
        let words = args.part(at + 2, count).filter(|words| !words.is_empty());
        let words = words.ok_or(CommandError::new("ERR effects that make no sense"))?;
        let command = registry().called(&words, None);
        let unknown = CommandError::new("ERR an effect that this version does not know");
        visit(number(args.at(at))?, command.ok_or(unknown)?, words)?;
        at += 2 + count;
    }
    Ok(())
}

/// The keys that the effects in the arguments of a step change.
pub fn for_each_changed_key<'a>(args: &Args<'a>, visit: impl FnMut(&'a [u8])) {
    for_each_key_from(args, EFFECTS_AT, visit);
}

fn number<T: TryFrom<i64>>(text: &[u8]) -> Result<T, CommandError> {
    let number = canonical_int(text).ok_or(CommandError::NotAnInteger)?;
    T::try_from(number).map_err(|_| CommandError::NotAnInteger)
}

fn id(call: &Call) -> Result<TransactionId, CommandError> {
    id_of(&call.args).ok_or(CommandError::new("ERR no id of a transaction"))
}

/// Validates the effects: once prepared, they must not fail to apply.
fn check(databases: &Databases, args: &Args) -> CommandResult {
    for_each_effect(args, |database, command, words| {
        let is_write = matches!(command.command.run, Run::Write(_))
            || command.command.name == PURGE_SLOTS
            || is_message(command)
            || DatabaseWrite::of(database, &words).is_some();
        let is_known = usize::from(database) < databases.count();
        match is_known && is_write {
            true => Ok(()),
            false => Err(CommandError::new("ERR effects that make no sense")),
        }
    })
}

/// An effect that sets a key to a value.
fn is_put(command: &Registered) -> bool {
    command.command.name == "RF.PUT"
}

/// The values that a step's effects store, each with its database and key. Used to decode large values before the step
/// runs.
pub fn values_in(args: &Args) -> Vec<(u16, Vec<u8>, DetachedValue)> {
    let mut values = Vec::new();
    // Errors are reported when the step is applied.
    let _ = for_each_effect(args, |database, command, words| {
        if is_put(command) {
            values.push((database, words.at(1).to_vec(), held_in(&words)?));
        }
        Ok(())
    });
    values
}

/// Checks whether the values are too large to decode here. Call this before applying any effect.
fn expect_values(databases: &Databases, args: &Args, reply: &Reply) -> CommandResult {
    let mut bytes = 0;
    for_each_effect(args, |database, command, words| {
        if is_put(command) && !databases.keyspace(database).is_given(words.at(1)) {
            bytes += words.at(2).len();
        }
        Ok(())
    })?;
    Ok(expect_encoded(reply, bytes)?)
}

fn carry_out(databases: &mut Databases, call: &Call, args: &Args) -> CommandResult {
    let mut nobody_reads = Vec::new();
    for_each_effect(args, |database, command, args| {
        let call = Call {
            args,
            database,
            proto: Proto::Resp2,
            ..*call
        };
        nobody_reads.clear();
        let mut reply = Reply::unread(&mut nobody_reads, Proto::Resp2);
        // One group's part of a command that has not run on its keys (MSET, FLUSHDB).
        let is_part = matches!(
            command.command.spread,
            Spread::ByKey(_) | Spread::Everywhere(_)
        );
        if is_part || is_message(command) {
            return run_on(databases, command, &call, &mut reply);
        }
        // The keyspace events are published where the full command ran.
        let Run::Write(run) = command.command.run else {
            return Err(CommandError::new("ERR effects that make no sense"));
        };
        let keyspace = databases.keyspace_mut(database);
        keyspace.without_events(|keyspace| run(keyspace, &call, &mut reply))
    })
}

/// A step with prepared effects: the arguments of RF.PREPARE, each after its length (u32,
/// little-endian).
pub struct PreparedStep<'a> {
    bytes: &'a [u8],
    spans: Vec<Span>,
}

impl<'a> PreparedStep<'a> {
    /// Parses the bytes stored in [`TxnRecord::Prepared`].
    pub fn new(bytes: &'a [u8]) -> Self {
        // The arguments before the effects are not stored.
        let mut spans = vec![(0, 0); EFFECTS_AT];
        let mut at = 0;
        while let Some(len) = bytes.get(at..).and_then(|rest| rest.first_chunk()) {
            let start = at + WORD_LENGTH_BYTES;
            let end = start + u32::from_le_bytes(*len) as usize;
            if end > bytes.len() {
                break;
            }
            spans.push((start as u32, end as u32));
            at = end;
        }
        Self { bytes, spans }
    }

    pub fn args(&self) -> Args<'_> {
        Args::new(self.bytes, &self.spans)
    }

    /// Only the stored arguments, without the placeholders before them.
    pub fn words(&self) -> Args<'_> {
        Args::new(self.bytes, &self.spans[EFFECTS_AT..])
    }

    fn pack(args: &Args, decider: u32) -> PreparedRecord {
        let words = args.from(EFFECTS_AT);
        let bytes = words_bytes(words.clone());
        PreparedRecord::new(decider, bytes, |out| put_words(words, out))
    }
}

/// The size of the length before each stored argument.
pub(super) const WORD_LENGTH_BYTES: usize = size_of::<u32>();

/// How much [`put_words`] appends.
pub(super) fn words_bytes<'a>(words: impl Iterator<Item = &'a [u8]>) -> usize {
    words.map(|word| WORD_LENGTH_BYTES + word.len()).sum()
}

/// Appends arguments in the format that [`PreparedStep::new`] reads.
pub fn put_words<'a>(words: impl Iterator<Item = &'a [u8]>, out: &mut Vec<u8>) {
    for word in words {
        out.extend((word.len() as u32).to_le_bytes());
        out.extend_from_slice(word);
    }
}

fn prepare(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    check(databases, &call.args)?;
    let (id, decider) = (id(call)?, number(call.arg(2))?);
    expect_encoded(reply, call.args.payload_bytes())?;
    databases.put_prepared(id, PreparedStep::pack(&call.args, decider));
    reply.ok();
    Ok(())
}

/// Builds the record that an RF.PREPARE or RF.TAKE stores in its group, for use when the step is large. `None` for
/// other steps.
pub fn prepared_in(args: &Args) -> Option<PreparedRecord> {
    let is_prepare = matches!(
        StepKind::named(args.at(0)),
        Some(StepKind::Prepare | StepKind::Take)
    );
    let decider = number(args.get(2)?).ok().filter(|_| is_prepare)?;
    Some(PreparedStep::pack(args, decider))
}

fn commit(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let id = id(call)?;
    let mut head = call.arg(2).splitn(2, |&byte| byte == b';');
    let others = head.next().unwrap_or_default().split(|&byte| byte == b',');
    let receipts = Receipts(head.next().unwrap_or_default());
    let others: Result<Vec<u32>, _> = others.filter(|text| !text.is_empty()).map(number).collect();
    let others = others?;
    check(databases, &call.args)?;
    if !receipts.are_admitted(databases) {
        databases.settle(id);
        reply.raw(SETTLED);
        return Ok(());
    }
    expect_values(databases, &call.args, reply)?;
    carry_out(databases, call, &call.args)?;
    receipts.record(databases, call.now);
    databases.put_txn_record(id, &TxnRecord::Committed { others });
    databases.settle(id);
    reply.ok();
    Ok(())
}

fn finish(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let id = id(call)?;
    let ending = Ending::parse(call.arg(2));
    let commits = ending == Ending::Commit;
    match databases.txn_record(id) {
        // It may have overtaken its RF.STAGE, whose record would then have no locks.
        None if ending == Ending::Abort && call.semantics >= staged::RUNS_SINCE => {
            databases.raise_fence()
        }
        // It was finished before, or never prepared.
        None => {}
        Some(TxnRecord::Committed { .. }) => parts::keep(databases, call, id)?,
        Some(_) if parts::is_distrusted(databases, &call.args) => {
            return Err(CommandError::new(
                "TRYAGAIN a group has lost power; the participants finish the transaction",
            ));
        }
        Some(record) if ending == Ending::Void => {
            databases.remove_txn_record(id);
            databases.note_voided(id);
            staged::delete_changed_keys(databases, call, &record);
        }
        Some(TxnRecord::Prepared { effects, .. }) => {
            if commits {
                let prepared = PreparedStep::new(&effects);
                expect_values(databases, &prepared.args(), reply)?;
                carry_out(databases, call, &prepared.args())?;
            }
            databases.remove_txn_record(id);
        }
        Some(TxnRecord::Staged { participants, step }) => {
            databases.remove_txn_record(id);
            if commits {
                staged::commit(databases, call, &step);
                // Without it, the other participants could not tell this from an abort.
                let mut others = participants;
                others.pop_if(|last| *last == staged::TENTATIVE);
                databases.put_txn_record(id, &TxnRecord::Committed { others });
                parts::keep(databases, call, id)?;
            }
        }
    }
    debug_assert!(!databases.is_undecided(id), "invariant 18: it has ended");
    databases.settle(id);
    reply.ok();
    Ok(())
}

fn forget(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let id = id(call)?;
    if let Some(TxnRecord::Committed { .. }) = databases.txn_record(id) {
        databases.remove_txn_record(id);
    }
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestGroup;

    const ID: TransactionId = TransactionId(*b"transaction 0001");

    fn set(key: &str, value: &str) -> Effect {
        Effect {
            database: 1,
            args: OwnedArgs::new(["SET", key, value]),
        }
    }

    fn run(group: &mut TestGroup, args: &OwnedArgs) -> String {
        String::from_utf8_lossy(&group.raw(&args.as_args())).into_owned()
    }

    #[test]
    fn prepared_effects_apply_when_it_is_finished_and_not_before() {
        for commits in [true, false] {
            let mut group = TestGroup::new();
            let effects = [set("a", "1"), set("b", "")];
            assert_eq!(
                run(
                    &mut group,
                    &prepare_args(ID, 9, Effects::new(effects.into()))
                ),
                "+OK\r\n"
            );
            assert!(group.databases.keyspace(1).is_empty());
            let Some(TxnRecord::Prepared {
                decider: 9,
                effects,
            }) = group.databases.txn_record(ID)
            else {
                panic!("nothing is promised");
            };
            let mut keys = Vec::new();
            for_each_changed_key(&PreparedStep::new(&effects).args(), |key| {
                keys.push(key.to_vec())
            });
            assert_eq!(keys, [b"a", b"b"]);
            for _ in 0..2 {
                assert_eq!(run(&mut group, &Ending::of(commits).args(ID)), "+OK\r\n");
                let keys = group.databases.keyspace(1).len();
                assert_eq!(keys, if commits { 2 } else { 0 });
                assert!(!group.databases.has_txn_records());
            }
        }
    }

    #[test]
    fn a_decision_is_kept_for_those_who_may_ask() {
        let mut group = TestGroup::new();
        // If no other group has prepared, only the coordinator needs the record.
        for others in [vec![3, 60], Vec::new()] {
            run(
                &mut group,
                &commit_args(
                    ID,
                    &others,
                    Receipts(&[]),
                    Effects::new(vec![set("a", "1")]),
                ),
            );
            assert_eq!(group.databases.keyspace(1).len(), 1);
            let decided = TxnRecord::Committed { others };
            assert_eq!(group.databases.txn_record(ID), Some(decided));
            run(&mut group, &OwnedArgs::new([b"RF.FORGET", &ID.0[..]]));
            assert!(!group.databases.has_txn_records());
        }
    }

    #[test]
    fn effects_that_make_no_sense_are_refused() {
        let mut group = TestGroup::new();
        for args in [
            &["RF.PREPARE", "short", "1"][..],
            &["RF.PREPARE", "transaction 0001", "1", "0"],
            &["RF.PREPARE", "transaction 0001", "1", "0", "3", "SET", "a"],
            &["RF.PREPARE", "transaction 0001", "1", "99", "1", "SET"],
            &["RF.PREPARE", "transaction 0001", "-1"],
            &["RF.COMMIT", "transaction 0001", "1,x"],
        ] {
            let reply = run(&mut group, &OwnedArgs::new(args));
            assert!(reply.starts_with("-ERR"), "{args:?}: {reply}");
        }
        assert!(!group.databases.has_txn_records());
    }
}
