//! Times commands and records them in the command statistics. Commands run back to back, so the
//! end of one is the start of the next, and the clock is read only once per command.

use ringfort_commands::{tally, Flags, Registered};
use ringfort_protocol::replies::is_null;
use ringfort_protocol::Args;

use super::{Forwarded, ReplyRouter};
use crate::reply::pieces::WaitingReply;
use crate::request::invocation::ClientCall;
use crate::request::target::{ConnKey, ReplyTo, Waiter};

/// How long a connection may run commands before it yields. A running command is not interrupted.
pub const SLICE_NS: u64 = 500_000;

/// The time slice of a connection. It starts with the connection's first command.
#[derive(Clone, Copy, Default)]
pub struct Slice {
    /// In clock ticks; 0 until the slice starts.
    end: u64,
    /// The slice had ended when the last command that was not brief finished.
    is_over: bool,
}

impl Slice {
    /// Starts the slice, unless it has started.
    #[inline]
    pub(crate) fn begin(&mut self, now: u64, ticks: u64) {
        if self.end == 0 {
            self.end = now + ticks;
        }
    }

    #[inline]
    pub(crate) fn is_over_at(&self, now: u64) -> bool {
        now > self.end && self.end > 0
    }
}

impl ReplyRouter {
    /// Applies the thresholds of the slow log and the latency monitor.
    pub fn set_slow(&mut self, threshold_us: i64, len_max: usize, latency_ms: u64) {
        self.settle();
        (self.slow.threshold_us, self.slow.len_max) = (threshold_us, len_max);
        self.slow.latency_ms = latency_ms;
        self.configure_thread();
        self.brief.set_slow(&self.slow, &self.ticks);
    }

    /// Passes the slow-log threshold to the calling thread, which times the commands of scripts.
    pub fn configure_thread(&self) {
        tally::keep_slower_than(self.slow.logged_from_ns());
    }

    /// Whether the current time slice had ended at the last clock reading.
    #[inline]
    pub fn is_slice_over(&self) -> bool {
        self.slice.is_over_at(self.since)
    }

    /// A cheaper [`Self::is_slice_over`] for use after each command. Brief commands do not update
    /// it.
    #[inline(always)]
    pub fn must_yield(&self) -> bool {
        self.slice.is_over
    }

    /// Times the next command from now, not from the end of the last one. Returns the reading.
    #[inline]
    pub fn start_clock(&mut self) -> u64 {
        self.since = self.ticks.raw();
        self.slice.begin(self.since, self.slice_ticks);
        self.since
    }

    /// Sets the duration of the command that is counted next, which was timed elsewhere.
    pub(crate) fn took(&mut self, nanos: u64) {
        let ticks = ticks_of(&self.ticks, nanos);
        self.since = self.ticks.raw().saturating_sub(ticks);
    }

    /// The nanoseconds of a clock that is cheap to read.
    #[inline]
    pub(crate) fn nanos(&self) -> u64 {
        self.ticks.delta_as_nanos(0, self.ticks.raw())
    }

    /// Counts the time since `began_ns`, a result of [`Self::nanos`], as spent on sampling.
    pub(crate) fn count_sampling(&self, began_ns: u64) {
        (self.stats.sampling_ns).add(self.nanos().saturating_sub(began_ns));
    }

    /// The last reading of `ticks`: the start of the current step, or the end of the last command.
    #[inline]
    pub fn last_reading(&self) -> u64 {
        self.since
    }

    /// Counts a command that a connection of this worker has just run.
    #[inline]
    pub fn count(&mut self, command: &Registered, args: &Args, reply: &[u8], conn: ConnKey) {
        if let Some(ticks) = self.count_brief(command, reply.first() == Some(&b'-'), 1) {
            self.count_alone(command, args, reply, conn, ticks);
        }
    }

    /// Counts a command that wrote its reply directly to the connection's output, starting at
    /// offset `mark`. Removes the reply again if the client does not want it.
    #[inline]
    pub(crate) fn end_reply(&mut self, call: &ClientCall, mark: usize) {
        let (command, args, conn) = (call.invocation.command, &call.invocation.args, call.conn);
        let is_error = self.outbox(conn).out.get(mark) == Some(&b'-');
        if let Some(ticks) = self.count_brief(command, is_error, 1) {
            let out = std::mem::take(&mut self.outbox(conn).out);
            self.count_alone(command, args, &out[mark..], conn.key(), ticks);
            self.outbox(conn).out = out;
        }
        if !call.wanted {
            self.outbox(conn).out.truncate(mark);
        }
    }

