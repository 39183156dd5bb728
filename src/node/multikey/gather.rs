//! Commands that need keys of several shards at once (RENAME, SINTERSTORE, LMOVE). Their values are
//! gathered in a scratch keyspace, the command's normal handler runs there, and its changes are
//! applied to the shards as effects.
//!
//! If all shards are unreplicated and on one worker, nothing can interleave and one log record
//! holds all effects, so the command is atomic even across a crash. A read-only script also runs here
//! if the local replicas may answer all its keys at once. Any other case is a transaction.

use ringfort_commands::internal::two_phase::Effect;
use ringfort_commands::scripting::WantedKeys;
use ringfort_commands::transactions::guards::Guard;
use ringfort_commands::transactions::packed::versioned_guards;
use ringfort_commands::{for_each_key, scripting};
use ringfort_durability::wal::RECORD_BYTES_MAX;
use ringfort_protocol::{OwnedArgs, Reply};
use ringfort_store::{Timestamp, ValueRef};
use smallvec::SmallVec;

use super::cost::{has_many_keys, visits_whole_values, work_of, OFFLOAD_COST_MIN};
use super::gathered::{database_range, named_keys, only_database, GatheredOutcome};
use super::many_keys::{prefetch, KeyLookup};
use super::{scratch, MultiKeyHost};
use crate::context::{Context, Dispatcher};
use crate::forward::misrouted::{is_stranded_script, SPLIT_APART};
use crate::offload::OffloadHost;
use crate::reply::io::{Forwarded, Gathered};
use crate::request::caller::Caller;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;
use crate::request::target::{ReplyTo, Waiter};
use crate::shard::KeyToRead;

const TOO_LARGE: &str =
    "ERR the values exceed the maximum size of a log record; the command was not applied";

pub(crate) const TOO_MANY_KEYS: &str =
    "ERR the script uses too many keys that are not in KEYS; declare them. No changes were made";

/// SORT with patterns over more elements runs as a transaction, which yields between its steps.
const INLINE_SORT_ELEMENTS_MAX: usize = 256;

type Keys = Vec<Vec<u8>>;
type Lookups = SmallVec<[KeyLookup; 4]>;

/// Where a command on several keys can run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum GatherRoute {
    /// On this worker, without locks.
    Here,
    /// All keys are on another worker, which decides again.
    Worker(u16),
    Transaction,
}

/// Decides where a command on `keys` runs. Has no side effects.
pub(crate) fn route(host: &impl OffloadHost, keys: &[Vec<u8>]) -> GatherRoute {
    let cx = host.cx();
    let shards = || keys.iter().map(|key| cx.shard_of(key));
    let Some(home) = shards().next().map(|shard| cx.worker_of(shard)) else {
        return GatherRoute::Here;
    };
    if !shards()
        .all(|shard| cx.worker_of(shard) == home && cx.shared.leadership.decides_alone(shard))
    {
        GatherRoute::Transaction
    } else if home != cx.number {
        GatherRoute::Worker(home)
    } else if !host.offload().is_behind(cx) && shards().all(|shard| is_exclusive(cx, shard)) {
        GatherRoute::Here
    } else {
        GatherRoute::Transaction
    }
}

/// Whether the local replicas may answer a read of all these keys now.
pub(crate) fn are_readable(host: &impl Dispatcher, call: &Invocation, keys: &[Vec<u8>]) -> bool {
    let (cx, only) = (host.cx(), only_database(call));
    keys.iter().all(|name| {
        cx.place_here(cx.shard_of(name)).is_some_and(|place| {
            let databases = &cx.shards[place].databases;
            let hash = databases.keyspace(0).hash(name);
            let mut numbers = database_range(only, databases.in_use().len().max(1));
            numbers.all(|database| {
                host.may_read_key(
                    place,
                    KeyToRead {
                        database,
                        name,
                        hash,
                    },
                )
            })
        })
    })
}

/// Whether a shard is on this worker, unreplicated, and free of transaction locks.
pub(crate) fn is_exclusive(cx: &Context, shard: u16) -> bool {
    let place = cx.place_here(shard);
    place.is_some_and(|place| !cx.shards[place].is_locked())
        && cx.shared.leadership.decides_alone(shard)
}

