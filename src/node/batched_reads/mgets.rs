//! The first try of MGETs over several groups: local keys are read at once, and the others in batches. If any key is refused, all are
//! read again at their leaders (`multikey/snapshot_reads.rs`, which explains the log indexes).

use std::ops::Range;

use ringfort_protocol::{Args, Reply};
use slab::Slab;

use super::batches::Asker;
use super::routes::{Credit, PAUSE_TICKS};
use super::serve::{may_read, ELEMENTS_MAX, RESPONSE_BYTES_MAX};
use super::wire::{self, Kind, ReadHead};
use super::{route, BatchHost};
use crate::context::Context;
use crate::group::KeyToRead;
use crate::metrics::paths::Path;
use crate::multikey::joined::ONE_ELEMENT;
use crate::multikey::many_keys::{prefetch, KeyLookup, LocalKeys};
use crate::multikey::merged_reads::MergedReads;

#[derive(Default)]
pub(super) struct Mgets {
    pending: Slab<Pending>,
    /// To be read at their leaders.
    pub refused: Vec<MergedReads>,
    credit: Credit,
    paused_until: u64,
}

struct Pending {
    /// `None` once a key was refused.
    reads: Option<MergedReads>,
    missing: usize,
    values: Values,
    /// The time that the local keys took.
    nanos: u64,
}

/// The encoded values, in the order of their arrival, and the range of each key's.
struct Values {
    bytes: Vec<u8>,
    ranges: Vec<Range<u32>>,
}

/// Runs MGETs whose connection has no earlier command in flight on their slots, and makes later ones wait.
pub(crate) fn start(host: &mut impl BatchHost, reads: MergedReads) {
    let began_ns = host.cx().io.nanos();
    let Some((values, remote)) = read_local_keys(host, &reads) else {
        return reads.send_to_leaders(host);
    };
    let (this, cx) = host.batched_reads();
    let (call, number) = (reads.invocation(), this.mgets.pending.vacant_key() as u32);
    let ((bytes, spans), version) = (call.args.parts(), cx.reader.map.version());
    this.batches
        .count_replies(values.ranges.len() - remote.len(), values.bytes.len());
    this.batches.close_full();
    for &(at, place) in &remote {
        let route = &this.routes[place];
        let head = ReadHead {
            kind: Kind::Key(route.index),
            proto: call.caller.proto,
            database: call.database,
        };
        let (node, asker) = (
            route.node.expect("it has a route"),
            Asker::Key {
                number,
                position: at as u32 - 1,
            },
        );
        this.batches.add(
            (node, version),
            place,
            asker,
            head,
            &Args::new(bytes, &[spans[0], spans[at]]),
        );
    }
    let pending = Pending {
        reads: Some(reads),
        missing: remote.len(),
        values,
        nanos: cx.io.nanos().saturating_sub(began_ns),
    };
    match pending.missing {
        0 => pending.answer(cx),
        _ => _ = this.mgets.pending.insert(pending),
    }
    cx.flush_wanted = true;
}

