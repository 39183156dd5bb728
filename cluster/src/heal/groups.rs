//! Decides, on the leader of the meta group, which groups restart empty, when and where. Pure, and kept for one term only.
//!
//! A reset has two steps. [`HealCommand::Abandon`] marks all replicas of a group lost, so that every node drops its copy. That may lose
//! data, but is never unsafe. [`HealCommand::Reset`] gives the group new replicas, and waits until the old ones cannot serve.
//!
//! All timers run on an [`ObservedClock`]: silence counts only while this leader was running and could have heard the node.

use super::lease::lease_over_us;
use super::CheckIn;
use crate::meta::{HealCommand, DESIRED_PLACEMENTS_MAX};
use crate::suspects::is_majority;
use crate::topology::{GroupPlacement, Topology};
use crate::types::{Epoch, GroupId, Monotonic, ReplicaId};
use crate::{timers, NodeId, ObservedClock};
use std::collections::{BTreeMap, BTreeSet};

/// The same commands are not proposed again within this long.
const REPEAT_AFTER_US: u64 = 1_500_000;
/// A longer gap between two calls means that the leader was paused or cut off.
const STEP_US_MAX: u64 = 500_000;

/// The settings of the node that leads the meta group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ResetPolicy {
    /// `reset-lost-shards-after`; 0: never.
    pub grace_us: u64,
    /// It runs with `durability none`. The same is assumed of a node that has not checked in.
    pub is_diskless: bool,
}

/// What the leader of the meta group knows about lost groups.
#[derive(Debug)]
pub struct GroupResets {
    /// All times below are readings of this clock.
    clock: ObservedClock,
    /// When this leader took over. Earlier leaders granted all their leases before that.
    since: Monotonic,
    check_ins: BTreeMap<NodeId, (CheckIn, Monotonic)>,
    /// Since when each node has checked in without a break.
    up_since: BTreeMap<NodeId, Monotonic>,
    /// Since when groups have been without a leader.
    leaderless: BTreeMap<GroupId, Monotonic>,
    abandoned: BTreeMap<GroupId, Abandoned>,
    proposed: (Vec<HealCommand>, Monotonic),
    /// The epoch of a topology without abandoned groups, which need not be searched again.
    intact_at: Option<Epoch>,
    /// The nodes whose peer ports refuse connections. The caller keeps this current.
    pub refusing: BTreeSet<NodeId>,
    /// The same for the nodes with a working Raft link. They run, so they keep their replicas even if their check-ins fail.
    pub connected: BTreeSet<NodeId>,
}

/// A group that waits for its reset.
#[derive(Debug, Clone, Copy)]
struct Abandoned {
    /// Distinguishes one abandonment of the group from the next.
    next_replica: ReplicaId,
    /// A node that has adopted a topology of this epoch has dropped its replica.
    epoch: Epoch,
    /// Since when the replicas that may still be running cannot form a quorum.
    without_quorum: Option<Monotonic>,
}

impl GroupResets {
    /// For a node that has become the leader of the meta group.
    #[must_use]
    pub fn new(now: Monotonic) -> Self {
        Self::with_clock(ObservedClock::new(now, STEP_US_MAX), now)
    }

    /// Like [`GroupResets::new`], with a clock that has started at `now`.
    #[must_use]
    pub fn with_clock(clock: ObservedClock, now: Monotonic) -> Self {
        Self {
            clock,
            since: now,
            check_ins: BTreeMap::new(),
            up_since: BTreeMap::new(),
            leaderless: BTreeMap::new(),
            abandoned: BTreeMap::new(),
            intact_at: None,
            refusing: BTreeSet::new(),
            connected: BTreeSet::new(),
            proposed: (Vec::new(), now),
        }
    }

    /// Records a member node's check-in. Call it before granting a lease for that check-in.
    pub fn heard(&mut self, node: NodeId, check_in: CheckIn, now: Monotonic) {
        let now = self.clock.read(now);
        if self.up(node, now).is_none() {
            self.up_since.insert(node, now);
        }
        self.check_ins.insert(node, (check_in, now));
    }

