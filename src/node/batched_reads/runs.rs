//! Reads a run at any replicas, without locks (docs/design/order.md, "Runs that only read").
//!
//! The run takes effect when it starts. Local keys are read at that instant, and each other one comes with its *age*, which proves that it
//! had the same value then. The commands before the first key that lacks this proof are answered, and the others are sent again.

use std::ops::Range;

use ringfort_cluster::{GroupId, Monotonic, NodeId, Slot};
use ringfort_commands::Spread;
use ringfort_protocol::{Args, Span};
use ringfort_store::{hash_key, with_shared_lookups, BegunLookup, LookupCounts};

use super::batches::Asker;
use super::serve::{may_read, ELEMENTS_MAX, RESPONSE_BYTES_MAX};
use super::wire::{self, Answer, Kind, ReadHead};
use super::{route, BatchHost};
use crate::capability::Capability;
use crate::context::Context;
use crate::group::KeyToRead;
use crate::metrics::paths::Path;
use crate::multikey::joined::Joined;
use crate::multikey::many_keys::independent_keys;
use crate::os::reached;
use crate::reply::io::Forwarded;
use crate::reply::pieces::WaitingReply;
use crate::reply::sequencer::{Queue, Retry};
use crate::request::invocation::Invocation;
use crate::request::look_ahead::{look_ahead, look_up};
use crate::request::target::ConnKey;

/// A run ends before the command that would give it more keys.
const KEYS_MAX: usize = 2048;

/// How an attempt to read a run has begun.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Attempt {
    Started,
    /// A local replica may not answer for a key now.
    Refused,
    /// Such a run cannot be read in this way, or a group has no route.
    Impossible,
}

/// A run whose answers are arriving.
pub(super) struct Reading {
    conn: ConnKey,
    began: Monotonic,
    /// In the order of the commands.
    keys: Vec<KeyRead>,
    /// The keys from this one on are not part of the result.
    refused_from: usize,
    missing: usize,
    /// The replies, in the order of their arrival.
    bytes: Vec<u8>,
}

struct KeyRead {
    /// Its command's position in the run, and its own among the arguments.
    command: u32,
    at: u32,
    place: usize,
    source: Source,
    reply: Range<u32>,
    nanos: u32,
    /// They count only if the reply is used.
    lookups: LookupCounts,
}

#[derive(Clone, Copy)]
enum Source {
    Local(BegunLookup),
    /// `needs_age`: other keys are read at other instants.
    Remote {
        node: NodeId,
        needs_age: bool,
    },
}

/// Starts the first `count` commands of a queue, or fewer. They must be reads.
pub(crate) fn start(
    host: &mut impl BatchHost,
    conn: ConnKey,
    queue: &mut Queue,
    count: usize,
) -> Attempt {
    let mut keys = match locate(host, conn, queue, count) {
        Ok(keys) => keys,
        Err(attempt) => return attempt,
    };
    let unaged = match (
        waive_ages(&mut keys),
        host.cx().has(Capability::ORDERED_RUNS),
    ) {
        (_, true) => Kind::Uncounted,
        (true, false) => Kind::Command,
        (false, false) => return Attempt::Impossible,
    };
    let (this, cx) = host.batched_reads();
    queue.running = keys.last().map_or(0, |it| it.command as usize + 1);
    let mut reading = Reading {
        conn,
        began: cx.monotonic(),
        refused_from: keys.len(),
        missing: 0,
        bytes: Vec::with_capacity(this.batches.expected_bytes(keys.len())),
        keys,
    };
    reading.read_local_keys(cx, queue);
    let (number, version) = (this.readings.vacant_key() as u32, cx.reader.map.version());
    this.batches.close_full();
    for (position, key) in (0..).zip(&reading.keys[..reading.refused_from]) {
        let Source::Remote { node, needs_age } = key.source else {
            continue;
        };
        let (call, mut spans) = (queue.call(key.command as usize), Default::default());
        let head = ReadHead {
            kind: if needs_age { Kind::Aged } else { unaged },
            proto: call.caller.proto,
            database: call.database,
        };
        let (asker, args) = (Asker::Key { number, position }, key.args(&call, &mut spans));
        (this.batches).add((node, version), key.place, asker, head, &args);
        reading.missing += 1;
    }
    match reading.missing {
        0 => reading.answer(cx, queue),
        _ => _ = this.readings.insert(reading),
    }
    cx.flush_wanted = true;
    Attempt::Started
}

