//! Stands in for `server::control_plane`: nodes report to the leader of the meta group, whose real
//! [`Controller`] proposes changes and sends orders. Newer topologies come back with the answers.
//! Also the operator, who adds and removes nodes.

mod user_changes;

use std::rc::Rc;
use std::sync::Arc;

use ringfort::node::{look_at_wall_clock, monotonic_clock};
use ringfort_cluster::controller::{Controller, ControllerAction, NodeReport, NodeUsage, Order};
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::placement::Reservation;
use ringfort_cluster::sim::Micros;
use ringfort_cluster::topology::Node;
use ringfort_cluster::{Epoch, NodeId, ShardId, ShardMap, Slot, Term, Topology, SLOTS};

use crate::cluster::{controller_limits, describe, machine_of};
use crate::context::{Context, Event, MachineEvent};
use crate::driver::Process;
use crate::plan::{Fault, MILLISECOND, TICK_US, VOTERS};
use crate::simulation::Simulation;
use user_changes::UserChanges;
pub use user_changes::{ChangeAnswer, ChangeRequest};

const OPERATE_EVERY: Micros = 600 * MILLISECOND;
/// The server's timeout for a report.
const REPORT_US_MAX: Micros = 700 * MILLISECOND;

/// `is_relayed`: a node that is not the leader has passed it on, and no other will.
pub enum ControlMessage {
    Report {
        report: Box<(NodeReport, NodeUsage)>,
        is_relayed: bool,
    },
    Propose {
        command: MetaCommand,
        is_relayed: bool,
    },
    Order(Order),
    Reserve(Vec<Reservation>),
    Topology(Arc<Topology>),
    /// The leader has taken a report.
    Taken {
        at: Micros,
        topology: Arc<Topology>,
    },
    ChangeUsers {
        request: ChangeRequest,
        origin: NodeId,
    },
    UsersChanged(ChangeAnswer),
}

/// What a process keeps for the control plane.
#[derive(Default)]
pub struct ControlState {
    /// While it leads the meta group, with the term.
    controller: Option<(Term, Controller)>,
    /// Of the topology that is on disk.
    stored: Epoch,
    users: UserChanges,
}

impl Process {
    /// Whether it runs the controller, and that finds no node with room for a replica of the shard.
    pub fn lacks_room_for(&self, shard: ShardId) -> bool {
        let controller = self.control.controller.as_ref();
        controller.is_some_and(|(_, it)| it.shortage().shards.contains(&shard))
    }

    fn report_or_control(&mut self, any_node: NodeId, context: &mut Context) {
        let (machine, topology) = (self.id.machine, self.topology());
        if std::mem::replace(&mut self.control.stored, topology.epoch) != topology.epoch {
            // A full disk: the server only logs this.
            let _ = self.shared.topology.keep_newest();
        }
        // Clocks are not compared between nodes here: each node takes its own for right.
        self.shared
            .clock_check
            .compared_with_one(0, look_at_wall_clock());
        if self.is_shutting_down {
            return;
        }
        let report = (self.report(), self.usage());
        if self.is_removed() || self.meta_term().is_none() {
            self.control.controller = None;
            // The server turns to other nodes when the leader does not answer. Here some reports
            // go to other nodes at once, which relay them.
            let may_be_stale = self.is_removed() || context.rng.one_in(4);
            let to = self.meta_leader().filter(|_| !may_be_stale);
            let (report, is_relayed) = (Box::new(report), false);
            let message = ControlMessage::Report { report, is_relayed };
            return context.send_control(machine, to.unwrap_or(any_node), message);
        }
        self.take_report(report, context);
        self.shared.users.confirm();
        self.spread_topology(context);
        let (_, controller) = self.control.controller.as_mut().expect("it leads");
        let actions = controller.tick(monotonic_clock(), &topology);
        for (node, reservations) in controller.reservations_due(monotonic_clock()) {
            context.send_control(machine, node, ControlMessage::Reserve(reservations));
        }
        for action in actions {
            match action {
                ControllerAction::Propose(command) => self.propose(&command, context),
                ControllerAction::Order(order) => {
                    context.send_control(machine, order.to, ControlMessage::Order(order));
                }
            }
        }
    }

    /// As the leader of the meta group.
    fn take_report(&mut self, (report, usage): (NodeReport, NodeUsage), context: &Context) {
        let term = self.meta_term().expect("it leads");
        let control = &mut self.control;
        if control.controller.as_ref().is_none_or(|it| it.0 != term) {
            let controller = Controller::new(controller_limits(&context.plan));
            control.controller = Some((term, controller));
            control.users.known.clear();
        }
        control.users.known.insert(report.node.id, report.epoch);
        let (_, controller) = control.controller.as_mut().expect("it was just made");
        let node = report.node.id;
        controller.heard(report, monotonic_clock());
        controller.heard_usage(node, usage);
    }

