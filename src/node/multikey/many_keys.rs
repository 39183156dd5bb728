//! Commands that treat each key independently: MGET, EXISTS, TOUCH, DEL and UNLINK. A few locally
//! readable keys are read at once, which makes the read atomic. Very many keys are sent to their
//! groups in batches, over several turns.

use std::collections::VecDeque;
use std::iter::Enumerate;
use std::vec::IntoIter;

use ringfort_cluster::GroupId;
use ringfort_commands::{Call, Merge, Spread};
use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::{hash_key, BegunLookup};
use smallvec::SmallVec;

use super::joined::Joined;
use super::spread::{is_snapshot, split_and_join, split_shape};
use super::{snapshot_reads, MultiKeyHost};
use crate::context::{Context, Dispatcher};
use crate::group::KeyToRead;
use crate::metrics::paths::Path;
use crate::offload::{self, large_reads, OffloadHost};
use crate::reply::collector::{Collector, PartTargets, SnapshotRead, Tries};
use crate::reply::deferred::LargeRead;
use crate::reply::io::Forwarded;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;
use crate::request::look_ahead::{look_ahead, look_up};
use crate::request::target::ReplyTo;

/// Reading this many keys takes almost a millisecond.
const KEYS_PER_TURN_MAX: usize = 2_000;
/// Sorting more keys by group takes milliseconds, so it is offloaded.
const INLINE_SPLIT_KEYS_MAX: usize = 20_000;
/// Writing a reply of this size takes almost a millisecond; larger ones are offloaded.
const INLINE_REPLY_BYTES_MAX: usize = 1 << 20;

/// A key of this worker whose lookup has started.
pub(crate) struct KeyLookup {
    /// The place of its group.
    pub place: usize,
    /// Its index among the command's arguments or keys.
    pub at: usize,
    pub begun: BegunLookup,
}

pub(crate) type LocalKeys = SmallVec<[KeyLookup; 16]>;

impl KeyLookup {
    #[inline]
    pub(crate) fn new(cx: &Context, place: usize, at: usize, key: &[u8]) -> Self {
        let hash = hash_key(cx.reader.hash_seed, key);
        let begun = BegunLookup { hash, place: None };
        Self { place, at, begun }
    }

    /// The argument `at`, if that key may be read here and now.
    #[inline]
    pub(crate) fn readable(host: &impl Dispatcher, call: &Invocation, at: usize) -> Option<Self> {
        let (cx, name) = (host.cx(), call.args.at(at));
        let lookup = Self::new(cx, cx.place_here(cx.group_of(name))?, at, name);
        let key = KeyToRead {
            database: call.database,
            name,
            hash: lookup.begun.hash,
        };
        host.may_read_key(lookup.place, key).then_some(lookup)
    }
}

/// Prefetches for the keys after `keys[number]`. Call it for each key in order, before its lookup.
#[inline(always)]
pub(crate) fn prefetch(cx: &Context, database: u16, keys: &mut [KeyLookup], number: usize) {
    look_ahead(keys, number, false, |key, step| {
        let keyspace = cx.groups[key.place].databases.keyspace(database);
        look_up(keyspace, key.begun.hash, &mut key.begun.place, step);
    });
}

/// How the replies are merged, if all arguments are independent keys. MSET does not qualify: it is one atomic write.
#[inline]
pub(crate) fn independent_keys(invocation: &Invocation) -> Option<Merge> {
    let Spread::ByKey(merge) = invocation.command.command.spread else {
        return None;
    };
    let is_independent = !invocation.command.is_write || merge == Merge::Sum;
    (is_independent && split_shape(invocation) == (1, 1)).then_some(merge)
}

/// Whether the command must run with [`run_in_batches`].
#[inline]
pub(crate) fn needs_batches(invocation: &Invocation) -> bool {
    invocation.args.len() > KEYS_PER_TURN_MAX && independent_keys(invocation).is_some()
}

/// Answers a read of independent keys, if the local replicas may answer all of them now. Returns false otherwise.
#[inline]
pub(crate) fn try_local_keys(host: &mut impl OffloadHost, call: &ClientCall) -> bool {
    let (cx, invocation, mut keys) = (host.cx(), &call.invocation, LocalKeys::new());
    let Some(merge) = independent_keys(invocation).filter(|_| !invocation.command.is_write) else {
        return false;
    };
    let add = |at| KeyLookup::readable(host, invocation, at).map(|key| keys.push(key));
    let is_local = invocation.args.len() <= KEYS_PER_TURN_MAX
        && !invocation.caller.untouched
        && !cx.io.is_waiting(call.conn.key())
        && cx.allows(Path::LocalKeys)
        && (1..invocation.args.len()).try_for_each(add).is_some();
    if is_local {
        cx.count(Path::LocalKeys);
        read_local_keys(host, call, merge, &mut keys);
    }
    is_local
}

fn read_local_keys(
    host: &mut impl OffloadHost,
    call: &ClientCall,
    merge: Merge,
    keys: &mut [KeyLookup],
) {
    let cx = host.cx_mut();
    let mut out = std::mem::take(&mut cx.io.outbox(call.conn).out);
    let mark = out.len();
    let read = read_keys(cx, &call.invocation, merge, keys, &mut out);
    cx.io.outbox(call.conn).out = out;
    let Err(counted) = read else {
        return cx.io.end_reply(call, mark);
    };
    cx.io.outbox(call.conn).out.truncate(mark);
    queue_large_read(cx, call, keys, counted);
    large_reads::start_queued(host);
}

