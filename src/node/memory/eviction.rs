//! Keeps a node's data within `maxmemory` and the quotas of its databases.
//!
//! [`Evictor::step`] and `quotas.rs` decide how many bytes to free, `shares.rs` divides them among
//! the policies, `pool.rs` chooses the victims (`EvictionPool::choose_victims`), `policy.rs` ranks
//! keys, and `driver.rs` does the IO.
//!
//! A node near a limit chooses victims among all its replicas, and asks their leaders to evict
//! them. The removals are log entries (invariant 3). See docs/design/values.md, "Eviction".

pub(crate) mod driver;
mod history;
mod limit;
mod message;
mod policy;
mod pool;
mod quotas;
mod reserved;
mod shares;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use ringfort_controller::placement::{Reservation, Resource};
use ringfort_settings::{Live, MaxmemoryPolicy};
use ringfort_store::{AccessRules, Keyspace, Rng, Timestamp, ACCESS_TICK_MS};

use crate::group::GroupReplica;
use history::HistoryFetch;
use limit::MemoryLimit;
use message::Body;
pub use message::{EvictionMessage, EvictionResponse};
use pool::{Demand, EvictionPool, PoolContext, PoolKey, PoolSamples};
use quotas::Quotas;
use reserved::{NodeReservations, ReservedBytes};
use usage::{DatabaseUsage, NodeUsage, UsageCounter};

/// What an empty node counts against `maxmemory`: about the size of its empty groups.
pub const BASE_BYTES: u64 = 512 << 10;

const REPORT_INTERVAL_MS_MAX: u64 = 50;

/// The replicas of one worker, by their places.
pub trait EvictionHost {
    fn places(&self) -> usize;

    /// The places whose groups may have changed lately.
    fn active_places(&self) -> impl Iterator<Item = usize> {
        0..self.places()
    }

    fn group(&self, place: usize) -> &GroupReplica;

    /// Whether an eviction request for this group would reach its leader.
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
    /// For the leaders of their groups.
    pub requests: Vec<EvictionMessage>,
    /// The node is near a limit, so its other workers may have to evict too.
    pub is_near_limit: bool,
    /// The step has used up its time: another one should follow soon.
    pub has_more: bool,
}

/// Eviction for the groups of one worker.
#[derive(Default)]
pub struct Evictor {
    worker: u16,
    node: Arc<NodeEviction>,
    /// The settings that it follows.
    live: Option<Arc<Live>>,
    /// How often they were replaced.
    configurations: u64,
    usage: UsageCounter,
    /// `maxmemory`.
    limit: Option<MemoryLimit>,
    quotas: Quotas,
    /// What is kept free below these limits.
    reserved: ReservedBytes,
    /// For `maxmemory`: one for each evicting policy in use.
    pools: Vec<EvictionPool>,
    history: HistoryFetch,
    /// Data that cannot be evicted exceeds `maxmemory`.
    is_node_full: bool,
    /// The periods of the pools when all groups last got their access rules.
    ruled_periods: Vec<(PoolKey, u8)>,
    /// The shortest of them.
    period_log2_min: u8,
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
        self.quotas.configure(&live, &self.usage, self.worker);
        let named = live
            .database_policies
            .databases()
            .map(|database| live.policy_of(database));
        let mut before = std::mem::take(&mut self.pools);
        for policy in named.chain([live.maxmemory_policy]) {
            let key = PoolKey {
                policy,
                database: None,
            };
            let is_it = |pool: &EvictionPool| pool.key == key;
            if policy != MaxmemoryPolicy::Noeviction && !self.pools.iter().any(is_it) {
                let kept = before.iter().position(is_it).map(|at| before.remove(at));
                let mut pool = kept.unwrap_or_else(|| EvictionPool::new(key, self.worker));
                let none = DatabaseUsage::default();
                let own = self
                    .usage
                    .databases()
                    .filter(|(database, _)| live.policy_of(*database) == policy);
                pool.usage = none;
                own.for_each(|(_, usage)| pool.usage.exchange(none, usage));
                pool.invalidate();
                self.pools.push(pool);
            }
        }
        self.node.samples.forget(self.worker);
        self.live = Some(live);
        self.configurations += 1;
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

