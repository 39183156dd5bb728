//! Ends a command that is in flight: by its reply, by its record at the group, or as a failure.

use ringfort_cluster::{GroupId, NodeId};
use ringfort_store::WriteOutcome;

use super::{
    reads, refused, ForwardAction, ForwardView, Forwarding, Held, Sent, OVERTAKEN, REFUSAL_LOST,
    REPLIES_AVERAGED, UNKNOWN,
};
use crate::forward::unblock::{UnblockReason, WaiterId};
use crate::forward::wire::Unblock;
use crate::membership::shutdown::ShutdownHandshake;
use crate::reply::io::Forwarded;
use crate::request::identity::{IN_DOUBT, SKIPPED};

impl Forwarding {
    pub(super) fn take_sent(&mut self, request: u64) -> Option<Sent> {
        let sent = self.sent.remove(&request)?;
        self.needs_retry |= !self.families.is_empty();
        if let Some(id) = sent.held.waiter_id() {
            self.blocked.remove(&id);
        }
        if sent.record.is_none() {
            Self::remove_read(&mut self.unlogged_reads, &sent.held, request);
        }
        Some(sent)
    }

    /// Returns the command that a reply belongs to, unless it was given up or is not answered yet.
    pub(in crate::forward) fn on_reply(
        &mut self,
        request: u64,
        reply: &[u8],
        view: &impl ForwardView,
    ) -> Option<Forwarded> {
        let group = view.group_of_request(request);
        self.leaderless.remove(&group);
        if let Some(leader) = self.take_settling(group, request) {
            self.on_settled(group, leader, reply, view);
            return None;
        }
        if reply == IN_DOUBT {
            if self.sent.contains_key(&request) {
                self.doubt(group, view);
            }
            return None;
        }
        if self.has_missed_a_write(group, request) {
            return None;
        }
        let mut sent = self.take_sent(request)?;
        if reply == SKIPPED {
            sent.held.renew_wait(sent.at, Some(sent.to), view);
            // The next sequence number may be behind the fence too.
            let doubt = self.doubt(group, view);
            doubt.needs_fence = true;
            doubt.first_skipped.get_or_insert(sent.held.number);
            self.hold_again(sent.held);
            return None;
        }
        if reply.is_empty() && sent.held.may_block() && !planted!(WaiterLostWithLink) {
            // It was cancelled and has taken nothing.
            self.needs_retry = true;
            self.hold_again(sent.held);
            return None;
        }
        self.reply_bytes_mean -= self.reply_bytes_mean.div_ceil(REPLIES_AVERAGED);
        self.reply_bytes_mean += reply.len() / REPLIES_AVERAGED;
        self.held_bytes -= sent.held.cost();
        if sent.held.is_write() && !sent.held.may_block() {
            view.count_write(view.now().since_us(sent.at));
        }
        self.note_answered(&sent, reply);
        self.acknowledge_if_large(group, view);
        Some(sent.held.command)
    }

    pub(super) fn answer_unblocked(&mut self, held: &Held, reason: UnblockReason) {
        self.held_bytes -= held.cost();
        let action = ForwardAction::Unblocked(held.command.target, reason);
        self.actions.push_back(action);
    }

    /// Unblocks a blocking command that is held or in flight.
    pub(in crate::forward) fn unblock(
        &mut self,
        group: GroupId,
        id: WaiterId,
        reason: UnblockReason,
    ) {
        let unconditional = reason.unconditional();
        if let Some(&request) = self.blocked.get(&id) {
            if let Some(sent) = self.sent.get_mut(&request) {
                // For the case that the node refuses the command.
                sent.held.unblocked = sent.held.unblocked.or(unconditional);
                sent.held.has_timed_out |= unconditional.is_none();
                let action =
                    ForwardAction::SendUnblock(sent.to, Unblock::new(request, group, reason));
                self.actions.push_back(action);
            }
        } else if let Some(queue) = self.held.get_mut(&group) {
            let is_match = |held: &Held| WaiterId::of(&held.command.target) == Some(id);
            match (queue.iter().position(is_match), unconditional) {
                (Some(at), None) => queue[at].has_timed_out = true,
                (Some(at), Some(reason)) => {
                    let held = queue.remove(at).expect("it was just found");
                    self.answer_unblocked(&held, reason);
                }
                (None, _) => {}
            }
        }
    }

    /// Stops waiting for the replies to the selected in-flight commands. `outcome_of` tells what the
    /// group has recorded under a sequence number. A command is answered from its record, or held for
    /// a retry if that is safe and keeps its order. Otherwise it fails. `leader` is the other node
    /// that has reported the outcomes, if one has.
    pub(super) fn give_up<'a>(
        &mut self,
        select: impl Fn(&Sent, &ShutdownHandshake) -> bool,
        outcome_of: impl Fn(u64) -> WriteOutcome<'a>,
        leader: Option<NodeId>,
        view: &impl ForwardView,
    ) {
        let selected = self.sent.iter().filter(|it| select(it.1, &self.handshake));
        let mut requests: Vec<_> = selected.map(|(id, it)| (it.held.number, *id)).collect();
        requests.sort_unstable();
        let take = |(_, request)| {
            let sent = self.take_sent(request)?;
            // A group that has restarted empty has no record even of a write that was applied.
            let has_restarted = view.restarted_at(sent.held.group()) != sent.restarted_at;
            let record = sent.record.filter(|_| !has_restarted);
            let outcome = record.map_or(WriteOutcome::Unknown, &outcome_of);
            Some((request, sent, outcome))
        };
        let lost: Vec<_> = requests.into_iter().filter_map(take).collect();
        let applied = lost
            .iter()
            .map(|it| (&it.1, it.2 != WriteOutcome::NotApplied));
        let reads = reads::overtaken(applied.clone().map(|it| (&it.0.held, it.1)));
        let overtaken = reads.into_iter().zip(refused::overtaken(applied));
        for ((request, sent, outcome), (is_overtaken, was_refused)) in
            lost.into_iter().zip(overtaken)
        {
            if let WriteOutcome::Applied(reply) = outcome {
                self.held_bytes -= sent.held.cost();
                self.note_answered(&sent, reply);
                // The leader may have put back what it took for a client that is gone.
                let is_gone = sent.held.unblocked.is_some_and(UnblockReason::is_gone);
                let reply = if is_gone { &[] } else { reply };
                (self.actions).push_back(ForwardAction::Answer(sent.held.command, reply.to_vec()));
                continue;
            }
            // The write after a logged read may have been answered already.
            let is_logged = sent.record.is_some() && outcome == WriteOutcome::Unknown;
            let Sent { held, to, .. } = sent;
            // A deposed leader that has not logged a read has logged no later write to its key. One
            // that still leads may yet log a transaction step, which no fence stops.
            let is_cut_off = outcome == WriteOutcome::NotApplied && Some(to) != leader;
            // If it stayed blocked there, it would take the next element and lose it.
            if held.may_block() {
                let unblock = Unblock::new(request, held.group(), UnblockReason::Gone);
                let action = ForwardAction::SendUnblock(to, unblock);
                self.actions.push_back(action);
            }
            if outcome == WriteOutcome::Unknown && !held.is_repeatable() {
                self.fail(&held, UNKNOWN);
            } else if (is_overtaken && !is_cut_off || is_logged) && !planted!(ReadNotLogged) {
                self.fail(&held, OVERTAKEN);
            } else if was_refused && !planted!(NoOpNotLogged) {
                self.fail(&held, REFUSAL_LOST);
            } else {
                self.hold_again(held);
            }
        }
    }
}