/// Whether all keys of a command are in [exclusive](is_exclusive) shards.
pub(crate) fn has_exclusive_keys(cx: &Context, invocation: &Invocation) -> bool {
    let mut are_exclusive = true;
    for_each_key(invocation.command.command, &invocation.args, |at, _| {
        are_exclusive &= is_exclusive(cx, cx.shard_of(invocation.args.at(at)));
    });
    are_exclusive
}

pub(crate) fn run(host: &mut impl MultiKeyHost, call: &ClientCall) {
    let target = host.cx_mut().io.target_of(call);
    run_for(host, &call.invocation, target);
    if call.invocation.caller.reads_alone && host.cx().io.is_waiting(call.conn) {
        host.cx_mut().io.hold_next(&target);
    }
}

/// Like [`run`], for any waiter.
pub(crate) fn run_for<H: MultiKeyHost>(host: &mut H, invocation: &Invocation, target: ReplyTo) {
    if is_stranded_script(host.cx(), invocation, &target) {
        return host.cx_mut().complete_error(target, SPLIT_APART);
    }
    if has_many_keys(invocation) {
        return host.run_as_transaction(invocation, target);
    }
    let keys = named_keys(invocation);
    if invocation.caller.reads_alone && are_readable(host, invocation, &keys) {
        return run_here(host, invocation, keys, target, true);
    }
    match route(host, &keys) {
        GatherRoute::Here => run_here(host, invocation, keys, target, false),
        GatherRoute::Transaction => host.run_as_transaction(invocation, target),
        GatherRoute::Worker(home) => {
            host.cx_mut().io.hold_next(&target);
            let (request, caller) = (Forwarded::new(invocation, 0, target), invocation.caller);
            host.task(home, move |host| {
                let invocation = request.invocation();
                run_for(
                    host,
                    &Invocation {
                        caller,
                        ..invocation
                    },
                    target,
                );
                host.cx_mut().flush_wanted = true;
            });
        }
    }
}

/// Runs a command that was routed [here](GatherRoute::Here), or whose keys [`are_readable`]. It still
/// becomes a transaction if its values turn out to be large, or if it needs keys from elsewhere.
fn run_here<H: MultiKeyHost>(
    host: &mut H,
    invocation: &Invocation,
    mut keys: Keys,
    target: ReplyTo,
    are_readable: bool,
) {
    let finds_keys = invocation.command.command.more_keys.is_some();
    let mut lookups = look_up(host.cx(), &keys, invocation.database);
    let may_change = |key: &KeyLookup| host.cx().shards[key.place].may_change(key.begun.hash);
    let mut is_here = true;
    // Earlier writes to the same keys must be applied first.
    if !are_readable && (finds_keys || lookups.iter().any(may_change)) {
        host.flush();
        // Ending the turn may have started transactions that lock the keys.
        is_here = route(host, &keys) == GatherRoute::Here;
    }
    is_here &= !is_expensive(host.cx(), invocation, &keys, &lookups);
    if !is_here || finds_keys && !add_pattern_keys(host, invocation, &mut keys, &mut lookups) {
        return host.run_as_transaction(invocation, target);
    }
    let (cx, predictor) = host.cx_and_key_predictor();
    let holds = |guard: Guard| {
        let shard = &cx.shards[cx.place(cx.shard_of(guard.key))];
        guard.holds(&shard.databases, shard.read_clock(cx.now()))
    };
    if !versioned_guards(&invocation.args).all(holds) {
        let mut reply = Vec::new();
        Reply::new(&mut reply, target.proto).null_array();
        return cx.io.complete(target, &reply);
    }
    let only = only_database(invocation);
    let (found, now) = fetch(cx, only, &keys, &lookups, target.untouched);
    let table = scratch::load(cx, only, found, now);
    let outcome = scratch::execute(cx, predictor, invocation, table, now);
    let (command, args) = (invocation.command, &invocation.args);
    if let Some(nanos) = cx.io.gathered_run_ns.take() {
        cx.io.note_duration(command, args, nanos, &target);
    }
    match outcome {
        Err(error) => cx.complete_error(target, error.text()),
        Ok(outcome) if outcome.reply.starts_with(scripting::WANTS) => {
            let wanted = WantedKeys::read(&outcome.reply).unwrap_or_default();
            if wanted.other_databases {
                return host.run_as_transaction(invocation, target);
            }
            match scripting::with_keys(args, &wanted) {
                Some(args) => rerun_script(host, invocation, args, target),
                None => cx.complete_error(target, TOO_MANY_KEYS),
            }
        }
        Ok(outcome) if outcome.reply == scripting::PUT_OFF => {
            let args = scripting::as_a_whole(args);
            host.run_as_transaction(&invocation.with_args(args.as_args()), target);
        }
        Ok(outcome) => {
            if let Err(error) = commit(host, outcome, target) {
                host.cx_mut().complete_error(target, &error);
            }
        }
    }
}

