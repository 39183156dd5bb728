//! Spreads leaders over nodes by weight, balancing their load first and then their number. A leader moves only if that
//! clearly improves the balance, so that it does not move back.

use super::leader_load::spread_load;
use super::steps::ObservedGroup;
use super::{GroupStats, Health, LoadRange, PlacementLimits, PlacementStep};
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::types::{GroupId, ReplicaId};
use ringfort_cluster::{ByGroup, NodeId};
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The search for a chain of transfers starts from at most this many of the nodes that lead too many groups.
const CHAIN_BEGINNINGS_MAX: usize = 8;

/// Leaders move off a node whose load exceeds this percentage of its share.
const OVERLOADED_PERCENT: u64 = 120;
/// A transfer that only balances the counts may raise a node's load up to this percentage of its share.
const BEARABLE_PERCENT: u64 = 105;
/// An excess over a node's share of up to this many commands per second is ignored.
const EXCESS_LOAD_MIN: u64 = 100;
/// A group with less than the mean load divided by this may be led anywhere. One with more than twice that is worth a
/// transfer.
const QUIET_PART: u64 = 8;

/// How many groups each node leads, and their load. The meta group is not counted, because its load is negligible.
pub(super) struct LeaderCounts<'a> {
    /// By group. Empty if the load is unknown.
    stats: Option<&'a ByGroup<GroupStats>>,
    /// The total load of the counted leaders.
    load: u64,
    /// Every group has a leader that is not about to move, so all load is accounted for.
    is_steady: bool,
    nodes: BTreeMap<NodeId, Leads>,
    /// The number of groups that have a leader.
    groups: u64,
    /// The total weight of the nodes that may keep leading, and of the live ones among them.
    weight: u64,
    live_weight: u64,
}

#[derive(Clone)]
struct Leads {
    groups: u64,
    /// Those of them that it may be handing over just now.
    changing: u64,
    load: LoadRange,
    weight: u64,
    staying: bool,
    /// Whether it can take over leaderships now.
    alive: bool,
}

impl<'a> LeaderCounts<'a> {
    pub fn count(groups: &[ObservedGroup], health: &Health<'a>) -> Self {
        let stats = health.usage.map(|usage| &usage.groups);
        let load_of = |group_id: GroupId| stats?.of(group_id).map(|it| it.load);
        let mut nodes: BTreeMap<NodeId, Leads> = (health.topology.nodes.values())
            .map(|node| {
                let leads = Leads {
                    groups: 0,
                    changing: 0,
                    load: LoadRange::default(),
                    weight: u64::from(health.topology.weight_of(node)),
                    staying: !node.draining && health.may_lead(node.id),
                    alive: health.is_alive(node.id),
                };
                (node.id, leads)
            })
            .collect();
        let mut group_ids = 0;
        for group in groups.iter().filter(|group| group.group != META_GROUP) {
            group_ids += 1;
            // A leader that is about to be demoted is not counted. It transfers its leadership soon, so its node should
            // not shed other leaders because of it.
            let stays = |node: &NodeId| group.place.desired.voters.contains(node);
            if let Some(leads) =
                (group.sender().filter(stays)).and_then(|node| nodes.get_mut(&node))
            {
                leads.groups += 1;
                leads.changing += u64::from(group.seen.changing);
                leads.load = leads.load.plus(load_of(group.group).unwrap_or_default());
            }
        }
        let staying = nodes.values().filter(|leads| leads.staying);
        let counted: u64 = nodes.values().map(|leads| leads.groups).sum();
        Self {
            stats,
            load: nodes.values().map(|leads| leads.load.mean()).sum(),
            is_steady: stats.is_some()
                && health
                    .topology
                    .group_map()
                    .is_some_and(|it| it.serving().len() as u64 == counted)
                && groups.iter().all(|it| !it.seen.changing),
            live_weight: staying
                .clone()
                .filter(|it| it.alive)
                .map(|it| it.weight)
                .sum(),
            weight: staying.map(|leads| leads.weight).sum(),
            groups: group_ids,
            nodes,
        }
    }

