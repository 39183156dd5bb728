//! Decides whether a worker's followers want read leases at all. Each group then weighs its own
//! reads against its writes (`group/leased_reads.rs`).

use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{timers, Monotonic};

use super::RaftParts;
use crate::group::GroupReplica;

/// Idle groups are searched for reads at most this often while leases are kept anyway.
const SEARCH_INTERVAL_US: u64 = 1_000_000;

#[derive(Default)]
pub(super) struct Readers {
    expected_until: Monotonic,
    /// For [`Context::has_new_commands`](crate::context::Context::has_new_commands).
    commands_seen: u64,
    pub(super) want_leases: bool,
    /// Whether each place had a lease at its last visit. That of an idle group is standing.
    holds: Vec<bool>,
}

pub(super) fn tick(RaftParts { raft, cx, .. }: RaftParts, now: Monotonic) {
    let readers = &mut raft.readers;
    let is_due = readers.expected_until
        <= now.plus_us(timers::us(timers::READ_LEASES_IDLE) - SEARCH_INTERVAL_US);
    let mut has_reads = cx.active_groups().any(GroupReplica::has_follower_reads);
    if !has_reads
        && is_due
        && cx.turn.is_distributed
        && cx.has_new_commands(&mut readers.commands_seen)
    {
        for group in &mut cx.groups {
            has_reads |= group.take_follower_reads();
        }
    }
    if has_reads {
        readers.expected_until = now.plus(timers::READ_LEASES_IDLE);
    }
    // A node that is about to stop must not leave writes waiting for it.
    let is_useful = now < readers.expected_until && cx.live.local_reads && raft.handover.is_none();
    if std::mem::replace(&mut readers.want_leases, is_useful) != is_useful {
        cx.active.wake_all();
    }
    readers.holds.resize(cx.groups.len(), false);
    for &place in cx.active.places() {
        let group = &mut cx.groups[place];
        if group.replica.group() != META_GROUP {
            group.tick_read_lease(is_useful, now);
            readers.holds[place] = group.holds_read_lease(now);
        }
    }
    let held = readers.holds.iter().filter(|holds| **holds).count();
    cx.io.stats.read_leases.set(held as u64);
}
