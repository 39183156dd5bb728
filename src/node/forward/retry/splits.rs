//! Keeps the order of commands across a division or a join.
//!
//! Commands that were routed to the parent may be held here, or be in flight and about to be refused.
//! So the parent and its children form a *family*, whose new commands are all held until the earlier
//! ones have come back. All of them are then routed again, in their original order. The source and
//! the target of a join are a family too.

use std::collections::BTreeMap;

use ringfort_cluster::{GroupId, GroupMap, MapVersion, Regroup};

use super::{ForwardView, Forwarding, Held};
use crate::forward::unblock::WaiterId;
use crate::reply::io::Forwarded;
use crate::request::target::Waiter;

/// One member of its family, for each group whose commands are held.
pub(super) type Families = BTreeMap<GroupId, GroupId>;

/// A held command that is to be routed again.
pub struct Released {
    pub command: Forwarded,
    /// Its connection has ordered it without knowing of the split.
    pub predates_split: bool,
    /// Set for a blocking command whose timeout has expired.
    pub timed_out: Option<WaiterId>,
}

impl Forwarding {
    /// From now on, connections order their commands by the map after a split.
    pub fn on_split_announced(&mut self) {
        self.before_split = self.numbers.clone();
    }

    /// The worker's map has changed from `version` to `map`.
    pub fn on_split(
        &mut self,
        map: &GroupMap,
        version: MapVersion,
        is_here: impl Fn(GroupId) -> bool,
    ) {
        if map.has_gap_after(version) {
            // Keys may have moved between any of its groups.
            let known = self
                .groups
                .ids()
                .iter()
                .chain(self.held.keys())
                .chain(map.serving());
            let own = Vec::from_iter(known.copied().filter(|it| is_here(*it)));
            own.iter().for_each(|it| self.unite_families(own[0], *it));
        }
        for &(ref change, to) in map.changes_since(version) {
            let from = match *change {
                Regroup::Join { source, .. } => source,
                Regroup::Divide { parent, .. } => {
                    let leader = self.hints.get(&parent).and_then(|hint| hint.leader);
                    if is_here(parent) {
                        self.hints.entry(to).or_default().leader = leader;
                    }
                    parent
                }
            };
            if is_here(from) && is_here(to) && !planted!(SplitOvertakes) {
                self.unite_families(from, to);
            }
        }
        self.needs_retry = true;
    }

    /// Drops what it knows of other groups, unless they still have commands.
    pub fn retain_groups(&mut self, keeps: &impl Fn(GroupId) -> bool) {
        let keeps = |group| {
            keeps(group)
                || self.held.contains_key(&group)
                || self.sent.values().any(|it| it.held.group() == group)
        };
        self.groups.retain(|group, _| keeps(group));
        self.refusals.retain(|group, _| keeps(*group));
        self.hints.retain(|group, _| keeps(*group));
        self.origins.retain_groups(keeps);
    }

    fn unite_families(&mut self, one: GroupId, other: GroupId) {
        let [kept, ended] = [one, other].map(|group| {
            self.held.entry(group).or_default();
            *self.families.entry(group).or_insert(group)
        });
        let members = self.families.values_mut().filter(|it| **it == ended);
        members.for_each(|it| *it = kept);
    }

    /// Takes the held commands of the families that have nothing else to wait for, in order.
    pub(in crate::forward) fn release_families(
        &mut self,
        view: &impl ForwardView,
    ) -> Vec<Released> {
        if self.families.is_empty() {
            return Vec::new();
        }
        // A transaction keeps its own order. It may also be waiting for one of the held steps.
        let sent = self.sent.values().map(|sent| &sent.held.command);
        let sent = sent.filter(|it| !matches!(it.target.waiter, Waiter::Transaction { .. }));
        let groups = self.families.keys().copied();
        let undecided = groups.filter(|it| self.doubts.contains_key(it) || !view.is_drained(*it));
        let awaited = sent.map(|it| it.group).chain(undecided);
        let waiting: Vec<GroupId> = awaited
            .filter_map(|it| self.families.get(&it).copied())
            .collect();

        let mut all: Vec<Held> = Vec::new();
        self.families.retain(|group, oldest| {
            if !waiting.contains(oldest) {
                // The empty queue keeps them waiting until the usual retry.
                all.extend(self.held.entry(*group).or_default().drain(..));
            }
            waiting.contains(oldest)
        });
        all.sort_unstable_by_key(|held| held.number);
        let release = |held: Held| Released {
            predates_split: self.before_split.contains(&held.number),
            timed_out: held.timed_out(),
            command: self.release(held),
        };
        all.into_iter().map(release).collect()
    }

    /// A held command is no longer this state's concern.
    pub(in crate::forward) fn release(&mut self, held: Held) -> Forwarded {
        self.held_bytes -= held.cost();
        held.command
    }
}
