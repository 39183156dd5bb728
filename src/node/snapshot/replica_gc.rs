//! Removes what dropped replicas leave on disk: their snapshots, then their log entries. Files are
//! removed on the disk thread, because unlinking a gigabyte takes longer than a turn.

use std::sync::mpsc::{sync_channel, Receiver, TryRecvError};
use std::time::Duration;

use ringfort_cluster::{GroupId, GroupNumber};
use ringfort_durability::snapshot::remove_snapshots;
use ringfort_durability::wal::{RecordNumber, WalError};
use ringfort_durability::ReplicaError;

use super::writer::WorkerSnapshots;
use crate::context::Context;
use crate::os::process::stop_the_process;

/// The polling interval of a blocking removal while the disk thread's queue is full.
const DISK_WAIT: Duration = Duration::from_millis(1);

/// The pending cleanups of one worker.
#[derive(Default)]
pub(crate) struct ReplicaGc(Vec<Cleanup>);

struct Cleanup {
    group: GroupId,
    /// The group's number in the log and in snapshot files.
    number: GroupNumber,
    step: Step,
}

enum Step {
    /// The removal of the snapshots has not been submitted yet.
    Queued,
    RemovingSnapshots(Removal),
    /// A record that voids the replica's entries is to be written next.
    SnapshotsRemoved,
    /// Complete once this record is durable.
    Syncing(RecordNumber),
}

type Removal = Receiver<Result<(), String>>;

impl ReplicaGc {
    pub fn is_pending(&self, group: GroupId) -> bool {
        self.0.iter().any(|cleanup| cleanup.group == group)
    }

    pub fn add(&mut self, group: GroupId, number: GroupNumber) {
        if !self.is_pending(group) {
            self.0.push(Cleanup {
                group,
                number,
                step: Step::Queued,
            });
        }
    }

    /// Advances all cleanups without blocking. Returns the first error; failed steps are retried.
    pub fn step(&mut self, cx: &mut Context, snapshots: &WorkerSnapshots) -> Option<String> {
        let mut first_error = None;
        self.0.retain_mut(|it| match it.step(cx, snapshots) {
            Ok(is_complete) => !is_complete,
            Err(error) => {
                first_error.get_or_insert(error);
                true
            }
        });
        first_error
    }
}

impl Cleanup {
    /// Returns whether the cleanup is complete.
    fn step(&mut self, cx: &mut Context, snapshots: &WorkerSnapshots) -> Result<bool, String> {
        loop {
            self.step = match (&self.step, &mut cx.log.wal) {
                (Step::Queued, _) => match submit_removal(snapshots, self.number) {
                    Some(removal) => Step::RemovingSnapshots(removal),
                    None => return Ok(false),
                },
                (Step::RemovingSnapshots(removal), _) => match removal.try_recv() {
                    Ok(Ok(())) => Step::SnapshotsRemoved,
                    Err(TryRecvError::Empty) => return Ok(false),
                    failed => {
                        self.step = Step::Queued;
                        return failed.unwrap_or(Ok(())).map(|()| false);
                    }
                },
                (Step::SnapshotsRemoved, Some(_)) if cx.log.async_write.is_some() => {
                    return Ok(false)
                }
                (Step::SnapshotsRemoved, Some(wal)) => {
                    let mut record = wal.begin_to_forget(&[self.number]);
                    // Otherwise a timer syncs the log.
                    if record.is_ok() && cx.log.sync_always {
                        record = wal.sync();
                    }
                    Step::Syncing(record.map_err(text_if_full)?)
                }
                (Step::Syncing(record), Some(wal)) if wal.synced() < *record => return Ok(false),
                (_, wal) => {
                    wal.iter_mut().for_each(|wal| wal.forgotten(&[self.number]));
                    cx.shared.cluster_state().tidied(self.group);
                    return Ok(true);
                }
            };
        }
    }
}

/// Does the whole cleanup for the group at `place`, blocking. No log record may be in flight.
pub(crate) fn remove_now(
    cx: &mut Context,
    snapshots: &WorkerSnapshots,
    place: usize,
) -> Result<(), ReplicaError> {
    let (group, number) = (
        cx.groups[place].replica.group(),
        cx.groups[place].stored.file_id,
    );
    let failed = |error: String| ReplicaError::Log(group, error);
    let removal = loop {
        match submit_removal(snapshots, number) {
            Some(removal) => break removal,
            None => std::thread::sleep(DISK_WAIT),
        }
    };
    let exited = |_| Err("the disk thread has exited".into());
    removal.recv().unwrap_or_else(exited).map_err(failed)?;
    if let Some(wal) = &mut cx.log.wal {
        (wal.forget(&[number])).map_err(|error| failed(text_if_full(error)))?;
    }
    cx.shared.cluster_state().tidied(group);
    Ok(())
}

/// Any log failure other than a full disk is fatal.
fn text_if_full(error: WalError) -> String {
    match error.is_full() {
        true => error.to_string(),
        false => stop_the_process(&error),
    }
}

/// Queues the durable removal of a group's snapshots after any pending work on them. `None` if
/// the disk thread's queue is full.
fn submit_removal(snapshots: &WorkerSnapshots, number: GroupNumber) -> Option<Removal> {
    let (sender, removal) = sync_channel(1);
    let (disk, dir) = (snapshots.disk.clone(), snapshots.dir.clone());
    let job = move || {
        let removed = remove_snapshots(&disk, &dir, number);
        let _ = sender.send(removed.map_err(|error| error.to_string()));
    };
    snapshots.disk_worker.submit(job).ok().map(|()| removal)
}
