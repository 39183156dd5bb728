//! The leaders' part in keeping transactions whole after a power cut (docs/design/power-cuts.md). They drop the parts that other groups
//! have synced, and repair a group that has lost its own.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::suspects::TERMS_FORGOTTEN_MAX;
use ringfort_cluster::{timers, GroupId};
use ringfort_commands::internal::parts::Part;
use ringfort_commands::internal::redo::{redo_args, sync_args, trim_args, Progress};
use ringfort_commands::steps::{Answer, Ending};
use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::OwnedArgs;
use ringfort_store::RedoNumber;

use super::{steps, TxnHost};
use crate::context::Context;
use crate::group::repair::Repair;
use crate::os::reached;
use crate::reply::io::Forwarded;
use crate::request::line::CommandLine;
use crate::request::target::ReplyTo;

/// A group is asked to sync in every cycle while the parts that another keeps for it are larger.
const KEPT_BYTES_MAX: usize = 256 << 10;
/// An RF.REDO takes no further part beyond this size.
const REDO_BYTES_MAX: usize = 1 << 20;

/// What a worker asks of the groups whose parts its own groups keep.
#[derive(Default)]
pub(super) struct Syncs {
    awaited: BTreeSet<GroupId>,
    /// The answers since the last cycle, each with the epoch of its group's last restart before the question.
    answers: BTreeMap<GroupId, (u64, Progress)>,
}

/// To be called once per cycle.
pub(super) fn on_cycle(host: &mut impl TxnHost) {
    let answers = std::mem::take(&mut host.transactions().syncs.answers);
    let cycles = host.cx().clock.cycles;
    let is_due = cycles.is_multiple_of(timers::cycles(timers::PARTS_SYNC));
    for place in host.cx().active.places().to_vec() {
        let group = &host.cx().groups[place];
        if !group.leads() {
            continue;
        }
        let (own, kept) = (group.id, group.databases.groups_with_parts());
        let term = group.replica.term().0;
        if is_due
            && (TERMS_FORGOTTEN_MAX / 2..TERMS_FORGOTTEN_MAX).contains(&group.terms_unchecked())
        {
            send(host, own, redo_args(term, b""), ReplyTo::NOBODY);
        }
        let answer =
            |&(id, _): &(u32, usize)| answers.get(&GroupId(id)).map(|it| (id, it.0, &it.1));
        let mut synced = kept.iter().filter_map(answer).peekable();
        if synced.peek().is_some() {
            send(host, own, trim_args(synced), ReplyTo::NOBODY);
        }
        for &(id, _) in kept.iter().filter(|it| is_due || it.1 > KEPT_BYTES_MAX) {
            request_sync(host, GroupId(id));
        }
        warn_of_long_repair(host.cx_mut(), place);
        repair(host, place);
    }
}

fn send(host: &mut impl TxnHost, group: GroupId, step: OwnedArgs, target: ReplyTo) {
    host.hand_over(Forwarded {
        group,
        database: 0,
        target,
        line: CommandLine::of(step).into(),
    });
}

/// The progress and the parts in the reply to an RF.SYNC.
fn read_sync(reply: &[u8]) -> Option<(Progress, &[u8])> {
    if Answer::of(reply) == Answer::Done {
        return Some((Progress::END, b""));
    }
    let mut reader = ReplyReader::new(reply);
    reader.array()?;
    Some((Progress::decode(reader.bulk()?)?, reader.bulk()?))
}

fn request_sync<H: TxnHost>(host: &mut H, group: GroupId) {
    if host.transactions().syncs.awaited.insert(group) {
        let restarted_at = host.cx().shared.topology.restarted_at(group).0;
        let target = host.call_back_later(move |host: &mut H, reply| {
            let syncs = &mut host.transactions().syncs;
            syncs.awaited.remove(&group);
            (syncs.answers).extend(read_sync(&reply).map(|it| (group, (restarted_at, it.0))));
        });
        send(host, group, sync_args(None), target);
    }
}

/// The groups that may keep parts. One that has joined another keeps its own until it is retired.
fn all_groups(cx: &Context) -> Vec<GroupId> {
    let known = cx.reader.map.remembered().iter().copied();
    let may_keep = |it: &GroupId| cx.log.wal.is_some() && !cx.is_retired(*it);
    known.filter(may_keep).collect()
}

