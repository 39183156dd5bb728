//! Active expiry: finds expired keys and hash fields, for the group's leader to remove with
//! RF.SWEEP and RF.SWEEPFIELDS (invariant 3). Runs in slices between turns, so that mass expiry
//! does not stall clients. A replicated group applies the removals later, on every replica, so their cost is charged in advance.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringfort_cluster::{GroupId, Index};
use ringfort_commands::FIELDS_SWEPT;
use ringfort_protocol::OwnedArgs;
use ringfort_store::{Databases, Observer, Timestamp};

use crate::context::Context;
use crate::group::GroupReplica;

/// The part of each 100 ms cycle that expiry may take.
const BUDGET: Duration = Duration::from_millis(25);
const SLICE: Duration = Duration::from_millis(1);
/// Segments (of about 64 keys at most) swept per slice. Followers apply them in one go too.
const SWEEPS_PER_SLICE: usize = 64;
/// About the time that a replica takes to remove one key or hash field.
const REMOVAL: Duration = Duration::from_nanos(400);
/// In a database with search indexes, a removal counts as this many: it is also queued and removed from each index.
const INDEXED_REMOVALS: usize = 32;
/// Segments scanned between two clock readings.
const SEGMENTS_PER_STEP: usize = 256;
/// If no hash field expires within this time, fields are not checked again until then.
const LOOK_AHEAD_MS: u64 = 5_000;
const NEVER: Timestamp = Timestamp(u64::MAX);

/// The position of the expiry scan.
#[derive(Default)]
pub(crate) struct Expiry {
    place: usize,
    database: usize,
    hash: u64,
    /// Groups that this cycle has not scanned yet.
    places_left: usize,
    /// Of the cycle's budget.
    spent: Duration,
    /// By place.
    schedules: Vec<Schedule>,
    /// By place, the last index with sweeps of this cycle, and of the earlier ones if they are not applied.
    proposed: BTreeMap<usize, Index>,
    unapplied: BTreeMap<usize, Index>,
}

/// When the databases of a group have to be scanned next, in the group's time.
#[derive(Default)]
struct Schedule {
    /// Nothing in a database expires before this, unless it changes. A database without an entry
    /// has not been scanned yet.
    by_database: Vec<Timestamp>,
    /// A lower bound on them.
    earliest: Timestamp,
}

impl Schedule {
    /// Schedules an immediate scan of each database that may have changed.
    fn note_changes(&mut self, databases: &Databases) {
        let Some(touched) = databases.take_touched(Observer::Expiry) else {
            return *self = Self::default();
        };
        for number in touched {
            self.earliest = Timestamp(0);
            if let Some(due) = self.by_database.get_mut(usize::from(number)) {
                *due = Timestamp(0);
            }
        }
    }
}

/// A command that removes expired data, for the group's leader to propose.
pub(crate) struct Sweep {
    pub args: OwnedArgs,
    pub database: u16,
    pub group: GroupId,
    /// The keys or fields that it may remove. Counted only by the leader of a replicated group.
    removals: usize,
}

impl Expiry {
    /// Starts a scan of all groups, unless the previous one is incomplete.
    pub fn begin_cycle(&mut self, cx: &Context) {
        let groups = cx.groups.len();
        self.schedules.resize_with(groups, Schedule::default);
        for &place in cx.active.places() {
            self.schedules[place].note_changes(&cx.groups[place].databases);
        }
        // Otherwise the sweeps of many cycles would commit together after a stall.
        let is_awaited = |place: &usize, index: &mut Index| {
            (cx.groups.get(*place))
                .is_some_and(|it| it.leads() && !it.is_drained() && it.applied().0 < *index)
        };
        self.unapplied.retain(is_awaited);
        self.spent = if self.unapplied.is_empty() {
            Duration::ZERO
        } else {
            BUDGET
        };
        self.unapplied.append(&mut self.proposed);
        if self.places_left == 0 {
            self.places_left = groups;
        }
    }

    /// Whether this cycle's scan is complete or has used up its time.
    pub fn is_cycle_over(&self) -> bool {
        self.places_left == 0 || self.spent >= BUDGET
    }

