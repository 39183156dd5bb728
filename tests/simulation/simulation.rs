//! One run: hands each event to the part that it concerns until the cluster has settled, and then
//! checks the clients' histories.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{catch_unwind, AssertUnwindSafe};

use ringfort::durability::DurabilityMode;
use ringfort::node::os::simulated::plant_bug;
use ringfort::node::peer::Channel;
use ringfort::node::testing::observe_applied_entries;
use ringfort::node::CYCLE_MS;
use ringfort_cluster::NodeId;

use crate::clients::Clients;
use crate::context::{Context, Event, MachineEvent, ProcessId, Timer};
use crate::driver::Process;
use crate::links::LinkEvent;
use crate::node::{unless_stopped, NoStart, SimNode};
use crate::plan::{Fault, Plan, MILLISECOND, SECOND, TICK_US};
use crate::system::seed_hash_maps;
use crate::users::Users;

/// A process that is ahead of the agenda by less than this takes events without a delay.
const AHEAD_US_MAX: u64 = MILLISECOND;

pub struct Simulation {
    pub context: Context,
    /// By machine.
    pub nodes: Vec<SimNode>,
    pub clients: Clients,
    pub users: Option<Users>,
    /// Nodes that were told to leave.
    pub leaving: BTreeSet<NodeId>,
}

pub struct RunReport {
    pub seed: u64,
    pub failure: Option<String>,
    pub trace: u64,
    pub faults: BTreeMap<Fault, u64>,
    pub totals: BTreeMap<&'static str, u64>,
    pub story: Vec<String>,
}

/// Runs a plan on a thread that has run nothing else. A panic is a failure like any other.
pub fn run_on_this_thread(plan: Plan, keeps_story: bool) -> RunReport {
    seed_hash_maps(plan.seed);
    if let Some(bug) = plan.bug {
        plant_bug(bug.name());
    }
    let mut simulation = Simulation::new(plan);
    simulation.context.story = keeps_story.then(Vec::new);
    let oracle = simulation.context.oracle.clone();
    oracle.borrow_mut().keeps_keys = keeps_story;
    observe_applied_entries(move |shard, entry| oracle.borrow_mut().applied(shard, entry));
    if catch_unwind(AssertUnwindSafe(|| simulation.run())).is_err() {
        simulation.context.check(Err(crate::campaign::last_panic()));
    }
    simulation.report()
}

impl Simulation {
    fn new(plan: Plan) -> Self {
        let mut context = Context::new(plan);
        let machines = 0..context.plan.machines();
        let nodes = machines.map(|it| SimNode::new(it, &mut context)).collect();
        for machine in 0..context.plan.founders {
            context.agenda.at(0, Event::Start { machine });
        }
        context.agenda.at(SECOND, Event::Operate);
        // A single failure must find a cluster in which every replica has started.
        let first_fault = if context.plan.has_single_failures {
            3
        } else {
            1
        };
        context.agenda.at(first_fault * SECOND, Event::Fault);
        context.agenda.at(context.plan.calm_at, Event::Calm);
        Self {
            nodes,
            clients: Clients::new(&mut context),
            users: context.plan.has_users.then(|| Users::new(&mut context)),
            leaving: BTreeSet::new(),
            context,
        }
    }

    fn run(&mut self) {
        let mut events = 0;
        while self.context.violation.is_none() {
            let (now, event) = self.context.agenda.pop().expect("timers never end");
            events += 1;
            self.context.add_to_trace(now);
            match event {
                Event::End if self.has_ended() => break,
                event => self.handle(event),
            }
            let violation = self.context.oracle.borrow_mut().violation.take();
            self.context.check(violation.map_or(Ok(()), Err));
        }
        self.context.count("events", events);
    }

