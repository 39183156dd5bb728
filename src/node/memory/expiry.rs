//! Active expiry: finds expired keys and hash fields, for the shard's leader to remove with
//! RF.SWEEP and RF.SWEEPFIELDS (invariant 3). Runs in slices between turns, so that mass expiry
//! does not stall clients.

use std::time::{Duration, Instant};

use ringfort_commands::FIELDS_SWEPT;
use ringfort_protocol::OwnedArgs;
use ringfort_store::Timestamp;

use crate::context::Context;
use crate::shard::Shard;

/// The part of each 100 ms cycle that expiry may take.
const BUDGET: Duration = Duration::from_millis(25);
const SLICE: Duration = Duration::from_millis(1);
/// Segments (of about 64 keys at most) swept per slice. Followers apply them in one go too.
const SWEEPS_PER_SLICE: usize = 64;
/// Segments scanned between two clock readings.
const SEGMENTS_PER_STEP: usize = 256;
/// An idle shard in which nothing expires within this time is not scanned again until then.
const LOOK_AHEAD_MS: u64 = 5_000;

/// The position of the expiry scan.
#[derive(Default)]
pub(crate) struct Expiry {
    place: usize,
    database: u16,
    hash: u64,
    /// Shards that this cycle has not scanned yet.
    places_left: usize,
    /// Of the cycle's budget.
    spent: Duration,
    /// By place: nothing in it expires before this time of the steady clock, unless it changes.
    clear_until: Vec<Timestamp>,
    /// The same for the part of the current shard that has been scanned.
    scanned_clear_until: Option<Timestamp>,
}

/// A command that removes expired data, for the shard's leader to propose.
pub(crate) struct Sweep {
    pub args: OwnedArgs,
    pub database: u16,
    pub shard: u16,
}

impl Expiry {
    /// Starts a scan of all shards, unless the previous one is incomplete.
    pub fn begin_cycle(&mut self, cx: &Context) {
        let shards = cx.shards.len();
        self.clear_until.resize(shards, Timestamp(0));
        for &place in cx.active.places() {
            self.clear_until[place] = Timestamp(0);
            if place == self.place % shards {
                self.scanned_clear_until = None;
            }
        }
        self.spent = Duration::ZERO;
        if self.places_left == 0 {
            self.places_left = shards;
        }
    }

    /// Whether this cycle's scan is complete or has used up its time.
    pub fn is_cycle_over(&self) -> bool {
        self.places_left == 0 || self.spent >= BUDGET
    }

    /// Charges a slice, including its removals. Returns whether shards remain.
    pub fn end_slice(&mut self, took: Duration) -> bool {
        self.spent += took;
        self.places_left > 0
    }

    /// Scans for one slice from where the last one stopped.
    pub fn scan(&mut self, shards: &mut [Shard], now: Timestamp) -> Vec<Sweep> {
        let (ends, mut sweeps, mut finds) = (Instant::now() + SLICE, Vec::new(), 0);
        while self.places_left > 0 {
            let place = self.place % shards.len();
            if self
                .clear_until
                .get(place)
                .is_some_and(|until| now < *until)
            {
                (self.place, self.places_left) = (place + 1, self.places_left - 1);
                continue;
            }
            if (self.database, self.hash) == (0, 0) {
                self.scanned_clear_until = Some(Timestamp(now.0 + LOOK_AHEAD_MS));
            }
            while usize::from(self.database) < shards[place].databases.in_use().len() {
                if finds == SWEEPS_PER_SLICE || Instant::now() >= ends {
                    return sweeps;
                }
                let before = sweeps.len();
                self.scan_keyspace(&mut shards[place], now, &mut sweeps);
                finds += usize::from(sweeps.len() > before);
            }
            if let Some(until) = self.clear_until.get_mut(place) {
                *until = self.scanned_clear_until.take().unwrap_or(Timestamp(0));
            }
            (self.place, self.database, self.hash) = (place + 1, 0, 0);
            self.places_left -= 1;
        }
        sweeps
    }

