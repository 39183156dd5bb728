//! The replicas of a join that is under way: their progress, the entries that they log, and the messages that a follower
//! of the target holds back until it could apply them (invariant 14).

use ringfort_cluster::entry::{RegroupEntry, RegroupStep};
use ringfort_cluster::replica::{is_append, Message};
use ringfort_cluster::{timers, Index, Monotonic, SlotSet, Term};
use ringfort_controller::{JoinStage, RegroupProgress};
use ringfort_store::Timestamp;

use super::{leadership, RaftHost};
use crate::context::Context;
use crate::group::join::HeldJoin;
use crate::group::time::SLEW_MS_MAX;
use crate::snapshot::writer::WorkerSnapshots;

const HELD_MESSAGES_MAX: usize = 64;

/// The place of the source of the pending join, if it is on this worker, and the entry that freezes it.
pub(crate) fn pending_freeze(cx: &Context) -> Option<(usize, RegroupEntry)> {
    let topology = cx.shared.topology.current();
    let (source, target) = topology.pending_join()?;
    let entry = RegroupEntry {
        version: topology.map_version().next(),
        slots: SlotSet::default(),
        step: RegroupStep::Freeze { target },
    };
    Some((cx.held_place(source)?, entry))
}

/// The entry with which the replica at `place` can complete the pending join, and the oldest stamp that it may have.
pub(crate) fn pending_join(cx: &Context, place: usize) -> Option<(RegroupEntry, Timestamp)> {
    let (topology, group, map) = (
        cx.shared.topology.current(),
        &cx.groups[place],
        &cx.reader.next_map,
    );
    let (source, target) = topology.pending_join().filter(|it| it.1 == group.id)?;
    let version = topology.map_version().next();
    if topology.pending_regroup()?.drops_keys || group.ownership().version >= version {
        return None;
    }
    let frozen = cx.shared.joins.frozen(source, version)?;
    // The groups' times differ only if one has restarted empty since the wall clock was stepped.
    let shift_ms = frozen
        .wall_ahead_ms
        .saturating_sub(group.databases.wall_ahead_ms());
    let distance_ms = group
        .clock_ahead_ms(cx.now())
        .saturating_sub(frozen.ahead_ms);
    let is_shifted = shift_ms.abs() > SLEW_MS_MAX
        && distance_ms.abs_diff(shift_ms) <= distance_ms.unsigned_abs();
    let shift_ms = if is_shifted { shift_ms } else { 0 };
    let slots = map
        .slots(target)
        .filter(|_| map.version() == version)?
        .clone();
    let entry = RegroupEntry {
        version,
        slots,
        step: RegroupStep::Join { source, shift_ms },
    };
    Some((
        entry,
        Timestamp(frozen.clock.0.saturating_add_signed(shift_ms)),
    ))
}

/// This worker's part in the pending join.
pub(crate) fn progress(cx: &Context, snapshots: &WorkerSnapshots) -> Option<RegroupProgress> {
    let topology = cx.shared.topology.current();
    let ((source, target), version) = (topology.pending_join()?, topology.map_version().next());
    let of_source = cx
        .held_place(source)
        .map(|place| &cx.groups[place])
        .map(|group| match () {
            () if group.ownership().version >= version => JoinStage::Frozen,
            () if group.databases.is_sorting() || group.recovered_from().is_some() => {
                JoinStage::Busy
            }
            () => JoinStage::Ready,
        });
    let of_target = cx
        .held_place(target)
        .and_then(|place| match &cx.groups[place] {
            group if group.ownership().version >= version => Some(JoinStage::Applied),
            // A join would abandon the snapshot, for which the sources of earlier ones are waiting.
            group
                if group.databases.is_sorting()
                    || group.has_unsaved_join() && snapshots.is_running_at(place) =>
            {
                Some(JoinStage::Busy)
            }
            // The command would lose its locks. Once the source is frozen, the join cannot wait for it.
            group if group.has_long_command(cx.monotonic()) => Some(JoinStage::Busy),
            _ => None,
        });
    Some(RegroupProgress::Join(version, of_source.max(of_target)?))
}

/// Holds back a message with a join whose source is not frozen on this node, and the entries after it. Returns the message
/// if it is not held.
#[inline]
pub(super) fn hold(
    cx: &mut Context,
    place: usize,
    message: Message,
    now: Monotonic,
) -> Option<Message> {
    let has_change = || {
        message
            .entries
            .iter()
            .any(|it| RegroupEntry::of(&it.data).is_some())
    };
    match cx.groups[place].holds_join() || has_change() {
        true if !planted!(JoinAppendedWithoutKeys) => hold_if_needed(cx, place, message, now),
        _ => Some(message),
    }
}

#[cold]
fn hold_if_needed(
    cx: &mut Context,
    place: usize,
    message: Message,
    now: Monotonic,
) -> Option<Message> {
    let (group, term) = (&mut cx.groups[place], Term(message.term));
    group.held_join().take_if(|held| held.term < term);
    let (owned, committed) = (group.ownership(), group.replica.hard_state().commit);
    let lacking = message.entries.iter().find_map(|entry| {
        let join = RegroupEntry::of(&entry.data).filter(|it| !owned.covers(it))?;
        let (source, index) = (join.source()?, Index(entry.index));
        let is_lacking =
            index > committed && cx.shared.joins.frozen(source, join.version).is_none();
        is_lacking.then_some((source, join.version, index))
    });
    // An earlier leader is told the present term instead.
    let is_outdated = term < group.replica.term();
    let held = group.held_join();
    if let Some((source, version, index)) =
        lacking.filter(|it| !is_outdated && held.as_ref().is_none_or(|held| it.2 < held.index))
    {
        let (commit, since, messages) = (Index::ZERO, now, Vec::new());
        *held = Some(Box::new(HeldJoin {
            source,
            version,
            index,
            term,
            commit,
            since,
            messages,
        }));
    }
    let is_behind_join = |held: &&mut Box<HeldJoin>| {
        let last = Index(message.index.saturating_add(message.entries.len() as u64));
        !is_outdated
            && (lacking.is_some() || is_append(&message) && held.term == term && last >= held.index)
    };
    let Some(held) = held.as_mut().filter(is_behind_join) else {
        return Some(message);
    };
    held.commit = held.commit.max(Index(message.commit));
    if held.messages.len() < HELD_MESSAGES_MAX {
        held.messages.push(message);
    }
    cx.note_splitting(place);
    None
}

/// Delivers the held messages of the replica at `place` once the source is frozen, or gives up on them.
pub(crate) fn release(host: &mut impl RaftHost, place: usize) {
    let cx = host.cx_mut();
    if !cx.groups[place].holds_join() {
        return;
    }
    let now = cx.refresh_monotonic();
    let (local, joins) = (&mut cx.groups[place], &cx.shared.joins);
    let is_ready = |held: &HeldJoin| joins.frozen(held.source, held.version).is_some();
    let Some(held) = (local.held_join())
        .take_if(|it| is_ready(it) || now.since(it.since) > timers::JOIN_FOLLOWER_WAIT)
    else {
        return;
    };
    if is_ready(&held) {
        for message in held.messages {
            // It may have another join.
            if let Some(message) = hold(cx, place, message, now) {
                cx.groups[place].replica.step(message, now);
            }
        }
    } else if held.commit >= held.index {
        let (group, source) = (local.id, held.source.0);
        tracing::info!(
            %group,
            source,
            "this node has missed a join; requesting a snapshot"
        );
        local.replica.skip_by_snapshot(held.index);
    }
    leadership::refresh(host, place);
    host.cx_mut().mark_ready(place);
}
