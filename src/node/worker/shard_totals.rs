//! Publishes the totals of a worker's shards, for INFO and the metrics.

use ringfort_cluster::{ByGroup, Epoch, Topology};
use ringfort_commands::report::DatabaseSize;
use ringfort_store::{CompressedTotals, Keyspace, Observer, Timestamp};

use crate::group::GroupReplica;
use crate::metrics::stats::WorkerStats;
use crate::state::reply_memory::ReplyMemory;

/// Decides when the totals may be out of date.
#[derive(Default)]
pub(crate) struct Published {
    /// A shard has been active since.
    pub is_stale: bool,
    /// For [`Context::has_new_commands`](crate::context::Context::has_new_commands).
    pub commands_seen: u64,
    /// The number of shards in each group, as of this epoch.
    shard_counts: ByGroup<u64>,
    epoch: Epoch,
    /// By place, as of the last totals.
    leads: Vec<bool>,
}

impl Published {
    /// Keys and bytes, and the keyspaces' counters since the last call. Unless `is_thorough`, the sizes of the databases are
    /// added up only if one was accessed or a leadership has changed.
    pub fn publish_data(
        &mut self,
        shards: &mut [GroupReplica],
        now: Timestamp,
        stats: &WorkerStats,
        replies: &ReplyMemory,
        is_thorough: bool,
    ) {
        let (mut bytes, mut applied, mut is_changed) = (0, 0, is_thorough);
        self.leads.resize(shards.len(), false);
        for (shard, has_led) in shards.iter_mut().zip(&mut self.leads) {
            let (leads, mut reads) = (shard.leads(), 0);
            is_changed |= std::mem::replace(has_led, leads) != leads;
            bytes += shard.databases.bytes();
            applied += shard.applied().0 .0;
            shard
                .databases
                .collect_touched(Observer::Counters, |number, keyspace| {
                    reads += take_counts(keyspace, number, leads, stats);
                    is_changed = true;
                });
            shard.load.update(reads, now);
        }
        stats.memory_bytes.set(bytes as u64);
        stats.entries_applied.set(applied);
        if is_changed {
            publish_sizes(shards, now, stats, replies);
        }
    }
}

fn publish_sizes(
    shards: &[GroupReplica],
    now: Timestamp,
    stats: &WorkerStats,
    replies: &ReplyMemory,
) {
    let (mut sizes, mut led_sizes) = (Vec::new(), Vec::new());
    let mut compressed = CompressedTotals::default();
    for shard in shards {
        for size in DatabaseSize::of_all(&shard.databases, shard.read_clock(now)) {
            compressed.add(
                shard
                    .databases
                    .keyspace(size.number as u16)
                    .compressed_totals(),
            );
            size.add_to(&mut sizes);
            if shard.leads() {
                size.add_to(&mut led_sizes);
            }
        }
    }
    let (bytes, keys) = (sizes.iter()).fold((0, 0), |sum, it| (sum.0 + it.bytes, sum.1 + it.keys));
    // Replies have the uncompressed values.
    let bytes = bytes + compressed.original_bytes.saturating_sub(compressed.bytes);
    if let Some(mean) = bytes.checked_div(keys) {
        replies.set_mean_value_bytes(mean);
    }
    stats.publish_databases(sizes);
    stats.cache.publish_led(led_sizes);
    stats.compressed_values.set(compressed.values);
    stats.compressed_bytes.set(compressed.bytes);
    stats
        .compressed_original_bytes
        .set(compressed.original_bytes);
}

/// Returns the number of lookups by reads.
fn take_counts(keyspace: &mut Keyspace, database: u16, leads: bool, stats: &WorkerStats) -> u64 {
    let (hits, misses, expired) = keyspace.take_counts();
    stats.count_lookups(database, (hits, misses));
    stats.expired_keys.add(expired);
    if leads {
        stats.cache.count_expired(database, expired);
    }
    stats.expired_fields.add(keyspace.take_expired_fields());
    hits + misses
}

impl Published {
    /// The roles of the worker's replicas, counted by their shards.
    pub fn publish_replicas(
        &mut self,
        shards: &[GroupReplica],
        topology: &Topology,
        stats: &WorkerStats,
    ) {
        if std::mem::replace(&mut self.epoch, topology.epoch) != topology.epoch {
            self.shard_counts = topology.groups.map(|_, _| 0);
            for group in topology.groups_of_shards() {
                self.shard_counts[group] += 1;
            }
        }
        let count = |is_counted: &dyn Fn(&GroupReplica) -> bool| -> u64 {
            let counted = shards.iter().filter(|it| is_counted(it));
            counted.filter_map(|it| self.shard_counts.of(it.id)).sum()
        };
        let votes = |shard: &GroupReplica| shard.membership.votes(shard.replica.id());
        stats.groups.set(count(&|_| true));
        stats.shards_led.set(count(&GroupReplica::leads));
        let should_have_more = topology.replicas > 1 && topology.staying().nth(2).is_some();
        let is_alone =
            |it: &GroupReplica| should_have_more && it.leads() && it.membership.is_one_voter();
        stats.shards_with_one_copy.set(count(&is_alone));
        (stats.shards_voting).set(count(&|it| it.standing.is_held && votes(it)));
        (stats.shards_learning).set(count(&|it| it.standing.is_held && !votes(it)));
    }
}
