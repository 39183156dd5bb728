//! This node's own view of the cluster, for operators while there is no meta leader. It is built
//! from the local replicas and links; a replica on a reachable node is assumed to be in sync.

use std::collections::BTreeMap;

use ringfort_cluster::topology::{Node, Topology};
use ringfort_cluster::{Epoch, GroupId, Index, NodeId, Term};
use ringfort_controller::{GroupReport, LedGroup, NodeReport};
use ringfort_node::api::OperatorRequest;

use super::overview::Overview;
use crate::service::admin::OperatorResult;
use crate::service::ControlPlane;

impl ControlPlane {
    pub(crate) fn local_view(&self, request: &OperatorRequest) -> OperatorResult {
        let (topology, own, account) = (self.topology(), self.own_report(), self.account.borrow());
        let hosted: BTreeMap<_, _> = own.groups.iter().map(|it| (it.group, it)).collect();
        let is_reachable =
            |node: Option<NodeId>| node.is_some_and(|it| it == self.me() || self.has_link(it));
        let group = |&(group_id, term, leader): &(GroupId, Term, NodeId)| {
            let own = hosted.get(&group_id)?;
            Some(GroupReport {
                term,
                bytes: own.bytes,
                applied: own.applied,
                ..inferred_leader(&topology, group_id, leader, is_reachable)?
            })
        };
        let report = |node: &Node| {
            let led = account.leaders.iter().filter(|(.., id)| *id == node.id);
            inferred_report(node, own.epoch, led.filter_map(group).collect())
        };
        let linked = topology.nodes.values().filter(|it| self.has_link(it.id));
        let reports: Vec<_> = linked.map(report).chain([own.clone()]).collect();
        Overview::without_leader(&topology, self.me(), &reports).answer(request)
    }
}

/// What `leader` would report about `shard`. `is_in_sync` is given the node of each member.
pub(super) fn inferred_leader(
    topology: &Topology,
    group: GroupId,
    leader: NodeId,
    is_in_sync: impl Fn(Option<NodeId>) -> bool,
) -> Option<GroupReport> {
    let place = topology.place(group)?;
    let members = place.members.all().into_iter();
    Some(GroupReport {
        group,
        replica: place.replica_on(leader)?,
        term: Term(0),
        bytes: 0,
        applied: Index::ZERO,
        leads: Some(LedGroup {
            members: place.members.clone(),
            changed: place.changed,
            changing: false,
            caught_up: members
                .filter(|it| is_in_sync(place.node_of(*it)))
                .collect(),
        }),
    })
}

pub(super) fn inferred_report(node: &Node, epoch: Epoch, groups: Vec<GroupReport>) -> NodeReport {
    NodeReport {
        node: node.clone(),
        epoch,
        groups,
        lost: Vec::new(),
        suspect: Vec::new(),
        load: Default::default(),
    }
}
