//! Snapshot transfer between replicas. The replica decides which follower needs a snapshot, and at which index. The
//! data is transferred by the driver; the replica only sees a message that refers to data already received and
//! verified.
//!
//! Sender: [`Outputs::snapshot_requests`](super::Outputs::snapshot_requests) names the follower. The driver streams its
//! durable snapshot and then calls [`report_snapshot`](Replica::report_snapshot), whatever the result. Without that
//! call, replication to the follower would never resume, so a transfer also times out after `snapshot_timeout_us`.
//!
//! Receiver: once all data has arrived and is valid, the driver calls [`install`](Replica::install). The next `ready`
//! returns it as `snapshot`, unless it is outdated by then, in which case the driver discards the data.

use super::outputs::{Message, SnapshotRequest};
use super::{Membership, Replica};
use crate::types::{Epoch, Index, Monotonic, ReplicaId, Term};
use bytes::Bytes;
use raft::eraftpb::{MessageType, Snapshot};
use raft::{ProgressState, SnapshotStatus};

/// A snapshot's metadata.
#[derive(Debug, Clone, PartialEq, Eq, Default, bincode::Encode, bincode::Decode)]
pub struct SnapshotPlace {
    /// The last index that it covers.
    pub index: Index,
    /// The term of that index.
    pub term: Term,
    /// The membership at that index.
    pub membership: Membership,
}

/// The size of the epoch, which precedes the driver's token in a `raft` snapshot because `raft` has no field for it.
const EPOCH_BYTES: usize = 8;

impl SnapshotPlace {
    pub(super) fn to_raft(&self, token: &[u8]) -> Snapshot {
        let mut data = Vec::with_capacity(EPOCH_BYTES + token.len());
        data.extend_from_slice(&self.membership.epoch.get().to_le_bytes());
        data.extend_from_slice(token);
        let mut snapshot = Snapshot {
            data: data.into(),
            ..Default::default()
        };
        let metadata = snapshot.mut_metadata();
        metadata.index = self.index.get();
        metadata.term = self.term.get();
        metadata.set_conf_state(self.membership.to_raft());
        snapshot
    }

    /// Extracts the metadata and the token from a snapshot. Returns `None` if it is invalid.
    pub(super) fn from_raft(snapshot: &Snapshot) -> Option<(Self, Bytes)> {
        let metadata = snapshot.get_metadata();
        let (&epoch, _) = snapshot.data.split_first_chunk::<EPOCH_BYTES>()?;
        let epoch = Epoch(u64::from_le_bytes(epoch));
        let place = Self {
            index: Index(metadata.index),
            term: Term(metadata.term),
            membership: Membership::from_raft(metadata.get_conf_state(), epoch),
        };
        let sound = place.index > Index::ZERO
            && place.term > Term::ZERO
            && place.membership.check().is_ok();
        sound.then(|| (place, snapshot.data.slice(EPOCH_BYTES..)))
    }
}

/// Builds the message that delivers a snapshot. `term` is the sender's. `token` is opaque, and lets the receiving
/// driver find the data.
#[must_use]
pub fn snapshot_message(
    (from, to): (ReplicaId, ReplicaId),
    term: Term,
    place: &SnapshotPlace,
    token: &[u8],
) -> Message {
    Message {
        msg_type: MessageType::MsgSnapshot,
        from: from.get(),
        to: to.get(),
        term: term.get(),
        snapshot: Some(place.to_raft(token)).into(),
        ..Default::default()
    }
}

/// How far the in-memory log may be compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Kept {
    /// A follower that replicates from the log still needs the entries after this index.
    pub(super) missing: Index,
    /// A follower that is receiving a snapshot will need the entries after this index.
    pub(super) behind_snapshot: Index,
    /// Some members have not responded for an election timeout.
    pub(super) some_are_silent: bool,
}

/// A snapshot transfer to a follower.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sending {
    to: ReplicaId,
    deadline: Monotonic,
    /// Whether the driver has started the transfer. Until then it is queued.
    has_begun: bool,
}

/// How long a follower has to catch up after receiving a snapshot. Afterwards it is treated like any lagging follower.
const SETTLE_US: u64 = 60_000_000;

/// A follower that has just received a snapshot, and still needs the entries written during the transfer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Settling {
    to: ReplicaId,
    /// Its snapshot covers at least this index.
    from: Index,
    /// The leader's last index when the snapshot arrived.
    until: Index,
    deadline: Monotonic,
}

impl Replica {
    /// Reports that a snapshot with this metadata is durable on this replica. The in-memory log after it is kept for
    /// lagging followers, and followers that are further behind receive this snapshot.
    pub fn snapshot_is_durable(&mut self, place: SnapshotPlace) {
        self.raw.raft.mut_store().note_durable(place);
        self.compact();
    }

