//! Keeps each database within its quota. A turn costs time only for the databases that it has
//! changed, or that are being evicted from.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_controller::placement::Resource;
use ringfort_settings::{Live, MaxmemoryPolicy};
use ringfort_store::Rng;

use super::limit::MemoryLimit;
use super::pool::{Demand, EvictionPool, PoolContext, PoolKey};
use super::reserved::ReservedBytes;
use super::usage::{DatabaseUsage, UsageCounter};
use super::{shares, EvictionHost, EvictionStep};

#[derive(Default)]
pub(super) struct Quotas {
    by_database: BTreeMap<u16, Quota>,
    /// The databases that the next step looks at.
    due: BTreeSet<u16>,
    /// Those that have been due, and whose headroom has not returned to zero since.
    adapting: BTreeSet<u16>,
    /// Those that have had to evict for their quota.
    evicting: BTreeSet<u16>,
    /// Those whose unevictable data exceeds their quota.
    full: BTreeSet<u16>,
}

struct Quota {
    limit: MemoryLimit,
    /// As of the last step.
    used_bytes: u64,
    /// `None` under `noeviction`.
    pool: Option<Box<EvictionPool>>,
}

impl Quotas {
    /// Applies new settings, keeping the learned state of limits and pools that remain.
    pub fn configure(&mut self, live: &Live, usage: &UsageCounter, worker: u16) {
        let mut before = std::mem::take(self).by_database;
        for database in live.database_quotas.databases() {
            let Some(bytes) = live.quota_bytes_of(database) else {
                continue;
            };
            let (before, policy) = (before.remove(&database), live.policy_of(database));
            let limit = MemoryLimit::following(before.as_ref().map(|it| it.limit), bytes);
            let key = PoolKey {
                policy,
                database: Some(database),
            };
            let kept = before.and_then(|it| it.pool).filter(|pool| pool.key == key);
            let pool = kept.or_else(|| {
                (policy != MaxmemoryPolicy::Noeviction)
                    .then(|| Box::new(EvictionPool::new(key, worker)))
            });
            let used_bytes = usage.of(database).bytes;
            self.by_database.insert(
                database,
                Quota {
                    limit,
                    used_bytes,
                    pool,
                },
            );
            self.note_usage(database, usage.of(database));
            self.invalidate(database);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.by_database.is_empty()
    }

    /// The databases that must refuse writes, ascending.
    pub fn full(&self) -> &BTreeSet<u16> {
        &self.full
    }

    /// The pool of a database, once it has had to evict for its quota.
    pub fn pool_of(&self, database: u16) -> Option<&EvictionPool> {
        self.by_database
            .get(self.evicting.get(&database)?)?
            .pool
            .as_deref()
    }

    /// All those pools.
    pub fn pools(&self) -> impl Iterator<Item = &EvictionPool> {
        self.evicting
            .iter()
            .filter_map(|database| self.by_database.get(database)?.pool.as_deref())
    }

    /// What a database holds has changed.
    pub fn note_usage(&mut self, database: u16, usage: DatabaseUsage) {
        let Some(quota) = self.by_database.get_mut(&database) else {
            return;
        };
        quota.pool.iter_mut().for_each(|pool| pool.usage = usage);
        quota.decide_admission(database, usage, &mut self.full);
        self.due.insert(database);
    }

    /// See [`EvictionPool::invalidate`].
    pub fn invalidate(&mut self, database: u16) {
        let pool = self
            .by_database
            .get_mut(&database)
            .and_then(|it| it.pool.as_deref_mut());
        pool.into_iter().for_each(EvictionPool::invalidate);
    }

    /// Chooses victims in the databases that are near their quotas. Returns the bytes that they are
    /// going to free, and those that their requests have freed since the last step.
    pub fn step(
        &mut self,
        context: &PoolContext<impl EvictionHost>,
        reserved: &ReservedBytes,
        rng: &mut Rng,
        step: &mut EvictionStep,
    ) -> (u64, u64) {
        let (mut freeing, mut all_freed) = (0, 0);
        self.due.extend(reserved.databases());
        self.due.retain(|&database| {
            let Some(quota) = self.by_database.get_mut(&database) else {
                return false;
            };
            let Some(pool) = quota.pool.as_deref_mut() else {
                return false;
            };
            let (usage, freed) = (pool.usage, pool.settle(context.host, context.now));
            let growth = (usage.bytes + freed)
                .saturating_sub(std::mem::replace(&mut quota.used_bytes, usage.bytes));
            let needed = reserved.added_to(usage.bytes, Resource::Quota(database));
            let bytes = quota
                .limit
                .deficit(needed, growth)
                .min(pool.evictable_bytes());
            (freeing, all_freed) = (freeing + bytes, all_freed + freed);
            self.adapting.insert(database);
            if bytes == 0 {
                return pool.pending_bytes() > 0;
            }
            self.evicting.insert(database);
            step.is_near_limit = true;
            step.has_more |= shares::free(
                std::slice::from_mut(pool),
                context,
                Demand { bytes, growth },
                rng,
                &mut step.requests,
            );
            quota.decide_admission(database, usage, &mut self.full);
            true
        });
        (freeing, all_freed)
    }

    /// Ten times a second.
    pub fn cycle(&mut self) {
        self.adapting.retain(|database| {
            self.by_database.get_mut(database).is_some_and(|quota| {
                quota.limit.adapt();
                quota
                    .pool
                    .iter_mut()
                    .for_each(|pool| pool.recheck_requests());
                quota.limit.has_headroom()
            })
        });
    }
}

impl Quota {
    fn decide_admission(&self, database: u16, usage: DatabaseUsage, full: &mut BTreeSet<u16>) {
        let evictable = self
            .pool
            .as_deref()
            .map_or(0, EvictionPool::evictable_bytes);
        match usage.bytes - evictable > self.limit.bytes() {
            true => full.insert(database),
            false => full.remove(&database),
        };
    }
}
