//! One simulated machine: a disk that outlives its processes, a clock, and the current process.

use std::panic::{catch_unwind, resume_unwind, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringfort::durability::{
    node_identity, Disk, DurabilityMode, PersistentNodeState, SharedDisk, SimDisk,
};
use ringfort::node::os::simulated::ProcessStopped;
use ringfort::node::recovery::{found, open_directory_on, Directory};
use ringfort::settings::Startup;
use ringfort_cluster::bootstrap::Founding;
use ringfort_cluster::sim::{Clock, Micros};
use ringfort_cluster::{NodeId, Topology};

use crate::cluster::{describe, founding_topology, node_id, settings, DATA_DIR};
use crate::context::{Context, Listener, ProcessId};
use crate::disk::ProcessDisk;
use crate::driver::Process;
use crate::system::System;

/// The wall clocks start within 50 seconds after this.
const EPOCH_US: u64 = 1_700_000_000_000_000;

pub struct SimNode {
    pub machine: usize,
    pub disk: SimDisk,
    pub clock: Clock,
    /// Counts the disks that it has lost.
    pub generation: u64,
    /// Counts its attempts to start a process.
    pub life: u64,
    boot: u64,
    pub process: Option<Process>,
    /// The topology with which the cluster has admitted this node.
    pub admitted_by: Option<Arc<Topology>>,
    /// What a deliberate bug puts on the disk that replaces a lost one.
    pub resurrected: Option<PersistentNodeState>,
    pub paused_until: Micros,
    pub write_delay_us: Micros,
    /// A bit on its disk has flipped, and no process has started since.
    pub is_damaged: bool,
    /// It has refused to start, and was right to.
    pub is_gone: bool,
    pub is_full: bool,
    /// It will get a new disk soon.
    pub is_to_be_rebuilt: bool,
}

/// Why no process has started.
pub enum NoStart {
    /// The disk is full, or has stopped the process.
    Disk,
    NotAdmitted,
    /// With the message to the operator.
    Refused(String),
}

/// Runs code of the node. `None` if it has stopped its process.
pub fn unless_stopped<T>(run: impl FnOnce() -> T) -> Option<T> {
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(value) => Some(value),
        Err(panic) if panic.is::<ProcessStopped>() => None,
        Err(panic) => resume_unwind(panic),
    }
}

impl SimNode {
    pub fn new(machine: usize, context: &mut Context) -> Self {
        let drift_max = context.plan.drift_ppm;
        let drift = context.rng.between(0, 2 * drift_max) as i64 - drift_max as i64;
        Self {
            machine,
            disk: new_disk(node_id(machine, 0), context),
            clock: Clock::new(drift, EPOCH_US + context.rng.below(50_000_000)),
            generation: 0,
            life: 0,
            boot: 0,
            process: None,
            admitted_by: None,
            resurrected: None,
            paused_until: 0,
            write_delay_us: 0,
            is_damaged: false,
            is_gone: false,
            is_full: false,
            is_to_be_rebuilt: false,
        }
    }

    pub fn id(&self) -> NodeId {
        node_id(self.machine, self.generation)
    }

    /// Starts a process on what the disk holds.
    pub fn start(&mut self, context: &mut Context) -> Result<(), NoStart> {
        self.life += 1;
        let (machine, life) = (self.machine, self.life);
        let id = ProcessId { machine, life };
        let system = System::new(self.boot, context.rng.next_u64(), self.clock);
        let is_forced = context.plan.two_phase_machines & 1 << machine != 0;
        system.machine.forces_two_phase_commit.set(is_forced);
        system.enter(self.clock, context.now(), 0);
        let workers = 1 + context.rng.index(context.plan.workers_max);
        let settings = settings(&context.plan, machine, life, workers);
        let disk = ProcessDisk::new(&self.disk);
        let started = unless_stopped(|| {
            let (directory, topology) = self.open(&disk, settings.startup(), context)?;
            let loaded = Process::load(id, system, disk, settings, directory, topology);
            loaded.map_err(refused)
        });
        let process = match started {
            Some(Ok(process)) => process,
            None => return Err(NoStart::Disk),
            Some(Err(NoStart::Refused(_))) if self.is_full => return Err(NoStart::Disk),
            Some(Err(no_start)) => return Err(no_start),
        };
        process.check_recovered(context);
        let node = self.id();
        context.listeners[machine] = Some(Listener { process: id, node });
        (self.is_damaged, self.paused_until) = (false, 0);
        self.process = Some(process);
        Ok(())
    }

