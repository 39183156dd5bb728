//! Replaces a worker's group map when groups have been divided or joined, and sends the commands that were routed by
//! the old map to where their keys are now.

use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{GroupId, GroupMap, MapVersion};
use ringfort_commands::{for_each_key, Spread};
use ringfort_protocol::OwnedArgs;

use super::Worker;
use crate::blocking;
use crate::context::Dispatcher;
use crate::forward::misrouted::{concerns_records, is_stranded_script, MISROUTED, SPLIT_APART};
use crate::forward::{self, inbound};
use crate::multikey::spread::{in_parts, send_parts};
use crate::multikey::{planner, scan, snapshot_reads};
use crate::raft::leadership;
use crate::reply::collector::{Join, NEWER};
use crate::request::invocation::Invocation;
use crate::request::plan::Plan;
use crate::request::target::{ReplyTo, Waiter};

impl Worker {
    /// Adopts the newest maps that the node knows. It costs one load if there are none.
    #[inline]
    pub(super) fn take_up_map(&mut self) {
        let changes = self.cx.shared.topology.map_changes();
        // The commands of one record must all be routed by one map.
        if changes != self.splits.map_changes && !self.cx.turn.is_held {
            self.splits.map_changes = changes;
            self.follow_maps();
        }
    }

    #[cold]
    fn follow_maps(&mut self) {
        let (old, cell) = (self.cx.reader.clone(), &self.cx.shared.topology);
        let known = cell.current().next_group_map();
        let known = known.filter(|it| it.version() > old.next_map.version());
        let next_map = known.unwrap_or_else(|| old.next_map.clone());
        let map = next_map.as_of(cell.map_version().max(old.map.version()));
        let is_announced = next_map.version() > old.next_map.version();
        let has_split = map.version() > old.map.version();
        if !is_announced && !has_split {
            return;
        }
        crate::batched_reads::reset(self);
        self.replace_maps(map.clone(), next_map.clone());
        self.cx.io.map_version = map.version();
        if is_announced {
            if next_map.end() > old.next_map.end() {
                self.forwarding.on_split_announced();
            }
            self.note_commands_in_flight();
            self.raft.retry_topology();
        }
        if self.cx.reader.fine_map.version() != old.fine_map.version() {
            self.cx.io.is_one_group = self.cx.reader.fine_map.sole().is_some();
            self.cx.io.forget_lanes();
        }
        if has_split {
            let reader = &self.cx.reader;
            let is_here = |group| reader.worker_of(group) == reader.number;
            self.forwarding.on_split(&map, old.map.version(), is_here);
        }
        self.align_groups();
        if has_split {
            blocking::on_split(self, map);
            forward::retry_held(self);
        }
        // A snapshot may have shown a split that this worker could not place until now.
        self.take_up_map();
    }

    /// Tells the groups which slots the map gives them.
    pub(super) fn align_groups(&mut self) {
        let map: GroupMap = self.cx.reader.map.clone();
        self.cx.io.is_one_group = self.cx.reader.fine_map.sole().is_some();
        for place in 0..self.cx.groups.len() {
            let group = &mut self.cx.groups[place];
            let was_misaligned = group.standing.is_misaligned;
            if group.id != META_GROUP {
                group.set_routed_slots(
                    map.slots(group.id)
                        .map(|it| (it.clone(), map.last_join_into(group.id))),
                );
            }
            if map.has_joined(group.id) {
                self.note_source(place);
            }
            let group = &self.cx.groups[place];
            if group.standing.is_misaligned != was_misaligned {
                self.raft.refresh_membership(&mut self.cx, place);
                leadership::refresh(self, place);
            }
            self.note_split_in_data(place);
        }
    }

    /// The data of the group at `place` may be from after the change that is under way.
    pub(super) fn note_split_in_data(&self, place: usize) {
        let (group, map) = (&self.cx.groups[place], &self.cx.reader.next_map);
        let is_set =
            group.databases.slots().is_some() && Some(group.slots()) == map.slots(group.id);
        let version = match group.ownership().version {
            // A join is in effect only once its target has applied it.
            _ if group.frozen_for().is_some() => MapVersion::ZERO,
            MapVersion::ZERO
                if is_set
                    && group.standing.is_misaligned
                    && self.cx.shared.topology.current().sharing.is_none() =>
            {
                map.version()
            }
            version => version,
        };
        self.cx.shared.topology.note_map_version(version);
    }

    fn has_left_worker(&self, call: &Invocation, group: GroupId) -> bool {
        let (cx, mut has_left) = (&self.cx, false);
        for_each_key(call.command.command, &call.args, |at, _| {
            has_left |= cx.worker_of(cx.group_of(call.args.at(at))) != cx.worker_of(group);
        });
        has_left
    }

    /// Sends on a command that is [misrouted](crate::forward::misrouted), and certainly not applied.
    #[cold]
    pub(super) fn reroute(&mut self, call: &Invocation, group: GroupId, target: ReplyTo) {
        let command = call.command.command;
        let is_blocking = command.waits.is_some_and(|it| it.is_wanted(&call.args));
        self.cx.flush_wanted = true;
        let plan = planner::by_map(&self.cx.reader.map, call);
        match (target.waiter, plan, command.spread) {
            (Waiter::Remote { .. }, ..) => inbound::refuse(self, target, group),
            _ if concerns_records(call) && self.cx.is_retired(group) => {
                self.answer_for_retired(call, target)
            }
            (.., Spread::Cursor) => scan::run_for(self, call, target),
            // These plan again, by the new map.
            (Waiter::Transaction { .. } | Waiter::Awaited { .. }, ..) => {
                self.cx.io.complete(target, MISROUTED);
            }
            _ if is_stranded_script(&self.cx, call, &target) => {
                self.cx.complete_error(target, SPLIT_APART)
            }
            (Waiter::Client { .. }, ..) if is_blocking => {
                self.task(target.worker, move |there| blocking::restart(there, target));
            }
            _ if snapshot_reads::is_part(call.command) => {
                let refusal = format!("{NEWER}{group} 0\r\n");
                self.cx.io.complete(target, refusal.as_bytes());
            }
            // After a join across workers, its connection's later commands could overtake it.
            _ if self.has_left_worker(call, group) => self.cx.complete_error(target, SPLIT_APART),
            (_, Plan::Group(group), _) => self.send(call, group, target),
            (Waiter::Part { map_version, .. }, Plan::NoKeys, Spread::Everywhere(merge)) => {
                let Some(groups) = self.cx.reader.map.successors(group, map_version) else {
                    return self.cx.complete_error(target, SPLIT_APART);
                };
                let part = |group: GroupId| (group, OwnedArgs::copy_of(&call.args));
                let parts = groups.into_iter().map(part).collect();
                send_parts(self, call, parts, Join::Merge(merge), target);
            }
            // Its connection waits for it.
            (_, Plan::Split, _) if planner::is_bookkeeping(call.command) => {
                in_parts(self, call, target)
            }
            // It was planned before this node knew of the split. As a transaction, it could be
            // overtaken by the commands that its connection has sent since.
            _ => self.cx.complete_error(target, SPLIT_APART),
        }
    }
}
