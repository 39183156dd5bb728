//! Builds the admin API's views of the cluster from the topology and the nodes' reports.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::heal::restart::pairs_with_one_copy;
use ringfort_cluster::meta::Reset;
use ringfort_cluster::topology::{
    DesiredPlacement, GroupPlacement, Members, Node, PlacedReplica, ShardPart, Topology,
};
use ringfort_cluster::{GroupId, NodeId, ReplicaId, ShardId};
use ringfort_controller::placement::Shortage;
use ringfort_controller::{
    ClockReading, GroupReport, LeaderReasons, LedGroup, NodeReport, NodeUsage,
};
use ringfort_node::api::{
    BackupLogView, ClusterView, DashboardView, MovesView, NodeActivity, NodeState, NodeView,
    OperatorAnswer, OperatorRequest, ReplicaState, ReplicaView, ResetView, Role, ShardView,
    SkewedShard, SurvivalView,
};
use ringfort_node::changefeed::backups::BackupLogState;
use ringfort_node::wall_clock;

use super::{certificates, leaders, problems};
use crate::service::admin::names::find_node;
use crate::service::admin::{find_shard, no_leader, split, OperatorResult};

/// Keeps a response between nodes below its size limit.
const SHARDS_PER_PAGE: usize = 2048;

/// A report and its age in microseconds.
pub(crate) type AgedReport<'a> = (&'a NodeReport, u64);

/// A group as reported by its leader with the highest term.
pub(crate) struct LeaderReport<'a> {
    pub node: NodeId,
    pub report: &'a GroupReport,
    pub group: &'a LedGroup,
}

/// Everything that is known about the cluster at one point in time.
pub(crate) struct Overview<'a> {
    pub topology: &'a Topology,
    /// By shard.
    parts: Vec<ShardPart>,
    /// By shard too. Its group may have to be divided first.
    pub desired: Vec<&'a DesiredPlacement>,
    me: NodeId,
    /// Whether this is one node's view instead of the meta leader's.
    pub is_local: bool,
    pub meta_leader: Option<NodeId>,
    reports: BTreeMap<NodeId, AgedReport<'a>>,
    down_after_us: u64,
    leaders: BTreeMap<GroupId, LeaderReport<'a>>,
    replicas: BTreeMap<(GroupId, NodeId), &'a GroupReport>,
    /// Groups that had a leader a moment ago, and do not count as leaderless yet.
    pub electing: BTreeSet<GroupId>,
    /// Each node's clock offset from this node, and the offset that a majority agrees on.
    pub clocks: Vec<(NodeId, ClockReading)>,
    pub majority_clock_us: Option<i64>,
    /// Known only to the meta leader.
    pub leader_reasons: LeaderReasons,
    pub layout_change: Option<String>,
    pub shortage: Shortage,
    pub usage: BTreeMap<NodeId, &'a NodeUsage>,
    pub skewed_shards: Vec<SkewedShard>,
    /// Unix time.
    pub now_ms: u64,
    /// The continuous backup, if this node runs it.
    pub backup_log: Option<BackupLogState>,
}

/// A node's share of the shards.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NodeTally {
    leads: u32,
    holds: u32,
    votes: u32,
    desired: u32,
    /// The groups that it is a member of, including the meta group.
    pub needed_by: u32,
    lag_entries_max: u64,
    data_bytes: u64,
}

pub(super) type Tallies = BTreeMap<NodeId, NodeTally>;

#[derive(Default)]
pub(super) struct DegradedShards {
    pub leaderless: Vec<ShardId>,
    /// These have a leader, but too few voters or replicas that are up and in sync.
    pub under_replicated: Vec<ShardId>,
    /// Those of them whose writes reach only one node.
    pub with_one_copy: Vec<ShardId>,
}

