//! Builds each replica from its snapshot and log, and holds back those that may have lost votes or
//! entries that they acknowledged.

use std::collections::BTreeSet;

use ringfort_cluster::assignments::{replica_assignments, Since};
use ringfort_cluster::replica::Membership;
use ringfort_cluster::suspects::TERMS_FORGOTTEN_MAX;
use ringfort_cluster::topology::{Topology, META_GROUP};
use ringfort_cluster::{
    Config, Epoch, GroupId, GroupMap, GroupNumber, HardState, Index, NodeId, Replica, ReplicaId,
    Restored, Term,
};
use ringfort_durability::wal::Recovered;
use ringfort_durability::StateKeeper;
use ringfort_settings::Startup;
use ringfort_store::{Databases, Limits, Timestamp};

use super::directory::{hash_seed, Directory};
use super::rebuild::Rebuild;
use super::StartError;
use crate::group::split::SplitChild;
use crate::group::GroupReplica;
use crate::membership::group_numbers::{file_number, group_of_file};
use crate::os::clock::wall_clock;
use crate::os::scaled;

/// The ID of a placeholder. No real replica has it.
const PLACEHOLDER: ReplicaId = ReplicaId(u64::MAX);

/// Everything that recovery knows before it reads snapshots and the log. Groups are identified by
/// their number in its files ([`file_number`]).
pub(super) struct RecoveryInputs<'a> {
    pub startup: &'a Startup,
    pub topology: &'a Topology,
    /// Includes the split that is under way.
    pub map: GroupMap,
    pub state: &'a StateKeeper,
    pub seed: u64,
    pub node_id: NodeId,
    limits: Limits,
    /// Set if this node founded its cluster.
    founding: Option<Topology>,
    is_new_founder: bool,
}

impl<'a> RecoveryInputs<'a> {
    pub fn new(
        directory: &'a Directory,
        startup: &'a Startup,
        topology: &'a Topology,
        limits: Limits,
    ) -> Result<Self, StartError> {
        Ok(Self {
            startup,
            topology,
            map: (topology.next_group_map())
                .ok_or_else(|| StartError("the stored topology has no shards".into()))?,
            state: &directory.state,
            limits,
            seed: hash_seed(topology),
            node_id: directory.node_id,
            founding: directory.founding()?,
            is_new_founder: directory.is_new_founder(),
        })
    }

