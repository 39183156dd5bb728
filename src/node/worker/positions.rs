//! Confirms log positions for backups and exports, under the same leases as a linearizable read.

use super::Worker;
use crate::api::GroupPosition;

impl Worker {
    /// The positions of the groups that this worker may read now. A leader without a lease renews it, for the next call.
    pub fn confirm_positions(&mut self) -> Vec<GroupPosition> {
        let (now, mut confirmed) = (self.cx.refresh_monotonic(), Vec::new());
        for place in 0..self.cx.groups.len() {
            let group = &mut self.cx.groups[place];
            // The meta group needs no node lease, because its leader grants them.
            let has_node_lease = group.meta.is_some() || self.raft.healing.may_serve(now);
            if group.may_read(now) && has_node_lease {
                let (index, term) = group.applied();
                confirmed.push(GroupPosition {
                    group: group.replica.group().0,
                    index: index.0,
                    term: term.0,
                });
            } else if group.leads() && group.replica.renew_lease(now) {
                self.cx.mark_ready(place);
                self.cx.flush_wanted = true;
            }
        }
        confirmed
    }
}
