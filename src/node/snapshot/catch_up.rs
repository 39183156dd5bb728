//! Snapshot transfer: a follower that is new or lags too far gets the group's newest snapshot
//! file. The server moves the bytes, and `raft::install` installs them.

mod files;
mod pieces;
mod wire;

use ringfort_cluster::replica::{SnapshotPlace, SnapshotRequest};
use ringfort_cluster::{GroupId, Index, Monotonic, NodeId, Replica, Term};

use super::writer::WorkerSnapshots;
use crate::context::Context;
use crate::group::GroupReplica;
use crate::recovery::SnapshotSize;
use crate::state::permits::SnapshotPermit;

pub use files::{Outgoing, ReceivedSnapshot, SnapshotFiles};
pub use wire::{Header, SnapshotAnswer};

/// The memory that a transfer takes if it streams from a file on disk.
const STREAMING_BYTES: usize = 1 << 20;

/// A snapshot that a follower needs.
pub struct WantedSnapshot {
    /// The group's number on this node.
    pub group: GroupId,
    /// The follower's node.
    pub to: NodeId,
    pub request: SnapshotRequest,
    /// The index that the snapshot must reach.
    pub at_least: Index,
    /// When it was requested.
    pub since: Monotonic,
}

impl WantedSnapshot {
    /// The local replica, if it still leads in the term of the request.
    fn leader<'a>(&self, cx: &'a Context) -> Option<&'a Replica> {
        let replica = &cx.groups[cx.place(self.group)].replica;
        (replica.is_leader() && replica.term() == self.request.term).then_some(replica)
    }

    /// Checks that the transfer can still succeed. Until it ends, it takes up a slot and holds back
    /// a newer transfer to the same follower.
    ///
    /// # Errors
    /// The follower would refuse the snapshot, or no new snapshot would list the follower.
    pub fn check_useful(&self, cx: &Context) -> Result<(), &'static str> {
        let leader = self
            .leader(cx)
            .ok_or("this node no longer leads the group")?;
        match leader.membership().contains(self.request.to) {
            true => Ok(()),
            false => Err("the replica was removed from the group"),
        }
    }

    /// Whether the group is unavailable until the follower has its snapshot.
    pub fn is_urgent(&self, cx: &Context) -> bool {
        (self.leader(cx)).is_some_and(|it| it.quorum_waits_for(self.request.to))
    }

    /// Selects the follower's worker, modulo the number of workers on its node.
    pub fn worker(&self, cx: &Context) -> u16 {
        cx.reader.worker_key(self.group)
    }

    /// The transfer's header, without the fields about the file. `None` after a leader change.
    pub fn header(&self, cx: &Context) -> Option<Header> {
        self.leader(cx).map(|replica| Header {
            group: replica.group(),
            from: replica.id(),
            to: self.request.to,
            term: self.request.term,
            bytes: 0,
            index: Index::ZERO,
            index_term: Term::ZERO,
        })
    }

    /// Reports the outcome to the replica. Must be called for every transfer.
    pub fn report(&self, cx: &mut Context, ok: bool) {
        if self.leader(cx).is_some() {
            let place = cx.place(self.group);
            (cx.groups[place].replica).report_snapshot(self.request.to, ok);
            cx.mark_ready(place);
        }
    }
}

/// Checks a snapshot that node `from` offers. Returns the number of the group that needs it.
///
/// # Errors
/// It is not to be received; this is the response for the sender.
pub fn check_offer(cx: &Context, from: NodeId, header: &Header) -> Result<GroupId, SnapshotAnswer> {
    let refuse = |reason: String| Err(SnapshotAnswer::refused(reason));
    let (name, sender) = (header.group.name(), header.from);
    let Some(place) = cx.place_of_group(header.group) else {
        return refuse(format!("{name} does not belong to this worker"));
    };
    let group = &cx.groups[place];
    if !group.standing.is_held || group.replica.id() != header.to {
        return refuse(format!("replica {} of {name} is not here", header.to));
    }
    if group.node_of(sender).is_some_and(|node| node != from) {
        return refuse(format!("replica {sender} of {name} is on another node"));
    }
    if header.term < group.replica.term() {
        return refuse(format!("{name} is in term {}", group.replica.term()));
    }
    if group.applied().0 >= header.index {
        return Err(SnapshotAnswer::NotNeeded);
    }
    if cx.is_depended_on(place) {
        return refuse(format!(
            "{name} has just been divided or joined on this node"
        ));
    }
    if !cx.log.may_follow {
        return refuse("the disk of this node is nearly full".into());
    }
    Ok(group.id)
}

