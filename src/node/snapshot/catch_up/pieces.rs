//! Has a large group divided before it is transferred (docs/design/groups.md, "Catch-up in pieces").

use ringfort_cluster::{GroupId, Slot};

use super::WantedSnapshot;
use crate::context::Context;
use crate::os::scaled;
use crate::snapshot::writer::WorkerSnapshots;

/// A piece has at most one part in this many of the worker's data. Halving thus yields eighths.
const PIECE_PART: usize = 6;
/// A group of this size is never divided for a transfer.
const PIECE_BYTES_MIN: usize = 16 << 20;
/// After this long a transfer begins in any case, for example if the meta group has no quorum.
const HELD_US_MAX: u64 = 120_000_000;

impl WantedSnapshot {
    /// Whether it waits for a division, or for the transfer of the group that it was divided from.
    pub(super) fn is_held_back(&self, cx: &Context) -> bool {
        self.may_wait(cx) && (self.is_too_large(cx) || self.follows_ancestor(cx))
    }

    fn may_wait(&self, cx: &Context) -> bool {
        cx.shared.topology.current().sharing.is_some()
            && cx.monotonic().since_us(self.since) < HELD_US_MAX
            && self.check_useful(cx).is_ok()
    }

    fn is_too_large(&self, cx: &Context) -> bool {
        let (shard, topology) = (
            &cx.groups[cx.place(self.group)],
            cx.shared.topology.current(),
        );
        let all: usize = cx.groups.iter().map(|it| it.databases.bytes()).sum();
        let bytes_max = (all / PIECE_PART)
            .min(cx.live.shard_max_bytes as usize)
            .max(scaled(PIECE_BYTES_MIN));
        let is_one_shard = || {
            let (shards, range) = topology.shard_map().zip(shard.slots().as_range())?;
            Some(shards.bounds(shards.shard_of(Slot(range.0)))? == range)
        };
        shard.meta.is_none()
            && shard.databases.bytes() > bytes_max
            && !shard.slots().is_empty()
            && topology.next_group_id().is_some()
            && is_one_shard() != Some(true)
    }

    /// The follower's replica of an ancestor may still have the keys of all pieces. Its snapshot frees them.
    fn follows_ancestor(&self, cx: &Context) -> bool {
        let (group, map) = (
            cx.groups[cx.place(self.group)].replica.group(),
            &cx.reader.map,
        );
        std::iter::successors(map.parent(group), |it| map.parent(*it))
            .filter_map(|it| cx.held_place(it))
            .any(|place| cx.groups[place].replica.owes_snapshot(self.request.to))
    }
}

impl WorkerSnapshots {
    /// The oldest group whose transfer waits for a division.
    pub(crate) fn group_to_divide(&self, cx: &Context) -> Option<GroupId> {
        let waiting = self
            .transfers
            .iter()
            .filter(|it| it.may_wait(cx) && it.is_too_large(cx));
        waiting.map(|it| cx.groups[cx.place(it.group)].id).min()
    }
}
