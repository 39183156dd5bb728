//! The group's side of redoing transactions after a power cut (docs/design/power-cuts.md). These steps drop, fetch and apply the
//! [parts](super::parts) that groups keep for each other.

use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::{Databases, RedoNumber, Timestamp, TransactionId};

use super::parts::{number_in, take_number, Part};
use super::pops;
use super::staged::{self, RUNS_SINCE};
use super::two_phase::{put_words, PreparedStep, STEP};
use crate::framework::spec::{Arity, Command, Run};
use crate::steps::StepKind;
use crate::transactions::items::{Item, Items};
use crate::transactions::packed::Packing;
use crate::{registry, Call, CommandError, CommandResult};

pub static COMMANDS: &[Command] = &[
    Command {
        name: StepKind::Sync.name(),
        summary: "Returns which transactions a group has on disk, and the parts that it keeps for another.",
        arity: Arity::AtLeast(2),
        semantics: RUNS_SINCE,
        run: Run::Databases(sync),
        ..STEP
    },
    Command {
        name: StepKind::Trim.name(),
        summary: "Drops the parts of transactions that their groups have on disk.",
        arity: Arity::AtLeast(2),
        semantics: RUNS_SINCE,
        run: Run::Databases(trim),
        ..STEP
    },
    Command {
        name: StepKind::Redo.name(),
        summary: "Applies the parts of transactions that a group has lost in a power cut.",
        arity: Arity::Exact(4),
        semantics: RUNS_SINCE,
        run: Run::Databases(redo),
        ..STEP
    },
];

/// These steps concern no single transaction.
const NO_ID: TransactionId = TransactionId([0; 16]);
const ID_BYTES: usize = size_of::<TransactionId>();

/// How far a group has got with its transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    pub last_vote: u64,
    pub undecided: Vec<TransactionId>,
}

impl Progress {
    /// That of a retired group, which needs no part.
    pub const END: Self = Self {
        last_vote: u64::MAX,
        undecided: Vec::new(),
    };

    fn of(databases: &Databases) -> Self {
        let ids = databases.txn_records().into_iter().map(|it| it.0);
        Self {
            last_vote: databases.redo_number(RedoNumber::LastVote),
            undecided: ids.filter(|it| databases.is_undecided(*it)).collect(),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let ids = self.undecided.iter().flat_map(|it| it.0);
        Vec::from_iter(self.last_vote.to_le_bytes().into_iter().chain(ids))
    }

    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let last_vote = take_number(&mut bytes)?;
        let ids = bytes.as_chunks::<ID_BYTES>().0.iter();
        Some(Self {
            last_vote,
            undecided: ids.copied().map(TransactionId).collect(),
        })
    }
}

/// A participant's share of a transaction, as its coordinator keeps it.
#[derive(Default)]
pub struct Share {
    pub serial: u64,
    items: Vec<u8>,
}

impl Share {
    pub fn of(items: &Args) -> Self {
        let mut share = Self::default();
        put_words(items.from(0), &mut share.items);
        share
    }

    /// Lets its [`pops`] name what they took, given the array of its commands' replies.
    pub fn name_popped(&mut self, replies: &[u8]) {
        let (step, mut replies) = (PreparedStep::new(&self.items), ReplyReader::new(replies));
        let commands = Items::starting_at(step.words(), 0).filter_map(Item::command);
        let has_pops = || (commands.clone()).any(|it| pops::remover(it.1.command).is_some());
        if replies.array().is_none() || !has_pops() {
            return;
        }
        let mut named = Packing::default();
        for (database, command, args) in commands {
            let reply = replies.value().unwrap_or_default();
            let Some(removals) = pops::by_name(command.command, &args, reply) else {
                named.call(database, command, &args);
                continue;
            };
            for removal in removals.iter().map(OwnedArgs::as_args) {
                let remover = registry().called(&removal, None).expect("it is declared");
                named.call(database, remover, &removal);
            }
        }
        let named = named.take(true).map(|it| it.args).unwrap_or_default();
        self.items = Vec::new();
        put_words(named.as_args().from(0).skip(1), &mut self.items);
    }
}

