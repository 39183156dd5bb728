//! Routes slow commands to SLOWLOG. They follow the path of their reply, just ahead of it. Only the
//! last worker on that path knows the client, so commands need not carry its address or name.
//!
//! A command that is split across groups is logged once, with the total time of its parts.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Arc;

use ringfort_commands::{registry, tally, Flags, Registered, Spread};
use ringfort_protocol::{Args, OwnedArgs};

use super::{Message, ReplyRouter};
use crate::clients::Client;
use crate::metrics::slowlog::{ReportFrom, Slow, TimedCommand};
use crate::reply::collector::Collector;
use crate::request::target::{ConnKey, ReplyTo, Waiter};

/// Parts and transaction steps are reported from this duration on, because many of them can add up
/// to a slow command.
const PART_REPORTED_NS: u64 = 100_000;
/// Closed connections that a worker remembers.
const DEPARTED_MAX: usize = 64;

/// The total time of a command that runs in several rounds. The rounds themselves are not logged.
#[derive(Clone, Default)]
pub struct RoundsTime(Arc<AtomicU64>);

impl RoundsTime {
    pub fn nanos(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// The time spent in the parts of a split command.
#[derive(Default)]
pub struct PartsTime {
    /// Excludes brief parts.
    nanos: u64,
    /// The command, with the keys of the local parts that ran after the total became slow.
    local: Option<Box<(&'static Registered, OwnedArgs)>>,
    /// The parts that other workers and nodes have reported.
    reported: Option<Box<TimedCommand>>,
    /// Set if the parts are one round of a command.
    pub rounds: Option<RoundsTime>,
}

impl PartsTime {
    #[inline]
    pub fn may_be_slow(&self) -> bool {
        self.local.is_some() || self.reported.is_some() || self.rounds.is_some()
    }

    pub(super) fn add_local(
        &mut self,
        command: &'static Registered,
        args: &Args,
        nanos: u64,
        slow: &Slow,
    ) {
        self.nanos += nanos;
        match &mut self.local {
            _ if !slow.is_slow(self.nanos) => {}
            None => self.local = Some(Box::new((command, OwnedArgs::copy_of(args)))),
            Some(local) if matches!(command.command.spread, Spread::ByKey(_)) => {
                local.1.extend(args.from(1));
            }
            // All parts have the same arguments.
            Some(_) => {}
        }
    }

    fn add_reported(&mut self, part: TimedCommand) {
        self.nanos = self.nanos.saturating_add(part.nanos);
        match &mut self.reported {
            None => self.reported = Some(Box::new(part)),
            Some(reported) => reported.add_keys_of(part),
        }
    }
}

impl ReplyRouter {
    /// Logs a command that is already counted if it was slow, with the slow commands it called.
    pub(crate) fn note_duration(
        &mut self,
        command: &Registered,
        args: &Args,
        nanos: u64,
        target: &ReplyTo,
    ) {
        self.add_time_to_exec(command, nanos);
        let is_wanted = match target.waiter {
            Waiter::Remote { report_from, .. } => report_from.covers(nanos),
            Waiter::Part { .. } | Waiter::Transaction { .. } => nanos >= PART_REPORTED_NS,
            _ => false,
        };
        if !is_wanted && !self.slow.is_slow(nanos) {
            return;
        }
        let timed = self.timed_with_inner(command, args, nanos);
        // The node's own maintenance is no client's command, so only LATENCY reports it.
        match target.waiter.is_nobody() && command.command.flags.has(Flags::INTERNAL) {
            true => timed.iter().for_each(|it| self.slow.note_latency(it)),
            false => self.route_slow(*target, timed),
        }
    }

    /// Logs the slow commands that a transaction or a script has just called.
    pub(crate) fn note_inner(&mut self, target: ReplyTo) {
        let inner: Vec<_> = tally::take_slow().iter().map(|it| self.timed(it)).collect();
        if !inner.is_empty() {
            self.route_slow(target, inner);
        }
    }

    /// Logs the slow scripts of a bundle that has just run, each for the client that sent it.
    pub(crate) fn note_bundle(&mut self, members: &[(ReplyTo, Args)]) {
        let (mut first, mut pending) = (0, Vec::new());
        for call in tally::take_slow() {
            pending.push(self.timed(&call));
            // A script ends after the commands that it calls.
            let is_it = |(_, own): &(ReplyTo, Args)| own.from(1).eq(call.args.as_args().from(1));
            if let Some(at) = members[first..].iter().position(is_it) {
                self.route_slow(members[first + at].0, std::mem::take(&mut pending));
                first += at + 1;
            }
        }
        self.route_slow(ReplyTo::NOBODY, pending);
    }

    /// Logs a split command whose parts have all arrived.
    #[cold]
    pub(super) fn log_slow_parts(&mut self, whole: &Collector) {
        let time = &whole.time;
        if let Some(rounds) = &time.rounds {
            rounds.0.fetch_add(time.nanos, Relaxed);
            return;
        }
        let local = time.local.as_deref();
        let local = local.map(|(command, args)| self.slow.timed(command, &args.as_args(), 0));
        let mut parts = local.into_iter().chain(time.reported.as_deref().cloned());
        if let Some(mut timed) = parts.next() {
            parts.for_each(|part| timed.add_keys_of(part));
            timed.nanos = time.nanos;
            self.route_slow(whole.target, vec![timed]);
        }
    }

    /// EXEC is counted where it is received, but its time accrues where its packed commands run.
    pub(super) fn add_time_to_exec(&self, command: &Registered, nanos: u64) {
        if command.command.keys_within.is_some() {
            let exec = registry().find(b"exec").expect("EXEC is registered");
            self.stats.called_often(exec.id, 0, nanos);
            self.stats.add_latency(exec.id, nanos);
        }
    }

    /// The slow commands that a command has called, followed by the command itself.
    #[cold]
    pub(super) fn timed_with_inner(
        &self,
        command: &Registered,
        args: &Args,
        nanos: u64,
    ) -> Vec<TimedCommand> {
        let inner = tally::take_slow().into_iter().map(|call| self.timed(&call));
        let outer = self.slow.timed(command, args, nanos);
        inner.chain([outer]).collect()
    }

    fn timed(&self, call: &tally::SlowCall) -> TimedCommand {
        let args = call.args.as_args();
        self.slow.timed(call.command, &args, call.nanoseconds)
    }

    /// The slow-report threshold to send with a forwarded command.
    #[inline]
    pub(crate) fn report_from(&self, target: &ReplyTo) -> ReportFrom {
        let from_ns = self.slow.slow_from_ns();
        match target.waiter {
            Waiter::Client { .. } => ReportFrom::nanos(from_ns),
            Waiter::Part { .. } | Waiter::Transaction { .. } => {
                ReportFrom::nanos(from_ns.min(PART_REPORTED_NS))
            }
            _ => ReportFrom::NEVER,
        }
    }

    /// Moves slow commands one hop towards their client. Must be called before their reply is sent.
    #[cold]
    pub(crate) fn route_slow(&mut self, target: ReplyTo, commands: Vec<TimedCommand>) {
        if target.worker != self.worker && !target.waiter.is_nobody() {
            return self.outgoing[usize::from(target.worker)].push(Message::Slow(target, commands));
        }
        match target.waiter {
            Waiter::Client { conn, uses, .. } => {
                self.record_slow(ConnKey { place: conn, uses }, commands);
            }
            Waiter::Run(conn) => self.record_slow(conn, commands),
            Waiter::Part { collector, .. } => {
                if let Some(Collector { time, .. }) = self.collectors.get_mut(collector as usize) {
                    commands.into_iter().for_each(|it| time.add_reported(it));
                }
            }
            Waiter::Transaction { number, .. } => {
                let steps = commands.into_iter().map(|step| (number, step));
                self.queues.slow_steps.extend(steps);
            }
            Waiter::Remote {
                caller,
                request,
                report_from,
                ..
            } if report_from != ReportFrom::NEVER => {
                // They delayed this node too.
                commands.iter().for_each(|it| self.slow.note_latency(it));
                self.queues.remote_slow.push((caller, request, commands));
            }
            _ => {
                for timed in commands {
                    self.slow.record(timed, ("", b""));
                }
            }
        }
    }

    /// A client often disconnects because a slow command exceeded its timeout. The log entry should
    /// still name it.
    pub(super) fn remember_departed(&mut self, conn: ConnKey, client: &Client) {
        self.departed.truncate(DEPARTED_MAX - 1);
        let entry = (conn, client.address.clone(), client.name());
        self.departed.push_front(entry);
    }

    /// Logs slow commands of a connection of this worker. Only LATENCY reports those that the node has sent to itself.
    #[cold]
    pub(super) fn record_slow(&self, conn: ConnKey, commands: Vec<TimedCommand>) {
        let departed = self.departed.iter().find(|(key, ..)| *key == conn);
        let (address, name) = match (self.client(conn), departed) {
            (Some(client), _) if client.is_own => {
                return commands.iter().for_each(|it| self.slow.note_latency(it));
            }
            (Some(client), _) => (&client.address[..], client.name()),
            (None, Some((_, address, name))) => (&address[..], name.clone()),
            (None, None) => ("", Vec::new()),
        };
        let is_lower_case = (self.outbox_of(conn)).is_some_and(|it| it.has_lower_case_scripts);
        for mut timed in commands {
            let is_script = |name: &&mut Vec<u8>| {
                is_lower_case && (registry().find(name)).is_some_and(|it| it.command.is_scripting())
            };
            if let Some(name) = timed.arguments.first_mut().filter(is_script) {
                name.make_ascii_lowercase();
            }
            self.slow.record(timed, (address, &name));
        }
    }
}