    fn handle(&mut self, event: Event) {
        let is_calm = self.context.is_calm();
        match event {
            Event::Process(process, _) if !self.context.is_running(process) => {}
            Event::Machine(machine, _) | Event::Process(ProcessId { machine, .. }, _)
                if self.is_busy(machine) =>
            {
                // What waits in several sockets is read in any order.
                let until = self.busy_until(machine) + self.context.rng.below(2 * MILLISECOND);
                self.context.agenda.at(until, event);
            }
            Event::Machine(machine, event) => self.arrive(machine, event),
            Event::Process(process, timer) => self.fire(process, timer),
            Event::Client(event) => self.clients.handle(event, &mut self.context),
            Event::Users(event) => self.handle_users_event(event),
            Event::Start { machine } => self.start(machine),
            Event::Rebuild { machine } => self.rebuild(machine),
            Event::Operate => self.operate(),
            Event::Calm => self.calm(),
            Event::FinalReads => self.clients.begin_final_reads(&mut self.context),
            Event::End => self.context.agenda.after(4 * TICK_US, Event::End),
            _ if is_calm => {}
            Event::Fault => self.inject_fault(),
            Event::CutOff { machine } => self.cut_off(machine),
            Event::Split { machines } => self.split(machines),
            Event::Relief { fault, machine } => self.relieve(fault, machine),
        }
    }

    /// Until when the process of a machine is paused, or waits for its disk.
    pub fn busy_until(&self, machine: usize) -> u64 {
        let node = &self.nodes[machine];
        let until = |process: &Process| process.system.now().max(node.paused_until);
        node.process.as_ref().map_or(0, until)
    }

    pub fn is_busy(&self, machine: usize) -> bool {
        self.busy_until(machine) > self.context.now() + AHEAD_US_MAX
    }

    /// Lets the process of a machine take a step. `None` if there is none, or if it dies in it.
    pub fn step<T>(
        &mut self,
        machine: usize,
        step: impl FnOnce(&mut Process, &mut Context) -> T,
    ) -> Option<T> {
        let (node, context) = (&mut self.nodes[machine], &mut self.context);
        let process = node.process.as_mut()?;
        process
            .system
            .enter(node.clock, context.now(), node.write_delay_us);
        let done = unless_stopped(|| step(process, context));
        if done.is_some() {
            process.end_step(context);
            return done;
        }
        context.log(|| format!("machine {machine}: the disk has stopped the process"));
        let power_cut = self.draws_power_cut(machine);
        self.crash_and_restart(machine, power_cut);
        None
    }

    fn arrive(&mut self, machine: usize, event: MachineEvent) {
        let id = self.nodes[machine].id();
        match event {
            // The handshake tells the sender that another node has this address now.
            MachineEvent::RaftFrame { to, .. } | MachineEvent::Control { to, .. } if to != id => {}
            MachineEvent::RaftFrame { from, frame, .. } => {
                let event = LinkEvent::Frame(from, Channel::Raft, frame);
                self.step(machine, |process, context| {
                    process.worker(from.worker.into()).handle([event], context);
                });
            }
            MachineEvent::LinkData { link } => {
                if self
                    .context
                    .is_running(self.context.links[link].receiver.process)
                {
                    self.step(machine, |process, context| {
                        let worker = process.worker(context.links[link].from.worker.into());
                        let events = worker.links.receive(link, context);
                        worker.handle(events, context);
                    });
                }
            }
            MachineEvent::LinkAccepted { link } => {
                self.step(machine, |process, context| {
                    let worker = process.worker(context.links[link].from.worker.into());
                    worker.handle(worker.links.accepted(link), context);
                });
            }
            MachineEvent::Snapshot(snapshot) => {
                self.step(machine, |process, context| {
                    process.receive_snapshot(&snapshot, context)
                });
            }
            MachineEvent::Control { message, .. } => self.receive_control(machine, &message),
            MachineEvent::Commands { socket, count } => {
                if self.context.accept(socket) {
                    self.step(machine, |process, context| {
                        process.worker(socket).read(socket, count, context);
                    });
                }
            }
            MachineEvent::Hangup { socket } => {
                self.context.sockets[socket].is_closed = true;
                self.step(machine, |process, _| process.worker(socket).close(socket));
            }
            MachineEvent::User(call) => self.receive_user_call(machine, call),
        }
    }

