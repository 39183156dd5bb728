//! The fast path for a leader that is its group's only replica. It has no peers to wait for, so an entry is committed
//! once it is written, and `raft` would only add bookkeeping. Produces the same outputs as `raft`, in the same order.
//!
//! # When it applies
//!
//! From the time at which such a leader has applied its whole log, including an entry of its own term, until a
//! membership change is proposed. Nothing else can end it, because no other replica could take over or know a higher
//! term. Messages are therefore dropped, and ticks have no effect.
//!
//! # Returning to `raft`
//!
//! `raft` is not updated on the fast path, and its internal counters cannot be advanced from outside. So it is
//! recreated over a log that starts after the applied index, and made leader of the same term directly. No new term is
//! started and no empty entry is written: an entry of this term is already committed and applied, and reads would have
//! to wait for the new one. Pending proposals are appended again, at the same indexes.
//!
//! Only the driver holds the entries that were delivered to it. Until they are applied, a membership change is refused
//! as busy. That is the only difference that the driver can observe.

use super::config::COMMITTED_BYTES_MAX;
use super::{
    next_delivered, no_logger, EntryKind, HardState, LogEntry, LogStore, Outputs, ProposeError,
    Replica, Unwritten,
};
use crate::types::{Index, Term};
use bytes::Bytes;
use raft::{Raft, RawNode, StateRole};

/// The state that `raft` would otherwise keep.
#[derive(Debug)]
pub(super) struct Solo {
    /// The term of all proposals.
    term: Term,
    /// The entries not yet delivered for applying, in order. The first `written` were handed out for writing.
    pending: Vec<LogEntry>,
    written: usize,
    /// The last entry that is written, and therefore committed.
    committed: Index,
    /// Between `ready` and `persisted`.
    pub(super) is_writing: bool,
    /// Bytes of the data in `pending`.
    uncommitted_bytes: usize,
    uncommitted_bytes_max: usize,
    /// Bytes of the entries handed out for writing but not yet applied, which the log would be holding.
    log_bytes: usize,
}

impl Solo {
    /// The last index that is known to be committed.
    #[inline]
    pub(super) fn committed(&self) -> Index {
        self.committed
    }

    /// Bytes of the entries handed out but not yet applied. A batch that is partly applied still counts in full.
    pub(super) fn log_bytes(&self) -> usize {
        self.log_bytes
    }

    #[inline]
    pub(super) fn propose(&mut self, data: Bytes, delivered: Index) -> Result<(), ProposeError> {
        let bytes = self.uncommitted_bytes + data.len();
        // One entry is always allowed.
        let too_much = self.uncommitted_bytes > 0 && bytes > self.uncommitted_bytes_max;
        if self.is_writing || too_much {
            return Err(ProposeError::Busy);
        }
        assert!(!data.is_empty(), "an empty entry is a new leader's mark");
        self.uncommitted_bytes = bytes;
        self.pending.push(LogEntry {
            index: behind(delivered, self.pending.len() + 1),
            term: self.term,
            kind: EntryKind::Commands,
            data,
        });
        Ok(())
    }

    #[inline]
    pub(super) fn unwritten(&self) -> Unwritten {
        let new = &self.pending[self.written..];
        Unwritten {
            entries: new.len(),
            bytes: new.iter().map(|entry| entry.data.len()).sum(),
            has_hard_state: false,
        }
    }

    #[inline]
    pub(super) fn ready(&mut self, outputs: &mut Outputs) -> bool {
        let new = &self.pending[self.written..];
        outputs.must_sync = !new.is_empty();
        outputs.entries.extend_from_slice(new);
        self.log_bytes += new.iter().map(LogEntry::bytes).sum::<usize>();
        self.written = self.pending.len();
        // Also true if all that remains is the rest of a batch that was too large to deliver at once.
        self.is_writing = self.written > 0;
        self.is_writing
    }

    /// The number of entries up to `to` that fit into one batch.
    fn piece(&self, to: Index) -> usize {
        let mut bytes = 0;
        let fits = |(number, entry): &(usize, &LogEntry)| {
            bytes += entry.data.len() as u64;
            entry.index <= to && (*number == 0 || bytes <= COMMITTED_BYTES_MAX)
        };
        self.pending.iter().enumerate().take_while(fits).count()
    }

    /// Call when all delivered entries have been applied.
    #[inline]
    pub(super) fn forget_applied(&mut self) {
        let rest = self.pending[..self.written].iter();
        self.log_bytes = rest.map(LogEntry::bytes).sum();
    }
}

/// The index `places` entries after `index`.
#[inline]
fn behind(index: Index, places: usize) -> Index {
    Index(index.get() + places as u64)
}

impl Replica {
    /// The last index of the log, including entries not yet handed out for writing.
    #[inline]
    pub(super) fn last_proposed(&self, solo: &Solo) -> Index {
        behind(self.delivered, solo.pending.len())
    }

    /// The last index that was handed out for writing.
    #[inline]
    pub(super) fn last_to_write(&self, solo: &Solo) -> Index {
        behind(self.delivered, solo.written)
    }

