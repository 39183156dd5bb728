//! Divides a deficit among pools. Their policies rank keys differently, so pools are compared by
//! idle time alone: each gives up as much as it would under LRU, and its policy chooses the keys.

use ringfort_store::Rng;

use super::message::EvictionMessage;
use super::pool::{usual_cold_part, Demand, EvictionPool, PoolContext};
use super::EvictionHost;

/// For a large deficit, the cutoff covers this part of it, so that the hands complete their lap. If
/// they found enough before its end, the keys there would stay, however cold they are.
const COVERED_PART: f64 = 0.75;
/// The cutoff is recomputed when the part that it must cover grows by more than this factor.
const COVERAGE_GROWTH_MAX: f64 = 1.25;

/// Chooses victims in `pools`. Returns whether another step should follow soon.
pub(super) fn free(
    pools: &mut [EvictionPool],
    context: &PoolContext<impl EvictionHost>,
    demand: Demand,
    rng: &mut Rng,
    requests: &mut Vec<EvictionMessage>,
) -> bool {
    let evictable: u64 = pools.iter().map(EvictionPool::evictable_bytes).sum();
    let covered_part = match demand.bytes < evictable {
        true => demand.bytes as f64 / evictable as f64 * COVERED_PART,
        false => 1.0,
    };
    let is_stale = |pool: &EvictionPool| {
        pool.needs_sample(context.now, true)
            || covered_part > pool.covered_part * COVERAGE_GROWTH_MAX
    };
    if pools.iter().any(is_stale) {
        resample(pools, context, covered_part, rng);
    }
    let idle_bytes = |pool: &EvictionPool| pool.idle_part * pool.evictable_bytes() as f64;
    let all_idle_bytes: f64 = pools.iter().map(idle_bytes).sum();
    let mut has_more = false;
    for pool in pools.iter_mut().filter(|pool| idle_bytes(pool) > 0.0) {
        let bytes = (demand.bytes as f64 * idle_bytes(pool) / all_idle_bytes).ceil() as u64;
        has_more |= pool.choose_victims(context, Demand { bytes, ..demand }, rng, requests);
    }
    has_more
}

/// Samples all pools, and sets their cutoffs for evicting at least `covered_part` of their data.
pub(super) fn resample(
    pools: &mut [EvictionPool],
    context: &PoolContext<impl EvictionHost>,
    covered_part: f64,
    rng: &mut Rng,
) {
    let idle_part = covered_part.max(usual_cold_part(context.live));
    for pool in pools.iter_mut() {
        pool.draw_sample(context, rng);
        pool.idle_part = idle_part;
    }
    if pools.len() > 1 && idle_part < 1.0 {
        compare_idle_times(pools, context, idle_part, rng);
    }
    for pool in pools {
        pool.covered_part = covered_part.max(pool.cold_part(context.live));
        let covered_here = pool.idle_part * covered_part / idle_part;
        let cold_part = covered_here.max(pool.cold_part(context.live));
        pool.set_cutoff(context, cold_part.min(pool.idle_part), rng);
    }
}

/// Finds how much of each pool is among the idlest `part` of all.
fn compare_idle_times(
    pools: &mut [EvictionPool],
    context: &PoolContext<impl EvictionHost>,
    part: f64,
    rng: &mut Rng,
) {
    let (mut keys, mut totals) = (Vec::new(), vec![0.0; pools.len()]);
    for (at, pool) in pools.iter().enumerate() {
        context.samples.for_each(pool.key, |key, bytes| {
            // Ties are broken at random.
            keys.push((key.idleness() + rng.fraction(), at, bytes));
            totals[at] += bytes;
        });
    }
    if keys.is_empty() {
        return;
    }
    keys.sort_unstable_by(|a, b| b.0.total_cmp(&a.0));
    pools.iter_mut().for_each(|pool| pool.idle_part = 0.0);
    let mut left = totals.iter().sum::<f64>() * part;
    for (_, at, bytes) in keys {
        if left <= 0.0 {
            break;
        }
        pools[at].idle_part += bytes / totals[at].max(1.0);
        left -= bytes;
    }
}
