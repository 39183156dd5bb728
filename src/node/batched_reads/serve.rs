//! Answers another node's batch from the local replicas, all at one instant. Nothing waits here: a read that cannot run now is refused.

use std::ops::Range;

use ringfort_cluster::NodeId;
use ringfort_commands::{registry, Registered, Spread};
use ringfort_protocol::Args;
use ringfort_store::{hash_key, with_shared_lookups, BegunLookup, LookupCounts};

use super::wire::{self, Kind, ReadHead};
use super::{BatchHost, BACKLOG_BYTES_MAX, READS_MAX};
use crate::context::{Context, Dispatcher, LocalRead};
use crate::group::KeyToRead;
use crate::peer::Channel;
use crate::request::look_ahead::{look_ahead, look_up};

/// A read with a longer reply is refused. For a string, that is 256 KiB.
pub(super) const ELEMENTS_MAX: usize = 4096;
/// The rest of a batch is refused once its response has this size, or has taken this long.
pub(super) const RESPONSE_BYTES_MAX: usize = 1 << 20;
const RESPONSE_NS_MAX: u64 = 20_000_000;

/// A valid read of a group that has a replica on this worker.
struct Read {
    head: ReadHead,
    args: Range<usize>,
    command: &'static Registered,
    key_at: usize,
    place: usize,
    begun: BegunLookup,
}

/// Returns `None` if the request is malformed.
pub(super) fn answer(host: &mut impl BatchHost, from: NodeId, frame: &[u8]) -> Option<()> {
    let (batch, version) = wire::request_head(frame)?;
    let links = host.forwarding().1.peers?.links()?.clone();
    // Keys that the sender reads at different nodes must be in different groups here too.
    let may_answer = version == host.cx().reader.map.version()
        && links.backlog_bytes(from, Channel::Raft) <= BACKLOG_BYTES_MAX;
    let expected = READS_MAX.min(frame.len() / 16);
    let (mut reads, mut spans) = (
        Vec::with_capacity(expected),
        Vec::with_capacity(2 * expected),
    );
    let (mut at, mut command) = (wire::REQUEST_HEAD_BYTES, None);
    while at < frame.len() {
        let (head, range) =
            wire::take_read(frame, &mut at, &mut spans).filter(|_| reads.len() < READS_MAX)?;
        let args = Args::new(frame, &spans[range.clone()]);
        command = registry().called(&args, command).filter(|_| may_answer);
        reads.push(command.and_then(|it| Read::locate(host.cx(), head, it, &args, range)));
    }
    let mut out = host.cx_mut().io.buffers.take();
    wire::put_response_head(&mut out, batch);
    let (began_ns, mut spent_ns) = (host.cx().io.nanos(), 0);
    for number in 0..reads.len() {
        look_ahead(&mut reads, number, false, |read, step| {
            if let Some(Read {
                head, place, begun, ..
            }) = read
            {
                let keyspace = host.cx().groups[*place].databases.keyspace(head.database);
                look_up(keyspace, begun.hash, &mut begun.place, step);
            }
        });
        let has_budget = out.len() < RESPONSE_BYTES_MAX && spent_ns < RESPONSE_NS_MAX;
        wire::put_answer(&mut out, |out| {
            let Some(read) = reads[number].as_ref().filter(|_| has_budget) else {
                return (0, false);
            };
            let mut run = || read.run(host, Args::new(frame, &spans[read.args.clone()]), out);
            let (age_us, lookups) = match read.head.kind {
                Kind::Command => (run(), LookupCounts::default()),
                _ => with_shared_lookups(run),
            };
            let before =
                std::mem::replace(&mut spent_ns, host.cx().io.nanos().saturating_sub(began_ns));
            let number = wire::number_of(
                spent_ns.saturating_sub(before),
                age_us.unwrap_or(0),
                lookups,
            );
            (number, age_us.is_some())
        });
    }
    // A response that is lost times out at its receiver.
    let _ = links.send(from, Channel::Raft, &out[..]);
    let cx = host.cx_mut();
    cx.io.stats.batched_reads.add(reads.len() as u64);
    cx.io.buffers.give_back(out);
    Some(())
}

/// Like [`Dispatcher::may_read_key`], but also at a leader that has locked other keys.
#[inline(always)]
pub(super) fn may_read(host: &impl Dispatcher, place: usize, key: KeyToRead) -> bool {
    let group = &host.cx().groups[place];
    host.may_read_key(place, key)
        || host.local_read(place, group.id) == LocalRead::UnlessLocked
            && group.standing.put_backs == 0
            && !group.is_claimed(key.name)
}

impl Read {
    #[inline]
    fn locate(
        cx: &Context,
        head: ReadHead,
        command: &'static Registered,
        args: &Args,
        range: Range<usize>,
    ) -> Option<Self> {
        let key_at = match head.kind {
            Kind::Withdrawn | Kind::Indexed => return None,
            _ if !command.reads_named_keys || usize::from(head.database) >= cx.databases() => {
                return None
            }
            _ => command.single_key.or_else(|| {
                (matches!(command.command.spread, Spread::ByKey(_)) && args.len() == 2).then_some(1)
            })?,
        };
        let key = args.get(key_at)?;
        let place = cx.place_here(cx.group_of(key))?;
        let begun = BegunLookup {
            hash: hash_key(cx.reader.hash_seed, key),
            place: None,
        };
        cx.groups[place].standing.is_held.then_some(Self {
            head,
            args: range,
            command,
            key_at,
            place,
            begun,
        })
    }

    /// Returns the age of its key if that was asked for, or else 0. `None`, with nothing written, refuses it.
    #[inline]
    fn run(&self, host: &mut impl Dispatcher, args: Args, out: &mut Vec<u8>) -> Option<u64> {
        let ReadHead {
            kind,
            proto,
            database,
        } = self.head;
        let key = KeyToRead {
            database,
            name: args.at(self.key_at),
            hash: self.begun.hash,
        };
        if !may_read(host, self.place, key) {
            return None;
        }
        let cx = host.cx_mut();
        let (seed, now, at) = (cx.rng.next_u64(), cx.now(), cx.monotonic());
        let group = &mut cx.groups[self.place];
        let age_us = match kind {
            Kind::Probe => return Some(0),
            Kind::Aged => group.age_us(key, now, at),
            _ => 0,
        };
        if kind != Kind::Command {
            group.load.count_shared_read(seed);
        }
        let call = group.read_call(args, database, now, seed, proto);
        let read = |_: &_| group.read_up_to(self.command, &call, ELEMENTS_MAX, out);
        let keyspace = group.databases.keyspace(database);
        (keyspace.expect_read(key.name, self.begun, read)).then_some(age_us)
    }
}
