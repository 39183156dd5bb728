//! Reserves log space before a turn is proposed, and refuses writes when the disk is full.

use std::time::{Duration, Instant};

use ringfort_durability::wal::{record_bytes, Purpose, Wal, WalError};

use super::Worker;
use crate::health::ServerError;
use crate::membership::impairment::Impairment;
use crate::os::process::stop_the_process;

/// How long a turn waits for snapshots to free log space before its writes are refused.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(1);
const ROOM_WAIT_STEP: Duration = Duration::from_millis(1);

impl Worker {
    /// Reserves space for the record of the `dirty` groups.
    pub(super) fn reserve(&mut self, dirty: &[usize]) -> Result<(), WalError> {
        if dirty.is_empty() {
            return Ok(());
        }
        let bytes: usize = dirty
            .iter()
            .map(|&place| self.cx.groups[place].turn.bytes())
            .sum();
        // Each group may also have a new term to write.
        self.reserve_bytes(record_bytes(2 * dirty.len(), dirty.len(), bytes))
    }

    pub(crate) fn reserve_bytes(&mut self, bytes: usize) -> Result<(), WalError> {
        let Some(wal) = &mut self.cx.log.wal else {
            return Ok(());
        };
        let purpose = match self.cx.turn.grows {
            true => Purpose::Grows,
            false => Purpose::Frees,
        };
        match wal.reserve(bytes, purpose) {
            Err(error) if error.is_full() && self.cx.log.write_error.is_none() => {
                let shared = &self.cx.shared;
                shared
                    .impairments
                    .note(Impairment::DiskFull, self.cx.monotonic());
                if shared.yields_for().is_some() {
                    return Err(error);
                }
                self.wait_for_room(bytes, error)?;
            }
            reserved => reserved?,
        }
        if self.cx.turn.grows {
            self.accept_writes();
        }
        self.cx.io.stats.log_appended_bytes.add(bytes as u64);
        Ok(())
    }

    /// Reserves space for what Raft has made a replica write: a leader's entries, a vote, or the first
    /// entry of a term. None of that can be refused, so without space the replica stays silent.
    #[inline]
    pub(super) fn reserve_for_replica(&mut self, place: usize) -> bool {
        let (wal, replica) = (&mut self.cx.log.wal, &self.cx.groups[place].replica);
        let reserve = |wal: &mut Wal| wal.reserve_more(replica.unwritten()?).err();
        let Some(error) = wal.as_mut().and_then(reserve) else {
            return true;
        };
        self.wait_with_replica(place, &error);
        false
    }

    /// The replica is tried again in every turn, but does not cause one.
    #[cold]
    fn wait_with_replica(&mut self, place: usize, error: &WalError) {
        let cx = &mut self.cx;
        if !error.is_full() {
            stop_the_process(error);
        }
        // During a background write, only the current segment counts.
        if !cx.log.is_writing_async() {
            (cx.shared.impairments).note(Impairment::DiskFull, cx.monotonic());
            cx.groups[place].replica.discard_messages();
        }
        let flush_wanted = cx.flush_wanted;
        cx.mark_ready(place);
        cx.flush_wanted = flush_wanted;
    }

    /// On a nearly full disk, snapshots advance with every turn, so they keep pace with the
    /// writers.
    #[inline]
    pub(super) fn truncate_log_if_urgent(&mut self) {
        if self.snapshots.is_reserve_stale(&self.cx) {
            self.snapshots.update_reserve(&self.cx);
            if self.snapshots.is_urgent() {
                self.snapshots.cycle(&mut self.cx);
            }
        }
        if self.snapshots.is_urgent() {
            self.snapshot_step();
        }
    }

    /// Waits while snapshots can free space for `bytes`. Returns `full` if they cannot.
    fn wait_for_room(&mut self, bytes: usize, full: WalError) -> Result<(), WalError> {
        let began = Instant::now();
        if !self.snapshots.may_wait_for_space() {
            self.snapshots.cycle(&mut self.cx);
            return Err(full);
        }
        loop {
            self.snapshots.cycle(&mut self.cx);
            let is_busy = self.snapshot_step();
            self.snapshots.release_log(&mut self.cx);
            let Some(wal) = &mut self.cx.log.wal else {
                return Ok(());
            };
            match wal.reserve(bytes, Purpose::Grows) {
                Err(error) if error.is_full() => {}
                reserved => return reserved,
            }
            // Older segments may still be waiting for an fsync, or for other workers.
            let is_short = wal.segments() == 1 && self.snapshots.old_log(self.cx.number).1 == 0;
            let is_over = began.elapsed() >= ROOM_WAIT_MAX;
            if (is_short && !is_busy) || self.snapshots.is_failing() || is_over {
                self.snapshots.note_failed_wait();
                return Err(full);
            }
            std::thread::sleep(ROOM_WAIT_STEP);
        }
    }

    /// Accepts writes again if space has become free.
    pub(crate) fn check_log_space(&mut self) {
        let wal = self.cx.log.wal.as_mut();
        let refusing = wal.filter(|_| self.cx.log.write_error.is_some());
        if refusing.is_some_and(|wal| wal.reserve(0, Purpose::Grows).is_ok()) {
            self.accept_writes();
        }
    }

    fn accept_writes(&mut self) {
        if self.cx.log.write_error.take().is_some() {
            self.publish_write_error();
            tracing::info!("writes are accepted again");
        }
    }

    /// Fails the writes of the `dirty` groups, and runs the reads that were queued between them.
    pub(crate) fn refuse(&mut self, dirty: &[usize], error: &WalError) {
        let text = if error.is_full() {
            self.cx.io.stats.health.count(ServerError::DiskFull);
            format!("MISCONF Errors writing to the log: {error}. The write was not applied; reads are served.")
        } else {
            format!("ERR {error}")
        };
        if self.cx.log.write_error.is_none() {
            tracing::error!(%error, "cannot write to the log; writes are refused");
        }
        self.cx.log.write_error = Some(text.clone());
        self.publish_write_error();
        let (cx, reply) = (&mut self.cx, format!("-{text}\r\n"));
        for &place in dirty {
            cx.groups[place].refuse_writes(reply.as_bytes(), &mut cx.io);
            cx.groups[place].propose(cx.clock.now, cx.rng.next_u64(), &mut cx.io);
        }
    }

    fn publish_write_error(&self) {
        let (lifecycle, error) = (&self.cx.shared.lifecycle, &self.cx.log.write_error);
        lifecycle.set_write_error(self.cx.number, error.clone());
    }
}
