//! The worker of each group, and its place among that worker's groups.

use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{ByGroup, GroupId, GroupMap};

/// One worker's table. The founding groups and then the meta group are dealt out in turn. A group that was divided off stays on
/// its parent's worker, whose log has its beginning.
#[derive(Clone)]
pub(crate) struct GroupLocations {
    pub groups: ByGroup<GroupLocation>,
    meta: GroupLocation,
    /// An empty place of this worker, for the forgotten groups that are no longer in `groups`.
    pub forgotten: Option<GroupLocation>,
}

#[derive(Clone, Copy)]
pub(crate) struct GroupLocation {
    pub worker: u16,
    /// Valid only in the table of that worker.
    pub place: u16,
}

impl GroupLocations {
    /// The table of worker `number` when a node starts.
    pub fn new(map: &GroupMap, number: u16, workers: u16) -> Self {
        let mut counts = vec![0; workers.into()];
        let mut add = |key: u16| {
            let worker = key % workers;
            let place = counts[usize::from(worker)];
            counts[usize::from(worker)] += 1;
            GroupLocation { worker, place }
        };
        let mut groups: ByGroup<_> = (0..map.founding()).map(&mut add).collect();
        let meta = add(map.founding());
        for &group in &map.remembered()[map.founding().into()..] {
            groups.insert(group, add(map.worker_key(group)));
        }
        // A worker without groups begins with this place.
        let forgotten = (counts[usize::from(number)] == 0).then_some(GroupLocation {
            worker: number,
            place: 0,
        });
        Self {
            groups,
            meta,
            forgotten,
        }
    }

    #[inline]
    pub fn of(&self, group: GroupId) -> GroupLocation {
        match group {
            META_GROUP => self.meta,
            _ => self
                .groups
                .of(group)
                .copied()
                .or(self.forgotten)
                .expect("the map knows the group"),
        }
    }
}
