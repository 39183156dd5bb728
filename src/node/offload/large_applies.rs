//! Applies writes that touch many elements on a background thread. Their group pauses meanwhile,
//! and takes the result between two turns.

use std::sync::mpsc::{sync_channel, Receiver};
use std::time::Instant;

use super::{spawn, OffloadHost};
use crate::context::Context;
use crate::group::Applied;
use crate::os::process::stop_the_process;
use crate::reply::io::{Message, Task};

/// A write of this many elements takes a few milliseconds.
const INLINE_WRITE_ELEMENTS_MAX: usize = 4_000;

/// A write that is being applied for the group at `place`.
pub(super) struct ApplyJob {
    place: usize,
    /// The result, and the nanoseconds that it took.
    done: Receiver<(Applied, u64)>,
    /// Tasks that must run after it.
    then: Vec<Message>,
}

/// Sets whether the caller waits for all writes to be applied, in which case offloading them would
/// gain nothing. Returns the previous value.
pub(crate) fn set_awaited(cx: &mut Context, is_awaited: bool) -> bool {
    cx.io.writes_elements_max = match is_awaited {
        true => usize::MAX,
        false => INLINE_WRITE_ELEMENTS_MAX,
    };
    std::mem::replace(&mut cx.turn.is_log_awaited, is_awaited)
}

/// Starts the write at which the group at `place` has paused, if there is one.
#[cold]
pub(crate) fn start<H: OffloadHost>(host: &mut H, place: usize) {
    let Some(work) = host.cx_mut().groups[place].take_work() else {
        return;
    };
    let ((sender, done), then) = (sync_channel(1), Vec::new());
    let job = ApplyJob { place, done, then };
    host.offload_mut().applies.push(job);
    spawn(host, move || {
        let started = Instant::now();
        let applied = work.run();
        // The receiver is gone only if the process is exiting.
        let _ = sender.send((applied, started.elapsed().as_nanos() as u64));
        poll::<H>
    });
}

/// Finishes the jobs that are done. There may be none, if [`wait_for_all`] ran first.
fn poll<H: OffloadHost>(host: &mut H) {
    for job in std::mem::take(&mut host.offload_mut().applies) {
        match job.done.try_recv() {
            Ok((applied, nanos)) => finish(host, job, applied, nanos),
            Err(_) => host.offload_mut().applies.push(job),
        }
    }
}

/// Blocks until no group is paused.
#[inline]
pub(crate) fn wait_for_all(host: &mut impl OffloadHost) {
    while let Some(job) = host.offload_mut().applies.pop() {
        let done = job.done.recv();
        let (applied, nanos) = done.unwrap_or_else(|error| stop_the_process(&error));
        let was_awaited = set_awaited(host.cx_mut(), true);
        finish(host, job, applied, nanos);
        set_awaited(host.cx_mut(), was_awaited);
    }
}

#[cold]
fn finish(host: &mut impl OffloadHost, mut job: ApplyJob, applied: Applied, nanos: u64) {
    let cx = host.cx_mut();
    cx.refresh_clock();
    cx.io.took(nanos);
    cx.turn.outputs.committed = cx.groups[job.place].resume(applied);
    if !cx.turn.outputs.committed.is_empty() {
        host.resume_applying(job.place);
        host.cx_mut().turn.outputs.committed.clear();
        host.cx_mut().mark_ready(job.place);
    }
    let cx = host.cx_mut();
    cx.shared.inboxes[usize::from(cx.number)].send(&mut job.then);
    cx.flush_wanted = true;
}

/// Runs `task` after the writes that are with background threads; at once if there are none.
pub(crate) fn after_all<H: OffloadHost>(host: &mut H, task: impl FnOnce(&mut H) + Send + 'static) {
    if let Some(job) = host.offload_mut().applies.last_mut() {
        job.then.push(Message::Task(Task::new(task)));
    } else if let Some(record) = &mut host.cx_mut().log.async_write {
        record.then.push(Message::Task(Task::new(task)));
    } else {
        task(host);
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{key_in, Alone, FakeClient};
    use ringfort_cluster::GroupId;

    /// Regression: removing half of a million-member sorted set stalled all clients for 500 ms.
    #[test]
    fn others_are_served_while_a_large_write_is_applied() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::with_two_groups(dir.path(), "everysec");
        let worker = &mut alone.worker;
        let [here, there] = [0, 1].map(GroupId).map(|group| key_in(worker, group));
        let [mut caller, mut writer, mut reader] = [0; 3].map(|_| FakeClient::of(worker));
        let members: Vec<String> = (0..12_000).map(|number| number.to_string()).collect();
        for some in members.chunks(1_000) {
            let pairs = some.iter().flat_map(|member| [member.as_str(); 2]);
            let words: Vec<&str> = ["ZADD", &here].into_iter().chain(pairs).collect();
            caller.send(worker, &words);
        }
        worker.flush();
        caller.heard(worker);
        caller.send(worker, &["ZREMRANGEBYRANK", &here, "0", "9999"]);
        caller.send(worker, &["ZCARD", &here]);
        let mut scanner = FakeClient::of(worker);
        scanner.send(worker, &["SCAN", "0", "COUNT", "100"]);
        worker.flush_in_rounds();
        assert!(worker.offload.is_behind(&worker.cx) && !worker.cx.log.is_writing_async());
        reader.send(worker, &["ZCARD", &here]);
        writer.send(worker, &["SET", &there, "v"]);
        worker.flush_in_rounds();
        assert_eq!(reader.heard(worker), ":12000 ");
        assert_eq!(writer.heard(worker), "+OK ");
        let mut heard = String::new();
        while !heard.ends_with(&format!(" {there} ")) && !heard.ends_with(&format!(" {here} ")) {
            worker.receive();
            worker.flush_in_rounds();
            heard += &scanner.heard(worker);
        }
        assert!(heard.starts_with("*2 "), "{heard}");
        assert_eq!(caller.heard(worker), ":10000 :2000 ");
        // An explicit flush returns with everything applied.
        writer.send(worker, &["ZPOPMIN", &here, "10000"]);
        worker.flush_in_rounds();
        assert!(worker.flush() && !worker.offload.is_behind(&worker.cx));
        assert!(writer.heard(worker).starts_with("*4000 "));
        alone.stop();
        let mut again = Alone::with_two_groups(dir.path(), "everysec");
        let mut reader = FakeClient::of(&mut again.worker);
        reader.send(&mut again.worker, &["EXISTS", &here]);
        assert_eq!(reader.heard(&mut again.worker), ":0 ");
        again.stop();
    }
}