    /// The numbers of all groups, in the order of [`Loaded::groups`](super::Loaded::groups).
    pub fn numbers(&self) -> impl Iterator<Item = GroupNumber> + '_ {
        let (founding, later) = self.map.remembered().split_at(self.map.founding().into());
        let groups = founding.iter().chain(&[META_GROUP]).chain(later);
        groups.map(|id| file_number(*id, self.map.founding()))
    }

    /// The position of a number among these. It is past their end if no group has the number.
    pub fn position(&self, number: GroupNumber) -> usize {
        match self.group(number) {
            META_GROUP => self.map.founding().into(),
            group => self
                .map
                .remembered()
                .binary_search(&group)
                .map_or(usize::MAX, |at| {
                    at + usize::from(at >= self.map.founding().into())
                }),
        }
    }

    pub fn group(&self, number: GroupNumber) -> GroupId {
        group_of_file(number, self.map.founding())
    }

    pub fn is_forgotten(&self, number: GroupNumber) -> bool {
        self.map.is_forgotten(self.group(number))
    }

    /// Durably drops the replicas of groups that the cluster has forgotten while this node was away.
    pub fn drop_forgotten(&self) -> Result<(), StartError> {
        let mut replicas = self.state.state().replicas;
        replicas.retain(|group, _| self.map.is_forgotten(*group));
        if replicas.is_empty() {
            return Ok(());
        }
        let saved = self.state.change(|state| {
            replicas
                .into_iter()
                .for_each(|it| state.give_up(it.0, it.1))
        });
        saved.map_err(StartError::from)
    }

    /// The number of the group that this one was split off.
    pub fn parent(&self, number: GroupNumber) -> Option<GroupNumber> {
        let parent = self.map.parent(self.group(number))?;
        Some(file_number(parent, self.map.founding()))
    }

    /// This node's replica of a group, according to its cluster state.
    pub fn replica(&self, number: GroupNumber) -> Option<ReplicaId> {
        self.state.replica(self.group(number))
    }

    /// A group's founding membership, if the local replica is part of it.
    fn initial_membership(&self, number: GroupNumber) -> Option<Membership> {
        let place = self.founding.as_ref()?.place(self.group(number))?;
        let is_member = place.is_initial_member(self.replica(number)?);
        is_member.then(|| place.members.to_membership(Epoch::ZERO))
    }

    /// A group as it is without a snapshot and log.
    pub fn empty(&self, number: GroupNumber) -> GroupReplica {
        let (group, initial) = (self.group(number), self.initial_membership(number));
        // Invariant 4: all initial members start with the same data, whatever their settings.
        let limits = match initial.as_ref().is_some_and(has_several) {
            true => Limits::default(),
            false => self.limits,
        };
        let databases = new_databases(self.startup.databases, self.seed, limits);
        let mut local = empty_group(&self.map, number, databases);
        if let Some(initial) = initial {
            local.membership = initial;
            let founding = self.founding.as_ref().filter(|_| group == META_GROUP);
            local.meta = founding.cloned().map(Box::new);
        }
        local
    }

    /// Whether the group has other replicas, by its own membership or by the topology.
    pub fn has_others(&self, group: &GroupReplica) -> bool {
        let (of, own) = (&group.membership, self.replica(group.stored.file_id));
        let members = [&of.voters, &of.outgoing, &of.learners, &of.learners_next];
        let place = self
            .topology
            .place_or_parents(self.group(group.stored.file_id));
        let placed = place.into_iter().flat_map(|place| place.replicas.keys());
        (members.into_iter().flatten().chain(placed)).any(|id| Some(*id) != own)
    }

    /// Empties a group that has lost what it acknowledged, and retires its replica for good.
    pub fn mark_lost(
        &self,
        local: &mut GroupReplica,
    ) -> Result<Option<(GroupId, ReplicaId)>, StartError> {
        let (group, replica) = (
            self.group(local.stored.file_id),
            self.replica(local.stored.file_id),
        );
        if let Some(id) = replica {
            tracing::error!(
                group = %group.name(),
                replica = %id,
                "replica has lost its data and will not start; the cluster replaces it if the \
                 group has a quorum, otherwise check `ringfort status`"
            );
            let saved = self.state.change(|state| state.give_up(group, id));
            saved.map_err(StartError::from)?;
        }
        *local = self.empty(local.stored.file_id);
        Ok(replica.map(|id| (group, id)))
    }

    /// Whether a founding replica has lost its log although the group has other members. It must
    /// not found the group a second time. `state` is its hard state in the log.
    pub fn has_lost_founding_log(&self, group: &GroupReplica, state: Option<&HardState>) -> bool {
        let is_empty = group.applied().0 == Index::ZERO && group.stored.unapplied.is_empty();
        let lacks_log = match self.initial_membership(group.stored.file_id) {
            // It may have been waiting for the other founders, without a vote or an entry. But
            // every log has a hard state for each of its groups.
            Some(initial) if has_several(&initial) => state.is_none() && !self.is_new_founder,
            Some(_) => state.is_none_or(|state| *state == HardState::default()),
            None => false,
        };
        is_empty && lacks_log && self.has_others(group)
    }

    /// Durably marks all replicas as suspect whose groups have other members.
    pub fn mark_suspects(&self, replicas: &[GroupReplica]) -> Result<(), StartError> {
        let is_suspect =
            |it: &&GroupReplica| self.replica(it.stored.file_id).is_some() && self.has_others(it);
        let suspects = replicas.iter().filter(is_suspect);
        let groups: Vec<GroupId> = suspects
            .map(|group| self.group(group.stored.file_id))
            .collect();
        let saved = self.state.change(|state| state.suspects.extend(&groups));
        saved.map_err(StartError::from)
    }

    /// Creates this node's replicas from the replayed groups and their hard states.
    pub fn start_all(
        &self,
        groups: &mut [GroupReplica],
        recovered: Option<&Recovered>,
        rebuild: &mut Rebuild,
    ) -> Result<(), StartError> {
        let (started, mut newest) = (wall_clock(), Timestamp(0));
        for local in groups {
            let (group, Some(id)) = (
                self.group(local.stored.file_id),
                self.replica(local.stored.file_id),
            ) else {
                continue;
            };
            let hard_state = recovered.and_then(|it| it.hard_states().get(&local.stored.file_id));
            let membership = match planted!(MembershipForgotten) {
                true => Membership::of_voters((1..=3).map(ReplicaId)),
                false => local.membership.clone(),
            };
            let mut restored = restored(local, hard_state.copied(), membership);
            // This makes its group repair itself. A suspect skips as many terms in its election.
            if rebuild.lost_power && !self.state.is_suspect(group) && group != META_GROUP {
                let state = &mut restored.hard_state;
                (state.term, state.vote) = (Term(state.term.0 + TERMS_FORGOTTEN_MAX), ReplicaId(0));
            }
            match Replica::new(&config(group, id), restored) {
                Ok(replica) => {
                    local.replica = replica;
                    // A suspect replica keeps its data, but stays inactive.
                    local.standing.is_held = !self.state.is_suspect(group);
                    newest = newest.max(local.databases.wall_at(local.applied_clock()));
                }
                Err(error) => {
                    let text = format!("{}: stored Raft state is invalid: {error}", group.name());
                    rebuild.incomplete(local, StartError(text))?;
                }
            }
        }
        let behind_s = newest.0.saturating_sub(started.0) / 1_000;
        if behind_s >= 60 {
            tracing::warn!(
                behind_s,
                "the system clock is behind the newest log entry; TTLs continue from the log's \
                 time. Check the machine's clock"
            );
        }
        Ok(())
    }

    /// `lost`, and the replicas that the topology assigns to this node but that it does not have.
    pub fn all_lost(&self, lost: &[(GroupId, ReplicaId)]) -> Vec<(GroupId, ReplicaId)> {
        let here = self.state.state().replicas;
        let missing = replica_assignments(self.topology, self.node_id, &here, Since::Restart).lost;
        let missing = missing
            .iter()
            .filter(|it| !self.is_yet_to_start(it.0, it.1));
        let all: BTreeSet<_> = missing.chain(lost).copied().collect();
        all.into_iter().collect()
    }

    /// Whether a replica that is not recorded is that of a child which has never started here. If
    /// it had, the cluster state that records its parent would know of it.
    fn is_yet_to_start(&self, group: GroupId, id: ReplicaId) -> bool {
        self.state.tombstone(group) < Some(id)
            && self.map.parent(group).is_some_and(|parent| {
                self.state.replica(parent) == Some(id) || self.is_yet_to_start(parent, id)
            })
    }
}