    /// Sends the topology to the nodes that have reported an older one.
    fn spread_topology(&self, context: &mut Context) {
        let (topology, known) = (self.topology(), &self.control.users.known);
        let is_behind = |id: &&NodeId| known.get(id).is_none_or(|it| *it < topology.epoch);
        for id in topology.nodes.keys().filter(is_behind) {
            context.send_control(
                self.id.machine,
                *id,
                ControlMessage::Topology(topology.clone()),
            );
        }
    }

    fn receive_control(&mut self, message: &ControlMessage, context: &mut Context) {
        let (machine, topology) = (self.id.machine, self.topology());
        let leads = self.meta_term().is_some();
        let relay_to = self.meta_leader().filter(|_| !leads);
        match message {
            ControlMessage::Topology(topology) => _ = self.shared.topology.offer(topology.clone()),
            ControlMessage::Taken { at, topology } => {
                self.shared.topology.offer(topology.clone());
                if context.now() - at < REPORT_US_MAX {
                    self.shared.users.confirm();
                }
            }
            ControlMessage::Report { report, .. } if leads => {
                self.take_report((**report).clone(), context);
                let at = context.now();
                context.send_control(
                    machine,
                    report.0.node.id,
                    ControlMessage::Taken { at, topology },
                );
            }
            ControlMessage::Report { report, is_relayed } => {
                if report.0.epoch < topology.epoch {
                    context.send_control(
                        machine,
                        report.0.node.id,
                        ControlMessage::Topology(topology),
                    );
                }
                if let Some(leader) = relay_to.filter(|_| !is_relayed) {
                    let (report, is_relayed) = (report.clone(), true);
                    context.send_control(
                        machine,
                        leader,
                        ControlMessage::Report { report, is_relayed },
                    );
                }
            }
            // This tells a node that it was admitted, or removed before it had heard so.
            ControlMessage::Propose {
                command: MetaCommand::Join { node, .. },
                ..
            } if topology.nodes.contains_key(&node.id)
                || topology.removed.contains_key(&node.id) =>
            {
                context.send_control(machine, node.id, ControlMessage::Topology(topology));
            }
            ControlMessage::Propose { command, .. } if leads => self.propose(command, context),
            ControlMessage::Propose {
                command,
                is_relayed,
            } => {
                if let Some(leader) = relay_to.filter(|_| !is_relayed) {
                    let (command, is_relayed) = (command.clone(), true);
                    context.send_control(
                        machine,
                        leader,
                        ControlMessage::Propose {
                            command,
                            is_relayed,
                        },
                    );
                }
            }
            ControlMessage::Reserve(reservations) => self.reserve_room(reservations.clone()),
            ControlMessage::Order(order) => _ = self.obey(order, context),
            ControlMessage::ChangeUsers { request, origin } => {
                self.begin_user_change(request, *origin, context);
            }
            ControlMessage::UsersChanged(answer) => self.control.users.answers.push(answer.clone()),
        }
    }

    fn is_removed(&self) -> bool {
        self.topology().removed.contains_key(&self.shared.node_id())
    }
}

impl Simulation {
    pub fn report_to_controller(&mut self, machine: usize) {
        let any_node = self.any_founder();
        let removed = self.step(machine, |process, context| {
            process.report_or_control(any_node, context);
            process
                .is_removed()
                .then(|| process.map_replicas(|_| ()).is_empty())
        });
        // A replica id that was assigned and never used stays with a removed node until the
        // membership of its group changes.
        if removed
            .flatten()
            .is_some_and(|is_empty| is_empty || self.context.losses.may_lose(machine))
        {
            self.schedule_rebuild(machine);
        }
    }

    pub fn receive_control(&mut self, machine: usize, message: &ControlMessage) {
        let node = &mut self.nodes[machine];
        match message {
            ControlMessage::Topology(topology) if node.process.is_none() => {
                let id = node.id();
                if topology.nodes.contains_key(&id) || topology.removed.contains_key(&id) {
                    node.admitted_by = Some(topology.clone());
                }
            }
            _ => {
                _ = self.step(machine, |process, context| {
                    process.receive_control(message, context)
                })
            }
        }
    }

    /// The node at one of the addresses with which all nodes are started.
    fn any_founder(&mut self) -> NodeId {
        self.nodes[self.context.rng.index(self.context.plan.founders)].id()
    }

