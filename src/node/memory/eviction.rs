//! Keeps a node's data within `maxmemory` and the quotas of its databases.
//!
//! [`Evictor::step`] decides how many bytes to free, `pool.rs` chooses the victims
//! (`EvictionPool::choose_victims`), `policy.rs` ranks keys, and `driver.rs` does the IO.
//!
//! A node near a limit chooses victims among all its replicas, and asks their leaders to evict
//! them. The removals are log entries (invariant 3). See docs/design.md, "Eviction".

pub(crate) mod driver;
mod history;
mod limit;
mod message;
mod policy;
mod pool;
mod reserved;
#[cfg(test)]
mod tests;
mod usage;

use std::sync::Arc;

use ringfort_cluster::placement::{Reservation, Resource};
use ringfort_settings::{Live, MaxmemoryPolicy};
use ringfort_store::{AccessRules, Keyspace, Rng, Timestamp, ACCESS_TICK_MS};

use crate::shard::Shard;
use history::HistoryFetch;
use limit::MemoryLimit;
use message::Body;
pub use message::{EvictionMessage, EvictionResponse};
use pool::{Demand, EvictionPool, PoolContext, PoolKey, PoolSamples};
use reserved::{NodeReservations, ReservedBytes};
use usage::{DatabaseUsage, NodeUsage, UsageCounter};

/// The first semantics version with RF.EVICT, with messages about eviction, and with access history
/// in snapshots.
pub const EVICTION_SINCE: u16 = 6;

/// What an empty node counts against `maxmemory`: about the size of its empty shards.
pub const BASE_BYTES: u64 = 512 << 10;

/// The replicas of one worker, by their places.
pub trait EvictionHost {
    fn places(&self) -> usize;

    /// The places whose shards may have changed lately.
    fn active_places(&self) -> impl Iterator<Item = usize> {
        0..self.places()
    }

    fn shard(&self, place: usize) -> &Shard;

    /// Whether an eviction request for this shard would reach its leader.
    fn reaches_leader(&self, place: usize) -> bool;
}

/// What the evictors of all workers of a node share.
#[derive(Default)]
pub struct NodeEviction {
    usage: NodeUsage,
    samples: PoolSamples,
    reservations: NodeReservations,
}

/// The outcome of [`Evictor::step`].
#[derive(Default)]
pub struct EvictionStep {
    /// For the leaders of their shards.
    pub requests: Vec<EvictionMessage>,
    /// The node is near a limit, so its other workers may have to evict too.
    pub is_near_limit: bool,
    /// The step has used up its time: another one should follow soon.
    pub has_more: bool,
}

/// Eviction for the shards of one worker.
#[derive(Default)]
pub struct Evictor {
    worker: u16,
    node: Arc<NodeEviction>,
    /// The settings that it follows.
    live: Option<Arc<Live>>,
    usage: UsageCounter,
    /// `maxmemory`.
    limit: Option<MemoryLimit>,
    /// By database, ascending.
    quotas: Vec<(u16, MemoryLimit)>,
    /// What is kept free below these limits.
    reserved: ReservedBytes,
    /// Every database that may be evicted is in exactly one.
    pools: Vec<EvictionPool>,
    history: HistoryFetch,
    /// Data that cannot be evicted exceeds `maxmemory`.
    is_node_full: bool,
    /// Databases in which it exceeds the quota.
    full_databases: Vec<u16>,
    /// The periods of the pools when all shards last got their access rules.
    ruled_periods: Vec<u8>,
    /// When the next access reports go to the other replicas.
    reports_due_at: Timestamp,
    /// For [`Context::has_new_commands`](crate::context::Context::has_new_commands).
    commands_seen: u64,
    /// When the other workers were last woken to evict.
    woke_others_at: Timestamp,
}

impl Evictor {
    pub fn new(worker: u16, node: Arc<NodeEviction>) -> Self {
        Self {
            worker,
            node,
            ..Self::default()
        }
    }

