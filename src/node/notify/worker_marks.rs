//! Waits until the node's other workers have handled the messages that this one has sent them. It does not wait long for one that hangs.

use std::collections::{BTreeMap, VecDeque};

use ringfort_cluster::Monotonic;

use super::pubsub::BARRIER_TIMEOUT_US;
use super::NotifyHost;
use crate::request::target::ReplyTo;

/// The progress of a worker that has not returned a mark in time. It gets no more until it does.
const LATE: u64 = u64::MAX;

/// A mark is a numbered task that follows the messages to a worker, and is returned.
#[derive(Default)]
pub(crate) struct WorkerMarks {
    sent: u64,
    /// By worker: the last mark that it has returned.
    returned: BTreeMap<u16, u64>,
    waiting: VecDeque<(u64, Monotonic, ReplyTo)>,
}

/// Runs `then` on this worker after that wait.
pub(super) fn after_workers<H: NotifyHost>(
    worker: &mut H,
    then: impl FnOnce(&mut H) + Send + 'static,
) {
    let (own, count, now) = (
        worker.cx().number,
        worker.cx().reader.workers,
        worker.cx().monotonic(),
    );
    if count == 1 {
        return then(worker);
    }
    let target = worker.call_back_later(|worker, _| then(worker));
    let marks = &mut worker.notifier().0.marks;
    let mark = marks.sent + 1;
    marks.sent = mark;
    marks.waiting.push_back((mark, now, target));
    for other in (0..count).filter(|it| *it != own) {
        if *worker.notifier().0.marks.returned.entry(other).or_default() != LATE {
            worker.task(other, move |there| {
                there.task(own, move |it| on_return(it, other, mark))
            });
        }
    }
    release(worker);
}

fn on_return(worker: &mut impl NotifyHost, from: u16, mark: u64) {
    let marks = &mut worker.notifier().0.marks;
    let last = marks.returned.entry(from).or_default();
    *last = if *last == LATE {
        marks.sent
    } else {
        mark.max(*last)
    };
    release(worker);
}

/// Ends the waits that are over. Also to be called once per cycle.
pub(crate) fn release(worker: &mut impl NotifyHost) {
    let (notifier, links) = worker.notifier();
    let (marks, cx) = (&mut notifier.marks, links.cx);
    while let Some(&(mark, since, target)) = marks.waiting.front() {
        for last in marks.returned.values_mut().filter(|it| **it < mark) {
            if cx.monotonic().since_us(since) < BARRIER_TIMEOUT_US {
                return;
            }
            *last = LATE;
        }
        marks.waiting.pop_front();
        cx.io.complete(target, b"");
        cx.flush_wanted = true;
    }
}
