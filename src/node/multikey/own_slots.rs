//! DBSIZE, KEYS, RANDOMKEY and flushes on the cluster port, where they cover the slots of which the node is the master.
//!
//! The groups are visited in turn. One that has no other slots gets the command itself, and so does any for KEYS. The others are
//! read in pages (RF.SLOTKEYS). The slots of a group that changes meanwhile are visited again.
//!
//! DBSIZE and KEYS of several groups are [snapshot reads](super::snapshot_reads) instead. A flush of several groups is a transaction, unless the log is full. Each group flushes in one step (RF.PURGESLOTS), or
//! page by page while there are older nodes.

use ringfort_cluster::{codec, GroupId, MapVersion, SlotSet, SLOTS};
use ringfort_commands::audit::flush_of;
use ringfort_commands::internal::slot_flush::flush_args;
use ringfort_commands::internal::PURGE;
use ringfort_commands::Coverage;
use ringfort_protocol::replies::{integer, strings, ReplyReader};
use ringfort_protocol::{OwnedArgs, Reply};

use super::spread::await_replies;
use super::{random_key, MultiKeyHost};
use crate::capability::Capability;
use crate::context::Context;
use crate::group::slot_keys::{slot_keys_args, PageHead};
use crate::reply::collector::{INVALID_PEER_REPLY, PARTLY_APPLIED};
use crate::reply::io::{Forwarded, RoundsTime};
use crate::request::caller::Caller;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;

/// Cluster clients reload their map after a CLUSTERDOWN.
pub(crate) const MAP_CHANGED: &str =
    "CLUSTERDOWN the slot map has changed; the command was not applied: reload the map and retry";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Job {
    Count,
    List,
    Draw,
    Flush,
    FlushAll,
}

struct Sweep {
    request: Forwarded,
    job: Job,
    /// The slots that are left, including those of `visit`.
    remaining: SlotSet,
    visit: Visit,
    /// The keys so far, and their names as bulk strings.
    count: u64,
    names: Vec<u8>,
    has_written: bool,
    time: RoundsTime,
}

/// The progress in one group.
#[derive(Default)]
struct Visit {
    group: GroupId,
    version: MapVersion,
    /// All slots of the group in that version of the map.
    slots: SlotSet,
    /// The database and the cursor of the next page.
    next: Option<(u16, u64)>,
    /// It began in the middle of the database.
    wraps: bool,
    /// The count and the length of the names before it.
    before: (u64, usize),
}

/// The slots that a command on all keys covers for this caller, unless those are all.
pub(crate) fn own_slots(cx: &Context, caller: Caller) -> Option<SlotSet> {
    let view = caller.is_cluster.then(|| cx.shared.view.current())?;
    let slots = SlotSet::from_iter(view.covered().iter().map(|it| (it.first, it.last)));
    (slots.len() < SLOTS.into()).then_some(slots)
}

/// The same for SCAN, which may repeat keys, and so covers more in doubt.
pub(super) fn scanned_slots(cx: &Context, caller: Caller) -> Option<SlotSet> {
    let (own, view) = (own_slots(cx, caller)?, cx.shared.view.current());
    let former = view
        .history
        .former_slots
        .iter()
        .map(|it| (it.first, it.last));
    match caller.coverage {
        Coverage::Own => Some(own),
        Coverage::Former => Some(own.union(&former.collect())),
        Coverage::All => None,
    }
}

/// Runs one of these commands if it covers only some slots. Returns false, with nothing done, otherwise.
pub(super) fn run(host: &mut impl MultiKeyHost, call: &ClientCall) -> bool {
    let (cx, invocation) = (host.cx_mut(), &call.invocation);
    let Some(remaining) = own_slots(cx, invocation.caller) else {
        return false;
    };
    let job = match invocation.command.command.name {
        "DBSIZE" => Job::Count,
        "KEYS" => Job::List,
        "RANDOMKEY" => Job::Draw,
        _ if flush_of(invocation.command, &invocation.args, 0).is_none() => return false,
        "FLUSHALL" => Job::FlushAll,
        _ => Job::Flush,
    };
    let target = cx.io.target_of(call);
    cx.io.hold_next(&target);
    cx.io.stats.called_untimed(invocation.command.id);
    let sweep = Sweep {
        request: Forwarded::new(invocation, GroupId(0), target),
        job,
        remaining,
        visit: Visit::default(),
        count: 0,
        names: Vec::new(),
        has_written: false,
        time: RoundsTime::default(),
    };
    sweep.begin_visit(host);
    true
}

