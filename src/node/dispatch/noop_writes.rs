//! Writes that change nothing: removals of missing keys (DEL, LPOP, ZREM), and conditional writes
//! of keys that exist (SET NX). Polling an empty queue or a held lock produces many. They are
//! answered like reads, without a log entry, unless another node has forwarded them. The caller must
//! have found a local read to be safe.

use ringfort_commands::{for_each_key, Merge, Run, Spread};
use ringfort_protocol::Reply;
use ringfort_store::BegunLookup;

use crate::context::{Context, Dispatcher, LocalRead};
use crate::group::{answer_up_to, PendingCommand, ReplySink};
use crate::metrics::paths::Path;
use crate::multikey::many_keys::{self, KeyLookup, LocalKeys};
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::target::ReplyTo;

/// Answers a no-op, unless a write that is not applied yet may affect it. False if it has not.
pub(crate) fn answer_target(
    cx: &mut Context,
    invocation: &Invocation,
    place: usize,
    key: Option<BegunLookup>,
    target: ReplyTo,
) -> bool {
    let is_unaffected_by_pending_writes = match invocation.command.only_takes {
        true => !cx.groups[place].may_create_keys(),
        false => cx.groups[place].is_quiescent(),
    };
    if !is_unaffected_by_pending_writes || !cx.allows(Path::NoOpWrite) {
        return false;
    }
    let mut out = cx.io.buffers.take();
    let is_noop = write_reply(cx, invocation, place, key, &mut out);
    if is_noop {
        cx.count(Path::NoOpWrite);
        let pending = PendingCommand::read(target, invocation.command, invocation.database);
        cx.io.reply(&pending, &invocation.args, &out);
        // Nothing was written, so nothing else would end the turn that sends the reply.
        cx.flush_wanted = true;
    }
    cx.io.buffers.give_back(out);
    is_noop
}

/// Writes the reply to `out` if the command would not change the applied state.
fn write_reply(
    cx: &Context,
    invocation: &Invocation,
    place: usize,
    key: Option<BegunLookup>,
    out: &mut Vec<u8>,
) -> bool {
    let (command, args) = (invocation.command.command, &invocation.args);
    let (group, database, proto) = (
        &cx.groups[place],
        invocation.database,
        invocation.caller.proto,
    );
    let keyspace = group.databases.keyspace(database);
    let call = || group.read_call(*args, database, cx.now(), 0, proto);
    if !invocation.command.only_takes {
        let answer = command.leaves.map(|leaves| leaves.answer);
        return answer.is_some_and(|it| it(keyspace, &call(), &mut Reply::new(out, proto)));
    }
    // An expired key still has to be removed, and key-miss events come from the group.
    let (mut keys, mut are_missing) = (0, !cx.events.misses);
    for_each_key(command, args, |at, _| {
        let hash = key.map_or_else(|| keyspace.hash(args.at(at)), |key| key.hash);
        (keys, are_missing) = (keys + 1, are_missing && !keyspace.stores(hash, args.at(at)));
    });
    let (Run::Write(run), true) = (command.run, keys > 0 && are_missing) else {
        return false;
    };
    // The handler runs on an empty keyspace, because it also validates the other arguments.
    let (mut empty, call) = (keyspace.elsewhere(), call());
    answer_up_to(proto, usize::MAX, out, |reply| {
        run(&mut empty, &call, reply)
    });
    debug_assert!(empty.is_empty(), "{}", invocation.command.full_name);
    let (hits, misses, _) = empty.take_counts();
    cx.io.stats.count_lookups(database, (hits, misses));
    true
}

/// Answers a DEL or UNLINK whose keys are all missing at leaders on this worker, without planning it. False if it has not.
#[inline]
pub(crate) fn try_missing_keys(host: &mut impl Dispatcher, call: &ClientCall) -> bool {
    let (cx, invocation) = (host.cx(), &call.invocation);
    // Key-miss events come from the group.
    let is_eligible = invocation.command.is_write
        && invocation.command.command.spread == Spread::ByKey(Merge::Sum)
        && !(many_keys::needs_batches(invocation)
            || cx.io.is_waiting(call.conn.key())
            || cx.events.misses)
        && cx.allows(Path::NoOpWrite);
    let (args, database, mut keys) = (&invocation.args, invocation.database, LocalKeys::new());
    let add = |at| {
        let group = cx.reader.map.group_of_key(args.at(at));
        let place = cx.place_here(group)?;
        (host.local_read(place, group) == LocalRead::Now)
            .then(|| keys.push(KeyLookup::new(cx, place, at, args.at(at))))
    };
    if !is_eligible || (1..args.len()).try_for_each(add).is_none() {
        return false;
    }
    let cx = host.cx_mut();
    let are_missing = (0..keys.len()).all(|number| {
        many_keys::prefetch(cx, database, &mut keys, number);
        let KeyLookup { place, at, begun } = keys[number];
        let (group, key) = (&mut cx.groups[place], args.at(at));
        !group.may_create_keys() && !group.databases.keyspace(database).stores(begun.hash, key)
    });
    if are_missing {
        let out = &mut cx.io.outbox(call.conn).out;
        let mark = out.len();
        out.extend_from_slice(b":0\r\n");
        cx.io.end_reply(call, mark);
        cx.count(Path::NoOpWrite);
    }
    are_missing
}