    /// A node is alive but too busy to check in, so its silence starts over. It cannot take part in an election either.
    pub fn excuse(&mut self, node: NodeId, now: Monotonic) {
        if let Some((_, at)) = self.check_ins.get_mut(&node) {
            *at = self.clock.read(now);
            self.up_since.insert(node, *at);
        }
    }

    /// The commands to propose now. `is_led` returns whether a node has recently reported that it leads a group.
    ///
    /// Call it several times a second, but only under the Raft lease of the meta group: a leader without one may be the
    /// node that is cut off.
    pub fn tick(
        &mut self,
        now: Monotonic,
        topology: &Topology,
        policy: ResetPolicy,
        is_led: impl Fn(GroupId) -> bool,
    ) -> Vec<HealCommand> {
        let now = self.clock.read(now);
        if topology.is_too_old() {
            return Vec::new();
        }
        self.check_ins
            .retain(|node, _| topology.nodes.contains_key(node));
        self.up_since
            .retain(|node, _| topology.nodes.contains_key(node));
        let (mut abandon, mut reset, mut votes) = (Vec::new(), Vec::new(), None);
        let is_intact = self.intact_at.replace(topology.epoch) == Some(topology.epoch);
        for (group, place) in topology.data_groups() {
            if !is_intact && place.is_abandoned() {
                self.intact_at = None;
                self.leaderless.remove(&group);
                if reset.len() < DESIRED_PLACEMENTS_MAX
                    && self.has_stopped(now, topology, group, place)
                {
                    let votes = votes.get_or_insert_with(|| count_votes(topology));
                    let nodes = self.new_voters(now, topology, place, votes);
                    reset.extend(nodes.map(|nodes| (group, place.next_replica, nodes)));
                }
                continue;
            }
            self.abandoned.remove(&group);
            if place
                .replicas
                .values()
                .all(|it| self.has_exited(it.node, now, topology))
            {
                abandon.push((group, place.next_replica));
                continue;
            }
            if is_led(group) {
                self.leaderless.remove(&group);
                continue;
            }
            let leaderless_us = now.since_us(*self.leaderless.entry(group).or_insert(now));
            if self.is_lost(now, topology, (group, place), policy, leaderless_us) {
                abandon.push((group, place.next_replica));
            }
        }
        let mut commands = Vec::from_iter(self.lease_command(now, topology, policy));
        commands.extend((!abandon.is_empty()).then_some(HealCommand::Abandon(abandon)));
        commands.extend((!reset.is_empty()).then_some(HealCommand::Reset(reset)));
        let (before, at) = &self.proposed;
        if commands == *before && now.since_us(*at) < REPEAT_AFTER_US {
            return Vec::new();
        }
        self.proposed = (commands.clone(), now);
        commands
    }

    /// Turns leases on or off as the setting says, and records the nodes that have confirmed them.
    fn lease_command(
        &self,
        now: Monotonic,
        topology: &Topology,
        policy: ResetPolicy,
    ) -> Option<HealCommand> {
        let wanted = policy.grace_us > 0 && topology.nodes.len() > 1;
        let current = topology.leases_since();
        let short = topology.replicas == 1 && policy.is_diskless;
        if wanted && short && current.is_none() {
            return Some(HealCommand::SetShortLeases);
        }
        // A node that is down would lose its confirmation.
        let are_all_up = || topology.nodes.keys().all(|it| self.up(*it, now).is_some());
        if current.is_some() && short != topology.has_short_leases() && are_all_up() {
            return Some(HealCommand::SetLeases(false));
        }
        if wanted != current.is_some() {
            return Some(HealCommand::SetLeases(wanted));
        }
        let since = current?;
        let confirm = self.check_ins.iter().filter(|(node, (check_in, _))| {
            check_in.leases_since == Some(since) && !topology.has_confirmed_leases(**node)
        });
        let nodes: Vec<NodeId> = confirm.map(|(node, _)| *node).collect();
        (!nodes.is_empty()).then_some(HealCommand::ConfirmLeases { since, nodes })
    }