    /// Counts and answers a deferred read that took `nanos`.
    pub(crate) fn finish_read(&mut self, read: &Forwarded, reply: WaitingReply, nanos: u64) {
        self.took(nanos);
        let (args, target) = (read.args.as_args(), read.target);
        self.count_reply(read.command, &args, read.database, reply.head(), &target);
        self.complete_waiting(target, reply);
    }

    /// Counts a command that has just run on a group, for any kind of waiter.
    pub(crate) fn count_reply(
        &mut self,
        command: &'static Registered,
        args: &Args,
        database: u16,
        reply: &[u8],
        target: &ReplyTo,
    ) {
        let calls = match target.waiter {
            // A split command counts as one call, with its first part.
            Waiter::Part { part, .. } => u64::from(part == 0),
            Waiter::Eviction => {
                self.count_evicted(database, args, reply);
                1
            }
            // A retry that finds nothing keeps blocking; the command counts when it ends.
            Waiter::Blocked(_) => u64::from(!is_null(reply)),
            _ => 1,
        };
        match target.waiter {
            Waiter::Part { collector, .. } if target.worker == self.worker => {
                if let Some(ticks) = self.count_brief(command, reply.starts_with(b"-"), calls) {
                    let nanos = self.count_in_stats(command, database, reply, calls, ticks);
                    let time = &mut self.collectors[collector as usize].time;
                    time.add_local(command, args, nanos, &self.slow);
                }
            }
            _ => {
                let nanos = self.count_timed(command, database, reply, calls);
                self.note_duration(command, args, nanos, target);
            }
        }
    }

    /// Counts a command that has just run. Returns its nanoseconds, or 0 if it was brief.
    pub(crate) fn count_timed(
        &mut self,
        command: &Registered,
        database: u16,
        reply: &[u8],
        calls: u64,
    ) -> u64 {
        let ticks = self.count_brief(command, reply.starts_with(b"-"), calls);
        ticks.map_or(0, |ticks| {
            self.count_in_stats(command, database, reply, calls, ticks)
        })
    }

    /// Batches a brief, successful command. For any other, returns the ticks that it took, and the
    /// caller must count it.
    #[inline(always)]
    fn count_brief(&mut self, command: &Registered, is_error: bool, calls: u64) -> Option<u64> {
        let ended = self.ticks.raw();
        let ticks = ended.saturating_sub(self.since);
        self.since = ended;
        let (stats, clock) = (&*self.stats, &self.ticks);
        let is_brief = !is_error && self.brief.add(command.id, calls, ticks, stats, clock);
        (!is_brief).then_some(ticks)
    }

    #[inline(never)]
    fn count_alone(
        &mut self,
        command: &Registered,
        args: &Args,
        reply: &[u8],
        conn: ConnKey,
        ticks: u64,
    ) {
        let nanos = self.count_in_stats(command, self.client_database, reply, 1, ticks);
        self.add_time_to_exec(command, nanos);
        if self.slow.is_slow(nanos) {
            self.record_slow(conn, self.timed_with_inner(command, args, nanos));
        }
    }

    /// Returns `ticks` in nanoseconds.
    fn count_in_stats(
        &mut self,
        command: &Registered,
        database: u16,
        reply: &[u8],
        calls: u64,
        ticks: u64,
    ) -> u64 {
        let nanos = self.ticks.delta_as_nanos(0, ticks);
        self.slice.is_over = self.is_slice_over();
        self.stats.called_often(command.id, calls, nanos);
        if let Some(error) = reply.strip_prefix(b"-") {
            self.stats.failed(command.id);
            let command = command.command;
            let is_for_client = command.stands_for.is_some() || command.keys_within.is_some();
            let is_internal = command.flags.has(Flags::INTERNAL) && !is_for_client;
            let is_counted = command.is_scripting() && tally::is_already_counted(error);
            if !is_internal && !is_counted {
                self.stats.error_reply_in(database, error);
            }
        }
        nanos
    }

    /// Flushes batched counts. Call it before statistics are read, and at the end of a turn.
    pub fn settle(&mut self) {
        self.brief.settle(&self.stats, &self.ticks);
        if let Some(tally) = tally::take() {
            self.add_tally(&tally);
        }
    }
}

/// Converts `nanos` to ticks, rounding down.
pub fn ticks_of(clock: &quanta::Clock, nanos: u64) -> u64 {
    const MANY: u64 = 1 << 24;
    let many_nanos = clock.delta_as_nanos(0, MANY).max(1);
    let ticks = u128::from(nanos) * u128::from(MANY) / u128::from(many_nanos);
    u64::try_from(ticks).unwrap_or(u64::MAX).saturating_sub(1)
}
