//! Commands with thousands of keys, and EXEC with many commands or megabytes of arguments. Another
//! thread plans the transaction. It always uses two-phase commit, even within one worker, because
//! the command then runs on another thread too ([`super::offload`]).

use ringfort_cluster::SlotSet;
use ringfort_commands::transactions::packed::Packing;
use ringfort_commands::transactions::Queue;
use ringfort_commands::Session;
use ringfort_protocol::OwnedArgs;

use super::exec_plan::can_be_packed;
use super::plan::{self, Cluster};
use super::request::{slots_of_call, TransactionRequest};
use super::{driver, TxnHost};
use crate::clients::OpenConn;
use crate::multikey::gathered::named_keys;
use crate::request::caller::Caller;
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::target::ReplyTo;

/// An EXEC within both of these limits is packed in a millisecond or two.
const INLINE_BYTES_MAX: usize = 4 << 20;
const INLINE_COMMANDS_MAX: usize = 500;

/// Whether an EXEC is large, and packs into one command regardless of the node's state.
pub(super) fn is_large(queue: &Queue) -> bool {
    let writes_much = queue.writes && queue.held_bytes() > INLINE_BYTES_MAX;
    (writes_much || queue.len() > INLINE_COMMANDS_MAX)
        && (queue.commands()).all(|(command, args)| can_be_packed(command, &args))
}

/// Runs an EXEC that [`is_large`].
pub(super) fn exec(
    host: &mut impl TxnHost,
    session: &mut Session,
    conn: &OpenConn,
    wanted: bool,
    queue: Queue,
) {
    let target = host.cx_mut().io.target(conn, Caller::of(session), wanted);
    let (watched, database) = (session.watched.take(), session.database);
    let pack = move || {
        let (args, bytes) = queue.size();
        let mut packing = Packing::with_capacity(queue.len(), args, bytes);
        packing.watched(watched.as_deref());
        for (command, args) in queue.commands() {
            packing.command(database, command, args.from(0));
        }
        let step = packing.take(false)?;
        Some((CommandLine::of(step.args), step.database))
    };
    let cluster_tls = session.is_cluster.then_some(session.is_tls);
    plan_offloaded(host, pack, target, cluster_tls, None);
}

/// Runs a command that has very many keys. On the cluster port its slot was checked at admission.
#[cold]
pub(crate) fn transact_many_keys(host: &mut impl TxnHost, call: &Invocation, target: ReplyTo) {
    let owned = (call.line.copied(), call.database);
    let own_slots = slots_of_call(host.cx(), call);
    plan_offloaded(host, move || Some(owned), target, None, own_slots);
}