    /// Applies new settings, keeping the learned state of limits and pools that remain.
    pub fn configure(&mut self, live: Arc<Live>) {
        let max = live.maxmemory_bytes;
        self.limit = (max > 0).then(|| MemoryLimit::following(self.limit, max));
        let quota = |database| {
            let before = self.quotas.iter().find(|(of, _)| *of == database);
            let limit =
                MemoryLimit::following(before.map(|it| it.1), live.quota_bytes_of(database)?);
            Some((database, limit))
        };
        let quotas = live.database_quotas.databases().filter_map(quota);
        self.quotas = quotas.collect();

        let named = live.database_policies.databases();
        let named = named.chain(live.database_quotas.databases());
        let keys = named.map(|database| PoolKey::of(database, &live));
        let mut before = std::mem::take(&mut self.pools);
        let (policy, database) = (live.maxmemory_policy, None);
        for key in keys.chain([PoolKey { policy, database }]) {
            let is_it = |pool: &EvictionPool| pool.key == key;
            if key.policy != MaxmemoryPolicy::Noeviction && !self.pools.iter().any(is_it) {
                let kept = before.iter().position(is_it).map(|at| before.remove(at));
                let pool = kept.unwrap_or_else(|| EvictionPool::new(key, self.worker));
                self.pools.push(pool);
            }
        }
        self.node.samples.forget(self.worker);
        self.pools.iter_mut().for_each(EvictionPool::invalidate);
        self.live = Some(live);
        self.usage.invalidate();
    }

    /// Replaces what all workers of the node keep free for incoming replicas.
    pub fn reserve(&self, reservations: Vec<Reservation>, now: Timestamp) {
        self.node.reservations.replace(reservations, now);
    }

    /// Whether memory has any limit. Without one only [`Evictor::cycle`] has anything to do.
    #[inline]
    pub fn is_limited(&self) -> bool {
        self.limit.is_some() || !self.quotas.is_empty()
    }

    /// The data of the shard at `place` may have changed.
    #[inline]
    pub fn note_changed(&mut self, place: usize) {
        self.usage.note_changed(place);
    }

    /// Whether a command that may take memory is admitted to a database, or to any if none is
    /// named. It is refused only if eviction cannot bring the data within the limit.
    #[inline]
    pub fn admits(&mut self, host: &impl EvictionHost, database: Option<u16>) -> bool {
        if self.usage.is_stale() {
            self.count(host);
        }
        let is_named = |full: &u16| database.is_none_or(|database| database == *full);
        !self.is_node_full && !self.full_databases.iter().any(is_named)
    }

    /// Bytes that count against `maxmemory` on this node, as of the last count.
    pub fn used_bytes(&self) -> u64 {
        BASE_BYTES + self.usage.databases().map(|(_, of)| of.bytes).sum::<u64>()
    }

    /// Chooses victims if the node is near a limit. To be called after entries were applied. `now`
    /// is the steady clock.
    pub fn step(
        &mut self,
        host: &impl EvictionHost,
        now: Timestamp,
        rng: &mut Rng,
    ) -> EvictionStep {
        let before = self.used_bytes();
        self.count(host);
        let used = self.used_bytes();
        let freed = self.pools.iter_mut().map(|pool| pool.settle(host, now));
        let growth = (used + freed.sum::<u64>()).saturating_sub(before);

        let needed = self.reserved.added_to(used, Resource::Memory);
        let node_deficit = self
            .limit
            .as_mut()
            .map_or(0, |it| it.deficit(needed, growth));
        let mut step = EvictionStep::default();
        let mut evictable_in_all = None;
        for at in 0..self.pools.len() {
            let key = self.pools[at].key;
            let mut quotas = self.quotas.iter_mut();
            let quota = quotas.find(|(database, _)| key.database == Some(*database));
            let own_deficit = quota.map_or(0, |(database, quota)| {
                let used = self.usage.of(*database).bytes;
                quota.deficit(
                    self.reserved.added_to(used, Resource::Quota(*database)),
                    growth,
                )
            });
            if own_deficit == 0 && node_deficit == 0 {
                continue;
            }
            // Pools have no common measure of coldness, so each gives up the same fraction.
            let in_all = *evictable_in_all.get_or_insert_with(|| self.evictable_bytes(|_| true));
            let evictable = self.evictable_bytes(|of| of == key);
            let Some(live) = self.live.as_ref().filter(|_| evictable > 0) else {
                continue;
            };
            let share = node_deficit as f64 * evictable as f64 / in_all.max(1) as f64;
            let demand = Demand {
                bytes: own_deficit.max(share as u64),
                evictable,
                growth,
            };
            step.is_near_limit = true;
            let context = PoolContext {
                host,
                live,
                now,
                samples: &self.node.samples,
            };
            step.has_more |=
                self.pools[at].choose_victims(&context, demand, rng, &mut step.requests);
        }
        if step.is_near_limit {
            self.decide_admission();
        }
        step
    }