    /// The fast path of [`persisted`](Self::persisted).
    #[inline]
    pub(super) fn persisted_solo(&mut self, outputs: &mut Outputs) {
        let Some(solo) = &mut self.solo else {
            return;
        };
        assert!(solo.is_writing, "persisted() without ready()");
        solo.is_writing = false;
        // Invariant 1: written entries are committed, and only those are delivered.
        let written = behind(self.delivered, solo.written);
        let before = std::mem::replace(&mut solo.committed, written);
        assert!(
            before <= written,
            "invariant 1: {} had commit {before} and has written {written}",
            self.group.name()
        );
        if solo.uncommitted_bytes as u64 <= COMMITTED_BYTES_MAX {
            let all = solo.written;
            return self.deliver_first(all, outputs);
        }
        // The remainder from the previous call forms a batch of its own.
        for to in [before, written] {
            let piece = self.solo.as_ref().map_or(0, |solo| solo.piece(to));
            self.deliver_first(piece, outputs);
        }
    }

    #[inline]
    fn deliver_first(&mut self, count: usize, outputs: &mut Outputs) {
        let Some(solo) = &mut self.solo else {
            return;
        };
        for entry in &solo.pending[..count] {
            self.delivered = next_delivered(self.group, self.delivered, entry.index);
            solo.uncommitted_bytes -= entry.data.len();
        }
        solo.written -= count;
        match count == solo.pending.len() {
            true => outputs.committed.append(&mut solo.pending),
            false => outputs.committed.extend(solo.pending.drain(..count)),
        }
    }

    /// Whether [`ready`](Self::ready) will return nothing until the next proposal or membership change.
    #[inline]
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        (self.solo.as_ref()).is_some_and(|solo| solo.pending.is_empty())
    }

    /// Switches to the fast path, if `raft` has no work left.
    pub(super) fn enter_solo(&mut self) {
        #[cfg(test)]
        if self.never_solo {
            return;
        }
        if !self.is_leader() || !self.has_applied_own_term() {
            return;
        }
        let log = &self.raw.raft.raft_log;
        let at_rest = self.in_flight.is_none()
            && self.applied == self.delivered
            && self.applied.get() == log.last_index()
            && self.transfer.is_none()
            && self.raw.raft.lead_transferee.is_none()
            // Messages queued for a removed member must still be sent.
            && !self.raw.has_ready();
        if !at_rest {
            return;
        }
        // Any snapshot recipients are no longer members.
        self.sending.clear();
        self.settling.clear();
        self.solo = Some(Solo {
            term: self.term(),
            pending: Vec::new(),
            written: 0,
            committed: self.applied,
            is_writing: false,
            uncommitted_bytes: 0,
            uncommitted_bytes_max: self.uncommitted_bytes_max,
            log_bytes: 0,
        });
    }

    /// Whether `raft` can be recreated: every entry that was handed out has been applied.
    pub(super) fn may_leave_solo(&self) -> bool {
        let rests = |solo: &Solo| solo.written == 0 && self.applied == self.delivered;
        self.solo.as_ref().is_none_or(rests)
    }

    /// Switches back to `raft`. Panics unless `may_leave_solo` is true.
    pub(super) fn leave_solo(&mut self) {
        let state = self.hard_state();
        assert!(
            self.may_leave_solo(),
            "leave_solo() in the middle of a turn"
        );
        let Some(solo) = self.solo.take() else {
            return;
        };
        self.lead_again(state);
        for entry in solo.pending {
            let mut again = [entry.to_raft()];
            let taken = self.raw.raft.append_entry(&mut again);
            let place = (Index(again[0].index), Term(again[0].term));
            // Invariant 9: the driver may already know the entry's index.
            assert!(
                taken && place == (entry.index, entry.term),
                "invariant 9: {} would move entry {}",
                self.group.name(),
                entry.index
            );
        }
    }

    /// Creates a `raft` that is leader of the same term, with a log that starts after the applied index.
    fn lead_again(&mut self, state: HardState) {
        let mut store = std::mem::take(self.raw.raft.mut_store());
        store.begin_behind(self.applied, self.applied_term);
        // Invariant 5: the term and vote were persisted when it was elected.
        assert!(
            !store.note_hard_state(state) && state.term == self.term && state.vote == self.id(),
            "invariant 5: {} would go on with {state:?} in term {}",
            self.group.name(),
            self.term
        );
        let raft = self.renew_raft(store);
        // Equivalent to `Raft::become_leader`, without the empty entry.
        let id = raft.id;
        raft.state = StateRole::Leader;
        raft.leader_id = id;
        if let Some(progress) = raft.mut_prs().get_mut(id) {
            progress.become_replicate();
        }
    }

    /// Creates a new `raft`, as a follower, over the previous one's log.
    pub(super) fn renew_raft(&mut self, store: LogStore) -> &mut Raft<LogStore> {
        let config = raft::Config {
            applied: self.applied.get(),
            ..self.raft_config.clone()
        };
        self.raw =
            RawNode::new(&config, store, &no_logger()).expect("settings and log were good before");
        &mut self.raw.raft
    }
}
