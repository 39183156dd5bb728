//! Chooses victims among the databases that share a policy, or in one that is at its quota, in all
//! replicas of a worker.
//!
//! A random sample, weighted by bytes, gives the *cutoff*: the coldness of the coldest few percent
//! of the node's data. A *hand* sweeps each keyspace, all at the same pace through the hash space,
//! and takes the keys beyond the cutoff. So every key is visited once in a lap whatever the size of
//! its group, and a group loses keys only if they are cold for the whole node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringfort_cluster::{Index, Term};
use ringfort_settings::{Live, MaxmemoryPolicy};
use ringfort_store::{
    AccessCounting, AccessHistory, EvictionCandidate, GhostCounts, Keyspace, Rng, Timestamp,
    ACCESS_TICK_MS,
};
use smallvec::SmallVec;

use super::message::{Body, EvictionMessage, Victims};
use super::policy::{counting, uses_history, KeyUse, Ranking};
use super::usage::DatabaseUsage;
use super::EvictionHost;

/// Keys that a worker draws for the cutoff, in addition to one for each keyspace.
const SAMPLE_KEYS: f64 = 256.0;
/// From this mean size on, keys are [chosen more selectively](EvictionPool::cold_part).
const LARGE_KEY_BYTES: u64 = 1024;
/// Keys drawn from one segment: the hand leaves all of them warm at once.
const SAMPLE_KEYS_PER_SEGMENT: usize = 4;
/// How old the sample may be while keys are evicted: this part of a period, which is under a hundredth of the eviction age,
/// within these limits.
const SAMPLES_PER_PERIOD: u64 = 8;
const SAMPLE_AGE_MS: (u64, u64) = (20, 100);
/// The same while none are.
const IDLE_SAMPLE_AGE_MS_MAX: u64 = 500;
/// Sampling visits every keyspace. To bound its cost, each full set of this many keyspaces extends
/// the maximum age by its base value.
const KEYSPACES_PER_SAMPLE_AGE: usize = 128;
/// The longest period of [`ringfort_store::AccessRules`], as a power of two of ticks: four seconds.
const PERIOD_LOG2_MAX: u32 = 10;
/// Keys and segments that one step visits, about half a millisecond, unless it has to keep up with
/// writes.
const VISITS_PER_STEP: usize = 8192;
/// Victims that may be requested and not yet applied here, again unless it has to keep up with writes. Every replica removes them
/// in one go, which takes a few milliseconds.
const PENDING_VICTIMS_MAX: u64 = 8192;
/// A step frees this much for the latest writes. The rest of a large value is made up for later, at the latest by the next one.
const URGENT_BYTES_MAX: u64 = 2 << 20;
/// A request that has had no effect after this time is considered lost.
const REQUEST_TIMEOUT_MS: u64 = 2000;
/// The policy adapts each time this part of the data was evicted.
const ADAPTATION_PART: f64 = 0.025;
/// The distance that a hand travels in one pass over its keyspace.
const LAP: u128 = 1 << 64;
/// A hand passes about this many keys before the next one moves, and at most a sixteenth of a lap.
/// Each group with victims costs a log entry, so a batch should come from few groups.
const STRIDE_KEYS: usize = 1024;
const STRIDES_PER_LAP_MIN: usize = 16;

/// Which databases a pool covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PoolKey {
    pub policy: MaxmemoryPolicy,
    /// The database whose quota it enforces. `None`: all with this policy, for `maxmemory`.
    pub database: Option<u16>,
}

/// A key that was drawn, and how many bytes of the pool it stands for.
#[derive(Clone, Copy)]
struct SampledKey {
    key: KeyUse,
    weight: f64,
}

/// Pool state that all workers share. They must rank keys alike, or each could consider the others'
/// keys colder.
#[derive(Default)]
pub(super) struct PoolSamples(Mutex<SharedPools>);

/// By policy and database.
type SharedPools = BTreeMap<(u8, Option<u16>), SharedPool>;