impl<'a> Overview<'a> {
    /// The meta leader's view. A node whose report is `down_after_us` old or older is down.
    pub fn new(
        topology: &'a Topology,
        me: NodeId,
        reports: impl Iterator<Item = AgedReport<'a>>,
        down_after_us: u64,
    ) -> Self {
        let reports: BTreeMap<_, _> = reports.map(|it| (it.0.node.id, it)).collect();
        let (mut leaders, mut replicas) = (BTreeMap::<_, LeaderReport>::new(), BTreeMap::new());
        for (&node, &(node_report, age_us)) in &reports {
            for report in &node_report.groups {
                let place = topology.place(report.group);
                if place.and_then(|place| place.node_of(report.replica)) != Some(node) {
                    continue;
                }
                replicas.insert((report.group, node), report);
                let known = leaders.get(&report.group);
                let is_newest = known.is_none_or(|known| known.report.term < report.term);
                if let (Some(group), true) = (&report.leads, is_newest && age_us < down_after_us) {
                    leaders.insert(
                        report.group,
                        LeaderReport {
                            node,
                            report,
                            group,
                        },
                    );
                }
            }
        }
        Self {
            topology,
            parts: topology.shard_parts(),
            desired: topology.desired_by_shard(),
            me,
            is_local: false,
            meta_leader: Some(me),
            reports,
            down_after_us,
            leaders,
            replicas,
            electing: BTreeSet::new(),
            clocks: Vec::new(),
            majority_clock_us: None,
            leader_reasons: LeaderReasons::default(),
            layout_change: None,
            shortage: Shortage::default(),
            usage: BTreeMap::new(),
            skewed_shards: Vec::new(),
            now_ms: wall_clock().0,
            backup_log: None,
        }
    }

    /// One node's view. The nodes without a report are down.
    pub fn without_leader(topology: &'a Topology, me: NodeId, reports: &'a [NodeReport]) -> Self {
        Self {
            is_local: true,
            meta_leader: None,
            ..Self::new(topology, me, reports.iter().map(|it| (it, 0)), u64::MAX)
        }
    }

    /// Answers a request that only reads the state of the cluster.
    pub fn answer(&self, request: &OperatorRequest) -> OperatorResult {
        let page = |first, count| OperatorAnswer::Shards(self.shard_views(first, count));
        Ok(match request {
            OperatorRequest::Cluster => OperatorAnswer::Cluster(Box::new(self.cluster())),
            OperatorRequest::Node { node } => {
                let node = find_node(self.topology, node)?;
                OperatorAnswer::Node(Box::new(self.node(node, &self.tallies())))
            }
            OperatorRequest::Shards => page(0, usize::MAX),
            OperatorRequest::ShardsFrom { first } => page(*first as usize, SHARDS_PER_PAGE),
            OperatorRequest::Shard { shard } => {
                page(find_shard(self.topology, *shard)?.as_usize(), 1)
            }
            OperatorRequest::Dashboard => self.dashboard(NodeActivity::default()),
            _ => return Err(no_leader()),
        })
    }

    pub fn dashboard(&self, activity: NodeActivity) -> OperatorAnswer {
        let view = DashboardView::new(self.cluster(), &self.shard_views(0, usize::MAX), activity);
        OperatorAnswer::Dashboard(Box::new(view))
    }

    pub fn is_up(&self, node: NodeId) -> bool {
        (self.reports.get(&node)).is_some_and(|&(_, age_us)| age_us < self.down_after_us)
    }

