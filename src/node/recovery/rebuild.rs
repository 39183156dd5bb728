//! Discards replicas with corrupt files, so that the node can start and their groups rebuild them
//! under new IDs. A replica is discarded only if its group has a quorum without it. All discards
//! are recorded at once, before any file is changed.

use std::collections::BTreeMap;

use ringfort_cluster::replica::Membership;
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{GroupId, GroupNumber, ReplicaId, ShardId};
use ringfort_durability::snapshot::SnapshotError;
use ringfort_durability::wal::DamagedLog;

use super::replay::GroupReplay;
use super::replicas::RecoveryInputs;
use super::StartError;
use crate::group::GroupReplica;

pub(super) struct Rebuild<'a> {
    pub inputs: &'a RecoveryInputs<'a>,
    /// If other nodes lost power too, whatever is left here may be needed.
    pub lost_power: bool,
    /// The group and ID of each discarded replica, by its number in the files.
    pub discarded: BTreeMap<GroupNumber, (GroupId, ReplicaId)>,
}

impl<'a> Rebuild<'a> {
    pub fn new(inputs: &'a RecoveryInputs<'a>, lost_power: bool) -> Self {
        Self {
            inputs,
            lost_power,
            discarded: BTreeMap::new(),
        }
    }

    /// Whether this node has a replica of the group that is not discarded.
    pub fn keeps(&self, number: GroupNumber) -> bool {
        self.inputs.replica(number).is_some() && !self.discarded.contains_key(&number)
    }

    /// Discards a replica whose snapshot is corrupt, if that is safe. Returns whether it did.
    pub fn corrupt_snapshot(&mut self, number: GroupNumber, error: &SnapshotError) -> bool {
        let SnapshotError::Damaged { path, offset, what } = error else {
            return false;
        };
        let path = path.display();
        let cause = format!("snapshot {path} is corrupt at byte {offset}: {what}");
        self.discard(&[(number, &Membership::default())], &cause)
    }

    /// Discards all replicas that a corrupt log may affect, if that is safe. Returns whether it
    /// did.
    pub fn corrupt_log(&mut self, log: &DamagedLog, replay: &mut GroupReplay) -> bool {
        // A group that was split off after the log began is not listed, but has written to it.
        let is_affected = |number: &GroupNumber| {
            let mut lineage = std::iter::successors(Some(*number), |it| self.inputs.parent(*it));
            (log.groups.as_ref()).is_none_or(|listed| {
                lineage.any(|it| listed.contains(&it) || self.inputs.is_forgotten(it))
            })
        };
        let mut numbers: Vec<GroupNumber> = self.inputs.numbers().filter(is_affected).collect();
        numbers.retain(|number| self.keeps(*number));
        let with_members =
            |it: &GroupNumber| (*it, &replay.groups[self.inputs.position(*it)].membership);
        let (path, offset, what) = (
            log.damage.path.display(),
            log.damage.offset,
            &log.damage.what,
        );
        let cause = format!("WAL segment {path} is corrupt at byte {offset}: {what}");
        let is_discarded = self.discard(&Vec::from_iter(numbers.iter().map(with_members)), &cause);
        if is_discarded {
            numbers.into_iter().for_each(|it| replay.discard(it));
        }
        is_discarded
    }

    /// Discards a replica whose files are intact but incomplete. If that is not safe, returns
    /// `error`.
    pub fn incomplete(
        &mut self,
        group: &GroupReplica,
        error: StartError,
    ) -> Result<(), StartError> {
        let is_discarded = self.discard(&[(group.stored.file_id, &group.membership)], &error.0);
        is_discarded.then_some(()).ok_or(error)
    }

    /// Durably records that the discarded replicas never start again. Must precede any change to
    /// their files: if this start is interrupted, the next one finishes the job.
    pub fn persist(&self) -> Result<(), StartError> {
        if self.discarded.is_empty() {
            return Ok(());
        }
        let saved = self.inputs.state.change(|state| {
            (self.discarded.values()).for_each(|&(group, id)| state.give_up(group, id));
        });
        saved.map_err(StartError::from)
    }

