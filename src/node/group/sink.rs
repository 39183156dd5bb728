//! Connects groups to the worker's reply router: counts and delivers the replies of applied
//! commands, and queues the reads that are too large for one turn.

use ringfort_cluster::GroupId;
use ringfort_commands::events::kind_and_name;
use ringfort_commands::held_reads::HeldRead;
use ringfort_commands::internal::exclusive::lists_all;
use ringfort_commands::scripting::PUT_OFF;
use ringfort_commands::steps::Step;
use ringfort_commands::transactions::items::has_guards;
use ringfort_commands::{for_each_key, tally, Call};
use ringfort_protocol::Args;
use ringfort_store::{KeyEvents, Timestamp};

use super::repair::awaits_sync;
use super::{GroupReplica, PendingCommand, ReplySink, SuspendedCall};
use crate::reply::deferred::{KeyWalk, LargeRead};
use crate::reply::io::{Forwarded, Gathered, ReplyRouter, UnsyncedReply};
use crate::reply::limits::ReplyLimits;
use crate::request::line::CommandLine;
use crate::request::target::{ConnKey, Waiter};

/// KEYS reads a group with fewer keys at once, so on a small node it takes a single turn.
const SLICED_KEYS_MIN: usize = 500;

impl ReplySink for ReplyRouter {
    #[inline]
    fn reply(&mut self, pending: &PendingCommand, args: &Args, reply: &[u8]) {
        let target = &pending.target;
        match target.waiter {
            _ if reply.first() == Some(&PUT_OFF[0]) => defer_script(self, pending, args),
            // By far the most common case.
            Waiter::Client {
                conn, uses, seq, ..
            } if target.worker == self.worker && !self.closes_on_unknown && !self.has_published => {
                let conn = ConnKey { place: conn, uses };
                self.count(pending.command, args, reply, conn);
                self.fill(conn, seq, reply);
            }
            _ => reply_to_any(self, pending, args, reply),
        }
    }

    fn answer(&mut self, pending: &PendingCommand, reply: &[u8]) {
        self.complete(pending.target, reply);
    }

    fn reply_in_parts(
        &mut self,
        pending: &PendingCommand,
        args: &Args,
        outline: &[u8],
        (token, reads): (u64, Vec<HeldRead>),
    ) {
        (self.held_reads).add(token, reads, self.reply_limits.buffer_bytes());
        reply_to_any(self, pending, args, outline);
    }

    fn note_published(&mut self) {
        self.has_published = true;
    }

    fn suspend_call(&mut self) -> SuspendedCall {
        let (began, ended) = (self.last_reading(), self.start_clock());
        SuspendedCall {
            nanos: self.ticks.delta_as_nanos(began, ended),
            slow: tally::take_slow(),
        }
    }

    fn resume_call(&mut self, call: SuspendedCall) {
        tally::give_back_slow(call.slow);
        self.took(call.nanos);
    }

    #[inline]
    fn awaits_anchors(&self) -> bool {
        !self.anchored.is_empty()
    }

    fn take_anchored(&mut self, token: u64) -> Vec<Forwarded> {
        // The time for the preceding writes does not count towards the first read.
        self.start_clock();
        self.anchored.take(token)
    }

    #[inline]
    fn elements_max(&self, pending: &PendingCommand) -> usize {
        self.large_replies.elements_max(pending.command)
    }

    #[inline]
    fn on_inline_read(&mut self, bytes: usize) {
        self.large_replies.add(bytes);
    }

    #[inline]
    fn writes_elements_max(&self) -> usize {
        self.writes_elements_max
    }

    #[inline]
    fn reply_limits(&self) -> ReplyLimits {
        self.reply_limits
    }

    fn queue_large_read(&mut self, read: LargeRead) {
        self.queues.large_reads.push_back(read);
    }

    fn next_walk(&mut self) -> u64 {
        self.queues.key_walks.last_number += 1;
        self.queues.key_walks.last_number
    }

    fn walks(&mut self, walk: KeyWalk) {
        self.queues.key_walks.open.push_back(walk);
    }

    fn value_sink(&mut self, pending: &PendingCommand) -> Option<&mut Vec<Gathered>> {
        let is_local = matches!(pending.target.waiter, Waiter::Transaction { .. });
        is_local.then_some(&mut self.locked_values)
    }

