//! The end of a run: every request is answered, and every group has settled with equal replicas
//! where the placement wants them.

use std::collections::BTreeSet;

use ringfort::node::group::GroupReplica;
use ringfort::store::Timestamp;
use ringfort_cluster::heal::restart::pairs_with_one_copy;
use ringfort_cluster::topology::{GroupPlacement, Members, ReplicaIdState, META_GROUP};
use ringfort_cluster::{GroupId, Index, NodeId, ReplicaId};
use ringfort_controller::GroupReport;

use crate::clients::{contents, Reply};
use crate::cluster::{
    announced_host, cache_limit_bytes, CACHE_DATABASE, HTTP_PORT, PLAIN_PORT, SENTINEL_PORT,
};
use crate::context::Event;
use crate::plan::{MILLISECOND, SECOND, TICK_US, VOTERS};
use crate::process::Process;
use crate::simulation::Simulation;

/// After the last fault every request is answered within this time.
pub const ANSWERS_WITHIN: u64 = 16 * SECOND;
/// And the cluster has settled within this time.
const SETTLES_WITHIN: u64 = 40 * SECOND;
/// The time for a new node: its moves, the joins after them, and 15 seconds until their sources are retired.
const NEW_NODE_SETTLES_WITHIN: u64 = 30 * SECOND;

/// A settled cluster has had no election for this long.
const STABLE_FOR: u64 = 1500 * MILLISECOND;

impl Simulation {
    /// Shows in a verbose run what each replica is stuck at.
    pub fn log_replicas(&self) {
        for (machine, node) in self.nodes.iter().enumerate() {
            let describe = |it: &GroupReplica| {
                let replica = &it.replica;
                format!(
                    "machine {machine} group {} replica {}: term {}, leader {:?}, last {}, committed {}, applied {}, {:?}",
                    it.id, replica.id(), replica.term(), replica.leader(), replica.last_index(), replica.committed(), it.applied().0, it.membership
                )
            };
            for line in node.process.iter().flat_map(|it| it.map_replicas(describe)) {
                self.context.log(|| line);
            }
        }
    }

    /// Ends the run, or checks again later.
    pub fn end_if_settled(&mut self) {
        let calm_for = self.context.now() - self.context.calm_since.expect("faults have ended");
        let is_hidden = |it: &Process| it.shared.is_some() && !it.is_inspectable();
        if calm_for <= self.settles_within() && self.processes().any(is_hidden) {
            return self.context.agenda.after(MILLISECOND, Event::End);
        }
        for (queue, key) in self.clients.awaited_queues() {
            // A push to a list that has elements could hide a lost wake-up.
            let has_key = |group: &GroupReplica| {
                let keyspace = group.databases.keyspace(0);
                group.leads() && keyspace.contains(key.as_bytes(), Timestamp(0))
            };
            if !self.map_replicas(has_key).contains(&true) {
                self.clients.push_once(queue, &mut self.context);
            }
        }
        let (problem, limit) = match self.clients.unanswered() {
            Some(problem) => (Some(problem), ANSWERS_WITHIN),
            None => (
                self.unsettled(),
                self.settles_within() + self.throttled_us(),
            ),
        };
        match problem {
            Some(_) if calm_for <= limit => {
                return self.context.agenda.after(4 * TICK_US, Event::End)
            }
            Some(problem) => {
                self.log_replicas();
                self.context.check(Err(format!("no progress: {problem}")));
            }
            None => {
                let probe = self.context.probe;
                self.map_replicas(|group| {
                    if group.applied().0 > Index::ZERO {
                        probe.state().oracle.check_complete(group);
                    }
                });
                let violation = probe.state().oracle.violation.take();
                self.context.check(violation.map_or(Ok(()), Err));
                self.compare_final_data();
                self.check_slow_scripts();
            }
        }
        self.has_ended = true;
    }

    /// A drain can end long after the last fault, and its machine then joins as a new node.
    fn settles_within(&self) -> u64 {
        let joined_at = self.nodes.iter().map(|it| it.emptied_at).max();
        let joined_at = joined_at
            .filter(|_| self.context.plan.has_few_replicas())
            .unwrap_or(0);
        SETTLES_WITHIN.max(
            (joined_at + NEW_NODE_SETTLES_WITHIN)
                .saturating_sub(self.context.calm_since.unwrap_or(0)),
        )
    }

    /// How long `move-bytes-per-sec` has made the snapshots of a node take. The bound keeps transfers
    /// that are repeated for ever from excusing themselves.
    fn throttled_us(&self) -> u64 {
        let nodes = self.processes().filter_map(|it| it.shared.as_ref());
        let times = nodes.filter_map(|it| {
            (it.move_pace.sent_bytes() * SECOND).checked_div(it.settings.live().move_bytes_per_sec)
        });
        times.max().unwrap_or(0).min(SETTLES_WITHIN)
    }