    /// The counts of some nodes, as if the others and the groups that they lead did not exist.
    /// `None` if there is no such node.
    pub fn among(&self, includes: impl Fn(NodeId) -> bool) -> Option<Self> {
        let mut part = Self {
            nodes: BTreeMap::new(),
            ..*self
        };
        for (&node, leads) in &self.nodes {
            if includes(node) {
                part.nodes.insert(node, leads.clone());
            } else {
                part.groups = part.groups.saturating_sub(leads.groups);
                part.load = part.load.saturating_sub(leads.load.mean());
                part.weight -= leads.weight * u64::from(leads.staying);
                part.live_weight -= leads.weight * u64::from(leads.staying && leads.alive);
            }
        }
        (!part.nodes.is_empty()).then_some(part)
    }

    /// The number of groups that a node leads per unit of weight, for comparisons.
    pub fn fullness(&self, node: NodeId) -> u64 {
        self.nodes
            .get(&node)
            .map_or(u64::MAX, |leads| leads.groups * 1_000_000 / leads.weight)
    }

    /// Accounts for a leadership transfer. `from` is the old leader's node, if the group was counted there.
    pub fn moved(&mut self, group: GroupId, from: Option<NodeId>, to: Option<NodeId>) {
        if group == META_GROUP {
            return;
        }
        let load = self.load_of(group);
        if let Some(leads) = from.and_then(|node| self.nodes.get_mut(&node)) {
            leads.groups = leads.groups.saturating_sub(1);
            leads.load = leads.load.minus(load);
        }
        if let Some(leads) = to.and_then(|node| self.nodes.get_mut(&node)) {
            leads.groups += 1;
            leads.load = leads.load.plus(load);
        }
    }

    pub fn load_of(&self, group: GroupId) -> LoadRange {
        let stats = self.stats.and_then(|it| it.of(group));
        stats.map(|it| it.load).unwrap_or_default()
    }

    /// The load that a node leads per unit of weight, for comparisons.
    pub fn heat(&self, node: NodeId) -> u64 {
        let leads = self.nodes.get(&node);
        leads.map_or(u64::MAX, |it| heat(it.load.mean(), it))
    }

    /// A node's share of the load. Nodes that are down have none.
    fn fair_load(&self, leads: &Leads) -> u64 {
        let share = u128::from(self.load) * u128::from(leads.weight);
        (share / u128::from(self.live_weight.max(1))) as u64
    }

