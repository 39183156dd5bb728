//! The operator, who adds, removes and replaces nodes, splits shards, divides and joins groups, and changes the number of replicas.

use ringfort::durability::DurabilityMode;
use ringfort::node::raft::meta;
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::sim::Micros;
use ringfort_cluster::topology::Node;
use ringfort_cluster::{GroupId, NodeId, Regroup, ShardMap, Slot, Topology, SLOTS};

use crate::cluster::machine_of;
use crate::context::Event;
use crate::node::SimNode;
use crate::plan::Sharing;
use crate::plan::{Fault, MILLISECOND, VOTERS};
use crate::process::Process;
use crate::simulation::Simulation;

const OPERATE_EVERY: Micros = 600 * MILLISECOND;

impl Simulation {
    /// Has the leader of the meta group propose a command. The outcome shows in the topology.
    pub fn command(&mut self, command: MetaCommand) {
        self.context
            .log(|| format!("the operator asks for {command:?}"));
        let leader = self
            .processes()
            .find_map(|it| it.shared.as_ref().zip(it.meta_leader));
        if let Some((shared, worker)) = leader {
            shared.task(worker, move |it| {
                meta::propose(it, &command, Box::new(|_| {}))
            });
        }
    }

    /// Removes nodes that were drained, and those whose machine is another node by now.
    pub fn operate(&mut self) {
        self.context.agenda.after(OPERATE_EVERY, Event::Operate);
        let Some(topology) = self.newest_topology() else {
            return;
        };
        self.split_a_shard(&topology);
        self.regroup(&topology);
        self.change_replicas();
        self.context.losses.note_retired(&topology);
        for machine in 0..self.nodes.len() {
            let node = &self.nodes[machine];
            // A replica id that was assigned and never used stays with a removed node until the
            // membership of its group changes.
            let is_empty = |it: &Process| it.is_inspectable() && it.map_replicas(|_| ()).is_empty();
            let may_go = |it| is_empty(it) || self.context.losses.may_lose(machine);
            if topology.removed.contains_key(&node.id())
                && node.process.as_ref().is_some_and(may_go)
            {
                self.retire(machine);
            }
        }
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

    fn change_replicas(&mut self) {
        let context = &mut self.context;
        if context.plan.changes_replicas && !context.is_calm() && context.rng.one_in(4) {
            let replicas = 1 + context.rng.index(VOTERS) as u8;
            context.count("changes of replicas", 1);
            self.command(MetaCommand::SetReplicas { replicas });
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

    /// Divides a group, or joins two with the same nodes.
    fn regroup(&mut self, topology: &Topology) {
        let context = &mut self.context;
        if matches!(context.plan.sharing, Sharing::Never | Sharing::Default)
            || context.is_calm()
            || topology.is_regrouping()
        {
            return;
        }
        if topology.sharing.is_none() {
            if context.rng.one_in(2) {
                self.command(MetaCommand::ShareGroups);
            }
            return;
        }
        let (map, shards) = topology
            .group_map()
            .zip(topology.shard_map())
            .expect("it is formed");
        let group = map.serving()[context.rng.index(map.serving().len())];
        let desired = |group: GroupId| &topology.groups[group].desired;
        // A join across workers can fail commands, so the controller begins none.
        let is_harmless = |other: GroupId| {
            (1..=context.plan.workers_max as u16)
                .all(|it| map.worker_key(other) % it == map.worker_key(group) % it)
        };
        let others = map
            .serving()
            .iter()
            .filter(|it| **it != group && desired(**it) == desired(group));
        let others = others.filter(|it| !context.plan.has_single_failures || is_harmless(**it));
        let others = Vec::from_iter(others.copied());
        let (fault, change) = if !others.is_empty() && !context.rng.one_in(4) {
            let other = others[context.rng.index(others.len())];
            (
                Fault::GroupJoin,
                Regroup::Join {
                    source: group.min(other),
                    target: group.max(other),
                },
            )
        } else {
            let own = shards
                .iter()
                .filter_map(|it| shards.bounds(it))
                .filter(|it| map.group_of(Slot(it.0)) == group);
            let slots = own.filter(|_| context.rng.one_in(2)).collect();
            (
                Fault::Division,
                Regroup::Divide {
                    parent: group,
                    slots,
                },
            )
        };
        if map.with_changes(std::slice::from_ref(&change)).is_ok() {
            context.count_fault(fault);
            self.command(MetaCommand::BeginRegroup {
                based_on: map.version(),
                change,
                destination: None,
            });
        }
    }

    /// That the topology calls a node suspect is not enough: a late report of the old node makes
    /// the new one at its address suspect for a while.
    fn is_replaced(&self, node: NodeId) -> bool {
        self.nodes[machine_of(node)].id() != node
    }

    /// Ends a node for good. Its machine comes back as a new one.
    pub fn retire(&mut self, machine: usize) {
        self.nodes[machine].crash(false, &mut self.context);
        self.nodes[machine].is_gone = true;
        let delay = self.context.rng.between(50, 4000) * MILLISECOND;
        self.context.agenda.after(delay, Event::Rebuild { machine });
    }

    pub fn rebuild(&mut self, machine: usize) {
        let node = &mut self.nodes[machine];
        node.replace_disk(node.generation + 1, &mut self.context);
        self.context
            .log(|| format!("machine {machine} gets an empty disk"));
        self.nodes[machine].start(&mut self.context);
    }

    /// Only its first step is known to be safe. For the others, the operator trusts the nodes.
    pub fn begin_rolling_restart(&mut self) -> bool {
        let is_ready =
            |it: &SimNode| it.life == 0 || it.has_caught_up() && self.may_forget(it.machine);
        let may_begin = self.rolling.is_none() && self.nodes.iter().all(is_ready);
        if may_begin {
            self.restart_next(0);
        }
        may_begin
    }

    /// To be called every tick.
    pub fn continue_rolling_restart(&mut self) {
        if let Some((machine, life)) = self.rolling {
            if self.nodes[machine].life > life && self.nodes[machine].has_caught_up() {
                self.restart_next(machine + 1);
            }
        }
    }

    fn restart_next(&mut self, first: usize) {
        self.rolling = self.nodes[first..].iter_mut().find_map(|node| {
            node.process.as_mut()?.terminate();
            Some((node.machine, node.life))
        });
    }

    /// Restarts a node with or without a disk. The operator does not wait for the previous one to
    /// catch up: a node that still has its files must refuse a change that is not safe.
    pub fn change_durability(&mut self, machine: usize) -> bool {
        let is_serving =
            |it: &SimNode| it.life == 0 || it.process.as_ref().is_some_and(Process::is_serving);
        let next = match self.nodes[machine].mode {
            _ if !self.nodes.iter().all(is_serving) || self.elections.last() == Some(&0) => {
                return false
            }
            DurabilityMode::None if !self.may_forget(machine) => return false,
            DurabilityMode::None => self.context.plan.mode,
            _ => DurabilityMode::None,
        };
        let is_too_early = !self.may_forget(machine);
        let has_stopped = self.crash_and_restart(machine, false);
        if has_stopped {
            self.context.probe.state().oracle.may_restart_meta |= is_too_early;
            let node = &mut self.nodes[machine];
            node.mode_before = Some(std::mem::replace(&mut node.mode, next));
        }
        has_stopped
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
        if !staying.contains(&id) || staying.len() <= self.context.plan.replicas.max(VOTERS) {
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