    /// The data of the group at `place` may have changed.
    #[inline]
    pub fn note_changed(&mut self, place: usize) {
        self.usage.note_changed(place);
    }

    /// Whether a command that may take memory is admitted to a database, or to any if none is
    /// named. It is refused only if eviction cannot bring the data within the limit.
    #[inline]
    pub fn admits(&mut self, host: &impl EvictionHost, database: Option<u16>) -> bool {
        let (is_node_full, full) = self.fullness(host);
        !is_node_full && database.map_or(full.is_empty(), |database| !full.contains(&database))
    }

    /// Whether the node has to refuse writes, and the databases that have to because of their quotas.
    #[inline]
    pub fn fullness(&mut self, host: &impl EvictionHost) -> (bool, &BTreeSet<u16>) {
        if self.usage.is_stale() {
            self.count(host);
        }
        (self.is_node_full, self.quotas.full())
    }

    /// Bytes that count against `maxmemory` on this node, as of the last count.
    pub fn used_bytes(&self) -> u64 {
        BASE_BYTES + self.usage.bytes()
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
        let (used, mut step) = (self.used_bytes(), EvictionStep::default());
        let Some(live) = &self.live else {
            return step;
        };
        let context = PoolContext {
            host,
            live,
            now,
            samples: &self.node.samples,
        };
        let (freeing, mut freed) = self.quotas.step(&context, &self.reserved, rng, &mut step);
        freed += self
            .pools
            .iter_mut()
            .map(|pool| pool.settle(host, now))
            .sum::<u64>();
        let growth = (used + freed).saturating_sub(before);
        let needed = self.reserved.added_to(used, Resource::Memory);
        let deficit = self
            .limit
            .as_mut()
            .map_or(0, |it| it.deficit(needed, growth));
        if deficit > freeing && self.evictable_bytes() > 0 {
            let demand = Demand {
                bytes: deficit - freeing,
                growth,
            };
            step.is_near_limit = true;
            step.has_more |=
                shares::free(&mut self.pools, &context, demand, rng, &mut step.requests);
            self.decide_admission();
        }
        step
    }

    /// To be called ten times a second: counts the active groups again, and adapts to the workload.
    pub fn cycle(&mut self, host: &impl EvictionHost, now: Timestamp, rng: &mut Rng) {
        // Sizes also change without an entry, such as by defragmentation.
        (host.active_places()).for_each(|place| self.usage.note_changed(place));
        self.limit.iter_mut().for_each(MemoryLimit::adapt);
        self.quotas.cycle();
        self.pools
            .iter_mut()
            .for_each(EvictionPool::recheck_requests);
        let is_stale = self.pools.iter().any(|pool| pool.needs_sample(now, false));
        if let Some(live) = self.live.as_ref().filter(|_| is_stale) {
            let context = PoolContext {
                host,
                live,
                now,
                samples: &self.node.samples,
            };
            shares::resample(&mut self.pools, &context, 0.0, rng);
        }
    }