impl Sweep {
    /// The order is random, for the sake of RANDOMKEY.
    fn begin_visit<D: MultiKeyHost>(mut self, host: &mut D) {
        let (cx, is_draw) = (host.cx_mut(), self.job == Job::Draw);
        let slot = self
            .remaining
            .iter()
            .nth(cx.rng.below(self.remaining.len().max(1)));
        let Some(slot) = slot else {
            return match is_draw {
                true => random_key::on_none_found(host, self.request, self.time, true),
                false => self.answer(cx),
            };
        };
        let (map, database) = (&cx.reader.map, self.request.database);
        let group = map.group_of(slot);
        self.visit = Visit {
            group,
            version: map.version(),
            slots: map.slots(group).expect("it has a slot").clone(),
            next: Some(match self.job {
                Job::Draw => (database, cx.rng.next_u64()),
                Job::FlushAll => (0, 0),
                _ => (database, 0),
            }),
            wraps: is_draw,
            before: (self.count, self.names.len()),
        };
        let args = match self.job {
            Job::Flush | Job::FlushAll if cx.has(Capability::SLOT_LISTS) => flush_args(
                self.job == Job::FlushAll,
                &self.remaining,
                &self.visit.slots,
            ),
            job if job == Job::List || self.remaining.includes(&self.visit.slots) => {
                self.request.args.clone().into_owned()
            }
            _ => return self.read_page(host),
        };
        self.ask(host, &args, database, |mut it, host, reply| {
            match it.job {
                Job::Count => it.count += integer(reply).unwrap_or(0) as u64,
                Job::List => {
                    let mut names = strings(reply).unwrap_or_default();
                    names.retain(|name| it.remaining.contains_key(name));
                    it.add(&names);
                }
                Job::Draw => it.add(ReplyReader::new(reply).bulk().as_slice()),
                Job::Flush | Job::FlushAll => {}
            }
            it.visit.next = None;
            it.read_page(host);
        });
    }

    /// Reads the next page of the visit, or ends it.
    fn read_page<D: MultiKeyHost>(mut self, host: &mut D) {
        if self.job == Job::Draw && self.count > 0 {
            return self.answer(host.cx_mut());
        }
        let Some((database, cursor)) = self.visit.next else {
            self.remaining = self.remaining.without(&self.visit.slots);
            return self.begin_visit(host);
        };
        let pattern = (self.job != Job::Count).then_some(&b"*"[..]);
        let args = slot_keys_args(&self.remaining, cursor, pattern);
        self.ask(host, &args, database, move |it, host, reply| {
            it.take_page(host, database, reply)
        });
    }

    fn take_page<D: MultiKeyHost>(mut self, host: &mut D, database: u16, reply: &[u8]) {
        let words = strings(reply).unwrap_or_default();
        let Some((Ok(head), names)) = words
            .split_first()
            .map(|it| (codec::decode::<PageHead>(it.0), it.1))
        else {
            return self.fail(host.cx_mut(), INVALID_PEER_REPLY);
        };
        let next_database = (head.next_database)
            .filter(|_| self.job == Job::FlushAll)
            .zip(Some(0));
        self.visit.next = match head.next_cursor {
            Some(cursor) => Some((database, cursor)),
            None if std::mem::take(&mut self.visit.wraps) => Some((database, 0)),
            None => next_database,
        };
        match self.job {
            Job::Count => self.count += head.count,
            _ if names.is_empty() => {}
            Job::List | Job::Draw => self.add(&[names[host.cx_mut().rng.below(names.len())]]),
            Job::Flush | Job::FlushAll => {
                let page = OwnedArgs::new([PURGE.as_bytes()].iter().chain(names));
                return self.ask(host, &page, database, |it, host, _| it.read_page(host));
            }
        }
        self.read_page(host);
    }

    /// Sends a command to the group. `then` gets its reply, unless that is an error or the group has changed.
    fn ask<D: MultiKeyHost>(
        mut self,
        host: &mut D,
        args: &OwnedArgs,
        database: u16,
        then: impl FnOnce(Self, &mut D, &[u8]) + Send + 'static,
    ) {
        let (line, group) = (CommandLine::of(args.as_args()), self.visit.group);
        let is_write = line.command.is_write;
        let targets = await_replies(host, 1, self.time.clone(), move |host, replies| {
            let (cx, map) = (host.cx(), &host.cx().reader.map);
            self.has_written |= is_write && replies.is_ok();
            // The group's worker may have a newer map than this one.
            let has_changed = cx.shared.topology.map_version() > map.version()
                || !map.is_unchanged_since(group, self.visit.version);
            if has_changed && !replies.is_err_and(|it| it.starts_with(b"-CLUSTERDOWN ")) {
                self.count = self.visit.before.0;
                self.names.truncate(self.visit.before.1);
                return self.begin_visit(host);
            }
            match replies {
                Ok(replies) => then(self, host, replies[0]),
                Err(error) => self.fail(host.cx_mut(), error),
            }
        });
        host.send(
            &Invocation::for_reply(&targets.of(0), line, database),
            group,
            targets.of(0),
        );
    }

    fn add(&mut self, names: &[&[u8]]) {
        let mut reply = Reply::new(&mut self.names, self.request.target.proto);
        names.iter().for_each(|name| reply.bulk(name));
        self.count += names.len() as u64;
    }

    fn fail(self, cx: &mut Context, error: &[u8]) {
        cx.io.complete(
            self.request.target,
            if self.has_written {
                PARTLY_APPLIED
            } else {
                error
            },
        );
    }

    fn answer(self, cx: &mut Context) {
        let (request, mut out) = (&self.request, Vec::new());
        let mut reply = Reply::new(&mut out, request.target.proto);
        match self.job {
            Job::Count => reply.int(self.count as i64),
            Job::List => reply.array(self.count as usize),
            Job::Draw => {}
            Job::Flush | Job::FlushAll => reply.ok(),
        }
        reply.raw(&self.names);
        cx.io.note_duration(
            request.command,
            &request.args.as_args(),
            self.time.nanos(),
            &request.target,
        );
        cx.io.complete(request.target, &out);
        cx.flush_wanted = true;
    }
}
