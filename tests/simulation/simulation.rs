//! One run: hands each event to the part that it concerns until the cluster has settled, and then
//! checks the clients' histories.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringfort_cluster::{NodeId, Topology};
use serde::{Deserialize, Serialize};

use crate::clients::Clients;
use crate::cluster::machine_of;
use crate::context::{Context, Event};
use crate::every_command::EveryCommand;
use crate::faults::Ambush;
use crate::kernel::{self, Exit, Output, Pid, SocketId, Wakeup};
use crate::migration_target::MigrationTarget;
use crate::network::{Owner, Received};
use crate::node::SimNode;
use crate::plan::{Plan, MILLISECOND, SECOND, TICK_US};
use crate::probe::Note;
use crate::process::Process;
use crate::resets::Resets;
use crate::subscribers::Subscribers;
use crate::users::Users;

/// Twice as long as a leader may serve the waiters of a silent node.
const ORPHANED_TICKS_MAX: u64 = 16;

pub struct Simulation {
    pub context: Context,
    /// By machine.
    pub nodes: Vec<SimNode>,
    pub clients: Clients,
    pub users: Users,
    subscribers: Subscribers,
    pub migration_target: MigrationTarget,
    /// Nodes that were told to leave.
    pub leaving: BTreeSet<NodeId>,
    /// The machine that a rolling restart has reached, and the number of the process that it has stopped.
    pub rolling: Option<(usize, u64)>,
    pub ambush: Option<Ambush>,
    pub resets: Resets,
    /// The total number of elections at each tick.
    pub elections: Vec<u64>,
    /// For how many ticks the first machine has had a waiter of the second, which is paused.
    orphaned_waiters: BTreeMap<(usize, usize), u64>,
    pub has_ended: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub struct RunReport {
    pub failure: Option<String>,
    pub trace: u64,
    pub totals: BTreeMap<String, u64>,
}

impl Simulation {
    /// Needs a process of its own (`isolation.rs`). It is never dropped, as the nodes' threads use it.
    pub fn boot(plan: Plan, is_verbose: bool) -> &'static mut Self {
        kernel::boot(plan.seed, plan.kernel);
        let mut context = Context::new(plan, is_verbose);
        context.log(|| format!("{:?}", context.plan));
        let machines = 0..context.plan.machines();
        let nodes = machines.map(|it| SimNode::new(it, &mut context)).collect();
        context.agenda.at(0, Event::Tick);
        Box::leak(Box::new(Self {
            nodes,
            clients: Clients::new(&mut context),
            users: Users::new(&mut context),
            subscribers: Subscribers::new(&mut context),
            migration_target: MigrationTarget::default(),
            leaving: BTreeSet::new(),
            rolling: None,
            ambush: None,
            resets: Resets::default(),
            elections: Vec::new(),
            orphaned_waiters: BTreeMap::new(),
            has_ended: false,
            context,
        }))
    }

    /// Runs the plan with its faults.
    pub fn run(&mut self) -> RunReport {
        let Context {
            agenda, plan, rng, ..
        } = &mut self.context;
        for machine in 0..plan.founders {
            agenda.at(rng.below(20 * MILLISECOND), Event::Start { machine });
        }
        agenda.at(SECOND, Event::Operate);
        agenda.at(plan.first_fault_at, Event::Fault);
        agenda.at(plan.calm_at, Event::Calm);
        let (mut events, mut every_command) = (0, EveryCommand::new(plan));
        while self.context.violation.is_none() && !self.has_ended {
            if every_command.is_due(self) {
                every_command.run_amid_faults(self);
            }
            self.step();
            events += 1;
        }
        self.context.count("events", events);
        self.context.count("shards reset", self.shards_reset());
        if self.is_ended_by_reset() {
            self.context.count("runs ended by a reset", 1);
            self.context.violation = None;
        } else if self.context.violation.is_none() {
            let checked = self.clients.workloads.check(&mut self.context);
            let checked = checked.and_then(|()| self.check_other_ports());
            let checked = checked.and_then(|()| self.check_leftovers());
            self.context.check(checked);
            if self.context.plan.draws_every_command && self.context.violation.is_none() {
                self.nodes.iter().for_each(|it| it.disk.cancel_faults());
                let checked = every_command.run_settled(self);
                let checked = checked.and_then(|()| self.check_leftovers());
                self.context.check(checked);
            }
        }
        self.report()
    }