struct SharedPool {
    ranking: Ranking,
    /// The latest sample of each worker: the cutoff is that of the whole node.
    samples: BTreeMap<u16, Vec<SampledKey>>,
}

impl SharedPool {
    fn find(pools: &mut SharedPools, key: PoolKey) -> &mut Self {
        pools
            .entry((key.policy as u8, key.database))
            .or_insert_with(|| Self {
                ranking: Ranking::new(key.policy),
                samples: BTreeMap::new(),
            })
    }
}

impl PoolSamples {
    pub fn forget(&self, worker: u16) {
        for pool in self.lock().values_mut() {
            pool.samples.remove(&worker);
        }
    }

    /// Calls `visit` with each key in the node's samples of a pool, and the bytes that it stands for.
    pub fn for_each(&self, pool: PoolKey, mut visit: impl FnMut(&KeyUse, f64)) {
        let mut pools = self.lock();
        let keys = SharedPool::find(&mut pools, pool)
            .samples
            .values()
            .flatten();
        keys.for_each(|it| visit(&it.key, it.weight));
    }

    fn lock(&self) -> MutexGuard<'_, SharedPools> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The inputs for one call of a pool.
pub(super) struct PoolContext<'a, H> {
    pub host: &'a H,
    pub live: &'a Live,
    /// The steady clock.
    pub now: Timestamp,
    pub samples: &'a PoolSamples,
}

impl<H: EvictionHost> PoolContext<'_, H> {
    /// The keyspace of a hand, unless the group's data was replaced.
    fn keyspace(&self, hand: &Hand) -> Option<&Keyspace> {
        let group = self.host.group(hand.place);
        group.databases.in_use().get(usize::from(hand.database))
    }

    /// The same if the sample covers it, and the time by which its keys are ranked.
    fn sampled(&self, hand: &Hand) -> Option<(&Keyspace, Timestamp)> {
        let clock = self.now.0.saturating_add_signed(hand.sampled_ahead_ms?);
        Some((self.keyspace(hand)?, Timestamp(clock)))
    }
}

/// What the node needs of a pool, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Demand {
    /// To be freed, including evictions in flight.
    pub bytes: u64,
    /// Written since the last step.
    pub growth: u64,
}

/// The position of the sweep in one keyspace.
#[derive(Clone, Copy)]
struct Hand {
    place: usize,
    database: u16,
    /// The first hash of the next segment.
    hash: u64,
    /// How far it has travelled, in units of hashes. The hand that is most strides behind moves
    /// next.
    position: u128,
    /// How far the group's time was ahead of the steady clock at the latest sample. A follower's
    /// estimate can jump, which must not move all keys beyond the cutoff. `None` if the leader was
    /// unreachable: the keyspace was not sampled, so the cutoff says nothing about it.
    sampled_ahead_ms: Option<i64>,
}

/// A request whose effect this replica has not seen yet.
struct PendingRequest {
    place: usize,
    database: u16,
    bytes: u64,
    victims: u64,
    /// The request is over when its last victim is gone, or turns out to have been used.
    last_victim: (Box<[u8]>, AccessHistory),
    /// The hand's position before the request: it must not reach the same keys again.
    position: u128,
    /// Of the group, when that was last checked.
    applied: Index,
    term: Term,
    sent_at: Timestamp,
}

/// The result of the latest sample.
#[derive(Clone, Copy, Default)]
struct Cutoff {
    coldness: f64,
    /// How much of the colder data is in this worker's groups.
    own_part: f64,
    /// Each node with a copy of the data sees the same deficit and acts on it, so one of three
    /// replicas evicts a third. If the others have room, it needs a few more round trips.
    copies: f64,
    includes_ties: bool,
    taken_at: Option<Timestamp>,
}

