//! Which key is to go where memory is short. Chooses as Redis does, and removes nothing.

use ringfort_settings::{Live, MaxmemoryPolicy};
use ringfort_store::{AccessClock, Keyspace, Rng, Timestamp};

use crate::shard::Shard;

/// Keyspaces drawn for one victim before all are gone through.
const DRAWS: usize = 16;
/// Good victims that are remembered, as in Redis: with them a few samples do nearly as well as a look at all keys.
const CANDIDATES_MAX: usize = 16;

/// What is known of the keys that may go.
#[derive(Default)]
pub struct Victims {
    /// Keyspaces with keys that may be evicted: places of shards, and numbers of databases. Looked for once a turn.
    populated: Option<Vec<(usize, u16)>>,
    /// The best last.
    candidates: Vec<Victim>,
    /// The policy by which they were chosen.
    policy: Option<MaxmemoryPolicy>,
}

/// A key that may be evicted; the highest score goes first.
pub struct Victim {
    score: u64,
    pub place: usize,
    pub database: u16,
    pub key: Vec<u8>,
}

impl Victims {
    /// Keyspaces may have got their first key, or lost their last.
    pub fn note_changed(&mut self) {
        self.populated = None;
    }

    /// The best key to give up, by the policy: among a few drawn ones, and those that were nearly as good before.
    pub fn pick(
        &mut self,
        shards: &[Shard],
        live: &Live,
        now: Timestamp,
        rng: &mut Rng,
    ) -> Option<Victim> {
        let policy = live.maxmemory_policy;
        if self.policy.replace(policy) != Some(policy) {
            self.candidates.clear();
        }
        self.draw(shards, live, now, rng);
        while let Some(candidate) = self.candidates.pop() {
            let shard = &shards[candidate.place];
            let keyspace = shard.databases.keyspace(candidate.database);
            let is_there = match keyspace.deadline(&candidate.key, shard.read_clock(now)) {
                None => false,
                Some(deadline) => deadline.is_some() || !is_volatile(policy),
            };
            if is_there && shard.leads() {
                return Some(candidate);
            }
        }
        None
    }

    fn draw(&mut self, shards: &[Shard], live: &Live, now: Timestamp, rng: &mut Rng) {
        let policy = live.maxmemory_policy;
        let wanted = live.maxmemory_samples as usize;
        let populated = match self.populated.take() {
            Some(populated) => populated,
            None => populated(shards, is_volatile(policy)),
        };
        let mut seen = 0;
        let draws = match populated.len() {
            0 => 0,
            keyspaces => DRAWS + keyspaces,
        };
        for draw in 0..draws {
            // Chance first; then, lest a lone key be missed for ever, one keyspace after another.
            let at = match draw.checked_sub(DRAWS) {
                None => rng.below(populated.len()),
                Some(number) => number,
            };
            let (place, database) = populated[at];
            let shard = &shards[place];
            let clock = shard.read_clock(now);
            let keyspace = shard.databases.keyspace(database);
            keyspace.sample(
                rng,
                wanted - seen,
                is_volatile(policy),
                |key, bits, deadline| {
                    seen += 1;
                    // Shards may have different times, and their keys are compared.
                    let deadline =
                        deadline.map(|at| Timestamp((at.0 + now.0).saturating_sub(clock.0)));
                    let score = score(policy, &keyspace.access, bits, deadline, clock);
                    self.offer(score, (place, database), key);
                },
            );
            if seen >= wanted {
                break;
            }
        }
        self.populated = Some(populated);
    }

    /// Remembers a key if it is among the best.
    fn offer(&mut self, score: u64, (place, database): (usize, u16), key: &[u8]) {
        let is_full = self.candidates.len() == CANDIDATES_MAX;
        if is_full && score <= self.candidates[0].score {
            return;
        }
        let is_it =
            |known: &Victim| (known.place, known.database) == (place, database) && known.key == key;
        if self.candidates.iter().any(is_it) {
            return;
        }
        // The memory of the one that goes is that of the one that comes.
        let mut bytes = match is_full {
            true => self.candidates.remove(0).key,
            false => Vec::new(),
        };
        bytes.clear();
        bytes.extend_from_slice(key);
        let at = self
            .candidates
            .partition_point(|known| known.score <= score);
        let candidate = Victim {
            score,
            place,
            database,
            key: bytes,
        };
        self.candidates.insert(at, candidate);
    }
}

fn populated(shards: &[Shard], volatile: bool) -> Vec<(usize, u16)> {
    let mut populated = Vec::new();
    for (place, shard) in shards.iter().enumerate() {
        if shard.leads() {
            let numbered = (0u16..).zip(shard.databases.in_use());
            let with_keys = numbered.filter(|(_, keyspace)| has_victims(keyspace, volatile));
            populated.extend(with_keys.map(|(number, _)| (place, number)));
        }
    }
    populated
}

pub fn has_victims(keyspace: &Keyspace, volatile: bool) -> bool {
    match volatile {
        true => keyspace.len_with_deadline() > 0,
        false => !keyspace.is_empty(),
    }
}

/// Whether the policy gives up keys with a deadline alone.
pub fn is_volatile(policy: MaxmemoryPolicy) -> bool {
    use MaxmemoryPolicy::{VolatileLfu, VolatileLru, VolatileRandom, VolatileTtl};
    matches!(
        policy,
        VolatileLru | VolatileLfu | VolatileRandom | VolatileTtl
    )
}

/// How willingly a key is given up.
fn score(
    policy: MaxmemoryPolicy,
    access: &AccessClock,
    bits: u32,
    deadline: Option<Timestamp>,
    now: Timestamp,
) -> u64 {
    use MaxmemoryPolicy as Policy;
    match policy {
        Policy::AllkeysLru | Policy::VolatileLru => access.idle_seconds(bits, now),
        Policy::AllkeysLfu | Policy::VolatileLfu => 255 - u64::from(access.frequency(bits, now)),
        Policy::VolatileTtl => u64::MAX - deadline.map_or(u64::MAX, |at| at.0),
        _ => 0,
    }
}