impl WorkerSnapshots {
    /// A handle to this worker's snapshot files, for other threads.
    pub fn files(&self, cx: &Context) -> SnapshotFiles {
        SnapshotFiles {
            disk: self.disk.clone(),
            dir: self.dir.clone(),
            is_durable: self.is_durable,
            was_opened: self.unread.was_opened.clone(),
            databases: cx.databases() as u32,
            seed: cx.reader.hash_seed.0,
            founding: cx.reader.map.founding(),
        }
    }

    /// Queues a transfer, which supersedes any earlier one for the same follower.
    pub(crate) fn request_transfer(
        &mut self,
        group: &mut GroupReplica,
        request: SnapshotRequest,
        now: Monotonic,
    ) {
        let Some(to) = group.node_of(request.to) else {
            return group.replica.report_snapshot(request.to, false);
        };
        let group = group.id;
        (self.transfers).retain(|it| (it.group, it.request.to) != (group, request.to));
        self.transfers.push(WantedSnapshot {
            group,
            to,
            at_least: request.place.index,
            since: now,
            request,
        });
    }

    /// Takes the oldest queued transfer that is not running already, if the memory budget allows.
    /// [Urgent](WantedSnapshot::is_urgent) ones come first.
    pub fn next_transfer(
        &mut self,
        cx: &mut Context,
        only_urgent: bool,
        is_running: impl Fn(&WantedSnapshot) -> bool,
    ) -> Option<(WantedSnapshot, SnapshotPermit)> {
        self.transfers.retain(|it| it.leader(cx).is_some());
        let first = |must_be_urgent: bool| {
            let mut queued = self.transfers.iter();
            queued.position(|it| {
                !is_running(it) && (it.is_urgent(cx) || !must_be_urgent && !it.is_held_back(cx))
            })
        };
        let at = first(true).or_else(|| first(only_urgent))?;
        let place = cx.place(self.transfers[at].group);
        let group = &mut cx.groups[place];
        // Without a disk, the whole snapshot is in memory.
        let bytes = match self.is_durable {
            true => group.databases.bytes().min(STREAMING_BYTES),
            false => group.databases.bytes(),
        };
        let permit = (cx.shared.overhead).admit_sending(bytes as u64, cx.live.maxmemory_bytes)?;
        let mut wanted = self.transfers.remove(at);
        // An older snapshot has the keys of all pieces.
        wanted.at_least = group
            .replica
            .begin_snapshot_transfer(&wanted.request)
            .max(group.divided_at());
        Some((wanted, permit))
    }

    /// Makes a received file the group's newest snapshot, whether its data was installed or the
    /// replica had caught up by itself.
    pub(crate) fn adopt_file(
        &self,
        cx: &mut Context,
        place: usize,
        covers: SnapshotPlace,
        file_bytes: u64,
    ) {
        let group = &mut cx.groups[place];
        if !self.is_durable || covers.index < group.stored.snapshot_index {
            return;
        }
        group.stored.snapshot_index = covers.index;

        cx.shared
            .snapshots
            .set_covered(group.id, group.stored.snapshot_index);
        let size = SnapshotSize {
            bytes: file_bytes,
            memory_bytes: group.databases.bytes() as u64,
        };
        cx.shared.snapshots.set_size(group.id, size);
        group.replica.snapshot_is_durable(covers);
        self.release_log(cx);
    }
}