    /// Whether a node's process and data appear to be gone. A firewall may refuse connections too, so its lease must be over as well.
    fn has_exited(&self, node: NodeId, now: Monotonic, topology: &Topology) -> bool {
        self.refusing.contains(&node)
            && topology.has_short_leases()
            && self.check_ins.get(&node).is_none_or(|it| it.0.is_diskless)
            && self.silent_us(node, now) >= lease_over_us(topology)
            && topology.has_confirmed_leases(node)
    }

    /// Whether a group without a leader is to be abandoned. Invariant 16: replicas that might still elect one get the time for
    /// it, counted from when the last of their nodes returned.
    fn is_lost(
        &self,
        now: Monotonic,
        topology: &Topology,
        (group, place): (GroupId, &GroupPlacement),
        policy: ResetPolicy,
        leaderless_us: u64,
    ) -> bool {
        let grace_us =
            (policy.grace_us > 0).then(|| policy.grace_us.max(timers::us(timers::NODE_LEASE_OVER)));
        let is_left = |id: &ReplicaId| {
            let Some(replica) = place.replicas.get(id) else {
                return true;
            };
            let node = replica.node;
            // The operator's `recover` handles the replicas of removed nodes.
            if !topology.nodes.contains_key(&node) {
                return true;
            }
            let check_in = self.check_ins.get(&node);
            let is_diskless =
                check_in.map_or(policy.is_diskless, |(check_in, _)| check_in.is_diskless);
            let is_over = |us| grace_us.is_some_and(|grace_us| us >= grace_us);
            let is_gone = match replica.lost {
                true => is_diskless || is_over(leaderless_us),
                false => {
                    is_over(self.silent_us(node, now))
                        && topology.has_confirmed_leases(node)
                        && !self.connected.contains(&node)
                }
            };
            !is_gone
        };
        let electing_us = |ids: &[ReplicaId]| {
            let left = ids
                .iter()
                .filter(|id| is_left(id))
                .filter_map(|id| place.node_of(*id));
            left.map(|node| self.up_us(node, now))
                .fold(leaderless_us, u64::min)
        };
        let (voters, all) = (&place.members.voters, Vec::from_iter(place.members.all()));
        if !is_majority(&place.members, is_left) {
            // The rest of a pair takes over, unless it is the excluded one. In a joint membership, too, only one voter can be excluded.
            let both_halves = voters.iter().chain(&place.members.outgoing);
            let gone = BTreeSet::from_iter(both_halves.filter(|id| !is_left(id)));
            let is_pair = voters.len() == 2 && gone.len() == 1;
            if let Some(rest) = voters.iter().find(|id| is_pair && is_left(id)) {
                let exclusion = topology.exclusions().remove(&group);
                let is_excluded =
                    exclusion.is_some_and(|it| it.binds(place.changed) && it.replica == *rest);
                return electing_us(voters)
                    >= if is_excluded {
                        2 * timers::us(timers::LAST_ELECTION)
                    } else {
                        timers::us(timers::PAIR_TAKEOVER)
                    };
            }
            return !may_be_quorum(place, is_left)
                || electing_us(&all) >= timers::us(timers::LAST_ELECTION);
        }
        // The recorded voters are a quorum, but a learner that is gone may have been promoted.
        if electing_us(&all) < 2 * timers::us(timers::LAST_ELECTION)
            || place.members.learners.iter().all(is_left)
        {
            return false;
        }
        let gone = all.iter().filter(|id| !is_left(id));
        let gone: BTreeSet<NodeId> = gone.filter_map(|id| place.node_of(*id)).collect();
        2 * gone.len() >= fewest_voters(place)
    }