/// One worker's eviction state for the databases of a [`PoolKey`].
pub(super) struct EvictionPool {
    pub key: PoolKey,
    /// What its databases hold on the node.
    pub usage: DatabaseUsage,
    /// The part of its data that is among the idlest of the pools that compete with it.
    pub idle_part: f64,
    /// The part of all those pools' data that the cutoff was set for.
    pub covered_part: f64,
    /// The hands have passed all keys beyond the cutoff.
    is_exhausted: bool,
    worker: u16,
    /// A copy of the shared one, as of the latest sample.
    ranking: Ranking,
    cutoff: Cutoff,
    /// In the order of places and databases.
    hands: Vec<Hand>,
    /// Where the current stride begins, and its length, a power of two.
    position: u128,
    stride: u128,
    pending: Vec<PendingRequest>,
    /// Bytes of victims since the last adaptation.
    chosen: f64,
    /// The sum over the keyspaces at that time.
    ghost: GhostCounts,
    /// The mean size of the keys that may be evicted, once it is known.
    key_bytes: Option<u64>,
    /// See [`ringfort_store::AccessRules`].
    pub period_log2: u8,
}

impl EvictionPool {
    pub fn new(key: PoolKey, worker: u16) -> Self {
        Self {
            key,
            usage: DatabaseUsage::default(),
            idle_part: 0.0,
            covered_part: 0.0,
            is_exhausted: false,
            worker,
            ranking: Ranking::new(key.policy),
            cutoff: Cutoff::default(),
            hands: Vec::new(),
            position: 0,
            stride: LAP,
            pending: Vec::new(),
            chosen: 0.0,
            ghost: GhostCounts::default(),
            key_bytes: None,
            period_log2: 0,
        }
    }

    /// The set of keyspaces with candidates may have changed.
    pub fn invalidate(&mut self) {
        self.cutoff.taken_at = None;
    }

    /// All that the pool could free on the node. An estimate under `volatile-*` policies.
    pub fn evictable_bytes(&self) -> u64 {
        self.evictable_of(&self.usage)
    }

    /// How much of a database, or of its part in one group, may be evicted.
    pub fn evictable_of(&self, usage: &DatabaseUsage) -> u64 {
        let estimate = match self.key.policy.is_volatile() {
            true if usage.keys_with_ttl < usage.keys => {
                let key_bytes = self.key_bytes.unwrap_or(u64::MAX);
                usage.keys_with_ttl.saturating_mul(key_bytes)
            }
            _ if usage.keys == 0 => 0,
            _ => u64::MAX,
        };
        estimate.min(usage.bytes)
    }

    /// The mean key size, if [`EvictionPool::evictable_of`] uses one.
    pub fn volatile_key_bytes(&self) -> Option<u64> {
        self.key_bytes.filter(|_| self.key.policy.is_volatile())
    }

    /// Forgets the requests that have taken effect here or are lost, and returns their bytes.
    pub fn settle(&mut self, host: &impl EvictionHost, now: Timestamp) -> u64 {
        let before = self.pending_bytes();
        (self.pending).retain_mut(|request| !request.is_over(host, now));
        if self.pending.is_empty() && before > 0 && std::mem::take(&mut self.is_exhausted) {
            self.invalidate();
        }
        before - self.pending_bytes()
    }

    pub fn pending_bytes(&self) -> u64 {
        self.pending.iter().map(|request| request.bytes).sum()
    }

    /// Ten times a second: a request that the leader has declined produces no entry.
    pub fn recheck_requests(&mut self) {
        for request in &mut self.pending {
            request.applied = Index::ZERO;
        }
    }

    /// Whether the sample is too old. While nothing is evicted, it only determines `period_log2`, and
    /// may be older.
    pub fn needs_sample(&self, now: Timestamp, is_evicting: bool) -> bool {
        let age_ms_max = if is_evicting {
            let period_ms = ACCESS_TICK_MS << self.period_log2;
            (period_ms / SAMPLES_PER_PERIOD).clamp(SAMPLE_AGE_MS.0, SAMPLE_AGE_MS.1)
        } else {
            IDLE_SAMPLE_AGE_MS_MAX
        };
        let age_ms_max = age_ms_max * (1 + self.hands.len() / KEYSPACES_PER_SAMPLE_AGE) as u64;
        let is_old = |at: Timestamp| now.0.saturating_sub(at.0) >= age_ms_max;
        self.cutoff.taken_at.is_none_or(is_old) || is_evicting && self.adapts()
    }