fn has_several(membership: &Membership) -> bool {
    membership.voters.len() + membership.learners.len() > 1
}

/// A group without data or a replica, which has this number in its files.
pub(crate) fn empty_group(
    map: &GroupMap,
    number: GroupNumber,
    databases: Databases,
) -> GroupReplica {
    let (group, start) = (
        group_of_file(number, map.founding()),
        (Index::ZERO, Term(0)),
    );
    let mut local = GroupReplica::new(group, databases, placeholder(group), start, Timestamp(0));
    local.stored.file_id = number;
    identify(&mut local, map);
    local
}

/// Gives a group that is known by the number in its files its id, and its slots.
pub(super) fn identify(group: &mut GroupReplica, map: &GroupMap) {
    group.id = group_of_file(group.stored.file_id, map.founding());
    group.set_founding_slots(map.founding_slots(group.id));
}

/// The replica of a group that was just split off. `before` is the state of the empty one.
pub(crate) fn child_replica(child: &SplitChild, id: ReplicaId, before: HardState) -> Replica {
    let restored = Restored::of_child(child.start, child.membership.clone(), before);
    Replica::new(&config(child.group.id, id), restored).expect("the parent's state was valid")
}

/// Stands in where this node has no replica. It knows no members, so it never votes or campaigns.
pub fn placeholder(group: GroupId) -> Replica {
    newcomer(group, PLACEHOLDER)
}

/// A joining replica that has nothing but its ID.
pub fn newcomer(group: GroupId, id: ReplicaId) -> Replica {
    Replica::new(&config(group, id), Restored::joining()).expect("an empty state is valid")
}

pub(crate) fn new_databases(count: u32, seed: u64, limits: Limits) -> Databases {
    Databases::new(count as usize, (seed, !seed.rotate_left(32)), limits)
}

/// The Raft state of a replayed group. `hard_state` is the last one in the log.
pub fn restored(
    group: &mut GroupReplica,
    hard_state: Option<HardState>,
    membership: Membership,
) -> Restored {
    let (applied, term) = group.applied();
    let mut hard_state = hard_state.unwrap_or_default();
    hard_state.commit = hard_state.commit.max(applied);
    hard_state.term = hard_state.term.max(term);
    if planted!(TermLostAtRestart) {
        hard_state.term = group
            .stored
            .unapplied
            .last()
            .map_or(term, |entry| entry.term);
        hard_state.vote = ReplicaId(0);
    }
    if planted!(LogTruncatedAtRecovery) {
        group.stored.unapplied.pop();
    }
    Restored {
        hard_state,
        snapshot_index: applied,
        snapshot_term: term,
        membership,
        entries: std::mem::take(&mut group.stored.unapplied),
        applied,
    }
}

fn config(group: GroupId, id: ReplicaId) -> Config {
    let config = Config::new(group, id);
    Config {
        tail_bytes_max: scaled(config.tail_bytes_max),
        tail_bytes_small: scaled(config.tail_bytes_small),
        ..config
    }
}