    /// Charges a slice whose sweeps were proposed. Returns whether groups remain.
    pub fn end_slice(&mut self, cx: &Context, sweeps: &[Sweep], took: Duration) -> bool {
        self.spent += took;
        for sweep in sweeps.iter().filter(|it| it.removals > 0) {
            self.spent += REMOVAL * sweep.removals as u32;
            let place = cx.place(sweep.group);
            self.proposed
                .insert(place, cx.groups[place].replica.last_index());
        }
        self.places_left > 0
    }

    /// Scans for one slice from where the last one stopped.
    pub fn scan(&mut self, groups: &mut [GroupReplica], now: Timestamp) -> Vec<Sweep> {
        let (ends, mut sweeps, mut finds) = (Instant::now() + SLICE, Vec::new(), 0);
        while self.places_left > 0 {
            self.place %= self.schedules.len();
            let place = self.place;
            let (group, schedule) = (&mut groups[place], &mut self.schedules[place]);
            let now = group.read_clock(now);
            if schedule.earliest <= now {
                // A scan that has begun must end, even if a follower's time moves back.
                schedule.earliest = Timestamp(0);
                let times = &mut schedule.by_database;
                times.resize(group.databases.in_use().len(), Timestamp(0));
                while let Some(due) = times.get_mut(self.database) {
                    if self.hash != 0 || *due <= now {
                        if finds == SWEEPS_PER_SLICE || Instant::now() >= ends {
                            return sweeps;
                        }
                        // If the database changed during the scan, its time is 0 and must remain so.
                        let so_far = if self.hash == 0 { NEVER } else { *due };
                        let (before, from) = (sweeps.len(), (self.database as u16, self.hash));
                        let (next, earliest) = scan_keyspace(group, from, now, &mut sweeps);
                        (self.hash, *due) = (next, so_far.min(earliest));
                        finds += usize::from(sweeps.len() > before);
                    }
                    self.database += usize::from(self.hash == 0);
                }
                schedule.earliest = times.iter().copied().min().unwrap_or(NEVER);
            }
            (self.place, self.database, self.hash) = (place + 1, 0, 0);
            self.places_left -= 1;
        }
        sweeps
    }
}