#[cfg(test)]
mod tests {
    use crate::testing::{key_in, Alone, FakeClient};
    use crate::Worker;
    use ringfort_cluster::GroupId;

    const TAKING: [&str; 12] = [
        "DEL a b c",
        "UNLINK a",
        "GETDEL a",
        "HDEL a f",
        "LPOP a",
        "RPOP a 2",
        "LREM a 0 x",
        "SREM a x",
        "SPOP a",
        "ZREM a x",
        "ZPOPMIN a",
        "XDEL a 1-1",
    ];

    fn send(worker: &mut Worker, client: &mut FakeClient, line: &str) {
        client.send(worker, &line.split(' ').collect::<Vec<_>>());
    }

    /// The replies to a command before and after its turn has ended.
    fn ask(worker: &mut Worker, client: &mut FakeClient, line: &str) -> [String; 2] {
        send(worker, client, line);
        let at_once = client.heard(worker);
        worker.flush();
        [at_once, client.heard(worker)]
    }

    #[test]
    fn removing_from_a_missing_key_writes_no_entry() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let mut client = FakeClient::of(worker);
        let changes = worker.cx.io.stats.changes.get();
        let replies = TAKING.map(|line| ask(worker, &mut client, line).concat());
        let expected = [
            ":0 ", ":0 ", "$-1 ", ":0 ", "$-1 ", "*-1 ", ":0 ", ":0 ", "$-1 ", ":0 ", "*0 ", ":0 ",
        ];
        assert_eq!(replies, expected);
        assert_eq!(worker.cx.io.stats.changes.get(), changes);
        // Its other arguments are still validated.
        let [refusal, later] = ask(worker, &mut client, "LPOP a many");
        assert!(
            refusal.starts_with("-ERR value is out of range"),
            "{refusal}"
        );
        assert_eq!(later, "");
        alone.stop();
    }

    /// Regression: the reply to a forwarded DEL of a missing key was lost. Having no record, the DEL was sent again,
    /// and removed the key that the next command of its pipeline had set.
    #[test]
    fn a_no_op_of_another_node_is_logged() {
        use crate::request::identity::SessionRequest;
        use crate::request::invocation::Invocation;
        use crate::request::target::{ReplyTo, Waiter};
        use crate::Dispatcher;
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let (session, sequence) = (7, 100);
        let id = ringfort_store::WriteId { session, sequence };
        let waiter = Waiter::Remote {
            caller: 0,
            round: 1,
            request: SessionRequest::new(id, GroupId(0)).request,
            session,
            report_from: Default::default(),
            is_one_group: false,
            follows: false,
        };
        let args = ringfort_protocol::OwnedArgs::new(["DEL", &key_in(worker, GroupId(0))]);
        let invocation = Invocation::internal(args.as_args(), 0);
        worker.send(
            &invocation,
            GroupId(0),
            ReplyTo {
                waiter,
                ..ReplyTo::NOBODY
            },
        );
        worker.flush();
        let sessions = &mut worker.cx.groups[0].databases.sessions;
        let (_, outcomes) = sessions.settle(id, &[sequence], ringfort_store::Timestamp(0));
        assert_eq!(outcomes, [ringfort_store::WriteOutcome::Applied(b":0\r\n")]);
        alone.stop();
    }

    /// A forwarded LPOP of an empty queue wrote nothing, so its reply waited for the next tick.
    #[test]
    fn a_no_op_of_another_worker_requests_a_turn_for_its_reply() {
        use crate::request::invocation::Invocation;
        use crate::Dispatcher;
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let (sender, replies) = std::sync::mpsc::channel();
        let reply_to = move |reply: &[u8]| sender.send(reply.to_vec()).unwrap();
        let target = worker.cx.io.call_back(Box::new(reply_to));
        let args = ringfort_protocol::OwnedArgs::new(["LPOP", &key_in(worker, GroupId(0))]);
        worker.cx.flush_wanted = false;
        let invocation = Invocation::internal(args.as_args(), 0);
        worker.send(&invocation, GroupId(0), target);
        assert!(worker.wants_turn() && worker.cx.groups[0].is_idle());
        assert_eq!(replies.try_recv().unwrap(), b"$-1\r\n");
        alone.stop();
    }

    #[test]
    fn a_del_of_missing_keys_keeps_its_place_in_a_pipeline() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::with_two_groups(dir.path(), "none");
        let worker = &mut alone.worker;
        let [a, b] = [0, 1].map(GroupId).map(|group| key_in(worker, group));
        let [c, d] = [&b, &a].map(|key| format!("{{{key}}}"));
        let [a, b, c, d] = [&*a, &b, &c, &d];
        let mut client = FakeClient::of(worker);
        client.send(worker, &["MSET", a, "1", b, "1", c, "1"]);
        crate::testing::settle(worker);
        assert_eq!(client.heard(worker), "+OK ");
        client.send(worker, &["DEL", a, d]);
        client.send(worker, &["DEL", d, "none"]);
        client.send(worker, &["UNLINK", d, c, b]);
        assert_eq!(client.heard(worker), "", "replies keep their order");
        crate::testing::settle(worker);
        assert_eq!(client.heard(worker), ":1 :0 :2 ");
        let changes = worker.cx.io.stats.changes.get();
        client.send(worker, &["DEL", a, b, d]);
        assert_eq!(client.heard(worker), ":0 ");
        assert_eq!(
            worker.cx.io.stats.changes.get(),
            changes,
            "it is not logged"
        );
        // What comes in the same turn is taken away again.
        client.send(worker, &["SET", a, "1"]);
        client.send(worker, &["DEL", b, a]);
        client.send(worker, &["LPOP", b]);
        client.send(worker, &["EXISTS", a, b]);
        crate::testing::settle(worker);
        assert_eq!(client.heard(worker), "+OK :1 $-1 :0 ");
        alone.stop();
    }

    /// Clients poll for a lock. Each attempt used to be logged and replicated.
    #[test]
    fn a_failed_conditional_write_writes_no_entry() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let mut client = FakeClient::of(worker);
        for line in ["SET lock a NX PX 60000", "HSET hash field a"] {
            send(worker, &mut client, line);
        }
        worker.flush();
        assert_eq!(client.heard(worker), "+OK :1 ");
        let changes = worker.cx.io.stats.changes.get();
        for (line, reply) in [
            ("SET lock b NX PX 60000", "$-1 "),
            ("SET lock b nx", "$-1 "),
            ("SETNX lock b", ":0 "),
            ("HSETNX hash field b", ":0 "),
        ] {
            assert_eq!(ask(worker, &mut client, line), [reply, ""], "{line}");
        }
        assert_eq!(worker.cx.io.stats.changes.get(), changes);
        for (line, reply) in [
            // These have more to say.
            ("SET lock b NX GET", "$1 a "),
            ("SET lock b NX XX", "-ERR syntax error "),
            ("SETNX hash b", ":0 "),
            ("HSETNX hash other b", ":1 "),
            (
                "HSETNX lock field b",
                "-WRONGTYPE Operation against a key holding the wrong kind of value ",
            ),
            ("DEL lock", ":1 "),
            ("SET lock b NX", "+OK "),
            ("GET lock", "$1 b "),
        ] {
            assert_eq!(ask(worker, &mut client, line).concat(), reply, "{line}");
        }
        // The lock is given back in the same turn.
        for line in ["DEL lock", "SET lock c NX", "SET lock d NX"] {
            send(worker, &mut client, line);
        }
        worker.flush();
        assert_eq!(client.heard(worker), ":1 +OK $-1 ");
        alone.stop();
    }

    #[test]
    fn a_removal_sees_earlier_writes_of_its_pipeline() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let mut client = FakeClient::of(worker);
        // The DEL comes behind a SET of the same client that is not applied yet.
        client.send(worker, &["SET", "a", "1"]);
        client.send(worker, &["DEL", "a"]);
        client.send(worker, &["LPOP", "a"]);
        worker.flush();
        assert_eq!(client.heard(worker), "+OK :1 $-1 ");
        client.send(worker, &["RPUSH", "a", "1"]);
        worker.flush();
        client.heard(worker);
        assert_eq!(ask(worker, &mut client, "DEL b a"), ["", ":1 "]);
        alone.stop();
    }
}
