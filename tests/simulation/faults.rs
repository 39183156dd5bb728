//! Injects faults and ends them. The plan says which occur how often.

use std::io::ErrorKind;

use ringfort::durability::{DiskCall, DurabilityMode};
use ringfort::node::raft;
use ringfort_cluster::sim::{Micros, NetworkSettings, Shape};
use ringfort_controller::{Order, Task};

use crate::bugs::Bug;
use crate::cluster::machine_of;
use crate::context::{Context, Event};
use crate::kernel::{self, NameService};
use crate::network::Firewall;
use crate::node::SimNode;
use crate::plan::{Fault, MILLISECOND, SECOND};
use crate::process::Process;
use crate::simulation::Simulation;

/// With [`Plan::has_false_alarms`](crate::plan::Plan), a worker gets one about each peer this rarely.
const TICKS_PER_FALSE_ALARM: u64 = 25;

/// Longer than a cache waits before it resets shards.
const ACCIDENT_US_MAX: Micros = 20 * SECOND;

/// Most sends are heartbeats, so half of the ambushes wait for one with a write.
const AMBUSH_WORDS: [&str; 2] = ["", "SET"];

/// A fault that waits for a node to be in the middle of something, where a random time rarely falls.
pub struct Ambush {
    fault: Fault,
    /// `None` stands for any.
    machine: Option<usize>,
    /// It counts the steps in which any machine commits an entry, not those in which its own sends.
    after_entry: bool,
    /// Otherwise, what its own machine must send.
    word: String,
    steps: u64,
}

impl Simulation {
    pub fn inject_fault(&mut self) {
        let context = &mut self.context;
        let fault = context.plan.faults[context.rng.index(context.plan.faults.len())];
        let fault = context.plan.first_fault.take().unwrap_or(fault);
        let machine = context.rng.index(self.nodes.len());
        context.log(|| format!("fault: {fault:?} at machine {machine}"));
        let next = context.rng.below(2 * context.plan.fault_every) + 1;
        context.agenda.after(next, Event::Fault);
        use Fault::{Crash, LeaderCutOff, LinkReset, Partition, Pause, PowerCut};
        if matches!(
            fault,
            Crash | PowerCut | Pause | Partition | LeaderCutOff | LinkReset
        ) && !context.rng.one_in(4)
        {
            let after_entry = context.rng.one_in(2);
            self.ambush = Some(Ambush {
                fault,
                machine: Some(machine),
                after_entry,
                word: AMBUSH_WORDS[context.rng.index(AMBUSH_WORDS.len())].into(),
                steps: context.rng.between(1, 6),
            });
            if context.plan.slow_scripters > 0 && !context.rng.one_in(4) {
                self.ambush_slow_script(fault);
            }
        } else if self.inject(fault, machine) {
            self.context.count_fault(fault);
        }
    }

    /// Lets a fault wait for a machine that sends the next slow script. The client's node sends it
    /// first. The leader then proposes it, and does so again after it has run on its own thread.
    fn ambush_slow_script(&mut self, fault: Fault) {
        self.ambush = Some(Ambush {
            fault,
            machine: None,
            after_entry: false,
            word: self.clients.workloads.slow_scripts.next_mark(),
            steps: [1, 2, 2, 2, 2, 3][self.context.rng.index(6)],
        });
    }

    /// A thread of the machine has taken a step, whose output has not left yet.
    pub fn check_ambush(&mut self, machine: usize, has_committed: bool) {
        let is_due = |it: &mut Ambush| {
            let counts = match it.after_entry {
                true => has_committed,
                false => {
                    it.machine.is_none_or(|own| own == machine)
                        && kernel::with(|kernel| kernel.is_sending(&it.word))
                }
            };
            it.steps -= u64::from(counts);
            it.steps == 0
        };
        let Some(ambush) = self.ambush.take_if(is_due) else {
            return;
        };
        let (fault, is_at_script) = (ambush.fault, ambush.machine.is_none());
        self.context
            .count("faults at slow scripts", is_at_script.into());
        self.context
            .log(|| format!("fault: {fault:?} strikes machine {machine}"));
        let written = kernel::with(|it| it.segments_in_output());
        if self.inject(fault, machine) {
            self.context.count_fault(fault);
        }
        if self.nodes[machine].process.is_none() {
            // It has died between two of its writes.
            let sent = self.context.rng.index(written + 1);
            kernel::with(|it| it.discard_segments(sent..written));
        }
    }

