//! The fast path for reads that need several keys at once (SINTER, ZUNION, LCS). If all keys are
//! readable here, the handler runs on the shards' own data. The general path is `gather`.

use ringfort_commands::transactions::packed::has_guards;
use ringfort_commands::{for_each_key, Call, Run};
use ringfort_store::PlacedKey;
use smallvec::SmallVec;

use super::many_keys::{prefetch, KeyLookup, LocalKeys};
use crate::context::{Context, Dispatcher};
use crate::reply::deferred::ELEMENTS_AT_ONCE;
use crate::request::invocation::ClientCall;
use crate::shard::answer_up_to;

const KEYS_MAX: usize = 16;

/// Whether the command can take this path. If so, its keys are in `keys`.
#[inline]
pub(crate) fn find_keys(host: &impl Dispatcher, call: &ClientCall, keys: &mut LocalKeys) -> bool {
    let (command, args) = (call.invocation.command.command, &call.invocation.args);
    // SORT derives further keys from what it reads, and the guards of WATCH need their own shards.
    let mut is_eligible = call.invocation.command.reads_named_keys
        && !has_guards(command, args)
        && !call.invocation.caller.untouched
        && !host.cx().io.is_waiting(call.conn);
    if !is_eligible {
        return false;
    }
    for_each_key(command, args, |at, _| {
        match KeyLookup::readable(host, &call.invocation, at) {
            Some(key) if is_eligible && keys.len() < KEYS_MAX => keys.push(key),
            _ => is_eligible = false,
        }
    });
    is_eligible && keys.len() >= 2
}

/// Answers a read that [`find_keys`] has accepted. Returns false, without answering, if the reply
/// is too large.
pub(crate) fn run(cx: &mut Context, call: &ClientCall, keys: &mut [KeyLookup]) -> bool {
    let invocation = &call.invocation;
    let Run::Read(handler) = invocation.command.command.run else {
        return false;
    };
    prefetch(cx, invocation.database, keys, 0);
    let (seed, now) = (cx.rng.next_u64(), cx.now());
    let placed = keys.iter().map(|key| PlacedKey {
        key: invocation.args.at(key.at),
        hash: key.begun.hash,
        keyspace: cx.shards[key.place].databases.keyspace(invocation.database),
        now: cx.shards[key.place].read_clock(now),
    });
    let placed: SmallVec<[PlacedKey; 4]> = placed.collect();
    let mut view = placed[0].keyspace.elsewhere();
    let read = Call {
        seed,
        ..invocation.call(placed[0].now)
    };
    let out = &mut cx.io.outbox(call.conn).out;
    let mark = out.len();
    let is_answered = view.read_over(&placed, |view| {
        answer_up_to(read.proto, ELEMENTS_AT_ONCE, out, |reply| {
            handler(view, &read, reply)
        })
    });
    if is_answered {
        let (hits, misses, _) = view.take_counts();
        cx.io.stats.count_lookups(read.database, (hits, misses));
        cx.io.end_reply(call, mark);
    }
    is_answered
}

#[cfg(test)]
mod tests {
    use crate::testing::{key_in, Alone, FakeClient};

    #[test]
    fn sets_of_two_shards_are_compared_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let [a, b] = [0, 1].map(|shard| key_in(worker, shard));
        let mut caller = FakeClient::of(worker);
        caller.send(worker, &["SADD", &a, "1", "2", "3"]);
        caller.send(worker, &["SADD", &b, "3", "4"]);
        worker.flush();
        assert_eq!(caller.heard(worker), ":3 :2 ");
        let mut ask = |words: &[&str]| {
            caller.send(worker, words);
            caller.heard(worker)
        };
        assert_eq!(ask(&["SINTER", &a, &b]), "*1 $1 3 ");
        assert_eq!(ask(&["SINTERCARD", "3", &a, &b, &a]), ":1 ");
        assert_eq!(ask(&["SDIFF", &b, &a, "none"]), "*1 $1 4 ");
        let refusal = ask(&["LCS", &a, &b]);
        assert!(
            refusal.starts_with("-ERR The specified keys must contain string values"),
            "{refusal}"
        );
        // A client reads its own writes.
        caller.send(worker, &["SADD", &a, "4"]);
        caller.send(worker, &["SINTER", &a, &b]);
        worker.flush();
        assert_eq!(caller.heard(worker), ":1 *2 $1 3 $1 4 ");
        alone.stop();
    }
}