/// Finds a replica for each key. All are visited, so that every group gets its lease or route.
fn locate(
    host: &mut impl BatchHost,
    conn: ConnKey,
    queue: &Queue,
    count: usize,
) -> Result<Vec<KeyRead>, Attempt> {
    let (this, cx) = host.batched_reads();
    let sequencer = cx.io.outbox_of(conn).map(|it| &it.sequencer);
    if sequencer.is_none_or(|it| it.expects_large_reply(queue.at(0).seq()))
        || !this.admits(cx, &queue.call(0), count.min(KEYS_MAX))
    {
        return Err(Attempt::Impossible);
    }
    let (mut keys, mut failure) = (Vec::with_capacity(count), None);
    for number in 0..count {
        let (call, slot) = (queue.call(number), queue.at(number).slot);
        let positions = match call.command.single_key {
            Some(at) if call.command.reads_named_keys => at..at + 1,
            _ if independent_keys(&call).is_some() => 1..call.args.len(),
            _ => return Err(Attempt::Impossible),
        };
        if keys.len() + positions.len() > KEYS_MAX {
            break;
        }
        for at in positions {
            let (cx, name) = (host.cx(), call.args.at(at));
            let group =
                slot.map_or_else(|| cx.group_of(name), |it| cx.reader.map.group_of(Slot(it)));
            let place = cx.place_here(group).ok_or(Attempt::Impossible)?;
            let (database, hash) = (call.database, hash_key(cx.reader.hash_seed, name));
            let mut key = KeyRead {
                command: number as u32,
                at: at as u32,
                place,
                source: Source::Local(BegunLookup { hash, place: None }),
                reply: 0..0,
                nanos: 0,
                lookups: LookupCounts::default(),
            };
            if !cx.groups[place].standing.is_held {
                let mut spans = Default::default();
                let args = key.args(&call, &mut spans);
                match wire::fits(&args)
                    .then(|| route(host, place, database, &args))
                    .flatten()
                {
                    Some(node) => {
                        key.source = Source::Remote {
                            node,
                            needs_age: true,
                        }
                    }
                    None => failure = Some(Attempt::Impossible),
                }
            } else if !may_read(
                host,
                place,
                KeyToRead {
                    database,
                    name,
                    hash,
                },
            ) {
                failure.get_or_insert(Attempt::Refused);
            }
            keys.push(key);
        }
    }
    match failure.or(keys.is_empty().then_some(Attempt::Impossible)) {
        Some(attempt) => Err(attempt),
        None => Ok(keys),
    }
}

/// The last commands need no proof if one node reads all their keys: they take effect then, after all others. Returns whether no key needs one.
fn waive_ages(keys: &mut [KeyRead]) -> bool {
    let node_of = |key: &KeyRead| match key.source {
        Source::Local(_) => None,
        Source::Remote { node, .. } => Some(node),
    };
    let last = keys.last().and_then(node_of);
    let mut commands = keys.chunk_by_mut(|a, b| a.command == b.command).rev();
    for command in commands.by_ref() {
        if !command.iter().all(|it| node_of(it) == last) && !planted!(AgeIgnored) {
            return (commands.flatten().chain(command)).all(|it| node_of(it).is_none());
        }
        for key in command {
            if let Source::Remote { needs_age, .. } = &mut key.source {
                *needs_age = false;
            }
        }
    }
    true
}

impl KeyRead {
    /// Its command, without any other key.
    #[inline]
    fn args<'a>(&self, call: &Invocation<'a>, spans: &'a mut [Span; 2]) -> Args<'a> {
        if call.command.single_key.is_some() {
            return call.args;
        }
        let (bytes, all) = call.args.parts();
        *spans = [all[0], all[self.at as usize]];
        Args::new(bytes, spans)
    }
}