    /// In a settled cluster every node is ready, and all sentinels name the same master, which serves.
    pub fn check_other_ports(&mut self) -> Result<(), String> {
        if !self.context.plan.has_sentinel_and_http {
            return Ok(());
        }
        let deadline = self.context.now() + ANSWERS_WITHIN;
        loop {
            match self.ask_other_ports() {
                Err(_) if self.context.now() < deadline => self.run_for(4 * TICK_US),
                outcome => return outcome,
            }
        }
    }

    fn ask_other_ports(&mut self) -> Result<(), String> {
        let mut masters = BTreeSet::new();
        // A restarted node without room for its replicas cannot catch up.
        let probe = match self.lacks_room() {
            true => "GET /readyz",
            false => "GET /readyz?caught-up",
        };
        self.watch_restarts();
        for machine in Vec::from_iter(self.processes().map(|it| it.machine)) {
            if self.resets.has_emptied_shards {
                self.check_reset_is_reported(machine)?;
            }
            match self.http(machine, HTTP_PORT, probe, "") {
                Some((200, _)) => {}
                other => return Err(format!("machine {machine} is not ready: {other:?}")),
            }
            let request = ["SENTINEL", "get-master-addr-by-name", "mymaster"];
            masters.insert(self.call(machine, SENTINEL_PORT, &request));
            self.context.count("sentinels asked", 1);
        }
        let is_named = |it: &Process| {
            let address = [
                announced_host(&self.context.plan, it.machine),
                PLAIN_PORT.to_string(),
            ];
            masters
                .iter()
                .eq([&Some(Reply::Array(address.map(Reply::Text).into()))])
        };
        match self.processes().any(|it| self.stays(it) && is_named(it)) {
            true => Ok(()),
            false => Err(format!("the sentinels name {masters:?}")),
        }
    }

    fn check_reset_is_reported(&mut self, machine: usize) -> Result<(), String> {
        let page = self.http(machine, HTTP_PORT, "GET /metrics", "");
        let value = page.as_ref().and_then(|(_, page)| {
            let mut lines = page.lines();
            let value = lines.find_map(|it| it.strip_prefix("ringfort_last_reset_shards "));
            value?.parse::<f64>().ok()
        });
        match value > Some(0.0) {
            true => Ok(()),
            false => Err(format!("machine {machine} reports no reset: {value:?}")),
        }
    }

    /// Compares the leaders' data with that of the swarm's reference.
    fn compare_final_data(&mut self) {
        let compared = self.clients.workloads.swarm.reference.compare(|key| {
            let found = self.map_replicas(|group| {
                let keyspace = group.leads().then(|| group.databases.keyspace(0))?;
                contents(keyspace, key, group.applied_clock())
            });
            found.into_iter().flatten().collect()
        });
        let counted = compared.map(|keys| self.context.count("swarm keys compared", keys));
        self.context.check(counted);
    }

    /// Reads the leaders' data, because a script may be repeated long after its client's last request.
    fn check_slow_scripts(&mut self) {
        let checked = self.clients.workloads.slow_scripts.check(|key| {
            let found = self.map_replicas(|group| {
                let keyspace = group.leads().then(|| group.databases.keyspace(0))?;
                let value = keyspace.peek_str(key.as_bytes(), Timestamp(0)).ok()??;
                Some(value.to_vec())
            });
            found.into_iter().flatten().flatten().collect()
        });
        let counted = checked.map(|calls| self.context.count("slow scripts checked", calls));
        self.context.check(counted);
    }

    pub fn map_replicas<T>(&self, read: impl Fn(&GroupReplica) -> T) -> Vec<T> {
        let processes = self.processes();
        processes.flat_map(|it| it.map_replicas(&read)).collect()
    }

    fn unsettled(&self) -> Option<String> {
        let Some(topology) = self.newest_topology() else {
            return Some("no node is running".to_string());
        };
        for node in self.nodes.iter().filter(|node| node.life > 0) {
            let machine = node.machine;
            let Some(process) = node.process.as_ref().filter(|it| self.stays(it)) else {
                return Some(format!("machine {machine} does not serve"));
            };
            if !topology.nodes.contains_key(&node.id()) {
                return Some(format!("machine {machine} is not a member"));
            }
            if topology.nodes[&node.id()].draining && topology.groups_that_need(node.id()) == 0 {
                return Some(format!("machine {machine} is about to be removed"));
            }
            let cached = process.map_replicas(|it| it.databases.keyspace(CACHE_DATABASE).bytes());
            let cached: usize = cached.iter().sum();
            if cached > cache_limit_bytes(&self.context.plan, machine) {
                return Some(format!(
                    "machine {machine} caches {cached} bytes, above its limit"
                ));
            }
        }
        let recent = &self.elections[self.elections.len() - (STABLE_FOR / TICK_US) as usize..];
        if recent.first() != recent.last() {
            return Some("leaders keep changing".into());
        }
        if topology.is_regrouping() {
            return Some(format!(
                "{:?} has not ended",
                (topology.splitting, topology.pending_regroup())
            ));
        }
        let map = topology.group_map().expect("it is formed");
        if let Some((source, _)) = topology.data_groups().find(|it| map.has_joined(it.0)) {
            return Some(format!("group {source} has no slots, and is not retired"));
        }
        if let Some(group) = self
            .map_replicas(|it| it.id)
            .into_iter()
            .find(|it| map.has_joined(*it))
        {
            return Some(format!("a replica of the retired group {group} still runs"));
        }
        // The node that is to be replaced then remains a member, and so a learner of the meta group.
        let lacks_room = self.lacks_room();
        let is_exempt = |group| lacks_room && (group == META_GROUP || self.is_too_large(group));
        if let Some((group, _)) = pairs_with_one_copy(&topology).find(|it| !is_exempt(it.0)) {
            return Some(format!(
                "group {group} has one copy: {:?}, {:?}",
                topology.groups[group],
                topology.exclusions().get(&group)
            ));
        }
        let mut places = topology.places();
        places.find_map(|(group, place)| {
            self.unsettled_group(group, Some(place).filter(|_| !is_exempt(group)))
        })
    }