/// Also returns the other keys' positions among the arguments, and the places of their groups. `None` if a key can be neither
/// read here nor batched.
fn read_local_keys(
    host: &mut impl BatchHost,
    reads: &MergedReads,
) -> Option<(Values, Vec<(usize, usize)>)> {
    let (call, (this, cx)) = (reads.invocation(), host.batched_reads());
    let ((bytes, spans), database, count) = (call.args.parts(), call.database, call.args.len() - 1);
    if this.now < this.mgets.paused_until || !this.admits(cx, &call, count) {
        return None;
    }
    let expected_bytes = this.batches.expected_bytes(count);
    let (mut local, mut remote, mut is_possible) = (
        LocalKeys::with_capacity(count),
        Vec::with_capacity(count),
        true,
    );
    for at in 1..=count {
        let (cx, name, one) = (host.cx(), call.args.at(at), [spans[0], spans[at]]);
        let place = cx.place_here(cx.group_of(name))?;
        // All keys are visited, so that every group gets its lease or route.
        if cx.groups[place].standing.is_held {
            let key = KeyLookup::new(cx, place, at, name);
            is_possible &= may_read(
                host,
                place,
                KeyToRead {
                    database,
                    name,
                    hash: key.begun.hash,
                },
            );
            local.push(key);
        } else {
            let args = Args::new(bytes, &one);
            is_possible &= wire::fits(&args) && route(host, place, database, &args).is_some();
            remote.push((at, place));
        }
    }
    if !is_possible {
        return None;
    }
    let (cx, mut values) = (
        host.cx(),
        Values {
            bytes: Vec::with_capacity(expected_bytes),
            ranges: vec![0..0; count],
        },
    );
    for number in 0..local.len() {
        prefetch(cx, database, &mut local, number);
        let (key, start) = (&local[number], values.bytes.len());
        let (group, one) = (&cx.groups[key.place], [spans[0], spans[key.at]]);
        let read = group.read_call(
            Args::new(bytes, &one),
            database,
            cx.now(),
            0,
            call.caller.proto,
        );
        let run = |_: &_| group.read_up_to(call.command, &read, ELEMENTS_MAX, &mut values.bytes);
        group
            .databases
            .keyspace(database)
            .expect_read(read.arg(1), key.begun, run);
        values
            .note(key.at - 1, start)
            .filter(|()| start < RESPONSE_BYTES_MAX)?;
    }
    Some((values, remote))
}

impl Values {
    /// Records the reply that was appended at `start`. `None` if it has no value.
    #[inline]
    fn note(&mut self, position: usize, start: usize) -> Option<()> {
        self.ranges[position] = (start + ONE_ELEMENT.len()) as u32..self.bytes.len() as u32;
        self.bytes[start..].starts_with(ONE_ELEMENT).then_some(())
    }
}

impl Mgets {
    /// Takes the reply for one key, or `None` if there will be none.
    #[inline]
    pub fn add(
        &mut self,
        cx: &mut Context,
        (number, position): (u32, u32),
        reply: Option<&[u8]>,
        now: u64,
    ) {
        let pending = &mut self.pending[number as usize];
        let start = pending.values.bytes.len();
        pending
            .values
            .bytes
            .extend_from_slice(reply.unwrap_or_default());
        let is_refused = pending.values.note(position as usize, start).is_none();
        if let Some(reads) = pending.reads.take_if(|_| is_refused) {
            self.refused.push(reads);
            if !self.credit.count(false) {
                self.paused_until = now + PAUSE_TICKS / 4;
            }
        }
        pending.missing -= 1;
        if pending.missing == 0 {
            let reads = pending.reads.as_ref().map_or(0, |it| it.targets.len());
            cx.io.stats.count_path(Path::BatchedRead, reads);
            crate::os::reached("MGETs batched", reads);
            self.credit.count(true);
            self.pending.remove(number as usize).answer(cx);
        }
    }
}

impl Pending {
    fn answer(self, cx: &mut Context) {
        let Some(reads) = self.reads else {
            return;
        };
        let (call, mut out) = (reads.invocation(), cx.io.buffers.take());
        let (calls, mut first) = (reads.targets.len() as u64, 0);
        for &(target, count) in &reads.targets {
            cx.io
                .stats
                .called_often(call.command.id, 1, self.nanos / calls);
            if cx.io.slow.is_slow(self.nanos / calls) {
                let (bytes, spans) = call.args.parts();
                let own = [&spans[..1], &spans[1 + first..][..count]].concat();
                cx.io.note_duration(
                    call.command,
                    &Args::new(bytes, &own),
                    self.nanos / calls,
                    &target,
                );
            }
            out.clear();
            Reply::new(&mut out, target.proto).array(count);
            for range in &self.values.ranges[first..first + count] {
                out.extend_from_slice(&self.values.bytes[range.start as usize..range.end as usize]);
            }
            cx.io.complete(target, &out);
            first += count;
        }
        cx.io.buffers.give_back(out);
    }
}