impl Reading {
    fn read_local_keys(&mut self, cx: &mut Context, queue: &Queue) {
        let (database, seed) = (queue.at(0).database, cx.rng.next_u64());
        let mut before_ns = cx.io.nanos();
        for position in 0..self.keys.len() {
            look_ahead(&mut self.keys, position, false, |key, step| {
                if let Source::Local(begun) = &mut key.source {
                    let keyspace = cx.groups[key.place].databases.keyspace(database);
                    look_up(keyspace, begun.hash, &mut begun.place, step);
                }
            });
            let (key, start) = (&mut self.keys[position], self.bytes.len());
            let Source::Local(begun) = key.source else {
                continue;
            };
            let (call, mut spans) = (queue.call(key.command as usize), Default::default());
            let (group, seed) = (&cx.groups[key.place], seed.wrapping_add(position as u64));
            let args = key.args(&call, &mut spans);
            group.load.count_shared_read(seed);
            let read = group.read_call(args, database, cx.now(), seed, call.caller.proto);
            let run = |_: &_| group.read_up_to(call.command, &read, ELEMENTS_MAX, &mut self.bytes);
            let (keyspace, name) = (
                group.databases.keyspace(database),
                call.args.at(key.at as usize),
            );
            let is_read;
            (is_read, key.lookups) = with_shared_lookups(|| {
                start <= RESPONSE_BYTES_MAX && keyspace.expect_read(name, begun, run)
            });
            if !is_read {
                self.refused_from = position;
                return;
            }
            let now_ns = cx.io.nanos();
            key.nanos =
                wire::saturated(now_ns.saturating_sub(std::mem::replace(&mut before_ns, now_ns)));
            key.reply = start as u32..self.bytes.len() as u32;
        }
    }

    /// Takes the answer for one key, which has arrived before `now`, or `None` if there will be none. Returns whether it was the last.
    #[inline]
    pub fn add(&mut self, position: usize, answer: Option<&Answer>, now: Monotonic) -> bool {
        let key = &mut self.keys[position];
        let needs_age = matches!(
            key.source,
            Source::Remote {
                needs_age: true,
                ..
            }
        );
        // The other clock may be a tenth faster. Both are rounded to microseconds.
        let is_old = |it: &&Answer| u64::from(it.age_us()) * 9 / 10 > now.since_us(self.began) + 1;
        match answer
            .filter(|it| !needs_age || is_old(it))
            .and_then(|it| Some((it.reply?, it)))
        {
            Some((reply, answer)) => {
                let start = self.bytes.len() as u32;
                self.bytes.extend_from_slice(reply);
                (key.reply, key.nanos) = (start..self.bytes.len() as u32, answer.nanos());
                key.lookups = answer.lookups();
            }
            None => self.refused_from = self.refused_from.min(position),
        }
        self.missing -= 1;
        self.missing == 0
    }

    /// All answers have arrived.
    pub fn finish(self, cx: &mut Context) {
        let conn = self.conn;
        if let Some(mut queue) = cx.io.take_queue(conn) {
            self.answer(cx, &mut queue);
            cx.io.put_queue(conn, queue);
        }
        cx.flush_wanted = true;
    }

    fn answer(self, cx: &mut Context, queue: &mut Queue) {
        let refused = self
            .keys
            .get(self.refused_from)
            .map(|it| it.command as usize);
        let (count, mut merged) = (refused.unwrap_or(queue.running), Vec::new());
        let reply_of =
            |key: &KeyRead| &self.bytes[key.reply.start as usize..key.reply.end as usize];
        for (number, keys) in (0..count).zip(self.keys.chunk_by(|a, b| a.command == b.command)) {
            let (it, nanos) = (
                queue.at(number),
                keys.iter().map(|it| u64::from(it.nanos)).sum(),
            );
            let mut reply = reply_of(&keys[0]);
            if let (Spread::ByKey(merge), 2..) = (it.command.command.spread, keys.len()) {
                merged.clear();
                let mut joined = Joined::new(merge, keys.len(), it.target.proto, &mut merged);
                if (keys.iter()).all(|key| joined.add(|out| out.extend_from_slice(reply_of(key)))) {
                    joined.finish();
                }
                reply = &merged;
            }
            if reply.starts_with(b"-") || cx.io.slow.is_slow(nanos) {
                let call = Forwarded::new(&queue.call(number), GroupId(0), it.target);
                cx.io
                    .finish_read(&call, WaitingReply::copy_of(reply), nanos);
            } else {
                cx.io.stats.called_often(it.command.id, 1, nanos);
                cx.io.fill(self.conn, it.seq(), reply);
            }
        }
        let used = self
            .keys
            .iter()
            .take_while(|it| (it.command as usize) < count);
        let lookups = used.fold((0, 0), |sum, it| {
            (sum.0 + it.lookups.hits, sum.1 + it.lookups.misses)
        });
        cx.io.stats.count_lookups(queue.at(0).database, lookups);
        cx.io.stats.count_path(Path::BatchedRead, count);
        queue.remove(count);
        if refused.is_some() {
            reached("batched reads refused", 1);
            queue.retry = Retry::Refused;
        }
    }
}
