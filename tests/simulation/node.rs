//! One simulated machine: a disk that outlives its processes, a clock, and the current process.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;

use ringfort::durability::{node_identity, Disk, DurabilityMode, SharedDisk, SimDisk, StateKeeper};
use ringfort::node::os::simulated::Machine;
use ringfort::node::Shared;
use ringfort_cluster::sim::{Clock, Micros};
use ringfort_cluster::NodeId;

use crate::cluster::{flags, node_id, Flags, DATA_DIR};
use crate::context::Context;
use crate::disk::{DiskState, ProcessDisk};
use crate::kernel::{self, Exit};
use crate::process::Process;

/// The wall clocks start shortly after this.
pub const EPOCH_US: u64 = 1_700_000_000_000_000;

pub struct SimNode {
    pub machine: usize,
    pub disk: SimDisk,
    pub clock: Clock,
    /// The durability of its next process, and the previous one until the node has accepted a change.
    pub mode: DurabilityMode,
    pub mode_before: Option<DurabilityMode>,
    /// Counts the disks that it has lost.
    pub generation: u64,
    /// When it last got an empty disk.
    pub emptied_at: Micros,
    /// Counts its processes.
    pub life: u64,
    boot: u64,
    pub process: Option<Process>,
    /// How its last process has ended, in a scenario.
    pub exit: Option<Exit>,
    pub paused_until: Micros,
    pub disk_state: Arc<DiskState>,
    /// A bit on its disk has flipped, and no process has started since.
    pub is_damaged: bool,
    /// Its node was removed or has refused to start, and it waits for an empty disk.
    pub is_gone: bool,
}

impl SimNode {
    pub fn new(machine: usize, context: &mut Context) -> Self {
        let drift_max = context.plan.drift_ppm;
        let drift = context.rng.between(0, 2 * drift_max) as i64 - drift_max as i64;
        Self {
            machine,
            disk: new_disk(node_id(machine, 0), context),
            clock: Clock::new(
                drift,
                EPOCH_US + context.rng.below(context.plan.clock_skew_us),
            ),
            mode: context.plan.mode,
            mode_before: None,
            generation: 0,
            emptied_at: 0,
            life: 0,
            boot: 0,
            process: None,
            exit: None,
            paused_until: 0,
            disk_state: Arc::default(),
            is_damaged: false,
            is_gone: false,
        }
    }

    pub fn id(&self) -> NodeId {
        node_id(self.machine, self.generation)
    }

    /// Of its process, once that has loaded its data.
    pub fn shared(&self) -> Option<&Arc<Shared>> {
        self.process.as_ref()?.shared.as_ref()
    }

    /// Starts a process on what the disk holds, unless there is one.
    pub fn start(&mut self, context: &mut Context) {
        if self.process.is_none() && !self.is_gone {
            self.start_with(
                flags(&context.plan, self.machine, self.mode, &mut context.rng),
                context,
            );
        }
    }

    pub fn start_with(&mut self, flags: Flags, context: &mut Context) {
        assert!(self.process.is_none(), "the node is running");
        let machine = self.machine;
        (self.life, self.paused_until, context.is_off[machine]) = (self.life + 1, 0, false);
        context.log(|| format!("machine {machine} starts as node {}", self.id()));
        context.count("starts", 1);
        let (disk, state) = (self.disk.clone(), self.disk_state.clone());
        state.has_failed.store(false, Relaxed);
        state.was_full.store(false, Relaxed);
        let disk = Arc::new(ProcessDisk { disk, state });
        let system = Machine::new(disk, format!("boot {}", self.boot), context.rng.next_u64());
        let is_forced = context.plan.two_phase_machines & 1 << machine != 0;
        system.forces_two_phase_commit.set(is_forced);
        system.ages_groups.set(context.plan.ages_groups);
        system.sends_in_parts.set(context.plan.sends_in_parts);
        system.reply_part_bytes.set(context.plan.reply_part_bytes);
        if context.plan.drops_shortcuts {
            let bits = context.rng.next_u64();
            system.disabled_shortcuts.set((bits & bits >> 32) as u32);
        }
        context.probe.state().logs.remove(&machine);
        self.process = Some(Process::start(machine, system, self.clock, flags));
    }

    /// What `/readyz?caught-up` reports.
    pub fn has_caught_up(&self) -> bool {
        self.process.as_ref().is_some_and(Process::is_serving)
            && self.shared().is_some_and(|it| !it.health.is_catching_up())
    }

    pub fn step_clock(&mut self, by_us: i64) {
        self.clock.jump(by_us);
        if let Some(process) = &self.process {
            kernel::with(|it| it.set_clock(process.pid, self.clock));
        }
    }

    pub fn set_write_delay(&self, delay_us: Micros) {
        self.disk_state.write_delay_us.store(delay_us, Relaxed);
    }

    pub fn set_sync_delay(&self, delay_us: Micros) {
        self.disk_state.sync_delay_us.store(delay_us, Relaxed);
    }

    pub fn end_disk_delays(&self) {
        self.set_write_delay(0);
        self.set_sync_delay(0);
    }

    /// Whether it is paused, or has a slow disk.
    pub fn is_stalled(&self, now: Micros) -> bool {
        self.paused_until > now
            || self.disk_state.write_delay_us.load(Relaxed) > 0
            || self.disk_state.sync_delay_us.load(Relaxed) > 0
    }

    pub fn disk_has_failed(&self) -> bool {
        self.disk_state.has_failed.load(Relaxed)
    }

    pub fn disk_was_full(&self) -> bool {
        self.disk_state.was_full.load(Relaxed)
    }

    /// The file `cluster-state`. No process may be running.
    pub fn cluster_state(&self) -> Arc<StateKeeper> {
        let disk: SharedDisk = Arc::new(self.disk.clone());
        let opened = StateKeeper::open(&disk, Path::new(DATA_DIR), self.id());
        opened.expect("an intact file").0
    }

    /// Ends the process, if there is one. With `power_cut` the machine restarts too.
    pub fn crash(&mut self, power_cut: bool, context: &mut Context) {
        if let Some(process) = self.process.take() {
            process.kill(context);
        }
        context.is_off[self.machine] |= power_cut;
        if self.mode_before.unwrap_or(self.mode) == DurabilityMode::None {
            context.losses.loses(self.machine);
        }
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
        (self.generation, self.disk_state) = (generation, Arc::default());
        self.emptied_at = context.now();
        self.disk = new_disk(self.id(), context);
        (self.is_damaged, self.is_gone) = (false, false);
    }

    /// Flips a bit where recovery cannot mistake it for a torn write: in a snapshot, or in a log
    /// segment before the one that holds the last record.
    pub fn flip_bit(&mut self, last_segments: &BTreeMap<u64, u64>, context: &mut Context) -> bool {
        let is_closed = |name: &str| {
            let mut parts = name.trim_end_matches(".log").split('-').skip(1);
            let mut number = || parts.next()?.parse::<u64>().ok();
            let (worker, sequence) = (number()?, number()?);
            Some(sequence < *last_segments.get(&worker)?)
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