    /// The last index of the durable snapshot, as reported by the driver.
    #[must_use]
    pub fn durable_snapshot(&self) -> Index {
        self.raw.raft.store().durable().index
    }

    /// Whether a new snapshot should be made soon: a follower needs one that is newer than the durable one.
    #[must_use]
    pub fn wants_snapshot(&self) -> bool {
        let store = self.raw.raft.store();
        store.wants_newer() && self.applied > store.durable().index
    }

    /// The part of the in-memory log that is still needed by followers that are responsive, or were recently. Those
    /// that have been silent for long receive a snapshot when they return.
    pub(super) fn kept_for_followers(&self) -> Kept {
        let raft = &self.raw.raft;
        let mut kept = Kept {
            missing: self.applied,
            behind_snapshot: self.applied,
            some_are_silent: false,
        };
        if !self.is_leader() {
            return kept;
        }
        let store = raft.store();
        let (first, durable) = (store.compacted(), store.durable().index);
        let wants_newer = store.wants_newer();
        let others = raft.prs().iter().filter(|(&id, _)| id != raft.id);
        for (&id, progress) in others {
            let (id, matched) = (ReplicaId(id), Index(progress.matched));
            // A follower that is installing a snapshot needs the entries after it, even if it is too busy to respond.
            // This is bounded in bytes and in time.
            let is_receiving = self.sending.iter().any(|sending| sending.to == id);
            let settling = self.settling.iter().find(|settling| settling.to == id);
            let settling = settling.filter(|settling| progress.matched < settling.until.get());
            if !is_receiving && settling.is_none() && !self.answers(id) {
                // In a new term its progress is unknown, and `matched` is 0. A follower that is known to need a
                // snapshot has no use for the log.
                let needs_snapshot = matched > Index::ZERO && matched < first;
                match self.may_soon_be_back(id) && !needs_snapshot {
                    true => kept.missing = kept.missing.min(matched),
                    false => kept.some_are_silent = true,
                }
                continue;
            }
            if progress.state == ProgressState::Snapshot {
                let pending = Index(progress.pending_snapshot);
                kept.behind_snapshot = kept.behind_snapshot.min(pending);
            } else if let Some(settling) = settling {
                let from = matched.max(settling.from);
                kept.behind_snapshot = kept.behind_snapshot.min(from);
            } else if is_receiving {
                // It has acknowledged the snapshot before the driver has reported it.
                kept.behind_snapshot = kept.behind_snapshot.min(matched);
            } else if matched < first {
                // It will receive the durable snapshot, or a new one whose index is not known yet.
                let from = match durable >= first {
                    true => durable,
                    false if wants_newer => first,
                    false => continue,
                };
                kept.behind_snapshot = kept.behind_snapshot.min(from);
            } else {
                kept.missing = kept.missing.min(matched);
            }
        }
        kept
    }

    /// Reports that the transfer to a follower is starting. Returns the minimum index that the snapshot must cover:
    /// while the request was queued, the log may have been compacted past the snapshot that it names.
    pub fn begin_snapshot_transfer(&mut self, request: &SnapshotRequest) -> Index {
        let mut sending = self.sending.iter_mut();
        if let Some(sending) = sending.find(|sending| sending.to == request.to) {
            sending.has_begun = true;
        }
        request.place.index.max(self.raw.raft.store().compacted())
    }

    /// Whether a transfer to this follower is queued or running.
    #[must_use]
    pub fn owes_snapshot(&self, follower: ReplicaId) -> bool {
        self.is_leader() && self.sending.iter().any(|it| it.to == follower)
    }

    /// Whether any follower of this leader waits for a snapshot.
    #[must_use]
    pub fn owes_any_snapshot(&self) -> bool {
        self.is_leader() && (self.wants_snapshot() || !self.sending.is_empty())
    }

    /// Whether a follower is a voter, and this leader can commit nothing until a voter has received its snapshot.
    #[must_use]
    pub fn quorum_waits_for(&self, follower: ReplicaId) -> bool {
        let membership = self.raw.raft.store().membership();
        let can_append =
            |id: &&ReplicaId| self.answers(**id) && self.sending.iter().all(|it| it.to != **id);
        let waits = |voters: &[ReplicaId]| {
            voters.contains(&follower)
                && voters.iter().filter(can_append).count() <= voters.len() / 2
        };
        self.answers(follower) && (waits(&membership.voters) || waits(&membership.outgoing))
    }

