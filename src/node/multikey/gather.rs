//! Commands that need keys of several groups at once (RENAME, SINTERSTORE, LMOVE). Their values are
//! gathered in a scratch keyspace, and the command's normal handler runs there.
//!
//! That takes a transaction, except for a script that can change nothing: one that only reads keys
//! which the local replicas may answer at once, or one that has not asked for a key yet.

use ringfort_commands::internal::exclusive::is_exclusive;
use ringfort_commands::scripting;
use ringfort_commands::transactions::pauses::has_pause;
use ringfort_protocol::OwnedArgs;
use ringfort_store::Timestamp;
use smallvec::SmallVec;

use super::cost::{has_many_keys, visits_whole_values, work_of, OFFLOAD_COST_MIN};
use super::gathered::{database_range, named_keys, only_database};
use super::many_keys::{prefetch, KeyLookup};
use super::scratch::{self, Executed};
use super::MultiKeyHost;
use crate::context::{Context, Dispatcher};
use crate::forward::misrouted::{is_stranded_script, SPLIT_APART};
use crate::group::KeyToRead;
use crate::notify::commit_messages::answer_after;
use crate::reply::io::Gathered;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;
use crate::request::target::ReplyTo;

pub(crate) const TOO_MANY_KEYS: &str =
    "ERR the script uses too many keys that are not in KEYS; declare them. No changes were made";

type Keys = Vec<Vec<u8>>;
type Lookups = SmallVec<[KeyLookup; 4]>;