/// Builds a command, with its database, and plans it on another thread; then starts it here. The
/// connection's next command waits. `cluster_tls` is set if the slot has to be checked as on the
/// cluster port, and says whether the client uses TLS.
fn plan_offloaded<H: TxnHost>(
    host: &mut H,
    build: impl FnOnce() -> Option<(CommandLine<OwnedArgs>, u16)> + Send + 'static,
    target: ReplyTo,
    cluster_tls: Option<bool>,
    own_slots: Option<SlotSet>,
) {
    let (transactions, cx) = host.transactions_and_cx();
    let id = driver::new_id(cx);
    cx.io.hold_next(&target);
    let (cluster, until) = (Cluster::of(cx), cx.wait_deadline());
    let (shared, worker) = (cx.shared.clone(), cx.number);
    transactions.pool().submit(Box::new(move || {
        let Some((line, database)) = build() else {
            return;
        };
        let mut request = TransactionRequest::owning(line, database, target, until);
        (request.own_slots, request.has_events) = (own_slots, cluster.has_events);
        request.note_listings();
        if !request.is_blind_write() {
            request.keys = named_keys(&request.invocation());
        }
        let has_replica = |group| shared.leadership.holds(group);
        let mut coordinator = plan::two_phase(cluster, id, &request, has_replica);
        shared.task_as(worker, move |host: &mut H| {
            let (cx, args) = (host.cx_mut(), request.args.as_args());
            let check = |is_tls| {
                cx.view
                    .misdirected(&cx.shared, request.command, &args, is_tls)
            };
            if let Some(text) = cluster_tls.and_then(check) {
                cx.complete_error(target, &text);
            } else {
                let steps = coordinator.begin();
                driver::run(host, coordinator, Some(request), steps);
            }
            host.cx_mut().flush_wanted = true;
        });
    }));
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{channel, Sender};

    use super::{driver, TxnHost};
    use crate::testing::{key_in, Alone, FakeClient};
    use crate::Worker;
    use ringfort_cluster::GroupId;

    const VALUE_BYTES: usize = 1 << 20;

    /// Delays the pool's next jobs until the result is dropped. Otherwise their speed would decide the number of turns.
    fn occupy_pool(worker: &mut Worker) -> Vec<Sender<()>> {
        let occupy = |_| {
            let (release, is_released) = channel::<()>();
            let job = Box::new(move || _ = is_released.recv());
            worker.transactions().pool().submit(job);
            release
        };
        (0..driver::THREADS_MAX).map(occupy).collect()
    }

    /// The caller's replies up to `end`, and the replies to an EXISTS of two keys in every turn.
    fn hear_until(
        end: &str,
        mut occupied: Vec<Sender<()>>,
        worker: &mut Worker,
        caller: &mut FakeClient,
        (first, last): (&str, &str),
    ) -> (String, String) {
        let mut reader = FakeClient::of(worker);
        assert!(caller.has_to_wait());
        let (mut heard, mut turns) = (String::new(), 0);
        while !heard.ends_with(end) {
            assert!(turns < 1_000_000, "{heard}");
            std::thread::yield_now();
            worker.receive();
            worker.flush_in_rounds();
            heard += &caller.heard(worker);
            reader.send(worker, &["EXISTS", first, last]);
            worker.flush_in_rounds();
            turns += 1;
            occupied.retain(|_| turns <= 3);
        }
        assert!(turns > 3, "it took {turns} turns");
        (heard, reader.heard(worker))
    }

    /// Regression: an EXEC of 5,000 commands stalled the worker for 70 ms, and an MSETNX of 200,000
    /// keys for six seconds.
    #[test]
    fn others_are_served_during_a_command_with_thousands_of_keys() {
        const KEYS: usize = 6_000;
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::with_two_groups(dir.path(), "everysec");
        let worker = &mut alone.worker;
        let places = [0, 1].map(GroupId).map(|group| key_in(worker, group));
        let key = |name: &str, at: usize| format!("{{{}}}{name}{at}", places[at % 2]);
        let mut caller = FakeClient::of(worker);
        for (name, answer) in [("MSETNX", ":1 "), ("MSET", "+OK "), ("MULTI", ":1 ")] {
            let keys: Vec<String> = (0..KEYS).map(|at| key(name, at)).collect();
            let occupied = occupy_pool(worker);
            if name == "MULTI" {
                caller.send(worker, &["MULTI"]);
                (keys.iter()).for_each(|key| caller.send(worker, &["INCR", key]));
                caller.heard(worker);
                caller.send(worker, &["EXEC"]);
            } else {
                let pairs = keys.iter().flat_map(|key| [key.as_str(), "1"]);
                let words: Vec<&str> = std::iter::once(name).chain(pairs).collect();
                caller.send(worker, &words);
            }
            let ends = (keys[0].as_str(), keys[KEYS - 1].as_str());
            let all = match name {
                "MULTI" => format!("*{KEYS} {}", answer.repeat(KEYS)),
                _ => answer.to_string(),
            };
            assert_eq!(hear_until(&all, occupied, worker, &mut caller, ends).0, all);
        }
        alone.stop();
        let mut again = Alone::with_two_groups(dir.path(), "everysec");
        let mut reader = FakeClient::of(&mut again.worker);
        reader.send(&mut again.worker, &["DBSIZE"]);
        again.worker.flush();
        assert_eq!(reader.heard(&mut again.worker), format!(":{} ", 3 * KEYS));
        again.stop();
    }

    /// Regression: a transaction with 300 values of 1 MB stalled the worker for seconds.
    #[test]
    fn others_are_served_during_a_large_exec() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let _entered = runtime.enter();
        let long = "x".repeat(VALUE_BYTES);
        for groups in [[0, 0], [0, 1]] {
            let dir = tempfile::tempdir().unwrap();
            let mut alone = Alone::with_two_groups(dir.path(), "everysec");
            let worker = &mut alone.worker;
            let keys = groups.map(|group| key_in(worker, GroupId(group)));
            let keys = (0..6).map(|at| format!("{{{}}}{at}", keys[at % 2]));
            let keys: Vec<String> = keys.collect();
            let mut caller = FakeClient::of(worker);
            caller.send(worker, &["SET", &keys[0], "old"]);
            caller.send(worker, &["MULTI"]);
            for key in &keys {
                caller.send(worker, &["SET", key, &long, "GET"]);
            }
            caller.send(worker, &["APPEND", &keys[5], "yz"]);
            caller.send(worker, &["INCR", &keys[5]]);
            let occupied = occupy_pool(worker);
            caller.send(worker, &["EXEC"]);
            let end = "out of range ";
            let (heard, seen) =
                hear_until(end, occupied, worker, &mut caller, (&keys[1], &keys[4]));
            let mut seen = seen.split_whitespace();
            assert!(seen.all(|seen| [":0", ":2"].contains(&seen)));
            let answers = format!(
                "*8 $3 old {}:{} -ERR value is not an integer or {end}",
                "$-1 ".repeat(5),
                VALUE_BYTES + 2,
            );
            assert!(heard.ends_with(&answers), "{heard}");
            alone.stop();
            let mut again = Alone::with_two_groups(dir.path(), "everysec");
            let mut reader = FakeClient::of(&mut again.worker);
            for key in &keys {
                reader.send(&mut again.worker, &["STRLEN", key]);
            }
            let length = format!(":{VALUE_BYTES} ");
            let lengths = format!("{}:{} ", length.repeat(5), VALUE_BYTES + 2);
            again.worker.flush();
            assert_eq!(reader.heard(&mut again.worker), lengths);
            again.stop();
        }
    }
}
