//! The sender's side of a worker's session: numbers its commands, and tells each group which replies
//! have arrived, so that the group can drop them.

use std::collections::BTreeMap;

use ringfort_cluster::{timers, GroupId};
use ringfort_commands::internal::sessions::acknowledge_args;
use ringfort_protocol::replies::is_null;
use ringfort_protocol::Proto;
use ringfort_store::WriteId;

use super::{ForwardAction, ForwardView, Forwarding, Sent};
use crate::forward::wire::Head;
use crate::os::scaled;
use crate::request::identity::{SessionRequest, SEQUENCE_MAX, SEQUENCE_PER_MS};

/// Sequence numbers are consecutive until they are this far behind the wall clock.
const SEQUENCE_LAG_MS: u64 = 1000;

/// What a record costs at its group in addition to the reply.
const RECORD_BYTES: usize = 16;
/// Records of this size are acknowledged on the next tick. Fewer are not worth a log entry.
const ACK_BYTES: usize = 4 << 10;
/// Records of this size are acknowledged at once.
const ACK_AT_ONCE_BYTES: usize = 1 << 20;

/// The session's state for one group.
#[derive(Default)]
pub(super) struct GroupSession {
    /// The last sequence number.
    pub sequence: u64,
    /// The size of the records that are no longer needed, and the highest sequence number of them.
    answered_bytes: usize,
    answered_last: u64,
    /// Those among them that belong to blocking commands.
    answered_blocking: Vec<u64>,
    /// When it was last acknowledged, by the wall clock.
    acknowledged_ms: u64,
}

/// The lowest sequence numbers whose records a group must keep.
#[derive(Clone, Copy)]
struct Needed {
    below: u64,
    blocking_below: u64,
}

impl Forwarding {
    #[inline]
    pub(super) fn group_session(&mut self, group: GroupId) -> &mut GroupSession {
        self.groups.entry(group)
    }

    pub(super) fn request_of(&self, group: GroupId, sequence: u64) -> SessionRequest {
        let session = self.session;
        SessionRequest::new(WriteId { session, sequence }, group)
    }

    #[inline]
    pub(super) fn next_request(
        &mut self,
        group: GroupId,
        view: &impl ForwardView,
    ) -> SessionRequest {
        // Whatever the clock shows, numbers must remain for the commands.
        let clock = (view.wall_ms().saturating_mul(SEQUENCE_PER_MS)).min(SEQUENCE_MAX / 16 * 15);
        let last = &mut self.group_session(group).sequence;
        let previous = *last;
        *last = match *last + SEQUENCE_LAG_MS * SEQUENCE_PER_MS < clock {
            true => clock,
            false => (*last).max(super::PROBE) + 1,
        };
        let sequence = *last;
        assert!(
            sequence > previous,
            "invariant 21: no identity is used twice"
        );
        self.request_of(group, sequence)
    }

    /// The header of a command of the session itself.
    pub(super) fn own_head(&self, request: SessionRequest, view: &impl ForwardView) -> Head {
        let group = view.group_of_request(request.request);
        Head {
            request: request.request,
            session: request.session,
            round: self.round(group),
            restarted_at: view.restarted_at(group),
            group,
            database: 0,
            proto: Proto::Resp2,
            untouched: false,
            report_from: crate::metrics::slowlog::ReportFrom::NEVER,
            is_first: false,
        }
    }

    /// The record of a command is no longer needed.
    #[inline]
    pub(super) fn note_answered(&mut self, sent: &Sent, reply: &[u8]) {
        let Some(sequence) = sent.record else {
            return;
        };
        let (group, may_block) = (sent.held.group(), sent.held.may_block());
        if may_block && (reply.is_empty() || is_null(reply)) {
            return;
        }
        let session = self.group_session(group);
        session.answered_bytes += RECORD_BYTES + reply.len();
        match may_block {
            true => session.answered_blocking.push(sequence),
            false => session.answered_last = session.answered_last.max(sequence),
        }
    }

    #[inline]
    pub(super) fn acknowledge_if_large(&mut self, group: GroupId, view: &impl ForwardView) {
        if self.group_session(group).answered_bytes >= ACK_AT_ONCE_BYTES {
            self.acknowledge(Some(group), view);
        }
    }

    /// Acknowledges replies once enough have accumulated, for the group `only` or for all groups.
    #[cold]
    pub(super) fn acknowledge(&mut self, only: Option<GroupId>, view: &impl ForwardView) {
        let all = only
            .as_ref()
            .map_or(self.groups.ids(), std::slice::from_ref)
            .iter()
            .copied();
        let is_due = |group: &GroupId| {
            let bytes = self.groups[*group].answered_bytes;
            bytes >= scaled(ACK_BYTES) && !self.has_waiting(*group)
        };
        let none_needed = |group: GroupId| {
            let below = self.groups[group].sequence + 1;
            let blocking_below = below;
            Needed {
                below,
                blocking_below,
            }
        };
        let due = all.filter(is_due).map(|it| (it, none_needed(it)));
        let mut due: BTreeMap<GroupId, Needed> = due.collect();
        let kept_alive_ms = view
            .wall_ms()
            .saturating_sub(timers::ms(timers::SESSION_KEEP_ALIVE));
        for sent in self.sent.values().filter(|_| only.is_none()) {
            let group = sent.held.group();
            let is_old = |sequence| sequence / SEQUENCE_PER_MS < kept_alive_ms;
            if sent.record.is_some_and(is_old) && self.groups[group].acknowledged_ms < kept_alive_ms
            {
                due.insert(group, none_needed(group));
            }
        }
        if due.is_empty() {
            return;
        }
        for sent in self.sent.values().filter(|_| !planted!(AcknowledgedEarly)) {
            if let Some((needed, sequence)) = due.get_mut(&sent.held.group()).zip(sent.record) {
                let lowest = match sent.held.may_block() {
                    true => &mut needed.blocking_below,
                    false => &mut needed.below,
                };
                *lowest = sequence.min(*lowest);
            }
        }
        for (group, needed) in due {
            self.send_acknowledgement(group, needed, view);
        }
    }

    /// It may get lost, because the next one covers the same records.
    fn send_acknowledgement(&mut self, group: GroupId, needed: Needed, view: &impl ForwardView) {
        let to = self.next_node(group, view);
        if to.is_none() && !view.leads(group) {
            // Not at once again, with every reply.
            self.group_session(group).answered_bytes =
                if view.is_retired(group) { 0 } else { ACK_BYTES };
            return;
        }
        let below = self.request_of(group, needed.below).id();
        let session = self.group_session(group);
        let answered = std::mem::take(&mut session.answered_blocking);
        let args = acknowledge_args(below, needed.blocking_below, &answered);
        // An earlier command, such as one that waits for a lock, can hold the others back.
        let is_complete = session.answered_last < needed.below;
        session.answered_bytes = if is_complete { 0 } else { ACK_BYTES };
        session.acknowledged_ms = view.wall_ms();
        let head = self.own_head(self.request_of(group, super::UNANSWERED), view);
        self.actions
            .push_back(ForwardAction::Own { to, head, args });
    }
}