/// Adds to an RF.FINISH or RF.SEAL the serial number of its group's vote, and then the group, serial number and items of the `others`.
pub fn copies_for<'a>(
    step: &mut OwnedArgs,
    own: &Share,
    others: impl Iterator<Item = (u32, &'a Share)>,
) {
    step.extend([own.serial.to_le_bytes()]);
    for (group, share) in others {
        let [group, serial] = [group.into(), share.serial].map(u64::to_le_bytes);
        step.extend([&group[..], &serial, &share.items]);
    }
}

/// The arguments of RF.SYNC. Its reply is an array of the [`Progress`], and of the parts that are kept for the group `parts_of`.
pub fn sync_args(parts_of: Option<u32>) -> OwnedArgs {
    let mut args = StepKind::Sync.args(NO_ID, &[]);
    args.extend(parts_of.map(|it| u64::from(it).to_le_bytes()));
    args
}

fn sync(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let asker = call.args.get(2).map(number_in).transpose()?;
    let progress = Progress::of(databases);
    if asker.is_some() {
        // The asker may have lost its vote on any open transaction, also on one whose RF.STAGE is still on its way here.
        databases.raise_redo_number(RedoNumber::TrustedFrom, progress.last_vote + 1);
        databases.raise_fence();
    }
    let parts = asker.map(|it| databases.parts_of(it as u32));
    reply.array(2);
    reply.bulk(&progress.encode());
    reply.bulk(&parts.unwrap_or_default());
    Ok(())
}

/// The arguments of RF.TRIM, from groups with the epochs of their last restarts and their synced progress.
pub fn trim_args<'a>(groups: impl Iterator<Item = (u32, u64, &'a Progress)>) -> OwnedArgs {
    let mut args = StepKind::Trim.args(NO_ID, &[]);
    for (group, restarted_at, progress) in groups {
        let [group, restarted_at] = [group.into(), restarted_at].map(u64::to_le_bytes);
        args.extend([&group[..], &restarted_at, &progress.encode()]);
    }
    args
}

fn trim(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    for at in (4..call.len()).step_by(3) {
        let (group, restarted_at) = (number_in(call.arg(at - 2))?, number_in(call.arg(at - 1))?);
        let progress = Progress::decode(call.arg(at)).ok_or(CommandError::NotAnInteger)?;
        let is_needed = |it: &Part| {
            let is_open = it.serial > progress.last_vote || progress.undecided.contains(&it.id);
            is_open && it.id.epoch() >= restarted_at
        };
        let mut needed = Vec::new();
        (Part::all_in(&databases.parts_of(group as u32)).filter(is_needed))
            .for_each(|it| it.put(&mut needed));
        databases.drop_parts(group as u32);
        databases.add_parts(group as u32, &needed);
    }
    reply.ok();
    Ok(())
}

/// The arguments of RF.REDO, for parts in the order of their serial numbers. The step with the last ones names the leader's `term`, the others 0.
pub fn redo_args(term: u64, parts: &[u8]) -> OwnedArgs {
    StepKind::Redo.args(NO_ID, &[&term.to_le_bytes(), parts])
}

