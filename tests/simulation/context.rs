//! What all parts of a run share: the agenda of events, the network, the random numbers, the
//! oracle, and the trace by which two runs are compared.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use ringfort::node::peer::PeerWorker;
use ringfort_cluster::sim::rng::mix;
use ringfort_cluster::sim::{Agenda, Micros, Network, SimRng};
use ringfort_cluster::NodeId;

use crate::bugs::Bug;
use crate::clients::{ClientEvent, Socket};
use crate::cluster::machine_of;
use crate::control_plane::ControlMessage;
use crate::driver::SentSnapshot;
use crate::links::Link;
use crate::losses::Losses;
use crate::oracle::Oracle;
use crate::plan::{Fault, Plan};
use crate::users::{UserCall, UsersEvent};

pub enum Event {
    /// For the process that runs on a machine. It waits while that process is paused.
    Machine(usize, MachineEvent),
    /// For one process. It is dropped if that process has ended.
    Process(ProcessId, Timer),
    Client(ClientEvent),
    Users(UsersEvent),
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

/// What arrives over the network.
pub enum MachineEvent {
    RaftFrame {
        from: PeerWorker,
        to: NodeId,
        frame: Bytes,
    },
    /// The next frames of a link are due.
    LinkData {
        link: usize,
    },
    /// The other side has accepted a link.
    LinkAccepted {
        link: usize,
    },
    Snapshot(Rc<SentSnapshot>),
    Control {
        to: NodeId,
        message: Rc<ControlMessage>,
    },
    /// So many more commands of a client's socket have arrived.
    Commands {
        socket: usize,
        count: usize,
    },
    Hangup {
        socket: usize,
    },
    User(UserCall),
}

/// The timers of a process, which in production are tokio tasks.
#[derive(Clone, Copy)]
pub enum Timer {
    Tick,
    Cycle,
    /// The next slice of background work.
    Slice,
    Turn {
        worker: usize,
    },
    /// The periodic sync of `durability everysec`.
    Sync,
    /// Reports to the controller, or runs it.
    Report,
    /// Checks how far a graceful shutdown has come.
    Shutdown {
        deadline: Micros,
    },
}

/// One process of a machine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ProcessId {
    pub machine: usize,
    /// Counts the machine's processes.
    pub life: u64,
}

/// What other nodes find when they connect to a machine.
#[derive(Clone, Copy)]
pub struct Listener {
    pub process: ProcessId,
    pub node: NodeId,
}

pub struct Context {
    pub plan: Plan,
    pub agenda: Agenda<Event>,
    pub network: Network,
    pub rng: SimRng,
    /// Shared with the hook that sees every applied entry.
    pub oracle: Rc<RefCell<Oracle>>,
    pub losses: Losses,
    /// By machine.
    pub listeners: Vec<Option<Listener>>,
    pub links: Vec<Link>,
    pub sockets: Vec<Socket>,
    /// With [`Plan::has_single_failures`], the machine that has failed last.
    pub failed: Option<usize>,
    /// When the faults have ended.
    pub calm_since: Option<Micros>,
    /// The first check that has failed.
    pub violation: Option<String>,
    pub faults: BTreeMap<Fault, u64>,
    pub totals: BTreeMap<&'static str, u64>,
    pub trace: u64,
    /// The log of the run, if it is kept.
    pub story: Option<Vec<String>>,
}

impl Context {
    pub fn new(plan: Plan) -> Self {
        let mut rng = SimRng::new(plan.seed);
        let mut network = Network::new(plan.machines(), rng.fork());
        network.settings = plan.network;
        Self {
            agenda: Agenda::default(),
            network,
            rng,
            oracle: Rc::default(),
            losses: Losses::default(),
            listeners: vec![None; plan.machines()],
            links: Vec::new(),
            sockets: Vec::new(),
            failed: None,
            calm_since: None,
            violation: None,
            faults: BTreeMap::new(),
            totals: BTreeMap::new(),
            trace: plan.seed,
            story: None,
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

    pub fn is_running(&self, process: ProcessId) -> bool {
        self.listeners[process.machine].is_some_and(|listener| listener.process == process)
    }

    /// Whether packets get through in both directions.
    pub fn connects(&self, one: usize, other: usize) -> bool {
        let (links, now) = (&self.network.links, self.now());
        links.carries(now, one, other) && links.carries(now, other, one)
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

    /// Adds a line to the story.
    pub fn log(&mut self, line: impl FnOnce() -> String) {
        let now = self.agenda.now();
        if let Some(story) = &mut self.story {
            story.push(format!("{:>9.3} ms  {}", now as f64 / 1000.0, line()));
        }
    }

    /// Sends something that the network may lose, duplicate or delay.
    pub fn send_datagram(
        &mut self,
        at: Micros,
        from: usize,
        to: NodeId,
        event: impl Fn() -> MachineEvent,
    ) {
        let to = machine_of(to);
        for arrival in self.network.send(at, from, to).into_iter().flatten() {
            self.agenda.at(arrival, Event::Machine(to, event()));
        }
    }

    pub fn send_control(&mut self, from: usize, to: NodeId, message: ControlMessage) {
        let message = Rc::new(message);
        self.send_datagram(self.now(), from, to, || MachineEvent::Control {
            to,
            message: message.clone(),
        });
    }
}
