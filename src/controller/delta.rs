//! Shortens a node's report to what has changed since its previous one, so that idle shards add no
//! traffic. The controller always gets the whole report.

use super::{GroupReport, NodeReport, NodeUsage, ShardUsage};
use bincode::{Decode, Encode};
use ringfort_cluster::types::GroupId;

/// The first semantics version in which reports may be shortened.
pub const DELTAS_SINCE: u32 = 8;

/// Accompanies a report whose lists hold only the shards that have changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct ReportDelta {
    /// Numbers the reports of one node. It does not repeat after a restart.
    pub version: u64,
    /// The version of the report that this one is relative to; `None` if its lists are complete.
    pub base: Option<u64>,
    /// The shards that are no longer in each list.
    pub dropped_groups: Vec<GroupId>,
    pub dropped_usage: Vec<GroupId>,
}

/// The per-shard lists of one report, ordered by shard. Sender and receiver each keep the last.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReportLists {
    version: u64,
    groups: Vec<GroupReport>,
    usage: Vec<ShardUsage>,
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
        let (groups, shards) = base.map_or((&[][..], &[][..]), |it| (&it.groups, &it.usage));
        let (groups, dropped_groups) = shorten(groups, &mut report.groups, |it| it.shard);
        let (shards, dropped_usage) = shorten(shards, &mut usage.shards, |it| it.shard);
        let lists = Self {
            version,
            groups,
            usage: shards,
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
        let (groups, shards) = (&mut report.groups, &mut usage.shards);
        restore(&mut lists.groups, groups, &delta.dropped_groups, |it| {
            it.shard
        });
        restore(&mut lists.usage, shards, &delta.dropped_usage, |it| {
            it.shard
        });
        (groups.len().max(shards.len()) <= super::GROUPS_OF_REPORT_MAX).then_some(lists)
    }
}

/// Keeps in `list` only what differs from `base`. Returns the whole list, and the shards that only `base` has.
fn shorten<T: Clone + PartialEq>(
    base: &[T],
    list: &mut Vec<T>,
    shard: impl Fn(&T) -> GroupId + Copy,
) -> (Vec<T>, Vec<GroupId>) {
    let mut whole = std::mem::take(list);
    whole.sort_by_key(shard);
    if whole == base {
        return (whole, Vec::new());
    }
    let find = |within: &[T], it: &T| within.binary_search_by_key(&shard(it), shard).ok();
    let is_new = |it: &&T| find(base, it).is_none_or(|at| base[at] != **it);
    list.extend(whole.iter().filter(is_new).cloned());
    let dropped = base.iter().filter(|it| find(&whole, it).is_none());
    let dropped = dropped.map(shard).collect();
    (whole, dropped)
}

/// Merges `list` into `base`, and makes it a copy of the result.
fn restore<T: Clone>(
    base: &mut Vec<T>,
    list: &mut Vec<T>,
    dropped: &[GroupId],
    shard: impl Fn(&T) -> GroupId + Copy,
) {
    let mut dropped = dropped.to_vec();
    dropped.sort_unstable();
    base.retain(|it| dropped.binary_search(&shard(it)).is_err());
    // The sort is stable, so a changed element comes before its old version, and survives the dedup.
    list.append(base);
    list.sort_by_key(shard);
    list.dedup_by_key(|it| shard(it));
    base.clone_from(list);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeLoad;
    use ringfort_cluster::topology::{Node, NodePorts};
    use ringfort_cluster::types::{Epoch, Index, ReplicaId, Term};
    use ringfort_cluster::NodeId;

    /// Each shard with its size. Those of size 0 have no usage.
    fn report(sizes: &[(u16, u64)]) -> (NodeReport, NodeUsage) {
        let group = |&(shard, bytes): &(u16, u64)| GroupReport {
            shard: GroupId(shard),
            replica: ReplicaId(1),
            term: Term(1),
            bytes,
            applied: Index(1),
            leads: None,
        };
        let usage = |&(shard, evictable_bytes): &(u16, u64)| ShardUsage {
            shard: GroupId(shard),
            evictable_bytes,
            ..ShardUsage::default()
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
            shards: sizes.iter().filter(|it| it.1 > 0).map(usage).collect(),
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
