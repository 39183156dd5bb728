//! The state of memcached's `flush_all` with a delay (docs/design/transactions.md, "A delayed flush"). It is stored among the cluster's
//! settings, so it outlasts the node that took the order. Runs no flush itself.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Mutex;

use ringfort_cluster::meta::{MetaCommand, MetadataKey};
use ringfort_cluster::topology::Topology;
use ringfort_commands::{Flags, Registered, Run, Session};
use ringfort_settings::Named;

use super::{live_import, Passage};
use crate::api::FlushStep;
use crate::os::clock::{steady_clock, wall_clock};
use crate::os::lock::Lock;

/// The Unix time in milliseconds of the flush that has not begun, or 0.
const ORDERED: &str = "ringfort.flush-at";
/// The numbers of the last flush that has begun, and of the last one that has ended.
const BEGUN: &str = "ringfort.flush-begun";
const ENDED: &str = "ringfort.flush-ended";
/// Without `Capability::NUMBERED_FLUSHES`, the time of the last order that has run.
const DONE: &str = "ringfort.flushed-at";

/// Commands leave their fast paths and check the time from this long before a flush, so that a late timer lets none pass.
const NEAR_MS: u64 = 10_000;
/// Commands wait at least this long for a flush, which may need two failovers.
const WAIT_MS_MIN: u64 = 5_000;

/// The time of the flush that is ordered and has not begun.
pub fn pending(topology: &Topology) -> Option<u64> {
    let at_ms = item(topology, ORDERED);
    (at_ms > 0 && at_ms != item(topology, DONE)).then_some(at_ms)
}

/// The number of the flush that has begun and not ended. It can no longer be replaced.
pub fn running(topology: &Topology) -> Option<u64> {
    let number = item(topology, BEGUN);
    (number != item(topology, ENDED)).then_some(number)
}

/// The command that takes a step in this topology, or `None` if the step is outdated. `now_ms` is the Unix time.
pub fn command_for(topology: &Topology, step: FlushStep, now_ms: u64) -> Option<MetaCommand> {
    let items = match step {
        FlushStep::Order { at_ms } => vec![(ORDERED, at_ms), (DONE, 0)],
        // The import has made the cluster a copy of its source, which no flush of ours may change.
        FlushStep::Begin if live_import::is_on(topology) => vec![(ORDERED, 0)],
        FlushStep::Begin => {
            pending(topology).filter(|at_ms| *at_ms <= now_ms && running(topology).is_none())?;
            // The time keeps the numbers growing if the meta group restarts empty.
            let number = now_ms.max(item(topology, BEGUN) + 1);
            vec![(ORDERED, 0), (BEGUN, number)]
        }
        FlushStep::End { number } => vec![(ENDED, running(topology).filter(|it| *it == number)?)],
    };
    let encoded = |(name, value): (&str, u64)| (name.into(), Some(value.to_string().into_bytes()));
    Some(MetaCommand::SetItems {
        map: MetadataKey::Settings,
        based_on: topology.epoch,
        items: items.into_iter().map(encoded).collect(),
    })
}

/// [`FlushStep::Order`] for a cluster without `Capability::NUMBERED_FLUSHES`.
pub fn order(at_ms: u64) -> Named {
    (ORDERED.into(), at_ms.to_string())
}

/// The item with which such a cluster records that the flush ordered for this time has run.
pub fn done(at_ms: u64) -> Named {
    (DONE.into(), at_ms.to_string())
}

pub(super) fn is_item((name, value): &Named) -> bool {
    [ORDERED, DONE].contains(&name.as_str()) && value.parse::<u64>().is_ok()
}

fn item(topology: &Topology, name: &str) -> u64 {
    let number = |value: &Vec<u8>| std::str::from_utf8(value).ok()?.parse().ok();
    topology.settings.get(name).and_then(number).unwrap_or(0)
}

/// Holds back this node's commands on database 0 from the time of a flush until it has ended.
#[derive(Default)]
pub struct FlushBarrier {
    is_near: AtomicBool,
    state: Mutex<BarrierState>,
}

#[derive(Default)]
struct BarrierState {
    /// The Unix time from which commands wait.
    from_ms: Option<u64>,
    /// The steady time at which the first one had to.
    held_since_ms: Option<u64>,
}

/// For a command that was [refused](Passage::Refused) because the flush takes too long.
pub(crate) const FLUSH_OVERDUE: &str =
    "CLUSTERDOWN the delay of a flush_all has expired, but the flush has not reached all groups; the command was not applied";

