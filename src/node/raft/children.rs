//! The replica of a group that a split creates. It is started empty when the split begins, under the
//! id of the parent's replica, and gets its data when that one applies the split.

use ringfort_cluster::entry::{ChildGroup, RegroupEntry, RegroupStep};
use ringfort_cluster::replica::Message;
use ringfort_cluster::{timers, Index, MapVersion, Monotonic, Term};
use ringfort_controller::RegroupProgress;

use super::{leadership, RaftHost, RaftParts};
use crate::context::Context;
use crate::group::split::SplitChild;
use crate::recovery::{child_replica, ChildDisposition};

const EARLY_MESSAGES_MAX: usize = 64;

/// What becomes of the child's data if the group at `place` applies this split now.
pub(crate) fn disposition(cx: &Context, place: usize, split: &RegroupEntry) -> ChildDisposition {
    let Some(child) = split
        .child()
        .filter(|it| !cx.reader.map.is_forgotten(it.id) || cx.has_recorded(it.id))
    else {
        return ChildDisposition::Dropped;
    };
    let Some(slot) = cx.place_of_group(child.id).map(|at| &cx.groups[at]) else {
        return ChildDisposition::Unknown;
    };
    let (parent, shared) = (&cx.groups[place], &cx.shared);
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
pub(crate) fn pending_split(cx: &Context) -> Option<(usize, RegroupEntry)> {
    let (topology, map) = (cx.shared.topology.current(), &cx.reader.next_map);
    let (parent, id) = topology
        .pending_child()
        .filter(|_| topology.map_version().next() == map.version())?;
    let place = cx.held_place(parent)?;
    let child = ChildGroup {
        id,
        slots: map.slots(id)?.clone(),
        leader: cx.groups[place].replica.id(),
    };
    let entry = RegroupEntry {
        version: if topology.sharing.is_some() {
            map.version()
        } else {
            MapVersion::ZERO
        },
        slots: map.slots(parent)?.clone(),
        step: RegroupStep::Divide(child),
    };
    Some((place, entry))
}

/// This worker's part in the division that is under way.
pub(crate) fn split_progress(cx: &Context) -> Option<RegroupProgress> {
    let (place, split) = pending_split(cx)?;
    let (parent, child) = (&cx.groups[place], split.child()?.id);
    if parent.ownership().covers(&split) {
        return Some(RegroupProgress::Applied(child));
    }
    let is_ready = parent.is_sorted_for(&split)
        && !parent.has_unsaved_join()
        && disposition(cx, place, &split) == ChildDisposition::Kept;
    is_ready.then_some(RegroupProgress::Ready(child))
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
    if cx.groups[place].applied().0 > Index::ZERO {
        return Some(message);
    }
    let Some(source) = source_of(cx, place) else {
        return Some(message);
    };
    let is_splitting = cx.groups[source].delayed_split().is_some();
    let early = cx.groups[place].early_messages();
    let (since, messages) = early.get_or_insert((now, Vec::new()));
    if !is_splitting && now.since(*since) > timers::CHILD_WAIT {
        messages.clear();
        return Some(message);
    }
    if messages.len() < EARLY_MESSAGES_MAX {
        messages.push(message);
    }
    None
}

/// The place of the replica that has the data of the empty group at `place`, if one has.
fn source_of(cx: &Context, place: usize) -> Option<usize> {
    let group = &cx.groups[place];
    let (map, source) = (
        &cx.reader.next_map,
        cx.held_place(cx.reader.next_map.parent(group.id)?)?,
    );
    let parent = &cx.groups[source];
    if parent.replica.id() != group.replica.id()
        || !parent.slots().contains(map.first_slot_of_child(group.id)?)
    {
        return None;
    }
    match parent.membership.is_unknown() {
        true => source_of(cx, source),
        false => Some(source),
    }
}

/// Gives its data to the child that the group at `parent` has split off. Its [`disposition`] must be
/// [`ChildDisposition::Kept`], and the split must be durable. Returns its place.
pub(crate) fn begin(host: &mut impl RaftHost, parent: usize, child: SplitChild) -> usize {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    let (place, now) = (cx.place(child.group.id), cx.refresh_monotonic());
    let parent = cx.log.wal.as_ref().map(|_| cx.groups[parent].id);
    let group = &mut cx.groups[place];
    let before = group.replica.hard_state();
    let is_new = before.term == Term::ZERO;
    let is_first_leader = is_new && child.group.leader == group.replica.id();
    group.replica = child_replica(&child, group.replica.id(), before);
    if is_new {
        group.replica.begin_without_promises();
    }
    group.begin_as(child, parent);

    // A suspect replica stays inactive.
    if group.standing.is_held {
        if is_first_leader {
            group.replica.lead_first_term();
        } else if group.decides_alone() {
            group.replica.campaign();
        }
        for message in group
            .early_messages()
            .take()
            .into_iter()
            .flat_map(|it| it.1)
        {
            if let Some(message) = super::joins::hold(cx, place, message, now) {
                cx.groups[place].replica.step(message, now);
            }
        }
        cx.mark_ready(place);
    }
    raft.refresh_membership(cx, place);
    leadership::refresh(host, place);
    place
}