    fn adapts(&self) -> bool {
        self.chosen * self.cutoff.copies > self.evictable_bytes() as f64 * ADAPTATION_PART
    }

    /// Chooses the victims for this worker's part of the demand, and adds them to `requests`.
    /// Returns whether another step should follow soon.
    pub fn choose_victims(
        &mut self,
        context: &PoolContext<impl EvictionHost>,
        demand: Demand,
        rng: &mut Rng,
        requests: &mut Vec<EvictionMessage>,
    ) -> bool {
        let own_bytes =
            (demand.bytes as f64 * self.cutoff.own_part / self.cutoff.copies).ceil() as u64;
        let pending = self.pending_bytes();
        // Half of it is still in flight. Waiting avoids a small batch.
        if pending * 2 >= own_bytes {
            return false;
        }
        let wanted = own_bytes - pending;
        let overdue = demand.bytes.saturating_sub(demand.growth);
        let goal = SweepGoal {
            urgent: wanted
                .min(2 * demand.growth)
                .min(URGENT_BYTES_MAX + overdue),
            wanted,
            most: wanted + self.evictable_bytes() / 128,
        };
        self.sweep(context, goal, rng, requests)
    }

    /// Moves the hands until they have found enough. Returns whether another sweep should follow
    /// soon.
    fn sweep(
        &mut self,
        context: &PoolContext<impl EvictionHost>,
        goal: SweepGoal,
        rng: &mut Rng,
        requests: &mut Vec<EvictionMessage>,
    ) -> bool {
        let is_volatile = self.key.policy.is_volatile();
        let mut passes = self.begin_passes();
        let stride_mask = !(self.stride - 1);
        let hands = self.hands.iter().enumerate();
        let reachable = hands.filter(|(_, hand)| context.host.reaches_leader(hand.place));
        let mut next: BinaryHeap<_> = reachable
            .map(|(at, hand)| Reverse((hand.position & stride_mask, at)))
            .collect();
        let (mut found, mut victims, mut visits) = (0, 0, 0);
        let mut cold: SmallVec<[(f64, EvictionCandidate); 32]> = SmallVec::new();
        let pending: u64 = self.pending.iter().map(|it| it.victims).sum();
        let is_out_of_time = loop {
            let Some(Reverse((stride, at))) = next.pop().filter(|_| found < goal.wanted) else {
                break false;
            };
            if (visits >= VISITS_PER_STEP || pending + victims >= PENDING_VICTIMS_MAX)
                && found >= goal.urgent
            {
                break true;
            }
            let (hand, pass) = (&mut self.hands[at], &mut passes[at]);
            let Some((keyspace, clock)) =
                context.sampled(hand).filter(|_| hand.position < pass.end)
            else {
                continue;
            };
            self.position = self.position.max(stride);
            let (candidates, next_hash) = keyspace.eviction_candidates(hand.hash, is_volatile);
            for candidate in candidates {
                visits += 1;
                let coldness = self.ranking.coldness(&KeyUse::of(&candidate, clock), rng);
                if coldness >= self.cutoff.coldness {
                    cold.push((coldness, candidate));
                }
            }
            // If not all are needed, the coldest must not be the ones that wait for a lap.
            cold.sort_unstable_by(|a, b| b.0.total_cmp(&a.0));
            for (_, candidate) in cold.drain(..) {
                if found < goal.most {
                    let bytes = candidate.bytes() as u64;
                    let new = || Victims::new(is_volatile, uses_history(self.key.policy));
                    let chosen = pass.victims.get_or_insert_with(new);
                    chosen.push(candidate.key(), candidate.access());
                    (pass.bytes, found, victims) = (pass.bytes + bytes, found + bytes, victims + 1);
                }
            }
            visits += 1;
            hand.position += u128::from(next_hash.wrapping_sub(hand.hash).wrapping_sub(1)) + 1;
            hand.hash = next_hash;
            next.push(Reverse((hand.position & stride_mask, at)));
        };
        self.chosen += found as f64;
        self.is_exhausted |= found < goal.wanted && !is_out_of_time;
        if let Some(mean) = found.checked_div(victims) {
            self.key_bytes.get_or_insert(mean);
        }
        // A whole lap without a victim: among few keys the cutoff may have been lucky with a tie.
        let retries = found == 0 && !is_out_of_time && !self.cutoff.includes_ties;
        if retries {
            self.cutoff.coldness -= 1.0;
            self.cutoff.includes_ties = true;
        }
        self.end_passes(context, passes, requests);
        // The entry with the pending victims causes the next step.
        is_out_of_time && pending + victims < PENDING_VICTIMS_MAX || retries
    }