    /// A node delays its stop for minutes if a quorum needs it, and no other has room for a replica.
    fn stays(&self, process: &Process) -> bool {
        process.is_serving() || process.is_ready() && self.lacks_room()
    }

    fn lacks_room(&self) -> bool {
        let topology = self.newest_topology();
        topology.is_some_and(|all| all.places().any(|it| self.is_too_large(it.0)))
    }

    /// A group's cache can outgrow the smallest quota while that machine is away. It then stays
    /// under-replicated, and the controller must report that.
    fn is_too_large(&self, group: GroupId) -> bool {
        let sizes = self.map_replicas(|it| {
            (it.replica.group() == group).then(|| it.databases.keyspace(CACHE_DATABASE).bytes())
        });
        sizes.into_iter().flatten().max() > Some(cache_limit_bytes(&self.context.plan, 0) / 2)
            && self.processes().any(|it| it.reports_lack_of_room())
    }

    /// Without a placement, only the replicas that run have to agree.
    fn unsettled_group(
        &self,
        group: GroupId,
        placement: Option<&GroupPlacement>,
    ) -> Option<String> {
        let replicas = self.map_replicas(|local| {
            (local.replica.group() == group).then(|| (local.replica.id(), local.applied().0))
        });
        let replicas: Vec<(ReplicaId, Index)> = replicas.into_iter().flatten().collect();
        let voters = match usize::from(self.newest_topology()?.replicas) {
            _ if group == META_GROUP => VOTERS,
            2 => 2,
            // With any other even number, one replica is a learner.
            wanted => (wanted - 1) | 1,
        };
        let leaders = self.map_replicas(|local| {
            let leads = local.replica.group() == group && local.leads();
            leads.then(|| {
                (
                    local.replica.term(),
                    unsettled_at(local, placement, &replicas, voters),
                )
            })
        });
        let problem = match leaders.into_iter().flatten().max() {
            Some((_, problem)) => problem?,
            None => "there is no leader".to_string(),
        };
        Some(format!("{}: {problem}", group.name()))
    }
}

/// `replicas`: all that run, with their applied indexes.
fn unsettled_at(
    leader: &GroupReplica,
    placement: Option<&GroupPlacement>,
    replicas: &[(ReplicaId, Index)],
    voters: usize,
) -> Option<String> {
    let Some(placement) = placement else {
        let is_behind = |(_, at): &&(_, Index)| *at > Index::ZERO && *at != leader.applied().0;
        let behind = replicas.iter().find(is_behind);
        return behind.map(|(id, _)| format!("replica {id} is behind"));
    };
    let membership = leader.replica.membership();
    let members = Members::from(&membership);
    let nodes_of = |ids: &[ReplicaId]| {
        let mut nodes: Vec<NodeId> = ids.iter().filter_map(|&id| placement.node_of(id)).collect();
        nodes.sort_unstable();
        nodes
    };
    let is_in_place = members == placement.members
        && !members.is_joint()
        && (members.voters.len() == voters
            || leader.meta.is_some() && members.voters.len() > voters)
        && nodes_of(&members.voters) == placement.desired.voters
        && nodes_of(&members.learners) == placement.desired.learners;
    let report = GroupReport::of(&leader.replica, 0);
    if !is_in_place || report.leads.is_none_or(|led| led.changing) {
        return Some(format!(
            "it has {membership:?}, but the topology has {placement:?}"
        ));
    }
    if leader.has_records() {
        return Some("a transaction has not ended".to_string());
    }
    let (applied, all) = (leader.applied().0, members.all());
    if let Some(id) = all.iter().find(|id| !replicas.contains(&(**id, applied))) {
        return Some(format!("replica {id} is not at index {applied}"));
    }
    let mut ids = replicas.iter().map(|(id, _)| *id);
    let left_over = ids.find(|&id| placement.replica_state(id) == ReplicaIdState::Removed);
    left_over.map(|id| format!("replica {id} was removed and still runs"))
}