/// Writes the merged reply to `out`.
///
/// # Errors
/// If the reply becomes too large: the number of keys that were looked up so far.
fn read_keys(
    cx: &mut Context,
    invocation: &Invocation,
    merge: Merge,
    keys: &mut [KeyLookup],
    out: &mut Vec<u8>,
) -> Result<(), usize> {
    let (seed, now) = (cx.rng.next_u64(), cx.now());
    let (bytes, spans) = invocation.args.parts();
    let (database, proto) = (invocation.database, invocation.caller.proto);
    let end_max = out.len() + INLINE_REPLY_BYTES_MAX;
    let mut joined = Joined::new(merge, keys.len(), proto, out);
    for number in 0..keys.len() {
        prefetch(cx, database, keys, number);
        let key = &keys[number];
        let (group, spans) = (&cx.groups[key.place], [spans[0], spans[key.at]]);
        let call = group.read_call(Args::new(bytes, &spans), database, now, seed, proto);
        let mut is_small = true;
        let is_ok = joined.add(|out: &mut Vec<u8>| {
            is_small = group.read_at(invocation.command, &call, Some((key.begun, 1)), out)
                && out.len() <= end_max;
        });
        match (is_small, is_ok) {
            (false, _) => return Err(number + 1),
            (true, false) => return Ok(()),
            (true, true) => {}
        }
    }
    joined.finish();
    Ok(())
}

/// Snapshots the keys for a background thread. The first `counted` are already in the statistics.
#[cold]
fn queue_large_read(cx: &mut Context, call: &ClientCall, keys: &[KeyLookup], counted: usize) {
    let (now, database) = (cx.now(), call.invocation.database);
    let first = &cx.groups[keys[0].place].databases;
    let mut snapshot = first.keyspace(database).elsewhere();
    for (number, key) in keys.iter().enumerate() {
        let (name, group) = (call.invocation.args.at(key.at), &mut cx.groups[key.place]);
        let group_now = group.read_clock(now);
        let keyspace = group.databases.keyspace_mut(database);
        let held = keyspace.lend(name, group_now);
        if number >= counted {
            keyspace.count_key_lookup(name, held.is_some());
            keyspace.mark_used(name, group_now);
        }
        if let Some(mut held) = held {
            // The key is live by its own group's clock, which may differ from `now`.
            held.deadline = None;
            snapshot.set_held(name, held, now);
        }
    }
    let request = Forwarded::new(&call.invocation, GroupId(0), cx.io.target_of(call));
    cx.io.queues.large_reads.push_back(LargeRead {
        request,
        keyspace: snapshot.into(),
        limits: cx.io.reply_limits,
        now,
        seed: 0,
        semantics: Call::SEMANTICS_NEWEST,
    });
}

/// The commands whose parts are being sent in batches, served round-robin.
#[derive(Default)]
pub struct BatchedCommands(VecDeque<BatchedCommand>);

struct BatchedCommand {
    database: u16,
    targets: PartTargets,
    unsent: Enumerate<IntoIter<(GroupId, OwnedArgs)>>,
}

impl BatchedCommands {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Starts a command with very many keys. Its connection waits for the reply.
#[cold]
pub(super) fn run_in_batches(
    host: &mut impl MultiKeyHost,
    call: &Invocation,
    merge: Merge,
    target: ReplyTo,
) {
    host.cx_mut().io.hold_next(&target);
    split_into_batches(host, call, merge, target, Tries::default());
}

/// Splits the command and queues its parts. `tries` are the earlier ones of a snapshot read.
#[cold]
pub(super) fn split_into_batches<H: MultiKeyHost>(
    host: &mut H,
    call: &Invocation,
    merge: Merge,
    target: ReplyTo,
    tries: Tries,
) {
    let cx = host.cx_mut();
    let map = cx.reader.map.clone();
    let is_snapshot = is_snapshot(call) && map.sole().is_none();
    let split = move |invocation: &Invocation, target: ReplyTo| {
        let (mut parts, join) = split_and_join(invocation, merge, |key| map.group_of_key(key));
        let (command, database) = (invocation.command, invocation.database);
        let read = is_snapshot
            .then(|| SnapshotRead::new(Forwarded::new(invocation, GroupId(0), target), tries));
        move |host: &mut H| {
            let targets = match read {
                Some(read) => snapshot_reads::wrap(host.cx_mut(), read, &mut parts, join),
                None => {
                    let collector = Collector::new(target, join, command.is_write, parts.len());
                    host.cx_mut().io.collect(collector, target.caller())
                }
            };
            host.batched_commands().0.push_back(BatchedCommand {
                database,
                targets,
                unsent: parts.into_iter().enumerate(),
            });
            host.cx_mut().flush_wanted = true;
        }
    };
    if call.args.len() <= INLINE_SPLIT_KEYS_MAX {
        return split(call, target)(host);
    }
    let whole = Forwarded::new(call, GroupId(0), target);
    offload::spawn(host, move || split(&whole.invocation(), whole.target));
}

/// Sends one batch of the next command. Call it once per turn.
#[inline]
pub fn send_next_batch(host: &mut impl MultiKeyHost) {
    if let Some(command) = host.batched_commands().0.pop_front() {
        send_batch(host, command);
    }
}

#[cold]
fn send_batch(host: &mut impl MultiKeyHost, mut batched: BatchedCommand) {
    let mut keys = 0;
    while keys < KEYS_PER_TURN_MAX {
        let Some((part, (group, args))) = batched.unsent.next() else {
            return;
        };
        keys += args.as_args().len();
        host.hand_over(Forwarded {
            group,
            database: batched.database,
            target: batched.targets.of(part),
            line: CommandLine::of(args).into(),
        });
    }
    host.batched_commands().0.push_back(batched);
}
