//! The rules for when a linearizable read may be answered from this node's copy of a group.
//! Reads with bounded staleness have their own rule, in `worker/follower_reads.rs`.

use ringfort_cluster::{GroupId, Monotonic};

use crate::context::LocalRead;
use crate::forward::Forwarding;
use crate::group::{GroupReplica, KeyToRead};
use crate::raft::healing::Healing;

/// Whether one key may be read now: at the leader, or at a follower with a read lease. The caller must
/// keep the read from overtaking earlier commands of its connection.
#[inline(always)]
pub(crate) fn may_read_key(
    group: &GroupReplica,
    key: KeyToRead,
    healing: &Healing,
    forwarding: &Forwarding,
    now: Monotonic,
) -> bool {
    match local_read(group, group.id, healing, forwarding, now) {
        LocalRead::No if !group.leads() => {
            group.may_read_as_follower(key, now) && healing.may_serve(now)
        }
        read => read == LocalRead::Now,
    }
}

/// Whether the whole group may be read, which only its leader can do. `number` is the group's number on this node, and `now` must not be earlier than the arrival of
/// the read. All inputs are `Sync`, so threads that do not hold the worker lock use it too.
#[inline(always)]
pub(crate) fn local_read(
    group: &GroupReplica,
    number: GroupId,
    healing: &Healing,
    forwarding: &Forwarding,
    now: Monotonic,
) -> LocalRead {
    // Without the leader lease or the node lease, another node may have accepted newer writes.
    let is_current = group.may_read(now) && healing.may_serve(now);
    // The read must not overtake commands that are still on their way to an earlier leader.
    if !is_current || forwarding.has_waiting(number) {
        LocalRead::No
    } else if group.is_locked() {
        LocalRead::UnlessLocked
    } else {
        LocalRead::Now
    }
}
