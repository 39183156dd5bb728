//! Builds large replies (HGETALL, SMEMBERS, LRANGE) on background threads. Each reads a
//! copy-on-write snapshot taken at the command's position in its turn, so writers do not wait.

use std::time::Instant;

use ringfort_commands::{held_reads, Call, Spread};

use super::{spawn, OffloadHost};
use crate::capability::Capability;
use crate::group::answer_up_to;
use crate::reply::deferred::LargeRead;
use crate::reply::held::HeldReads;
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
        let cx = host.cx_mut();
        let (token, held) = (cx.rng.next_u64(), cx.io.held_reads.clone());
        spawn(host, move || {
            let started = Instant::now();
            let reply = WaitingReply::of(run(&read, token, &held));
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

/// Returns the reply, or its outline. What that refers to is added to `held` under `token`.
fn run(read: &LargeRead, token: u64, held: &HeldReads) -> Vec<u8> {
    let call = Call {
        seed: read.seed,
        semantics: read.semantics,
        ..read.request.invocation().call(read.now)
    };
    let (keyspace, command) = (&read.keyspace, read.request.command);
    let _scope = keyspace.limits().read_as_client();
    // Compressed values count with their original size, so reading each key once is never refused.
    let limit = read.limits.of_command(command, || {
        let mut bytes = 0;
        keyspace.for_each(read.now, |_, value, _| bytes += value.bytes());
        bytes
    });
    let mut out = Vec::new();
    let mut answer = || {
        answer_up_to(call.proto, usize::MAX, &mut out, |reply| {
            reply.limit_to(limit);
            held_reads::read(keyspace, command, &call, reply)?;
            reply.finish(0);
            Ok(())
        });
    };
    if !Capability::HELD_READS.is_in(call.semantics) {
        answer();
        return out;
    }
    let is_share = command.command.spread != Spread::Together;
    let holding = read.limits.holding(token, is_share, limit);
    let mut reads = holding.with_snapshot(keyspace, answer);
    // Sorting again for each part would take too long.
    if command.command.more_keys.is_some() {
        reads = holding.keep(&mut out);
    }
    held.add(token, reads, read.limits.buffer_bytes());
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
