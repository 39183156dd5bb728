//! Builds large replies (HGETALL, SMEMBERS, LRANGE) on background threads. Each reads a
//! copy-on-write snapshot taken at the command's position in its turn, so writers do not wait.

use std::time::Instant;

use ringfort_commands::{Call, Run};

use super::{spawn, OffloadHost};
use crate::group::answer_up_to;
use crate::reply::deferred::LargeRead;
use crate::reply::pieces::WaitingReply;

/// Replies that one worker has in the pool at a time.
const RUNNING_MAX: usize = 8;
/// Further ones queue at the worker. Beyond this many, they start regardless of [`RUNNING_MAX`].
const QUEUED_MAX: usize = 1 << 16;

/// Starts queued reads and merges. Each one that finishes causes a turn, which starts the next.
#[inline]
pub(crate) fn start_queued(host: &mut impl OffloadHost) {
    let io = &host.cx().io;
    if !(io.queues.large_reads.is_empty() && io.queues.large_merges.is_empty()) {
        start(host);
    }
}

#[cold]
fn start<H: OffloadHost>(host: &mut H) {
    while may_start(host, host.cx().io.queues.large_merges.len()) {
        let whole = host
            .cx_mut()
            .io
            .queues
            .large_merges
            .pop_front()
            .expect("queued");
        spawn(host, move || {
            let (target, reply) = (whole.target, WaitingReply::of(whole.finish()));
            move |host: &mut H| {
                host.cx_mut().io.complete_waiting(target, reply);
                finished(host);
            }
        });
    }
    while may_start(host, host.cx().io.queues.large_reads.len()) {
        let read = host
            .cx_mut()
            .io
            .queues
            .large_reads
            .pop_front()
            .expect("queued");
        spawn(host, move || {
            let started = Instant::now();
            let reply = WaitingReply::of(run(&read));
            let nanos = started.elapsed().as_nanos() as u64;
            move |host: &mut H| {
                host.cx_mut().io.finish_read(&read.request, reply, nanos);
                finished(host);
                // Keeps the snapshot in the closure, so that the worker frees it.
                drop(read);
            }
        });
    }
}

/// Counts one more reply as running, if one of the `queued` may start.
fn may_start(host: &mut impl OffloadHost, queued: usize) -> bool {
    let running = &mut host.offload_mut().running_replies;
    let may_start = queued > 0 && (*running < RUNNING_MAX || queued > QUEUED_MAX);
    *running += usize::from(may_start);
    may_start
}

fn finished(host: &mut impl OffloadHost) {
    host.offload_mut().running_replies -= 1;
    host.cx_mut().flush_wanted = true;
}

fn run(read: &LargeRead) -> Vec<u8> {
    let call = Call {
        seed: read.seed,
        semantics: read.semantics,
        ..read.request.invocation().call(read.now)
    };
    let Run::Read(handler) = read.request.command.command.run else {
        unreachable!("only keyspace reads are offloaded")
    };
    let _scope = read.keyspace.limits().read_as_client();
    // Compressed values count with their original size, so reading each key once is never refused.
    let data_bytes = || {
        let mut bytes = 0;
        (read.keyspace).for_each(read.now, |_, value, _| bytes += value.bytes());
        bytes
    };
    let mut out = Vec::new();
    answer_up_to(call.proto, usize::MAX, &mut out, |reply| {
        reply.limit_to(read.limits.of_command(read.request.command, data_bytes));
        handler(&read.keyspace, &call, reply)?;
        reply.finish(0);
        Ok(())
    });
    out
}

#[cfg(test)]
mod tests {
    use crate::testing::{Alone, FakeClient};

    /// Regression: HGETALL of a million fields stalled all clients for over 100 ms.
    #[test]
    fn a_large_reply_is_a_snapshot_and_does_not_block_others() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let (mut caller, mut other) = (FakeClient::of(worker), FakeClient::of(worker));
        let members: Vec<String> = (0..30_000).map(|n| format!("member:{n}")).collect();
        for some in members.chunks(1_000) {
            let words = |name| {
                [name, "k"]
                    .into_iter()
                    .chain(some.iter().map(|m| m.as_str()))
            };
            caller.send(worker, &words("SADD").collect::<Vec<_>>());
        }
        worker.flush();
        caller.heard(worker);
        for reads_at_once in [true, false] {
            if !reads_at_once {
                // The read joins the turn after a write.
                caller.send(worker, &["SET", "other", "v"]);
            }
            caller.send(worker, &["SMEMBERS", "k"]);
            caller.send(worker, &["SREM", "k", "member:7"]);
            caller.send(worker, &["SADD", "k", "new"]);
            worker.flush();
            other.send(worker, &["SCARD", "k"]);
            assert_eq!(other.heard(worker), ":30000 ");
            let mut heard = String::new();
            while !heard.ends_with(":1 :1 ") {
                worker.receive();
                heard += &caller.heard(worker);
            }
            let answer = heard.trim_start_matches("+OK ");
            assert!(answer.starts_with("*30000 "));
            assert!(answer.contains(" member:7 ") && !answer.contains(" new "));
            caller.send(worker, &["SADD", "k", "member:7"]);
            caller.send(worker, &["SREM", "k", "new"]);
            worker.flush();
            caller.heard(worker);
        }
        alone.stop();
    }

    /// Regression: hundreds of reads of a 1 MB value in one turn stalled the worker until it lost
    /// its leaderships.
    #[test]
    fn a_turn_builds_only_a_few_large_replies_itself() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let mut caller = FakeClient::of(worker);
        let long = "x".repeat(400_000);
        caller.send(worker, &["SET", "k", &long]);
        // That has ended a turn. The reads run in the turn of this write.
        caller.send(worker, &["EXPIRE", "k", "1000"]);
        (0..40).for_each(|_| caller.send(worker, &["GET", "k"]));
        caller.send(worker, &["DEL", "k"]);
        worker.flush();
        let mut heard = caller.heard(worker);
        assert!(heard.len() < crate::reply::deferred::TURN_BYTES_MAX + 2 * long.len());
        while !heard.ends_with(":1 ") {
            worker.receive();
            worker.flush();
            heard += &caller.heard(worker);
        }
        assert!(heard == format!("+OK :1 {}:1 ", format!("$400000 {long} ").repeat(40)));
        alone.stop();
    }

    /// Regression: GET of a 200 MB string stalled a worker for 60 ms.
    #[test]
    fn a_large_string_reply_is_a_snapshot_too() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let (mut caller, mut other) = (FakeClient::of(worker), FakeClient::of(worker));
        let long = "x".repeat(2 << 20);
        caller.send(worker, &["SET", "k", &long]);
        worker.flush();
        assert_eq!(caller.heard(worker), "+OK ");
        caller.send(worker, &["GET", "k"]);
        caller.send(worker, &["SETRANGE", "k", "1", "y"]);
        worker.flush();
        other.send(worker, &["STRLEN", "k"]);
        let length = long.len();
        assert_eq!(other.heard(worker), format!(":{length} "));
        let mut heard = String::new();
        while heard.len() < length {
            worker.receive();
            heard += &caller.heard(worker);
        }
        assert!(heard == format!("${length} {long} :{length} "));
        caller.send(worker, &["GETRANGE", "k", "0", "2"]);
        assert_eq!(caller.heard(worker), "$3 xyx ");
        alone.stop();
    }
}
