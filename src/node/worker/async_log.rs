//! Writes a large log record on another thread, while the worker goes on with reads and Raft
//! messages. Replicas with entries in that record stay between `ready` and `persisted`. New entries
//! are collected in the next record.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::sync_channel;

use crate::context::log::{AsyncWrite, Written};
use crate::offload::large_applies;
use crate::os::process::stop_the_process;
use ringfort_durability::wal::{record_bytes, Purpose, Wal};

use super::Worker;

/// A write of this size takes about a millisecond.
const ASYNC_BYTES_MIN: usize = 1 << 20;
/// Beyond this many bytes for the next record, the worker waits for the current one.
const WAITING_BYTES_MAX: usize = 64 << 20;

impl Worker {
    /// Writes the record in the background if it is large or the disk is slow, unless it is awaited.
    /// Then takes `active`.
    #[inline]
    pub(super) fn write_async(&mut self, active: &mut Vec<usize>) -> bool {
        let is_slow = self.cx.log.is_slow(self.cx.monotonic());
        let is_large =
            |wal: &Wal| wal.record_len() > ASYNC_BYTES_MIN || is_slow && !wal.is_record_empty();
        self.cx.log.wal.as_ref().is_some_and(is_large)
            && !self.cx.turn.is_log_awaited
            && self.begin_async_write(active)
    }

    #[cold]
    fn begin_async_write(&mut self, active: &mut Vec<usize>) -> bool {
        // Tools and tests may run without a runtime.
        let (Ok(runtime), Some(wal)) =
            (tokio::runtime::Handle::try_current(), &mut self.cx.log.wal)
        else {
            return false;
        };
        let bytes = wal.record_len();
        let mut record = match wal.hand_out() {
            Ok(record) => record,
            Err(error) => stop_the_process(&error),
        };
        let (sender, ended) = sync_channel(1);
        let (shared, number) = (self.cx.shared.clone(), self.cx.number);
        let must_sync = std::mem::take(&mut self.cx.log.sync_once) || self.cx.log.sync_always;
        shared.large_records.fetch_add(1, Relaxed);
        let write = move || {
            let written = record.write(must_sync).map(|()| record);
            // The receiver is gone only when the process is exiting.
            let _ = sender.send(written);
            shared.task(number, Worker::poll_async_write);
        };
        drop(runtime.spawn_blocking(write));
        self.cx.log.async_write = Some(Box::new(AsyncWrite {
            places: std::mem::take(active),
            behind: Vec::new(),
            ended,
            begun: self.cx.io.ticks.raw(),
            bytes,
            then: Vec::new(),
        }));
        true
    }

    /// [`Worker::drive`] during a background write: new entries wait for the next record.
    #[cold]
    pub(super) fn drive_during_async_write(&mut self, active: &mut Vec<usize>) {
        for place in active.drain(..) {
            while self.collect_ready(place) {
                if self.cx.turn.outputs.has_writes() {
                    if let Some(write) = &mut self.cx.log.async_write {
                        write.behind.push(place);
                    }
                    break;
                }
                self.apply_committed(place);
            }
        }
        self.cx.turn.outputs.clear();
    }

    /// Whether the turn's writes must wait, because one of their groups has an entry being written,
    /// or there is no space after the current record.
    #[inline]
    pub(super) fn waits_for_log(&mut self, dirty: &[usize]) -> bool {
        self.cx.log.async_write.is_some()
            && !dirty.is_empty()
            && self.conflicts_with_async_write(dirty)
    }

    #[cold]
    fn conflicts_with_async_write(&mut self, dirty: &[usize]) -> bool {
        if self.cx.turn.bytes > WAITING_BYTES_MAX {
            self.await_log();
            return false;
        }
        let mut groups = dirty.iter().map(|&place| &self.cx.groups[place]);
        let bytes: usize = groups.clone().map(|group| group.turn.bytes()).sum();
        let bytes = record_bytes(2 * dirty.len(), dirty.len(), bytes);
        let has_room = |wal: &mut Wal| wal.reserve(bytes, Purpose::Grows).is_ok();
        groups.any(|group| group.replica.is_writing())
            || !self.cx.log.wal.as_mut().is_some_and(has_room)
    }

    /// Waits until no record is being written.
    #[inline]
    pub(crate) fn await_log(&mut self) {
        if self.cx.log.async_write.is_some() {
            self.await_record();
        }
    }

    #[cold]
    fn await_record(&mut self) {
        let was_awaited = large_applies::set_awaited(&mut self.cx, true);
        while let Some(write) = &self.cx.log.async_write {
            match write.ended.recv() {
                Ok(written) => self.end_async_write(written),
                Err(error) => stop_the_process(&error),
            }
        }
        large_applies::set_awaited(&mut self.cx, was_awaited);
    }

    /// This task may be late: the record may have been awaited, and the next one started.
    fn poll_async_write(&mut self) {
        let write = self.cx.log.async_write.as_ref();
        if let Some(Ok(written)) = write.map(|write| write.ended.try_recv()) {
            self.end_async_write(written);
        }
    }