/// Scans a database from `hash` up to the next segment with expired keys. At its end, also sweeps as
/// many hashes with expired fields as fit into a slice. Returns the hash at which to continue (0 at
/// the end), and a time before which nothing in the scanned part expires.
fn scan_keyspace(
    group: &mut GroupReplica,
    (database, hash): (u16, u64),
    now: Timestamp,
    sweeps: &mut Vec<Sweep>,
) -> (u64, Timestamp) {
    let (number, is_charged) = (group.id, group.leads() && !group.standing.decides_alone);
    let tokens = group.databases.in_use()[usize::from(database)].index_tokens();
    let weight = if tokens.is_empty() {
        1
    } else {
        INDEXED_REMOVALS
    };
    let mut add = |args, removals: usize| {
        sweeps.push(Sweep {
            args,
            database,
            group: number,
            removals: if is_charged { removals * weight } else { 0 },
        })
    };
    // Not `keyspace`: every observer would visit each database after this.
    let keyspace = &group.databases.in_use()[usize::from(database)];
    let (mut next, mut earliest) = (None, NEVER);
    if keyspace.len_with_deadline() > 0 {
        let scan = keyspace.next_due(hash, now, SEGMENTS_PER_STEP);
        (next, earliest) = (scan.next, scan.earliest);
        if let Some(from) = scan.due {
            // Protocol integers are signed; see `internal::sweep`.
            let range = [from, keyspace.segment_end(from)].map(|hash| (hash as i64).to_string());
            let args = OwnedArgs::new([b"RF.SWEEP", range[0].as_bytes(), range[1].as_bytes()]);
            add(
                args,
                if is_charged {
                    keyspace.count_due(from, now)
                } else {
                    0
                },
            );
        }
    }
    if next.is_none() && keyspace.len_with_field_deadline() > 0 {
        let (hashes_each, fields_each) = FIELDS_SWEPT;
        let keyspace = group.databases.keyspace_mut(database);
        let hashes = keyspace.hashes_with_due_fields(now, hashes_each * SWEEPS_PER_SLICE);
        for _ in 0..hashes.div_ceil(hashes_each) {
            // A guess: counting them would take as long as removing them.
            add(OwnedArgs::new(["RF.SWEEPFIELDS"]), fields_each / 8);
        }
        let horizon = Timestamp(now.0.saturating_add(LOOK_AHEAD_MS));
        let is_near = keyspace.hashes_with_due_fields(horizon, 1) > 0;
        earliest = earliest.min(if is_near { now } else { horizon });
    }
    (next.unwrap_or(0), earliest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Alone, FakeClient};
    use crate::Worker;
    use ringfort_store::Deadline;

    #[test]
    fn expired_keys_are_not_removed_while_clients_are_paused() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let until = Deadline::At(Timestamp(worker.cx.refresh_clock().0 - 1));
        let keyspace = worker.cx.groups[0].databases.keyspace_mut(0);
        keyspace.set_str(b"k", b"v", until, Timestamp(0));
        let mut client = FakeClient::of(worker);
        let pause: &[&str] = &["CLIENT", "PAUSE", "600000", "WRITE"];
        for (command, left) in [(pause, 1), (&["CLIENT", "UNPAUSE"], 0)] {
            client.send(worker, command);
            worker.expiry.begin_cycle(&worker.cx);
            while worker.expire_step() {}
            assert_eq!(worker.cx.groups[0].databases.keyspace(0).len(), left);
        }
        alone.stop();
    }

    #[test]
    fn a_database_is_scanned_when_it_has_changed_or_a_key_has_expired() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let (mut expiry, cx) = (Expiry::default(), &mut alone.worker.cx);
        let now = cx.refresh_clock();
        let after = |ms| Timestamp(now.0 + ms);
        let set = |cx: &mut Context, database, ms| {
            let keyspace = cx.groups[0].databases.keyspace_mut(database);
            keyspace.set_str(b"k", b"v", Deadline::At(after(ms)), now);
            cx.active.wake(0);
        };
        // Returns the databases that were swept, and the time of the group's next scan.
        let mut cycle = |cx: &mut Context, ms| {
            expiry.begin_cycle(cx);
            let mut swept = Vec::new();
            while !expiry.is_cycle_over() {
                let sweeps = expiry.scan(&mut cx.groups, after(ms));
                swept.extend(sweeps.iter().map(|it| it.database));
            }
            (0..100).for_each(|_| cx.active.end_cycle(|_| false));
            (swept, expiry.schedules[0].earliest)
        };
        set(cx, 0, 60_000);
        set(cx, 3, 90_000);
        assert_eq!(cycle(cx, 0), (vec![], after(60_000)));
        set(cx, 3, 9_000);
        assert_eq!(cycle(cx, 100), (vec![], after(9_000)));
        assert_eq!(cycle(cx, 10_000).0, [3]);
        assert_eq!(cycle(cx, 10_100).0, [3], "the sweep was lost");
        cx.groups[0].databases.swap(3, 7);
        cx.active.wake(0);
        assert_eq!(cycle(cx, 10_200).0, [7]);
        assert_eq!(cycle(cx, 61_000).0, [0, 7]);
        alone.stop();
    }

    /// Regression: two million keys expired in one turn, which stalled clients for half a second.
    #[test]
    fn mass_expiry_runs_in_slices() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let now = worker.cx.refresh_clock();
        const KEYS: usize = 50_000;
        let keyspace = worker.cx.groups[0].databases.keyspace_mut(0);
        for number in 0..KEYS {
            let until = Deadline::At(Timestamp(now.0 - 1));
            keyspace.set_str(number.to_string().as_bytes(), b"v", until, Timestamp(0));
        }
        let left = |worker: &Worker| worker.cx.groups[0].databases.keyspace(0).len();
        let mut slices = 0;
        worker.expiry.begin_cycle(&worker.cx);
        loop {
            let before = left(worker);
            let is_more = worker.expire_step();
            // A segment may hold some keys beyond its 64 places.
            assert!(before - left(worker) <= SWEEPS_PER_SLICE * 64 + 64);
            slices += 1;
            match is_more {
                true => worker.expiry.begin_cycle(&worker.cx),
                false => break,
            }
        }
        assert_eq!(left(worker), 0);
        assert!(slices >= KEYS / (SWEEPS_PER_SLICE * 64));
        assert!(!worker.expire_step(), "the cycle is complete");
        alone.stop();
    }
}