    pub fn report(&self, node: NodeId) -> Option<&'a NodeReport> {
        self.reports.get(&node).map(|&(report, _)| report)
    }

    pub fn silent_ms(&self, node: NodeId) -> Option<u64> {
        self.reports.get(&node).map(|&(_, age_us)| age_us / 1000)
    }

    pub fn leader_of(&self, group: GroupId) -> Option<&LeaderReport<'a>> {
        self.leaders.get(&group)
    }

    /// Every shard, with its part of its group and that group's placement.
    pub fn shards(&self) -> impl Iterator<Item = (ShardId, ShardPart, &'a GroupPlacement)> + '_ {
        let (groups, parts) = (&self.topology.groups, (0..).map(ShardId).zip(&self.parts));
        parts.map(|(shard, part)| (shard, *part, &groups[part.group]))
    }

    pub fn place_of(&self, shard: ShardId) -> Option<&'a GroupPlacement> {
        self.topology.place(self.parts.get(shard.as_usize())?.group)
    }

    /// Per shard: at most one replica for each node that is not draining, and how many of them vote.
    pub fn wanted_replicas_and_voters(&self) -> (usize, usize) {
        let nodes = self.topology.staying().count();
        let replicas = usize::from(self.topology.replicas).min(nodes).max(1);
        (replicas, self.topology.voters_among(replicas))
    }

    /// The newest known membership of a group.
    fn members(&self, group: GroupId, place: &'a GroupPlacement) -> &'a Members {
        match self.leader_of(group) {
            Some(leader) if leader.group.changed > place.changed => &leader.group.members,
            _ => &place.members,
        }
    }

    fn seen_by(&self) -> Option<String> {
        self.is_local.then(|| self.me.to_string())
    }

    fn cluster(&self) -> ClusterView {
        let (tallies, degraded) = (self.tallies(), self.degraded_shards());
        let problems = problems::find(self, &tallies, &degraded);
        let (nodes, resets) = (self.topology.nodes.values(), self.topology.resets());
        let reset = |&Reset { unix_ms, shards }: &Reset| ResetView { unix_ms, shards };
        ClusterView {
            id: self.topology.cluster_id.to_string(),
            epoch: self.topology.epoch.0,
            leader: (self.meta_leader.as_ref()).map_or(String::new(), NodeId::to_string),
            seen_by: self.seen_by(),
            replicas: self.topology.replicas,
            shards: self.parts.len() as u32,
            groups: self.topology.data_groups().count() as u32,
            fully_replicated: self.topology.is_fully_replicated(),
            shards_without_leader: degraded.leaderless.len() as u32,
            shards_short: (degraded.leaderless.len() + degraded.under_replicated.len()) as u32,
            shards_without_room: self.shortage.shards.len() as u32,
            survival: self
                .topology
                .survival(|it| !self.is_up(it))
                .map(|it| SurvivalView {
                    critical_nodes: it.critical_nodes.iter().map(NodeId::to_string).collect(),
                    critical_zones: it.critical_zones.map(Vec::from_iter),
                }),
            moves: self.moves(),
            layout_change: self.layout_change.clone(),
            splitting: (self.topology.splitting).and_then(|it| split::view(self.topology, it)),
            skewed_shards: self.skewed_shards.clone(),
            leader_placement: leaders::explain(self.topology, &self.leader_reasons),
            shard_resets_total: resets.shards_total,
            resets: resets.latest.iter().map(reset).collect(),
            problems: problems.lines,
            advice: problems.advice,
            warnings: problems::warnings(self),
            differing_settings: None,
            backup_log: self.backup_log.as_ref().map(|state| BackupLogView {
                place: state.place.clone(),
                is_first: state.reached_ms.is_none(),
                behind_ms: state.behind_ms(self.now_ms),
            }),
            nodes: nodes.map(|node| self.node(node, &tallies)).collect(),
        }
    }

    fn degraded_shards(&self) -> DegradedShards {
        let (replicas, voters) = self.wanted_replicas_and_voters();
        let mut degraded = DegradedShards::default();
        let alone = BTreeMap::from_iter(pairs_with_one_copy(self.topology));
        for (shard, part, place) in self.shards() {
            let Some(LeaderReport { group, .. }) = self.leader_of(part.group) else {
                if !self.electing.contains(&part.group) {
                    degraded.leaderless.push(shard);
                } else if place.has_lost_voter() {
                    degraded.under_replicated.push(shard);
                }
                continue;
            };
            let is_healthy = |id: &&ReplicaId| {
                let is_up = place.node_of(**id).is_some_and(|node| self.is_up(node));
                is_up && group.caught_up.contains(id)
            };
            let has_one_copy =
                voters == 2 && (alone.contains_key(&part.group) || group.members.voters.len() == 1);
            degraded.with_one_copy.extend(has_one_copy.then_some(shard));
            // The shard's leader may have reported before it noticed the loss.
            if has_one_copy
                || place.has_lost_voter()
                || group.members.voters.iter().filter(is_healthy).count() < voters
                || group.members.all().iter().filter(is_healthy).count() < replicas
            {
                degraded.under_replicated.push(shard);
            }
        }
        degraded
    }

    fn node(&self, node: &Node, tallies: &Tallies) -> NodeView {
        let tally = tallies.get(&node.id).copied().unwrap_or_default();
        let load = self.report(node.id).map(|it| it.load).unwrap_or_default();
        let usage = self.usage.get(&node.id);
        NodeView {
            id: node.id.to_string(),
            host: node.host.clone(),
            port: node.port,
            cluster_port: node.cluster_port,
            peer_port: node.open_peer_port(),
            http_port: node.http_port,
            zone: node.zone.clone(),
            weight: self.topology.weight_of(node),
            version: node.version.clone(),
            state: match () {
                () if node.draining && tally.holds + tally.needed_by == 0 => NodeState::Drained,
                () if node.suspect => NodeState::Suspect,
                () if !self.is_up(node.id) => NodeState::Down,
                () if node.draining => NodeState::Draining,
                () => NodeState::Up,
            },
            is_rejected: false,
            silent_ms: self.silent_ms(node.id),
            leads: tally.leads,
            holds: tally.holds,
            votes: tally.votes,
            wished: tally.desired,
            needed_by: tally.needed_by,
            lag_entries_max: tally.lag_entries_max,
            memory_bytes: load.memory_bytes,
            data_bytes: tally.data_bytes,
            memory_limit_bytes: usage.and_then(|it| it.memory_limit_bytes),
            disk_free_bytes: usage.and_then(|it| Some(it.disk?.free_bytes)),
            // The last report of a node that is down says nothing about now.
            ops_per_sec: if self.is_up(node.id) {
                load.ops_per_sec
            } else {
                0
            },
            clients: load.clients,
            p99_us: (load.p99_us > 0 && self.is_up(node.id)).then_some(load.p99_us),
            uptime_s: load.uptime_s,
            certificate_ends: certificates::FOR_CLIENTS.expiry(self, node),
            peer_certificate_ends: certificates::FOR_PEERS.expiry(self, node),
            seen_by: self.seen_by(),
        }
    }

    /// Tallies all nodes in one pass over the groups.
    fn tallies(&self) -> Tallies {
        let mut tallies = Tallies::new();
        for (_, place) in self.topology.places() {
            let members = place.members.all().into_iter();
            let nodes: BTreeSet<NodeId> = members.filter_map(|id| place.node_of(id)).collect();
            for node in nodes {
                tallies.entry(node).or_default().needed_by += 1;
            }
        }
        for (shard, part, place) in self.shards() {
            for node in self.desired[shard.as_usize()].nodes() {
                tallies.entry(node).or_default().desired += 1;
            }
            for (placed, replica) in (place.replicas.values()).zip(self.replica_views(part, place))
            {
                let tally = tallies.entry(placed.node).or_default();
                tally.holds += u32::from(replica.state != ReplicaState::Lost);
                tally.leads += u32::from(replica.role == Role::Leader);
                tally.votes += u32::from(matches!(replica.role, Role::Leader | Role::Voter));
                tally.lag_entries_max = tally.lag_entries_max.max(replica.lag_entries.unwrap_or(0));
                tally.data_bytes += replica.bytes.unwrap_or(0);
            }
        }
        tallies
    }

    fn shard_views(&self, first: usize, count: usize) -> Vec<ShardView> {
        let shards = self.shards().skip(first).take(count);
        let map = self.topology.shard_map();
        let view = |(shard, part, place)| {
            Some(self.shard(shard, map.as_ref()?.bounds(shard)?, part, place))
        };
        shards.filter_map(view).collect()
    }

    fn shard(
        &self,
        shard: ShardId,
        slots: (u16, u16),
        part: ShardPart,
        place: &'a GroupPlacement,
    ) -> ShardView {
        let (leader, members) = (self.leader_of(part.group), self.members(part.group, place));
        let voting = members.voters.iter().filter_map(|id| place.node_of(*id));
        let desired: BTreeSet<NodeId> = place.desired.voters.iter().copied().collect();
        ShardView {
            shard: u32::from(shard.0),
            group: part.group.0,
            slots,
            leader: leader.map(|leader| leader.node.to_string()),
            term: leader.map_or(0, |leader| leader.report.term.0),
            bytes: leader.map_or(0, |leader| part.of(leader.report.bytes)),
            moving: desired != voting.collect()
                || members.is_joint()
                || self.moves_of(shard, part, place) != MovesView::default(),
            replicas: self.replica_views(part, place),
            seen_by: self.seen_by(),
        }
    }

    /// In the order of `place.replicas`.
    fn replica_views(&self, part: ShardPart, place: &'a GroupPlacement) -> Vec<ReplicaView> {
        let shard = part.group;
        let (leader, members) = (self.leader_of(shard), self.members(shard, place));
        let view = |(id, placed): (&ReplicaId, &PlacedReplica)| {
            let report = self.replicas.get(&(shard, placed.node));
            let report = report.filter(|report| report.replica == *id);
            let is_in_sync = leader.is_some_and(|leader| leader.group.caught_up.contains(id));
            let is_in = |a: &[ReplicaId], b: &[ReplicaId]| a.contains(id) || b.contains(id);
            let applied = report.map(|report| report.applied.0);
            let lag =
                |(leader, own): (&LeaderReport, u64)| leader.report.applied.0.saturating_sub(own);
            ReplicaView {
                replica: id.get(),
                node: placed.node.to_string(),
                role: match () {
                    () if leader.is_some_and(|it| it.report.replica == *id) => Role::Leader,
                    () if is_in(&members.voters, &members.outgoing) => Role::Voter,
                    () if is_in(&members.learners, &members.learners_next) => Role::Learner,
                    () => Role::None,
                },
                state: match () {
                    () if placed.lost => ReplicaState::Lost,
                    () if !self.is_up(placed.node) => ReplicaState::Down,
                    () if !is_desired(place, placed.node) => ReplicaState::Leaving,
                    () if is_in_sync => ReplicaState::CaughtUp,
                    () => ReplicaState::Behind,
                },
                applied,
                // Reports are taken at different times, so a difference alone is not lag.
                lag_entries: is_in_sync.then_some(0).or(leader.zip(applied).map(lag)),
                bytes: report.map(|report| part.of(report.bytes)),
            }
        };
        place.replicas.iter().map(view).collect()
    }

    fn moves(&self) -> MovesView {
        let mut all = MovesView::default();
        for (shard, part, place) in self.shards() {
            let moves = self.moves_of(shard, part, place);
            all.copying += moves.copying;
            all.waiting += moves.waiting;
            all.bytes_left += moves.bytes_left;
        }
        all
    }

    /// The replicas of a shard that are being filled, or are still to be added or removed.
    fn moves_of(&self, shard: ShardId, part: ShardPart, place: &'a GroupPlacement) -> MovesView {
        let (leader, members) = (self.leader_of(part.group), self.members(part.group, place));
        let nodes = || self.desired[shard.as_usize()].nodes();
        let is_filling = |id: &ReplicaId| {
            !members.voters.contains(id)
                // A demoted voter receives nothing while its node is down.
                && (place.desired.voters.len() != 2 || place.node_of(*id).is_some_and(|it| self.is_up(it)))
                && leader.is_some_and(|it| !it.group.caught_up.contains(id))
        };
        let desired = || nodes().map(|node| place.replica_on(node));
        let copying = desired().flatten().filter(is_filling).count() as u32;
        let to_add = desired().filter(Option::is_none).count() as u32;
        let is_surplus = |it: &&PlacedReplica| it.lost || !nodes().any(|node| node == it.node);
        MovesView {
            copying,
            waiting: to_add + place.replicas.values().filter(is_surplus).count() as u32,
            bytes_left: leader.map_or(0, |it| part.of(it.report.bytes))
                * u64::from(copying + to_add),
        }
    }
}

fn is_desired(place: &GroupPlacement, node: NodeId) -> bool {
    place.desired.nodes().any(|desired| desired == node)
}

#[cfg(test)]
mod tests;