/// Runs a script again; `args` include the keys that it turned out to need.
fn rerun_script<H: MultiKeyHost>(
    host: &mut H,
    first: &Invocation,
    args: OwnedArgs,
    target: ReplyTo,
) {
    let (database, caller) = (first.database, first.caller);
    host.resolve_key_listings(args, target, move |host, args| match args {
        Ok(args) => {
            let line = CommandLine::of(args.as_args());
            run_for(host, &Invocation::new(line, database, caller), target);
        }
        Err(error) => host.cx_mut().io.complete(target, &error),
    });
}

/// Adds the keys that SORT derives from its patterns. Returns false, and adds nothing, if they are
/// many or not all here.
fn add_pattern_keys(
    host: &mut impl OffloadHost,
    invocation: &Invocation,
    keys: &mut Keys,
    lookups: &mut Lookups,
) -> bool {
    let cx = host.cx_mut();
    let elements = keys.iter().zip(&*lookups).map(|(key, lookup)| {
        let shard = &cx.shards[lookup.place];
        let keyspace = shard.databases.keyspace(invocation.database);
        match keyspace.peek(key, shard.read_clock(cx.now())) {
            Some(ValueRef::List(list)) => list.len(),
            Some(ValueRef::Set(set)) => set.len(),
            Some(ValueRef::ZSet(zset)) => zset.len(),
            _ => 1,
        }
    });
    if elements.sum::<usize>() > INLINE_SORT_ELEMENTS_MAX {
        return false;
    }
    let only = only_database(invocation);
    let (found, now) = fetch(cx, only, keys, lookups, true);
    let table = scratch::load(cx, only, found, now);
    let mut more = table.more_keys(invocation, now).keys;
    more.retain(|key| !keys.contains(key));
    let are_here = route(host, &more) == GatherRoute::Here;
    if are_here {
        lookups.extend(look_up(host.cx(), &more, invocation.database));
        keys.extend(more);
    }
    are_here
}

/// Starts the lookups of local keys together, so that their cache misses overlap.
fn look_up(cx: &Context, keys: &[Vec<u8>], database: u16) -> Lookups {
    let begin = |(at, key): (_, &Vec<u8>)| KeyLookup::new(cx, cx.place(cx.shard_of(key)), at, key);
    let mut lookups: Lookups = keys.iter().enumerate().map(begin).collect();
    prefetch(cx, database, &mut lookups, 0);
    lookups
}

/// Whether the values are so large that a transaction should run the command in the background.
fn is_expensive(cx: &Context, invocation: &Invocation, keys: &Keys, lookups: &Lookups) -> bool {
    if !visits_whole_values(invocation) {
        return false;
    }
    let only = only_database(invocation);
    let bytes = keys.iter().zip(lookups).flat_map(|(key, lookup)| {
        let shard = &cx.shards[lookup.place];
        let now = shard.read_clock(cx.now());
        database_range(only, shard.databases.count())
            .map(|number| shard.databases.keyspace(number))
            .filter(|keyspace| !keyspace.is_empty())
            .filter_map(move |it| it.expect_read(key, lookup.begun, |it| it.key_bytes(key, now)))
    });
    work_of(invocation, keys.len(), bytes.sum()) > OFFLOAD_COST_MIN
}

