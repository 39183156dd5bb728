//! Shortens a node's report to what has changed since its previous one, so that idle groups add no
//! traffic. The controller always gets the whole report.

use super::{GroupReport, GroupUsage, NodeReport, NodeUsage};
use bincode::{Decode, Encode};
use ringfort_cluster::types::GroupId;

/// Accompanies a report whose lists hold only the groups that have changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct ReportDelta {
    /// Numbers the reports of one node. It does not repeat after a restart.
    pub version: u64,
    /// The version of the report that this one is relative to; `None` if its lists are complete.
    pub base: Option<u64>,
    /// The groups that are no longer in each list.
    pub dropped_groups: Vec<GroupId>,
    pub dropped_usage: Vec<GroupId>,
}

/// The per-shard lists of one report, ordered by group. Sender and receiver each keep the last.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReportLists {
    version: u64,
    groups: Vec<GroupReport>,
    usage: Vec<GroupUsage>,
}

impl ReportLists {
    /// Removes from a report the elements that are unchanged from `base`. Returns its complete lists, and the delta to
    /// send.
    pub fn shorten(
        base: Option<&Self>,
        version: u64,
        report: &mut NodeReport,
        usage: &mut NodeUsage,
    ) -> (Self, ReportDelta) {
        let (groups, group_ids) = base.map_or((&[][..], &[][..]), |it| (&it.groups, &it.usage));
        let (groups, dropped_groups) = shorten(groups, &mut report.groups, |it| it.group);
        let (group_ids, dropped_usage) = shorten(group_ids, &mut usage.groups, |it| it.group);
        let lists = Self {
            version,
            groups,
            usage: group_ids,
        };
        let delta = ReportDelta {
            version,
            base: base.map(|it| it.version),
            dropped_groups,
            dropped_usage,
        };
        (lists, delta)
    }

    /// The inverse of `shorten`. Returns `None` if the report is not relative to `base`, or would become too long. The
    /// sender must then send a full report.
    #[must_use]
    pub fn restore(
        base: Option<Self>,
        delta: &ReportDelta,
        report: &mut NodeReport,
        usage: &mut NodeUsage,
    ) -> Option<Self> {
        let mut lists = match delta.base {
            Some(version) => base.filter(|it| it.version == version)?,
            None => Self::default(),
        };
        lists.version = delta.version;
        let (groups, group_ids) = (&mut report.groups, &mut usage.groups);
        restore(&mut lists.groups, groups, &delta.dropped_groups, |it| {
            it.group
        });
        restore(&mut lists.usage, group_ids, &delta.dropped_usage, |it| {
            it.group
        });
        (groups.len().max(group_ids.len()) <= super::GROUPS_OF_REPORT_MAX).then_some(lists)
    }
}

/// Keeps in `list` only what differs from `base`. Returns the whole list, and the groups that only `base` has.
fn shorten<T: Clone + PartialEq>(
    base: &[T],
    list: &mut Vec<T>,
    group: impl Fn(&T) -> GroupId + Copy,
) -> (Vec<T>, Vec<GroupId>) {
    let mut whole = std::mem::take(list);
    whole.sort_by_key(group);
    if whole == base {
        return (whole, Vec::new());
    }
    let find = |within: &[T], it: &T| within.binary_search_by_key(&group(it), group).ok();
    let is_new = |it: &&T| find(base, it).is_none_or(|at| base[at] != **it);
    list.extend(whole.iter().filter(is_new).cloned());
    let dropped = base.iter().filter(|it| find(&whole, it).is_none());
    let dropped = dropped.map(group).collect();
    (whole, dropped)
}

/// Merges `list` into `base`, and makes it a copy of the result.
fn restore<T: Clone>(
    base: &mut Vec<T>,
    list: &mut Vec<T>,
    dropped: &[GroupId],
    group: impl Fn(&T) -> GroupId + Copy,
) {
    let mut dropped = dropped.to_vec();
    dropped.sort_unstable();
    base.retain(|it| dropped.binary_search(&group(it)).is_err());
    // The sort is stable, so a changed element comes before its old version, and survives the dedup.
    list.append(base);
    list.sort_by_key(group);
    list.dedup_by_key(|it| group(it));
    base.clone_from(list);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeLoad;
    use ringfort_cluster::topology::{Node, NodePorts};
    use ringfort_cluster::types::{Epoch, Index, ReplicaId, Term};
    use ringfort_cluster::NodeId;

    /// Each group with its size. Those of size 0 have no usage.
    fn report(sizes: &[(u16, u64)]) -> (NodeReport, NodeUsage) {
        let group = |&(group_id, bytes): &(u16, u64)| GroupReport {
            group: GroupId(group_id.into()),
            replica: ReplicaId(1),
            term: Term(1),
            bytes,
            applied: Index(1),
            leads: None,
        };
        let usage = |&(group_id, evictable_bytes): &(u16, u64)| GroupUsage {
            group: GroupId(group_id.into()),
            evictable_bytes,
            ..GroupUsage::default()
        };
        let ports = NodePorts {
            plain: 1,
            cluster: 2,
            peer: 3,
            http: 4,
        };
        let report = NodeReport {
            node: Node::new(NodeId(1), "host", ports),
            epoch: Epoch(1),
            groups: sizes.iter().map(group).collect(),
            lost: Vec::new(),
            suspect: Vec::new(),
            load: NodeLoad::default(),
        };
        let usage = NodeUsage {
            groups: sizes.iter().filter(|it| it.1 > 0).map(usage).collect(),
            ..NodeUsage::default()
        };
        (report, usage)
    }

    #[test]
    fn only_changed_shards_are_sent_and_the_receiver_has_all() {
        let (mut sender, mut receiver) = (None, None);
        let steps: [(&[(u16, u64)], usize); 4] = [
            (&[(2, 5), (0, 5), (1, 0)], 3),
            (&[(0, 5), (1, 0), (2, 5)], 0),
            (&[(0, 0), (1, 0), (2, 5), (3, 7)], 2),
            (&[(3, 7), (1, 0)], 0),
        ];
        for (version, (sizes, changed)) in (1..).zip(steps) {
            let (mut sent, mut usage) = report(sizes);
            let (lists, delta) =
                ReportLists::shorten(sender.as_ref(), version, &mut sent, &mut usage);
            assert_eq!(sent.groups.len(), changed);
            sender = Some(lists);
            receiver = ReportLists::restore(receiver, &delta, &mut sent, &mut usage);
            assert_eq!(receiver, sender);
            let mut sorted = sizes.to_vec();
            sorted.sort_unstable();
            assert_eq!((sent, usage), report(&sorted));
        }
    }

    #[test]
    fn a_report_that_builds_on_an_unknown_one_is_refused() {
        let (mut sent, mut usage) = report(&[(0, 5)]);
        let (first, _) = ReportLists::shorten(None, 1, &mut sent, &mut usage);
        let (second, delta) = ReportLists::shorten(Some(&first), 2, &mut sent, &mut usage);
        for base in [None, Some(second)] {
            let restored = ReportLists::restore(base, &delta, &mut sent, &mut usage);
            assert_eq!(restored, None);
        }
    }
}
