//! Injects faults and ends them. The plan says which occur how often.

use std::io::ErrorKind;

use ringfort::durability::{DiskCall, DurabilityMode};
use ringfort_cluster::sim::{Micros, NetworkSettings, Shape};

use crate::bugs::Bug;
use crate::context::{Event, ProcessId, Timer};
use crate::driver::Process;
use crate::plan::{Fault, MILLISECOND, SECOND};
use crate::simulation::Simulation;

/// The server's limit for handing leaderships over and taking leave of the other nodes.
const SHUTDOWN_US_MAX: Micros = 4 * SECOND;

impl Simulation {
    pub fn inject_fault(&mut self) {
        let context = &mut self.context;
        let fault = context.plan.faults[context.rng.index(context.plan.faults.len())];
        let machine = context.rng.index(self.nodes.len());
        context.log(|| format!("fault: {fault:?} at machine {machine}"));
        if context.plan.has_single_failures {
            return self.fail_one_machine(fault, machine);
        }
        let next = context.rng.below(2 * context.plan.fault_every) + 1;
        context.agenda.after(next, Event::Fault);
        if self.inject(fault, machine) {
            self.context.count_fault(fault);
        }
    }

    fn fail_one_machine(&mut self, fault: Fault, machine: usize) {
        let context = &mut self.context;
        context.agenda.after(context.plan.fault_every, Event::Fault);
        context.count_fault(fault);
        context.failed = Some(machine);
        let longest = context.plan.downtime_ms_max * MILLISECOND;
        match fault {
            Fault::Crash => _ = self.crash_and_restart(machine, false),
            Fault::Pause => {
                self.nodes[machine].paused_until = context.now() + context.rng.below(longest);
            }
            _ => self.set_partition(Shape::Isolated(machine), 0, longest),
        }
    }

    /// False if the fault is not possible now.
    fn inject(&mut self, fault: Fault, machine: usize) -> bool {
        match fault {
            Fault::Crash => self.crash_and_restart(machine, false),
            Fault::PowerCut => self.power_cut(machine),
            Fault::GracefulRestart => self.begin_shutdown(machine),
            Fault::FlippedBit => self.flip_bit(machine),
            Fault::Wipe => self.wipe(machine),
            Fault::Partition | Fault::FlappingPartition => self.partition(fault),
            Fault::LeaderCutOff => self.cut_off_leader(machine),
            Fault::BadNetwork => self.bad_network(),
            Fault::ClockJump => self.clock_jump(machine),
            Fault::Pause => self.pause(machine),
            Fault::PauseOfAll => self.pause_all(),
            Fault::LinkReset => self.context.reset_links(machine),
            Fault::Join => self.join(machine),
            Fault::Leave => self.leave(machine),
            Fault::ChangeCutOff | Fault::ShardSplit => false,
            Fault::Transfer => self.transfer(fault, machine),
            // Few machines lead anything, and a short run must not depend on luck to find one.
            Fault::TransferCutOff => {
                let machines = self.nodes.len();
                (0..machines).any(|it| self.transfer(fault, (machine + it) % machines))
            }
            Fault::CrashInDiskCall
            | Fault::FullDisk
            | Fault::FailedSync
            | Fault::FailedWrite
            | Fault::ShortWrites
            | Fault::SlowDisk => self.disk_fault(fault, machine),
        }
    }

    /// Ends a process, and starts another one later. False if there is none.
    pub fn crash_and_restart(&mut self, machine: usize, power_cut: bool) -> bool {
        let Some(process) = &self.nodes[machine].process else {
            return false;
        };
        // A process that is ahead of the agenda has lived until then.
        let at = process.system.now().max(self.context.now()) + self.restart_delay();
        self.nodes[machine].crash(power_cut, &mut self.context);
        self.context.agenda.at(at, Event::Start { machine });
        true
    }

    pub fn schedule_start(&mut self, machine: usize) {
        let delay = self.restart_delay();
        self.context.agenda.after(delay, Event::Start { machine });
    }

    fn restart_delay(&mut self) -> Micros {
        let longest_ms = match self.context.is_calm() || self.context.rng.one_in(3) {
            true => 100,
            false => self.context.plan.downtime_ms_max,
        };
        self.context.rng.between(5, longest_ms) * MILLISECOND
    }

    /// Whether a node may forget what it has acknowledged: the others must be enough to go on.
    fn may_forget(&self, machine: usize) -> bool {
        self.context.losses.may_lose(machine) || self.context.has_bug(Bug::SuspectIgnored)
    }

    /// Whether a process that its disk has stopped takes its machine with it.
    pub fn draws_power_cut(&mut self, machine: usize) -> bool {
        let plan = &self.context.plan;
        let is_safe = plan.mode == DurabilityMode::Always;
        let may = is_safe || plan.faults.contains(&Fault::PowerCut) && self.may_forget(machine);
        may && self.context.rng.one_in(2)
    }