    /// To be called ten times a second: counts the active shards again, and adapts to the workload.
    pub fn cycle(&mut self, host: &impl EvictionHost, now: Timestamp, rng: &mut Rng) {
        (host.active_places()).for_each(|place| self.usage.note_changed(place));
        let quotas = self.quotas.iter_mut().map(|(_, quota)| quota);
        quotas.chain(&mut self.limit).for_each(MemoryLimit::adapt);
        if let Some(live) = &self.live {
            let context = PoolContext {
                host,
                live,
                now,
                samples: &self.node.samples,
            };
            for pool in &mut self.pools {
                pool.cycle(&context, rng);
            }
        }
    }

    /// Handles a message from another node for the replica at `place`.
    pub fn receive(
        &mut self,
        message: &EvictionMessage,
        place: usize,
        shard: &Shard,
        now: Timestamp,
    ) -> EvictionResponse {
        if let Body::History(next, _) = message.body {
            self.history.note_page(place, message.database, next);
        }
        message.receive(shard, now)
    }

    /// The replica at `place` may have missed reports of reads.
    pub fn note_missed_reads(&mut self, place: usize) {
        self.history.restart(place);
    }

    /// The next request for missed access history. Call it on every cycle and after each page.
    pub fn history_request(
        &mut self,
        host: &impl EvictionHost,
        now: Timestamp,
    ) -> Option<EvictionMessage> {
        (!self.pools.is_empty()).then(|| self.history.request(host, now))?
    }

    /// Sets how a shard records accesses. That changes slowly, with the age of the data.
    pub fn set_access_rules(&self, shard: &mut Shard) {
        let is_supported = shard.semantics() >= EVICTION_SINCE;
        let is_replicated = !shard.standing.decides_alone;
        shard.databases.set_access_rules(|database| {
            let Some(live) = &self.live else {
                return AccessRules::default();
            };
            let key = PoolKey::of(database, live);
            let pool = self.pools.iter().find(|pool| pool.key == key);
            let is_exchanged = is_supported && policy::uses_history(key.policy);
            AccessRules {
                counting: policy::counting(key.policy),
                lfu_log_factor: live.lfu_log_factor,
                lfu_decay_minutes: live.lfu_decay_time_minutes,
                period_log2: pool.map_or(0, |pool| pool.period_log2),
                reports_reads: is_exchanged && is_replicated,
                is_in_snapshots: is_exchanged,
            }
        });
    }

    /// How long reports of reads may wait to be batched, in milliseconds: a small part of the age
    /// at which keys are evicted.
    pub fn report_interval_ms(&self) -> u64 {
        let periods = self.pools.iter().map(|it| ACCESS_TICK_MS << it.period_log2);
        (periods.min().unwrap_or(u64::MAX) / 4).clamp(2, 50)
    }

    fn count(&mut self, host: &impl EvictionHost) {
        if self.usage.count(host, &self.node.usage) {
            self.pools.iter_mut().for_each(EvictionPool::invalidate);
        }
        self.decide_admission();
    }

    fn decide_admission(&mut self) {
        let used = self.used_bytes();
        let is_full = |limit: &MemoryLimit| {
            used > limit.bytes() && used - self.evictable_bytes(|_| true) > limit.bytes()
        };
        self.is_node_full = self.limit.as_ref().is_some_and(is_full);
        let is_full = |(database, quota): &&(u16, MemoryLimit)| {
            let used = self.usage.of(*database).bytes;
            let is_own = |key: PoolKey| key.database == Some(*database);
            used > quota.bytes() && used - self.evictable_bytes(is_own) > quota.bytes()
        };
        let full = self.quotas.iter().filter(is_full);
        self.full_databases = full.map(|(database, _)| *database).collect();
    }

    /// Bytes that eviction could free on this node in some of the pools. An estimate under
    /// `volatile-*` policies.
    fn evictable_bytes(&self, is_wanted: impl Fn(PoolKey) -> bool) -> u64 {
        let evictable = self.usage.databases().filter_map(|(database, usage)| {
            let pool = self.pool_of(database).filter(|pool| is_wanted(pool.key))?;
            Some(pool.evictable_bytes(&usage))
        });
        evictable.sum()
    }

    /// The same for one keyspace of `database`.
    pub fn evictable_bytes_in(&self, database: u16, keyspace: &Keyspace) -> u64 {
        let pool = self.pool_of(database);
        pool.map_or(0, |pool| pool.evictable_bytes(&DatabaseUsage::of(keyspace)))
    }

    fn pool_of(&self, database: u16) -> Option<&EvictionPool> {
        let key = PoolKey::of(database, self.live.as_ref()?);
        self.pools.iter().find(|pool| pool.key == key)
    }
}