    pub fn is_overloaded(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|leads| {
            let (load, fair) = (leads.load.mean(), self.fair_load(leads));
            load > (fair * OVERLOADED_PERCENT / 100).max(fair + 2 * EXCESS_LOAD_MIN)
        })
    }

    pub fn has_overload(&self) -> bool {
        self.is_steady && self.nodes.keys().any(|node| self.is_overloaded(*node))
    }

    fn quiet_load(&self) -> u64 {
        self.load / self.groups.max(1) / QUIET_PART
    }

    pub fn is_worth_moving(&self, group: GroupId) -> bool {
        self.load_of(group).mean() > 2 * self.quiet_load()
    }

    /// Whether the transfer of a group clearly evens out the load of two nodes.
    pub fn evens_out_load(&self, group: GroupId, from: NodeId, to: NodeId) -> bool {
        let both = self.nodes.get(&from).zip(self.nodes.get(&to));
        both.is_some_and(|(from, to)| {
            let load = self.load_of(group);
            to.staying && load.evens_out((from.load, from.weight), (to.load, to.weight))
        })
    }

    /// Whether a node can take over a group, and optionally pass on another, to relieve `giver` of a leadership. If
    /// not, load balancing would undo the transfer.
    pub fn can_bear(
        &self,
        node: NodeId,
        taken: GroupId,
        given: Option<GroupId>,
        giver: NodeId,
    ) -> bool {
        let given = given.map_or(0, |group| self.load_of(group).mean());
        let gained = self.load_of(taken).mean().saturating_sub(given);
        self.nodes.get(&node).is_some_and(|leads| {
            let (load, fair) = (leads.load.mean() + gained, self.fair_load(leads));
            gained <= self.quiet_load()
                || load <= (fair * BEARABLE_PERCENT / 100).max(fair + EXCESS_LOAD_MIN)
                || heat(load, leads) < self.heat(giver)
                || !self.is_staying(giver)
        })
    }

    fn is_staying(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|leads| leads.staying)
    }

    /// The number of groups per node if all nodes led equally many.
    fn even_split(&self) -> u64 {
        let staying = self.nodes.values().filter(|leads| leads.staying).count() as u64;
        self.groups / staying.max(1)
    }

    /// The nodes that lead enough groups that another node should take some over, if it has a replica. Usually empty.
    /// Nodes that are down are ignored: they lead nothing and can take nothing, so all others would look overloaded
    /// until they return.
    fn givers(&self, slack: u64) -> BTreeSet<NodeId> {
        let would_lead = |leads: &Leads| leads.groups + 1 + slack;
        let nodes = self.nodes.values();
        let takes = nodes.filter(|leads| leads.staying && leads.alive);
        let emptiest = takes.min_by(|one, other| {
            let one_full = would_lead(one) * other.weight;
            one_full.cmp(&(would_lead(other) * one.weight))
        });
        let gives = |from: &Leads| {
            // Otherwise a slow transfer is followed by one too many, and so is the transfer that undoes it.
            let kept = from.groups.saturating_sub(from.changing);
            emptiest.is_some_and(|to| kept * to.weight > would_lead(to) * from.weight)
        };
        let givers = self.nodes.iter().filter(|(_, leads)| gives(leads));
        givers.map(|(&node, _)| node).collect()
    }

    /// Whether a transfer improves the balance between the two nodes by more than the slack.
    fn evens_out(&self, from: NodeId, to: NodeId, slack: u64) -> bool {
        match (self.nodes.get(&from), self.nodes.get(&to)) {
            (Some(from), Some(to)) => {
                to.staying && from.groups * to.weight > (to.groups + 1 + slack) * from.weight
            }
            _ => false,
        }
    }

    /// Whether a transfer also brings both nodes closer to their share. If both are above it, or both below, the
    /// transfer would soon be undone while replicas are still moving.
    fn is_better(&self, from: NodeId, to: NodeId, slack: u64) -> bool {
        let compared = |node: NodeId| {
            let leads = self.nodes.get(&node);
            leads.map(|leads| (leads.groups * self.weight).cmp(&(self.groups * leads.weight)))
        };
        self.evens_out(from, to, slack)
            && compared(from) == Some(Ordering::Greater)
            && compared(to) == Some(Ordering::Less)
    }
}

fn heat(load: u64, leads: &Leads) -> u64 {
    load.saturating_mul(1 << 16) / leads.weight
}

