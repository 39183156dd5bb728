//! KEYS on a large group, read in time slices between turns. The reply shows the names as of the
//! command's position in its turn: later writes neither wait for it nor change it.

use ringfort_protocol::Reply;
use ringfort_settings::glob;
use ringfort_store::NamesStep;

use crate::context::{Context, Dispatcher};
use crate::reply::collector::NEWER;
use crate::reply::deferred::KeyWalk;
use crate::reply::pieces::WaitingReply;

const SLICE_NS: u64 = 1_000_000;
/// Segments of 64 keys that are read between two clock readings.
const SEGMENTS_PER_STEP: usize = 32;

/// Runs one slice of the oldest walks. Returns whether any remain.
pub fn step(host: &mut impl Dispatcher) -> bool {
    if host.cx().io.queues.key_walks.is_empty() {
        return false;
    }
    for (walk, is_done) in run_slice(host.cx_mut()) {
        let request = &walk.request;
        if is_done {
            let mut out = Vec::with_capacity(walk.found.len() + 16);
            Reply::new(&mut out, request.target.proto).array(walk.keys);
            out.extend_from_slice(&walk.found);
            let reply = WaitingReply::of(out);
            host.cx_mut().io.finish_read(request, reply, walk.took_ns);
        } else if walk.is_checked {
            let refusal = format!("{NEWER}{} 0\r\n", request.group);
            host.cx_mut()
                .io
                .complete(request.target, refusal.as_bytes());
        } else {
            // The group's data was replaced or split, or its replica removed: route the command again.
            host.ask(&request.invocation(), request.group, None, request.target);
        }
        host.cx_mut().flush_wanted = true;
    }
    !host.cx().io.queues.key_walks.is_empty()
}

/// Returns the walks that have ended, each with whether it is complete.
fn run_slice(cx: &mut Context) -> Vec<(KeyWalk, bool)> {
    let (mut now, mut ended) = (cx.io.nanos(), Vec::new());
    let slice_end = now + SLICE_NS;
    while now < slice_end {
        let Some(mut walk) = cx.io.queues.key_walks.open.pop_front() else {
            break;
        };
        let (request, place) = (&walk.request, cx.place(walk.request.group));
        let args = request.args.as_args();
        let pattern = args.at(args.len() - 1);
        let mut reply = Reply::new(&mut walk.found, request.target.proto);
        let keyspace = cx.groups[place].databases.keyspace_mut(request.database);
        let step = keyspace.names_step(walk.number, SEGMENTS_PER_STEP, |name| {
            if pattern == b"*" || glob::matches(pattern, name) {
                reply.bulk(name);
                walk.keys += 1;
            }
        });
        let started = std::mem::replace(&mut now, cx.io.nanos());
        walk.took_ns += now.saturating_sub(started);
        match step {
            NamesStep::More => cx.io.queues.key_walks.open.push_front(walk),
            NamesStep::Done => ended.push((walk, true)),
            NamesStep::Void => ended.push((walk, false)),
        }
    }
    ended
}

#[cfg(test)]
mod tests {
    use crate::testing::{settle, Alone, FakeClient};

    /// Regression: KEYS stalled all clients until every key of the node was read.
    #[test]
    fn keys_is_answered_in_slices_as_of_its_turn() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::with_two_groups(dir.path(), "none");
        let worker = &mut alone.worker;
        let (mut caller, mut other) = (FakeClient::of(worker), FakeClient::of(worker));
        for number in 0..20_000 {
            caller.send(worker, &["SET", &format!("key:{number}"), "v"]);
        }
        settle(worker);
        caller.heard(worker);
        caller.send(worker, &["SET", "last", "v"]);
        caller.send(worker, &["KEYS", "*[0-8t]"]);
        // The first try finds out the log indexes.
        (0..2).for_each(|_| _ = worker.flush());
        assert!(!worker.cx.io.queues.key_walks.is_empty());
        assert_eq!(caller.heard(worker), "+OK ", "the rest comes in its order");
        other.send(worker, &["SET", "later:1", "v"]);
        other.send(worker, &["DEL", "key:7", "last"]);
        settle(worker);
        assert_eq!(other.heard(worker), "+OK :2 ", "others do not wait");
        while super::step(worker) {}
        worker.flush();
        let heard = caller.heard(worker);
        assert!(heard.starts_with("*18001 "));
        let has = |name: &str| heard.contains(&format!(" {name} "));
        assert!(has("last") && has("key:7") && !has("later:1") && !has("key:9"));
        alone.stop();
    }

    #[test]
    fn keys_restarts_after_flushall() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::with_two_groups(dir.path(), "none");
        let worker = &mut alone.worker;
        let (mut caller, mut other) = (FakeClient::of(worker), FakeClient::of(worker));
        for number in 0..5_000 {
            caller.send(worker, &["SET", &format!("key:{number}"), "v"]);
        }
        settle(worker);
        caller.heard(worker);
        caller.send(worker, &["KEYS", "*"]);
        worker.flush();
        other.send(worker, &["FLUSHALL"]);
        settle(worker);
        assert_eq!(other.heard(worker), "+OK ");
        other.send(worker, &["SET", "new", "v"]);
        worker.flush();
        while super::step(worker) {}
        settle(worker);
        assert_eq!(caller.heard(worker), "*1 $3 new ");
        alone.stop();
    }
}