fn warn_of_long_repair(cx: &mut Context, place: usize) {
    let Some(repair) = &mut cx.groups[place].repair else {
        return;
    };
    repair.cycles += 1;
    if (repair.cycles).is_multiple_of(timers::cycles(timers::REPAIR_WARNING)) {
        let answered = Vec::from_iter(repair.undecided.keys().copied());
        let silent = all_groups(cx)
            .into_iter()
            .filter(|it| !answered.contains(it));
        let (group, waiting_for) = (
            cx.groups[place].id.name(),
            Vec::from_iter(silent.map(|it| it.0)),
        );
        tracing::warn!(%group, ?waiting_for, "a group that has lost power serves no command until it has asked all others for the transactions that it may have lost");
    }
}

/// Takes the next steps of a repair, if the group at `place` needs one.
fn repair<H: TxnHost>(host: &mut H, place: usize) {
    host.cx_mut().groups[place].update_repair();
    if host.cx().groups[place].repair.is_none() {
        return;
    }
    steps::track_locks(host, place);
    let all = all_groups(host.cx());
    let group = &mut host.cx_mut().groups[place];
    let (own, term) = (group.id, group.replica.term());
    let last_vote = group.databases.redo_number(RedoNumber::LastVote);
    let repair = group.repair.as_mut().expect("it was checked");
    repair.has_all_parts |= all.iter().all(|it| repair.undecided.contains_key(it));
    let mut steps = repair.next_steps(own, &all);
    if steps.is_empty() && repair.awaited.is_empty() {
        steps.push((own, repair.next_redo(last_vote, term.0), true));
    }
    (repair.awaited).extend(steps.iter().filter(|it| it.2).map(|it| it.0));
    for (to, step, is_awaited) in steps {
        let then = move |host: &mut H, reply: Vec<u8>| {
            let group = &host.cx().groups[place];
            if (group.id, group.replica.term()) == (own, term) {
                on_repair_reply(host, place, to, &reply);
            }
        };
        let target = is_awaited.then(|| host.call_back_later(then));
        send(host, to, step, target.unwrap_or(ReplyTo::NOBODY));
    }
}

/// If the reply brings no progress, the next cycle tries again.
fn on_repair_reply(host: &mut impl TxnHost, place: usize, from: GroupId, reply: &[u8]) {
    let cx = host.cx_mut();
    let group = &mut cx.groups[place];
    let restarted_at = cx.shared.topology.restarted_at(group.id).0;
    let last_vote = group.databases.redo_number(RedoNumber::LastVote);
    let Some(state) = &mut group.repair else {
        return;
    };
    state.awaited.remove(&from);
    if let Some((progress, parts)) = read_sync(reply) {
        let is_redone = from == group.id && Answer::of(reply) == Answer::Done;
        let is_news = is_redone || state.undecided.get(&from) != Some(&progress.undecided);
        state.undecided.insert(from, progress.undecided);
        state.add_parts(parts, restarted_at, last_vote);
        if is_news {
            repair(host, place);
        }
    }
}

impl Repair {
    /// The steps that are needed before anything is redone, each with its group and whether its reply is awaited.
    ///
    /// A lost part may follow one of the group's own undecided transactions, so these must end first. And no other group may
    /// be left to ask for a lost vote, because the group keeps no record of what it redoes.
    fn next_steps(&self, own: GroupId, all: &[GroupId]) -> Vec<(GroupId, OwnedArgs, bool)> {
        let mut steps = Vec::new();
        for &group in all.iter().filter(|it| !self.awaited.contains(it)) {
            let Some(undecided) = self.undecided.get(&group) else {
                steps.push((group, sync_args(Some(own.0)), true));
                continue;
            };
            let before = steps.len();
            let committed = undecided.iter().filter(|it| self.committed.contains(it));
            steps.extend(committed.map(|id| (group, Ending::Commit.args(*id), false)));
            if steps.len() > before || group == own && !undecided.is_empty() {
                steps.push((group, sync_args(None), true));
            }
        }
        steps
    }

    /// Parts from before the group has restarted empty are void.
    fn add_parts(&mut self, parts: &[u8], restarted_at: u64, last_vote: u64) {
        for part in Part::all_in(parts).filter(|it| it.id.epoch() >= restarted_at) {
            if self.committed.insert(part.id) && part.serial > last_vote {
                reached("lost parts found", 1);
                part.put(self.lost.entry(part.serial).or_default());
            }
        }
    }

    fn next_redo(&self, last_vote: u64, term: u64) -> OwnedArgs {
        let mut parts = Vec::new();
        for (_, part) in self.lost.range(last_vote + 1..) {
            if parts.len() > REDO_BYTES_MAX {
                return redo_args(0, &parts);
            }
            parts.extend_from_slice(part);
        }
        redo_args(term, &parts)
    }
}