    /// Handles a message from another node for the replica at `place`.
    pub fn receive(
        &mut self,
        message: &EvictionMessage,
        place: usize,
        group: &GroupReplica,
        now: Timestamp,
    ) -> EvictionResponse {
        if let Body::History(next, _) = message.body {
            self.history.note_page(place, message.database, next);
        }
        message.receive(group, now)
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

    /// Sets how a group records accesses. That changes slowly, with the age of the data.
    pub fn set_access_rules(&self, group: &mut GroupReplica) {
        let is_replicated = !group.standing.decides_alone;
        group.standing.access_rules_for = Some(group.standing.decides_alone);
        group.databases.set_access_rules(|database| {
            let Some(live) = &self.live else {
                return AccessRules::default();
            };
            let policy = live.policy_of(database);
            let pools = self
                .pool_of(database)
                .into_iter()
                .chain(self.quotas.pool_of(database));
            let period_log2 = pools.map(|pool| pool.period_log2).min();
            // Databases with different policies are compared by idle time.
            let is_compared = self.pools.len() > 1 && period_log2.is_some();
            let is_exchanged = policy::uses_history(policy) || is_compared;
            AccessRules {
                counting: policy::counting(policy),
                lfu_log_factor: live.lfu_log_factor,
                lfu_decay_minutes: live.lfu_decay_time_minutes,
                period_log2: period_log2.unwrap_or(0),
                reports_reads: is_exchanged && is_replicated,
                is_in_snapshots: is_exchanged,
            }
        });
    }

    /// Sets the rules again if the group's replication has changed. Doing so on every
    /// cycle would visit all databases.
    fn refresh_access_rules(&self, group: &mut GroupReplica) {
        if group.standing.access_rules_for != Some(group.standing.decides_alone) {
            self.set_access_rules(group);
        }
    }

    /// How long reports of reads may wait to be batched, in milliseconds: a small part of the age
    /// at which keys are evicted.
    pub fn report_interval_ms(&self) -> u64 {
        match self.pools.is_empty() {
            true => REPORT_INTERVAL_MS_MAX,
            false => {
                ((ACCESS_TICK_MS << self.period_log2_min) / 4).clamp(2, REPORT_INTERVAL_MS_MAX)
            }
        }
    }

    fn count(&mut self, host: &impl EvictionHost) {
        let changes = self.usage.count(host, &self.node.usage, self.worker);
        for (database, old, new) in changes.sums {
            if let Some(at) = self.pool_index(database) {
                self.pools[at].usage.exchange(old, new);
            }
            self.quotas.note_usage(database, new);
        }
        for database in changes.with_new_candidates {
            if let Some(at) = self.pool_index(database) {
                self.pools[at].invalidate();
            }
            self.quotas.invalidate(database);
        }
        self.decide_admission();
    }

    fn decide_admission(&mut self) {
        let unevictable = self.unevictable_bytes();
        self.is_node_full = self.limit.is_some_and(|limit| unevictable > limit.bytes());
    }

    fn unevictable_bytes(&self) -> u64 {
        self.used_bytes() - self.evictable_bytes()
    }

    /// Bytes that eviction could free on this node. An estimate under `volatile-*` policies.
    fn evictable_bytes(&self) -> u64 {
        self.pools.iter().map(EvictionPool::evictable_bytes).sum()
    }

    /// The same for one keyspace of `database`.
    pub fn evictable_bytes_in(&self, database: u16, keyspace: &Keyspace) -> u64 {
        let pool = self
            .quotas
            .pool_of(database)
            .or_else(|| self.pool_of(database));
        pool.map_or(0, |pool| pool.evictable_of(&DatabaseUsage::of(keyspace)))
    }

    /// Changes with whatever [`Evictor::evictable_bytes_in`] depends on besides the keyspace.
    pub fn estimates_version(&self) -> u64 {
        let pools = self.pools.iter().chain(self.quotas.pools());
        let key_bytes: Vec<_> = pools.filter_map(EvictionPool::volatile_key_bytes).collect();
        BuildHasherDefault::<DefaultHasher>::default().hash_one((self.configurations, key_bytes))
    }

    fn pool_of(&self, database: u16) -> Option<&EvictionPool> {
        self.pool_index(database).map(|at| &self.pools[at])
    }

    fn pool_index(&self, database: u16) -> Option<usize> {
        let policy = self.live.as_ref()?.policy_of(database);
        self.pools.iter().position(|pool| pool.key.policy == policy)
    }
}