    /// How far each hand may move in this step.
    fn begin_passes(&mut self) -> Vec<Pass> {
        let mut passes = Vec::with_capacity(self.hands.len());
        for hand in &mut self.hands {
            // A hand that had to wait does not catch up.
            hand.position = hand.position.max(self.position);
            passes.push(Pass {
                start: hand.position,
                end: hand.position + LAP,
                victims: None,
                bytes: 0,
            });
        }
        for request in &self.pending {
            if let Some(at) = hand_at(&self.hands, request.place, request.database) {
                passes[at].end = passes[at].end.min(request.position + LAP);
            }
        }
        passes
    }

    fn end_passes(
        &mut self,
        context: &PoolContext<impl EvictionHost>,
        passes: Vec<Pass>,
        requests: &mut Vec<EvictionMessage>,
    ) {
        for (hand, pass) in self.hands.iter().zip(passes) {
            let Some(victims) = pass.victims else {
                continue;
            };
            let (key, access) = victims.iter().last().expect("a pass has a victim");
            let group = context.host.group(hand.place);
            self.pending.push(PendingRequest {
                place: hand.place,
                database: hand.database,
                bytes: pass.bytes,
                victims: victims.iter().count() as u64,
                last_victim: (key.into(), access),
                position: pass.start,
                applied: group.applied().0,
                term: group.replica.term(),
                sent_at: context.now,
            });
            requests.push(EvictionMessage::new(
                group,
                hand.database,
                Body::Evict(victims),
            ));
        }
    }

    /// S3-FIFO evicts mostly from its small queue, so its sweep has to be twice as selective. For
    /// large keys any policy can afford that, because a visit costs little beside their writes.
    pub fn cold_part(&self, live: &Live) -> f64 {
        let part = usual_cold_part(live);
        let are_large = self.usage.bytes >= self.usage.keys.saturating_mul(LARGE_KEY_BYTES);
        match counting(self.key.policy) {
            AccessCounting::Off | AccessCounting::Lfu if !are_large => part,
            _ => part / 2.0,
        }
    }

    /// Replaces this worker's sample. [`EvictionPool::set_cutoff`] must follow.
    pub fn draw_sample(&mut self, context: &PoolContext<impl EvictionHost>, rng: &mut Rng) {
        self.place_hands(context, rng);
        let keys = self.draw(context, rng);
        let mut pools = context.samples.lock();
        SharedPool::find(&mut pools, self.key)
            .samples
            .insert(self.worker, keys);
    }

