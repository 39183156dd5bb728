//! The turns whose entries a replica has proposed and not applied yet, also after it has lost its leadership.

use std::collections::VecDeque;

use bytes::Bytes;
use ringfort_cluster::entry::Omission;
use ringfort_cluster::{Index, Monotonic, NodeId, Stamp, Term};
use ringfort_protocol::Args;

use super::pending::{Commands, PendingCommand};
use super::replies::ReplySink;
use super::turn::Attached;
use crate::reply::io::Forwarded;
use crate::request::target::{ReplyTo, Waiter};

/// The reply to commands that were proposed by a leader that has since been deposed.
pub(crate) const LEADER_LOST: &[u8] = b"-UNKNOWN the group's leader was lost while the command was under way: it may have been applied or not\r\n";

/// A turn that has ended. If it has writes, its entry was proposed and is not applied yet.
pub(super) struct InFlight {
    pub index: Index,
    pub stamp: Stamp,
    pub began_at: u64,
    pub semantics: u16,
    pub commands: Commands,
    /// Its entry, in case that is lost. Empty if the group has no other member.
    pub entry: Bytes,
    pub reads: Bytes,
    /// Later turns without writes. They wait, because their connections may have sent these writes.
    pub later: Vec<InFlight>,
    /// The lookups of its first commands have started.
    pub is_prefetched: bool,
    pub attached: Vec<Attached>,
    pub omissions: Vec<(NodeId, Omission)>,
}

impl InFlight {
    /// Fails its commands from position `first` on, and the reads that wait for it.
    pub fn fail(&self, first: usize, reply: &[u8], replies: &mut impl ReplySink) {
        fail_all(&self.commands.list[first..], reply, replies);
        for later in &self.later {
            fail_all(&later.commands.list, reply, replies);
        }
    }
}

pub(super) fn fail_all(commands: &[PendingCommand], reply: &[u8], replies: &mut impl ReplySink) {
    for pending in commands {
        pending.abandon(reply, replies);
    }
}

/// The commands of a turn, with the bytes of its writes and of its reads.
pub(super) type TurnView<'a> = (&'a Commands, &'a [u8], &'a [u8]);

/// A replica that waits to see what becomes of the entries that it proposed as the leader.
#[derive(Clone, Copy)]
struct Deposed {
    term: Term,
    until: Monotonic,
}

impl InFlight {
    /// This turn and the later ones without writes.
    fn views(&self) -> impl Iterator<Item = TurnView<'_>> {
        let turns = std::iter::once(self).chain(&self.later);
        turns.map(|it| (&it.commands, &it.entry[..], &it.reads[..]))
    }
}

pub(super) fn each_command<'a>(
    (commands, writes, reads): TurnView<'a>,
) -> impl Iterator<Item = (&'a PendingCommand, Args<'a>)> {
    commands.list.iter().map(move |it| match it.is_read {
        true => (it, it.args_in(reads, &commands.reads)),
        false => (it, it.args_in(writes, &commands.writes)),
    })
}

#[derive(Default)]
pub(super) struct Proposals {
    /// In log order.
    pub in_flight: VecDeque<InFlight>,
    /// Set while they are from a term in which this replica no longer leads.
    deposed: Option<Deposed>,
    /// The commands of such entries that were lost.
    returned: Vec<Forwarded>,
}

impl Proposals {
    #[inline(always)]
    pub fn push(&mut self, turn: InFlight) {
        let last = self.in_flight.back();
        debug_assert!(
            last.is_none_or(|it| it.index < turn.index),
            "invariant 9: in log order"
        );
        self.in_flight.push_back(turn);
    }

    pub fn views(&self) -> impl Iterator<Item = TurnView<'_>> {
        self.in_flight.iter().flat_map(InFlight::views)
    }

    /// Fails all commands. They may still be applied.
    pub fn abandon(&mut self, reply: &[u8], replies: &mut impl ReplySink) {
        self.deposed = None;
        for turn in self.in_flight.drain(..) {
            turn.fail(0, reply, replies);
        }
    }

    /// The replica no longer leads in `term`. Its own clients wait `until` then, also for a script that `awaits_verdict`.
    pub fn depose(
        &mut self,
        term: Term,
        until: Monotonic,
        awaits_verdict: bool,
        replies: &mut impl ReplySink,
    ) {
        for turn in &mut self.in_flight {
            let later = turn.later.iter_mut().map(|it| &mut it.commands);
            let all = std::iter::once(&mut turn.commands).chain(later);
            // Other nodes ask the next leader.
            let is_asked_again = |it: &&mut PendingCommand| {
                matches!(
                    it.target.waiter,
                    Waiter::Remote { .. } | Waiter::Settlement(_)
                )
            };
            for pending in all.flat_map(|it| &mut it.list).filter(is_asked_again) {
                pending.abandon(LEADER_LOST, replies);
                pending.target = ReplyTo::NOBODY;
            }
        }
        if !self.in_flight.is_empty() || awaits_verdict {
            self.deposed.get_or_insert(Deposed { term, until });
        }
    }

    #[inline]
    pub fn is_deposed(&self) -> bool {
        self.deposed.is_some()
    }

    pub fn is_overdue(&self, now: Monotonic) -> bool {
        self.deposed.is_some_and(|it| now >= it.until)
    }

    /// Whether it was deposed in another term than this one.
    pub fn are_of_other_term(&self, term: Term) -> bool {
        self.deposed.is_some_and(|it| it.term != term)
    }

    /// The entries are lost, and these are their commands.
    pub fn give_back(&mut self, commands: Vec<Forwarded>) {
        self.returned.extend(commands);
        self.in_flight.clear();
    }

    /// Ends the wait of a deposed leader, if it is over.
    pub fn take_returned(&mut self, awaits_verdict: bool) -> Option<Vec<Forwarded>> {
        let is_over = self.in_flight.is_empty() && !awaits_verdict;
        self.deposed.take_if(|_| is_over)?;
        Some(std::mem::take(&mut self.returned))
    }
}