    /// Discards all of these replicas or none. Each comes with the membership that it knows.
    fn discard(&mut self, replicas: &[(GroupNumber, &Membership)], cause: &str) -> bool {
        if planted!(DamageAccepted) {
            return false;
        }
        let mut discarded = BTreeMap::new();
        for &(number, membership) in replicas {
            let (group, id) = (self.inputs.group(number), self.inputs.replica(number));
            let Some(id) = id.filter(|id| self.has_quorum_without(group, *id, membership)) else {
                return false;
            };
            if self.lost_power || self.inputs.state.is_suspect(group) {
                tracing::warn!(
                    group = %group.name(),
                    "not discarding a corrupt replica automatically: this machine lost power, and \
                     if others did too, the group may need what is left of it. If the other nodes \
                     are serving, empty this node's data directory and restart it"
                );
                return false;
            }
            discarded.insert(number, (group, id));
        }
        let groups: Vec<GroupId> = discarded.values().map(|(group, _)| *group).collect();
        match groups.is_empty() {
            true => tracing::warn!("{cause}. No replica of this node needs it; it is removed"),
            false => tracing::warn!(
                "{cause}. This node discards its copy of {}, which will be rebuilt from its peers; \
                 no action is needed",
                named(&groups)
            ),
        }
        self.discarded.extend(discarded);
        true
    }

    /// Whether a majority of the group's voters are intact replicas on other nodes. Of the
    /// replica's `membership` and the topology's, the newer one counts.
    fn has_quorum_without(&self, group: GroupId, own: ReplicaId, membership: &Membership) -> bool {
        let Some(place) = self.inputs.topology.place_or_parents(group) else {
            return false;
        };
        let is_newer = !membership.is_unknown() && membership.epoch > place.changed;
        let (voters, outgoing) = match is_newer {
            true => (&membership.voters, &membership.outgoing),
            false => (&place.members.voters, &place.members.outgoing),
        };
        let is_intact = |id: &&ReplicaId| match place.replicas.get(id) {
            _ if **id == own => false,
            Some(placed) => !placed.lost && placed.node != self.inputs.node_id,
            // It was added after the topology that this node has stored.
            None => **id >= place.next_replica,
        };
        // The other voter of a pair can go on alone, unless it is excluded itself.
        let topology = &self.inputs.topology;
        let may_be_excluded = group != META_GROUP
            && topology.voters_among(2) == 2
            && (topology.exclusions().get(&group))
                .is_none_or(|it| it.replica == own || !it.binds(place.changed));
        let has_quorum = |ids: &[ReplicaId]| {
            let excused = usize::from(ids.len() == 2 && ids.contains(&own) && may_be_excluded);
            ids.iter().filter(is_intact).count() + excused > ids.len() / 2
        };
        has_quorum(voters) && (outgoing.is_empty() || has_quorum(outgoing))
    }
}

/// Lists groups for a message, as in "groups 1, 2 and the meta group".
pub fn named(groups: &[GroupId]) -> String {
    named_few(groups, groups.len())
}

/// Like [`named`], but of more than `max` groups only the count and the first ones are given.
pub fn named_few(groups: &[GroupId], max: usize) -> String {
    let data_groups = groups.iter().filter(|group| **group != META_GROUP);
    let ids: Vec<String> = data_groups.map(GroupId::to_string).collect();
    match groups.contains(&META_GROUP) {
        _ if ids.is_empty() => "the meta group".into(),
        true => format!("{} and the meta group", list("group", &ids, max)),
        false => list("group", &ids, max),
    }
}

/// Like [`named_few`], for shards.
pub fn named_shards(shards: &[ShardId], max: usize) -> String {
    list(
        "shard",
        &Vec::from_iter(shards.iter().map(ShardId::to_string)),
        max,
    )
}

fn list(noun: &str, ids: &[String], max: usize) -> String {
    match ids {
        [one] => format!("{noun} {one}"),
        few if few.len() <= max => format!("{noun}s {}", few.join(", ")),
        many => format!("{} {noun}s: {}, ...", many.len(), many[..max].join(", ")),
    }
}