/// Whether the local replicas may answer a read of all these keys now.
pub(crate) fn are_readable(host: &impl Dispatcher, call: &Invocation, keys: &[Vec<u8>]) -> bool {
    let (cx, only) = (host.cx(), only_database(call));
    keys.iter().all(|name| {
        cx.place_here(cx.group_of(name)).is_some_and(|place| {
            let databases = &cx.groups[place].databases;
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

pub(crate) fn run(host: &mut impl MultiKeyHost, call: &ClientCall) {
    let target = host.cx_mut().io.target_of(call);
    run_for(host, &call.invocation, target);
    if call.invocation.caller.reads_alone && host.cx().io.is_waiting(call.conn.key()) {
        host.cx_mut().io.hold_next(&target);
    }
}

/// Like [`run`], for any waiter.
pub(crate) fn run_for<H: MultiKeyHost>(host: &mut H, invocation: &Invocation, target: ReplyTo) {
    if is_stranded_script(host.cx(), invocation, &target) {
        return host.cx_mut().complete_error(target, SPLIT_APART);
    }
    if has_many_keys(invocation) || is_exclusive(invocation.command.command, &invocation.args) {
        return host.run_as_transaction(invocation, target);
    }
    let keys = named_keys(invocation);
    let needs_no_locks =
        keys.is_empty() || invocation.caller.reads_alone && are_readable(host, invocation, &keys);
    match needs_no_locks && !has_pause(&invocation.args) {
        true => run_here(host, invocation, keys, target),
        false => host.run_as_transaction(invocation, target),
    }
}

/// Runs a command without locks. It still becomes a transaction if its values turn out to be large,
/// or if it needs keys from elsewhere.
fn run_here<H: MultiKeyHost>(host: &mut H, invocation: &Invocation, keys: Keys, target: ReplyTo) {
    let lookups = look_up(host.cx(), &keys, invocation.database);
    if is_expensive(host.cx(), invocation, &keys, &lookups) {
        return host.run_as_transaction(invocation, target);
    }
    let (cx, predictor) = host.cx_and_key_predictor();
    let only = only_database(invocation);
    let (found, now) = fetch(cx, only, &keys, &lookups);
    let table = scratch::load(cx, only, found, now);
    let outcome = scratch::execute(cx, predictor, invocation, table, now);
    let (command, args) = (invocation.command, &invocation.args);
    if let Some(nanos) = cx.io.gathered_run_ns.take() {
        cx.io.note_duration(command, args, nanos, &target);
    }
    match outcome {
        Executed::Done(Err(error)) => cx.complete_error(target, error.text()),
        Executed::Wants(wanted, _) => {
            if wanted.needs_restart() {
                return host.run_as_transaction(invocation, target);
            }
            match scripting::with_keys(args, &wanted) {
                Some(args) => rerun_script(host, invocation, args, target),
                None => cx.complete_error(target, TOO_MANY_KEYS),
            }
        }
        Executed::Slow => {
            let args = scripting::as_a_whole(args);
            host.run_as_transaction(&invocation.with_args(args.as_args()), target);
        }
        Executed::Done(Ok(outcome)) => {
            assert!(outcome.effects.is_empty(), "only a transaction may write");
            cx.flush_wanted = true;
            let it = outcome.notifications;
            answer_after(host, target, outcome.reply, (it.events, it.messages));
            host.record_reads(it.reads, false);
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
            let call = Invocation::new(line, database, caller);
            match scripting::locked_listings(&call.args).next() {
                Some(_) => host.run_as_transaction(&call, target),
                None => run_for(host, &call, target),
            }
        }
        Err(error) => host.cx_mut().io.complete(target, &error),
    });
}

/// Starts the lookups of local keys together, so that their cache misses overlap.
fn look_up(cx: &Context, keys: &[Vec<u8>], database: u16) -> Lookups {
    let begin = |(at, key): (_, &Vec<u8>)| KeyLookup::new(cx, cx.place(cx.group_of(key)), at, key);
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
        let group = &cx.groups[lookup.place];
        let now = group.read_clock(cx.now());
        database_range(only, group.databases.count())
            .map(|number| group.databases.keyspace(number))
            .filter(|keyspace| !keyspace.is_empty())
            .filter_map(move |it| it.expect_read(key, lookup.begun, |it| it.key_bytes(key, now)))
    });
    work_of(invocation, keys.len(), bytes.sum()) > OFFLOAD_COST_MIN
}

/// Returns the values of `keys`, with expiry times converted to the wall clock, and the latest
/// wall-clock time among their groups.
fn fetch(
    cx: &mut Context,
    only: Option<u16>,
    keys: &Keys,
    lookups: &Lookups,
) -> (Vec<Gathered>, Timestamp) {
    let (mut found, mut wall) = (Vec::new(), None);
    for (key, lookup) in keys.iter().zip(lookups) {
        let now = cx.groups[lookup.place].read_clock(cx.now());
        let databases = &mut cx.groups[lookup.place].databases;
        wall = wall.max(Some(databases.wall_at(now)));
        for database in database_range(only, databases.count()) {
            let keyspace = databases.keyspace_mut(database);
            if keyspace.is_empty() {
                continue;
            }
            let (held, access) = keyspace.expect(key, lookup.begun, |keyspace| {
                (keyspace.lend(key, now), keyspace.access_of(key, now))
            });
            if let Some(mut held) = held {
                held.deadline = held.deadline.map(|at| databases.wall_at(at));
                found.push(Gathered {
                    database,
                    key: key.clone(),
                    held,
                    access: access.map(|it| it.on_other_clock(now, databases.wall_at(now))),
                });
            }
        }
    }
    (found, wall.unwrap_or_else(|| cx.wall()))
}

#[cfg(test)]
mod tests {
    use crate::testing::{key_in, settle, Alone, FakeClient};
    use ringfort_cluster::GroupId;

    /// After a wall-clock correction, groups can have different offsets from the wall clock.
    #[test]
    fn expiry_is_preserved_between_groups_with_different_clocks() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::with_two_groups(dir.path(), "everysec");
        let worker = &mut alone.worker;
        let [old, new] = [0, 1].map(GroupId).map(|group| key_in(worker, group));
        worker.cx.groups[1].databases.set_wall_ahead_ms(-5_000);
        let mut caller = FakeClient::of(worker);
        let at = (worker.cx.wall().0 + 100_000).to_string();
        let mut ask = |words: &[&str]| {
            caller.send(worker, words);
            settle(worker);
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
    }
}
