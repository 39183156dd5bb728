//! Reads of a group's applied state: immediate ones, and those ordered between a turn's writes.

use ringfort_cluster::{Stamp, SLOTS};

use crate::reply::deferred::ELEMENTS_AT_ONCE;
use ringfort_commands::{tally, Call, CommandError, CommandResult, Registered, Run};
use ringfort_protocol::{Args, Proto, Reply};
use ringfort_store::{with_counted_lookups, with_uncounted_lookups, BegunLookup, Rng, Timestamp};

use super::changes::CheckedRead;
use super::{GroupReplica, InFlight, PendingCommand, ReplySink};

const DIVIDED: &[u8] = b"-TRYAGAIN the group was divided while the read was waiting\r\n";

impl GroupReplica {
    pub(super) fn run_reads(&mut self, turn: &InFlight, replies: &mut impl ReplySink) {
        for (at, read) in turn.commands.list.iter().enumerate() {
            let args = read.args_in(&turn.reads, &turn.commands.reads);
            self.run_read(read, &args, turn.stamp, at, replies);
        }
    }

    /// Runs the reads of this worker that wait for an RF.ANCHOR, which has just been applied.
    pub(super) fn run_anchored(
        &mut self,
        token: &[u8],
        stamp: Stamp,
        replies: &mut impl ReplySink,
    ) {
        let Some(token) = token.first_chunk().copied().map(u64::from_le_bytes) else {
            return;
        };
        let has_all_keys = self.slots().len() == usize::from(SLOTS) && self.frozen_for().is_none();
        let stamp = Stamp {
            seed: token,
            ..stamp
        };
        for (at, read) in replies.take_anchored(token).iter().enumerate() {
            let pending = PendingCommand::read(read.target, read.command, read.database);
            let args = read.args.as_args();
            match has_all_keys {
                true => with_counted_lookups(|| self.run_read(&pending, &args, stamp, at, replies)),
                false => replies.reply(&pending, &args, DIVIDED),
            }
        }
    }

    /// `at` is its position in the turn, which gives it a seed of its own.
    pub(super) fn run_read(
        &mut self,
        pending: &PendingCommand,
        args: &Args,
        stamp: Stamp,
        at: usize,
        replies: &mut impl ReplySink,
    ) {
        let clock = Timestamp(stamp.clock_ms).max(self.clock.last);
        if let Some(read) = CheckedRead::of(pending.command, args) {
            let (database, now) = (pending.database, self.read_clock(clock));
            let within = PendingCommand::read(pending.target, read.line.command, database);
            return match self.refusal_of(&read, database, now) {
                Some(refusal) => replies.answer(pending, refusal.as_bytes()),
                None if self.begin_key_walk(&within, &read.line.args, (clock, true), replies) => {}
                None if read.is_repeated => {
                    let _uncounted = tally::uncounted();
                    with_uncounted_lookups(|| {
                        self.run_read(&within, &read.line.args, stamp, at, replies)
                    })
                }
                None => self.run_read(&within, &read.line.args, stamp, at, replies),
            };
        }
        let names_keys = pending.command.first_key.is_some();
        if !names_keys && self.begin_key_walk(pending, args, (clock, false), replies) {
            return;
        }
        let mut out = std::mem::take(&mut self.scratch.reply);
        out.clear();
        // Mixed, so that neighbours get unrelated seeds, and different from those of the writes.
        let seed = Rng::new((!stamp.seed).wrapping_add(at as u64)).next_u64();
        let call = Call {
            now: clock,
            ..self.read_call(*args, pending.database, clock, seed, pending.target.proto)
        };
        let only = pending.command.command.run.only_database(call.database);
        if pending.target.untouched {
            self.databases.set_untouched(only, true);
        }
        let mut is_answered = true;
        match pending.command.command.run {
            Run::Leader => {
                let into = replies.value_sink(pending);
                self.run_leader(&call, into, &mut Reply::new(&mut out, call.proto));
            }
            _ => {
                is_answered = self.read_up_to(
                    pending.command,
                    &call,
                    replies.elements_max(pending),
                    &mut out,
                );
                replies.on_inline_read(out.len());
            }
        }
        if pending.target.untouched {
            self.databases.set_untouched(only, false);
        }
        match is_answered {
            true => replies.reply(pending, args, &out),
            false => self.offload_read(*pending, &call, replies),
        }
        self.scratch.reply = out;
        self.scratch.shrink();
    }

    /// The call of a read. Its time is never before that of the last write.
    #[inline(always)]
    pub fn read_call<'a>(
        &self,
        args: Args<'a>,
        database: u16,
        now: Timestamp,
        seed: u64,
        proto: Proto,
    ) -> Call<'a> {
        Call {
            args,
            now: self.read_clock(now),
            seed,
            database,
            proto,
            semantics: self.semantics,
        }
    }

    /// As [`GroupReplica::read_up_to`]. `key`: the started lookup of its only key, and that key's
    /// position.
    #[inline(always)]
    pub fn read_at(
        &self,
        command: &Registered,
        call: &Call,
        key: Option<(BegunLookup, usize)>,
        out: &mut Vec<u8>,
    ) -> bool {
        match key {
            Some((begun, at)) => {
                self.databases
                    .keyspace(call.database)
                    .expect_read(call.arg(at), begun, |_| {
                        self.read_up_to(command, call, ELEMENTS_AT_ONCE, out)
                    })
            }
            None => self.read_up_to(command, call, ELEMENTS_AT_ONCE, out),
        }
    }

    /// Runs a read against applied state and appends its reply to `out`.
    #[inline(always)]
    pub fn read(&self, command: &Registered, call: &Call, out: &mut Vec<u8>) {
        self.read_up_to(command, call, usize::MAX, out);
    }

    /// As [`GroupReplica::read`]. Returns false, having written nothing, if the reply has more elements.
    #[inline(always)]
    pub fn read_up_to(
        &self,
        command: &Registered,
        call: &Call,
        elements_max: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        self.read_into(
            command,
            call,
            Reply::new(out, call.proto).up_to(elements_max),
        )
    }

    /// As [`GroupReplica::read_up_to`], within the limits of `reply`.
    #[inline(always)]
    pub fn read_into(&self, command: &Registered, call: &Call, reply: Reply) -> bool {
        let _scope = self.databases.limits().read_as_client();
        answer_into(reply, |reply| match command.command.run {
            Run::Read(run) => run(self.databases.keyspace(call.database), call, reply),
            Run::View(run) => run(&self.databases, call, reply),
            _ => panic!("{} was routed as a read", command.full_name),
        })
    }
}

/// Appends the reply of `run`, or its error, to `out`. Returns false, having written nothing, if it
/// has more than `elements_max` elements.
#[inline(always)]
pub(crate) fn answer_up_to(
    proto: Proto,
    elements_max: usize,
    out: &mut Vec<u8>,
    run: impl FnOnce(&mut Reply) -> CommandResult,
) -> bool {
    answer_into(Reply::new(out, proto).up_to(elements_max), run)
}

#[inline(always)]
fn answer_into(mut reply: Reply, run: impl FnOnce(&mut Reply) -> CommandResult) -> bool {
    let mark = reply.mark();
    if let Err(error) = run(&mut reply) {
        reply.rewind(mark);
        if error == CommandError::TooLong {
            return false;
        }
        error.write(&mut reply);
    } else if reply.is_cut() {
        reply.rewind(mark);
        return false;
    }
    true
}
