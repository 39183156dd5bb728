//! The replica of a shard that a split creates. It is started empty when the split begins, under the
//! id of the parent's replica, and gets its data when that one applies the split.

use ringfort_cluster::controller::SplitProgress;
use ringfort_cluster::entry::{ChildShard, SplitEntry};
use ringfort_cluster::replica::Message;
use ringfort_cluster::{Index, Monotonic, Term};

use super::{leadership, RaftHost, RaftParts};
use crate::context::Context;
use crate::recovery::{child_replica, ChildDisposition};
use crate::shard::split::SplitChild;

/// Messages wait this long for a parent that makes no progress. The leader then sends a snapshot.
const EARLY_US_MAX: u64 = 5_000_000;
const EARLY_MESSAGES_MAX: usize = 64;

/// What becomes of the child's data if the shard at `place` applies this split now.
pub(crate) fn disposition(cx: &Context, place: usize, split: &SplitEntry) -> ChildDisposition {
    let Some(child) = split.child else {
        return ChildDisposition::Dropped;
    };
    let Some(slot) = cx.place_of_group(child.id).map(|at| &cx.shards[at]) else {
        return ChildDisposition::Unknown;
    };
    let (parent, shared) = (&cx.shards[place], &cx.shared);
    let (topology, id) = (shared.topology.current(), parent.replica.id());
    let known = (&*topology, &**shared.cluster_state(), shared.node_id());
    match ChildDisposition::of(known, (id, &parent.membership), slot) {
        // It is recorded, but has not been started yet.
        ChildDisposition::Kept if slot.replica.id() != id => ChildDisposition::Unknown,
        ChildDisposition::Kept if slot.replica.last_index() > Index::ZERO => {
            ChildDisposition::Dropped
        }
        disposition => disposition,
    }
}

/// The entry of the split that is under way, and the place of its parent, if that is on this worker.
pub(crate) fn pending_split(cx: &Context) -> Option<(usize, SplitEntry)> {
    let (split, id) = cx.shared.topology.current().pending_child()?;
    let (place, map) = (cx.held_place(split.parent)?, &cx.reader.next_map);
    let child = ChildShard {
        id,
        slots: map.bounds(id).filter(|_| id.0 + 1 == map.shards())?,
        leader: cx.shards[place].replica.id(),
    };
    let entry = SplitEntry {
        slots: map.bounds(split.parent)?,
        child: Some(child),
    };
    Some((place, entry))
}

/// This worker's part in the split that is under way.
pub(crate) fn split_progress(cx: &Context) -> Option<SplitProgress> {
    let (place, split) = pending_split(cx)?;
    let (parent, child) = (&cx.shards[place], split.child?.id);
    if parent.slots() == split.slots {
        return Some(SplitProgress::Applied(child));
    }
    let is_ready = parent.is_sorted_for(split.slots)
        && disposition(cx, place, &split) == ChildDisposition::Kept;
    is_ready.then_some(SplitProgress::Ready(child))
}

/// Holds back a message for an empty replica that is about to get its data from its parent.
/// Answering it would make the leader send a snapshot. Returns the message if it is not held.
#[inline]
pub(super) fn hold_early(
    cx: &mut Context,
    place: usize,
    message: Message,
    now: Monotonic,
) -> Option<Message> {
    if cx.shards[place].applied().0 > Index::ZERO {
        return Some(message);
    }
    let Some(source) = source_of(cx, place) else {
        return Some(message);
    };
    let is_splitting = cx.shards[source].delayed_split().is_some();
    let early = cx.shards[place].early_messages();
    let (since, messages) = early.get_or_insert((now, Vec::new()));
    if !is_splitting && now.since_us(*since) > EARLY_US_MAX {
        messages.clear();
        return Some(message);
    }
    if messages.len() < EARLY_MESSAGES_MAX {
        messages.push(message);
    }
    None
}

/// The place of the replica that has the data of the empty shard at `place`, if one has.
fn source_of(cx: &Context, place: usize) -> Option<usize> {
    let shard = &cx.shards[place];
    let split = cx.reader.next_map.origin(shard.id)?;
    let source = cx.held_place(split.parent)?;
    let parent = &cx.shards[source];
    if parent.replica.id() != shard.replica.id() || parent.slots().1 < split.at.0 {
        return None;
    }
    match parent.membership.is_unknown() {
        true => source_of(cx, source),
        false => Some(source),
    }
}

/// Gives its data to the child that the shard at `parent` has split off. Its [`disposition`] must be
/// [`ChildDisposition::Kept`], and the split must be durable. Returns its place.
pub(crate) fn begin(host: &mut impl RaftHost, parent: usize, child: SplitChild) -> usize {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    let (place, now) = (cx.place(child.shard.id.0), cx.refresh_monotonic());
    let parent = cx.log.wal.as_ref().map(|_| cx.shards[parent].id);
    let shard = &mut cx.shards[place];
    let before = shard.replica.hard_state();
    let is_new = before.term == Term::ZERO;
    let is_first_leader = is_new && child.shard.leader == shard.replica.id();
    shard.replica = child_replica(&child, shard.replica.id(), before);
    if is_new {
        shard.replica.begin_without_promises();
    }
    shard.begin_as(child, parent);

    // A suspect replica stays inactive.
    if shard.standing.is_held {
        if is_first_leader {
            shard.replica.lead_first_term();
        } else if shard.decides_alone() {
            shard.replica.campaign();
        }
        for message in shard
            .early_messages()
            .take()
            .into_iter()
            .flat_map(|it| it.1)
        {
            shard.replica.step(message, now);
        }
        cx.mark_ready(place);
    }
    raft.refresh_membership(cx, place);
    leadership::refresh(host, place);
    place
}