    /// Sets the cutoff so that `cold_part` of the bytes are colder, and lets the policy adapt.
    pub fn set_cutoff(
        &mut self,
        context: &PoolContext<impl EvictionHost>,
        cold_part: f64,
        rng: &mut Rng,
    ) {
        let (mut ranked, adapts) = (Vec::new(), self.adapts());
        let mut pools = context.samples.lock();
        let shared = SharedPool::find(&mut pools, self.key);
        self.ranking = shared.ranking;
        for (worker, keys) in &shared.samples {
            let is_own = *worker == self.worker;
            let rank = |it: &SampledKey| (self.ranking.coldness(&it.key, rng), is_own, *it);
            ranked.extend(keys.iter().map(rank));
        }
        drop(pools);
        ranked.sort_unstable_by(|a, b| b.0.total_cmp(&a.0));

        let total: f64 = ranked.iter().map(|(_, _, it)| it.weight).sum();
        let (mut cold, mut own, mut coldness) = (0.0, 0.0, f64::MIN);
        for (of_key, is_own, sampled) in &ranked {
            cold += sampled.weight;
            own += if *is_own { sampled.weight } else { 0.0 };
            // If the whole sample is needed, warmer keys than any in it are needed too.
            if cold >= total * cold_part && cold_part < 1.0 {
                coldness = *of_key;
                let ticks = self.ranking.period_ms(&sampled.key) / ACCESS_TICK_MS;
                self.period_log2 = ticks.max(1).ilog2().min(PERIOD_LOG2_MAX) as u8;
                break;
            }
        }
        let copies = |hand: &Hand| {
            let members = &context.host.group(hand.place).membership;
            members.voters.len() + members.learners.len()
        };
        let copies = self.hands.iter().map(copies).max().unwrap_or(1).max(1);
        // Keys with a TTL can be too rare for the sample. Then any is taken.
        let own_part = if cold > 0.0 { own / cold } else { 1.0 };
        self.cutoff = Cutoff {
            coldness,
            own_part,
            copies: copies as f64,
            includes_ties: false,
            taken_at: Some(context.now),
        };
        if adapts {
            self.chosen = 0.0;
            let small = ranked.iter().filter(|(_, _, it)| it.key.count == 0);
            let small_share = small.map(|(_, _, it)| it.weight).sum::<f64>() / total.max(1.0);
            let ghost = self.take_ghost_counts(context);
            let mut pools = context.samples.lock();
            SharedPool::find(&mut pools, self.key)
                .ranking
                .adapt(small_share, ghost);
        }
    }

    /// Gives a hand to each keyspace that has candidates. A new hand starts at a random time, so
    /// that small keyspaces are not all visited in a row.
    fn place_hands(&mut self, context: &PoolContext<impl EvictionHost>, rng: &mut Rng) {
        let before = std::mem::take(&mut self.hands);
        let mut strides = STRIDES_PER_LAP_MIN;
        for place in 0..context.host.places() {
            let group = context.host.group(place);
            let ahead_ms = group.clock_ahead_ms(context.now);
            let sampled_ahead_ms = context.host.reaches_leader(place).then_some(ahead_ms);
            let keyspaces = group.databases.in_use();
            let (first, count) = self.key.database.map_or((0, usize::MAX), |it| (it, 1));
            for (keyspace, database) in keyspaces
                .iter()
                .skip(first.into())
                .zip(first..=u16::MAX)
                .take(count)
            {
                if self.evictable_of(&DatabaseUsage::of(keyspace)) == 0
                    || context.live.policy_of(database) != self.key.policy
                {
                    continue;
                }
                strides = strides.max(keyspace.len() / STRIDE_KEYS);
                let known = hand_at(&before, place, database).map(|at| before[at]);
                let (hash, position) =
                    known.map(|it| (it.hash, it.position)).unwrap_or_else(|| {
                        let first_segment = u128::from(keyspace.segment_end(0)) + 1;
                        (
                            0,
                            self.position + u128::from(rng.next_u64()) % first_segment,
                        )
                    });
                self.hands.push(Hand {
                    place,
                    database,
                    hash,
                    position,
                    sampled_ahead_ms,
                });
            }
        }
        self.stride = LAP >> strides.ilog2();
    }

