//! What all parts of a run share: the agenda of events, the network, the random numbers, the
//! oracle, and the trace by which two runs are compared.

use std::collections::BTreeMap;

use ringfort_cluster::sim::rng::mix;
use ringfort_cluster::sim::{Agenda, Micros, Network, SimRng};
use ringfort_cluster::NodeId;

use crate::bugs::Bug;
use crate::clients::ClientEvent;
use crate::kernel::{self, SocketId, Wakeup};
use crate::losses::Losses;
use crate::mishaps::Mishaps;
use crate::network::Traffic;
use crate::plan::{Fault, Plan};
use crate::probe::{Probe, RaftFrame};
use crate::single_failures::Failed;
use crate::users::UsersEvent;

pub enum Event {
    Crash {
        machine: usize,
    },
    /// A thread of a node may run.
    Wake(Wakeup),
    /// The next segments from this socket arrive at its peer.
    Deliver(SocketId),
    /// The client of this socket goes on with its mishap.
    Mishap(SocketId),
    /// An intercepted frame arrives.
    RaftFrame {
        to: NodeId,
        frame: RaftFrame,
    },
    /// The simulator's periodic checks.
    Tick,
    Client(ClientEvent),
    Users(UsersEvent),
    Subscribers {
        client: usize,
    },
    Start {
        machine: usize,
    },
    /// The machine gets an empty disk, and with it a new node id.
    Rebuild {
        machine: usize,
    },
    /// The operator looks after the cluster.
    Operate,
    Fault,
    /// The machine of an absence is suspended.
    Hang {
        machine: usize,
    },
    CutOff {
        machine: usize,
    },
    /// The machines of a bit mask are cut off from the others.
    Split {
        machines: u32,
    },
    /// A lasting fault ends.
    Relief {
        fault: Fault,
        machine: usize,
    },
    /// All faults end.
    Calm,
    /// The clients stop writing, and read everything once more.
    FinalReads,
    /// Checks whether the cluster has settled.
    End,
}

pub struct Context {
    pub plan: Plan,
    pub agenda: Agenda<Event>,
    pub network: Network,
    pub rng: SimRng,
    pub probe: &'static Probe,
    pub losses: Losses,
    pub traffic: Traffic,
    pub mishaps: Mishaps,
    /// By machine: it has no power, so not even its kernel answers.
    pub is_off: Vec<bool>,
    /// With [`Plan::has_single_failures`], the latest one.
    pub failed: Option<Failed>,
    /// A bit mask of the machines of all such failures.
    pub failed_machines: u32,
    /// The end of a long pause of all nodes. No other fault begins before it.
    pub frozen_until: Micros,
    /// Clients go on until then.
    pub frozen_from: Micros,
    /// When the faults have ended.
    pub calm_since: Option<Micros>,
    /// The first check that has failed.
    pub violation: Option<String>,
    pub faults: BTreeMap<Fault, u64>,
    pub totals: BTreeMap<&'static str, u64>,
    pub trace: u64,
    is_verbose: bool,
    /// A verbose run also prints what the nodes send to each other.
    pub logs_packets: bool,
}

impl Context {
    pub fn new(plan: Plan, is_verbose: bool) -> Self {
        let mut rng = SimRng::new(plan.seed);
        let mut network = Network::new(plan.machines(), rng.fork());
        network.settings = plan.network;
        Self {
            agenda: Agenda::default(),
            network,
            rng,
            probe: Probe::install(&plan, is_verbose),
            losses: Losses::default(),
            traffic: Traffic::default(),
            mishaps: Mishaps::new(plan.seed),
            is_off: vec![false; plan.machines()],
            failed: None,
            failed_machines: 0,
            frozen_until: 0,
            frozen_from: 0,
            calm_since: None,
            violation: None,
            faults: BTreeMap::new(),
            totals: BTreeMap::new(),
            trace: plan.seed,
            is_verbose,
            logs_packets: std::env::var_os("RINGFORT_SIM_PACKETS").is_some(),
            plan,
        }
    }

    pub fn now(&self) -> Micros {
        self.agenda.now()
    }

    pub fn is_calm(&self) -> bool {
        self.calm_since.is_some()
    }

    pub fn has_bug(&self, bug: Bug) -> bool {
        self.plan.bug == Some(bug)
    }

    /// Records the outcome of a check. The run ends with the first that fails.
    pub fn check(&mut self, outcome: Result<(), String>) {
        if let Err(violation) = outcome {
            self.violation.get_or_insert(violation);
        }
    }

    pub fn add_to_trace(&mut self, number: u64) {
        self.trace = mix(self.trace ^ number).wrapping_add(1);
    }

    pub fn count(&mut self, name: &'static str, number: u64) {
        *self.totals.entry(name).or_default() += number;
    }

    pub fn count_fault(&mut self, fault: Fault) {
        *self.faults.entry(fault).or_default() += 1;
    }

    /// Prints a line, if the run is verbose.
    pub fn log(&self, line: impl FnOnce() -> String) {
        if self.is_verbose {
            print_line(&line());
        }
    }
}

pub fn print_line(line: &str) {
    let ms = kernel::with(|it| it.now()) as f64 / 1000.0;
    let line = format!("{ms:>9.3} ms  {line}\n");
    // In one write, because standard error has no buffer.
    eprint!("{line}");
}