    /// Followers that receive a snapshot, or have received one and still need more log than lagging followers may keep.
    pub(super) fn catching_up(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        let raft = &self.raw.raft;
        let is_unfinished = move |settling: &&Settling| {
            let progress = raft.prs().get(settling.to.get());
            progress.is_some_and(|progress| progress.matched < settling.until.get())
                || raft.store().bytes() > self.allowance.lagging
        };
        let receiving = self.sending.iter().filter(|sending| sending.has_begun);
        let settling = self.settling.iter().filter(is_unfinished);
        receiving.map(|it| it.to).chain(settling.map(|it| it.to))
    }

    /// Reports the result of a snapshot transfer. Must be called for every request.
    pub fn report_snapshot(&mut self, to: ReplicaId, ok: bool) {
        if self.solo.is_some() {
            return;
        }
        if self.in_flight.is_some() {
            return self.hold_report(super::Report::Snapshot(to, ok));
        }
        self.sending.retain(|sending| sending.to != to);
        self.settling.retain(|settling| settling.to != to);
        if ok {
            self.begin_settling(to);
        }
        let status = match ok {
            true => SnapshotStatus::Finish,
            false => SnapshotStatus::Failure,
        };
        self.raw.report_snapshot(to.get(), status);
    }

    /// Records that a follower has its snapshot, and needs the entries written during the transfer.
    fn begin_settling(&mut self, to: ReplicaId) {
        let Some(progress) = self.raw.raft.prs().get(to.get()) else {
            return;
        };
        // Its acknowledgement of the snapshot may already have arrived.
        let from = match progress.state {
            ProgressState::Snapshot => progress.pending_snapshot,
            _ => progress.matched,
        };
        self.settling.retain(|settling| settling.to != to);
        self.settling.push(Settling {
            to,
            from: Index(from),
            until: self.last_index(),
            deadline: self.now.plus_us(SETTLE_US),
        });
    }

    /// Installs a snapshot whose data has been fully received and verified. Equivalent to [`step`](Replica::step) with
    /// [`snapshot_message`].
    pub fn install(
        &mut self,
        from: ReplicaId,
        term: Term,
        place: &SnapshotPlace,
        token: &[u8],
        now: Monotonic,
    ) {
        let message = snapshot_message((from, self.id()), term, place, token);
        self.step(message, now);
    }

    /// Makes a follower reject all entries until its leader has sent a snapshot that covers `index`, which must be
    /// committed.
    pub fn skip_by_snapshot(&mut self, index: Index) {
        if !self.is_leader() {
            self.raw.raft.pending_request_snapshot = index.max(self.last_index()).get();
        }
    }

    /// Clears a follower's pending snapshot request. A new replica repeats its request in every response until it has a
    /// snapshot. `raft` remembers requests that arrive during a transfer, and would send the snapshot again afterwards.
    /// If the transfer fails, the follower asks again.
    pub(super) fn forget_request_of(&mut self, follower: ReplicaId) {
        let progress = self.raw.raft.mut_prs().get_mut(follower.get());
        if let Some(progress) = progress.filter(|one| one.state == ProgressState::Snapshot) {
            progress.pending_request_snapshot = 0;
        }
    }

    /// Turns a message that would carry a snapshot into a request to the driver.
    pub(super) fn request_snapshot(&mut self, message: Message) -> Option<SnapshotRequest> {
        let (place, _) = SnapshotPlace::from_raft(message.get_snapshot())?;
        let to = ReplicaId(message.to);
        self.forget_request_of(to);
        let deadline = self.now.plus_us(self.timing.snapshot_timeout_us);
        self.sending.retain(|sending| sending.to != to);
        self.sending.push(Sending {
            to,
            deadline,
            has_begun: false,
        });
        Some(SnapshotRequest {
            to,
            term: Term(message.term),
            place,
        })
    }

    /// Expires snapshot transfers and catch-up periods that have timed out.
    pub(super) fn expire_snapshot_transfers(&mut self) {
        let leads = self.is_leader();
        self.settling
            .retain(|settling| leads && self.now < settling.deadline);
        if self.sending.is_empty() {
            return;
        }
        let (now, leads) = (self.now, self.is_leader());
        let raft = &self.raw.raft;
        let waits = |to: ReplicaId| {
            let progress = raft.prs().get(to.get());
            progress.is_some_and(|progress| progress.state == ProgressState::Snapshot)
        };
        let (waiting, ended): (Vec<Sending>, _) = std::mem::take(&mut self.sending)
            .into_iter()
            .partition(|sending| leads && waits(sending.to));
        self.sending = waiting;
        for sending in ended.into_iter().filter(|it| leads && it.has_begun) {
            self.begin_settling(sending.to);
        }
        let late = |sending: &&Sending| now >= sending.deadline;
        let late: Vec<ReplicaId> = self
            .sending
            .iter()
            .filter(late)
            .map(|late| late.to)
            .collect();
        for to in late {
            self.report_snapshot(to, false);
        }
    }
}
