//! Applies one worker's share of the memory budgets, and publishes their use.

use std::sync::atomic::Ordering::Relaxed;

use super::{LogShares, MemoryBudgets};
use crate::context::Context;
use crate::forward::peer_outbox::PeerOutbox;
use crate::forward::Forwarding;
use crate::reply::io::ReplyBuffers;

/// Empty buffers are freed at this interval. Reallocating them costs microseconds per second.
const RELEASE_CYCLES: u32 = 10;

fn budgets(cx: &Context) -> MemoryBudgets {
    MemoryBudgets::of(cx.live.maxmemory_bytes).per_worker(cx.reader.workers)
}

/// Runs once per cycle, so that the budgets follow `maxmemory`.
pub(crate) fn cycle(
    cx: &mut Context,
    log_shares: &mut LogShares,
    forwarding: &mut Forwarding,
    mut peers: Option<&mut PeerOutbox>,
    transaction_bytes: usize,
) {
    let budgets = budgets(cx);
    let topology = cx.shared.topology.current();
    log_shares.shared_shards = topology.sharing.as_ref().map(|_| topology.shard_count());
    let (log, catch_up_log) = log_shares.divide(&mut cx.groups, cx.active.places(), &budgets);
    let links = peers.as_mut().map_or(0, |peers| {
        peers.set_link_budget(budgets.link);
        peers.link_bytes()
    });
    let locks = cx.active_groups().filter_map(|shard| shard.locks.as_ref());
    let locks: usize = locks.map(|locks| locks.waiting_bytes()).sum();
    let gauges = &cx.shared.overhead.workers[usize::from(cx.number)];
    gauges.log.set(log as u64);
    gauges.catch_up_log.set(catch_up_log as u64);
    gauges.links.set(links as u64);
    gauges.transactions.set((locks + transaction_bytes) as u64);
    check_congestion(cx, forwarding);
    if cx.live.maxmemory_bytes > 0 && cx.clock.cycles.is_multiple_of(RELEASE_CYCLES) {
        peers.into_iter().for_each(PeerOutbox::release_buffers);
        cx.log.wal.iter_mut().for_each(|wal| wal.release_buffer());
        forwarding.release_buffers();
        cx.io.buffers = ReplyBuffers::default();
    }
}

/// Runs after each turn. Replies to forwarded commands cannot be refused when they arrive, so
/// their expected size limits what is forwarded.
#[inline]
pub(crate) fn check_congestion(cx: &Context, forwarding: &Forwarding) {
    let gauges = &cx.shared.overhead.workers[usize::from(cx.number)];
    let forwarded = forwarding.held_bytes() as u64;
    let commands = forwarded + gauges.transactions.get();
    gauges
        .forwarded
        .set(forwarded + forwarding.answered_bytes() as u64);
    let is_congested = commands > 0 && {
        let budgets = budgets(cx);
        commands > budgets.commands || forwarding.expected_reply_bytes() as u64 > budgets.replies
    };
    if is_congested != gauges.is_congested.load(Relaxed) {
        gauges.is_congested.store(is_congested, Relaxed);
    }
}
