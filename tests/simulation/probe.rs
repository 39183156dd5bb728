//! The code that the simulator runs on the threads of the nodes: it shows the oracle every applied
//! entry, and leaves [`Note`]s for the simulator's own thread.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use ringfort::node::group::GroupReplica;
use ringfort::node::os::reached;
use ringfort::node::os::simulated::PLANTED_BUG;
use ringfort::node::testing::{Observer, OBSERVER};
use ringfort::node::{monotonic_clock, raft, Shared, Worker};
use ringfort_cluster::sim::{Micros, SimRng};
use ringfort_cluster::{LogEntry, NodeId, Replica};
use ringfort_controller::{carry_out, BegunOrder, Order, OrderRefused};
use tracing::field::Field;
use tracing::{span, Level, Metadata, Subscriber};

use crate::bugs::{
    change_one_voter_directly, change_voters_one_by_one, forget_read_leases, plant_flaw, Bug,
};
use crate::cluster::machine_at;
use crate::context::print_line;
use crate::kernel;
use crate::long_commands::LongCommands;
use crate::oracle::Oracle;
use crate::plan::{Plan, MILLISECOND};

/// The longest time that a slow script spends on its own thread.
const COMPUTATION_US_MAX: Micros = 40 * MILLISECOND;

pub struct Probe {
    bug: Option<Bug>,
    state: Mutex<ProbeState>,
}

#[derive(Default)]
pub struct ProbeState {
    pub oracle: Oracle,
    /// From the thread that has run last.
    pub notes: Vec<Note>,
    /// Raft has to tolerate more than TCP does to it, so a bad network also loses, duplicates and
    /// reorders its frames.
    pub intercepts_raft: bool,
    is_reinjecting: bool,
    /// By machine, in a scenario.
    pub logs: BTreeMap<usize, String>,
    pub long_commands: LongCommands,
    /// Draws the times of slow scripts, if the plan has that workload.
    computations: Option<SimRng>,
}

pub enum Note {
    Loaded(Arc<Shared>),
    OrderBegun(Order),
    Intercepted(RaftFrame),
}

#[derive(Clone)]
pub struct RaftFrame {
    pub from: NodeId,
    worker: u16,
    bytes: Bytes,
}

impl Probe {
    pub fn install(plan: &Plan, is_verbose: bool) -> &'static Self {
        let (bug, state) = (plan.bug, Mutex::default());
        let probe: &'static Self = Box::leak(Box::new(Self { bug, state }));
        probe.state().oracle.keeps_keys = is_verbose;
        // A digest after each entry would take too long with the data of a scenario.
        probe.state().oracle.is_suspended = plan.is_scripted;
        probe.state().computations =
            (plan.slow_scripters > 0).then(|| SimRng::new(plan.seed ^ 0xC09E));
        let kept_in = plan.is_scripted.then_some(probe);
        OBSERVER.get_or_init(|| probe);
        if let Some(bug) = bug {
            PLANTED_BUG.get_or_init(|| bug.name());
        }
        tracing::subscriber::set_global_default(NodeLog {
            is_verbose,
            kept_in,
        })
        .expect("the first one");
        probe
    }

    pub fn state(&self) -> MutexGuard<'_, ProbeState> {
        self.state.try_lock().expect("no thread blocks with it")
    }

    /// Hands an intercepted frame to its worker.
    pub fn reinject(&'static self, frame: RaftFrame, shared: &Shared) {
        shared.task(frame.worker % shared.workers(), move |worker| {
            self.state().is_reinjecting = true;
            raft::messages::receive_frame(worker, frame.from, frame.bytes);
        });
    }
}

impl Observer for Probe {
    fn started(&self, worker: &mut Worker) {
        kernel::with(|it| it.mark_worker());
        let state = &mut *self.state();
        let held = worker.cx.groups.iter().filter(|it| it.standing.is_held);
        held.for_each(|group| state.oracle.restarted(group));
        state.notes.push(Note::Loaded(worker.shared.clone()));
    }

    fn before_turn(&self, worker: &mut Worker) {
        reached("turns", 1);
        plant_flaw(self.bug, &mut worker.raft.supports);
        for group in &mut worker.cx.groups {
            forget_read_leases(self.bug, &mut group.replica);
            if self.bug == Some(Bug::ExclusionEndsPromise) {
                group.replica.break_promise_to_excluded_leader();
            }
            self.state().oracle.note_term(group);
        }
    }

    fn applying(&self, group: &GroupReplica, entry: &LogEntry) {
        let takes = self.state().long_commands.time_of(group, entry);
        takes.into_iter().for_each(kernel::sleep);
    }

    fn applied(&self, group: &GroupReplica, entry: &LogEntry) {
        let state = &mut *self.state();
        state.oracle.applied(group, entry);
    }

    fn computing(&self) {
        reached("scripts on their own thread", 1);
        let takes = (self.state().computations.as_mut()).map(|it| it.below(COMPUTATION_US_MAX));
        let takes = takes.or(self.state().long_commands.computation);
        takes.into_iter().for_each(kernel::sleep);
    }

    fn installed(&self, group: &GroupReplica) {
        reached("snapshots received", 1);
        reached(
            "snapshots within an entry",
            group.applied_part().iter().len(),
        );
        self.state().oracle.restored(group);
    }

    fn intercepts(&self, worker: u16, from: NodeId, bytes: &Bytes) -> bool {
        let state = &mut *self.state();
        let intercepts = !std::mem::take(&mut state.is_reinjecting) && state.intercepts_raft;
        if intercepts {
            let bytes = bytes.clone();
            state.notes.push(Note::Intercepted(RaftFrame {
                from,
                worker,
                bytes,
            }));
        }
        intercepts
    }

    fn carry_out(&self, order: &Order, replica: &mut Replica) -> Result<BegunOrder, OrderRefused> {
        let begun = match self.bug {
            Some(Bug::ChangeUncheckedForOthers) => change_voters_one_by_one,
            Some(Bug::PairChangedInOneStep) => change_one_voter_directly,
            _ => carry_out,
        }(order, replica, monotonic_clock())?;
        self.state().notes.push(Note::OrderBegun(order.clone()));
        Ok(begun)
    }
}

/// Prints the nodes' log lines among the simulator's.
struct NodeLog {
    kept_in: Option<&'static Probe>,
    is_verbose: bool,
}

impl Subscriber for NodeLog {
    /// Also in a quiet run: the arguments of a line may read the clock, which takes simulated time.
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::DEBUG
    }

    fn event(&self, event: &tracing::Event<'_>) {
        let machine = || kernel::with(|it| it.address()).and_then(machine_at);
        if let Some(machine) = (self.is_verbose || self.kept_in.is_some())
            .then(machine)
            .flatten()
        {
            let mut line = format!("machine {machine} {}", event.metadata().level());
            event.record(&mut |field: &Field, value: &dyn std::fmt::Debug| {
                _ = match field.name() {
                    "message" => write!(line, " {value:?}"),
                    name => write!(line, " {name}={value:?}"),
                };
            });
            if self.is_verbose {
                print_line(&line);
            }
            if let Some(probe) = self.kept_in {
                _ = writeln!(probe.state().logs.entry(machine).or_default(), "{line}");
            }
        }
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