    fn end_async_write(&mut self, written: Written) {
        let Some(write) = self.cx.log.async_write.take() else {
            return;
        };
        self.cx.shared.large_records.fetch_sub(1, Relaxed);
        match (written, &mut self.cx.log.wal) {
            (Ok(record), Some(wal)) => wal.has_written(record),
            (Err(error), _) => stop_the_process(&error),
            (Ok(_), None) => unreachable!("the log does not end before its records"),
        }
        let syncs = u64::from(self.cx.log.sync_always);
        self.cx.io.stats.log_syncs.add(syncs);
        let (_, nanos) = self.cx.note_event("aof-write", write.begun);
        self.note_write_time(write.bytes, nanos);
        let AsyncWrite {
            mut places,
            mut behind,
            mut then,
            ..
        } = *write;
        // No turn may end until the next record has been submitted and its replicas know that.
        let held = std::mem::replace(&mut self.cx.turn.is_held, true);
        if !behind.is_empty() && !self.write_async(&mut behind) {
            self.write_record();
            places.append(&mut behind);
        }
        self.apply_written(&mut places);
        self.drive(&mut places);
        self.feeds.end_turn(&self.shared.backups, self.cx.number);
        self.cx.turn.is_held = held;
        self.cx.shared.inboxes[usize::from(self.cx.number)].send(&mut then);
        self.cx.flush_wanted = true;
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{key_in, Alone, FakeClient};
    use crate::Worker;
    use ringfort_cluster::GroupId;

    const LARGE: usize = 2 << 20;

    /// Runs turns until the client has received `wanted`.
    fn turns(worker: &mut Worker, caller: &FakeClient, wanted: &str) {
        let mut heard = String::new();
        while heard != wanted {
            worker.receive();
            worker.flush_in_rounds();
            heard += &caller.heard(worker);
            assert!(wanted.starts_with(&heard), "{heard:.100}");
            std::thread::yield_now();
        }
    }

    /// A SET of 400 MB blocked all other clients for over two seconds.
    #[test]
    fn others_are_served_while_a_large_value_is_written() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let _entered = runtime.enter();
        let long = "x".repeat(LARGE);
        for durability in ["everysec", "always"] {
            let dir = tempfile::tempdir().unwrap();
            let mut alone = Alone::with_two_groups(dir.path(), durability);
            let worker = &mut alone.worker;
            let [here, there] = [0, 1].map(GroupId).map(|group| key_in(worker, group));
            let [mut large_one, mut writer, mut reader] = [0; 3].map(|_| FakeClient::of(worker));
            large_one.send(worker, &["SET", &here, &long]);
            worker.flush_in_rounds();
            // Its end is noticed when the worker looks for messages.
            assert!(worker.cx.log.is_writing_async());
            reader.send(worker, &["STRLEN", &here]);
            assert_eq!(reader.heard(worker), ":0 ");
            writer.send(worker, &["SET", &there, "behind it"]);
            worker.flush_in_rounds();
            writer.send(worker, &["APPEND", &here, "y"]);
            writer.send(worker, &["APPEND", &there, "y"]);
            worker.flush_in_rounds();
            reader.send(worker, &["SCAN", "0", "COUNT", "100"]);
            assert_eq!(writer.heard(worker) + &reader.heard(worker), "");
            turns(worker, &large_one, "+OK ");
            turns(worker, &writer, &format!("+OK :{} :10 ", LARGE + 1));
            turns(worker, &reader, &scanned(&here, &there));
            alone.stop();
            let mut again = Alone::with_two_groups(dir.path(), durability);
            let mut reader = FakeClient::of(&mut again.worker);
            reader.send(&mut again.worker, &["STRLEN", &here]);
            reader.send(&mut again.worker, &["GET", &there]);
            let lengths = format!(":{} $10 behind ity ", LARGE + 1);
            assert_eq!(reader.heard(&mut again.worker), lengths);
            again.stop();
        }
    }

    fn scanned(here: &str, there: &str) -> String {
        let key = |key: &str| format!("${} {key} ", key.len());
        format!("*2 $1 0 *2 {}{}", key(here), key(there))
    }

    /// `flush` and `stop` wait for the background write.
    #[test]
    fn flush_waits_for_the_background_write() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let _entered = runtime.enter();
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::with_two_groups(dir.path(), "everysec");
        let worker = &mut alone.worker;
        let [here, there] = [0, 1].map(GroupId).map(|group| key_in(worker, group));
        let long = "x".repeat(LARGE);
        let mut caller = FakeClient::of(worker);
        caller.send(worker, &["SET", &here, &long]);
        worker.flush_in_rounds();
        caller.send(worker, &["SET", &there, &long]);
        assert!(worker.flush() && !worker.cx.log.is_writing_async());
        assert_eq!(caller.heard(worker), "+OK +OK ");
        caller.send(worker, &["SET", &here, &long[1..]]);
        worker.flush_in_rounds();
        alone.stop();
        let mut again = Alone::with_two_groups(dir.path(), "everysec");
        let mut reader = FakeClient::of(&mut again.worker);
        reader.send(&mut again.worker, &["STRLEN", &here]);
        assert_eq!(reader.heard(&mut again.worker), format!(":{} ", LARGE - 1));
        again.stop();
    }
}
