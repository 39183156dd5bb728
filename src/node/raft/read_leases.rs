//! Decides whether a worker's followers want read leases at all. Each shard then weighs its own
//! reads against its writes (`shard/leased_reads.rs`).

use ringfort_cluster::Monotonic;

use super::RaftParts;
use crate::shard::Shard;

/// The first semantics version whose nodes know read leases.
const READ_LEASES_SINCE: u16 = 6;
/// Leases are kept for this long after the last read. One read counts for all shards, because a
/// client that reads one key is about to read others.
const IDLE_US_MAX: u64 = 10_000_000;

#[derive(Default)]
pub(super) struct Readers {
    expected_until: Monotonic,
}

pub(super) fn tick(RaftParts { raft, cx, .. }: RaftParts, now: Monotonic) {
    if cx.shards.iter().any(Shard::has_follower_reads) {
        raft.readers.expected_until = now.plus_us(IDLE_US_MAX);
    }
    // A node that is about to stop must not leave writes waiting for it.
    let is_useful = now < raft.readers.expected_until
        && cx.live.local_reads
        && raft.handover.is_none()
        && cx.semantics() >= READ_LEASES_SINCE;
    let count = cx.reader.map.shards();
    let mut held = 0;
    for shard in cx.shards.iter_mut().filter(|shard| shard.id.0 < count) {
        shard.tick_read_lease(is_useful, now);
        held += u64::from(shard.holds_read_lease(now));
    }
    cx.io.stats.read_leases.set(held);
}
