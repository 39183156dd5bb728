//! Gives new groups their places in a worker, and reuses those of forgotten groups.

use std::sync::Arc;

use ringfort_cluster::{GroupId, GroupMap};
use ringfort_store::Databases;

use super::Worker;
use crate::group::GroupReplica;
use crate::membership::group_numbers::{file_number, NO_GROUP};
use crate::raft::topology::nodes_of;
use crate::recovery::empty_group;
use crate::request::locations::{GroupLocation, GroupLocations};

/// A group without data or a replica, with the databases, limits and semantics version of `other`.
pub(crate) fn empty_like(other: &GroupReplica, id: GroupId, map: &GroupMap) -> GroupReplica {
    let like = &other.databases;
    let databases = Databases::new(like.count(), like.seed(), *like.limits());
    let mut group = empty_group(map, file_number(id, map.founding()), databases);
    group.use_semantics(other.semantics());
    group
}

impl Worker {
    /// Replaces the reader by one for these maps, and adds the places that they need.
    pub(super) fn replace_maps(&mut self, map: GroupMap, next_map: GroupMap) {
        let old = self.cx.reader.clone();
        let mut locations = old.locations.clone();
        if next_map.has_forgotten() && locations.forgotten.is_none() {
            locations.forgotten = Some(self.add_place(NO_GROUP, &next_map, &mut locations));
        }
        for &group in next_map
            .remembered()
            .iter()
            .filter(|it| old.locations.groups.of(**it).is_none())
        {
            let location = match next_map.worker_key(group) % old.workers {
                worker if worker == old.number => self.add_place(group, &next_map, &mut locations),
                worker => GroupLocation { worker, place: 0 },
            };
            locations.groups.insert(group, location);
        }
        if old.map.has_forgotten() {
            let keeps = |group| !old.map.is_forgotten(group) || !next_map.is_forgotten(group);
            locations
                .groups
                .retain(|group, it| it.worker == old.number || keeps(group));
            self.forwarding.retain_groups(&keeps);
            self.transactions.retain_groups(&keeps);
            self.blocking.retain_groups(&keeps);
            self.cx.io.seen_indexes.retain(|group, _| keeps(*group));
        }
        self.cx.reader = Arc::new(old.with_maps((map, next_map), locations));
    }

    fn add_place(
        &mut self,
        id: GroupId,
        map: &GroupMap,
        locations: &mut GroupLocations,
    ) -> GroupLocation {
        let free = (0..self.cx.groups.len()).find(|&place| self.is_free(place, map));
        let cx = &mut self.cx;
        let place = free.unwrap_or(cx.groups.len());
        let mut group = empty_like(&cx.groups[0], id, map);
        if let Some(placement) = cx.shared.topology.current().place_or_parents(id) {
            group.standing.nodes = nodes_of(placement, &[]);
        }
        self.evictor.set_access_rules(&mut group);
        self.shared.backups.add_group(group.stored.file_id);
        if free.is_some() {
            crate::os::reached("reused places", 1);
            locations
                .groups
                .remove(std::mem::replace(&mut cx.groups[place], group).id);
            cx.active.wake(place);
        } else {
            // Groups are large, and most workers never get another one.
            cx.groups.reserve_exact(1);
            cx.groups.push(group);
        }
        GroupLocation {
            worker: cx.number,
            place: place as u16,
        }
    }

    /// Whether the present map and `next` have forgotten the group at `place`, and nothing of it is left on this node.
    fn is_free(&self, place: usize, next: &GroupMap) -> bool {
        let (cx, group) = (&self.cx, &self.cx.groups[place]);
        cx.reader.map.is_forgotten(group.id)
            && next.is_forgotten(group.id)
            && !group.standing.is_held
            && !group.standing.is_stirred
            && !group.is_locked()
            && group.is_drained()
            && !cx.has_recorded(group.id)
            && !cx.shared.cluster_state().is_littered(group.id)
    }
}