    /// Scans up to the next segment with expired keys. At the end of the keyspace, also sweeps as
    /// many hashes with expired fields as fit into a slice.
    fn scan_keyspace(&mut self, shard: &mut Shard, now: Timestamp, sweeps: &mut Vec<Sweep>) {
        let (number, database, now) = (shard.id.0, self.database, shard.read_clock(now));
        let mut add = |args| {
            sweeps.push(Sweep {
                args,
                database,
                shard: number,
            })
        };
        // Not `keyspace`: every observer would visit each database after this.
        let keyspace = &shard.databases.in_use()[usize::from(database)];
        let next_due = |by| match keyspace.len_with_deadline() {
            0 => (None, None),
            _ => keyspace.next_due(self.hash, by, SEGMENTS_PER_STEP),
        };
        let horizon = Timestamp(now.0.saturating_add(LOOK_AHEAD_MS));
        let ahead = self.scanned_clear_until.map(|_| next_due(horizon));
        let (next, due) = match ahead {
            Some((next, None)) => (next, None),
            _ => {
                self.scanned_clear_until = None;
                next_due(now)
            }
        };
        if let Some(from) = due {
            // Protocol integers are signed; see `internal::sweep`.
            let range = [from, keyspace.segment_end(from)].map(|hash| (hash as i64).to_string());
            add(OwnedArgs::new([
                b"RF.SWEEP",
                range[0].as_bytes(),
                range[1].as_bytes(),
            ]));
        }
        self.hash = next.unwrap_or(0);
        if next.is_none() && keyspace.len_with_field_deadline() > 0 {
            let (hashes_each, _) = FIELDS_SWEPT;
            let keyspace = shard.databases.keyspace_mut(database);
            let hashes = keyspace.hashes_with_due_fields(now, hashes_each * SWEEPS_PER_SLICE);
            for _ in 0..hashes.div_ceil(hashes_each) {
                add(OwnedArgs::new(["RF.SWEEPFIELDS"]));
            }
            let mut has_fields_due = || keyspace.hashes_with_due_fields(horizon, 1) > 0;
            self.scanned_clear_until.take_if(|_| has_fields_due());
        }
        self.database += u16::from(next.is_none());
    }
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
        let keyspace = worker.cx.shards[0].databases.keyspace_mut(0);
        keyspace.set_str(b"k", b"v", until, Timestamp(0));
        let mut client = FakeClient::of(worker);
        let pause: &[&str] = &["CLIENT", "PAUSE", "600000", "WRITE"];
        for (command, left) in [(pause, 1), (&["CLIENT", "UNPAUSE"], 0)] {
            client.send(worker, command);
            worker.expiry.begin_cycle(&worker.cx);
            while worker.expire_step() {}
            assert_eq!(worker.cx.shards[0].databases.keyspace(0).len(), left);
        }
        alone.stop();
    }

    #[test]
    fn an_idle_shard_is_scanned_only_when_a_key_is_about_to_expire() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let now = worker.cx.refresh_clock();
        let after = |ms| Timestamp(now.0 + ms);
        let keyspace = worker.cx.shards[0].databases.keyspace_mut(0);
        keyspace.set_str(b"k", b"v", Deadline::At(after(LOOK_AHEAD_MS + 900)), now);
        let (mut expiry, cx) = (Expiry::default(), &mut worker.cx);
        (0..100).for_each(|_| cx.active.end_cycle(|_| false));
        let mut sweeps_at = |ms| {
            expiry.begin_cycle(cx);
            let mut sweeps = 0;
            while !expiry.is_cycle_over() {
                sweeps += expiry.scan(&mut cx.shards, after(ms)).len();
            }
            (sweeps, expiry.clear_until[0])
        };
        assert_eq!(sweeps_at(0), (0, after(LOOK_AHEAD_MS)));
        assert_eq!(sweeps_at(100), (0, after(LOOK_AHEAD_MS)));
        assert_eq!(sweeps_at(LOOK_AHEAD_MS), (0, Timestamp(0)));
        assert_eq!(sweeps_at(LOOK_AHEAD_MS + 1000).0, 1);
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
        let keyspace = worker.cx.shards[0].databases.keyspace_mut(0);
        for number in 0..KEYS {
            let until = Deadline::At(Timestamp(now.0 - 1));
            keyspace.set_str(number.to_string().as_bytes(), b"v", until, Timestamp(0));
        }
        let left = |worker: &Worker| worker.cx.shards[0].databases.keyspace(0).len();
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