    fn power_cut(&mut self, machine: usize) -> bool {
        let is_safe = self.context.plan.mode == DurabilityMode::Always;
        let all_may = is_safe || self.context.has_bug(Bug::SuspectIgnored);
        if all_may && self.context.rng.one_in(6) {
            let machines = 0..self.nodes.len();
            return machines
                .filter(|&it| self.crash_and_restart(it, true))
                .count()
                > 0;
        }
        (is_safe || self.may_forget(machine)) && self.crash_and_restart(machine, true)
    }

    fn begin_shutdown(&mut self, machine: usize) -> bool {
        let Some(listener) = self.context.listeners[machine] else {
            return false;
        };
        let deadline = self.context.now() + SHUTDOWN_US_MAX;
        let event = Event::Process(listener.process, Timer::Shutdown { deadline });
        self.context.agenda.after(1, event);
        true
    }

    pub fn continue_shutdown(&mut self, id: ProcessId, deadline: Micros) {
        let Some(is_done) = self.step(id.machine, |process, _| process.hand_over()) else {
            return;
        };
        if !is_done && self.context.now() < deadline {
            let event = Event::Process(id, Timer::Shutdown { deadline });
            return self.context.agenda.after(20 * MILLISECOND, event);
        }
        self.context
            .log(|| format!("machine {} stops cleanly", id.machine));
        self.step(id.machine, Process::stop);
        self.crash_and_restart(id.machine, false);
    }

    fn flip_bit(&mut self, machine: usize) -> bool {
        let process = self.nodes[machine].process.as_ref();
        let Some(process) = process.filter(|_| self.may_forget(machine)) else {
            return false;
        };
        let last_segments = process.last_segments();
        self.crash_and_restart(machine, false);
        let is_damaged = self.nodes[machine].flip_bit(&last_segments, &mut self.context);
        if is_damaged {
            self.context.losses.loses(machine);
        }
        is_damaged
    }

    fn wipe(&mut self, machine: usize) -> bool {
        let process = self.nodes[machine].process.as_ref();
        let Some(process) = process.filter(|_| self.may_forget(machine)) else {
            return false;
        };
        let mut state = process.shared.cluster_state().state();
        let resurrected = match self.context.plan.bug {
            Some(Bug::WipedVoterReturns) => state.founding.is_some().then(|| {
                state.topology = None;
                state
            }),
            Some(Bug::ReplicaIdReused) => {
                state.founding = None;
                Some(state)
            }
            _ => None,
        };
        self.crash_and_restart(machine, true);
        let node = &mut self.nodes[machine];
        let generation = node.generation + u64::from(resurrected.is_none());
        node.replace_disk(generation, &mut self.context);
        node.resurrected = resurrected;
        true
    }

    fn transfer(&mut self, fault: Fault, machine: usize) -> bool {
        if self.is_busy(machine) || self.step(machine, Process::transfer_leaderships) != Some(true)
        {
            return false;
        }
        if fault == Fault::TransferCutOff {
            let after = self
                .context
                .rng
                .below(2 * self.context.plan.network.delay_us.1);
            // The leader, or a follower that may then keep its read lease.
            let machine = match self.context.rng.one_in(2) {
                true => machine,
                false => self.context.rng.index(self.nodes.len()),
            };
            self.context.agenda.after(after, Event::CutOff { machine });
        }
        true
    }

    fn cut_off_leader(&mut self, first: usize) -> bool {
        let leads = |machine: &usize| {
            let process = self.nodes[*machine].process.as_ref();
            process.is_some_and(|it| it.map_replicas(|shard| shard.leads()).contains(&true))
        };
        let machines = self.nodes.len();
        let found = (0..machines).map(|it| (first + it) % machines).find(leads);
        found.map(|machine| self.cut_off(machine)).is_some()
    }

    /// Cuts one machine off from the others, in one direction or in both.
    pub fn cut_off(&mut self, machine: usize) {
        let shapes = [Shape::Isolated, Shape::Deaf, Shape::Mute];
        let shape = shapes[self.context.rng.index(shapes.len())](machine);
        self.set_partition(shape, 0, 3 * SECOND);
    }

    /// Cuts some machines off, usually for longer than the others need to elect a leader.
    pub fn split(&mut self, machines: u32) {
        self.context.count_fault(Fault::ChangeCutOff);
        self.set_partition(Shape::Halves(machines), 0, 10 * SECOND);
    }

    fn partition(&mut self, fault: Fault) -> bool {
        let context = &mut self.context;
        let shape = context.network.links.draw(&mut context.rng);
        let flap_us = match fault {
            Fault::FlappingPartition => context.rng.between(30, 1200) * MILLISECOND,
            _ => 0,
        };
        self.set_partition(shape, flap_us, 8 * SECOND);
        true
    }