impl FlushBarrier {
    /// The lock-free check for the request path. If it is false, every command may pass.
    #[inline]
    pub(crate) fn is_near(&self) -> bool {
        self.is_near.load(Relaxed)
    }

    pub(super) fn follow(&self, topology: &Topology) {
        let mut state = self.state.locked();
        let from_ms = running(topology).map(|_| 0).or(pending(topology));
        if std::mem::replace(&mut state.from_ms, from_ms) != from_ms {
            state.held_since_ms = None;
        }
        drop(state);
        self.check_time();
    }

    /// Call this at least every second while a flush is pending.
    pub fn check_time(&self) {
        let state = self.state.locked();
        let is_near = (state.from_ms).is_some_and(|it| it <= wall_clock().0 + NEAR_MS);
        self.is_near.store(is_near, Relaxed);
    }

    /// A long command delays the flush, but does not make it fail.
    pub(crate) fn restart_wait(&self) {
        self.state.locked().held_since_ms = None;
    }

    /// `wait_ms` is how long commands wait for a group without a leader.
    pub(crate) fn passage(&self, command: &Registered, session: &Session, wait_ms: u64) -> Passage {
        if !self.is_near() || session.is_own || !may_use_first_database(command, session) {
            return Passage::Open;
        }
        let mut state = self.state.locked();
        if state.from_ms.is_none_or(|it| wall_clock().0 < it) {
            return Passage::Open;
        }
        let now_ms = steady_clock().0;
        match now_ms - *state.held_since_ms.get_or_insert(now_ms) < wait_ms.max(WAIT_MS_MIN) {
            true => Passage::Wait,
            false => Passage::Refused,
        }
    }
}

fn may_use_first_database(command: &Registered, session: &Session) -> bool {
    let spec = command.command;
    if session.queue.is_some() {
        return spec.name == "EXEC";
    }
    let uses_keys = command.runs_on_groups
        || spec.flags.has(Flags::READONLY)
        || spec.flags.has(Flags::WRITE)
        || ["WATCH", "RF.FLUSHAT"].contains(&spec.name);
    let may_use_any = spec.is_scripting() || matches!(spec.run, Run::Databases(_) | Run::View(_));
    uses_keys && (session.database == 0 || may_use_any)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_commands::registry;

    /// Returns whether the step was current.
    fn take(topology: &mut Topology, step: FlushStep, now_ms: u64) -> bool {
        let Some(MetaCommand::SetItems { items, .. }) = command_for(topology, step, now_ms) else {
            return false;
        };
        let items = items.into_iter().map(|it| (it.0, it.1.unwrap()));
        topology.settings.extend(items);
        true
    }

    #[test]
    fn a_flush_begins_once_and_outlasts_a_later_order() {
        let topology = &mut Topology::default();
        take(topology, FlushStep::Order { at_ms: 500 }, 0);
        assert!(!take(topology, FlushStep::Begin, 499));
        assert!(take(topology, FlushStep::Begin, 500));
        take(topology, FlushStep::Order { at_ms: 400 }, 500);
        assert!(!take(topology, FlushStep::Begin, 500), "one is running");
        assert!(take(topology, FlushStep::End { number: 500 }, 500));
        assert!(take(topology, FlushStep::Begin, 450));
        assert!(!take(topology, FlushStep::End { number: 500 }, 500));
        assert_eq!((running(topology), pending(topology)), (Some(501), None));
    }

    #[test]
    fn only_commands_that_can_reach_the_first_database_wait() {
        let (barrier, topology) = (FlushBarrier::default(), &mut Topology::default());
        let waits = |name: &str, database| {
            let mut session = Session::new(1, String::new(), String::new(), true);
            session.database = database;
            let command = registry().find(name.as_bytes()).unwrap();
            barrier.passage(command, &session, 0) == Passage::Wait
        };
        for (ahead_ms, is_due) in [(3_600_000, false), (NEAR_MS / 2, false), (0, true)] {
            let at_ms = wall_clock().0 + ahead_ms;
            take(topology, FlushStep::Order { at_ms }, 0);
            barrier.follow(topology);
            assert_eq!(waits("GET", 0), is_due);
        }
        for name in ["SET", "SCAN", "WATCH", "FT.SEARCH", "MIGRATE", "RF.FLUSHAT"] {
            assert!(waits(name, 0) && !waits(name, 1), "{name}");
        }
        for name in ["MOVE", "COPY", "SWAPDB", "EVAL", "EVAL_RO", "FCALL"] {
            assert!(waits(name, 1), "{name}");
        }
        for name in ["PING", "INFO", "AUTH", "PUBLISH", "SHUTDOWN"] {
            assert!(!waits(name, 0), "{name}");
        }
    }
}