    /// Stands in for the bootstrap protocol: founders adopt a given topology, others wait for one.
    fn open(
        &mut self,
        disk: &ProcessDisk,
        startup: &Startup,
        context: &Context,
    ) -> Result<(Directory, Arc<Topology>), NoStart> {
        let directory = open_directory_on(Arc::new(disk.clone()), startup).map_err(refused)?;
        if let Some(state) = self.resurrected.take() {
            directory.save_state(&state).map_err(refused)?;
        }
        let is_founder = self.generation == 0 && self.machine < context.plan.founders;
        let topology = match directory.topology().map_err(refused)? {
            Some(topology) => Arc::new(topology),
            None if is_founder => {
                let founding = Founding::Adopt(Box::new(founding_topology(&context.plan)));
                let founded = found(&directory, describe(self.id()), founding, startup);
                Arc::new(founded.map_err(refused)?)
            }
            None => self.admitted_by.clone().ok_or(NoStart::NotAdmitted)?,
        };
        Ok((directory, topology))
    }

    /// Ends the process, if there is one. With `power_cut` the machine restarts too.
    pub fn crash(&mut self, power_cut: bool, context: &mut Context) {
        if let Some(process) = self.process.take() {
            process.kill(context);
        }
        context.listeners[self.machine] = None;
        if !power_cut {
            return self.disk.process_crash();
        }
        if context.plan.mode == DurabilityMode::Everysec {
            context.losses.loses(self.machine);
        }
        self.boot += 1;
        self.disk.power_cut();
    }

    /// Gives the machine an empty disk, as the node of this generation.
    pub fn replace_disk(&mut self, generation: u64, context: &mut Context) {
        context.losses.loses(self.machine);
        self.generation = generation;
        self.disk = new_disk(self.id(), context);
        (self.is_damaged, self.is_gone, self.is_full) = (false, false, false);
        (self.is_to_be_rebuilt, self.admitted_by) = (false, None);
    }

    /// Flips a bit where recovery cannot mistake it for a torn write: in a snapshot, or in a log
    /// segment before the one that holds the last record.
    pub fn flip_bit(&mut self, last_segments: &[u64], context: &mut Context) -> bool {
        let is_closed = |name: &str| {
            let mut parts = name.trim_end_matches(".log").split('-').skip(1);
            let mut number = || parts.next()?.parse::<u64>().ok();
            let (worker, sequence) = (number()?, number()?);
            Some(sequence < *last_segments.get(worker as usize)?)
        };
        let mut files: Vec<(PathBuf, u64)> = Vec::new();
        for dir in ["wal", "snapshots"] {
            let parent = Path::new(DATA_DIR).join(dir);
            for name in self.disk.list(&parent).unwrap_or_default() {
                let path = parent.join(&name);
                let len = self.disk.open(&path).and_then(|file| file.len());
                let len = len.unwrap_or(0);
                if len > 0 && (dir == "snapshots" || is_closed(&name) == Some(true)) {
                    files.push((path, len));
                }
            }
        }
        let Some((path, len)) = files.get(context.rng.index(files.len())) else {
            return false;
        };
        let (machine, bit) = (self.machine, context.rng.below(len * 8));
        context.log(|| format!("machine {machine}: bit {bit} of {} flips", path.display()));
        self.is_damaged = self.disk.flip_bit(path, bit);
        self.is_damaged
    }
}

/// A disk that holds nothing but the node's id, which a real node would draw at random.
fn new_disk(id: NodeId, context: &mut Context) -> SimDisk {
    let disk = SimDisk::new(context.rng.next_u64());
    let shared: SharedDisk = Arc::new(disk.clone());
    node_identity(&shared, Path::new(DATA_DIR), None, || Ok(id.0)).expect("a new disk works");
    disk
}

fn refused(error: impl std::fmt::Display) -> NoStart {
    NoStart::Refused(error.to_string())
}
