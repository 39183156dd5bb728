//! The commands of a leader that has lost its leadership.
//!
//! Those of this node's own clients need no identity. The replica stays in the group, and sees what
//! becomes of its entries: one that is committed in its own term is applied and answered as usual. An
//! entry of another term ends all the remaining ones, whose commands go to the next leader.

use super::proposals::{each_command, TurnView, LEADER_LOST};
use ringfort_cluster::{Monotonic, Term};
use ringfort_commands::scripting::with_code;
use ringfort_store::{Databases, Limits};

use super::{GroupReplica, ReplySink};
use crate::reply::io::Forwarded;
use crate::request::line::CommandLine;
use crate::request::target::Waiter;

/// The reply to commands that will not be applied here, and cannot be sent elsewhere.
pub(crate) const NOT_PROPOSED: &[u8] =
    b"-TRYAGAIN the group's leader has changed; the command was not applied\r\n";

impl GroupReplica {
    /// Whether commands survive a loss of leadership.
    fn resubmits(&self) -> bool {
        self.meta.is_none()
    }

    /// Whether new commands must wait, because earlier ones may yet have to be sent again.
    #[inline]
    pub fn is_deposed(&self) -> bool {
        self.proposals.is_deposed()
    }

    /// The replica no longer leads in `term`. Its own clients wait for their entries `until` then.
    pub fn depose(&mut self, term: Term, until: Monotonic, replies: &mut impl ReplySink) {
        // A group of one keeps no entries for this.
        if !self.resubmits()
            || self
                .proposals
                .in_flight
                .iter()
                .any(|it| it.entry.is_empty())
        {
            return self.abandon(LEADER_LOST, replies);
        }
        self.forget_codes();
        self.proposals
            .depose(term, until, self.awaits_verdict(), replies);
    }

    /// Gives up on the entries of a deposed leader if it has waited too long for them.
    pub fn expire_deposed(&mut self, now: Monotonic, replies: &mut impl ReplySink) {
        if self.proposals.is_overdue(now) {
            self.abandon(LEADER_LOST, replies);
        }
    }

    /// A deposed leader is about to apply an entry of this term.
    #[cold]
    pub(super) fn check_deposed(&mut self, term: Term, replies: &mut impl ReplySink) {
        // It had applied an entry of its term, so another term can only be a later one.
        if self.proposals.are_of_other_term(term) || planted!(SurvivorResubmitted) {
            let turns = self.proposals.views();
            let commands = self.to_resubmit(turns, replies);
            self.proposals.give_back(commands);
        }
    }

    /// To be called after entries were applied. If the wait of a deposed leader is over, returns the
    /// commands whose entries are lost, in order.
    #[inline]
    pub fn take_lost_commands(&mut self) -> Option<Vec<Forwarded>> {
        self.proposals.is_deposed().then_some(())?;
        self.proposals.take_returned(self.awaits_verdict())
    }

    /// Takes the commands out of the current turn, which will not be proposed, for the next leader.
    pub fn take_turn(&mut self, replies: &mut impl ReplySink) -> Vec<Forwarded> {
        let mut commands = Vec::new();
        if self.resubmits() && !self.is_idle() {
            commands = self.to_resubmit([self.turn.view()].into_iter(), replies);
            self.turn.commands.clear();
        }
        self.refuse(NOT_PROPOSED, replies);
        commands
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
                Waiter::Blocked(_) | Waiter::Settlement(_) => {
                    replies.reply(pending, &args, NOT_PROPOSED);
                }
                _ if pending.is_atomic => {
                    replies.reply(pending, &args, NOT_PROPOSED);
                }
                _ => {
                    let Some(mut command) = Forwarded::again(pending, &args, self.id) else {
                        continue;
                    };
                    let restore =
                        || with_code(&args, &codes).or_else(|| with_code(&args, &self.databases));
                    if let Some(args) = pending.command.is_writing_script.then(restore).flatten() {
                        command.line = CommandLine::of(args).into();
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
        let turns = self.proposals.views();
        for (pending, args) in turns.chain([self.turn.view()]).flat_map(each_command) {
            if pending.command.command.name == "RF.CODE" {
                codes.put_code(args.at(1), args.at(2));
            }
        }
        codes
    }
}
