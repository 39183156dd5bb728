//! Records slow commands and events for SLOWLOG and LATENCY.

use std::sync::{Arc, Mutex};

use ringfort_commands::latency::{LatencyLog, Sample};
use ringfort_commands::slowlog::{shortened, SlowLog, ARGUMENTS_MAX};
use ringfort_commands::{
    compression, monitor, scripting, sort_as_sent, CommandNames, Flags, Registered,
};
use ringfort_protocol::{Args, OwnedArgs};
use ringfort_settings::Settings;

use crate::os::clock::wall_clock;
use crate::os::lock::Lock;

/// A command and its duration, sent from where it ran to its client's worker, which logs it.
#[derive(Clone, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct TimedCommand {
    pub nanos: u64,
    /// For LATENCY: the command has the flag `fast`.
    pub is_fast: bool,
    /// As SLOWLOG shows them. Empty for a command that it leaves out.
    pub arguments: Vec<Vec<u8>>,
}

impl TimedCommand {
    /// Adds the keys of another part of the same command, while SLOWLOG has room for them. Parts
    /// without keys are all equal.
    pub fn add_keys_of(&mut self, part: Self) {
        let fits = self.arguments.len() + part.arguments.len() <= ARGUMENTS_MAX;
        if fits && part.arguments != self.arguments {
            self.arguments.extend(part.arguments.into_iter().skip(1));
        }
    }
}

/// The duration from which the sender of a forwarded command wants it reported, in seven bits: 1
/// for every command, `n` from 2^(n-2) microseconds. 0 asks for no report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReportFrom(pub u8);

impl ReportFrom {
    pub const NEVER: Self = Self(0);

    /// Rounds down.
    pub fn nanos(nanos: u64) -> Self {
        let log = (nanos / 1_000).checked_ilog2();
        Self(log.map_or(1, |log| log as u8 + 2))
    }

    #[inline]
    pub fn covers(self, nanos: u64) -> bool {
        self != Self::NEVER && Self::nanos(nanos).0 >= self.0
    }
}

/// The node's SLOWLOG and LATENCY records.
#[derive(Default)]
pub struct SlowLogs {
    pub slowlog: Mutex<SlowLog>,
    pub latency: Mutex<LatencyLog>,
}

/// A worker's view of the thresholds.
pub struct Slow {
    logs: Arc<SlowLogs>,
    /// The effect of `rename-command`.
    names: Option<CommandNames>,
    /// Microseconds; negative: never.
    pub threshold_us: i64,
    pub len_max: usize,
    /// Milliseconds; 0: never.
    pub latency_ms: u64,
}

impl Slow {
    pub fn new(logs: Arc<SlowLogs>, settings: &Settings) -> Self {
        let live = settings.live();
        let names = CommandNames::of(settings.startup());
        Self {
            logs,
            names,
            threshold_us: live.slowlog_log_slower_than_us,
            len_max: live.slowlog_max_len,
            latency_ms: live.latency_monitor_threshold_ms,
        }
    }

    /// Whether this duration reaches the threshold of SLOWLOG or LATENCY.
    #[inline]
    pub fn is_slow(&self, nanoseconds: u64) -> bool {
        let slow = self.threshold_us >= 0 && nanoseconds >= self.threshold_us as u64 * 1_000;
        slow || (self.latency_ms > 0 && nanoseconds >= self.latency_ms * 1_000_000)
    }

    /// The threshold of SLOWLOG in nanoseconds; `u64::MAX` if it is off.
    pub fn logged_from_ns(&self) -> u64 {
        u64::try_from(self.threshold_us).map_or(u64::MAX, |us| us.saturating_mul(1_000))
    }

    /// The lower of the thresholds of SLOWLOG and LATENCY, in nanoseconds.
    pub fn slow_from_ns(&self) -> u64 {
        match self.latency_ms {
            0 => self.logged_from_ns(),
            ms => self.logged_from_ns().min(ms.saturating_mul(1_000_000)),
        }
    }

    /// The command as its client sent it, shortened and without secrets.
    pub fn timed(&self, command: &Registered, args: &Args, nanos: u64) -> TimedCommand {
        let flags = command.command.flags;
        let mut arguments = Vec::new();
        if !flags.has(Flags::SKIP_SLOWLOG) && !args.is_empty() {
            let original = compression::original(args).map(|(_, args)| args);
            let asked =
                original.or_else(|| scripting::as_asked(args).or_else(|| sort_as_sent(args)));
            let args = asked.as_ref().map_or(*args, OwnedArgs::as_args);
            let redacted = monitor::redacted(command, &args);
            let args = redacted.as_ref().map_or(args, OwnedArgs::as_args);
            let called = self.names.as_ref().and_then(|names| names.as_called(&args));
            arguments = shortened(&called.as_ref().map_or(args, OwnedArgs::as_args));
        }
        TimedCommand {
            nanos,
            is_fast: flags.has(Flags::FAST),
            arguments,
        }
    }

    /// Adds a command to SLOWLOG and LATENCY if it reaches their thresholds. `client` is its
    /// address and name.
    pub fn record(&self, timed: TimedCommand, client: (&str, &[u8])) {
        self.note_latency(&timed);
        // No client has sent an internal command.
        let is_shown = timed
            .arguments
            .first()
            .is_some_and(|name| !name.starts_with(b"RF."));
        if timed.nanos >= self.logged_from_ns() && is_shown {
            let (at_seconds, us) = (wall_clock().0 / 1000, timed.nanos / 1_000);
            let mut slowlog = self.logs.slowlog.locked();
            slowlog.record(timed.arguments, at_seconds, us, client, self.len_max);
        }
    }

    /// Adds a command to LATENCY only.
    pub fn note_latency(&self, timed: &TimedCommand) {
        let event = match timed.is_fast {
            true => "fast-command",
            false => "command",
        };
        self.note_event(event, timed.nanos);
    }

    /// Adds an event other than a command to LATENCY, under Redis' name for it.
    #[inline]
    pub fn note_event(&self, event: &'static str, nanoseconds: u64) {
        if self.latency_ms > 0 && nanoseconds >= self.latency_ms * 1_000_000 {
            self.record_event(event, nanoseconds);
        }
    }

    #[cold]
    fn record_event(&self, event: &'static str, nanoseconds: u64) {
        let sample = Sample {
            at_seconds: wall_clock().0 / 1000,
            duration_ms: nanoseconds / 1_000_000,
        };
        self.logs.latency.locked().record(event, sample);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rounded_threshold_fits_seven_bits_and_misses_no_slow_command() {
        for nanos in [0, 999, 1_000, 10_000_000, u64::MAX] {
            let from = ReportFrom::nanos(nanos);
            assert!(from.covers(nanos) && from.0 < 128, "{nanos}");
            assert!(!ReportFrom::NEVER.covers(nanos));
        }
        assert!(!ReportFrom::nanos(10_000_000).covers(5_000_000));
    }
}