    /// Draws from each keyspace in proportion to its bytes.
    fn draw(&mut self, context: &PoolContext<impl EvictionHost>, rng: &mut Rng) -> Vec<SampledKey> {
        let is_volatile = self.key.policy.is_volatile();
        let hands = self.hands.iter();
        let keyspaces: Vec<_> = hands.filter_map(|hand| context.sampled(hand)).collect();
        let bytes_of = |keyspace| self.evictable_of(&DatabaseUsage::of(keyspace)) as f64;
        let total: f64 = keyspaces.iter().map(|(it, _)| bytes_of(it)).sum();
        let (mut keys, mut all_bytes, mut all_keys) = (Vec::new(), 0.0, 0.0);
        for &(keyspace, clock) in &keyspaces {
            let (first, wanted) = (keys.len(), SAMPLE_KEYS * bytes_of(keyspace) / total);
            let wanted = wanted as usize + 1;
            // Each key is two cache misses. In separate passes they overlap.
            let mut sample = Vec::with_capacity(wanted);
            for drawn in (0..wanted).step_by(SAMPLE_KEYS_PER_SEGMENT) {
                let count = (wanted - drawn).min(SAMPLE_KEYS_PER_SEGMENT);
                let some = keyspace.sample(rng, count, is_volatile);
                sample.extend(some.inspect(EvictionCandidate::prefetch_entry));
            }
            sample.iter().for_each(EvictionCandidate::prefetch_value);
            keys.extend(sample.iter().map(|it| SampledKey {
                key: KeyUse::of(it, clock),
                weight: it.bytes() as f64,
            }));
            let drawn = &mut keys[first..];
            let drawn_bytes: f64 = drawn.iter().map(|it| it.weight).sum();
            let (candidates, scale) = match is_volatile && !drawn.is_empty() {
                true => {
                    let candidates = keyspace.len_with_deadline() as f64;
                    (candidates, candidates / drawn.len() as f64)
                }
                false => (0.0, keyspace.bytes() as f64 / drawn_bytes.max(1.0)),
            };
            drawn.iter_mut().for_each(|it| it.weight *= scale);
            (all_bytes, all_keys) = (all_bytes + drawn_bytes * scale, all_keys + candidates);
        }
        if all_keys > 0.0 {
            self.key_bytes = Some((all_bytes / all_keys) as u64);
        }
        keys
    }

    /// What the ghost queues have counted since the last call.
    fn take_ghost_counts(&mut self, context: &PoolContext<impl EvictionHost>) -> GhostCounts {
        let keyspaces = self.hands.iter().filter_map(|hand| context.keyspace(hand));
        let mut sum = GhostCounts::default();
        for counts in keyspaces.map(Keyspace::ghost_counts) {
            for queue in 0..2 {
                sum.evicted[queue] += counts.evicted[queue];
                sum.returned[queue] += counts.returned[queue];
            }
        }
        let before = std::mem::replace(&mut self.ghost, sum);
        let since =
            |now: [u64; 2], then: [u64; 2]| [0, 1].map(|at| now[at].saturating_sub(then[at]));
        GhostCounts {
            evicted: since(sum.evicted, before.evicted),
            returned: since(sum.returned, before.returned),
        }
    }
}

/// The coldest part of the data from which victims are taken: a hand finds one in about
/// `maxmemory-samples` keys.
pub(super) fn usual_cold_part(live: &Live) -> f64 {
    1.0 / f64::from(live.maxmemory_samples).max(2.0)
}

/// Bytes of victims that one sweep is to find.
#[derive(Clone, Copy)]
struct SweepGoal {
    /// To keep up with writes, however long it takes.
    urgent: u64,
    wanted: u64,
    /// The last segment is finished up to this: what a hand passes over has to wait for a lap.
    most: u64,
}

/// What one hand does in one step.
struct Pass {
    start: u128,
    end: u128,
    victims: Option<Victims>,
    bytes: u64,
}

fn hand_at(hands: &[Hand], place: usize, database: u16) -> Option<usize> {
    let found = hands.binary_search_by_key(&(place, database), |it| (it.place, it.database));
    found.ok()
}

impl PendingRequest {
    fn is_over(&mut self, host: &impl EvictionHost, now: Timestamp) -> bool {
        let group = host.group(self.place);
        if now.0.saturating_sub(self.sent_at.0) >= REQUEST_TIMEOUT_MS {
            return true;
        }
        if std::mem::replace(&mut self.applied, group.applied().0) == group.applied().0 {
            return false;
        }
        let (key, access) = &self.last_victim;
        let keyspace = group.databases.in_use().get(usize::from(self.database));
        let stored = keyspace.and_then(|keyspace| keyspace.access_of(key, Timestamp(0)));
        stored != Some(*access) || group.replica.term() != self.term
    }
}