    /// Whether no old replica of an abandoned group can answer a read or acknowledge a write any more.
    fn has_stopped(
        &mut self,
        now: Monotonic,
        topology: &Topology,
        group: GroupId,
        place: &GroupPlacement,
    ) -> bool {
        let known = self.abandoned.get(&group).copied();
        let known = known.filter(|known| known.next_replica == place.next_replica);
        let mut abandoned = known.unwrap_or(Abandoned {
            next_replica: place.next_replica,
            epoch: topology.epoch,
            without_quorum: None,
        });
        let may_hold = |node: &NodeId| {
            let check_in = self.check_ins.get(node);
            let has_dropped =
                check_in.is_some_and(|(check_in, _)| check_in.follows >= abandoned.epoch);
            topology.nodes.contains_key(node) && !has_dropped
        };
        let may_serve = |node: NodeId| {
            let is_fenced = self.silent_us(node, now) >= lease_over_us(topology)
                && topology.has_confirmed_leases(node);
            may_hold(&node) && !is_fenced
        };
        let mut nodes = place.replicas.values().map(|replica| replica.node);
        let all_have_stopped = !nodes.any(may_serve);
        if !may_be_quorum(place, |id| {
            place.node_of(*id).is_some_and(|on| may_hold(&on))
        }) {
            abandoned.without_quorum.get_or_insert(now);
        }
        self.abandoned.insert(group, abandoned);
        let since = abandoned.without_quorum;
        all_have_stopped || since.is_some_and(|since| now.since(since) >= timers::LEADER_LEASE_OVER)
    }

    /// The nodes on which a group restarts; `None` while no node is up.
    fn new_voters(
        &self,
        now: Monotonic,
        topology: &Topology,
        place: &GroupPlacement,
        votes: &mut BTreeMap<NodeId, u64>,
    ) -> Option<Vec<NodeId>> {
        let up = |node: &NodeId| {
            self.up(*node, now)
                .filter(|_| !self.has_exited(*node, now, topology))
        };
        let old = place.members.voters.iter();
        let old = old.filter_map(|id| place.node_of(*id));
        let old: BTreeSet<NodeId> = old.filter(|id| topology.nodes.contains_key(id)).collect();
        // Only a group of one voter can put its first membership into its log, from which a node with a disk restarts.
        let can_start =
            |node: &&NodeId| up(node).is_some_and(|it| it.is_diskless || old.len() == 1);
        if old.iter().filter(can_start).count() > old.len() / 2 {
            return Some(Vec::from_iter(old));
        }
        let candidates = topology
            .nodes
            .values()
            .filter(|node| up(&node.id).is_some());
        let best = candidates.min_by_key(|node| {
            let count = votes.get(&node.id).copied().unwrap_or(0) + 1;
            let load = (count << 16) / u64::from(node.weight.max(1));
            (
                node.draining,
                !place.desired.voters.contains(&node.id),
                load,
            )
        })?;
        *votes.entry(best.id).or_default() += 1;
        Some(vec![best.id])
    }

    /// The last check-in of a node that is up.
    fn up(&self, node: NodeId, now: Monotonic) -> Option<&CheckIn> {
        let (check_in, at) = self.check_ins.get(&node)?;
        (now.since(*at) <= timers::NODE_UP).then_some(check_in)
    }

    /// For how long a node has been up; 0 if it is not.
    fn up_us(&self, node: NodeId, now: Monotonic) -> u64 {
        let since = self.up(node, now).and(self.up_since.get(&node));
        since.map_or(0, |it| now.since_us(*it))
    }

    /// How long ago a node may have been granted its last lease.
    fn silent_us(&self, node: NodeId, now: Monotonic) -> u64 {
        now.since_us(self.check_ins.get(&node).map_or(self.since, |(_, at)| *at))
    }
}

/// Whether the members for which `counts` is true could be a quorum. The group may be one change ahead of the recorded
/// membership, so learners count as voters, and a smaller desired number of voters is assumed to have been reached.
fn may_be_quorum(place: &GroupPlacement, counts: impl Fn(&ReplicaId) -> bool) -> bool {
    place.members.all().into_iter().filter(counts).count() > fewest_voters(place) / 2
}

/// A pair can demote one of its voters at any time.
fn fewest_voters(place: &GroupPlacement) -> usize {
    match place.members.voters.len().min(place.desired.voters.len()) {
        2 => 1,
        voters => voters,
    }
}

/// In how many groups each node votes.
fn count_votes(topology: &Topology) -> BTreeMap<NodeId, u64> {
    let mut votes = BTreeMap::new();
    for place in topology.groups.iter().filter(|place| !place.is_abandoned()) {
        let voters = place.members.voters.iter();
        for node in voters.filter_map(|id| place.node_of(*id)) {
            *votes.entry(node).or_default() += 1;
        }
    }
    votes
}
