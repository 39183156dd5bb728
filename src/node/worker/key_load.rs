//! The periodic work for a HOTKEYS session.

use ringfort_commands::Host;

use super::Worker;
use crate::context::Dispatcher;
use crate::metrics::key_load::SampledRead;

/// Called every cycle: counts the replies to sampled reads, and ends a session that is over.
pub(super) fn cycle(worker: &mut Worker) {
    for read in worker.sampler.key_load.take_reads() {
        let owner = worker.cx.worker_of(worker.cx.group_of(&read.key));
        worker.task(owner, move |there| count_reply(there, &read));
    }
    let tracker = &worker.cx.shared.hot_keys;
    if worker.cx.number != 0 || !tracker.is_active() {
        return;
    }
    let (now, commands) = (worker.host.now(), worker.host.command_use());
    let is_over = tracker.session().as_mut().is_some_and(|session| {
        session.learn_costs(commands);
        session.is_over(now)
    });
    if is_over {
        tracker.stop(now, worker.host.report().cpu);
    }
}

/// A node without a replica of the key's group counts nothing.
fn count_reply(worker: &Worker, read: &SampledRead) {
    let place = worker.cx.place_here(worker.cx.group_of(&read.key));
    let Some(group) = place.and_then(|place| worker.cx.groups.get(place)) else {
        return;
    };
    let keyspace = group.databases.keyspace(read.database);
    if let Ok(Some(value)) = keyspace.peek_str(&read.key, group.read_clock(worker.cx.now())) {
        worker.sampler.key_load.note_reply(read, value.len());
    }
}