    fn set_partition(&mut self, shape: Shape, flap_us: Micros, longest: Micros) {
        self.context.log(|| format!("partition {shape:?}"));
        self.context.network.links.set(shape, flap_us);
        self.relieve_within(longest, Fault::Partition, 0);
    }

    fn bad_network(&mut self) -> bool {
        let context = &mut self.context;
        context.network.settings = NetworkSettings {
            delay_us: (50, context.rng.between(7, 180) * MILLISECOND),
            loss_per_mille: context.rng.below(300),
            duplicate_per_mille: context.rng.below(200),
            late_per_mille: context.rng.below(100),
            late_us_max: 6 * SECOND,
        };
        self.relieve_within(8 * SECOND, Fault::BadNetwork, 0);
        true
    }

    fn clock_jump(&mut self, machine: usize) -> bool {
        let rng = &mut self.context.rng;
        let longest = 1 << rng.between(10, 32);
        let by_us = rng.between(1, longest) as i64;
        let by_us = if rng.one_in(2) { by_us } else { -by_us };
        self.nodes[machine].clock.jump(by_us);
        true
    }

    fn pause(&mut self, machine: usize) -> bool {
        let until = self.context.now() + self.context.rng.between(50, 7000) * MILLISECOND;
        let node = &mut self.nodes[machine];
        node.paused_until = node.paused_until.max(until);
        let is_running = node.process.is_some();
        // A suspended machine may get its network back late, and then knows of no successor.
        if self.context.rng.one_in(3) {
            let (fault, shape) = (Fault::Partition, Shape::Isolated(machine));
            self.context.log(|| format!("partition {shape:?}"));
            self.context.network.links.set(shape, 0);
            let relief = Event::Relief { fault, machine };
            self.context.agenda.at(until + SECOND / 2, relief);
        }
        is_running
    }

    fn pause_all(&mut self) -> bool {
        let (now, rng) = (self.context.now(), &mut self.context.rng);
        let until = now + rng.between(50, 7000) * MILLISECOND;
        for node in &mut self.nodes {
            node.paused_until = node.paused_until.max(until + rng.below(100 * MILLISECOND));
        }
        true
    }

    fn disk_fault(&mut self, fault: Fault, machine: usize) -> bool {
        let rng = &mut self.context.rng;
        let node = &mut self.nodes[machine];
        let disk = &node.disk;
        match fault {
            // Also while the node is down: it then dies during recovery.
            Fault::CrashInDiskCall => disk.stop_at_call(rng.between(1, 40)),
            Fault::FullDisk => {
                disk.set_capacity(disk.used() + rng.below(8 * 1024));
                node.is_full = true;
                self.relieve_within(6 * SECOND, fault, machine);
            }
            _ if node.process.is_none() => return false,
            Fault::FailedSync => disk.fail(DiskCall::Sync, rng.below(3), ErrorKind::Other),
            Fault::FailedWrite => disk.fail(DiskCall::Write, rng.below(6), ErrorKind::Other),
            Fault::ShortWrites => disk.set_short_writes(true),
            _ => {
                node.write_delay_us = MILLISECOND << rng.between(2, 11);
                self.relieve_within(6 * SECOND, fault, machine);
            }
        }
        true
    }

    fn relieve_within(&mut self, longest: Micros, fault: Fault, machine: usize) {
        let after = self.context.rng.between(150 * MILLISECOND, longest);
        self.context
            .agenda
            .after(after, Event::Relief { fault, machine });
    }

    pub fn relieve(&mut self, fault: Fault, machine: usize) {
        let (node, context) = (&mut self.nodes[machine], &mut self.context);
        context.log(|| format!("{fault:?} ends"));
        match fault {
            Fault::Partition => context.network.links.set(Shape::Whole, 0),
            Fault::BadNetwork => context.network.settings = context.plan.network,
            Fault::FullDisk => {
                node.disk.set_capacity(u64::MAX);
                node.is_full = false;
            }
            _ => node.write_delay_us = 0,
        }
    }

    /// Ends all faults.
    pub fn calm(&mut self) {
        let now = self.context.now();
        self.context.calm_since = Some(now);
        self.relieve(Fault::Partition, 0);
        self.relieve(Fault::BadNetwork, 0);
        for node in &mut self.nodes {
            node.disk.set_capacity(u64::MAX);
            (node.is_full, node.write_delay_us) = (false, 0);
            node.paused_until = node.paused_until.min(now + SECOND);
        }
        self.context.log(|| "all faults have ended".to_string());
        self.context.agenda.after(2 * SECOND, Event::FinalReads);
        self.context.agenda.after(2200 * MILLISECOND, Event::End);
    }
}