    /// Handles the next event.
    pub fn step(&mut self) {
        self.take_output();
        let (now, event) = self.context.agenda.pop().expect("ticks never end");
        kernel::with(|it| it.advance_to(now));
        self.context.add_to_trace(now);
        self.handle(event);
        let violation = self.context.probe.state().oracle.violation.take();
        self.context.check(violation.map_or(Ok(()), Err));
    }

    fn take_output(&mut self) {
        for output in kernel::with(|it| it.take_output()) {
            match output {
                Output::Wake(at, wakeup) => self.context.agenda.at(at, Event::Wake(wakeup)),
                Output::Send(at, from, segment) => self.context.transmit(at, from, segment),
                Output::Exited(pid, exit) => {
                    self.exited(self.machine_with(pid), exit);
                    self.take_output();
                }
            }
        }
    }

    fn handle(&mut self, event: Event) {
        let is_calm = self.context.is_calm();
        match event {
            Event::Wake(wakeup) => self.wake(wakeup),
            Event::Deliver(from) => self.deliver(from),
            Event::Mishap(socket) => {
                let owner = self.context.owner_of(socket);
                if let Some((owner, end)) = owner.zip(self.context.continue_mishap(socket)) {
                    self.receive(owner, socket, end);
                }
            }
            Event::RaftFrame { to, frame } => {
                let node = &self.nodes[machine_of(to)];
                if let Some(shared) = node.shared().filter(|_| node.id() == to) {
                    self.context.probe.reinject(frame, shared);
                }
            }
            Event::Tick => self.tick(),
            Event::Client(event) => self.clients.handle(event, &mut self.context),
            Event::Users(event) => self.users.handle(event, &mut self.context),
            Event::Subscribers { .. } if self.has_ended => {}
            Event::Subscribers { client } => self.subscribers.act(client, &mut self.context),
            Event::Start { machine } => self.nodes[machine].start(&mut self.context),
            Event::Rebuild { machine } => self.rebuild(machine),
            Event::Operate => self.operate(),
            Event::Calm if self.context.now() < self.context.plan.calm_at => {
                self.context.agenda.at(self.context.plan.calm_at, event)
            }
            Event::Fault if self.context.now() < self.context.frozen_until => {
                self.context.agenda.at(self.context.frozen_until, event)
            }
            Event::Calm => self.calm(),
            Event::FinalReads => self.clients.begin_final_reads(&mut self.context),
            Event::End => self.end_if_settled(),
            _ if is_calm => {}
            Event::Fault if self.context.plan.has_single_failures => self.fail_one_machine(),
            Event::Fault => self.inject_fault(),
            Event::Crash { machine } => _ = self.crash_and_restart(machine, false),
            Event::Hang { machine } => self.nodes[machine].paused_until = self.context.frozen_until,
            Event::CutOff { machine } => self.cut_off(machine),
            Event::Split { machines } => self.split(machines),
            Event::Relief { fault, machine } => self.relieve(fault, machine),
        }
    }