    pub fn ask_to_join(&mut self, machine: usize) {
        let (to, node) = (self.any_founder(), describe(self.nodes[machine].id()));
        let command = MetaCommand::Join {
            cluster_id: None,
            node,
        };
        let is_relayed = false;
        self.context.send_control(
            machine,
            to,
            ControlMessage::Propose {
                command,
                is_relayed,
            },
        );
    }

    /// The newest topology that any process knows.
    pub fn newest_topology(&self) -> Option<Arc<Topology>> {
        let topologies = self.processes().map(Process::topology);
        topologies.max_by_key(|topology| topology.epoch)
    }

    /// Sends an operator's command to the leader of the meta group.
    fn command(&mut self, command: MetaCommand) {
        let Some(to) = self.processes().find_map(Process::meta_leader) else {
            return;
        };
        let is_relayed = true;
        let message = Rc::new(ControlMessage::Propose {
            command,
            is_relayed,
        });
        let event = Event::Machine(machine_of(to), MachineEvent::Control { to, message });
        self.context.agenda.after(MILLISECOND, event);
    }

    /// Removes nodes that were drained, and those whose machine is another node by now.
    pub fn operate(&mut self) {
        self.context.agenda.after(OPERATE_EVERY, Event::Operate);
        let Some(topology) = self.newest_topology() else {
            return;
        };
        self.split_a_shard(&topology);
        for &Node {
            id: node, draining, ..
        } in topology.nodes.values()
        {
            if draining && topology.groups_that_need(node) == 0 {
                self.command(MetaCommand::Remove { node });
            } else if !draining && self.is_replaced(node) && !topology.holds_data(node) {
                self.command(MetaCommand::Leave { node, force: true });
            }
        }
    }

    fn split_a_shard(&mut self, topology: &Topology) {
        let (plan, is_calm) = (&self.context.plan, self.context.is_calm());
        let is_due = topology.splits.len() < plan.splits.into() && topology.splitting.is_none();
        if !is_due || is_calm || !self.context.rng.one_in(3) {
            return;
        }
        let map = topology.shard_map().expect("it is formed");
        let ranges = ShardMap::new(plan.shards.into()).expect("a few shards");
        let mut firsts = ranges
            .iter()
            .filter_map(|it| Some(Slot(ranges.bounds(it)?.0)));
        let inside = firsts.find(|at| map.bounds(map.shard_of(*at)).is_some_and(|it| it.0 < at.0));
        let at = inside.unwrap_or_else(|| Slot(self.context.rng.below(SLOTS.into()) as u16));
        let shard = map.shard_of(at);
        self.context.count_fault(Fault::ShardSplit);
        self.command(MetaCommand::BeginSplit { shard, at });
    }

    /// That the topology calls a node suspect is not enough: a late report of the old node makes
    /// the new one at its address suspect for a while.
    fn is_replaced(&self, node: NodeId) -> bool {
        self.nodes[machine_of(node)].id() != node
    }

    fn schedule_rebuild(&mut self, machine: usize) {
        if !std::mem::replace(&mut self.nodes[machine].is_to_be_rebuilt, true) {
            self.context
                .agenda
                .after(16 * TICK_US, Event::Rebuild { machine });
        }
    }

    pub fn rebuild(&mut self, machine: usize) {
        let node = &mut self.nodes[machine];
        node.crash(false, &mut self.context);
        node.replace_disk(node.generation + 1, &mut self.context);
        self.context
            .log(|| format!("machine {machine} gets an empty disk"));
        self.schedule_start(machine);
    }

    /// Starts a spare machine.
    pub fn join(&mut self, choice: usize) -> bool {
        let plan = &self.context.plan;
        let machine = plan.founders + choice % plan.spares.max(1);
        let is_unused = self.nodes.get(machine).is_some_and(|node| node.life == 0);
        if is_unused {
            self.context.agenda.after(1, Event::Start { machine });
        }
        is_unused
    }

    /// Drains a node, if enough others stay that are neither lost nor about to leave.
    pub fn leave(&mut self, machine: usize) -> bool {
        let id = self.nodes[machine].id();
        let Some(topology) = self.newest_topology() else {
            return false;
        };
        let stays = |node: &&Node| {
            let is_lost = node.suspect || self.is_replaced(node.id);
            !is_lost && !self.nodes[machine_of(node.id)].is_gone && !self.leaving.contains(&node.id)
        };
        let staying: Vec<NodeId> = topology.staying().filter(stays).map(|it| it.id).collect();
        if !staying.contains(&id) || staying.len() <= VOTERS {
            return false;
        }
        self.leaving.insert(id);
        self.command(MetaCommand::Leave {
            node: id,
            force: false,
        });
        true
    }
}