    fn fire(&mut self, process: ProcessId, timer: Timer) {
        let machine = process.machine;
        let period_us = match timer {
            Timer::Tick => Some(TICK_US),
            Timer::Cycle => Some(CYCLE_MS * MILLISECOND),
            Timer::Report => Some(4 * TICK_US),
            Timer::Sync => Some(SECOND),
            Timer::Slice | Timer::Turn { .. } | Timer::Shutdown { .. } => None,
        };
        if let Some(period_us) = period_us {
            let delay = self.nodes[machine].clock.true_length(period_us);
            self.context
                .agenda
                .after(delay, Event::Process(process, timer));
        }
        match timer {
            Timer::Tick => {
                self.step(machine, Process::tick);
                self.tick_users(machine);
            }
            Timer::Cycle => _ = self.step(machine, Process::cycle),
            Timer::Slice => _ = self.step(machine, Process::slice),
            Timer::Sync => _ = self.step(machine, |process, _| process.sync()),
            Timer::Turn { worker } => {
                self.step(machine, |process, context| {
                    process.worker(worker).turn(context)
                });
            }
            Timer::Report => self.report_to_controller(machine),
            Timer::Shutdown { deadline } => self.continue_shutdown(process, deadline),
        }
    }

    fn start(&mut self, machine: usize) {
        let (node, context) = (&mut self.nodes[machine], &mut self.context);
        if node.process.is_some() || node.is_gone {
            return;
        }
        match node.start(context) {
            Ok(()) => {
                let (id, life) = (node.id().0, node.life);
                context.log(|| format!("machine {machine} starts as node {id}"));
                context.count("starts", 1);
                let is_everysec = context.plan.mode == DurabilityMode::Everysec;
                let timers = [Timer::Tick, Timer::Cycle, Timer::Report].into_iter();
                for timer in timers.chain(is_everysec.then_some(Timer::Sync)) {
                    let delay = context.rng.below(MILLISECOND);
                    context
                        .agenda
                        .after(delay, Event::Process(ProcessId { machine, life }, timer));
                }
            }
            Err(NoStart::NotAdmitted) => {
                context.agenda.after(4 * TICK_US, Event::Start { machine });
                self.ask_to_join(machine);
            }
            Err(NoStart::Disk) => {
                let power_cut = self.draws_power_cut(machine);
                self.nodes[machine].crash(power_cut, &mut self.context);
                self.schedule_start(machine);
            }
            Err(NoStart::Refused(why)) if node.is_damaged => {
                context.log(|| format!("machine {machine} refuses to start: {why}"));
                context.count("starts refused", 1);
                node.is_gone = true;
                let delay = context.rng.between(50, 4000) * MILLISECOND;
                context.agenda.after(delay, Event::Rebuild { machine });
            }
            Err(NoStart::Refused(why)) => {
                context.check(Err(format!("machine {machine} does not start: {why}")));
            }
        }
    }

    pub fn processes(&self) -> impl Iterator<Item = &Process> {
        self.nodes.iter().filter_map(|node| node.process.as_ref())
    }

    fn report(mut self) -> RunReport {
        let context = &mut self.context;
        if context.violation.is_none() {
            let checked = self.clients.check(context);
            context.check(checked);
        }
        for process in self.nodes.iter_mut().filter_map(|node| node.process.take()) {
            process.kill(context);
        }
        let (oracle, network) = (context.oracle.take(), context.network.counts);
        let settled_us = context.calm_since.map_or(0, |since| context.now() - since);
        context.totals.extend([
            ("entries", oracle.entries),
            ("digests compared", oracle.digests),
            ("elections", oracle.elections),
            ("ms to settle", settled_us / MILLISECOND),
            ("packets", network.sent),
            ("packets cut off", network.cut_off),
            ("packets lost", network.lost),
            ("packets duplicated", network.doubled),
            ("packets late", network.late),
        ]);
        let context = self.context;
        RunReport {
            seed: context.plan.seed,
            failure: context.violation,
            trace: context.trace,
            faults: context.faults,
            totals: context.totals,
            story: context.story.unwrap_or_default(),
        }
    }
}