/// Returns transfers that balance the leaders of the groups with no other pending work. Chains of transfers through
/// intermediate nodes are used only if no group has pending work.
pub(super) fn balance(
    idle: &[&ObservedGroup],
    held: &BTreeSet<GroupId>,
    led: &mut LeaderCounts,
    is_at_rest: bool,
    limits: &PlacementLimits,
) -> Vec<PlacementStep> {
    let movable =
        |group: &&&ObservedGroup| group.group != META_GROUP && !held.contains(&group.group);
    let mut steps = Vec::new();
    if led.has_overload() {
        steps = spread_load(
            idle.iter().filter(movable).copied().collect(),
            led,
            limits.transfers_max,
        );
        if !steps.is_empty() {
            return steps;
        }
    }
    let slack = led.even_split() * limits.leader_slack_percent / 100;
    let mut givers = led.givers(slack);
    for group in idle.iter().filter(movable) {
        if givers.is_empty() || steps.len() >= limits.transfers_max {
            break;
        }
        let Some(from) = group.sender().filter(|from| givers.contains(from)) else {
            continue;
        };
        let best = (takers(group).into_iter())
            .filter(|&(node, _)| led.is_better(from, node, slack))
            .filter(|&(node, _)| led.can_bear(node, group.group, None, from))
            .min_by_key(|&(node, id)| (led.fullness(node), id));
        if let Some((node, to)) = best {
            led.moved(group.group, Some(from), Some(node));
            givers = led.givers(slack);
            let group_id = group.group;
            steps.push(PlacementStep::TransferLeader {
                group: group_id,
                to,
            });
        }
    }
    if is_at_rest && steps.is_empty() {
        let mut by_leader: BTreeMap<NodeId, Vec<&ObservedGroup>> = BTreeMap::new();
        for group in idle.iter().filter(movable) {
            if let Some(leader) = group.sender() {
                by_leader.entry(leader).or_default().push(group);
            }
        }
        let mut fullest: Vec<NodeId> = givers.into_iter().collect();
        fullest.sort_by_key(|&node| (Reverse(led.fullness(node)), node));
        fullest.truncate(CHAIN_BEGINNINGS_MAX);
        // Shared between the searches: a node that was a dead end for the fullest giver is one for the others too.
        let mut seen = BTreeSet::new();
        let chains = fullest.into_iter();
        let mut chains = chains.filter_map(|from| chain(&by_leader, led, from, slack, &mut seen));
        steps = chains.next().unwrap_or_default();
        steps.truncate(limits.transfers_max);
    }
    steps
}

/// The other voters that could lead the group now, with their nodes.
pub(super) fn takers(group: &ObservedGroup) -> Vec<(NodeId, ReplicaId)> {
    if !group.is_at_rest() || !group.can_commit() {
        return Vec::new();
    }
    let others = group.seen.members.voters.iter().copied();
    others
        .filter(|&id| id != group.seen.leader && group.is_ready(id))
        .filter_map(|id| Some((group.place.node_of(id)?, id)))
        .filter(|&(node, _)| group.health.may_lead(node))
        .collect()
}

/// Finds the shortest chain of transfers from a node that leads too many groups to one that leads too few. Each node in
/// between passes on one leadership for the one that it takes. The steps are returned last first, so that each node has
/// passed one on before it takes one. Nodes in `seen` are skipped.
fn chain(
    by_leader: &BTreeMap<NodeId, Vec<&ObservedGroup>>,
    led: &LeaderCounts,
    from: NodeId,
    slack: u64,
    seen: &mut BTreeSet<NodeId>,
) -> Option<Vec<PlacementStep>> {
    let mut came: BTreeMap<NodeId, (NodeId, PlacementStep)> = BTreeMap::new();
    let mut queue = VecDeque::from([from]);
    while let Some(node) = queue.pop_front() {
        for group in by_leader.get(&node).into_iter().flatten() {
            let group_id = group.group;
            let taken = came.get(&node).map(|(_, step)| step.group());
            if taken.is_some_and(|taken| !led.can_bear(node, taken, Some(group_id), from)) {
                continue;
            }
            for (next, to) in takers(group) {
                let is_end = led.evens_out(from, next, slack);
                if is_end && !led.can_bear(next, group_id, None, from) {
                    continue;
                }
                if next == from || !led.is_staying(next) || !seen.insert(next) {
                    continue;
                }
                came.insert(
                    next,
                    (
                        node,
                        PlacementStep::TransferLeader {
                            group: group_id,
                            to,
                        },
                    ),
                );
                if is_end {
                    let mut steps = Vec::new();
                    let mut at = next;
                    while let Some((before, step)) = came.remove(&at) {
                        steps.push(step);
                        at = before;
                    }
                    return Some(steps);
                }
                queue.push_back(next);
            }
        }
    }
    None
}