/// Returns the values of `keys`, with expiry times converted to the wall clock, and the latest
/// wall-clock time among their shards.
fn fetch(
    cx: &mut Context,
    only: Option<u16>,
    keys: &Keys,
    lookups: &Lookups,
    untouched: bool,
) -> (Vec<Gathered>, Timestamp) {
    let (mut found, mut wall) = (Vec::new(), None);
    for (key, lookup) in keys.iter().zip(lookups) {
        let now = cx.shards[lookup.place].read_clock(cx.now());
        let databases = &mut cx.shards[lookup.place].databases;
        wall = wall.max(Some(databases.wall_at(now)));
        for database in database_range(only, databases.count()) {
            let keyspace = databases.keyspace_mut(database);
            if keyspace.is_empty() {
                continue;
            }
            let held = keyspace.expect(key, lookup.begun, |keyspace| {
                let held = keyspace.lend(key, now);
                if held.is_some() && !untouched {
                    keyspace.mark_used(key, now);
                }
                held
            });
            if let Some(mut held) = held {
                held.deadline = held.deadline.map(|at| databases.wall_at(at));
                found.push(Gathered {
                    database,
                    key: key.clone(),
                    held,
                });
            }
        }
    }
    (found, wall.unwrap_or_else(|| cx.wall()))
}

/// Applies the effects in one log record, and answers the command after that.
///
/// # Errors
/// If the log rejects the record. No effect is applied then.
fn commit<H: MultiKeyHost>(
    host: &mut H,
    outcome: GatheredOutcome,
    target: ReplyTo,
) -> Result<(), String> {
    let (reply, effects, notifications) = (outcome.reply, outcome.effects, outcome.notifications);
    // An oversized effect would be rejected alone, and the others applied.
    let bytes = effects.iter().map(|it| it.1.args.as_args().payload_bytes());
    if bytes.sum::<usize>() > RECORD_BYTES_MAX {
        return Err(TOO_LARGE.into());
    }
    let io = &mut host.cx_mut().io;
    if !notifications.is_empty() {
        // Events and messages must follow the effects, so these are applied right now.
        add_to_turn(host, &effects, target.author, Waiter::Nobody);
        if !host.flush() {
            return Err(host.cx().log.write_error.clone().unwrap_or_default());
        }
        host.cx_mut().io.complete(target, &reply);
        host.cx_mut().io.note_events(notifications.events);
        host.publish_script_messages(notifications.messages);
    } else if effects.is_empty() {
        io.complete_with(target, reply);
        return Ok(());
    } else {
        let waiter = Waiter::Effect(io.held_replies.hold(target, reply, effects.len()));
        add_to_turn(host, &effects, target.author, waiter);
    }
    host.cx_mut().flush_wanted = true;
    Ok(())
}