    fn heard(&mut self, pending: Option<&PendingCommand>, mut key_events: KeyEvents) {
        if pending.is_some_and(PendingCommand::is_effect) {
            // The events were recorded where the whole command ran.
            key_events.events.clear();
        }
        // A blocked command is answered in its group's order, and its connection catches up afterwards.
        let waits = |it: &PendingCommand| {
            it.is_awaited() && !matches!(it.target.waiter, Waiter::Blocked(_) | Waiter::Eviction)
        };
        let mut kinds = key_events.events.iter().map(|it| kind_and_name(it.2).0);
        self.has_published |=
            pending.is_some_and(waits) && kinds.any(|it| it & self.event_kinds != 0);
        self.note_key_events(pending.map(|pending| &pending.target), key_events);
    }

    fn answered(&mut self, began_at: u64, writes: usize) {
        let took = self.ticks.delta_as_nanos(began_at, self.last_reading());
        self.stats.write_times.answered(writes as u64, took);
    }
}

#[cold]
fn defer_script(io: &mut ReplyRouter, pending: &PendingCommand, args: &Args) {
    io.has_published = false;
    let script = Forwarded::again(pending, args, GroupId(0));
    io.queues.deferred_scripts.extend(script);
}

#[inline(never)]
fn reply_to_any(io: &mut ReplyRouter, pending: &PendingCommand, args: &Args, reply: &[u8]) {
    if pending.is_effect() {
        // The whole command was counted where it ran.
        io.start_clock();
    } else {
        io.count_reply(
            pending.command,
            args,
            pending.database(),
            reply,
            &pending.target,
        );
    }
    let is_step = pending.command.step.is_some();
    let follows_messages =
        std::mem::take(&mut io.has_published) || is_step && precedes_messages(args);
    if is_step && awaits_sync(args, reply) {
        return io.queues.unsynced_replies.push(UnsyncedReply {
            target: pending.target,
            reply: reply.to_vec(),
            after: None,
            follows_messages,
        });
    } else if follows_messages {
        return (io.queues.publishers_replies).push((pending.target, reply.to_vec()));
    }
    io.complete(pending.target, reply);
}

/// Whether a step asks for the vote on a transaction whose messages may leave from another worker.
fn precedes_messages(step: &Args) -> bool {
    match Step::of(step) {
        Some((_, Step::Stage(head))) => head.publishes && !planted!(VotePassesMessages),
        step => matches!(step, Some((_, Step::Prepare))),
    }
}

impl Forwarded {
    /// An owned copy of a command that is pending on a group, to run it again or elsewhere.
    ///
    /// `None` if it has no waiter. A deposed leader has handed such a command back to its sender,
    /// together with its identity, so a copy would be applied in addition to the sender's retry.
    pub fn again(pending: &PendingCommand, args: &Args, group: GroupId) -> Option<Self> {
        (pending.is_awaited() || planted!(SlowScriptLosesIdentity)).then(|| Self {
            group,
            database: pending.database(),
            target: pending.target,
            line: CommandLine::expecting(pending.command, *args)
                .copied()
                .into(),
        })
    }
}

impl GroupReplica {
    /// Snapshots the keys of a read and queues it for a background thread.
    #[cold]
    pub(crate) fn offload_read(
        &mut self,
        pending: PendingCommand,
        call: &Call,
        replies: &mut impl ReplySink,
    ) {
        let Some(request) = Forwarded::again(&pending, &call.args, self.id) else {
            return;
        };
        let live = self.databases.keyspace_mut(call.database);
        let mut keyspace = match has_guards(pending.command.command, &call.args) {
            true => live.for_offloaded_guards(),
            false => live.elsewhere(),
        };
        for_each_key(pending.command.command, &call.args, |at, _| {
            live.lend_to(&mut keyspace, call.args.at(at), call.now, |_| {});
        });
        let limits = replies.reply_limits();
        replies.queue_large_read(LargeRead {
            limits,
            request,
            keyspace: keyspace.into(),
            now: call.now,
            seed: call.seed,
            semantics: call.semantics,
        });
    }

    /// Starts a sliced walk if the read is KEYS and the group is large. Returns whether it did.
    pub(crate) fn begin_key_walk(
        &mut self,
        pending: &PendingCommand,
        args: &Args,
        (now, is_checked): (Timestamp, bool),
        replies: &mut impl ReplySink,
    ) -> bool {
        let is_keys = pending.command.command.name == "KEYS" || lists_all(args);
        if !is_keys || self.databases.keyspace(pending.database()).len() < SLICED_KEYS_MIN {
            return false;
        }
        let Some(request) = Forwarded::again(pending, args, self.id) else {
            return true;
        };
        let number = replies.next_walk();
        let keyspace = self.databases.keyspace_mut(pending.database());
        keyspace.begin_names(number, now);
        replies.walks(KeyWalk {
            number,
            request,
            is_checked,
            found: Vec::new(),
            keys: 0,
            took_ns: 0,
        });
        true
    }
}
