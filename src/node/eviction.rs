//! Keeps the data below `maxmemory`. The removals of victims are entries that the leaders of their shards
//! propose (invariant 3), and join the turn of the writes that need the room: one record in the log holds both.

mod victims;

use std::sync::atomic::Ordering::Relaxed;

use ringfort_protocol::OwnedArgs;
use ringfort_settings::MaxmemoryPolicy;

use super::outbox::ReplyTo;
use super::worker::Worker;
use victims::{has_victims, is_volatile, Victim, Victims};

/// Victims proposed at most for one write. What is lacking then the next ones make up for.
const VICTIMS_PER_WRITE_MAX: usize = 64;
/// As many go at a time where no write has asked for it: half a millisecond's work.
const VICTIMS_PER_STEP: usize = 256;

/// What a worker knows of the memory that its data takes. Data changes only where entries are applied, so between two turns nothing is counted anew.
#[derive(Default)]
pub(super) struct DataMemory {
    /// Bytes of each shard's data, by its place, as of the last count.
    counted: Vec<usize>,
    /// All of them together.
    data: usize,
    /// Places of shards that have changed since, each once.
    changed: Vec<usize>,
    is_changed: Vec<bool>,
    /// Bytes that the process took at the last count.
    used: u64,
    /// Bytes of keys whose removal is proposed and not yet applied.
    leaving: u64,
    victims: Victims,
}

impl DataMemory {
    /// The data of the shard at `place` may take another amount of memory now.
    #[inline]
    pub(super) fn note_changed(&mut self, place: usize) {
        if self.is_changed.len() <= place {
            self.is_changed.resize(place + 1, false);
            self.counted.resize(place + 1, 0);
        }
        if !std::mem::replace(&mut self.is_changed[place], true) {
            self.changed.push(place);
        }
    }
}

impl Worker {
    /// To be called before each command that may take memory; false when there is none and none can be made.
    #[inline]
    pub fn make_room(&mut self) -> bool {
        let has_room = self.keep_below_max();
        self.expect_growth();
        has_room
    }

    /// Has keys removed while memory is above `maxmemory`; false when it is and none can go.
    #[inline]
    pub(super) fn keep_below_max(&mut self) -> bool {
        let max = self.live.maxmemory_bytes;
        // What is refused for lack of disk needs no memory.
        if max == 0 || self.log.write_error.is_some() {
            return true;
        }
        match self.live.maxmemory_policy {
            MaxmemoryPolicy::Noeviction => self.used_memory() <= max,
            _ => self.expected_memory() <= max || self.evict(max, VICTIMS_PER_WRITE_MAX),
        }
    }

    /// To be called now and then: what is known of the memory may have become wrong.
    pub(super) fn look_at_memory_anew(&mut self) {
        (0..self.shards.len()).for_each(|place| self.upkeep.memory.note_changed(place));
        // What has not gone by now may never go: its shard has another leader.
        self.upkeep.memory.leaving = 0;
    }

    /// As [`Worker::keep_below_max`], where nobody writes: `maxmemory` was lowered, or the data of other workers has grown. Returns whether there is
    /// more to do.
    pub fn shrink_step(&mut self) -> bool {
        let max = self.live.maxmemory_bytes;
        let never = max == 0 || self.live.maxmemory_policy == MaxmemoryPolicy::Noeviction;
        let must_wait = self.log.write_error.is_some() || self.is_behind();
        if never || must_wait || self.expected_memory() <= max {
            return false;
        }
        let before = self.io.evictions_under_way;
        self.evict(max, VICTIMS_PER_STEP);
        let is_more = self.io.evictions_under_way > before;
        self.flush();
        is_more
    }

    /// Bytes that `maxmemory` is compared with: this worker's data as of now, that of the others as published, and
    /// what the process needs besides.
    #[inline]
    pub fn used_memory(&mut self) -> u64 {
        if !self.upkeep.memory.changed.is_empty() {
            self.count_memory();
        }
        self.upkeep.memory.used
    }

    fn count_memory(&mut self) {
        let memory = &mut self.upkeep.memory;
        for place in memory.changed.drain(..) {
            let bytes = self.shards[place].databases.bytes();
            memory.data = memory.data + bytes - memory.counted[place];
            (memory.counted[place], memory.is_changed[place]) = (bytes, false);
        }
        let published = self.io.stats.memory_bytes.get();
        let all = self.shared.stats.sum(|worker| &worker.memory_bytes);
        let others = (self.shared.memory_base.load(Relaxed) + all).saturating_sub(published);
        memory.used = others + memory.data as u64;
        memory.victims.note_changed();
    }

    /// What memory will be used when the turn has ended.
    #[inline]
    fn expected_memory(&mut self) -> u64 {
        if self.io.evictions_under_way == 0 {
            self.upkeep.memory.leaving = 0;
        }
        let coming = self.used_memory() + self.turn.bytes as u64;
        coming.saturating_sub(self.upkeep.memory.leaving)
    }

    #[cold]
    fn evict(&mut self, max: u64, victims_max: usize) -> bool {
        let begun = self.io.ticks.raw();
        let has_room = self.evict_some(max, victims_max);
        self.note_event("eviction-cycle", begun);
        has_room
    }

    fn evict_some(&mut self, max: u64, victims_max: usize) -> bool {
        for _ in 0..victims_max {
            if self.expected_memory() <= max {
                return true;
            }
            let mut victim = self.pick_victim();
            if victim.is_none() && !self.turn.is_held && self.turn.bytes > 0 {
                // Perhaps those that may go are among what waits for the end of the turn.
                self.flush();
                victim = self.pick_victim();
            }
            let Some(victim) = victim else {
                let left = self
                    .used_memory()
                    .saturating_sub(self.upkeep.memory.leaving);
                return left <= max || self.others_have_victims();
            };
            self.propose_eviction(&victim);
        }
        // Progress was made; the next writes go on with it.
        true
    }

    fn propose_eviction(&mut self, victim: &Victim) {
        let shard = &self.shards[victim.place];
        let keyspace = shard.databases.keyspace(victim.database);
        let bytes = keyspace
            .key_bytes(&victim.key, shard.read_clock(self.now()))
            .unwrap_or(0);
        let (number, before) = (shard.id.0, self.turn.bytes);
        let args = OwnedArgs::new([&b"RF.REMOVE"[..], &victim.key]);
        self.io.evictions_under_way += 1;
        self.propose_for(&args, victim.database, number, ReplyTo::EVICTION);
        // Its own command takes room in the log, not in memory.
        let command_bytes = self.turn.bytes.saturating_sub(before);
        self.upkeep.memory.leaving += (bytes + command_bytes) as u64;
    }

    fn pick_victim(&mut self) -> Option<Victim> {
        let (now, victims) = (self.now(), &mut self.upkeep.memory.victims);
        victims.pick(&self.shards, &self.live, now, &mut self.rng)
    }

    /// Whether leaders on other workers or nodes can free memory of this node: then a write that finds nothing to be given up here is let in.
    fn others_have_victims(&self) -> bool {
        let volatile = is_volatile(self.live.maxmemory_policy);
        let followed = self.shards.iter().filter(|shard| !shard.leads());
        let mut copies = followed.flat_map(|shard| shard.databases.in_use());
        copies.any(|keyspace| has_victims(keyspace, volatile))
            || self.shared.stats.others_hold_keys(self.number, volatile)
    }
}

#[cfg(test)]
#[path = "eviction_tests.rs"]
mod tests;