fn add_to_turn(host: &mut impl Dispatcher, effects: &[(u16, Effect)], author: u32, waiter: Waiter) {
    let was_held = std::mem::replace(&mut host.cx_mut().turn.is_held, true);
    let target = ReplyTo {
        author,
        ..ReplyTo::new(host.cx().number, waiter, Caller::default())
    };
    for (shard, effect) in effects {
        let invocation = Invocation::internal(effect.args.as_args(), effect.database);
        host.ask(&invocation, *shard, None, target);
    }
    host.cx_mut().turn.is_held = was_held;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{key_in, Alone, FakeClient};

    /// Regression: RENAME between shards of one worker deleted the old key when the value was too
    /// large to be logged under the new one.
    #[test]
    fn effects_too_large_for_the_log_change_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "everysec");
        let worker = &mut alone.worker;
        let [old, new] = [0, 1].map(|shard| key_in(worker, shard));
        let mut caller = FakeClient::of(worker);
        caller.send(worker, &["SET", &old, "value"]);
        worker.flush();
        let value = vec![0; ringfort_cluster::entry::ENTRY_BYTES_MAX];
        let put = OwnedArgs::new([b"RF.PUT", new.as_bytes(), &value]);
        let remove = OwnedArgs::new(["RF.REMOVE", &old]);
        let effect = |args| Effect { database: 0, args };
        let mut outcome = GatheredOutcome::without_effects(b"+OK\r\n".to_vec());
        outcome.effects = vec![(1, effect(put)), (0, effect(remove))];
        assert_eq!(
            commit(worker, outcome, ReplyTo::NOBODY),
            Err(TOO_LARGE.into())
        );
        caller.send(worker, &["GET", &old]);
        worker.flush();
        assert_eq!(caller.heard(worker), "+OK $5 value ");
    }

    /// Regression: each such command ended the turn and wrote its own record.
    #[test]
    fn multi_shard_commands_share_a_turn_unless_their_keys_overlap() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "everysec");
        let worker = &mut alone.worker;
        let [a, b] = [0, 1].map(|shard| key_in(worker, shard));
        let [mut caller, mut other] = [(); 2].map(|()| FakeClient::of(worker));
        caller.send(worker, &["SET", &a, "1"]);
        worker.flush();
        caller.send(worker, &["COPY", &a, &b]);
        assert_eq!(caller.heard(worker), "+OK ", "its effects are not written");
        other.send(worker, &["GET", &b]);
        assert_eq!(other.heard(worker), "$-1 ", "nor seen");
        // This command must see the effects of the first.
        other.send(worker, &["RENAME", &b, &a]);
        assert_eq!(caller.heard(worker), ":1 ");
        caller.send(worker, &["APPEND", &a, "2"]);
        caller.send(worker, &["LCS", &a, &b]);
        worker.flush();
        assert_eq!(other.heard(worker), "+OK ");
        assert_eq!(caller.heard(worker), ":2 $0  ");
        alone.stop();
        let mut again = Alone::start(dir.path(), "everysec");
        let mut reader = FakeClient::of(&mut again.worker);
        reader.send(&mut again.worker, &["MGET", &a, &b]);
        assert_eq!(reader.heard(&mut again.worker), "*2 $2 12 $-1 ");
        again.stop();
    }

    /// After a wall-clock correction, shards can have different offsets from the wall clock.
    #[test]
    fn expiry_is_preserved_between_shards_with_different_clocks() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "everysec");
        let worker = &mut alone.worker;
        let [old, new] = [0, 1].map(|shard| key_in(worker, shard));
        worker.cx.shards[1].databases.set_wall_ahead_ms(-5_000);
        let mut caller = FakeClient::of(worker);
        let at = (worker.cx.wall().0 + 100_000).to_string();
        let mut ask = |words: &[&str]| {
            caller.send(worker, words);
            worker.flush();
            caller.heard(worker)
        };
        assert_eq!(ask(&["SET", &old, "v", "PXAT", &at]), "+OK ");
        assert_eq!(ask(&["RENAME", &old, &new]), "+OK ");
        assert_eq!(ask(&["PEXPIRETIME", &new]), format!(":{at} "));
        assert_eq!(ask(&["RENAME", &new, &old]), "+OK ");
        assert_eq!(ask(&["PEXPIRETIME", &old]), format!(":{at} "));
        // A large value is handed over unserialized, also by a transaction.
        let long = "x".repeat(100_000);
        assert_eq!(ask(&["SET", &old, &long, "PXAT", &at]), "+OK ");
        assert_eq!(ask(&["RENAME", &old, &new]), "+OK ");
        assert_eq!(ask(&["PEXPIRETIME", &new]), format!(":{at} "));
        (0..2).for_each(|shard| worker.cx.shared.leadership.set_alone(shard, false));
        let mut ask_in_turns = |words: &[&str]| {
            caller.send(worker, words);
            for _ in 0..20 {
                worker.flush();
            }
            caller.heard(worker)
        };
        for (from, to) in [(&new, &old), (&old, &new)] {
            assert_eq!(ask_in_turns(&["RENAME", from, to]), "+OK ");
            assert_eq!(ask_in_turns(&["PEXPIRETIME", to]), format!(":{at} "));
        }
    }
}