    /// Runs a thread until it blocks, unless its process is paused or busy with another one.
    fn wake(&mut self, wakeup: Wakeup) {
        if !kernel::with(|it| it.is_due(wakeup)) {
            return;
        }
        let machine = self.machine_with(wakeup.pid);
        let (node, context) = (&mut self.nodes[machine], &mut self.context);
        let is_exempt = context.plan.pauses_only_workers && !wakeup.is_worker;
        let until = match node.paused_until > context.now() && !is_exempt {
            // The pause may be cut short.
            true => {
                node.paused_until.min(context.now() + TICK_US) + context.rng.below(2 * MILLISECOND)
            }
            false => kernel::with(|it| it.busy_until(wakeup.pid)),
        };
        if until > context.now() {
            return context.agenda.at(until, Event::Wake(wakeup));
        }
        let entries = context.probe.state().oracle.entries;
        kernel::resume(wakeup);
        let has_committed = context.probe.state().oracle.entries > entries;
        let notes = std::mem::take(&mut context.probe.state().notes);
        notes.into_iter().for_each(|it| self.take_note(machine, it));
        let process = self.nodes[machine].process.as_mut();
        process.expect("it has just run").inspect(&mut self.context);
        self.check_ambush(machine, has_committed);
    }

    fn take_note(&mut self, machine: usize, note: Note) {
        let (node, context) = (&mut self.nodes[machine], &mut self.context);
        match note {
            Note::Loaded(shared) => {
                node.process.as_mut().expect("it has just run").shared = Some(shared);
                node.is_damaged = false;
                if node.mode_before.take().is_some() {
                    context.count("durability changes", 1);
                    context.losses.loses(machine);
                }
            }
            Note::OrderBegun(order) => self.cut_during_change(machine, &order),
            Note::Intercepted(frame) => {
                let (from, to) = (machine_of(frame.from), node.id());
                for at in context
                    .network
                    .send(context.now(), from, machine)
                    .into_iter()
                    .flatten()
                {
                    let frame = frame.clone();
                    context.agenda.at(at, Event::RaftFrame { to, frame });
                }
            }
        }
    }

    fn deliver(&mut self, from: SocketId) {
        self.context.deliver(from);
        let socket = from.peer();
        self.migration_target.serve(socket, &mut self.context);
        while let Some(owner) = self.context.owner_of(socket) {
            let Some(received) = self.context.read(socket) else {
                return;
            };
            self.receive(owner, socket, received);
        }
    }

    fn receive(&mut self, owner: Owner, socket: SocketId, received: Received) {
        let context = &mut self.context;
        match (owner, received) {
            (Owner::Clients(number), received) => self.clients.receive(number, received, context),
            (Owner::Subscribers(client), received) => {
                self.subscribers.receive(client, received, context)
            }
            (Owner::Users, received) => self.users.receive(socket, received, context),
            (Owner::Rude, Received::Bytes(bytes)) => {
                context.log(|| format!("{socket:?} -> {:.200}", bytes.escape_ascii().to_string()))
            }
            (Owner::Rude, Received::Closed { .. }) => {}
        }
    }

    fn tick(&mut self) {
        self.context.agenda.after(TICK_US, Event::Tick);
        self.context.answer_keepalives();
        self.elections
            .push(self.context.probe.state().oracle.elections);
        self.check_resets();
        self.continue_rolling_restart();
        for machine in 0..self.nodes.len() {
            if let Some(process) = &self.nodes[machine].process {
                process.check_leases(&mut self.context);
            }
            self.raise_false_alarms(machine);
            self.check_waiters(machine);
            self.tick_users(machine);
        }
    }

    /// What a leader pops for the client of a paused node is probably lost.
    fn check_waiters(&mut self, machine: usize) {
        let (node, now) = (&self.nodes[machine], self.context.now());
        let process = node.process.as_ref().filter(|_| !node.is_stalled(now));
        for other in &self.nodes {
            let is_orphaned =
                other.paused_until > now && process.is_some_and(|it| it.has_waiter_of(other.id()));
            let ticks = self
                .orphaned_waiters
                .entry((machine, other.machine))
                .or_default();
            *ticks = if is_orphaned { *ticks + 1 } else { 0 };
            // A worker that is paused inside a long command is still reported as executing it.
            if *ticks > ORPHANED_TICKS_MAX
                && !other.process.as_ref().is_some_and(Process::is_executing)
            {
                self.context.check(Err(format!(
                    "machine {machine} keeps a waiter of the paused machine {}",
                    other.machine
                )));
            }
        }
    }