fn redo(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let (term, wall) = (number_in(call.arg(2))?, databases.wall_at(call.now));
    for part in Part::all_in(call.arg(3)) {
        if part.serial > databases.redo_number(RedoNumber::LastVote) {
            databases.raise_redo_number(RedoNumber::LastVote, part.serial);
            // TTLs end when they would have.
            let stamp = Call {
                now: Timestamp(call.now.0.saturating_sub(wall.0.saturating_sub(part.at.0))),
                seed: call.seed ^ part.serial,
                ..*call
            };
            let items = PreparedStep::new(part.items);
            staged::apply(databases, &stamp, Items::starting_at(items.words(), 0));
        }
    }
    databases.set_whole_in(term);
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::internal::staged::tests::stage;
    use crate::steps::{resolve_args, Ending, Query, ABORTED, COMMITTED, STAGED};
    use crate::testing::TestGroup;

    const ID: TransactionId = TransactionId(*b"transaction 0001");

    /// Sends the RF.FINISH of a group's first vote, with this part of group 1 from its seventh.
    fn finish(group: &mut TestGroup, items: &str) -> Vec<u8> {
        let share = |serial, items: &str| Share {
            serial,
            ..Share::of(&OwnedArgs::new(items.split(' ')).as_args())
        };
        let (mut step, other) = (Ending::Commit.args(ID), share(7, items));
        copies_for(&mut step, &share(1, ""), [(1, &other)].into_iter());
        group.raw(&step.as_args())
    }

    fn holder(items: &str) -> TestGroup {
        let mut group = TestGroup::new();
        assert_eq!(stage(&mut group, 0, &[0, 1], "0 2 INCR n"), STAGED);
        assert_eq!(finish(&mut group, items), b"+OK\r\n");
        group.raw(&StepKind::Forget.args(ID, &[]).as_args());
        group
    }

    fn pull(holder: &mut TestGroup) -> Vec<u8> {
        let reply = holder.raw(&sync_args(Some(1)).as_args());
        let mut reader = ReplyReader::new(&reply);
        (reader.array().and_then(|_| reader.bulk())).expect("the progress");
        reader.bulk().expect("the parts").to_vec()
    }

    #[test]
    fn a_lost_part_is_redone_once_and_keeps_its_deadline() {
        let parts = pull(&mut holder("0 2 INCR m 0 3 EXPIRE m 100"));
        let mut loser = TestGroup::new();
        loser.advance(30_000);
        for _ in 0..2 {
            loser.raw(&redo_args(1, &parts).as_args());
            assert_eq!([loser.run("GET m"), loser.run("TTL m")], ["$1 1", ":70"]);
        }
        assert_eq!(loser.databases.redo_number(RedoNumber::WholeIn), 1);
    }

    #[test]
    fn a_redone_pop_takes_only_what_it_first_took() {
        let items = OwnedArgs::new("0 2 LPOP q 0 2 INCR n 0 2 RPOP q 0 2 SPOP s".split(' '));
        let mut share = Share::of(&items.as_args());
        share.name_popped(b"*4\r\n$4\r\nlost\r\n:1\r\n$1\r\nb\r\n$-1\r\n");
        let (id, at, mut parts) = (ID, Timestamp(0), Vec::new());
        Part {
            id,
            serial: 1,
            at,
            items: &share.items,
        }
        .put(&mut parts);
        let mut loser = TestGroup::new();
        loser.run("RPUSH q a b c");
        loser.run("SADD s m");
        loser.raw(&redo_args(1, &parts).as_args());
        let state = ["LRANGE q 0 -1", "GET n", "SCARD s"].map(|it| loser.run(it));
        assert_eq!(state, ["*2 $1 a $1 c", "$1 1", ":1"]);
    }

    #[test]
    fn a_part_proves_the_commit_until_its_group_has_finished_and_synced() {
        let progress = |last_vote, undecided: &[TransactionId]| Progress {
            last_vote,
            undecided: undecided.to_vec(),
        };
        for (restarted_at, progress, vote) in [
            (0, progress(6, &[]), COMMITTED),
            (0, progress(7, &[ID]), COMMITTED),
            (0, progress(7, &[]), ABORTED),
            (ID.epoch() + 1, progress(0, &[]), ABORTED),
        ] {
            let mut group = holder("0 2 INCR m");
            group.raw(&trim_args([(1, restarted_at, &progress)].into_iter()).as_args());
            assert_eq!(group.raw(&resolve_args(ID, Query::Vote).as_args()), vote);
            let is_empty = group.databases.groups_with_parts().is_empty();
            assert_eq!(is_empty, vote == ABORTED);
        }
    }

    #[test]
    fn a_coordinator_cannot_commit_after_a_group_has_asked_for_its_parts() {
        let mut group = TestGroup::new();
        assert_eq!(stage(&mut group, 0, &[0, 1], "0 2 INCR n"), STAGED);
        assert_eq!(pull(&mut group), b"");
        assert!(finish(&mut group, "0 2 INCR m").starts_with(b"-TRYAGAIN"));
        assert!(group.databases.is_undecided(ID));
        group.raw(&Ending::Abort.args(ID).as_args());
        assert_eq!(stage(&mut group, 0, &[0, 1], "0 2 INCR n"), b":1\r\n");
    }
}