    /// False if the fault is not possible now.
    fn inject(&mut self, fault: Fault, machine: usize) -> bool {
        match fault {
            Fault::Crash | Fault::GracefulRestart
                if self.context.plan.is_cache() && !self.may_forget(machine) =>
            {
                false
            }
            Fault::Crash if self.context.plan.loses_quorums && self.context.rng.one_in(2) => {
                let survivor = self.context.rng.index(self.nodes.len());
                let others = (0..self.nodes.len()).filter(|it| *it != survivor);
                others
                    .filter(|it| self.crash_and_restart(*it, false))
                    .count()
                    > 0
            }
            Fault::Crash => self.crash_and_restart(machine, false),
            Fault::RollingRestart => self.begin_rolling_restart(),
            Fault::DurabilityChange => self.change_durability(machine),
            Fault::Absence => self.begin_absence(machine),
            Fault::PowerCut => self.power_cut(machine),
            Fault::GracefulRestart => self.begin_shutdown(machine),
            Fault::FlippedBit => self.flip_bit(machine),
            Fault::Wipe => self.wipe(machine),
            Fault::Partition | Fault::FlappingPartition => self.partition(fault),
            Fault::LeaderCutOff => self.cut_off_leader(machine),
            Fault::BadNetwork => self.bad_network(),
            Fault::NameOutage => self.name_outage(machine),
            Fault::Firewall => self.firewall(machine),
            Fault::ClockJump => self.clock_jump(machine),
            Fault::Pause => self.pause(machine),
            Fault::PauseOfAll => self.pause_all(),
            Fault::LongCommand => {
                let takes = self.context.rng.between(150, 4000) * MILLISECOND;
                let next = &mut self.context.probe.state().long_commands.next;
                next.replace(takes).is_none()
            }
            Fault::LinkReset => self.context.reset_links(machine),
            Fault::Join => self.join(machine),
            Fault::Leave => self.leave(machine),
            Fault::ChangeCutOff | Fault::ShardSplit | Fault::Division | Fault::GroupJoin => false,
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
        if self.nodes[machine].process.is_none() {
            return false;
        }
        if self.context.plan.loses_quorums
            && (self.shards_reset() > 0 || !self.context.losses.may_lose(machine))
        {
            self.allow_reset();
        }
        let at = self.context.now() + self.restart_delay();
        self.nodes[machine].crash(power_cut, &mut self.context);
        self.context.agenda.at(at, Event::Start { machine });
        true
    }

    fn restart_delay(&mut self) -> Micros {
        let longest_ms =
            match self.context.is_calm() || self.rolling.is_some() || self.context.rng.one_in(3) {
                true => 100,
                false => self.context.plan.downtime_ms_max,
            };
        self.context.rng.between(5, longest_ms) * MILLISECOND
    }

    /// Whether a node may forget what it has acknowledged: the others must be enough to go on.
    pub fn may_forget(&self, machine: usize) -> bool {
        let context = &self.context;
        // A cache node that is stopping is about to lose its data.
        let is_stopping = self.rolling.is_some() || self.processes().any(|it| it.is_shutting_down);
        context.losses.may_lose(machine) && !(context.plan.is_cache() && is_stopping)
            || context.plan.loses_quorums
            || context.has_bug(Bug::SuspectIgnored)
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
        let process = self.nodes[machine].process.as_mut();
        process.map(Process::terminate).is_some()
    }

    fn flip_bit(&mut self, machine: usize) -> bool {
        let process = self.nodes[machine].process.as_ref();
        let Some(process) = process.filter(|it| it.is_inspectable() && self.may_forget(machine))
        else {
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
        // The loss of the initiator during the bootstrap needs an operator (docs/replication.md).
        let has_formed = self.elections.last() > Some(&0);
        if !has_formed || !process.is_some_and(Process::is_inspectable) || !self.may_forget(machine)
        {
            return false;
        }
        self.crash_and_restart(machine, true);
        let node = &mut self.nodes[machine];
        let Some(bug @ (Bug::WipedVoterReturns | Bug::ReplicaIdReused)) = self.context.plan.bug
        else {
            node.replace_disk(node.generation + 1, &mut self.context);
            return true;
        };
        let mut state = node.cluster_state().state();
        match bug {
            Bug::WipedVoterReturns => state.topology = None,
            _ => state.founding = None,
        }
        node.replace_disk(node.generation, &mut self.context);
        node.cluster_state().change(|new| *new = state).is_ok()
    }

    /// Tells workers that other processes have ended, which may be untrue.
    pub fn raise_false_alarms(&mut self, machine: usize) {
        let (node, context) = (&self.nodes[machine], &mut self.context);
        let Some(shared) = node.shared().filter(|_| !node.is_stalled(context.now())) else {
            return;
        };
        for other in self.nodes.iter().filter(|it| it.machine != machine) {
            let is_refused =
                context.plan.refuses_when_cut && !context.connects(machine, other.machine);
            for worker in 0..shared.workers() {
                if is_refused
                    || context.plan.has_false_alarms && context.rng.one_in(TICKS_PER_FALSE_ALARM)
                {
                    let id = other.id();
                    shared.task(worker, move |it| {
                        raft::liveness::node_is_gone(&mut it.cx, id)
                    });
                }
            }
        }
    }

    /// A leader has begun to change its voters. The network parts before all replicas know of it.
    pub fn cut_during_change(&mut self, machine: usize, order: &Order) {
        let Task::ChangeVoters { promote, .. } = &order.task else {
            return;
        };
        let Some(topology) = self
            .newest_topology()
            .filter(|_| self.context.plan.cuts_changes)
        else {
            return;
        };
        let place = topology.place_or_parents(order.group);
        let promoted = promote.iter().filter_map(|id| place?.node_of(*id));
        let machines = promoted.fold(1 << machine, |all, node| all | 1 << machine_of(node));
        let within_us = 1 << self.context.rng.between(9, 14);
        let delay = self.context.rng.below(within_us);
        self.context.agenda.after(delay, Event::Split { machines });
    }

    /// Orders every leader on a machine to hand over to a random voter. False if there is none.
    pub fn transfer_leaderships(&mut self, machine: usize) -> bool {
        let (node, rng) = (&self.nodes[machine], &mut self.context.rng);
        let mut has_ordered = false;
        let order_all = |worker: &mut ringfort::node::Worker| {
            for shard in worker.cx.groups.iter().filter(|it| it.leads()) {
                let (replica, voters) = (&shard.replica, &shard.membership.voters);
                let to = voters[rng.index(voters.len())];
                let order = Order {
                    to: node.id(),
                    group: replica.group(),
                    term: replica.term(),
                    based_on: replica.epoch(),
                    task: Task::TransferLeader(to),
                };
                (worker.cx.shared).task(worker.cx.number, move |it| {
                    _ = raft::meta::execute_order(it, &order)
                });
                has_ordered |= to != replica.id();
            }
        };
        if let Some(process) = &node.process {
            process.map_workers(order_all);
        }
        has_ordered
    }

    fn transfer(&mut self, fault: Fault, machine: usize) -> bool {
        if self.nodes[machine].is_stalled(self.context.now()) || !self.transfer_leaderships(machine)
        {
            return false;
        }
        if fault == Fault::TransferCutOff {
            let (rng, machines) = (&mut self.context.rng, self.nodes.len());
            let meanwhile = rng.below(2 * self.context.plan.network.delay_us.1);
            let other = (machine + 1 + rng.index(machines - 1)) % machines;
            let (after, machine) = match rng.below(6) {
                0..=2 => (meanwhile, machine),
                3 => (meanwhile, other),
                // A follower that hears nothing of the transfer keeps its read lease.
                _ => (0, other),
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
        context.probe.state().intercepts_raft = true;
        self.relieve_within(8 * SECOND, Fault::BadNetwork, 0);
        true
    }

    fn name_outage(&mut self, machine: usize) -> bool {
        let kinds = [
            NameService::Fails,
            NameService::Slow,
            NameService::Wrong(machine),
        ];
        let kind = kinds[self.context.rng.index(kinds.len())];
        kernel::with(|it| it.name_service = kind);
        self.relieve_within(ACCIDENT_US_MAX, Fault::NameOutage, machine);
        true
    }

    fn firewall(&mut self, machine: usize) -> bool {
        let context = &mut self.context;
        context.traffic.firewall = Some(Firewall {
            machine: context.rng.one_in(2).then_some(machine),
            refuses: context.plan.refuses_when_cut,
        });
        self.relieve_within(ACCIDENT_US_MAX, Fault::Firewall, machine);
        true
    }

    fn clock_jump(&mut self, machine: usize) -> bool {
        let rng = &mut self.context.rng;
        let longest = 1 << rng.between(10, 32);
        let by_us = rng.between(1, longest) as i64;
        let by_us = if rng.one_in(2) { by_us } else { -by_us };
        self.nodes[machine].step_clock(by_us);
        true
    }

    fn pause(&mut self, machine: usize) -> bool {
        let until = self.context.now()
            + self.context.rng.between(50, self.context.plan.pause_ms_max) * MILLISECOND;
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

    fn begin_absence(&mut self, machine: usize) -> bool {
        let (now, context) = (self.context.now(), &mut self.context);
        if context.frozen_until > 0 || !self.nodes[machine].has_caught_up() {
            return false;
        }
        let until = now + context.rng.between(16, 22) * SECOND;
        context.network.links.set(Shape::Deaf(machine), 0);
        context.frozen_until = until;
        // Until then it sends requests whose outcome it never learns.
        let deaf_us = context.rng.between(100, 400) * MILLISECOND;
        context.agenda.after(deaf_us, Event::Hang { machine });
        context.plan.calm_at += until - now;
        context.frozen_from = now + SECOND;
        let fault = Fault::Partition;
        context.agenda.at(until, Event::Relief { fault, machine });
        for machine in (0..self.nodes.len()).filter(|it| *it != machine) {
            context.agenda.at(now + SECOND, Event::Crash { machine });
        }
        true
    }

    fn pause_all(&mut self) -> bool {
        let (now, rng) = (self.context.now(), &mut self.context.rng);
        let mut until = now + rng.between(50, 7000) * MILLISECOND;
        if rng.one_in(4) {
            // Longer than every timeout, after which the other faults go on.
            until += 12 * SECOND;
            self.context.frozen_until = until;
            self.context.plan.calm_at += until - now;
        }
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
                self.relieve_within(6 * SECOND, fault, machine);
            }
            _ if node.process.is_none() => return false,
            Fault::FailedSync => disk.fail(DiskCall::Sync, rng.below(3), ErrorKind::Other),
            Fault::FailedWrite => disk.fail(DiskCall::Write, rng.below(6), ErrorKind::Other),
            Fault::ShortWrites => disk.set_short_writes(true),
            _ => {
                let set = [SimNode::set_write_delay, SimNode::set_sync_delay][rng.index(2)];
                set(node, MILLISECOND << rng.between(2, 11));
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
            Fault::BadNetwork => {
                context.network.settings = context.plan.network;
                context.probe.state().intercepts_raft = false;
            }
            Fault::NameOutage => kernel::with(|it| it.name_service = NameService::Works),
            Fault::Firewall => context.traffic.firewall = None,
            Fault::FullDisk => node.disk.set_capacity(u64::MAX),
            _ => node.end_disk_delays(),
        }
    }

    /// Ends all faults.
    pub fn calm(&mut self) {
        let now = self.context.now();
        self.context.calm_since = Some(now);
        (self.rolling, self.ambush) = (None, None);
        self.context.probe.state().long_commands = Default::default();
        for fault in [
            Fault::Partition,
            Fault::BadNetwork,
            Fault::NameOutage,
            Fault::Firewall,
        ] {
            self.relieve(fault, 0);
        }
        for node in &mut self.nodes {
            node.disk.set_capacity(u64::MAX);
            node.end_disk_delays();
            node.paused_until = node.paused_until.min(now + SECOND);
        }
        self.context.log(|| "all faults have ended".to_string());
        self.context.agenda.after(2 * SECOND, Event::FinalReads);
        self.context.agenda.after(2200 * MILLISECOND, Event::End);
    }
}

/// To be called after each step of a node that has split a shard and not yet saved the new one.
pub fn crash_during_split(machine: usize, context: &mut Context) {
    if context.plan.faults.contains(&Fault::CrashInDiskCall) && context.rng.one_in(60) {
        context.agenda.after(0, Event::Crash { machine });
    }
}