    /// A process may end by itself only for a reason that the simulator has given it.
    fn exited(&mut self, machine: usize, exit: Exit) {
        self.context
            .log(|| format!("machine {machine} exits: {exit:?}"));
        let node = &mut self.nodes[machine];
        let was_asked = node.process.as_ref().is_some_and(|it| it.is_shutting_down);
        match exit {
            _ if self.context.plan.is_scripted => {
                node.crash(false, &mut self.context);
                node.exit = Some(exit);
            }
            Exit::Stopped if was_asked => {
                self.context.count("clean stops", 1);
                self.crash_and_restart(machine, false);
            }
            Exit::Failed(why)
                if node.mode_before.is_some() && why.starts_with("durability: cannot change") =>
            {
                node.mode = node.mode_before.take().expect("it was just checked");
                self.context.count("durability changes refused", 1);
                self.crash_and_restart(machine, false);
            }
            Exit::Failed(_) if node.is_damaged => {
                self.context.count("starts refused", 1);
                self.retire(machine);
            }
            // The name service has led its own name to another node.
            Exit::Failed(why) if why.contains("which this node would announce") => {
                self.context.count("starts refused", 1);
                self.crash_and_restart(machine, false);
            }
            Exit::Rejected(_) if self.leaving.contains(&node.id()) => self.retire(machine),
            Exit::StoppedByDisk | Exit::Aborted | Exit::Failed(_) if node.disk_has_failed() => {
                let power_cut = self.draws_power_cut(machine);
                self.crash_and_restart(machine, power_cut);
            }
            Exit::Failed(_) if node.disk_was_full() && (was_asked || node.shared().is_none()) => {
                self.crash_and_restart(machine, false);
            }
            exit => {
                let exit = match exit {
                    Exit::Failed(why) | Exit::Rejected(why) => why,
                    exit => format!("{exit:?}"),
                };
                node.crash(false, &mut self.context);
                self.context
                    .check(Err(format!("machine {machine} has ended: {exit}")));
            }
        }
    }

    fn machine_with(&self, pid: Pid) -> usize {
        let process = self.processes().find(|it| it.pid == pid);
        process.expect("it is alive").machine
    }

    pub fn processes(&self) -> impl Iterator<Item = &Process> {
        self.nodes.iter().filter_map(|node| node.process.as_ref())
    }

    /// The newest topology that any process knows.
    pub fn newest_topology(&self) -> Option<Arc<Topology>> {
        let topologies = self.processes().filter_map(Process::topology);
        topologies.max_by_key(|topology| topology.epoch)
    }

    fn report(&mut self) -> RunReport {
        let context = &mut self.context;
        for process in self.nodes.iter_mut().filter_map(|node| node.process.take()) {
            process.kill(context);
        }
        let (oracle, network) = (&context.probe.state().oracle, context.network.counts);
        let settled_us = context.calm_since.map_or(0, |since| context.now() - since);
        let limited = kernel::with(|it| it.limited_writes());
        context.totals.extend([
            ("short writes to clients", limited.short),
            ("failed writes to clients", limited.failed),
            ("entries", oracle.entries),
            ("digests compared", oracle.digests),
            ("elections", oracle.elections),
            ("ms to settle", settled_us / MILLISECOND),
            ("packets lost", network.lost),
            ("packets duplicated", network.doubled),
            ("packets late", network.late),
        ]);
        let is_one_group = context.plan.is_three_nodes_in_one_group();
        context.count("seeds of three nodes in one group", is_one_group.into());
        if context.plan.evicts_at_maxmemory {
            let evictions = context.totals.get("evictions").copied();
            context.count("evictions at maxmemory", evictions.unwrap_or(0));
        }
        let totals = context.totals.iter().map(|it| (it.0.to_string(), *it.1));
        let faults = context
            .faults
            .iter()
            .map(|it| (format!("{:?}", it.0), *it.1));
        RunReport {
            failure: context.violation.take(),
            trace: context.trace,
            totals: totals.chain(faults).collect(),
        }
    }
}
