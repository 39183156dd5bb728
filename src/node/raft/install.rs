//! Installs a snapshot that was received from the group's leader.

use ringfort_cluster::replica::{IncomingSnapshot, SnapshotPlace};
use ringfort_cluster::GroupId;

use super::{leadership, RaftHost, RaftParts};
use crate::group::{LEADER_LOST, NOT_PROPOSED};
use crate::recovery::LoadedSnapshot;
use crate::snapshot::catch_up::Header;

/// The snapshot that a replica is being offered. Raft sees only its token, not its data.
#[derive(Default)]
pub(super) struct Installation {
    token: u64,
    offered: Option<Box<LoadedSnapshot>>,
}

/// Offers a received snapshot, whose file must be durable, to its replica. Returns whether the
/// replica has reached the snapshot's index. If not, the file should be removed.
pub fn offer(
    host: &mut impl RaftHost,
    group: GroupId,
    header: &Header,
    loaded: LoadedSnapshot,
) -> bool {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    let (now, place) = (cx.refresh_monotonic(), cx.place(group));
    if cx.is_depended_on(place) {
        return false;
    }
    let held = &mut cx.groups[place];
    // Without log space the replica is not driven, so it would accept the snapshot too late.
    if !held.standing.is_held || held.replica.id() != header.to || !cx.log.may_follow {
        return false;
    }
    let covers = SnapshotPlace {
        index: loaded.meta.index,
        term: loaded.meta.term,
        membership: loaded.meta.membership.clone(),
    };
    raft.installation.token += 1;
    raft.installation.offered = Some(Box::new(loaded));
    let token = raft.installation.token.to_le_bytes();
    (held.replica).install(header.from, header.term, &covers, &token, now);
    leadership::refresh(host, place);
    host.cx_mut().mark_ready(place);
    host.flush();
    while host.cx_mut().turn.put_off.contains(&place) {
        host.flush();
    }
    let parts = host.raft_parts();
    // If the replica has not accepted it by now, it never will.
    parts.raft.installation.offered = None;
    let is_reached = parts.cx.groups[place].applied().0 >= covers.index;
    if is_reached {
        (parts.snapshots).adopt_file(parts.cx, place, covers, header.bytes);
        #[cfg(feature = "testing")]
        crate::testing::observe(|it| it.installed(&parts.cx.groups[place]));
    }
    is_reached
}

/// Replaces a group's data by the snapshot that its replica has accepted.
pub(super) fn replace_data(host: &mut impl RaftHost, place: usize, snapshot: &IncomingSnapshot) {
    let parts = host.raft_parts();
    let (Installation { token, offered }, cx) = (&mut parts.raft.installation, parts.cx);
    let loaded = offered.take_if(|_| token.to_le_bytes() == snapshot.data[..]);
    let loaded = loaded.expect("a replica accepts only the snapshot that it was offered");
    parts.snapshots.cancel(place, &cx.shared);
    let local = &mut cx.groups[place];
    parts.snapshots.digests.on_data_replaced(place, local);
    // The snapshot does not tell what became of the entries that this replica has proposed.
    local.abandon(LEADER_LOST, &mut cx.io);
    local.refuse(NOT_PROPOSED, &mut cx.io);
    loaded.replace_data_of(local);
    local.stored.taken_in = Some(snapshot.index);
    local.replica.snapshot_is_durable(SnapshotPlace {
        index: snapshot.index,
        term: snapshot.term,
        membership: snapshot.membership.clone(),
    });
    cx.shared
        .snapshots
        .set_covered(local.id, local.stored.snapshot_index);
    let (group, index) = (local.replica.group().name(), snapshot.index);
    tracing::info!(%group, %index, "installed a snapshot from the leader");
    host.on_snapshot_installed(place);
    let RaftParts { raft, cx, .. } = host.raft_parts();
    raft.refresh_membership(cx, place);
}
