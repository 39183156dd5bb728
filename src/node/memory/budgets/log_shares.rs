//! Divides a worker's Raft log budget among its replicas. Each replica decides what to keep within
//! its allowance.

use ringfort_cluster::replica::LogAllowance;
use ringfort_cluster::{Index, SLOTS};

use super::MemoryBudgets;
use crate::group::GroupReplica;

/// After this many cycles without an entry, a shard keeps log only for lagging followers.
const IDLE_CYCLES: u32 = 10;

/// One part in this many is for the short tails that all replicas keep. Leaders share the rest.
const IN_SYNC_PART: usize = 3;

/// Without a budget, the short tails of the shards that are being written share this much. Memory
/// that is reused soon is still in the processor's cache.
const TAILS_BYTES: usize = 8 << 20;
const TAIL_BYTES_MIN: usize = 8 << 10;
/// Shared groups keep the tails of at most this many shards in all.
const TAILS_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct LogShares {
    /// By the shard's place.
    logs: Vec<ReplicaLog>,
    /// The last result of [`LogShares::divide`].
    bytes: (usize, usize),
    /// The number of shards, if they share groups.
    pub shared_shards: Option<usize>,
}

/// A replica's log as of its last visit. That of an idle shard does not change.
#[derive(Clone, Copy, Default)]
struct ReplicaLog {
    activity: LogActivity,
    bytes: usize,
    is_held: bool,
    leads: bool,
    serves_catch_up: bool,
}

/// How much a shard has written lately.
#[derive(Clone, Copy, Default)]
pub(super) struct LogActivity {
    last: Index,
    /// Cycles since `last` has changed.
    idle_cycles: u32,
    /// Bytes appended in about the last [`IDLE_CYCLES`] cycles.
    recent_bytes: usize,
}

impl LogActivity {
    /// Once a cycle.
    pub fn note(&mut self, last: Index, appended_bytes: usize) {
        self.idle_cycles = match std::mem::replace(&mut self.last, last) == last {
            true => self.idle_cycles.saturating_add(1),
            false => 0,
        };
        self.recent_bytes -= self.recent_bytes.div_ceil(IDLE_CYCLES as usize);
        self.recent_bytes = self.recent_bytes.saturating_add(appended_bytes);
        if self.is_idle() {
            // It is about to get no more visits.
            self.recent_bytes = 0;
        }
    }

    /// The demand of a leader that holds `log_bytes`. Doubling lets a growing log reach its share
    /// within a few cycles. Recent writes count too: an entry that exceeds the allowance is dropped
    /// at once, so it would never raise the demand.
    pub fn demand(&self, log_bytes: usize) -> usize {
        log_bytes.max(self.recent_bytes).min(u32::MAX as usize / 2) * 2
    }

    pub fn is_idle(&self) -> bool {
        self.idle_cycles >= IDLE_CYCLES
    }
}

impl LogShares {
    /// Once per cycle: sets the allowances of the replicas at the `active` places. Returns the bytes
    /// that count against `log` and against `catch_up_log`.
    pub fn divide(
        &mut self,
        shards: &mut [GroupReplica],
        active: &[usize],
        budgets: &MemoryBudgets,
    ) -> (usize, usize) {
        self.logs.resize(shards.len(), ReplicaLog::default());
        if active.is_empty() {
            return self.bytes;
        }
        for &place in active {
            let (log, shard) = (&mut self.logs[place], &mut shards[place]);
            let replica = &mut shard.replica;
            (log.activity).note(replica.last_index(), replica.take_appended_bytes());
            (log.bytes, log.serves_catch_up) = (replica.log_bytes(), replica.serves_catch_up());
            (log.is_held, log.leads) = (shard.standing.is_held, replica.is_leader());
        }
        match budgets.log {
            u64::MAX => {
                let written = active
                    .iter()
                    .filter(|&&it| !self.logs[it].activity.is_idle());
                let allowance = LogAllowance {
                    in_sync: (TAILS_BYTES / written.count().max(1)).max(TAIL_BYTES_MIN),
                    ..LogAllowance::UNLIMITED
                };
                for &place in active {
                    let shard = &mut shards[place];
                    let shards = self.shards_in(shard);
                    shard.replica.set_log_allowance(LogAllowance {
                        shards,
                        ..allowance
                    });
                }
            }
            _ => self.limit(shards, active, budgets),
        }
        for &place in active {
            self.logs[place].bytes = shards[place].replica.log_bytes();
        }
        self.bytes = (self.log_bytes(false), self.log_bytes(true));
        self.bytes
    }

    fn limit(&self, shards: &mut [GroupReplica], active: &[usize], budgets: &MemoryBudgets) {
        let bytes = |budget: u64| usize::try_from(budget).unwrap_or(usize::MAX);
        let (log, catch_up) = (bytes(budgets.log), bytes(budgets.catch_up_log));
        let held = self.logs.iter().filter(|it| it.is_held).count();
        let tail = log / IN_SYNC_PART / held.max(1);
        let demand = |it: &ReplicaLog| match it.leads {
            true if it.serves_catch_up => tail,
            true => it.activity.demand(it.bytes) + tail,
            false => 0,
        };
        let demands: Vec<usize> = self.logs.iter().map(demand).collect();
        let shares = fair_shares(log - tail * held, &demands);

        let serving = self.logs.iter().filter(|it| it.serves_catch_up);
        let catch_up_share = catch_up / serving.count().max(1);
        let catch_up_free = catch_up.saturating_sub(self.log_bytes(true));

        for &place in active {
            let (log, shard) = (&self.logs[place], &mut shards[place]);
            let own = usize::from(log.serves_catch_up) * log.bytes;
            let is_idle = log.activity.is_idle();
            shard.replica.set_log_allowance(LogAllowance {
                in_sync: if is_idle { 0 } else { tail },
                lagging: tail + shares[place],
                catching_up: catch_up_share.max(own + catch_up_free).min(catch_up),
                shards: self.shards_in(shard),
            });
            if is_idle {
                shard.release_buffers();
            }
        }
    }

    fn shards_in(&self, group: &GroupReplica) -> usize {
        let of = |all: usize| group.slots().len() * all.min(TAILS_MAX) / usize::from(SLOTS);
        self.shared_shards
            .filter(|_| group.meta.is_none())
            .map_or(1, of)
            .max(1)
    }

    fn log_bytes(&self, serves_catch_up: bool) -> usize {
        let logs = self
            .logs
            .iter()
            .filter(|it| it.serves_catch_up == serves_catch_up);
        logs.map(|log| log.bytes).sum()
    }
}

/// Max-min fair shares of `budget`: small demands are met, and large ones split the rest equally. A
/// surplus is divided in proportion to demand.
pub(super) fn fair_shares(budget: usize, demands: &[usize]) -> Vec<usize> {
    let total: usize = demands.iter().sum();
    if total <= budget {
        let scaled = |&demand: &usize| demand as u128 * budget as u128 / total.max(1) as u128;
        return demands.iter().map(|it| scaled(it) as usize).collect();
    }
    let mut order: Vec<usize> = (0..demands.len()).collect();
    order.sort_unstable_by_key(|&at| demands[at]);
    let (mut shares, mut left) = (vec![0; demands.len()], budget);
    for (served, at) in order.into_iter().enumerate() {
        shares[at] = demands[at].min(left / (demands.len() - served));
        left -= shares[at];
    }
    shares
}
