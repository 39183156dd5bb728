//! The commands of a leader that has lost its leadership.
//!
//! Those of this node's own clients need no identity. The replica stays in the group, and sees what
//! becomes of its entries: one that is committed in its own term is applied and answered as usual. An
//! entry of another term ends all the remaining ones, whose commands go to the next leader.

use ringfort_cluster::{Monotonic, Term};
use ringfort_commands::scripting::with_code;
use ringfort_protocol::Args;
use ringfort_store::{Databases, Limits};

use super::pending::Commands;
use super::{GroupReplica, InFlight, PendingCommand, ReplySink};
use crate::reply::collector::NEWER;
use crate::reply::io::Forwarded;
use crate::request::line::CommandLine;
use crate::request::target::{ReplyTo, Waiter};

/// The reply to commands that were proposed by a leader that has since been deposed.
pub(crate) const LEADER_LOST: &[u8] = b"-UNKNOWN the group's leader was lost while the command was under way: it may have been applied or not\r\n";
/// The reply to commands that will not be applied here, and cannot be sent elsewhere.
pub(crate) const NOT_PROPOSED: &[u8] =
    b"-TRYAGAIN the group's leader has changed; the command was not applied\r\n";

/// A replica that waits to see what becomes of the entries that it proposed as the leader.
#[derive(Clone, Copy)]
pub(super) struct Deposed {
    term: Term,
    until: Monotonic,
}

/// The commands of a turn, with the bytes of its writes and of its reads.
type TurnView<'a> = (&'a Commands, &'a [u8], &'a [u8]);

impl InFlight {
    /// This turn and the later ones without writes.
    fn views(&self) -> impl Iterator<Item = TurnView<'_>> {
        let turns = std::iter::once(self).chain(&self.later);
        turns.map(|it| (&it.commands, &it.entry[..], &it.reads[..]))
    }
}

fn each_command<'a>(
    (commands, writes, reads): TurnView<'a>,
) -> impl Iterator<Item = (&'a PendingCommand, Args<'a>)> {
    commands.list.iter().map(move |it| match it.is_read {
        true => (it, it.args_in(reads, &commands.reads)),
        false => (it, it.args_in(writes, &commands.writes)),
    })
}

impl GroupReplica {
    /// Whether commands survive a loss of leadership.
    fn resubmits(&self) -> bool {
        self.meta.is_none()
    }

    /// Whether new commands must wait, because earlier ones may yet have to be sent again.
    #[inline]
    pub fn is_deposed(&self) -> bool {
        self.deposed.is_some()
    }

    /// The replica no longer leads in `term`. Its own clients wait for their entries `until` then.
    pub fn depose(&mut self, term: Term, until: Monotonic, replies: &mut impl ReplySink) {
        // A group of one keeps no entries for this.
        if !self.resubmits() || self.in_flight.iter().any(|it| it.entry.is_empty()) {
            return self.abandon(LEADER_LOST, replies);
        }
        self.codes.invalidate(Some(self.replica.last_index()));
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
        if !self.in_flight.is_empty() || self.awaits_verdict() {
            self.deposed.get_or_insert(Deposed { term, until });
        }
    }

    /// Gives up on the entries of a deposed leader if it has waited too long for them.
    pub fn expire_deposed(&mut self, now: Monotonic, replies: &mut impl ReplySink) {
        if self.deposed.is_some_and(|it| now >= it.until) {
            self.abandon(LEADER_LOST, replies);
        }
    }

    /// A deposed leader is about to apply an entry of this term.
    #[cold]
    pub(super) fn check_deposed(&mut self, term: Term, replies: &mut impl ReplySink) {
        // It had applied an entry of its term, so another term can only be a later one.
        if self.deposed.is_some_and(|it| it.term != term) || planted!(SurvivorResubmitted) {
            let turns = self.in_flight.iter().flat_map(InFlight::views);
            let commands = self.to_resubmit(turns, replies);
            self.returned.extend(commands);
            self.in_flight.clear();
        }
    }

    /// To be called after entries were applied. If the wait of a deposed leader is over, returns the
    /// commands whose entries are lost, in order.
    #[inline]
    pub fn take_lost_commands(&mut self) -> Option<Vec<Forwarded>> {
        let is_over = self.in_flight.is_empty() && !self.awaits_verdict();
        self.deposed.take_if(|_| is_over)?;
        Some(std::mem::take(&mut self.returned))
    }

    /// Takes the commands out of the current turn, which will not be proposed, for the next leader.
    pub fn take_turn(&mut self, replies: &mut impl ReplySink) -> Vec<Forwarded> {
        let mut commands = Vec::new();
        if self.resubmits() && !self.is_idle() {
            commands = self.to_resubmit([self.open_turn()].into_iter(), replies);
            self.turn.commands.clear();
        }
        self.refuse(NOT_PROPOSED, replies);
        commands
    }

    fn open_turn(&self) -> TurnView<'_> {
        let turn = &self.turn;
        (&turn.commands, self.writes.built(), turn.reads.built())
    }

    /// Copies the commands of turns that will never be applied. Refuses those that cannot be sent.
    fn to_resubmit<'a>(
        &self,
        turns: impl Iterator<Item = TurnView<'a>>,
        replies: &mut impl ReplySink,
    ) -> Vec<Forwarded> {
        let (codes, mut commands) = (self.unapplied_codes(), Vec::new());
        for (pending, args) in turns.flat_map(each_command) {
            match pending.target.waiter {
                Waiter::Nobody | Waiter::Eviction => {}
                // It has lost its RF.AFTER, so the whole read is repeated.
                Waiter::Part { .. } if pending.is_read && pending.is_atomic => {
                    let refusal = format!("{NEWER}{} {}\r\n", self.id, self.applied.0 .0);
                    replies.answer(pending, refusal.as_bytes());
                }
                Waiter::Blocked(_) | Waiter::Settlement(_) => {
                    replies.reply(pending, &args, NOT_PROPOSED);
                }
                _ if pending.is_atomic && !pending.is_read => {
                    replies.reply(pending, &args, NOT_PROPOSED);
                }
                _ => {
                    let Some(mut command) = Forwarded::again(pending, &args, self.id) else {
                        continue;
                    };
                    let restore =
                        || with_code(&args, &codes).or_else(|| with_code(&args, &self.databases));
                    if let Some(args) = pending.command.is_writing_script.then(restore).flatten() {
                        command.line = CommandLine::of(args);
                    }
                    commands.push(command);
                }
            }
        }
        commands
    }

    /// The code that unapplied entries bring. The calls in them only name it.
    fn unapplied_codes(&self) -> Databases {
        let mut codes = Databases::new(0, self.databases.seed(), Limits::default());
        let turns = self.in_flight.iter().flat_map(InFlight::views);
        for (pending, args) in turns.chain([self.open_turn()]).flat_map(each_command) {
            if pending.command.command.name == "RF.CODE" {
                codes.put_code(args.at(1), args.at(2));
            }
        }
        codes
    }
}
